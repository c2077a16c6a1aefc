//! Commands of the replicated log: the table of command kinds and the trait that each implements.
//!
//! Each command has its own module. Only data that this build can fully decode may enter a log: a committed entry that
//! apply cannot decode stops every replica of its shard at every start, so it must never be proposed. The order in
//! which entries, vaults and blocks are processed is defined by [`crate::apply`].

// A panic here stops every replica of a shard, at every start (decision 0057).
#![cfg_attr(
    not(test),
    deny(
        clippy::arithmetic_side_effects,
        clippy::cast_possible_truncation,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::unreachable
    )
)]

pub mod adopt_vault;
pub mod finish_restore;
pub mod init_vault;
pub mod purge_vault;
pub mod record_checkpoint;
pub mod release_vault;
pub mod restore_blocks;
mod restore_rules;
pub(crate) mod result;
pub mod seal_vault;
pub mod set_retention;
pub(crate) mod system;
mod write;

use ledger_meta_commands::{PUBLIC_ID_MAX, SystemCommand};
use ledger_proof::EntryPosition;
use ledger_proof::encoding::DecodeError;
use ledger_types::{OwnerEpoch, ShardId, VaultRef};

use crate::apply::block::BlockBuilder;
use crate::apply::output::{ApplyFault, ApplyOutput};
use crate::apply::session_eviction::SessionLimits;
use crate::apply::vault_batch::VaultBatch;
use crate::entry::{Command, EntryData, FEATURE_LEVEL_MIN, TimeTrust};
use crate::rows::{OwnedRow, OwnedState};
use crate::view::StateView;

pub use result::{
    BlockRule, CommandResult, CommittedWrite, RestoreProgress, RestoreRejection, WriteResult,
};
pub use write::WriteCommand;

/// A kind of replicated command. Each also has public `encode` and `decode` methods for its body. `decode` rejects
/// anything that must not enter the log, including trailing bytes.
pub(crate) trait ReplicatedCommand: Sized {
    /// Vaults that accept this kind of command.
    const SCOPE: Scope;

    /// The lowest feature level at which the command may be proposed. A new kind uses the level introduced with it, at
    /// which builds that lack the kind stop.
    const FIRST_LEVEL: u16 = FEATURE_LEVEL_MIN;

    /// The decoded form of the command, held between decoding and apply.
    type Prepared;

    /// The lowest feature level at which this command body may be proposed. Override it if some bodies need a higher
    /// level.
    fn first_level(_body: &[u8]) -> u16 {
        Self::FIRST_LEVEL
    }

    /// True if the command adds persistent data and therefore needs free disk space on the shard's voters.
    fn adds_data(&self) -> bool {
        false
    }

    /// Number of state operations that the command executes, if known. Otherwise its cost is estimated from its size.
    fn operation_count(&self) -> Option<usize> {
        None
    }

    /// Decodes the body of a committed command, and registers the rows that it will read with the vault's batch, which
    /// loads those of all commands in one batch.
    fn prepare(body: &[u8], batch: &mut VaultBatch) -> Result<Self::Prepared, DecodeError>;

    /// Returns the result if the shard's ownership table decides it, in which case nothing may change. Most commands
    /// are rejected once the vault has moved to another shard or back from one.
    fn result_from_ownership(
        _command: &Self::Prepared,
        line: OwnedRow,
        owner_epoch: OwnerEpoch,
    ) -> Option<CommandResult> {
        let is_rejected = line.state == OwnedState::Released || line.owner_epoch != owner_epoch;
        is_rejected.then_some(CommandResult::WrongShard { owner_epoch: Some(line.owner_epoch) })
    }

    /// Applies the command. Must depend only on the state and the log, so that all replicas agree. An error stops the
    /// replica, so anything that a proposer can cause must be reported as a result instead.
    fn apply(
        command: Self::Prepared,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault>;
}

/// Defines the body of a command without fields: one version byte. Errors name it by `$field`.
macro_rules! body_without_fields {
    ($command:ident, $field:literal) => {
        impl $command {
            /// Encodes the body.
            pub fn encode(&self) -> Vec<u8> {
                vec![1]
            }

            /// Decodes a body. Fails on an unknown version or trailing bytes.
            pub fn decode(body: &[u8]) -> Result<$command, DecodeError> {
                ledger_proof::Reader::versioned(body, 1, $field)?.finish().map(|()| $command)
            }
        }
    };
}

pub(crate) use body_without_fields;

/// The vaults that accept a command. Only the leader of a vault's shard can propose it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Scope {
    /// Vaults of all namespaces except the system namespace.
    pub data: bool,
    /// `_system`, in its own shard.
    pub system: bool,
    /// The vault need not exist yet.
    pub missing: bool,
    /// The vault may be deleted.
    pub deleted: bool,
    /// The command changes the vault's owner and does its own ownership check.
    pub changes_owner: bool,
}

impl Scope {
    /// Any client vault, from its creation until its deletion.
    pub(crate) const DATA: Scope =
        Scope { data: true, system: false, missing: false, deleted: false, changes_owner: false };

    /// True if a vault in this shard can accept the command at all.
    pub(crate) fn includes(self, shard: ShardId, vault: VaultRef) -> bool {
        match vault.namespace == VaultRef::SYSTEM.namespace {
            true => self.system && (shard, vault) == (ShardId::SYSTEM, VaultRef::SYSTEM),
            // Higher IDs are never assigned, and the key range of the highest vault has no end.
            false => self.data && vault.namespace.0 <= PUBLIC_ID_MAX,
        }
    }
}

/// The context in which a command is applied: its log position and the vault's state after the preceding commands.
pub(crate) struct CommandContext<'a> {
    /// The entry's log position and timestamp.
    pub entry: EntryPosition,
    pub time_trust: TimeTrust,
    /// The command's index in the entry.
    pub position: u32,
    /// Owner epoch under which the command was proposed.
    pub owner_epoch: OwnerEpoch,
    pub batch: &'a mut VaultBatch,
    /// The block that the entry adds to the vault, if a command has started one.
    pub block: &'a mut Option<BlockBuilder>,
    /// Retention limits for idempotency keys.
    pub limits: SessionLimits,
    /// This vault's part of the batch output.
    pub output: &'a mut ApplyOutput,
    /// View of the store, including the writes of all earlier batches.
    pub view: &'a dyn StateView,
}

impl CommandContext<'_> {
    /// The vault, and the block that the entry adds to it.
    pub(crate) fn block(&mut self) -> (&mut VaultBatch, &mut BlockBuilder) {
        let (batch, entry, time_trust) = (&mut *self.batch, self.entry, self.time_trust);
        let block = self.block.get_or_insert_with(|| BlockBuilder::new(batch, entry, time_trust));
        (batch, block)
    }
}

/// Defines the command kinds from rows `number => kind(type)`. The types are [`ReplicatedCommand`]s and are dispatched
/// statically, because this is the write path. A new command must get a number that has never been used.
macro_rules! command_table {
    ($($(#[$doc:meta])* $code:literal => $kind:ident($command:ty),)+) => {
        /// The kind of a command. The numbers are in the log and never change meaning.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum CommandKind {
            $($(#[$doc])* $kind = $code,)+
        }

        /// A decoded command of a committed entry, whose rows are registered for loading.
        pub(crate) enum PreparedCommand {
            $($kind(<$command as ReplicatedCommand>::Prepared),)+
        }

        impl CommandKind {
            /// Decodes the number in the log; `None` if unknown, which stops the replica.
            pub fn from_code(code: u8) -> Option<CommandKind> {
                match code {
                    $($code => Some(CommandKind::$kind),)+
                    _ => None,
                }
            }

            /// The lowest feature level at which a command may be proposed.
            pub(crate) fn first_level(self, body: &[u8]) -> u16 {
                match self {
                    $(CommandKind::$kind => <$command>::first_level(body),)+
                }
            }

            /// Fails if the command's body does not decode completely.
            fn check(self, command: &Command<'_>) -> Result<CheckedCommand, DecodeError> {
                match self {
                    $(CommandKind::$kind => {
                        <$command>::decode(command.body).map(|one| describe(self, command, &one))
                    })+
                }
            }

            /// Decodes a committed command and registers the rows that it will read.
            pub(crate) fn prepare(
                self,
                body: &[u8],
                batch: &mut VaultBatch,
            ) -> Result<PreparedCommand, DecodeError> {
                match self {
                    $(CommandKind::$kind => {
                        <$command>::prepare(body, batch).map(PreparedCommand::$kind)
                    })+
                }
            }
        }

        impl PreparedCommand {
            pub(crate) fn scope(&self) -> Scope {
                match self {
                    $(PreparedCommand::$kind(_) => <$command>::SCOPE,)+
                }
            }

            /// Returns the result if the shard's ownership table decides it.
            pub(crate) fn result_from_ownership(
                &self,
                line: OwnedRow,
                owner_epoch: OwnerEpoch,
            ) -> Option<CommandResult> {
                match self {
                    $(PreparedCommand::$kind(command) => {
                        <$command>::result_from_ownership(command, line, owner_epoch)
                    })+
                }
            }

            pub(crate) fn apply(
                self,
                context: &mut CommandContext<'_>,
            ) -> Result<CommandResult, ApplyFault> {
                match self {
                    $(PreparedCommand::$kind(command) => <$command>::apply(command, context),)+
                }
            }
        }
    };
}

command_table! {
    /// A client's transaction on one vault.
    1 => Write(WriteCommand),
    /// Creates a vault's genesis block.
    2 => InitVault(init_vault::InitVault),
    /// Changes `_system`; shard 0 only.
    3 => System(SystemCommand),
    /// Records a signed checkpoint of a vault's log.
    4 => RecordCheckpoint(record_checkpoint::RecordCheckpoint),
    /// Seals a deleted vault.
    6 => SealVault(seal_vault::SealVault),
    /// Removes the data of a deleted vault.
    7 => PurgeVault(purge_vault::PurgeVault),
    /// Releases a vault for an ownership transfer.
    8 => ReleaseVault(release_vault::ReleaseVault),
    /// Makes the shard the owner of a released vault.
    9 => AdoptVault(adopt_vault::AdoptVault),
    /// Changes how many blocks of a vault stay readable.
    16 => SetRetention(set_retention::SetRetention),
    /// Appends blocks from a snapshot to a vault that is being restored.
    17 => RestoreBlocks(restore_blocks::RestoreBlocks),
    /// Completes a vault's restore.
    18 => FinishRestore(finish_restore::FinishRestore),
}

/// Latest allowed entry time, in the year 2262: the state machine adds to times, and no sum may overflow.
const TIME_NS_MAX: u64 = i64::MAX as u64;

/// Fails if entry data could not be applied: it does not decode completely, or was proposed under a feature level
/// that this node does not support; `known_level` is the highest that it does. Empty data is a new leader's first
/// entry.
pub fn check_entry_data(data: &[u8], known_level: u16) -> Result<(), DecodeError> {
    if data.is_empty() {
        return Ok(());
    }
    let entry = EntryData::decode(data)?;
    if !(FEATURE_LEVEL_MIN..=known_level).contains(&entry.feature_level) {
        let (field, value) = ("feature level", entry.feature_level.into());
        return Err(DecodeError::UnknownValue { field, value });
    }
    if entry.time_ns > TIME_NS_MAX {
        let rule = "is beyond the year 2262";
        return Err(DecodeError::Invalid { field: "entry time", rule });
    }
    for command in &entry.commands {
        if check_command(command)?.first_level > entry.feature_level {
            let rule = "requires a higher feature level than its entry has";
            return Err(DecodeError::Invalid { field: "command", rule });
        }
    }
    Ok(())
}

/// Properties of a successfully decoded command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckedCommand {
    /// The command's kind.
    pub kind: CommandKind,
    /// Vault that the command changes.
    pub vault: VaultRef,
    /// The command adds persistent data and therefore needs free disk space on the shard's voters.
    pub adds_data: bool,
    /// The lowest cluster feature level at which the command may be proposed.
    pub first_level: u16,
    /// Estimated cost of applying the command, in small operations; at least 1.
    pub cost: u64,
}

/// Fails if a command is of an unknown kind, or its body does not decode completely.
pub fn check_command(command: &Command<'_>) -> Result<CheckedCommand, DecodeError> {
    kind_of(command)?.check(command)
}

fn describe<C: ReplicatedCommand>(
    kind: CommandKind,
    command: &Command<'_>,
    decoded: &C,
) -> CheckedCommand {
    /// Assumed size of an operation in a command that does not count them.
    const OPERATION_BYTES: usize = 64;
    /// Bytes of large values that take as long to apply as one small operation.
    const VALUE_BYTES_PER_OPERATION: usize = 2048;
    let bytes = command.body.len();
    let operations = decoded.operation_count().unwrap_or(bytes / OPERATION_BYTES);
    CheckedCommand {
        kind,
        vault: command.vault,
        adds_data: decoded.adds_data(),
        first_level: C::first_level(command.body),
        cost: operations.max(bytes / VALUE_BYTES_PER_OPERATION).max(1) as u64,
    }
}

/// True if an encoded command must not be proposed yet in a cluster of this feature level. Does not check its body.
pub(crate) fn is_too_new(command: &[u8], level: u16) -> bool {
    let first_level = |command| Ok(kind_of(&command)?.first_level(command.body));
    Command::decode(command).and_then(first_level).is_ok_and(|first| first > level)
}

fn kind_of(command: &Command<'_>) -> Result<CommandKind, DecodeError> {
    let (field, value) = ("command kind", command.kind.into());
    CommandKind::from_code(command.kind).ok_or(DecodeError::UnknownValue { field, value })
}

#[cfg(test)]
mod tests;
