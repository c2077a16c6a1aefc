//! Findings of a replay: the position, the kind of violation, the expected and actual values, and the stable names used
//! in reports.

use ledger_types::{Digest, Outcome, VaultRef};
use thiserror::Error;

use crate::encoding::DecodeError;

/// A violation of the chain's format, with its position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// Height of the block.
    pub height: u64,
    /// Index of the transaction in its block, from 0, if the finding concerns one.
    pub transaction: Option<u32>,
    /// Index of the operation in its transaction, from 0, if the finding concerns one.
    pub operation: Option<u32>,
    /// The kind of violation.
    pub kind: FindingKind,
}

/// A defect that replay found in a block, a transaction or an operation.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum FindingKind {
    /// The header cannot be decoded: length, magic, flags or reserved bytes are wrong.
    #[error("the header is malformed: {0}")]
    HeaderMalformed(DecodeError),
    #[error("block header belongs to vault {found}, expected {expected}")]
    OtherVault { expected: VaultRef, found: VaultRef },
    #[error("block header has height {found}, expected {expected}")]
    Height { expected: u64, found: u64 },
    #[error("previous block hash mismatch: the header has {found}, expected {expected}")]
    PreviousHash { expected: Digest, found: Digest },
    #[error("block time {found} is earlier than the previous block time {before}")]
    TimeWentBack {
        /// Time of the previous block, Unix nanoseconds.
        before: u64,
        found: u64,
    },
    #[error(
        "block time is {found}, expected {expected} from the transactions and the previous block"
    )]
    BlockTime {
        /// The later of the transactions' time and the previous block's time, Unix nanoseconds.
        expected: u64,
        found: u64,
    },
    /// The log entry does not come after the previous block's entry in the same shard.
    #[error("Raft position (term {}, index {}) is not after the previous block's (term {}, index {})", .found.0, .found.1, .before.0, .before.1)]
    EntryPosition {
        /// Term and index of the previous block.
        before: (u64, u64),
        /// Term and index in the header.
        found: (u64, u64),
    },
    /// The genesis block of `_system` refers to a Raft entry other than the bootstrap entry.
    #[error("genesis block of _system has an unexpected Raft position: shard {}, term {}, index {}", .found.0, .found.1, .found.2)]
    DirectoryGenesis {
        /// Shard, term and index in the header.
        found: (u64, u64, u64),
    },
    /// The genesis block has transactions, or a later block has none.
    #[error(
        "block has {found} transactions, but genesis must have none and other blocks at least one"
    )]
    TransactionsMisplaced { found: usize },
    #[error("transaction count mismatch: the block has {expected}, the header has {found}")]
    TransactionCount { expected: usize, found: u32 },
    #[error("transaction root mismatch: computed {expected}, the header has {found}")]
    TransactionRoot { expected: Digest, found: Digest },
    #[error("the transaction is malformed: {0}")]
    TransactionMalformed(DecodeError),
    #[error("the transaction has no operations")]
    NoOperations,
    /// The transactions of a block, which come from one log entry, have different times.
    #[error(
        "transaction time {found} differs from the time of the block's first transaction, {expected}"
    )]
    TransactionTime {
        /// Timestamp of the block's first transaction, in Unix nanoseconds.
        expected: u64,
        found: u64,
    },
    #[error("transaction from client {client} is not a valid _system transaction")]
    NotOfDirectory { client: String },
    #[error("client {client} has sequence number {found}, expected {expected}")]
    Sequence { client: String, expected: u64, found: u64 },
    #[error("client {client} requested sequence number {requested}, but was assigned {found}")]
    SequenceRequested { client: String, requested: u64, found: u64 },
    #[error("client {client} mixed idempotency keys and sequence numbers")]
    ContractMixed { client: String },
    #[error("the relationship exceeds the state key size limit")]
    RelationshipTooLong,
    #[error("committed condition ({condition}) does not hold: {found}")]
    ConditionFailed {
        /// The required state; a value is replaced by its hash.
        condition: String,
        found: String,
    },
    #[error("operation outcome mismatch: computed {expected:?}, the block has {found:?}")]
    Outcome { expected: Outcome, found: Outcome },
    #[error(
        "the recovery flag must be set if and only if a recovery is the block's only operation"
    )]
    RecoveryForm,
    /// A recovery that does not name the block before it, or does not begin a later log epoch.
    #[error("a recovery to log epoch {log_epoch} by {who:?} ({why:?}) does not continue the chain")]
    Recovery { who: String, why: String, log_epoch: u64 },
    /// The state root in the header is wrong. Reported once, until the roots match again.
    #[error("state root mismatch: computed {expected}, the header has {found}")]
    StateRoot { expected: Digest, found: Digest },
    #[error("state key count mismatch: computed {expected}, the header has {found}")]
    StateKeys { expected: u64, found: u64 },
    #[error("log root mismatch at size {size}: computed {expected}, the checkpoint has {found}")]
    LogRoot { size: u64, expected: Digest, found: Digest },
}

impl FindingKind {
    /// The name of this kind in reports.
    pub fn name(&self) -> &'static str {
        match self {
            FindingKind::HeaderMalformed(_) => "header_malformed",
            FindingKind::OtherVault { .. } => "other_vault",
            FindingKind::Height { .. } => "height",
            FindingKind::PreviousHash { .. } => "previous_hash",
            FindingKind::TimeWentBack { .. } => "time_went_back",
            FindingKind::BlockTime { .. } => "block_time",
            FindingKind::EntryPosition { .. } => "entry_position",
            FindingKind::DirectoryGenesis { .. } => "directory_genesis",
            FindingKind::TransactionsMisplaced { .. } => "transactions_misplaced",
            FindingKind::TransactionCount { .. } => "transaction_count",
            FindingKind::TransactionRoot { .. } => "transaction_root",
            FindingKind::TransactionMalformed(_) => "transaction_malformed",
            FindingKind::NoOperations => "no_operations",
            FindingKind::TransactionTime { .. } => "transaction_time",
            FindingKind::NotOfDirectory { .. } => "not_of_directory",
            FindingKind::Sequence { .. } => "sequence",
            FindingKind::SequenceRequested { .. } => "sequence_asked",
            FindingKind::ContractMixed { .. } => "contract_mixed",
            FindingKind::RelationshipTooLong => "relationship_too_long",
            FindingKind::ConditionFailed { .. } => "condition_failed",
            FindingKind::Outcome { .. } => "outcome",
            FindingKind::RecoveryForm => "recovery_form",
            FindingKind::Recovery { .. } => "recovery",
            FindingKind::StateRoot { .. } => "state_root",
            FindingKind::StateKeys { .. } => "state_keys",
            FindingKind::LogRoot { .. } => "log_root",
        }
    }

    /// The expected and the found value, for the kinds that compare two values.
    pub fn expected_and_found(&self) -> Option<(String, String)> {
        let both = |expected: &dyn std::fmt::Display, found: &dyn std::fmt::Display| {
            Some((expected.to_string(), found.to_string()))
        };
        match self {
            FindingKind::OtherVault { expected, found } => both(expected, found),
            FindingKind::Height { expected, found }
            | FindingKind::BlockTime { expected, found }
            | FindingKind::TransactionTime { expected, found }
            | FindingKind::StateKeys { expected, found }
            | FindingKind::Sequence { expected, found, .. }
            | FindingKind::SequenceRequested { requested: expected, found, .. } => {
                both(expected, found)
            }
            FindingKind::TransactionCount { expected, found } => both(expected, found),
            FindingKind::PreviousHash { expected, found }
            | FindingKind::TransactionRoot { expected, found }
            | FindingKind::StateRoot { expected, found }
            | FindingKind::LogRoot { expected, found, .. } => both(expected, found),
            FindingKind::ConditionFailed { condition, found } => both(condition, found),
            FindingKind::Outcome { expected, found } => {
                Some((format!("{expected:?}"), format!("{found:?}")))
            }
            _ => None,
        }
    }
}
