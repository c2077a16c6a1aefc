//! The Ledger server: configuration, the gRPC and HTTP APIs, the control plane, and the transport between nodes.
//!
//! This crate wires the parts together and does the I/O. The semantics of commands and the verification of proofs live
//! in lower crates without I/O.

pub mod api;
pub mod background;
pub mod cluster;
pub mod config;
pub mod context;
pub mod control;
pub mod error;
pub mod http;
pub mod lifecycle;
pub mod limits;
pub mod listener;
pub mod membership;
pub mod metrics;
pub mod node;
pub mod routing;
pub mod shards;
pub mod signing;
#[cfg(feature = "failpoints")]
pub mod test_hooks;
pub mod transport;
pub mod vault_snapshots;
