#!/usr/bin/env bash
# The C++ compiler wrapper that builds librocksdb-sys. .cargo/config.toml sets CXX to it, unless CXX is already set.
#
# RocksDB has about 340 small source files, which spend most of their compile time on the same headers. Adjacent files are
# therefore compiled as a unity build: a group's first object contains the code of all, and the others are empty.
# The files in rocksdb-unused.txt, whose code the linker would discard, become empty objects too.
# Compiled groups are cached outside the clone and the target directory, so no build compiles them twice.
#
# Sources, definitions and flags come from the crate's build script, plus hardware CRC32C. Files of other crates and
# compiler probes are passed to the real compiler unchanged. Debug information and the cargo profile's optimization
# level are ignored: an unoptimized store is of no use, and all profiles share one build.
#
# LEDGER_CXX            the real compiler (default: clang++, else g++, else c++)
# LEDGER_ROCKSDB_CACHE  the cache directory for compiled groups (default: ~/.cache/inferadb-ledger/rocksdb)
# LEDGER_PROGRESS_FD    an open file descriptor that progress is written to
set -euo pipefail

readonly GROUPS_WANTED=10
# The compile cost of the headers, expressed as equivalent bytes of source.
readonly HEADER_COST_BYTES=20000
readonly SOURCE_LIST=rocksdb_lib_sources.txt
readonly UNUSED_SOURCES="$(dirname "${BASH_SOURCE[0]}")/rocksdb-unused.txt"

find_compiler() {
    local name
    for name in ${LEDGER_CXX:+"$LEDGER_CXX"} clang++ g++ c++; do
        # A nested build may have this script itself in CXX.
        if command -v "$name" >/dev/null && [[ ! "$(command -v "$name")" -ef "$0" ]]; then
            echo "$name"
            return
        fi
    done
    echo "rocksdb-cxx: there is no C++ compiler on PATH" >&2
    return 127
}

is_rocksdb_source() { # FILE
    [[ "${CARGO_PKG_NAME:-}" == librocksdb-sys && "$1" == rocksdb/* && -f $SOURCE_LIST ]] &&
        grep -qxF -- "${1#rocksdb/}" $SOURCE_LIST
}

digest() {
    if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi | cut -c 1-32
}

# Enables the CRC32C instruction. x86-64-v2 includes it; on ARMv8 RocksDB detects it at run time.
crc_flags() {
    case "${CARGO_CFG_TARGET_ARCH:-}" in
    x86_64) echo -msse4.2 ;;
    aarch64) echo -march=armv8-a+crc+crypto ;;
    esac
}

headers() {
    find rocksdb -name '*.h' -print0 | sort -z | xargs -0 cat
}

# Prints one group per line: consecutive files from the crate's list, with roughly equal cost per group.
plan_groups() {
    grep -vf <(sed -n 's/^[a-z]/^&/p' "$UNUSED_SOURCES") $SOURCE_LIST | sed 's|^|rocksdb/|' | xargs wc -c |
        awk -v wanted=$GROUPS_WANTED -v header=$HEADER_COST_BYTES '
            $2 == "total" { next }
            { file[++files] = $2; cost[files] = $1 + header; sum += cost[files] }
            END {
                number = 1
                for (i = 1; i <= files; i++) {
                    if (i > 1 && filled + cost[i] / 2 > sum / wanted * number) { number++; printf "\n" }
                    printf "%s ", file[i]
                    filled += cost[i]
                }
                printf "\n"
            }'
}

say() {
    [[ -z "${LEDGER_PROGRESS_FD:-}" ]] || { echo "$*" >&"$LEDGER_PROGRESS_FD"; } 2>/dev/null || true
}

# Records whether a group was compiled or cached, and prints the progress unless everything came from the cache.
report_progress() { # compiled | kept
    local groups finished compiled elapsed_s message
    echo "$1" >>"$progress"
    [[ "$1" == compiled ]] || return 0
    groups="$(wc -l <"$plan")"
    finished="$(grep -c -e compiled -e kept "$progress")"
    compiled="$(grep -c compiled "$progress")"
    elapsed_s=$(($(date +%s) - $(head -n 1 "$progress")))
    message="RocksDB: $finished of $((groups))"
    if ((compiled >= 3 && finished < groups)); then
        message+=", about $((elapsed_s * (groups - finished) / compiled + 1)) s left"
    fi
    say "$message"
}

# Compiles the files separately and combines them into one object.
compile_one_by_one() { # OBJECT FILE...
    local output="$1" parts=() file
    shift
    for file in "$@"; do
        parts+=("$output.${#parts[@]}.o")
        "$compiler" "${flags[@]}" -o "${parts[${#parts[@]} - 1]}" -c "$file" || return
    done
    "$compiler" -r -nostdlib -o "$output" "${parts[@]}" && rm -f "${parts[@]}"
}

compile_group() { # OBJECT FILE...
    local output="$1" unit="$1.cc" file
    shift
    for file in "$@"; do
        echo "#include \"$PWD/$file\""
    done >"$unit"
    if ! "$compiler" "${flags[@]}" -o "$output" -c "$unit"; then
        say "RocksDB: $1 and the files after it do not compile together, so they are compiled one by one"
        compile_one_by_one "$output" "$@"
    fi
}

compiler="$(find_compiler)"

source_file="" object="" previous=""
for argument in "$@"; do
    case "$previous" in
    -o) object="$argument" ;;
    -c) source_file="$argument" ;;
    esac
    previous="$argument"
done
if [[ -z "$object" ]] || ! is_rocksdb_source "$source_file"; then
    exec "$compiler" "$@"
fi

# The first invocation writes the plan for this run of the build script, which is our parent process.
plan="$OUT_DIR/rocksdb-plan.$PPID"
progress="$OUT_DIR/rocksdb-progress.$PPID"
if [[ ! -f "$plan" ]]; then
    date +%s >"$progress"
    plan_groups >"$plan.$$"
    mv "$plan.$$" "$plan"
fi
read -r -a group < <(grep -F -- "$source_file " "$plan") || true
if [[ "${group[0]:-}" != "$source_file" ]]; then
    exec "$compiler" -x c++ -c /dev/null -o "$object"
fi

# The cache key excludes paths into a target directory, but includes the contents of the headers there.
flags=(-O2 -w $(crc_flags)) key=("$CARGO_PKG_VERSION" "$(crc_flags)" "$(cat "${group[@]}" | digest)" "$(headers | digest)") previous=""
for argument in "$@"; do
    case "$previous $argument" in
    "-o "* | "-c "* | " -o" | " -c") ;;
    " -O"* | " -g"* | " -W"* | " -"[fm]"no-omit-"*) ;;
    "-I /"*)
        flags+=("$argument")
        key+=("$(cat "$argument"/*.h | digest)")
        ;;
    *)
        flags+=("$argument")
        key+=("$argument")
        ;;
    esac
    case "$argument" in
    -o | -c | -I) previous="$argument" ;;
    *) previous="" ;;
    esac
done

cache="${LEDGER_ROCKSDB_CACHE:-${XDG_CACHE_HOME:-${HOME:-/tmp}/.cache}/inferadb-ledger/rocksdb}"
if ! mkdir -p "$cache" 2>/dev/null || [[ ! -w "$cache" ]]; then
    # Print this once, not for each group.
    [[ -f "$progress.told" ]] || say "RocksDB: nothing can be kept in $cache, so other builds compile it again"
    touch "$progress.told"
    cache="$OUT_DIR/rocksdb-groups"
    mkdir -p "$cache"
fi
finished="$cache/$({ "$compiler" --version && printf '%s\n' "${key[@]}"; } | digest).o"
how=kept
if [[ ! -f "$finished" ]]; then
    # Rename atomically, so that other builds never see a partial object.
    work="$(mktemp -d "$cache/unfinished.XXXXXX")"
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    compile_group "$work/group.o" "${group[@]}"
    mv "$work/group.o" "$finished"
    how=compiled
fi
cp "$finished" "$object"
report_progress "$how"
