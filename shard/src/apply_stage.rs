//! The apply stage: turns committed entries into rows and replies.
//!
//! Callers are completed, and an index is reported as applied, only after the rows are readable. A failed write is
//! never retried, because the content of the disk is then unknown.

use std::any::Any;
use std::collections::VecDeque;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use ledger_shard_core::apply::{Applier, ApplyFault, ApplyOutput, CommandReply};
use ledger_shard_core::effects::{CommittedEntries, Input};
use ledger_shard_core::entry::LogEntry;
use ledger_shard_core::query::{self, QueryError};
use ledger_types::{ShardId, VaultRef};
use parking_lot::Mutex;
use thiserror::Error;

use crate::apply_threads::ApplyThreads;
use crate::callbacks::{AppliedCommand, BlockListener};
use crate::corruption::{CorruptReplicas, retry_transient};
use crate::ingress::WriteWaiter;
use crate::metrics::Metrics;
use crate::reads::{StoreView, owner_of};
use crate::store::Store;
use crate::{Fatal, crash_point};

/// A caller and the log position of the command that it waits for.
pub(crate) struct WaitingCommand {
    pub(crate) shard: ShardId,
    pub(crate) index: u64,
    pub(crate) position: u32,
    pub(crate) waiting: WriteWaiter,
}

/// Committed entries of several shards, and the callers that wait for them, both in log order.
#[derive(Default)]
pub(crate) struct CommittedBatch {
    pub(crate) committed: Vec<CommittedEntries>,
    pub(crate) waiting: VecDeque<WaitingCommand>,
}

impl CommittedBatch {
    pub(crate) fn bytes(&self) -> u64 {
        self.committed.iter().map(committed_bytes).sum()
    }
}

fn committed_bytes(committed: &CommittedEntries) -> u64 {
    committed.entries.iter().map(entry_bytes).sum()
}

/// Memory charged for an entry that waits to be applied.
pub(crate) fn entry_bytes(entry: &LogEntry) -> u64 {
    entry.data.len() as u64 + 64
}

/// Applies batches to the store.
pub(crate) struct ApplyStage {
    pub(crate) store: Arc<Store>,
    pub(crate) applier: Arc<Mutex<Applier>>,
    pub(crate) listener: Arc<dyn BlockListener>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) corruptions: Arc<CorruptReplicas>,
    pub(crate) fatal: Fatal,
    pub(crate) threads: ApplyThreads,
    pub(crate) output: ApplyOutput,
}

impl ApplyStage {
    /// Applies a batch and completes the callers that waited for it.
    pub(crate) fn apply(&mut self, batch: CommittedBatch, inputs: &mut Vec<Input>) {
        let CommittedBatch { committed, mut waiting } = batch;
        self.apply_batch(&committed, &mut waiting, inputs);
        assert!(waiting.is_empty(), "callers wait only for entries of their own batch");
    }

    /// Applies entries of several shards as one batch of rows. If that fails, or a shard's state machine is stopped,
    /// each shard is applied separately, so that the others continue.
    fn apply_batch(
        &mut self,
        batch: &[CommittedEntries],
        waiting: &mut VecDeque<WaitingCommand>,
        inputs: &mut Vec<Input>,
    ) {
        let is_whole = self.corruptions.stopped.load(Ordering::Acquire) == 0
            || !batch.iter().any(|one| self.corruptions.is_stopped(one.shard));
        if is_whole && self.apply_entries(batch, waiting, inputs).is_ok() {
            return;
        }
        for one in batch.chunks(1) {
            let shard = one[0].shard;
            if !self.corruptions.is_stopped(shard) {
                let apply = || self.apply_entries(one, waiting, inputs);
                let Err(error) = retry_transient(ApplyError::is_transient, apply) else { continue };
                if error.is_transient() {
                    self.fatal.end(&error.to_string());
                }
                self.corruptions.stopped(shard, &error.to_string());
                inputs.push(Input::Corrupt { shard, is_stopped: true });
            }
            // The entries were not applied, so their callers get an unknown outcome.
            reply(one, Vec::new(), waiting);
            self.metrics.apply_backlog_bytes.fetch_sub(committed_bytes(&one[0]), Ordering::Relaxed);
        }
    }

    /// Applies entries and writes the resulting rows. If a row cannot be read or an entry cannot be applied, writes
    /// nothing and returns an error.
    fn apply_entries(
        &mut self,
        batch: &[CommittedEntries],
        waiting: &mut VecDeque<WaitingCommand>,
        inputs: &mut Vec<Input>,
    ) -> Result<(), ApplyError> {
        let begin = Instant::now();
        self.output = ApplyOutput::default();
        {
            // Held until the rows are written, so that a proof never sees half a batch.
            let mut applier = self.applier.lock();
            let view = StoreView::live(&self.store);
            crash_point!("crash::apply");
            let (threads, output) = (&self.threads, &mut self.output);
            apply_or_restart(&mut applier, |applier| {
                applier.apply_in(threads, batch, &view, output)
            })?;
            // In key order, because RocksDB inserts neighboring keys into its memtables cheaply; rows with the same key
            // keep their order. Not synced: the entries that produced the rows are durable, and replay produces the
            // same rows again.
            self.output.rows.sort_by(|a, b| (a.family, &a.key).cmp(&(b.family, &b.key)));
            crash_point!("crash::apply_write");
            let written = self.store.write_applied(&self.output.erased, &self.output.rows);
            let bytes = written.unwrap_or_else(|error| self.fatal.end(&error.to_string()));
            self.metrics.apply_bytes.fetch_add(bytes, Ordering::Relaxed);
            applier.written();
        }
        crash_point!("crash::reply");
        reply(batch, mem::take(&mut self.output.replies), waiting);
        crash_point!("crash::replied");
        if !self.output.blocks.is_empty() {
            self.listener.on_blocks(&self.output.blocks);
        }
        if !self.output.checkpoints.is_empty() {
            self.compare_checkpoints();
        }
        for one in batch {
            let last = one.entries.last().expect("committed entries are never empty");
            inputs.push(Input::Applied { shard: one.shard, index: last.index });
        }
        self.count(batch, begin);
        Ok(())
    }

    /// Compares the recorded checkpoints with the local block logs.
    fn compare_checkpoints(&mut self) {
        let view = StoreView::live(&self.store);
        let mut checkpoints = mem::take(&mut self.output.checkpoints);
        checkpoints.retain(|noted| match query::log_root(&view, noted.vault, noted.size) {
            Ok(root) if root == noted.root => true,
            Ok(_) => {
                self.listener.report_divergence(noted);
                false
            }
            Err(QueryError::Fault(fault)) if !fault.is_transient() => {
                if let Some(owner) = owner_of(&self.store, noted.vault) {
                    self.corruptions.unreadable(owner, &format!("vault {}: {fault}", noted.vault));
                }
                false
            }
            // Neither a vault that has since been deleted nor a transient error indicates divergence.
            Err(_) => false,
        });
        self.listener.checkpoints(&checkpoints);
    }

    fn count(&self, batch: &[CommittedEntries], begin: Instant) {
        let metrics = &self.metrics;
        let entries: usize = batch.iter().map(|one| one.entries.len()).sum();
        let bytes: u64 = batch.iter().map(committed_bytes).sum();
        metrics.apply_batches.fetch_add(1, Ordering::Relaxed);
        metrics.entries_applied.fetch_add(entries as u64, Ordering::Relaxed);
        metrics.blocks.fetch_add(self.output.blocks.len() as u64, Ordering::Relaxed);
        let ns = u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX);
        metrics.apply_ns.fetch_add(ns, Ordering::Relaxed);
        metrics.apply_backlog_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Why entries were not applied.
#[derive(Debug, Error)]
pub(crate) enum ApplyError {
    #[error(transparent)]
    Fault(ApplyFault),
    #[error("state machine panicked: {0}")]
    Panic(String),
}

impl ApplyError {
    /// See [`ApplyFault::is_transient`].
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, ApplyError::Fault(fault) if fault.is_transient())
    }
}

/// Applies entries, and resets the state machine after an error or a panic, which can only have corrupted its memory.
pub(crate) fn apply_or_restart(
    applier: &mut Applier,
    apply: impl FnOnce(&mut Applier) -> Result<(), ApplyFault>,
) -> Result<(), ApplyError> {
    let applied = match catch_unwind(AssertUnwindSafe(|| apply(applier))) {
        Ok(applied) => applied.map_err(ApplyError::Fault),
        Err(panic) => Err(ApplyError::Panic(panic_text(&*panic))),
    };
    if applied.is_err() {
        applier.restart();
    }
    applied
}

/// Changes rows that the state machine caches, and evicts them before it can read again. `applier` is `None` during
/// startup.
pub(crate) fn with_applier_locked<T, E>(
    applier: Option<&Mutex<Applier>>,
    shard: ShardId,
    vaults: &[VaultRef],
    change: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let Some(applier) = applier else { return change() };
    let mut applier = applier.lock();
    let changed = change()?;
    applier.forget(shard, vaults);
    Ok(changed)
}

/// The message of a panic.
fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("no message").to_owned()
}

/// Completes the callers whose commands were applied. All three lists are in log order. On a follower, most replies
/// have no local caller. A command that a vault skipped as already applied has no reply, and its caller gets an unknown
/// outcome.
fn reply(
    batch: &[CommittedEntries],
    replies: Vec<CommandReply>,
    waiting: &mut VecDeque<WaitingCommand>,
) {
    let mut replies = replies.into_iter().peekable();
    for (shard, entry) in batch.iter().flat_map(|one| one.entries.iter().map(|e| (one.shard, e))) {
        let here = (shard, entry.index);
        while let Some(reply) = replies.next_if(|reply| (reply.shard, reply.index) == here) {
            while let Some(one) = next_waiting(waiting, here, reply.position) {
                if one.position == reply.position {
                    let CommandReply { shard, index, result, .. } = reply;
                    one.waiting.reply(Ok(AppliedCommand { shard, index, result }));
                    break;
                }
            }
        }
        while next_waiting(waiting, here, u32::MAX).is_some() {}
    }
}

/// Takes the first caller if it waits for a command of this entry, at or before `position`.
fn next_waiting(
    waiting: &mut VecDeque<WaitingCommand>,
    entry: (ShardId, u64),
    position: u32,
) -> Option<WaitingCommand> {
    let first = waiting.front()?;
    let is_due = (first.shard, first.index) == entry && first.position <= position;
    if is_due { waiting.pop_front() } else { None }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use ledger_shard_core::apply::CommandResult;
    use ledger_shard_core::effects::Rejection;
    use ledger_shard_core::entry::EntryKind;

    use super::*;
    use crate::ingress::{Gauge, Waiter};

    fn entry(index: u64, term: u64, len: usize) -> LogEntry {
        LogEntry {
            index,
            term,
            kind: EntryKind::Normal,
            data: vec![index as u8; len],
            checksum: None,
        }
    }

    #[test]
    fn replies_are_matched_to_their_callers() {
        let (sender, receiver) = mpsc::channel();
        let gauge = Gauge::new(1000);
        let caller = |shard, index, position| {
            let sender = sender.clone();
            let completion = Box::new(move |outcome: Result<AppliedCommand, Rejection>| {
                let replied = outcome.map(|applied| (applied.shard.0, applied.index));
                sender.send(((shard, index, position), replied)).unwrap();
            });
            let waiting =
                Waiter::new(completion, Rejection::OutcomeUnknown, gauge.take(1).unwrap());
            WaitingCommand { shard: ShardId(shard), index, position, waiting }
        };
        let committed = |shard, indexes: &[u64]| {
            let entries = indexes.iter().map(|&index| entry(index, 5, 0)).collect();
            CommittedEntries { shard: ShardId(shard), entries, members: Vec::new() }
        };
        let batch = [committed(2, &[6, 7, 8]), committed(1, &[9])];
        let replies =
            [(2, 6, 0), (2, 7, 0), (2, 7, 2), (1, 9, 0)].map(|(shard, index, position)| {
                let result = CommandResult::UnknownVault;
                CommandReply { shard: ShardId(shard), index, position, result }
            });
        // Entry 6 is another leader's; command 1 of entry 7 and all of entry 8 have no reply.
        let callers = [(2, 7, 0), (2, 7, 1), (2, 7, 2), (2, 8, 0), (1, 9, 0)];
        let mut waiting: VecDeque<_> = callers
            .iter()
            .map(|&(shard, index, position)| caller(shard, index, position))
            .collect();
        reply(&batch, replies.to_vec(), &mut waiting);
        assert!(waiting.is_empty());
        let unknown = Err(Rejection::OutcomeUnknown);
        let responses: Vec<_> = receiver.try_iter().collect();
        let expected = [
            ((2, 7, 0), Ok((2, 7))),
            ((2, 7, 1), unknown),
            ((2, 7, 2), Ok((2, 7))),
            ((2, 8, 0), unknown),
            ((1, 9, 0), Ok((1, 9))),
        ];
        assert_eq!(responses, expected);
    }
}
