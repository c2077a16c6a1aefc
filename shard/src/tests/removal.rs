//! Tests for removing a replica from a running node, and adding the shard back.

use ledger_shard_core::effects::MemberChange;
use ledger_shard_core::rows::{VAULT_FAMILIES, raft_shard_range, vault_range};

use super::running::{RunningCluster, wait_until, writes};
use super::*;

/// The shard that leaves a node.
const MOVED: u64 = 1;

/// Number of rows of the moved shard's log and vault.
fn rows_left(store: &Store) -> usize {
    let ranges = VAULT_FAMILIES.map(|family| (family, vault_range(vault_of(MOVED))));
    let ranges = ranges.into_iter().chain([(Family::Raft, raft_shard_range(ShardId(MOVED)))]);
    let mut rows = 0;
    for (family, (from, to)) in ranges {
        let count = &mut |_: &[u8], _: &[u8]| {
            rows += 1;
            true
        };
        scan(store, family, &from[..]..&to[..], count).unwrap();
    }
    rows
}

/// Replaces a replica of the moved shard, as its leader does when the metadata changes.
fn replace(all: &RunningCluster, old: ReplicaId, new: Replica) {
    let id = new.replica_id;
    wait_until("the new replica votes", || {
        let Some(leader) = all.leader(MOVED) else { return false };
        let status = all.status(leader, MOVED);
        let conf = &status.conf_state;
        let progress = status.members.iter().find(|member| member.replica == new);
        let is_level = progress.is_some_and(|one| {
            one.is_active && one.snapshot_index == 0 && one.matched >= status.commit
        });
        let change = if !conf.voters_outgoing.is_empty() {
            MemberChange::LeaveJoint
        } else if conf.voters.contains(&id.0) {
            return status.is_conf_durable;
        } else if !conf.learners.contains(&id.0) {
            MemberChange::AddLearner(new)
        } else if is_level {
            MemberChange::EnterJoint { promote: vec![id], remove: vec![old] }
        } else {
            return false;
        };
        all.handle(leader).change_members(ShardId(MOVED), conf.epoch, change);
        false
    });
}

#[test]
fn shard_leaves_node_and_returns() {
    let mut all = RunningCluster::with(config(20));
    all.commit(&SHARDS.map(|shard| (shard, create_vault(shard))));
    all.commit(&writes(0, 40));
    all.wait_until_quiescent();
    let leader = all.leader(MOVED).unwrap_or(1);
    let node = NODES.into_iter().find(|&node| node != leader).unwrap();
    let (shard, old, handle) = (ShardId(MOVED), ReplicaId(node), all.handle(node));
    assert!(rows_left(all.store(node)) > 40);

    // A request for a different replica is ignored.
    handle.destroy(shard, ReplicaId(99));
    handle.destroy(shard, old);
    handle.destroy(shard, old);
    wait_until("it is destroyed", || all.metrics(node).replicas_destroyed == 1);
    assert_eq!(rows_left(all.store(node)), 0);
    assert!(handle.status(shard).is_none() && !handle.is_readable(shard));
    let (reply, completion) = reply_slot();
    handle.propose(shard, write(MOVED, 1, "late"), u64::MAX, completion);
    wait_until("an answer", || reply.lock().unwrap().is_some());
    assert_eq!(*reply.lock().unwrap(), Some(Err(Rejection::NoReplica)));
    all.commit(&writes(40, 10));

    let new = Replica { replica_id: ReplicaId(100 + node), node: NodeId(node) };
    let others = NODES.map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) });
    let table = others.into_iter().filter(|one| one.node != new.node).chain([new]).collect();
    let record = ReplicaBoot::added_replica(shard, new.replica_id, table);
    boot::create_shard(all.store(node), &record, &[]).unwrap();
    handle.start(record);
    replace(&all, old, new);
    all.commit(&writes(50, 10));
    all.wait_until_quiescent();
    all.assert_equal_state();

    // The new replica survives a restart, and its vote counts.
    drop(handle);
    all.kill(node);
    all.start_node(node);
    let away = NODES.into_iter().find(|&one| one != node && one != leader).unwrap();
    all.kill(away);
    all.commit(&writes(60, 5));
    assert_eq!(all.status(node, MOVED).replica_id, new.replica_id);
}

#[test]
fn preferred_leader_overrides_default_until_cleared() {
    let all = RunningCluster::with(config(20));
    all.commit(&SHARDS.map(|shard| (shard, create_vault(shard))));
    // By default, shard 1 prefers the second voter.
    wait_until("the default preference applies", || all.leader(MOVED) == Some(2));
    let prefer = |preferred: BTreeMap<ShardId, ReplicaId>| {
        for node in NODES {
            all.handle(node).set_preferred_leaders(preferred.clone());
        }
    };
    prefer(BTreeMap::from([(ShardId(MOVED), ReplicaId(3))]));
    wait_until("the preferred replica leads", || all.leader(MOVED) == Some(3));
    prefer(BTreeMap::new());
    wait_until("the default preference applies again", || all.leader(MOVED) == Some(2));
}
