#!/bin/sh
# Runs a server with a hard limit on open files, which it cannot raise.
ulimit -n "$OPEN_FILES" && exec "$SERVER" "$@"
