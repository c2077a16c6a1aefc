//! Output types of apply: row writes, command results, new blocks and fatal errors.

use ledger_meta_commands::SystemFault;
use ledger_proof::ReadFault;
use ledger_proof::encoding::DecodeError;
use ledger_types::{Digest, ShardId, VaultRef};
use thiserror::Error;

use crate::command::result::CommandResult;
use crate::view::RowWrite;

/// A fatal error that stops the replica. Never returned to a client.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum ApplyFault {
    /// Stored state could not be read.
    #[error(transparent)]
    Read(#[from] ReadFault),
    #[error("shard {0} has no state on this node")]
    UnknownShard(ShardId),
    #[error("shard {shard}: log gap: entry {found} follows applied entry {applied}")]
    Gap { shard: ShardId, applied: u64, found: u64 },
    /// An entry or one of its commands failed to decode.
    #[error("shard {shard}, entry {index}: {source}")]
    Decode { shard: ShardId, index: u64, source: DecodeError },
    #[error("shard {shard}, entry {index}: feature level {level} is newer than this build")]
    FeatureLevel { shard: ShardId, index: u64, level: u16 },
    #[error("shard {shard}, entry {index}: unknown command kind {kind}")]
    UnknownCommand { shard: ShardId, index: u64, kind: u8 },
    #[error(
        "shard {shard}, entry {index}: configuration change is missing its resulting membership"
    )]
    Members { shard: ShardId, index: u64 },
    /// A `_system` command cannot be planned.
    #[error(transparent)]
    System(#[from] SystemFault),
}

impl ApplyFault {
    /// True if a read failed although the stored state may be intact, so that the entries can be applied again.
    pub fn is_transient(&self) -> bool {
        match self {
            ApplyFault::Read(fault) | ApplyFault::System(SystemFault::Read(fault)) => {
                fault.is_transient()
            }
            _ => false,
        }
    }
}

/// A result and the command it belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommandReply {
    /// Shard whose log contains the command.
    pub shard: ShardId,
    /// Log index of the entry that contains the command.
    pub index: u64,
    /// The command's index within the entry.
    pub position: u32,
    /// Result of applying the command.
    pub result: CommandResult,
}

/// A sealed block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewBlock {
    /// Vault that the block belongs to.
    pub vault: VaultRef,
    /// Height; 0 for a new vault.
    pub height: u64,
    /// The block's hash.
    pub block_hash: Digest,
    /// Root of the state tree after the block.
    pub state_root: Digest,
    /// Block time, Unix nanoseconds.
    pub timestamp_ns: u64,
    /// The earliest expiry that a transaction of the block gave an entity, Unix seconds.
    pub soonest_expiry: Option<u64>,
}

/// A checkpoint that was recorded for a vault. After writing the batch, the caller checks its root against the local
/// block log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordedCheckpoint {
    /// Vault whose block log the checkpoint covers.
    pub vault: VaultRef,
    /// Number of blocks that the checkpoint covers.
    pub size: u64,
    /// The root in the signed checkpoint.
    pub root: Digest,
}

/// Row writes, results and blocks produced by applying a batch of entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ApplyOutput {
    /// Vaults whose rows in [`crate::rows::VAULT_FAMILIES`] are all deleted in the same write batch, before `rows`.
    pub erased: Vec<VaultRef>,
    /// Rows to write in one batch, in order; if two have the same key, the later one wins.
    pub rows: Vec<RowWrite>,
    /// Results, by shard, entry and position.
    pub replies: Vec<CommandReply>,
    /// Newly sealed blocks, in order for each vault.
    pub blocks: Vec<NewBlock>,
    /// Signed checkpoints that were recorded.
    pub checkpoints: Vec<RecordedCheckpoint>,
}
