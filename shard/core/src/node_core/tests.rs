//! A single-threaded cluster of cores, with a lossy network and disks that lose unsynced writes.
//!
//! Scripts in `testdata/node_core` are fixed scenarios; the simulator generates its own.

mod quiescence;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;
use std::fmt::{self, Write as _};

use goldenscript::{Command, Context, Runner};
use ledger_types::{
    ClusterId, Dedup, NodeId, Operation, OwnerEpoch, ReplicaId, ShardId, TxId, VaultRef,
};

use super::*;
use crate::command::CommandKind;
use crate::command::WriteCommand;
use crate::effects::{
    HardState, InstallSnapshot, MemberChange, OutMessage, Persist, Replica, ReplicaBoot, Role,
    Token,
};
use crate::entry::{Command as LoggedCommand, EntryData, EntryKind, LogEntry};
use crate::rows::ShardRow;
use crate::snapshot::{SnapshotId, SnapshotManifest};

/// A shard's data on one node's disk.
#[derive(Clone)]
struct ShardDisk {
    replica_id: u64,
    truncated: (u64, u64),
    hard_state: HardState,
    entries: BTreeMap<u64, LogEntry>,
    row: ShardRow,
    applied: Vec<(u64, Vec<String>)>,
}

impl ShardDisk {
    fn new(boot: &ReplicaBoot) -> ShardDisk {
        ShardDisk {
            replica_id: boot.replica_id.0,
            truncated: boot.truncated,
            hard_state: boot.hard_state,
            entries: BTreeMap::new(),
            row: ShardRow {
                applied_index: boot.applied,
                applied_term: boot.truncated.1,
                conf_state: boot.conf_state.clone(),
                replicas: boot.replicas.clone(),
            },
            applied: Vec::new(),
        }
    }

    fn boot(&self, shard: ShardId) -> ReplicaBoot {
        let applied = self.row.applied_index;
        let mut term_runs: Vec<(u64, u64)> = Vec::new();
        for entry in self.entries.values() {
            if term_runs.last().is_none_or(|&(_, term)| term != entry.term) {
                term_runs.push((entry.index, entry.term));
            }
        }
        ReplicaBoot {
            shard,
            replica_id: ReplicaId(self.replica_id),
            replicas: self.row.replicas.clone(),
            conf_state: self.row.conf_state.clone(),
            hard_state: self.hard_state,
            truncated: self.truncated,
            term_runs,
            last_index: self.entries.last_key_value().map_or(self.truncated.0, |(&last, _)| last),
            applied,
            entries: self.entries.range(applied + 1..).map(|(_, entry)| entry.clone()).collect(),
            log_bytes: 0,
        }
    }
}

#[derive(Default)]
struct SimNode {
    core: NodeCore,
    durable: BTreeMap<ShardId, ShardDisk>,
    unsynced: VecDeque<Persist>,
    slow_disk: bool,
    running: bool,
    shards_in_last_sync: usize,
}

/// Nodes 1..=n, each with a replica of every shard; replica `i` of a shard has replica ID `i`.
#[derive(Default)]
struct Cluster {
    nodes: BTreeMap<u64, SimNode>,
    shards: u64,
    network: VecDeque<(u64, OutMessage)>,
    cut: BTreeSet<u64>,
    now_ms: u64,
    boots: u64,
    waiting: BTreeMap<Token, String>,
    acknowledged: BTreeSet<(ShardId, String)>,
    read_index: BTreeMap<Token, u64>,
    events: Vec<String>,
    next_token: u64,
    fetches_max: usize,
    /// Created snapshots: the applied entries.
    snapshots: BTreeMap<SnapshotId, Vec<(u64, Vec<String>)>>,
    /// Results of slow work, held back until released: the node, and its input.
    held: VecDeque<(u64, Input)>,
    hold: bool,
    log_entries_max: u64,
    quiesce_ticks: Option<u32>,
    /// Directed links that lose every message: sender and receiver.
    cut_links: BTreeSet<(u64, u64)>,
    /// Messages of shards other than `_system` that were sent.
    shard_messages: u64,
    /// Nodes that cannot read the entries of their logs.
    unreadable_logs: BTreeSet<u64>,
    lives: u64,
    /// Membership changes in progress: the removed replica, the new one, and its node.
    replacing: BTreeMap<ShardId, (ReplicaId, u64, u64)>,
}

fn replicas(nodes: u64) -> Vec<Replica> {
    (1..=nodes).map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) }).collect()
}

fn command_bytes(text: &str) -> Vec<u8> {
    let key = "text".to_owned();
    let value = text.as_bytes().to_vec();
    let write = WriteCommand {
        tx_id: TxId([0; 16]),
        client: String::new(),
        dedup: Dedup::None,
        actor: String::new(),
        operations: vec![Operation::SetEntity { key, value, expires_at: 0, condition: None }],
    };
    let (vault, owner_epoch) = (VaultRef::new(1, 1), OwnerEpoch(1));
    let kind = CommandKind::Write as u8;
    LoggedCommand { kind, vault, owner_epoch, body: &write.encode() }.encode()
}

impl Cluster {
    fn new(nodes: u64, shards: u64, log_entries_max: u64) -> Cluster {
        Cluster::found(nodes, Cluster { shards, log_entries_max, ..Cluster::default() })
    }

    /// Starts the nodes of a cluster that has only its settings.
    fn found(nodes: u64, mut cluster: Cluster) -> Cluster {
        cluster.now_ms = 1_000;
        for id in 1..=nodes {
            let durable = (0..cluster.shards).map(|shard| {
                let first = ReplicaBoot::new_shard(ShardId(shard), ReplicaId(id), replicas(nodes));
                (ShardId(shard), ShardDisk::new(&first))
            });
            let node = SimNode { durable: durable.collect(), ..SimNode::default() };
            cluster.nodes.insert(id, node);
            cluster.start(id);
        }
        cluster
    }

    fn start(&mut self, id: u64) {
        self.boots += 1;
        let node = self.nodes.get_mut(&id).expect("known node");
        let config = CoreConfig {
            seed: self.boots,
            boot_counter: self.boots,
            quiesce_ticks: self.quiesce_ticks,
            cache_bytes_per_shard: 300,
            log_entries_max: self.log_entries_max,
            ..CoreConfig::default()
        };
        node.core = NodeCore::new(config, NodeId(id));
        node.unsynced.clear();
        node.running = true;
        let mut inputs = Vec::new();
        for (&shard, disk) in &node.durable {
            inputs.push(Input::Start(Box::new(disk.boot(shard))));
        }
        self.step(id, inputs);
    }

    fn crash(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("known node");
        node.running = false;
        node.unsynced.clear();
        self.held.retain(|(of, _)| *of != id);
        self.network.retain(|(from, message)| *from != id && message.node.0 != id);
    }

    fn now(&self) -> Now {
        let wall_ns = self.now_ms * 1_000_000;
        Now { monotonic_ms: self.now_ms, wall_ns, is_agreed: true, is_guess: false }
    }

    fn step(&mut self, id: u64, mut inputs: Vec<Input>) {
        let now = self.now();
        while !inputs.is_empty() {
            let node = self.nodes.get_mut(&id).expect("known node");
            if !node.running {
                return;
            }
            let mut effects = Effects::default();
            node.core.step(&mut inputs, now, &mut effects);
            inputs = self.execute(id, effects);
        }
    }

    fn execute(&mut self, id: u64, mut effects: Effects) -> Vec<Input> {
        let mut next = Vec::new();
        self.network.extend(effects.messages.drain(..).map(|message| (id, message)));
        let node = self.nodes.get_mut(&id).expect("known node");
        node.unsynced.extend(effects.persist.drain(..));
        for shard in effects.reopens.drain(..) {
            next.push(Input::Start(Box::new(node.durable[&shard].boot(shard))));
        }
        for ended in effects.stopped.drain(..) {
            let shard = ended.shard;
            assert!(node.core.status(shard).is_none(), "a stopped replica must not be running");
            let is_busy = node.unsynced.iter().any(|one| one.shard == shard);
            assert!(!is_busy, "a stopped replica must have no writes in progress");
            self.events.push(format!("n{id} group {shard}: {} has stopped", ended.replica_id));
        }
        for one in &effects.truncations {
            let disk = node.durable.get_mut(&one.shard).expect("known shard");
            assert!(one.index <= disk.row.applied_index, "only applied entries are truncated");
            let gone = disk.entries.extract_if(one.first..=one.index, |_, _| true).count() as u64;
            assert_eq!(gone, one.index + 1 - one.first, "truncated entries must have existed");
            disk.truncated = (one.index, one.term);
        }
        if !node.slow_disk {
            next.extend(sync(node));
        }
        self.fetches_max = self.fetches_max.max(effects.fetches.len());
        for fetch in effects.fetches.drain(..) {
            if self.unreadable_logs.contains(&id) {
                next.push(Input::LogUnreadable { shard: fetch.shard, low: fetch.low });
                continue;
            }
            let entries = &node.durable[&fetch.shard].entries;
            let entries = entries.range(fetch.low..fetch.high).map(|(_, e)| e.clone()).collect();
            next.push(Input::Fetched { shard: fetch.shard, low: fetch.low, entries });
        }
        for committed in effects.committed.drain(..) {
            let shard = committed.shard;
            let disk = node.durable.get_mut(&shard).expect("known shard");
            let index = committed.entries.last().expect("never empty").index;
            for entry in committed.entries {
                (disk.row.applied_index, disk.row.applied_term) = (entry.index, entry.term);
                let is_normal = entry.kind == EntryKind::Normal;
                let texts = if is_normal { texts(&entry.data) } else { Vec::new() };
                disk.applied.push((entry.index, texts));
            }
            if let Some(changed) = committed.members.into_iter().next_back() {
                (disk.row.conf_state, disk.row.replicas) = (changed.conf_state, changed.replicas);
            }
            next.push(Input::Applied { shard, index });
        }
        next.extend(self.execute_slow(id, &mut effects));
        self.take_responses(id, effects);
        next
    }

    fn take_responses(&mut self, id: u64, effects: Effects) {
        for proposed in effects.proposed {
            let text = self.waiting.remove(&proposed.token).expect("each token is answered once");
            self.acknowledged.insert((proposed.shard, text));
        }
        for reply in effects.replies {
            let text = self.waiting.remove(&reply.token).expect("each token is answered once");
            self.events.push(format!("n{id} {text}: {:?}", reply.rejection));
        }
        for read in effects.reads {
            let floor = self.read_index.remove(&read.token).expect("each token is answered once");
            if let Ok(index) = read.result {
                assert!(
                    index >= floor,
                    "a read is served at or above what was acknowledged before it"
                );
            }
            self.events.push(format!("n{id} read: {:?}", read.result));
        }
    }

    /// Executes snapshot effects, whose results the test may delay.
    fn execute_slow(&mut self, id: u64, effects: &mut Effects) -> Vec<Input> {
        let node = self.nodes.get_mut(&id).expect("known node");
        let mut slow = Vec::new();
        for cut in effects.snapshots.drain(..) {
            let disk = &node.durable[&cut.shard];
            let mut bytes = [0; 16];
            bytes[8..].copy_from_slice(&(self.snapshots.len() as u64).to_be_bytes());
            let snapshot = SnapshotId(bytes);
            self.snapshots.insert(snapshot, disk.applied.clone());
            let manifest = Box::new(SnapshotManifest {
                id: snapshot,
                cluster: ClusterId([1; 16]),
                shard: cut.shard,
                sender: cut.from,
                row: disk.row.clone(),
                files: Vec::new(),
            });
            let (shard, to) = (cut.shard, cut.to.replica_id);
            slow.push(Input::SnapshotCreated { shard, to, manifest: Some(manifest) });
        }
        for fetch in effects.snapshot_fetches.drain(..) {
            let (shard, snapshot) = (fetch.manifest.shard, fetch.manifest.id);
            slow.push(Input::SnapshotFetched { shard, id: snapshot, verified: true });
        }
        for install in effects.installs.drain(..) {
            let InstallSnapshot { manifest, ready, replica_id, hard_state, keeps_log } = install;
            let disk = node.durable.get_mut(&manifest.shard).expect("known shard");
            assert_eq!(disk.replica_id, replica_id.0);
            if keeps_log {
                let shard = manifest.shard;
                disk.applied = self.snapshots[&manifest.id].clone();
                disk.row = manifest.row;
                slow.push(Input::Repaired { shard, is_done: true });
                continue;
            }
            disk.truncated = (manifest.row.applied_index, manifest.row.applied_term);
            disk.applied = self.snapshots[&manifest.id].clone();
            (disk.row, disk.hard_state) = (manifest.row, hard_state);
            disk.entries.clear();
            slow.push(Input::Persisted { shard: manifest.shard, ready });
        }
        if self.hold {
            self.held.extend(slow.drain(..).map(|input| (id, input)));
        }
        slow
    }

    fn propose(&mut self, id: u64, shard: u64, text: &str) {
        self.next_token += 1;
        let token = Token(self.next_token);
        self.waiting.insert(token, text.to_owned());
        let (shard, command) = (ShardId(shard), command_bytes(text));
        let deadline_ms = self.now_ms + 10_000;
        self.step(id, vec![Input::Propose { shard, token, command, deadline_ms }]);
    }

    fn read(&mut self, id: u64, shard: u64) {
        self.next_token += 1;
        let token = Token(self.next_token);
        let shard = ShardId(shard);
        let applied = self.nodes.values().map(|node| node.durable[&shard].row.applied_index);
        self.read_index.insert(token, applied.max().expect("some node"));
        self.step(id, vec![Input::Read { shard, token, deadline_ms: self.now_ms + 10_000 }]);
    }

    fn tick(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now_ms += 50;
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.step(id, vec![Input::Tick]);
            }
            self.deliver();
            self.drive_replacements();
        }
    }

    fn deliver(&mut self) {
        while let Some((from, message)) = self.network.pop_front() {
            let to = message.node.0;
            self.shard_messages += u64::from(message.message.shard != ShardId::SYSTEM);
            let is_cut = self.cut.contains(&from) || self.cut.contains(&to);
            if !is_cut && !self.cut_links.contains(&(from, to)) {
                let from = NodeId(from);
                self.step(to, vec![Input::Message { from, message: message.message }]);
            }
        }
    }

    /// Loses a node's disk and starts its successor with an empty one: every replica gets a new replica ID.
    fn wipe(&mut self, id: u64) {
        self.crash(id);
        self.lives += 1;
        let life = 1_000 + self.lives;
        let mut tables: BTreeMap<ShardId, Vec<Replica>> = BTreeMap::new();
        for (&node, one) in &self.nodes {
            for (&shard, disk) in &one.durable {
                let replica_id = ReplicaId(if node == id { life } else { disk.replica_id });
                tables.entry(shard).or_default().push(Replica { replica_id, node: NodeId(node) });
            }
        }
        for (&shard, disk) in &mut self.nodes.get_mut(&id).expect("known node").durable {
            let replicas = tables.remove(&shard).expect("every node has every shard");
            self.replacing.insert(shard, (ReplicaId(disk.replica_id), life, id));
            let boot = ReplicaBoot::added_replica(shard, ReplicaId(life), replicas);
            *disk = ShardDisk::new(&boot);
        }
        self.start(id);
    }

    /// Reports a replica as corrupt, with its state machine either stopped or still running.
    fn corruption(&mut self, id: u64, shard: u64, is_stopped: bool) {
        let shard = ShardId(shard);
        self.step(id, vec![Input::Corrupt { shard, is_stopped }]);
    }

    /// Asks each shard's leader for the next step of its membership change.
    fn drive_replacements(&mut self) {
        for (shard, (old, life, node)) in self.replacing.clone() {
            let Some(leader) = self.leader(shard.0) else { continue };
            let status = self.nodes[&leader].core.status(shard).expect("it leads");
            let conf = &status.conf_state;
            let new = ReplicaId(life);
            let progress = status.members.iter().find(|one| one.replica.replica_id == new);
            let change = if !conf.voters_outgoing.is_empty() {
                MemberChange::LeaveJoint
            } else if conf.voters.contains(&life) && !conf.voters.contains(&old.0) {
                self.replacing.remove(&shard);
                continue;
            } else if !conf.learners.contains(&life) {
                MemberChange::AddLearner(Replica { replica_id: new, node: NodeId(node) })
            } else if progress.is_some_and(|one| one.matched + 10 >= status.last_index) {
                MemberChange::EnterJoint { promote: vec![new], remove: vec![old] }
            } else {
                continue;
            };
            self.step(leader, vec![Input::ChangeMembers { shard, epoch: 0, change }]);
        }
    }

    /// Stops a replica that was removed from its shard.
    fn stop(&mut self, id: u64, shard: u64, replica: u64) {
        let (shard, replica_id) = (ShardId(shard), ReplicaId(replica));
        self.step(id, vec![Input::Stop { shard, replica_id }]);
    }

    /// Makes every node prefer this replica as the shard's leader; 0 for none.
    fn prefer(&mut self, shard: u64, replica: u64) {
        let wanted = (replica > 0).then_some((ShardId(shard), ReplicaId(replica)));
        let preferred: BTreeMap<ShardId, ReplicaId> = wanted.into_iter().collect();
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.step(id, vec![Input::PreferredLeaders(preferred.clone())]);
        }
    }

    fn transfer(&mut self, id: u64, shard: u64, to: u64) {
        let (shard, to) = (ShardId(shard), ReplicaId(to));
        self.step(id, vec![Input::TransferLeader { shard, to }]);
    }

    /// Finishes slow work that was held back, of one node or of all.
    fn release(&mut self) {
        for (id, input) in mem::take(&mut self.held) {
            self.step(id, vec![input]);
        }
    }

    fn report_status(&self, out: &mut String) -> fmt::Result {
        for (id, one) in &self.nodes {
            for s in one.core.statuses().iter().filter(|_| one.running) {
                let leader = s.leader.map_or(0, |n| n.0);
                let (commit, applied, last) = (s.commit, s.applied, s.last_index);
                let corruption = if s.is_corrupt { " damaged" } else { "" };
                writeln!(
                    out,
                    "n{id} g{} {:?} term={} leader={leader} last={last} commit={commit} applied={applied}{corruption}",
                    s.shard, s.role, s.term
                )?;
            }
        }
        Ok(())
    }

    fn report_bounds(&self, out: &mut String) -> fmt::Result {
        for (id, one) in &self.nodes {
            for s in one.core.statuses().iter().filter(|_| one.running) {
                let conf = &s.conf_state;
                writeln!(
                    out,
                    "n{id} g{} log {}..={} voters={:?} learners={:?} outgoing={:?} {:?}",
                    s.shard,
                    s.first_index,
                    s.last_index,
                    conf.voters,
                    conf.learners,
                    conf.voters_outgoing,
                    s.snapshot
                )?;
            }
        }
        Ok(())
    }

    fn leader(&self, shard: u64) -> Option<u64> {
        let leaders = self.nodes.iter().filter(|(id, node)| {
            let status = node.core.status(ShardId(shard));
            node.running
                && !self.cut.contains(*id)
                && status.is_some_and(|s| s.role == Role::Leader)
        });
        leaders
            .map(|(id, node)| (node.core.status(ShardId(shard)).expect("known").term, *id))
            .max()
            .map(|(_, id)| id)
    }

    /// Committed prefixes never differ between nodes.
    fn check_agreement(&self) {
        for shard in (0..self.shards).map(ShardId) {
            let logs: Vec<_> =
                self.nodes.values().map(|node| &node.durable[&shard].applied).collect();
            let longest = logs.iter().max_by_key(|log| log.len()).expect("some node");
            for log in &logs {
                assert_eq!(
                    log[..],
                    longest[..log.len()],
                    "shard {shard} applied different entries"
                );
            }
        }
    }

    fn check_repaired(&self) {
        for status in self.nodes.values().flat_map(|node| node.core.statuses()) {
            assert!(!status.is_corrupt, "{status:?}");
        }
    }

    /// The status of a node's replica of the first shard.
    fn status(&self, id: u64) -> ReplicaStatus {
        self.nodes[&id].core.status(ShardId(0)).expect("it runs")
    }

    /// Everything acknowledged is applied exactly once on every node.
    fn check_complete(&self) {
        for (shard, text) in &self.acknowledged {
            for (id, node) in &self.nodes {
                let applied = &node.durable[shard].applied;
                let times =
                    applied.iter().flat_map(|(_, texts)| texts).filter(|t| *t == text).count();
                assert_eq!(times, 1, "{text} of shard {shard} on node {id}");
            }
        }
    }
}

/// Three nodes with one shard, and its leader.
fn elected() -> (Cluster, u64) {
    let mut cluster = Cluster::new(3, 1, 100_000);
    cluster.tick(100);
    let leader = cluster.leader(0).expect("the preferred one is elected");
    (cluster, leader)
}

fn texts(data: &[u8]) -> Vec<String> {
    if data.is_empty() {
        return Vec::new();
    }
    let entry = EntryData::decode(data).expect("only well-formed entries are proposed");
    let text = |command: &LoggedCommand<'_>| match WriteCommand::decode(command.body) {
        Ok(WriteCommand { operations, .. }) => match operations.as_slice() {
            [Operation::SetEntity { value, .. }] => String::from_utf8_lossy(value).into_owned(),
            other => panic!("{other:?} was never proposed"),
        },
        Err(error) => panic!("only well-formed commands are proposed: {error}"),
    };
    entry.commands.iter().map(text).collect()
}

/// One sync makes everything written so far durable.
fn sync(node: &mut SimNode) -> Vec<Input> {
    let mut acks = Vec::new();
    let mut shards = BTreeSet::new();
    for persist in node.unsynced.drain(..) {
        let disk = node.durable.get_mut(&persist.shard).expect("known shard");
        if let Some(hard_state) = persist.hard_state {
            disk.hard_state = hard_state;
        }
        if let Some((low, high)) = persist.delete {
            for index in low..=high {
                disk.entries.remove(&index);
            }
        }
        disk.entries.extend(persist.entries.into_iter().map(|entry| (entry.index, entry)));
        if persist.must_sync {
            shards.insert(persist.shard);
        }
        acks.push(Input::Persisted { shard: persist.shard, ready: persist.ready });
    }
    if !shards.is_empty() {
        node.shards_in_last_sync = shards.len();
    }
    acks
}

fn number(text: Option<&str>, default: u64) -> Result<u64, Box<dyn Error>> {
    Ok(text.map(str::parse).transpose()?.unwrap_or(default))
}

#[derive(Default)]
struct Scripts {
    cluster: Option<Cluster>,
}

impl Runner for Scripts {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut out = String::new();
        if command.name == "cluster" {
            let nodes = number(args.take_key("nodes"), 3)?;
            let shards = number(args.take_key("groups"), 1)?;
            let log_entries_max = number(args.take_key("log"), 100_000)?;
            args.reject_next()?;
            self.cluster = Some(Cluster::new(nodes, shards, log_entries_max));
            return Ok(out);
        }
        let cluster = self.cluster.as_mut().ok_or("no cluster yet")?;
        let node = number(args.take_key("node"), 0)?;
        let shard = number(args.take_key("group"), 0)?;
        match command.name.as_str() {
            "tick" => cluster.tick(args.next_pos().ok_or("how many?")?.parse()?),
            "deliver" => cluster.deliver(),
            "propose" => {
                while let Some(text) = args.next_pos() {
                    cluster.propose(node, shard, text);
                }
            }
            "read" => cluster.read(node, shard),
            "slow-disk" => cluster.nodes.get_mut(&node).expect("known").slow_disk = true,
            "sync" => {
                let one = cluster.nodes.get_mut(&node).expect("known");
                one.slow_disk = false;
                let acks = sync(one);
                cluster.step(node, acks);
            }
            "crash" => cluster.crash(node),
            "start" => cluster.start(node),
            "wipe" => cluster.wipe(node),
            "damage" => cluster.corruption(node, shard, true),
            "hold" => cluster.hold = true,
            "release" => {
                cluster.hold = false;
                cluster.release();
            }
            "cut" => drop(cluster.cut.insert(node)),
            "heal" => cluster.cut.clear(),
            "transfer" => cluster.transfer(node, shard, number(args.take_key("to"), 0)?),
            "stop" => cluster.stop(node, shard, number(args.take_key("replica"), node)?),
            "prefer" => cluster.prefer(shard, number(args.take_key("replica"), 0)?),
            "status" => cluster.report_status(&mut out)?,
            "log" => {
                for (id, one) in &cluster.nodes {
                    let applied = &one.durable[&ShardId(shard)].applied;
                    let texts: Vec<String> = applied
                        .iter()
                        .filter(|(_, t)| !t.is_empty())
                        .map(|(i, t)| format!("{i}={}", t.join("+")))
                        .collect();
                    writeln!(out, "n{id} {}", texts.join(" "))?;
                }
            }
            "bounds" => cluster.report_bounds(&mut out)?,
            "synced-groups" => writeln!(out, "{}", cluster.nodes[&node].shards_in_last_sync)?,
            other => return Err(format!("unknown command {other}").into()),
        }
        args.reject_next()?;
        cluster.check_agreement();
        for event in cluster.events.drain(..) {
            writeln!(out, "{event}")?;
        }
        Ok(out)
    }
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the test looks its scripts up; the core reads no file"
)]
fn scripts() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/node_core");
    let mut paths: Vec<_> = std::fs::read_dir(folder)
        .expect("scripts")
        .map(|entry| entry.expect("entry").path())
        .collect();
    paths.sort();
    assert!(paths.len() >= 6, "the scripts are there");
    for path in paths {
        goldenscript::run(&mut Scripts::default(), &path)
            .unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    }
}

#[test]
fn lagging_follower_causes_one_fetch_per_range() {
    let mut cluster = Cluster::new(3, 1, 100_000);
    cluster.tick(20);
    cluster.cut.insert(3);
    for number in 0..600 {
        cluster.propose(1, 0, &format!("{number:01000}"));
        cluster.deliver();
    }
    cluster.cut.clear();
    cluster.tick(3);
    // Messages that arrive while the leader is busy are all handled in one step.
    for _ in 0..400 {
        let mut to_leader = Vec::new();
        while let Some((from, message)) = cluster.network.pop_front() {
            let from = NodeId(from);
            match message.node.0 {
                1 => to_leader.push(Input::Message { from, message: message.message }),
                to => cluster.step(to, vec![Input::Message { from, message: message.message }]),
            }
        }
        if to_leader.is_empty() {
            cluster.tick(1);
        } else {
            cluster.step(1, to_leader);
        }
    }
    cluster.tick(10);
    cluster.check_complete();
    assert_eq!(cluster.fetches_max, 1, "one fetch at a time serves every send that waits for it");
}

#[test]
fn status_counts_down_member_as_lag() {
    let (mut cluster, leader) = elected();
    let seen = |cluster: &Cluster| {
        let status = cluster.status(leader);
        (status.lag_max, status.unresponsive_members)
    };
    assert_eq!(seen(&cluster), (0, 0));
    let down = (1..=3).find(|id| *id != leader).expect("there are three");
    cluster.crash(down);
    for number in 0..30 {
        cluster.propose(leader, 0, &format!("w{number}"));
        cluster.tick(1);
    }
    assert_eq!(cluster.leader(0), Some(leader));
    assert_eq!(seen(&cluster), (30, 1));
    cluster.start(down);
    cluster.tick(30);
    assert_eq!(seen(&cluster), (0, 0));
}

#[test]
fn restarted_replica_learns_its_lag_from_first_heartbeat() {
    let (mut cluster, leader) = elected();
    let away = (1..=3).find(|id| *id != leader).expect("there are three");
    cluster.crash(away);
    for number in 0..30 {
        cluster.propose(leader, 0, &format!("w{number}"));
        cluster.tick(1);
    }
    cluster.start(away);
    let behind = |cluster: &Cluster| cluster.status(away).behind;
    assert_eq!(behind(&cluster), None, "no leader has contacted it yet");
    // One heartbeat, without its responses.
    while behind(&cluster).is_none() {
        cluster.now_ms += 50;
        cluster.step(leader, vec![Input::Tick]);
        for (from, message) in mem::take(&mut cluster.network) {
            if message.node == NodeId(away) {
                let message = message.message;
                cluster.step(away, vec![Input::Message { from: NodeId(from), message }]);
            }
        }
    }
    assert_eq!(behind(&cluster), Some(30));
    cluster.tick(30);
    assert_eq!(behind(&cluster), Some(0));
}

#[test]
fn preferred_leader_applies_to_replica_started_later() {
    let mut cluster = Cluster::new(3, 1, 100_000);
    let preferred = BTreeMap::from([(ShardId(0), ReplicaId(3))]);
    for id in 1..=3 {
        let node = cluster.nodes.get_mut(&id).expect("known node");
        node.core = NodeCore::new(CoreConfig { seed: id, ..CoreConfig::default() }, NodeId(id));
        let boot = Box::new(node.durable[&ShardId(0)].boot(ShardId(0)));
        let inputs = vec![Input::PreferredLeaders(preferred.clone()), Input::Start(boot)];
        cluster.step(id, inputs);
    }
    cluster.tick(60);
    assert_eq!(cluster.leader(0), Some(3));
}

#[test]
fn leadership_transfer_queues_proposals_up_to_one_mebibyte() {
    let mut cluster = Cluster::new(3, 1, 100_000);
    cluster.tick(20);
    let leader = cluster.leader(0).expect("elected");
    let unreachable = leader % 3 + 1;
    cluster.cut.insert(unreachable);
    cluster.transfer(leader, 0, unreachable);
    // The queue accepts a proposal that overshoots its 1 MiB limit, and rejects the one after it.
    let texts = ["a", "b", "c"].map(|letter| letter.repeat(900_000));
    for text in &texts {
        cluster.propose(leader, 0, text);
    }
    cluster.tick(30);
    let is_written = |text: &String| cluster.acknowledged.contains(&(ShardId(0), text.clone()));
    assert_eq!(texts.each_ref().map(is_written), [true, true, false]);
}

#[test]
fn prompt_shard_followers_apply_without_waiting_for_heartbeat() {
    let mut cluster = Cluster::new(3, 2, 100_000);
    for id in 1..=3 {
        let node = cluster.nodes.get_mut(&id).expect("known node");
        let prompt_shard = Some(ShardId(1));
        let config = CoreConfig { seed: id, prompt_shard, ..CoreConfig::default() };
        node.core = NodeCore::new(config, NodeId(id));
        let start =
            |(&shard, disk): (&ShardId, &ShardDisk)| Input::Start(Box::new(disk.boot(shard)));
        let inputs = node.durable.iter().map(start).collect();
        cluster.step(id, inputs);
    }
    cluster.tick(100);
    for (shard, expected) in [(0, 1), (1, 3)] {
        let leader = cluster.leader(shard).expect("elected");
        cluster.propose(leader, shard, "w");
        cluster.deliver();
        let has_it = |node: &&SimNode| {
            let applied = &node.durable[&ShardId(shard)].applied;
            applied.iter().any(|(_, texts)| texts.iter().any(|text| text == "w"))
        };
        assert_eq!(cluster.nodes.values().filter(has_it).count(), expected, "shard {shard}");
    }
}

#[test]
fn leadership_transfer_skips_corrupt_replica() {
    let (mut cluster, leader) = elected();
    let corrupt = (1..=3).find(|id| *id != leader).expect("there are three");
    let seen = |cluster: &Cluster, id: u64| {
        let status = cluster.status(id);
        (status.term, status.is_corrupt)
    };
    // No repair is triggered yet.
    cluster.hold = true;
    cluster.corruption(corrupt, 0, false);
    cluster.tick(5);
    let term = seen(&cluster, leader).0;
    for _ in 0..20 {
        cluster.transfer(leader, 0, corrupt);
        cluster.tick(1);
    }
    assert_eq!(seen(&cluster, corrupt), (term, true));
    assert_eq!(cluster.leader(0), Some(leader));
    cluster.hold = false;
    cluster.release();
    for _ in 0..20 {
        cluster.tick(5);
        cluster.release();
    }
    assert_eq!(seen(&cluster, corrupt), (term, false));
    cluster.transfer(leader, 0, corrupt);
    cluster.deliver();
    assert_eq!(cluster.leader(0), Some(corrupt));
}

#[test]
fn leadership_transfer_to_replica_not_yet_known_corrupt_is_aborted() {
    let (mut cluster, corrupt) = elected();
    // No repair is triggered yet.
    cluster.hold = true;
    cluster.corruption(corrupt, 0, false);
    while cluster.leader(0) == Some(corrupt) {
        cluster.tick(1);
    }
    let leader = cluster.leader(0).expect("it got the lead");
    // No heartbeat has been acknowledged yet.
    cluster.transfer(leader, 0, corrupt);
    cluster.deliver();
    assert_eq!(cluster.leader(0), Some(leader));
    // Writes do not wait for an election timeout.
    cluster.propose(leader, 0, "w");
    cluster.tick(5);
    assert!(cluster.acknowledged.contains(&(ShardId(0), "w".to_owned())));
    cluster.hold = false;
    cluster.release();
    cluster.tick(200);
    cluster.check_repaired();
    cluster.check_complete();
}

#[test]
fn ineligible_node_is_elected_only_as_last_resort() {
    let (mut cluster, ineligible) = elected();
    let (second, third) = (ineligible % 3 + 1, (ineligible + 1) % 3 + 1);
    cluster.step(ineligible, vec![Input::Ineligible(true)]);
    cluster.transfer(ineligible, 0, second);
    cluster.deliver();
    for _ in 0..200 {
        cluster.tick(1);
        assert_eq!(cluster.leader(0), Some(second), "leadership is not transferred back");
    }
    cluster.crash(second);
    cluster.tick(60);
    assert_eq!(cluster.leader(0), Some(third), "the ineligible one lets the other go first");
    // The only other node lacks an entry.
    cluster.propose(third, 0, "w");
    cluster.tick(5);
    cluster.crash(third);
    cluster.start(second);
    cluster.tick(100);
    assert_eq!(cluster.leader(0), Some(ineligible));
}

#[test]
fn leadership_transfer_prefers_eligible_nodes() {
    let (mut cluster, leader) = elected();
    let (second, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    for (ineligible, eligible) in [(second, third), (third, second)] {
        cluster.step(ineligible, vec![Input::Ineligible(true)]);
        cluster.step(eligible, vec![Input::Ineligible(false)]);
        cluster.step(leader, vec![Input::Ineligible(false)]);
        cluster.tick(100);
        assert_eq!(cluster.leader(0), Some(leader), "the preferred one");
        for attempt in 0..4 {
            cluster.step(leader, vec![Input::GiveUpLead { shard: ShardId(0), attempt }]);
            cluster.deliver();
            assert_eq!(cluster.leader(0), Some(eligible), "attempt {attempt}");
            cluster.transfer(eligible, 0, leader);
            cluster.deliver();
        }
    }
    // An ineligible leader is better than none.
    cluster.step(second, vec![Input::Ineligible(true)]);
    cluster.step(third, vec![Input::Ineligible(false)]);
    cluster.tick(10);
    cluster.crash(third);
    cluster.tick(100);
    assert_eq!(cluster.leader(0), Some(leader));
    let mut attempts = 0..4;
    while cluster.leader(0) == Some(leader) {
        let attempt = attempts.next().expect("the other one is asked before");
        cluster.step(leader, vec![Input::GiveUpLead { shard: ShardId(0), attempt }]);
        cluster.tick(12);
    }
    assert_eq!(cluster.leader(0), Some(second));
    cluster.start(third);
    cluster.transfer(second, 0, leader);
    cluster.tick(10);
    assert_eq!(cluster.leader(0), Some(leader));
    // If no other node is eligible, the attempts rotate through all voters.
    cluster.step(second, vec![Input::Ineligible(true)]);
    cluster.step(third, vec![Input::Ineligible(true)]);
    cluster.tick(10);
    cluster.step(leader, vec![Input::GiveUpLead { shard: ShardId(0), attempt: 0 }]);
    cluster.deliver();
    assert_ne!(cluster.leader(0), Some(leader));
}

#[test]
fn leadership_transfer_to_preferred_voter_backs_off() {
    let (mut cluster, preferred) = elected();
    let other = (1..=3).find(|id| *id != preferred).expect("there are three");
    let mut times = 0;
    for _ in 0..2_000 {
        if cluster.leader(0) == Some(preferred) {
            // Transfer leadership away, as if the node were being removed from the shard.
            cluster.transfer(preferred, 0, other);
            cluster.deliver();
            times += 1;
        }
        cluster.tick(1);
    }
    // Without backoff, one transfer every 40 ticks would add up to at least 50 transfers.
    assert!((3..=10).contains(&times), "{times}");
}

#[test]
fn corrupt_leader_steps_down_for_replica_that_can_repair_others() {
    let (mut cluster, leader) = elected();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (corrupt, away) = (others[0], others[1]);
    cluster.crash(away);
    for number in 0..60 {
        cluster.propose(leader, 0, &format!("w{number}"));
        cluster.tick(1);
    }
    // The leader's state and log are corrupt, and so is the state of the only other replica with all entries.
    cluster.hold = true;
    cluster.unreadable_logs.insert(leader);
    cluster.corruption(corrupt, 0, false);
    cluster.tick(10);
    cluster.corruption(leader, 0, false);
    for (id, input) in mem::take(&mut cluster.held) {
        let Input::SnapshotCreated { shard, to, .. } = input else { continue };
        cluster.step(id, vec![Input::SnapshotCreated { shard, to, manifest: None }]);
    }
    cluster.hold = false;
    cluster.tick(200);
    assert!(cluster.status(leader).is_corrupt && cluster.status(corrupt).is_corrupt);
    assert_eq!(cluster.leader(0), Some(leader), "no better leader is available");
    cluster.start(away);
    cluster.tick(400);
    cluster.check_repaired();
    cluster.check_complete();
}
