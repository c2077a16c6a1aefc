#!/usr/bin/env bash
# Measures idle shards on three nodes: CPU time without requests, and the failover of a quiesced shard that has a request.
#
#   benches/idle.sh [SHARDS [SECONDS]]     10,000 shards, and 30 s for each measurement of CPU time, by default
#
# Needs a built workspace (make build). All data goes to a temporary directory that is removed on exit.
source "$(dirname "$0")/cluster.sh"

shards="${1:-10000}" seconds="${2:-30}"
[[ "$shards" =~ ^[1-9][0-9]*$ && "$seconds" =~ ^[1-9][0-9]*$ ]] || { sed -n '2,6p' "$0"; exit 2; }
extra=(LEDGER_SHARDS="$shards")

wait_quiesced() { # waits until every running node has only quiesced data shards
    local begun="$SECONDS" n
    for n in "${!pids[@]}"; do
        until [ "$(metric "$n" ledger_replicas_quiesced)" -eq "$shards" ]; do
            [ "$((SECONDS - begun))" -lt "$ready_max_s" ] ||
                fail "node $n has $(metric "$n" ledger_replicas_quiesced) quiesced shards after $ready_max_s s"
            sleep 2
        done
    done
}

measure_idle() { # label
    local n before=()
    for n in "${!pids[@]}"; do before[n]="$(processor_ms "$n")"; done
    sleep "$seconds"
    for n in "${!before[@]}"; do
        awk -v label="$1" -v n="$n" -v ms="$(($(processor_ms "$n") - before[n]))" -v s="$seconds" -v mib="$(resident_mib "$n")" \
            'BEGIN { printf "%s: node %d uses %.1f %% of a core and %d MiB\n", label, n, ms / s / 10, mib }'
    done
}

write_ms() { # duration of one write, including the start of the CLI
    local begin; begin="$(date +%s%N)"
    cli put -n idle -v 1 --key key --value value >/dev/null
    echo "$((($(date +%s%N) - begin) / 1000000))"
}

begin="$(date +%s.%N)"
start_all
wait_quiesced
echo "$shards shards created and quiesced after $(seconds_since "$begin") s"

# The last shard is the last in the wake queue, unless its request goes first.
cli namespace create idle >/dev/null
created="$(cli vault create -n idle -o json)"
[ "$(jq .shard <<<"$created")" -eq "$shards" ] || cli vault move "$(jq -r .vault <<<"$created")" --shard "$shards" >/dev/null
echo "write to a quiesced shard: $(wait_quiesced; write_ms) ms"
wait_quiesced
measure_idle "idle"

for leader in 1 2 3; do
    [ "$(metric "$leader" "ledger_raft_is_leader{shard=\"$shards\"}")" -eq 0 ] || break
done
begin="$(date +%s.%N)"
kill_node "$leader"
echo "write after its leader, node $leader, was killed: $(write_ms) ms"
led() { local n sum=0; for n in "${!pids[@]}"; do sum=$((sum + $(metric "$n" ledger_raft_is_leader))); done; echo "$sum"; }
until [ "$(led)" -gt "$shards" ]; do sleep 1; done
echo "all shards have a leader after $(seconds_since "$begin") s"
wait_quiesced
measure_idle "idle without node $leader"

begin="$(date +%s.%N)"
start "$leader"; ready "$leader"
wait_quiesced
echo "node $leader is back, and all shards are quiesced after $(seconds_since "$begin") s"
