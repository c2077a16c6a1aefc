//! Tests of operator requests that the planner rejects, and of their errors.

use super::*;

fn cluster(nodes: usize) -> Cluster {
    let zones: Vec<&str> = ["a", "b", "c", "a", "b"].into_iter().take(nodes).collect();
    let mut cluster = Cluster::new(&zones);
    for _ in 0..4 {
        cluster.add_shard(&[1, 2, 3], 32 << 20, 0);
    }
    cluster.wait(700);
    cluster
}

fn drain(nodes: &[u64]) -> PlanRequest {
    PlanRequest::Drain(nodes.iter().copied().map(NodeId).collect())
}

fn rejection(cluster: &Cluster, request: &PlanRequest) -> PlanBlocker {
    dry_run(&cluster.view(), request).expect_err("the request is rejected")
}

#[test]
fn drain_is_rejected_if_too_few_nodes_remain() {
    let mut cluster = cluster(4);
    let too_few = |left| PlanBlocker::TooFewNodes { left, factor: 3 };
    assert_eq!(rejection(&cluster, &drain(&[1, 2])), too_few(2), "they are checked together");
    assert!(dry_run(&cluster.view(), &drain(&[1])).is_ok());
    assert_eq!(rejection(&cluster, &drain(&[1, 2, 3, 4])), PlanBlocker::LastNode);
    assert_eq!(rejection(&cluster, &drain(&[9])), PlanBlocker::UnknownNode { node: NodeId(9) });
    cluster.set_state(4, NodeState::Removed);
    assert_eq!(rejection(&cluster, &drain(&[4])), PlanBlocker::NodeRemoved { node: NodeId(4) });
}

#[test]
fn drain_is_rejected_without_quorum_or_target_node() {
    let mut cluster = cluster(5);
    cluster.down.extend([NodeId(2), NodeId(3)]);
    cluster.wait(30);
    let no_majority = PlanBlocker::NoMajority { shard: ShardId(0), alive: 1, voters: 3 };
    assert_eq!(rejection(&cluster, &drain(&[1])), no_majority);
    cluster.down = BTreeSet::from([NodeId(2)]);
    cluster.wait(30);
    let replica_down = PlanBlocker::ReplicaDown { shard: ShardId(0), node: NodeId(2) };
    assert_eq!(rejection(&cluster, &drain(&[1])), replica_down);
    cluster.down = BTreeSet::from([NodeId(4), NodeId(5)]);
    cluster.wait(700);
    let no_eligible_node =
        |nodes, full| PlanBlocker::NoEligibleNode { shard: ShardId(0), nodes, full };
    assert_eq!(rejection(&cluster, &drain(&[1])), no_eligible_node(2, 0));
    cluster.down.clear();
    cluster.disk_bytes = 1 << 20;
    cluster.wait(700);
    assert_eq!(rejection(&cluster, &drain(&[1])), no_eligible_node(4, 2));
}

#[test]
fn replication_factor_must_be_odd_and_have_enough_nodes() {
    let mut cluster = cluster(4);
    let factor = PlanRequest::ReplicationFactor;
    let bad = |factor| PlanBlocker::BadFactor { factor, max: 7 };
    assert_eq!(rejection(&cluster, &factor(2)), bad(2));
    assert_eq!(rejection(&cluster, &factor(9)), bad(9));
    assert_eq!(rejection(&cluster, &factor(5)), PlanBlocker::TooFewNodes { left: 4, factor: 5 });
    let run = dry_run(&cluster.view(), &factor(1)).expect("it is granted");
    assert_eq!(run.changes.len(), 3, "all data shards");
    cluster.settings.threshold = Threshold::Fixed(3);
    let fixed = PlanBlocker::FixedThreshold { shard: ShardId(1), voters: 1, threshold: 3 };
    assert_eq!(rejection(&cluster, &factor(1)), fixed);
}

#[test]
fn dry_run_reports_bytes_and_duration() {
    let cluster = cluster(4);
    let run = dry_run(&cluster.view(), &drain(&[1])).expect("it is granted");
    let lines = ["0: 1 -> 4, Drain", "1: 1 -> 4, Drain", "2: 1 -> 4, Drain", "3: 1 -> 4, Drain"];
    assert_eq!(written(&run.changes), lines);
    assert_eq!((run.bytes, run.duration.as_secs()), (128 << 20, 8));
}

#[test]
fn drain_is_rejected_while_change_is_stalled() {
    let mut cluster = cluster(5);
    let replica = cluster.shards[1].replicas[0];
    cluster.begin(&ReplicaChange {
        shard: ShardId(1),
        epoch: 1,
        add: vec![NodeId(4)],
        remove: vec![Voter { node: replica.node, replica_id: replica.replica_id }],
        reason: PlanReason::Bytes,
        bytes: 0,
    });
    cluster.down.insert(NodeId(4));
    cluster.wait(60);
    let changing = PlanBlocker::ShardChanging { shard: ShardId(1) };
    assert_eq!(rejection(&cluster, &drain(&[1])), changing);
}

#[test]
fn drain_is_rejected_if_too_few_signers_remain() {
    let mut cluster = cluster(5);
    cluster.settings.replication_factor = 1;
    cluster.settings.threshold = Threshold::Fixed(3);
    let fixed = PlanBlocker::FixedThreshold { shard: ShardId(0), voters: 2, threshold: 3 };
    assert_eq!(rejection(&cluster, &drain(&[1, 2, 3])), fixed);
}

#[test]
fn membership_change_without_quorum_is_reported_as_blocked() {
    let mut cluster = cluster(4);
    cluster.set_state(3, NodeState::Draining);
    let change = cluster.plan().changes.remove(0);
    cluster.begin(&change);
    cluster.down.extend([NodeId(2), NodeId(3)]);
    cluster.wait(30);
    let no_majority = PlanBlocker::NoMajority { shard: change.shard, alive: 1, voters: 3 };
    assert!(cluster.plan().blockers.contains(&no_majority), "{:?}", cluster.plan().blockers);
}

#[test]
fn decommission_without_quorum_is_rejected_with_both_remedies() {
    for is_changing in [false, true] {
        let mut cluster = cluster(5);
        let shard = cluster.add_shard(&[1, 4, 5], 0, 0);
        if is_changing {
            cluster.set_state(4, NodeState::Draining);
            let change = cluster.plan().changes.remove(0);
            assert_eq!(change.shard, shard);
            cluster.begin(&change);
        }
        let lost = BTreeSet::from([NodeId(4), NodeId(5)]);
        cluster.down.clone_from(&lost);
        cluster.wait(20);
        let rejection = rejection(&cluster, &PlanRequest::Decommission(lost));
        assert_eq!(rejection, PlanBlocker::NoMajority { shard, alive: 1, voters: 3 });
        let text = rejection.to_string();
        assert!(text.contains("restart") && text.contains("ledger-admin recover-quorum"), "{text}");
    }
}
