//! `FinishRestore`: completes a vault's restore by appending a recovery block and making the vault available.
//!
//! The recovery block starts a later log epoch, so that clients can distinguish a restore from a rewritten history. The
//! restore completes only if the vault's tip is the block that the command names.
//!
//! Body: `0x01 ‖ height u64 ‖ block hash 32 ‖ checkpoint hash 32 ‖ who (u32 length) ‖ why (u32 length)`.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::transaction::{AppliedOperation, RECOVERY_TEXT_BYTES_MAX};
use ledger_proof::{Recovery, Transaction};
use ledger_types::{Dedup, Digest};

use super::restore_blocks::{progress, record_recovery};
use super::result::{CommandResult, RestoreRejection};
use super::system::{SYSTEM_CLIENT, own_tx_id};
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::block::BlockBuilder;
use crate::apply::output::ApplyFault;
use crate::apply::vault_batch::VaultBatch;
use crate::rows::VaultStatus;

const VERSION: u8 = 1;

/// Command that completes the restore of a vault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FinishRestore {
    /// Height of the last restored block.
    pub height: u64,
    /// Hash of the last restored block.
    pub block_hash: Digest,
    /// Hash of the text of the last known checkpoint of the earlier log, or zero.
    pub checkpoint_hash: Digest,
    /// The operator who restores the vault.
    pub who: String,
    /// The reason for the restore, or its source.
    pub why: String,
}

impl FinishRestore {
    /// Encodes the body.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        let mut writer = Writer::new(&mut body);
        writer.u8(VERSION);
        writer.u64(self.height);
        writer.digest(&self.block_hash);
        writer.digest(&self.checkpoint_hash);
        writer.bytes_u32(self.who.as_bytes());
        writer.bytes_u32(self.why.as_bytes());
        body
    }

    /// Decodes a body. Fails on an unknown version, a string over its limit, or trailing bytes.
    pub fn decode(body: &[u8]) -> Result<FinishRestore, DecodeError> {
        let mut reader = Reader::versioned(body, VERSION, "finish restore version")?;
        let finish = FinishRestore {
            height: reader.u64("height")?,
            block_hash: reader.digest("block hash")?,
            checkpoint_hash: reader.digest("checkpoint hash")?,
            who: reader.text_u32("who", RECOVERY_TEXT_BYTES_MAX)?.to_owned(),
            why: reader.text_u32("why", RECOVERY_TEXT_BYTES_MAX)?.to_owned(),
        };
        reader.finish().map(|()| finish)
    }
}

impl ReplicatedCommand for FinishRestore {
    const SCOPE: Scope = Scope::DATA;
    type Prepared = FinishRestore;

    fn prepare(body: &[u8], batch: &mut VaultBatch) -> Result<FinishRestore, DecodeError> {
        // The recovery block replaces the descriptor.
        batch.slots.descriptor();
        FinishRestore::decode(body)
    }

    /// Appends the recovery block and makes the vault available. Idempotent.
    fn apply(
        command: FinishRestore,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault> {
        let own_id = own_tx_id(context);
        let CommandContext {
            entry, time_trust, batch, block: pending, output, view, limits, ..
        } = context;
        let FinishRestore { height, block_hash, checkpoint_hash, who, why } = command;
        let row = batch.row();
        let (log_epoch, is_restoring) = (row.log_epoch, row.status.is_closed());
        let is_tip = (row.height, row.block_hash) == (height, block_hash);
        let rejected = |rejection| Ok(CommandResult::Restored(Err(rejection)));
        if !is_restoring {
            let has_block =
                height < row.height && batch.header(height, *view)?.block_hash() == block_hash;
            let is_done = has_block && batch.header(height.saturating_add(1), *view)?.is_recovery();
            return match is_done {
                true => Ok(CommandResult::Restored(Ok(progress(batch)))),
                false => rejected(RestoreRejection::NotRestoring),
            };
        }
        // Writes may precede the command that closed the vault in this entry. Their block is the real tip.
        if !is_tip || pending.as_ref().is_some_and(|block| !block.is_empty()) {
            return rejected(RestoreRejection::OtherChain { height });
        }
        // A rejected write leaves an empty block at the height that the recovery takes.
        **pending = None;
        let (from_height, from_hash, old_note) = (height, block_hash, checkpoint_hash);
        let recovery = Recovery { who, why, log_epoch, from_height, from_hash, old_note };
        let mut block = BlockBuilder::new(batch, *entry, *time_trust);
        block.mark_recovery();
        record_recovery(&recovery, &block, batch);
        block.push(&Transaction {
            tx_id: own_id,
            client: SYSTEM_CLIENT.to_owned(),
            dedup: Dedup::None,
            assigned_sequence: 0,
            actor: String::new(),
            timestamp_ns: block.entry_time_ns(),
            operations: vec![AppliedOperation::Recovery(recovery)],
        });
        block.seal(batch, *limits, *view, output)?;
        batch.state_mut().row.status = VaultStatus::Active;
        Ok(CommandResult::Restored(Ok(progress(batch))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vectors::strict;

    #[test]
    fn body_encoding_is_canonical() {
        let command = FinishRestore {
            height: 7,
            block_hash: Digest([1; 32]),
            checkpoint_hash: Digest([2; 32]),
            who: "ann".to_owned(),
            why: "a lost disk".to_owned(),
        };
        strict(&command, &command.encode(), FinishRestore::decode);
        let long = FinishRestore { why: "x".repeat(RECOVERY_TEXT_BYTES_MAX + 1), ..command };
        assert!(FinishRestore::decode(&long.encode()).is_err());
    }
}
