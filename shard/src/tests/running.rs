//! Three nodes on their own threads, under load, with one of them crashing and returning.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::*;
use crate::{Driver, SystemClock};

/// Timeout for any wait; generous enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct RunningCluster {
    root: TempDir,
    network: Arc<Network>,
    config: DriverConfig,
    nodes: BTreeMap<u64, (Driver, Arc<Store>)>,
}

impl RunningCluster {
    fn start() -> RunningCluster {
        RunningCluster::with(config(20))
    }

    pub(super) fn with(config: DriverConfig) -> RunningCluster {
        let (root, network) = (TempDir::new().unwrap(), Arc::new(Network::default()));
        let mut all = RunningCluster { root, network, config, nodes: BTreeMap::new() };
        for node in NODES {
            all.start_node(node);
        }
        all
    }

    pub(super) fn start_node(&mut self, node: u64) {
        let store = open_store(&self.directory(node));
        let parts = parts(node, store.clone(), self.network.clone(), Arc::new(SystemClock));
        let driver = Driver::start(parts, self.config.clone()).unwrap();
        self.network.connect(node, driver.handle());
        wake(node, &driver.handle());
        self.nodes.insert(node, (driver, store));
    }

    pub(super) fn directory(&self, node: u64) -> PathBuf {
        self.root.path().join(node.to_string())
    }

    pub(super) fn store(&self, node: u64) -> &Store {
        &self.nodes[&node].1
    }

    /// Corrupts the snapshots that this node receives, after their verification, until one fails to install.
    pub(super) fn spoil_snapshots(&self, node: u64) {
        let spoiled = SHARDS.map(|shard| (ShardId(shard), self.directory(node)));
        self.network.spoiled.lock().unwrap().extend(spoiled);
    }

    pub(super) fn handle(&self, node: u64) -> ShardHandle {
        self.nodes[&node].0.handle()
    }

    /// Must be dropped before the node is killed: it holds the store.
    pub(super) fn reader(&self, node: u64) -> crate::StateReader {
        self.nodes[&node].0.reader()
    }

    pub(super) fn metrics(&self, node: u64) -> crate::MetricsReading {
        self.nodes[&node].0.handle().metrics()
    }

    /// Stops a node without a final sync and closes its store.
    pub(super) fn kill(&mut self, node: u64) {
        self.network.disconnect(node);
        let (driver, store) = self.nodes.remove(&node).unwrap();
        drop(driver);
        Arc::into_inner(store).expect("the driver released its reference to the store");
    }

    pub(super) fn leader(&self, shard: u64) -> Option<u64> {
        let leads = |&node: &u64| self.handle(node).leads(ShardId(shard));
        self.nodes.keys().copied().find(leads)
    }

    fn propose(&self, shard: u64, command: &[u8]) -> Option<Reply> {
        let (driver, _) = &self.nodes[&self.leader(shard)?];
        let (reply, completion) = reply_slot();
        let handle = driver.handle();
        let deadline_ms = handle.now().monotonic_ms + 60_000;
        handle.propose(ShardId(shard), command.to_vec(), deadline_ms, completion);
        Some(reply)
    }

    /// Commits every command concurrently, with as many retries as needed.
    pub(super) fn commit(&self, commands: &[(u64, Vec<u8>)]) {
        let mut open: Vec<(usize, Option<Reply>)> =
            (0..commands.len()).map(|n| (n, None)).collect();
        wait_until("every command is committed", || {
            open.retain_mut(|(number, reply)| {
                let (shard, command) = &commands[*number];
                let outcome = reply.as_ref().and_then(|one| one.lock().unwrap().take());
                match (&reply, outcome) {
                    (Some(_), Some(outcome)) if is_done(&outcome) => return false,
                    (Some(_), None) => {}
                    _ => *reply = self.propose(*shard, command),
                }
                true
            });
            open.is_empty()
        });
    }

    /// A shard's latest status on a node.
    pub(super) fn status(&self, node: u64, shard: u64) -> Arc<crate::ReplicaStatus> {
        let handle = self.nodes[&node].0.handle();
        handle.refresh();
        handle.status(ShardId(shard)).unwrap()
    }

    pub(super) fn wait_until_quiescent(&self) {
        let status =
            |(driver, _): &(Driver, _), shard| driver.handle().status(ShardId(shard)).unwrap();
        let is_quiescent = || {
            SHARDS.into_iter().all(|shard| {
                let leader =
                    self.leader(shard).map(|node| status(&self.nodes[&node], shard).commit);
                self.nodes.values().all(|node| Some(status(node, shard).applied) == leader)
            })
        };
        let begin = Instant::now();
        while !is_quiescent() {
            if begin.elapsed() > WAIT_TIMEOUT {
                let statuses =
                    self.nodes.values().flat_map(|node| SHARDS.map(|one| status(node, one)));
                panic!("not everything is applied: {:#?}", statuses.collect::<Vec<_>>());
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    pub(super) fn assert_equal_state(&self) {
        let mut states = self.nodes.values().map(|(_, store)| replicated_state(store));
        let first = states.next().unwrap();
        assert!(states.all(|state| state == first), "the nodes differ");
    }
}

pub(super) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < WAIT_TIMEOUT, "timed out after {WAIT_TIMEOUT:?}: {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

/// Writes `count` keys to each shard, numbered from `first`.
pub(super) fn writes(first: u64, count: u64) -> Vec<(u64, Vec<u8>)> {
    let numbers = first..first + count;
    let of_shard =
        |number| SHARDS.map(|shard| (shard, write(shard, number, &format!("key{number}"))));
    numbers.flat_map(of_shard).collect()
}

fn assert_written(all: &RunningCluster, numbers: std::ops::Range<u64>) {
    for (_, store) in all.nodes.values() {
        for number in numbers.clone() {
            let key = format!("key{number}");
            for shard in SHARDS {
                assert_eq!(entity(store, shard, &key), Some(value_of(&key)), "{key} of {shard}");
            }
        }
    }
}

#[test]
fn cluster_keeps_writes_across_restarts() {
    let mut all = RunningCluster::start();
    all.commit(&SHARDS.map(|shard| (shard, create_vault(shard))));
    all.commit(&writes(0, 50));
    let victim = all.leader(1).unwrap_or(1);
    all.kill(victim);
    all.commit(&writes(50, 50));
    all.start_node(victim);
    all.commit(&writes(100, 10));
    all.wait_until_quiescent();
    all.assert_equal_state();
    assert_written(&all, 0..110);
    let fetches: u64 =
        all.nodes.values().map(|(driver, _)| driver.handle().metrics().fetches).sum();
    assert!(fetches > 0, "the node that was away was not served from disk");
    for node in NODES {
        all.kill(node);
    }
    for node in NODES {
        all.start_node(node);
    }
    all.commit(&writes(110, 5));
    all.wait_until_quiescent();
    all.assert_equal_state();
    assert_written(&all, 0..115);
    for (_, (driver, store)) in std::mem::take(&mut all.nodes) {
        let handle = driver.handle();
        driver.shutdown().unwrap();
        assert!(handle.is_closed());
        let (reply, completion) = reply_slot();
        handle.propose(ShardId(1), write(1, 1, "late"), u64::MAX, completion);
        assert_eq!(*reply.lock().unwrap(), Some(Err(Rejection::NotLeader(None))));
        assert_eq!(handle.bytes_in_flight(), (0, 0));
        drop(store);
    }
}

/// A cluster with one node down and the others' logs truncated beyond its own. Also returns that node and the number of
/// keys per shard.
pub(super) fn left_behind() -> (RunningCluster, u64, u64) {
    let mut config = config(20);
    config.core.log_entries_max = 20;
    let mut all = RunningCluster::with(config);
    all.commit(&SHARDS.map(|shard| (shard, create_vault(shard))));
    all.commit(&writes(0, 20));
    all.wait_until_quiescent();
    let victim = all.leader(1).unwrap_or(1);
    let last = SHARDS.map(|shard| all.status(victim, shard).last_index);
    all.kill(victim);
    // Commit sequentially, because concurrent commands would share one log entry.
    let mut written = 20;
    wait_until("the other nodes have truncated their logs", || {
        all.commit(&writes(written, 1));
        written += 1;
        all.nodes.keys().all(|&node| {
            let shards = SHARDS.into_iter().zip(last);
            shards.into_iter().all(|(shard, last)| all.status(node, shard).first_index > last + 1)
        })
    });
    (all, victim, written)
}

#[test]
fn lagging_node_catches_up_by_snapshot() {
    let (mut all, victim, written) = left_behind();
    all.start_node(victim);
    all.commit(&writes(written, 10));
    all.wait_until_quiescent();
    all.assert_equal_state();
    assert_written(&all, 0..written + 10);
    let metrics = |node: u64| all.nodes[&node].0.handle().metrics();
    assert!(metrics(victim).snapshots_installed >= 3, "{:?}", metrics(victim));
    let cut: u64 = NODES.iter().map(|&node| metrics(node).snapshots_created).sum();
    assert!(cut >= 3 && NODES.iter().all(|&node| metrics(node).snapshots_rejected == 0));
    // An installed state behaves like any other, even after a complete restart.
    for node in NODES {
        all.kill(node);
    }
    for node in NODES {
        all.start_node(node);
    }
    all.commit(&writes(written + 10, 5));
    all.wait_until_quiescent();
    all.assert_equal_state();
    assert_written(&all, 0..written + 15);
}

#[test]
fn shutdown_rejects_waiting_callers() {
    let mut all = RunningCluster::start();
    all.commit(&SHARDS.map(|shard| (shard, create_vault(shard))));
    let leader = all.leader(1).unwrap_or(1);
    // Without its followers, the leader cannot commit.
    for node in NODES.into_iter().filter(|&node| node != leader) {
        all.kill(node);
    }
    let (driver, _store) = all.nodes.remove(&leader).unwrap();
    let replies: Vec<Reply> = (0..100)
        .map(|number| {
            let (reply, completion) = reply_slot();
            let command = write(1, number, "never");
            driver.handle().propose(ShardId(1), command, u64::MAX, completion);
            reply
        })
        .collect();
    driver.shutdown().unwrap();
    for reply in replies {
        let outcome = reply.lock().unwrap().take().expect("answered when the node stopped");
        assert!(outcome.is_err(), "{outcome:?}");
    }
}
