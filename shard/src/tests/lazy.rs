//! Hibernated shards: visible from the start, opened by the first request or message for them.

use std::sync::Arc;

use tempfile::TempDir;

use super::scripted::ScriptedCluster;
use super::*;

/// Returns the data directory of a stopped cluster that has committed some writes.
fn populated_directory() -> TempDir {
    let mut all = ScriptedCluster::start(TempDir::new().unwrap());
    for shard in SHARDS {
        all.commit(shard, &create_vault(shard));
        let number = all.number();
        all.commit(shard, &write(shard, number, "before"));
    }
    all.step_until("rest", ScriptedCluster::is_quiescent);
    all.stop()
}

fn status(all: &ScriptedCluster, node: usize, shard: u64) -> Arc<crate::ReplicaStatus> {
    all.nodes[node].handle.status(ShardId(shard)).unwrap()
}

#[test]
fn hibernated_shard_is_visible_and_opened_by_proposal() {
    let mut all = ScriptedCluster::start_hibernated(populated_directory());
    for _ in 0..100 {
        all.step();
    }
    for node in 0..3 {
        for shard in SHARDS {
            let status = status(&all, node, shard);
            assert!(status.is_hibernated && status.is_readable(), "{status:?}");
            assert!(status.applied >= 7 && status.last_index >= status.applied, "{status:?}");
            assert_eq!((status.first_index, status.voters.len()), (6, 3));
        }
        assert_eq!(all.nodes[node].handle.metrics().shards_opened, 0);
        assert_eq!(entity(&all.nodes[node].store, 2, "before"), Some(value_of("before")));
    }
    // There is no leader, so the request is rejected, but the next one finds one.
    let (reply, completion) = reply_slot();
    let handle = all.nodes[0].handle.clone();
    let deadline_ms = handle.now().monotonic_ms + 10_000;
    handle.propose(ShardId(2), write(2, 900, "refused or not"), deadline_ms, completion);
    all.step_until("an answer", |_| reply.lock().unwrap().is_some());
    all.step_until("a leader", |all| all.leader(2).is_some());
    all.commit(2, &write(2, 901, "after"));
    all.step_until("everywhere", |all| {
        all.nodes.iter().all(|node| entity(&node.store, 2, "after") == Some(value_of("after")))
    });
    for node in 0..3 {
        assert!(!status(&all, node, 2).is_hibernated, "messages opened the others");
        assert!(status(&all, node, 1).is_hibernated && status(&all, node, 3).is_hibernated);
        assert_eq!(all.nodes[node].handle.metrics().shards_opened, 1);
    }
}

#[test]
fn hibernated_shard_is_opened_by_read_or_wake() {
    let mut all = ScriptedCluster::start_hibernated(populated_directory());
    all.nodes[1].handle.wake(ShardId(1));
    all.nodes[1].handle.wake(ShardId(77));
    let deadline_ms = all.nodes[2].handle.now().monotonic_ms + 10_000;
    all.nodes[2].handle.read(ShardId(3), deadline_ms, Box::new(|_| {}));
    all.step();
    assert!(!status(&all, 1, 1).is_hibernated && !status(&all, 2, 3).is_hibernated);
    all.step_until("leaders", |all| all.leader(1).is_some() && all.leader(3).is_some());
    all.commit(1, &write(1, 902, "woken"));
    assert!(status(&all, 0, 2).is_hibernated);
    assert!(all.nodes[0].handle.status(ShardId(77)).is_none());
}

#[test]
fn hibernated_shard_starts_from_disk_state() {
    let mut all = ScriptedCluster::start_hibernated(populated_directory());
    let replicas = NODES.map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) });
    let stale = ReplicaBoot::new_shard(ShardId(1), ReplicaId(1), replicas.to_vec());
    let applied = status(&all, 0, 1).applied;
    all.nodes[0].handle.start(stale);
    all.step();
    let now = status(&all, 0, 1);
    assert!(!now.is_hibernated && now.applied >= applied, "{now:?}");
}
