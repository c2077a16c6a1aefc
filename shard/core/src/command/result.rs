//! Results of commands, the same on every replica.
//!
//! Owns the answers to proposers. Must never hold text that a replica generates: results are codes and data.

use ledger_proof::block_log::HEADER_LEN;
use ledger_types::{Outcome, OwnerEpoch, TxId};
use thiserror::Error;

use super::system::result::SystemResult;
use crate::apply::operations::ConditionFailure;
use crate::rows::SequenceContract;

/// Result of a command, the same on every replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandResult {
    /// Of a write.
    Write(WriteResult),
    /// The vault exists; this is its genesis header.
    VaultCreated {
        /// Its canonical bytes.
        header: [u8; HEADER_LEN],
    },
    /// Of a `_system` command.
    System(SystemResult),
    /// A signed checkpoint is recorded.
    CheckpointRecorded,
    /// A signed checkpoint is not recorded.
    CheckpointRefused(CheckpointRefusal),
    /// The shard does not own the vault in the command's epoch.
    WrongShard {
        /// The epoch that this replica's row knows.
        owner_epoch: Option<OwnerEpoch>,
    },
    /// The vault does not exist here.
    UnknownVault,
    /// The vault is deleted, by this command or an earlier one.
    VaultDeleted,
    /// The vault's data is purged, by this command or an earlier one.
    VaultPurged,
    /// The vault is not deleted, so nothing is purged.
    VaultNotDeleted,
    /// The vault has the command's retention.
    RetentionSet,
    /// The shard has released the vault, by this command or an earlier one.
    VaultReleased,
    /// The shard owns the vault in the command's epoch, by this command or an earlier one.
    VaultAdopted,
    /// The vault is being restored and takes no writes yet.
    VaultRestoring,
    /// Of a command that restores a vault: how far it is, or why the command is refused.
    Restored(Result<RestoreProgress, RestoreRefusal>),
}

/// How far the restore of a vault is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestoreProgress {
    /// Blocks that the vault has; 0 if it does not exist yet.
    pub blocks: u64,
    /// The restore has ended, and the vault is in use.
    pub is_finished: bool,
}

/// Why a restored block is refused. The same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum RestoreRefusal {
    /// The vault has another block at this height, or the block does not follow the vault's last one.
    #[error("block {height} is not one of this vault's chain")]
    OtherChain { height: u64 },
    #[error("block {height} comes before block {next}")]
    Gap { height: u64, next: u64 },
    /// The transactions do not lead to the state that the header names. The vault has the block that they lead to, and
    /// its restore can end only if a snapshot has that one.
    #[error("the transactions of block {height} do not lead to the state in its header")]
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
#[allow(missing_docs, reason = "the messages say it")]
pub enum BlockRule {
    #[error("its timestamp is after the year 2262, or does not match those of its transactions")]
    Time,
    #[error("its Raft term or index precedes that of the previous block")]
    LogPosition,
    #[error("a client's sequence number is not the next one, or its deduplication mode changes")]
    Sequence,
    #[error("its recovery has an invalid previous block, log epoch or sequence number")]
    Recovery,
}

/// The result of a write, the same on every replica.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum WriteResult {
    /// It is in a block, from this attempt or an earlier one.
    Committed(CommittedWrite),
    /// A condition did not hold; nothing was changed or recorded.
    ConditionFailed(ConditionFailure),
    /// The key was used for another payload.
    IdempotencyKeyReused {
        /// The transaction that used it.
        tx_id: TxId,
        /// Its block.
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
    /// The client used the other deduplication mode before and must keep to it.
    ContractMixed {
        /// The mode that the client used first.
        contract: SequenceContract,
        /// The client's last committed sequence.
        last: u64,
    },
}

/// Where a write was committed, and the outcomes of its operations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedWrite {
    /// The transaction; on a retry, the first attempt's.
    pub tx_id: TxId,
    /// Its block.
    pub height: u64,
    /// Its index in the block, from 0.
    pub tx_index: u32,
    /// Its number in the client's sequence; 0 without deduplication.
    pub sequence: u64,
    /// One outcome for each operation.
    pub outcomes: Vec<Outcome>,
    /// True if an earlier attempt committed it.
    pub repeated: bool,
}

/// Why a signed checkpoint is not recorded. The same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckpointRefusal {
    /// It is not a signed note with a checkpoint.
    Malformed,
    /// It belongs to another vault, or another log epoch of this one.
    OtherLog,
    /// It covers no block, or more than the vault has.
    BeyondTip,
}
