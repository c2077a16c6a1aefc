//! Raft snapshots on disk: creation, reception, verification and installation.
//!
//! Snapshots are stored under `snapshots` in the data directory. None is installed before it is fully verified. The
//! core decides when a snapshot is needed, and the node transfers the bytes.

mod create;
pub(crate) mod error;
mod files;
pub(crate) mod install;
pub(crate) mod owned_vaults;
mod staged_rows;
mod staging;
mod store;
mod verify;
mod workers;

pub use error::{SnapshotError, VerifyError};
pub(crate) use install::{install_marker_key, marked_shards};
pub use staging::Staging;
pub use store::SnapshotStore;
pub(crate) use store::remove_received;
pub(crate) use workers::{ExclusiveQueue, WorkerParts, Workers};

#[cfg(test)]
mod tests;
