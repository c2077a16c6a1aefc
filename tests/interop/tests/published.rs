//! Runs the unmodified published clients against a real cluster: `inferadb-ledger-sdk`, and the Engine's storage
//! backend `inferadb-common-storage-ledger`.
//!
//! `make test` runs this after building the server. To run it manually, use the same `CARGO_TARGET_DIR` and `cargo test
//! --manifest-path tests/interop/Cargo.toml --locked`.

mod published {
    mod failover;
    mod fixture;
    mod lists;
    mod places;
    mod storage;
    mod writes;
}
