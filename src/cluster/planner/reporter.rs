//! What this node tells the leader of the directory about itself, and what it does with the answer.
//!
//! Owns the report, and whose answer counts. Must never report for another node, believe a single one
//! that it leads the directory, nor forget the last answer while the directory has no leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledger_proto::internal::reports_client::ReportsClient;
use ledger_proto::internal::{
    ArrivingReplica, FollowedLeader, ReportRequest, ReportResponse, StuckReplica,
};
use ledger_router::planner::{QUIET_AFTER, REPORT_INTERVAL};
use ledger_shard::{DiskSpace, Store};
use ledger_types::{NodeId, ReplicaId, ShardId};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tonic::Request;
use tracing::debug;

use super::clock::PlannerClock;
use super::shard_loads::ShardLoads;
use super::stuck_replicas::{LackingReplica, StuckReplicas, is_lacking};
use super::{ClusterPlanner, SHARDS_REPORTED_MAX};
use crate::cluster::majority::VoterSets;
use crate::cluster::{ClusterAccess, feature_level};
use crate::lifecycle::readiness::Readiness;
use crate::transport::forwarding_proof::FORWARDED_BY;
use crate::transport::snapshots::{FetchProgress, Fetcher};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// Pause after the first report that no leader accepted. Doubles with each further one, up to the usual interval.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// A node that waits to leave ends after this time without a leader of the directory: the nodes that could need it were
/// stopped too, and the last of them finds nobody to ask.
const LEADERLESS_TIME: Duration = Duration::from_secs(30);

/// Reports this node.
pub struct Reporter {
    access: ClusterAccess,
    /// Takes the reports of this node while it leads the directory itself.
    planner: Arc<ClusterPlanner>,
    store: Arc<Store>,
    fetcher: Arc<Fetcher>,
    clock: PlannerClock,
    is_stopping: AtomicBool,
    /// Whether the leader of the directory lets this node end. Nobody listens unless the node waits for that.
    may_leave: watch::Sender<bool>,
    /// Wakes the reporter before its time.
    news: Notify,
}

/// What was measured for earlier reports.
#[derive(Default)]
struct Measurements {
    loads: ShardLoads,
    stuck: StuckReplicas,
}

impl Reporter {
    /// Reports this node.
    pub fn new(
        access: &ClusterAccess,
        planner: Arc<ClusterPlanner>,
        store: Arc<Store>,
        fetcher: Arc<Fetcher>,
    ) -> Reporter {
        Reporter {
            access: access.clone(),
            planner,
            store,
            fetcher,
            clock: PlannerClock::start(),
            is_stopping: AtomicBool::new(false),
            may_leave: watch::channel(false).0,
            news: Notify::new(),
        }
    }

    /// Reports from now on that this node was asked to end, so that it gets nothing more.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.news.notify_one();
    }

    /// Waits until this node may end without harm to any shard, or the directory has no leader that could say so.
    pub async fn leave_granted(&self) {
        let mut answers = self.may_leave.subscribe();
        self.news.notify_one();
        answers.wait_for(|may_leave| *may_leave).await.expect("the sender lives in self");
    }

    /// Reports for as long as the node runs. The answers are the quorum contact of a node without a replica of `_system`,
    /// which is recorded in `readiness`.
    pub async fn run(self: Arc<Reporter>, readiness: Arc<Readiness>) {
        let mut retry_pause = RETRY_PAUSE_MIN;
        let mut measurements = Measurements::default();
        let mut answered_at = self.clock.now();
        loop {
            let reporter = self.clone();
            let measuring = tokio::task::spawn_blocking(move || {
                let request = reporter.measure(&mut measurements);
                (request, measurements)
            });
            let (request, measured) = measuring.await.expect("measuring a node does not panic");
            measurements = measured;
            let mut pause = PlannerClock::pause(REPORT_INTERVAL);
            if let Some(answer) = self.send(request, &readiness).await {
                (answered_at, retry_pause) = (self.clock.now(), RETRY_PAUSE_MIN);
                self.follow(&answer);
            } else {
                if self.clock.now().saturating_sub(answered_at) >= LEADERLESS_TIME {
                    self.may_leave.send_replace(true);
                }
                pause = pause.min(retry_pause);
                retry_pause = pause * 2;
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.news.notified() => {}
            }
        }
    }

    fn measure(&self, measurements: &mut Measurements) -> ReportRequest {
        let Measurements { loads, stuck } = measurements;
        let (now, shards) = (self.clock.now(), &self.access.shards);
        let statuses = shards.statuses();
        let led = loads.measure(now, &self.access, &statuses);
        let followed = statuses.iter().filter_map(|status| {
            let leader = status.leader.filter(|leader| *leader != self.access.identity.node)?;
            Some(FollowedLeader { shard: status.shard.0, leader: leader.0 })
        });
        let followed = followed.take(SHARDS_REPORTED_MAX).collect();
        let directory = &self.access.directory.copy;
        let lacking = statuses.iter().filter(|status| is_lacking(status)).filter_map(|status| {
            let entity = directory.shard(status.shard)?;
            let replica_id = entity.replica_on(self.access.identity.node)?.replica_id;
            Some(LackingReplica { shard: status.shard, replica_id, applied: status.applied })
        });
        let lacking: Vec<LackingReplica> = lacking.take(SHARDS_REPORTED_MAX).collect();
        let stuck = stuck.update(now, &lacking, shards.metrics().snapshot_bytes_in);
        let space = self.store.disk_space().unwrap_or_default();
        let DiskSpace { total_bytes, free_bytes } = space;
        ReportRequest {
            disk_used_bytes: total_bytes.saturating_sub(free_bytes),
            disk_free_bytes: free_bytes,
            is_stopping: self.is_stopping.load(Ordering::Relaxed),
            asks_to_leave: self.may_leave.receiver_count() > 0,
            feature_level: feature_level::known().into(),
            led,
            stuck: stuck.iter().map(wire_stuck).collect(),
            followed,
            arriving: self.fetcher.progress().into_iter().map(wire_arriving).collect(),
        }
    }

    /// Gives the report to every voter of the directory. Returns the answer of the one that leads it; `None` if there is
    /// none. One that only says so would keep the report from the real leader, for which this node would then be lost.
    async fn send(
        self: &Arc<Reporter>,
        request: ReportRequest,
        readiness: &Readiness,
    ) -> Option<ReportResponse> {
        let sent_ms = self.access.shards.monotonic_ms();
        let (own, request) = (self.access.identity.node, Arc::new(request));
        let system = self.access.directory.copy.shard(ShardId::SYSTEM)?;
        let voters = VoterSets::of(&system);
        let mut asked = JoinSet::new();
        for node in voters.nodes() {
            let (reporter, request) = (self.clone(), request.clone());
            asked.spawn(async move {
                let answer = match node == own {
                    true => Some(reporter.planner.take(own, &request)),
                    false => reporter.send_to(node, &request).await,
                };
                (node, answer.unwrap_or_default())
            });
        }
        let mut answers = BTreeMap::new();
        while let Some(answer) = asked.join_next().await {
            answers.extend(answer.ok());
            let has_quorum =
                answers.values().any(|one| is_followed(NodeId(one.leader), &answers, &voters));
            if has_quorum && !self.access.directory.copy.holds_all_vaults() {
                readiness.confirm_quorum(sent_ms, QUIET_AFTER);
            }
            if let Some(leader) = find_leader(&answers, &voters) {
                return answers.remove(&leader);
            }
        }
        None
    }

    async fn send_to(&self, node: NodeId, request: &ReportRequest) -> Option<ReportResponse> {
        let mut client = ReportsClient::new(self.access.channel_to(node)?);
        let mut request = Request::new(request.clone());
        // The time of most nodes: by its own clock alone, a node would be unheard, and lose its replicas.
        let now_s = self.access.shards.now().wall_s();
        request.metadata_mut().insert(FORWARDED_BY, self.access.forwarding.pass(node, now_s));
        request.set_timeout(ANSWER_TIME_MAX);
        match client.report(request).await {
            Ok(answer) => Some(answer.into_inner()),
            Err(status) => {
                debug!(node = node.0, %status, "a report was not taken");
                None
            }
        }
    }

    /// Has the core hand each shard to the voter that should lead it.
    fn follow(&self, answer: &ReportResponse) {
        let preferred = answer.preferred.iter();
        let preferred: BTreeMap<ShardId, ReplicaId> =
            preferred.map(|one| (ShardId(one.shard), ReplicaId(one.replica_id))).collect();
        if !preferred.is_empty() {
            self.access.shards.set_preferred_leaders(preferred);
        }
        self.may_leave.send_replace(answer.may_leave);
    }
}

/// The node that has taken the report and that most voters name as the leader of the directory.
fn find_leader(answers: &BTreeMap<NodeId, ReportResponse>, voters: &VoterSets) -> Option<NodeId> {
    let taken = answers.iter().filter(|(_, answer)| answer.is_taken);
    taken.map(|(node, _)| *node).find(|node| is_followed(*node, answers, voters))
}

/// True if a majority of the voters names this node as the leader of the directory. Node 0 stands for no leader.
fn is_followed(
    leader: NodeId,
    answers: &BTreeMap<NodeId, ReportResponse>,
    voters: &VoterSets,
) -> bool {
    let naming = answers.iter().filter(|(_, answer)| answer.leader == leader.0);
    leader.0 != 0 && voters.has_majority_in_one(&naming.map(|(node, _)| *node).collect())
}

fn wire_stuck(stuck: &ledger_router::planner::StuckReplica) -> StuckReplica {
    StuckReplica {
        shard: stuck.shard.0,
        replica_id: stuck.replica_id.0,
        seconds: stuck.duration.as_secs(),
    }
}

fn wire_arriving(fetch: FetchProgress) -> ArrivingReplica {
    let FetchProgress { shard, received_bytes, bytes } = fetch;
    ArrivingReplica { shard: shard.0, received_bytes, bytes }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{ShardEntity, ShardReplica};

    use super::*;

    #[test]
    fn only_the_node_that_most_voters_follow_counts_as_the_leader() {
        let find = |answers: &[(u64, bool, u64)], voters| {
            let answer =
                |is_taken, leader| ReportResponse { is_taken, leader, ..Default::default() };
            let answers = answers
                .iter()
                .map(|&(node, is_taken, leader)| (NodeId(node), answer(is_taken, leader)));
            let voters =
                (1..=voters).map(|node| ShardReplica::founding(NodeId(node), ReplicaId(node)));
            let system = ShardEntity { id: ShardId::SYSTEM, epoch: 1, replicas: voters.collect() };
            find_leader(&answers.collect(), &VoterSets::of(&system)).map(|node| node.0)
        };
        assert_eq!(find(&[(1, true, 1)], 1), Some(1));
        assert_eq!(find(&[(1, true, 1)], 3), None, "it lies, or the others have not answered yet");
        assert_eq!(find(&[(1, true, 1), (2, true, 2), (3, false, 2)], 3), Some(2));
        assert_eq!(find(&[(1, true, 1), (2, false, 0), (3, false, 0)], 3), None, "an election");
        assert_eq!(find(&[(1, false, 2), (3, false, 2)], 3), None, "the leader has not answered");
    }
}
