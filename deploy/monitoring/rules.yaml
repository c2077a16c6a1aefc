# Recording and alerting rules. docs/operations/README.md says what to do at each alert. check.sh tests them.
# Every rule keeps `namespace` and `job`, so that several clusters in one Prometheus are not mixed.
groups:
  - name: ledger
    rules:
      - record: raft_replication_lag
        expr: max by (namespace, job) (ledger_raft_replication_lag_entries)
      # Clients' requests alone. Calls between nodes and health checks would hide delays, long imports would fake them.
      - record: request_latency_p99
        expr: >-
          histogram_quantile(0.99, sum by (namespace, job, le) (
          rate(ledger_request_duration_seconds_bucket{method!~"ledger.internal.+|.*Health.*|other"}[5m])))
      - record: vault_health:percent
        expr: 100 * sum by (namespace, job) (vault_health{state="healthy"}) / sum by (namespace, job) (vault_health)

      - alert: LedgerNoLeader
        expr: max by (namespace, job, group) (ledger_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Shard {{ $labels.group }} has no leader and takes no writes. Start its nodes.

      - alert: LedgerHighLatency
        expr: request_latency_p99 > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: One request in a hundred takes longer than {{ $value | humanizeDuration }}. Look at the disks first.
      - alert: LedgerHighLatency
        expr: request_latency_p99 > 0.5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: One request in a hundred takes longer than {{ $value | humanizeDuration }}. Look at the disks first.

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
          summary: The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full. Data is refused soon.
      # On small disks this comes before either threshold above.
      - alert: LedgerDiskSpaceLow
        expr: ledger_disk_space_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no room for new data. Enlarge its disk or delete data."

      - alert: LedgerReplicationLag
        expr: raft_replication_lag > 1000
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A follower lacks {{ $value }} log entries. It is down or too slow.
      - alert: LedgerFollowerBehind
        expr: raft_replication_lag > 50
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A follower has been behind for 15 minutes, now by {{ $value }} log entries.
      - alert: LedgerFollowerBehind
        expr: raft_replication_lag > 100
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: A follower has been behind for 15 minutes, now by {{ $value }} log entries.

      - alert: LedgerMemberSilent
        expr: sum by (namespace, job) (ledger_raft_silent_members) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Leaders do not hear from {{ $value }} replicas. A node is down or cut off.
      - alert: LedgerReplicaMissing
        expr: ledger_replicas_missing > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} replicas. Stop or replace no other node."
      - alert: LedgerUnderReplicated
        expr: max by (namespace, job) (ledger_shards_under_replicated) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards have fewer voters than the replication factor. Stop or replace no node."
      - alert: LedgerShardDamaged
        expr: min by (namespace, job, group) (ledger_replica_is_damaged) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Every replica of shard {{ $labels.group }} is damaged. Save its vaults.

      - alert: LedgerVaultsDiverged
        expr: vault_health:percent < 100
        labels: {severity: warning}
        annotations:
          summary: Vaults have diverged on a node, which serves them no more. Repair them.
      - alert: LedgerVaultsDiverged
        expr: vault_health:percent < 90
        labels: {severity: critical}
        annotations:
          summary: More than a tenth of the vaults have diverged. Repair them.
      - alert: LedgerHistoriesDiffer
        expr: ledger_signing_contradictions_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found two histories of one log. Somebody may have changed data."

      - alert: LedgerClockOff
        expr: ledger_clock_is_off == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} is wrong, so the node leads no shard. Fix NTP.
      # Without this one, all others would be silent while Prometheus sees no node.
      - alert: LedgerNodeUnseen
        expr: count by (namespace, job) (ledger_ready) < max by (namespace, job) (ledger_nodes) or absent(ledger_ready)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Prometheus gets no metrics from some nodes. They are down, or it cannot reach them.
