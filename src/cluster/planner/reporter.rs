//! Sends this node's periodic report to the leader of `_system`, and applies the leader preferences in the response.
//!
//! A response counts only if a quorum of voters names its sender as the leader. The node keeps its last preferences
//! while `_system` has no leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledger_meta::planner::{REPORT_INTERVAL, REPORT_TIMEOUT};
use ledger_proto::internal::reports_client::ReportsClient;
use ledger_proto::internal::{
    ArrivingReplica, FollowedLeader, ReportRequest, ReportResponse, StuckReplica,
};
use ledger_shard::{DiskSpace, Store};
use ledger_types::{NodeId, ReplicaId, ShardId};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tonic::Request;
use tracing::debug;

use super::clock::PlannerClock;
use super::shard_loads::ShardLoads;
use super::stuck_replicas::{LaggingReplica, StuckReplicas, is_lagging};
use super::{ClusterPlanner, SHARDS_REPORTED_MAX};
use crate::cluster::majority::VoterSets;
use crate::cluster::{ClusterAccess, feature_level};
use crate::lifecycle::readiness::Readiness;
use crate::transport::forwarding_proof::FORWARDED_BY;
use crate::transport::snapshots::{FetchProgress, Fetcher};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial backoff after a report that no leader accepted. It doubles up to the report interval.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// A stopping node exits after `_system` has had no leader for this long. The other nodes were presumably stopped too,
/// and the last one has no leader to ask.
const LEADERLESS_TIME: Duration = Duration::from_secs(30);

/// Sends this node's reports.
pub struct Reporter {
    access: ClusterAccess,
    /// Receives this node's reports directly while it leads `_system`.
    planner: Arc<ClusterPlanner>,
    store: Arc<Store>,
    fetcher: Arc<Fetcher>,
    clock: PlannerClock,
    is_stopping: AtomicBool,
    /// Whether the leader of `_system` allows this node to exit. Has a receiver only while the node is waiting to exit.
    may_leave: watch::Sender<bool>,
    /// Triggers a report before the interval has passed.
    news: Notify,
}

/// Measurement state that is kept between reports.
#[derive(Default)]
struct Measurements {
    loads: ShardLoads,
    stuck: StuckReplicas,
}

impl Reporter {
    /// Creates the reporter of this node.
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

    /// Reports this node as stopping from now on, so that it gets no more replicas or leaders.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.news.notify_one();
    }

    /// Waits until this node can exit without costing a shard its quorum, or `_system` has been leaderless for too
    /// long.
    pub async fn leave_granted(&self) {
        let mut responses = self.may_leave.subscribe();
        self.news.notify_one();
        responses.wait_for(|may_leave| *may_leave).await.expect("the sender lives in self");
    }

    /// Reports for as long as the node runs. On a node without a replica of `_system`, the responses also serve as
    /// quorum contact, which is recorded in `readiness`.
    pub async fn run(self: Arc<Reporter>, readiness: Arc<Readiness>) {
        let mut retry_pause = RETRY_PAUSE_MIN;
        let mut measurements = Measurements::default();
        let mut responded_at = self.clock.now();
        loop {
            let reporter = self.clone();
            let measuring = tokio::task::spawn_blocking(move || {
                let request = reporter.measure(&mut measurements);
                (request, measurements)
            });
            let (request, measured) = measuring.await.expect("measuring a node does not panic");
            measurements = measured;
            let mut pause = PlannerClock::pause(REPORT_INTERVAL);
            if let Some(response) = self.send(request, &readiness).await {
                (responded_at, retry_pause) = (self.clock.now(), RETRY_PAUSE_MIN);
                self.follow(&response);
            } else {
                if self.clock.now().saturating_sub(responded_at) >= LEADERLESS_TIME {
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
        let lagging = statuses.iter().filter(|status| is_lagging(status)).filter_map(|status| {
            let entity = directory.shard(status.shard)?;
            let replica_id = entity.replica_on(self.access.identity.node)?.replica_id;
            Some(LaggingReplica { shard: status.shard, replica_id, applied: status.applied })
        });
        let lagging: Vec<LaggingReplica> = lagging.take(SHARDS_REPORTED_MAX).collect();
        let stuck = stuck.update(now, &lagging, shards.metrics().snapshot_bytes_in);
        let space = self.store.disk_space().unwrap_or_default();
        let DiskSpace { total_bytes, free_bytes } = space;
        ReportRequest {
            disk_used_bytes: total_bytes.saturating_sub(free_bytes),
            disk_free_bytes: free_bytes,
            is_stopping: self.is_stopping.load(Ordering::Relaxed),
            wants_to_exit: self.may_leave.receiver_count() > 0,
            feature_level: feature_level::known().into(),
            led,
            stuck: stuck.iter().map(wire_stuck).collect(),
            followed,
            arriving: self.fetcher.progress().into_iter().map(wire_arriving).collect(),
        }
    }

    /// Sends the report to every voter of `_system`, and returns the leader's response, if there is a leader. If it
    /// went to one node only, a false leader could withhold it, and the real leader would consider this node lost.
    async fn send(
        self: &Arc<Reporter>,
        request: ReportRequest,
        readiness: &Readiness,
    ) -> Option<ReportResponse> {
        let sent_ms = self.access.shards.monotonic_ms();
        let (own, request) = (self.access.identity.node, Arc::new(request));
        let system = self.access.directory.copy.shard(ShardId::SYSTEM)?;
        let voters = VoterSets::of(&system);
        let mut requested = JoinSet::new();
        for node in voters.nodes() {
            let (reporter, request) = (self.clone(), request.clone());
            requested.spawn(async move {
                let response = match node == own {
                    true => Some(reporter.planner.take(own, &request)),
                    false => reporter.send_to(node, &request).await,
                };
                (node, response.unwrap_or_default())
            });
        }
        let mut responses = BTreeMap::new();
        while let Some(response) = requested.join_next().await {
            responses.extend(response.ok());
            let has_quorum =
                responses.values().any(|one| is_followed(NodeId(one.leader), &responses, &voters));
            if has_quorum && !self.access.directory.copy.holds_all_vaults() {
                readiness.confirm_quorum(sent_ms, REPORT_TIMEOUT);
            }
            if let Some(leader) = find_leader(&responses, &voters) {
                return responses.remove(&leader);
            }
        }
        None
    }

    async fn send_to(&self, node: NodeId, request: &ReportRequest) -> Option<ReportResponse> {
        let mut client = ReportsClient::new(self.access.channel_to(node)?);
        let mut request = Request::new(request.clone());
        // Use the cluster time. With a skewed local clock, the reports would be rejected and the node would lose its
        // replicas.
        let now_s = self.access.shards.now().wall_s();
        request.metadata_mut().insert(FORWARDED_BY, self.access.forwarding.pass(node, now_s));
        request.set_timeout(RESPONSE_TIMEOUT);
        match client.report(request).await {
            Ok(response) => Some(response.into_inner()),
            Err(status) => {
                debug!(node = node.0, %status, "failed to send node report");
                None
            }
        }
    }

    /// Passes the leader preferences to the shards, and records whether the node may exit.
    fn follow(&self, response: &ReportResponse) {
        let preferred = response.preferred.iter();
        let preferred: BTreeMap<ShardId, ReplicaId> =
            preferred.map(|one| (ShardId(one.shard), ReplicaId(one.replica_id))).collect();
        if !preferred.is_empty() {
            self.access.shards.set_preferred_leaders(preferred);
        }
        self.may_leave.send_replace(response.may_leave);
    }
}

/// The node that accepted the report and that a quorum of voters names as the leader of `_system`.
fn find_leader(responses: &BTreeMap<NodeId, ReportResponse>, voters: &VoterSets) -> Option<NodeId> {
    let taken = responses.iter().filter(|(_, response)| response.is_taken);
    taken.map(|(node, _)| *node).find(|node| is_followed(*node, responses, voters))
}

/// True if a quorum of voters names this node as the leader of `_system`. Node 0 means no leader.
fn is_followed(
    leader: NodeId,
    responses: &BTreeMap<NodeId, ReportResponse>,
    voters: &VoterSets,
) -> bool {
    let naming = responses.iter().filter(|(_, response)| response.leader == leader.0);
    leader.0 != 0 && voters.has_majority_in_one(&naming.map(|(node, _)| *node).collect())
}

fn wire_stuck(stuck: &ledger_meta::planner::StuckReplica) -> StuckReplica {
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
    fn find_leader_requires_quorum_of_followers() {
        let find = |responses: &[(u64, bool, u64)], voters| {
            let response =
                |is_taken, leader| ReportResponse { is_taken, leader, ..Default::default() };
            let responses = responses
                .iter()
                .map(|&(node, is_taken, leader)| (NodeId(node), response(is_taken, leader)));
            let voters =
                (1..=voters).map(|node| ShardReplica::bootstrapping(NodeId(node), ReplicaId(node)));
            let system = ShardEntity { id: ShardId::SYSTEM, epoch: 1, replicas: voters.collect() };
            find_leader(&responses.collect(), &VoterSets::of(&system)).map(|node| node.0)
        };
        assert_eq!(find(&[(1, true, 1)], 1), Some(1));
        assert_eq!(find(&[(1, true, 1)], 3), None, "it lies, or the others have not answered yet");
        assert_eq!(find(&[(1, true, 1), (2, true, 2), (3, false, 2)], 3), Some(2));
        assert_eq!(find(&[(1, true, 1), (2, false, 0), (3, false, 0)], 3), None, "an election");
        assert_eq!(find(&[(1, false, 2), (3, false, 2)], 3), None, "the leader has not answered");
    }
}
