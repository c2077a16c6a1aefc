//! Disk reports that nodes exchange: free space and sync latency.
//!
//! This module stores the latest report of this node and of each peer. The disk monitor and the eligibility check act
//! on them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ledger_proto::internal;
use ledger_shard::DiskRoom;
use ledger_types::NodeId;
use parking_lot::Mutex;

/// A report expires after this long.
const FRESH_TIME: Duration = Duration::from_secs(10);
/// Maximum number of peers whose reports are kept.
const NODES_MAX: usize = 64;

/// The disk state that a node reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskReport {
    /// Free space level of the disk.
    pub room: DiskRoom,
    /// Duration of a disk sync in microseconds; 0 if none was measured.
    pub sync_us: u32,
}

impl From<DiskReport> for internal::DiskReport {
    fn from(report: DiskReport) -> internal::DiskReport {
        let room = match report.room {
            DiskRoom::Ample => internal::DiskRoom::Unspecified,
            DiskRoom::Low => internal::DiskRoom::Low,
            DiskRoom::Full => internal::DiskRoom::Full,
        };
        internal::DiskReport { room: room.into(), sync_us: report.sync_us }
    }
}

impl From<internal::DiskReport> for DiskReport {
    fn from(report: internal::DiskReport) -> DiskReport {
        let room = match report.room() {
            internal::DiskRoom::Unspecified => DiskRoom::Ample,
            internal::DiskRoom::Low => DiskRoom::Low,
            internal::DiskRoom::Full => DiskRoom::Full,
        };
        DiskReport { room, sync_us: report.sync_us }
    }
}

/// The latest disk reports of this node and its peers.
#[derive(Debug, Default)]
pub struct PeerDisks {
    own: Mutex<DiskReport>,
    peers: Mutex<BTreeMap<NodeId, (DiskReport, Instant)>>,
}

impl PeerDisks {
    /// Stores a local measurement; peers receive it with the next reply.
    pub fn set_own(&self, report: DiskReport) {
        *self.own.lock() = report;
    }

    /// The newest report of this node.
    pub fn own(&self) -> DiskReport {
        *self.own.lock()
    }

    /// Records a report that just arrived.
    pub fn note(&self, node: NodeId, report: Option<internal::DiskReport>) {
        let Some(report) = report else { return };
        let mut peers = self.peers.lock();
        // Evict expired reports, so that nodes that left the cluster do not use up the limit.
        peers.retain(|_, (_, at)| at.elapsed() < FRESH_TIME);
        if peers.contains_key(&node) || peers.len() < NODES_MAX {
            peers.insert(node, (report.into(), Instant::now()));
        }
    }

    /// The reports that have not expired.
    pub fn peers(&self) -> Vec<(NodeId, DiskReport)> {
        let peers = self.peers.lock();
        let fresh = peers.iter().filter(|(_, (_, at))| at.elapsed() < FRESH_TIME);
        fresh.map(|(node, (report, _))| (*node, *report)).collect()
    }
}
