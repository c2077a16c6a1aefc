//! A point-in-time view of the cluster on the leader of `_system`, for the planner and for operator requests.
//!
//! It is taken only after the metadata cache has caught up with the local replica of `_system`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::commands::entity::decommission_key;
use ledger_meta::planner::{
    ClusterView, Neighbor, PlanBlocker, PlanReason, PlannerSettings, REPORT_TIMEOUT, ReplicaChange,
    ReportTable,
};
use ledger_proof::Threshold;
use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity};
use ledger_shard::StateReader;
use ledger_types::{NodeId, ShardId, VaultRef};

use super::ClusterPlanner;
use crate::cluster::feature_level::of_cluster;
use crate::cluster::redundancy::replication_factor;
use crate::cluster::relocations;

/// A point-in-time view of the cluster's metadata and the latest node reports.
pub struct ClusterSnapshot {
    /// When the snapshot was taken, on the planner's clock.
    pub now: Duration,
    /// How long this node has led `_system`.
    pub led_for: Duration,
    /// All nodes, sorted by ID. A node that has waited too long to exit appears as draining.
    pub nodes: Vec<Arc<NodeEntity>>,
    /// All shards, sorted by ID.
    pub shards: Vec<Arc<ShardEntity>>,
    /// The latest node reports.
    pub reports: ReportTable,
    /// Settings of the planner.
    pub settings: PlannerSettings,
    /// The transit shards of relocations, each with the shard that it must be co-located with.
    pub neighbors: BTreeMap<ShardId, Neighbor>,
    /// Nodes that are being removed permanently.
    pub decommissioned: BTreeSet<NodeId>,
    /// Number of removed replicas that are not destroyed yet, by node.
    pub leftovers: BTreeMap<NodeId, usize>,
    /// Reasons why the last plan could not make needed replica changes.
    pub blockers: Vec<PlanBlocker>,
}

impl ClusterPlanner {
    /// Takes a snapshot. `None` if this node does not lead `_system`, or its metadata cache is stale.
    pub async fn snapshot(&self) -> Option<ClusterSnapshot> {
        // Return early unless this node leads `_system`.
        self.with_term(|_, _| ())?;
        let mut neighbors = relocations::neighbors(&self.access).await?;
        let reader = &self.access.reader;
        let is_current = self.access.catch_up().await;
        let directory = &self.access.directory.copy;
        // Metadata that came from a peer is unverified, and so is its revision.
        if !is_current || !directory.holds_all_vaults() {
            return None;
        }
        let (mut nodes, shards) = (directory.nodes(), directory.shards());
        relocations::hold_new(reader, &mut neighbors)?;
        let draining = nodes.iter().filter(|node| node.state == NodeState::Draining);
        let draining = draining.map(|node| node.id);
        let decommissioned: BTreeSet<NodeId> =
            draining.filter(|node| is_decommissioned(reader, *node)).collect();
        let leftovers = nodes.iter().map(|node| (node.id, directory.tombstones_on(node.id).len()));
        let leftovers: BTreeMap<NodeId, usize> = leftovers.collect();
        let settings = PlannerSettings {
            replication_factor: replication_factor(reader)?,
            threshold: directory.trust_bundle().map_or(Threshold::Majority, |one| one.threshold),
            feature_level: of_cluster(directory),
            node_lost_after: self.node_lost_after,
            confirmed_lost: decommissioned.clone(),
            split_writes: self.split_writes,
        };
        self.with_term(|now, term| {
            term.reports.observe(now, &nodes, &shards);
            let leaving = term.departures.to_drain(now);
            for node in nodes.iter_mut().filter(|node| leaving.contains(&node.id)) {
                if node.state == NodeState::Active {
                    Arc::make_mut(node).state = NodeState::Draining;
                }
            }
            let (reports, blockers) = (term.reports.clone(), term.plan.blockers.clone());
            let led_for = now.saturating_sub(term.began_at);
            ClusterSnapshot {
                now,
                led_for,
                nodes,
                shards,
                reports,
                settings,
                neighbors,
                decommissioned,
                leftovers,
                blockers,
            }
        })
    }
}

impl ClusterSnapshot {
    /// The snapshot as input for the planner.
    pub fn view(&self) -> ClusterView<'_> {
        let ClusterSnapshot { now, nodes, shards, reports, settings, neighbors, .. } = self;
        ClusterView { now: *now, nodes, shards, reports, settings, neighbors }
    }

    /// True if every live node has had time to report to this leader. Before that, a dry run would consider nodes lost.
    pub fn is_settled(&self) -> bool {
        let members = self.nodes.iter().filter(|node| node.state != NodeState::Removed);
        self.led_for > REPORT_TIMEOUT
            || members.map(|node| node.id).all(|node| self.reports.report(node).is_some())
    }

    /// True if the change replaces a replica of a removed node that has a live successor with the same name. The
    /// successor gets the replica immediately, without having to report for a minute first.
    pub(super) fn has_successor(&self, change: &ReplicaChange) -> bool {
        change.reason == PlanReason::LostReplica
            && change.remove.iter().all(|voter| {
                let old = self.nodes.iter().find(|node| node.id == voter.node);
                old.is_some_and(|old| {
                    let is_successor = |node: &&Arc<NodeEntity>| {
                        node.state == NodeState::Active
                            && node.name == old.name
                            && self.reports.silence(self.now, node.id) <= REPORT_TIMEOUT
                    };
                    old.state == NodeState::Removed
                        && self.nodes.iter().any(|one| is_successor(&one))
                })
            })
    }

    /// Decommissioned nodes that can be removed: they have no replicas, and have either destroyed their data or been
    /// unresponsive for `lost_after`.
    pub(super) fn empty_nodes(&self, lost_after: Duration) -> Vec<NodeId> {
        let has_replica =
            |node: NodeId| self.shards.iter().any(|shard| shard.replica_on(node).is_some());
        let is_clean = |node: NodeId| {
            self.leftovers.get(&node).is_none_or(|count| *count == 0)
                || self.reports.silence(self.now, node) >= lost_after
        };
        let nodes = self.decommissioned.iter().copied();
        nodes.filter(|node| !has_replica(*node) && is_clean(*node)).collect()
    }
}

fn is_decommissioned(reader: &StateReader, node: NodeId) -> bool {
    reader.entity(VaultRef::SYSTEM, &decommission_key(node)).is_ok_and(|entity| entity.is_some())
}

#[cfg(test)]
mod tests {
    use ledger_meta::planner::NodeReport;
    use ledger_proof::system_entity::ShardReplica;
    use ledger_router::placement::Voter;
    use ledger_types::ReplicaId;

    use super::*;
    use crate::cluster::test_entities::node_entity;

    fn node(number: u8, name: &str, state: NodeState) -> Arc<NodeEntity> {
        Arc::new(NodeEntity { name: name.to_owned(), state, ..node_entity(number) })
    }

    /// Node 1 has the only replica; nodes 2 and 3 report and are decommissioned.
    fn snapshot(nodes: Vec<Arc<NodeEntity>>) -> ClusterSnapshot {
        let now = Duration::from_secs(1_000);
        let mut reports = ReportTable::new(Duration::ZERO);
        for number in [2, 3] {
            let report = NodeReport {
                node: NodeId(number),
                disk_used_bytes: 0,
                disk_free_bytes: 0,
                is_stopping: false,
                feature_level: 2,
                led: Vec::new(),
                stuck: Vec::new(),
                arriving: Vec::new(),
            };
            reports.receive(now, report);
        }
        let replica = ShardReplica::bootstrapping(NodeId(1), ReplicaId(1001));
        let shard = ShardEntity { id: ShardId(1), epoch: 1, replicas: vec![replica] };
        let settings = PlannerSettings {
            replication_factor: 3,
            threshold: Threshold::Majority,
            feature_level: 2,
            node_lost_after: Duration::from_secs(900),
            confirmed_lost: BTreeSet::new(),
            split_writes: None,
        };
        ClusterSnapshot {
            now,
            led_for: now,
            nodes,
            shards: vec![Arc::new(shard)],
            reports,
            settings,
            neighbors: BTreeMap::new(),
            decommissioned: BTreeSet::from([1, 2, 3, 4].map(NodeId)),
            leftovers: BTreeMap::from([(NodeId(3), 1), (NodeId(4), 1)]),
            blockers: Vec::new(),
        }
    }

    #[test]
    fn decommissioned_node_is_removed_once_clean_or_lost() {
        let snapshot = snapshot(Vec::new());
        let lost_after = Duration::from_secs(900);
        assert_eq!(snapshot.empty_nodes(lost_after), [NodeId(2), NodeId(4)]);
        let lost_after = Duration::from_secs(1_001);
        assert_eq!(snapshot.empty_nodes(lost_after), [NodeId(2)], "node 4 may come back");
    }

    #[test]
    fn successor_with_same_name_gets_replicas_of_removed_node() {
        let change = ReplicaChange {
            shard: ShardId(1),
            epoch: 1,
            add: vec![NodeId(3)],
            remove: vec![Voter { node: NodeId(1), replica_id: ReplicaId(1001) }],
            reason: PlanReason::LostReplica,
            bytes: 0,
        };
        let has_successor = |nodes| snapshot(nodes).has_successor(&change);
        let old = node(1, "a", NodeState::Removed);
        assert!(has_successor(vec![old.clone(), node(2, "a", NodeState::Active)]));
        assert!(!has_successor(vec![old.clone(), node(2, "b", NodeState::Active)]));
        assert!(!has_successor(vec![old, node(4, "a", NodeState::Active)]), "it is silent");
        let silent = node(1, "a", NodeState::Active);
        assert!(!has_successor(vec![silent, node(2, "b", NodeState::Active)]));
    }
}
