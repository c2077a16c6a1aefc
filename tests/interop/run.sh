#!/usr/bin/env bash
# Runs the published clients against the current server. Their crates come from the registry; if they cannot be fetched,
# the check is reported as skipped.
set -euo pipefail

here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
root="$here/../.."
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$root/target}"
TMPDIR="$("$root/xtask/test-directory.sh")"
export TMPDIR

(cd "$root" && cargo build-programs)

fetch() { # MANIFEST
    cargo fetch --manifest-path "$1" --locked --offline >/dev/null 2>&1 ||
        timeout 300 cargo fetch --manifest-path "$1" --locked 2>&1
}

for manifest in "$here/Cargo.toml" "$here/engine/Cargo.toml"; do
    if ! said="$(fetch "$manifest")"; then
        echo "$said" >&2
        # An outdated lockfile is an error, not a network failure.
        [[ $said != *"lock file"* ]] || exit 1
        # The tests of the newer clients run a binary built with the older ones.
        exec "$root/xtask/skip.sh" "published clients" "failed to fetch their crates"
    fi
    cargo test --manifest-path "$manifest" --locked
done
