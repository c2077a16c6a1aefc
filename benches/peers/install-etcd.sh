#!/usr/bin/env bash
# Provides etcd 3.5 or later as etcd/etcd in the target directory: a link to the one on PATH, or else the binary from
# Debian 13's package, which also runs on Debian 12. The package comes from DEBIAN_MIRROR or from the Debian mirror that
# apt uses. Nothing is installed system-wide.
set -euo pipefail

here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
directory="${CARGO_TARGET_DIR:-$here/../../target}/etcd"
version=3.5.16-4

fail() {
    echo "install-etcd: $*; put etcd 3.5 or later on PATH, or set DEBIAN_MIRROR to the URL of a Debian mirror" >&2
    exit 1
}

is_supported() { # binary
    local found
    found="$("$1" --version 2>/dev/null | sed -n 's/^etcd Version: //p')" || return
    printf '3.5\n%s\n' "$found" | sort --version-sort --check=silent
}

apt_mirror() {
    apt-get update --print-uris 2>/dev/null | sed -n "s|^'\(http[^']*/debian\)/dists/.*|\1|p" | sed -n 1p
}

mkdir -p "$directory"
if binary="$(command -v etcd)" && is_supported "$binary"; then
    [[ "$binary" -ef "$directory/etcd" ]] || ln --symbolic --force "$(realpath "$binary")" "$directory/etcd"
    exit
fi
is_supported "$directory/etcd" && exit

case "$(uname -m)" in
    x86_64) architecture=amd64 sha256=0875921bb0d023f2af9b8e15cdfbe417a03e65731345fb832c40f9c2dd72967b ;;
    aarch64) architecture=arm64 sha256=5e21469a4f59f1cb2ed7af9c6eb9dda7d9734809c011cfa8a39b34f82a161a32 ;;
    *) fail "no package is pinned for $(uname -m)" ;;
esac
command -v dpkg >/dev/null && command -v curl >/dev/null || fail "dpkg and curl are required to unpack etcd"
mirror="${DEBIAN_MIRROR:-$(apt_mirror || true)}"
[[ -n "$mirror" ]] || fail "apt has no Debian mirror"

scratch="$(mktemp --directory --tmpdir="$directory")"
trap 'rm -rf "$scratch"' EXIT
url="${mirror%/}/pool/main/e/etcd/etcd-server_${version}_$architecture.deb"
echo "install-etcd: downloading $url" >&2
curl --silent --show-error --fail --location --max-time 180 --output "$scratch/etcd.deb" "$url" || fail "the download failed"
sha256sum --check --status <<<"$sha256  $scratch/etcd.deb" || fail "the package does not have the pinned checksum"
dpkg --extract "$scratch/etcd.deb" "$scratch/root"
mv --force "$scratch/root/usr/bin/etcd" "$directory/etcd"
is_supported "$directory/etcd" || fail "Debian's etcd does not run on this system"
