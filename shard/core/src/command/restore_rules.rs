//! Validation of a restored block against the vault's tip, before any of it is executed.
//!
//! A backup is client input: hashes only show that a block is consistent with itself. Executing it verifies outcomes and
//! the state root, but copies sequence numbers, times, log positions and recoveries as they are. This module checks
//! those by the rules of the auditor's replay (`ledger_proof::replay`), so that a restored vault holds only values that
//! ordinary writes could have produced. The replay is an independent implementation on purpose; the fuzz target
//! `command_sequence` checks that both agree.

use std::collections::BTreeMap;

use ledger_proof::transaction::AppliedOperation;
use ledger_proof::{BlockHeader, Descriptor, ReadFault, SavedBlock, Transaction};
use ledger_types::Dedup;

use super::TIME_NS_MAX;
use super::result::BlockRule;
use super::write::contract;
use crate::apply::vault_batch::VaultBatch;
use crate::rows::{ClientRow, SessionsRow};

/// The first rule that `block` breaks as the successor of `tip`. `log_epoch` is the epoch that the vault gets at the end
/// of its restore. The rows that the block reads must be loaded.
pub(super) fn broken_rule(
    block: &SavedBlock,
    tip: &BlockHeader,
    log_epoch: u64,
    batch: &mut VaultBatch,
) -> Result<Option<BlockRule>, ReadFault> {
    let rules = [
        (has_valid_times(block, tip), BlockRule::Time),
        (follows_in_log(&block.header, tip), BlockRule::LogPosition),
        (continues_sequences(&block.transactions, batch), BlockRule::Sequence),
        (has_valid_recovery(block, tip, log_epoch, batch)?, BlockRule::Recovery),
    ];
    Ok(rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule))
}

/// Checks that every transaction has its log entry's time, as does the block unless block time was held back.
fn has_valid_times(block: &SavedBlock, tip: &BlockHeader) -> bool {
    let Some(first) = block.transactions.first() else { return false };
    let (entry_ns, block_ns) = (first.timestamp_ns, block.header.timestamp_ns);
    block_ns <= TIME_NS_MAX
        && block.transactions.iter().all(|transaction| transaction.timestamp_ns == entry_ns)
        && (block_ns == entry_ns || block_ns == entry_ns.max(tip.timestamp_ns))
}

/// Checks that term and index do not decrease within one shard's log. A recovery may start a new log.
fn follows_in_log(header: &BlockHeader, tip: &BlockHeader) -> bool {
    // Writes may follow a genesis or a recovery in the same entry.
    let shares_entry = header.index == tip.index && (tip.height == 0 || tip.is_recovery());
    let is_later = header.term >= tip.term && (header.index > tip.index || shares_entry);
    is_later || header.shard != tip.shard || header.is_recovery()
}

/// Each client's sequence numbers increase by one, in one deduplication mode.
fn continues_sequences(transactions: &[Transaction], batch: &mut VaultBatch) -> bool {
    let mut clients: BTreeMap<&str, ClientRow> = BTreeMap::new();
    transactions.iter().all(|transaction| {
        let Some(contract) = contract(&transaction.dedup) else { return true };
        let client = clients.entry(&transaction.client).or_insert_with(|| {
            let row = batch.sessions.client_row(&transaction.client);
            match batch.sessions.get(row) {
                Some(SessionsRow::Client(client)) => client,
                _ => ClientRow { last_sequence: 0, contract },
            }
        });
        let assigned = transaction.assigned_sequence;
        let last = std::mem::replace(&mut client.last_sequence, assigned);
        client.contract == contract
            && last.checked_add(1) == Some(assigned)
            && !matches!(transaction.dedup, Dedup::Sequence(requested) if requested != assigned)
    })
}

/// A recovery names the previous block, and begins an epoch between the previous one and that of this restore. It is
/// not a client's write, so it uses no sequence number.
fn has_valid_recovery(
    block: &SavedBlock,
    tip: &BlockHeader,
    log_epoch: u64,
    batch: &mut VaultBatch,
) -> Result<bool, ReadFault> {
    // Decoding has checked that a recovery is alone in its block.
    let [transaction] = &block.transactions[..] else { return Ok(true) };
    let [AppliedOperation::Recovery(recovery)] = &transaction.operations[..] else {
        return Ok(true);
    };
    let slot = batch.slots.descriptor();
    let descriptor = batch.slots.live(slot).and_then(|live| Descriptor::decode(live.value()).ok());
    let corrupt = ReadFault::Corrupt { what: "vault descriptor is missing or malformed" };
    Ok(descriptor.ok_or(corrupt)?.log_epoch < recovery.log_epoch
        && recovery.log_epoch < log_epoch
        && transaction.dedup == Dedup::None
        && (recovery.from_height, recovery.from_hash) == (tip.height, tip.block_hash()))
}
