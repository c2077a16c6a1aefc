//! `SetRetention`: changes how many of a vault's newest blocks stay readable.
//!
//! Rows are pruned later, when the vault is flushed. Raising the retention does not restore pruned history.
//!
//! Body: as that of [`InitVault`]. The vault and its owner epoch are in the command's envelope.

use ledger_proof::encoding::DecodeError;

use super::init_vault::InitVault;
use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::output::ApplyFault;
use crate::apply::vault_batch::VaultBatch;

/// Command that changes a vault's block retention.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SetRetention {
    /// How many of the vault's newest blocks stay readable; 0 keeps them all.
    pub retention_blocks: u64,
}

impl SetRetention {
    /// Encodes the body.
    pub fn encode(&self) -> Vec<u8> {
        InitVault { retention_blocks: self.retention_blocks, log_epoch: 0 }.encode()
    }

    /// Decodes a body. Fails like [`InitVault::decode`], and if a log epoch is present.
    pub fn decode(body: &[u8]) -> Result<SetRetention, DecodeError> {
        match InitVault::decode(body)? {
            InitVault { retention_blocks, log_epoch: 0 } => Ok(SetRetention { retention_blocks }),
            _ => Err(DecodeError::Invalid {
                field: "log epoch",
                rule: "is not allowed in this command",
            }),
        }
    }
}

impl ReplicatedCommand for SetRetention {
    const SCOPE: Scope = Scope::DATA;
    type Prepared = SetRetention;

    fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<SetRetention, DecodeError> {
        SetRetention::decode(body)
    }

    fn apply(
        command: SetRetention,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault> {
        context.batch.state_mut().row.retention_blocks = command.retention_blocks;
        Ok(CommandResult::RetentionSet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::ApplyConfig;
    use crate::apply::tests_harness::{EPOCH, Machine, command_at, set, vault};
    use crate::command::CommandKind;

    #[test]
    fn retention_change_starts_and_stops_pruning() {
        let config = ApplyConfig { tree_flush_blocks: 1, ..ApplyConfig::default() };
        let mut machine = Machine::with(config);
        let write = |machine: &mut Machine, count| {
            for number in 0..count {
                machine.commit(&[set("a", &format!("{number}"))]);
            }
            let row = machine.vault_row(vault());
            (row.height, row.history_floor, row.retention_blocks)
        };
        let keep = |machine: &mut Machine, retention_blocks| {
            let body = SetRetention { retention_blocks }.encode();
            let command = command_at(vault(), EPOCH, CommandKind::SetRetention, &body);
            assert_eq!(machine.commands(&[command]), [CommandResult::RetentionSet]);
            machine.restart();
        };
        assert_eq!(write(&mut machine, 6), (6, 0, 0));
        keep(&mut machine, 2);
        let (height, floor, blocks) = write(&mut machine, 6);
        assert!(height == 12 && floor > 6 && blocks == 2, "{floor} {blocks}");
        keep(&mut machine, 0);
        let (height, last_floor, blocks) = write(&mut machine, 6);
        assert_eq!((height, blocks), (18, 0));
        assert!(last_floor <= 12, "{last_floor}");
        machine.check(vault());
    }
}
