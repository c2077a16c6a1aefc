//! Tests for loading intact and corrupt shards from disk.

use ledger_shard_core::boot::is_without_state;
use ledger_shard_core::effects::{HardState, Replica};
use ledger_shard_core::entry::{EntryKind, LogEntry};
use ledger_shard_core::rows::{
    LocalState, ShardRow, encode_hard_state, encode_raft_entry, raft_entry_key,
    raft_hard_state_key, raft_local_key,
};
use ledger_types::ReplicaId;

use super::*;
use crate::tests::new_store;

const SHARD: ShardId = ShardId(3);
const NODE: NodeId = NodeId(1);

fn new_shard(shard: ShardId) -> ReplicaBoot {
    let replicas = [1, 2, 3].map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) });
    ReplicaBoot::new_shard(shard, ReplicaId(1), replicas.to_vec())
}

fn entry(index: u64, term: u64) -> LogEntry {
    LogEntry {
        index,
        term,
        kind: EntryKind::Normal,
        data: index.to_be_bytes().to_vec(),
        checksum: None,
    }
    .sealed(SHARD)
}

fn put(store: &Store, family: Family, key: Vec<u8>, value: Option<Vec<u8>>) {
    store.write(&[RowWrite { family, key, value }]).unwrap();
}

fn put_hard_state(store: &Store, term: u64, commit: u64) {
    let value = encode_hard_state(&HardState { term, vote: 0, commit });
    put(store, Family::Raft, raft_hard_state_key(SHARD), Some(value));
}

fn put_applied(store: &Store, applied_index: u64) {
    let record = new_shard(SHARD);
    let (conf_state, replicas) = (record.conf_state, record.replicas);
    let row = ShardRow { applied_index, applied_term: 5, conf_state, replicas };
    put(store, Family::Vaults, shard_row_key(SHARD), Some(row.encode()));
}

/// A shard with entries 6..=40 in terms 6 (6..=9), 7 (10..=30) and 9 (31..=40), applied up to `applied`.
fn shard_with_log(store: &Store, applied: u64) -> Vec<LogEntry> {
    create_shard(store, &new_shard(SHARD), &[]).unwrap();
    let term = |index| match index {
        6..=9 => 6,
        10..=30 => 7,
        _ => 9,
    };
    let entries: Vec<LogEntry> = (6..=40).map(|index| entry(index, term(index))).collect();
    for one in &entries {
        let key = raft_entry_key(SHARD, one.index);
        put(store, Family::Raft, key, Some(encode_raft_entry(one)));
    }
    put_hard_state(store, 9, 12);
    put_applied(store, applied);
    entries
}

#[test]
fn new_shard_round_trips_through_store() {
    let (_directory, store) = new_store();
    let records = [SHARD, ShardId(0), ShardId(u64::MAX)].map(new_shard);
    for record in &records {
        create_shard(&store, record, &[]).unwrap();
    }
    let boot = load(&store, NODE).unwrap();
    let [first, zero, last] = records;
    // `_system` starts immediately; the others are opened on first use.
    assert_eq!(boot.records, [zero]);
    let hibernated: Vec<ShardId> = boot.hibernated.iter().map(|status| status.shard).collect();
    assert_eq!(hibernated, [first.shard, last.shard]);
    for record in [first, last] {
        assert_eq!(load_shard(&store, NODE, record.shard).unwrap(), record);
    }
    assert_eq!(boot.orphans, []);
    let again = create_shard(&store, &new_shard(SHARD), &[]).unwrap_err();
    assert!(matches!(again, BootError::Exists { shard: SHARD }), "{again}");
}

#[test]
fn load_shard_reads_term_runs_and_unapplied_entries() {
    for applied in [5, 6, 9, 10, 25, 30, 31, 39, 40] {
        let (_directory, store) = new_store();
        let entries = shard_with_log(&store, applied);
        let record = load_shard(&store, NODE, SHARD).unwrap();
        assert_eq!(record.term_runs, [(6, 6), (10, 7), (31, 9)], "applied {applied}");
        assert_eq!(record.hard_state.commit, applied.max(12), "raised to what was applied");
        assert_eq!((record.applied, record.last_index), (applied, 40));
        let above = usize::try_from(applied).unwrap() - 5;
        assert_eq!(record.entries, entries[above..]);
    }
}

#[test]
fn inconsistent_rows_exclude_only_their_shard() {
    let rejected = |what: &str, corruption: &dyn Fn(&Store)| {
        let (_directory, store) = new_store();
        shard_with_log(&store, 20);
        corruption(&store);
        let error = load_shard(&store, NODE, SHARD).unwrap_err();
        assert!(
            matches!(error, BootError::Shard(ShardRowsError::Corrupt { shard: SHARD, .. })),
            "{what}: {error}"
        );
        assert!(error.to_string().contains(what), "{what}: {error}");
        create_shard(&store, &new_shard(ShardId(9)), &[]).unwrap();
        let hibernated = load(&store, NODE).unwrap().hibernated;
        let reported: Vec<_> =
            hibernated.iter().map(|one| (one.shard, one.is_readable())).collect();
        assert_eq!(reported[1], (ShardId(9), true), "{what}");
        hibernated[0].is_corrupt
    };
    // Corruption that is detectable without reading the log is found at startup, the rest when the shard is opened.
    let at_start = |what: &str, corruption: &dyn Fn(&Store)| {
        assert!(rejected(what, corruption), "{what}");
    };
    let remove = |store: &Store, index| {
        put(store, Family::Raft, raft_entry_key(SHARD, index), None);
    };
    assert!(!rejected("entry 33 is missing", &|store| remove(store, 33)));
    at_start("applied index 41", &|store| put_applied(store, 41));
    at_start("applied index 4", &|store| put_applied(store, 4));
    at_start("commit index 41", &|store| put_hard_state(store, 9, 41));
    assert!(!rejected("terms are not monotonic", &|store| put_hard_state(store, 8, 12)));
    at_start("row is missing from the raft column family", &|store| {
        put(store, Family::Raft, raft_hard_state_key(SHARD), None);
    });
    at_start("does not list replica 9", &|store| {
        let local = LocalState { truncated_index: 5, truncated_term: 5, replica_id: ReplicaId(9) };
        put(store, Family::Raft, raft_local_key(SHARD), Some(local.encode()));
    });
    let (_directory, store) = new_store();
    shard_with_log(&store, 20);
    put(&store, Family::Raft, raft_local_key(SHARD), Some(vec![9]));
    let error = load_shard(&store, NODE, SHARD).unwrap_err();
    assert!(matches!(error, BootError::Shard(ShardRowsError::Row { shard: SHARD, .. })), "{error}");
    assert!(load(&store, NODE).unwrap().hibernated[0].is_corrupt);
}

#[test]
fn log_corrupt_below_applied_index_is_truncated() {
    let (_directory, store) = new_store();
    let entries = shard_with_log(&store, 20);
    put(&store, Family::Raft, raft_entry_key(SHARD, 6), None);
    for _ in 0..2 {
        let record = load_shard(&store, NODE, SHARD).unwrap();
        assert_eq!((record.truncated, record.applied, record.last_index), ((20, 5), 20, 40));
        assert_eq!(record.entries, entries[15..]);
        assert_eq!((record.hard_state.term, record.replica_id), (9, ReplicaId(1)));
    }
    let first = crate::reads::first_key(&store, Family::Raft, &raft_entry_key(SHARD, 0)..&[9; 9]);
    assert_eq!(first.unwrap(), Some(raft_entry_key(SHARD, 21)));
}

#[test]
fn shard_with_lost_state_keeps_log_and_hard_state() {
    let (_directory, store) = new_store();
    let entries = shard_with_log(&store, 20);
    put(&store, Family::Vaults, shard_row_key(SHARD), Some(vec![99]));
    let record = load_shard(&store, NODE, SHARD).unwrap();
    assert!(is_without_state(&record));
    assert_eq!((record.hard_state.term, record.hard_state.commit), (9, 12));
    // Entries known to be committed count as applied; the rest still need consensus.
    assert_eq!((record.applied, record.last_index), (12, 40));
    assert_eq!(record.entries, entries[7..]);
    assert!(load(&store, NODE).unwrap().hibernated[0].is_corrupt);
}

#[test]
fn orphan_shards_are_reported_and_kept() {
    let (_directory, store) = new_store();
    create_shard(&store, &new_shard(SHARD), &[]).unwrap();
    for shard in [ShardId(1), ShardId(9), ShardId(u64::MAX)] {
        put(&store, Family::Raft, raft_entry_key(shard, 6), Some(vec![1]));
    }
    let boot = load(&store, NODE).unwrap();
    assert_eq!(boot.orphans, [ShardId(1), ShardId(9), ShardId(u64::MAX)]);
    assert_eq!(boot.records, []);
    let hibernated: Vec<ShardId> = boot.hibernated.iter().map(|status| status.shard).collect();
    assert_eq!(hibernated, [SHARD]);
}

#[test]
fn hibernated_shard_reports_its_status() {
    let (_directory, store) = new_store();
    shard_with_log(&store, 20);
    let status = load(&store, NODE).unwrap().hibernated.remove(0);
    assert!(status.is_hibernated && status.is_readable());
    assert_eq!((status.term, status.commit, status.applied), (9, 20, 20));
    assert_eq!((status.first_index, status.last_index), (6, 40));
    assert_eq!((status.voters, status.conf_state.voters), (vec![1, 2, 3], vec![1, 2, 3]));
    assert_eq!(status.replica_id, ReplicaId(1));
}

#[test]
fn joining_replica_starts_empty() {
    let (_directory, store) = new_store();
    let replicas = [1, 2].map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) });
    let record = ReplicaBoot::added_replica(SHARD, ReplicaId(1), replicas.to_vec());
    create_shard(&store, &record, &[]).unwrap();
    assert_eq!(load_shard(&store, NODE, SHARD).unwrap(), record);
    let status = load(&store, NODE).unwrap().hibernated.remove(0);
    assert!(!status.is_readable(), "nothing can be read before its first snapshot");
    assert_eq!((status.first_index, status.last_index, status.applied), (1, 0, 0));
}

#[test]
fn removed_shard_is_reported_and_kept() {
    let (_directory, store) = new_store();
    shard_with_log(&store, 20);
    let boot = load(&store, NodeId(7)).unwrap();
    assert_eq!((boot.removed, boot.hibernated, boot.orphans), (vec![SHARD], vec![], vec![]));
    let error = load_shard(&store, NodeId(7), SHARD).unwrap_err();
    assert!(
        matches!(error, BootError::Shard(ShardRowsError::Removed { shard: SHARD, .. })),
        "{error}"
    );
}
