//! The environment of the production planner: node reports, leader preferences and the stop guard.
//!
//! The planner's timeouts are minutes long, so its clock is accelerated: it advances by one report interval per round,
//! and a round takes one to five polls. A report reaches a voter of `_system` within its round, or is lost.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use ledger_meta::members::CATCH_UP_ENTRIES_MAX;
use ledger_meta::planner::{
    LEADERLESS_EXIT_AFTER, LaggingReplica, NodeReport, PlacementStatus, Planner, PlannerConfig,
    REPORT_INTERVAL, REPORT_TIMEOUT, ReportReplies, ReportReply, ShardLoad, StuckReplicas,
    SystemLeader,
};
use ledger_proof::system_entity::{VaultEntity, VaultState};
use ledger_shard_core::effects::{Input, ReplicaStatus, Role};
use ledger_shard_core::entry::FEATURE_LEVEL;
use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::node::Process;
use crate::swarm::Swarm;
use crate::world::{Phase, World};

/// The write rate that is reported for a hot vault.
const HOT_WRITES_PER_SECOND: u64 = 200;
/// The write rate at which a shard is split.
const SPLIT_WRITES_PER_SECOND: u64 = 300;
/// Free space that every node reports.
const DISK_FREE_BYTES: u64 = 1 << 40;
/// How long an orchestrator waits for a node that is scaled away before it kills the process.
const TERMINATION_GRACE: Duration = Duration::from_secs(300);

/// The placement state of one process.
pub(crate) struct Placement {
    /// In a cell, because the controllers reach it through a shared view.
    pub(crate) planner: RefCell<Planner>,
    /// For each node, when its last report arrived, and since when it has reported without a gap.
    contacts: BTreeMap<NodeId, (Duration, Duration)>,
    /// The accelerated clock.
    pub(crate) now: Duration,
    stuck: StuckReplicas,
    /// Stands in for the number of snapshot bytes received.
    pub(crate) snapshot_steps: u64,
    preferred: BTreeMap<ShardId, ReplicaId>,
    /// When the process was asked to stop.
    pub(crate) stopping_since: Option<Duration>,
    /// When a leader last accepted a report.
    accepted_at: Duration,
}

impl Placement {
    pub(crate) fn new(node: NodeId, swarm: &Swarm) -> Placement {
        let split_writes = swarm.moves_vaults.then_some(SPLIT_WRITES_PER_SECOND);
        let config = PlannerConfig { node, node_lost_after: swarm.node_lost_after, split_writes };
        Placement {
            planner: RefCell::new(Planner::new(config)),
            contacts: BTreeMap::new(),
            now: Duration::ZERO,
            stuck: StuckReplicas::default(),
            snapshot_steps: 0,
            preferred: BTreeMap::new(),
            stopping_since: None,
            accepted_at: Duration::ZERO,
        }
    }

    /// How long a node has reported to this process without a gap.
    pub(crate) fn reported_for(&self, node: NodeId) -> Duration {
        let contact =
            self.contacts.get(&node).filter(|(last, _)| self.now - *last <= REPORT_TIMEOUT);
        contact.map_or(Duration::ZERO, |(_, since)| self.now - *since)
    }

    /// True if a stopping process exits now, given the leader's reply to its report.
    fn exits(&mut self, reply: Option<&ReportReply>, is_scaled_away: bool) -> bool {
        if reply.is_some() {
            self.accepted_at = self.now;
        }
        self.stopping_since.is_some_and(|since| {
            reply.is_some_and(|reply| reply.may_leave)
                || self.now >= self.accepted_at.max(since) + LEADERLESS_EXIT_AFTER
                || (is_scaled_away && self.now >= since + TERMINATION_GRACE)
        })
    }
}

impl Process {
    /// The leader of `_system`, as known to the local replica.
    pub(crate) fn system_leader(&self) -> Option<SystemLeader> {
        let status = self.core.status(ShardId::SYSTEM)?;
        Some(SystemLeader { node: status.leader?, term: status.term })
    }
}

impl World {
    /// Runs a round of reports, if one is due.
    pub(crate) fn drive_placement(&mut self) {
        // Without faults no report is lost, so rounds may be further apart on the planner's clock.
        let (polls, interval) = match self.phase {
            Phase::Faults => (self.swarm.polls_per_report, REPORT_INTERVAL),
            _ => (1, 2 * REPORT_INTERVAL),
        };
        if !self.polls.is_multiple_of(polls) {
            return;
        }
        let processes = self.nodes.iter_mut().filter_map(|node| node.process.as_mut());
        processes.for_each(|process| process.placement.now += interval);
        let processes = self.nodes.iter().map(|node| node.process.as_ref());
        let leaders: Vec<_> = processes.map(|process| process?.system_leader()).collect();
        for place in 0..self.nodes.len() {
            if let Some(report) = self.node_report(place) {
                self.send_report(place, report, &leaders);
            }
        }
        self.tamper_with_reports(&leaders);
    }

    fn node_report(&mut self, place: usize) -> Option<NodeReport> {
        let statuses = self.nodes[place].awake()?.core.statuses();
        let (led, others): (Vec<_>, Vec<_>) =
            statuses.iter().partition(|one| one.role == Role::Leader);
        let led = led.into_iter().map(|status| self.shard_load(place, status)).collect();
        let is_lagging = |one: &&ReplicaStatus| {
            one.is_corrupt || one.needs_snapshot || one.behind > Some(CATCH_UP_ENTRIES_MAX)
        };
        let lagging = statuses.iter().filter(is_lagging).map(|one| LaggingReplica {
            shard: one.shard,
            replica_id: one.replica_id,
            applied: one.applied,
        });
        let lagging: Vec<LaggingReplica> = lagging.collect();
        let node = self.nodes[place].id;
        let placement = &mut self.nodes[place].awake()?.placement;
        Some(NodeReport {
            is_stopping: placement.stopping_since.is_some(),
            wants_to_exit: placement.stopping_since.is_some(),
            led,
            followed: others.iter().filter_map(|one| Some((one.shard, one.leader?))).collect(),
            stuck: placement.stuck.update(placement.now, &lagging, placement.snapshot_steps),
            ..idle_report(node)
        })
    }

    /// The load that a shard's leader reports. The simulated clients are too slow to make a vault hot, so the rates are
    /// synthetic.
    fn shard_load(&self, place: usize, status: &ReplicaStatus) -> ShardLoad {
        let ReplicaStatus { shard, term, .. } = *status;
        let cache = &self.nodes[place].process.as_ref().expect("it leads").cache.metadata;
        let hot = self.clients.hot_vaults.iter().filter(|_| self.phase == Phase::Faults);
        let is_here = |one: &VaultEntity| one.shard == shard && one.state == VaultState::Active;
        let hot = hot.filter(|vault| cache.vaults.get(vault).is_some_and(is_here));
        let busiest_vaults: Vec<_> = hot.map(|&vault| (vault, HOT_WRITES_PER_SECOND)).collect();
        let writes_per_second = busiest_vaults.len() as u64 * HOT_WRITES_PER_SECOND;
        ShardLoad { shard, term, writes_per_second, busiest_vaults, ..ShardLoad::default() }
    }

    /// Sends a report to the voters of `_system`, and acts on the leader's reply.
    fn send_report(&mut self, place: usize, report: NodeReport, leaders: &[Option<SystemLeader>]) {
        let process = self.nodes[place].process.as_ref().expect("it reports");
        let Some(system) = process.cache.metadata.shard(ShardId::SYSTEM) else { return };
        let mut replies = ReportReplies::new(system);
        for voter in replies.voters() {
            let Some(there) = self.place_of(voter) else { continue };
            if !self.network.delivers(place, there) {
                continue;
            }
            let reply = self.receive_report(there, leaders[there], report.clone());
            if let Some(reply) = reply.filter(|_| self.network.delivers(there, place)) {
                replies.insert(voter, reply);
            }
        }
        let (reply, is_scaled_away) = (replies.leader_reply(), self.nodes[place].is_absent);
        let placement = &mut self.nodes[place].process.as_mut().expect("it reports").placement;
        if placement.exits(reply, is_scaled_away) {
            self.counts.exits_permitted += u64::from(reply.is_some_and(|reply| reply.may_leave));
            return self.exit(place);
        }
        self.counts.exits_delayed += u64::from(reply.is_some() && report.wants_to_exit);
        let Some(ReportReply { preferred, .. }) = reply else { return };
        if !preferred.is_empty() && *preferred != placement.preferred {
            placement.preferred.clone_from(preferred);
            self.give(place, Input::PreferredLeaders(preferred.clone()));
        }
    }

    /// Passes a report to the planner in slot `place`; `None` if the process is down or paused.
    pub(crate) fn receive_report(
        &mut self,
        place: usize,
        leader: Option<SystemLeader>,
        report: NodeReport,
    ) -> Option<ReportReply> {
        let Process { placement, cache, .. } = self.nodes[place].awake()?;
        let since = placement.now - placement.reported_for(report.node);
        placement.contacts.insert(report.node, (placement.now, since));
        Some(placement.planner.get_mut().receive(placement.now, leader, &cache.directory, report))
    }

    /// What the leader of `_system` reports to operators; `None` without a leader.
    pub(crate) fn placement_status(&mut self) -> Option<PlacementStatus> {
        let (place, _) = self.leader(ShardId::SYSTEM)?;
        let process = self.nodes[place].awake()?;
        let (now, leader) = (process.placement.now, process.system_leader());
        Some(process.placement.planner.get_mut().status(now, leader))
    }
}

/// The report of a healthy node without replicas.
pub(crate) fn idle_report(node: NodeId) -> NodeReport {
    let (disk_free_bytes, feature_level) = (DISK_FREE_BYTES, FEATURE_LEVEL.into());
    NodeReport { node, disk_free_bytes, feature_level, ..NodeReport::default() }
}
