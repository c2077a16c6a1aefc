#!/usr/bin/env bash
# Measures the benefit and cost of adding nodes and shards, with servers and a workload on this machine.
#
#   benches/scale.sh nodes [PERCENT]   writes with 3 nodes and 8 shards, with 6 nodes, and with 32 shards; time and
#                                      bytes until the cluster is balanced again under load. Each node is limited to
#                                      PERCENT of a core, 20 by default. Needs root and cgroups.
#   benches/scale.sh fixed NODES SHARDS [PERCENT]
#                                      writes with a cluster that is bootstrapped at that size; takes a minute
#
# Needs a built workspace (make build). All data goes to a temporary directory that is removed on exit.
source "$(dirname "$0")/cluster.sh"
source "$(dirname "$0")/cgroups.sh"

# Timeout for a change to finish everywhere. Moves for write load wait ten minutes after a shard's last change.
even_max_s=2700
# Timeout for a shard split, which may have to wait for a replica move.
split_max_s=600

processor_ms_of_all() { local n; for ((n = 1; n <= members; n++)); do processor_ms "$n"; echo; done; }

# Writes at maximum throughput. Prints the result and each node's CPU usage, and stores the writes
# per second in `rate`.
measure() { # label, seconds
    load "${work_of_clients[@]}" --duration 5s --warmup 0s >/dev/null
    processor_ms_of_all >"$root/before"
    load "${work_of_clients[@]}" --duration "$2s" --warmup 0s >"$root/measured"
    processor_ms_of_all >"$root/after"
    rate="$(jq '.operations_per_second | floor' "$root/measured")"
    echo "$1: $(p99 <"$root/measured")"
    echo "  processor time of each node, %: $(paste "$root/before" "$root/after" | awk -v s="$2" '{ printf "%.0f ", ($2 - $1) / s / 10 }')"
    echo "  shards that each node leads:    $(cli node list -o json | jq -r '[.nodes[].leaders | tostring] | join(" ")')"
}

# Runs a command while clients write at half the cluster's capacity, and prints the clients' results.
while_clients_write() {
    local loading
    touch "$root/writing"
    while [ -e "$root/writing" ]; do
        load "${work_of_clients[@]}" --rate "$((rate / 2))" --duration 10s --warmup 0s || sleep 1
    done >"$root/meanwhile" 2>"$root/progress" &
    loading=$!
    "$@"
    rm "$root/writing"
    wait "$loading"
    jq -rs '"  meanwhile: \(map(.operations) | add) writes, \(map(.errors_total) | add) errors, p99 \(map(.latency_us.p99) | max / 1000) ms, longest \(map(.latency_us.max) | max / 1000) ms"' "$root/meanwhile"
}

# True if no shard is changing, the planner has no moves left, and leaders are balanced (a difference of
# two is stable). Prints the remaining work whenever it changes.
told=""
is_even() {
    local changing left empty apart now
    changing="$(cli shard list -o json | jq '[.[] | select(.adding + .removing != [])] | length')" || changing="?"
    left="$(cli node drain node-1 --off --dry-run -o json | jq .moves_count)" || left="?"
    # The planner ignores a node until its first report.
    read -r empty apart < <(cli node list -o json |
        jq -r '.nodes | "\(map(select(.shards == 0)) | length) \(map(.leaders) | max - min)"') || empty="?" apart="?"
    now="$changing shards change, $left moves are left, $empty nodes are empty, leaders differ by $apart"
    if [ "$now" != "$told" ]; then echo "  after $SECONDS s: $now" >&2; fi
    told="$now"
    [[ "$changing $left $empty" == "0 0 0" && "$apart" == [012] ]]
}
until_even() {
    local begun="$SECONDS"
    until is_even; do
        if [ "$((SECONDS - begun))" -ge "$even_max_s" ]; then
            cli shard list >&2 || true
            cli node list >&2 || true
            cli node drain node-1 --off --dry-run >&2 || true
            fail "the cluster is not even after $even_max_s s: above are its shards, its nodes and the moves that are left"
        fi
        # Each poll uses some of the nodes' small CPU quota.
        sleep 5
    done
}
received_bytes() { local n sum=0; for ((n = 1; n <= members; n++)); do sum=$((sum + $(metric "$n" ledger_snapshot_received_bytes_total))); done; echo "$sum"; }

add_nodes() { # percent
    local n
    for n in 4 5 6; do start "$n"; limit_cpu "$n" "$1"; done
    for n in 4 5 6; do ready "$n"; done
    members=6
    until_even
}
shards_with_vaults() { cli shard list -o json | jq '[.[] | select(.shard != 0 and .vaults > 0)] | length'; }
# Splits a shard until the target count is reached. An attempt that a slow node or a moving replica interrupts keeps
# its progress, and the next one continues.
split_shard() { # shard, shards afterwards
    local begun="$SECONDS" now
    while true; do
        if now="$(shards_with_vaults)"; then
            if [ "$now" -ge "$2" ]; then return; fi
            if cli --deadline 60s shard split "$1" --into "$(($2 - now + 1))" --pause-max 5000 >/dev/null; then return; fi
        fi
        if [ "$((SECONDS - begun))" -ge "$split_max_s" ]; then
            cli shard list >&2 || true
            fail "shard $1 is not split after $split_max_s s: above are all shards"
        fi
        sleep 5
    done
}
split_shards() {
    local shard
    for shard in {1..8}; do split_shard "$shard" "$((8 + 3 * shard))"; done
    until_even
}

nodes() {
    local percent="${1:-20}" seconds="${SECONDS_EACH:-30}" n begin first
    create_cgroups
    vaults=64 work_of_clients=(--clients 512 --keys 1000)
    echo "$(nproc) processors; each node may use $percent % of one, which leaves room for six nodes and the load generator"
    start_all
    # Populate most keys, so that there is data to copy.
    load --op batch --keys 1000 --clients 16 --duration 10s >/dev/null
    for n in 1 2 3; do limit_cpu "$n" "$percent"; done
    measure "3 nodes, 8 shards" "$seconds"
    first="$rate"
    begin="$(date +%s.%N)"
    while_clients_write add_nodes "$percent"
    echo "  even after $(seconds_since "$begin") s, $(($(received_bytes) / 1048576)) MiB copied"
    measure "6 nodes, 8 shards" "$seconds"
    begin="$(date +%s.%N)"
    while_clients_write split_shards
    echo "  32 shards after $(seconds_since "$begin") s, $(($(received_bytes) / 1048576)) MiB copied since the beginning"
    measure "6 nodes, 32 shards" "$seconds"
    awk -v a="$first" -v b="$rate" 'BEGIN { printf "%.2f times as many writes as at first\n", b / a }'
}

fixed() { # nodes, shards, percent
    local n
    initial_members="$1" members="$1" extra=(LEDGER_SHARDS="$2") vaults=64 work_of_clients=(--clients 512 --keys 1000)
    create_cgroups
    start_all
    load --op batch --keys 1000 --clients 16 --duration 5s >/dev/null
    for ((n = 1; n <= members; n++)); do limit_cpu "$n" "${3:-20}"; done
    measure "$1 nodes, $2 shards" "${SECONDS_EACH:-30}"
}

case "${1:-}:$#" in
    nodes:[12] | fixed:[34]) "$@" ;;
    *) sed -n '2,10p' "$0"; exit 2 ;;
esac
