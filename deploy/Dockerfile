# Builds the image that deploy/flux runs: docker build -f deploy/Dockerfile -t inferadb/ledger .
# To extract the debug information: docker build -f deploy/Dockerfile --target debug --output debug .
ARG BUILD_IMAGE=rust:1.95-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS tools
COPY xtask/setup.sh xtask/
RUN xtask/setup.sh
ENV CARGO_TARGET_DIR=/target

# Builds only RocksDB, at the locked version. The layer is cached until Cargo.toml or Cargo.lock changes.
FROM tools AS rocksdb
WORKDIR /rocksdb
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo
COPY xtask/rocksdb-cxx.sh xtask/rocksdb-unused.txt xtask/
RUN { printf '[package]\nname = "rocksdb-layer"\nedition = "2024"\n[dependencies]\n'; grep '^rocksdb = ' Cargo.toml; } >layer.toml \
    && mv layer.toml Cargo.toml && mkdir src && touch src/lib.rs \
    && cargo build --release

FROM tools AS build
COPY --from=rocksdb /root/.cache/inferadb-ledger/rocksdb /root/.cache/inferadb-ledger/rocksdb
WORKDIR /source
COPY . .
RUN CARGO_PROFILE_DIST_DEBUG=line-tables-only cargo build --profile dist --locked -p ledger -p ledger-cli --bins \
    && deploy/programs.sh /target/dist /image/usr/local/bin /debug

FROM scratch AS debug
COPY --from=build /debug/ /

FROM ${RUNTIME_IMAGE}
RUN apt-get update --quiet=2 \
    && apt-get install --yes --quiet=2 --no-install-recommends libstdc++6 netcat-openbsd \
    && rm -rf /var/lib/apt/lists/* \
    && install --directory --owner=65532 --group=65532 /data
COPY --from=build /image/ /
USER 65532:65532
# The root file system may be read-only, so the CLI keeps its trust state in the temporary directory. There is no VOLUME:
# with one, a pod without a mount at /data would silently get an empty directory at each restart.
ENV LEDGER_STATE_DIR=/tmp/ledger
EXPOSE 50051 9090
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/ledger"]
CMD ["serve"]
