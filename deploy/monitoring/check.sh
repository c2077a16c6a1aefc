#!/usr/bin/env bash
# Tests the rules with promtool, runs every dashboard query against Prometheus, and compares the rules with their page.
# If Prometheus is missing, Debian's package is unpacked into the target directory, without its service. If that
# fails, the affected checks are reported as skipped.
set -euo pipefail

here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
directory="${CARGO_TARGET_DIR:-$here/../../target}/prometheus"

skip="$here/../../xtask/skip.sh"

has_prometheus() {
    command -v promtool >/dev/null && command -v prometheus >/dev/null
}

unpack_prometheus() {
    command -v apt-get >/dev/null && command -v dpkg >/dev/null || return
    rm -rf "$directory"
    mkdir -p "$directory"
    (
        cd "$directory" || exit
        # A fresh image has no package lists. Updating them is slow and needs root, so try without first.
        download=(timeout 120 apt-get download prometheus)
        "${download[@]}" || { timeout 120 apt-get update && "${download[@]}"; } || exit
        dpkg --extract prometheus_*.deb . && rm prometheus_*.deb
    ) </dev/null >"$directory/log" 2>&1
}

if ! python="$(command -v python3)"; then
    exec "$skip" "monitoring" "python3 is not installed"
fi
"$python" "$here/tests/page.py"

PATH="$PATH:$directory/usr/bin"
if ! has_prometheus && ! { unpack_prometheus && has_prometheus; }; then
    exec "$skip" "alert rules and dashboard" "Prometheus is not installed, and apt-get failed to download it"
fi
promtool check rules "$here/rules.yaml"
promtool test rules "$here"/tests/*.yaml
"$python" "$here/tests/queries.py"
