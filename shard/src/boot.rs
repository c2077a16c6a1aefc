//! Startup recovery: loads replicas from the store, and writes the initial rows of new shards.
//!
//! This module decides which shards can run; `ledger_shard_core::boot` validates their rows. Corruption in one shard
//! never prevents the others from starting, and a replica that may have lost its vote or acknowledged entries is never
//! started.

use ledger_proof::ReadFault;
use ledger_shard_core::boot::{
    LoadedReplica, LogStart, LostLog, ShardHead, ShardRowsError, first_rows, is_log_head_readable,
    load_replica, unreadable_status,
};
use ledger_shard_core::destruction::stored_replica;
use ledger_shard_core::effects::{ReplicaBoot, ReplicaStatus};
use ledger_shard_core::entry::{EntryKind, proposal_time_ns};
use ledger_shard_core::rows::{
    decode_raft_entry, encode_hard_state, promise_key, raft_entry_index, raft_entry_key,
    raft_entry_range, raft_hard_state_key, raft_local_key, raft_shard_range, shard_row_key,
};
use ledger_shard_core::view::{Family, RowWrite, StateView};
use ledger_types::{NodeId, ReplicaId, ShardId};
use parking_lot::Mutex;
use thiserror::Error;
use tracing::{error, warn};

use crate::destruction;
use crate::log_sink::{replace_log_prefix, stored_promise};
use crate::reads::{StoreView, last_key};
use crate::snapshots::SnapshotError;
use crate::snapshots::install::finish_marked;
use crate::snapshots::owned_vaults::{StoredShards, shards_with_log, shards_with_state};
use crate::store::{Store, StoreError};

/// Maximum number of trailing log entries searched for the last command. Leaders append a few entries without commands.
const LAST_COMMAND_SEARCH_ENTRIES: usize = 16;

/// Why a shard cannot be started or created.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum BootError {
    /// The shard's rows are invalid or inconsistent.
    #[error(transparent)]
    Shard(#[from] ShardRowsError),
    #[error("shard {shard} already exists in this store")]
    Exists { shard: ShardId },
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("failed to read markers of removed replicas: {0}")]
    Markers(#[from] ReadFault),
    /// Files of a removed replica cannot be deleted.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
}

impl BootError {
    /// True if a read failed although the shard's rows may be intact.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            BootError::Shard(ShardRowsError::Read(fault)) | BootError::Markers(fault) => {
                fault.is_transient()
            }
            BootError::Store(error) => error.is_transient(),
            BootError::Snapshots(error) => !error.is_corruption(),
            BootError::Shard(_) | BootError::Exists { .. } => false,
        }
    }
}

/// The shards found in a store at startup.
#[derive(Debug, Default)]
pub struct Boot {
    /// Shards that start immediately, ordered by ID: `_system`, and those whose snapshot installation just finished.
    pub records: Vec<ReplicaBoot>,
    /// All other shards, ordered by ID. Each is opened on first use, unless it is corrupt: a shard with unreadable Raft
    /// state does not run.
    pub hibernated: Vec<ReplicaStatus>,
    /// Shards with log rows but no state rows. They are reported, but not deleted.
    pub orphans: Vec<ShardId>,
    /// Shards that this node has left by a committed membership change: they do not run, and their rows stay until
    /// [`crate::ShardHandle::destroy`].
    pub removed: Vec<ShardId>,
}

/// Finishes interrupted snapshot installations, then loads every shard on disk. For most shards, reads only what their
/// status requires. `node` is the node that owns the store.
pub fn load(store: &Store, node: NodeId) -> Result<Boot, BootError> {
    // Must run first, so that no snapshot is installed for a removed replica.
    destruction::finish_marked(store)?;
    let installed = finish_marked(store)?;
    let shards = StoredShards::find(store)?;
    truncate_corrupt_logs(store, node, &shards.with_state)?;
    let mut boot = Boot { orphans: shards.orphans, ..Boot::default() };
    for shard in shards.with_state {
        let head = match read_head(store, node, shard) {
            Err(BootError::Shard(ShardRowsError::Removed { .. })) => {
                boot.removed.push(shard);
                continue;
            }
            Err(error) => {
                boot.hibernated.push(left_out(shard, &error));
                continue;
            }
            Ok(head) => head,
        };
        if shard == ShardId::SYSTEM || installed.contains(&shard) {
            match load_shard(store, node, shard) {
                Ok(record) => boot.records.push(record),
                Err(error) => boot.hibernated.push(left_out(shard, &error)),
            }
        } else {
            let log_bytes = log_bytes(store, shard, head.first_index(), head.last_index());
            boot.hibernated.push(head.into_status(log_bytes));
        }
    }
    Ok(boot)
}

/// Resets unreadable logs of shards whose state is readable. Adjacent shards are handled together: a corrupt block may
/// hold rows of several shards, and readers skip it only if a single range delete covers all of it.
fn truncate_corrupt_logs(store: &Store, node: NodeId, shards: &[ShardId]) -> Result<(), BootError> {
    let mut run: Vec<LostLog> = Vec::new();
    for &shard in shards {
        match lost_log(store, node, shard) {
            Some(one) => run.push(one),
            None => truncate_lost_logs(store, &std::mem::take(&mut run))?,
        }
    }
    truncate_lost_logs(store, &run)
}

/// Returns the reset state for a replica whose log or hard state is unreadable; `None` if both are readable, or if the
/// replica cannot be recovered.
fn lost_log(store: &Store, node: NodeId, shard: ShardId) -> Option<LostLog> {
    let view = StoreView::live(store);
    let is_readable = last_entry(store, shard).is_ok() && is_log_head_readable(&view, shard);
    let lost = LostLog::new(&view, node, shard, stored_promise(store, shard));
    let is_corrupt = || read_head(store, node, shard).is_err_and(|error| !error.is_transient());
    lost.filter(|_| !is_readable && is_corrupt())
}

fn truncate_lost_logs(store: &Store, run: &[LostLog]) -> Result<(), BootError> {
    let (Some(first), Some(last)) = (run.first(), run.last()) else { return Ok(()) };
    let mut batch = store.batch(256 * run.len());
    let (from, to) = (raft_shard_range(first.shard).0, raft_shard_range(last.shard).1);
    batch.delete_range(Family::Raft, &from, &to);
    for LostLog { shard, hard_state, local, promise } in run {
        warn!(shard = shard.0, applied = local.truncated_index, "resetting corrupt Raft log");
        batch.put(Family::Raft, &raft_hard_state_key(*shard), &encode_hard_state(hard_state));
        batch.put(Family::Raft, &raft_local_key(*shard), &local.encode());
        batch.put(Family::Meta, &promise_key(*shard), &promise.encode());
    }
    batch.write()?;
    Ok(store.sync()?)
}

/// True if the store has no rows of any shard, so discarding it loses nothing. Returns an error if the read fails.
pub fn is_empty(store: &Store) -> Result<bool, BootError> {
    Ok(shards_with_state(store)?.is_empty() && shards_with_log(store)?.is_empty())
}

fn left_out(shard: ShardId, reason: &BootError) -> ReplicaStatus {
    error!(shard = shard.0, %reason, "failed to start replica; continuing with the other shards");
    unreadable_status(shard)
}

pub(crate) fn read_head(
    store: &Store,
    node: NodeId,
    shard: ShardId,
) -> Result<ShardHead, BootError> {
    let last_entry = last_entry(store, shard)?;
    Ok(ShardHead::read(&StoreView::live(store), node, shard, last_entry)?)
}

/// Approximate size of entries `first..=last`.
fn log_bytes(store: &Store, shard: ShardId, first: u64, last: u64) -> u64 {
    let (from, to) = raft_entry_range(shard, first, last.saturating_add(1));
    store.approximate_bytes(Family::Raft, &from, &to)
}

/// Loads one shard from the store.
pub fn load_shard(store: &Store, node: NodeId, shard: ShardId) -> Result<ReplicaBoot, BootError> {
    let reason = match load_rows(store, node, shard) {
        Err(BootError::Shard(ShardRowsError::Read(fault))) if !fault.is_transient() => {
            ShardRowsError::Read(fault)
        }
        loaded => return loaded,
    };
    // An unapplied entry is unreadable.
    let promise = stored_promise(store, shard);
    let view = WatchedView::of(store);
    let lost = LostLog::new(&view, node, shard, promise);
    view.check()?;
    let Some(lost) = lost else { return Err(reason.into()) };
    truncate_lost_logs(store, &[lost])?;
    load_rows(store, node, shard)
}

/// True if the store no longer has a replica of the shard. False if the read fails.
pub fn is_gone(store: &Store, shard: ShardId) -> bool {
    ledger_shard_core::destruction::is_gone(&StoreView::live(store), shard)
}

/// The ID of the store's replica of a shard, whether or not it can run; `None` if there is no replica, or if no row
/// identifies it.
pub fn local_replica(store: &Store, node: NodeId, shard: ShardId) -> Option<ReplicaId> {
    stored_replica(&StoreView::live(store), node, shard)
}

/// The last log position of a replica. The replica with the greatest position has every committed entry that any of the
/// compared replicas has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogEnd {
    /// Term of the last entry.
    pub term: u64,
    /// Index of the last entry.
    pub index: u64,
    /// Proposal time of the last entry with commands, in Unix nanoseconds; 0 if none of the last few entries has
    /// commands.
    pub command_ns: u64,
}

/// The last log position of the local replica of a shard; `None` if there is no replica, or if it has no state.
pub fn log_end(store: &Store, node: NodeId, shard: ShardId) -> Option<LogEnd> {
    let head = read_head(store, node, shard).ok().filter(|head| head.applied() > 0)?;
    let (view, index) = (StoreView::live(store), head.last_index());
    let entry = |index| {
        let row = view.get(Family::Raft, &raft_entry_key(shard, index)).ok()??;
        decode_raft_entry(index, &row).ok()
    };
    let term = entry(index).map_or(head.truncated_term(), |last| last.term);
    let last =
        (head.first_index()..=index).rev().take(LAST_COMMAND_SEARCH_ENTRIES).filter_map(entry);
    let commands = last.filter(|one| one.kind == EntryKind::Normal);
    let command_ns = commands.filter_map(|one| proposal_time_ns(&one.data)).next().unwrap_or(0);
    Some(LogEnd { term, index, command_ns })
}

/// A live view that records transient read errors, for readers that skip unreadable rows.
struct WatchedView<'a> {
    rows: StoreView<'a>,
    transient: Mutex<Option<ReadFault>>,
}

impl WatchedView<'_> {
    fn of(store: &Store) -> WatchedView<'_> {
        WatchedView { rows: StoreView::live(store), transient: Mutex::default() }
    }

    /// Returns an error if a read failed transiently. The skipped rows may be intact, so the caller must discard its
    /// results.
    fn check(&self) -> Result<(), ShardRowsError> {
        self.transient.lock().take().map_or(Ok(()), |fault| Err(fault.into()))
    }

    fn watched<T>(&self, read: Result<T, ReadFault>) -> Result<T, ReadFault> {
        read.inspect_err(|fault| {
            if fault.is_transient() {
                *self.transient.lock() = Some(fault.clone());
            }
        })
    }
}

impl StateView for WatchedView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault> {
        self.watched(self.rows.get(family, key))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        self.watched(self.rows.scan(family, from, to, visit))
    }
}

fn load_rows(store: &Store, node: NodeId, shard: ShardId) -> Result<ReplicaBoot, BootError> {
    let (view, last_entry) = (WatchedView::of(store), last_entry(store, shard)?);
    let log_bytes = |first, last| log_bytes(store, shard, first, last);
    let loaded = load_replica(&view, node, shard, last_entry, log_bytes);
    view.check()?;
    let LoadedReplica { record, log_start } = loaded?;
    if let Some(LogStart { hard_state, local, reason }) = log_start {
        let applied = local.truncated_index;
        warn!(shard = shard.0, applied, %reason, "truncating corrupt Raft log up to the applied index");
        let mut batch = store.batch(0);
        replace_log_prefix(&mut batch, shard, &hard_state, &local);
        batch.write()?;
        store.sync()?;
    }
    Ok(record)
}

/// Atomically and durably writes the rows of a new shard or a joining replica, together with its initial state
/// (`genesis`: for shard 0, the first block of `_system`).
pub fn create_shard(
    store: &Store,
    record: &ReplicaBoot,
    genesis: &[RowWrite],
) -> Result<(), BootError> {
    let shard = record.shard;
    assert!(record.entries.is_empty() && record.applied == record.last_index, "a new shard");
    let row = StoreView::live(store).get(Family::Vaults, &shard_row_key(shard));
    if row.map_err(ShardRowsError::Read)?.is_some() || destruction::is_marked(store, shard)? {
        return Err(BootError::Exists { shard });
    }
    let mut rows = first_rows(record);
    rows.extend_from_slice(genesis);
    store.write(&rows)?;
    Ok(store.sync()?)
}

fn last_entry(store: &Store, shard: ShardId) -> Result<Option<u64>, ShardRowsError> {
    let (from, to) = raft_entry_range(shard, 0, u64::MAX);
    let last = last_key(store, Family::Raft, &from..&to).map_err(ReadFault::from)?;
    Ok(last.and_then(|key| raft_entry_index(&key)))
}

#[cfg(test)]
mod tests;
