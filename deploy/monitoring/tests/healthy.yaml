# Three nodes with clients: no alert fires at any time.
# The series below come from real nodes: record.py and series.py wrote them.
rule_files: [../rules.yaml]
evaluation_interval: 15s
tests:
  - interval: 15s
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[10m]))
        eval_time: 330s
        exp_samples: []
    input_series:
      - series: 'ledger_clock_skew_exceeded{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_disk_free_bytes{instance="0", job="ledger", namespace="inferadb"}'
        values: '985473024+0x22'
      - series: 'ledger_disk_size_bytes{instance="0", job="ledger", namespace="inferadb"}'
        values: '1073741824+0x22'
      - series: 'ledger_raft_has_leader{shard="0", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="1", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="2", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="3", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="4", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="5", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="6", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="7", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="8", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="3", instance="0", job="ledger", namespace="inferadb"}'
        values: '0 1 0+0x20'
      - series: 'ledger_raft_replication_lag_entries{shard="4", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="5", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="6", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="7", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="8", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_unresponsive_members{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_ready{instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_replicas_missing{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2466 2690 2914 3138 3365 3591 3813 4040 4267 4491 4717 4938 5158
          5381 5603 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2691 2915 3139 3366 3592 3814 4041 4268 4492 4718 4939 5159
          5382 5604 5823'
      - series: 'ledger_signing_contradictions_total{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'vault_health{state="diverged", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'vault_health{state="healthy", instance="0", job="ledger", namespace="inferadb"}'
        values: '3+0x22'
      - series: 'vault_health{state="recovering", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_clock_skew_exceeded{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_disk_free_bytes{instance="1", job="ledger", namespace="inferadb"}'
        values: '985473024+0x22'
      - series: 'ledger_disk_size_bytes{instance="1", job="ledger", namespace="inferadb"}'
        values: '1073741824+0x22'
      - series: 'ledger_raft_has_leader{shard="0", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="1", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="2", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="3", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="4", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="5", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="6", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="7", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="8", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="3", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="4", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="5", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="6", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="7", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="8", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_unresponsive_members{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_ready{instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_replicas_missing{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '447 559 672 786 899 1014 1124 1234 1345 1458 1570 1683 1796 1907 2020 2134 2246 2359 2469 2580 2691
          2802 2911'
      - series: 'ledger_signing_contradictions_total{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'vault_health{state="diverged", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'vault_health{state="healthy", instance="1", job="ledger", namespace="inferadb"}'
        values: '3+0x22'
      - series: 'vault_health{state="recovering", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_clock_skew_exceeded{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_disk_free_bytes{instance="2", job="ledger", namespace="inferadb"}'
        values: '985473024+0x22'
      - series: 'ledger_disk_size_bytes{instance="2", job="ledger", namespace="inferadb"}'
        values: '1073741824+0x22'
      - series: 'ledger_raft_has_leader{shard="0", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="1", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="2", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="3", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="4", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="5", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="6", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="7", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_has_leader{shard="8", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x8 1 0+0x8 1 0+0x2'
      - series: 'ledger_raft_replication_lag_entries{shard="3", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="4", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="5", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="6", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="7", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_replication_lag_entries{shard="8", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_raft_unresponsive_members{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x18 6 0+0x2'
      - series: 'ledger_ready{instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_replicas_missing{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2467 2689 2914 3138 3365 3591 3813 4040 4267 4491 4717 4937 5158
          5381 5603 5821'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '894 1118 1343 1573 1798 2028 2249 2468 2690 2915 3139 3366 3592 3814 4041 4268 4492 4718 4938 5159
          5382 5604 5822'
      - series: 'ledger_signing_contradictions_total{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'vault_health{state="diverged", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'vault_health{state="healthy", instance="2", job="ledger", namespace="inferadb"}'
        values: '3+0x22'
      - series: 'vault_health{state="recovering", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
