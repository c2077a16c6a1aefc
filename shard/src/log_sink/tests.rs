//! Tests for the log sink on a real database.

use std::sync::atomic::AtomicUsize;

use ledger_shard_core::effects::{Replica, ReplicaBoot};
use ledger_shard_core::entry::EntryKind;
use ledger_shard_core::rows::decode_hard_state;
use ledger_shard_core::view::StateView;
use ledger_types::ReplicaId;
use tempfile::TempDir;

use super::*;
use crate::reads::StoreView;
use crate::tests::{new_store, open_store};

struct Bench {
    _directory: TempDir,
    store: Arc<Store>,
    metrics: Arc<Metrics>,
    sink: LogSink,
}

fn bench() -> Bench {
    let ((directory, store), metrics) = (new_store(), Arc::<Metrics>::default());
    let fatal = Fatal::new(|reason| panic!("{reason}"));
    let sink = LogSink::new(store.clone(), metrics.clone(), fatal);
    Bench { _directory: directory, store, metrics, sink }
}

fn entry(index: u64, term: u64, len: usize) -> LogEntry {
    LogEntry { index, term, kind: EntryKind::Normal, data: vec![index as u8; len], checksum: None }
        .sealed(ShardId(1))
}

fn persist(shard: u64, ready: u64, entries: Vec<LogEntry>) -> Persist {
    let hard_state = Some(HardState { term: 6, vote: 1, commit: 5 });
    Persist { shard: ShardId(shard), ready, hard_state, entries, delete: None, must_sync: true }
}

fn round(persist: Vec<Persist>) -> LogBatch {
    LogBatch { persist, ..LogBatch::default() }
}

#[test]
fn disk_latency_is_sampled_every_ten_milliseconds() {
    let (bench, begin) = (bench(), Instant::now());
    let is_measured = |ms| bench.sink.is_measured(begin + Duration::from_millis(ms));
    let measured = [0, 1, 9, 10, 11, 19, 25].map(is_measured);
    assert_eq!(measured, [true, false, false, true, false, false, true]);
}

#[test]
fn sync_metrics_bucket_by_shards_and_exclude_cpu_wait() {
    assert_eq!([0, 1, 2, 3, 4, 7, 8].map(sync_bucket), [0, 0, 1, 1, 2, 2, 3]);
    assert_eq!(sync_bucket(1 << 20), SYNC_BUCKETS - 1);
    let metrics = Metrics::default();
    count_sync(&metrics, 5, 100, None);
    count_sync(&metrics, 4, 50, Some(40));
    let counted = metrics.snapshot();
    assert_eq!((counted.syncs, counted.sync_ns, counted.sync_ns_max), (2, 150, 100));
    assert_eq!((counted.disk_syncs, counted.disk_sync_ns), (1, 10));
    assert_eq!(counted.shards_per_sync[2], 2);
}

#[test]
fn sync_is_shared_by_all_shards_and_rows() {
    let bench = bench();
    let called = Arc::new(AtomicUsize::new(0));
    let seen = called.clone();
    let mut batch = round((1..=5).map(|shard| persist(shard, 1, vec![entry(6, 6, 10)])).collect());
    batch.persist.push(persist(1, 2, vec![entry(7, 6, 10)]));
    let key = b"checkpoint/x".to_vec();
    batch.rows = vec![RowWrite { family: Family::Meta, key, value: Some(vec![1]) }];
    batch.completions.push(Box::new(move || {
        seen.fetch_add(1, Ordering::SeqCst);
    }));
    let mut inputs = Vec::new();
    bench.sink.persist(batch, &mut inputs);
    let replied: Vec<(u64, u64)> = inputs
        .iter()
        .map(|input| match input {
            Input::Persisted { shard, ready } => (shard.0, *ready),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(replied, [(1, 1), (2, 1), (3, 1), (4, 1), (5, 1), (1, 2)]);
    assert_eq!(called.load(Ordering::SeqCst), 1);
    let metrics = bench.metrics.snapshot();
    assert_eq!((metrics.syncs, metrics.log_batches, metrics.entries_persisted), (1, 1, 6));
    assert_eq!(metrics.shards_per_sync[2], 1, "five shards");
    assert_eq!(bench.store.meta(b"checkpoint/x").unwrap(), Some(vec![1]));
}

#[test]
fn commit_index_alone_is_written_without_sync() {
    let bench = bench();
    let mut commit = persist(1, 1, Vec::new());
    commit.must_sync = false;
    let mut inputs = Vec::new();
    bench.sink.persist(round(vec![commit]), &mut inputs);
    assert_eq!(inputs.len(), 1);
    assert_eq!(bench.metrics.snapshot().syncs, 0);
    let key = raft_hard_state_key(ShardId(1));
    let value = StoreView::live(&bench.store).get(Family::Raft, &key).unwrap().unwrap();
    assert_eq!(decode_hard_state(&value).unwrap().commit, 5);
}

#[test]
fn promise_keeps_lost_term_when_term_advances() {
    let (bench, shard) = (bench(), ShardId(1));
    bench.sink.persist(round(vec![persist(1, 1, Vec::new())]), &mut Vec::new());
    let promise = || {
        let PromiseRow { term, lost_term } = stored_promise(&bench.store, shard);
        (term, lost_term)
    };
    assert_eq!(promise(), (6, 0));
    // Simulates reopening the replica with an unreadable log.
    let (family, key) = (Family::Meta, promise_key(shard));
    let value = Some(PromiseRow { term: 7, lost_term: 6 }.encode());
    bench.store.write(&[RowWrite { family, key, value }]).unwrap();
    let mut later = persist(1, 2, Vec::new());
    later.hard_state = Some(HardState { term: 8, vote: 1, commit: 5 });
    bench.sink.persist(round(vec![later]), &mut Vec::new());
    assert_eq!(promise(), (8, 6));
}

#[test]
fn overwritten_suffix_is_deleted_in_the_same_batch() {
    let bench = bench();
    let old = (6..=12).map(|index| entry(index, 6, 3)).collect();
    bench.sink.persist(round(vec![persist(1, 1, old)]), &mut Vec::new());
    let mut new = persist(1, 2, vec![entry(9, 7, 3), entry(10, 7, 3)]);
    new.delete = Some((9, 12));
    bench.sink.persist(round(vec![new]), &mut Vec::new());
    let wanted = FetchLog { shard: ShardId(1), low: 6, high: 100, max_bytes: u64::MAX };
    let terms: Vec<(u64, u64)> =
        fetch(&bench.store, wanted).unwrap().iter().map(|one| (one.index, one.term)).collect();
    assert_eq!(terms, [(6, 6), (7, 6), (8, 6), (9, 7), (10, 7)]);
}

#[test]
fn truncation_survives_restart() {
    let Bench { _directory: directory, store, metrics, sink } = bench();
    let (shard, node) = (ShardId(1), ledger_types::NodeId(1));
    let here = Replica { replica_id: ReplicaId(1), node };
    let record = ReplicaBoot::new_shard(shard, here.replica_id, vec![here]);
    crate::boot::create_shard(&store, &record, &[]).unwrap();
    let entries = (6..=40).map(|index| entry(index, if index < 35 { 6 } else { 7 }, 20_000));
    let entries = entries.collect();
    let mut log = persist(1, 1, entries);
    log.hard_state = Some(HardState { term: 7, vote: 1, commit: 5 });
    let mut written = round(vec![log]);
    let row = ledger_shard_core::rows::ShardRow {
        applied_index: 30,
        applied_term: 6,
        conf_state: record.conf_state,
        replicas: record.replicas,
    };
    let (family, key) = (Family::Vaults, ledger_shard_core::rows::shard_row_key(shard));
    written.rows = vec![RowWrite { family, key, value: Some(row.encode()) }];
    let cut = |first, index| {
        let replica_id = here.replica_id;
        let truncations =
            vec![TruncateLog { shard, replica_id, first, index, term: 6, replaced: None }];
        LogBatch { truncations, ..LogBatch::default() }
    };
    assert!(!cut(6, 20).is_empty());
    sink.persist(written, &mut Vec::new());
    let syncs = metrics.snapshot().syncs;
    sink.persist(cut(6, 20), &mut Vec::new());
    sink.persist(cut(21, 25), &mut Vec::new());
    let after = metrics.snapshot();
    assert_eq!(after.syncs, syncs, "no sync of its own");
    assert_eq!((after.log_truncations, after.log_entries_truncated), (2, 20));
    drop((sink, store));
    let store = open_store(directory.path());
    let boot = crate::boot::load(&store, node).unwrap();
    assert_eq!((boot.hibernated[0].first_index, boot.hibernated[0].last_index), (26, 40));
    let record = crate::boot::load_shard(&store, node, shard).unwrap();
    assert_eq!((record.truncated, record.last_index), ((25, 6), 40));
    assert_eq!(record.term_runs, [(26, 6), (35, 7)]);
    let wanted = |low| FetchLog { shard, low, high: 100, max_bytes: u64::MAX };
    assert_eq!(fetch(&store, wanted(26)).unwrap().len(), 15);
    assert_eq!(fetch(&store, wanted(25)).unwrap(), []);
    // The restart wrote the log to files: entries 26..=30 are applied.
    let about = 50_000..200_000;
    assert!(about.contains(&record.log_bytes), "{} bytes", record.log_bytes);
}

#[test]
fn truncation_rewrites_corrupt_bounds_of_empty_log() {
    let bench = bench();
    let (shard, replica_id) = (ShardId(1), ReplicaId(1));
    let keys = [raft_hard_state_key(shard), raft_local_key(shard)];
    let mut batch = bench.store.batch(0);
    keys.iter().for_each(|key| batch.put(Family::Raft, key, b"damaged"));
    batch.write().unwrap();
    let hard_state = HardState { term: 6, vote: 1, commit: 5 };
    let replaced = Some(hard_state);
    let truncations =
        vec![TruncateLog { shard, replica_id, first: 6, index: 5, term: 5, replaced }];
    let written = LogBatch { truncations, ..LogBatch::default() };
    bench.sink.persist(written, &mut Vec::new());
    let local = LocalState { truncated_index: 5, truncated_term: 5, replica_id };
    let expected = [encode_hard_state(&hard_state), local.encode()];
    let view = StoreView::live(&bench.store);
    let found = keys.map(|key| view.get(Family::Raft, &key).unwrap().unwrap());
    assert_eq!(found, expected);
    assert_eq!(bench.metrics.snapshot().log_entries_truncated, 0);
}

#[test]
fn fetch_is_bounded_and_stops_at_gaps() {
    let bench = bench();
    let entries = [6, 7, 8, 10].map(|index| entry(index, 6, 100)).to_vec();
    bench.sink.persist(round(vec![persist(1, 1, entries)]), &mut Vec::new());
    let indexes = |low, high, max_bytes| -> Vec<u64> {
        let wanted = FetchLog { shard: ShardId(1), low, high, max_bytes };
        match bench.sink.fetch(wanted) {
            Input::Fetched { shard: ShardId(1), low: requested, entries } if requested == low => {
                entries.iter().map(|one| one.index).collect()
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(indexes(6, 9, u64::MAX), [6, 7, 8]);
    assert_eq!(indexes(6, 11, u64::MAX), [6, 7, 8], "stops at the hole");
    assert_eq!(indexes(6, 9, 1), [6], "at least one");
    assert_eq!(indexes(6, 9, 250), [6, 7]);
    assert_eq!(indexes(5, 9, u64::MAX), [0u64; 0], "nothing where the first is missing");
    assert_eq!(indexes(7, 8, u64::MAX), [7]);
}
