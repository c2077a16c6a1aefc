#!/usr/bin/env bash
# Measures replica catch-up, restart and restore from backup, with three servers and a workload on this machine.
#
#   benches/recovery.sh away [SECONDS]     stops and restarts a node under load, once within the log's cap and once
#                                          past it; reports the write latency meanwhile
#   benches/recovery.sh large [MEBIBYTES]  wipes a node's disk and times the snapshot of a shard of that size
#   benches/recovery.sh log [SECONDS]      prints the size of the logs every minute under steady load, with a node
#                                          that is down a third of the time
#   benches/recovery.sh groups [COUNT]     restarts one node with that many shards and a million keys; reports its
#                                          idle memory and CPU time
#   benches/recovery.sh backup [KEYS]      creates and verifies a snapshot of a million entities, restores it into a
#                                          new cluster, and restores it again as a copy
#
# Needs a built workspace (make build). All data goes to a temporary directory that is removed on exit.
source "$(dirname "$0")/cluster.sh"

behind() { # node: prints its lag in entries over all shards, relative to the highest commit index on any node
    cli status -o json | jq --arg name "node-$1" '
        (.replicas | group_by(.shard) | map({key: (.[0].shard | tostring), value: (map(.commit_index) | max)}) | from_entries) as $commits
        | [.replicas[] | select(.node == $name)] as $here
        | if ($here | length) < ($commits | length) then 999999
          else [$here[] | $commits[.shard | tostring] - .applied_index] | map(if . < 0 then 0 else . end) | add end'
}
caught_up() { # node, slack
    until [ "$(behind "$1")" -le "${2:-50}" ]; do sleep 0.2; done
}
peak_reset() { echo 5 >"/proc/${pids[$1]}/clear_refs"; }
peak_mib() { awk '/VmHWM/ { printf "%d", $2 / 1024 }' "/proc/${pids[$1]}/status"; }

away() {
    local seconds="${1:-150}" rate=1500
    for cap in 100000 2000; do
        extra=(LEDGER_RAFT_LOG_MAX_ENTRIES="$cap")
        start_all
        load --rate "$rate" --clients 32 --duration 5s >/dev/null
        echo "cap $cap entries: all nodes     $(load --rate "$rate" --clients 32 --duration 20s | p99)"
        kill_node 3
        echo "cap $cap entries: node 3 away   $(load --rate "$rate" --clients 32 --duration "${seconds}s" | p99)"
        load --rate "$rate" --clients 32 --duration 20s >"$work/during" &
        local loading=$! begin
        begin="$(date +%s.%N)"
        start 3; ready 3; caught_up 3 2000
        echo "cap $cap entries: node 3 back after $(seconds_since "$begin") s, snapshots installed: $(metric 3 ledger_snapshots_installed_total)"
        wait "$loading"
        echo "cap $cap entries: catching up   $(p99 <"$work/during")"
        local n; for n in 1 2 3; do kill_node "$n"; done
        rm -rf "$work"/node-? "$work/client"; port=$((port + 100))
    done
}

large() {
    local mebibytes="${1:-1024}"
    extra=(LEDGER_SHARDS=1)
    start_all
    # A value is stored twice: in its row and in its block's body.
    local operations=$((mebibytes * 1024 / 2 / 32))
    echo "filling a group with $mebibytes MiB"
    until [ "$(du -sm "$work/node-3" | cut -f1)" -ge "$mebibytes" ]; do
        load --op batch --batch 32 --value-bytes 32768 --keys "$((operations / 16 + 1))" --clients 4 --duration 10s >/dev/null
    done
    sleep 5
    kill_node 3; rm -rf "$work/node-3"
    local n; for n in 1 2; do peak_reset "$n"; echo "node $n: resident $(resident_mib "$n") MiB before"; done
    echo "load alone:                 $(load --rate 500 --clients 16 --duration 20s | p99)"
    load --rate 500 --clients 16 --duration 40s >"$work/during" &
    local loading=$! begin
    begin="$(date +%s.%N)"
    start 3; ready 3; local fresh; fresh="$(resident_mib 3)"; caught_up 3 200
    echo "node 3 empty to caught up: $(seconds_since "$begin") s, received $(($(metric 3 ledger_snapshot_received_bytes_total) / 1048576)) MiB"
    echo "node 3: resident $fresh MiB empty, peak $(peak_mib 3) MiB"
    for n in 1 2; do echo "node $n: peak $(peak_mib "$n") MiB"; done
    wait "$loading"
    echo "load during the transfer:   $(p99 <"$work/during")"
}

log() {
    local seconds="${1:-3600}" begin minute=0
    extra=(LEDGER_RAFT_LOG_MAX_SIZE=4MiB)
    start_all
    load --rate 600 --clients 16 --value-bytes 64 --duration "${seconds}s" >"$work/load" &
    local loading=$!
    begin="$(date +%s)"
    echo "minute  away  log KiB of node 1, 2, 3 (sum; largest group)  oldest entry s  snapshots installed on 3"
    while kill -0 "$loading" 2>/dev/null; do
        local phase=$((minute % 15)) away=no n line=""
        if [ "$phase" -eq 5 ]; then kill_node 3; fi
        if [ "$phase" -eq 10 ]; then start 3; ready 3; fi
        if [ "$phase" -ge 5 ] && [ "$phase" -lt 10 ]; then away=yes; fi
        local target=$((begin + (minute + 1) * 60))
        while [ "$(date +%s)" -lt "$target" ] && kill -0 "$loading" 2>/dev/null; do sleep 1; done
        for n in 1 2 3; do
            if [ "$away" = yes ] && [ "$n" = 3 ]; then line+="  -"; continue; fi
            line+="  $(($(metric "$n" 'ledger_raft_log_bytes') / 1024)); $(($(metric "$n" 'ledger_raft_largest_log_bytes') / 1024))"
        done
        echo "$minute  $away $line  $(metric 1 ledger_raft_log_oldest_entry_age_seconds)  $([ "$away" = yes ] || metric 3 ledger_snapshots_installed_total)"
        minute=$((minute + 1))
    done
    p99 <"$work/load"
}

groups() {
    local count="${1:-2000}" begin
    initial_members=1 members=1 extra=(LEDGER_SHARDS="$count")
    start_all
    until [ "$(cli status -o json | jq .nodes[0].shards)" -gt "$count" ]; do sleep 1; done
    echo "new: resident $(resident_mib 1) MiB, idle at $(idle_percent 1) % of a processor"
    local written
    written="$(load --op batch --batch 500 --value-bytes 64 --keys 62500 --clients 8 --duration 90s | jq .operations)"
    echo "groups $(metric 1 ledger_replicas); $written writes to 1,000,000 keys drawn at random"
    kill_node 1
    begin="$(date +%s.%N)"
    start 1; ready 1
    echo "ready after $(seconds_since "$begin") s; groups open: $(curl -s "127.0.0.1:$((port + 51))/metrics" | awk '/^ledger_replicas\{state="open"/ { print $2 }')"
    # After a crash under load, files are written and compacted for a while.
    local idle=100 before=200
    while awk -v a="$before" -v b="$idle" 'BEGIN { exit !(b < 0.9 * a) }'; do
        before="$idle" idle="$(idle_percent 1)"
    done
    echo "started again: resident $(resident_mib 1) MiB, idle at $idle % of a processor"
    load --clients 16 --duration 5s --warmup 0s >"$work/first"
    echo "first five seconds of writes to 16 vaults: $(p99 <"$work/first")"
}

timed() { # label, command
    local what="$1" begin
    shift
    begin="$(date +%s.%N)"
    "$@" >/dev/null
    echo "$what: $(seconds_since "$begin") s"
}

backup() {
    local keys="${1:-1000000}" items="$root/items.jsonl" file="$root/snapshot.tar.gz" n
    # Values of 64 random characters, so that the snapshot does not compress to almost nothing.
    head -c "$((keys * 32))" /dev/urandom | od -An -v -tx1 -w32 | tr -d ' ' |
        awk '{ printf "{\"key\":\"key-%09d\",\"value\":\"%s\"}\n", NR, $0 }' >"$items"
    start_all
    cli namespace create acme >/dev/null
    cli vault create -n acme >/dev/null
    timed "import of $keys entities" cli import -n acme -v 1 "$items"
    timed "snapshot create" cli snapshot create "$file"
    echo "  $(($(stat -c %s "$file") / 1048576)) MiB"
    timed "snapshot verify" cli snapshot verify "$file"
    for n in 1 2 3; do kill_node "$n"; done
    work="$root/restored" port=$((port + 100))
    export LEDGER_STATE_DIR="$work/client"
    mkdir -p "$work"
    start_all
    timed "snapshot restore into a new cluster" cli snapshot restore "$file"
    timed "snapshot restore beside live data" cli snapshot restore "$file" -n acme --as copy
}

case "${1:-}" in
    away | large | log | groups | backup) "$@" ;;
    *) sed -n '2,14p' "$0"; exit 2 ;;
esac
