//! Exports the counters of the shard driver and the peer transport, and gauges derived from replica status.
//!
//! To bound cardinality, no metric has a label per vault or node.

use std::sync::Arc;

use ledger_shard::{MessageFault, MetricsReading, ReplicaStatus, Role};

use super::MetricSet;
use crate::membership::PeerMetricsReading;

/// Exports per-shard metrics for all local replicas, and their aggregates.
pub fn read_replicas(set: &MetricSet, shards: &[Arc<ReplicaStatus>], now_wall_ns: u64) {
    read_progress(set, shards);
    read_logs(set, shards, now_wall_ns);
    let hibernated = shards.iter().filter(|status| status.is_hibernated).count();
    set.read_gauges(
        "ledger_groups",
        "Local replicas by state: open, or hibernated since startup.",
        "state",
        [("asleep", hibernated as f64), ("open", (shards.len() - hibernated) as f64)],
    );
    set.read_gauge(
        "ledger_groups_quiesced",
        "Open local replicas that are quiesced because their shard is idle.",
        shards.iter().filter(|status| status.is_quiesced).count() as f64,
    );
    set.read_gauge(
        "ledger_replicas_damaged",
        "Local replicas that are corrupt and being rebuilt.",
        shards.iter().filter(|status| status.is_damaged).count() as f64,
    );
}

fn read_progress(set: &MetricSet, shards: &[Arc<ReplicaStatus>]) {
    let by_shard = |name: &str, help: &str, value: fn(&ReplicaStatus) -> f64| {
        set.read_gauges(name, help, "group", shards.iter().map(|one| (one.shard, value(one))));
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
        "ledger_replica_is_damaged",
        "1 if the local replica of the shard is corrupt, else 0.",
        |one| f64::from(one.is_damaged),
    );
    // A shard that is hibernated on all nodes has no leader and needs none.
    let awake = shards.iter().filter(|status| !status.is_hibernated);
    set.read_gauges(
        "ledger_raft_has_leader",
        "1 if this node knows the shard's leader, else 0. Not reported for hibernated shards.",
        "group",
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
        "ledger_raft_log_bytes_max",
        "Size of the largest local Raft log, in bytes.",
        shards.iter().map(|status| status.log_bytes).max().unwrap_or(0) as f64,
    );
    set.read_gauge(
        "ledger_raft_log_oldest_entry_seconds",
        "Age of the oldest entry in any local Raft log.",
        ages.max().unwrap_or(0) as f64 / 1e9,
    );
    set.read_gauge(
        "ledger_raft_follower_lag_entries",
        "Maximum follower lag in entries across the shards that this node leads, including followers that are down.",
        shards.iter().map(|status| status.lag_max).max().unwrap_or(0) as f64,
    );
    set.read_gauge(
        "ledger_raft_silent_members",
        "Members of the shards that this node leads that have not responded within an election timeout.",
        shards.iter().map(|status| status.silent_members).sum::<u64>() as f64,
    );
}

/// Exports the counters of the shard driver's threads.
pub fn read_driver(set: &MetricSet, driver: &MetricsReading) {
    read_raft(set, driver);
    read_leases(set, driver);
    read_state_machine(set, driver);
    read_snapshots(set, driver);
}

fn read_raft(set: &MetricSet, driver: &MetricsReading) {
    set.read_counter("ledger_raft_syncs_total", "Syncs of the Raft log to disk.", driver.syncs);
    set.read_seconds(
        "ledger_raft_sync_seconds_total",
        "Time spent syncing the Raft log.",
        driver.sync_ns,
    );
    set.read_counter(
        "ledger_raft_entries_persisted_total",
        "Raft log entries persisted.",
        driver.entries_persisted,
    );
    set.read_counter(
        "ledger_raft_log_bytes_total",
        "Bytes written to the Raft log.",
        driver.log_bytes,
    );
    set.read_counter(
        "ledger_raft_messages_received_total",
        "Raft messages received.",
        driver.messages_in,
    );
    set.read_counter(
        "ledger_raft_heartbeats_sent_total",
        "Raft heartbeats sent by local leaders.",
        driver.heartbeats_out,
    );
    set.read_counter(
        "ledger_raft_messages_dropped_total",
        "Raft messages dropped because the queue was full.",
        driver.messages_dropped,
    );
    set.read_counter(
        "ledger_raft_log_truncations_total",
        "Raft log truncations (compactions of the oldest entries).",
        driver.log_truncations,
    );
    set.read_counter(
        "ledger_raft_log_truncated_entries_total",
        "Raft log entries deleted by truncation.",
        driver.log_entries_truncated,
    );
    set.read_counters(
        "ledger_raft_messages_refused_total",
        "Raft messages rejected, by reason.",
        "why",
        MessageFault::NAMES.into_iter().zip(driver.messages_refused),
    );
    set.read_histogram(
        "ledger_raft_groups_per_sync",
        "Number of shards whose writes shared one log sync. The sum counts each sync at its bucket's lower bound.",
        &driver.shards_per_sync,
    );
}

fn read_leases(set: &MetricSet, driver: &MetricsReading) {
    set.read_counter(
        "ledger_raft_lease_reads_total",
        "Linearizable reads served under a leader lease.",
        driver.lease_reads,
    );
    set.read_counter(
        "ledger_raft_read_index_requests_total",
        "ReadIndex requests: reads without a lease, lease renewals, signatures and probes.",
        driver.reads,
    );
}

fn read_state_machine(set: &MetricSet, driver: &MetricsReading) {
    set.read_counter("ledger_blocks_total", "Blocks applied by this node.", driver.blocks);
    set.read_counter("ledger_apply_entries_total", "Log entries applied.", driver.entries_applied);
    set.read_counter(
        "ledger_apply_bytes_total",
        "Bytes written to the store by applying entries.",
        driver.apply_bytes,
    );
    set.read_seconds("ledger_apply_seconds_total", "Time spent applying entries.", driver.apply_ns);
    set.read_counter(
        "ledger_requests_shed_total",
        "Requests shed at admission because too many bytes were in flight.",
        driver.refused_busy,
    );
    set.read_gauge(
        "ledger_apply_backlog_bytes",
        "Bytes of committed entries waiting to be applied.",
        driver.apply_backlog_bytes as f64,
    );
    set.read_counter(
        "ledger_groups_opened_total",
        "Hibernated shards opened on first use.",
        driver.shards_opened,
    );
    set.read_counter(
        "ledger_replica_damages_total",
        "Times that a local replica's data could not be read or its log could not be applied.",
        driver.replicas_damaged,
    );
    set.read_counter(
        "ledger_replicas_rebuilt_total",
        "Corrupt local replicas that were rebuilt.",
        driver.replicas_rebuilt,
    );
    set.read_counter(
        "ledger_replicas_destroyed_total",
        "Local replicas deleted after their removal from a shard.",
        driver.replicas_destroyed,
    );
    set.read_counter(
        "ledger_scrubbed_bytes_total",
        "Bytes read by the scrubber to detect corruption.",
        driver.scrubbed_bytes,
    );
}

fn read_snapshots(set: &MetricSet, driver: &MetricsReading) {
    set.read_counter(
        "ledger_snapshots_cut_total",
        "Raft snapshots created.",
        driver.snapshots_created,
    );
    set.read_counter(
        "ledger_snapshots_cut_failed_total",
        "Failed attempts to create a Raft snapshot.",
        driver.snapshots_failed,
    );
    set.read_counter(
        "ledger_snapshots_installed_total",
        "Raft snapshots installed on local replicas.",
        driver.snapshots_installed,
    );
    set.read_counter(
        "ledger_snapshots_refused_total",
        "Received Raft snapshots that failed validation.",
        driver.snapshots_refused,
    );
    set.read_counter(
        "ledger_snapshot_bytes_sent_total",
        "Bytes of Raft snapshots read for sending.",
        driver.snapshot_bytes_out,
    );
    set.read_counter(
        "ledger_snapshot_bytes_received_total",
        "Bytes of Raft snapshots received.",
        driver.snapshot_bytes_in,
    );
    set.read_seconds(
        "ledger_snapshot_install_seconds_total",
        "Time spent installing Raft snapshots.",
        driver.snapshot_install_ns,
    );
}

/// Exports the counters of the peer transport.
pub fn read_peers(set: &MetricSet, peers: &PeerMetricsReading) {
    read_traffic(set, peers);
    set.read_gauge(
        "ledger_peer_rejecting_voters",
        "Voters of the metadata shard that reject this node. The node leaves the cluster once they are a majority.",
        peers.rejecting_voters as f64,
    );
    set.read_counter(
        "ledger_joins_postponed_total",
        "Join requests postponed because there are too many nodes or another node has just joined.",
        peers.postponed_joins,
    );
    set.read_gauge(
        "ledger_join_is_open",
        "1 if nodes can join the cluster without a secret, else 0.",
        f64::from(peers.join_is_open),
    );
    set.read_counters(
        "ledger_peer_messages_dropped_total",
        "Outgoing Raft messages dropped before they were sent, by reason.",
        "why",
        [
            ("control_queue_full", peers.dropped_control),
            ("data_queue_full", peers.dropped_data),
            ("not_connected", peers.dropped_unsent),
        ],
    );
}

fn read_traffic(set: &MetricSet, peers: &PeerMetricsReading) {
    set.read_counter(
        "ledger_peer_frames_sent_total",
        "Message frames sent to other nodes.",
        peers.frames_out,
    );
    set.read_counter(
        "ledger_peer_frames_received_total",
        "Message frames received from other nodes.",
        peers.frames_in,
    );
    set.read_counter(
        "ledger_peer_messages_sent_total",
        "Raft messages sent to other nodes.",
        peers.messages_out,
    );
    set.read_counter(
        "ledger_peer_messages_received_total",
        "Raft messages received from other nodes.",
        peers.messages_in,
    );
    set.read_counter(
        "ledger_peer_bytes_sent_total",
        "Bytes of the messages sent to other nodes.",
        peers.bytes_out,
    );
    set.read_counter(
        "ledger_peer_bytes_received_total",
        "Bytes of the messages received from other nodes.",
        peers.bytes_in,
    );
    set.read_counter(
        "ledger_peer_connects_total",
        "Streams opened to other nodes.",
        peers.connects,
    );
    set.read_counter(
        "ledger_peer_disconnects_total",
        "Streams to other nodes that were disconnected.",
        peers.disconnects,
    );
    set.read_counter(
        "ledger_peer_refusals_total",
        "Rejections of a peer by this node, and of this node by a peer.",
        peers.refusals,
    );
    set.read_counter(
        "ledger_peer_messages_damaged_total",
        "Raft messages that were corrupted in transit.",
        peers.damaged,
    );
    set.read_gauge(
        "ledger_peer_round_trip_seconds",
        "Latest round-trip time from sending a frame to its acknowledgement.",
        peers.round_trip_ns as f64 / 1e9,
    );
}
