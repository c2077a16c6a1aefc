//! Commands that change the cluster metadata (`_system`), and their results.
//!
//! Each command is planned against the current entities. The set and delete operations of its [`CommandPlan`] are its
//! entire effect, and become one transaction in `_system`'s own chain.
//!
//! The crate is deterministic and does no I/O. The shard state machine calls [`plan`] when it applies a command.
//!
//! Body: `kind u8 ‖ fields`; each command's type describes its fields. Integers are big-endian.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_types::Operation;
use ledger_types::limits::OPERATIONS_MAX;

mod access;
mod bootstrap_cluster;
mod draft;
pub mod entity;
pub mod feature_level;
mod metadata_command;
mod namespaces;
mod nodes;
mod recover_quorum;
pub mod relocation;
mod replicas;
mod restore_vault;
mod result;
#[cfg(test)]
mod script;
mod shards;
mod trust_bundles;
pub mod vault_move;
mod vaults;

pub use access::{GRANTS_MAX, RemoveGrant, SetAccessMode, SetGrant};
pub use bootstrap_cluster::{BootstrapCluster, INITIAL_MEMBERS_MAX, InitialMember};
pub use draft::EntityView;
pub use entity::{FIRST_BUNDLE, FIRST_OWNER_EPOCH, FIRST_REPLICA_ID, PUBLIC_ID_MAX};
pub use metadata_command::InvalidCommand;
pub use namespaces::{
    CreateNamespace, CreateNamespaceAs, DeleteNamespace, LIVE_VAULTS_COUNTED_MAX, RenameNamespace,
    check_namespace_name,
};
pub use nodes::{NodeIntent, RaiseFeatureLevel, RegisterNode, RetireNode, SetNodeState};
pub use recover_quorum::{Keeper, REOPENED_VAULTS_MAX, RecoverQuorum, ReopenVaults};
pub use relocation::{BeginRelocation, EndRelocation};
pub use replicas::{ChangeReplicas, FinishChange, RemoveTombstones, TOMBSTONES_PER_COMMAND_MAX};
pub use restore_vault::RestoreVault;
pub use result::{SystemFault, SystemRejection, SystemResult};
pub use shards::{
    CloseShard, CreateShards, CreateSibling, SHARDS_PER_COMMAND_MAX, SetReplicationFactor,
};
pub use trust_bundles::{BUNDLE_LINK_BYTES_MAX, StoreBundleLink};
pub use vault_move::{BeginVaultMove, DecideVaultMove, EndVaultMove, ReleasedTip};
pub use vaults::{ActivateVault, CreateVault, DeleteVault, FinishDeleteVault, Retention};

use draft::Draft;
use metadata_command::{MetadataCommand, Reply};
use result::PlanError;

/// Defines the kinds of `_system` commands from rows `number => type`. The types are [`MetadataCommand`]s.
macro_rules! system_command_table {
    ($($(#[$doc:meta])* $code:literal => $command:ident,)+) => {
        /// A command that changes the cluster metadata in `_system`.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum SystemCommand {
            $($(#[$doc])* $command($command),)+
        }

        impl SystemCommand {
            /// Encodes the command. Fails if a field is invalid, so that such a command never enters the log, where it
            /// would stop every replica.
            pub fn encode(&self) -> Result<Vec<u8>, InvalidCommand> {
                let mut body = Vec::new();
                let mut out = Writer::new(&mut body);
                match self {
                    $(SystemCommand::$command(command) => {
                        command.check()?;
                        out.u8($code);
                        command.write(&mut out);
                    })+
                }
                Ok(body)
            }

            /// Decodes a command. Fails on an unknown kind, an invalid field, or trailing bytes.
            pub fn decode(body: &[u8]) -> Result<SystemCommand, DecodeError> {
                let field = "metadata command kind";
                let mut reader = Reader::new(body);
                let command = match reader.u8(field)? {
                    $($code => {
                        let command = $command::read(&mut reader)?;
                        command.check()?;
                        SystemCommand::$command(command)
                    })+
                    value => return Err(DecodeError::UnknownValue { field, value: value.into() }),
                };
                reader.finish()?;
                Ok(command)
            }

            fn plan(&self, draft: &mut Draft<'_>) -> Reply {
                let needs_cluster = match self {
                    $(SystemCommand::$command(_) => $command::NEEDS_CLUSTER,)+
                };
                if needs_cluster && !draft.has_cluster()? {
                    return Err(SystemRejection::NotBootstrapped.into());
                }
                match self {
                    $(SystemCommand::$command(command) => command.plan(draft),)+
                }
            }
        }

        impl SystemCommand {
            /// The lowest feature level at which the command in `body` may be proposed.
            pub fn first_level(body: &[u8]) -> u16 {
                match body.first().copied() {
                    $(Some($code) => $command::FIRST_LEVEL,)+
                    _ => feature_level::FEATURE_LEVEL_MIN,
                }
            }

            /// True if the command adds data, so that a node with a full disk rejects it.
            pub fn adds_data(&self) -> bool {
                match self {
                    $(SystemCommand::$command(_) => $command::ADDS_DATA,)+
                }
            }
        }
    };
}

system_command_table! {
    /// Records the cluster and its initial members.
    1 => BootstrapCluster,
    /// Assigns an ID to a node, or updates its address.
    2 => RegisterNode,
    /// Creates data shards until there are enough.
    3 => CreateShards,
    /// Creates a namespace.
    4 => CreateNamespace,
    /// Assigns an id and a shard to a new vault.
    5 => CreateVault,
    /// Records that a vault has its first block.
    6 => ActivateVault,
    /// Stores the proof of a trust bundle.
    9 => StoreBundleLink,
    /// Deletes a vault for clients; its shard then seals it.
    10 => DeleteVault,
    /// Deletes a namespace without vaults.
    11 => DeleteNamespace,
    /// Records that a vault's shard has sealed it.
    12 => FinishDeleteVault,
    /// Raises the cluster's feature level.
    13 => RaiseFeatureLevel,
    /// Adds, removes or exchanges replicas of a shard.
    14 => ChangeReplicas,
    /// Records that a shard has its new voters.
    15 => FinishChange,
    /// Removes the tombstones of replicas that their nodes have deleted.
    16 => RemoveTombstones,
    /// Marks nodes as active, draining or being decommissioned.
    17 => SetNodeState,
    /// Removes a decommissioned node that is empty.
    18 => RetireNode,
    /// Sets how many replicas each data shard should have.
    19 => SetReplicationFactor,
    /// Creates a shard on the nodes of another one.
    20 => CreateSibling,
    /// Begins an ownership transfer of vaults to a shard on the same nodes.
    21 => BeginVaultMove,
    /// Commits or aborts an ownership transfer.
    22 => DecideVaultMove,
    /// Removes the record of an ownership transfer.
    23 => EndVaultMove,
    /// Removes a shard without vaults.
    24 => CloseShard,
    /// Begins to move vaults to a shard on other nodes.
    25 => BeginRelocation,
    /// Ends a relocation, leaving the vaults on their current shard.
    26 => EndRelocation,
    /// Creates a namespace under an id that the caller chose.
    30 => CreateNamespaceAs,
    /// Renames a namespace.
    31 => RenameNamespace,
    /// Assigns a shard to a vault that is restored from a snapshot, keeping its original ID.
    32 => RestoreVault,
    /// Removes lost nodes, and recovers the shards that lost their quorum with them.
    33 => RecoverQuorum,
    /// Advances the log epochs of a recovered shard's vaults.
    34 => ReopenVaults,
    /// Grants a role to an identity.
    35 => SetGrant,
    /// Revokes a role from an identity.
    36 => RemoveGrant,
    /// Enables or disables authorization.
    37 => SetAccessMode,
}

/// A planned command: its complete effect and its result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommandPlan {
    /// Set and delete operations in key order. Empty if nothing changes: then there is no transaction.
    pub operations: Vec<Operation>,
    /// The result for the proposer.
    pub result: SystemResult,
}

/// Computes the effect and the result of the command in `body`, at the block's time in Unix nanoseconds.
pub fn plan(body: &[u8], time_ns: u64, view: &dyn EntityView) -> Result<CommandPlan, SystemFault> {
    let command = SystemCommand::decode(body)?;
    let mut draft = Draft::new(view, time_ns);
    let (operations, result) = match command.plan(&mut draft) {
        Ok(result) => (draft.into_operations()?, result),
        Err(PlanError::Rejected(rejection)) => (Vec::new(), SystemResult::Rejected(rejection)),
        Err(PlanError::Fault(fault)) => return Err(fault),
    };
    if operations.len() > OPERATIONS_MAX {
        // A transaction over the size limits could not be decoded by any replica.
        let rejection = SystemRejection::TooManyChanges { max: OPERATIONS_MAX as u64 };
        return Ok(CommandPlan {
            operations: Vec::new(),
            result: SystemResult::Rejected(rejection),
        });
    }
    Ok(CommandPlan { operations, result })
}

#[cfg(test)]
mod tests;
