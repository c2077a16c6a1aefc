//! Detects local replicas that are behind their shard and make no progress.
//!
//! They are only reported; the planner decides whether to replace them. The caller supplies the time.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_types::{ReplicaId, ShardId};

use super::StuckReplica;

/// A replica is reported after this long without progress. Shorter stalls are normal, such as while another shard's
/// snapshot is fetched first.
const REPORTED_AFTER: Duration = Duration::from_secs(60);

/// A replica that is corrupt, needs a snapshot, or lags far behind its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LaggingReplica {
    /// Shard of the replica.
    pub shard: ShardId,
    /// ID of the replica.
    pub replica_id: ReplicaId,
    /// The replica's applied index.
    pub applied: u64,
}

/// Tracks how long replicas have made no progress.
#[derive(Debug, Default)]
pub struct StuckReplicas {
    /// The applied index of each replica, and when that index was first seen.
    replicas: BTreeMap<ReplicaId, (u64, Duration)>,
    /// Total snapshot bytes received.
    snapshot_bytes: u64,
}

impl StuckReplicas {
    /// Updates the progress of the replicas, and returns those that are stuck. None is stuck while snapshot bytes
    /// arrive, because its snapshot may be next.
    pub fn update(
        &mut self,
        now: Duration,
        lagging: &[LaggingReplica],
        snapshot_bytes: u64,
    ) -> Vec<StuckReplica> {
        let before = std::mem::replace(&mut self.snapshot_bytes, snapshot_bytes);
        let is_receiving = before < snapshot_bytes;
        let since = |one: &LaggingReplica| match self.replicas.get(&one.replica_id) {
            Some((applied, since)) if *applied == one.applied && !is_receiving => *since,
            _ => now,
        };
        self.replicas =
            lagging.iter().map(|one| (one.replica_id, (one.applied, since(one)))).collect();
        let stuck = lagging.iter().map(|one| {
            let duration = now.saturating_sub(self.replicas[&one.replica_id].1);
            StuckReplica { shard: one.shard, replica_id: one.replica_id, duration }
        });
        stuck.filter(|one| one.duration >= REPORTED_AFTER).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_is_stuck_after_a_minute_without_progress() {
        let mut replicas = StuckReplicas::default();
        let mut after = |seconds, applied: Option<u64>, snapshot_bytes| {
            let one = |applied| LaggingReplica {
                shard: ShardId(3),
                replica_id: ReplicaId(1003),
                applied,
            };
            let lagging: Vec<LaggingReplica> = applied.map(one).into_iter().collect();
            let stuck = replicas.update(Duration::from_secs(seconds), &lagging, snapshot_bytes);
            stuck.first().map(|one| one.duration.as_secs())
        };
        assert_eq!(after(10, Some(7), 0), None);
        assert_eq!(after(69, Some(7), 0), None);
        assert_eq!(after(70, Some(7), 0), Some(60));
        assert_eq!(after(900, Some(7), 0), Some(890));
        assert_eq!(after(905, Some(8), 0), None, "it follows again");
        assert_eq!(after(970, Some(8), 5), None, "a snapshot arrives, if only for another replica");
        assert_eq!(after(1030, Some(8), 5), Some(60));
        assert_eq!(after(1035, None, 5), None, "it has caught up");
        assert_eq!(after(1100, Some(8), 5), None);
    }
}
