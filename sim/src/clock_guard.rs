//! Clock skew faults and their detection: a node with a skewed clock transfers its leaderships away.
//!
//! The simulator decides when a clock jumps and when each node checks its own. Detection and the transfer schedule are
//! production code. Only a minority of clocks is ever skewed, and nodes never see the simulated time.

use std::collections::BTreeSet;

use ledger_shard_core::effects::{Input, ReplicaStatus, Role};
use ledger_shard_core::leadership_transfers::LeadershipTransfers;

use crate::budget::VOTERS_MIN;
use crate::world::World;

/// The production default of `LEDGER_MAX_CLOCK_SKEW`.
const SKEW_MAX_NS: u64 = 500_000_000;
/// Interval between checks, as in production.
const CHECK_MS: u64 = 250;

/// State of a process's periodic clock skew check.
#[derive(Default)]
pub(crate) struct ClockGuard {
    checked_ms: u64,
    transfers: LeadershipTransfers,
    /// Slots whose clock was skewed in the last message that this node received from them.
    pub(crate) heard_wrong: BTreeSet<usize>,
}

impl World {
    /// Makes a wall clock jump. Returns false if too many others are skewed, or were when last observed.
    pub(crate) fn jump_clock(&mut self, place: usize, pick: u64) -> bool {
        let mut wrong = self.wrong_clocks();
        wrong.insert(place);
        if wrong.len() > self.wrong_clocks_max() {
            return false;
        }
        let widest_ms = self.swarm.wall_jump_ms;
        let offset_ms = (pick % (2 * widest_ms)).cast_signed() - widest_ms.cast_signed();
        self.nodes[place].clock.set_wall_offset(offset_ms);
        true
    }

    /// The slots whose clocks are skewed, or were when last observed.
    pub(crate) fn wrong_clocks(&self) -> BTreeSet<usize> {
        let is_wrong = |one: &usize| self.nodes[*one].clock.wall_offset_ms() != 0;
        let received = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let received = received.flat_map(|process| process.guard.heard_wrong.iter().copied());
        (0..self.nodes.len()).filter(is_wrong).chain(received).collect()
    }

    /// The number of skewed clocks that is a minority for every node. Each node compares as many clocks as its largest
    /// known shard has members, which can be the minimum while replicas are joining, leaving or corrupt.
    fn wrong_clocks_max(&self) -> usize {
        if self.operator.disaster.is_some() {
            return 0;
        }
        let voters = self.metadata.shards.iter().map(|shard| match self.has_all_copies(shard) {
            true => shard.replicas.len().min(self.fewest_voters(shard.id)),
            false => shard.replicas.len().min(VOTERS_MIN),
        });
        (voters.min().expect("`_system` exists") - 1) / 2
    }

    /// Corrects all skewed clocks except as many as the smallest shard tolerates. Called when a replica starts without
    /// knowing its membership: until it has state, its node may know only smaller shards, and compares fewer clocks.
    pub(crate) fn correct_skewed_clocks(&mut self) {
        let wrong = self.nodes.iter_mut().filter(|node| node.clock.wall_offset_ms() != 0);
        wrong.skip((VOTERS_MIN - 1) / 2).for_each(|node| node.clock.set_wall_offset(0));
    }

    /// Lets every running node check its clock, and act on the result.
    pub(crate) fn guard_clocks(&mut self) {
        for place in 0..self.nodes.len() {
            let own = self.nodes[place].clock.now(self.now);
            let Some(process) = self.nodes[place].awake() else { continue };
            if own.monotonic_ms < process.guard.checked_ms + CHECK_MS {
                continue;
            }
            process.guard.checked_ms = own.monotonic_ms;
            process.agreed(own);
            let was_off = process.clocks.is_off();
            let is_off = process.clocks.evaluate(SKEW_MAX_NS, own);
            let attempt = process.guard.transfers.due(!is_off, own.monotonic_ms);
            process.inbox.push(Input::Ineligible(is_off));
            if let Some(attempt) = attempt {
                let statuses = process.core.statuses().into_iter();
                let led = statuses.filter(|one| one.role == Role::Leader && one.voters.len() > 1);
                for ReplicaStatus { shard, .. } in led {
                    process.inbox.push(Input::GiveUpLead { shard, attempt });
                    self.counts.leads_given_up += 1;
                }
            }
            self.counts.clocks_found_wrong += u64::from(is_off && !was_off);
        }
    }

    /// True if a node has detected that its clock is skewed.
    pub(crate) fn has_wrong_clock(&self, place: usize) -> bool {
        let process = self.nodes[place].process.as_ref();
        process.is_some_and(|process| process.clocks.is_off())
    }
}

#[cfg(test)]
mod tests {
    use ledger_shard_core::effects::ReplicaBoot;
    use ledger_types::{ReplicaId, ShardId};

    use super::*;

    #[test]
    fn empty_replica_starts_with_at_most_one_skewed_clock() {
        let mut world = World::ended();
        world.nodes.iter_mut().for_each(|node| node.clock.set_wall_offset(60_000));
        let place = world.leader_place(ShardId::SYSTEM).expect("it has a leader");
        let (shard, replica_id) = (ShardId(1_000), ReplicaId(u64::MAX));
        world.start_replica(place, ReplicaBoot::added_replica(shard, replica_id, Vec::new()));
        let wrong = world.nodes.iter().filter(|node| node.clock.wall_offset_ms() != 0);
        assert_eq!(wrong.count(), 1);
    }
}
