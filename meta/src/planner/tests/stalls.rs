//! Tests of the blockers for membership changes that stall although the metadata shows a live quorum.

use super::*;
use crate::planner::stalls::note_stalls;

const SHARD: ShardId = ShardId(1);

/// `_system` and one data shard, both on the first three nodes.
fn cluster(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(&vec![""; nodes]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(60);
    cluster
}

/// Begins to replace the data shard's replica on node `old` with one on node `new`.
fn replace(cluster: &mut Cluster, old: u64, new: u64) {
    let entity = &cluster.shards[1];
    let ShardReplica { node, replica_id, .. } = *entity.replica_on(NodeId(old)).unwrap();
    let (add, remove) = (vec![NodeId(new)], vec![Voter { node, replica_id }]);
    let (epoch, reason) = (entity.epoch, PlanReason::Bytes);
    cluster.begin(&ReplicaChange { shard: SHARD, epoch, add, remove, reason, bytes: 0 });
}

/// Advances time while the live nodes report no leader of the data shard.
fn wait_without_leader(cluster: &mut Cluster, intervals: usize) {
    cluster.leaders.remove(&SHARD);
    for _ in 0..intervals {
        cluster.now += REPORT_INTERVAL;
        for node in cluster.nodes.iter().filter(|node| !cluster.down.contains(&node.id)) {
            let report = cluster.report(node.id);
            cluster.reports.receive(cluster.now, report);
        }
        cluster.reports.observe(cluster.now, &cluster.nodes, &cluster.shards);
    }
}

fn blockers(cluster: &Cluster, signers: Option<&LinkSigners>) -> Vec<PlanBlocker> {
    let mut blockers = cluster.plan().blockers;
    note_stalls(&cluster.view(), signers, &mut blockers);
    blockers
}

#[test]
fn change_whose_quorum_needs_an_abandoned_replica_is_reported_as_blocked() {
    let mut cluster = cluster(5);
    replace(&mut cluster, 3, 4);
    replace(&mut cluster, 4, 5);
    cluster.down.extend([NodeId(2), NodeId(4)]);
    cluster.wait(60);
    assert_eq!(blockers(&cluster, None), [], "the shard has a leader");
    wait_without_leader(&mut cluster, 4);
    assert_eq!(blockers(&cluster, None), [PlanBlocker::NoLeader { shard: SHARD, node: NodeId(2) }]);
}

#[test]
fn hibernated_shard_gets_time_to_elect_a_leader() {
    let mut cluster = cluster(4);
    cluster.down.insert(NodeId(3));
    wait_without_leader(&mut cluster, 10);
    assert_eq!(blockers(&cluster, None), []);
    replace(&mut cluster, 3, 4);
    wait_without_leader(&mut cluster, 4);
    assert_eq!(blockers(&cluster, None), []);
    wait_without_leader(&mut cluster, 1);
    assert_eq!(blockers(&cluster, None), [PlanBlocker::NoLeader { shard: SHARD, node: NodeId(3) }]);
}

#[test]
fn leaderless_shard_is_reported_instead_of_its_stuck_learner() {
    let mut cluster = cluster(4);
    replace(&mut cluster, 3, 4);
    let learner = cluster.shards[1].replica_on(NodeId(4)).unwrap().replica_id;
    cluster.stuck.insert(learner, cluster.now);
    cluster.wait(1000);
    cluster.down.insert(NodeId(3));
    let no_node = PlanBlocker::NoEligibleNode { shard: SHARD, nodes: 4, full: 0 };
    assert_eq!(blockers(&cluster, None), [no_node]);
    wait_without_leader(&mut cluster, 4);
    assert_eq!(blockers(&cluster, None), [PlanBlocker::NoLeader { shard: SHARD, node: NodeId(3) }]);
}

#[test]
fn trust_bundle_link_without_enough_signers_is_reported_as_blocked() {
    let mut cluster = cluster(5);
    let signers = LinkSigners { nodes: (1..=5).map(NodeId).collect(), required: 3 };
    cluster.down.extend([NodeId(4), NodeId(5)]);
    cluster.wait(60);
    assert_eq!(blockers(&cluster, Some(&signers)), []);
    cluster.set_state(3, NodeState::Removed);
    let too_few = PlanBlocker::TooFewSigners { alive: 2, required: 3 };
    assert_eq!(blockers(&cluster, Some(&signers)).first(), Some(&too_few));
}
