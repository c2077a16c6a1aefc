//! Which messages a replica accepts and which it rejects.

use raft::eraftpb::{self, ConfChangeV2, Message, MessageType};
use raft_prost::Message as _;

use super::storage::{seal, to_raft_snapshot};
use super::*;
use crate::effects::{CommittedEntries, MemberChange, Replica, ReplicaBoot, Role};
use crate::entry::{EntryKind, LogEntry};
use crate::rows::ShardRow;
use crate::snapshot::{SnapshotId, SnapshotManifest};

/// Builds a replica table in which each replica is on the node with the same ID.
pub(super) fn table(ids: impl IntoIterator<Item = u64>) -> Vec<Replica> {
    let replica = |id| Replica { replica_id: ReplicaId(id), node: NodeId(id) };
    ids.into_iter().map(replica).collect()
}

/// Replica 1 of a new shard with three replicas.
pub(super) fn replica() -> RaftReplica {
    let boot = ReplicaBoot::new_shard(ShardId(1), ReplicaId(1), table(1..=3));
    RaftReplica::new(boot, &CoreConfig::default())
}

/// Steps this message, sent in term 6, and returns the effects. Entries without a checksum get a valid one.
pub(super) fn report(
    replica: &mut RaftReplica,
    from: u64,
    kind: MessageType,
    change: impl FnOnce(&mut Message),
) -> Effects {
    let mut message = Message::default();
    message.set_msg_type(kind);
    message.from = from;
    message.to = 1;
    message.term = 6;
    change(&mut message);
    let is_known = |entry: &&mut eraftpb::Entry| (0..=2).contains(&entry.entry_type);
    message.entries.iter_mut().filter(is_known).for_each(|entry| seal(ShardId(1), entry));
    let mut effects = Effects::default();
    // Replicas 2 and 3 live on the nodes with their numbers; unknown peers send from node 2.
    let node = NodeId(if from == 3 { 3 } else { 2 });
    let message = to_first(from, message.encode_to_vec());
    replica.step(node, Now::default(), &message, &Peers::default(), &mut effects);
    replica.collect(Now::default(), &mut effects);
    effects
}

/// Returns a function that turns a message into an append of these entries to a new shard's log.
pub(super) fn with_entries(entries: Vec<eraftpb::Entry>) -> impl Fn(&mut Message) {
    move |message| {
        (message.index, message.log_term) = (5, 5);
        message.entries = entries.clone();
    }
}

/// Builds a message addressed to replica 1.
pub(super) fn to_first(from: u64, payload: Vec<u8>) -> RaftMessage {
    let (shard, from, to) = (ShardId(1), ReplicaId(from), ReplicaId(1));
    RaftMessage { shard, from, to, payload, ..RaftMessage::default() }
}

/// The replica's status after this message, and the number of responses.
fn step(from: u64, kind: MessageType, change: impl FnOnce(&mut Message)) -> (Role, u64, usize) {
    let mut replica = replica();
    let effects = report(&mut replica, from, kind, change);
    let last = replica.status().last_index;
    (replica.status().role, last, effects.messages.len() + effects.persist.len())
}

const UNTOUCHED: (Role, u64, usize) = (Role::Follower, 5, 0);

#[test]
fn heartbeat_beyond_log_is_rejected_without_panic_trap_8() {
    assert_ne!(step(2, MessageType::MsgHeartbeat, |m| m.commit = 5), UNTOUCHED);
    assert_eq!(step(2, MessageType::MsgHeartbeat, |m| m.commit = 6), UNTOUCHED);
    // A leader of an earlier term, whose entries this replica has lost, keeps leading until it gets a response.
    let earlier = |m: &mut Message| (m.term, m.commit) = (4, 6);
    assert_ne!(step(2, MessageType::MsgHeartbeat, earlier), UNTOUCHED);
}

#[test]
fn unknown_peers_and_local_messages_are_rejected_traps_11_15_23() {
    // A request of an unknown peer is accepted, a response never.
    assert_ne!(step(9, MessageType::MsgHeartbeat, |_| {}), UNTOUCHED);
    for kind in [
        MessageType::MsgAppendResponse,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgRequestVoteResponse,
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgReadIndexResp,
        MessageType::MsgTimeoutNow,
    ] {
        assert_eq!(step(9, kind, |_| {}), UNTOUCHED, "{kind:?}");
    }
    assert_eq!(step(2, MessageType::MsgHeartbeat, |m| m.to = 3), UNTOUCHED);
    for kind in [
        MessageType::MsgHup,
        MessageType::MsgBeat,
        MessageType::MsgPropose,
        MessageType::MsgTransferLeader,
        MessageType::MsgUnreachable,
        MessageType::MsgCheckQuorum,
    ] {
        assert_eq!(step(2, kind, |m| m.entries.push(Default::default())), UNTOUCHED, "{kind:?}");
    }
}

#[test]
fn unknown_peer_with_stale_term_learns_current_term() {
    for (kind, reply) in [
        (MessageType::MsgRequestPreVote, MessageType::MsgRequestPreVoteResponse),
        (MessageType::MsgHeartbeat, MessageType::MsgAppendResponse),
        (MessageType::MsgAppend, MessageType::MsgAppendResponse),
    ] {
        let mut replica = replica();
        let effects = report(&mut replica, 9, kind, |m| m.term = 4);
        let [reported] = effects.messages.as_slice() else { panic!("{kind:?}: {effects:?}") };
        assert_eq!((reported.node, reported.message.to), (NodeId(2), ReplicaId(9)));
        let reported =
            Message::decode(reported.message.payload.as_slice()).expect("it was just encoded");
        assert_eq!((reported.get_msg_type(), reported.term), (reply, 5), "{kind:?}");
        assert_eq!((replica.status().role, replica.status().term), (Role::Follower, 5));
    }
}

#[test]
fn malformed_messages_are_rejected_without_panic() {
    assert_eq!(step(2, MessageType::MsgReadIndex, |_| {}), UNTOUCHED);
    assert_eq!(step(2, MessageType::MsgReadIndexResp, |m| m.index = 99), UNTOUCHED);
    let no_term = |m: &mut Message| {
        m.term = 0;
        m.index = 99;
        m.entries.push(Default::default());
    };
    assert_eq!(step(2, MessageType::MsgReadIndexResp, no_term), UNTOUCHED);
    let entry = |index| eraftpb::Entry { index, term: 6, ..Default::default() };
    let append = |entries| step(2, MessageType::MsgAppend, with_entries(entries));
    assert_eq!(append(vec![entry(6), entry(8)]), UNTOUCHED, "a gap");
    assert_eq!(step(2, MessageType::MsgHeartbeat, |m| m.msg_type = 99), UNTOUCHED);
    for entry_type in [eraftpb::EntryType::EntryConfChange as i32, 99] {
        let unknown = eraftpb::Entry { entry_type, ..entry(6) };
        assert_eq!(append(vec![unknown]), UNTOUCHED, "{entry_type}");
    }
    let after_nothing = |m: &mut Message| {
        (m.index, m.log_term) = (37, 0);
        m.commit = 37;
    };
    assert_eq!(step(2, MessageType::MsgAppend, after_nothing), UNTOUCHED);
    assert_eq!(append(vec![entry(6), entry(7)]).1, 7);
}

/// A non-voting replica that was asked to campaign.
fn campaign(learner: bool) -> (Role, usize) {
    let mut boot = ReplicaBoot::added_replica(ShardId(1), ReplicaId(3), table(1..=3));
    if learner {
        boot.conf_state.voters = vec![1, 2];
        boot.conf_state.learners = vec![3];
    }
    let mut replica = RaftReplica::new(boot, &CoreConfig::default());
    let mut effects = Effects::default();
    replica.campaign(0);
    replica.collect(Now::default(), &mut effects);
    (replica.status().role, effects.messages.len() + effects.persist.len())
}

#[test]
fn campaign_requires_being_a_voter() {
    assert_eq!(campaign(false), (Role::Follower, 0), "it does not know the voters yet");
    assert_eq!(campaign(true), (Role::Follower, 0), "a learner");
}

#[test]
fn removed_leader_steps_down() {
    // Joint: {2} replaces {1}, and 1 still votes in the outgoing half.
    let mut boot = ReplicaBoot::new_shard(ShardId(1), ReplicaId(1), table(1..=2));
    boot.conf_state.voters = vec![2];
    boot.conf_state.voters_outgoing = vec![1];
    let mut replica = RaftReplica::new(boot, &CoreConfig::default());
    let mut effects = Effects::default();
    replica.raw.raft.become_candidate();
    replica.raw.raft.become_leader();
    replica.collect(Now::default(), &mut effects);
    assert_eq!(replica.status().role, Role::Leader);
    replica.change_members(0, &MemberChange::LeaveJoint);
    let leave = ConfChangeV2::default();
    let before = replica.status().last_index;
    assert_eq!(
        replica.raw.raft.raft_log.last_index(),
        before,
        "a leader does not propose its own removal"
    );

    // A previous leader may still have proposed this change.
    let entry = LogEntry {
        index: before,
        term: replica.status().term,
        kind: EntryKind::ConfChangeV2,
        data: leave.encode_to_vec(),
        checksum: None,
    };
    let mut committed =
        CommittedEntries { shard: ShardId(1), entries: vec![entry], members: Vec::new() };
    replica.apply_conf_changes(&mut committed);
    assert_eq!(committed.members[0].conf_state.voters, [2]);
    replica.collect(Now::default(), &mut effects);
    assert_eq!(replica.status().role, Role::Follower);
}

#[test]
fn malformed_membership_changes_are_rejected() {
    let step = |data| {
        let mut entry = eraftpb::Entry { index: 6, term: 6, data, ..Default::default() };
        entry.set_entry_type(eraftpb::EntryType::EntryConfChangeV2);
        step(2, MessageType::MsgAppend, with_entries(vec![entry]))
    };
    let change = |transition, change_type, context: &[u8]| {
        let one = eraftpb::ConfChangeSingle { node_id: 4, change_type };
        let context = context.to_vec();
        ConfChangeV2 { transition, changes: vec![one], context }.encode_to_vec()
    };
    assert_eq!(step(change(0, 0, &[])).1, 6);
    assert_eq!(step(change(77, 0, &[])), UNTOUCHED);
    assert_eq!(step(change(0, 77, &[])), UNTOUCHED);
    assert_eq!(step(change(0, 0, &[0, 1])), UNTOUCHED);
    assert_eq!(step(vec![0xFF]), UNTOUCHED);
}

#[test]
fn overflowing_terms_and_indexes_are_rejected_without_panic_trap_28() {
    let timeout_now = |term| move |m: &mut Message| m.term = term;
    assert_eq!(step(2, MessageType::MsgTimeoutNow, timeout_now(u64::MAX)), UNTOUCHED);
    assert_eq!(step(2, MessageType::MsgTimeoutNow, timeout_now(7)), UNTOUCHED, "no leader yet");
    let mut replica = replica();
    report(&mut replica, 2, MessageType::MsgHeartbeat, timeout_now(7));
    report(&mut replica, 3, MessageType::MsgTimeoutNow, timeout_now(7));
    assert_eq!((replica.status().role, replica.status().term), (Role::Follower, 7));
    report(&mut replica, 2, MessageType::MsgTimeoutNow, timeout_now(7));
    assert_eq!((replica.status().role, replica.status().term), (Role::Candidate, 8));
    let append = |index| {
        move |m: &mut Message| {
            (m.index, m.log_term) = (index, 5);
            m.entries = vec![eraftpb::Entry { index, term: 6, ..Default::default() }];
        }
    };
    assert_eq!(step(2, MessageType::MsgAppend, append(u64::MAX)), UNTOUCHED);
    let with_term = |m: &mut Message| m.entries.push(Default::default());
    assert_eq!(step(2, MessageType::MsgReadIndex, with_term), UNTOUCHED);
}

/// Steps a message of replica 2 in term 6 and makes all its effects durable.
fn take(replica: &mut RaftReplica, kind: MessageType, index: u64) {
    let mut effects = report(replica, 2, kind, |message| message.index = index);
    for persist in std::mem::take(&mut effects.persist) {
        replica.persisted(persist.ready, &mut effects);
    }
    replica.collect(Now::default(), &mut effects);
}

#[test]
fn acknowledgment_beyond_leader_log_is_ignored() {
    let mut replica = replica();
    replica.campaign(0);
    take(&mut replica, MessageType::MsgRequestPreVoteResponse, 0);
    take(&mut replica, MessageType::MsgRequestVoteResponse, 0);
    let leads = replica.status();
    assert_eq!((leads.role, leads.last_index, leads.commit), (Role::Leader, 6, 5));
    take(&mut replica, MessageType::MsgAppendResponse, 38);
    assert_eq!(replica.status().commit, 5);
    take(&mut replica, MessageType::MsgAppendResponse, 6);
    assert_eq!(replica.status().commit, 6);
}

#[test]
fn replication_resumes_after_snapshot_of_acknowledged_entries() {
    let mut replica = replica();
    replica.campaign(0);
    take(&mut replica, MessageType::MsgRequestPreVoteResponse, 0);
    take(&mut replica, MessageType::MsgRequestVoteResponse, 0);
    take(&mut replica, MessageType::MsgAppendResponse, 6);
    let state = |replica: &RaftReplica| replica.raw.raft.prs().get(2).unwrap().state;
    // Replica 2 is offered a snapshot that ends at the entry that it has just acknowledged.
    replica.raw.store().offers.borrow_mut().take_ready_snapshot(2, 0);
    replica.raw.raft.mut_prs().get_mut(2).unwrap().become_snapshot(6);
    take(&mut replica, MessageType::MsgAppendResponse, 6);
    assert_eq!(
        state(&replica),
        raft::ProgressState::Snapshot,
        "raft-rs ignores the acknowledgment"
    );
    replica.tick_offers();
    assert_eq!(state(&replica), raft::ProgressState::Probe);
}

#[test]
fn replica_that_lost_entries_votes_only_after_entry_of_later_term() {
    let vote = |replica: &mut RaftReplica, term| {
        let effects = report(replica, 2, MessageType::MsgRequestVote, |message| {
            (message.term, message.index, message.log_term) = (term, 100, term);
            // Also while a leader is active.
            message.context = b"CampaignTransfer".to_vec();
        });
        // A vote is reported only once it is durable, so read it from the hard state.
        let hard_states = effects.persist.iter().filter_map(|one| one.hard_state);
        hard_states.map(|state| state.vote).max().unwrap_or(0)
    };
    assert_eq!(vote(&mut replica(), 8), 2);
    let mut replica = replica();
    replica.forgot(6);
    assert_eq!(vote(&mut replica, 8), 0);
    replica.campaign(0);
    replica.collect(Now::default(), &mut Effects::default());
    assert_eq!(replica.status().role, Role::Follower, "nor for itself");
    // Voting resumes only after the replica receives an entry from a term later than the one in which it lost entries.
    for (index, term, voted) in [(6, 6, 0), (7, 7, 2)] {
        report(&mut replica, 3, MessageType::MsgAppend, |message| {
            let entry = eraftpb::Entry { index, term, ..Default::default() };
            (message.term, message.index, message.log_term) = (term, index - 1, term - 1);
            message.entries = vec![entry];
        });
        assert_eq!(replica.status().last_index, index);
        assert_eq!(vote(&mut replica, 8), voted, "after an entry of term {term}");
    }
}

#[test]
fn missing_log_entry_truncates_log_without_panic() {
    let mut replica = replica();
    let mut effects = report(&mut replica, 2, MessageType::MsgAppend, |message| {
        let entry = |index| eraftpb::Entry { index, term: 6, ..Default::default() };
        (message.index, message.log_term, message.commit) = (5, 5, 7);
        message.entries = vec![entry(6), entry(7)];
    });
    for persist in std::mem::take(&mut effects.persist) {
        replica.persisted(persist.ready, &mut effects);
    }
    replica.collect(Now::default(), &mut effects);
    replica.applied(7);
    let outstanding_io = replica.outstanding_io;
    // Simulate an outstanding fetch of entry 6.
    replica.outstanding_io += 1;
    replica.fetched(6, Vec::new(), &mut effects);
    let begins = effects.truncations.iter().map(|one| (one.index, one.replaced.is_some()));
    assert_eq!(begins.collect::<Vec<_>>(), [(7, true)]);
    assert_eq!(replica.outstanding_io, outstanding_io, "it was answered");
}

#[test]
fn empty_log_rewrites_corrupt_bounds_and_hard_state() {
    let mut replica = replica();
    // Nothing was written since the shard began: the log starts after entry 5.
    let mut effects = Effects::default();
    replica.log_corrupt(&mut effects);
    let [one] = effects.truncations.as_slice() else { panic!("{effects:?}") };
    assert_eq!((one.first, one.index, one.term), (6, 5, 5), "no entry is deleted");
    let replaced = one.replaced.map(|hs| (hs.term, hs.vote, hs.commit));
    assert_eq!(replaced, Some((5, 0, 5)));
    // Later entries follow as if nothing had happened.
    let entry = eraftpb::Entry { index: 6, term: 6, ..Default::default() };
    report(&mut replica, 2, MessageType::MsgAppend, with_entries(vec![entry]));
    assert_eq!(replica.status().last_index, 6);
}

#[test]
fn corrupt_leader_ignores_healthy_voter_with_full_disk() {
    let steps_aside = |full_nodes: &[NodeId]| {
        let mut replica = replica();
        replica.raw.raft.become_candidate();
        replica.raw.raft.become_leader();
        replica.corrupt(false);
        // Replica 2 is healthy and behind; replica 3 is corrupt too, and has more entries.
        for (id, matched) in [(2, 5), (3, 6)] {
            let progress = replica.raw.raft.mut_prs().get_mut(id).unwrap();
            (progress.matched, progress.recent_active) = (matched, true);
        }
        replica.raw.store().offers.borrow_mut().want_repair(3, 1);
        let full_nodes = full_nodes.iter().copied().collect();
        (0..1000).any(|_| replica.step_down_if_stuck(&full_nodes))
    };
    assert!(steps_aside(&[]));
    assert!(!steps_aside(&[NodeId(2)]));
}

#[test]
fn corrupt_replica_ignores_leadership_transfer() {
    for (is_corrupt, role) in [(false, Role::Candidate), (true, Role::Follower)] {
        let mut replica = replica();
        report(&mut replica, 2, MessageType::MsgHeartbeat, |_| {});
        if is_corrupt {
            // The replica still applies entries, and could be elected.
            replica.corrupt(false);
        }
        report(&mut replica, 2, MessageType::MsgTimeoutNow, |_| {});
        assert_eq!(replica.status().role, role);
    }
}

#[test]
fn repair_files_are_reused_for_raft_snapshot() {
    let mut replica = replica();
    replica.corrupt(true);
    let manifest = SnapshotManifest {
        id: SnapshotId([1; 16]),
        cluster: ledger_types::ClusterId([0; 16]),
        shard: ShardId(1),
        sender: Replica { replica_id: ReplicaId(2), node: NodeId(2) },
        row: ShardRow {
            applied_index: 9,
            applied_term: 6,
            conf_state: replica.status().conf_state,
            replicas: table(1..=3),
        },
        files: Vec::new(),
    };
    let mut fetches = |repairs: u64| {
        let offer = |message: &mut Message| {
            message.request_snapshot = repairs;
            message.snapshot = Some(to_raft_snapshot(&manifest));
        };
        report(&mut replica, 2, MessageType::MsgSnapshot, offer).snapshot_fetches.len()
    };
    assert_eq!((fetches(9), fetches(0)), (1, 0));
    let mut effects = Effects::default();
    replica.snapshot_fetched(manifest.id, true, &mut effects);
    replica.collect(Now::default(), &mut effects);
    assert_eq!(effects.installs.len(), 1);
    replica.snapshot_fetched(manifest.id, true, &mut effects);
    assert_eq!(effects.discards, [], "its files are in use");
}

fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term, vote, commit }
}

#[test]
fn hard_state_allows_new_vote_in_later_term() {
    check_hard_state(hard_state(6, 0, 5), hard_state(6, 2, 5));
    check_hard_state(hard_state(6, 2, 5), hard_state(6, 2, 9));
    check_hard_state(hard_state(6, 2, 5), hard_state(7, 3, 5));
    check_hard_state(hard_state(6, 2, 5), hard_state(7, 0, 5));
}

#[test]
#[should_panic(expected = "votes at most once per term")]
fn hard_state_panics_on_second_vote_in_term() {
    check_hard_state(hard_state(6, 2, 5), hard_state(6, 3, 5));
}

#[test]
#[should_panic(expected = "the term must not decrease")]
fn hard_state_panics_on_decreasing_term() {
    check_hard_state(hard_state(6, 2, 5), hard_state(5, 2, 5));
}
