//! `SealVault`: makes a deleted vault immutable in the shard that owns it.
//!
//! From this entry on, the shard rejects writes to the vault, even from nodes with a stale copy of `_system`. No rows
//! are removed, and the chain is unchanged.
//!
//! Body: `0x01`. The vault and its owner epoch are in the command's envelope.

use ledger_proof::encoding::DecodeError;

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope, body_without_fields};
use crate::apply::output::ApplyFault;
use crate::apply::vault_batch::VaultBatch;
use crate::rows::VaultStatus;

/// Command that seals a deleted vault.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SealVault;

body_without_fields!(SealVault, "delete vault version");

impl ReplicatedCommand for SealVault {
    const SCOPE: Scope = Scope::DATA;
    type Prepared = SealVault;

    fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<SealVault, DecodeError> {
        SealVault::decode(body)
    }

    /// Marks the vault as deleted, at the time of the entry. Transactions before it in the same entry are in the
    /// vault's last block.
    fn apply(_: SealVault, context: &mut CommandContext<'_>) -> Result<CommandResult, ApplyFault> {
        let entry_ns = context.entry.timestamp_ns;
        let row = &mut context.batch.state_mut().row;
        row.status = VaultStatus::Deleted;
        row.deleted_at_ns = context.time_trust.end_time_ns(entry_ns, row.block_time_ns);
        Ok(CommandResult::VaultDeleted)
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::OwnerEpoch;

    use super::*;
    use crate::apply::tests_harness::{
        EPOCH, Machine, command, command_at, create_vault, set, vault, write,
    };
    use crate::command::CommandKind;
    use crate::query;
    use crate::rows::VaultRow;

    fn delete(epoch: OwnerEpoch) -> Vec<u8> {
        command_at(vault(), epoch, CommandKind::SealVault, &SealVault.encode())
    }

    #[test]
    fn body_is_one_version_byte() {
        let body = SealVault.encode();
        assert_eq!(SealVault::decode(&body), Ok(SealVault));
        for wrong in [&[][..], &[2], &[1, 0]] {
            assert!(SealVault::decode(wrong).is_err());
        }
    }

    #[test]
    fn sealed_vault_rejects_writes_and_keeps_its_chain() {
        let mut machine = Machine::new();
        machine.commit(&[set("a", "1")]);
        let put = |key| command(vault(), &write(&[set(key, "2")]));
        let results = machine.commands(&[put("b"), delete(EPOCH), put("c")]);
        assert!(matches!(results[0], CommandResult::Write(_)), "{results:?}");
        assert_eq!(results[1..], [CommandResult::VaultDeleted, CommandResult::VaultDeleted]);
        let row = query::vault_row(&machine.rows, vault()).unwrap();
        assert_eq!((row.status, row.height, row.log_size), (VaultStatus::Deleted, 2, 3));
        assert_eq!(row.deleted_at_ns, machine.time_ns);
        machine.restart();
        let results = machine.commands(&[delete(EPOCH), create_vault(vault()), put("d")]);
        assert_eq!(results, vec![CommandResult::VaultDeleted; 3]);
        let ended = query::vault_row(&machine.rows, vault()).unwrap();
        assert_eq!(
            VaultRow { applied_index: row.applied_index, ..ended },
            row,
            "sealing is idempotent"
        );
        machine.check(vault());
    }

    #[test]
    fn seal_requires_current_owner_epoch() {
        let mut machine = Machine::new();
        let results = machine.commands(&[delete(OwnerEpoch(EPOCH.0 + 1))]);
        assert_eq!(results, [CommandResult::WrongShard { owner_epoch: Some(EPOCH) }]);
        machine.commit(&[set("a", "1")]);
    }
}
