#!/usr/bin/env bash
# Installs the third-party verifiers that `make test-all` runs into the target directory. Never fails the build: tests
# whose verifier is missing report themselves as skipped.
set -euo pipefail

here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
checkers="${CARGO_TARGET_DIR:-$here/../../target}/checkers"
# Long enough for a slow network, short enough not to stall an offline run.
patience=(timeout 120)

say() {
    echo "checkers: $*" >&2
}

# Whether the installation in directory $1 is up to date with the file $2.
is_installed() {
    cmp --silent "$here/$2" "$1/$2" && [[ -e "$1/done" ]]
}

install_node() {
    local directory="$checkers/node"
    is_installed "$directory" package-lock.json && return
    if ! command -v node >/dev/null || ! command -v npm >/dev/null; then
        say "node or npm is missing, so @confio/ics23 is left out"
        return
    fi
    rm -rf "$directory"
    mkdir -p "$directory"
    cp "$here/package.json" "$here/package-lock.json" "$directory"
    local install=(npm ci --ignore-scripts --no-audit --no-fund --fetch-retries=1
        --loglevel=error)
    if (cd "$directory" && "${patience[@]}" "${install[@]}" </dev/null >npm.log 2>&1); then
        touch "$directory/done"
    else
        say "npm could not install @confio/ics23, see $directory/npm.log"
    fi
}

install_python() {
    local directory="$checkers/python" python
    is_installed "$directory" requirements.txt && return
    python="$("$here/../../xtask/find-python.sh")"
    if [[ -z "$python" ]]; then
        say "there is no Python 3.11 or later with pip, so pymerkle and aics-tlog are left out"
        return
    fi
    rm -rf "$directory"
    mkdir -p "$directory"
    cp "$here/requirements.txt" "$directory"
    echo "$python" >"$directory/interpreter"
    local install=("$python" -m pip install --quiet --disable-pip-version-check --no-input --retries 1
        --no-deps --only-binary :all: --target "$directory/packages"
        --requirement "$directory/requirements.txt")
    if "${patience[@]}" "${install[@]}" </dev/null >"$directory/pip.log" 2>&1; then
        touch "$directory/done"
    else
        say "pip could not install pymerkle and aics-tlog, see $directory/pip.log"
    fi
}

install_node
install_python
