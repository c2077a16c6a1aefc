//! Commands that change the cluster metadata (`_system`), and their results.
//!
//! Each command is planned against the current entities. The set and delete operations of its [`CommandPlan`] are its
//! entire effect, and become one transaction in `_system`'s own chain.
//!
//! Body: `kind u8 ‖ fields`; each command's type describes its fields. Integers are big-endian.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::{ReadFault, Transaction, hash};
use ledger_types::limits::OPERATIONS_MAX;
use ledger_types::{Dedup, Operation, StateKey, TxId, VaultRef};

mod access;
mod bootstrap_cluster;
mod draft;
pub mod entity;
pub mod vault_move;
mod metadata_command;
mod namespaces;
mod nodes;
mod recover_quorum;
pub mod relocation;
mod replicas;
mod restore_vault;
pub(crate) mod result;
#[cfg(test)]
pub(crate) mod script;
mod shards;
mod trust_bundles;
mod vaults;

pub use access::{GRANTS_MAX, RemoveGrant, SetAccessMode, SetGrant};
pub use bootstrap_cluster::{BootstrapCluster, INITIAL_MEMBERS_MAX, InitialMember};
pub use draft::EntityView;
pub use entity::{FIRST_BUNDLE, FIRST_OWNER_EPOCH, FIRST_REPLICA_ID, PUBLIC_ID_MAX};
pub use vault_move::{BeginVaultMove, DecideVaultMove, EndVaultMove};
pub use metadata_command::InvalidCommand;
pub use namespaces::{
    CreateNamespace, CreateNamespaceAs, DeleteNamespace, LIVE_VAULTS_COUNTED_MAX, RenameNamespace,
    check_namespace_name,
};
pub use nodes::{NodeIntent, RaiseFeatureLevel, RegisterNode, RetireNode, SetNodeState};
pub use recover_quorum::{Keeper, REOPENED_VAULTS_MAX, RecoverQuorum, ReopenVaults};
pub use relocation::{BeginRelocation, EndRelocation};
pub use replicas::{
    ChangeReplicas, FinishChange, FinishReplacement, RemoveTombstones, ReplaceReplica,
    TOMBSTONES_PER_COMMAND_MAX,
};
pub use restore_vault::RestoreVault;
pub use result::{SystemFault, SystemRejection, SystemResult};
pub use shards::{
    CloseShard, CreateShards, CreateSibling, SHARDS_PER_COMMAND_MAX, SetReplicationFactor,
};
pub use trust_bundles::{BUNDLE_LINK_BYTES_MAX, StoreBundleLink};
pub use vaults::{ActivateVault, CreateVault, DeleteVault, FinishDeleteVault, Retention};

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::output::ApplyFault;
use crate::apply::slots::LiveRow;
use crate::apply::vault_batch::VaultBatch;
use crate::rows::{latest_key, prefix_end, split_latest};
use crate::view::{Family, StateView, try_scan};
use draft::Draft;
use metadata_command::{Reply, MetadataCommand};
use result::PlanError;

/// The client name in `_system`'s own transactions.
pub(super) const SYSTEM_CLIENT: &str = "_system";

/// Defines the kinds of `_system` commands from rows `number => type`. The types are [`MetadataCommand`]s.
macro_rules! system_command_table {
    ($($(#[$doc:meta])* $code:literal => $command:ident,)+) => {
        /// A change of `_system`.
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

        impl ReplicatedCommand for SystemCommand {
            const SCOPE: Scope = Scope { data: false, system: true, ..Scope::DATA };
            /// The raw body. It is decoded only at apply, so that a command addressed to another vault is rejected
            /// undecoded.
            type Prepared = Vec<u8>;

            fn first_level(body: &[u8]) -> u16 {
                match body.first().copied() {
                    $(Some($code) => $command::FIRST_LEVEL,)+
                    _ => 1,
                }
            }

            fn adds_data(&self) -> bool {
                match self {
                    $(SystemCommand::$command(_) => $command::ADDS_DATA,)+
                }
            }

            fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<Vec<u8>, DecodeError> {
                Ok(body.to_vec())
            }

            fn apply(
                body: Vec<u8>,
                context: &mut CommandContext<'_>,
            ) -> Result<CommandResult, ApplyFault> {
                commit(&body, context)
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
    /// Replaces a replica of a shard with one on another node, in logs of earlier builds.
    7 => ReplaceReplica,
    /// Records that a replacement is complete, in logs of earlier builds.
    8 => FinishReplacement,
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
    /// Assigns a shard to a vault of a snapshot, under the id that it had.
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
        // No replica could decode the transaction again.
        let rejection = SystemRejection::TooManyChanges { max: OPERATIONS_MAX as u64 };
        return Ok(CommandPlan { operations: Vec::new(), result: SystemResult::Rejected(rejection) });
    }
    Ok(CommandPlan { operations, result })
}

/// Commits the plan of a command as one transaction; a plan without operations commits nothing.
#[expect(clippy::expect_used, reason = "a draft makes no conditional operations")]
fn commit(body: &[u8], context: &mut CommandContext<'_>) -> Result<CommandResult, ApplyFault> {
    let (view, tx_id) = (context.view, own_tx_id(context));
    let (batch, block) = context.block();
    let CommandPlan { operations, result } =
        plan(body, block.time_ns(), &BatchEntities { batch, view })?;
    if !operations.is_empty() {
        let targets: Vec<_> =
            operations.iter().map(|operation| batch.slots.target(operation)).collect();
        batch.load(view)?;
        let operations = block
            .execute(&mut batch.slots, operations, &targets)
            .expect("metadata operations have no conditions");
        block.push(&Transaction {
            tx_id,
            client: SYSTEM_CLIENT.to_owned(),
            dedup: Dedup::None,
            assigned_sequence: 0,
            actor: String::new(),
            timestamp_ns: block.entry_time_ns(),
            operations,
        });
    }
    Ok(CommandResult::System(result))
}

/// Derives the ID of a system-generated transaction from the log position of its command.
#[expect(clippy::expect_used, reason = "both lengths are constants")]
pub(super) fn own_tx_id(context: &CommandContext<'_>) -> TxId {
    let mut place = [0; 20];
    place[..8].copy_from_slice(&context.entry.shard.to_be_bytes());
    place[8..16].copy_from_slice(&context.entry.index.to_be_bytes());
    place[16..].copy_from_slice(&context.position.to_be_bytes());
    let digest = hash::plain(&place);
    TxId(*digest.0.first_chunk().expect("a digest is longer than an id"))
}

/// The entities of `_system` as a command of a batch sees them: the store, overlaid with what the batch has changed. Loads no
/// row into the batch.
pub(crate) struct BatchEntities<'a> {
    /// The vault of `_system`.
    pub batch: &'a VaultBatch,
    pub view: &'a dyn StateView,
}

impl EntityView for BatchEntities<'_> {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        let key = StateKey::entity(key);
        if let Some(live) = self.batch.slots.loaded(&key) {
            return Ok(live.map(|live| live.value().to_vec()));
        }
        let row = self.view.get(Family::Latest, &latest_key(self.batch.vault(), key.as_bytes()))?;
        row.map(|row| Ok(value_of(&row)?.to_vec())).transpose()
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        self.scan_after(prefix, "", visit)
    }

    fn scan_after(
        &self,
        prefix: &str,
        after: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let (prefix, after) = (StateKey::entity(prefix), StateKey::entity(after));
        let changed = self.batch.slots.loaded_from(&prefix);
        let mut changed = changed.filter(|(key, _)| **key > after).peekable();
        let [all, from] = [&prefix, std::cmp::max(&prefix, &after)]
            .map(|key| latest_key(self.batch.vault(), key.as_bytes()));
        let mut wanted = true;
        let malformed = || ReadFault::Corrupt { what: "malformed entity state key" };
        // Deleted entities have no value, and are skipped.
        let mut offer = |key: &[u8], value: Option<&[u8]>| -> Result<bool, ReadFault> {
            let key = StateKey::as_entity(key).ok_or_else(malformed)?;
            Ok(value.is_none_or(|value| visit(key, value)))
        };
        try_scan(self.view, Family::Latest, &from, &prefix_end(&all), |key, row| {
            let key = key.get(VaultRef::LEN..).ok_or_else(malformed)?;
            if key == after.as_bytes() {
                return Ok(true);
            }
            while let Some((earlier, live)) = changed.next_if(|(of, _)| of.as_bytes() < key) {
                wanted = offer(earlier.as_bytes(), live.map(LiveRow::value))?;
                if !wanted {
                    return Ok(false);
                }
            }
            wanted = match changed.next_if(|(of, _)| of.as_bytes() == key) {
                Some((_, live)) => offer(key, live.map(LiveRow::value))?,
                None => offer(key, Some(value_of(row)?))?,
            };
            Ok(wanted)
        })?;
        while wanted && let Some((key, live)) = changed.next() {
            wanted = offer(key.as_bytes(), live.map(LiveRow::value))?;
        }
        Ok(())
    }
}

fn value_of(row: &[u8]) -> Result<&[u8], ReadFault> {
    let (_, value) = split_latest(row)
        .ok_or(ReadFault::Corrupt { what: "latest row does not start with a record" })?;
    Ok(value)
}

#[cfg(test)]
mod tests;
