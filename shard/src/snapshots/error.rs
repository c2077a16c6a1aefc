//! Snapshot error types.

use std::io;
use std::path::{Path, PathBuf};

use ledger_proof::ReadFault;
use ledger_proof::encoding::DecodeError;
use ledger_shard_core::integrity::Issue;
use ledger_shard_core::snapshot::SnapshotId;
use ledger_shard_core::view::Family;
use ledger_types::{ClusterId, ReplicaId, ShardId, VaultRef};
use thiserror::Error;

use crate::store::StoreError;

/// An error while creating, serving, receiving or installing a snapshot.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum SnapshotError {
    #[error("failed to {doing} {}: {source}", path.display())]
    File { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("the disk is full")]
    DiskFull,
    #[error("snapshot {0} not found on this node")]
    Unknown(SnapshotId),
    #[error("snapshot {id} has no file {file}")]
    UnknownFile { id: SnapshotId, file: u32 },
    #[error("offset {offset} is beyond the end of file {file} ({bytes} bytes)")]
    BeyondEnd { file: u32, offset: u64, bytes: u64 },
    #[error("the snapshot belongs to cluster {found}")]
    OtherCluster { found: ClusterId },
    #[error("a newer snapshot transfer for shard {0} has superseded this one")]
    Replaced(ShardId),
    #[error("shard {0} is installing a snapshot")]
    Installing(ShardId),
    /// The snapshot was not verified since the process started.
    #[error("snapshot {0} was not verified")]
    NotVerified(SnapshotId),
    #[error("received chunk at offset {offset} of file {file}, expected {}", next_text(*.next))]
    UnexpectedOffset {
        file: u32,
        offset: u64,
        /// The expected file and offset; `None` if nothing is missing.
        next: Option<(u32, u64)>,
    },
    #[error("digest mismatch in chunk at offset {offset} of file {file}")]
    ChunkDigest { file: u32, offset: u64 },
    #[error("chunk of {len} bytes at offset {offset} does not fit file {file} ({bytes} bytes)")]
    ChunkLength { file: u32, offset: u64, len: usize, bytes: u64 },
    /// A complete file does not match the manifest's digest. It was truncated and can be fetched again.
    #[error("file {file} does not match its digest in the manifest and was truncated")]
    FileDigest { file: u32 },
    #[error("file {file} is incomplete at offset {offset}")]
    Incomplete { file: u32, offset: u64 },
    #[error("the snapshot manifest of shard {shard} is corrupt: {detail}")]
    Manifest { shard: ShardId, detail: String },
    /// The content is not a valid state of the shard.
    #[error(transparent)]
    Rejected(#[from] VerifyError),
    #[error("replica {replica} is not a member of shard {shard} at index {index}")]
    NotAMember { shard: ShardId, replica: ReplicaId, index: u64 },
    /// The replica's state was replaced by an older one, and it has not reapplied the vault's release yet.
    #[error(
        "cannot snapshot shard {shard} yet: vault {vault} has a higher owner epoch on this node"
    )]
    LaterOwner { shard: ShardId, vault: VaultRef },
    #[error("failed to snapshot shard {shard}: {detail}")]
    Corrupt { shard: ShardId, detail: String },
    /// Rows could not be read.
    #[error(transparent)]
    Read(#[from] ReadFault),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the node is shutting down")]
    Stopped,
}

fn next_text(next: Option<(u32, u64)>) -> String {
    next.map_or_else(
        || "none".to_owned(),
        |(file, offset)| format!("offset {offset} of file {file}"),
    )
}

impl SnapshotError {
    /// True if the error is caused by corrupt rows in the local store.
    pub(crate) fn is_corruption(&self) -> bool {
        match self {
            SnapshotError::Corrupt { .. } => true,
            SnapshotError::Read(fault) => !fault.is_transient(),
            SnapshotError::Store(error) => !error.is_transient(),
            _ => false,
        }
    }

    /// Creates an error about a file, for use with `map_err`.
    pub(super) fn file(
        doing: &'static str,
        path: &Path,
    ) -> impl FnOnce(io::Error) -> SnapshotError {
        let path = path.to_owned();
        move |source| SnapshotError::File { doing, path, source }
    }
}

/// Invalid snapshot content, caused by the sender or the transfer.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum VerifyError {
    #[error("file {file} is out of column family order")]
    FileOrder { file: u32 },
    #[error("invalid record framing in file {file} at offset {offset}")]
    Framing { file: u32, offset: u64 },
    #[error("the keys of file {file} are out of order at row {row}")]
    KeyOrder { file: u32, row: u64 },
    #[error("file {file} has {found} rows, expected {expected}")]
    RowCount { file: u32, found: u64, expected: u64 },
    #[error("the shard row does not match the manifest")]
    ShardRow,
    #[error("member {0} is missing from the replica table")]
    Member(u64),
    #[error("column family {} has rows outside the shard's vaults", family.name())]
    ForeignRows { family: Family },
    /// The owned table and the vaults' rows are inconsistent.
    #[error("vault {vault}: {what}")]
    Ownership { vault: VaultRef, what: &'static str },
    #[error("vault {vault}: malformed vault row: {source}")]
    Row { vault: VaultRef, source: DecodeError },
    #[error("vault {0} is purged, but its vault row still refers to data")]
    NotPurged(VaultRef),
    /// A vault's rows are mutually inconsistent.
    #[error("vault {vault}, block {}: {}", issue.height, issue.detail)]
    Vault { vault: VaultRef, issue: Issue },
}
