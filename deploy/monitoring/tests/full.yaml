# All disks fill up, and are later freed.
# The series below come from real nodes: record.py and series.py wrote them.
rule_files: [../rules.yaml]
evaluation_interval: 15s
tests:
  - interval: 15s
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 300s
        exp_samples: []
      # The nodes were short of CPU during the recording, so their writes were slow as well.
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 375s
        exp_samples:
          - {labels: '{alertname="LedgerStorageFull", severity="warning"}', value: 3}
          - {labels: '{alertname="LedgerStorageFull", severity="critical"}', value: 3}
          - {labels: '{alertname="LedgerHighLatency", severity="warning"}', value: 1}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing", alertname!="LedgerHighLatency"})
        eval_time: 450s
        exp_samples: []
    input_series:
      - series: 'ledger_clock_skew_exceeded{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_disk_free_bytes{instance="0", job="ledger", namespace="inferadb"}'
        values: '304947200 14389248+0x25 304947200+0x3'
      - series: 'ledger_disk_size_bytes{instance="0", job="ledger", namespace="inferadb"}'
        values: '335544320+0x30'
      - series: 'ledger_nodes{instance="0", job="ledger", namespace="inferadb"}'
        values: '3+0x30'
      - series: 'ledger_raft_has_leader{shard="0", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_has_leader{shard="1", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_has_leader{shard="2", instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x26 10 0+0x2'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_raft_unresponsive_members{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_ready{instance="0", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_replica_is_corrupt{shard="0", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replica_is_corrupt{shard="1", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replica_is_corrupt{shard="2", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replicas_missing{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '23 31 43 58 77 90 103 116 126 138 152 162 172 182 194 203 212 224 237 247 256 265 278 291 306 319 328
          344 348 350 350'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '6 8 11 18 28 33 35 38 39 39 44 44 45 46 48 50 51 54 60+0x3 62 69 78 81 81 87 88+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '6 8 12 20 30 36 39 42 44 45 51 51 52 53 55 57 58 62 68+0x3 70 77 86 89 89 97 98+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '6 8 13 21 32 38 42 47 51 52 59 60 61 62 64 66 67 72 78 79 80 81 87 94 104 110 110 119 120+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '7 9 18 32 51 62 72 83 91 99 111 118 124 130 140 147 152 161 174 182 188 194 205 218 229 237 242 256
          257+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '9 11 21 36 55 68 81 94 104 116 130 140 149 159 171 180 188 199 212 222 231 240 253 266 281 294 302
          317 318+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="0", job="ledger", namespace="inferadb"}'
        values: '15 17 27 42 61 74 87 100 110 122 136 146 156 166 178 187 196 208 221 231 240 249 262 275 290 303 312
          328 329+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '18 26 37 52 71 84 97 110 120 132 146 156 166 176 188 197 206 218 231 241 250 259 272 285 300 313 322
          338 340+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '23 31 43 58 77 90 103 116 126 138 152 162 172 182 194 203 212 224 237 247 256 265 278 291 306 319 328
          344 348 350 350'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '23 31 43 58 77 90 103 116 126 138 152 162 172 182 194 203 212 224 237 247 256 265 278 291 306 319 328
          344 348 349 349'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="0",
          job="ledger", namespace="inferadb"}'
        values: '23 31 43 58 77 90 103 116 126 138 152 162 172 182 194 203 212 224 237 247 256 265 278 291 306 319 328
          344 348 350 350'
      - series: 'ledger_signing_contradictions_total{instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'vault_health{state="diverged", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'vault_health{state="healthy", instance="0", job="ledger", namespace="inferadb"}'
        values: '2+0x30'
      - series: 'vault_health{state="recovering", instance="0", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_clock_skew_exceeded{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_disk_free_bytes{instance="1", job="ledger", namespace="inferadb"}'
        values: '304947200 220078080 14389248+0x24 304947200+0x3'
      - series: 'ledger_disk_size_bytes{instance="1", job="ledger", namespace="inferadb"}'
        values: '335544320+0x30'
      - series: 'ledger_nodes{instance="1", job="ledger", namespace="inferadb"}'
        values: '3+0x30'
      - series: 'ledger_raft_has_leader{shard="0", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_has_leader{shard="1", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_has_leader{shard="2", instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="1", job="ledger", namespace="inferadb"}'
        values: '0 9+0x25 0+0x3'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_raft_unresponsive_members{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x2 2 0 2 1 2 0 1 0 2 0 2+0x5 0 3 2 2 0 1 1 0 0 2 0 0'
      - series: 'ledger_ready{instance="1", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_replica_is_corrupt{shard="0", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replica_is_corrupt{shard="1", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replica_is_corrupt{shard="2", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replicas_missing{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '23 31 43 58 77 90 103 116 126 138 152 162 172 183 194 203 212 224 237 247 256 265 278 291 306 319 329
          343 348 350 351'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '1 3 7 16 27 29 31 35 36 38 43 44 46 48 50 51 51 55 58+0x3 61 64 69 73 73 78 79+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '1 3 8 18 29 33 35 40 41 43 49 50 52 56 59 60 60 64 67+0x3 71 74 80 85 86 91 92+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '1 3 9 20 31 37 41 47 49 53 60 62 65 69 74 75 77 82 86 86 88 88 94 97 104 111 113 119 120+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '3 5 15 28 45 58 69 79 86 95 108 116 123 131 139 147 153 165 175 180 185 189 198 207 219 228 236 245
          246+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '9 14 24 39 58 71 83 96 106 118 132 142 151 162 172 181 189 201 214 223 232 241 254 267 282 295 305
          319 320+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="1", job="ledger", namespace="inferadb"}'
        values: '15 22 32 47 66 79 92 105 115 127 141 151 161 172 183 192 200 212 225 235 244 253 266 279 294 307 317
          331 332+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '19 27 38 53 72 85 98 111 121 133 147 157 167 178 189 198 207 219 232 242 251 260 273 286 301 314 324
          338 340+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '23 31 43 58 77 90 103 116 126 138 152 162 172 183 194 203 212 224 237 247 256 265 278 291 306 319 329
          343 348 350 351'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '23 31 43 58 77 90 103 116 126 138 152 162 172 183 194 203 212 224 237 247 256 265 278 291 306 319 329
          343 348 350 351'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="1",
          job="ledger", namespace="inferadb"}'
        values: '23 31 43 58 77 90 103 116 126 138 152 162 172 183 194 203 212 224 237 247 256 265 278 291 306 319 329
          343 348 350 351'
      - series: 'ledger_signing_contradictions_total{instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'vault_health{state="diverged", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'vault_health{state="healthy", instance="1", job="ledger", namespace="inferadb"}'
        values: '2+0x30'
      - series: 'vault_health{state="recovering", instance="1", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_clock_skew_exceeded{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_disk_free_bytes{instance="2", job="ledger", namespace="inferadb"}'
        values: '304947200 304947200 75370496 14389248+0x23 304947200+0x3'
      - series: 'ledger_disk_size_bytes{instance="2", job="ledger", namespace="inferadb"}'
        values: '335544320+0x30'
      - series: 'ledger_nodes{instance="2", job="ledger", namespace="inferadb"}'
        values: '3+0x30'
      - series: 'ledger_raft_has_leader{shard="0", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_has_leader{shard="1", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_has_leader{shard="2", instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="0", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="1", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_raft_replication_lag_entries{shard="2", instance="2", job="ledger", namespace="inferadb"}'
        values: '1 7 14+0x24 0 1+0x2'
      - series: 'ledger_raft_unresponsive_members{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x3 2 0+0x3 2 0+0x3 2 0 2 0 2 0 0 2 2 0 2 1 0 0 2 0 0'
      - series: 'ledger_ready{instance="2", job="ledger", namespace="inferadb"}'
        values: '1+0x30'
      - series: 'ledger_replica_is_corrupt{shard="0", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replica_is_corrupt{shard="1", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replica_is_corrupt{shard="2", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_replicas_missing{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="+Inf",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '70 94 130 174 233 272 311 348 379 415 458 487 518 548 582 611 636 672 712 742 769 797 833 874 917 960
          987 1030 1042 1043 1046'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.05",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '9 16 48 92 151 190 229 266 297 333 375 404 435 464 498 527 552 588 628 658 685 713 749 790 833 876
          902 943 946+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.075",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '9 17 49 93 152 191 230 267 298 334 377 406 437 466 500 529 554 590 630 660 687 715 751 792 835 878
          904 945 948+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.1", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '11 19 51 95 154 193 232 269 300 336 379 408 439 468 502 531 556 592 632 662 689 717 753 794 837 880
          906 948 951+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.25",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '19 28 60 104 163 202 241 278 309 345 388 417 448 477 511 540 565 601 641 671 698 726 762 803 846 889
          915 958 961+0x2'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.5", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '30 43 75 119 178 217 256 293 324 360 403 432 463 493 527 556 581 617 657 687 714 742 778 819 862 905
          932 975 978 978 979'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="0.75",
          instance="2", job="ledger", namespace="inferadb"}'
        values: '46 65 98 142 201 240 279 316 347 383 426 455 486 516 550 579 604 640 680 710 737 765 801 842 885 928
          955 998 1001 1001 1003'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="1", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '65 87 122 166 225 264 303 340 371 407 450 479 510 540 574 603 628 664 704 734 761 789 825 866 909 952
          979 1022 1032 1032 1034'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="10", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '70 94 130 174 233 272 311 348 379 415 458 487 518 548 582 611 636 672 712 742 769 797 833 874 917 960
          987 1030 1042 1043 1046'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="2.5", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '70 94 130 174 233 272 311 348 379 415 458 487 518 548 582 611 636 672 712 742 769 797 833 874 917 960
          987 1030 1042 1042 1045'
      - series: 'ledger_request_duration_seconds_bucket{method="ledger.v1.WriteService/Write", le="60", instance="2",
          job="ledger", namespace="inferadb"}'
        values: '70 94 130 174 233 272 311 348 379 415 458 487 518 548 582 611 636 672 712 742 769 797 833 874 917 960
          987 1030 1042 1043 1046'
      - series: 'ledger_signing_contradictions_total{instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'vault_health{state="diverged", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
      - series: 'vault_health{state="healthy", instance="2", job="ledger", namespace="inferadb"}'
        values: '2+0x30'
      - series: 'vault_health{state="recovering", instance="2", job="ledger", namespace="inferadb"}'
        values: '0+0x30'
