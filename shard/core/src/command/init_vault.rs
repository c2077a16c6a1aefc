//! `InitVault`: creates a vault and its genesis block in its first shard.
//!
//! The command writes a row that no shard owns yet, so it takes effect only if the vault has no local row and this
//! shard has no record of having released it.
//!
//! Body: `0x01` for a vault that keeps its history, `0x02 ‖ retention blocks u64` for one that does not, `0x03 ‖ retention
//! blocks u64 ‖ log epoch u64` for one that had blocks before and lost them all. The vault and its owner epoch are in the
//! command's envelope.

use ledger_proof::encoding::{DecodeError, Reader};

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::genesis::{NewVault, born};
use crate::apply::output::{ApplyFault, NewBlock};
use crate::apply::vault_batch::VaultBatch;
use crate::entry::ELASTIC_LEVEL;
use crate::rows::read_retention_blocks;

/// Version of the body of a vault that keeps everything.
const VERSION: u8 = 1;
/// Version of the body with the number of blocks that stay readable.
const VERSION_RETAINED: u8 = 2;
/// Version of the body with a later log epoch.
const VERSION_LATER: u8 = 3;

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
        match (self.retention_blocks, self.log_epoch) {
            (0, 0) => vec![VERSION],
            (_, 0) => [&[VERSION_RETAINED][..], &blocks].concat(),
            _ => [&[VERSION_LATER][..], &blocks, &epoch].concat(),
        }
    }

    /// Decodes a body. Fails on an unknown version, a non-canonical zero field, or trailing bytes.
    pub fn decode(body: &[u8]) -> Result<InitVault, DecodeError> {
        let mut reader = Reader::new(body);
        let field = "create vault version";
        let (retention_blocks, log_epoch) = match reader.u8(field)? {
            VERSION => (0, 0),
            VERSION_RETAINED => (read_retention_blocks(&mut reader)?, 0),
            VERSION_LATER => (reader.u64("retention blocks")?, read_log_epoch(&mut reader)?),
            value => return Err(DecodeError::UnknownValue { field, value: value.into() }),
        };
        reader.finish().map(|()| InitVault { retention_blocks, log_epoch })
    }
}

/// Reads a log epoch, which is encoded only if it is nonzero.
pub(super) fn read_log_epoch(reader: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let field = "log epoch";
    match reader.u64(field)? {
        0 => Err(DecodeError::Invalid { field, rule: "must not be written as 0" }),
        epoch => Ok(epoch),
    }
}

impl ReplicatedCommand for InitVault {
    const SCOPE: Scope = Scope { missing: true, ..Scope::DATA };
    type Prepared = InitVault;

    fn first_level(body: &[u8]) -> u16 {
        if body.first() == Some(&VERSION_LATER) { ELASTIC_LEVEL } else { 1 }
    }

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
    fn body_encoding_is_canonical() {
        let keeps_all = InitVault::default();
        assert_eq!(keeps_all.encode(), [1]);
        let keeps_some = InitVault { retention_blocks: 0x0102, ..keeps_all };
        assert_eq!(keeps_some.encode(), [2, 0, 0, 0, 0, 0, 0, 1, 2]);
        let again = InitVault { log_epoch: 0x0304, ..keeps_all };
        assert_eq!(again.encode(), [&[3][..], &[0; 8], &[0, 0, 0, 0, 0, 0, 3, 4]].concat());
        for command in [keeps_all, keeps_some, again] {
            assert_eq!(InitVault::decode(&command.encode()), Ok(command));
        }
        let none = [2, 0, 0, 0, 0, 0, 0, 0, 0];
        let no_epoch = [&[3][..], &[0; 16]].concat();
        let long = [2, 0, 0, 0, 0, 0, 0, 0, 1, 0];
        for wrong in [&[][..], &[2], &[3], &[4], &[1, 0], &none, &no_epoch[..], &long] {
            assert!(InitVault::decode(wrong).is_err());
        }
    }
}
