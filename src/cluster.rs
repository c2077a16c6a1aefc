//! A node's knowledge of its cluster: bootstrap, the metadata cache and its verification, and load reports.
//!
//! The cache may be stale, so safety never depends on it: shards check vault ownership themselves.

mod access;
pub mod bootstrap;
pub mod bundle_link;
pub mod commands;
mod confirmed_entities;
pub mod directory;
pub mod feature_level;
mod majority;
pub mod own_record;
pub mod planner;
pub mod redundancy;
mod signed_metadata;
#[cfg(test)]
pub(crate) mod test_entities;

pub use access::ClusterAccess;
pub use confirmed_entities::ConfirmedEntities;
