//! Liveness and readiness checks of a node, for its probes and its health services.
//!
//! Liveness depends only on this process, so that a cluster outage causes no restarts. Readiness also depends on the
//! cluster. No check blocks.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ledger_shard::ShardHandle;
use ledger_types::ShardId;

use super::{NodeContext, NodeSlot, Stage};

/// The driver counts as stuck after this many milliseconds without a step. It normally steps at every tick.
const STEP_AGE_MAX_MS: u64 = 10_000;
/// The event loop completes a liveness probe with its next sync. After this long without one, the disk counts as stuck.
const PROBE_AGE_MAX: Duration = Duration::from_secs(30);
/// How often the log's thread is sent a liveness probe.
pub const LIVENESS_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Name of the check that this node has all its assigned replicas. A node that fails only this check still serves.
pub const REPLICAS: &str = "replicas";
/// Name of the check for recent contact with a quorum of `_system`. A node that fails only this check still serves
/// eventual reads.
pub const QUORUM: &str = "quorum";

/// Result of one liveness or readiness check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    /// Name of the check.
    pub name: &'static str,
    /// Why the check failed, if it did.
    pub failure: Option<String>,
}

impl NodeSlot {
    fn shards(&self) -> Option<&ShardHandle> {
        self.peek().map(|context| &context.shards)
    }

    /// Checks that the process makes progress: its event loop runs and its disk responds. Never depends on a leader, a
    /// quorum, disk space or other nodes.
    pub fn liveness(&self) -> Vec<Check> {
        let Some(shards) = self.shards() else {
            return vec![Check { name: "process", failure: None }];
        };
        let age = shards.monotonic_ms().saturating_sub(shards.metrics().last_step_ms);
        let ends = self.stage() >= Stage::Stopping || shards.is_closed();
        let loop_failure = (age > STEP_AGE_MAX_MS && !ends)
            .then(|| format!("the Raft event loop last ran {age} ms ago"));
        let disk_failure = self
            .probe_age()
            .filter(|age| *age > PROBE_AGE_MAX && !ends)
            .map(|age| format!("the Raft log has not completed a sync for {} s", age.as_secs()));
        vec![
            Check { name: "driver", failure: loop_failure },
            Check { name: "disk", failure: disk_failure },
        ]
    }

    /// Checks that this node accepts requests and has all its replicas, so that the next node may be stopped or
    /// replaced. Requires a quorum of `_system`, but no leader of any data shard.
    pub fn readiness(&self) -> Vec<Check> {
        let joined = self.peek();
        let join_failure = match joined {
            Some(_) => None,
            None => Some(format!("the node has not joined a cluster yet ({:?})", self.stage())),
        };
        let draining = self.stage() >= Stage::Draining
            || joined.is_some_and(|context| context.draining.load(Ordering::Relaxed));
        let mut checks = Vec::new();
        let mut add = |name, failure| checks.push(Check { name, failure });
        add("joined", join_failure);
        add("not-draining", draining.then(|| "the node is draining".to_owned()));
        if let Some(context) = joined {
            add("directory", directory_failure(context));
            let address = &context.identity.advertise_addr;
            let unregistered = || {
                format!(
                    "the node's address {address} is not registered in the cluster metadata yet"
                )
            };
            add("address", (!context.peers.is_registered()).then(unregistered));
            let is_off = context.peers.clocks().is_off();
            add(
                "clock",
                is_off.then(|| "the clock is skewed relative to a majority of nodes".to_owned()),
            );
            add(REPLICAS, context.readiness.failure());
            let no_quorum = || "no recent contact with a quorum of shard 0".to_owned();
            add(QUORUM, (!context.has_quorum()).then(no_quorum));
        }
        checks.extend(self.liveness());
        checks
    }

    /// True if every check of [`NodeSlot::readiness`] passes.
    pub fn is_ready(&self) -> bool {
        self.readiness().iter().all(|check| check.failure.is_none())
    }

    /// True if every check of [`NodeSlot::liveness`] passes.
    pub fn is_live(&self) -> bool {
        self.liveness().iter().all(|check| check.failure.is_none())
    }

    /// Sends a liveness probe to the log, unless the previous one is still in progress.
    pub fn probe(&self) {
        let Some(shards) = self.shards() else { return };
        let mut probe = self.probe.lock();
        let (_, is_under_way) = probe.get_or_insert((Instant::now(), false));
        if std::mem::replace(is_under_way, true) {
            return;
        }
        drop(probe);
        let probe = self.probe.clone();
        let completion = move || *probe.lock() = Some((Instant::now(), false));
        shards.record_checkpoint(Vec::new(), Box::new(completion));
    }

    /// Time since the last completed probe, or since the first one was sent if none has completed.
    fn probe_age(&self) -> Option<Duration> {
        self.probe.lock().map(|(last, _)| last.elapsed())
    }
}

/// Returns why the metadata check fails: the node must have the metadata and know whether authorization is enabled.
fn directory_failure(context: &NodeContext) -> Option<String> {
    let copy = &context.directory.copy;
    if !copy.is_settled() {
        return Some("authorization may have been enabled while this node was offline".to_owned());
    }
    let has_leader = context.live_leader(ShardId::SYSTEM).is_some();
    (!has_leader && copy.revision() == 0).then(|| {
        "no leader of shard 0 is known and there is no local copy of the metadata".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Failure;

    #[test]
    fn empty_slot_is_live_but_not_ready() {
        let slot = NodeSlot::new();
        assert!(slot.is_live());
        assert!(!slot.is_ready());
        assert!(matches!(slot.get(), Err(Failure::NotReady { .. })));
        let failed: Vec<&str> = slot
            .readiness()
            .into_iter()
            .filter(|check| check.failure.is_some())
            .map(|check| check.name)
            .collect();
        assert_eq!(failed, ["joined"]);
    }
}
