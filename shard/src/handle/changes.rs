//! Change tracking for the status table, so that periodic tasks need not scan thousands of idle shards.

use std::collections::BTreeSet;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};

use ledger_shard_core::effects::ReplicaStatus;
use ledger_types::ShardId;
use parking_lot::Mutex;

use super::ShardHandle;

/// Tracks changes to the replica status table.
#[derive(Debug, Default)]
pub(crate) struct StatusChanges {
    version: AtomicU64,
    /// Shards with a new term or leader. Bounded by the number of replicas, even without a consumer.
    leaders: Mutex<BTreeSet<ShardId>>,
}

impl StatusChanges {
    /// Records that a status was added, replaced or removed. The table must be locked or already updated.
    pub(super) fn record(&self, before: Option<&ReplicaStatus>, after: Option<&ReplicaStatus>) {
        if before.zip(after).is_some_and(|(before, after)| has_same_topology(before, after)) {
            return;
        }
        self.version.fetch_add(1, Ordering::Release);
        if let Some(after) = after {
            self.leaders.lock().insert(after.shard);
        }
    }
}

/// True if two statuses differ at most in what ordinary requests change: indexes, log size, lag and quiescence.
fn has_same_topology(one: &ReplicaStatus, other: &ReplicaStatus) -> bool {
    let leadership = |status: &ReplicaStatus| (status.role, status.term, status.leader);
    let health = |status: &ReplicaStatus| {
        [status.is_hibernated, status.is_corrupt, status.needs_snapshot, status.behind.is_some()]
    };
    one.replica_id == other.replica_id
        && leadership(one) == leadership(other)
        && health(one) == health(other)
        && one.replicas == other.replicas
        && one.conf_state == other.conf_state
}

impl ShardHandle {
    /// A counter that increases whenever a replica is added or removed, or its leader, members or health change.
    /// Requests, quiescing and waking do not change it.
    pub fn status_version(&self) -> u64 {
        self.shared.status_changes.version.load(Ordering::Acquire)
    }

    /// The shards whose term or leader may have changed since the last call. For a single consumer.
    pub fn take_leader_changes(&self) -> BTreeSet<ShardId> {
        mem::take(&mut self.shared.status_changes.leaders.lock())
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::NodeId;

    use super::*;

    #[test]
    fn version_ignores_writes_and_quiescence() {
        let before = ReplicaStatus { behind: Some(0), ..ReplicaStatus::default() };
        let is_change = |after: Option<ReplicaStatus>| {
            let changes = StatusChanges::default();
            changes.record(Some(&before), after.as_ref());
            changes.version.into_inner() > 0
        };
        let with = |change: fn(&mut ReplicaStatus)| {
            let mut after = before.clone();
            change(&mut after);
            Some(after)
        };
        assert!(!is_change(with(|one| (one.applied, one.behind) = (9, Some(3)))));
        assert!(!is_change(with(|one| one.is_quiesced = true)));
        assert!(is_change(with(|one| one.leader = Some(NodeId(2)))));
        assert!(is_change(with(|one| one.needs_snapshot = true)));
        assert!(is_change(with(|one| one.conf_state.learners.push(4))));
        assert!(is_change(None));
    }
}
