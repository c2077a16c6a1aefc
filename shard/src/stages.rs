//! The two stages that execute a step: the log stage writes and syncs Raft rows, and the apply stage turns committed
//! entries into rows and replies.
//!
//! Everything that a step writes shares one batch and at most one sync (group commit), and nothing is acknowledged
//! before that sync. Callers are completed, and an index is reported as applied, only after the rows are readable. A
//! failed write or sync is never retried, because the content of the disk is then unknown.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ledger_shard_core::apply::{
    Applier, ApplyFault, ApplyOutput, CommandReply, JobRunner, SerialRunner,
};
use ledger_shard_core::effects::{
    CommittedEntries, FetchLog, HardState, Input, Persist, TruncateLog,
};
use ledger_shard_core::entry::LogEntry;
use ledger_shard_core::query::{self, QueryError};
use ledger_shard_core::rows::{
    LocalState, PromiseRow, decode_raft_entry, encode_hard_state, encode_raft_entry, promise_key,
    raft_entry_index, raft_entry_key, raft_entry_range, raft_hard_state_key, raft_local_key,
    raft_shard_range,
};
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::{ShardId, VaultRef};
use parking_lot::Mutex;
use tracing::warn;

use crate::callbacks::{AppliedCommand, BlockListener, RowsCompletion};
use crate::clock::cpu_wait_ns;
use crate::damage::{CorruptReplicas, is_transient_error, retry_on_exhaustion};
use crate::ingress::{ExclusiveJob, WriteWaiter};
use crate::metrics::{Metrics, SYNC_BUCKETS};
use crate::reads::{StoreView, owner_of, scan};
use crate::store::{Store, StoreBatch, StoreError};
use crate::{Fatal, crash_point};

/// Minimum interval between measurements of disk latency. Each costs two system calls, which a busy log would otherwise
/// make thousands of times a second.
const MEASURE_INTERVAL: Duration = Duration::from_millis(10);

/// The rows that one step writes.
#[derive(Default)]
pub(crate) struct LogBatch {
    /// The shards' log rows.
    pub(crate) persist: Vec<Persist>,
    /// Log truncations. Losing one in a crash is harmless: it is retried.
    pub(crate) truncations: Vec<TruncateLog>,
    /// Rows of other modules that become durable with the batch.
    pub(crate) rows: Vec<RowWrite>,
    /// Called once those rows are durable.
    pub(crate) completions: Vec<RowsCompletion>,
}

impl LogBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.persist.is_empty()
            && self.truncations.is_empty()
            && self.rows.is_empty()
            && self.completions.is_empty()
    }

    fn must_sync(&self) -> bool {
        !self.completions.is_empty() || self.persist.iter().any(|one| one.must_sync)
    }
}

/// Writes batches to the store.
pub(crate) struct LogSink {
    store: Arc<Store>,
    /// The last written [`PromiseRow`] of each shard.
    promises: Mutex<BTreeMap<ShardId, PromiseRow>>,
    /// When the last measured sync began.
    measured: Mutex<Option<Instant>>,
    metrics: Arc<Metrics>,
    fatal: Fatal,
}

impl LogSink {
    pub(crate) fn new(store: Arc<Store>, metrics: Arc<Metrics>, fatal: Fatal) -> LogSink {
        let (promises, measured) = (Mutex::default(), Mutex::default());
        LogSink { store, promises, measured, metrics, fatal }
    }

    /// Writes the batches as one, syncs once if any of them must be durable, and then acknowledges every Ready in them,
    /// in order.
    pub(crate) fn persist(&self, log_batches: &mut Vec<LogBatch>, inputs: &mut Vec<Input>) {
        let must_sync = log_batches.iter().any(LogBatch::must_sync);
        if let Err(error) = self.write(log_batches, must_sync) {
            self.fatal.end(&error.to_string());
        }
        for log_batch in log_batches.drain(..) {
            for done in log_batch.persist {
                inputs.push(Input::Persisted { shard: done.shard, ready: done.ready });
            }
            for completion in log_batch.completions {
                completion();
            }
        }
    }

    fn write(&self, log_batches: &[LogBatch], must_sync: bool) -> Result<(), StoreError> {
        let persists = || log_batches.iter().flat_map(|log_batch| &log_batch.persist);
        let entries = || persists().flat_map(|one| &one.entries);
        let entry_bytes: usize = entries().map(|entry| entry.data.len() + 64).sum();
        let mut batch = self.store.batch(entry_bytes + 128 * log_batches.len());
        for log_batch in log_batches {
            let is_damaged = |one: &&TruncateLog| one.replaced.is_some();
            // First, because the step may have a newer hard state.
            for one in log_batch.truncations.iter().filter(is_damaged) {
                add_truncation(&mut batch, one);
            }
            for one in &log_batch.persist {
                add_persist(&mut batch, one);
                if let Some(hard_state) = &one.hard_state {
                    self.add_promise(&mut batch, one.shard, hard_state.term);
                }
            }
            for one in log_batch.truncations.iter().filter(|one| !is_damaged(one)) {
                add_truncation(&mut batch, one);
            }
            batch.extend(&log_batch.rows);
        }
        crash_point!("crash::log_write");
        let bytes = batch.write()?;
        crash_point!("crash::log_written");
        self.metrics.log_batches.fetch_add(1, Ordering::Relaxed);
        self.metrics.log_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.metrics.entries_persisted.fetch_add(entries().count() as u64, Ordering::Relaxed);
        for one in log_batches.iter().flat_map(|log_batch| &log_batch.truncations) {
            self.metrics.log_truncations.fetch_add(1, Ordering::Relaxed);
            self.metrics
                .log_entries_truncated
                .fetch_add(one.index + 1 - one.first, Ordering::Relaxed);
        }
        if must_sync {
            let begin = Instant::now();
            let before_ns = self.is_measured(begin).then(cpu_wait_ns);
            self.store.sync()?;
            let stalled_ns = before_ns.map(|before| cpu_wait_ns().saturating_sub(before));
            let ns = u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX);
            count_sync(&self.metrics, shards_of(log_batches), ns, stalled_ns);
            crash_point!("crash::log_synced");
        }
        Ok(())
    }

    /// True if a sync that starts now should be measured.
    fn is_measured(&self, now: Instant) -> bool {
        let mut measured = self.measured.lock();
        let is_due = measured.is_none_or(|last| now >= last + MEASURE_INTERVAL);
        if is_due {
            *measured = Some(now);
        }
        is_due
    }

    /// Stores a second copy of a newer term in the meta column family, which log corruption does not affect.
    fn add_promise(&self, batch: &mut StoreBatch<'_>, shard: ShardId, term: u64) {
        let mut promises = self.promises.lock();
        let row = promises.entry(shard).or_insert_with(|| stored_promise(&self.store, shard));
        if row.term < term {
            // The log may have been reset since the row was read.
            let lost_term = row.lost_term.max(stored_promise(&self.store, shard).lost_term);
            *row = PromiseRow { term, lost_term };
            batch.put(Family::Meta, &promise_key(shard), &row.encode());
        }
    }

    /// Called before an exclusive job takes over a shard's rows.
    pub(crate) fn before_exclusive(&self, job: &ExclusiveJob) {
        let shard = match job {
            ExclusiveJob::Destroy(ended) => ended.shard,
            ExclusiveJob::Recover(recovery) => recovery.shard,
            ExclusiveJob::Install(_) | ExclusiveJob::DeleteReleased(_) => return,
        };
        // The job deletes or replaces the row.
        self.promises.lock().remove(&shard);
    }

    /// Reads old entries back for a slow follower.
    pub(crate) fn fetch(&self, wanted: FetchLog) -> Input {
        self.metrics.fetches.fetch_add(1, Ordering::Relaxed);
        match fetch(&self.store, wanted) {
            Ok(entries) => Input::Fetched { shard: wanted.shard, low: wanted.low, entries },
            Err(error) => {
                let (shard, low) = (wanted.shard, wanted.low);
                warn!(shard = shard.0, low, %error, "failed to read Raft log entries");
                Input::LogUnreadable { shard, low }
            }
        }
    }
}

/// A shard's [`PromiseRow`]; the default if it is corrupt.
pub(crate) fn stored_promise(store: &Store, shard: ShardId) -> PromiseRow {
    let row = retry_on_exhaustion(|| store.meta(&promise_key(shard)));
    let is_short = row.as_ref().is_err_and(|error| is_transient_error(&error.to_string()));
    assert!(!is_short, "a replica must not vote before its stored term is read: {row:?}");
    row.ok().flatten().and_then(|row| PromiseRow::decode(&row).ok()).unwrap_or_default()
}

fn add_persist(batch: &mut StoreBatch<'_>, one: &Persist) {
    if let Some((low, high)) = one.delete {
        assert!(low <= high, "the range to delete must not be empty");
        for index in low..=high {
            batch.delete(Family::Raft, &raft_entry_key(one.shard, index));
        }
    }
    for entry in &one.entries {
        let key = raft_entry_key(one.shard, entry.index);
        batch.put(Family::Raft, &key, &encode_raft_entry(entry));
    }
    if let Some(hard_state) = &one.hard_state {
        let key = raft_hard_state_key(one.shard);
        batch.put(Family::Raft, &key, &encode_hard_state(hard_state));
    }
}

/// Replaces a shard's Raft rows before its first retained entry. Uses a single range delete, so that readers skip any
/// corrupt rows among them.
pub(crate) fn replace_log_prefix(
    batch: &mut StoreBatch<'_>,
    shard: ShardId,
    hard_state: &HardState,
    local: &LocalState,
) {
    let (from, _) = raft_shard_range(shard);
    let to = raft_entry_key(shard, local.truncated_index + 1);
    batch.delete_range(Family::Raft, &from, &to);
    batch.put(Family::Raft, &raft_hard_state_key(shard), &encode_hard_state(hard_state));
    batch.put(Family::Raft, &raft_local_key(shard), &local.encode());
}

/// Deletes a log prefix in the same batch that writes the new bounds, so that the bounds never include deleted entries.
fn add_truncation(batch: &mut StoreBatch<'_>, one: &TruncateLog) {
    let local = LocalState {
        truncated_index: one.index,
        truncated_term: one.term,
        replica_id: one.replica_id,
    };
    if let Some(hard_state) = &one.replaced {
        return replace_log_prefix(batch, one.shard, hard_state, &local);
    }
    assert!(one.first <= one.index, "the prefix to truncate must not be empty");
    for index in one.first..=one.index {
        batch.delete(Family::Raft, &raft_entry_key(one.shard, index));
    }
    batch.put(Family::Raft, &raft_local_key(one.shard), &local.encode());
}

/// The number of shards that wait for a sync of these batches.
fn shards_of(log_batches: &[LogBatch]) -> usize {
    let persists = log_batches.iter().flat_map(|log_batch| &log_batch.persist);
    let synced = persists.filter(|one| one.must_sync);
    synced.map(|one| one.shard).collect::<BTreeSet<_>>().len()
}

/// Records a sync. `stalled_ns` is the time that the thread waited for a CPU during it, if measured.
fn count_sync(metrics: &Metrics, shards: usize, ns: u64, stalled_ns: Option<u64>) {
    metrics.syncs.fetch_add(1, Ordering::Relaxed);
    metrics.sync_ns.fetch_add(ns, Ordering::Relaxed);
    if let Some(stalled_ns) = stalled_ns {
        metrics.disk_syncs.fetch_add(1, Ordering::Relaxed);
        metrics.disk_sync_ns.fetch_add(ns.saturating_sub(stalled_ns), Ordering::Relaxed);
    }
    metrics.sync_ns_max.fetch_max(ns, Ordering::Relaxed);
    metrics.shards_per_sync[sync_bucket(shards)].fetch_add(1, Ordering::Relaxed);
}

fn sync_bucket(shards: usize) -> usize {
    (shards.max(1).ilog2() as usize).min(SYNC_BUCKETS - 1)
}

fn fetch(store: &Store, wanted: FetchLog) -> Result<Vec<LogEntry>, StoreError> {
    let mut entries: Vec<LogEntry> = Vec::new();
    let (mut bytes, mut damage) = (0, None);
    let (from, to) = raft_entry_range(wanted.shard, wanted.low, wanted.high);
    scan(store, Family::Raft, &from..&to, &mut |key, value| {
        let next = wanted.low + entries.len() as u64;
        let over = !entries.is_empty() && bytes + value.len() as u64 > wanted.max_bytes;
        if raft_entry_index(key) != Some(next) || over {
            return false;
        }
        bytes += value.len() as u64;
        match decode_raft_entry(next, value) {
            Ok(entry) => entries.push(entry),
            Err(error) => damage = Some(format!("shard {}, entry {next}: {error}", wanted.shard)),
        }
        damage.is_none()
    })?;
    match damage {
        None => Ok(entries),
        Some(detail) => Err(StoreError { doing: "read the Raft log", detail }),
    }
}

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
    pub(crate) damages: Arc<CorruptReplicas>,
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
        let is_whole = self.damages.stopped.load(Ordering::Acquire) == 0
            || !batch.iter().any(|one| self.damages.is_stopped(one.shard));
        if is_whole && self.apply_entries(batch, waiting, inputs).is_ok() {
            return;
        }
        for one in batch.chunks(1) {
            let shard = one[0].shard;
            if !self.damages.is_stopped(shard) {
                let applied = retry_on_exhaustion(|| self.apply_entries(one, waiting, inputs));
                let Err(fault) = applied else { continue };
                if is_transient_error(&fault) {
                    self.fatal.end(&fault);
                }
                self.damages.stopped(shard, &fault);
                inputs.push(Input::Damaged { shard, is_stopped: true });
            }
            // The outcome of their commands is unknown on this node.
            answer(one, Vec::new(), waiting);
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
    ) -> Result<(), String> {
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
        answer(batch, mem::take(&mut self.output.replies), waiting);
        crash_point!("crash::replied");
        if !self.output.blocks.is_empty() {
            self.listener.blocks(&self.output.blocks);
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
                self.listener.contradiction(noted);
                false
            }
            Err(QueryError::Fault(fault)) if !is_transient_error(&fault.to_string()) => {
                if let Some(owner) = owner_of(&self.store, noted.vault) {
                    self.damages.unreadable(owner, &format!("vault {}: {fault}", noted.vault));
                }
                false
            }
            // Neither a vault that has since been deleted nor resource exhaustion is a contradiction.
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

/// Applies the vaults of a batch in parallel, on at most this number of threads, including the one that applies the batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyThreads(pub(crate) usize);

impl JobRunner for ApplyThreads {
    fn run(&self, count: usize, job: &(dyn Fn(usize) + Sync)) {
        let helpers = self.0.min(count).saturating_sub(1);
        if helpers == 0 {
            return SerialRunner.run(count, job);
        }
        let next = AtomicUsize::new(0);
        // Vaults differ in their work, so each thread takes the next one as soon as it is free.
        let work = || {
            while let Some(number) =
                Some(next.fetch_add(1, Ordering::Relaxed)).filter(|n| *n < count)
            {
                job(number);
            }
        };
        thread::scope(|scope| {
            for _ in 0..helpers {
                let thread = thread::Builder::new().name("ledger-apply".to_owned());
                // If no further thread can be started, the existing ones apply the batch.
                if thread.spawn_scoped(scope, work).is_err() {
                    break;
                }
            }
            work();
        });
    }
}

/// Applies entries, and resets the state machine after an error or a panic, which can only have corrupted its memory.
pub(crate) fn apply_or_restart(
    applier: &mut Applier,
    apply: impl FnOnce(&mut Applier) -> Result<(), ApplyFault>,
) -> Result<(), String> {
    let applied =
        catch_unwind(AssertUnwindSafe(|| apply(applier).map_err(|fault| fault.to_string())));
    let applied = applied.unwrap_or_else(|panic| Err(panic_text(&*panic)));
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
    format!("state machine panicked: {}", text.unwrap_or("no message"))
}

/// Completes the callers whose commands were applied. All three lists are in log order. On a follower, most replies
/// have no local caller. A command that a vault skipped as already applied has no reply, and its caller gets an unknown
/// outcome.
fn answer(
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
                    one.waiting.answer(Ok(AppliedCommand { shard, index, result }));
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
mod tests;
