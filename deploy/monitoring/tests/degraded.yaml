# One of three nodes goes down, then a second one, then both return.
# The series below come from real nodes: record.py and series.py wrote them.
rule_files: [../rules.yaml]
evaluation_interval: 15s
tests:
  - interval: 15s
    promql_expr_test:
      # A node that is down for less than five minutes may just be upgrading.
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 300s
        exp_samples: []
      # One node is down.
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 405s
        exp_samples:
          - {labels: '{alertname="LedgerMemberUnresponsive", severity="warning"}', value: 1}
      # Every shard has lost its quorum.
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 500s
        exp_samples:
          - {labels: '{alertname="LedgerNoLeader", severity="critical"}', value: 9}
      # Both are back.
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 630s
        exp_samples: []
    input_series:
      - series: 'ledger_clock_skew_exceeded{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x42'
      - series: 'ledger_disk_free_bytes{instance="0", job="ledger", namespace="inferadb"}'
        values: '981553152+0x42'
      - series: 'ledger_disk_size_bytes{instance="0", job="ledger", namespace="inferadb"}'
        values: '1073741824+0x42'
      - series: 'ledger_raft_has_leader{shard="0", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="1", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="2", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="3", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="4", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="5", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x2 0'
      - series: 'ledger_raft_has_leader{shard="6", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="7", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="8", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x27 0+0x10 1+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x38 3 0 1 2'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x42'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x38 3096 0 24 33'
      - series: 'ledger_raft_replication_lag_entries{shard="3", instance="0", job="ledger", namespace="inferadb"}'
        values: '1 113 224 336 447 555 666 772 882 992 1104 1213 1324 1436 1550 1659 1771 1884 1993 2109 2220 2334
          2446 2558 2670 2786 2900 3012 0+0x10 3024 0 21 32'
      - series: 'ledger_raft_replication_lag_entries{shard="4", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x42'
      - series: 'ledger_raft_replication_lag_entries{shard="5", instance="0", job="ledger", namespace="inferadb"}'
        values: '0 1+0x26 0+0x10 4 0 1 0'
      - series: 'ledger_raft_replication_lag_entries{shard="6", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x38 3 0 1 2'
      - series: 'ledger_raft_replication_lag_entries{shard="7", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x42'
      - series: 'ledger_raft_replication_lag_entries{shard="8", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x38 4 0 1 2'
      - series: 'ledger_raft_unresponsive_members{instance="0", job="ledger", namespace="inferadb"}'
        values: '0 7 4+0x25 0+0x10 6 0 12 10'
      - series: 'ledger_ready{instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x42'
      - series: 'ledger_replicas_missing{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x42'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9174 9187 9200 9213 9227 9240 9253 9266 9280 9293 9304 9321 9348
          9373 9395'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9163+0x11 9170 9173 9177'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9163+0x10 9164 9171 9174 9178'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9163+0x10 9164 9172 9175 9179'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9163+0x10 9167 9178 9185 9189'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9163+0x10 9170 9188 9207 9223'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9163+0x10 9171 9194 9216 9237'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9163+0x10 9171 9196 9220 9241'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9174 9187 9200 9213 9227 9240 9253 9266 9280 9293 9304 9321 9348
          9373 9395'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9174 9187 9200 9213 9227 9240 9253 9266 9280 9293 9304 9321 9348
          9373 9395'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '4697 4866 5032 5198 5363 5523 5687 5844 6007 6170 6336 6500 6663 6824 6993 7158 7325 7491 7654 7822
          7987 8155 8323 8491 8657 8824 8993 9161 9174 9187 9200 9213 9227 9240 9253 9266 9280 9293 9304 9321 9348
          9373 9395'
      - series: 'ledger_signing_contradictions_total{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x42'
      - series: 'vault_health{state="diverged", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x42'
      - series: 'vault_health{state="healthy", instance="0", job="ledger", namespace="inferadb"}'
        values: '3+0x42'
      - series: 'vault_health{state="recovering", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x42'
      - series: 'ledger_clock_skew_exceeded{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_disk_free_bytes{instance="1", job="ledger", namespace="inferadb"}'
        values: '981569536+0x27 stale _x10 974295040+0x3'
      - series: 'ledger_disk_size_bytes{instance="1", job="ledger", namespace="inferadb"}'
        values: '1073741824+0x27 stale _x10 1073741824+0x3'
      - series: 'ledger_raft_has_leader{shard="0", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="1", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="2", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="3", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="4", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="5", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x2 0'
      - series: 'ledger_raft_has_leader{shard="6", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="7", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_raft_has_leader{shard="8", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="1", job="ledger", namespace="inferadb"}'
        values: '0 184 296 412 524 631 742 849 959 1068 1179 1288 1398 1507 1620 1735 1847 1958 2066 2177 2293 2405
          2518 2631 2742 2858 2971 3084 stale _x10 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="3", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="4", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="5", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="6", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="7", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="8", instance="1", job="ledger", namespace="inferadb"}'
        values: '0 1+0x26 stale _x10 0+0x3'
      - series: 'ledger_raft_unresponsive_members{instance="1", job="ledger", namespace="inferadb"}'
        values: '0 5+0x26 stale _x10 0 3+0x2'
      - series: 'ledger_ready{instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x27 stale _x10 1+0x3'
      - series: 'ledger_replicas_missing{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 7 19 26'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2305 2473 2639 2805 2971 3130 3293 3451 3614 3776 3943 4106 4271 4432 4600 4765 4931 5098 5261 5429
          5594 5762 5930 6098 6264 6431 6599 6768 stale _x10 0 1 2 2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 1 2 2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 1 2 2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 1 2 2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 2 5 8'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 4 11 16'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 5 17 24'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 7 19 26'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 7 19 26'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '2307 2475 2641 2807 2973 3132 3295 3453 3616 3778 3945 4108 4273 4434 4602 4767 4933 5100 5263 5431
          5596 5764 5932 6100 6266 6433 6601 6770 stale _x10 0 7 19 26'
      - series: 'ledger_signing_contradictions_total{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'vault_health{state="diverged", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'vault_health{state="healthy", instance="1", job="ledger", namespace="inferadb"}'
        values: '3+0x27 stale _x10 3+0x3'
      - series: 'vault_health{state="recovering", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x27 stale _x10 0+0x3'
      - series: 'ledger_clock_skew_exceeded{instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_disk_free_bytes{instance="2", job="ledger", namespace="inferadb"}'
        values: '981495808 stale _x36 978239488+0x4'
      - series: 'ledger_disk_size_bytes{instance="2", job="ledger", namespace="inferadb"}'
        values: '1073741824 stale _x36 1073741824+0x4'
      - series: 'ledger_raft_has_leader{shard="0", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_has_leader{shard="1", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_has_leader{shard="2", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_has_leader{shard="3", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_has_leader{shard="4", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_has_leader{shard="5", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_has_leader{shard="6", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_has_leader{shard="7", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_has_leader{shard="8", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 1+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="3", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="4", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="5", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="6", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="7", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_replication_lag_entries{shard="8", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_raft_unresponsive_members{instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'ledger_ready{instance="2", job="ledger", namespace="inferadb"}'
        values: '1 stale _x36 0+0x4'
      - series: 'ledger_replicas_missing{instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 2+0x4'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x3 6'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '4507 stale _x36 0+0x4'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '4508 stale _x36 0+0x4'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x4'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x4'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x3 2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x3 6'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x3 6'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x3 6'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x3 6'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '4510 stale _x36 0+0x3 6'
      - series: 'ledger_signing_contradictions_total{instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'vault_health{state="diverged", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
      - series: 'vault_health{state="healthy", instance="2", job="ledger", namespace="inferadb"}'
        values: '3 stale _x36 3+0x4'
      - series: 'vault_health{state="recovering", instance="2", job="ledger", namespace="inferadb"}'
        values: '0 stale _x36 0+0x4'
