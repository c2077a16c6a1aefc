//! Placement planner: computes replica moves, preferred leaders and shard splits from the metadata and node reports.
//!
//! It has the role of the scheduler in the Placement Driver of `TiKV`. Stages run in order of priority: lost replicas,
//! voter counts, draining nodes, relocations, zone spread, balancing by bytes, balancing by writes, and splits. Leaders
//! are balanced independently. A plan is a pure function of a [`ClusterView`]. It is made against the cluster as it
//! will be after all changes in progress have completed.
//!
//! [`Planner`] holds the state around it: it tracks node reports, decides which nodes may exit, and turns plans into
//! `_system` commands. It plans on the leader of `_system` only, because two planners with different views would move
//! replicas back and forth. Nodes keep their last leader preferences while `_system` has no leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::Threshold;
use ledger_proof::system_entity::{NodeEntity, ShardEntity};
use ledger_types::{NodeId, ShardId};

use ledger_router::placement::Voter;

mod balance;
mod blocker;
mod delays;
mod departures;
mod draft;
mod dry_run;
mod health;
mod layout;
mod leaders;
mod metadata;
mod neighbors;
mod preferences;
mod receivers;
mod repair;
mod replies;
mod reports;
mod service;
mod snapshot;
mod splits;
mod stalls;
mod stuck_replicas;
#[cfg(test)]
mod tests;
mod validation;
mod wait;

pub use blocker::PlanBlocker;
pub use dry_run::{DryRun, PlanRequest, dry_run};
pub use metadata::{LinkSigners, PlacementMetadata};
pub use neighbors::check_nodes;
pub use replies::{LEADERLESS_EXIT_AFTER, ReportReplies, ReportReply};
pub use reports::{
    ArrivingReplica, BUSIEST_VAULTS_MAX, NodeReport, REPORT_INTERVAL, REPORT_TIMEOUT, ReportTable,
    SHARDS_REPORTED_MAX, SHARDS_WITH_VAULTS_MAX, ShardLoad, StuckReplica,
};
pub use service::{PlacementStatus, Planner, PlannerActions, PlannerConfig, SystemLeader};
pub use snapshot::ClusterSnapshot;
pub use stuck_replicas::{LaggingReplica, StuckReplicas};
pub use wait::{Absence, Wait, WaitReason};

use delays::find_waits;
use draft::Draft;
use layout::{Layout, Measure};
use leaders::prefer_leaders;
use splits::find_split;

/// Largest replication factor.
pub const REPLICATION_FACTOR_MAX: usize = 7;
/// Maximum number of blockers that a plan lists. One failed zone can block every shard.
const BLOCKERS_MAX: usize = 64;

/// Settings of the planner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannerSettings {
    /// Target number of replicas per data shard, if there are enough nodes.
    pub replication_factor: usize,
    /// Signature threshold: how many voters must sign a checkpoint.
    pub threshold: Threshold,
    /// The cluster's feature level. Nodes that do not support it get no replicas or leaders.
    pub feature_level: u32,
    /// How long a node must be unresponsive, or a replica stuck, before it is replaced: `LEDGER_NODE_LOST_TIMEOUT`.
    pub node_lost_after: Duration,
    /// Nodes that an operator has declared lost. They are replaced after a short timeout, however many there are.
    pub confirmed_lost: BTreeSet<NodeId>,
    /// Writes per second at which a hot shard is split; `None` disables splits: `LEDGER_SPLIT_WRITES_PER_SECOND`.
    pub split_writes: Option<u64>,
}

/// The planner's input: the cluster as the leader of `_system` sees it.
#[derive(Clone, Copy, Debug)]
pub struct ClusterView<'a> {
    /// The current time, on the clock that timestamps the reports.
    pub now: Duration,
    /// All nodes, sorted by ID.
    pub nodes: &'a [Arc<NodeEntity>],
    /// All shards, sorted by ID.
    pub shards: &'a [Arc<ShardEntity>],
    /// The latest node reports.
    pub reports: &'a ReportTable,
    /// Settings of the planner.
    pub settings: &'a PlannerSettings,
    /// The transit shards of relocations, each with the shard that it must be co-located with.
    pub neighbors: &'a BTreeMap<ShardId, Neighbor>,
    /// Shards whose absent voters are replaced early, because they keep a stopping node from exiting.
    pub blocking_shutdown: &'a BTreeSet<ShardId>,
}

/// Co-location constraint of a transit shard, which carries vaults to other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Neighbor {
    /// The shard whose nodes must host the transit shard's replicas.
    pub shard: ShardId,
    /// Lower bound for the transit shard's size in bytes. Reports are too infrequent for a shard that just got its
    /// vaults.
    pub bytes: u64,
    /// True until all replicas of the transit shard have adopted the vaults. Until then, its replicas are not moved,
    /// even off draining nodes, and only lost ones are replaced.
    pub awaits_adoption: bool,
}

/// The reason for a membership change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PlanReason {
    /// An incoming replica was lost before it became a voter.
    LostIncoming,
    /// A replica is lost.
    LostReplica,
    /// The shard has fewer voters than it should.
    FewVoters,
    /// The shard has more voters than it should.
    ManyVoters,
    /// A node is draining.
    Drain,
    /// The shard is the transit shard of a relocation.
    Relocation,
    /// Voters share a zone.
    Zone,
    /// Stored bytes are unbalanced between nodes.
    Bytes,
    /// Write load is unbalanced between nodes.
    Writes,
}

/// An atomic change of a shard's voters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaChange {
    /// Shard whose voters change.
    pub shard: ShardId,
    /// The epoch of the shard entity that the change was planned for.
    pub epoch: u64,
    /// Nodes that get a replica.
    pub add: Vec<NodeId>,
    /// Voters to remove. In a dry run, voters that the run itself added have placeholder replica IDs.
    pub remove: Vec<Voter>,
    /// The reason for the change.
    pub reason: PlanReason,
    /// Bytes to copy to each new replica.
    pub bytes: u64,
}

/// The planner's output.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// Membership changes, most urgent first, at most one per shard.
    pub changes: Vec<ReplicaChange>,
    /// The preferred leader of each shard. Shards without a known leader have no entry and use the default placement.
    pub preferred: BTreeMap<ShardId, Voter>,
    /// Why needed changes are blocked. Truncated if there are many.
    pub blockers: Vec<PlanBlocker>,
    /// Conditions that delay further replica changes. The list is truncated if it is long.
    pub waits: Vec<Wait>,
    /// The hot shard to split, if any. Vaults with about half of its writes move to a new shard on the same nodes.
    pub split: Option<ShardLoad>,
}

/// Plans the next steps. In a balanced cluster, the plan has no changes and prefers the current leaders.
pub fn plan(view: &ClusterView<'_>) -> Plan {
    let mut layout = Layout::new(view);
    let (changes, blockers) = plan_changes(&mut layout);
    // Leader balancing shares no limits with replica moves and does not wait for them. Changing shards keep their
    // leaders.
    let preferred = prefer_leaders(&layout);
    // Do not split while replicas move, because the load is about to change anyway.
    let split = if changes.is_empty() { find_split(view, &layout, &preferred) } else { None };
    let waits = find_waits(view, &layout, &changes);
    Plan { changes, preferred, blockers, waits, split }
}

/// Plans membership changes and applies them to the layout. Leaders do not affect the result, so a dry run can ignore
/// them.
fn plan_changes(layout: &mut Layout) -> (Vec<ReplicaChange>, Vec<PlanBlocker>) {
    let mut draft = Draft::new(layout);
    draft.repair();
    draft.follow_neighbors();
    // Each stage starts only when the earlier ones have nothing to do or wait for. Rebalancing would take snapshot
    // bandwidth from repairs, and its replicas might have to move again after them.
    if draft.is_idle() {
        draft.spread_over_zones();
    }
    if draft.is_idle() {
        draft.balance(Measure::Bytes);
    }
    if draft.is_idle() {
        draft.balance(Measure::Writes);
    }
    (draft.changes, draft.blockers)
}
