//! Holds a node's [`ledger_meta::planner::Planner`], and supplies its clock and the reports of peers.
//!
//! The placement controller in `ledger_meta` makes the plans and proposes their commands.

mod clock;
pub mod reporter;
mod shard_loads;
mod wire;

use std::time::Duration;

use ledger_meta::planner::{
    PlacementStatus, Planner, PlannerConfig, REPORT_INTERVAL, SystemLeader,
};
use ledger_proto::internal::{ReportRequest, ReportResponse};
use ledger_shard::Role;
use ledger_types::{NodeId, ShardId};
use parking_lot::Mutex;

use super::ClusterAccess;
use clock::PlannerClock;

/// The planner service of a node. It tracks reports on every voter of `_system`, and plans on the leader.
pub struct ClusterPlanner {
    access: ClusterAccess,
    clock: PlannerClock,
    planner: Mutex<Planner>,
}

impl ClusterPlanner {
    /// Creates the service. A node's replicas are replaced after it has been unresponsive for `node_lost_after`. Hot
    /// shards are split at `split_writes` writes per second; `None` disables splits.
    pub fn new(
        access: &ClusterAccess,
        node_lost_after: Duration,
        split_writes: Option<u64>,
    ) -> ClusterPlanner {
        let config = PlannerConfig { node: access.identity.node, node_lost_after, split_writes };
        let planner = Mutex::new(Planner::new(config));
        ClusterPlanner { access: access.clone(), clock: PlannerClock::start(), planner }
    }

    /// Calls the planner with the current time and the leader of `_system`.
    pub fn with_planner<T>(
        &self,
        call: impl FnOnce(&mut Planner, Duration, Option<SystemLeader>) -> T,
    ) -> T {
        let (mut planner, own) = (self.planner.lock(), self.access.identity.node);
        let leader = self.access.shards.leader(ShardId::SYSTEM).and_then(|(role, term, leader)| {
            let leader = leader.filter(|node| (*node == own) == (role == Role::Leader));
            leader.map(|node| SystemLeader { node, term })
        });
        call(&mut planner, self.clock.now(), leader)
    }

    /// Handles a node's report. The caller must have authenticated the node.
    pub fn take(&self, node: NodeId, request: &ReportRequest) -> ReportResponse {
        let (directory, report) = (&self.access.directory.copy, wire::read_report(node, request));
        let reply = self
            .with_planner(|planner, now, leader| planner.receive(now, leader, directory, report));
        wire::write_reply(&reply)
    }

    /// Why placement is not finished, and the current time on the planner's clock.
    pub fn status(&self) -> (PlacementStatus, Duration) {
        self.with_planner(|planner, now, leader| (planner.status(now, leader), now))
    }

    /// The real time since a node's last report; `None` if this node has received none.
    pub fn report_age(&self, node: NodeId) -> Option<Duration> {
        self.with_planner(|planner, now, _| planner.report_age(now, node)).map(PlannerClock::pause)
    }
}

/// The real time between two plans.
pub fn plan_interval() -> Duration {
    PlannerClock::pause(REPORT_INTERVAL)
}
