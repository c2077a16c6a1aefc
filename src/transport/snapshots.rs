//! Raft snapshot transfer: serves the snapshots that this node has created, and fetches those that it needs.
//!
//! Transfers are pull-based, chunked, rate-limited and resumable, with limited concurrency. This module does not check
//! the content: the shard creates, verifies and installs snapshots, and never trusts the sender.

mod download;
mod fetch;
mod serve;
#[cfg(test)]
mod tests;

use ledger_shard::{ShardHandle, SnapshotId};
use ledger_types::{ClusterId, NodeId, ShardId, StoreId};

use crate::membership::NodeIdentity;

pub use fetch::{FetchLimits, FetchProgress, Fetcher};
pub use serve::{ServeLimits, SnapshotServer, SnapshotService};

/// Receives the progress of snapshot transfers. Called from any thread; must not block.
pub trait SnapshotReports: Send + Sync {
    /// Reports that the receiver of a local snapshot is alive, and has everything up to this file and offset; zeros if
    /// unknown.
    fn progress(&self, shard: ShardId, id: SnapshotId, file: u32, offset: u64);
    /// A fetch ended. `verified` if the whole snapshot is durable and passed every check.
    fn fetched(&self, shard: ShardId, id: SnapshotId, verified: bool);
}

impl SnapshotReports for ShardHandle {
    fn progress(&self, shard: ShardId, id: SnapshotId, file: u32, offset: u64) {
        self.snapshot_progress(shard, id, (file, offset));
    }

    fn fetched(&self, shard: ShardId, id: SnapshotId, verified: bool) {
        self.snapshot_fetched(shard, id, verified);
    }
}

/// The node that requests a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Requester {
    /// Cluster of the requesting node.
    pub cluster: ClusterId,
    /// ID of the requesting node.
    pub node: NodeId,
    /// ID of the node's store.
    pub store: StoreId,
}

impl From<&NodeIdentity> for Requester {
    fn from(identity: &NodeIdentity) -> Requester {
        Requester { cluster: identity.cluster, node: identity.node, store: identity.store }
    }
}

/// A point at which a test can pause or kill a real process; compiles to nothing without the `failpoints` feature. A
/// log line signals to the test that the process has reached it. It may block its thread, so use it only in blocking
/// code.
macro_rules! fail_point {
    ($name:literal) => {
        #[cfg(feature = "failpoints")]
        {
            if fail::list().iter().any(|(configured, _)| configured == $name) {
                tracing::warn!(fail_point = $name, "fail point triggered");
            }
            fail::fail_point!($name);
        }
    };
}
use fail_point;
