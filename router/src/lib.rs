//! Request routing: the metadata cache, leader hints and access control.
//!
//! The crate does no I/O and never waits. Its metadata may be stale, so safety never depends on a route: shards check
//! vault ownership when a command is proposed and applied. Authorization does rely on the cache alone, so a revoked
//! role stays in effect on a node until the revocation reaches it.

mod access;
mod directory;
mod hints;
pub mod placement;
mod route;
#[cfg(test)]
mod script;

pub use access::{AccessTable, Identity};
pub use directory::{Delta, Directory, DirectoryError, EntityChange, VaultLookup, VaultScope};
pub use hints::{LeaderHint, LeaderHints};
pub use route::{Reach, Route, RouteError, RouteRequest, Target, decide};
