//! Tests of transit shards, which move only to the nodes of their neighbor.

use super::*;

/// `_system`, shard 1 on nodes 1 to 3, shard 2 on nodes 4 to 6, and transit shard 3, which carries vaults from 1 to 2.
fn relocating() -> Cluster {
    let mut cluster = Cluster::new(&["", "", "", "", "", ""]);
    cluster.add_shard(&[1, 2, 3, 4, 5], 0, 0);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[4, 5, 6], 0, 0);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    let neighbor = Neighbor { shard: ShardId(2), bytes: 1 << 30, awaits_adoption: false };
    cluster.neighbors.insert(ShardId(3), neighbor);
    cluster.wait(700);
    cluster
}

#[test]
fn transit_shard_follows_neighbor_and_both_skip_rebalancing() {
    let mut cluster = relocating();
    assert_eq!(written(&cluster.run()), ["3: 1 2 3 -> 4 5 6, Relocation"]);
    cluster.add_node("");
    cluster.wait(700);
    let moved = written(&cluster.run());
    assert!(!moved.is_empty() && moved.iter().all(|change| change.starts_with("1: ")), "{moved:?}");
    cluster.set_state(6, NodeState::Draining);
    cluster.run();
    assert!(!cluster.voters(2).contains(&6) && cluster.voters(2) == cluster.voters(3));
}

#[test]
fn transit_shard_stays_on_draining_node_while_held() {
    let mut cluster = relocating();
    cluster.add_node("");
    let held = Neighbor { shard: ShardId(2), bytes: 0, awaits_adoption: true };
    cluster.neighbors.insert(ShardId(3), held);
    cluster.wait(700);
    cluster.set_state(3, NodeState::Draining);
    cluster.run();
    assert_eq!(cluster.voters(3), [1, 2, 3]);
    assert!(!cluster.voters(1).contains(&3), "others leave");
    // A lost node can never adopt the vaults, so its replica is replaced.
    cluster.down.insert(NodeId(3));
    cluster.wait(1_000);
    cluster.run();
    assert!(!cluster.voters(3).contains(&3));
    cluster.neighbors.insert(ShardId(3), Neighbor { awaits_adoption: false, ..held });
    cluster.run();
    assert_eq!(cluster.voters(3), cluster.voters(2));
}

/// Returns the blockers of the plan, and checks that shard 3 is not moved.
fn waits(cluster: &Cluster) -> Vec<PlanBlocker> {
    let Plan { changes, blockers, .. } = cluster.plan();
    assert!(changes.iter().all(|change| change.shard != ShardId(3)), "{:?}", written(&changes));
    blockers
}

#[test]
fn transit_shard_blocker_names_the_node() {
    let mut cluster = relocating();
    let check = |cluster: &Cluster| check_nodes(&cluster.view(), ShardId(1), ShardId(2), 1 << 30);
    assert_eq!(check(&cluster), Ok(()));
    cluster.down.insert(NodeId(6));
    cluster.wait(30);
    let away = PlanBlocker::NodeUnavailable { shard: ShardId(2), node: NodeId(6) };
    assert_eq!(waits(&cluster), std::slice::from_ref(&away));
    assert_eq!(check(&cluster), Err(away));
    cluster.down.clear();
    // The disk is only large enough for an empty shard.
    cluster.disk_bytes = 1 << 29;
    cluster.wait(700);
    let full = PlanBlocker::NodeFull { shard: ShardId(2), node: NodeId(4) };
    assert_eq!(waits(&cluster), std::slice::from_ref(&full));
    assert_eq!(check(&cluster), Err(full));
}
