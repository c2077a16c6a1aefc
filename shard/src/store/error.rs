//! Store error types.

use std::io;
use std::path::{Path, PathBuf};

use ledger_proof::ReadFault;
use ledger_types::ClusterId;
use thiserror::Error;

/// An error while opening a data directory.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum OpenError {
    #[error("the data directory is in use by another server: {}", directory.display())]
    Locked { directory: PathBuf },
    #[error(
        "the data directory has format version {found}, but this binary supports only up to {supported}"
    )]
    NewerFormat { found: u32, supported: u32 },
    #[error("the data directory belongs to cluster {found}, not to {expected}")]
    OtherCluster { found: ClusterId, expected: ClusterId },
    #[error("the identity file and the database in {} do not match: {detail}", directory.display())]
    Mismatch { directory: PathBuf, detail: &'static str },
    /// The node key is missing, so the store cannot sign as the same node.
    #[error("the node key is missing from {}", directory.display())]
    KeyMissing { directory: PathBuf },
    #[error("the {what} is corrupt: {}", path.display())]
    Corrupt { what: &'static str, path: PathBuf },
    /// Without these rows the node cannot keep its identity.
    #[error(
        "node-local rows are corrupt in {}: if other nodes have its replicas, restart with an empty data directory",
        directory.display()
    )]
    OwnRows { directory: PathBuf, source: StoreError },
    #[error("failed to {doing} {}: {source}", path.display())]
    File { doing: &'static str, path: PathBuf, source: io::Error },
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl OpenError {
    pub(super) fn file(doing: &'static str, path: &Path, source: io::Error) -> OpenError {
        OpenError::File { doing, path: path.to_owned(), source }
    }
}

/// The database failed. After a failed write or sync nothing may be retried: the node must stop.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("the database failed to {doing}: {detail}")]
pub struct StoreError {
    /// The failed operation.
    pub doing: &'static str,
    /// RocksDB's message.
    pub detail: String,
}

impl From<StoreError> for ReadFault {
    fn from(error: StoreError) -> ReadFault {
        ReadFault::Io(error.to_string())
    }
}

/// An error while joining a store to a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum JoinError {
    #[error("the store belongs to cluster {found}")]
    OtherCluster { found: ClusterId },
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Converts a RocksDB error.
pub(crate) fn engine(doing: &'static str, error: rocksdb::Error) -> StoreError {
    StoreError { doing, detail: error.into_string() }
}
