# CPU and memory limits for the nodes of cluster.sh, with cgroups v1 or v2. Needs root.

# Our parent groups for the two controllers; the same directory with cgroups v2.
cpu_groups="" memory_groups="" cgroups_version=0
# A short period, or a node would stall for most of 100 ms once its quota is used.
period_us=10000

create_cgroups() {
    local mount=/sys/fs/cgroup
    [ "$(id -u)" -eq 0 ] || fail "only root may create cgroups"
    if grep -qw cpu "$mount/cgroup.controllers" 2>/dev/null; then
        cpu_groups="$mount/ledger-$$" memory_groups="$mount/ledger-$$" cgroups_version=2
        { echo "+cpu +memory" >"$mount/cgroup.subtree_control" && mkdir "$cpu_groups" &&
            echo "+cpu +memory" >"$cpu_groups/cgroup.subtree_control"; } ||
            fail "failed to enable the cpu and memory controllers in $mount"
    elif [ -e "$mount/cpu/cpu.cfs_quota_us" ]; then
        cpu_groups="$mount/cpu$(own_cgroup cpu)/ledger-$$" cgroups_version=1
        memory_groups="$mount/memory$(own_cgroup memory)/ledger-$$"
        mkdir "$cpu_groups" "$memory_groups" || fail "failed to create cgroups in $mount"
    else
        fail "this system has no cpu controller, neither in cgroups v2 nor in v1"
    fi
    # Clients that still write would keep the cleanup waiting.
    trap 'rm -f "$root/writing"; cleanup; remove_cgroups' EXIT
}
own_cgroup() { awk -F: -v name="$1" '("," $2 ",") ~ ("," name ",") { print $3 }' /proc/self/cgroup; }
remove_cgroups() {
    local tries
    # A killed process leaves its cgroup a moment later.
    for tries in {1..50}; do
        rmdir {"$cpu_groups","$memory_groups"}{/node-*,} 2>/dev/null || true
        [ -d "$cpu_groups" ] || [ -d "$memory_groups" ] || return 0
        sleep 0.1
    done
    echo "failed to remove $cpu_groups or $memory_groups" >&2
}

limit_cpu() { # running node, percent of a core
    local group="$cpu_groups/node-$1" quota_us=$((period_us * $2 / 100))
    mkdir -p "$group"
    if [ "$cgroups_version" -eq 2 ]; then
        echo "$quota_us $period_us" >"$group/cpu.max"
    else
        echo "$period_us" >"$group/cpu.cfs_period_us"
        echo "$quota_us" >"$group/cpu.cfs_quota_us"
    fi
    echo "${pids[$1]}" >"$group/cgroup.procs"
}

# A node sizes its caches when it starts, so it must start inside its cgroup.
start_with_memory() { # node number, MiB
    local group="$memory_groups/node-$1" file=memory.limit_in_bytes
    [ "$cgroups_version" -eq 1 ] || file=memory.max
    mkdir -p "$group"
    echo "$(($2 << 20))" >"$group/$file"
    local launcher=(sh -c 'echo $$ >"$0/cgroup.procs" && exec "$@"' "$group")
    start "$1"
}
peak_resident_mib() { awk '/VmHWM/ { printf "%d", $2 / 1024 }' "/proc/${pids[$1]}/status"; }
