//! The node's side of its own shards: requests to them, their new blocks, and who leads them.
//!
//! Owns how the rest of the node uses a [`ledger_shard::ShardHandle`]. Must never contact another node.

pub mod block_feed;
pub mod leadership;
mod requests;
pub mod vault_contact;

pub use requests::{await_applied, persist, propose_own, propose_to_vault, read_index};
