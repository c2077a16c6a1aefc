//! Runs [`ledger_meta::planner::Planner`] on a node: supplies its clock, metadata and reports, and executes its actions.
//!
//! All placement decisions are made in `ledger_meta`.

mod clock;
pub mod reporter;
mod shard_loads;
mod splits;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use ledger_meta::commands::{SystemCommand, SystemResult};
use ledger_meta::planner::{
    ClusterSnapshot, PlacementMetadata, PlacementStatus, Planner, PlannerConfig, REPORT_INTERVAL,
    ShardLoad, SystemLeader,
};
use ledger_proto::internal::{ReportRequest, ReportResponse};
use ledger_shard::Role;
use ledger_types::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::info;

use super::commands::propose_system;
use super::vault_move::StoredEntities;
use super::{ClusterAccess, relocations};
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
    fn with_planner<T>(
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

    /// Takes a snapshot. `None` if this node does not lead `_system`, or its metadata cache is stale.
    pub async fn snapshot(&self) -> Option<ClusterSnapshot> {
        self.access.shards.leader(ShardId::SYSTEM).filter(|(role, ..)| *role == Role::Leader)?;
        let metadata = self.metadata().await?;
        self.with_planner(|planner, now, leader| planner.snapshot(now, leader, metadata))
    }

    async fn metadata(&self) -> Option<PlacementMetadata> {
        let access = &self.access;
        let mut neighbors = relocations::neighbors(access).await?;
        access.catch_up().await.then_some(())?;
        let metadata =
            PlacementMetadata::read(&access.directory.copy, &StoredEntities(&access.reader))?;
        relocations::hold_new(&access.reader, &mut neighbors)?;
        Some(PlacementMetadata { neighbors, ..metadata })
    }

    /// Plans and proposes for as long as the node runs.
    pub async fn run(self: Arc<ClusterPlanner>) {
        // At most one split runs at a time.
        let mut splits = JoinSet::new();
        loop {
            tokio::time::sleep(PlannerClock::pause(REPORT_INTERVAL)).await;
            if let Some(ended) = splits.try_join_next() {
                let shard = ended.expect("a split does not panic");
                self.with_planner(|planner, now, _| planner.split_finished(now, shard));
            }
            if let Some(hot) = self.step().await.filter(|_| splits.is_empty()) {
                let (access, shard) = (self.access.clone(), hot.shard);
                splits.spawn(async move {
                    splits::split(access, hot).await;
                    shard
                });
            }
        }
    }

    /// Plans once, if a plan is due, and proposes the commands. Returns the shard to split, if any.
    async fn step(&self) -> Option<ShardLoad> {
        let directory = &self.access.directory.copy;
        let is_due =
            self.with_planner(|planner, now, leader| planner.is_plan_due(now, leader, directory));
        is_due.then_some(())?;
        let snapshot = self.snapshot().await?;
        let planning = tokio::task::spawn_blocking(move || (snapshot.plan(), snapshot));
        let (plan, snapshot) = planning.await.expect("the planner does not panic");
        let actions = self.planner.lock().commit(&snapshot, plan);
        for command in &actions.commands {
            self.propose(command).await;
        }
        actions.split
    }

    async fn propose(&self, command: &SystemCommand) {
        #[cfg(feature = "failpoints")]
        fail::fail_point!(
            "planner::propose",
            matches!(command, SystemCommand::ChangeReplicas(_)),
            |_| ()
        );
        match propose_system(&self.access.shards, command).await {
            Ok(SystemResult::Rejected(rejection)) => {
                info!(%rejection, "planned change was rejected; the metadata changed since planning");
            }
            Ok(_) => {}
            Err(rejection) => info!(?rejection, "failed to propose planned change"),
        }
    }
}
