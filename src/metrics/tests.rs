//! Tests for the published metric names and the scrape format.

use std::sync::Arc;

use ledger_shard::{ConfState, MetricsReading, ReplicaStatus, Role, SnapshotPhase};
use ledger_types::{NodeId, ReplicaId, ShardId};

use super::*;
use crate::membership::PeerMetricsReading;

fn statuses() -> Vec<ReplicaStatus> {
    let status = |shard: u64, role: Role| ReplicaStatus {
        leaderless_ms: 0,
        shard: ShardId(shard),
        replica_id: ReplicaId(shard + 1),
        role,
        term: 7,
        leader: Some(NodeId(1)),
        commit: 120,
        applied: 118,
        last_index: 121,
        replicas: Vec::new(),
        voters: vec![1],
        lag_max: 3 + shard,
        unresponsive_members: u64::from(role == Role::Leader),
        behind: Some(2),
        needs_snapshot: false,
        is_log_held: false,
        conf_state: ConfState::default(),
        members: Vec::new(),
        first_index: 100,
        log_bytes: 1000 * (shard + 1),
        oldest_entry_ns: 30_000_000_000 + shard,
        snapshot: SnapshotPhase::None,
        is_hibernated: shard == 9,
        is_quiesced: shard == 4,
        is_corrupt: false,
        is_conf_durable: true,
    };
    vec![status(0, Role::Follower), status(4, Role::Leader), status(9, Role::Follower)]
}

fn sample(shards: &[ReplicaStatus]) -> MetricSet {
    let mut driver = MetricsReading {
        blocks: 40,
        syncs: 9,
        snapshots_created: 3,
        snapshots_installed: 2,
        snapshot_install_ns: 1_500_000_000,
        log_entries_truncated: 77,
        ..MetricsReading::default()
    };
    driver.messages_rejected[3] = 17;
    driver.shards_per_sync[0] = 4;
    driver.shards_per_sync[2] = 5;
    let peers = PeerMetricsReading {
        messages_out: 12,
        dropped_data: 5,
        corrupt: 4,
        postponed_joins: 3,
        ..Default::default()
    };
    let set = MetricSet::default();
    let shards: Vec<Arc<ReplicaStatus>> = shards.iter().cloned().map(Arc::new).collect();
    read_replicas(&set, &shards, 90_000_000_000);
    read_driver(&set, &driver);
    read_peers(&set, &peers);
    set
}

#[test]
fn scrape_has_published_metric_names() {
    let metrics = RequestMetrics::new();
    metrics.durations["/ledger.v1.WriteService/Write"].observe(0.06);
    metrics.other_durations.observe(0.001);
    metrics.watches.open.set(21);
    metrics.data_streams.rejected.inc();
    metrics.idle_streams.inc();
    metrics.slow_watches.inc();
    let text = metrics.render(&sample(&statuses()));
    for line in [
        "ledger_raft_term{shard=\"4\"} 7",
        "ledger_raft_commit_index{shard=\"0\"} 120",
        "ledger_raft_applied_index{shard=\"4\"} 118",
        "ledger_raft_is_leader{shard=\"4\"} 1",
        "ledger_raft_is_leader{shard=\"0\"} 0",
        "ledger_blocks_total 40",
        "ledger_raft_syncs_total 9",
        "ledger_raft_messages_rejected_total{reason=\"invalid_entry\"} 17",
        "ledger_peer_messages_corrupt_total 4",
        "ledger_raft_shards_per_sync_bucket{le=\"1\"} 4",
        "ledger_raft_shards_per_sync_bucket{le=\"7\"} 9",
        "ledger_raft_shards_per_sync_bucket{le=\"+Inf\"} 9",
        "ledger_raft_shards_per_sync_count 9",
        "ledger_raft_log_bytes 16000",
        "ledger_raft_largest_log_bytes 10000",
        "ledger_raft_log_oldest_entry_age_seconds 60",
        "ledger_raft_follower_lag_entries 12",
        "ledger_raft_log_truncated_entries_total 77",
        "ledger_raft_unresponsive_members 1",
        "ledger_raft_has_leader{shard=\"4\"} 1",
        "ledger_replicas{state=\"open\"} 2",
        "ledger_replicas{state=\"hibernated\"} 1",
        "ledger_replicas_quiesced 1",
        "ledger_snapshots_created_total 3",
        "ledger_snapshot_creation_failures_total 0",
        "ledger_snapshots_installed_total 2",
        "ledger_snapshots_rejected_total 0",
        "ledger_snapshot_install_seconds_total 1.5",
        "ledger_snapshot_sent_bytes_total 0",
        "ledger_snapshot_received_bytes_total 0",
        "ledger_replicas_corrupt 0",
        "ledger_replica_is_corrupt{shard=\"4\"} 0",
        "ledger_replicas_rebuilt_total 0",
        "ledger_replicas_destroyed_total 0",
        "ledger_watches_open 21",
        "ledger_data_streams_open 0",
        "ledger_streams_rejected_total{type=\"data\"} 1",
        "ledger_idle_streams_total 1",
        "ledger_joins_throttled_total 3",
        "ledger_slow_watches_total 1",
        "ledger_peer_messages_sent_total 12",
        "ledger_peer_messages_dropped_total{reason=\"data_queue_full\"} 5",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
    }
    let write = "method=\"ledger.v1.WriteService/Write\"";
    let bucket = |bound: &str, count: u32| {
        format!("ledger_request_duration_seconds_bucket{{{write},le=\"{bound}\"}} {count}")
    };
    for expected in [bucket("0.05", 0), bucket("0.1", 1), bucket("0.5", 1)] {
        assert!(text.lines().any(|found| found == expected), "{expected} is missing");
    }
    assert!(text.contains("method=\"other\",le=\"+Inf\"} 1"));
    assert!(text.contains("method=\"ledger.v1.Ledger/ImportBulk\",le=\"+Inf\"} 0"));
}

#[test]
fn has_leader_omits_hibernated_shards() {
    let mut shards = statuses();
    shards.iter_mut().for_each(|status| status.leader = None);
    let text = RequestMetrics::new().render(&sample(&shards));
    let leaderless: Vec<&str> =
        text.lines().filter(|line| line.starts_with("ledger_raft_has_leader{")).collect();
    let awake = [0, 4].map(|shard| format!("ledger_raft_has_leader{{shard=\"{shard}\"}} 0"));
    assert_eq!(leaderless, awake, "shard 9 is hibernated");
}

#[test]
fn scrape_has_one_help_and_type_per_family() {
    let text = RequestMetrics::new().render(&sample(&statuses()));
    let named = |mark: &str| -> Vec<String> {
        let lines = text.lines().filter_map(|line| line.strip_prefix(mark));
        lines.filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
    };
    let (helps, types) = (named("# HELP "), named("# TYPE "));
    assert_eq!(helps, types);
    let mut unique = helps.clone();
    unique.dedup();
    assert_eq!(unique, helps);
    assert!(!text.contains("namespace=") && !text.contains("vault="));
}
