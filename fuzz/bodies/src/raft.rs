//! Raft messages from another node, received by replicas of a running shard.
//!
//! Runs three nodes in one thread, with in-memory disks. One of them receives the input as if a member of the shard had
//! sent it. The replica must keep working whatever the input contains.

use std::collections::{BTreeMap, VecDeque};

use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::init_vault::InitVault;
use ledger_shard_core::effects::{
    Effects, Input, Now, OutMessage, RaftMessage, Replica, ReplicaBoot, Token,
};
use ledger_shard_core::entry::{Command, EntryKind, LogEntry, entry_checksum};
use ledger_shard_core::{CoreConfig, NodeCore};
use ledger_types::{NodeId, OwnerEpoch, ReplicaId, ShardId, VaultRef};
use prost::Message;

use crate::{DecodeOutcome, log};

/// The fields of a Raft message that an append needs.
#[derive(Clone, PartialEq, Message)]
struct Append {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(uint64, tag = "5")]
    log_term: u64,
    #[prost(uint64, tag = "6")]
    index: u64,
    #[prost(message, repeated, tag = "7")]
    entries: Vec<AppendedEntry>,
}

#[derive(Clone, PartialEq, Message)]
struct AppendedEntry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
    #[prost(bytes = "vec", tag = "6")]
    checksum: Vec<u8>,
}

/// Raft's message type for appends.
const APPEND: i32 = 3;

/// The shard that the fuzzed nodes replicate.
const RAFT_SHARD: ShardId = ShardId(3);
/// Number of nodes; node `n` has the replica with replica ID `n`.
const NODES: u64 = 3;
/// Maximum number of messages per input.
const MESSAGES_MAX: usize = 8;
/// Maximum number of steps until all effects of a message are done.
const STEPS_MAX: usize = 400;

struct Node {
    core: NodeCore,
    log: BTreeMap<u64, LogEntry>,
    inbox: Vec<Input>,
}

struct Cluster {
    nodes: Vec<Node>,
    network: VecDeque<OutMessage>,
    now_ms: u64,
}

impl Cluster {
    fn new() -> Cluster {
        let replica = |id| Replica { replica_id: ReplicaId(id), node: NodeId(id) };
        let replicas: Vec<Replica> = (1..=NODES).map(replica).collect();
        let node = |id: u64| {
            let boot = ReplicaBoot::new_shard(RAFT_SHARD, ReplicaId(id), replicas.clone());
            let config = CoreConfig { seed: id, ..CoreConfig::default() };
            Node {
                core: NodeCore::new(config, NodeId(id)),
                log: BTreeMap::new(),
                inbox: vec![Input::Start(Box::new(boot))],
            }
        };
        let nodes = (1..=NODES).map(node).collect();
        Cluster { nodes, network: VecDeque::new(), now_ms: 1_000 }
    }

    fn report(&mut self, id: u64, input: Input) {
        self.nodes[id as usize - 1].inbox.push(input);
    }

    /// Gives a node this Raft message, as if another one had sent it.
    fn send(&mut self, from: u64, to: u64, payload: Vec<u8>) {
        let message = RaftMessage {
            shard: RAFT_SHARD,
            from: ReplicaId(from),
            to: ReplicaId(to),
            payload,
            log_floor: 0,
            commit: 0,
            is_catching_up: false,
        };
        self.report(to, Input::Message { from: NodeId(from), message });
    }

    /// Takes one step of one node and executes all its effects.
    fn step(&mut self, id: u64) {
        let wall_ns = self.now_ms * 1_000_000;
        let now = Now { monotonic_ms: self.now_ms, wall_ns, is_agreed: true, is_guess: false };
        let node = &mut self.nodes[id as usize - 1];
        let mut effects = Effects::default();
        let mut inputs = std::mem::take(&mut node.inbox);
        node.core.step(&mut inputs, now, &mut effects);
        for persist in &effects.persist {
            if let Some((first, last)) = persist.delete {
                node.log.retain(|index, _| *index < first || *index > last);
            }
            for entry in &persist.entries {
                node.log.insert(entry.index, entry.clone());
            }
        }
        node.reply(&effects);
        self.network.extend(effects.messages);
    }

    /// Runs until nothing is in progress, or the step limit is reached.
    fn run_until_idle(&mut self) {
        for _ in 0..STEPS_MAX {
            for id in 1..=NODES {
                if !self.nodes[id as usize - 1].inbox.is_empty() {
                    self.step(id);
                }
            }
            while let Some(OutMessage { node, message, .. }) = self.network.pop_front() {
                // A node's first replica has the same ID as the node.
                let from = NodeId(message.from.0);
                // A forged membership change may name unknown nodes.
                if (1..=NODES).contains(&node.0) {
                    self.report(node.0, Input::Message { from, message });
                }
            }
            if self.nodes.iter().all(|node| node.inbox.is_empty()) {
                return;
            }
        }
    }

    /// Advances the time on every node.
    fn advance_time(&mut self, ms: u64) {
        self.now_ms += ms;
        for id in 1..=NODES {
            self.report(id, Input::Tick);
        }
        self.run_until_idle();
    }

    /// Builds a cluster that has node 1 as its leader and a few committed entries.
    fn with_leader() -> Cluster {
        let mut cluster = Cluster::new();
        cluster.run_until_idle();
        cluster.report(1, Input::Campaign { shard: RAFT_SHARD });
        cluster.run_until_idle();
        for number in 0..3 {
            cluster.propose(number);
            cluster.run_until_idle();
        }
        cluster
    }

    /// Advances the time and proposes commands.
    fn advance_and_propose(&mut self) {
        for number in 10..14 {
            self.advance_time(CoreConfig::default().tick_ms);
            self.propose(number);
            self.run_until_idle();
        }
    }

    fn propose(&mut self, number: u64) {
        let (vault, owner_epoch) = (VaultRef::new(1, number), OwnerEpoch(1));
        let kind = CommandKind::InitVault as u8;
        let command =
            Command { kind, vault, owner_epoch, body: &InitVault::default().encode() }.encode();
        let (token, deadline_ms) = (Token(number), u64::MAX);
        self.report(1, Input::Propose { shard: RAFT_SHARD, token, command, deadline_ms });
    }
}

impl Node {
    /// Reports to the core that its effects were executed.
    fn reply(&mut self, effects: &Effects) {
        let shard = RAFT_SHARD;
        let written = effects.persist.iter().map(|persist| persist.ready);
        let installed = effects.installs.iter().map(|install| install.ready);
        self.inbox.extend(written.chain(installed).map(|ready| Input::Persisted { shard, ready }));
        for index in effects.committed.iter().filter_map(|one| one.entries.last()).map(|e| e.index)
        {
            self.inbox.push(Input::Applied { shard, index });
        }
        for fetch in &effects.fetches {
            let entries: Vec<LogEntry> =
                self.log.range(fetch.low..fetch.high).map(|(_, entry)| entry.clone()).collect();
            self.inbox.push(Input::Fetched { shard, low: fetch.low, entries });
        }
        for fetch in &effects.snapshot_fetches {
            let id = fetch.manifest.id;
            self.inbox.push(Input::SnapshotFetched { shard, id, verified: false });
        }
        for cut in &effects.snapshots {
            let to = cut.to.replica_id;
            self.inbox.push(Input::SnapshotCreated { shard, to, manifest: None });
        }
    }
}

/// Up to [`MESSAGES_MAX`] messages, each `receiver u8 ‖ sender u8 ‖ length u16 ‖ Raft message`, sent to a shard that
/// node 1 leads. Then time passes and a command is proposed: nothing may panic. Accepted if the whole input was
/// delivered.
pub(crate) fn raft_messages(input: &[u8]) -> DecodeOutcome {
    let mut cluster = Cluster::with_leader();
    let mut rest = input;
    for _ in 0..MESSAGES_MAX {
        let Some((&[to, from, high, low], after)) = rest.split_first_chunk() else { break };
        let len = usize::from(u16::from_be_bytes([high, low]));
        // If the length is too large, take the rest, so that inputs that grew or shrank remain useful.
        let (payload, after) = after.split_at(len.min(after.len()));
        rest = after;
        let (to, from) = (u64::from(to) % NODES + 1, u64::from(from) % NODES + 1);
        cluster.send(from, to, payload.to_vec());
        cluster.run_until_idle();
    }
    cluster.advance_and_propose();
    if rest.is_empty() && !input.is_empty() {
        DecodeOutcome::Accepted
    } else {
        DecodeOutcome::Rejected
    }
}

/// `kind u8 ‖ data`: an entry that node 2 appends to the log of node 3 with a valid checksum, as if it had been
/// elected. Accepted if the entry is then in the log, which is allowed only if apply can decode all of it. The shard
/// continues as under [`raft_messages`], even if the entry is committed.
pub(crate) fn appended_entry(input: &[u8]) -> DecodeOutcome {
    let Some((&kind, data)) = input.split_first() else { return DecodeOutcome::Rejected };
    let (code, kind) = match EntryKind::from_code(kind) {
        Some(EntryKind::Normal) => (0, EntryKind::Normal),
        Some(EntryKind::ConfChange) => (1, EntryKind::ConfChange),
        Some(EntryKind::ConfChangeV2) => (2, EntryKind::ConfChangeV2),
        None => return DecodeOutcome::Rejected,
    };
    let mut cluster = Cluster::with_leader();
    let last = cluster.nodes[2].log.last_key_value().map(|(_, entry)| (entry.index, entry.term));
    let (last_index, log_term) = last.expect("a few entries are committed");
    let (index, term) = (last_index + 1, log_term + 1);
    let checksum = entry_checksum(RAFT_SHARD, index, term, kind, data).to_be_bytes().to_vec();
    let entry = AppendedEntry { kind: code, term, index, data: data.to_vec(), checksum };
    let (from, to) = (2, 3);
    let append =
        Append { kind: APPEND, to, from, term, log_term, index: last_index, entries: vec![entry] };
    cluster.send(from, to, append.encode_to_vec());
    cluster.step(to);
    let logged = cluster.nodes[2].log.get(&index).filter(|entry| entry.term == term);
    let outcome = if logged.is_some() { DecodeOutcome::Accepted } else { DecodeOutcome::Rejected };
    if kind == EntryKind::Normal && !data.is_empty() {
        assert!(outcome != DecodeOutcome::Accepted || log::entry(data) == DecodeOutcome::Accepted);
    }
    cluster.advance_and_propose();
    outcome
}
