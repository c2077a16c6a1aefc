//! Starts a replica despite unreadable rows.
//!
//! Some data can be dropped without violating Raft's guarantees: the state machine's state, because peers have it;
//! applied entries, because they are in the state; and the rest of the log, provided that the replica does not vote
//! until it has caught up. This module writes nothing: the caller must durably replace the rows before the replica
//! starts.

use ledger_types::{NodeId, ShardId};

use super::{ShardHead, ShardRowsError, shard_row};
use crate::effects::{HardState, ReplicaBoot};
use crate::rows::{LocalState, PromiseRow, raft_hard_state_key, raft_local_key};
use crate::view::{Family, StateView};

/// A replica that can start.
#[derive(Debug)]
pub struct LoadedReplica {
    /// The replica's startup state.
    pub record: ReplicaBoot,
    /// The new beginning of its log, if older rows cannot be read.
    pub log_start: Option<LogStart>,
}

/// A log that begins after the applied entries. All earlier rows must be replaced by these two, durably, before the
/// replica starts.
#[derive(Debug)]
pub struct LogStart {
    /// The hard state, unchanged.
    pub hard_state: HardState,
    /// Log bounds after the truncation.
    pub local: LocalState,
    /// The read error that made the truncation necessary.
    pub reason: ShardRowsError,
}

/// Loads a replica, dropping its state or its applied entries if they are unreadable. `last_entry` is the index of its
/// last entry row, if any; `log_bytes` estimates the size of a range of entries. Fails if the corruption is more
/// extensive, or if the replica has been removed from the shard.
pub fn load_replica(
    view: &impl StateView,
    node: NodeId,
    shard: ShardId,
    last_entry: Option<u64>,
    log_bytes: impl Fn(u64, u64) -> u64,
) -> Result<LoadedReplica, ShardRowsError> {
    let head = match ShardHead::read(view, node, shard, last_entry) {
        // The replica has left the shard, or its hard state is also lost.
        Err(reason) => match ShardHead::without_state(view, node, shard, last_entry) {
            Ok(head) if is_row_unreadable(view, shard) => head,
            _ => return Err(reason),
        },
        Ok(head) => head,
    };
    let (first, applied) = (head.first_index(), head.applied());
    let reason = match head.clone().into_record(view, log_bytes(first, applied)) {
        Ok(record) => return Ok(LoadedReplica { record, log_start: None }),
        Err(reason) => reason,
    };
    // Applied entries only serve lagging members, which can get a snapshot instead. But without the state, the term of
    // the last entry is unknown, and the replica could vote for candidates that lack entries it acknowledged.
    let (head, hard_state, local) = head.after_applied();
    match head.into_record(view, 0) {
        Ok(record) if first <= applied && !is_without_state(&record) => {
            Ok(LoadedReplica { record, log_start: Some(LogStart { hard_state, local, reason }) })
        }
        _ => Err(reason),
    }
}

/// True if the shard's row with its applied index cannot be read.
fn is_row_unreadable(view: &impl StateView, shard: ShardId) -> bool {
    matches!(shard_row(view, shard), Err(ShardRowsError::Row { .. } | ShardRowsError::Read(_)))
}

/// True for a replica with a log and hard state but no state: see [`ShardHead::without_state`].
pub fn is_without_state(record: &ReplicaBoot) -> bool {
    record.applied > 0 && record.conf_state.voters.is_empty()
}

/// A replica that has lost entries which it may have acknowledged, and the rows with which it starts again. They replace
/// all rows of its log.
#[derive(Clone, Copy, Debug)]
pub struct LostLog {
    /// Shard that the replica belongs to.
    pub shard: ShardId,
    /// In a term later than any in which the replica voted or acknowledged an entry, with a vote for itself.
    pub hard_state: HardState,
    /// The log begins after the applied entries.
    pub local: LocalState,
    /// Determines how long the replica must not vote: see [`lost_term`].
    pub promise: PromiseRow,
}

impl LostLog {
    /// Computes the restart state of a replica whose log is unreadable. `promise` is the copy of its term in the meta
    /// column family. Returns `None` if its last term or its state is also unknown.
    pub fn new(
        view: &impl StateView,
        node: NodeId,
        shard: ShardId,
        promise: PromiseRow,
    ) -> Option<LostLog> {
        let row = shard_row(view, shard).ok()?;
        let here = row.replicas.iter().find(|one| one.node == node)?.replica_id;
        let lost_term = promise.term;
        let term = (lost_term > 0).then_some(lost_term + 1)?;
        let (truncated_index, truncated_term) = (row.applied_index, row.applied_term);
        Some(LostLog {
            shard,
            hard_state: HardState { term, vote: here.0, commit: truncated_index },
            local: LocalState { truncated_index, truncated_term, replica_id: here },
            promise: PromiseRow { term, lost_term },
        })
    }
}

/// True if the replica's log bounds and hard state are readable.
pub fn is_log_head_readable(view: &impl StateView, shard: ShardId) -> bool {
    let reads = |key: &[u8]| view.get(Family::Raft, key).is_ok();
    reads(&raft_hard_state_key(shard)) && reads(&raft_local_key(shard))
}

/// The last term in which a replica may have acknowledged entries that its log has lost; 0 if an entry of a later term
/// shows that it has caught up, or if nothing was lost.
pub fn lost_term(record: &ReplicaBoot, promise: PromiseRow) -> u64 {
    let tail = record.entries.last().map(|entry| entry.term);
    let last_term = tail.or(record.term_runs.last().map(|run| run.1)).unwrap_or(record.truncated.1);
    if last_term > promise.lost_term { 0 } else { promise.lost_term }
}

#[cfg(test)]
mod tests {
    use ledger_types::ReplicaId;

    use super::*;
    use crate::boot::first_rows;
    use crate::effects::Replica;
    use crate::entry::{EntryKind, LogEntry};
    use crate::rows::{
        encode_hard_state, encode_raft_entry, promise_key, raft_entry_key, shard_row_key,
    };
    use crate::view::{CorruptRows, MemoryRows, RowWrite};

    const NODE: NodeId = NodeId(1);
    const SHARD: ShardId = ShardId(3);

    fn put(key: Vec<u8>, value: Vec<u8>) -> RowWrite {
        RowWrite { family: Family::Raft, key, value: Some(value) }
    }

    fn entry(index: u64, term: u64) -> RowWrite {
        let (kind, data, checksum) = (EntryKind::Normal, Vec::new(), None);
        let entry = LogEntry { index, term, kind, data, checksum }.sealed(SHARD);
        put(raft_entry_key(SHARD, index), encode_raft_entry(&entry))
    }

    #[test]
    fn replica_without_state_does_not_start_from_partial_log() {
        let replicas = [1, 2, 3].map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) });
        let new = ReplicaBoot::new_shard(SHARD, ReplicaId(1), replicas.to_vec());
        let mut rows = MemoryRows::default();
        rows.write(first_rows(&new));
        rows.write((6..=10).map(|index| entry(index, 7)));
        let hard_state = HardState { term: 7, vote: 0, commit: 10 };
        rows.write([put(raft_hard_state_key(SHARD), encode_hard_state(&hard_state))]);
        let unreadable = Some(vec![99]);
        rows.write([RowWrite {
            family: Family::Vaults,
            key: shard_row_key(SHARD),
            value: unreadable,
        }]);
        let whole = load_replica(&rows, NODE, SHARD, Some(10), |_, _| 0).unwrap();
        assert!(is_without_state(&whole.record), "its log is enough");
        let rows = CorruptRows { rows, corrupt: raft_entry_key(SHARD, 8) };
        let read = load_replica(&rows, NODE, SHARD, Some(10), |_, _| 0);
        assert!(matches!(read, Err(ShardRowsError::Read(_))), "{read:?}");
    }

    #[test]
    fn corrupt_unapplied_entry_resets_log_and_suspends_voting() {
        let replicas = [1, 2, 3].map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) });
        let new = ReplicaBoot::new_shard(SHARD, ReplicaId(1), replicas.to_vec());
        let mut rows = MemoryRows::default();
        rows.write(first_rows(&new));
        rows.write((6..=10).map(|index| entry(index, 7)));
        let corrupt = raft_entry_key(SHARD, 9);
        let mut rows = CorruptRows { rows, corrupt };
        let read = load_replica(&rows, NODE, SHARD, Some(10), |_, _| 0);
        assert!(matches!(read, Err(ShardRowsError::Read(_))), "{read:?}");

        let unknown = LostLog::new(&rows, NODE, SHARD, PromiseRow::default());
        assert!(unknown.is_none(), "it could vote twice in a term");
        let promise = PromiseRow { term: 8, lost_term: 0 };
        let lost = LostLog::new(&rows, NODE, SHARD, promise).unwrap();
        assert_eq!(lost.hard_state, HardState { term: 9, vote: 1, commit: 5 });
        rows.rows.write((6..=10).map(|index| {
            let key = raft_entry_key(SHARD, index);
            RowWrite { family: Family::Raft, key, value: None }
        }));
        rows.rows.write([
            put(raft_hard_state_key(SHARD), encode_hard_state(&lost.hard_state)),
            put(raft_local_key(SHARD), lost.local.encode()),
        ]);
        let record = load_replica(&rows, NODE, SHARD, None, |_, _| 0).unwrap().record;
        assert_eq!((record.applied, record.last_index), (5, 5));
        assert_eq!(lost_term(&record, lost.promise), 8, "it may have acknowledged what it lost");
        rows.rows.write([entry(6, 9)]);
        let record = load_replica(&rows, NODE, SHARD, Some(6), |_, _| 0).unwrap().record;
        assert_eq!(lost_term(&record, lost.promise), 0, "it has caught up");
    }

    #[test]
    fn corrupt_log_is_reset_before_first_election() {
        let here = Replica { replica_id: ReplicaId(1), node: NODE };
        let new = ReplicaBoot::new_shard(SHARD, here.replica_id, vec![here]);
        for corrupt in [raft_hard_state_key(SHARD), raft_local_key(SHARD)] {
            let mut rows = MemoryRows::default();
            rows.write(first_rows(&new));
            let rows = CorruptRows { rows, corrupt };
            let read = load_replica(&rows, NODE, SHARD, None, |_, _| 0);
            assert!(matches!(read, Err(ShardRowsError::Read(_))), "{read:?}");
            let promise = rows.get(Family::Meta, &promise_key(SHARD)).unwrap();
            let promise = PromiseRow::decode(&promise.expect("a second copy of the term")).unwrap();
            let lost = LostLog::new(&rows, NODE, SHARD, promise).expect("its term is known");
            assert_eq!(lost.hard_state, HardState { term: 6, vote: 1, commit: 5 });
            assert_eq!(lost.promise, PromiseRow { term: 6, lost_term: 5 });
        }
    }
}
