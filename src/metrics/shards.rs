//! Metrics of the shards and of the messages between nodes, as they are counted there.
//!
//! Owns what is computed from these counters and from the shards' status. Must never have a label per vault or node.

use std::sync::Arc;

use ledger_shard::{MessageFault, MetricsReading, ReplicaStatus, Role};

use super::MetricSet;
use crate::membership::PeerMetricsReading;

/// Adds the metrics of every shard with a replica here, and sums over all of them.
pub fn read_replicas(set: &MetricSet, shards: &[Arc<ReplicaStatus>], now_wall_ns: u64) {
    read_progress(set, shards);
    read_logs(set, shards, now_wall_ns);
    let hibernated = shards.iter().filter(|status| status.is_hibernated).count();
    set.read_gauges(
        "ledger_groups",
        "Shards with a replica here: open, or hibernated since the start.",
        "state",
        [("asleep", hibernated as f64), ("open", (shards.len() - hibernated) as f64)],
    );
    set.read_gauge(
        "ledger_groups_quiesced",
        "Open replicas here that do not tick, because their shards are idle.",
        shards.iter().filter(|status| status.is_quiesced).count() as f64,
    );
    set.read_gauge(
        "ledger_replicas_damaged",
        "Replicas here whose rows are damaged and are brought anew.",
        shards.iter().filter(|status| status.is_damaged).count() as f64,
    );
}

fn read_progress(set: &MetricSet, shards: &[Arc<ReplicaStatus>]) {
    let by_shard = |name: &str, help: &str, value: fn(&ReplicaStatus) -> f64| {
        set.read_gauges(name, help, "group", shards.iter().map(|one| (one.shard, value(one))));
    };
    by_shard("ledger_raft_term", "Raft term of the shard's replica here.", |one| one.term as f64);
    by_shard("ledger_raft_commit_index", "Newest log entry known here to be on a quorum.", |one| {
        one.commit as f64
    });
    by_shard("ledger_raft_applied_index", "Newest log entry applied here.", |one| {
        one.applied as f64
    });
    by_shard("ledger_raft_is_leader", "1 if this node leads the shard, else 0.", |one| {
        f64::from(one.role == Role::Leader)
    });
    by_shard(
        "ledger_raft_replication_lag_entries",
        "On the leader: entries that its slowest member lacks, also one that is down; 0 elsewhere.",
        |one| one.lag_max as f64,
    );
    by_shard(
        "ledger_replica_is_damaged",
        "1 if rows of the group's replica here cannot be read, else 0.",
        |one| f64::from(one.is_damaged),
    );
    // A shard that is hibernated on all nodes has no leader and needs none.
    let awake = shards.iter().filter(|status| !status.is_hibernated);
    set.read_gauges(
        "ledger_raft_has_leader",
        "1 if this node knows a leader of the shard, else 0; nothing of hibernated shards.",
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
        "Bytes that the logs of all shards take here, about.",
        shards.iter().map(|status| status.log_bytes).sum::<u64>() as f64,
    );
    set.read_gauge(
        "ledger_raft_log_bytes_max",
        "Bytes of the largest of those logs.",
        shards.iter().map(|status| status.log_bytes).max().unwrap_or(0) as f64,
    );
    set.read_gauge(
        "ledger_raft_log_oldest_entry_seconds",
        "Age of the oldest entry in any of those logs.",
        ages.max().unwrap_or(0) as f64 / 1e9,
    );
    set.read_gauge(
        "ledger_raft_follower_lag_entries",
        "Most entries that a member of a shard led here lacks, also one that is down.",
        shards.iter().map(|status| status.lag_max).max().unwrap_or(0) as f64,
    );
    set.read_gauge(
        "ledger_raft_silent_members",
        "Members of shards led here that were not heard from within an election timeout.",
        shards.iter().map(|status| status.silent_members).sum::<u64>() as f64,
    );
}

/// Adds what the threads of the shards counted.
pub fn read_driver(set: &MetricSet, driver: &MetricsReading) {
    read_raft(set, driver);
    read_leases(set, driver);
    read_state_machine(set, driver);
    read_snapshots(set, driver);
}

fn read_raft(set: &MetricSet, driver: &MetricsReading) {
    set.read_counter("ledger_raft_syncs_total", "Syncs of the log to disk.", driver.syncs);
    set.read_seconds(
        "ledger_raft_sync_seconds_total",
        "Time spent in syncs of the log.",
        driver.sync_ns,
    );
    set.read_counter(
        "ledger_raft_entries_persisted_total",
        "Log entries written.",
        driver.entries_persisted,
    );
    set.read_counter(
        "ledger_raft_log_bytes_total",
        "Bytes of the batches written to the log.",
        driver.log_bytes,
    );
    set.read_counter(
        "ledger_raft_messages_received_total",
        "Raft messages received.",
        driver.messages_in,
    );
    set.read_counter(
        "ledger_raft_heartbeats_sent_total",
        "Raft heartbeats sent by leaders here.",
        driver.heartbeats_out,
    );
    set.read_counter(
        "ledger_raft_messages_dropped_total",
        "Raft messages dropped because the queue was full.",
        driver.messages_dropped,
    );
    set.read_counter(
        "ledger_raft_log_truncations_total",
        "Times that the beginning of a log was deleted.",
        driver.log_truncations,
    );
    set.read_counter(
        "ledger_raft_log_truncated_entries_total",
        "Log entries deleted because no member needs them any more.",
        driver.log_entries_truncated,
    );
    set.read_counters(
        "ledger_raft_messages_refused_total",
        "Raft messages that counted for nothing.",
        "why",
        MessageFault::NAMES.into_iter().zip(driver.messages_refused),
    );
    set.read_histogram(
        "ledger_raft_groups_per_sync",
        "Shards whose writes shared one sync of the log. The sum counts each sync at its bucket's lower end.",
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
        "Requests for a ReadIndex round: reads without a lease, renewals, signatures and probes.",
        driver.reads,
    );
}

fn read_state_machine(set: &MetricSet, driver: &MetricsReading) {
    set.read_counter("ledger_blocks_total", "Blocks applied by this node.", driver.blocks);
    set.read_counter("ledger_apply_entries_total", "Log entries applied.", driver.entries_applied);
    set.read_counter(
        "ledger_apply_bytes_total",
        "Bytes of rows written by apply.",
        driver.apply_bytes,
    );
    set.read_seconds("ledger_apply_seconds_total", "Time spent applying.", driver.apply_ns);
    set.read_counter(
        "ledger_requests_shed_total",
        "Requests refused at the door because too many bytes were in flight.",
        driver.refused_busy,
    );
    set.read_gauge(
        "ledger_apply_backlog_bytes",
        "Bytes of committed entries that wait to be applied.",
        driver.apply_backlog_bytes as f64,
    );
    set.read_counter(
        "ledger_groups_opened_total",
        "Shards opened when they were first needed.",
        driver.shards_opened,
    );
    set.read_counter(
        "ledger_replica_damages_total",
        "Times that rows of a replica here could not be read, or its log not be applied.",
        driver.replicas_damaged,
    );
    set.read_counter(
        "ledger_replicas_rebuilt_total",
        "Damaged replicas here that got their state anew.",
        driver.replicas_rebuilt,
    );
    set.read_counter(
        "ledger_replicas_destroyed_total",
        "Replicas deleted here because they were removed from their shards.",
        driver.replicas_destroyed,
    );
    set.read_counter(
        "ledger_scrubbed_bytes_total",
        "Bytes of rows read only to see whether they can be.",
        driver.scrubbed_bytes,
    );
}

fn read_snapshots(set: &MetricSet, driver: &MetricsReading) {
    set.read_counter("ledger_snapshots_cut_total", "Snapshots cut here.", driver.snapshots_created);
    set.read_counter(
        "ledger_snapshots_cut_failed_total",
        "Snapshots that could not be cut.",
        driver.snapshots_failed,
    );
    set.read_counter(
        "ledger_snapshots_installed_total",
        "Snapshots that became the state of a replica here.",
        driver.snapshots_installed,
    );
    set.read_counter(
        "ledger_snapshots_refused_total",
        "Snapshots brought here that are not what they say.",
        driver.snapshots_refused,
    );
    set.read_counter(
        "ledger_snapshot_bytes_sent_total",
        "Bytes of snapshots read to be sent.",
        driver.snapshot_bytes_out,
    );
    set.read_counter(
        "ledger_snapshot_bytes_received_total",
        "Bytes of snapshots received.",
        driver.snapshot_bytes_in,
    );
    set.read_seconds(
        "ledger_snapshot_install_seconds_total",
        "Time spent installing snapshots.",
        driver.snapshot_install_ns,
    );
}

/// Adds what the transport counted.
pub fn read_peers(set: &MetricSet, peers: &PeerMetricsReading) {
    read_traffic(set, peers);
    set.read_gauge(
        "ledger_peer_rejecting_voters",
        "Voters of the metadata shard that turn this node away; it leaves once they are a majority.",
        peers.rejecting_voters as f64,
    );
    set.read_counter(
        "ledger_joins_postponed_total",
        "Joins that were postponed: too many nodes are there, or one has just joined.",
        peers.postponed_joins,
    );
    set.read_gauge(
        "ledger_join_is_open",
        "1 if a node needs no secret to join the cluster, else 0.",
        f64::from(peers.join_is_open),
    );
    set.read_counters(
        "ledger_peer_messages_dropped_total",
        "Raft messages to other nodes that were lost before they were sent.",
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
        "Frames of messages sent to other nodes.",
        peers.frames_out,
    );
    set.read_counter(
        "ledger_peer_frames_received_total",
        "Frames of messages received from other nodes.",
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
        "Streams to other nodes lost.",
        peers.disconnects,
    );
    set.read_counter(
        "ledger_peer_refusals_total",
        "Nodes turned away, and times that this node was.",
        peers.refusals,
    );
    set.read_counter(
        "ledger_peer_messages_damaged_total",
        "Raft messages that changed on their way here.",
        peers.damaged,
    );
    set.read_gauge(
        "ledger_peer_round_trip_seconds",
        "The latest measured time between a frame's leaving and its acknowledgement.",
        peers.round_trip_ns as f64 / 1e9,
    );
}
