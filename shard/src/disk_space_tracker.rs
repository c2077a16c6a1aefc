//! Tracks which nodes are low on disk space, and rejects the commands and messages that would not fit.
//!
//! Commands that add no data, and so may free space, are still admitted when disks run low.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use ledger_shard_core::carries_log_data;
use ledger_shard_core::disks::DiskRoom;
use ledger_shard_core::effects::{RaftMessage, ReplicaStatus};
use ledger_types::NodeId;
use parking_lot::RwLock;

/// The nodes whose disks are low on space.
#[derive(Debug, Default)]
pub(crate) struct DiskSpaceTracker {
    /// Fast path: while this is false, which is nearly always, the other fields are not checked.
    is_any_short: AtomicBool,
    is_locally_full: AtomicBool,
    /// Nodes that lack space for new data, including this one.
    short: RwLock<BTreeSet<NodeId>>,
}

impl DiskSpaceTracker {
    /// Sets the state of the local disk, and the nodes that lack space for new data.
    pub(crate) fn set(&self, here: DiskRoom, short: BTreeSet<NodeId>) {
        self.is_locally_full.store(here == DiskRoom::Full, Ordering::Relaxed);
        self.is_any_short.store(here != DiskRoom::Ample || !short.is_empty(), Ordering::Relaxed);
        *self.short.write() = short;
    }

    /// True while the local disk only accepts the writes needed to keep the node running.
    pub(crate) fn is_locally_full(&self) -> bool {
        self.is_locally_full.load(Ordering::Relaxed)
    }

    /// True while every command may be proposed.
    pub(crate) fn is_ample(&self) -> bool {
        !self.is_any_short.load(Ordering::Relaxed)
    }

    /// True if a shard that this node leads must reject a command: it adds data and no quorum has space for it, or the
    /// local disk is full.
    pub(crate) fn rejects(&self, shard: &ReplicaStatus, adds_data: bool) -> bool {
        if self.is_locally_full() {
            return true;
        }
        if !adds_data {
            return false;
        }
        let short = self.short.read();
        let voters = shard.replicas.iter().filter(|one| shard.voters.contains(&one.replica_id.0));
        let with_room = voters.filter(|one| !short.contains(&one.node)).count();
        with_room * 2 <= shard.voters.len()
    }

    /// Drops the messages that this node cannot store. Raft retransmits them.
    pub(crate) fn admit(&self, messages: &mut Vec<RaftMessage>) {
        if self.is_locally_full() {
            messages.retain(|message| !carries_log_data(&message.payload));
        }
    }
}
