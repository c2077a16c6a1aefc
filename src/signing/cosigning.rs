//! Checkpoint cosigning between the voters of a shard, similar to witness cosigning in transparency logs.
//!
//! A leader that signs a vault's checkpoint requests a cosignature from every other voter. A voter cosigns only what
//! its own log contains, with the start time of its own ReadIndex round, and only if the log was not already longer
//! then. A cosignature therefore states that nothing acknowledged before its time is missing.
//!
//! Invalid cosignatures are never passed on, because one bad line from a known key makes clients reject the whole
//! signed checkpoint.

mod collect;
mod service;

pub use collect::{Shortage, Voters, collect};
pub use service::CosignService;
