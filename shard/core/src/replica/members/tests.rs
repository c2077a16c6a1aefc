//! Which membership changes a leader proposes, and their effect once committed.

use super::*;
use crate::CoreConfig;
use crate::effects::ReplicaBoot;
use crate::replica::tests::{report, table};

const SHARD: ShardId = ShardId(1);

/// Returns replica 1 as the leader of a shard with these other members.
fn leader(voters: &[u64], learners: &[u64]) -> RaftReplica {
    let members = voters.iter().chain(learners).copied();
    let mut boot = ReplicaBoot::new_shard(SHARD, ReplicaId(1), table(members));
    boot.conf_state.voters = voters.to_vec();
    boot.conf_state.learners = learners.to_vec();
    let mut replica = RaftReplica::new(boot, &CoreConfig::default());
    replica.raw.raft.become_candidate();
    replica.raw.raft.become_leader();
    replica
}

/// Commits a change as if it were in the log. Fails if the leader does not propose it.
fn commit(replica: &mut RaftReplica, epoch: u64, change: &MemberChange) -> Result<ConfState, ()> {
    let proposed = replica.conf_change(epoch, change).ok_or(())?;
    let data = proposed.encode_to_vec();
    assert!(is_change(&data), "followers accept it");
    let (index, term, kind) = (9, 1, EntryKind::ConfChangeV2);
    let entries = vec![LogEntry { index, term, kind, data, checksum: None }];
    let mut committed = CommittedEntries { shard: SHARD, entries, members: Vec::new() };
    replica.apply_conf_changes(&mut committed);
    assert_eq!(committed.members[0].conf_state, replica.conf_state());
    Ok(committed.members.remove(0).conf_state)
}

fn joint(promote: &[u64], remove: &[u64]) -> MemberChange {
    let ids = |list: &[u64]| list.iter().copied().map(ReplicaId).collect();
    MemberChange::EnterJoint { promote: ids(promote), remove: ids(remove) }
}

#[test]
fn change_records_epoch_and_rejects_lower_one() {
    let mut replica = leader(&[1, 2, 3], &[]);
    let before = replica.conf_state();
    let noted = commit(&mut replica, 5, &MemberChange::Follow);
    assert_eq!(noted, Ok(ConfState { epoch: 5, ..before }), "the members stay");
    assert_eq!(commit(&mut replica, 5, &MemberChange::Follow), Err(()), "it is noted already");
    let added = MemberChange::AddLearner(Replica { replica_id: ReplicaId(9), node: NodeId(9) });
    assert_eq!(commit(&mut replica, 4, &added), Err(()));
    assert_eq!(commit(&mut replica, 4, &joint(&[], &[3])), Err(()));
    assert_eq!(commit(&mut replica, 5, &added).map(|conf| conf.learners), Ok(vec![9]));
    assert_eq!(commit(&mut replica, 4, &MemberChange::RemoveLearner(ReplicaId(9))), Err(()));
    assert!(commit(&mut replica, 6, &joint(&[9], &[])).is_ok_and(|conf| conf.epoch == 6));
    let left = commit(&mut replica, 1, &MemberChange::LeaveJoint)
        .expect("leaving a joint configuration needs no epoch");
    assert_eq!((left.voters, left.epoch), (vec![1, 2, 3, 9], 6));
}

#[test]
fn conf_change_beyond_the_member_limit_changes_nothing() {
    let mut replica = leader(&[1, 2, 3], &[]);
    let before = replica.conf_state();
    let added = (10..).take(MEMBERS_MAX).map(|id| single(ConfChangeType::AddLearnerNode, id));
    let mut change = ConfChangeV2 { changes: added.collect(), ..ConfChangeV2::default() };
    change.set_transition(ConfChangeTransition::Explicit);
    let data = change.encode_to_vec();
    let (index, term, kind) = (9, 1, EntryKind::ConfChangeV2);
    let entries = vec![LogEntry { index, term, kind, data, checksum: None }];
    let mut committed = CommittedEntries { shard: SHARD, entries, members: Vec::new() };
    replica.apply_conf_changes(&mut committed);
    assert_eq!(committed.members[0].conf_state, before);
}

#[test]
fn joint_change_removes_adds_or_replaces_all_voters() {
    for (promote, remove, voters) in [
        (&[][..], &[2, 3][..], &[1][..]),
        (&[4, 5], &[], &[1, 2, 3, 4, 5]),
        (&[4, 5], &[2], &[1, 3, 4, 5]),
        (&[4, 5], &[1, 2, 3], &[4, 5]),
    ] {
        let mut replica = leader(&[1, 2, 3], &[4, 5]);
        let conf = commit(&mut replica, 1, &joint(promote, remove)).expect("it is legal");
        assert_eq!((&conf.voters[..], &conf.voters_outgoing[..]), (voters, &[1, 2, 3][..]));
        let is_leaving = remove.contains(&1);
        assert_eq!(commit(&mut replica, 1, &MemberChange::LeaveJoint).is_err(), is_leaving);
        assert_eq!(replica.raw.raft.state, StateRole::Leader, "it can still transfer leadership");
    }
}

#[test]
fn invalid_changes_are_not_proposed() {
    for (change, why) in [
        (joint(&[], &[]), "nothing changes"),
        (joint(&[], &[1, 2, 3]), "nobody is left"),
        (joint(&[4], &[1]), "the leader can transfer leadership first"),
        (joint(&[6], &[2]), "6 is no learner"),
        (joint(&[4], &[5]), "5 is no voter"),
        (MemberChange::LeaveJoint, "it is not joint"),
        (MemberChange::RemoveLearner(ReplicaId(2)), "it votes"),
    ] {
        assert_eq!(commit(&mut leader(&[1, 2, 3], &[4, 5]), 1, &change), Err(()), "{why}");
    }
}

#[test]
fn context_round_trips_and_rejects_truncation() {
    let added = Replica { replica_id: ReplicaId(7), node: NodeId(8) };
    let context = encode_context(&[added], 3);
    assert_eq!(decode_context(&context), Ok((vec![added], 3)));
    assert_eq!(decode_context(&[]), Ok((Vec::new(), 0)));
    for end in 1..context.len() {
        assert!(decode_context(&context[..end]).is_err(), "{end}");
    }
}

#[test]
fn replica_without_state_follows_members_from_metadata() {
    let mut boot = ReplicaBoot::new_shard(SHARD, ReplicaId(1), table([1]));
    boot.conf_state = ConfState::default();
    let mut replica = RaftReplica::new(boot, &CoreConfig::default());
    replica.corrupt(true);
    let followed = |replica: &mut RaftReplica, leader| {
        report(replica, leader, MessageType::MsgHeartbeat, |_| {});
        replica.status().leader
    };
    assert_eq!(followed(&mut replica, 3), None, "it knows nobody");
    replica.name_members(&table([2, 3]));
    assert_eq!(followed(&mut replica, 3), None, "it was no member then");
    replica.name_members(&table([1, 2, 3]));
    assert_eq!(followed(&mut replica, 9), None, "an unknown peer");
    assert_eq!(followed(&mut replica, 3), Some(NodeId(3)));

    let mut sound = leader(&[1, 2], &[]);
    sound.name_members(&table([1, 3]));
    assert_eq!(sound.status().replicas, table([1, 2]), "it trusts its own state");
}
