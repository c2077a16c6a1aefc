//! Builds and seals the block that one log entry adds to one vault.
//!
//! Sealing computes everything that the header commits to, and then [evicts old idempotency
//! keys](super::session_eviction).

use ledger_proof::block_log::FLAG_RECOVERY;
use ledger_proof::transaction::{self, AppliedOperation};
use ledger_proof::{BlockHeader, EntryPosition, ReadFault, Transaction, hash};
use ledger_types::{Digest, Operation, Outcome};

use super::operations::{self, ConditionFailure, Moment};
use super::output::{ApplyOutput, NewBlock};
use super::session_eviction::{SessionLimits, evict_keys};
use super::slots::{Slots, Target};
use super::vault_batch::VaultBatch;
use crate::entry::TimeTrust;
use crate::rows::encode_body;
use crate::stored::StoredState;
use crate::view::StateView;

const SECOND_NS: u64 = 1_000_000_000;

/// A block under construction.
#[derive(Debug)]
pub(crate) struct BlockBuilder {
    height: u64,
    /// The entry that produces the block; its time is the block's.
    position: EntryPosition,
    entry_time_ns: u64,
    transactions: Vec<Vec<u8>>,
    leaves: Vec<Digest>,
    soonest_expiry: Option<u64>,
    flags: u32,
}

impl BlockBuilder {
    /// Starts the block after the vault's tip.
    pub(crate) fn new(
        batch: &VaultBatch,
        entry: EntryPosition,
        time_trust: TimeTrust,
    ) -> BlockBuilder {
        let row = batch.row();
        let timestamp_ns = time_trust.block_time_ns(entry.timestamp_ns, row.block_time_ns);
        BlockBuilder {
            height: row.log_size,
            position: EntryPosition { timestamp_ns, ..entry },
            // Only an estimated entry time can exceed the block time, and verifiers would reject it.
            entry_time_ns: entry.timestamp_ns.min(timestamp_ns),
            transactions: Vec::new(),
            leaves: Vec::new(),
            soonest_expiry: None,
            flags: 0,
        }
    }

    /// Starts the block that a restored header describes. The header must be that of the block after the vault's tip.
    pub(crate) fn restored(header: &BlockHeader) -> BlockBuilder {
        let BlockHeader { shard, term, index, timestamp_ns, .. } = *header;
        BlockBuilder {
            height: header.height,
            position: EntryPosition { shard, term, index, timestamp_ns },
            entry_time_ns: timestamp_ns,
            transactions: Vec::new(),
            leaves: Vec::new(),
            soonest_expiry: None,
            flags: header.flags,
        }
    }

    /// Marks the block as a recovery block. The recovery must be its only operation.
    pub(crate) fn mark_recovery(&mut self) {
        assert!(self.is_empty(), "a recovery must be the only transaction in its block");
        self.flags = FLAG_RECOVERY;
    }

    pub(crate) fn height(&self) -> u64 {
        self.height
    }

    /// The block's time in Unix nanoseconds.
    pub(crate) fn time_ns(&self) -> u64 {
        self.position.timestamp_ns
    }

    /// Time of the log entry in Unix nanoseconds: the transactions' timestamp.
    pub(crate) fn entry_time_ns(&self) -> u64 {
        self.entry_time_ns
    }

    /// True if no transaction has committed, in which case no block is produced.
    pub(crate) fn is_empty(&self) -> bool {
        self.transactions.is_empty()
    }

    /// Executes a transaction's operations atomically, on top of the block's earlier transactions.
    pub(crate) fn execute(
        &self,
        slots: &mut Slots,
        operations: Vec<Operation>,
        targets: &[Target],
    ) -> Result<Vec<AppliedOperation>, ConditionFailure> {
        let tx_index = self.next_index();
        let now_s = self.position.timestamp_ns / SECOND_NS;
        let moment = Moment { height: self.height, tx_index, now_s };
        operations::execute(slots, operations, targets, moment)
    }

    /// Adds an executed transaction; returns its index and its outcomes.
    pub(crate) fn push(&mut self, transaction: &Transaction) -> (u32, Vec<Outcome>) {
        assert!(
            !transaction.operations.is_empty(),
            "a transaction must have at least one operation"
        );
        let tx_index = self.next_index();
        let expiries = transaction.operations.iter().filter_map(expiry_of);
        self.soonest_expiry = self.soonest_expiry.into_iter().chain(expiries).min();
        let bytes = transaction.encode();
        self.leaves.push(transaction::tx_leaf(&bytes));
        self.transactions.push(bytes);
        (tx_index, outcomes_of(transaction))
    }

    /// Returns an earlier transaction of this block that a session row refers to.
    pub(crate) fn transaction(&self, tx_index: u32) -> Result<Transaction, ReadFault> {
        let bytes = self.transactions.get(tx_index as usize);
        let what = "session row refers to a transaction that is missing from its block";
        bytes.and_then(|bytes| Transaction::decode(bytes).ok()).ok_or(ReadFault::Corrupt { what })
    }

    #[expect(
        clippy::expect_used,
        reason = "decoding limits the commands of an entry and the transactions of a restored block"
    )]
    fn next_index(&self) -> u32 {
        u32::try_from(self.transactions.len()).expect("an entry's commands are limited")
    }

    /// Seals the block: state tree, header, block log, body, history rows, sessions.
    pub(crate) fn seal(
        self,
        batch: &mut VaultBatch,
        limits: SessionLimits,
        view: &dyn StateView,
        output: &mut ApplyOutput,
    ) -> Result<(), ReadFault> {
        assert!(!self.is_empty(), "cannot seal an empty block");
        let vault = batch.vault();
        self.seal_state(batch, view, output)?;
        let tx_count = self.next_index();
        let new_session_rows = std::mem::take(&mut batch.new_session_rows);
        let state = batch.state_mut();
        assert_eq!(self.height, state.row.log_size, "a block follows the tip");
        let passed_ns = self.position.timestamp_ns.saturating_sub(state.row.block_time_ns);
        let header = BlockHeader {
            vault,
            height: self.height,
            previous_hash: state.row.block_hash,
            tx_root: transaction::tx_root(&self.leaves),
            tx_count,
            flags: self.flags,
            state_root: state.row.state_root,
            state_keys: state.row.state_keys,
            timestamp_ns: self.position.timestamp_ns,
            shard: self.position.shard,
            term: self.position.term,
            index: self.position.index,
        };
        assert!(
            header.follows_in_time(state.row.block_time_ns),
            "block timestamp would be rejected by verifiers"
        );
        let header_bytes = header.encode();
        let block_hash = hash::leaf(&header_bytes);
        state.append_to_log(vault, block_hash, &mut output.rows);
        state.row.height = self.height;
        state.row.block_hash = block_hash;
        state.row.block_time_ns = header.timestamp_ns;
        state.row.session_rows = state.row.session_rows.saturating_add(new_session_rows);
        batch.add_block(self.height, header_bytes, Some(encode_body(&self.transactions)));
        output.blocks.push(NewBlock {
            vault,
            height: self.height,
            block_hash,
            state_root: header.state_root,
            timestamp_ns: header.timestamp_ns,
            soonest_expiry: self.soonest_expiry,
        });
        evict_keys(batch, limits, passed_ns, view)
    }

    /// Updates records, history rows and the state tree to the state after the block.
    fn seal_state(
        &self,
        batch: &mut VaultBatch,
        view: &dyn StateView,
        output: &mut ApplyOutput,
    ) -> Result<(), ReadFault> {
        let vault = batch.vault();
        let changes = batch.slots.seal(self.height);
        for change in &changes {
            output.rows.extend(batch.slots.history_row(vault, change, self.height));
        }
        let mut state = batch.take_state();
        let slots = &batch.slots;
        let leaves: Vec<_> =
            changes.iter().map(|change| (slots.key(change), change.after)).collect();
        state.tree.apply(&leaves, &StoredState { view, vault })?;
        state.row.state_root = state.tree.root();
        state.row.state_keys = state.tree.leaf_count();
        state.keys_since_flush = state.keys_since_flush.saturating_add(leaves.len() as u64);
        batch.return_state(state);
        Ok(())
    }
}

/// The expiry time that an operation gives its entity.
fn expiry_of(applied: &AppliedOperation) -> Option<u64> {
    match applied {
        AppliedOperation::State { operation: Operation::SetEntity { expires_at, .. }, .. } => {
            Some(*expires_at).filter(|at| *at != 0)
        }
        _ => None,
    }
}

/// The outcome of each operation of a transaction.
pub(crate) fn outcomes_of(transaction: &Transaction) -> Vec<Outcome> {
    let outcome = |applied: &AppliedOperation| match applied {
        AppliedOperation::State { outcome, .. } => *outcome,
        AppliedOperation::Recovery(_) => Outcome::Recovered,
    };
    transaction.operations.iter().map(outcome).collect()
}
