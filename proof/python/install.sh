#!/usr/bin/env bash
# Installs the Python verifier's one dependency into a virtual environment in the target directory, unless the system's
# Python has it. Never fails the build: tests that find no usable Python report themselves as skipped.
set -euo pipefail

here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
directory="${CARGO_TARGET_DIR:-$here/../../target}/python"

for python in python3 "$directory/bin/python3"; do
    "$python" -c 'import cryptography.hazmat.primitives.asymmetric.ed25519' 2>/dev/null && exit
done
mkdir -p "$directory"
install=("$directory/bin/python3" -m pip install --quiet --disable-pip-version-check --no-input --retries 1
    --requirement "$here/requirements.txt")
if ! { timeout 120 python3 -m venv "$directory" && timeout 120 "${install[@]}"; } </dev/null >"$directory/pip.log" 2>&1; then
    echo "failed to install the Python verifier's dependencies; see $directory/pip.log" >&2
fi
