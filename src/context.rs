//! The running node as seen by request handlers: its services and its lifecycle stage.
//!
//! The services live in a slot that is empty until the node belongs to a cluster. The listeners start earlier, because
//! bootstrap needs them. The stage only advances.
//!
//! Only `routing`, `api` and `http` may use this module; other services take just the handles that they need.

mod checks;
mod sample;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use ledger_router::LeaderHints;
use ledger_shard::{DiskRoom, ShardHandle, StateReader};
use ledger_types::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::background::disk_guard::DiskGauge;
use crate::background::eligibility::Eligibility;
use crate::background::expiry::Expiry;
use crate::background::purge::PurgeStats;
use crate::cluster::directory::MetadataCache;
use crate::cluster::planner::ClusterPlanner;
use crate::cluster::planner::reporter::Reporter;
use crate::cluster::redundancy::Redundancy;
use crate::config::Config;
use crate::control::Runner;
use crate::error::Failure;
use crate::lifecycle::readiness::Readiness;
use crate::limits::admission::Admission;
use crate::membership::{NodeIdentity, PeerState};
use crate::metrics::RequestMetrics;
use crate::shards::block_feed::BlockFeed;
use crate::shards::recent_blocks::RecentBlocks;
use crate::signing::SigningServices;
use crate::transport::channels::ChannelPool;
use crate::transport::forwarding_proof::ForwardingProofs;
use crate::transport::snapshots::{Fetcher, SnapshotServer};
use crate::vault_snapshots::VaultSnapshots;

pub use checks::{Check, LIVENESS_PROBE_INTERVAL, QUORUM, REPLICAS};

/// The lifecycle stage of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum Stage {
    /// The store is being opened.
    #[default]
    Starting,
    /// The node is joining or bootstrapping a cluster.
    Bootstrapping,
    /// The node is serving requests.
    Ready,
    /// The node is transferring leadership and finishing requests before shutdown.
    Draining,
    /// The node is shutting down.
    Stopping,
}

/// Holds the node's lifecycle stage and, once it has started, its services.
#[derive(Default)]
pub struct NodeSlot {
    /// The node's services. They remain available while it drains.
    pub node: OnceLock<Arc<NodeContext>>,
    stage: watch::Sender<Stage>,
    /// When the last liveness probe became durable (or the first one was sent), and whether one is in progress.
    probe: Arc<Mutex<Option<(Instant, bool)>>>,
}

impl NodeSlot {
    /// An empty slot in stage [`Stage::Starting`].
    pub fn new() -> Arc<NodeSlot> {
        Arc::new(NodeSlot::default())
    }

    /// Enters a later stage. An earlier one is ignored: stages only advance.
    pub fn enter(&self, stage: Stage) {
        self.stage.send_if_modified(|now| std::mem::replace(now, stage.max(*now)) < stage);
    }

    /// Waits until the node starts to drain. Does not poll, so every open stream can afford to wait.
    pub async fn drained(&self) {
        let _ = self.stage.subscribe().wait_for(|stage| *stage >= Stage::Draining).await;
    }

    /// Returns the current lifecycle stage.
    pub fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Fills the slot and enters [`Stage::Ready`]. Filling it twice changes nothing.
    pub fn fill(&self, context: Arc<NodeContext>) {
        let _ = self.node.set(context);
        self.enter(Stage::Ready);
    }

    /// Returns the node's services. Errors if the node has not started yet or is draining.
    pub fn get(&self) -> Result<&Arc<NodeContext>, Failure> {
        let context = self.node.get().ok_or_else(Failure::no_cluster)?;
        if context.draining.load(Ordering::Relaxed) {
            return Err(Failure::Draining);
        }
        Ok(context)
    }

    /// Returns the node's services, even while it drains; `None` before it has started.
    pub fn peek(&self) -> Option<&Arc<NodeContext>> {
        self.node.get()
    }
}

/// The services and state that request handlers use.
pub struct NodeContext {
    /// Validated node configuration.
    pub config: Config,
    /// This node's identity.
    pub identity: NodeIdentity,
    /// Handle for submitting work to the local shards.
    pub shards: ShardHandle,
    /// Reader for local vault state and Merkle proofs.
    pub reader: StateReader,
    /// This node's copy of the cluster metadata.
    pub directory: Arc<MetadataCache>,
    /// The last known leader of each shard.
    pub leaders: Arc<LeaderHints>,
    /// Connections to other nodes for forwarded requests.
    pub channels: Arc<ChannelPool>,
    /// Authenticates forwarded requests between nodes.
    pub forwarding: Arc<ForwardingProofs>,
    /// Planner that assigns replicas and leaders to nodes while this node leads `_system`.
    pub planner: Arc<ClusterPlanner>,
    /// Runs the controllers, and the control-plane operations of handlers.
    pub control: Arc<Runner>,
    /// Sends this node's status reports to the leader of `_system`.
    pub reporter: Arc<Reporter>,
    /// Per-namespace admission control.
    pub admission: Admission,
    /// Notifies waiting streams of new blocks.
    pub blocks: Arc<BlockFeed>,
    /// The newest blocks of this node's replicas.
    pub recent_blocks: Arc<RecentBlocks>,
    /// Services that sign checkpoints.
    pub signing: Arc<SigningServices>,
    /// Service that removes expired entities.
    pub expiry: Arc<Expiry>,
    /// Manager of on-demand vault snapshot files.
    pub vault_snapshots: Arc<VaultSnapshots>,
    /// This node's membership state, and what it knows of other nodes.
    pub peers: Arc<PeerState>,
    /// Serves the snapshots that this node has created.
    pub snapshots: Arc<SnapshotServer>,
    /// Fetches snapshots from other nodes.
    pub fetcher: Arc<Fetcher>,
    /// Tracks whether this node is eligible to lead shards.
    pub eligibility: Arc<Eligibility>,
    /// Result of the latest readiness check of the local replicas.
    pub readiness: Arc<Readiness>,
    /// Latest measurements of this node's disk.
    pub disk: Arc<DiskGauge>,
    /// Counts of deleted vaults.
    pub purges: Arc<PurgeStats>,
    /// Request counts and durations.
    pub metrics: Arc<RequestMetrics>,
    /// When the process began to serve.
    pub started: Instant,
    /// Set once the node accepts no more requests.
    pub draining: AtomicBool,
}

impl NodeContext {
    /// The cluster's majority time in Unix seconds. With only its own skewed clock, a node would reject every token.
    pub fn now_s(&self) -> u64 {
        self.shards.now().wall_s()
    }

    /// True if this node has recent contact with a quorum of `_system`.
    pub fn has_quorum(&self) -> bool {
        self.readiness.has_quorum(self.shards.monotonic_ms())
    }

    /// The configured redundancy. `None` unless this node has a current replica of `_system`.
    pub fn redundancy(&self) -> Option<Redundancy> {
        Redundancy::read(&self.reader, &self.directory.copy).filter(|_| self.has_quorum())
    }

    /// Shards with fewer voters than configured; 0 if unknown on this node.
    pub fn under_replicated_shards(&self) -> usize {
        self.redundancy().map_or(0, |wanted| wanted.under_replicated_shards(&self.directory.copy))
    }

    /// The free space level of this node's disk.
    pub fn disk_room(&self) -> DiskRoom {
        self.peers.disks().own().room
    }

    /// Returns the leader to report to clients: the one that the local replica is currently in contact with.
    /// [`NodeContext::leaders`] never expires and is only used to pick a forwarding target.
    pub fn live_leader(&self, shard: ShardId) -> Option<NodeId> {
        self.shards.leader(shard).and_then(|(_, _, leader)| leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stage_only_advances() {
        let slot = NodeSlot::new();
        assert_eq!(slot.stage(), Stage::Starting);
        slot.enter(Stage::Draining);
        slot.enter(Stage::Ready);
        assert_eq!(slot.stage(), Stage::Draining);
        let draining = slot.readiness().into_iter().find(|check| check.name == "not-draining");
        assert!(draining.expect("the check always exists").failure.is_some());
    }
}
