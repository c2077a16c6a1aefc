//! Tests of scaling up and down, and of decommissioning, as operators do it.

use super::service::{Service, service};
use super::*;

/// Five nodes, of which the last two have been stopped with their replicas, as by `kubectl scale`.
fn scaled_down(system: &[u64]) -> Service {
    let mut service = service(5, &[system, &[1, 3, 5], &[2, 3, 4], &[1, 2, 5]]);
    assert!(service.stop(4) && service.stop(5));
    service
}

fn assert_on_first_three_nodes(service: &Service) {
    for shard in 0..service.cluster.shards.len() {
        assert_eq!(service.cluster.voters(shard as u64), [1, 2, 3], "shard {shard}");
    }
}

#[test]
fn scale_down_replaces_stopped_nodes_after_a_third_of_timeout() {
    for system in [&[1, 2, 4][..], &[1, 2, 3, 4, 5]] {
        let mut service = scaled_down(system);
        service.run(290);
        let down = |node| WaitReason::NodeDown { node: NodeId(node), absence: Absence::Shutdown };
        assert_eq!(service.waits(), [(down(4), Some(10)), (down(5), Some(10))]);
        assert_eq!(service.commands, []);
        service.run(30);
        assert_on_first_three_nodes(&service);
        assert_eq!(service.waits(), []);
    }
}

#[test]
fn restart_after_scale_down_replaces_absent_replicas_and_keeps_live_ones() {
    for system in [&[1, 2, 4][..], &[1, 2, 3, 4, 5]] {
        let mut service = scaled_down(system);
        let held = service.cluster.replicas()[1];
        service.run(20);
        assert!(!service.stop(2));
        service.run(80);
        assert!(service.is_down(2), "{:?}", service.waits());
        assert_eq!(service.cluster.replicas()[1], held);
        service.restart(2);
        service.run(240);
        assert_on_first_three_nodes(&service);
    }
}

#[test]
fn absent_nodes_can_be_decommissioned_while_another_node_waits_to_stop() {
    let mut service = scaled_down(&[1, 2, 4]);
    service.run(20);
    assert!(!service.stop(2));
    let request = PlanRequest::Decommission(BTreeSet::from([NodeId(4), NodeId(5)]));
    for _ in 0..13 {
        assert_eq!(dry_run(&service.snapshot().view(), &request).err(), None);
        service.run(5);
    }
}

#[test]
fn two_crashed_nodes_of_five_are_replaced_eventually() {
    let mut service = service(5, &[&[1, 2, 3, 4, 5], &[1, 2, 4], &[2, 3, 5]]);
    service.cluster.down.extend([NodeId(4), NodeId(5)]);
    service.run(3_590);
    assert_eq!(service.commands, []);
    service.run(20);
    assert_on_first_three_nodes(&service);
}

#[test]
fn drain_keeps_live_replica_while_another_is_down() {
    let mut service = service(5, &[&[1, 2, 3], &[1, 4, 5]]);
    service.cluster.down.insert(NodeId(5));
    service.run(20);
    service.cluster.set_state(4, NodeState::Draining);
    service.run(60);
    assert_eq!(service.commands, []);
    let blocker = PlanBlocker::ReplicaDown { shard: ShardId(1), node: NodeId(5) };
    assert_eq!(service.snapshot().plan().blockers, [blocker]);
    service.run(900);
    assert_eq!(service.cluster.voters(1), [1, 2, 3]);
}

#[test]
fn scale_up_starts_within_a_minute_despite_changes_and_elections() {
    let mut service = service(3, &[&[1, 2, 3][..]; 9]);
    // Every shard has just changed, as after the replacement of a disk.
    service.cluster.shards.iter_mut().for_each(|shard| Arc::make_mut(shard).epoch += 2);
    let node = service.cluster.add_node("");
    service.run(15);
    assert_eq!(service.waits(), [(WaitReason::NodeWarmup { node }, Some(20))]);
    service.restart(2);
    service.elect(2);
    service.run(20);
    service.elect(3);
    service.run(20);
    assert!(service.cluster.replicas()[3] >= 2, "{:?}", service.waits());
}

#[test]
fn system_growth_shows_remaining_time() {
    let mut service = service(5, &[&[1, 2, 3]]);
    assert_eq!(service.waits(), [(WaitReason::SystemGrowth, Some(545))]);
    service.run(545);
    assert_eq!(service.waits(), [(WaitReason::MembershipChanges { shards: 1 }, None)]);
}

#[test]
fn dead_node_is_removed_soon_after_decommission() {
    let mut service = service(4, &[&[1, 2, 3], &[1, 2, 4]]);
    service.cluster.down.insert(NodeId(4));
    service.run(10);
    service.decommission(4);
    service.run(10);
    assert_eq!(service.waits(), [(WaitReason::DataDeletion { node: NodeId(4) }, Some(10))]);
    service.run(10);
    assert_eq!(service.cluster.nodes[3].state, NodeState::Removed);
}

#[test]
fn node_that_fails_during_decommission_gets_full_timeout_to_delete_its_data() {
    let mut service = service(4, &[&[1, 2, 3], &[1, 2, 4]]);
    service.decommission(4);
    service.snapshot();
    service.run(5);
    service.cluster.down.insert(NodeId(4));
    service.run(600);
    assert_eq!(service.waits(), [(WaitReason::DataDeletion { node: NodeId(4) }, Some(300))]);
    service.restart(4);
    service.run(5);
    assert_eq!(service.cluster.nodes[3].state, NodeState::Removed);
}

#[test]
fn election_does_not_confirm_loss_of_node_that_failed_during_decommission() {
    let mut service = service(4, &[&[1, 2, 3], &[1, 2, 4]]);
    service.decommission(4);
    service.snapshot();
    service.run(5);
    service.cluster.down.insert(NodeId(4));
    service.elect(2);
    service.run(600);
    assert_eq!(service.waits(), [(WaitReason::DataDeletion { node: NodeId(4) }, Some(300))]);
}

#[test]
fn node_that_was_down_before_decommission_is_removed_soon_despite_election() {
    let mut service = service(4, &[&[1, 2, 3], &[1, 2, 4]]);
    service.cluster.down.insert(NodeId(4));
    service.decommission(4);
    service.elect(2);
    service.run(40);
    assert_eq!(service.cluster.nodes[3].state, NodeState::Removed);
}

#[test]
fn decommission_confirms_loss_of_node_that_failed_during_drain() {
    let mut service = service(4, &[&[1, 2, 3], &[1, 2, 4]]);
    service.cluster.set_state(4, NodeState::Draining);
    service.run(5);
    service.cluster.down.insert(NodeId(4));
    service.decommission(4);
    service.run(40);
    assert_eq!(service.cluster.nodes[3].state, NodeState::Removed);
}

#[test]
fn warmup_of_node_with_replicas_is_reported_only_if_it_delays_a_move() {
    let mut cluster = Cluster::new(&["", "", "", ""]);
    for nodes in [[1, 2, 3], [1, 2, 4], [1, 3, 4], [2, 3, 4]] {
        cluster.add_shard(&nodes, 0, 0);
    }
    cluster.wait(15);
    assert_eq!(cluster.plan().waits, []);
    let mut cluster = Cluster::new(&["", "", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[1, 2, 4], 0, 0);
    cluster.set_state(3, NodeState::Draining);
    cluster.wait(15);
    let reasons: Vec<WaitReason> = cluster.plan().waits.into_iter().map(|one| one.reason).collect();
    assert_eq!(reasons, [WaitReason::NodeWarmup { node: NodeId(4) }]);
}
