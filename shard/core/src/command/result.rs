//! Command results, as returned to proposers.
//!
//! Results are identical on every replica, so they contain only codes and data, never locally generated text.

use ledger_meta_commands::SystemResult;
use ledger_proof::block_log::HEADER_LEN;
use ledger_types::{Outcome, OwnerEpoch, TxId};
use thiserror::Error;

use crate::apply::operations::ConditionFailure;
use crate::rows::DedupMode;

/// Result of a command, the same on every replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandResult {
    /// The result of a write.
    Write(WriteResult),
    /// The vault exists; this is its genesis header.
    VaultCreated {
        /// The header's canonical encoding.
        header: [u8; HEADER_LEN],
    },
    /// The result of a `_system` command.
    System(SystemResult),
    /// The signed checkpoint was recorded.
    CheckpointRecorded,
    /// The signed checkpoint was rejected.
    CheckpointRejected(CheckpointRejection),
    /// The shard does not own the vault in the command's epoch.
    WrongShard {
        /// The owner epoch known to this replica.
        owner_epoch: Option<OwnerEpoch>,
    },
    /// The vault does not exist on this shard.
    UnknownVault,
    /// The vault is deleted, by this command or an earlier one.
    VaultDeleted,
    /// The vault's data is purged, by this command or an earlier one.
    VaultPurged,
    /// The vault is not deleted, so nothing is purged.
    VaultNotDeleted,
    /// The vault's retention was updated.
    RetentionSet,
    /// The shard has released the vault, by this command or an earlier one.
    VaultReleased,
    /// The shard owns the vault in the command's epoch, by this command or an earlier one.
    VaultAdopted,
    /// The vault is being restored and does not accept writes yet.
    VaultRestoring,
    /// The result of a restore command: the progress, or the reason for the rejection.
    Restored(Result<RestoreProgress, RestoreRejection>),
}

/// Progress of a vault's restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestoreProgress {
    /// Blocks that the vault has; 0 if it does not exist yet.
    pub blocks: u64,
    /// The restore is complete and the vault is available.
    pub is_finished: bool,
}

/// Why a restored block is rejected. The same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum RestoreRejection {
    /// The vault has another block at this height, or the block does not follow the vault's last one.
    #[error("block {height} does not belong to this vault's chain")]
    OtherChain { height: u64 },
    #[error("block {height} is out of order: expected block {next}")]
    Gap { height: u64, next: u64 },
    /// Executing the transactions does not produce the state in the header. The vault now has the block that they do
    /// produce, and its restore can complete only with a snapshot that contains that block.
    #[error("transactions of block {height} do not reproduce the state in its header")]
    NotReproduced { height: u64 },
    /// No cluster can have produced the block. The vault is unchanged.
    #[error("block {height} is invalid: {rule}")]
    InvalidBlock { height: u64, rule: BlockRule },
    /// The vault is not being restored: it does not exist, or is in use.
    #[error("the vault is not being restored")]
    NotRestoring,
}

/// A rule of the chain format that a restored block breaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum BlockRule {
    #[error(
        "the block's timestamp is after the year 2262, or does not match those of its transactions"
    )]
    Time,
    #[error("the block's Raft term or index precedes that of the previous block")]
    LogPosition,
    #[error("a client's sequence number is out of order, or its deduplication mode changed")]
    Sequence,
    #[error(
        "the block's recovery operation has an invalid previous block, log epoch or sequence number"
    )]
    Recovery,
}

/// The result of a write, the same on every replica.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum WriteResult {
    /// The write committed, in this attempt or an earlier one.
    Committed(CommittedWrite),
    /// A condition did not hold; nothing was changed or recorded.
    ConditionFailed(ConditionFailure),
    /// The idempotency key was already used with a different payload.
    IdempotencyKeyReused {
        /// Transaction that first used the idempotency key.
        tx_id: TxId,
        /// Height of the block in which the idempotency key was first used.
        height: u64,
        sequence: u64,
    },
    /// The sequence is higher than the next expected one.
    SequenceGap {
        /// The client's last committed sequence; the next one is one more.
        last: u64,
    },
    /// The sequence was committed before.
    SequenceDuplicate {
        /// The client's last committed sequence.
        last: u64,
    },
    /// The client's last sequence number is the highest possible one.
    SequenceExhausted,
    /// The client previously used the other deduplication mode and cannot switch.
    ContractMixed {
        /// Deduplication mode that the client used first.
        contract: DedupMode,
        /// The client's last committed sequence.
        last: u64,
    },
}

/// Where a write was committed, and the outcomes of its operations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedWrite {
    /// ID of the committed transaction; on a retry, that of the first attempt.
    pub tx_id: TxId,
    /// Height of the transaction's block.
    pub height: u64,
    /// Zero-based index of the transaction in its block.
    pub tx_index: u32,
    /// The client's sequence number; 0 without deduplication.
    pub sequence: u64,
    /// One outcome for each operation.
    pub outcomes: Vec<Outcome>,
    /// True if an earlier attempt committed the write.
    pub repeated: bool,
}

/// Why a signed checkpoint is rejected. The same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointRejection {
    /// The note is not a signed checkpoint.
    Malformed,
    /// The checkpoint belongs to another vault, or to another log epoch of this one.
    OtherLog,
    /// The checkpoint covers no block, or more blocks than the vault has.
    BeyondTip,
}
