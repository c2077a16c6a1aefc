//! Periodic readiness check: while this node lacks replicas, the next node must not be stopped or replaced.
//!
//! [`ledger_meta::readiness`] defines the criteria. The same loop probes the quorum contact of `_system`, which
//! stands for that of the whole node; no other shard is probed for readiness.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ledger_meta::readiness::{ReadinessReport, ReadinessView, ReplicaProgress, ReplicaWatch};
use ledger_router::Directory;
use ledger_shard::{ReplicaStatus, ShardHandle};
use ledger_types::{NodeId, ShardId};
use parking_lot::Mutex;
use tracing::{info, warn};

use super::scan_schedule::ScanSchedule;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Poll interval right after startup. Most nodes are ready within moments, and a rolling restart may be waiting.
const POLL_INTERVAL_AT_START: Duration = Duration::from_millis(50);
const START_TIME: Duration = Duration::from_secs(5);
/// Ticks after the start within which any leader of a local replica has contacted it. Nodes connect to a restarted one
/// as soon as it contacts them, and a leader sends a heartbeat every second tick.
const LEADER_CONTACT_TICKS: u32 = 20;
const SHARDS_NAMED_MAX: usize = 8;

/// The latest check of this node's replicas.
#[derive(Debug, Default)]
pub struct Readiness {
    /// Latest readiness report; `None` before the first check.
    outcome: Mutex<Option<ReadinessReport>>,
    /// The monotonic time at which the last contact with a quorum of `_system` expires.
    quorum_expiry_ms: AtomicU64,
}

impl Readiness {
    /// Records contact with a quorum of `_system` at the monotonic time `time_ms`, which counts for `validity`.
    pub fn confirm_quorum(&self, time_ms: u64, validity: Duration) {
        let validity_ms = u64::try_from(validity.as_millis()).unwrap_or(u64::MAX);
        self.quorum_expiry_ms.fetch_max(time_ms.saturating_add(validity_ms), Ordering::Relaxed);
    }

    /// True if this node has recent contact with a quorum of `_system` at the monotonic time `now_ms`.
    pub fn has_quorum(&self, now_ms: u64) -> bool {
        now_ms < self.quorum_expiry_ms.load(Ordering::Relaxed)
    }

    /// Why the next node must not be stopped or replaced yet; `None` if it may be.
    pub fn failure(&self) -> Option<String> {
        match &*self.outcome.lock() {
            None => Some("local replicas have not been checked yet".to_owned()),
            Some(outcome) if outcome.is_held => Some(format!(
                "local replicas are missing or lagging: {}; do not stop or replace another node yet",
                describe_lagging(outcome)
            )),
            Some(_) => None,
        }
    }

    /// Number of shards whose local replica is missing or lagging, whether or not the node still waits for it.
    pub fn replicas_missing(&self) -> u64 {
        self.outcome.lock().as_ref().map_or(0, |outcome| outcome.lagging.len() as u64)
    }

    /// Stores a result and logs what changed.
    fn take(&self, outcome: ReadinessReport) {
        let before = self.outcome.lock().replace(outcome.clone());
        let was_held = before.as_ref().is_none_or(|before| before.is_held);
        if was_held && !outcome.is_held {
            match outcome.lagging.is_empty() {
                true => info!("all local replicas have caught up"),
                false => warn!(
                    missing = describe_lagging(&outcome),
                    "timed out waiting for replicas; reporting ready without them"
                ),
            }
        } else if !was_held && outcome.is_held {
            warn!(missing = describe_lagging(&outcome), "local replicas are missing or lagging");
        }
    }
}

fn describe_lagging(outcome: &ReadinessReport) -> String {
    let numbers = outcome.lagging.iter().take(SHARDS_NAMED_MAX).map(|shard| shard.to_string());
    let list = numbers.collect::<Vec<_>>().join(", ");
    match outcome.lagging.len().saturating_sub(SHARDS_NAMED_MAX) {
        0 => format!("shards {list}"),
        more => format!("shards {list} and {more} more"),
    }
}

/// Checks this node's replicas.
pub struct ReadinessCheck {
    /// ID of the local node.
    pub node: NodeId,
    /// Handle to the local replicas.
    pub shards: ShardHandle,
    /// The metadata, which lists the replicas that this node should have.
    pub directory: Arc<Directory>,
    /// Duration of a Raft tick.
    pub tick: Duration,
    /// How long the node waits for missing replicas.
    pub wait: Duration,
    /// When the node began to serve.
    pub started: Instant,
    /// Shared state to which each check publishes its result.
    pub readiness: Arc<Readiness>,
}

impl ReadinessCheck {
    /// Repeats the check until the task is aborted.
    pub async fn run(self: Arc<ReadinessCheck>) {
        let mut watch = ReplicaWatch::new(self.tick * LEADER_CONTACT_TICKS, self.wait);
        let mut schedule = ScanSchedule::default();
        loop {
            let mut is_held = false;
            let versions = (self.directory.revision(), self.shards.status_version());
            if schedule.is_due(versions, Instant::now()) {
                let outcome = self.poll(&mut watch);
                if !outcome.lagging.is_empty() {
                    schedule.repeat();
                }
                is_held = outcome.is_held;
                self.readiness.take(outcome);
            }
            if is_held {
                // The next check needs up-to-date progress of the replicas.
                self.shards.refresh();
            }
            let has_quorum = self.probe_quorum();
            let is_start = (is_held || !has_quorum) && self.started.elapsed() < START_TIME;
            let pause = if is_start { POLL_INTERVAL_AT_START } else { POLL_INTERVAL };
            tokio::time::sleep(pause).await;
        }
    }

    /// Probes the local replica of `_system`, if there is one. True if the node has quorum contact.
    fn probe_quorum(&self) -> bool {
        if let Some(confirmed_ms) = self.shards.probe_quorum(ShardId::SYSTEM) {
            let validity = Duration::from_millis(self.shards.contact_limits().lost_after_ms());
            self.readiness.confirm_quorum(confirmed_ms, validity);
        }
        self.readiness.has_quorum(self.shards.monotonic_ms())
    }

    fn poll(&self, watch: &mut ReplicaWatch) -> ReadinessReport {
        let directory = &self.directory;
        let statuses = self.shards.statuses();
        let progress = |status: &Arc<ReplicaStatus>| {
            (status.shard, ReplicaProgress::of(status.needs_snapshot, status.behind))
        };
        let replicas = statuses.iter().map(progress).collect();
        watch.update(&ReadinessView {
            now: self.started.elapsed(),
            node: self.node,
            nodes: &directory.nodes(),
            shards: &directory.shards(),
            replicas: &replicas,
            snapshot_bytes: self.shards.metrics().snapshot_bytes_in,
        })
    }
}
