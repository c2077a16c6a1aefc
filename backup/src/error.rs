//! Errors from reading and writing an archive.

use std::io;

use ledger_proof::{DecodeError, SavedProofError};
use ledger_types::VaultRef;
use thiserror::Error;

/// Why the blocks of a vault do not form its signed chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ChainError {
    #[error("vault {vault}: block {height} does not follow the previous block")]
    Discontinuous { vault: VaultRef, height: u64 },
    #[error("vault {vault}: blocks do not match the signed checkpoint")]
    CheckpointMismatch { vault: VaultRef },
}

/// Why an archive could not be written. The output is incomplete and must be discarded.
#[derive(Debug, Error)]
pub enum WriteError {
    /// Writing to the output failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A block cannot be decoded, or its transactions do not match its header.
    #[error("malformed block: {0}")]
    MalformedBlock(#[from] DecodeError),
    /// The blocks do not match the checkpoint that the cluster signed.
    #[error(transparent)]
    Chain(#[from] ChainError),
}

/// Why an archive was rejected or could not be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// Reading from the input failed. The archive itself may be valid.
    #[error(transparent)]
    Io(io::Error),
    /// The input is not a snapshot, or has an unsupported format version.
    #[error("not a snapshot, or unsupported snapshot format: {0}")]
    UnsupportedFormat(String),
    /// An entry is missing, malformed or out of order.
    #[error("snapshot is corrupt: {0}")]
    Corrupt(String),
    /// The blocks do not match the checkpoint that the cluster signed.
    #[error("snapshot is corrupt: {0}")]
    Chain(#[from] ChainError),
    /// A proof failed verification.
    #[error("failed to verify {entry}: {source}")]
    InvalidProof {
        /// Name of the proof's entry.
        entry: String,
        /// The verification error.
        source: SavedProofError,
    },
    /// The snapshot was not signed by the cluster of the given trust bundle.
    #[error(
        "snapshot is signed by another cluster, or by earlier voters than those in the trust bundle: use a trust \
         file from the time of the snapshot"
    )]
    Untrusted,
    /// The consumer stopped reading.
    #[error("read was cancelled")]
    Cancelled,
}

impl ReadError {
    /// Classifies an error of the tar or gzip layer, which report malformed input as I/O errors.
    pub(crate) fn of_read(error: io::Error) -> ReadError {
        match error.kind() {
            io::ErrorKind::InvalidData
            | io::ErrorKind::InvalidInput
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::Other => ReadError::Corrupt(error.to_string()),
            _ => ReadError::Io(error),
        }
    }

    pub(crate) fn decode(what: &str, error: &DecodeError) -> ReadError {
        ReadError::Corrupt(format!("{what}: {error}"))
    }
}
