//! Scenario tests of the planner stages on typical clusters.

use super::*;

const MIB: u64 = 1 << 20;

/// `_system` and eight data shards on nodes 1 to 3, right after bootstrap.
fn bootstrapped() -> Cluster {
    let mut cluster = Cluster::new(&["", "", ""]);
    for shard in 0..9 {
        let nodes = [[1, 2, 3], [2, 3, 1], [3, 1, 2]][shard % 3];
        cluster.add_shard(&nodes, 0, 0);
    }
    cluster
}

/// The bootstrapped three-node cluster after all cooldowns have passed.
fn three_nodes() -> Cluster {
    let mut cluster = bootstrapped();
    cluster.wait(700);
    cluster
}

#[test]
fn balanced_cluster_is_left_unchanged() {
    let cluster = three_nodes();
    let Plan { changes, preferred, blockers, .. } = cluster.plan();
    assert_eq!((changes, blockers), (Vec::new(), Vec::new()));
    let preferred: BTreeMap<ShardId, NodeId> =
        preferred.into_iter().map(|(shard, voter)| (shard, voter.node)).collect();
    assert_eq!(preferred, cluster.leaders);
}

#[test]
fn new_node_gets_leaders_and_two_replicas_at_a_time() {
    let mut cluster = three_nodes();
    cluster.add_node("");
    cluster.wait(30);
    assert_eq!(cluster.plan().changes, [], "it has not reported for long enough");
    cluster.wait(30);
    assert_eq!(written(&cluster.plan().changes), ["1: 3 -> 4, Bytes", "2: 2 -> 4, Bytes"]);
    cluster.run();
    assert_eq!(cluster.replicas(), [7, 7, 7, 6]);
    assert_eq!(cluster.voters(0), [1, 2, 3], "`_system` stays");
    let led = cluster.led();
    assert!(led.iter().max().unwrap() - led.iter().min().unwrap() <= 2, "{led:?}");
}

#[test]
fn changed_shard_is_rebalanced_after_short_cooldown() {
    let mut cluster = Cluster::new(&["a", "a", "b", "c"]);
    cluster.add_shard(&[2, 3, 4], 0, 0);
    cluster.wait(700);
    let shard = cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(15);
    let plan = cluster.plan();
    let until = Some(cluster.now + Duration::from_secs(30));
    assert_eq!(plan.waits, [Wait { reason: WaitReason::Cooldown { shard }, until }]);
    assert_eq!(plan.changes, []);
    cluster.wait(30);
    assert_eq!(written(&cluster.plan().changes), ["1: 2 -> 4, Zone"]);
}

/// The causes of the waits for unresponsive nodes, with the remaining seconds.
fn absences(cluster: &Cluster) -> Vec<(Absence, u64)> {
    let absence = |wait: Wait| match &wait.reason {
        WaitReason::NodeDown { absence, .. } => {
            Some((absence.clone(), wait.remaining(cluster.now)?.as_secs()))
        }
        _ => None,
    };
    cluster.plan().waits.into_iter().filter_map(absence).collect()
}

#[test]
fn voters_grow_from_one_to_three_and_never_to_two() {
    let mut cluster = Cluster::new(&[""]);
    cluster.add_shard(&[1], 0, 0);
    cluster.add_node("");
    cluster.wait(700);
    assert_eq!(cluster.run(), []);
    cluster.add_shard(&[1], 0, 0);
    cluster.add_node("");
    cluster.wait(700);
    assert_eq!(written(&cluster.run()), ["0:  -> 2 3, FewVoters", "1:  -> 2 3, FewVoters"]);
}

#[test]
fn lost_node_is_replaced_only_after_timeout() {
    let mut cluster = three_nodes();
    cluster.add_node("");
    cluster.wait(700);
    cluster.run();
    cluster.down.insert(NodeId(2));
    cluster.wait(870);
    assert_eq!(cluster.plan().changes, []);
    cluster.wait(45);
    let changes = cluster.plan().changes;
    assert!(written(&changes)[0].starts_with("0: 2 -> 4, LostReplica"), "`_system` first");
    cluster.run();
    assert_eq!(cluster.replicas(), [9, 0, 9, 9]);
}

#[test]
fn lost_replica_stays_without_spare_node() {
    let mut cluster = three_nodes();
    cluster.down.insert(NodeId(3));
    cluster.wait(2000);
    let plan = cluster.plan();
    assert_eq!(plan.changes, []);
    assert_eq!(
        plan.blockers[1],
        PlanBlocker::NoEligibleNode { shard: ShardId(1), nodes: 2, full: 0 }
    );
}

#[test]
fn suspected_partition_delays_replacement_unless_loss_is_confirmed() {
    let mut cluster = Cluster::new(&["a", "a", "b", "b", "c", "c", "c", "c", "c", "c"]);
    for shard in 0..6 {
        cluster.add_shard(&[1 + shard % 2, 3 + shard % 2, 5 + shard], 0, 0);
    }
    cluster.wait(700);
    cluster.run();
    cluster.down.extend([NodeId(1), NodeId(2)]);
    cluster.wait(1000);
    assert_eq!(cluster.plan().changes, []);
    assert_eq!(absences(&cluster), vec![(Absence::Zone("a".to_owned()), 2600); 2]);
    cluster.settings.confirmed_lost.extend([NodeId(1), NodeId(2)]);
    assert!(!cluster.plan().changes.is_empty());
    cluster.settings.confirmed_lost.clear();
    cluster.down.insert(NodeId(5));
    cluster.wait(1000);
    assert_eq!(cluster.plan().changes, []);
    assert_eq!(absences(&cluster)[2], (Absence::ManyNodes(3), 2600));
    cluster.wait(1600);
    assert!(!cluster.plan().changes.is_empty(), "the wait is finite");
}

#[test]
fn lost_nodes_of_one_failure_are_counted_together() {
    let mut cluster = Cluster::new(&["", "", "", "", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[2, 3, 4], 0, 0);
    cluster.wait(300);
    cluster.down.insert(NodeId(1));
    cluster.wait(5);
    cluster.down.insert(NodeId(4));
    cluster.wait(895);
    assert_eq!(cluster.plan().changes, []);
    assert_eq!(absences(&cluster), [(Absence::ManyNodes(2), 2700), (Absence::ManyNodes(2), 2705)]);
}

#[test]
fn stuck_replica_and_lost_learner_are_replaced() {
    let mut cluster = Cluster::new(&["", "", "", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(700);
    cluster.settings.replication_factor = 3;
    cluster.stuck.insert(cluster.shards[1].replicas[1].replica_id, cluster.now);
    cluster.wait(60);
    let is_lost = |change: &ReplicaChange| change.reason == PlanReason::LostReplica;
    assert!(!cluster.plan().changes.iter().any(is_lost));
    cluster.wait(900);
    let change = cluster.plan().changes.into_iter().find(is_lost).expect("it is replaced");
    assert_eq!(written(std::slice::from_ref(&change)), ["1: 2 -> 4, LostReplica"]);
    cluster.begin(&change);
    cluster.down.insert(NodeId(4));
    cluster.wait(1000);
    let plan = cluster.plan();
    assert!(written(&plan.changes).contains(&"1: 4 -> 5, LostIncoming".to_owned()), "{plan:?}");
}

#[test]
fn lost_learner_without_replacement_cancels_growth() {
    let mut cluster = Cluster::new(&["", "", "", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(700);
    let growth = cluster.plan().changes;
    assert_eq!(written(&growth), ["0:  -> 4 5, FewVoters"]);
    cluster.begin(&growth[0]);
    cluster.down.insert(NodeId(5));
    cluster.wait(1000);
    assert_eq!(written(&cluster.run()), ["0: 5 4 -> , LostIncoming"]);
    assert_eq!(cluster.voters(0), [1, 2, 3]);
}

#[test]
fn system_keeps_lost_learners_that_must_sign_the_next_bundle() {
    let mut cluster = Cluster::new(&["", "", ""]);
    cluster.add_shard(&[1], 0, 0);
    cluster.wait(700);
    let growth = cluster.plan().changes;
    assert_eq!(written(&growth), ["0:  -> 2 3, FewVoters"]);
    cluster.begin(&growth[0]);
    cluster.add_node("");
    cluster.add_node("");
    cluster.down.extend([NodeId(2), NodeId(3)]);
    cluster.wait(1000);
    let plan = cluster.plan();
    assert_eq!(plan.changes, []);
    assert_eq!(plan.blockers, [PlanBlocker::NoMajority { shard: ShardId(0), alive: 1, voters: 3 }]);
}

#[test]
fn lost_nodes_with_only_learners_can_be_decommissioned() {
    let mut cluster = Cluster::new(&["", "", "", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(700);
    let growth = cluster.plan().changes;
    assert_eq!(written(&growth), ["0:  -> 4 5, FewVoters"]);
    cluster.begin(&growth[0]);
    cluster.down.extend([NodeId(4), NodeId(5)]);
    cluster.wait(1000);
    let lost = BTreeSet::from([NodeId(4), NodeId(5)]);
    let rejected = dry_run(&cluster.view(), &PlanRequest::Drain(lost.clone())).unwrap_err();
    assert_eq!(rejected, PlanBlocker::ShardChanging { shard: ShardId(0) }, "they may be cut off");
    let granted =
        dry_run(&cluster.view(), &PlanRequest::Decommission(lost)).expect("loss is confirmed");
    assert_eq!(written(&granted.changes), ["0: 4 5 -> , LostIncoming"]);
}

#[test]
fn lost_node_with_only_learners_can_be_drained() {
    let mut cluster = three_nodes();
    cluster.add_node("");
    cluster.wait(75);
    let changes = cluster.plan().changes;
    assert_eq!(written(&changes), ["1: 3 -> 4, Bytes", "2: 2 -> 4, Bytes"]);
    changes.iter().for_each(|change| cluster.begin(change));
    cluster.down.insert(NodeId(4));
    cluster.wait(1000);
    assert_eq!(cluster.plan().changes, [], "it may come back");
    let request = PlanRequest::Drain(BTreeSet::from([NodeId(4)]));
    let promised = dry_run(&cluster.view(), &request).expect("it is granted");
    let expected = [
        "1: 4 -> , LostIncoming",
        "2: 4 -> , LostIncoming",
        "1:  -> 3, FewVoters",
        "2:  -> 2, FewVoters",
    ];
    assert_eq!(written(&promised.changes), expected);
    cluster.set_state(4, NodeState::Draining);
    assert_eq!(written(&cluster.run()), expected);
    assert_eq!(cluster.replicas(), [9, 9, 9, 0]);
}

#[test]
fn drain_replaces_several_voters_in_one_change() {
    let mut cluster = Cluster::new(&["", "", "", "", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    for node in 1..=3 {
        cluster.set_state(node, NodeState::Draining);
    }
    cluster.wait(60);
    let changes = cluster.plan().changes;
    assert_eq!(written(&changes), ["0: 1 2 -> 4 5, Drain", "1: 1 2 3 -> 6 4 5, Drain"]);
    cluster.run();
    assert_eq!((cluster.voters(0), cluster.voters(1)), (vec![4, 5, 6], vec![4, 5, 6]));
}

#[test]
fn drain_of_only_system_voter_takes_two_steps() {
    let mut cluster = Cluster::new(&["", ""]);
    cluster.add_shard(&[1], 0, 0);
    cluster.set_state(1, NodeState::Draining);
    cluster.wait(60);
    assert_eq!(written(&cluster.run()), ["0:  -> 2, Drain", "0: 1 -> , Drain"]);
}

#[test]
fn system_has_five_voters_with_five_active_nodes() {
    let mut cluster = Cluster::new(&["", "", "", "", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(300);
    assert_eq!(cluster.plan().changes, []);
    cluster.wait(300);
    assert_eq!(written(&cluster.run()), ["0:  -> 4 5, FewVoters"]);
    cluster.set_state(2, NodeState::Draining);
    assert_eq!(written(&cluster.run()), ["0: 2 -> 6, Drain"]);
    cluster.set_state(6, NodeState::Draining);
    assert_eq!(written(&cluster.run()), ["0: 6 5 -> , ManyVoters"]);
}

#[test]
fn fixed_threshold_keeps_voter_count() {
    let mut cluster = Cluster::new(&["", "", "", "", "", ""]);
    cluster.settings.threshold = Threshold::Fixed(3);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(1000);
    assert_eq!(cluster.run(), []);
    cluster.set_state(2, NodeState::Draining);
    assert_eq!(written(&cluster.run()), ["0: 2 -> 4, Drain"]);
}

#[test]
fn drain_keeps_enough_voters_to_sign() {
    let mut cluster = Cluster::new(&["", "", "", "", "", ""]);
    cluster.settings.threshold = Threshold::Fixed(4);
    cluster.add_shard(&[1, 3, 4, 5, 6], 0, 0);
    cluster.add_shard(&[1, 2, 3, 4, 5], 0, 0);
    cluster.wait(700);
    cluster.set_state(2, NodeState::Draining);
    assert_eq!(written(&cluster.run()), ["1: 2 -> , Drain"]);
}

#[test]
fn system_keeps_voters_while_too_few_can_sign() {
    let mut cluster = Cluster::new(&["", "", "", ""]);
    cluster.settings.threshold = Threshold::Fixed(3);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(300);
    cluster.down.insert(NodeId(2));
    cluster.wait(1000);
    let plan = cluster.plan();
    assert_eq!(written(&plan.changes), ["1: 2 -> 4, LostReplica"]);
    assert_eq!(plan.blockers, [PlanBlocker::TooFewSigners { alive: 2, required: 3 }]);
}

#[test]
fn zone_spread_precedes_load_balancing() {
    let mut cluster = Cluster::new(&["a", "a", "b", "c"]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[1, 2, 3], 100 * MIB, 0);
    cluster.wait(700);
    assert_eq!(written(&cluster.run()), ["0: 2 -> 4, Zone", "1: 1 -> 4, Zone"]);
}

#[test]
fn lost_replica_prefers_new_zone_but_accepts_any() {
    let mut cluster = Cluster::new(&["a", "b", "c", "a", "c"]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(60);
    cluster.down.insert(NodeId(3));
    cluster.wait(910);
    assert_eq!(written(&cluster.plan().changes), ["0: 3 -> 5, LostReplica"]);
    cluster.set_state(5, NodeState::Draining);
    assert_eq!(written(&cluster.plan().changes), ["0: 3 -> 4, LostReplica"]);
}

#[test]
fn drain_waits_for_best_zone() {
    let mut cluster = Cluster::new(&["a", "b", "c", "c", "a"]);
    for _ in 0..3 {
        cluster.add_shard(&[1, 2, 3], 0, 0);
    }
    cluster.wait(60);
    cluster.set_state(3, NodeState::Draining);
    assert_eq!(written(&cluster.plan().changes), ["0: 3 -> 4, Drain", "1: 3 -> 4, Drain"]);
    assert!(written(&cluster.run()).contains(&"2: 3 -> 4, Drain".to_owned()));
}

#[test]
fn full_disk_receives_no_replica() {
    let mut cluster = three_nodes();
    cluster.add_node("");
    cluster.disk_bytes = 60 * MIB;
    cluster.wait(700);
    assert_eq!(cluster.plan().changes, []);
}

#[test]
fn leaders_leave_stopping_node_and_return_after_warmup() {
    let mut cluster = three_nodes();
    cluster.stopping.insert(NodeId(1));
    cluster.wait(5);
    assert_eq!(cluster.run(), []);
    assert_eq!(cluster.led()[0], 0);
    cluster.stopping.clear();
    cluster.down.insert(NodeId(1));
    cluster.wait(60);
    cluster.down.clear();
    cluster.wait(30);
    let to_first = |cluster: &Cluster| {
        cluster.plan().preferred.values().filter(|voter| voter.node == NodeId(1)).count()
    };
    assert_eq!(to_first(&cluster), 0);
    cluster.wait(45);
    assert_eq!(to_first(&cluster), 3);
}

#[test]
fn leaders_of_busy_shards_are_spread() {
    let mut cluster = Cluster::new(&["", "", ""]);
    for shard in 0..6 {
        let nodes = [[1, 2, 3], [2, 3, 1], [3, 1, 2]][shard % 3];
        cluster.add_shard(&nodes, 0, if shard % 3 == 0 { 1000 } else { 10 });
    }
    cluster.wait(500);
    let led_by_first = |cluster: &Cluster| {
        let busy = |(shard, voter): &(&ShardId, &Voter)| shard.0 % 3 == 0 && voter.node.0 == 1;
        cluster.plan().preferred.iter().filter(busy).count()
    };
    assert_eq!(led_by_first(&cluster), 2, "they have not led for long enough");
    cluster.wait(200);
    assert_eq!(led_by_first(&cluster), 1);
}

#[test]
fn restarted_planner_waits_before_acting() {
    let mut cluster = three_nodes();
    cluster.add_node("");
    cluster.down.insert(NodeId(2));
    cluster.wait(2000);
    assert!(!cluster.plan().changes.is_empty());
    cluster.reports = ReportTable::new(cluster.now);
    let leaders = cluster.leaders.clone();
    for waited_s in (15..=870).step_by(15) {
        cluster.wait(15);
        let plan = cluster.plan();
        assert_eq!(plan.changes, []);
        // Leaders may be rebalanced once nodes have warmed up.
        let is_kept = |(shard, voter): (&ShardId, &Voter)| leaders[shard] == voter.node;
        assert!(waited_s >= 30 || plan.preferred.iter().all(is_kept), "after {waited_s} s");
    }
    cluster.wait(45);
    assert!(!cluster.plan().changes.is_empty());
}
