//! Tests of safe shutdown: which nodes may exit, and which must stay for a quorum.

use super::*;

/// Requests that a node may exit, while the others keep reporting.
fn may_leave(cluster: &Cluster, departures: &mut Departures, node: u64) -> bool {
    departures.may_leave(
        NodeId(node),
        cluster.now,
        &cluster.nodes,
        &cluster.shards,
        &cluster.reports,
    )
}

#[test]
fn departure_is_allowed_while_every_shard_keeps_quorum() {
    let mut cluster = Cluster::new(&["", "", "", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[3, 4, 5], 0, 0);
    cluster.wait(30);
    let mut departures = Departures::default();
    assert!(may_leave(&cluster, &mut departures, 4));
    assert!(!may_leave(&cluster, &mut departures, 5), "shard 1 has only node 3 then");
    assert!(may_leave(&cluster, &mut departures, 1), "its shard has two others");
    cluster.wait(59);
    assert!(departures.to_drain(cluster.now).is_empty());
    cluster.wait(1);
    assert_eq!(departures.to_drain(cluster.now), BTreeSet::from([NodeId(5)]));

    departures.stays(NodeId(4));
    assert!(may_leave(&cluster, &mut departures, 5), "node 4 is back");
    assert!(departures.to_drain(cluster.now).is_empty());
}

#[test]
fn departure_does_not_count_unresponsive_nodes() {
    let mut cluster = Cluster::new(&["", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(30);
    assert!(may_leave(&cluster, &mut Departures::default(), 1));
    cluster.down.insert(NodeId(3));
    cluster.wait(60);
    assert!(!may_leave(&cluster, &mut Departures::default(), 1));
}

#[test]
fn departure_waits_until_new_leader_has_reports() {
    let mut cluster = Cluster::new(&["", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(30);
    cluster.reports = ReportTable::new(cluster.now);
    cluster.reports.receive(cluster.now, cluster.short_report(NodeId(1)));
    assert!(!may_leave(&cluster, &mut Departures::default(), 1));
    cluster.wait(5);
    assert!(may_leave(&cluster, &mut Departures::default(), 1));
}

#[test]
fn departure_is_allowed_for_all_when_cluster_stops() {
    let mut cluster = Cluster::new(&["", "", ""]);
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.wait(30);
    let mut departures = Departures::default();
    assert!(may_leave(&cluster, &mut departures, 1));
    assert!(!may_leave(&cluster, &mut departures, 2), "node 3 still serves");
    assert!(may_leave(&cluster, &mut departures, 3), "the whole cluster is stopping");
    assert!(may_leave(&cluster, &mut departures, 2));
}
