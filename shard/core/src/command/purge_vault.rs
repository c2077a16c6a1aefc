//! `PurgeVault`: removes the data of a deleted vault from the shard that owns it.
//!
//! Every replica removes the same rows at the same log position. The vault's row and its row in the ownership table
//! remain, so that its ID is never reused. A vault that is not deleted is never purged, whatever the proposer assumed.
//!
//! Body: `0x01`. The vault and its owner epoch are in the command's envelope.

use ledger_proof::encoding::DecodeError;

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope, body_without_fields};
use crate::apply::output::ApplyFault;
use crate::apply::vault_batch::VaultBatch;
use crate::rows::VaultStatus;

/// Command that removes the data of a deleted vault.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PurgeVault;

body_without_fields!(PurgeVault, "purge vault version");

impl ReplicatedCommand for PurgeVault {
    const SCOPE: Scope = Scope { deleted: true, ..Scope::DATA };
    type Prepared = PurgeVault;

    fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<PurgeVault, DecodeError> {
        PurgeVault::decode(body)
    }

    /// Marks a deleted vault as purged; [`VaultBatch::erase`] follows at the end of the entry. No effect on a purged vault.
    fn apply(_: PurgeVault, context: &mut CommandContext<'_>) -> Result<CommandResult, ApplyFault> {
        let status = context.batch.row().status;
        Ok(match status {
            VaultStatus::Active
            | VaultStatus::ReadOnly
            | VaultStatus::Restoring
            | VaultStatus::Recovering => CommandResult::VaultNotDeleted,
            VaultStatus::Deleted => {
                context.batch.state_mut().row.status = VaultStatus::Purged;
                CommandResult::VaultPurged
            }
            VaultStatus::Purged => CommandResult::VaultPurged,
        })
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::{OwnerEpoch, StateKey, VaultRef};

    use super::*;
    use crate::apply::tests_harness::{
        EPOCH, Machine, command, command_at, create_vault, keyed, set, vault, write,
    };
    use crate::apply::{Applier, ApplyConfig, StateProof};
    use crate::command::CommandKind;
    use crate::command::seal_vault::SealVault;
    use crate::query::{self, QueryError};
    use crate::rows::{VAULT_FAMILIES, VaultRow};
    use crate::view::Family;

    const OTHER: VaultRef =
        VaultRef { namespace: ledger_types::NamespaceId(1), vault: ledger_types::VaultId(2) };

    fn delete() -> Vec<u8> {
        command_at(vault(), EPOCH, CommandKind::SealVault, &SealVault.encode())
    }

    fn purge_at(epoch: OwnerEpoch) -> Vec<u8> {
        command_at(vault(), epoch, CommandKind::PurgeVault, &PurgeVault.encode())
    }

    fn purge() -> Vec<u8> {
        purge_at(EPOCH)
    }

    /// Number of a vault's data rows, by column family.
    fn rows_of(machine: &Machine, vault: VaultRef) -> Vec<usize> {
        let prefix = vault.to_bytes();
        let count = |family| {
            machine.rows.family(family).filter(|(key, _)| key.starts_with(&prefix)).count()
        };
        VAULT_FAMILIES.map(count).to_vec()
    }

    /// Returns a machine with two vaults that have rows in every column family.
    fn populated_machine() -> Machine {
        let mut machine =
            Machine::with(ApplyConfig { tree_flush_blocks: 4, ..ApplyConfig::default() });
        machine.commands(&[create_vault(OTHER)]);
        for batch in 0..30u8 {
            let operations: Vec<_> =
                (0..4).map(|key| set(&format!("key{}", 7 * batch % 9 + key), "value")).collect();
            let writes =
                [vault(), OTHER].map(|vault| command(vault, &keyed(batch + 1, &operations)));
            machine.commands(&writes);
        }
        for vault in [vault(), OTHER] {
            assert!(rows_of(&machine, vault).iter().all(|count| *count > 0), "{vault}");
        }
        machine
    }

    fn prove(machine: &mut Machine, vault: VaultRef) -> Result<StateProof, QueryError> {
        machine.applier.prove(vault, &[StateKey::entity("key1")], None, &machine.rows)
    }

    #[test]
    fn purge_leaves_only_the_vault_row() {
        let mut machine = populated_machine();
        let other = rows_of(&machine, OTHER);
        machine.commands(&[delete()]);
        let ended = machine.vault_row(vault());
        let entry = machine.entry(&[purge()]);
        let output = machine.apply_batch(&[entry]);
        assert_eq!(output.replies[0].result, CommandResult::VaultPurged);
        assert_eq!((output.erased.as_slice(), output.blocks.len()), (&[vault()][..], 0));
        assert_eq!(rows_of(&machine, vault()), [0; 5]);
        let row = machine.vault_row(vault());
        assert_eq!(row, VaultRow { applied_index: machine.last_index, ..ended.purged() });
        let of = |row: &VaultRow| (row.height, row.block_hash, row.log_root, row.deleted_at_ns);
        assert_eq!(of(&row), of(&ended), "the final tip is preserved");
        // Only the vault's own row is left.
        assert_eq!(query::vault_row(&machine.rows, vault()), Err(QueryError::UnknownVault));
        assert_eq!(prove(&mut machine, vault()), Err(QueryError::UnknownVault));
        machine.restart();
        assert_eq!(prove(&mut machine, vault()), Err(QueryError::UnknownVault));
        // The other vault is unchanged.
        assert_eq!(rows_of(&machine, OTHER), other);
        assert!(prove(&mut machine, OTHER).is_ok());
        machine.check(OTHER);
    }

    #[test]
    fn purged_vault_rejects_writes_and_recreation() {
        let mut machine = populated_machine();
        machine.commands(&[delete(), purge()]);
        for _ in 0..2 {
            let put = command(vault(), &write(&[set("a", "1")]));
            let results = machine.commands(&[purge(), delete(), create_vault(vault()), put]);
            assert_eq!(results[0], CommandResult::VaultPurged);
            assert_eq!(results[1..], vec![CommandResult::VaultDeleted; 3]);
            assert_eq!(rows_of(&machine, vault()), [0; 5]);
            let row = machine.vault_row(vault());
            assert_eq!(row, VaultRow { applied_index: machine.last_index, ..row.purged() });
            machine.restart();
        }
    }

    #[test]
    fn purge_requires_deleted_vault_and_current_owner() {
        let mut machine = populated_machine();
        let before = rows_of(&machine, vault());
        let wrong = OwnerEpoch(EPOCH.0 + 1);
        let results = machine.commands(&[purge(), purge_at(wrong)]);
        let wrong_shard = CommandResult::WrongShard { owner_epoch: Some(EPOCH) };
        assert_eq!(results, [CommandResult::VaultNotDeleted, wrong_shard.clone()]);
        let unknown =
            command_at(VaultRef::new(1, 3), EPOCH, CommandKind::PurgeVault, &PurgeVault.encode());
        assert_eq!(machine.commands(&[unknown]), [CommandResult::UnknownVault]);
        machine.commands(&[delete()]);
        assert_eq!(machine.commands(&[purge_at(wrong)]), [wrong_shard]);
        assert_eq!(rows_of(&machine, vault()), before);
        let system =
            command_at(VaultRef::SYSTEM, EPOCH, CommandKind::PurgeVault, &PurgeVault.encode());
        assert_eq!(machine.commands(&[system]), [CommandResult::UnknownVault]);
    }

    #[test]
    fn purge_discards_writes_of_the_same_entry_or_batch() {
        let put = |key| command(vault(), &keyed(200, &[set(key, "late")]));
        let mut machine = populated_machine();
        let height = machine.vault_row(vault()).height;
        let results = machine.commands(&[put("a"), delete(), purge(), put("b")]);
        assert!(matches!(results[0], CommandResult::Write(_)), "{results:?}");
        assert_eq!(results[3], CommandResult::VaultDeleted);
        assert_eq!(rows_of(&machine, vault()), [0; 5]);
        assert_eq!(machine.vault_row(vault()).height, height + 1, "its last block counts");

        let mut machine = populated_machine();
        let commands = [vec![put("a")], vec![delete()], vec![purge()], vec![put("b")]];
        let entries: Vec<_> = commands.iter().map(|commands| machine.entry(commands)).collect();
        machine.apply_batch(&entries);
        assert_eq!(rows_of(&machine, vault()), [0; 5]);
        // State that is still in memory is not flushed afterwards.
        for batch in 0..20u8 {
            machine.commands(&[command(OTHER, &keyed(100 + batch, &[set("key1", "more")]))]);
        }
        assert_eq!(rows_of(&machine, vault()), [0; 5]);
    }

    #[test]
    fn cache_eviction_does_not_resurrect_purged_rows() {
        let config = ApplyConfig { tree_cache_bytes: 1, ..ApplyConfig::default() };
        let mut machine = Machine::with(config);
        machine.commands(&[create_vault(OTHER)]);
        for number in 0..20u8 {
            machine.commands(&[command(vault(), &keyed(number, &[set("key1", "1")]))]);
        }
        machine.commands(&[delete(), purge()]);
        for number in 0..20u8 {
            machine.commands(&[command(OTHER, &keyed(number, &[set("key1", "1")])), purge()]);
        }
        assert_eq!(rows_of(&machine, vault()), [0; 5]);
    }

    #[test]
    fn purge_result_is_independent_of_history_retention() {
        let rows = |history_blocks| {
            let config = ApplyConfig { tree_flush_blocks: 1, history_blocks, ..Default::default() };
            let mut machine = populated_machine();
            machine.config = config;
            machine.restart();
            for batch in 0..10u8 {
                machine.commands(&[command(vault(), &keyed(100 + batch, &[set("key1", "1")]))]);
            }
            machine.commands(&[delete()]);
            machine.commands(&[purge()]);
            machine.commands(&[purge()]);
            machine.rows.family(Family::Vaults).map(|(_, row)| row.to_vec()).collect::<Vec<_>>()
        };
        assert_eq!(rows(None), rows(Some(2)), "the row is the same everywhere");
    }

    #[test]
    fn replayed_entries_purge_once() {
        let mut machine = populated_machine();
        machine.commands(&[delete()]);
        let before = machine.rows.clone();
        let entry = machine.entry(&[purge()]);
        machine.apply_batch(std::slice::from_ref(&entry));
        let after = machine.rows.clone();
        // A crash before the batch was durable: the entry is applied again to the earlier rows.
        machine.rows = before;
        machine.applier = Applier::new(machine.config);
        machine.apply_batch(std::slice::from_ref(&entry));
        assert_eq!(machine.rows, after);
        // After a restart, the command is still a no-op.
        machine.restart();
        let output = machine.apply_batch(&[entry]);
        assert!(output.erased.is_empty() && output.replies.is_empty());
        assert_eq!(machine.rows, after);
    }
}
