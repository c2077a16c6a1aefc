//! Tests for disk corruption on one node: the affected replica is rebuilt, and everything else keeps running.

use std::fs;

use ledger_shard_core::rows::raft_hard_state_key;

use super::running::{RunningCluster, left_behind, wait_until, writes};
use super::*;
use crate::log_sink::stored_promise;
use crate::vault_blocks::compaction_reads;

/// Maximum number of vaults created in each shard during a repair.
const CREATED: u64 = 200;

/// The SST files of a column family in a data directory, largest first. Each has its column family's name near its end.
fn files_of(directory: &Path, family: Family) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory.join("db")).unwrap().map(|entry| entry.unwrap().path());
    let tables = entries.filter(|path| path.extension().is_some_and(|end| end == "sst"));
    let name = [b"name", family.name().as_bytes()].concat();
    let mut files: Vec<_> = tables
        .filter(|path| {
            let bytes = fs::read(path).unwrap();
            let tail = &bytes[bytes.len().saturating_sub(4096)..];
            tail.windows(name.len()).any(|part| part == name)
        })
        .collect();
    files.sort_by_key(|path| std::cmp::Reverse(fs::metadata(path).unwrap().len()));
    files
}

/// Flips a bit in the first block of every file of a column family.
pub(crate) fn corruption(directory: &Path, family: Family) {
    let files = files_of(directory, family);
    assert!(!files.is_empty(), "there is a file of the {} family", family.name());
    for path in files {
        let mut bytes = fs::read(&path).unwrap();
        bytes[60] ^= 1;
        fs::write(&path, bytes).unwrap();
    }
}

/// Flips a bit in the incompressible value with this prefix.
pub(crate) fn corrupt_value(directory: &Path, family: Family, beginning: &[u8]) {
    for path in files_of(directory, family) {
        let mut bytes = fs::read(&path).unwrap();
        let place = bytes.windows(beginning.len()).position(|part| part == beginning);
        if let Some(at) = place {
            bytes[at] ^= 1;
            return fs::write(path, bytes).unwrap();
        }
    }
    panic!("no file has the value");
}

/// A cluster whose rows are flushed to files.
fn written(config: DriverConfig) -> RunningCluster {
    let mut all = RunningCluster::with(config);
    all.commit(&SHARDS.map(|shard| (shard, create_vault(shard))));
    all.commit(&writes(0, 40));
    all.wait_until_quiescent();
    for node in NODES {
        all.kill(node);
    }
    // A restart flushes memory to files.
    for node in NODES {
        all.start_node(node);
    }
    all.commit(&writes(40, 1));
    all.wait_until_quiescent();
    all
}

fn rebuilt(all: &RunningCluster, node: u64) -> u64 {
    all.metrics(node).replicas_rebuilt
}

/// Compacts a whole column family. RocksDB rejects all writes after a failed compaction.
fn assert_compacts(store: &Store, family: Family) {
    let (all, family) = (None::<&[u8]>, store.family(family));
    store.flush(&Family::ALL).unwrap();
    store.db().compact_range_cf(family, all, all);
    let number = |name| store.db().property_int_value_cf(family, name);
    assert_eq!(number("rocksdb.background-errors"), Ok(Some(0)));
    assert_eq!(number("rocksdb.num-files-at-level0"), Ok(Some(0)), "all files were compacted");
}

/// True if all rows are readable the way that compactions read them, including those under range tombstones.
fn reads_through(store: &Store, family: Family) -> bool {
    store.scan(compaction_reads(), family, &b""[..]..&[0xff; 64][..], &mut |_, _| true).is_ok()
}

/// Corrupts a column family on a stopped node, rewrites all existing data, creates vaults during the repair, and waits
/// until all nodes converge. Returns the cluster and the repaired node.
fn mends(family: Family, mode: DriverMode) -> (RunningCluster, u64) {
    let mut config = config(mode, 20);
    config.scrub_bytes_per_second = 64 << 20;
    let mut all = written(config);
    let victim = all.leader(1).unwrap_or(1);
    all.kill(victim);
    corruption(&all.directory(victim), family);
    all.start_node(victim);
    all.commit(&writes(0, 41));
    // Small vaults of several shards share a block: it is emptied when the last of them is rebuilt.
    let mut created = 0..CREATED;
    wait_until("the damaged replicas are rebuilt", || {
        // Some vaults are created after the snapshots.
        if let Some(number) = created.next() {
            let vault = |shard: u64| VaultRef::new(100 + shard, number);
            let create = |shard: u64| (shard, create(vault(shard)));
            all.commit(&SHARDS.map(create));
        }
        rebuilt(&all, victim) > 0
            && reads_through(all.store(victim), family)
            && SHARDS.iter().all(|&shard| !all.status(victim, shard).is_corrupt)
    });
    all.commit(&writes(50, 5));
    all.wait_until_quiescent();
    all.assert_equal_state();
    for node in NODES.into_iter().filter(|&node| node != victim) {
        assert_eq!(all.metrics(node).replicas_corrupt, 0, "{family:?}: node {node} is intact");
    }
    assert_compacts(all.store(victim), family);
    // A repaired state behaves like any other.
    all.kill(victim);
    all.start_node(victim);
    all.commit(&writes(60, 2));
    all.wait_until_quiescent();
    all.assert_equal_state();
    (all, victim)
}

#[test]
fn corrupt_value_file_is_repaired_by_snapshot() {
    mends(Family::Latest, DriverMode::Inline);
}

#[test]
fn corrupt_block_file_is_repaired_by_snapshot() {
    mends(Family::Blocks, DriverMode::Staged);
}

#[test]
fn corrupt_vault_rows_are_repaired_and_node_sends_snapshots_again() {
    let (mut all, repaired) = mends(Family::Vaults, DriverMode::Inline);
    let others: Vec<u64> = NODES.into_iter().filter(|&node| node != repaired).collect();
    for &node in &others {
        all.kill(node);
    }
    // Now only the repaired node has everything.
    corruption(&all.directory(others[0]), Family::Latest);
    all.start_node(others[0]);
    all.commit(&writes(0, 62));
    wait_until("the other node is rebuilt from it", || {
        rebuilt(&all, others[0]) > 0
            && reads_through(all.store(others[0]), Family::Latest)
            && SHARDS.iter().all(|&shard| !all.status(others[0], shard).is_corrupt)
    });
    all.start_node(others[1]);
    all.wait_until_quiescent();
    all.assert_equal_state();
}

/// Corrupts the files of a snapshot after they were verified, so that its installation fails halfway.
fn check_failed_install_is_retried(mode: DriverMode) {
    let (mut all, victim, written) = left_behind(mode);
    all.spoil_snapshots(victim);
    all.start_node(victim);
    all.commit(&writes(written, 10));
    all.wait_until_quiescent();
    wait_until("no replica is damaged", || {
        SHARDS.iter().all(|&shard| !all.status(victim, shard).is_corrupt)
    });
    all.assert_equal_state();
    let metrics = all.metrics(victim);
    let groups = SHARDS.len() as u64;
    assert_eq!((metrics.replicas_corrupt, metrics.replicas_rebuilt), (groups, groups));
    // The next start has nothing left to do.
    all.kill(victim);
    all.start_node(victim);
    all.commit(&writes(written + 10, 5));
    all.wait_until_quiescent();
    all.assert_equal_state();
    assert_eq!(all.metrics(victim).replicas_corrupt, 0);
}

#[test]
fn failed_install_is_retried_with_new_snapshot_inline() {
    check_failed_install_is_retried(DriverMode::Inline);
}

#[test]
fn failed_install_is_retried_with_new_snapshot_staged() {
    check_failed_install_is_retried(DriverMode::Staged);
}

#[test]
fn lost_hard_state_blocks_voting_until_caught_up() {
    let shard = ShardId(1);
    let mut all = written(config(DriverMode::Inline, 20));
    let victim = all.leader(1).unwrap_or(1);
    all.kill(victim);
    let directory = all.directory(victim);
    // A restart flushes memory to files.
    drop(open_store(&directory));
    corruption(&directory, Family::Raft);
    let store = open_store(&directory);
    let hard_state = StoreView::live(&store).get(Family::Raft, &raft_hard_state_key(shard));
    assert!(hard_state.is_err(), "it is lost");
    let promised = stored_promise(&store, shard).term;
    assert!(promised > 0);
    drop(store);
    all.start_node(victim);
    let promise = stored_promise(all.store(victim), shard);
    assert_eq!(promise.lost_term, promised, "it may have acknowledged what it lost");
    assert!(promise.term > promised, "it never votes twice in a term");
    all.commit(&writes(41, 5));
    all.wait_until_quiescent();
    all.assert_equal_state();
    // The quorum now depends on its vote.
    let other = NODES.into_iter().find(|&node| node != victim).unwrap();
    all.kill(other);
    all.commit(&writes(46, 5));
    all.start_node(other);
    all.commit(&writes(51, 1));
    all.wait_until_quiescent();
    all.assert_equal_state();
}
