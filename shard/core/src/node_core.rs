//! All of a node's shards as one state machine: inputs in, effects out, nothing else.
//!
//! Owns the step and the order of work in it. Must never do I/O or read a clock; production and the simulator run the
//! same step.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::core_config::CoreConfig;
use crate::effects::{
    Effects, Input, Now, RaftMessage, ReadAnswer, Refusal, ReplicaBoot, ReplicaStatus, Reply,
    StoppedReplica,
};
use crate::replica::RaftReplica;

/// Most ticks made up for after a stall. More would start elections that only the stall justifies, and end the time in
/// which followers refuse to vote, which raft counts in ticks (trap 17).
const TICK_DEBT_MAX: u64 = 2;

/// Ticks between checks whether this node is catching up: many between two attempts to transfer leadership to it.
const LAG_CHECK_TICKS: u32 = 4;

/// All shards of one node.
#[derive(Default)]
pub struct NodeCore {
    config: CoreConfig,
    node: NodeId,
    shards: BTreeMap<ShardId, RaftReplica>,
    dirty: BTreeSet<ShardId>,
    last_tick_ms: Option<u64>,
    /// Nodes whose last message said that they are catching up.
    lagging_nodes: BTreeSet<NodeId>,
    /// Nodes that take no log entries.
    full_nodes: BTreeSet<NodeId>,
    is_catching_up: bool,
    /// This node is ineligible for leadership.
    is_ineligible: bool,
    ticks_since_lag_check: u32,
    /// Also for shards that start later.
    preferred_leaders: BTreeMap<ShardId, ReplicaId>,
    /// The vote embargo of replicas that start: it covers what they promised in an earlier process, or before they were
    /// reopened. `None` before the first step.
    embargo_end_ms: Option<u64>,
}

impl NodeCore {
    /// A node without shards; [`Input::Start`] adds them.
    pub fn new(config: CoreConfig, node: NodeId) -> NodeCore {
        NodeCore { config, node, ..NodeCore::default() }
    }

    /// Processes all inputs and returns the resulting effects. Received messages are handled before time advances, so
    /// that a stall does not look like a failed leader.
    pub fn step(&mut self, inputs: &mut Vec<Input>, now: Now, effects: &mut Effects) {
        self.embargo_end_ms.get_or_insert(now.monotonic_ms + self.config.vote_embargo_ms);
        for input in inputs.drain(..) {
            self.handle(input, now, effects);
        }
        self.tick(now);
        for shard in mem::take(&mut self.dirty) {
            let Some(replica) = self.shards.get_mut(&shard) else { continue };
            let has_ended = replica.collect(now, effects);
            replica.publish_lease(now.monotonic_ms, effects);
            if has_ended {
                self.embargo_end_ms = self.embargo_end_ms.max(Some(replica.embargo_end_ms()));
                self.shards.remove(&shard);
            }
        }
        if self.is_catching_up || self.is_ineligible {
            for one in &mut effects.messages {
                one.message.is_catching_up = true;
            }
        }
    }

    /// When the next tick is due, in monotonic milliseconds.
    pub fn next_tick_ms(&self) -> u64 {
        self.last_tick_ms.map_or(0, |last| last + self.config.tick_ms)
    }

    /// The status of every shard on this node.
    pub fn statuses(&self) -> Vec<ReplicaStatus> {
        self.shards.values().map(RaftReplica::status).collect()
    }

    /// The status of one shard on this node.
    pub fn status(&self, shard: ShardId) -> Option<ReplicaStatus> {
        self.shards.get(&shard).map(RaftReplica::status)
    }

    fn handle(&mut self, input: Input, now: Now, effects: &mut Effects) {
        match input {
            Input::Start(boot) => self.start(*boot),
            Input::Propose { shard, token, command, deadline_ms } => match self.visit(shard) {
                Some(replica) => replica.propose(token, command, deadline_ms),
                None => effects.replies.push(Reply { token, refusal: Refusal::NoReplica }),
            },
            Input::Read { shard, token, deadline_ms } => match self.visit(shard) {
                Some(replica) => replica.read(token, deadline_ms),
                None => effects.reads.push(ReadAnswer { token, result: Err(Refusal::NoReplica) }),
            },
            Input::AwaitApplied { shard, token, index } => match self.visit(shard) {
                Some(replica) => replica.await_applied(token, index),
                None => effects.reads.push(ReadAnswer { token, result: Err(Refusal::NoReplica) }),
            },
            Input::Message { from, message } => self.message((from, now), &message, effects),
            Input::Persisted { shard, ready } => self.started(shard).persisted(ready, effects),
            Input::Applied { shard, index } => self.started(shard).applied(index),
            Input::Fetched { shard, low, entries } => {
                self.started(shard).fetched(low, entries, effects);
            }
            Input::Unreachable(node) => self.unreachable(node),
            Input::TransferLeader { shard, to } => self.tell(shard, |one| one.transfer(to)),
            Input::GiveUpLead { shard, attempt } => {
                let lagging_nodes = self.lagging_nodes.clone();
                self.tell(shard, |one| one.give_up_lead(attempt, &lagging_nodes));
            }
            Input::Campaign { shard } => self.tell(shard, |one| one.campaign(now.monotonic_ms)),
            Input::ChangeMembers { shard, epoch, change } => {
                self.tell(shard, |one| one.change_members(epoch, &change));
            }
            // The replica may have been closed and reopened since it requested these two.
            Input::SnapshotCreated { shard, to, manifest } => match self.visit(shard) {
                Some(replica) => replica.snapshot_created(to, manifest),
                None => effects.releases.extend(manifest.map(|manifest| manifest.id)),
            },
            Input::SnapshotProgress { shard, id, place } => {
                self.tell(shard, |one| one.snapshot_progress(id, place));
            }
            Input::SnapshotFetched { shard, id, verified } => match self.visit(shard) {
                Some(replica) => replica.snapshot_fetched(id, verified, effects),
                None => effects.discards.push((shard, id)),
            },
            Input::Damaged { shard, is_stopped } => self.tell(shard, |one| one.damaged(is_stopped)),
            Input::LogDamaged { shard } => self.tell(shard, |one| one.log_damaged(effects)),
            Input::NameMembers { shard, members } => {
                self.tell(shard, |one| one.name_members(&members));
            }
            Input::Forgot { shard, term } => self.started(shard).forgot(term),
            Input::Repaired { shard, is_done } => self.started(shard).repaired(is_done),
            Input::NotInstalled { shard } => self.started(shard).not_installed(),
            Input::LogUnreadable { shard, low } => self.started(shard).log_unreadable(low, effects),
            Input::Stop { shard, replica_id } => self.stop((shard, replica_id), effects),
            Input::Ineligible(is_ineligible) => self.set_ineligible(is_ineligible),
            Input::FullDisks(nodes) => self.full_nodes = nodes,
            Input::FeatureLevel(level) => self.set_feature_level(level),
            Input::PreferredLeaders(preferred) => self.prefer_leaders(preferred),
            Input::Tick => {}
        }
    }

    fn unreachable(&mut self, node: NodeId) {
        for (&shard, replica) in &mut self.shards {
            if replica.unreachable(node) {
                self.dirty.insert(shard);
            }
        }
    }

    /// Ends a replica that was removed from its shard.
    fn stop(&mut self, (shard, replica_id): (ShardId, ReplicaId), effects: &mut Effects) {
        match self.visit(shard) {
            Some(replica) if replica.replica_id() == replica_id => replica.stop(),
            // It ended before, and the node has a new replica of the shard.
            Some(_) => {}
            None => effects.stopped.push(StoppedReplica { shard, replica_id }),
        }
    }

    fn set_ineligible(&mut self, is_ineligible: bool) {
        self.is_ineligible = is_ineligible;
        self.shards.values_mut().for_each(|replica| replica.set_ineligible(is_ineligible));
    }

    fn set_feature_level(&mut self, level: u16) {
        self.config.feature_level = level;
        self.shards.values_mut().for_each(|replica| replica.set_feature_level(level));
    }

    fn prefer_leaders(&mut self, preferred: BTreeMap<ShardId, ReplicaId>) {
        for (shard, replica) in &mut self.shards {
            replica.prefer_leader(preferred.get(shard).copied());
        }
        self.preferred_leaders = preferred;
    }

    fn start(&mut self, boot: ReplicaBoot) {
        let here = boot
            .replicas
            .iter()
            .any(|replica| replica.replica_id == boot.replica_id && replica.node == self.node);
        assert!(here, "a replica is started only on the node that its table names");
        let (shard, config) = (boot.shard, &self.config);
        let preferred = self.preferred_leaders.get(&shard).copied();
        let is_ineligible = self.is_ineligible;
        let embargo_end_ms = self.embargo_end_ms.expect("replicas start in a step");
        self.shards.entry(shard).or_insert_with(|| {
            let mut replica = RaftReplica::new(boot, config);
            replica.prefer_leader(preferred);
            replica.set_ineligible(is_ineligible);
            replica.inherit_embargo(embargo_end_ms);
            replica
        });
        self.dirty.insert(shard);
    }

    fn message(
        &mut self,
        (from, now): (NodeId, Now),
        message: &RaftMessage,
        effects: &mut Effects,
    ) {
        let Some(replica) = self.visit(message.shard) else { return };
        replica.step((from, now), message, effects);
        // Only from members: leadership is transferred to nobody else, and unknown peers are unlimited in number.
        if replica.has_member_on(from) {
            match message.is_catching_up {
                true => self.lagging_nodes.insert(from),
                false => self.lagging_nodes.remove(&from),
            };
        }
    }

    fn tick(&mut self, now: Now) {
        let last = *self.last_tick_ms.get_or_insert(now.monotonic_ms);
        let due = now.monotonic_ms.saturating_sub(last) / self.config.tick_ms;
        if due == 0 {
            return;
        }
        // Ticks beyond the maximum are dropped, not postponed.
        self.last_tick_ms = Some(last + due * self.config.tick_ms);
        self.check_lag();
        for (&shard, replica) in &mut self.shards {
            for _ in 0..due.min(TICK_DEBT_MAX) {
                if replica.tick(now.monotonic_ms, &self.lagging_nodes, &self.full_nodes) {
                    self.dirty.insert(shard);
                }
            }
        }
    }

    /// Periodically checks whether this node is catching up in any shard.
    fn check_lag(&mut self) {
        self.ticks_since_lag_check += 1;
        if self.ticks_since_lag_check >= LAG_CHECK_TICKS {
            self.ticks_since_lag_check = 0;
            self.is_catching_up = self.shards.values().any(RaftReplica::is_catching_up);
        }
    }

    /// The shard's replica, if there is one; its effects are collected at the end of the step.
    fn visit(&mut self, shard: ShardId) -> Option<&mut RaftReplica> {
        let replica = self.shards.get_mut(&shard)?;
        self.dirty.insert(shard);
        Some(replica)
    }

    /// Passes an input on to the shard's replica, if there is one.
    fn tell(&mut self, shard: ShardId, input: impl FnOnce(&mut RaftReplica)) {
        if let Some(replica) = self.visit(shard) {
            input(replica);
        }
    }

    /// The replica of a shard for the answer to a request of the core itself.
    fn started(&mut self, shard: ShardId) -> &mut RaftReplica {
        self.visit(shard).expect("a shard's own work is answered only while the shard runs (I6)")
    }
}

#[cfg(test)]
mod tests;
