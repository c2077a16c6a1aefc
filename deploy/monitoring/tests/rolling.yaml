# A rolling restart of all nodes, as in an upgrade: no alert fires at any time.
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
        values: '985473024 981553152+0x21'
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
        values: '0 46 0+0x8 1 0+0x10'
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
        values: '0 6 0+0x20'
      - series: 'ledger_ready{instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_replicas_missing{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '5822 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '5823 68 272 499 718 942 1165 1385 1605 1827 2048 2273 2499 2725 2949 3169 3394 3621 3841 4052 4265
          4481 4696'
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
        values: '985473024 981569536+0x21'
      - series: 'ledger_disk_size_bytes{instance="1", job="ledger", namespace="inferadb"}'
        values: '1073741824+0x22'
      - series: 'ledger_raft_has_leader{shard="0", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 0 1+0x20'
      - series: 'ledger_raft_has_leader{shard="1", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 stale 1+0x20'
      - series: 'ledger_raft_has_leader{shard="2", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 stale 1+0x20'
      - series: 'ledger_raft_has_leader{shard="3", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 stale 1+0x20'
      - series: 'ledger_raft_has_leader{shard="4", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 stale 1+0x20'
      - series: 'ledger_raft_has_leader{shard="5", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 stale 1+0x20'
      - series: 'ledger_raft_has_leader{shard="6", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 stale 1+0x20'
      - series: 'ledger_raft_has_leader{shard="7", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 stale 1+0x20'
      - series: 'ledger_raft_has_leader{shard="8", instance="1", job="ledger", namespace="inferadb"}'
        values: '1 stale 1+0x20'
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
        values: '1 0 1+0x20'
      - series: 'ledger_replicas_missing{instance="1", job="ledger", namespace="inferadb"}'
        values: '0 9 0+0x20'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1094 1207 1320 1432 1542 1655 1769 1879 1984 2091 2199 2305'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2911 0 95 208 318 430 542 652 762 872 983 1095 1208 1321 1433 1543 1656 1770 1880 1985 2092 2200 2307'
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
        values: '985473024 985473024 981495808+0x20'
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
        values: '0 46 0+0x20'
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
        values: '0 3 0+0x20'
      - series: 'ledger_ready{instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x22'
      - series: 'ledger_replicas_missing{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '5821 5983 86 313 531 755 978 1198 1418 1640 1861 2084 2311 2536 2760 2980 3207 3433 3654 3862 4076
          4292 4507'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 531 755 978 1198 1418 1640 1861 2085 2312 2537 2761 2981 3208 3434 3655 3863 4077
          4293 4508'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '5822 5984 86 313 532 756 979 1199 1419 1641 1862 2086 2313 2538 2762 2982 3209 3435 3656 3865 4079
          4295 4510'
      - series: 'ledger_signing_contradictions_total{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'vault_health{state="diverged", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
      - series: 'vault_health{state="healthy", instance="2", job="ledger", namespace="inferadb"}'
        values: '3+0x22'
      - series: 'vault_health{state="recovering", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x22'
