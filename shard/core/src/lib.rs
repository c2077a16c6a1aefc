//! The I/O-free core of a node's shards: multi-Raft consensus and the replicated state machine.
//!
//! It contains the consensus step ([`NodeCore`]), the log encoding ([`entry`]), the state machine ([`apply`]) and the
//! row layout ([`rows`]). It does no I/O, reads no clock, uses only randomness that is passed in, and never iterates an
//! unordered map, so the deterministic simulator can run exactly the production code.

pub mod apply;
pub mod boot;
pub mod clocks;
pub mod command;
mod core_config;
pub mod destruction;
pub mod disks;
pub mod effects;
pub mod entry;
pub mod integrity;
pub mod key_values;
pub mod leadership_transfers;
pub mod lease;
mod node_core;
pub mod peers;
pub mod query;
pub mod quorum_contact;
pub mod quorum_recovery;
mod raft_state;
pub mod rejected_message;
mod replica;
pub mod rows;
pub mod snapshot;
mod stored;
#[cfg(test)]
mod vectors;
pub mod view;

pub use core_config::CoreConfig;
pub use node_core::NodeCore;
pub use replica::{carries_log_data, message_checksum};
