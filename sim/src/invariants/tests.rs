//! Tests that each invariant rejects violations and accepts everything else.

use ledger_shard_core::apply::{CommandResult, NewBlock};
use ledger_shard_core::command::{CommittedWrite, WriteResult};
use ledger_shard_core::effects::Replica;
use ledger_shard_core::entry::{EntryKind, LogEntry};
use ledger_types::{Digest, NodeId, TxId};

use super::*;
use crate::workload::DeletionStep;

const SHARD: ShardId = ShardId(1);

fn name(outcome: CheckResult) -> &'static str {
    outcome.err().map_or("", |(name, _)| name)
}

fn replicas() -> Vec<Replica> {
    (1..=3).map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) }).collect()
}

fn started() -> Checker {
    let mut checker = Checker::new(false);
    for id in 1..=3 {
        let record = ReplicaBoot::new_shard(SHARD, ReplicaId(id), replicas());
        assert_eq!(name(checker.booted(&record)), "");
    }
    checker
}

fn entry(index: u64, term: u64, data: &[u8]) -> LogEntry {
    LogEntry { index, term, kind: EntryKind::Normal, data: data.to_vec(), checksum: None }
}

fn persist(entries: Vec<LogEntry>, hard_state: HardState) -> Persist {
    let (ready, hard_state) = (1, Some(hard_state));
    Persist { shard: SHARD, ready, hard_state, entries, delete: None, must_sync: true }
}

fn hard_state(term: u64, vote: u64) -> HardState {
    HardState { term, vote, commit: 5 }
}

fn message(kind: u64, from: u64, to: u64, term: u64, index: u64) -> RaftMessage {
    let payload = WireMessage { kind, to, from, term, index, ..WireMessage::default() };
    let (from, to, payload) = (ReplicaId(from), ReplicaId(to), payload.encode_to_vec());
    RaftMessage { shard: SHARD, from, to, payload, ..RaftMessage::default() }
}

fn status(id: u64, role: Role, term: u64) -> ReplicaStatus {
    ReplicaStatus {
        shard: SHARD,
        replica_id: ReplicaId(id),
        role,
        term,
        commit: 9,
        applied: 8,
        last_index: 10,
        conf_state: ConfState { voters: vec![1, 2, 3], ..ConfState::default() },
        first_index: 6,
        ..ReplicaStatus::default()
    }
}

fn committed(entries: Vec<LogEntry>) -> CommittedEntries {
    CommittedEntries { shard: SHARD, entries, members: Vec::new() }
}

#[test]
fn vote_is_durable_before_sending_and_unique_per_term() {
    let mut checker = started();
    let vote = |to| message(VOTE_RESPONSE, 1, to, 6, 0);
    assert_eq!(name(checker.sent(&vote(2))), "voted before durable");
    checker.persisted(ReplicaId(1), &persist(Vec::new(), hard_state(6, 2)));
    assert_eq!(name(checker.sent(&vote(2))), "");
    assert_eq!(name(checker.sent(&vote(3))), "voted before durable");
    checker.persisted(ReplicaId(1), &persist(Vec::new(), hard_state(6, 3)));
    assert_eq!(name(checker.sent(&vote(3))), "one vote per term");
}

#[test]
fn ack_requires_durable_entries_and_live_replica() {
    let mut checker = started();
    let ack = |term, index| message(APPEND_RESPONSE, 2, 1, term, index);
    assert_eq!(name(checker.sent(&ack(5, 5))), "");
    assert_eq!(name(checker.sent(&ack(5, 7))), "acknowledged before durable");
    assert_eq!(name(checker.sent(&ack(6, 5))), "acknowledged before durable");
    let entries = vec![entry(6, 6, b"a"), entry(7, 6, b"b")];
    checker.persisted(ReplicaId(2), &persist(entries, hard_state(6, 0)));
    assert_eq!(name(checker.sent(&ack(6, 7))), "");
    assert_eq!(name(checker.sent(&ack(6, 8))), "acknowledged before durable");
    checker.buried(ReplicaId(2));
    assert_eq!(name(checker.sent(&ack(6, 6))), "removed replicas stay stopped");
}

/// Seeds 717038 and 806636: entries of a term, and those of the next term that replaced them, became durable in one
/// sync, and the acknowledgement of the first was sent after it.
#[test]
fn ack_of_past_term_is_allowed_but_not_of_future_term() {
    let mut checker = started();
    let ack = |term, index| message(APPEND_RESPONSE, 2, 1, term, index);
    checker.persisted(ReplicaId(2), &persist(vec![entry(6, 7, b"c")], hard_state(7, 0)));
    assert_eq!(name(checker.sent(&ack(6, 8))), "");
    assert_eq!(name(checker.sent(&ack(7, 6))), "");
    assert_eq!(name(checker.sent(&ack(7, 7))), "acknowledged before durable");
    assert_eq!(name(checker.sent(&ack(8, 6))), "acknowledged before durable", "future term");
}

#[test]
fn restart_preserves_durable_state() {
    let mut checker = started();
    checker.persisted(ReplicaId(2), &persist(vec![entry(6, 6, b"a")], hard_state(6, 3)));
    let mut record = ReplicaBoot::new_shard(SHARD, ReplicaId(2), replicas());
    let lost = "hard state is kept";
    for (term, vote, expected) in [(6, 3, ""), (6, 1, lost), (7, 4, ""), (7, 0, lost)] {
        record.hard_state = HardState { term, vote, ..HardState::default() };
        assert_eq!(name(checker.booted(&record)), expected, "term {term}, vote {vote}");
    }
    record.hard_state.term = 6;
    assert_eq!(name(checker.booted(&record)), "hard state is kept");
    record.hard_state.term = 8;
    record.applied += 3;
    assert_eq!(name(checker.booted(&record)), "");
    record.applied -= 1;
    assert_eq!(name(checker.booted(&record)), "monotonic applied index");
    checker.applied_durably(ReplicaId(2), record.applied + 1);
    assert_eq!(name(checker.booted(&record)), "monotonic applied index");
}

#[test]
fn leader_is_unique_per_term_and_elected_by_quorum() {
    let mut checker = started();
    assert_eq!(name(checker.status(&status(1, Role::Leader, 6))), "elected by a quorum");
    let mut checker = started();
    checker.persisted(ReplicaId(2), &persist(Vec::new(), hard_state(6, 1)));
    assert_eq!(name(checker.sent(&message(VOTE_RESPONSE, 2, 1, 6, 0))), "");
    assert_eq!(name(checker.status(&status(1, Role::Leader, 6))), "");
    assert_eq!(name(checker.status(&status(1, Role::Leader, 6))), "");
    assert_eq!(name(checker.status(&status(3, Role::Leader, 6))), "one leader per term");
}

#[test]
fn joint_configuration_needs_both_quorums() {
    let mut checker = started();
    for voter in [2, 4] {
        let record = ReplicaBoot::new_shard(SHARD, ReplicaId(voter), replicas());
        assert_eq!(name(checker.booted(&record)), "");
        checker.persisted(ReplicaId(voter), &persist(Vec::new(), hard_state(6, 1)));
    }
    let mut joint = status(1, Role::Leader, 6);
    joint.conf_state = ConfState { voters: vec![1, 4, 5], ..ConfState::default() };
    joint.conf_state.voters_outgoing = vec![1, 2, 3];
    assert_eq!(name(checker.sent(&message(VOTE_RESPONSE, 4, 1, 6, 0))), "");
    assert_eq!(name(checker.status(&joint)), "elected by a quorum");
    joint.term = 7;
    for voter in [2, 4] {
        checker.persisted(ReplicaId(voter), &persist(Vec::new(), hard_state(7, 1)));
        assert_eq!(name(checker.sent(&message(VOTE_RESPONSE, voter, 1, 7, 0))), "");
    }
    assert_eq!(name(checker.status(&joint)), "");
}

#[test]
fn committed_entries_match_and_are_durable_on_a_quorum() {
    let mut checker = started();
    let seen = |role| SeenStatus {
        replica_id: ReplicaId(1),
        role,
        term: 6,
        conf: ConfState { voters: vec![1, 2, 3], ..ConfState::default() },
        conf_before: ConfState::default(),
    };
    let first = committed(vec![entry(6, 6, b"a")]);
    assert_eq!(name(checker.committed(&first, Some(&seen(Role::Follower)))), "");
    assert_eq!(
        name(checker.committed(&first, Some(&seen(Role::Leader)))),
        "committed before durable"
    );
    for id in [1, 3] {
        let persist = persist(vec![entry(6, 6, b"a")], hard_state(6, 1));
        checker.persisted(ReplicaId(id), &persist);
    }
    assert_eq!(name(checker.committed(&first, Some(&seen(Role::Leader)))), "");
    for other in [entry(6, 6, b"b"), entry(6, 7, b"a"), entry(8, 6, b"c")] {
        assert_eq!(name(checker.committed(&committed(vec![other]), None)), "committed prefix");
    }
    assert_eq!(checker.last_committed(SHARD), 6);
}

#[test]
fn indexes_are_ordered_and_logs_bounded() {
    let mut checker = started();
    let follower = |applied, commit| {
        let mut one = status(1, Role::Follower, 6);
        (one.applied, one.commit, one.last_index) = (applied, commit, 2_000);
        one
    };
    assert_eq!(name(checker.check_status(&follower(9, 8), 10)), "index order");
    assert_eq!(name(checker.check_status(&follower(9, 2_001), 10)), "index order");
    assert_eq!(name(checker.check_status(&follower(100, 100), 10)), "");
    assert_eq!(name(checker.check_status(&follower(99, 100), 10)), "monotonic applied index");
    let long = follower(1_000, 1_000);
    let held = ReplicaStatus { is_log_held: true, ..long.clone() };
    let mut checks = |status: &ReplicaStatus| {
        let outcomes = (0..=LONG_CHECKS_MAX).map(|_| name(checker.check_status(status, 10)));
        outcomes.filter(|name| !name.is_empty()).collect::<Vec<_>>()
    };
    assert!(checks(&held).is_empty(), "a snapshot in transit needs the log");
    assert_eq!(checks(&long), ["bounded log"]);
}

/// A block of the first vault.
fn block(height: u64, root: u8) -> NewBlock {
    NewBlock {
        vault: VaultRef::new(1, 0),
        height,
        block_hash: Digest([1; 32]),
        state_root: Digest([root; 32]),
        timestamp_ns: 0,
        soonest_expiry: None,
    }
}

#[test]
fn block_is_unique_per_height() {
    let mut checker = Checker::new(false);
    assert_eq!(name(checker.block(&block(1, 1), &[], &mut [])), "one block per height");
    assert_eq!(name(checker.block(&block(0, 1), &[], &mut [])), "");
    assert_eq!(name(checker.block(&block(0, 1), &[], &mut [])), "");
    assert_eq!(name(checker.block(&block(0, 2), &[], &mut [])), "one block per height");
    assert_eq!(name(checker.block(&block(1, 1), &[], &mut [])), "chain", "it has no body");
}

#[test]
fn responses_are_checked_against_the_chain() {
    let reported = |height| {
        CommandResult::Write(WriteResult::Committed(CommittedWrite {
            tx_id: TxId([1; 16]),
            height,
            tx_index: 0,
            sequence: 0,
            outcomes: Vec::new(),
            repeated: false,
        }))
    };
    let requested = |placed, floor| crate::workload::TrackedRequest::for_test(placed, floor);
    let mut checker = Checker::new(false);
    assert_eq!(
        name(checker.replied(&requested(None, 0), 0, &reported(3))),
        "correct responses",
        "not in the chain"
    );
    assert_eq!(
        name(checker.replied(&requested(Some((4, 0)), 0), 0, &reported(3))),
        "correct responses"
    );
    assert_eq!(
        name(checker.replied(&requested(Some((3, 0)), 3), 0, &reported(3))),
        "correct responses",
        "too old"
    );
    let last = CommandResult::Write(WriteResult::SequenceDuplicate { last: 7 });
    assert_eq!(name(checker.replied(&requested(None, 0), 0, &last)), "correct responses");
    assert_eq!(
        name(checker.replied(&requested(None, 0), 0, &CommandResult::UnknownVault)),
        "correct responses"
    );
    assert_eq!(name(checker.replied(&requested(Some((3, 0)), 2), 0, &reported(3))), "");
    assert_eq!(checker.known_height(VaultRef::new(1, 0)), 3);
    assert_eq!(name(checker.read(&requested(None, 3), 2, None)), "fresh reads");
    let wrong = (3, b"nobody wrote this".to_vec());
    assert_eq!(name(checker.read(&requested(None, 3), 3, Some(&wrong))), "correct reads");
    assert_eq!(name(checker.read(&requested(None, 3), 3, None)), "");
}

#[test]
fn vault_deletion_is_requested_and_permanent() {
    let vault = VaultRef::new(1, 0);
    let requested = |ending, is_late| {
        let mut requested = crate::workload::TrackedRequest::for_test(None, 0);
        (requested.ending, requested.is_late) = (ending, is_late);
        requested
    };
    let (delete, purge) = (Some(DeletionStep::Delete), Some(DeletionStep::Purge));
    let mut checker = Checker::new(false);
    let reported = |checker: &mut Checker, ending, is_late, result: &CommandResult| {
        name(checker.replied(&requested(ending, is_late), 0, result))
    };
    assert_eq!(name(checker.block(&block(0, 1), &[], &mut [])), "");
    // The deletion has not been requested yet.
    assert_eq!(
        reported(&mut checker, None, false, &CommandResult::VaultDeleted),
        "correct responses"
    );
    let mut checker = Checker::new(false);
    assert_eq!(name(checker.block(&block(0, 1), &[], &mut [])), "");
    checker.record_deletion_request(vault, DeletionStep::Purge, 5);
    assert_eq!(reported(&mut checker, purge, false, &CommandResult::VaultNotDeleted), "");
    assert_eq!(
        reported(&mut checker, None, false, &CommandResult::VaultNotDeleted),
        "correct responses"
    );
    assert!(!checker.may_be_purged(vault), "it is not deleted");
    checker.record_deletion_request(vault, DeletionStep::Delete, 7);
    assert_eq!(checker.delete_requested(vault), Some(7));
    assert_eq!(reported(&mut checker, None, false, &CommandResult::VaultDeleted), "");
    assert_eq!(reported(&mut checker, delete, true, &CommandResult::VaultDeleted), "");
    assert!(checker.is_ended(vault) && checker.may_be_purged(vault) && !checker.is_purged(vault));
    assert_eq!(
        reported(&mut checker, purge, true, &CommandResult::VaultNotDeleted),
        "correct responses"
    );
    assert_eq!(
        reported(&mut checker, None, true, &CommandResult::CheckpointRecorded),
        "correct responses"
    );
    assert_eq!(name(checker.block(&block(1, 1), &[], &mut [])), "no blocks after deletion");
    assert_eq!(name(checker.block(&block(0, 1), &[], &mut [])), "", "another replica seals it");
    assert_eq!(reported(&mut checker, purge, true, &CommandResult::VaultPurged), "");
    assert!(checker.is_purged(vault));
}
