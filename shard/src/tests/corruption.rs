//! Tests for disk corruption on a node whose store is not replaced: the store is marked, the affected replicas are
//! rebuilt where possible, and everything else keeps running.

use std::fs;

use ledger_shard_core::rows::raft_hard_state_key;

use super::running::{RunningCluster, left_behind, wait_until, writes};
use super::*;
use crate::log_sink::stored_promise;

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
pub(crate) fn flip_first_blocks(directory: &Path, family: Family) {
    let files = files_of(directory, family);
    assert!(!files.is_empty(), "there is a file of the {} family", family.name());
    for path in files {
        let mut bytes = fs::read(&path).unwrap();
        bytes[60] ^= 1;
        fs::write(&path, bytes).unwrap();
    }
}

/// Starts a cluster and flushes its rows to SST files.
fn flushed_cluster(config: DriverConfig) -> RunningCluster {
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

/// Corrupts a column family on a stopped node, and checks that only its store is marked and that all shards keep
/// accepting writes. Returns the cluster and that node.
fn with_corrupt_store(family: Family) -> (RunningCluster, u64) {
    let mut config = config(20);
    config.scrub_bytes_per_second = 64 << 20;
    let mut all = flushed_cluster(config);
    let victim = all.leader(1).unwrap_or(1);
    all.kill(victim);
    flip_first_blocks(&all.directory(victim), family);
    all.start_node(victim);
    all.commit(&writes(0, 41));
    wait_until("the store is marked", || all.store(victim).corruption().is_some());
    all.commit(&writes(50, 5));
    for node in NODES.into_iter().filter(|&node| node != victim) {
        assert_eq!(all.store(node).corruption(), None, "node {node} is intact");
        assert_eq!(all.metrics(node).replicas_corrupt, 0, "node {node} is intact");
    }
    (all, victim)
}

fn check_replicas_are_rebuilt(family: Family) {
    let (mut all, victim) = with_corrupt_store(family);
    wait_until("the corrupt replicas are rebuilt", || {
        all.metrics(victim).replicas_rebuilt > 0
            && SHARDS.iter().all(|&shard| !all.status(victim, shard).is_corrupt)
    });
    all.kill(victim);
    all.start_node(victim);
    assert!(all.store(victim).corruption().is_some(), "the corrupt block is still on disk");
    // The quorum now depends on the corrupt store.
    all.kill(NODES.into_iter().find(|&node| node != victim).unwrap());
    all.commit(&writes(60, 2));
}

#[test]
fn state_machine_detects_corrupt_block_and_replica_is_rebuilt() {
    check_replicas_are_rebuilt(Family::Latest);
}

#[test]
fn scrub_detects_corrupt_block_and_replica_is_rebuilt() {
    check_replicas_are_rebuilt(Family::Blocks);
}

#[test]
fn corrupt_vault_rows_mark_store_and_other_nodes_continue() {
    with_corrupt_store(Family::Vaults);
}

/// Corrupts the files of a snapshot after they were verified, so that its installation fails halfway.
#[test]
fn failed_install_is_retried_with_new_snapshot() {
    let (mut all, victim, written) = left_behind();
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
fn lost_hard_state_blocks_voting_until_caught_up() {
    let shard = ShardId(1);
    let mut all = flushed_cluster(config(20));
    let victim = all.leader(1).unwrap_or(1);
    all.kill(victim);
    let directory = all.directory(victim);
    // A restart flushes memory to files.
    drop(open_store(&directory));
    flip_first_blocks(&directory, Family::Raft);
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
    // Stop another node, so that the quorum depends on the vote of `victim`.
    let other = NODES.into_iter().find(|&node| node != victim).unwrap();
    all.kill(other);
    all.commit(&writes(46, 5));
    all.start_node(other);
    all.commit(&writes(51, 1));
    all.wait_until_quiescent();
    all.assert_equal_state();
}
