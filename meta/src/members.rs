//! Shard membership changes, as pure functions from the observed state to the next step.
//!
//! A change follows the Raft dissertation (Ongaro, 2014, chapter 4): new replicas join as learners, catch up, and
//! become voters through joint consensus. Each step is computed from scratch and executed by the caller, so any leader
//! can resume a change. The module also plans the replacement of a removed node's replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity, ShardReplica};
use ledger_types::{NodeId, ReplicaId, ShardId};

#[cfg(test)]
pub(crate) mod tests;

/// Maximum number of replicas that are added to one node concurrently. Each one copies a shard's whole state.
pub const CHANGES_PER_NODE_MAX: usize = 4;
/// Maximum lag, in log entries, at which a learner counts as caught up. A leader sends this many almost instantly.
pub const CATCH_UP_ENTRIES_MAX: u64 = 256;

/// A planned replacement of a shard's replica with one on another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replacement {
    /// Shard whose replica is replaced.
    pub shard: ShardId,
    /// The epoch of the shard entity that the replacement was planned for.
    pub epoch: u64,
    /// The replica to remove.
    pub old: ReplicaId,
    /// The node of the new replica.
    pub node: NodeId,
}

/// The replacements to start now: each shard with a replica on a removed node gets one on the active node with the same
/// name, unless that node already has a replica of the shard. `_system` comes first; a shard changes one replica at a
/// time. Without an active node of that name nothing is planned.
pub fn plan_replacements(
    nodes: &[Arc<NodeEntity>],
    shards: &[Arc<ShardEntity>],
) -> Vec<Replacement> {
    let by_id: BTreeMap<NodeId, &NodeEntity> =
        nodes.iter().map(|node| (node.id, &**node)).collect();
    let is_removed = |id: NodeId| by_id.get(&id).is_some_and(|n| n.state == NodeState::Removed);
    let active = nodes.iter().filter(|node| node.state == NodeState::Active);
    let by_name: BTreeMap<&str, NodeId> =
        active.map(|node| (node.name.as_str(), node.id)).collect();
    let mut underway: BTreeMap<NodeId, usize> = BTreeMap::new();
    for replica in shards.iter().flat_map(|shard| shard.incoming()) {
        *underway.entry(replica.node).or_default() += 1;
    }
    let mut ordered: Vec<&ShardEntity> = shards.iter().map(|shard| &**shard).collect();
    ordered.sort_unstable_by_key(|shard| shard.id);
    let mut plan = Vec::new();
    for shard in ordered {
        let lost = |replica: &&ShardReplica| is_removed(replica.node);
        // During a change only the new replica itself may be replaced, if its node was removed.
        let old = match shard.is_changing() {
            true => shard.incoming().find(lost),
            false => shard.replicas.iter().find(lost),
        };
        let Some(old) = old else { continue };
        let Some(&node) = by_name.get(by_id[&old.node].name.as_str()) else { continue };
        let count = underway.entry(node).or_default();
        if shard.replica_on(node).is_some() || *count >= CHANGES_PER_NODE_MAX {
            continue;
        }
        *count += 1;
        plan.push(Replacement { shard: shard.id, epoch: shard.epoch, old: old.replica_id, node });
    }
    plan
}

/// A member's replication progress, as the leader tracks it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Replica ID of the member.
    pub replica_id: ReplicaId,
    /// Last log index known to be durable on the member.
    pub matched: u64,
    /// True if the leader received a message from the member recently.
    pub is_active: bool,
    /// True while a snapshot is being sent to the member.
    pub awaits_snapshot: bool,
}

/// A shard as its leader sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShardView {
    /// The leader's own replica.
    pub leader: ReplicaId,
    /// Voters of the current configuration, or of the one being entered.
    pub voters: Vec<ReplicaId>,
    /// Voters of the configuration being left; empty unless the configuration is joint.
    pub voters_outgoing: Vec<ReplicaId>,
    /// Learners, including those that still vote in the outgoing half of a joint configuration.
    pub learners: Vec<ReplicaId>,
    /// The shard entity epoch that the configuration follows, as recorded in the shard's log.
    pub epoch: u64,
    /// True if the configuration would survive a crash of all nodes.
    pub is_conf_durable: bool,
    /// First index in the leader's log, which may be truncated.
    pub first_index: u64,
    /// Last index of the leader's log.
    pub last_index: u64,
    /// Replication progress of all members except the leader.
    pub progress: Vec<Progress>,
}

/// The next membership step for a shard's leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Record in the shard's log that the shard follows the entity's epoch from now on.
    Follow,
    /// Add this replica as a learner.
    AddLearner(ReplicaId, NodeId),
    /// Remove this learner.
    RemoveLearner(ReplicaId),
    /// Store the proof of the trust bundle with the new voters, while the old ones still vote.
    StoreLink,
    /// Transfer leadership to this voter, because the leader itself is being removed.
    Transfer(ReplicaId),
    /// Enter the joint configuration.
    EnterJoint {
        /// Learners that become voters.
        promote: Vec<ReplicaId>,
        /// Voters to remove.
        remove: Vec<ReplicaId>,
    },
    /// Leave the joint configuration.
    LeaveJoint,
    /// Report to `_system` that the shard matches this epoch of the entity.
    Finish,
}

/// Decides the shard's next step towards the voters in its entity. Returns `None` if there is nothing to do or the
/// shard must wait. `is_link_stored` matters only for `_system`.
///
/// A leader's copy of the entity may be arbitrarily stale. The leader therefore records the epoch of its copy in the
/// shard's log before it changes anything, and no later leader follows a lower epoch. Without this fencing, a leader
/// that missed a removal would add the removed replica again.
///
/// Voters change only through a joint configuration whose incoming set is the entity's whole new set, plus the leader if
/// it has no successor yet. It is entered only after every learner has caught up and a quorum of the new voters is
/// responsive. It is never rolled back.
pub fn next_step(entity: &ShardEntity, view: &ShardView, is_link_stored: bool) -> Option<Step> {
    if !view.voters_outgoing.is_empty() {
        let leaves = !view.voters.contains(&view.leader);
        return if leaves { view.successor(&view.voters) } else { Some(Step::LeaveJoint) };
    }
    if entity.epoch < view.epoch {
        return None;
    }
    if entity.is_changing() && entity.epoch > view.epoch {
        return Some(Step::Follow);
    }
    let wanted: Vec<&ShardReplica> = entity.replicas.iter().filter(|one| one.in_new_set).collect();
    let is_wanted = |id: &ReplicaId| wanted.iter().any(|one| one.replica_id == *id);
    if let Some(stray) = view.learners.iter().find(|learner| !is_wanted(learner)) {
        return Some(Step::RemoveLearner(*stray));
    }
    if !entity.is_changing() {
        return None;
    }
    let is_member = |id: &ReplicaId| view.voters.contains(id) || view.learners.contains(id);
    if let Some(missing) = wanted.iter().find(|one| !is_member(&one.replica_id)) {
        return Some(Step::AddLearner(missing.replica_id, missing.node));
    }
    let mut remove: Vec<ReplicaId> =
        view.voters.iter().copied().filter(|voter| !is_wanted(voter)).collect();
    if view.learners.is_empty() && remove.is_empty() {
        // A change whose new voters were all abandoned gets here without a joint configuration. Its trust bundles still
        // need their links now: later, too few of the voters that they name may be left to sign.
        if entity.id == ShardId::SYSTEM && !is_link_stored {
            return Some(Step::StoreLink);
        }
        // Once `_system` records the change as finished, it allows the removal of other members.
        return view.is_conf_durable.then_some(Step::Finish);
    }
    let is_ready = |id: &ReplicaId| *id == view.leader || view.has_caught_up(*id);
    let ready = wanted.iter().filter(|one| is_ready(&one.replica_id)).count();
    if !view.learners.iter().all(is_ready) || 2 * ready <= wanted.len() {
        return None;
    }
    // A leader that is being removed transfers leadership first. If no voter stays, it does so in the joint
    // configuration.
    let stay: Vec<ReplicaId> = view.voters.iter().copied().filter(is_wanted).collect();
    if remove.contains(&view.leader) && !stay.is_empty() {
        if let Some(transfer) = view.successor(&stay) {
            return Some(transfer);
        }
        // Every voter that stays is down, so only a learner can succeed the leader. It remains a voter until those are
        // promoted, and is removed in a second joint configuration.
        remove.retain(|voter| *voter != view.leader);
    }
    // The link is signed by a leader that is in both voter sets, so that its signature counts under either trust
    // bundle.
    if entity.id == ShardId::SYSTEM && !is_link_stored {
        return Some(Step::StoreLink);
    }
    Some(Step::EnterJoint { promote: view.learners.clone(), remove })
}

impl ShardView {
    fn has_caught_up(&self, id: ReplicaId) -> bool {
        self.progress.iter().any(|one| {
            one.replica_id == id
                && one.is_active
                && !one.awaits_snapshot
                && self.has_state(one)
                && one.matched.saturating_add(CATCH_UP_ENTRIES_MAX) >= self.last_index
        })
    }

    /// True if the member has the shard's state up to the start of the log, from a snapshot or from the log itself. A
    /// small lag alone does not show that: all missing entries may be truncated already.
    fn has_state(&self, member: &Progress) -> bool {
        member.matched > 0 && member.matched.saturating_add(1) >= self.first_index
    }

    /// Transfers leadership to the reachable one of `voters` with the longest log; `None` if none is reachable.
    fn successor(&self, voters: &[ReplicaId]) -> Option<Step> {
        let alive = self.progress.iter().filter(|one| one.is_active);
        let candidates = alive.filter(|one| voters.contains(&one.replica_id));
        let best = candidates.max_by_key(|one| one.matched)?;
        Some(Step::Transfer(best.replica_id))
    }
}
