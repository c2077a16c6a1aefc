#!/usr/bin/env bash
# Builds the verifier for WebAssembly and runs it in Node on the golden vectors. If the Rust target or Node is
# missing and cannot be installed, the check is reported as skipped.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target=wasm32-unknown-unknown
target_directory="${CARGO_TARGET_DIR:-target}"
# Long enough for a slow network, short enough not to stall an offline run.
patience=(timeout 120)

skip() {
    exec xtask/skip.sh "WebAssembly verifier" "$*"
}

has_target() {
    [[ -d "$(rustc --print sysroot)/lib/rustlib/$target/lib" ]]
}

if ! has_target; then
    command -v rustup >/dev/null || skip "rustc has no $target and there is no rustup to add it"
    "${patience[@]}" rustup target add "$target" </dev/null || true
    has_target || skip "rustup could not add $target"
fi
cargo build --release --locked --target "$target" \
    -p ledger-types -p ledger-proof -p ledger-wasm-check
command -v node >/dev/null || skip "built, but there is no node to run it in"
node proof/wasm/check.mjs "$target_directory/$target/release/ledger-wasm-check.wasm"
