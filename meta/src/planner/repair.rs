//! Repair stages of the planner, which take priority over rebalancing: lost replicas, voter counts and draining nodes.
//!
//! A live replica is never moved while another one of its shard is down. Losing a replica never reduces a data shard's
//! voter count, unless the lost replica's node is draining. Every change of `_system` keeps at least one previous
//! voter, which signs for the new ones.

use ledger_proof::Threshold;
use ledger_proof::system_entity::NodeState;
use ledger_types::ShardId;

use super::draft::Draft;
use super::layout::{Measure, ShardLayout, VoterLayout, odd_up_to};
use super::receivers::Urgency;
use super::{PlanBlocker, PlanReason};

/// Number of voters below which lost voters of `_system` are kept until they can be replaced.
const SYSTEM_VOTERS_MIN: usize = 3;

impl Draft<'_> {
    /// Runs all repair stages in order.
    pub(super) fn repair(&mut self) {
        self.replace_lost_incoming();
        self.note_stalled_changes();
        self.replace_lost_replicas();
        self.add_missing_voters();
        self.remove_surplus_voters();
        self.empty_draining_nodes();
    }

    /// Shards without a change in progress, in ID order, so `_system` comes first. Excludes transit shards, which
    /// follow their neighbors.
    fn settled_shards(&self) -> Vec<usize> {
        self.unchanged_shards(|shard| shard.neighbor.is_none())
    }

    fn unchanged_shards(&self, is_meant: impl Fn(&ShardLayout) -> bool) -> Vec<usize> {
        let shards = self.layout.shards.iter().enumerate();
        let unchanged = shards.filter(|(_, shard)| !shard.is_changing && is_meant(shard));
        unchanged.map(|(index, _)| index).collect()
    }

    fn nodes_of(&self, shard: usize, is_meant: impl Fn(&VoterLayout) -> bool) -> Vec<usize> {
        let voters = self.layout.shards[shard].voters.iter();
        voters.filter(|voter| is_meant(voter)).map(|voter| voter.node).collect()
    }

    /// True if some node can take a replica of the shard. A busy node counts, because it can take it later.
    fn has_target(&self, shard: usize) -> bool {
        (0..self.layout.nodes.len()).any(|node| self.layout.fits(node, shard))
    }

    /// Replaces lost learners. This is the only change allowed during another one, which would otherwise never
    /// complete.
    fn replace_lost_incoming(&mut self) {
        for shard in 0..self.layout.shards.len() {
            if !self.layout.shards[shard].is_changing {
                continue;
            }
            let lost = self.nodes_of(shard, |voter| voter.is_incoming && voter.is_lost);
            if lost.is_empty() {
                continue;
            }
            match self.has_target(shard) {
                true => self.replace(shard, &lost, PlanReason::LostIncoming),
                false => self.give_up_incoming(shard, lost),
            }
        }
    }

    /// Reports the changes in progress that cannot complete, because one of their voter sets has no quorum.
    fn note_stalled_changes(&mut self) {
        for shard in 0..self.layout.shards.len() {
            if self.layout.shards[shard].is_changing
                && let Some(blocker @ PlanBlocker::NoMajority { .. }) =
                    self.layout.find_rejection(shard, &[], &[])
            {
                self.note(blocker);
            }
        }
    }

    /// Completes a change without its lost learners, when no node can replace them. If that would leave fewer voters
    /// than before, the change waits for them instead, unless their nodes are draining: those could otherwise never be
    /// removed.
    fn give_up_incoming(&mut self, shard: usize, mut lost: Vec<usize>) {
        let before = self.layout.voters_before(shard);
        let rest = self.layout.shards[shard].voters.len() - lost.len();
        let is_to_leave = |node: &usize| self.layout.nodes[*node].state == NodeState::Draining;
        if rest < before && !lost.iter().all(is_to_leave) {
            self.note(self.layout.no_eligible_node(shard));
            return;
        }
        if rest > before && odd_up_to(rest) < rest {
            let others = self.nodes_of(shard, |voter| voter.is_incoming && !voter.is_lost);
            lost.extend(others.first());
        }
        self.change(shard, &[], &lost, PlanReason::LostIncoming);
    }

    /// Replaces lost voters, starting with the shards that are closest to losing their quorum.
    fn replace_lost_replicas(&mut self) {
        let mut shards: Vec<(usize, usize, Vec<usize>)> = Vec::new();
        // Include transit shards that await an adoption, which would otherwise wait for a lost replica
        // forever.
        for shard in
            self.unchanged_shards(|shard| shard.neighbor.is_none() || shard.awaits_adoption)
        {
            let lost = self.nodes_of(shard, |voter| voter.is_lost);
            if !lost.is_empty() {
                let alive = self.nodes_of(shard, |voter| voter.is_alive).len();
                let majority = self.layout.shards[shard].voters.len() / 2 + 1;
                shards.push((alive.saturating_sub(majority), shard, lost));
            }
        }
        shards.sort_unstable();
        for (_, shard, lost) in shards {
            if self.should_shrink(shard, lost.len()) {
                self.change(shard, &[], &lost, PlanReason::LostReplica);
            } else {
                self.replace(shard, &lost, PlanReason::LostReplica);
            }
        }
    }

    /// True if `_system` should drop its lost voters because no node can replace them. Three live voters of five
    /// tolerate no further failure, whereas three of three tolerate one.
    fn should_shrink(&self, shard: usize, lost: usize) -> bool {
        let ShardLayout { id, voters, .. } = &self.layout.shards[shard];
        let rest = voters.len() - lost;
        *id == ShardId::SYSTEM
            && self.layout.threshold == Threshold::Majority
            && rest >= SYSTEM_VOTERS_MIN
            && odd_up_to(rest) == rest
            && !self.has_target(shard)
    }

    /// Adds voters up to each shard's target, as far as nodes are available, keeping the count odd.
    fn add_missing_voters(&mut self) {
        for shard in self.settled_shards() {
            let count = self.layout.shards[shard].voters.len();
            let (least, _) = self.layout.wanted_voters(shard);
            if count >= least {
                continue;
            }
            let targets = self.find_target_nodes(shard, &[], least - count, Urgency::Immediate);
            let reachable = odd_up_to(count + targets.len());
            if reachable > count {
                self.change(shard, &targets[..reachable - count], &[], PlanReason::FewVoters);
            }
        }
    }

    fn remove_surplus_voters(&mut self) {
        for shard in self.settled_shards() {
            let count = self.layout.shards[shard].voters.len();
            let (_, most) = self.layout.wanted_voters(shard);
            if count > most {
                let leaving = self.with_surplus(shard, Vec::new(), count - most);
                self.change(shard, &[], &leaving, PlanReason::ManyVoters);
            }
        }
    }

    /// Extends `leaving` to `count` nodes with the most dispensable voters.
    fn with_surplus(&self, shard: usize, mut leaving: Vec<usize>, count: usize) -> Vec<usize> {
        while leaving.len() < count {
            let voters = self.nodes_of(shard, |voter| !leaving.contains(&voter.node));
            let rank = |node: &usize| self.removal_rank(shard, *node, &leaving);
            let worst = voters.into_iter().max_by_key(rank);
            leaving.push(worst.expect("the shard has more voters than are removed"));
        }
        leaving
    }

    /// Ranks a voter for removal; the highest goes first. The criteria in order: not alive, on a draining node, sharing
    /// a zone, on a loaded node.
    fn removal_rank(
        &self,
        shard: usize,
        node: usize,
        leaving: &[usize],
    ) -> (bool, bool, usize, u64, usize) {
        let layout = &*self.layout;
        let is_alive =
            layout.shards[shard].voters.iter().any(|one| one.node == node && one.is_alive);
        let node_layout = &layout.nodes[node];
        let load = match layout.shards[shard].id {
            ShardId::SYSTEM => 0,
            _ => layout.load(node, Measure::Bytes),
        };
        let except: Vec<usize> = leaving.iter().copied().chain([node]).collect();
        let zone_peers = layout.zone_peers(shard, node_layout.zone, &except);
        (!is_alive, node_layout.state != NodeState::Active, zone_peers, load, node)
    }

    fn empty_draining_nodes(&mut self) {
        for shard in self.settled_shards() {
            let is_draining =
                |voter: &VoterLayout| self.layout.nodes[voter.node].state == NodeState::Draining;
            let mut leaving = self.nodes_of(shard, is_draining);
            if leaving.is_empty() {
                continue;
            }
            let down = self.nodes_of(shard, |voter| !voter.is_alive);
            leaving.retain(|node| down.is_empty() || down.contains(node));
            if leaving.is_empty() {
                self.note_replica_down(shard, down[0]);
            } else {
                self.drain_shard(shard, leaving);
            }
        }
    }

    fn note_replica_down(&mut self, shard: usize, node: usize) {
        let no_quorum = self.layout.find_rejection(shard, &[], &[]);
        let (shard, node) = (self.layout.shards[shard].id, self.layout.nodes[node].id);
        self.note(no_quorum.unwrap_or(PlanBlocker::ReplicaDown { shard, node }));
    }

    fn drain_shard(&mut self, shard: usize, mut leaving: Vec<usize>) {
        let count = self.layout.shards[shard].voters.len();
        let fewest = self.layout.fewest_after_drain(shard);
        let rest = count - leaving.len();
        // Only a fixed threshold can require an even number of voters.
        let staying = if odd_up_to(rest) >= fewest { odd_up_to(rest) } else { rest };
        if staying >= fewest {
            let leaving = self.with_surplus(shard, leaving, count - staying);
            self.change(shard, &[], &leaving, PlanReason::Drain);
            return;
        }
        if self.layout.shards[shard].id != ShardId::SYSTEM || leaving.len() < count {
            self.replace(shard, &leaving, PlanReason::Drain);
            return;
        }
        // One voter of `_system` must stay until the new voters are established, so that it can sign for them.
        leaving.pop();
        if !leaving.is_empty() {
            self.replace(shard, &leaving, PlanReason::Drain);
        } else if let Threshold::Fixed(threshold) = self.layout.threshold {
            let (shard, threshold) = (ShardId::SYSTEM, usize::from(threshold));
            self.note(PlanBlocker::FixedThreshold { shard, voters: 2, threshold });
        } else {
            let targets = self.find_target_nodes(shard, &[], 1, Urgency::Patient);
            if !targets.is_empty() {
                self.change(shard, &targets, &[], PlanReason::Drain);
            }
        }
    }
}
