//! The wire protocol: messages and services generated from the `.proto` files of this crate, and the conversions
//! between them and domain types.
//!
//! Other crates convert generated types at their boundary and pass on domain types. This crate contains no policy, does
//! no I/O and does not depend on the node.

pub mod convert;
pub mod message_sums;
pub mod method;

/// The public package `ledger.v1`: messages, and a client and a server module for each service.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::nursery,
    clippy::restriction,
    reason = "generated code"
)]
pub mod v1 {
    tonic::include_proto!("ledger.v1");
}

/// The package `ledger.internal.v1` for node-to-node calls; other callers are rejected.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::nursery,
    clippy::restriction,
    reason = "generated code"
)]
pub mod internal {
    tonic::include_proto!("ledger.internal.v1");
}

/// The compiled descriptors of `ledger.v1` and its imports, for reflection. Does not contain internal services.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/ledger_v1.bin"));
