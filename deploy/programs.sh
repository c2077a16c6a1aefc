#!/usr/bin/env bash
# Copies the stripped server and CLI binaries into a directory for the image. Their debug information goes to NAME.debug
# in another directory, which debuggers and `addr2line` find through the binary's debug link.
set -euo pipefail

if (($# != 3)); then
    echo "usage: programs.sh BUILD_DIRECTORY PROGRAM_DIRECTORY DEBUG_DIRECTORY" >&2
    exit 64
fi
build="$1" programs="$2" debug="$3"

mkdir -p "$programs" "$debug"
for name in ledger ledger-cli; do
    objcopy --only-keep-debug "$build/$name" "$debug/$name.debug"
    objcopy --strip-all --add-gnu-debuglink="$debug/$name.debug" "$build/$name" "$programs/$name"
done
# The CLI's aliases: one for operators, and one that replaces grpcurl.
for name in ledger-admin grpcurl; do
    ln --symbolic --force ledger-cli "$programs/$name"
done
