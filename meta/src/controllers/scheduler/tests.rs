//! Tests of the work queue, with missing local replicas as its subjects.

use ledger_meta_commands::BootstrapCluster;
use ledger_proof::Threshold;
use ledger_proof::system_entity::{
    NodeEntity, NodeState, ShardEntity, ShardReplica, SystemEntity as _, TombstoneEntity, node_key,
    shard_key, tombstone_key,
};
use ledger_shard_core::effects::ReplicaStatus;
use ledger_types::{ClusterId, ReplicaId, ShardId};

use super::*;
use crate::controllers::test_node::TestNode;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn replica(shard: u64) -> Subject {
    Subject::Replica(ShardId(shard))
}

/// A scheduler, and a registered node that lacks the replicas of shards 1 to `shards`.
fn setup(shards: u64) -> (Scheduler, TestNode) {
    let node = TestNode::new();
    let entity = NodeEntity {
        id: node.id(),
        name: "n1".to_owned(),
        store_id: node.store(),
        address: "n1:1".to_owned(),
        public_key: [1; 32],
        state: NodeState::Active,
        zone: String::new(),
    };
    node.set(node_key(entity.id), entity.encode());
    (1..=shards).for_each(|shard| place(&node, shard));
    let bootstrap = BootstrapCluster {
        cluster: ClusterId([1; 16]),
        domain: "a.ledger".to_owned(),
        bootstrapped_at_ns: 1,
        feature_level: 1,
        replication_factor: 1,
        data_shards: 1,
        threshold: Threshold::Majority,
        initial_members: Vec::new(),
    };
    (Scheduler::new(ControllerSettings { bootstrap, tick: ms(50), plan_interval: ms(5_000) }), node)
}

fn place(node: &TestNode, shard: u64) {
    let replicas = vec![ShardReplica::bootstrapping(node.id(), ReplicaId(1000 + shard))];
    let entity = ShardEntity { id: ShardId(shard), epoch: 1, replicas };
    node.set(shard_key(entity.id), entity.encode());
}

fn started(scheduler: &mut Scheduler, node: &TestNode, now_ms: u64) -> Vec<Subject> {
    let subjects = scheduler.poll(node, ms(now_ms)).into_iter().map(|(subject, _)| subject);
    subjects.filter(|subject| *subject != Subject::ReleasedVaults).collect()
}

#[test]
fn running_attempt_blocks_only_its_own_subject() {
    let (mut scheduler, node) = setup(1);
    assert_eq!(started(&mut scheduler, &node, 0), [replica(1)]);
    place(&node, 2);
    assert_eq!(started(&mut scheduler, &node, 1), [replica(2)]);
}

#[test]
fn subject_found_during_its_attempt_runs_again() {
    let (mut scheduler, node) = setup(1);
    started(&mut scheduler, &node, 0);
    place(&node, 2);
    started(&mut scheduler, &node, 1);
    scheduler.finish(replica(1), Ok(Requeue::No), ms(2));
    scheduler.finish(replica(2), Ok(Requeue::No), ms(2));
    assert_eq!(started(&mut scheduler, &node, 2), [replica(1)]);
}

#[test]
fn failure_backs_off_and_reports_reason_and_remaining_time() {
    let (mut scheduler, node) = setup(1);
    for (now, next) in [(0, 20), (20, 60), (60, 140)] {
        assert_eq!(started(&mut scheduler, &node, now), [replica(1)]);
        scheduler.finish(replica(1), Err("disk full".to_owned()), ms(now));
        place(&node, 1);
        assert_eq!(started(&mut scheduler, &node, next - 5), [], "a scan ends no backoff");
        assert_eq!(scheduler.deadline(ms(next - 5)), ms(next));
        let (subject, reason) = (replica(1), "disk full".to_owned());
        assert_eq!(
            scheduler.waiting(ms(next - 5)),
            [Waiting { subject, reason, elapsed: ms(next - 5), remaining: ms(5) }]
        );
    }
    started(&mut scheduler, &node, 140);
    scheduler.finish(replica(1), Ok(Requeue::Now), ms(140));
    assert_eq!(
        (scheduler.waiting(ms(140)).len(), started(&mut scheduler, &node, 140).len()),
        (0, 1)
    );
    scheduler.finish(replica(1), Err("disk full".to_owned()), ms(140));
    assert_eq!(scheduler.deadline(ms(140)), ms(160), "a success resets the backoff");
}

#[test]
fn concurrency_limit_starts_oldest_subject_first() {
    let limit = replica(1).concurrency_max() as u64;
    let (mut scheduler, node) = setup(limit + 1);
    assert_eq!(started(&mut scheduler, &node, 0).len() as u64, limit);
    assert_eq!(scheduler.deadline(ms(0)), POLL_INTERVAL, "a queued subject causes no busy loop");
    scheduler.finish(replica(1), Ok(Requeue::Now), ms(1));
    assert_eq!(started(&mut scheduler, &node, 1), [replica(limit + 1)]);
}

#[test]
fn scan_runs_only_after_a_change_or_the_interval() {
    let (mut scheduler, node) = setup(0);
    let mut scans = |now_ms| {
        scheduler.poll(&node, ms(now_ms));
        node.scans.take()
    };
    assert_eq!([scans(0), scans(250), scans(9_999), scans(10_000)], [1, 0, 0, 1]);
    place(&node, 1);
    assert_eq!([scans(10_001), scans(10_002)], [1, 0]);
    node.statuses.borrow_mut().insert(ShardId(1), Arc::default());
    assert_eq!(scans(10_003), 1);
}

/// The number of destructions that start on a node with 100 tombstones, of which `stored` still have a replica.
fn destructions(stored: u64) -> usize {
    let (mut scheduler, node) = setup(0);
    for number in 1..=100 {
        let (shard, replica_id) = (ShardId(number), ReplicaId(1000 + number));
        let (id, store_id) = (node.id(), node.store());
        let tombstone = TombstoneEntity { shard, replica_id, node: id, store_id, removed_at_ns: 0 };
        node.set(tombstone_key(shard, replica_id), tombstone.encode());
        if number <= stored {
            let status = ReplicaStatus { shard, replica_id, ..ReplicaStatus::default() };
            node.statuses.borrow_mut().insert(shard, Arc::new(status));
        }
    }
    let started = started(&mut scheduler, &node, 0);
    started.iter().filter(|subject| matches!(subject, Subject::RemovedReplica(..))).count()
}

#[test]
fn destructions_start_only_for_stored_replicas_and_few_at_a_time() {
    assert_eq!([0, 3, 100].map(destructions), [0, 3, 16]);
}
