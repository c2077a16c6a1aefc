//! `AdoptVault`: makes a shard the owner of a released vault, completing an ownership transfer.
//!
//! No vault data is copied: both shards have their replicas on the same nodes, and each of these nodes confirms the
//! release before this command is proposed. A replica that finds any other state is corrupt and stops until it receives
//! a snapshot. The command is valid only under an owner epoch that the metadata has assigned to the shard.
//!
//! Body: `0x01` if the shard takes back a vault that it was to release, else `0x02 ‖ height u64 ‖ block hash 32`. For a
//! shard that lost its quorum, this is prefixed with `0x03 ‖ log epoch u64`. The vault and the new owner epoch are in
//! the command's envelope.

pub use ledger_meta_commands::ReleasedTip;
use ledger_proof::ReadFault;
use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_types::{OwnerEpoch, ShardId};

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::output::ApplyFault;
use crate::apply::vault_batch::VaultBatch;
use crate::quorum_recovery::closed_row;
use crate::rows::{OwnedRow, OwnedState, VaultRow};

/// Body version for a shard that re-adopts its own vault after an aborted move.
const VERSION_BACK: u8 = 1;
/// Body version that includes the released vault's tip.
const VERSION_RELEASED: u8 = 2;
/// Body prefix for a vault that is adopted during a quorum recovery.
const VERSION_CLOSED: u8 = 3;

/// Command that makes a shard the owner of a released vault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AdoptVault {
    /// The tip that another shard released. `None` if the shard keeps its own vault in a new epoch, released or not.
    pub released: Option<ReleasedTip>,
    /// Nonzero if the shard lost its quorum and has not finished recovering. Blocks that it produced for the vault may
    /// be lost, so the vault stays unavailable until a recovery block starts this log epoch.
    pub log_epoch: u64,
}

impl AdoptVault {
    /// Encodes the body.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(50);
        let mut out = Writer::new(&mut body);
        if self.log_epoch > 0 {
            out.u8(VERSION_CLOSED);
            out.u64(self.log_epoch);
        }
        match self.released {
            None => out.u8(VERSION_BACK),
            Some(ReleasedTip { height, block_hash }) => {
                out.u8(VERSION_RELEASED);
                out.u64(height);
                out.digest(&block_hash);
            }
        }
        body
    }

    /// Decodes a body. Fails on an unknown version or trailing bytes.
    pub fn decode(body: &[u8]) -> Result<AdoptVault, DecodeError> {
        let mut reader = Reader::new(body);
        let field = "adopt vault version";
        let (mut version, mut log_epoch) = (reader.u8(field)?, 0);
        if version == VERSION_CLOSED {
            log_epoch = reader.u64("log epoch")?;
            if log_epoch == 0 {
                let rule = "must not be written as 0";
                return Err(DecodeError::Invalid { field: "log epoch", rule });
            }
            version = reader.u8(field)?;
        }
        let released = match version {
            VERSION_BACK => None,
            VERSION_RELEASED => Some(ReleasedTip {
                height: reader.u64("released height")?,
                block_hash: reader.digest("released block hash")?,
            }),
            value => return Err(DecodeError::UnknownValue { field, value: value.into() }),
        };
        reader.finish().map(|()| AdoptVault { released, log_epoch })
    }

    /// True if the shard's ownership table is consistent with the metadata having assigned it this epoch.
    fn may_follow(&self, before: Option<OwnedRow>, epoch: OwnerEpoch) -> bool {
        match (self.released, before) {
            (Some(_), None) => true,
            (Some(_), Some(line)) => line.state == OwnedState::Released && line.owner_epoch < epoch,
            (None, None) => false,
            // Taking a vault back uses the epoch after the one assigned to the aborted move's target.
            (None, Some(OwnedRow { owner_epoch, state: OwnedState::Released })) => {
                owner_epoch.next() == epoch
            }
            (None, Some(line)) => line.owner_epoch.next().next() == epoch,
        }
    }

    /// True if the vault's row matches the state that the shard is to adopt.
    fn fits(&self, row: &VaultRow, shard: ShardId) -> bool {
        match self.released {
            None => row.owner == shard,
            Some(ReleasedTip { height, block_hash }) => {
                row.is_released && (row.height, row.block_hash) == (height, block_hash)
            }
        }
    }
}

impl ReplicatedCommand for AdoptVault {
    const SCOPE: Scope = Scope { deleted: true, changes_owner: true, ..Scope::DATA };
    type Prepared = AdoptVault;

    fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<AdoptVault, DecodeError> {
        AdoptVault::decode(body)
    }

    fn result_from_ownership(
        command: &AdoptVault,
        line: OwnedRow,
        owner_epoch: OwnerEpoch,
    ) -> Option<CommandResult> {
        if line == (OwnedRow { owner_epoch, state: OwnedState::Active }) {
            return Some(CommandResult::VaultAdopted);
        }
        let wrong_shard = CommandResult::WrongShard { owner_epoch: Some(line.owner_epoch) };
        (!command.may_follow(Some(line), owner_epoch)).then_some(wrong_shard)
    }

    /// Records the shard as the owner, in its ownership table and in the vault's row.
    fn apply(
        command: AdoptVault,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault> {
        let CommandContext { entry, owner_epoch, batch, output, view, .. } = context;
        let (shard, owner_epoch) = (ShardId(entry.shard), *owner_epoch);
        let before = batch.owned_row(shard, *view)?;
        let reply = match before {
            Some(line) => AdoptVault::result_from_ownership(&command, line, owner_epoch),
            None if command.may_follow(None, owner_epoch) => None,
            None => Some(CommandResult::WrongShard { owner_epoch: None }),
        };
        if let Some(reply) = reply {
            return Ok(reply);
        }
        let owned = OwnedRow { owner_epoch, state: OwnedState::Active };
        batch.set_owned_row(shard, owned, &mut output.rows);
        match batch.state().map(|state| &state.row) {
            // A snapshot with the vault at this or a higher owner epoch is already installed; only the table is stale.
            Some(row) if row.owner_epoch >= owner_epoch => {}
            Some(row) if command.fits(row, shard) => {
                let row = &mut batch.state_mut().row;
                (row.owner, row.owner_epoch, row.is_released) = (shard, owner_epoch, false);
                if let Some(closed) = closed_row(row, command.log_epoch) {
                    *row = closed;
                }
            }
            _ => {
                let what = "local state of the adopted vault does not match its released state";
                return Err(ReadFault::Corrupt { what }.into());
            }
        }
        Ok(CommandResult::VaultAdopted)
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::Digest;

    use super::*;

    #[test]
    fn body_encoding_is_canonical() {
        let back = AdoptVault { released: None, log_epoch: 0 };
        assert_eq!(back.encode(), [1]);
        let tip = ReleasedTip { height: 0x0102, block_hash: Digest([7; 32]) };
        let taken = AdoptVault { released: Some(tip), log_epoch: 0 };
        assert_eq!(taken.encode(), [&[2, 0, 0, 0, 0, 0, 0, 1, 2][..], &[7; 32]].concat());
        let closed = AdoptVault { log_epoch: 0x0304, ..back };
        assert_eq!(closed.encode(), [3, 0, 0, 0, 0, 0, 0, 3, 4, 1]);
        for command in [back, taken, closed, AdoptVault { log_epoch: 5, ..taken }] {
            let body = command.encode();
            assert_eq!(AdoptVault::decode(&body), Ok(command));
            assert!(AdoptVault::decode(&body[1..]).is_err());
            assert!(AdoptVault::decode(&[&body[..], &[0]].concat()).is_err());
        }
        for wrong in
            [&[3][..], &[4], &[3, 0, 0, 0, 0, 0, 0, 0, 0, 1], &[3, 0, 0, 0, 0, 0, 0, 0, 5, 3]]
        {
            assert!(AdoptVault::decode(wrong).is_err());
        }
    }
}
