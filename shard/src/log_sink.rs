//! Writes and syncs Raft log rows for the event loop.
//!
//! Everything that a step writes shares one batch and at most one sync (group commit), and nothing is acknowledged
//! before that sync. A failed write or sync is never retried, because the content of the disk is then unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ledger_shard_core::effects::{FetchLog, HardState, Input, Persist, TruncateLog};
use ledger_shard_core::entry::LogEntry;
use ledger_shard_core::rows::{
    LocalState, PromiseRow, decode_raft_entry, encode_hard_state, encode_raft_entry, promise_key,
    raft_entry_index, raft_entry_key, raft_entry_range, raft_hard_state_key, raft_local_key,
    raft_shard_range,
};
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::ShardId;
use parking_lot::Mutex;
use tracing::warn;

use crate::callbacks::RowsCompletion;
use crate::clock::cpu_wait_ns;
use crate::corruption::retry_transient;
use crate::ingress::ExclusiveJob;
use crate::metrics::{Metrics, SYNC_BUCKETS};
use crate::reads::scan;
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
    /// Additional row writes, besides the Raft log, that are committed atomically with the batch.
    pub(crate) rows: Vec<RowWrite>,
    /// Callbacks to run once `rows` are durable.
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

    /// Writes the batch, syncs if any part of it must be durable, and then acknowledges every Ready in it, in order.
    pub(crate) fn persist(&self, log_batch: LogBatch, inputs: &mut Vec<Input>) {
        if let Err(error) = self.write(&log_batch) {
            self.fatal.end(&error.to_string());
        }
        for done in log_batch.persist {
            inputs.push(Input::Persisted { shard: done.shard, ready: done.ready });
        }
        for completion in log_batch.completions {
            completion();
        }
    }

    fn write(&self, log_batch: &LogBatch) -> Result<(), StoreError> {
        let entries = || log_batch.persist.iter().flat_map(|one| &one.entries);
        let entry_bytes: usize = entries().map(|entry| entry.data.len() + 64).sum();
        let mut batch = self.store.batch(entry_bytes + 128);
        let is_corrupt = |one: &&TruncateLog| one.replaced.is_some();
        // Truncations must be written first, because the step may contain a newer hard state.
        for one in log_batch.truncations.iter().filter(is_corrupt) {
            add_truncation(&mut batch, one);
        }
        for one in &log_batch.persist {
            add_persist(&mut batch, one);
            if let Some(hard_state) = &one.hard_state {
                self.add_promise(&mut batch, one.shard, hard_state.term);
            }
        }
        for one in log_batch.truncations.iter().filter(|one| !is_corrupt(one)) {
            add_truncation(&mut batch, one);
        }
        batch.extend(&log_batch.rows);
        crash_point!("crash::log_write");
        let bytes = batch.write()?;
        crash_point!("crash::log_written");
        self.metrics.log_batches.fetch_add(1, Ordering::Relaxed);
        self.metrics.log_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.metrics.entries_persisted.fetch_add(entries().count() as u64, Ordering::Relaxed);
        for one in &log_batch.truncations {
            self.metrics.log_truncations.fetch_add(1, Ordering::Relaxed);
            self.metrics
                .log_entries_truncated
                .fetch_add(one.index + 1 - one.first, Ordering::Relaxed);
        }
        if log_batch.must_sync() {
            let begin = Instant::now();
            let before_ns = self.is_measured(begin).then(cpu_wait_ns);
            self.store.sync()?;
            let stalled_ns = before_ns.map(|before| cpu_wait_ns().saturating_sub(before));
            let ns = u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX);
            count_sync(&self.metrics, shards_of(log_batch), ns, stalled_ns);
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
        match retry_transient(StoreError::is_transient, || fetch(&self.store, wanted)) {
            Ok(entries) => Input::Fetched { shard: wanted.shard, low: wanted.low, entries },
            Err(error) if error.is_transient() => self.fatal.end(&error.to_string()),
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
    let row = retry_transient(StoreError::is_transient, || store.meta(&promise_key(shard)));
    let is_unknown = row.as_ref().is_err_and(StoreError::is_transient);
    assert!(!is_unknown, "a replica must not vote before its stored term is read: {row:?}");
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

/// The number of shards that wait for a sync of this batch.
fn shards_of(log_batch: &LogBatch) -> usize {
    let synced = log_batch.persist.iter().filter(|one| one.must_sync);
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
    let (mut bytes, mut corruption) = (0, None);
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
            Err(error) => {
                corruption = Some(format!("shard {}, entry {next}: {error}", wanted.shard))
            }
        }
        corruption.is_none()
    })?;
    match corruption {
        None => Ok(entries),
        Some(detail) => Err(StoreError::malformed_row("read the Raft log", detail)),
    }
}

#[cfg(test)]
mod tests;
