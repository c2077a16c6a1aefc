#!/usr/bin/env bash
# Reports that a check did not run: skip.sh CHECK REASON. The shell counterpart of `skip` in tests/support.
set -euo pipefail

echo "skipped $1: $2" >&2
[[ -z "${SKIPPED_CHECKS_FILE:-}" ]] || echo "$1: $2" >>"$SKIPPED_CHECKS_FILE"
