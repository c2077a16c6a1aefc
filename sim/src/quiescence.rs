//! Liveness of quiescence: no replica stays quiesced while its shard needs it awake, and idle shards do quiesce.
//!
//! The check compares what a quiesced replica claims with the cluster's true state. It does not rely on requests,
//! which wake replicas themselves and would hide a missing wake-up.

use std::collections::BTreeMap;

use ledger_shard_core::effects::{RaftMessage, ReplicaStatus, Role};
use ledger_shard_core::peers::Ping;
use ledger_types::ShardId;

use crate::chance::{Chance, Purpose};
use crate::clock::Micros;
use crate::faults::Fault;
use crate::sabotage::Sabotage;
use crate::swarm::Swarm;
use crate::world::{Options, World};

/// Election timeouts for which a quiesced replica may be stale: one to detect an unresponsive node, and the rest for
/// clock drift and lost messages. The wake queue adds up to a tick per shard.
const STALE_TIMEOUTS_MAX: usize = 3;
/// Data shards that some seeds get in addition, so that a failed node wakes many at once.
const EXTRA_SHARDS: usize = 10;

/// The time since which each quiesced replica has been stale, by slot and shard.
pub(crate) type StaleReplicas = BTreeMap<(usize, ShardId), Micros>;

/// Enables quiescence in most seeds, with pauses between requests in which it can happen.
pub(crate) fn draw(options: &Options, swarm: &mut Swarm) {
    let mut chance = Chance::new(options.seed, Purpose::Quiescence);
    // Each injected bug gets the workload that exposes it soonest.
    let breaks_waking =
        matches!(options.sabotage, Some(Sabotage::NoWakeOnSilence | Sabotage::NoWakeOnRestart));
    let is_off = chance.hits(250_000) || options.sabotage.is_some_and(|one| one.breaks_leases());
    if !options.may_quiesce || (is_off && !breaks_waking) {
        return;
    }
    swarm.core.quiesce_ticks = Some(chance.pick(&[1, 5, 20]));
    swarm.core.wakes_per_tick = chance.pick(&[1, 2, 64]) as usize;
    swarm.lulls = chance.pick(&[0, 10_000, 50_000]);
    if chance.hits(150_000) {
        swarm.data_shards += EXTRA_SHARDS;
    }
    if chance.hits(300_000) || breaks_waking {
        make_mostly_idle(swarm);
    }
    // A steady read load would keep every shard awake.
    swarm.keeps_leases &= swarm.lulls < 50_000;
}

/// Makes failure detection depend on pings: requests are rare, and a restarted replica does not campaign.
fn make_mostly_idle(swarm: &mut Swarm) {
    (swarm.lulls, swarm.sleeps) = (300_000, true);
    for (fault, weight) in &mut swarm.weights {
        if matches!(fault, Fault::Partition | Fault::OneWay | Fault::Crash | Fault::Pause) {
            *weight += 4;
        }
    }
}

impl World {
    /// True if an injected bug lets this message cross a network partition.
    pub(crate) fn crosses_partitions(&self, message: &RaftMessage) -> bool {
        self.options.sabotage == Some(Sabotage::NoWakeOnSilence) && Ping::decode(message).is_some()
    }

    /// Fails if a quiesced replica has had a stale view of its shard for too long.
    pub(crate) fn check_quiescence(&mut self) {
        let core = &self.swarm.core;
        let ticks_max = STALE_TIMEOUTS_MAX * core.election_ticks + self.metadata.shards.len();
        let time_max_us = ticks_max as u64 * core.tick_ms * 1_000;
        let before = std::mem::take(&mut self.stale_replicas);
        let members = self.metadata.shards.iter().flat_map(|shard| {
            // A removed replica may stay quiesced until it is destroyed.
            let members = shard.replicas.iter().filter(|one| one.in_new_set);
            members.filter_map(|one| Some((self.place_of(one.node)?, shard.id, one.replica_id)))
        });
        for (place, shard, replica_id) in members.collect::<Vec<_>>() {
            let status = self.nodes[place].status(shard);
            let status = status.filter(|one| one.is_quiesced && one.replica_id == replica_id);
            let Some(status) = status.filter(|_| self.is_ticking(place)) else { continue };
            self.counts.polls_quiesced += 1;
            let reason = match status.role {
                Role::Leader => self.stale_leader(place, &status),
                _ => self.stale_follower(place, &status),
            };
            let Some(reason) = reason else { continue };
            let since = before.get(&(place, shard)).copied().unwrap_or(self.now);
            self.stale_replicas.insert((place, shard), since);
            if self.now - since > time_max_us {
                self.fail("quiesced replicas wake", format!("node {place}: {reason}: {status:?}"));
            }
        }
    }

    /// Why a quiesced follower should be awake.
    fn stale_follower(&self, place: usize, status: &ReplicaStatus) -> Option<&'static str> {
        let leader = status.leader.and_then(|node| self.places.get(&node));
        let Some(&leader) = leader.filter(|leader| self.is_reachable(**leader, place)) else {
            return Some("its leader's node is unresponsive");
        };
        let seen = self.nodes[leader].seen(status.shard);
        let leads = seen.is_some_and(|seen| (seen.role, seen.term) == (Role::Leader, status.term));
        // Only the new leader can wake a follower that has missed an election.
        let mut others = self.member_places(status.shard).into_iter();
        let is_connected = others.all(|other| self.are_connected(place, other));
        (!leads && is_connected).then_some("its leader has stepped down")
    }

    /// Why a quiesced leader should be awake.
    fn stale_leader(&self, place: usize, status: &ReplicaStatus) -> Option<&'static str> {
        let mut voters_reachable = 1;
        for member in &status.members {
            let Some(&other) = self.places.get(&member.replica.node) else { continue };
            let is_voter = status.voters.contains(&member.replica.replica_id.0);
            voters_reachable += usize::from(is_voter && self.is_reachable(other, place));
            let theirs = self.nodes[other].status(status.shard);
            let is_current = theirs.is_some_and(|theirs| {
                (theirs.term, theirs.applied) == (status.term, status.applied) && !theirs.is_corrupt
            });
            // A node that has not created its replica yet cannot respond.
            if !is_current
                && self.has_replica(other, status.shard, member.replica.replica_id)
                && self.are_connected(place, other)
            {
                return Some("a reachable member needs it");
            }
        }
        (2 * voters_reachable <= status.voters.len()).then_some("it has lost its quorum")
    }

    /// The first data shard that has an awake replica, in a run with quiescence.
    pub(crate) fn awake_shard(&self) -> Option<String> {
        self.swarm.core.quiesce_ticks?;
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let mut awake = processes.flat_map(|process| process.core.awake_statuses());
        let status = awake.find(|status| status.shard != ShardId::SYSTEM)?;
        let leader = self.leader(status.shard);
        Some(format!("an idle replica does not quiesce: {status:?}; its leader: {leader:?}"))
    }

    /// True if the node's ticks keep up with time.
    fn is_ticking(&self, place: usize) -> bool {
        let node = &self.nodes[place];
        node.process.is_some() && node.pauses == 0 && node.slow_syncs == 0
    }

    /// True if pings of one node may reach another.
    fn is_reachable(&self, from: usize, to: usize) -> bool {
        let node = &self.nodes[from];
        node.process.is_some() && node.pauses == 0 && self.network.is_open(from, to)
    }

    fn are_connected(&self, one: usize, other: usize) -> bool {
        self.is_ticking(other) && self.is_reachable(one, other) && self.is_reachable(other, one)
    }
}
