//! Exports the counters of the shard driver: the Raft log, leases, the state machine and snapshots.

use ledger_shard::{MessageFault, MetricsReading};

use super::MetricSet;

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
        "ledger_raft_log_written_bytes_total",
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
        "ledger_raft_messages_rejected_total",
        "Raft messages rejected, by reason.",
        "reason",
        MessageFault::NAMES.into_iter().zip(driver.messages_rejected),
    );
    set.read_histogram(
        "ledger_raft_shards_per_sync",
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
        driver.rejected_busy,
    );
    set.read_gauge(
        "ledger_apply_backlog_bytes",
        "Bytes of committed entries waiting to be applied.",
        driver.apply_backlog_bytes as f64,
    );
    set.read_counter(
        "ledger_replicas_opened_total",
        "Hibernated shards opened on first use.",
        driver.shards_opened,
    );
    set.read_counter(
        "ledger_replica_corruptions_total",
        "Times that a local replica's data could not be read or its log could not be applied.",
        driver.replicas_corrupt,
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
        "ledger_snapshots_created_total",
        "Raft snapshots created.",
        driver.snapshots_created,
    );
    set.read_counter(
        "ledger_snapshot_creation_failures_total",
        "Failed attempts to create a Raft snapshot.",
        driver.snapshots_failed,
    );
    set.read_counter(
        "ledger_snapshots_installed_total",
        "Raft snapshots installed on local replicas.",
        driver.snapshots_installed,
    );
    set.read_counter(
        "ledger_snapshots_rejected_total",
        "Received Raft snapshots that failed validation.",
        driver.snapshots_rejected,
    );
    set.read_counter(
        "ledger_snapshot_sent_bytes_total",
        "Bytes of Raft snapshots read for sending.",
        driver.snapshot_bytes_out,
    );
    set.read_counter(
        "ledger_snapshot_received_bytes_total",
        "Bytes of Raft snapshots received.",
        driver.snapshot_bytes_in,
    );
    set.read_seconds(
        "ledger_snapshot_install_seconds_total",
        "Time spent installing Raft snapshots.",
        driver.snapshot_install_ns,
    );
}
