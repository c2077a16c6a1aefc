# The demo, the tests and the linters share one build of the dependencies; the cargo aliases are in .cargo/config.toml.

SHELL := /bin/bash
.DEFAULT_GOAL := help
# Run serially: steps would compete for cargo's lock, and for the cores that timing-sensitive tests need.
.NOTPARALLEL:

export CARGO_TARGET_DIR ?= $(CURDIR)/target
# RocksDB is compiled by xtask/rocksdb-cxx.sh, which calls the compiler in CXX, if set, and reports its progress.
ifneq ($(filter environment command,$(origin CXX)),)
export LEDGER_CXX ?= $(CXX)
endif
unexport CXX
export LEDGER_PROGRESS_FD := 9
CARGO := exec 9>&2; cargo
BINARIES := $(CARGO_TARGET_DIR)/release
CARGO_SCOPE := --release --workspace --locked

CARGO_TEST := export TMPDIR="$$(./xtask/test-directory.sh)"; $(CARGO)
# Runs other targets, then lists the checks that they skipped.
RUN_STEPS := ./xtask/report-skipped.sh $(MAKE) --no-print-directory
CORES := $(shell getconf _NPROCESSORS_ONLN)
# Many tests wait for elections and timeouts, so several share a core.
TEST_THREADS ?= $(shell echo $$((3 * $(CORES))))
# Ignored tests that have a command of their own: `cargo xtask chaos`, `vault-move`, `hostile` and `drill`.
NOT_SOAK := --skip ::soak::soak --skip vault_moves::soak --skip all_at_once::soak --skip ::drill::

.PHONY: help setup programs release build demo check test test-all unit e2e long interop wasm protocol manifests \
	monitoring workflows sim chaos lint tidy bench bench-peers ladder

help: ## Show the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-11s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: programs ## Start three nodes, load real data, prove it, kill a leader (ARGS="--keep" and others)
	@$(BINARIES)/ledger-demo $(ARGS)

check: ## Run the tests that need no server process, with debug assertions (ARGS=NAME selects tests)
	@$(RUN_STEPS) unit

test: ## Run `make check`, and end-to-end tests of every feature
	@$(RUN_STEPS) unit e2e

test-all: ## Run `make test`, long scenarios, the published clients, third-party verifiers and the browser
	@$(RUN_STEPS) unit e2e long interop wasm protocol manifests monitoring workflows

lint: setup ## Check formatting, clippy and documentation; warnings are errors
	cargo fmt --all --check
	cargo fmt --manifest-path tests/interop/Cargo.toml --check
	cargo fmt --manifest-path tests/interop/engine/Cargo.toml --check
	cargo clippy $(CARGO_SCOPE) --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc $(CARGO_SCOPE) --no-deps

release: export CARGO_PROFILE_DIST_DEBUG := line-tables-only
release: setup ## Build the server and the CLI for deployment into target/dist: link-time optimization, no fail points
	@$(CARGO) build --profile dist --locked -p ledger -p ledger-cli --bins

setup: ## Check for the tools that the build needs, and install them if run as root
	@./xtask/setup.sh

programs: setup ## Build the server, the CLI and the demo, as the tests use them
	@$(CARGO) build-programs

build: setup ## Build all binaries, including the benchmarks
	@$(CARGO) build $(CARGO_SCOPE)

unit: setup
	@./proof/python/install.sh
	@$(CARGO_TEST) test-unit --no-fail-fast -- --test-threads=$(TEST_THREADS) $(ARGS)

e2e: programs ## Run only the end-to-end tests (ARGS=NAME selects tests)
	@./proof/python/install.sh
	@$(CARGO_TEST) test-e2e -- --test-threads=$(TEST_THREADS) $(ARGS)

long: programs ## Run only the tests that `make test` ignores (ARGS=NAME selects tests)
	@./xtask/setup.sh --browser
	@./proof/python/install.sh && ./proof/checkers/install.sh && ./tests/python/install.sh
	@$(CARGO_TEST) test-unit -- --ignored --skip dying::child $(ARGS)
	@$(CARGO_TEST) test-e2e -- --ignored $(NOT_SOAK) $(ARGS)

interop: programs ## Run the published clients against the server
	@./tests/interop/run.sh

wasm: ## Build the verifier for WebAssembly and run it in Node on the golden vectors
	@./proof/wasm/check.sh

protocol: ## Lint the .proto files, and check them for breaking changes
	@./proto/check.sh

manifests: ## Validate the Kubernetes manifests
	@./deploy/check.sh

monitoring: ## Test the alert rules and the dashboard
	@./deploy/monitoring/check.sh

workflows: ## Lint the GitHub Actions workflows
	@./.ci/lint-workflows

sim: setup ## Simulate a cluster under random faults (ARGS="--seeds 1000"; --seed repeats a run)
	cargo xtask sim $(ARGS)

chaos: setup ## Run real servers under random faults (ARGS="--minutes 10 --mix all")
	cargo xtask chaos $(ARGS)

tidy: ## Check the repository's rules: dependencies, sizes, documents, lockfile, manifests
	cargo xtask tidy

ladder: build ## Measure the cost of a write, layer by layer (ARGS="8" for eight seconds each)
	$(BINARIES)/ladder $(ARGS)

bench: build ## Measure the state tree (ARGS="5000000" for five million keys, ARGS=packages for sizes of reads)
	$(BINARIES)/state_tree $(ARGS)

bench-peers: setup ## Compare Ledger with etcd (ARGS="--seconds 4 --loads write-64"; --report updates benches/README.md)
	@./benches/peers/install-etcd.sh
	@$(CARGO) build --profile dist --workspace --locked --bin ledger --bin peers
	@$(CARGO_TARGET_DIR)/dist/peers $(ARGS)
