//! The control plane of a node: bootstrap, the metadata cache, and the controllers that act on the metadata.
//!
//! The cache may be stale, so safety never depends on it: shards check vault ownership themselves.

mod access;
pub mod bootstrap;
pub mod bundle_link;
pub mod command_service;
pub mod commands;
mod confirmed_entities;
pub mod directory;
pub mod feature_level;
mod keyed_tasks;
mod majority;
pub mod planner;
pub mod quorum_recovery;
pub mod reconciler;
pub mod redundancy;
pub mod released_vaults;
pub mod relocations;
mod replica_probe;
mod signed_metadata;
#[cfg(test)]
pub(crate) mod test_entities;
pub mod vault_move;

pub use access::ClusterAccess;
pub use confirmed_entities::ConfirmedEntities;
