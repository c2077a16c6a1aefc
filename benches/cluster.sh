# Helpers that run servers and a workload on this machine. The benchmark scripts in this directory source this file.
#
# Needs a built workspace (make build). All data goes to a temporary directory that is removed on exit.
set -euo pipefail

binaries="${CARGO_TARGET_DIR:-$(dirname "${BASH_SOURCE[0]}")/../target}/release"
root="$(mktemp -d "${TMPDIR:-/tmp}/ledger-measurement-XXXXXX")"
# A second cluster gets another directory and other ports.
work="$root" port=7300
declare -A pids=()
export LEDGER_STATE_DIR="$root/client" RUST_LOG="${RUST_LOG:-info}"
# Initial members, nodes that clients connect to, settings of all nodes, and vaults that the workload uses.
initial_members=3 members=3 extra=() vaults=16
# A command that starts each node, with its arguments.
launcher=()
# Timeout for a node to become ready. One with thousands of shards takes a while.
ready_max_s=600

fail() { echo "$*" >&2; exit 1; }
cleanup() {
    local pid
    for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
    rm -rf "$root"
}
trap cleanup EXIT

addresses() { # number of nodes
    local list=() n
    for ((n = 1; n <= $1; n++)); do list+=("127.0.0.1:$((port + n))"); done
    (IFS=,; echo "${list[*]}")
}
cli() { LEDGER_TRUST_ON_FIRST_USE=true "$binaries/ledger-cli" --addresses "$(addresses "$members")" "$@"; }

start() { # node number
    ${launcher[@]+"${launcher[@]}"} env LEDGER_NODE_ID="node-$1" LEDGER_LISTEN_ADDR="127.0.0.1:$((port + $1))" \
        LEDGER_HTTP_ADDR="127.0.0.1:$((port + 50 + $1))" LEDGER_DATA_DIR="$work/node-$1" \
        LEDGER_PEERS="$(addresses "$initial_members")" BOOTSTRAP_EXPECT="$initial_members" ${extra[@]+"${extra[@]}"} \
        "$binaries/ledger" serve >>"$work/node-$1.log" 2>&1 &
    pids[$1]=$!
}
kill_node() { kill -9 "${pids[$1]}" && wait "${pids[$1]}" 2>/dev/null || true; unset "pids[$1]"; }
metric() { # node, name: prints the sum over all label values
    curl -sf "127.0.0.1:$((port + 50 + $1))/metrics" | awk -v n="$2" '$1 == n || index($1, n "{") == 1 { s += $2 } END { printf "%.0f", s }'
}
ready() { # node: waits until it is ready
    local begun="$SECONDS" url="127.0.0.1:$((port + 50 + $1))/readyz"
    until curl -sf "$url" >/dev/null; do
        kill -0 "${pids[$1]}" 2>/dev/null || fail "node $1 has ended: $(tail -n 3 "$work/node-$1.log")"
        [ "$((SECONDS - begun))" -lt "$ready_max_s" ] ||
            fail "node $1 does not serve after $ready_max_s s: $(curl -s "$url" || tail -n 3 "$work/node-$1.log")"
        sleep 0.02
    done
}
start_all() { local n; for ((n = 1; n <= initial_members; n++)); do start "$n"; done; for ((n = 1; n <= initial_members; n++)); do ready "$n"; done; }
seconds_since() { awk -v a="$1" -v b="$(date +%s.%N)" 'BEGIN { printf "%.1f", b - a }'; }

resident_mib() { awk '/VmRSS/ { printf "%d", $2 / 1024 }' "/proc/${pids[$1]}/status"; }
processor_ms() { # node: prints its CPU time since it started
    awk -v hz="$(getconf CLK_TCK)" '{ printf "%d", ($14 + $15) * 1000 / hz }' "/proc/${pids[$1]}/stat"
}
idle_percent() { # node: prints its CPU usage over ten seconds
    local before; before="$(processor_ms "$1")"
    sleep 10
    awk -v a="$before" -v b="$(processor_ms "$1")" 'BEGIN { printf "%.1f", (b - a) / 100 }'
}

load() { cli workload run --namespace bench --vault-count "$vaults" "$@"; }
p99() { jq -r '"\(.operations_per_second | floor)/s  p50 \(.latency_us.p50 / 1000) ms  p99 \(.latency_us.p99 / 1000) ms  max \(.latency_us.max / 1000) ms  errors \(.errors_total)"'; }
