//! Forged and invalid peer messages: wrong sender, impossible terms and indexes, and bad entries.

use ledger_types::{OwnerEpoch, ReplicaId, VaultRef};
use raft::eraftpb::{ConfChangeSingle, ConfChangeV2, Entry};

use super::*;
use crate::command::CommandKind;
use crate::command::init_vault::InitVault;
use crate::effects::{CommittedEntries, Effects, Role};
use crate::entry::{Command, EntryBuilder, FEATURE_LEVEL, LogEntry};
use crate::peers::Peers;
use crate::replica::storage::{from_raft_entry, seal};
use crate::replica::tests::{replica, report, to_first, with_entries};

const SHARD: ShardId = ShardId(1);

/// Returns the reason why a message was rejected, if it was.
fn fault(effects: &Effects) -> Option<&MessageFault> {
    effects.rejected.first().map(|rejected| &rejected.fault)
}

/// Entry 6, which creates a vault.
fn entry() -> Entry {
    let (vault, owner_epoch) = (VaultRef::new(1, 2), OwnerEpoch(1));
    let mut builder = EntryBuilder::new(ReplicaId(2), 1);
    let kind = CommandKind::InitVault as u8;
    builder
        .push(&Command { kind, vault, owner_epoch, body: &InitVault::default().encode() }.encode());
    let mut entry = Entry { index: 6, term: 6, data: builder.finish(), ..Entry::default() };
    seal(SHARD, &mut entry);
    entry
}

/// Appends this entry on behalf of replica 2. Returns the rejection, if any, and the resulting last index.
fn append(entry: Entry) -> (Option<MessageFault>, u64) {
    let mut replica = replica();
    let effects = report(&mut replica, 2, MessageType::MsgAppend, with_entries(vec![entry]));
    (fault(&effects).cloned(), replica.status().last_index)
}

#[test]
fn message_must_come_from_the_members_node() {
    let message = Message { from: 2, to: 1, term: 6, ..Message::default() };
    for kind in [MessageType::MsgAppend, MessageType::MsgHeartbeat, MessageType::MsgRequestVote] {
        let mut message = message.clone();
        message.set_msg_type(kind);
        let message = to_first(2, message.encode_to_vec());
        for (node, expected) in [(NodeId(3), Some(MessageFault::Sender)), (NodeId(2), None)] {
            let (mut replica, mut effects) = (replica(), Effects::default());
            replica.step(node, Now::default(), &message, &Peers::default(), &mut effects);
            assert_eq!(fault(&effects), expected.as_ref(), "{kind:?} from {node}");
            assert_eq!(replica.status().term, if expected.is_some() { 5 } else { 6 }, "{kind:?}");
        }
    }
}

#[test]
fn other_leaders_are_rejected_while_current_leader_is_active() {
    let mut replica = replica();
    report(&mut replica, 2, MessageType::MsgHeartbeat, |_| {});
    // Another member in the same term, and an unknown peer in a later one.
    for (from, term, expected) in [(3, 6, MessageFault::Sender), (9, 7, MessageFault::UnknownPeer)]
    {
        let forged = |m: &mut Message| {
            (m.term, m.index, m.log_term) = (term, 5, 5);
            m.entries = vec![Entry { index: 6, term, ..Entry::default() }];
        };
        let effects = report(&mut replica, from, MessageType::MsgAppend, forged);
        assert_eq!(fault(&effects), Some(&expected));
        assert_eq!((replica.status().term, replica.status().last_index), (6, 5));
    }
    // An unknown peer cannot depose the leader with a leadership-transfer vote request either.
    let heir = |m: &mut Message| {
        (m.term, m.index, m.log_term) = (7, 5, 5);
        m.context = b"CampaignTransfer".to_vec();
    };
    report(&mut replica, 9, MessageType::MsgRequestVote, heir);
    assert_eq!(replica.status().term, 6);
    report(&mut replica, 3, MessageType::MsgRequestVote, heir);
    assert_eq!(replica.status().term, 7);
    // Without a leader, an unknown peer may lead a newer configuration, so the members are queried.
    let later = |m: &mut Message| m.term = 8;
    let effects = report(&mut replica, 9, MessageType::MsgHeartbeat, later);
    let requested: Vec<NodeId> = effects.messages.iter().map(|one| one.node).collect();
    assert_eq!((replica.status().term, requested), (7, vec![NodeId(2), NodeId(3)]));
    let query = effects.messages[0].message.payload.clone();
    // Replica 3 names replica 9 of node 2, or no leader, or another node.
    for (leader, node, term) in [(0, 0, 7), (9, 3, 7), (9, 2, 8)] {
        let payload = [&[0, 2][..], &u64::to_be_bytes(leader), &u64::to_be_bytes(node)].concat();
        assert_eq!(step_payload(&mut replica, payload).messages, []);
        report(&mut replica, 9, MessageType::MsgHeartbeat, later);
        assert_eq!(replica.status().term, term, "{leader} on {node}");
    }
    // The replica reports its own leader when queried.
    let reply = step_payload(&mut replica, query).messages.remove(0);
    let expected = [&[0, 2][..], &9u64.to_be_bytes(), &2u64.to_be_bytes()].concat();
    assert_eq!((reply.node, reply.message.payload), (NodeId(3), expected));
}

/// A message of replica 3 that is not a Raft message.
fn step_payload(replica: &mut RaftReplica, payload: Vec<u8>) -> Effects {
    let mut effects = Effects::default();
    replica.step(NodeId(3), Now::default(), &to_first(3, payload), &Peers::default(), &mut effects);
    assert_eq!(effects.rejected, []);
    effects
}

#[test]
fn unknown_leader_is_eventually_accepted_if_no_member_names_one() {
    let mut replica = replica();
    let mut ticks = 0;
    while replica.status().term == 5 {
        // Without this replica the leader lacks a quorum, so it sends heartbeats only intermittently.
        if ticks / 10 % 2 == 0 {
            report(&mut replica, 9, MessageType::MsgHeartbeat, |_| {});
        }
        step_payload(&mut replica, [&[0, 2][..], &[0; 16]].concat());
        replica.tick(0, &Default::default(), &Default::default());
        ticks += 1;
        assert!(ticks < 100, "the unknown leader is locked out permanently");
    }
    assert!(ticks > 50, "after {ticks} ticks");
}

#[test]
fn implausibly_high_terms_are_rejected() {
    let year_2026 = Now { wall_ns: 1_797_000_000_000_000_000, ..Now::default() };
    assert!(term_and_index_max(Now::default()) >= 1 << 32);
    assert!(term_and_index_max(year_2026) < u64::MAX / 64, "the limit leaves headroom");
    let next_ms = Now { wall_ns: year_2026.wall_ns + 1_000_000, ..year_2026 };
    assert!(
        term_and_index_max(next_ms) > term_and_index_max(year_2026) + 10_000,
        "the limit grows with time"
    );
    let mut replica = replica();
    let max = term_and_index_max(Now::default());
    for term in [max + 1, u64::MAX / 2, u64::MAX] {
        let effects = report(&mut replica, 2, MessageType::MsgHeartbeat, |m| m.term = term);
        assert_eq!((fault(&effects), replica.status().term), (Some(&MessageFault::Malformed), 5));
    }
}

#[test]
fn entry_must_be_intact_and_decodable() {
    let good = entry();
    assert_eq!(append(good.clone()), (None, 6));
    let unsealed = Entry { context: Vec::new(), ..good.clone() };
    assert_eq!(check_entry(SHARD, &unsealed, FEATURE_LEVEL), Err(CHECKSUM_DIFFERS));
    let sealed = |data: &[u8]| {
        let mut entry = Entry { data: data.to_vec(), context: Vec::new(), ..good.clone() };
        seal(SHARD, &mut entry);
        entry
    };
    for bad in [
        sealed(b"\xff poison"),
        sealed(&good.data[..good.data.len() - 1]),
        Entry { context: vec![7], ..good.clone() },
        Entry { context: vec![7; 4], ..good.clone() },
        Entry { term: 5, ..good.clone() },
    ] {
        let (fault, last_index) = append(bad.clone());
        assert!(matches!(fault, Some(MessageFault::Entry { index: 6, .. })), "{bad:?}: {fault:?}");
        assert_eq!(last_index, 5);
    }
    // Terms would decrease, and a replica cannot start from such a log.
    for term in [4, 7] {
        assert_eq!(append(Entry { term, ..unsealed.clone() }), (Some(MessageFault::Malformed), 5));
    }
}

#[test]
fn entry_bit_flips_are_detected_or_harmless() {
    let bytes = entry().encode_to_vec();
    for bit in 0..8 * bytes.len() {
        let mut bytes = bytes.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let Ok(corrupt) = Entry::decode(bytes.as_slice()) else { continue };
        if append(corrupt.clone()).1 == 6 {
            let taken = from_raft_entry(SHARD, corrupt);
            assert_eq!(taken, from_raft_entry(SHARD, entry()), "bit {bit} changed what is logged");
        }
    }
}

#[test]
fn invalid_membership_change_has_no_effect() {
    let mut replica = replica();
    let everybody = (1..=3).map(|node_id| ConfChangeSingle { node_id, change_type: 1 });
    let change = ConfChangeV2 { transition: 2, changes: everybody.collect(), context: Vec::new() };
    assert!(is_change(&change.encode_to_vec()), "it can be read");
    let (index, kind) = (6, EntryKind::ConfChangeV2);
    let data = change.encode_to_vec();
    let entry = LogEntry { index, term: 6, kind, data, checksum: None }.sealed(SHARD);
    let corrupt = LogEntry { term: 7, ..entry.clone() };
    let mut committed =
        CommittedEntries { shard: SHARD, entries: vec![entry], members: Vec::new() };
    replica.apply_conf_changes(&mut committed);
    assert_eq!(committed.members[0].conf_state.voters, [1, 2, 3]);
    assert_eq!(replica.status().role, Role::Follower);
    let mut committed =
        CommittedEntries { shard: SHARD, entries: vec![corrupt], members: Vec::new() };
    replica.apply_conf_changes(&mut committed);
    assert_eq!(committed.members, [], "apply stops at it");
}

#[test]
fn leader_with_invalid_entries_is_eventually_ignored() {
    let mut replica = replica();
    // Messages arrive at time 0, so the vote embargo plays no part.
    let now_ms = crate::lease::VOTE_EMBARGO_MS;
    let poison = with_entries(vec![Entry { data: b"\xff poison".to_vec(), ..entry() }]);
    let mut roles = Vec::new();
    for _ in 0..200 {
        report(&mut replica, 2, MessageType::MsgHeartbeat, |_| {});
        report(&mut replica, 2, MessageType::MsgAppend, &poison);
        replica.tick(now_ms, &Default::default(), &Default::default());
        let role = replica.status().role;
        if roles.last() != Some(&role) {
            roles.push(role);
        }
    }
    // The replica starts an election, and becomes a follower again when it gets no votes.
    assert!(roles.starts_with(&[Role::Follower, Role::Candidate, Role::Follower]), "{roles:?}");
    // Valid entries end the suspicion at once.
    for _ in 0..200 {
        report(&mut replica, 2, MessageType::MsgHeartbeat, |_| {});
        report(&mut replica, 2, MessageType::MsgAppend, &poison);
        report(&mut replica, 2, MessageType::MsgAppend, with_entries(vec![entry()]));
        replica.tick(now_ms, &Default::default(), &Default::default());
    }
    assert_eq!((replica.status().role, replica.status().last_index), (Role::Follower, 6));
}

#[test]
fn message_checksum_covers_every_field() {
    let message = RaftMessage {
        shard: ShardId(1),
        from: ReplicaId(2),
        to: ReplicaId(3),
        payload: b"raft".to_vec(),
        log_floor: 4,
        commit: 5,
        is_catching_up: false,
    };
    let checksum = message_checksum(&message);
    for other in [
        RaftMessage { shard: ShardId(9), ..message.clone() },
        RaftMessage { from: ReplicaId(9), ..message.clone() },
        RaftMessage { to: ReplicaId(9), ..message.clone() },
        RaftMessage { payload: b"rafu".to_vec(), ..message.clone() },
        RaftMessage { log_floor: 9, ..message.clone() },
        RaftMessage { commit: 9, ..message.clone() },
        RaftMessage { is_catching_up: true, ..message.clone() },
    ] {
        assert_ne!(message_checksum(&other), checksum, "{other:?}");
    }
}
