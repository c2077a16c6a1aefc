//! The status table of local replicas. Only the driver writes it, and readers hold its lock only long enough to copy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ledger_shard_core::boot::unreadable_status;
use ledger_shard_core::effects::{CommittedEntries, ReplicaBoot, ReplicaStatus};
use ledger_shard_core::lease::PublishedLease;
use ledger_shard_core::quorum_contact::QuorumContact;
use ledger_types::ShardId;
use parking_lot::{Mutex, RwLock};

use super::HandleState;
use super::busy_vaults::BusyVaults;
use super::changes::StatusChanges;

/// Indexes that change with every entry; kept outside the table's lock.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    pub(super) commit: AtomicU64,
    pub(super) applied: AtomicU64,
    /// Writes proposed on this node since startup.
    pub(super) writes: AtomicU64,
    /// Reads served by this node since startup.
    pub(super) reads: AtomicU64,
    pub(super) vaults: BusyVaults,
    pub(super) contact: Mutex<QuorumContact>,
    pub(super) lease: Mutex<PublishedLease>,
}

#[derive(Debug)]
pub(crate) struct StatusEntry {
    pub(super) status: Arc<ReplicaStatus>,
    pub(super) gauges: Arc<Gauges>,
}

impl StatusEntry {
    /// The current status. Makes a copy only if the indexes have advanced.
    pub(super) fn current(&self) -> Arc<ReplicaStatus> {
        let commit = self.status.commit.max(self.gauges.commit.load(Ordering::Relaxed));
        let applied = self.status.applied.max(self.gauges.applied.load(Ordering::Relaxed));
        let last_index = self.status.last_index.max(commit);
        let mut status = self.status.clone();
        if (status.commit, status.applied, status.last_index) != (commit, applied, last_index) {
            let copy = Arc::make_mut(&mut status);
            (copy.commit, copy.applied, copy.last_index) = (commit, applied, last_index);
        }
        status
    }
}

/// The status of every local replica.
pub(crate) type StatusTable = RwLock<BTreeMap<ShardId, StatusEntry>>;

/// Write access to the status table, held by the driver.
#[derive(Debug)]
pub(crate) struct StatusWriter {
    table: Arc<StatusTable>,
    changes: Arc<StatusChanges>,
    pub(super) gauges: BTreeMap<ShardId, Arc<Gauges>>,
}

impl StatusWriter {
    pub(crate) fn new(shared: &HandleState) -> StatusWriter {
        let (table, changes) = (shared.statuses.clone(), shared.status_changes.clone());
        StatusWriter { table, changes, gauges: BTreeMap::new() }
    }

    /// Adds a starting replica before any event for it. Ignored if it is already running.
    pub(crate) fn started(&mut self, boot: &ReplicaBoot) {
        if !self.gauges.contains_key(&boot.shard) {
            self.opened(boot);
        }
    }

    /// Records that a hibernated replica was started.
    pub(crate) fn opened(&mut self, boot: &ReplicaBoot) {
        self.changed(&[ReplicaStatus {
            replica_id: boot.replica_id,
            term: boot.hard_state.term,
            commit: boot.hard_state.commit,
            applied: boot.applied,
            last_index: boot.last_index,
            replicas: boot.replicas.clone(),
            voters: boot.conf_state.voters.clone(),
            needs_snapshot: boot.applied == 0,
            conf_state: boot.conf_state.clone(),
            first_index: boot.truncated.0 + 1,
            log_bytes: boot.log_bytes,
            is_hibernated: false,
            is_corrupt: false,
            ..unreadable_status(boot.shard)
        }]);
    }

    /// Records that a replica cannot be started from its rows.
    pub(crate) fn unreadable(&mut self, shard: ShardId) {
        self.changed(&[unreadable_status(shard)]);
    }

    /// Records that a shard no longer has a local replica.
    pub(crate) fn removed(&mut self, shard: ShardId) {
        self.gauges.remove(&shard);
        let removed = self.table.write().remove(&shard);
        self.changes.record(removed.as_ref().map(|line| &*line.status), None);
    }

    /// Replaces the status of these shards.
    pub(crate) fn changed(&mut self, statuses: &[ReplicaStatus]) {
        if statuses.is_empty() {
            return;
        }
        let mut lines = self.table.write();
        for status in statuses {
            let gauges = self.gauges.entry(status.shard).or_default().clone();
            let line = StatusEntry { status: Arc::new(status.clone()), gauges };
            let before = lines.insert(status.shard, line);
            self.changes.record(before.as_ref().map(|line| &*line.status), Some(status));
        }
    }

    pub(crate) fn committed(&self, committed: &[CommittedEntries]) {
        for one in committed {
            let Some(last) = one.entries.last() else { continue };
            if let Some(gauges) = self.gauges.get(&one.shard) {
                gauges.commit.fetch_max(last.index, Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn applied(&self, shard: ShardId, index: u64) {
        if let Some(gauges) = self.gauges.get(&shard) {
            gauges.applied.fetch_max(index, Ordering::Relaxed);
        }
    }
}
