//! Runs the placement planner: collects node reports, and proposes the changes that [`ledger_meta::planner`] plans.
//!
//! It is active only on the leader of `_system`, and its state lasts for one leadership term. All placement decisions
//! are made in the router crate.

mod clock;
mod preferences;
mod report;
pub mod reporter;
mod shard_loads;
mod snapshot;
mod splits;
mod stuck_replicas;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::commands::{ChangeReplicas, RetireNode};
use ledger_meta::commands::{SystemCommand, SystemResult};
use ledger_meta::planner::{
    Departures, Plan, REPORT_INTERVAL, ReplicaChange, ReportTable, ShardLoad, plan,
};
use ledger_proto::internal::{ReportRequest, ReportResponse};
use ledger_shard::Role;
use ledger_types::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::commands::propose_system;
use super::{ClusterAccess, feature_level, vault_move};
use clock::PlannerClock;
use preferences::Preferences;
pub use snapshot::ClusterSnapshot;

const SHARDS_REPORTED_MAX: usize = 10_000;
/// A new leader of `_system` sends no leader preferences for this long.
const PREFERS_AFTER: Duration = Duration::from_secs(75);
/// While the metadata is unchanged, one plan is skipped per this many shards, because each plan visits all shards.
const SHARDS_PER_SKIPPED_PLAN: usize = 2_000;

/// The planner service of a node. Active only while the node leads `_system`.
pub struct ClusterPlanner {
    access: ClusterAccess,
    node_lost_after: Duration,
    split_writes: Option<u64>,
    clock: PlannerClock,
    term: Mutex<Option<LeadershipTerm>>,
}

/// The planner's state for one leadership term of `_system`.
struct LeadershipTerm {
    term: u64,
    /// When this state was last used.
    seen_at: Duration,
    began_at: Duration,
    reports: ReportTable,
    departures: Departures,
    plan: Plan,
    preferences: Preferences,
}

impl LeadershipTerm {
    /// True if the state is still valid. A process that was paused has received no reports, and would consider every
    /// node lost.
    fn goes_on(&self, term: u64, now: Duration, node_lost_after: Duration) -> bool {
        self.term == term && now.saturating_sub(self.seen_at) < node_lost_after / 2
    }
}

impl ClusterPlanner {
    /// Creates the service. A node's replicas are replaced after it has been unresponsive for `node_lost_after`. Hot
    /// shards are split at `split_writes` writes per second; `None` disables splits.
    pub fn new(
        access: &ClusterAccess,
        node_lost_after: Duration,
        split_writes: Option<u64>,
    ) -> ClusterPlanner {
        let (access, clock, term) = (access.clone(), PlannerClock::start(), Mutex::default());
        ClusterPlanner { access, node_lost_after, split_writes, clock, term }
    }

    /// Calls `read` with the state of the current term, if this node leads `_system`.
    fn with_term<T>(&self, read: impl FnOnce(Duration, &mut LeadershipTerm) -> T) -> Option<T> {
        let leader = self.access.shards.leader(ShardId::SYSTEM);
        let term = leader.filter(|(role, ..)| *role == Role::Leader).map(|(_, term, _)| term);
        let (mut known, now) = (self.term.lock(), self.clock.now());
        let Some(term) = term else {
            *known = None;
            return None;
        };
        let begin = || LeadershipTerm {
            term,
            seen_at: now,
            began_at: now,
            reports: ReportTable::new(now),
            departures: Departures::default(),
            plan: Plan::default(),
            preferences: Preferences::default(),
        };
        if known.as_ref().is_some_and(|known| !known.goes_on(term, now, self.node_lost_after)) {
            *known = None;
        }
        let known = known.get_or_insert_with(begin);
        known.seen_at = now;
        Some(read(now, known))
    }

    /// Handles a node's report. The caller must have authenticated the node.
    pub fn take(&self, node: NodeId, request: &ReportRequest) -> ReportResponse {
        let directory = &self.access.directory.copy;
        let leader = self.access.shards.leader(ShardId::SYSTEM).and_then(|(.., leader)| leader);
        let taken = self.with_term(|now, term| {
            let report = report::read(directory, node, request);
            let followed = report::followed(directory, node, request);
            let (nodes, shards) = (directory.nodes(), directory.shards());
            let led: BTreeSet<ShardId> = report.led.iter().map(|load| load.shard).collect();
            term.reports.receive_followed(now, node, followed);
            term.reports.receive(now, report);
            let may_leave = if request.wants_to_exit {
                term.departures.may_leave(node, now, &nodes, &shards, &term.reports)
            } else {
                if !request.is_stopping {
                    term.departures.stays(node);
                }
                false
            };
            // Earlier in the term, no node has reported for long enough to be a preferred leader. Nodes keep their last
            // leader preferences.
            let preferred = match now.saturating_sub(term.began_at) >= PREFERS_AFTER {
                true => term.preferences.tell(node, &led, &term.plan.preferred, &shards),
                false => Vec::new(),
            };
            ReportResponse { is_taken: true, preferred, may_leave, leader: 0 }
        });
        ReportResponse { leader: leader.map_or(0, |node| node.0), ..taken.unwrap_or_default() }
    }

    /// Plans and proposes for as long as the node runs.
    pub async fn run(self: Arc<ClusterPlanner>) {
        // At most one split runs at a time.
        let mut splits = JoinSet::new();
        let (mut planned_revision, mut skipped) = (0, 0);
        loop {
            tokio::time::sleep(PlannerClock::pause(REPORT_INTERVAL)).await;
            if let Some(ended) = splits.try_join_next() {
                self.disturb([ended.expect("a split does not panic")]);
            }
            let directory = &self.access.directory.copy;
            let is_unchanged = directory.revision() == planned_revision;
            if is_unchanged && skipped < directory.shard_count() / SHARDS_PER_SKIPPED_PLAN {
                skipped += 1;
                continue;
            }
            (planned_revision, skipped) = (directory.revision(), 0);
            if !feature_level::is_elastic(directory) {
                continue;
            }
            if let Some(snapshot) = self.snapshot().await {
                let hot = self.step(Arc::new(snapshot)).await;
                if let Some(hot) = hot.filter(|_| splits.is_empty()) {
                    let (access, shard) = (self.access.clone(), hot.shard);
                    splits.spawn(async move {
                        splits::split(access, hot).await;
                        shard
                    });
                }
            }
        }
    }

    /// Restarts the cooldown of shards whose vaults are moving, so that their load is measured again.
    fn disturb(&self, shards: impl IntoIterator<Item = ShardId>) {
        self.with_term(|now, term| {
            shards.into_iter().for_each(|shard| term.reports.disturb(now, shard));
        });
    }

    /// Plans once and proposes the changes. Returns the shard to split, if any.
    async fn step(&self, snapshot: Arc<ClusterSnapshot>) -> Option<ShardLoad> {
        let planned = snapshot.clone();
        // Planning takes hundreds of milliseconds in a large cluster.
        let planning = tokio::task::spawn_blocking(move || plan(&planned.view()));
        let plan = planning.await.expect("the planner does not panic");
        let changes = plan.changes.clone();
        let before = self.with_term(|_, term| std::mem::replace(&mut term.plan, plan.clone()));
        for blocker in &plan.blockers {
            if before.as_ref().is_some_and(|before| !before.blockers.contains(blocker)) {
                warn!(%blocker, "replica placement is blocked");
            }
        }
        // If a shard is missing from this set, `_system` rejects the change.
        let moving = vault_move::involved_shards(&self.access.reader).unwrap_or_default();
        self.disturb(moving.iter().copied());
        let is_due = |change: &&ReplicaChange| {
            !snapshot.has_successor(change) && !moving.contains(&change.shard)
        };
        for change in changes.iter().filter(is_due) {
            self.propose(change).await;
        }
        for node in snapshot.empty_nodes(self.node_lost_after) {
            let retire = SystemCommand::RetireNode(RetireNode { node });
            if self.command(&retire).await {
                info!(node = node.0, "removed decommissioned node after it was drained");
            }
        }
        plan.split.filter(|hot| !moving.contains(&hot.shard))
    }

    async fn propose(&self, change: &ReplicaChange) {
        #[cfg(feature = "failpoints")]
        fail::fail_point!("planner::propose", |_| ());
        let ReplicaChange { shard, epoch, add, remove, reason, bytes } = change;
        let remove: Vec<_> = remove.iter().map(|voter| voter.replica_id).collect();
        let (shard, epoch, add) = (*shard, *epoch, add.clone());
        info!(shard = shard.0, ?add, ?remove, ?reason, bytes, "changing shard replicas");
        let command = ChangeReplicas { shard, epoch, add, remove };
        self.command(&SystemCommand::ChangeReplicas(command)).await;
    }

    /// Returns true if the command took effect. Never retries, because the next plan starts from the current metadata.
    async fn command(&self, command: &SystemCommand) -> bool {
        match propose_system(&self.access.shards, command).await {
            Ok(SystemResult::Rejected(rejection)) => {
                info!(%rejection, "planned change was rejected; the metadata changed since planning");
                false
            }
            Ok(_) => true,
            Err(rejection) => {
                info!(?rejection, "failed to propose planned change");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn term_state_resets_after_process_pause_or_new_term() {
        let seen_at = Duration::from_secs(1_000);
        let term = LeadershipTerm {
            term: 7,
            seen_at,
            began_at: Duration::ZERO,
            reports: ReportTable::new(Duration::ZERO),
            departures: Departures::default(),
            plan: Plan::default(),
            preferences: Preferences::default(),
        };
        let goes_on = |number, seconds| {
            term.goes_on(number, seen_at + Duration::from_secs(seconds), Duration::from_secs(900))
        };
        assert!(goes_on(7, 0) && goes_on(7, 449));
        assert!(!goes_on(7, 450), "the process was paused too long");
        assert!(!goes_on(8, 0), "others led meanwhile");
    }
}
