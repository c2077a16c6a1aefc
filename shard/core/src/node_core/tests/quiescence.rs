//! Idle shards quiesce, and wake whenever they have to.

use super::*;

/// Shard whose preferred leader is node 2.
const SHARD: ShardId = ShardId(1);

/// Three nodes whose data shards are quiesced under their preferred leaders.
fn quiesced(data_shards: u64) -> Cluster {
    let (shards, quiesce_ticks) = (1 + data_shards, Some(20));
    let settings = Cluster { shards, quiesce_ticks, log_entries_max: 1_000, ..Cluster::default() };
    let mut cluster = Cluster::found(3, settings);
    settle(&mut cluster);
    cluster
}

fn status(cluster: &Cluster, node: u64) -> ReplicaStatus {
    cluster.nodes[&node].core.status(SHARD).expect("it runs")
}

/// Ticks until the condition holds and returns the number of ticks.
#[track_caller]
fn tick_until(cluster: &mut Cluster, holds: impl Fn(&Cluster) -> bool) -> u64 {
    for ticks in 0..300 {
        if holds(cluster) {
            return ticks;
        }
        cluster.tick(1);
    }
    panic!("it does not hold: {:#?}", [1, 2, 3].map(|node| status(cluster, node)));
}

fn is_settled(cluster: &Cluster) -> bool {
    let mut running = cluster.nodes.values().filter(|node| node.running);
    running.all(|node| node.core.awake.len() == 1 && node.core.wake_queue.is_empty())
}

/// Ticks until every change of liveness is noticed and only `_system` is awake.
#[track_caller]
fn settle(cluster: &mut Cluster) {
    cluster.tick(12);
    tick_until(cluster, is_settled);
}

#[test]
fn idle_shard_truncates_its_log_and_sends_nothing_until_a_request() {
    let mut cluster = quiesced(1);
    let (term, sent) = (status(&cluster, 2).term, cluster.shard_messages);
    cluster.tick(1_000);
    assert_eq!(cluster.shard_messages, sent);
    cluster.propose(2, 1, "write");
    cluster.deliver();
    assert!(cluster.acknowledged.contains(&(SHARD, "write".to_owned())), "without any tick");
    settle(&mut cluster);
    cluster.read(3, 1);
    cluster.deliver();
    assert_eq!(cluster.events, [format!("n3 read: Ok({})", status(&cluster, 2).commit)]);
    settle(&mut cluster);
    cluster.check_complete();
    for status in [1, 2, 3].map(|node| status(&cluster, node)) {
        assert_eq!((status.term, status.leader), (term, Some(NodeId(2))));
        assert!(status.is_quiesced && status.first_index > status.last_index, "{status:?}");
    }
}

#[test]
fn lost_offers_and_responses_cause_no_election() {
    for link in [(2, 3), (3, 2)] {
        for lost_at in 16..28 {
            let mut cluster = quiesced(1);
            cluster.propose(2, 1, "write");
            cluster.tick(lost_at);
            cluster.cut_links.insert(link);
            cluster.tick(4);
            cluster.cut_links.clear();
            for _ in 0..30 {
                cluster.tick(1);
                assert_eq!(status(&cluster, 3).leader, Some(NodeId(2)), "{link:?} at {lost_at}");
            }
            assert!(is_settled(&cluster), "{link:?} at {lost_at}");
        }
    }
}

#[test]
fn shard_fails_over_quiesces_without_the_node_and_catches_it_up() {
    let mut cluster = quiesced(1);
    cluster.crash(2);
    let ticks = tick_until(&mut cluster, |cluster| cluster.leader(1).is_some());
    assert!(ticks < 20, "the silence counts towards the election timeout: {ticks}");
    let leader = cluster.leader(1).expect("just elected");
    cluster.propose(leader, 1, "write");
    settle(&mut cluster);
    let seen = status(&cluster, leader);
    assert!(seen.unresponsive_members == 1 && seen.lag_max > 0, "{seen:?}");
    cluster.start(2);
    settle(&mut cluster);
    assert_eq!(cluster.leader(1), Some(2), "it is preferred");
    cluster.check_complete();
}

#[test]
fn restart_of_the_leader_is_detected_without_silence() {
    let mut cluster = quiesced(1);
    // Until the vote embargo of the last heartbeat is over.
    cluster.tick(10);
    cluster.crash(2);
    // Simulates hibernation: the node responds to pings but does not run the replica.
    cluster.nodes.get_mut(&2).expect("known").durable.remove(&SHARD);
    cluster.start(2);
    cluster.tick(10);
    assert!(matches!(cluster.leader(1), Some(1 | 3)));
}

#[test]
fn unresponsive_follower_is_reported_without_waking_the_shard() {
    let mut cluster = quiesced(1);
    let sent = cluster.shard_messages;
    cluster.cut_links.insert((3, 2));
    tick_until(&mut cluster, |cluster| status(cluster, 2).unresponsive_members == 1);
    cluster.cut_links.clear();
    tick_until(&mut cluster, |cluster| status(cluster, 2).unresponsive_members == 0);
    assert_eq!(cluster.shard_messages, sent);
}

#[test]
fn leader_steps_down_in_a_partition_of_either_direction() {
    for links in [[(1, 2), (3, 2)], [(2, 1), (2, 3)]] {
        let mut cluster = quiesced(1);
        cluster.cut_links.extend(links);
        let ticks = tick_until(&mut cluster, |cluster| status(cluster, 2).role != Role::Leader);
        assert!(ticks <= 21, "{links:?}: {ticks}");
        tick_until(&mut cluster, |cluster| cluster.leader(1).is_some());
    }
}

#[test]
fn corrupt_follower_retries_its_wake_request_and_is_repaired() {
    let mut cluster = quiesced(1);
    cluster.corruption(3, 1, true);
    cluster.network.clear();
    settle(&mut cluster);
    cluster.check_repaired();
}

#[test]
fn shard_quiesces_after_corrupt_member_is_removed() {
    let mut cluster = quiesced(1);
    cluster.hold = true;
    cluster.corruption(3, 1, true);
    cluster.tick(4);
    cluster.crash(3);
    let enter = MemberChange::EnterJoint { promote: Vec::new(), remove: vec![ReplicaId(3)] };
    for change in [enter, MemberChange::LeaveJoint] {
        cluster.step(2, vec![Input::ChangeMembers { shard: SHARD, epoch: 0, change }]);
        cluster.tick(4);
    }
    assert_eq!(status(&cluster, 2).voters, [1, 2]);
    settle(&mut cluster);
}

#[test]
fn preference_and_eligibility_wake_only_a_shard_that_must_move() {
    let mut cluster = quiesced(1);
    let sent = cluster.shard_messages;
    cluster.prefer(1, 2);
    cluster.step(3, vec![Input::Ineligible(true)]);
    cluster.tick(4);
    cluster.prefer(1, 3);
    cluster.tick(100);
    assert_eq!(cluster.shard_messages, sent);
    cluster.step(3, vec![Input::Ineligible(false)]);
    settle(&mut cluster);
    assert_eq!(cluster.leader(1), Some(3));
    cluster.prefer(1, 1);
    settle(&mut cluster);
    assert_eq!(cluster.leader(1), Some(1));
}

#[test]
fn mass_wake_up_is_sliced_and_requested_shards_go_first() {
    let mut cluster = quiesced(30);
    cluster.nodes.values_mut().for_each(|node| node.core.config.wakes_per_tick = 0);
    cluster.crash(2);
    cluster.tick(12);
    // The last of the shards that node 2 led.
    cluster.step(1, vec![Input::Wake { shard: ShardId(28) }]);
    let ticks = tick_until(&mut cluster, |cluster| cluster.leader(28).is_some());
    assert!(ticks < 10, "the other follower votes at once: {ticks}");
    let awake =
        |cluster: &Cluster| Vec::from_iter(cluster.nodes[&1].core.awake.iter().map(|s| s.0));
    assert_eq!(awake(&cluster), [0, 28]);
    cluster.nodes.values_mut().for_each(|node| node.core.config.wakes_per_tick = 2);
    cluster.tick(2);
    assert_eq!(awake(&cluster), [0, 1, 4, 7, 10, 28], "shards without a leader are next");
    settle(&mut cluster);
    assert!((1..=30).all(|shard| cluster.leader(shard).is_some()));
}
