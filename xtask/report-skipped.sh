#!/usr/bin/env bash
# Runs a command, then lists the checks that it skipped: report-skipped.sh COMMAND... Exits with the command's status.
# When calls are nested, only the outermost prints the list.
set -uo pipefail

[[ -z "${SKIPPED_CHECKS_FILE:-}" ]] || exec "$@"

SKIPPED_CHECKS_FILE="$(mktemp)" || exit
export SKIPPED_CHECKS_FILE
trap 'rm -f "$SKIPPED_CHECKS_FILE"' EXIT

"$@"
status=$?
if [[ -s "$SKIPPED_CHECKS_FILE" ]]; then
    printf '\nSkipped checks:\n'
    sort -u "$SKIPPED_CHECKS_FILE" | sed 's/^/  - /'
elif ((status == 0)); then
    printf '\nNo check was skipped.\n'
fi
exit $status
