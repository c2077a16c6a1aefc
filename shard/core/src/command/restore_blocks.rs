//! `RestoreBlocks`: imports blocks from a snapshot into a vault, reproducing the original hash chain.
//!
//! Each block's transactions are executed again, and the result must match the block's header. Clients cannot read the
//! vault until the restore completes, because its state is outdated.
//!
//! Body: `0x01 ‖ log epoch u64 ‖ retention blocks u64 ‖ blocks`, each as in `ledger_proof::saved_block`. A command
//! without blocks only reports progress. The epoch and the retention are used only with block 0.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::transaction::AppliedOperation;
use ledger_proof::{BlockHeader, Descriptor, EntryPosition, Recovery, SavedBlock, Transaction};
use ledger_types::{Operation, Outcome, ShardId};

use super::init_vault;
use super::restore_rules::broken_rule;
use super::result::{BlockRule, CommandResult, RestoreProgress, RestoreRejection};
use super::write::contract;
use super::{CommandContext, ReplicatedCommand, Scope, TIME_NS_MAX};
use crate::apply::block::BlockBuilder;
use crate::apply::genesis::born;
use crate::apply::output::ApplyFault;
use crate::apply::slots::{LiveRow, Target};
use crate::apply::vault_batch::VaultBatch;
use crate::rows::{ClientRow, SessionsRow, VaultStatus, owned_row_key};

const VERSION: u8 = 1;

/// Command that appends saved blocks to a vault that is being restored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RestoreBlocks {
    /// The vault's new log epoch, which is part of its log origin.
    pub log_epoch: u64,
    /// How many of the vault's newest blocks stay readable; 0 keeps them all.
    pub retention_blocks: u64,
    /// The blocks, ascending by height.
    pub blocks: Vec<SavedBlock>,
}

impl RestoreBlocks {
    /// Encodes the body.
    pub fn encode(&self) -> Vec<u8> {
        let mut blocks = Vec::new();
        self.blocks.iter().for_each(|block| block.encode_into(&mut blocks));
        RestoreBlocks::with_encoded(self.log_epoch, self.retention_blocks, &blocks)
    }

    /// Encodes a body from already encoded blocks. It must be validated with [`RestoreBlocks::decode`] before it is
    /// proposed.
    pub fn with_encoded(log_epoch: u64, retention_blocks: u64, blocks: &[u8]) -> Vec<u8> {
        let mut body = Vec::new();
        let mut writer = Writer::new(&mut body);
        writer.u8(VERSION);
        writer.u64(log_epoch);
        writer.u64(retention_blocks);
        writer.raw(blocks);
        body
    }

    /// Decodes a body. Fails on an unknown version, or on a block that no replica could have produced.
    pub fn decode(body: &[u8]) -> Result<RestoreBlocks, DecodeError> {
        let mut reader = Reader::versioned(body, VERSION, "restore blocks version")?;
        let log_epoch = reader.u64("log epoch")?;
        let retention_blocks = reader.u64("retention blocks")?;
        let mut blocks = Vec::new();
        while reader.remaining() > 0 {
            blocks.push(SavedBlock::read(&mut reader)?);
        }
        Ok(RestoreBlocks { log_epoch, retention_blocks, blocks })
    }
}

impl ReplicatedCommand for RestoreBlocks {
    const SCOPE: Scope = Scope { missing: true, ..Scope::DATA };
    type Prepared = RestoreBlocks;

    fn adds_data(&self) -> bool {
        true
    }

    fn prepare(body: &[u8], batch: &mut VaultBatch) -> Result<RestoreBlocks, DecodeError> {
        let command = RestoreBlocks::decode(body)?;
        for transaction in command.blocks.iter().flat_map(|block| &block.transactions) {
            rows_of(transaction, batch);
        }
        Ok(command)
    }

    /// Appends the blocks that the vault does not have yet. Idempotent.
    fn apply(
        command: RestoreBlocks,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault> {
        let RestoreBlocks { log_epoch, retention_blocks, blocks } = command;
        for block in blocks {
            let added = match context.batch.state() {
                None => create(&block.header, log_epoch, retention_blocks, context)?,
                Some(_) => add(block, context)?,
            };
            if let Err(rejection) = added {
                return Ok(CommandResult::Restored(Err(rejection)));
            }
        }
        Ok(CommandResult::Restored(Ok(progress(context.batch))))
    }
}

/// Returns the progress of the vault's restore.
pub(super) fn progress(batch: &VaultBatch) -> RestoreProgress {
    let row = batch.state().map(|state| &state.row);
    RestoreProgress {
        blocks: row.map_or(0, |row| row.log_size),
        is_finished: row.is_some_and(|row| row.status != VaultStatus::Restoring),
    }
}

/// Returns the slots of the rows that a transaction reads, registering them if needed: its operations' keys, and the
/// client's sequence counter if the transaction has a sequence number.
fn rows_of(transaction: &Transaction, batch: &mut VaultBatch) -> (Vec<Target>, Option<u32>) {
    let slots = &mut batch.slots;
    let targets = transaction.operations.iter().map(|applied| match applied {
        AppliedOperation::State { operation, .. } => slots.target(operation),
        AppliedOperation::Recovery(_) => Target { slot: slots.descriptor(), twin: None },
    });
    let targets = targets.collect();
    let contract = contract(&transaction.dedup);
    (targets, contract.map(|_| batch.sessions.client_row(&transaction.client)))
}

/// Creates the vault with its original first block.
fn create(
    header: &BlockHeader,
    log_epoch: u64,
    retention_blocks: u64,
    context: &mut CommandContext<'_>,
) -> Result<Result<(), RestoreRejection>, ApplyFault> {
    let height = header.height;
    if height != 0 {
        return Ok(Err(RestoreRejection::Gap { height, next: 0 }));
    }
    let BlockHeader { shard, term, index, timestamp_ns, .. } = *header;
    if timestamp_ns > TIME_NS_MAX {
        return Ok(Err(RestoreRejection::InvalidBlock { height, rule: BlockRule::Time }));
    }
    let position = EntryPosition { shard, term, index, timestamp_ns };
    let (vault, owner) = (context.batch.vault(), ShardId(context.entry.shard));
    let mut born = born(vault, context.owner_epoch, position, retention_blocks);
    if born.header != *header {
        return Ok(Err(RestoreRejection::OtherChain { height }));
    }
    let row = &mut born.state.row;
    (row.owner, row.applied_index) = (owner, context.entry.index);
    (row.log_epoch, row.status) = (log_epoch, VaultStatus::Restoring);
    born.owned.key = owned_row_key(owner, vault);
    init_vault::add(born, context)?;
    Ok(Ok(()))
}

/// Appends a block to the vault, unless it is already present.
fn add(
    saved: SavedBlock,
    context: &mut CommandContext<'_>,
) -> Result<Result<(), RestoreRejection>, ApplyFault> {
    let CommandContext { batch, output, view, limits, .. } = context;
    let (header, row) = (saved.header, batch.row());
    let (height, next) = (header.height, row.log_size);
    if height < next {
        let is_same = batch.header(height, *view)? == header;
        return Ok(if is_same { Ok(()) } else { Err(RestoreRejection::OtherChain { height }) });
    }
    if row.status != VaultStatus::Restoring {
        return Ok(Err(RestoreRejection::NotRestoring));
    }
    if height > next {
        return Ok(Err(RestoreRejection::Gap { height, next }));
    }
    let follows = header.vault == batch.vault()
        && header.previous_hash == row.block_hash
        && header.follows_in_time(row.block_time_ns);
    if !follows {
        return Ok(Err(RestoreRejection::OtherChain { height }));
    }
    let (tip, log_epoch) = (batch.header(row.height, *view)?, row.log_epoch);
    if let Some(rule) = broken_rule(&saved, &tip, log_epoch, batch)? {
        return Ok(Err(RestoreRejection::InvalidBlock { height, rule }));
    }
    let mut block = BlockBuilder::restored(&header);
    for transaction in saved.transactions {
        if !execute(transaction, &mut block, batch) {
            break;
        }
    }
    if !block.is_empty() {
        // If the result differs from the snapshot's block, the chain has forked and the restore cannot complete.
        block.seal(batch, *limits, *view, output)?;
    }
    match batch.row().block_hash == header.block_hash() {
        true => Ok(Ok(())),
        false => Ok(Err(RestoreRejection::NotReproduced { height })),
    }
}

/// Re-executes a transaction. Returns false if it fails, which is impossible for a committed one.
fn execute(mut transaction: Transaction, block: &mut BlockBuilder, batch: &mut VaultBatch) -> bool {
    if let [AppliedOperation::Recovery(recovery)] = &transaction.operations[..] {
        record_recovery(recovery, block, batch);
        block.push(&transaction);
        return true;
    }
    let (targets, client_row) = rows_of(&transaction, batch);
    let mut operations: Vec<Operation> = Vec::with_capacity(targets.len());
    let mut recorded = Vec::with_capacity(targets.len());
    for applied in std::mem::take(&mut transaction.operations) {
        let AppliedOperation::State { operation, outcome } = applied else { return false };
        operations.push(operation);
        recorded.push(outcome);
    }
    let Ok(mut executed) = block.execute(&mut batch.slots, operations, &targets) else {
        return false;
    };
    for (applied, recorded) in executed.iter_mut().zip(recorded) {
        // Backups from development builds record the deletion of an expired entity as not found. Outcomes are hashed
        // into the block, so the recorded one must be reproduced.
        if let AppliedOperation::State { operation: Operation::DeleteEntity { .. }, outcome } =
            applied
            && (*outcome, recorded) == (Outcome::Expired, Outcome::NotFound)
        {
            *outcome = recorded;
        }
    }
    transaction.operations = executed;
    block.push(&transaction);
    if let (Some(row), Some(contract)) = (client_row, contract(&transaction.dedup)) {
        let last_sequence = transaction.assigned_sequence;
        let client = ClientRow { last_sequence, contract };
        batch.sessions.set(row, Some(SessionsRow::Client(client)));
    }
    true
}

/// Writes the vault's descriptor as it is after a recovery. The caller adds the transaction to the block.
pub(super) fn record_recovery(recovery: &Recovery, block: &BlockBuilder, batch: &mut VaultBatch) {
    let slot = batch.slots.descriptor();
    let descriptor = Descriptor {
        vault: batch.vault(),
        log_epoch: recovery.log_epoch,
        last_recovery_height: block.height(),
        old_note: recovery.old_note,
    };
    let created_height = batch.slots.live(slot).map_or(block.height(), |live| live.created_height);
    let live = LiveRow::new(created_height, block.height(), 0, &descriptor.encode());
    // A recovery is the only operation of its block, so its transaction index is 0.
    batch.slots.replace(slot, Some(live), 0);
    batch.slots.keep();
}
