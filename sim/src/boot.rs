//! Shards on a simulated disk: listed here, and loaded by the production boot code.

use ledger_proof::ReadFault;
pub(crate) use ledger_shard_core::boot::shard_row;
use ledger_shard_core::boot::{LoadedReplica, LogStart, LostLog, ShardRowsError, load_replica};
use ledger_shard_core::effects::{HardState, ReplicaBoot};
use ledger_shard_core::rows::{
    LocalState, PromiseRow, decode_raft_entry, encode_hard_state, promise_key, raft_entry_index,
    raft_entry_key, raft_entry_range, raft_hard_state_key, raft_local_key, raft_shard_range,
    shard_rows_range, split_shard_row_key,
};
use ledger_shard_core::view::{Family, RowWrite, StateView};
use ledger_types::{NodeId, ShardId};

use crate::disk::Disk;

pub(crate) fn put(family: Family, key: Vec<u8>, value: Vec<u8>) -> RowWrite {
    RowWrite { family, key, value: Some(value) }
}

pub(crate) fn delete(family: Family, key: Vec<u8>) -> RowWrite {
    RowWrite { family, key, value: None }
}

/// All shards that have a state row.
pub(crate) fn shards(disk: &Disk) -> Vec<ShardId> {
    let (from, to) = shard_rows_range();
    disk.range(Family::Vaults, &from, &to).filter_map(|(key, _)| split_shard_row_key(key)).collect()
}

/// Loads one shard as a node does at startup, and resets a corrupt log. Also returns whether the replica lost entries
/// that it may have acknowledged.
pub(crate) fn load_shard(
    disk: &mut Disk,
    node: NodeId,
    shard: ShardId,
) -> Result<(ReplicaBoot, bool), ShardRowsError> {
    let reason = match load_rows(disk, node, shard) {
        Err(reason @ ShardRowsError::Read(_)) => reason,
        loaded => return Ok((loaded?, false)),
    };
    let lost = LostLog::new(disk, node, shard, stored_promise(disk, shard)).ok_or(reason)?;
    replace_log(disk, shard, u64::MAX, &lost.hard_state, &lost.local);
    disk.write([put(Family::Meta, promise_key(shard), lost.promise.encode())]);
    disk.sync();
    Ok((load_rows(disk, node, shard)?, true))
}

/// The index of the last entry that has a row.
pub(crate) fn last_entry_row(disk: &Disk, shard: ShardId) -> Result<Option<u64>, ReadFault> {
    let (from, to) = raft_entry_range(shard, 0, u64::MAX);
    Ok(disk.last_key(Family::Raft, &from, &to)?.and_then(|key| raft_entry_index(&key)))
}

fn load_rows(disk: &mut Disk, node: NodeId, shard: ShardId) -> Result<ReplicaBoot, ShardRowsError> {
    let last_entry = last_entry_row(disk, shard)?;
    let log_bytes = |first, last: u64| {
        let (from, to) = raft_entry_range(shard, first, last + 1);
        let applied = disk.range(Family::Raft, &from, &to);
        applied.map(|(key, value)| (key.len() + value.len()) as u64).sum()
    };
    let LoadedReplica { record, log_start } =
        load_replica(disk, node, shard, last_entry, log_bytes)?;
    if let Some(LogStart { hard_state, local, .. }) = log_start {
        replace_log(disk, shard, local.truncated_index + 1, &hard_state, &local);
        disk.sync();
    }
    Ok(record)
}

/// Replaces all rows of a log before an entry.
pub(crate) fn replace_log(
    disk: &mut Disk,
    shard: ShardId,
    first: u64,
    hard_state: &HardState,
    local: &LocalState,
) {
    let (from, to) = (raft_shard_range(shard).0, raft_entry_key(shard, first));
    let old = disk.range(Family::Raft, &from, &to);
    let mut rows: Vec<RowWrite> = old.map(|(key, _)| delete(Family::Raft, key.to_vec())).collect();
    rows.push(put(Family::Raft, raft_hard_state_key(shard), encode_hard_state(hard_state)));
    rows.push(put(Family::Raft, raft_local_key(shard), local.encode()));
    disk.write(rows);
}

/// The second copy of a replica's term; the default if it cannot be read.
pub(crate) fn stored_promise(disk: &Disk, shard: ShardId) -> PromiseRow {
    let row = disk.get(Family::Meta, &promise_key(shard)).ok().flatten();
    row.and_then(|row| PromiseRow::decode(&row).ok()).unwrap_or_default()
}

/// The term and index of a log's last entry, even if truncated; `None` if it is unreadable.
pub(crate) fn last_entry(disk: &Disk, shard: ShardId) -> Option<(u64, u64)> {
    let (from, to) = raft_entry_range(shard, 0, u64::MAX);
    if let Some(key) = disk.last_key(Family::Raft, &from, &to).ok()? {
        let row = disk.get(Family::Raft, &key).ok()??;
        let index = raft_entry_index(&key)?;
        return Some((decode_raft_entry(index, &row).ok()?.term, index));
    }
    let local = disk.get(Family::Raft, &raft_local_key(shard)).ok()??;
    let local = LocalState::decode(&local).ok()?;
    Some((local.truncated_term, local.truncated_index))
}
