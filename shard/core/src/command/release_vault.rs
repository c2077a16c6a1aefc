//! `ReleaseVault`: the source shard's half of an ownership transfer.
//!
//! From this entry on, the shard does not change the vault in any epoch unless it adopts the vault again. The command
//! does not name the next owner, which only the metadata decides. The vault's row keeps the shard and its epoch and is
//! marked as released, so that each replica can report its state and snapshots of the shard still include the vault.
//!
//! Body: `0x01`. The vault and the epoch that ends are in the command's envelope.

use ledger_proof::encoding::DecodeError;
use ledger_types::{OwnerEpoch, ShardId};

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope, body_without_fields};
use crate::apply::output::ApplyFault;
use crate::apply::vault_batch::VaultBatch;
use crate::rows::{OwnedRow, OwnedState};

/// Command that releases a vault for an ownership transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReleaseVault;

body_without_fields!(ReleaseVault, "release vault version");

/// The vault's ownership row after its release from this epoch.
fn released_after(owner_epoch: OwnerEpoch) -> OwnedRow {
    OwnedRow { owner_epoch: owner_epoch.next(), state: OwnedState::Released }
}

impl ReplicatedCommand for ReleaseVault {
    const SCOPE: Scope = Scope { deleted: true, changes_owner: true, ..Scope::DATA };
    type Prepared = ReleaseVault;

    fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<ReleaseVault, DecodeError> {
        ReleaseVault::decode(body)
    }

    fn result_from_ownership(
        _: &ReleaseVault,
        line: OwnedRow,
        owner_epoch: OwnerEpoch,
    ) -> Option<CommandResult> {
        if line == released_after(owner_epoch) {
            return Some(CommandResult::VaultReleased);
        }
        let is_active = line == (OwnedRow { owner_epoch, state: OwnedState::Active });
        let wrong_shard = CommandResult::WrongShard { owner_epoch: Some(line.owner_epoch) };
        (!is_active).then_some(wrong_shard)
    }

    /// Releases the vault. Transactions before it in the same entry are in the vault's last block.
    fn apply(
        command: ReleaseVault,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault> {
        let CommandContext { entry, owner_epoch, batch, output, view, .. } = context;
        let shard = ShardId(entry.shard);
        let Some(line) = batch.owned_row(shard, *view)? else {
            return Ok(CommandResult::UnknownVault);
        };
        if let Some(reply) = ReleaseVault::result_from_ownership(&command, line, *owner_epoch) {
            return Ok(reply);
        }
        batch.set_owned_row(shard, released_after(*owner_epoch), &mut output.rows);
        // Otherwise a snapshot with the vault at a higher owner epoch is installed, and only the table is stale.
        if batch.state().is_some_and(|state| state.row.owner == shard) {
            batch.state_mut().row.is_released = true;
        }
        Ok(CommandResult::VaultReleased)
    }
}
