//! Store error types, and the only classification of RocksDB errors.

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
    #[error(
        "the data directory has format version {found}, but this binary requires {supported}; \
         create a snapshot with the build that wrote it, and restore it into a new cluster"
    )]
    OlderFormat { found: u32, supported: u32 },
    #[error("the data directory belongs to cluster {found}, not to {expected}")]
    OtherCluster { found: ClusterId, expected: ClusterId },
    #[error("the identity file and the database in {} do not match: {detail}", directory.display())]
    Mismatch { directory: PathBuf, detail: &'static str },
    /// The node key is missing, so the store cannot sign as the same node.
    #[error("the node key is missing from {}", directory.display())]
    KeyMissing { directory: PathBuf },
    #[error("the {what} is corrupt: {}", path.display())]
    Corrupt { what: &'static str, path: PathBuf },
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
    /// Whether the stored data is at fault.
    pub kind: StoreErrorKind,
    /// RocksDB's error message. It is for display only and must not be parsed.
    pub detail: String,
}

/// Whether a database error is caused by the stored data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreErrorKind {
    /// Stored bytes fail their checksum or cannot be decoded.
    Corruption,
    /// Any other error, such as file descriptor exhaustion or an I/O error. The data may be intact, so this never
    /// causes a replica to be rebuilt or a store to be replaced.
    Transient,
}

impl StoreError {
    /// Converts a RocksDB error. Unknown errors count as transient.
    pub(super) fn classify(doing: &'static str, error: rocksdb::Error) -> StoreError {
        let kind = match error.kind() {
            rocksdb::ErrorKind::Corruption => StoreErrorKind::Corruption,
            _ => StoreErrorKind::Transient,
        };
        StoreError { doing, kind, detail: error.into_string() }
    }

    /// An error for a row that was read but cannot be decoded.
    pub(crate) fn malformed_row(doing: &'static str, detail: String) -> StoreError {
        StoreError { doing, kind: StoreErrorKind::Corruption, detail }
    }

    /// True for [`StoreErrorKind::Transient`].
    pub fn is_transient(&self) -> bool {
        self.kind == StoreErrorKind::Transient
    }
}

impl From<StoreError> for ReadFault {
    fn from(error: StoreError) -> ReadFault {
        match error.kind {
            // The store has logged RocksDB's message, and keeps it in its corruption marker.
            StoreErrorKind::Corruption => ReadFault::Corrupt { what: "corrupt database block" },
            StoreErrorKind::Transient => ReadFault::Io(error.to_string()),
        }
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
