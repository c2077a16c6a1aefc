# Recording and alerting rules. docs/operations/README.md has the runbook for each alert. check.sh tests them.
# Every rule keeps `namespace` and `job`, so that several clusters in one Prometheus are not mixed.
groups:
  - name: ledger
    rules:
      - record: raft_replication_lag
        expr: max by (namespace, job) (ledger_raft_replication_lag_entries)
      # Client requests only. Peer calls and health checks would mask high latency, and long imports would fake it.
      - record: request_latency_p99
        expr: >-
          histogram_quantile(0.99, sum by (namespace, job, le) (
          rate(ledger_request_duration_seconds_bucket{method!~"ledger.internal.+|.*Health.*|other"}[5m])))
      - record: vault_health:percent
        expr: 100 * sum by (namespace, job) (vault_health{state="healthy"}) / sum by (namespace, job) (vault_health)

      - alert: LedgerNoLeader
        expr: max by (namespace, job, shard) (ledger_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Shard {{ $labels.shard }} has no leader and cannot accept writes. Start its nodes.

      - alert: LedgerHighLatency
        expr: request_latency_p99 > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The p99 request latency is {{ $value | humanizeDuration }}. Check disk latency first.
      - alert: LedgerHighLatency
        expr: request_latency_p99 > 0.5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The p99 request latency is {{ $value | humanizeDuration }}. Check disk latency first.

      - alert: LedgerStorageFull
        expr: 1 - ledger_disk_free_bytes / ledger_disk_size_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
      - alert: LedgerStorageFull
        expr: 1 - ledger_disk_free_bytes / ledger_disk_size_bytes > 0.9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full. New data will soon be rejected.
      # On small disks this fires before either threshold above.
      - alert: LedgerDiskSpaceLow
        expr: ledger_disk_space_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is low on disk space and rejects new data. Expand its disk or delete data."

      - alert: LedgerReplicationLag
        expr: raft_replication_lag > 1000
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A follower is {{ $value }} log entries behind. It is down or too slow.
      - alert: LedgerFollowerBehind
        expr: raft_replication_lag > 50
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A follower has been lagging for 15 minutes, currently by {{ $value }} log entries.
      - alert: LedgerFollowerBehind
        expr: raft_replication_lag > 100
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: A follower has been lagging for 15 minutes, currently by {{ $value }} log entries.

      - alert: LedgerMemberUnresponsive
        expr: sum by (namespace, job) (ledger_raft_unresponsive_members) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Leaders report {{ $value }} unresponsive replicas. A node is down or partitioned.
      - alert: LedgerReplicaMissing
        expr: ledger_replicas_missing > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is missing {{ $value }} replicas. Do not stop or replace any other node."
      - alert: LedgerUnderReplicated
        expr: max by (namespace, job) (ledger_shards_under_replicated) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards have fewer voters than the replication factor. Do not stop or replace any node."
      - alert: LedgerStoreCorrupt
        expr: ledger_store_corrupt == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a corrupt store that cannot be replaced yet. Do not stop any other node."
      - alert: LedgerShardCorrupt
        expr: min by (namespace, job, shard) (ledger_replica_is_corrupt) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Every replica of shard {{ $labels.shard }} is corrupt. Back up its vaults.

      - alert: LedgerVaultsDiverged
        expr: vault_health:percent < 100
        labels: {severity: warning}
        annotations:
          summary: Vaults have diverged on a node, which no longer serves them. Repair them.
      - alert: LedgerVaultsDiverged
        expr: vault_health:percent < 90
        labels: {severity: critical}
        annotations:
          summary: More than 10% of the vaults have diverged. Repair them.
      - alert: LedgerConflictingCheckpoints
        expr: ledger_signing_contradictions_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} detected conflicting histories of one log. Data may have been tampered with."

      - alert: LedgerClockSkew
        expr: ledger_clock_skew_exceeded == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} is skewed, so the node is ineligible for leadership. Fix NTP.
      # Without this alert, nothing would fire while Prometheus cannot scrape the nodes.
      - alert: LedgerNodeUnreachable
        expr: count by (namespace, job) (ledger_ready) < max by (namespace, job) (ledger_nodes) or absent(ledger_ready)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape some nodes. They are down or unreachable.
