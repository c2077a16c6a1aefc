//! The cluster as this node sees and maintains it: how a node gets in, the metadata, and the steps that follow from it.
//!
//! Owns this node's copy of the metadata and every change that a node makes to it by itself. Must never depend on that
//! copy for safety: shards check the owner of a vault again.

mod access;
pub mod bootstrap;
pub mod bundle_link;
pub mod command_service;
pub mod commands;
mod confirmed_entities;
mod described;
pub mod directory;
pub mod feature_level;
pub mod hand_over;
mod majority;
pub mod planner;
pub mod quorum_recovery;
pub mod reconciler;
pub mod redundancy;
pub mod released_vaults;
pub mod relocations;
mod side_tasks;
mod signed_metadata;
#[cfg(test)]
pub(crate) mod test_entities;

pub use access::ClusterAccess;
pub use confirmed_entities::ConfirmedEntities;
