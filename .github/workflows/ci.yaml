name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The check for breaking protocol changes compares with the last release tag.
          fetch-depth: 0
      - name: Install the toolchain
        run: |
          rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt --target wasm32-unknown-unknown
          rustup default 1.95
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/inferadb-ledger/rocksdb
            ~/.cargo/registry
          key: ci-${{ hashFiles('**/Cargo.lock', 'xtask/rocksdb-*') }}
          restore-keys: ci-
      # As root, the script installs missing packages and tests full disks, power cuts and network namespaces.
      - name: Run .ci/run
        run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/run
      - name: Make the cache readable
        if: always()
        run: sudo chown --recursive "$USER" ~/.cache ~/.cargo
