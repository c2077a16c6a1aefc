//! A block header with its proof: a signed checkpoint, the header's inclusion path, and a consistency proof from the
//! client's last checkpoint. Reads and receipts both build on it.
//!
//! This module also defines the client's stored state for a log: the last verified checkpoint, which the next one must
//! extend. A checkpoint alone proves nothing about a block; the inclusion path is always required.

use ledger_types::Digest;
use thiserror::Error;

use crate::block_log::{BlockHeader, HEADER_LEN};
use crate::checkpoint::{Checkpoint, Origin};
use crate::encoding::{DecodeError, Reader, Writer};
use crate::no_rollback::read_origin;
use crate::note::{CosignatureCache, NOTE_BYTES_MAX, NoteError, SignedNote};
use crate::rfc9162::{PATH_LEN_MAX, PathError, verify_consistency, verify_inclusion};
use crate::tree::{ListError, ProofError};
use crate::trust::{CountError, SignatureCount, TimeRule, TrustBundle, VoterSet};

/// Magic bytes at the start of an encoded `VerifiedCheckpoint`.
const MAGIC: [u8; 16] = *b"known-checkpt/v1";

/// A header and the proof that it is in a checkpointed log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockProof {
    /// Bytes of the signed checkpoint.
    pub note: Vec<u8>,
    /// Header of the proved block.
    pub header: BlockHeader,
    /// The header's inclusion path: index = height, size = the checkpoint's.
    pub header_path: Vec<Digest>,
    /// The consistency proof from the size that the client sent, if it sent one.
    pub consistency: Option<ConsistencyProof>,
}

/// A consistency path and its starting size.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsistencyProof {
    /// Log size that the client sent as already known.
    pub from_size: u64,
    /// Consistency path from `from_size` to the checkpoint's size.
    pub path: Vec<Digest>,
}

/// The inputs that determine which signatures a verification trusts.
#[derive(Clone, Copy)]
pub struct Trust<'a> {
    /// The trust bundle.
    pub bundle: &'a TrustBundle,
    /// The voters of the vault's shard, in each configuration that counts. For `_system` the bundle's own; for other
    /// vaults they were read from `_system`, and the caller is responsible for verifying them.
    pub voters: &'a [VoterSet],
    /// The validity window for cosignature timestamps.
    pub times: TimeRule,
    /// The caller's cache of verified signatures, if it has one.
    pub memory: Option<&'a dyn CosignatureCache>,
}

/// Selects the block to prove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadHeight {
    /// The last block of the newest valid checkpoint.
    Latest {
        /// Minimum acceptable height: that of the reader's own write, or 0.
        min_height: u64,
    },
    /// The block at this height.
    Height(u64),
}

/// A verified block header, with the checkpoint and signatures that prove it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedBlock {
    /// The verified block header.
    pub header: BlockHeader,
    /// The verified checkpoint. The caller must persist it before returning any verified data.
    pub checkpoint: VerifiedCheckpoint,
    /// Number and age of the checkpoint's valid cosignatures.
    pub counted: SignatureCount,
}

/// Evidence of a fork: two validly signed checkpoints of one log without a valid consistency proof between them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fork {
    /// The previously known checkpoint.
    pub known: VerifiedCheckpoint,
    /// The newly received checkpoint, whose signatures are also valid.
    pub offered: VerifiedCheckpoint,
    /// Why the consistency proof failed; `None` if the sizes are equal and the roots differ, which needs no proof.
    pub path_error: Option<PathError>,
}

/// Why a response fails verification.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum VerifyError {
    /// The response cannot be decoded.
    #[error("malformed response: {0}")]
    Malformed(#[from] DecodeError),
    /// The signed checkpoint is malformed.
    #[error(transparent)]
    Note(#[from] NoteError),
    #[error("checkpoint belongs to log {offered}, expected {expected}")]
    OtherLog { expected: String, offered: String },
    /// The vault's log has a different epoch, so a recovery may have lost blocks. The vault's descriptor contains the
    /// height at which the epoch starts. The client must accept the new log before it continues reading.
    #[error("the vault's log epoch is {offered}, not {expected}: history may have been lost")]
    LogEpoch { expected: u64, offered: u64 },
    #[error("known checkpoint belongs to log {known}, expected {expected}")]
    KnownOtherLog { expected: String, known: String },
    #[error("checkpoint is not trusted: {0}")]
    Count(#[from] CountError),
    /// The signed checkpoint is older than the known one. This is not a fork, but the response is unusable.
    #[error("stale checkpoint: it has {offered} blocks, but {known} are already known")]
    Behind { known: u64, offered: u64 },
    /// The signed checkpoint does not extend the known one: the history was rewritten or forked, or the consistency
    /// proof is corrupt.
    #[error("fork detected: the received checkpoint of size {} does not extend the known checkpoint of size {}", .0.offered.size, .0.known.size)]
    Fork(Box<Fork>),
    #[error("missing consistency proof from size {from_size}")]
    ConsistencyMissing { from_size: u64 },
    /// A consistency proof does not start at the known size, or was not requested.
    #[error("unexpected consistency proof from size {from_size}")]
    ConsistencyUnexpected { from_size: u64 },
    #[error("invalid inclusion proof for the block header: {0}")]
    HeaderPath(PathError),
    #[error("block header belongs to vault {offered}")]
    OtherVault { offered: String },
    #[error("block header has height {offered}, expected {wanted}")]
    OtherHeight { wanted: u64, offered: u64 },
    #[error("checkpoint ends at height {offered}, below the minimum height {min_height}")]
    TooOld { min_height: u64, offered: u64 },
    #[error("response has {replied} keys, but {requested} were requested")]
    ItemCount { requested: usize, replied: usize },
    #[error("invalid proof of key {index}: {error}")]
    Key { index: usize, error: ProofError },
    #[error("key {index} is present but has no value")]
    ValueMissing { index: usize },
    #[error("key {index} is absent but has a value")]
    ValueUnexpected { index: usize },
    #[error("value of key {index} does not match its committed hash")]
    ValueMismatch { index: usize },
    /// The proof of a list page is invalid, or the page is not the next one.
    #[error("invalid list proof: {0}")]
    List(#[from] ListError),
    #[error("list page has {values} values for {leaves} new leaves")]
    ValueCount { leaves: usize, values: usize },
    #[error("invalid inclusion proof for the transaction: {0}")]
    TransactionPath(PathError),
    #[error("receipt is for a different transaction")]
    OtherTransaction,
    #[error("link does not contain trust bundle {expected}")]
    NotTheNextBundle { expected: u64 },
    /// The next trust bundle lowers the signature threshold or its lower bound.
    #[error("trust bundle {sequence} requires fewer signatures than its predecessor")]
    LoweredRule { sequence: u64 },
}

impl BlockProof {
    /// Checks that the header is the requested block of the log `expected`, under a valid signed checkpoint that
    /// extends the known one.
    pub fn verify(
        &self,
        expected: &Origin,
        at: ReadHeight,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<VerifiedBlock, VerifyError> {
        let consistency = self.consistency.as_ref();
        let (offered, counted) = check_note(&self.note, consistency, expected, trust, known)?;
        let header = self.header;
        if header.vault != expected.vault {
            return Err(VerifyError::OtherVault { offered: header.vault.to_string() });
        }
        check_height(&header, offered.size, at)?;
        let leaf = header.block_hash();
        verify_inclusion(&leaf, header.height, offered.size, &self.header_path, &offered.root)
            .map_err(VerifyError::HeaderPath)?;
        Ok(VerifiedBlock { header, checkpoint: offered, counted })
    }

    /// Appends the canonical bytes to `writer`.
    pub(crate) fn write(&self, writer: &mut Writer<'_>) {
        writer.bytes_u16(&self.note);
        writer.raw(&self.header.encode());
        writer.digests_u16(&self.header_path);
        writer.flag(self.consistency.is_some());
        if let Some(consistency) = &self.consistency {
            writer.u64(consistency.from_size);
            writer.digests_u16(&consistency.path);
        }
    }

    /// Decodes the output of [`BlockProof::write`].
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<BlockProof, DecodeError> {
        let note = reader.bytes_u16("note", NOTE_BYTES_MAX)?.to_vec();
        let header = BlockHeader::decode(reader.take("header", HEADER_LEN)?)?;
        let header_path = reader.digests_u16("header path", PATH_LEN_MAX)?;
        let consistency = match reader.flag("consistency")? {
            false => None,
            true => Some(ConsistencyProof {
                from_size: reader.u64("consistency size")?,
                path: reader.digests_u16("consistency path", PATH_LEN_MAX)?,
            }),
        };
        Ok(BlockProof { note, header, header_path, consistency })
    }
}

/// A signed checkpoint and the consistency proof from an earlier size.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CheckpointProof {
    /// Bytes of the signed checkpoint.
    pub note: Vec<u8>,
    /// The consistency proof from the size that the client sent, if it sent one.
    pub consistency: Option<ConsistencyProof>,
}

/// A verified checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CheckpointVerification {
    /// The verified checkpoint. The caller must persist it before returning any verified data.
    pub checkpoint: VerifiedCheckpoint,
    /// Number and age of the checkpoint's valid cosignatures.
    pub counted: SignatureCount,
}

impl CheckpointProof {
    /// Checks that the signed checkpoint is valid, belongs to the log `expected` and extends the known one.
    pub fn verify(
        &self,
        expected: &Origin,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<CheckpointVerification, VerifyError> {
        let consistency = self.consistency.as_ref();
        let (checkpoint, counted) = check_note(&self.note, consistency, expected, trust, known)?;
        Ok(CheckpointVerification { checkpoint, counted })
    }
}

/// A verified checkpoint with the signed checkpoint that proves it, kept as evidence in case of a fork.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedCheckpoint {
    /// Origin that identifies the log.
    pub origin: Origin,
    /// Number of blocks in the log.
    pub size: u64,
    /// Merkle root of the log.
    pub root: Digest,
    /// The bytes of the signed checkpoint.
    pub note: Vec<u8>,
}

impl VerifiedCheckpoint {
    /// Encodes the checkpoint for storage.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.raw(&MAGIC);
        writer.bytes_u16(self.origin.to_string().as_bytes());
        writer.u64(self.size);
        writer.digest(&self.root);
        writer.bytes_u16(&self.note);
        bytes
    }

    /// Decodes the output of [`VerifiedCheckpoint::encode`].
    pub fn decode(bytes: &[u8]) -> Result<VerifiedCheckpoint, DecodeError> {
        Reader::whole(bytes, |reader| {
            reader.magic(MAGIC, "checkpoint magic", "is not known-checkpt/v1")?;
            Ok(VerifiedCheckpoint {
                origin: read_origin(reader)?,
                size: reader.u64("size")?,
                root: reader.digest("root")?,
                note: reader.bytes_u16("note", NOTE_BYTES_MAX)?.to_vec(),
            })
        })
    }
}

/// Checks that a signed checkpoint is valid, belongs to the log `expected` and extends the known one.
fn check_note(
    bytes: &[u8],
    consistency: Option<&ConsistencyProof>,
    expected: &Origin,
    trust: &Trust<'_>,
    known: Option<&VerifiedCheckpoint>,
) -> Result<(VerifiedCheckpoint, SignatureCount), VerifyError> {
    let note = SignedNote::parse(bytes)?;
    let Checkpoint { origin, size, root } = note.checkpoint()?;
    check_origin(expected, &origin)?;
    let counted = trust.bundle.count_remembered(&note, trust.voters, trust.times, trust.memory)?;
    let offered = VerifiedCheckpoint { origin, size, root, note: bytes.to_vec() };
    check_consistency(consistency, &offered, known)?;
    Ok((offered, counted))
}

fn check_consistency(
    consistency: Option<&ConsistencyProof>,
    offered: &VerifiedCheckpoint,
    known: Option<&VerifiedCheckpoint>,
) -> Result<(), VerifyError> {
    let unexpected = |path: &ConsistencyProof| {
        Err(VerifyError::ConsistencyUnexpected { from_size: path.from_size })
    };
    let Some(known) = known else {
        return consistency.map_or(Ok(()), unexpected);
    };
    if known.origin != offered.origin {
        let (expected, known) = (offered.origin.to_string(), known.origin.to_string());
        return Err(VerifyError::KnownOtherLog { expected, known });
    }
    let fork = |path_error| {
        let (known, offered) = (known.clone(), offered.clone());
        VerifyError::Fork(Box::new(Fork { known, offered, path_error }))
    };
    if offered.size < known.size {
        return Err(VerifyError::Behind { known: known.size, offered: offered.size });
    }
    if offered.size == known.size && offered.root != known.root {
        return Err(fork(None));
    }
    let is_same = offered.size == known.size;
    let path = match consistency {
        Some(path) if path.from_size != known.size => return unexpected(path),
        Some(path) if is_same && !path.path.is_empty() => return unexpected(path),
        Some(consistency) => &consistency.path[..],
        None if is_same => return Ok(()),
        None => return Err(VerifyError::ConsistencyMissing { from_size: known.size }),
    };
    verify_consistency(known.size, &known.root, offered.size, &offered.root, path)
        .map_err(|error| fork(Some(error)))
}

fn check_origin(expected: &Origin, offered: &Origin) -> Result<(), VerifyError> {
    if offered == expected {
        return Ok(());
    }
    if offered.domain == expected.domain && offered.vault == expected.vault {
        let (expected, offered) = (expected.log_epoch, offered.log_epoch);
        return Err(VerifyError::LogEpoch { expected, offered });
    }
    let (expected, offered) = (expected.to_string(), offered.to_string());
    Err(VerifyError::OtherLog { expected, offered })
}

fn check_height(header: &BlockHeader, size: u64, at: ReadHeight) -> Result<(), VerifyError> {
    let offered = header.height;
    let wanted = match at {
        ReadHeight::Height(height) => height,
        ReadHeight::Latest { .. } => size
            .checked_sub(1)
            .ok_or(VerifyError::HeaderPath(PathError::IndexOutside { index: offered, size }))?,
    };
    if offered != wanted {
        return Err(VerifyError::OtherHeight { wanted, offered });
    }
    match at {
        ReadHeight::Latest { min_height } if offered < min_height => {
            Err(VerifyError::TooOld { min_height, offered })
        }
        _ => Ok(()),
    }
}
