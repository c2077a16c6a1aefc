//! The running node as seen by request handlers: its services, its lifecycle stage and its health checks.
//!
//! The services live in a slot that is empty until the node belongs to a cluster. The listeners start earlier, because
//! bootstrap needs them. The stage only advances, and health checks never block.
//!
//! Only `routing`, `api` and `http` may use this module; other services take just the handles that they need.

mod sample;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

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
use crate::error::Failure;
use crate::lifecycle::readiness::Readiness;
use crate::limits::admission::Admission;
use crate::membership::{NodeIdentity, PeerState};
use crate::metrics::RequestMetrics;
use crate::shards::block_feed::{BlockFeed, RecentBlocks};
use crate::signing::SigningServices;
use crate::transport::channels::ChannelPool;
use crate::transport::forwarding_proof::ForwardingProofs;
use crate::transport::snapshots::{Fetcher, SnapshotServer};
use crate::vault_snapshots::VaultSnapshots;

/// The driver steps at every tick. After this long without a step it counts as stuck.
const STEP_AGE_MAX_MS: u64 = 10_000;
/// The log thread completes a liveness probe with its next sync. After this long without one, the disk counts as stuck.
const PROBE_AGE_MAX: Duration = Duration::from_secs(30);
/// How often the log's thread is sent a liveness probe.
pub const LIVENESS_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The check of the replicas that this node should have. A node that fails only this check still serves.
pub const REPLICAS: &str = "replicas";
/// The check of recent contact with a quorum of `_system`. A node that fails only this check still serves eventual reads.
pub const QUORUM: &str = "quorum";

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
    /// The node is moving its work to others.
    Draining,
    /// The node is shutting down.
    Stopping,
}

/// The node, once it has started.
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

    /// Waits until the node drains. Costs nothing in the meantime, so every open stream may wait.
    pub async fn drained(&self) {
        let _ = self.stage.subscribe().wait_for(|stage| *stage >= Stage::Draining).await;
    }

    /// The stage.
    pub fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Fills the slot and enters [`Stage::Ready`]. Filling it twice changes nothing.
    pub fn fill(&self, context: Arc<NodeContext>) {
        let _ = self.node.set(context);
        self.enter(Stage::Ready);
    }

    /// The node. Errors if it has not started yet, or if it is draining.
    pub fn get(&self) -> Result<&Arc<NodeContext>, Failure> {
        let context = self.node.get().ok_or_else(Failure::no_cluster)?;
        if context.draining.load(Ordering::Relaxed) {
            return Err(Failure::Draining);
        }
        Ok(context)
    }

    /// The node, even while it drains.
    pub fn peek(&self) -> Option<&Arc<NodeContext>> {
        self.node.get()
    }
}

/// Everything that a request handler may need.
pub struct NodeContext {
    /// The settings.
    pub config: Config,
    /// This node's identity.
    pub identity: NodeIdentity,
    /// Submits work to the shards.
    pub shards: ShardHandle,
    /// Reads rows and creates proofs.
    pub reader: StateReader,
    /// This node's copy of the cluster metadata.
    pub directory: Arc<MetadataCache>,
    /// The last known leader of each shard.
    pub leaders: Arc<LeaderHints>,
    /// Connections to other nodes for forwarded requests.
    pub channels: Arc<ChannelPool>,
    /// Authenticates forwarded requests between nodes.
    pub forwarding: Arc<ForwardingProofs>,
    /// Places replicas and leaders while this node leads `_system`.
    pub planner: Arc<ClusterPlanner>,
    /// Sends this node's status reports to the leader of `_system`.
    pub reporter: Arc<Reporter>,
    /// Limits per namespace.
    pub admission: Admission,
    /// Notifies waiting streams of new blocks.
    pub blocks: Arc<BlockFeed>,
    /// The newest blocks of this node's replicas.
    pub recent_blocks: Arc<RecentBlocks>,
    /// Signs checkpoints.
    pub signing: Arc<SigningServices>,
    /// Removes expired entities.
    pub expiry: Arc<Expiry>,
    /// Snapshots of single vaults, made on request.
    pub vault_snapshots: Arc<VaultSnapshots>,
    /// This node's membership state, and what it knows of other nodes.
    pub peers: Arc<PeerState>,
    /// Serves the snapshots that this node has created.
    pub snapshots: Arc<SnapshotServer>,
    /// Fetches snapshots from other nodes.
    pub fetcher: Arc<Fetcher>,
    /// Whether this node should lead shards.
    pub eligibility: Arc<Eligibility>,
    /// Whether this node has all replicas that it should have.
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

    /// Shards with fewer voters than configured; 0 if this node cannot tell.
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

/// One line of a probe's report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    /// What was checked.
    pub name: &'static str,
    /// Why the check failed, if it did.
    pub failure: Option<String>,
}

impl NodeSlot {
    fn shards(&self) -> Option<&ShardHandle> {
        self.peek().map(|context| &context.shards)
    }

    /// Checks that the process makes progress: its event loop runs and its disk responds. Never depends on a leader, a
    /// quorum, disk space or other nodes.
    pub fn liveness(&self) -> Vec<Check> {
        let Some(shards) = self.shards() else {
            return vec![Check { name: "process", failure: None }];
        };
        let age = shards.monotonic_ms().saturating_sub(shards.metrics().last_step_ms);
        let ends = self.stage() >= Stage::Stopping || shards.is_closed();
        let loop_failure = (age > STEP_AGE_MAX_MS && !ends)
            .then(|| format!("the Raft event loop last ran {age} ms ago"));
        let disk_failure = self
            .probe_age()
            .filter(|age| *age > PROBE_AGE_MAX && !ends)
            .map(|age| format!("the Raft log has not completed a sync for {} s", age.as_secs()));
        vec![
            Check { name: "driver", failure: loop_failure },
            Check { name: "disk", failure: disk_failure },
        ]
    }

    /// Checks that this node accepts requests and has all its replicas, so that the next node may be stopped or
    /// replaced. Requires a quorum of `_system`, but no leader of any data shard.
    pub fn readiness(&self) -> Vec<Check> {
        let joined = self.peek();
        let join_failure = match joined {
            Some(_) => None,
            None => Some(format!("the node has not joined a cluster yet ({:?})", self.stage())),
        };
        let draining = self.stage() >= Stage::Draining
            || joined.is_some_and(|context| context.draining.load(Ordering::Relaxed));
        let mut checks = Vec::new();
        let mut add = |name, failure| checks.push(Check { name, failure });
        add("joined", join_failure);
        add("not-draining", draining.then(|| "the node is draining".to_owned()));
        if let Some(context) = joined {
            add("directory", directory_failure(context));
            let address = &context.identity.advertise_addr;
            let unregistered = || {
                format!(
                    "the node's address {address} is not registered in the cluster metadata yet"
                )
            };
            add("address", (!context.peers.is_registered()).then(unregistered));
            let is_off = context.peers.clocks().is_off();
            add(
                "clock",
                is_off.then(|| "the clock is skewed relative to a majority of nodes".to_owned()),
            );
            add(REPLICAS, context.readiness.failure());
            let no_quorum = || "no recent contact with a quorum of shard 0".to_owned();
            add(QUORUM, (!context.has_quorum()).then(no_quorum));
        }
        checks.extend(self.liveness());
        checks
    }

    /// True if every check of [`NodeSlot::readiness`] passes.
    pub fn is_ready(&self) -> bool {
        self.readiness().iter().all(|check| check.failure.is_none())
    }

    /// True if every check of [`NodeSlot::liveness`] passes.
    pub fn is_live(&self) -> bool {
        self.liveness().iter().all(|check| check.failure.is_none())
    }

    /// Sends a liveness probe to the log, unless the previous one is still in progress.
    pub fn probe(&self) {
        let Some(shards) = self.shards() else { return };
        let mut probe = self.probe.lock();
        let (_, is_under_way) = probe.get_or_insert((Instant::now(), false));
        if std::mem::replace(is_under_way, true) {
            return;
        }
        drop(probe);
        let probe = self.probe.clone();
        let completion = move || *probe.lock() = Some((Instant::now(), false));
        shards.record_checkpoint(Vec::new(), Box::new(completion));
    }

    /// Time since the last completed probe, or since the first one was sent if none has completed.
    fn probe_age(&self) -> Option<Duration> {
        self.probe.lock().map(|(last, _)| last.elapsed())
    }
}

/// The node must have a copy of the cluster metadata, and know whether authorization is enabled.
fn directory_failure(context: &NodeContext) -> Option<String> {
    let copy = &context.directory.copy;
    if !copy.is_settled() {
        return Some("authorization may have been enabled while this node was offline".to_owned());
    }
    let has_leader = context.live_leader(ShardId::SYSTEM).is_some();
    (!has_leader && copy.revision() == 0).then(|| {
        "no leader of shard 0 is known and there is no local copy of the metadata".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Failure;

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

    #[test]
    fn empty_slot_is_live_but_not_ready() {
        let slot = NodeSlot::new();
        assert!(slot.is_live());
        assert!(!slot.is_ready());
        assert!(matches!(slot.get(), Err(Failure::NotReady { .. })));
        let failed: Vec<&str> = slot
            .readiness()
            .into_iter()
            .filter(|check| check.failure.is_some())
            .map(|check| check.name)
            .collect();
        assert_eq!(failed, ["joined"]);
    }
}
