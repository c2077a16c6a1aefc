//! Safe shutdown: decides which stopping nodes may exit without costing a shard its quorum.
//!
//! A node that a quorum needs must wait, unless the whole cluster is being stopped. If it has waited too long, the
//! planner removes the cause: it replaces the shard's absent voters, and moves the node's own replicas only if the
//! shard has too few voters to spare one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity};
use ledger_types::{NodeId, ShardId};

use super::ReportTable;
use super::wait::{Wait, WaitReason};

/// How long a shutdown waits for absent voters to return before the planner acts. A rolling restart is faster.
pub(super) const SHUTDOWN_GRACE: Duration = Duration::from_secs(60);

/// The nodes that requested to exit.
#[derive(Clone, Debug, Default)]
pub(super) struct Departures {
    allowed: BTreeSet<NodeId>,
    requested_at: BTreeMap<NodeId, Duration>,
}

/// The nodes that may not exit yet, and what the planner must do about it.
#[derive(Clone, Debug, Default)]
pub(super) struct BlockedShutdowns {
    /// Shards whose absent voters must be replaced now.
    pub(super) to_repair: BTreeSet<ShardId>,
    /// Nodes whose replicas must move, because their shards need them even though no voter is absent.
    pub(super) to_drain: BTreeSet<NodeId>,
    pub(super) waits: Vec<Wait>,
}

impl Departures {
    /// Records that a node is waiting to exit.
    pub(super) fn request(&mut self, now: Duration, node: NodeId) {
        self.requested_at.entry(node).or_insert(now);
    }

    /// Records that a node is no longer stopping.
    pub(super) fn cancel(&mut self, node: NodeId) {
        self.allowed.remove(&node);
        self.requested_at.remove(&node);
    }

    /// True if the node may exit now: each of its shards keeps a quorum of live voters, or every live node is stopping.
    pub(super) fn may_leave(
        &mut self,
        node: NodeId,
        now: Duration,
        nodes: &[Arc<NodeEntity>],
        shards: &[Arc<ShardEntity>],
        reports: &ReportTable,
    ) -> bool {
        let mut members = nodes.iter().filter(|one| one.state != NodeState::Removed);
        let is_cluster_stopping = members.all(|one| {
            let is_waiting = self.requested_at.contains_key(&one.id);
            reports.is_absent(now, one.id) || (is_waiting && reports.is_present(now, one.id))
        });
        let is_allowed = is_cluster_stopping
            || !shards.iter().any(|shard| self.is_needed(node, shard, now, reports));
        if is_allowed {
            self.allowed.insert(node);
        }
        is_allowed
    }

    /// The shutdowns that wait for a quorum.
    pub(super) fn blocked(
        &self,
        now: Duration,
        shards: &[Arc<ShardEntity>],
        reports: &ReportTable,
    ) -> BlockedShutdowns {
        let mut blocked = BlockedShutdowns::default();
        let waiting = self.requested_at.iter().filter(|(node, _)| self.stays(**node, now, reports));
        for (&node, &since) in waiting {
            let needing = shards.iter().filter(|shard| self.is_needed(node, shard, now, reports));
            let needing: Vec<&Arc<ShardEntity>> = needing.collect();
            let Some(first) = needing.first() else { continue };
            let until = Some(since + SHUTDOWN_GRACE).filter(|until| now < *until);
            blocked
                .waits
                .push(Wait { reason: WaitReason::Shutdown { node, shard: first.id }, until });
            if until.is_some() {
                continue;
            }
            for shard in needing {
                match shard.replicas.iter().all(|one| self.stays(one.node, now, reports)) {
                    true => blocked.to_drain.insert(node),
                    false => blocked.to_repair.insert(shard.id),
                };
            }
        }
        blocked
    }

    /// True if the node is up and has no permission to exit.
    fn stays(&self, node: NodeId, now: Duration, reports: &ReportTable) -> bool {
        reports.is_present(now, node) && !self.allowed.contains(&node)
    }

    /// True if the shard has a replica on the node, and no quorum without it.
    fn is_needed(
        &self,
        node: NodeId,
        shard: &ShardEntity,
        now: Duration,
        reports: &ReportTable,
    ) -> bool {
        let stays = |id: &&NodeId| **id != node && self.stays(**id, now, reports);
        let loses_quorum = |set: &Vec<NodeId>| set.iter().filter(stays).count() * 2 <= set.len();
        shard.replica_on(node).is_some() && shard.voter_sets().iter().any(loses_quorum)
    }
}
