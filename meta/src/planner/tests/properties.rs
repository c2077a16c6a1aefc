//! Property tests: for any cluster, planning terminates, preserves quorums and zone spread, and never oscillates.

use proptest::prelude::*;

use super::*;

/// A cluster of up to nine nodes with shards anywhere.
fn any_cluster() -> impl Strategy<Value = Cluster> {
    let zones = prop::collection::vec(0usize..4, 3..=9);
    let shard =
        (any::<u64>(), prop::sample::select(vec![1usize, 3, 3, 3, 5]), 0u64..2000, 0u64..1500);
    let shards = prop::collection::vec(shard, 1..25);
    (zones, shards).prop_map(|(zones, shards)| {
        let zones: Vec<&str> = zones.into_iter().map(|zone| ["", "a", "b", "c"][zone]).collect();
        let mut cluster = Cluster::new(&zones);
        let count = zones.len() as u64;
        for (seed, voters, mib, writes) in shards {
            let mut nodes: Vec<u64> = (1..=count).collect();
            nodes.sort_unstable_by_key(|node| (node.wrapping_mul(seed | 1).rotate_left(17), *node));
            nodes.truncate(voters.min(if count < 5 { 3 } else { 5 }));
            cluster.add_shard(&nodes, mib << 20, writes);
        }
        cluster.wait(700);
        cluster
    })
}

/// Pairs of voters that share a zone.
fn shared_zones(cluster: &Cluster, shard: u64) -> usize {
    let zone = |node: u64| cluster.nodes[node as usize - 1].zone.as_str();
    let voters = cluster.voters(shard);
    let pairs = voters.iter().flat_map(|a| voters.iter().map(move |b| (*a, *b)));
    pairs.filter(|(a, b)| a < b && !zone(*a).is_empty() && zone(*a) == zone(*b)).count()
}

/// True if the changes return to an earlier placement, so that they would cycle forever.
fn has_cycle(before: &[Arc<ShardEntity>], changes: &[ReplicaChange]) -> bool {
    let nodes = |shard: &Arc<ShardEntity>| shard.replicas.iter().map(|one| one.node).collect();
    let mut voters: Vec<BTreeSet<NodeId>> = before.iter().map(nodes).collect();
    let mut seen = BTreeSet::from([voters.clone()]);
    changes.iter().any(|change| {
        let voters_now = &mut voters[change.shard.0 as usize];
        voters_now.retain(|node| change.remove.iter().all(|voter| voter.node != *node));
        voters_now.extend(&change.add);
        !seen.insert(voters.clone())
    })
}

/// Number of replica copies that were made for rebalancing.
fn rebalancing_copies(changes: &[ReplicaChange]) -> usize {
    let is_even = |change: &&ReplicaChange| {
        matches!(change.reason, PlanReason::Zone | PlanReason::Bytes | PlanReason::Writes)
    };
    changes.iter().filter(is_even).map(|change| change.add.len()).sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn planner_converges_without_cycles(mut cluster in any_cluster()) {
        let count = cluster.shards.len() as u64;
        let before: Vec<usize> = (0..count).map(|shard| shared_zones(&cluster, shard)).collect();
        let numbers: Vec<usize> = (0..count).map(|shard| cluster.voters(shard).len()).collect();
        let shards = cluster.shards.clone();
        let changes = cluster.run();
        prop_assert!(!has_cycle(&shards, &changes), "{:?}", written(&changes));
        prop_assert!(rebalancing_copies(&changes) <= cluster.replicas().iter().sum());
        for shard in 0..count {
            let index = shard as usize;
            let voters = cluster.voters(shard).len();
            prop_assert!(voters == 3 || shard == 0 && voters == 5);
            prop_assert!(numbers[index] != voters || shared_zones(&cluster, shard) <= before[index]);
        }
        cluster.wait(1200);
        prop_assert_eq!(cluster.run(), []);
    }

    #[test]
    fn dry_run_matches_execution(mut cluster in any_cluster()) {
        let promised = dry_run(&cluster.view(), &PlanRequest::None).expect("nothing is asked for");
        prop_assert_eq!(written(&promised.changes), written(&cluster.run()));
    }

    #[test]
    fn drain_empties_node_or_is_rejected(mut cluster in any_cluster(), node in 1u64..=3) {
        cluster.run();
        let request = PlanRequest::Drain(BTreeSet::from([NodeId(node)]));
        let promised = dry_run(&cluster.view(), &request);
        prop_assert_eq!(promised.is_ok(), cluster.nodes.len() > 3);
        if promised.is_ok() {
            cluster.set_state(node, NodeState::Draining);
            let shards = cluster.shards.clone();
            let changes = cluster.run();
            prop_assert!(!has_cycle(&shards, &changes), "{:?}", written(&changes));
            prop_assert_eq!(cluster.replicas()[node as usize - 1], 0);
        }
    }

    /// Each change is checked when it is planned, and planning must terminate.
    #[test]
    fn planner_keeps_invariants_under_any_node_events(
        mut cluster in any_cluster(),
        fixed in prop::option::of(1u16..=5),
        events in prop::collection::vec((0usize..9, 0u8..6, 30u64..2000), 1..8),
    ) {
        cluster.settings.threshold = fixed.map_or(Threshold::Majority, Threshold::Fixed);
        for (node, event, seconds) in events {
            let id = cluster.nodes[node % cluster.nodes.len()].id;
            match event {
                0 | 1 => drop(cluster.down.insert(id)),
                2 => drop(cluster.down.remove(&id)),
                3 => cluster.set_state(id.0, NodeState::Draining),
                4 => cluster.set_state(id.0, NodeState::Active),
                _ => drop(cluster.stopping.insert(id)),
            }
            cluster.wait(seconds);
            cluster.run();
        }
    }

    #[test]
    fn planner_moves_no_replica_for_brief_outage(
        mut cluster in any_cluster(),
        times in prop::collection::vec((15u64..800, 15u64..300), 1..8),
    ) {
        cluster.run();
        let last = NodeId(cluster.nodes.len() as u64);
        for (away, back) in times {
            cluster.down.insert(last);
            cluster.wait(away);
            prop_assert_eq!(cluster.run_once(), Vec::<String>::new());
            cluster.down.clear();
            cluster.wait(back);
            prop_assert_eq!(cluster.run_once(), Vec::<String>::new());
        }
    }

    #[test]
    fn planner_converges_after_lost_node_returns(mut cluster in any_cluster()) {
        cluster.run();
        let last = NodeId(cluster.nodes.len() as u64);
        let held = cluster.replicas()[cluster.nodes.len() - 1];
        cluster.down.insert(last);
        cluster.wait(1000);
        let away = cluster.run();
        prop_assert!(away.iter().filter(|change| change.reason == PlanReason::LostReplica).count() <= held);
        cluster.down.clear();
        cluster.wait(1000);
        let shards = cluster.shards.clone();
        let back = cluster.run();
        prop_assert!(!has_cycle(&shards, &back), "{:?}", written(&back));
    }
}

impl Cluster {
    /// Plans once, applies the preferred leaders, and returns the changes.
    fn run_once(&mut self) -> Vec<String> {
        let plan = self.plan();
        self.leaders.extend(plan.preferred.iter().map(|(shard, voter)| (*shard, voter.node)));
        written(&plan.changes)
    }
}

#[test]
fn planner_moves_no_replica_for_small_gain() {
    let mut cluster = Cluster::new(&["c", "c", "c", "", "b", "", "c", "b", ""]);
    cluster.add_shard(&[3, 4, 8], 167 << 20, 0);
    cluster.add_shard(&[3, 6, 9], 169 << 20, 0);
    cluster.add_shard(&[3, 4, 8], 166 << 20, 684);
    cluster.wait(700);
    let changes = cluster.run();
    assert!(rebalancing_copies(&changes) <= 3, "{:?}", written(&changes));
}

/// Builds 1,000 nodes in three zones, with 100,000 shards spread evenly over the first 900 nodes.
fn large_cluster() -> Cluster {
    let zones: Vec<&str> = ["a", "b", "c"].into_iter().cycle().take(1000).collect();
    let mut cluster = Cluster::new(&zones);
    cluster.add_shard(&[1, 2, 3, 4, 5], 0, 0);
    let mut led: BTreeMap<NodeId, Vec<ShardLoad>> = BTreeMap::new();
    for shard in 1..100_000u64 {
        // Each round gives every node three replicas of the same size.
        let (first, round) = (shard * 7 % 900, shard / 900);
        let nodes = [first, (first + 1 + round % 5 * 3) % 900, (first + 2 + round % 7 * 3) % 900];
        let nodes = nodes.map(|node| node + 1);
        let (bytes, writes_per_second) = ((round % 100) << 20, round % 50);
        let shard = cluster.add_shard(&nodes, bytes, writes_per_second);
        let load = ShardLoad { shard, term: 1, bytes, writes_per_second, ..ShardLoad::default() };
        led.entry(NodeId(nodes[0])).or_default().push(load);
    }
    cluster.reports.observe(Duration::ZERO, &cluster.nodes, &cluster.shards);
    for second in (0..=700).step_by(10) {
        cluster.now = Duration::from_secs(second);
        for node in cluster.nodes.iter().map(|node| node.id) {
            let has_loads = second == 0 || second == 700;
            let led = led.get(&node).filter(|_| has_loads).cloned().unwrap_or_default();
            let report = NodeReport { led, ..cluster.short_report(node) };
            cluster.reports.receive(cluster.now, report);
        }
    }
    cluster
}

#[test]
fn planner_scales_to_1000_nodes_and_100000_shards() {
    let mut cluster = large_cluster();
    let plan = plan(&cluster.view());
    let to_empty = |change: &ReplicaChange| change.add.iter().all(|node| node.0 > 900);
    assert_eq!(plan.changes.len(), 200, "two for each empty node");
    assert!(plan.changes.iter().all(to_empty));
    let drained = NodeId(5);
    let held = cluster.shards.iter().filter(|shard| shard.replica_on(drained).is_some()).count();
    let request = PlanRequest::Drain(BTreeSet::from([drained]));
    let run = dry_run(&cluster.view(), &request).expect("it is granted");
    assert_eq!((run.changes.len(), run.is_complete), (held, true));
    plan.changes.iter().for_each(|change| cluster.assert_is_allowed(change));
    // Each data shard has a replica in every zone, and keeps it.
    let zone = |node: NodeId| cluster.nodes[node.0 as usize - 1].zone.as_str();
    let keeps_zone = |change: &&ReplicaChange| zone(change.add[0]) == zone(change.remove[0].node);
    let moves = plan.changes.iter().chain(&run.changes);
    let lost: Vec<_> = moves
        .filter(|change| change.shard != ShardId::SYSTEM)
        .filter(|change| !keeps_zone(change))
        .collect();
    assert!(lost.is_empty(), "{lost:?}");
    // Without the empty nodes, the others are balanced, and stay balanced when one of them is drained.
    for node in (901..=1000).chain([drained.0]) {
        cluster.set_state(node, NodeState::Draining);
    }
    let changes = cluster.plan().changes;
    assert_eq!(changes.len(), held);
    changes.iter().for_each(|change| cluster.begin(change));
    cluster.finish();
    assert_eq!(cluster.plan().changes, [], "a second run plans nothing");
}
