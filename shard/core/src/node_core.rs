//! Multi-Raft driver: all of a node's replicas as one deterministic state machine, from inputs to effects.
//!
//! A step does no I/O and reads no clock, so production and the simulator run the same code.
//!
//! Only awake replicas tick, so the cost of a step does not depend on the number of quiesced ones. A request or message
//! wakes its replica immediately. When a node fails or returns, the replicas that rely on it are woken a few per tick.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::core_config::CoreConfig;
use crate::effects::{
    Effects, Input, Now, RaftMessage, ReadResponse, Rejection, ReplicaBoot, ReplicaStatus, Reply,
    StoppedReplica,
};
use crate::peers::{Peers, Ping};
use crate::replica::{RaftReplica, WakePriority};

/// Maximum number of ticks replayed after a stall. More would trigger spurious elections, and would cut short the
/// period in which followers reject votes, which raft-rs counts in ticks (raft-rs pitfall 17).
const TICK_DEBT_MAX: u64 = 2;

/// Ticks between checks whether this node is catching up. Much shorter than the interval between leadership transfers.
const LAG_CHECK_TICKS: u32 = 4;

const AWAKE_RUNS: &str = "only running replicas are awake";

/// All shards of one node.
#[derive(Default)]
pub struct NodeCore {
    config: CoreConfig,
    node: NodeId,
    shards: BTreeMap<ShardId, RaftReplica>,
    /// The shards that are not quiesced.
    awake: BTreeSet<ShardId>,
    /// Quiesced shards that must be checked again.
    wake_queue: BTreeSet<(WakePriority, ShardId)>,
    dirty: BTreeSet<ShardId>,
    last_tick_ms: Option<u64>,
    peers: Peers,
    /// Nodes that accept no log entries because their disks are full.
    full_nodes: BTreeSet<NodeId>,
    is_catching_up: bool,
    /// This node is ineligible for leadership.
    is_ineligible: bool,
    ticks_since_lag_check: u32,
    /// Preferred leader of each shard, including shards that start later.
    preferred_leaders: BTreeMap<ShardId, ReplicaId>,
    /// End of the vote embargo for newly started replicas. It covers promises that they made in an earlier process, or
    /// before they were reopened. `None` before the first step.
    embargo_end_ms: Option<u64>,
}

impl NodeCore {
    /// A node without shards; [`Input::Start`] adds them.
    pub fn new(config: CoreConfig, node: NodeId) -> NodeCore {
        NodeCore { peers: Peers::new(&config), config, node, ..NodeCore::default() }
    }

    /// Processes all inputs and returns the resulting effects. Received messages are handled before time advances, so
    /// that a stall does not look like a failed leader.
    pub fn step(&mut self, inputs: &mut Vec<Input>, now: Now, effects: &mut Effects) {
        self.embargo_end_ms.get_or_insert(now.monotonic_ms + self.config.vote_embargo_ms);
        for input in inputs.drain(..) {
            self.handle(input, now, effects);
        }
        self.tick(now, effects);
        for shard in mem::take(&mut self.dirty) {
            self.collect(shard, now, effects);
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

    /// The status of every shard that is not quiesced. That of the others changes only with [`Effects::changed`].
    pub fn awake_statuses(&self) -> Vec<ReplicaStatus> {
        self.awake.iter().map(|shard| self.shards[shard].status()).collect()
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
                None => effects.replies.push(Reply { token, rejection: Rejection::NoReplica }),
            },
            Input::Read { shard, token, deadline_ms } => match self.visit(shard) {
                Some(replica) => replica.read(token, deadline_ms),
                None => {
                    effects.reads.push(ReadResponse { token, result: Err(Rejection::NoReplica) })
                }
            },
            Input::AwaitApplied { shard, token, index } => match self.visit(shard) {
                Some(replica) => replica.await_applied(token, index),
                None => {
                    effects.reads.push(ReadResponse { token, result: Err(Rejection::NoReplica) })
                }
            },
            Input::Message { from, message } => self.message(from, now, &message, effects),
            Input::Persisted { shard, ready } => self.started(shard).persisted(ready, effects),
            Input::Applied { shard, index } => self.started(shard).applied(index),
            Input::Fetched { shard, low, entries } => {
                self.started(shard).fetched(low, entries, effects);
            }
            Input::Unreachable(node) => self.unreachable(node),
            Input::TransferLeader { shard, to } => {
                self.deliver_to_replica(shard, |one| one.transfer(to))
            }
            Input::GiveUpLead { shard, attempt } => {
                let lagging_nodes = self.peers.lagging().clone();
                self.deliver_to_replica(shard, |one| one.give_up_lead(attempt, &lagging_nodes));
            }
            Input::Campaign { shard } => {
                self.deliver_to_replica(shard, |one| one.campaign(now.monotonic_ms))
            }
            Input::Wake { shard } => self.deliver_to_replica(shard, RaftReplica::note_activity),
            Input::ChangeMembers { shard, epoch, change } => {
                self.deliver_to_replica(shard, |one| one.change_members(epoch, &change));
            }
            // The replica may have been closed and reopened since it requested this snapshot work.
            Input::SnapshotCreated { shard, to, manifest } => match self.visit(shard) {
                Some(replica) => replica.snapshot_created(to, manifest),
                None => effects.releases.extend(manifest.map(|manifest| manifest.id)),
            },
            Input::SnapshotProgress { shard, id, place: (file, offset) } => {
                self.deliver_to_replica(shard, |one| one.snapshot_progress(id, file, offset));
            }
            Input::SnapshotFetched { shard, id, verified } => match self.visit(shard) {
                Some(replica) => replica.snapshot_fetched(id, verified, effects),
                None => effects.discards.push((shard, id)),
            },
            Input::Corrupt { shard, is_stopped } => {
                self.deliver_to_replica(shard, |one| one.corrupt(is_stopped))
            }
            Input::LogCorrupt { shard } => {
                self.deliver_to_replica(shard, |one| one.log_corrupt(effects))
            }
            Input::NameMembers { shard, members } => {
                self.deliver_to_replica(shard, |one| one.name_members(&members));
            }
            Input::Forgot { shard, term } => self.started(shard).forgot(term),
            Input::Repaired { shard, is_done } => self.started(shard).repaired(is_done),
            Input::NotInstalled { shard } => self.started(shard).not_installed(),
            Input::LogUnreadable { shard, low } => self.started(shard).log_unreadable(low, effects),
            Input::Stop { shard, replica_id } => self.stop(shard, replica_id, effects),
            Input::Ineligible(is_ineligible) => self.set_ineligible(is_ineligible),
            Input::FullDisks(nodes) => self.full_nodes = nodes,
            Input::FeatureLevel(level) => self.set_feature_level(level),
            Input::PreferredLeaders(preferred) => self.prefer_leaders(preferred),
            Input::Tick => {}
        }
    }

    /// Collects the effects of a replica, and records whether it has ended, quiesced or woken.
    fn collect(&mut self, shard: ShardId, now: Now, effects: &mut Effects) {
        let Some(replica) = self.shards.get_mut(&shard) else { return };
        let has_ended = replica.collect(now, effects);
        replica.publish_lease(now.monotonic_ms, effects);
        if has_ended {
            self.embargo_end_ms = self.embargo_end_ms.max(Some(replica.embargo_end_ms()));
            self.shards.remove(&shard);
            self.awake.remove(&shard);
            self.peers.remove_dependent(shard);
        } else if replica.update_quiescence(&self.peers, effects) {
            if replica.is_quiesced() {
                self.awake.remove(&shard);
                replica.relied_on().for_each(|node| self.peers.add_dependent(node, shard));
            } else {
                self.awake.insert(shard);
                self.peers.remove_dependent(shard);
            }
        }
    }

    fn unreachable(&mut self, node: NodeId) {
        for &shard in &self.awake {
            if self.shards.get_mut(&shard).expect(AWAKE_RUNS).unreachable(node) {
                self.dirty.insert(shard);
            }
        }
    }

    /// Stops a replica that was removed from its shard.
    fn stop(&mut self, shard: ShardId, replica_id: ReplicaId, effects: &mut Effects) {
        match self.visit(shard) {
            Some(replica) if replica.replica_id() == replica_id => replica.stop(),
            // That replica has already stopped, and the node has a newer replica of the shard.
            Some(_) => {}
            None => effects.stopped.push(StoppedReplica { shard, replica_id }),
        }
    }

    fn set_ineligible(&mut self, is_ineligible: bool) {
        if mem::replace(&mut self.is_ineligible, is_ineligible) != is_ineligible {
            self.shards.values_mut().for_each(|replica| replica.set_ineligible(is_ineligible));
        }
    }

    fn set_feature_level(&mut self, level: u16) {
        self.config.feature_level = level;
        self.shards.values_mut().for_each(|replica| replica.set_feature_level(level));
    }

    fn prefer_leaders(&mut self, preferred: BTreeMap<ShardId, ReplicaId>) {
        if preferred == self.preferred_leaders {
            return;
        }
        let before = mem::replace(&mut self.preferred_leaders, preferred);
        let mut changed = Vec::new();
        for (shard, replica) in &mut self.shards {
            let preferred = self.preferred_leaders.get(shard);
            if preferred != before.get(shard) {
                replica.prefer_leader(preferred.copied());
                changed.push(*shard);
            }
        }
        self.queue_wakes(changed);
    }

    fn start(&mut self, boot: ReplicaBoot) {
        let here = boot
            .replicas
            .iter()
            .any(|replica| replica.replica_id == boot.replica_id && replica.node == self.node);
        assert!(here, "the replica table must place the replica on this node");
        let shard = boot.shard;
        if self.shards.contains_key(&shard) {
            return;
        }
        let mut replica = RaftReplica::new(boot, &self.config);
        replica.prefer_leader(self.preferred_leaders.get(&shard).copied());
        replica.set_ineligible(self.is_ineligible);
        replica.inherit_embargo(self.embargo_end_ms.expect("replicas start in a step"));
        self.shards.insert(shard, replica);
        self.awake.insert(shard);
        self.dirty.insert(shard);
    }

    fn message(&mut self, from: NodeId, now: Now, message: &RaftMessage, effects: &mut Effects) {
        if let Some(ping) = Ping::decode(message) {
            return self.peers.received_ping(from, ping, message.is_catching_up);
        }
        let Some(replica) = self.shards.get_mut(&message.shard) else { return };
        self.dirty.insert(message.shard);
        replica.resume_timers(&self.peers);
        // Track only members: leadership is transferred only to them, and the number of unknown peers is unbounded.
        if replica.has_member_on(from) {
            self.peers.record_member_contact(from, message.is_catching_up);
        }
        replica.step(from, now, message, &self.peers, effects);
    }

    fn tick(&mut self, now: Now, effects: &mut Effects) {
        let last = *self.last_tick_ms.get_or_insert(now.monotonic_ms);
        let due = now.monotonic_ms.saturating_sub(last) / self.config.tick_ms;
        if due == 0 {
            return;
        }
        // Ticks beyond the maximum are dropped, not postponed.
        self.last_tick_ms = Some(last + due * self.config.tick_ms);
        self.check_lag();
        for _ in 0..due.min(TICK_DEBT_MAX) {
            let affected = self.peers.tick();
            self.queue_wakes(affected);
            for &shard in &self.awake {
                let replica = self.shards.get_mut(&shard).expect(AWAKE_RUNS);
                let has_effects =
                    replica.tick(now.monotonic_ms, self.peers.lagging(), &self.full_nodes);
                if replica.tick_quiescence(&self.peers) || has_effects {
                    self.dirty.insert(shard);
                }
            }
        }
        // Wake one batch regardless of how many ticks were due, so that an overloaded node wakes its shards more
        // slowly.
        self.wake_slice();
        if self.config.quiesce_ticks.is_some() {
            self.peers.send_pings(&self.config, &mut effects.messages);
        }
    }

    /// Queues those of the given shards that are quiesced and have a reason to wake.
    fn queue_wakes(&mut self, shards: Vec<ShardId>) {
        for shard in shards {
            let quiesced = self.shards.get(&shard).filter(|replica| replica.is_quiesced());
            let priority = quiesced.and_then(|replica| replica.wake_priority(&self.peers));
            self.wake_queue.extend(priority.map(|priority| (priority, shard)));
        }
    }

    /// Marks the first queued shards for a check at the end of the step. Those with nothing to do stay quiesced.
    fn wake_slice(&mut self) {
        for _ in 0..self.config.wakes_per_tick {
            let Some((_, shard)) = self.wake_queue.pop_first() else { return };
            if let Some(replica) = self.shards.get_mut(&shard) {
                replica.resume_timers(&self.peers);
                self.dirty.insert(shard);
            }
        }
    }

    /// Periodically checks whether this node is catching up in any shard.
    fn check_lag(&mut self) {
        self.ticks_since_lag_check += 1;
        if self.ticks_since_lag_check >= LAG_CHECK_TICKS {
            self.ticks_since_lag_check = 0;
            self.is_catching_up =
                self.awake.iter().any(|shard| self.shards[shard].is_catching_up());
        }
    }

    /// The shard's replica, if there is one. It is woken, and its effects are collected at the end of the step.
    fn visit(&mut self, shard: ShardId) -> Option<&mut RaftReplica> {
        let replica = self.shards.get_mut(&shard)?;
        replica.resume_timers(&self.peers);
        replica.note_activity();
        self.dirty.insert(shard);
        Some(replica)
    }

    /// Passes an input on to the shard's replica, if there is one.
    fn deliver_to_replica(&mut self, shard: ShardId, input: impl FnOnce(&mut RaftReplica)) {
        if let Some(replica) = self.visit(shard) {
            input(replica);
        }
    }

    /// Returns the shard's replica, to deliver the completion of work that it requested.
    fn started(&mut self, shard: ShardId) -> &mut RaftReplica {
        self.visit(shard).expect("completions arrive only while the replica is running (I6)")
    }
}

#[cfg(test)]
mod tests;
