//! Everything about a node's shards except disk, sockets, threads and clocks.
//!
//! Owns the consensus step ([`NodeCore`]), the replicated log's encoding ([`entry`]), the state machine ([`apply`]) and
//! the layout of rows ([`rows`]). Must never do I/O, read a clock, use random numbers that were not passed in, or
//! iterate an unordered map: the simulator runs exactly this code.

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
pub mod refused_message;
mod replica;
pub mod rows;
pub mod snapshot;
mod stored;
#[cfg(test)]
mod vectors;
pub mod view;

pub use core_config::CoreConfig;
pub use node_core::NodeCore;
pub use replica::{brings_data, message_checksum};
