#!/usr/bin/env bash
# Prints the directory for temporary test files: a tmpfs if it has enough free space. The tests start hundreds of
# servers that sync every write, and a slow disk would cause spurious elections.
# Power loss is tested on separate loop-mounted file systems, wherever this directory is.
set -euo pipefail

need_kib=$((8 << 20))
memory=/dev/shm

free_kib() {
    df --output=avail -k "$memory" | tail -n 1
}

available_kib() {
    awk '/^MemAvailable:/ { print $2 }' /proc/meminfo
}

if [[ -n "${TMPDIR:-}" ]]; then
    echo "$TMPDIR"
elif [[ -d $memory && -w $memory ]] && (($(free_kib) >= need_kib && $(available_kib) >= need_kib)); then
    echo "$memory"
else
    echo /tmp
fi
