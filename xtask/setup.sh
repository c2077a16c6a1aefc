#!/usr/bin/env bash
# Checks for the build tools, and installs missing ones when run as root on a system with apt-get.
# Otherwise it prints what to install and fails. Non-interactive.
# With --browser, also installs Chromium for the web page's test, which is reported as skipped without it.
set -euo pipefail

# The directories that bindgen searches when LIBCLANG_PATH is not set.
has_libclang() {
    local directories=() directory library
    if [[ -n "${LIBCLANG_PATH:-}" ]]; then
        [[ -f "$LIBCLANG_PATH" ]] && return 0
        directories+=("$LIBCLANG_PATH")
    fi
    if command -v llvm-config >/dev/null; then
        directories+=("$(llvm-config --libdir)")
    fi
    directories+=(/usr/lib /usr/lib64 /usr/local/lib /usr/lib/*-linux-gnu /usr/lib/llvm*/lib
        /usr/local/opt/llvm/lib /opt/homebrew/opt/llvm/lib
        /Library/Developer/CommandLineTools/usr/lib)
    for directory in "${directories[@]}"; do
        for library in "$directory"/libclang.so* "$directory"/libclang-[0-9]*.so* \
            "$directory"/libclang.dylib; do
            [[ -e "$library" ]] && return 0
        done
    done
    return 1
}

missing_packages() {
    has_libclang || echo libclang-dev
    command -v protoc >/dev/null || echo protobuf-compiler
    command -v g++ >/dev/null || command -v clang++ >/dev/null || echo g++
    command -v make >/dev/null || echo make
}

# RocksDB takes most of the first build and is cached afterwards; see rocksdb-cxx.sh.
has_rocksdb() {
    local cache="${LEDGER_ROCKSDB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/inferadb-ledger/rocksdb}"
    [[ -n "${ROCKSDB_LIB_DIR:-}" ]] || compgen -G "$cache/*.o" >/dev/null
}

wants_browser=false
[[ "${1:-}" != --browser ]] || wants_browser=true

# Optional packages. clang compiles RocksDB in half the time that g++ takes.
wanted_packages() {
    if $wants_browser && ! command -v chromedriver >/dev/null; then
        echo chromium chromium-driver
    fi
    has_rocksdb || command -v clang++ >/dev/null || echo clang
}

may_install() {
    ((EUID == 0)) && command -v apt-get >/dev/null
}

install_packages() {
    export DEBIAN_FRONTEND=noninteractive
    local install=(apt-get install --yes --quiet=2 --no-install-recommends "$@")
    # A fresh image has no package lists. Updating them is slow, so try without first.
    "${install[@]}" </dev/null >/dev/null 2>&1 || {
        apt-get update --quiet=2 </dev/null
        "${install[@]}" </dev/null >/dev/null
    }
}

if ! command -v cargo >/dev/null; then
    echo "setup: cargo is not on PATH. Install Rust 1.95 or later with rustup, then try again." >&2
    exit 1
fi

# The bash of macOS has no mapfile. `read` returns non-zero at the end of its input, after reading all of it.
read -r -d '' -a missing < <(missing_packages) || true
if may_install; then
    read -r -d '' -a missing < <(missing_packages; wanted_packages) || true
    if ((${#missing[@]} > 0)); then
        echo "setup: installing ${missing[*]}" >&2
        install_packages "${missing[@]}" || true
    fi
    read -r -d '' -a missing < <(missing_packages) || true
fi
if ((${#missing[@]} > 0)); then
    {
        echo "setup: the build needs what these Debian packages hold: ${missing[*]}"
        echo "setup: on Debian or Ubuntu: sudo apt-get install ${missing[*]}"
        echo "setup: if libclang lies in an unusual place, set LIBCLANG_PATH to its directory"
    } >&2
    exit 1
fi

if ! has_rocksdb; then
    echo "setup: this first build compiles RocksDB too, which later builds reuse" >&2
    command -v clang++ >/dev/null ||
        echo "setup: it takes half the time with clang: sudo apt-get install clang" >&2
fi
