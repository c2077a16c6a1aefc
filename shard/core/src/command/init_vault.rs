//! `InitVault`: creates a vault and its genesis block in its first shard.
//!
//! The command writes a row that no shard owns yet, so it takes effect only if the vault has no local row and this
//! shard has no record of having released it.
//!
//! Body: `0x01 ‖ retention blocks u64 ‖ log epoch u64`. The vault and its owner epoch are in the command's envelope.

use ledger_proof::encoding::{DecodeError, Reader};

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::genesis::{NewVault, born};
use crate::apply::output::{ApplyFault, NewBlock};
use crate::apply::vault_batch::VaultBatch;

/// Version of the body.
const VERSION: u8 = 1;

/// Command that creates a vault's genesis block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct InitVault {
    /// How many of the vault's newest blocks stay readable; 0 keeps them all.
    pub retention_blocks: u64,
    /// The epoch of the vault's log: 0 unless it had an earlier one.
    pub log_epoch: u64,
}

impl InitVault {
    /// Encodes the body.
    pub fn encode(&self) -> Vec<u8> {
        let (blocks, epoch) = (self.retention_blocks.to_be_bytes(), self.log_epoch.to_be_bytes());
        [&[VERSION][..], &blocks, &epoch].concat()
    }

    /// Decodes a body. Fails on an unknown version or a wrong length.
    pub fn decode(body: &[u8]) -> Result<InitVault, DecodeError> {
        let mut reader = Reader::versioned(body, VERSION, "create vault version")?;
        let retention_blocks = reader.u64("retention blocks")?;
        let log_epoch = reader.u64("log epoch")?;
        reader.finish().map(|()| InitVault { retention_blocks, log_epoch })
    }
}

impl ReplicatedCommand for InitVault {
    const SCOPE: Scope = Scope { missing: true, ..Scope::DATA };
    type Prepared = InitVault;

    fn adds_data(&self) -> bool {
        true
    }

    fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<InitVault, DecodeError> {
        InitVault::decode(body)
    }

    /// Creates the vault, unless an earlier command has.
    fn apply(
        command: InitVault,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault> {
        if context.batch.state().is_none() {
            create(command, context)?;
        }
        let header = context.batch.header(0, context.view)?.encode();
        Ok(CommandResult::VaultCreated { header })
    }
}

fn create(command: InitVault, context: &mut CommandContext<'_>) -> Result<(), ApplyFault> {
    let CommandContext { entry, owner_epoch, batch, .. } = context;
    let mut born = born(batch.vault(), *owner_epoch, *entry, command.retention_blocks);
    born.state.row.log_epoch = command.log_epoch;
    add(born, context)
}

/// Adds a new vault with its genesis to the batch.
pub(super) fn add(born: NewVault, context: &mut CommandContext<'_>) -> Result<(), ApplyFault> {
    let CommandContext { batch, output, .. } = context;
    let NewVault { state, header, header_bytes, descriptor: (key, row), owned } = born;
    output.rows.push(owned);
    output.blocks.push(NewBlock {
        vault: header.vault,
        height: 0,
        block_hash: state.row.block_hash,
        state_root: header.state_root,
        timestamp_ns: header.timestamp_ns,
        soonest_expiry: None,
    });
    batch.slots.insert_genesis_key(key, row)?;
    batch.add_block(0, header_bytes, None);
    batch.return_state(state);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_round_trips_and_rejects_corruption() {
        let command = InitVault { retention_blocks: 0x0102, log_epoch: 0x0304 };
        crate::vectors::strict(&command, &command.encode(), InitVault::decode);
    }
}
