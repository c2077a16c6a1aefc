//! The planner as a state machine: node reports, metadata and time in; replies and `_system` commands out.
//!
//! Nodes report to every voter of `_system`, and every voter tracks the reports, so that a leader election restarts no
//! timeout. Only the leader replies with instructions and plans. All state is soft: a voter that restarts measures
//! every duration from its start, which can delay a change but never causes one early. The exception is a
//! decommissioned node that has never reported to it, which counts as having been down when it was decommissioned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_meta_commands::{ChangeReplicas, RetireNode, SystemCommand};
use ledger_proof::system_entity::NodeState;
use ledger_router::Directory;
use ledger_types::{NodeId, ShardId};
use tracing::{info, warn};

use super::departures::Departures;
use super::layout::WARMUP;
use super::metadata::PlacementMetadata;
use super::preferences::Preferences;
use super::replies::ReportReply;
use super::snapshot::ClusterSnapshot;
use super::validation::validate;
use super::wait::{Wait, WaitReason};
use super::{
    NodeReport, Plan, PlanBlocker, PlannerSettings, REPORT_INTERVAL, REPORT_TIMEOUT, ReplicaChange,
    ReportTable, ShardLoad,
};

/// While the metadata is unchanged, one plan is skipped per this many shards, because each plan visits all shards.
const SHARDS_PER_SKIPPED_PLAN: usize = 2_000;

/// The planner's settings that come from the node's configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlannerConfig {
    /// The node that runs this planner.
    pub node: NodeId,
    /// How long a node must be unresponsive, or a replica stuck, before it is replaced.
    pub node_lost_after: Duration,
    /// Writes per second at which a hot shard is split; `None` disables splits.
    pub split_writes: Option<u64>,
}

/// The leader of `_system`, as known to the local replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SystemLeader {
    /// The leader's node.
    pub node: NodeId,
    /// The Raft term in which it leads.
    pub term: u64,
}

/// Actions that the caller must execute after a planning round.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PlannerActions {
    /// Commands to propose to `_system`, most urgent first. A failed one needs no retry, because the next plan starts
    /// from the current metadata.
    pub commands: Vec<SystemCommand>,
    /// The hot shard to split, unless a split is already running.
    pub split: Option<ShardLoad>,
}

/// Why placement is not finished, according to the latest plan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PlacementStatus {
    /// Delays that end by themselves.
    pub waits: Vec<Wait>,
    /// Reasons why needed changes are impossible.
    pub blockers: Vec<PlanBlocker>,
}

/// The placement planner of one node. Every `now` must come from the same monotonic clock.
#[derive(Debug)]
pub struct Planner {
    config: PlannerConfig,
    /// When this node last knew a leader of `_system`; `None` if it never has.
    connected_at: Option<Duration>,
    reports: ReportTable,
    departures: Departures,
    /// Nodes that were draining at their last report.
    reported_draining: BTreeSet<NodeId>,
    /// Present while this node leads `_system`.
    leadership: Option<Leadership>,
}

/// The state that lasts for one term as the leader of `_system`.
#[derive(Debug, Default)]
struct Leadership {
    term: u64,
    plan: Option<Plan>,
    preferences: Preferences,
    /// The decommissioned nodes, each with whether it has reported since. `None` before the term's first snapshot.
    decommissioned: Option<BTreeMap<NodeId, bool>>,
    planned_revision: u64,
    skipped_plans: usize,
    /// The hot shard whose split is requested or running.
    split: Option<ShardLoad>,
}

impl Leadership {
    /// Decommissioning an unresponsive node confirms its loss. One that has reported since may only be restarting.
    fn confirmed_lost(
        &mut self,
        decommissioned: &BTreeSet<NodeId>,
        reported_draining: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let has_reported = |node: &NodeId| match &self.decommissioned {
            Some(known) => known.get(node) == Some(&true),
            // An earlier leader decommissioned the node, at some time after its drain began.
            None => reported_draining.contains(node),
        };
        let current = decommissioned.iter().map(|node| (*node, has_reported(node))).collect();
        let current = self.decommissioned.insert(current);
        current.iter().filter(|(_, has_reported)| !**has_reported).map(|(node, _)| *node).collect()
    }
}

impl Planner {
    /// Creates a planner that has received no reports.
    pub fn new(config: PlannerConfig) -> Planner {
        Planner {
            config,
            connected_at: None,
            reports: ReportTable::new(Duration::ZERO),
            departures: Departures::default(),
            reported_draining: BTreeSet::new(),
            leadership: None,
        }
    }

    /// Follows changes of the leader of `_system`.
    fn observe_leader(&mut self, now: Duration, leader: Option<SystemLeader>) {
        let Some(leader) = leader else {
            self.leadership = None;
            return;
        };
        // A node that was paused, partitioned or not a voter has missed reports, and would consider every node lost.
        let gap_max = self.config.node_lost_after / 2;
        if self.connected_at.is_none_or(|at| now.saturating_sub(at) >= gap_max) {
            *self = Planner { reports: ReportTable::new(now), ..Planner::new(self.config) };
        }
        self.connected_at = Some(now);
        if leader.node != self.config.node {
            self.leadership = None;
        } else if self.leadership.as_ref().is_none_or(|known| known.term != leader.term) {
            self.leadership = Some(Leadership { term: leader.term, ..Leadership::default() });
            self.reports.begin_term(now);
        }
    }

    /// Records that a node which may be decommissioned is still alive.
    fn observe_liveness(&mut self, directory: &Directory, node: NodeId) {
        match directory.node(node).is_some_and(|entity| entity.state == NodeState::Draining) {
            true => self.reported_draining.insert(node),
            false => self.reported_draining.remove(&node),
        };
        let decommissioned = self.leadership.as_mut().and_then(|one| one.decommissioned.as_mut());
        if let Some(has_reported) = decommissioned.and_then(|known| known.get_mut(&node)) {
            *has_reported = true;
        }
    }

    /// Handles a report. The caller must have authenticated `report.node`; everything else is validated here.
    pub fn receive(
        &mut self,
        now: Duration,
        leader: Option<SystemLeader>,
        directory: &Directory,
        report: NodeReport,
    ) -> ReportReply {
        self.observe_leader(now, leader);
        let report = validate(directory, report);
        let (node, wants_to_exit) = (report.node, report.wants_to_exit);
        let led: BTreeSet<ShardId> = report.led.iter().map(|load| load.shard).collect();
        if wants_to_exit {
            self.departures.request(now, node);
        } else if !report.is_stopping {
            self.departures.cancel(node);
        }
        self.reports.receive(now, report);
        self.observe_liveness(directory, node);
        let mut reply =
            ReportReply { leader: leader.map(|one| one.node), ..ReportReply::default() };
        let Some(Leadership { plan, preferences, .. }) = &mut self.leadership else { return reply };
        let shards = directory.shards();
        reply.is_accepted = true;
        reply.may_leave = wants_to_exit
            && self.departures.may_leave(node, now, &directory.nodes(), &shards, &self.reports);
        // Until the nodes have warmed up, none can be a preferred leader. They keep their last preferences.
        if let Some(plan) =
            plan.as_ref().filter(|_| self.reports.age(now) >= WARMUP + REPORT_TIMEOUT)
        {
            reply.preferred = preferences.for_node(node, &led, &plan.preferred, &shards);
        }
        reply
    }

    /// True if this node leads `_system` and should plan now. Call once per [`REPORT_INTERVAL`].
    pub fn is_plan_due(
        &mut self,
        now: Duration,
        leader: Option<SystemLeader>,
        directory: &Directory,
    ) -> bool {
        self.observe_leader(now, leader);
        let Some(leadership) = &mut self.leadership else { return false };
        let may_skip = leadership.plan.is_some()
            && leadership.planned_revision == directory.revision()
            && leadership.skipped_plans < directory.shard_count() / SHARDS_PER_SKIPPED_PLAN;
        leadership.skipped_plans = if may_skip { leadership.skipped_plans + 1 } else { 0 };
        leadership.planned_revision = directory.revision();
        !may_skip
    }

    /// Plans and returns the actions: [`Planner::snapshot`], [`ClusterSnapshot::plan`] and [`Planner::commit`] in one
    /// call, for callers that need not release the planner while it plans.
    pub fn step(
        &mut self,
        now: Duration,
        leader: Option<SystemLeader>,
        metadata: PlacementMetadata,
    ) -> PlannerActions {
        let Some(snapshot) = self.snapshot(now, leader, metadata) else {
            return PlannerActions::default();
        };
        self.commit(&snapshot, snapshot.plan())
    }

    /// Combines the metadata with the reports. `None` unless this node leads `_system`.
    pub fn snapshot(
        &mut self,
        now: Duration,
        leader: Option<SystemLeader>,
        mut metadata: PlacementMetadata,
    ) -> Option<ClusterSnapshot> {
        self.observe_leader(now, leader);
        let leadership = self.leadership.as_mut()?;
        self.reports.observe(now, &metadata.nodes, &metadata.shards);
        metadata.moving.iter().for_each(|shard| self.reports.restart_cooldown(now, *shard));
        let confirmed_lost =
            leadership.confirmed_lost(&metadata.decommissioned, &self.reported_draining);
        let settings = PlannerSettings {
            replication_factor: metadata.replication_factor,
            threshold: metadata.threshold,
            feature_level: metadata.feature_level,
            node_lost_after: self.config.node_lost_after,
            confirmed_lost,
            split_writes: self.config.split_writes,
        };
        let shutdowns = self.departures.blocked(now, &metadata.shards, &self.reports);
        for node in &mut metadata.nodes {
            if node.state == NodeState::Active && shutdowns.to_drain.contains(&node.id) {
                Arc::make_mut(node).state = NodeState::Draining;
            }
        }
        let (term, reports) = (leadership.term, self.reports.clone());
        Some(ClusterSnapshot { now, metadata, reports, settings, term, shutdowns })
    }

    /// Accepts a plan and returns the actions to execute. Returns no actions if the term has ended since the snapshot,
    /// or if live nodes may not have reported to this leader yet.
    pub fn commit(&mut self, snapshot: &ClusterSnapshot, plan: Plan) -> PlannerActions {
        let leadership = self.leadership.as_mut().filter(|known| known.term == snapshot.term);
        let Some(leadership) = leadership.filter(|_| snapshot.is_settled()) else {
            return PlannerActions::default();
        };
        let known = leadership.plan.as_ref().map_or(&[][..], |before| &before.blockers);
        for blocker in plan.blockers.iter().filter(|blocker| !known.contains(blocker)) {
            warn!(%blocker, "replica placement is blocked");
        }
        let moving = &snapshot.metadata.moving;
        let is_due = |change: &&ReplicaChange| {
            !snapshot.has_successor(change) && !moving.contains(&change.shard)
        };
        let changes = plan.changes.iter().filter(is_due).map(change_command);
        let retirements = snapshot.retirable_nodes().map(retire_command);
        let actions = PlannerActions {
            commands: changes.chain(retirements).collect(),
            split: plan.split.clone().filter(|hot| !moving.contains(&hot.shard)),
        };
        leadership.plan = Some(plan);
        actions
    }

    /// Queues the split of a hot shard, unless another one is requested or running.
    pub fn request_split(&mut self, hot: ShardLoad) {
        if let Some(leadership) = &mut self.leadership {
            leadership.split.get_or_insert(hot);
        }
    }

    /// The hot shard to split, until [`Planner::split_finished`] or the end of the term.
    pub fn requested_split(&self) -> Option<ShardLoad> {
        self.leadership.as_ref()?.split.clone()
    }

    /// Restarts the cooldown of a shard after an attempt to split it, so that its load is measured again.
    pub fn split_finished(&mut self, now: Duration, shard: ShardId) {
        self.reports.restart_cooldown(now, shard);
        if let Some(leadership) = &mut self.leadership {
            leadership.split = None;
        }
    }

    /// Why placement is not finished. Empty unless this node leads `_system`.
    pub fn status(&mut self, now: Duration, leader: Option<SystemLeader>) -> PlacementStatus {
        self.observe_leader(now, leader);
        match self.leadership.as_ref().map(|leadership| &leadership.plan) {
            None => PlacementStatus::default(),
            Some(Some(plan)) => {
                PlacementStatus { waits: plan.waits.clone(), blockers: plan.blockers.clone() }
            }
            Some(None) => {
                let until = self.reports.term_began_at() + REPORT_TIMEOUT + REPORT_INTERVAL;
                let waits = vec![Wait { reason: WaitReason::NewLeader, until: Some(until) }];
                PlacementStatus { waits, blockers: Vec::new() }
            }
        }
    }

    /// Time since the node's last report; `None` if this planner has received none.
    pub fn report_age(&self, now: Duration, node: NodeId) -> Option<Duration> {
        self.reports.last_report_at(node).map(|at| now.saturating_sub(at))
    }
}

fn change_command(change: &ReplicaChange) -> SystemCommand {
    let ReplicaChange { shard, epoch, add, remove, reason, bytes } = change.clone();
    let remove: Vec<_> = remove.iter().map(|voter| voter.replica_id).collect();
    info!(shard = shard.0, ?add, ?remove, ?reason, bytes, "changing shard replicas");
    SystemCommand::ChangeReplicas(ChangeReplicas { shard, epoch, add, remove })
}

fn retire_command(node: NodeId) -> SystemCommand {
    info!(node = node.0, "removing decommissioned node");
    SystemCommand::RetireNode(RetireNode { node })
}
