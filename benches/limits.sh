#!/usr/bin/env bash
# Measures nodes at their limits: a large vault, a saturated neighbor, and overload.
#
#   benches/limits.sh large [KEYS]             one node with 2 GiB: imports relationships until a vault has KEYS keys
#                                              (10,000,000), then compares batches to it with those to a small vault
#   benches/limits.sh isolation [SECONDS]      three nodes: latency of a vault while another one in its shard is
#                                              saturated by batches, an import and a restore
#   benches/limits.sh overload [SECONDS]       three nodes with 500m CPU and 512 MiB each: goodput of 200 kB batches
#                                              with 4 to 256 clients
#
# Each measurement takes 30 s by default. `large` and `overload` need root and cgroups. Needs a built workspace (make build).
source "$(dirname "$0")/cluster.sh"
source "$(dirname "$0")/cgroups.sh"

relationships() { # count: scattered ones, as CSV
    awk -v count="$1" 'BEGIN {
        print "resource,relation,subject"
        for (i = 0; i < count; i++) printf "doc:%08x,viewer,user:%06x\n", rand() * 2 ^ 31, rand() * 2 ^ 24
    }'
}
new_vault() { cli namespace create "$1" >/dev/null && cli vault create -n "$1" -o json | jq -r .vault; }
run() { cli workload run --duration "${seconds}s" "$@"; }

large() {
    local keys="$1" vault begin
    initial_members=1 members=1 extra=(LEDGER_NAMESPACE_OPERATIONS_PER_SECOND=unlimited)
    create_cgroups
    start_with_memory 1 2048
    ready 1
    for vault in large small; do new_vault "$vault" >/dev/null; done
    # A relationship has two keys. Ascending ones load several times faster, and span the same range.
    awk -v count="$((keys / 2))" 'BEGIN {
        print "resource,relation,subject"
        for (i = 0; i < count; i++) printf "doc:%08x,viewer,user:%06x\n", i / count * 2 ^ 31, i / count * 2 ^ 24
    }' >"$root/large.csv"
    begin="$(date +%s.%N)"
    cli import -n large -v 1 "$root/large.csv" >/dev/null
    echo "imported $((keys / 2)) relationships in $(seconds_since "$begin") s"
    # New scattered relationships touch the whole tree.
    for vault in small large; do
        scattered_batches "$vault"
    done
    echo "peak resident memory: $(peak_resident_mib 1) MiB"
}
scattered_batches() { # namespace
    local count=100000 begin
    relationships "$count" >"$root/more-$1.csv"
    begin="$(date +%s.%N)"
    cli import -n "$1" -v 1 --chunk-items 100 "$root/more-$1.csv" >/dev/null
    awk -v name="$1" -v count="$count" -v s="$(seconds_since "$begin")" \
        'BEGIN { printf "batches of 100 to the %s vault: %d relationships/s\n", name, count / s }'
}

isolation() {
    local noisy quiet neighbor
    extra=(LEDGER_SHARDS=1)
    start_all
    noisy="$(new_vault noisy)" quiet="$(new_vault quiet)"
    probe() { echo "$1: $(run --vaults "$quiet" --op write --clients 8 --rate 50 | p99)"; }
    probe "alone"
    run --vaults "$noisy" --op batch --clients 64 >"$root/noisy" &
    neighbor=$!
    probe "beside 64 clients with batches of 100"
    wait "$neighbor"
    echo "  the saturated vault: $(p99 <"$root/noisy")"
    relationships "$((seconds * 50000))" >"$root/import.csv"
    "$binaries/ledger-cli" --addresses "$(addresses 3)" import -n noisy -v 1 "$root/import.csv" >/dev/null &
    pids[0]=$!
    probe "beside an import"
    kill -0 "${pids[0]}" || fail "the import ended before the measurement"
    kill "${pids[0]}"
    cli snapshot create -n noisy "$root/noisy.tar.gz" >/dev/null
    "$binaries/ledger-cli" --addresses "$(addresses 3)" snapshot restore "$root/noisy.tar.gz" -n noisy --as copy >/dev/null &
    pids[0]=$!
    # A restore is faster than the import that wrote its data.
    seconds="$((seconds / 3 + 1))" probe "beside a restore"
    kill -0 "${pids[0]}" || fail "the restore ended before the measurement"
}

overload() {
    local n clients terms
    create_cgroups
    for n in 1 2 3; do start_with_memory "$n" 512 && limit_cpu "$n" 50; done
    for n in 1 2 3; do ready "$n"; done
    for clients in 4 16 64 256; do
        terms="$(metric 1 ledger_raft_term)"
        echo "$clients clients: $(load --op batch --batch 100 --value-bytes 2000 --keys 1000 --clients "$clients" \
            --warmup 5s --duration "${seconds}s" | p99)  elections $(($(metric 1 ledger_raft_term) - terms))"
    done
    for n in 1 2 3; do echo "node $n: peak resident memory $(peak_resident_mib "$n") MiB"; done
}

case "${1:-}" in
large) large "${2:-10000000}" ;;
isolation) seconds="${2:-30}" && isolation ;;
overload) seconds="${2:-30}" && overload ;;
*) sed -n '2,11p' "$0" && exit 2 ;;
esac
