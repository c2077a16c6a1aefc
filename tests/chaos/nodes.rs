//! Controls the process, disk and fail points of each node in a cluster under test.
//!
//! `faults` decides which faults to inject and when.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ledger::test_hooks::{PLANNER_SPEED_VARIABLE, POINTS_VARIABLE, SEEN_SUFFIX, SILENCE_VARIABLE};
use ledger_client::Client;
use ledger_demo::process::{self, ProcessError, Server, ServerSpec};
use ledger_demo::replicas::Replica;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::disk::Disk;
use super::link::Flow;
use super::network::Network;
use super::workload::sdk_client;

pub(crate) const NODES: usize = 3;
/// Slots for additional nodes in a cluster whose membership changes.
const SPARE_SLOTS: usize = 2;
/// Timeout for nodes to become ready once faults are healed.
pub(crate) const READY_MAX: Duration = Duration::from_secs(60);
/// Timeout for a process to apply new fail points.
const FAIL_POINTS_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for electing a replacement for an unreachable leader.
const ELECTION_WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The metadata shard.
const DIRECTORY: u64 = 0;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Settings of every cluster under test: fast elections; few shards, so that each has load; Raft logs so short that a
/// node may need a snapshot after a second of downtime; and a two-second wait before a node with a replaced disk is
/// admitted.
const SETTINGS: [(&str, &str); 4] = [
    ("LEDGER_TICK_INTERVAL", "30ms"),
    ("LEDGER_SHARDS", "3"),
    ("LEDGER_RAFT_LOG_MAX_ENTRIES", "20"),
    (SILENCE_VARIABLE, "2"),
];

/// Settings for membership changes. The planner's clock runs 15 times faster, so that replicas move within a round. A
/// node then counts as lost after 20 seconds, which leaves a killed node time to restart even on a busy machine.
const ELASTIC_SETTINGS: [(&str, &str); 2] =
    [(PLANNER_SPEED_VARIABLE, "15"), ("LEDGER_NODE_LOST_TIMEOUT", "300s")];

/// Write buffer setting for tests that fill the disk. The store preallocates WAL space in proportion to the buffer
/// size.
const BUFFER: (&str, &str) = ("LEDGER_WRITE_BUFFER_SIZE", "2MiB");
/// One cluster at a time, because the test machines are small.
static CLUSTER_SLOTS: Semaphore = Semaphore::const_new(1);

/// Waits until no other test of this binary runs a cluster.
pub(crate) async fn acquire_slot() -> SemaphorePermit<'static> {
    CLUSTER_SLOTS.acquire().await.expect("the semaphore is never closed")
}

/// Intended state of a node's process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Health {
    /// The node's process is expected to be running.
    Running,
    /// The node's process was stopped with SIGSTOP.
    Paused,
    /// The node has no running process.
    Down,
    /// The slot has no node.
    Absent,
}

/// A node, or an empty slot for one.
pub(crate) struct Node {
    server: Server,
    pub(crate) health: Health,
    /// The node was decommissioned and is expected to exit.
    pub(crate) is_leaving: bool,
    /// Length of the node's log file before its process was started.
    earlier_output: u64,
    points: BTreeMap<String, String>,
    points_file: PathBuf,
}

/// A cluster of processes whose network the test controls.
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
    network: Network,
    /// The nodes' loop-mounted disks, if the test uses them. Dropped after the processes and before the directory.
    disks: Vec<Disk>,
    folder: TempDir,
    _slot: SemaphorePermit<'static>,
}

/// Length of a server's log file.
fn output(server: &Server) -> u64 {
    std::fs::metadata(&server.spec().log_file).map_or(0, |file| file.len())
}

impl Nodes {
    /// Bootstraps a cluster and waits until all nodes are ready. `on_disks` uses disks that can be filled and lose
    /// power; `is_elastic` adds slots for more nodes.
    pub(crate) async fn start(binary: &Path, on_disks: bool, is_elastic: bool) -> Nodes {
        let slot = acquire_slot().await;
        let folder = tempfile::tempdir().unwrap();
        let places = if is_elastic { NODES + SPARE_SLOTS } else { NODES };
        let mut specs = process::plan(binary, folder.path(), places).unwrap();
        let everybody = specs[0].peers.clone();
        for spec in &mut specs {
            spec.initial_members = NODES;
            spec.peers.truncate(NODES);
            if is_elastic {
                let settings = ELASTIC_SETTINGS.map(|(name, value)| (name.into(), value.into()));
                spec.environment.extend(settings);
            }
        }
        let network = Network::proxies(&mut specs).await;
        let mut nodes = Nodes::found(specs, network, on_disks, folder, slot).await;
        // The initial members may leave later, so every node needs all addresses.
        for node in &mut nodes.nodes {
            node.server.spec_mut().peers.clone_from(&everybody);
        }
        nodes
    }

    /// Bootstraps a cluster with a namespace for each node. Only for a process that has its own network.
    pub(crate) async fn start_in_namespaces(binary: &Path) -> Nodes {
        let slot = acquire_slot().await;
        let folder = tempfile::tempdir().unwrap();
        let mut specs = process::plan(binary, folder.path(), NODES).unwrap();
        let network = Network::namespaces(&mut specs, folder.path());
        Nodes::found(specs, network, false, folder, slot).await
    }

    async fn found(
        specs: Vec<ServerSpec>,
        network: Network,
        on_disks: bool,
        folder: TempDir,
        slot: SemaphorePermit<'static>,
    ) -> Nodes {
        let (mut nodes, mut disks) = (Vec::new(), Vec::new());
        for (number, mut spec) in specs.into_iter().enumerate() {
            if on_disks {
                let disk = Disk::make(folder.path(), &spec.name).unwrap();
                spec.data_dir = disk.directory().join("data");
                spec.environment.push((BUFFER.0.to_owned(), BUFFER.1.to_owned()));
                disks.push(disk);
            }
            let points_file = folder.path().join(format!("node-{}.points", spec.name));
            let settings = SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned()));
            spec.environment.extend(settings);
            let points = points_file.display().to_string();
            spec.environment.push((POINTS_VARIABLE.to_owned(), points));
            let (server, health) = match number < NODES {
                true => (Server::start(spec).unwrap(), Health::Running),
                false => (Server::planned(spec), Health::Absent),
            };
            let (is_leaving, earlier_output, points) = (false, 0, BTreeMap::new());
            nodes.push(Node { server, health, is_leaving, earlier_output, points, points_file });
        }
        let mut nodes = Nodes { nodes, network, disks, folder, _slot: slot };
        nodes.wait_ready().await.unwrap();
        nodes
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.server.address()).collect()
    }

    /// A handle for each slot, to query that node's local replicas.
    pub(crate) fn replicas(&self) -> Vec<Replica> {
        self.addresses().iter().map(|address| Replica::at(address).unwrap()).collect()
    }

    /// The log files of all nodes that ever ran.
    pub(crate) fn log_files(&self) -> Vec<PathBuf> {
        let files = self.nodes.iter().map(|node| node.server.spec().log_file.clone());
        files.filter(|file| file.exists()).collect()
    }

    pub(crate) fn places(&self) -> usize {
        self.nodes.len()
    }

    /// Indexes of the slots that have a node.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.places()).filter(|&number| self.nodes[number].health != Health::Absent).collect()
    }

    pub(crate) fn snapshots_installed(&self) -> u64 {
        let installed = |file: PathBuf| {
            let text = std::fs::read_to_string(file).unwrap_or_default();
            text.matches("installed snapshot").count() as u64
        };
        self.log_files().into_iter().map(installed).sum()
    }

    pub(crate) fn in_health(&self, health: Health) -> Vec<usize> {
        (0..self.places()).filter(|&number| self.nodes[number].health == health).collect()
    }

    /// Kills a node's process with SIGKILL, even if it is paused.
    pub(crate) fn kill(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        node.server.kill();
        node.health = Health::Down;
    }

    pub(crate) fn wipe(&mut self, number: usize) {
        self.kill(number);
        self.delete_data(number);
    }

    /// Kills a node permanently, deletes its data, and frees its slot.
    pub(crate) fn lose(&mut self, number: usize) {
        self.wipe(number);
        self.nodes[number].health = Health::Absent;
    }

    /// Deletes the data, if any, of a stopped node.
    pub(crate) fn delete_data(&self, number: usize) {
        let directory = &self.nodes[number].server.spec().data_dir;
        if directory.exists() {
            std::fs::remove_dir_all(directory).unwrap();
        }
    }

    /// Stops a node's process gracefully and waits for its exit.
    pub(crate) async fn stop(&mut self, number: usize) -> Result<(), String> {
        let node = &mut self.nodes[number];
        node.health = Health::Down;
        let status = node.server.stop().await.map_err(|error| error.to_string())?;
        // Until the process installs its signal handler, SIGTERM kills it immediately; it has nothing to shut down yet.
        let has_begun = output(&node.server) > node.earlier_output;
        let is_early = !has_begun && status.signal() == Some(Signal::TERM.as_raw());
        if status.success() || is_early {
            return Ok(());
        }
        Err(format!("node {number} exited with {status}"))
    }

    /// Starts a node's process without waiting for readiness.
    pub(crate) fn resume(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        assert!(
            matches!(node.health, Health::Down | Health::Absent),
            "node {number} is already running"
        );
        node.earlier_output = output(&node.server);
        node.server.resume().unwrap();
        node.health = Health::Running;
    }

    pub(crate) fn pause(&mut self, number: usize, paused: bool) {
        let node = &mut self.nodes[number];
        let (signal, health) = match paused {
            true => (Signal::STOP, Health::Paused),
            false => (Signal::CONT, Health::Running),
        };
        let id = node.server.process_id().expect("a process to pause");
        let id = Pid::from_raw(i32::try_from(id).unwrap()).unwrap();
        kill_process(id, signal).unwrap();
        node.health = health;
    }

    /// True if the nodes' disks can be filled and lose power.
    pub(crate) fn has_disks(&self) -> bool {
        !self.disks.is_empty()
    }

    pub(crate) fn fill_disk(&self, number: usize) {
        self.disks[number].fill().unwrap();
    }

    pub(crate) fn free_disk(&self, number: usize) {
        self.disks[number].free().unwrap();
    }

    /// Kills all processes and loses all unsynced data. Processes die first: a sync that runs while the file system
    /// shuts down may succeed although its data is lost, and after a real power loss no process is left to report it.
    pub(crate) fn cut_power(&mut self) {
        for number in self.members() {
            self.kill(number);
        }
        for disk in &self.disks {
            disk.cut_off().unwrap();
            disk.unmount().unwrap();
        }
    }

    /// Mounts the disks again; the processes stay down.
    pub(crate) fn restore_power(&mut self) {
        for disk in &mut self.disks {
            disk.mount().unwrap();
        }
    }

    /// Asserts that a disconnected leader is replaced, which shows that the test controls the network.
    pub(crate) async fn assert_partitions_take_effect(&mut self) {
        let client = sdk_client(&self.addresses(), "cuts");
        client.with_deadline(READY_MAX).ensure_namespace("cuts").await.unwrap();
        let leader = self
            .leader(&client, DIRECTORY)
            .await
            .expect("the metadata shard has a leader after a write");
        let others: Vec<usize> =
            self.members().into_iter().filter(|other| *other != leader).collect();
        for &other in &others {
            self.set_flow(leader, other, Flow::Stall);
            self.set_flow(other, leader, Flow::Stall);
        }
        let begun = Instant::now();
        while self.leader(&client, DIRECTORY).await.is_none_or(|now| now == leader) {
            assert!(
                begun.elapsed() < ELECTION_WAIT_TIMEOUT,
                "node {leader} is still the leader although it is partitioned"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.set_all_flows(Flow::Pass);
    }

    pub(crate) fn set_flow(&mut self, from: usize, to: usize, flow: Flow) {
        self.network.set(from, to, flow);
    }

    pub(crate) fn set_all_flows(&mut self, flow: Flow) {
        for from in 0..self.places() {
            for to in (0..self.places()).filter(|to| *to != from) {
                self.set_flow(from, to, flow);
            }
        }
    }

    /// Sets or removes a fail point of a node. A running process has applied it on return.
    pub(crate) async fn set_point(&mut self, number: usize, name: &str, action: Option<&str>) {
        let node = &mut self.nodes[number];
        match action {
            Some(action) => node.points.insert(name.to_owned(), action.to_owned()),
            None => node.points.remove(name),
        };
        let lines = node.points.iter().map(|(name, action)| format!("{name}={action}\n"));
        let text: String = lines.collect();
        let fresh = node.points_file.with_extension("new");
        std::fs::write(&fresh, &text).unwrap();
        std::fs::rename(&fresh, &node.points_file).unwrap();
        if node.health != Health::Running {
            return;
        }
        let mut seen = node.points_file.clone().into_os_string();
        seen.push(SEEN_SUFFIX);
        let begun = Instant::now();
        while std::fs::read_to_string(&seen).ok().as_ref() != Some(&text) {
            if self.has_ended(number).await.is_some() {
                return;
            }
            assert!(
                begun.elapsed() < FAIL_POINTS_TIMEOUT,
                "node {number} did not apply its fail points"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) fn has_point(&self, number: usize, name: &str) -> bool {
        self.nodes[number].points.contains_key(name)
    }

    /// Describes an unexpected exit of the node's process, if any, and marks the node as down.
    pub(crate) async fn has_ended(&mut self, number: usize) -> Option<String> {
        let node = &mut self.nodes[number];
        if node.health != Health::Running {
            return None;
        }
        if node.server.process_id().is_none() {
            // Another call that waited for the node has already reported how the process exited.
            node.health = Health::Down;
            return Some(format!("node {number} exited unexpectedly before becoming ready"));
        }
        let status = node.server.wait_exit(Duration::ZERO).await.ok()?;
        // A node that is down or partitioned when it is decommissioned is removed before it can delete its data.
        let needs_wipe = !status.success()
            && node.server.log_tail().contains("must start with an empty data directory");
        if node.is_leaving && (status.success() || needs_wipe) {
            (node.health, node.is_leaving) = (Health::Absent, false);
            if needs_wipe {
                self.delete_data(number);
            }
            return None;
        }
        node.health = Health::Down;
        Some(format!("node {number} exited unexpectedly with {status}; {}", node.server.log_tail()))
    }

    /// Waits until every node that is not leaving is ready.
    pub(crate) async fn wait_ready(&mut self) -> Result<(), ProcessError> {
        let begun = Instant::now();
        for node in &mut self.nodes {
            if node.health != Health::Absent && !node.is_leaving {
                node.server.wait_ready(READY_MAX.saturating_sub(begun.elapsed())).await?;
            }
        }
        Ok(())
    }

    /// Number of the node that leads a shard, as reported by the running nodes.
    pub(crate) async fn leader(&self, client: &Client, shard: u64) -> Option<usize> {
        let addresses = self.addresses();
        for number in self.in_health(Health::Running) {
            let requested =
                client.with_deadline(FAIL_POINTS_TIMEOUT / 20).status_of(&addresses[number]).await;
            let Ok(status) = requested else { continue };
            let mut shards = status.system.into_iter().chain(status.groups);
            let reported = shards.find(|status| status.group == shard);
            let Some(leader) = reported.map(|shard| shard.leader_address) else { continue };
            if let Some(number) = addresses.iter().position(|address| *address == leader) {
                return Some(number);
            }
        }
        None
    }
}
