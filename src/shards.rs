//! Async access to the local shards: requests, block notifications and leadership.
//!
//! This module wraps a [`ledger_shard::ShardHandle`] for the rest of the node. It never contacts a peer.

pub mod block_feed;
pub mod leadership;
pub mod recent_blocks;
mod requests;
pub mod vault_contact;

pub use requests::{await_applied, persist, propose_own, propose_to_vault, read_index};
