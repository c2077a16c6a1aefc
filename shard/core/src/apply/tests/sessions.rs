//! Exactly-once: idempotency keys, sequences, and when keys expire.

use ledger_types::{Condition, Outcome, TxId};

use super::harness::*;
use crate::apply::ApplyConfig;
use crate::command::{CommittedWrite, WriteCommand, WriteResult};
use crate::rows::DedupMode;
use crate::view::Family;

#[test]
fn retry_returns_original_result_and_changed_payload_conflicts() {
    let mut machine = Machine::new();
    let first = keyed(1, &[set("a", "1"), delete("missing")]);
    let reply = committed(machine.write(&first));
    assert_eq!((reply.sequence, reply.repeated), (1, false));
    machine.commit(&[set("a", "9")]);
    for _ in 0..2 {
        // The retry has its own transaction ID; the result carries the original one.
        let retry = WriteCommand { tx_id: TxId([99; 16]), ..first.clone() };
        let again = committed(machine.write(&retry));
        assert_eq!(again, CommittedWrite { repeated: true, ..reply.clone() });
        machine.restart();
    }
    let other = WriteCommand { tx_id: TxId([98; 16]), ..keyed(1, &[set("a", "2")]) };
    let reused = WriteResult::IdempotencyKeyReused { tx_id: TxId([1; 16]), height: 1, sequence: 1 };
    assert_eq!(machine.write(&other), reused);
    let other_actor = WriteCommand { actor: "another".to_owned(), ..first };
    assert_eq!(machine.write(&other_actor), reused, "the actor is part of the payload");
    assert_eq!(machine.record("a").modified_height, 2, "nothing happened twice");
    machine.check(vault());
}

#[test]
fn retry_within_one_entry_or_batch_is_deduplicated() {
    let mut machine = Machine::new();
    let write = keyed(1, &[set("a", "1"), delete("missing")]);
    let results = machine.writes(&[write.clone(), write.clone(), keyed(1, &[set("a", "2")])]);
    let first = committed(results[0].clone());
    assert_eq!(committed(results[1].clone()), CommittedWrite { repeated: true, ..first.clone() });
    let reused = WriteResult::IdempotencyKeyReused { tx_id: TxId([1; 16]), height: 1, sequence: 1 };
    assert_eq!(results[2], reused);
    assert_eq!(machine.header(vault(), 1).tx_count, 1);
    let fresh = keyed(2, &[set("b", "1")]);
    let entries: Vec<_> = (0..2).map(|_| machine.entry(&[command(vault(), &fresh)])).collect();
    let replies = machine.apply_batch(&entries).replies;
    let results: Vec<_> = replies.into_iter().map(|reply| reply.result).collect();
    let [crate::apply::CommandResult::Write(one), crate::apply::CommandResult::Write(two)] =
        &results[..]
    else {
        panic!("two writes, two answers: {results:?}");
    };
    let one = committed(one.clone());
    assert_eq!(committed(two.clone()), CommittedWrite { repeated: true, ..one });
}

#[test]
fn failed_condition_does_not_record_idempotency_key() {
    let mut machine = Machine::new();
    let conditional = keyed(1, &[set_if("a", "2", Condition::MustExist)]);
    assert!(matches!(machine.write(&conditional), WriteResult::ConditionFailed(_)));
    assert_eq!(machine.rows.family(Family::Sessions).count(), 0);
    machine.commit(&[set("a", "1")]);
    let reply = committed(machine.write(&conditional));
    assert_eq!((reply.height, reply.sequence), (2, 1), "it used no sequence");
    assert_eq!(reply.outcomes, [Outcome::Updated]);
}

#[test]
fn sequences_count_strictly_by_one() {
    let mut machine = Machine::new();
    let write = |sequence| numbered(sequence, &[set("a", "1")]);
    assert_eq!(machine.write(&write(0)), WriteResult::SequenceDuplicate { last: 0 });
    assert_eq!(machine.write(&write(2)), WriteResult::SequenceGap { last: 0 });
    assert_eq!(committed(machine.write(&write(1))).sequence, 1);
    let failing = numbered(2, &[set_if("a", "1", Condition::NotExists)]);
    assert!(matches!(machine.write(&failing), WriteResult::ConditionFailed(_)));
    let results = machine.writes(&[write(2), write(2), write(3), write(5)]);
    assert_eq!(committed(results[0].clone()).sequence, 2);
    assert_eq!(results[1], WriteResult::SequenceDuplicate { last: 2 });
    assert_eq!(committed(results[2].clone()).sequence, 3);
    assert_eq!(results[3], WriteResult::SequenceGap { last: 3 });
    machine.restart();
    assert_eq!(machine.write(&write(3)), WriteResult::SequenceDuplicate { last: 3 });
    let sequence = crate::query::client_sequence(&machine.rows, vault(), "client");
    assert_eq!(sequence, Ok(3));
}

#[test]
fn client_has_one_counter_and_cannot_mix_dedup_modes() {
    let mut machine = Machine::new();
    let operations = [set("a", "1")];
    for (key, sequence) in [(1, 1), (2, 2)] {
        assert_eq!(committed(machine.write(&keyed(key, &operations))).sequence, sequence);
    }
    let contract = DedupMode::Keyed;
    let mixed = WriteResult::ContractMixed { contract, last: 2 };
    assert_eq!(machine.write(&numbered(3, &operations)), mixed);
    let other = |write: WriteCommand| WriteCommand { client: "other".to_owned(), ..write };
    assert_eq!(committed(machine.write(&other(numbered(1, &operations)))).sequence, 1);
    let contract = DedupMode::Counted;
    let mixed = WriteResult::ContractMixed { contract, last: 1 };
    assert_eq!(machine.write(&other(keyed(1, &operations))), mixed);
    let third = committed(machine.write(&keyed(3, &operations)));
    assert_eq!(third.sequence, 3, "rising for each client");
}

/// Commits one block per second for the given duration.
fn commit_blocks_for(machine: &mut Machine, seconds: u64) {
    for _ in 0..seconds {
        machine.time_ns += SECOND;
        machine.commit(&[set("b", "1")]);
    }
}

#[test]
fn idempotency_keys_expire_by_block_time_but_counter_remains() {
    let config = ApplyConfig { session_retention_ns: 60 * SECOND, ..ApplyConfig::default() };
    let mut machine = Machine::with(config);
    let write = keyed(1, &[set("a", "1")]);
    committed(machine.write(&write));
    commit_blocks_for(&mut machine, 59);
    assert!(committed(machine.write(&write)).repeated, "not due yet");
    machine.restart();
    commit_blocks_for(&mut machine, 1);
    assert_eq!(machine.vault_row(vault()).session_rows, 0);
    let again = committed(machine.write(&write));
    assert_eq!((again.repeated, again.sequence), (false, 2));
    assert_eq!(machine.vault_row(vault()).session_rows, 1);
    commit_blocks_for(&mut machine, 30);
    let younger = keyed(2, &[set("a", "2")]);
    committed(machine.write(&younger));
    machine.restart();
    commit_blocks_for(&mut machine, 30);
    assert_eq!(machine.vault_row(vault()).session_rows, 1, "only the older one is due");
    assert!(committed(machine.write(&younger)).repeated);
    commit_blocks_for(&mut machine, 29);
    assert!(committed(machine.write(&younger)).repeated);
    commit_blocks_for(&mut machine, 1);
    assert_eq!(machine.vault_row(vault()).session_rows, 0);
    machine.check(vault());
}

#[test]
fn idempotency_keys_are_evicted_oldest_first_at_limit() {
    let config = ApplyConfig { session_rows_max: 3, ..ApplyConfig::default() };
    let mut machine = Machine::with(config);
    for key in 1..=5 {
        committed(machine.write(&keyed(key, &[set("a", "1")])));
    }
    assert_eq!(machine.vault_row(vault()).session_rows, 3);
    assert_eq!(machine.rows.family(Family::Sessions).count(), 4, "three keys and the counter");
    for key in 3..=5 {
        assert!(committed(machine.write(&keyed(key, &[set("a", "1")]))).repeated);
    }
    let forgotten = committed(machine.write(&keyed(1, &[set("a", "1")])));
    assert_eq!((forgotten.repeated, forgotten.sequence), (false, 6));
}
