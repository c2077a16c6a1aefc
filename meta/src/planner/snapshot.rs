//! A point-in-time view of the cluster on the leader of `_system`, for plans and for operator requests.
//!
//! It owns its data, so that planning, which is slow in a large cluster, does not delay the handling of reports.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::{NodeEntity, NodeState};
use ledger_types::NodeId;

use super::departures::BlockedShutdowns;
use super::health::CONFIRMED_LOST_AFTER;
use super::metadata::PlacementMetadata;
use super::stalls::note_stalls;
use super::wait::{WAITS_MAX, Wait, WaitReason};
use super::{
    ClusterView, Plan, PlanReason, PlannerSettings, REPORT_TIMEOUT, ReplicaChange, ReportTable,
    plan,
};
use crate::members::plan_replacements;

/// A point-in-time view of the cluster's metadata and the latest node reports.
#[derive(Clone, Debug)]
pub struct ClusterSnapshot {
    /// When the snapshot was taken, on the planner's clock.
    pub now: Duration,
    /// The metadata. A stopping node that cannot exit until its replicas have moved appears as draining.
    pub metadata: PlacementMetadata,
    /// The latest node reports.
    pub reports: ReportTable,
    /// Settings of the planner.
    pub settings: PlannerSettings,
    /// The term of `_system` in which the snapshot was taken.
    pub(super) term: u64,
    pub(super) shutdowns: BlockedShutdowns,
}

impl ClusterSnapshot {
    /// The snapshot as input for a plan or a dry run.
    pub fn view(&self) -> ClusterView<'_> {
        ClusterView {
            now: self.now,
            nodes: &self.metadata.nodes,
            shards: &self.metadata.shards,
            reports: &self.reports,
            settings: &self.settings,
            neighbors: &self.metadata.neighbors,
            blocking_shutdown: &self.shutdowns.to_repair,
        }
    }

    /// Plans the next steps. This takes hundreds of milliseconds in a large cluster.
    pub fn plan(&self) -> Plan {
        let mut plan = plan(&self.view());
        note_stalls(&self.view(), self.metadata.link_signers.as_ref(), &mut plan.blockers);
        let retirements = self.drained_nodes().filter_map(|node| self.retirement_wait(node));
        let waits = self.shutdowns.waits.iter().cloned().chain(retirements).chain(plan.waits);
        plan.waits = waits.take(WAITS_MAX).collect();
        plan
    }

    /// True if every live node has had time to report to this leader. Before that, a node's silence may only mean that
    /// it could not reach this voter while another one led.
    pub fn is_settled(&self) -> bool {
        let members = self.metadata.nodes.iter().filter(|node| node.state != NodeState::Removed);
        members.map(|node| node.id).all(|node| {
            self.reports.is_present(self.now, node) || self.reports.is_absent(self.now, node)
        })
    }

    /// True if the change replaces a replica of a removed node that has a live successor with the same name. The
    /// successor gets the replica immediately, without a warm-up, unless it already has one of that shard.
    pub(super) fn has_successor(&self, change: &ReplicaChange) -> bool {
        let nodes = &self.metadata.nodes;
        let is_succeeded = |old: &Arc<NodeEntity>| {
            let is_successor = |node: &Arc<NodeEntity>| {
                node.state == NodeState::Active
                    && node.name == old.name
                    && self.reports.silence(self.now, node.id) <= REPORT_TIMEOUT
            };
            old.state == NodeState::Removed && nodes.iter().any(is_successor)
        };
        change.reason == PlanReason::LostReplica
            && change.remove.iter().all(|voter| {
                nodes.iter().find(|node| node.id == voter.node).is_some_and(is_succeeded)
            })
            && self.metadata.shards.iter().any(|shard| {
                shard.id == change.shard
                    && !plan_replacements(nodes, slice::from_ref(shard)).is_empty()
            })
    }

    /// Decommissioned nodes that can be removed: they have no replicas, and have deleted their data or are lost.
    pub(super) fn retirable_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.drained_nodes().filter(|node| self.retirement_wait(*node).is_none())
    }

    /// Decommissioned nodes without replicas.
    fn drained_nodes(&self) -> impl Iterator<Item = NodeId> {
        let PlacementMetadata { decommissioned, shards, .. } = &self.metadata;
        let is_empty = |node: &NodeId| shards.iter().all(|one| one.replica_on(*node).is_none());
        decommissioned.iter().copied().filter(is_empty)
    }

    /// Why a drained node is not removed yet. A removed node can no longer confirm that its data is obsolete, so it
    /// gets the chance to delete it first.
    fn retirement_wait(&self, node: NodeId) -> Option<Wait> {
        self.metadata.tombstones.get(&node).filter(|count| **count > 0)?;
        let timeout = match self.settings.confirmed_lost.contains(&node) {
            true => CONFIRMED_LOST_AFTER,
            false => self.settings.node_lost_after,
        };
        let silence = self.reports.silence(self.now, node);
        let until = (silence > REPORT_TIMEOUT).then(|| self.now + timeout.saturating_sub(silence));
        (silence < timeout).then_some(Wait { reason: WaitReason::DataDeletion { node }, until })
    }
}
