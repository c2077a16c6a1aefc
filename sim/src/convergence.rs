//! Liveness of the control plane: once faults stop, placement converges, or the planner reports a true blocker.
//!
//! The target is computed from the true state of the cluster, independently of the planner. Nodes that were scaled away
//! or drained stay so. If that blocks the planner, the simulator confirms the reason, acts on it as an operator would,
//! and then requires convergence all the same.

use std::fmt::Debug;

use ledger_meta::commands::NodeIntent;
use ledger_meta::planner::{PlacementStatus, PlanBlocker};
use ledger_proof::system_entity::{NodeState, ShardEntity, ShardReplica, VaultState};
use ledger_types::{NodeId, ShardId};

use crate::budget::{SYSTEM_VOTERS_MAX, VOTERS_MIN, is_abandoned};
use crate::world::World;

/// Number of consecutive polls for which the cluster must be blocked before the operator acts.
const BLOCKED_POLLS: u32 = 5;

impl World {
    /// Describes the first operation that has not finished.
    pub(crate) fn pending_operation(&self) -> Option<String> {
        let (metadata, operator) = (&self.metadata, &self.operator);
        let is_pending = |state| matches!(state, VaultState::Creating | VaultState::Deleting);
        let vault = metadata.vaults.values().find(|one| is_pending(one.state));
        let tombstone = metadata.tombstones.iter().find(|one| self.is_running(one.node));
        let running = self.nodes.iter().filter(|node| node.process.is_some());
        let leftover =
            running.flat_map(|node| node.released_vaults().map(|it| (node.place, it))).next();
        let is_in_transition = |place: &usize| {
            let node = &self.nodes[*place];
            let process = node.process.as_ref();
            process.map_or(!node.is_absent, |process| process.placement.stopping_since.is_some())
        };
        let pending: [(&str, Option<&dyn Debug>); 10] = [
            ("quorum loss", operator.disaster.as_ref().map(|one| one as _)),
            ("quorum recovery", metadata.recoveries.first().map(|one| one as _)),
            (
                "membership change",
                metadata.shards.iter().find(|it| it.is_changing()).map(|it| it as _),
            ),
            ("vault move", metadata.vault_moves.first().map(|one| one as _)),
            ("relocation", metadata.relocations.first().map(|one| one as _)),
            ("vault creation or deletion", vault.map(|one| one as _)),
            ("replica destruction", tombstone.map(|one| one as _)),
            ("deletion of a moved vault", leftover.as_ref().map(|one| one as _)),
            ("decommission of node", metadata.decommissioning.first().map(|one| one as _)),
            ("rolling restart", operator.rolling_restart.as_ref().map(|one| one as _)),
        ];
        let first = pending.into_iter().find_map(|(what, one)| Some(format!("{what}: {:?}", one?)));
        let place = (0..self.nodes.len()).find(is_in_transition);
        first.or(place.map(|place| format!("node {place} is joining or stopping")))
    }

    /// Describes the first difference between the placement and its target.
    pub(crate) fn misplaced_replica(&self) -> Option<String> {
        let eligible = self.eligible_nodes();
        let mut shards = self.metadata.shards.iter();
        shards
            .find_map(|shard| self.misplaced_in(shard, &eligible))
            .or_else(|| self.imbalance(&eligible))
    }

    fn misplaced_in(&self, shard: &ShardEntity, eligible: &[NodeId]) -> Option<String> {
        if let Some(one) = shard.replicas.iter().find(|one| !eligible.contains(&one.node)) {
            return Some(format!(
                "shard {} has a replica on absent or drained node {}",
                shard.id, one.node
            ));
        }
        let most = match shard.id {
            ShardId::SYSTEM => SYSTEM_VOTERS_MAX,
            _ => self.metadata.replication_factor,
        };
        // An even number of voters tolerates no more failures than the odd number below it.
        let least = most.min(eligible.len().saturating_sub(1) | 1);
        let voters = shard.replicas.len();
        (!(least..=most).contains(&voters))
            .then(|| format!("shard {} has {voters} voters instead of {least} to {most}", shard.id))
    }

    /// All shards report the same size, so a placement is balanced if no move makes the replica counts more even.
    fn imbalance(&self, eligible: &[NodeId]) -> Option<String> {
        let count = |node: NodeId| self.metadata.shards_on(node).count();
        let mut pairs =
            eligible.iter().flat_map(|&from| eligible.iter().map(move |&to| (from, to)));
        let (from, to) = pairs.find(|&(from, to)| count(from) > count(to) + 1)?;
        Some(format!("node {from} has {} replicas, but node {to} has {}", count(from), count(to)))
    }

    /// Acts as an operator if the cluster cannot converge by itself, and the reason that it reports is true.
    pub(crate) fn resolve_blockers(&mut self, status: Option<&PlacementStatus>) {
        let is_blocked = match status {
            Some(PlacementStatus { waits, blockers }) => {
                waits.iter().all(|wait| wait.until.is_none())
                    && !blockers.is_empty()
                    && blockers.iter().all(|blocker| self.is_true(blocker))
            }
            // Without a quorum, `_system` has no planner that could report anything.
            None => self.metadata.shard(ShardId::SYSTEM).is_some_and(|it| self.lacks_quorum(it)),
        };
        self.operator.blocked_polls = if is_blocked { self.operator.blocked_polls + 1 } else { 0 };
        if self.operator.blocked_polls >= BLOCKED_POLLS && self.add_capacity() {
            self.operator.blocked_polls = 0;
            self.counts.blockers_confirmed += u64::from(status.is_some());
        }
    }

    fn is_true(&self, blocker: &PlanBlocker) -> bool {
        // Only `_system` has signers, so that blocker names no shard.
        let shard = blocker.shard().unwrap_or(ShardId::SYSTEM);
        let Some(shard) = self.metadata.shard(shard) else { return false };
        let eligible = self.eligible_nodes();
        match *blocker {
            PlanBlocker::NoMajority { alive, voters, .. } => {
                let down = shard.replicas.iter().filter(|one| !self.is_running(one.node)).count();
                (1..=down).contains(&(voters - alive)) || (down > 0 && self.lacks_quorum(shard))
            }
            PlanBlocker::NoEligibleNode { .. } => {
                let spare = eligible.iter().filter(|&&node| shard.replica_on(node).is_none());
                let staying = shard.replicas.iter().filter(|one| one.in_new_set);
                // A damaged voter needs another node as well.
                let is_placed = |one: &&ShardReplica| {
                    let is_voter = one.in_old_set || !shard.is_changing();
                    let voter = (one.replica_id, self.place_of(one.node));
                    eligible.contains(&one.node) && (!is_voter || self.is_intact(shard.id, voter))
                };
                let placed = staying.clone().filter(is_placed).count();
                let factor = if shard.id == ShardId::SYSTEM {
                    VOTERS_MIN
                } else {
                    self.metadata.replication_factor
                };
                placed + spare.count() < staying.count().max(factor)
            }
            PlanBlocker::NoLeader { node, .. } => {
                !self.is_running(node) && self.lacks_quorum(shard)
            }
            PlanBlocker::TooFewSigners { .. } => self.lacks_quorum(shard),
            PlanBlocker::NodeUnavailable { node, .. } => !eligible.contains(&node),
            PlanBlocker::ReplicaDown { node, .. } => !self.is_running(node),
            _ => false,
        }
    }

    /// True if one of a shard's voter sets has no quorum on running nodes. A voter that has lost a part of its rows
    /// does not count, because it may be unable to recover without those that are down.
    fn lacks_quorum(&self, shard: &ShardEntity) -> bool {
        let is_available = |&&node: &&NodeId| {
            let is_damaged = |one: &ShardReplica| {
                one.in_old_set && !self.is_intact(shard.id, (one.replica_id, self.place_of(node)))
            };
            self.is_running(node) && !shard.replica_on(node).is_some_and(is_damaged)
        };
        shard
            .voter_sets()
            .iter()
            .any(|set| 2 * set.iter().filter(is_available).count() <= set.len())
            || self.needs_abandoned_voter(shard)
    }

    /// True if a shard lacks a quorum in a voter set that still includes an abandoned replica: its Raft configuration,
    /// or the signers of a trust bundle.
    fn needs_abandoned_voter(&self, shard: &ShardEntity) -> bool {
        let is_abandoned =
            |id| shard.replicas.iter().any(|one| one.replica_id == id && is_abandoned(one));
        let is_running =
            |place: Option<usize>| place.is_some_and(|at| self.is_running(self.nodes[at].id));
        self.voter_sets(shard).iter().any(|voters| {
            let down: Vec<_> = voters
                .iter()
                .filter(|voter| !is_running(voter.1) || !self.is_intact(shard.id, **voter))
                .collect();
            2 * down.len() >= voters.len() && down.iter().any(|voter| is_abandoned(voter.0))
        })
    }

    /// Starts an absent node, cancels a drain, or decommissions a node that no longer exists, in that order of
    /// preference. Returns false if nothing is left to do.
    fn add_capacity(&mut self) -> bool {
        if self.scale_up() {
            return true;
        }
        let draining = self.metadata.nodes_in(NodeState::Draining).find(|&id| self.is_running(id));
        let dead =
            self.metadata.nodes_in(NodeState::Active).find(|&id| self.place_of(id).is_none());
        let step =
            draining.zip(Some(NodeIntent::Stay)).or(dead.zip(Some(NodeIntent::Decommission)));
        step.map(|(node, intent)| self.set_intent(node, intent)).is_some()
    }
}
