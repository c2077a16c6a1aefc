//! Gauges derived from the status of the local replicas: per shard, and aggregated over the node.

use std::sync::Arc;

use ledger_shard::{ReplicaStatus, Role};

use super::MetricSet;

/// Exports per-shard metrics for all local replicas, and their aggregates.
pub fn read_replicas(set: &MetricSet, shards: &[Arc<ReplicaStatus>], now_wall_ns: u64) {
    read_progress(set, shards);
    read_logs(set, shards, now_wall_ns);
    let hibernated = shards.iter().filter(|status| status.is_hibernated).count();
    set.read_gauges(
        "ledger_replicas",
        "Local replicas by state: open, or hibernated since startup.",
        "state",
        [("hibernated", hibernated as f64), ("open", (shards.len() - hibernated) as f64)],
    );
    set.read_gauge(
        "ledger_replicas_quiesced",
        "Open local replicas that are quiesced because their shard is idle.",
        shards.iter().filter(|status| status.is_quiesced).count() as f64,
    );
    set.read_gauge(
        "ledger_replicas_corrupt",
        "Local replicas that are corrupt and being rebuilt.",
        shards.iter().filter(|status| status.is_corrupt).count() as f64,
    );
}

fn read_progress(set: &MetricSet, shards: &[Arc<ReplicaStatus>]) {
    let by_shard = |name: &str, help: &str, value: fn(&ReplicaStatus) -> f64| {
        set.read_gauges(name, help, "shard", shards.iter().map(|one| (one.shard, value(one))));
    };
    by_shard("ledger_raft_term", "Raft term of the local replica.", |one| one.term as f64);
    by_shard("ledger_raft_commit_index", "Raft commit index of the local replica.", |one| {
        one.commit as f64
    });
    by_shard("ledger_raft_applied_index", "Raft applied index of the local replica.", |one| {
        one.applied as f64
    });
    by_shard("ledger_raft_is_leader", "1 if this node leads the shard, else 0.", |one| {
        f64::from(one.role == Role::Leader)
    });
    by_shard(
        "ledger_raft_replication_lag_entries",
        "On the leader, the lag in entries of the slowest member, including members that are down; 0 elsewhere.",
        |one| one.lag_max as f64,
    );
    by_shard(
        "ledger_replica_is_corrupt",
        "1 if the local replica of the shard is corrupt, else 0.",
        |one| f64::from(one.is_corrupt),
    );
    // A shard that is hibernated on all nodes has no leader and needs none.
    let awake = shards.iter().filter(|status| !status.is_hibernated);
    set.read_gauges(
        "ledger_raft_has_leader",
        "1 if this node knows the shard's leader, else 0. Not reported for hibernated shards.",
        "shard",
        awake.map(|one| (one.shard, f64::from(one.leader.is_some()))),
    );
}

fn read_logs(set: &MetricSet, shards: &[Arc<ReplicaStatus>], now_wall_ns: u64) {
    let ages = shards.iter().map(|status| match status.oldest_entry_ns {
        0 => 0,
        since => now_wall_ns.saturating_sub(since),
    });
    set.read_gauge(
        "ledger_raft_log_bytes",
        "Approximate total size of all local Raft logs, in bytes.",
        shards.iter().map(|status| status.log_bytes).sum::<u64>() as f64,
    );
    set.read_gauge(
        "ledger_raft_largest_log_bytes",
        "Size of the largest local Raft log, in bytes.",
        shards.iter().map(|status| status.log_bytes).max().unwrap_or(0) as f64,
    );
    set.read_gauge(
        "ledger_raft_log_oldest_entry_age_seconds",
        "Age of the oldest entry in any local Raft log.",
        ages.max().unwrap_or(0) as f64 / 1e9,
    );
    set.read_gauge(
        "ledger_raft_follower_lag_entries",
        "Maximum follower lag in entries across the shards that this node leads, including followers that are down.",
        shards.iter().map(|status| status.lag_max).max().unwrap_or(0) as f64,
    );
    set.read_gauge(
        "ledger_raft_unresponsive_members",
        "Members of the shards that this node leads that have not responded within an election timeout.",
        shards.iter().map(|status| status.unresponsive_members).sum::<u64>() as f64,
    );
}
