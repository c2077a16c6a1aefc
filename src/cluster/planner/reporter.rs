//! Sends this node's periodic report to the leader of `_system`, and applies the leader preferences in the response.
//!
//! The node keeps its last preferences while `_system` has no leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledger_meta::members::CATCH_UP_ENTRIES_MAX;
use ledger_meta::planner::{
    LEADERLESS_EXIT_AFTER, LaggingReplica, REPORT_INTERVAL, REPORT_TIMEOUT, ReportReplies,
    ReportReply, SHARDS_REPORTED_MAX, StuckReplicas,
};
use ledger_proto::internal::reports_client::ReportsClient;
use ledger_proto::internal::{
    ArrivingReplica, FollowedLeader, ReportRequest, ReportResponse, StuckReplica,
};
use ledger_shard::{DiskSpace, ReplicaStatus, Store};
use ledger_types::{Backoff, NodeId, ShardId};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tonic::Request;
use tracing::debug;

use super::clock::PlannerClock;
use super::shard_loads::ShardLoads;
use super::{ClusterPlanner, wire};
use crate::cluster::{ClusterAccess, feature_level};
use crate::lifecycle::readiness::Readiness;
use crate::transport::forwarding_proof::FORWARDED_BY;
use crate::transport::snapshots::{FetchProgress, Fetcher};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff after a report that no leader accepted.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), REPORT_INTERVAL);

/// Sends this node's reports.
pub struct Reporter {
    access: ClusterAccess,
    /// Receives this node's reports directly while it is a voter of `_system`.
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
        let mut backoff = RETRY_BACKOFF;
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
            if let Some(reply) = self.send(request, &readiness).await {
                responded_at = self.clock.now();
                backoff.reset();
                self.follow(reply);
            } else {
                if self.clock.now().saturating_sub(responded_at) >= LEADERLESS_EXIT_AFTER {
                    self.may_leave.send_replace(true);
                }
                pause = pause.min(backoff.next_delay());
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

    /// Sends the report to every voter of `_system`, and returns the leader's reply, if there is a leader.
    async fn send(
        self: &Arc<Reporter>,
        request: ReportRequest,
        readiness: &Readiness,
    ) -> Option<ReportReply> {
        let sent_ms = self.access.shards.monotonic_ms();
        let (own, request) = (self.access.identity.node, Arc::new(request));
        let system = self.access.directory.copy.shard(ShardId::SYSTEM)?;
        let mut replies = ReportReplies::new(&system);
        let mut requested = JoinSet::new();
        for node in replies.voters() {
            let (reporter, request) = (self.clone(), request.clone());
            requested.spawn(async move {
                let response = match node == own {
                    true => Some(reporter.planner.take(own, &request)),
                    false => reporter.send_to(node, &request).await,
                };
                (node, wire::read_reply(&response.unwrap_or_default()))
            });
        }
        while let Some(reply) = requested.join_next().await {
            let Ok((node, reply)) = reply else { continue };
            replies.insert(node, reply);
            if replies.has_quorum() && !self.access.directory.copy.holds_all_vaults() {
                readiness.confirm_quorum(sent_ms, REPORT_TIMEOUT);
            }
            if let Some(reply) = replies.leader_reply() {
                // Slower voters need the report too. Their requests end within `RESPONSE_TIMEOUT`.
                requested.detach_all();
                return Some(reply.clone());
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
    fn follow(&self, reply: ReportReply) {
        if !reply.preferred.is_empty() {
            self.access.shards.set_preferred_leaders(reply.preferred);
        }
        self.may_leave.send_replace(reply.may_leave);
    }
}

/// True if the replica is corrupt, needs a snapshot, or lags far behind its leader.
fn is_lagging(status: &ReplicaStatus) -> bool {
    let is_behind = status.behind.is_some_and(|entries| entries > CATCH_UP_ENTRIES_MAX);
    status.is_corrupt || status.needs_snapshot || is_behind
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
