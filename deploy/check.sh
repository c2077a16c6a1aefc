#!/usr/bin/env bash
# Renders the manifests of every environment and checks them without a cluster; see check.py. The schemas come from a
# Python package in the target directory. If kubectl or the package is unavailable, those checks are reported as skipped.
set -euo pipefail

here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
directory="${CARGO_TARGET_DIR:-$here/../target}/kubernetes-validate"
package=kubernetes-validate==1.37.0

skip="$here/../xtask/skip.sh"

install_schemas() {
    # Packages installed by one Python version cannot be loaded by another.
    local installed="$package for $python"
    [[ -e "$directory/done" && "$(<"$directory/done")" == "$installed" ]] && return
    rm -rf "$directory"
    mkdir -p "$directory"
    local install=("$python" -m pip install --quiet --disable-pip-version-check --no-input --retries 1
        --no-compile --only-binary :all: --target "$directory/packages" "$package")
    timeout 180 "${install[@]}" </dev/null >"$directory/pip.log" 2>&1 || return
    echo "$installed" >"$directory/done"
}

check() { # NAME, and manifests on standard input
    echo -n "$1: "
    if [[ -n "$has_schemas" ]]; then
        PYTHONPATH="$directory/packages" "$python" "$here/check.py" "$1"
    else
        echo "$(grep --count '^kind:') manifests"
    fi
}

if ! command -v kubectl >/dev/null; then
    exec "$skip" "Kubernetes manifests" "kubectl is not installed"
fi
has_schemas=
python="$("$here/../xtask/find-python.sh")"
if [[ -n "$python" ]] && install_schemas; then
    has_schemas=yes
else
    "$skip" "Kubernetes schema validation" "failed to install $package"
fi

for environment in base dev staging production; do
    kubectl kustomize "$here/flux/apps/$environment" | check "$environment"
done
# The manifests that are applied without kustomize, and an environment with every component.
for file in "$here"/flux/apps/base/ledger/*.yaml "$here/policies/network-policies/base/ledger-policy.yaml" \
    "$here/flux/components/backups/reader.yaml"; do
    printf -- '---\n'
    cat "$file"
done | check "single files"
scratch="$(mktemp --directory)"
trap 'rm -rf "$scratch"' EXIT
{
    echo "namePrefix: test-"
    echo "resources: [$(realpath --relative-to="$scratch" "$here/flux/apps/base")]"
    echo "components:"
    for component in "$here"/flux/components/*/; do
        echo "  - $(realpath --relative-to="$scratch" "$component")"
    done
} >"$scratch/kustomization.yaml"
kubectl kustomize "$scratch" | check "all components, with a prefix"
