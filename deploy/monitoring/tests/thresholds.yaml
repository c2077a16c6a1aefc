# Synthetic series for conditions that take too long to record or need corruption. Names and labels match real exports.
rule_files: [../rules.yaml]
evaluation_interval: 1m
tests:
  - name: latency of clients, with slow imports and fast health checks beside it
    interval: 1m
    input_series:
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", job="quick"}'
        values: '0+100x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf", job="quick"}'
        values: '0+100x30'
      - series: 'ledger_request_duration_seconds_bucket{method="other", le="0.1", job="quick"}'
        values: '0+0x30'
      - series: 'ledger_request_duration_seconds_bucket{method="other", le="60", job="quick"}'
        values: '0+100x30'
      - series: 'ledger_request_duration_seconds_bucket{method="other", le="+Inf", job="quick"}'
        values: '0+100x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", job="slow"}'
        values: '0+90x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25", job="slow"}'
        values: '0+100x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf", job="slow"}'
        values: '0+100x30'
      - series: 'ledger_request_duration_seconds_bucket{method="grpc.health.v1.Health/Check", le="0.1", job="slow"}'
        values: '0+90000x30'
      - series: 'ledger_request_duration_seconds_bucket{method="grpc.health.v1.Health/Check", le="+Inf", job="slow"}'
        values: '0+90000x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.ReadService/Read", le="0.5", job="stuck"}'
        values: '0+90x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.ReadService/Read", le="0.75", job="stuck"}'
        values: '0+100x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.ReadService/Read", le="+Inf", job="stuck"}'
        values: '0+100x30'
    promql_expr_test:
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing", job!=""})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LedgerHighLatency", severity="warning", job="slow"}', value: 1}
          - {labels: '{alertname="LedgerHighLatency", severity="warning", job="stuck"}', value: 1}
          - {labels: '{alertname="LedgerHighLatency", severity="critical", job="stuck"}', value: 1}

  - name: a follower that stays a little behind, and one cluster without a leader beside one that has it
    interval: 1m
    input_series:
      - series: 'ledger_raft_replication_lag_entries{shard="1", job="fine"}'
        values: '50+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="1", job="behind"}'
        values: '51+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="1", job="further"}'
        values: '101+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="1", job="recovering"}'
        values: '5000-500x10 0+0x19'
      - series: 'ledger_raft_has_leader{shard="1", job="fine"}'
        values: '1+0x30'
      - series: 'ledger_raft_has_leader{shard="1", job="behind"}'
        values: '0+0x30'
    promql_expr_test:
      - expr: count by (alertname, severity, job) (ALERTS{alertstate="firing", job!=""})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LedgerNoLeader", severity="critical", job="behind"}', value: 1}
          - {labels: '{alertname="LedgerFollowerBehind", severity="warning", job="behind"}', value: 1}
          - {labels: '{alertname="LedgerFollowerBehind", severity="warning", job="further"}', value: 1}
          - {labels: '{alertname="LedgerFollowerBehind", severity="critical", job="further"}', value: 1}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", job="recovering"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="LedgerReplicationLag", job="recovering"}', value: 1}

  - name: vaults, replicas and clocks
    interval: 1m
    input_series:
      - series: 'vault_health{state="healthy", instance="0", job="one"}'
        values: '19+0x90'
      - series: 'vault_health{state="diverged", instance="0", job="one"}'
        values: '1+0x90'
      - series: 'vault_health{state="healthy", instance="0", job="many"}'
        values: '8+0x90'
      - series: 'vault_health{state="diverged", instance="0", job="many"}'
        values: '2+0x90'
      - series: 'ledger_signing_contradictions_total{instance="0", job="one"}'
        values: '0 1+0x89'
      - series: 'ledger_replica_is_corrupt{shard="1", instance="0", job="one"}'
        values: '1+0x90'
      - series: 'ledger_replica_is_corrupt{shard="1", instance="1", job="one"}'
        values: '0+0x90'
      - series: 'ledger_replica_is_corrupt{shard="2", instance="0", job="one"}'
        values: '1+0x90'
      - series: 'ledger_replica_is_corrupt{shard="2", instance="1", job="one"}'
        values: '1+0x90'
      - series: 'ledger_store_corrupt{instance="0", job="one"}'
        values: '1+0x90'
      - series: 'ledger_replicas_missing{instance="0", job="one"}'
        values: '1+0x90'
      - series: 'ledger_clock_skew_exceeded{instance="0", job="one"}'
        values: '1+0x90'
    promql_expr_test:
      - expr: count by (alertname, severity, job, shard) (ALERTS{alertstate="firing", job!=""})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="LedgerVaultsDiverged", severity="warning", job="one"}', value: 1}
          - {labels: '{alertname="LedgerVaultsDiverged", severity="warning", job="many"}', value: 1}
          - {labels: '{alertname="LedgerVaultsDiverged", severity="critical", job="many"}', value: 1}
          - {labels: '{alertname="LedgerConflictingCheckpoints", severity="critical", job="one"}', value: 1}
      - expr: count by (alertname, severity, job, shard) (ALERTS{alertstate="firing", job="one"})
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="LedgerVaultsDiverged", severity="warning", job="one"}', value: 1}
          - {labels: '{alertname="LedgerConflictingCheckpoints", severity="critical", job="one"}', value: 1}
          - {labels: '{alertname="LedgerStoreCorrupt", severity="critical", job="one"}', value: 1}
          - {labels: '{alertname="LedgerShardCorrupt", severity="critical", job="one", shard="2"}', value: 1}
          - {labels: '{alertname="LedgerReplicaMissing", severity="warning", job="one"}', value: 1}
          - {labels: '{alertname="LedgerClockSkew", severity="warning", job="one"}', value: 1}

  - name: a survivor that is the only voter of its shards, on a disk without room
    interval: 1m
    input_series:
      - series: 'ledger_ready{instance="0", job="survivor"}'
        values: '1+0x30'
      - series: 'ledger_shards_under_replicated{instance="0", job="survivor"}'
        values: '9+0x30'
      - series: 'ledger_disk_space_low{instance="0", job="survivor"}'
        values: '1+0x30'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LedgerDiskSpaceLow", job="survivor"}', value: 1}
          - {labels: '{alertname="LedgerUnderReplicated", job="survivor"}', value: 1}

  - name: Prometheus sees two of three nodes
    interval: 1m
    input_series:
      - series: 'ledger_ready{instance="0", job="some"}'
        values: '1+0x30'
      - series: 'ledger_ready{instance="1", job="some"}'
        values: '1+0x30'
      - series: 'ledger_nodes{instance="0", job="some"}'
        values: '3+0x30'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="LedgerNodeUnreachable", job="some"}', value: 1}

  - name: Prometheus sees no node
    interval: 1m
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="LedgerNodeUnreachable"}', value: 1}
