//! Safe shutdown: decides which stopping nodes may exit without costing a shard its quorum.
//!
//! A node that a quorum needs must wait, unless the whole cluster is being stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity};
use ledger_types::NodeId;

use super::{REPORT_TIMEOUT, ReportTable};

/// A node that has waited this long to exit is drained, assuming that no peer will return. A rolling restart is faster.
const DRAINED_AFTER: Duration = Duration::from_secs(60);

/// The nodes that requested to exit. Like the reports, this state is reset when `_system` elects a new leader.
#[derive(Clone, Debug, Default)]
pub struct Departures {
    allowed: BTreeSet<NodeId>,
    waiting: BTreeMap<NodeId, Duration>,
}

impl Departures {
    /// Records that a node is no longer stopping.
    pub fn stays(&mut self, node: NodeId) {
        self.allowed.remove(&node);
        self.waiting.remove(&node);
    }

    /// True if the node may exit now: each of its shards keeps a quorum of live voters, or every live node is stopping.
    pub fn may_leave(
        &mut self,
        node: NodeId,
        now: Duration,
        nodes: &[Arc<NodeEntity>],
        shards: &[Arc<ShardEntity>],
        reports: &ReportTable,
    ) -> bool {
        self.waiting.entry(node).or_insert(now);
        let is_gone =
            |id: NodeId| reports.silence(now, id) > REPORT_TIMEOUT || self.allowed.contains(&id);
        let is_up = |id: NodeId| !is_gone(id) && reports.report(id).is_some();
        let members = nodes.iter().filter(|one| one.state != NodeState::Removed);
        // A new leader of `_system` has no reports yet, so a missing report does not mean that a node is down.
        let is_cluster_stopping =
            members.map(|one| one.id).all(|id| is_gone(id) || self.waiting.contains_key(&id));
        let stays = |id: &&NodeId| **id != node && is_up(**id);
        let keeps_majority = |shard: &Arc<ShardEntity>| {
            shard.voter_sets().iter().all(|set| set.iter().filter(stays).count() * 2 > set.len())
        };
        let mut own = shards.iter().filter(|shard| shard.replica_on(node).is_some());
        let is_allowed = is_cluster_stopping || own.all(keeps_majority);
        if is_allowed {
            self.allowed.insert(node);
        }
        is_allowed
    }

    /// Nodes that have waited so long to exit that their replicas must be moved elsewhere.
    pub fn to_drain(&self, now: Duration) -> BTreeSet<NodeId> {
        let waiting = self.waiting.iter().filter(|(node, _)| !self.allowed.contains(node));
        let waiting = waiting.filter(|(_, since)| now.saturating_sub(**since) >= DRAINED_AFTER);
        waiting.map(|(node, _)| *node).collect()
    }
}
