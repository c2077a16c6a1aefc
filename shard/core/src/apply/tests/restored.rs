//! Restoring a vault from its blocks reproduces its rows. An invalid block never makes the vault writable.

use ledger_proof::transaction::AppliedOperation;
use ledger_proof::transaction::{tx_leaf, tx_root};
use ledger_proof::{Recovery, SavedBlock, Transaction};
use ledger_types::{Condition, Dedup, Digest, Operation, Outcome, StateKey};
use proptest::prelude::*;

use super::harness::*;
use super::property::{config, entries, log};
use crate::apply::ApplyConfig;
use crate::command::adopt_vault::AdoptVault;
use crate::command::finish_restore::FinishRestore;
use crate::command::restore_blocks::RestoreBlocks;
use crate::command::{BlockRule, CommandKind, CommandResult, RestoreProgress, RestoreRejection};
use crate::entry::Command;
use crate::rows::{SessionsRow, VaultStatus, decode_sessions_row};
use crate::view::Family;

/// The log epoch of restored vaults.
const LOG_EPOCH: u64 = 9;

/// Exports all blocks of the vault.
fn saved(machine: &Machine) -> Vec<SavedBlock> {
    let block = |height| {
        let transactions = transactions(&machine.rows, vault(), height);
        let transactions = transactions.iter().map(|bytes| Transaction::decode(bytes).unwrap());
        let transactions = transactions.collect();
        SavedBlock { header: machine.header(vault(), height), transactions }
    };
    (0..=machine.vault_row(vault()).height).map(block).collect()
}

fn restore(blocks: &[SavedBlock]) -> Vec<u8> {
    restore_in(LOG_EPOCH, blocks)
}

fn restore_in(log_epoch: u64, blocks: &[SavedBlock]) -> Vec<u8> {
    let blocks = blocks.to_vec();
    let body = RestoreBlocks { log_epoch, retention_blocks: 0, blocks }.encode();
    command_at(vault(), EPOCH, CommandKind::RestoreBlocks, &body)
}

fn finish(last: &SavedBlock) -> Vec<u8> {
    let command = FinishRestore {
        height: last.header.height,
        block_hash: last.header.block_hash(),
        checkpoint_hash: Digest([5; 32]),
        who: "operator".to_owned(),
        why: "the cluster was lost".to_owned(),
    };
    command_at(vault(), EPOCH, CommandKind::FinishRestore, &command.encode())
}

#[track_caller]
fn restored(machine: &mut Machine, command: Vec<u8>) -> Result<RestoreProgress, RestoreRejection> {
    match machine.commands(&[command]).remove(0) {
        CommandResult::Restored(result) => result,
        other => panic!("not a restore result: {other:?}"),
    }
}

fn reached(blocks: usize, is_finished: bool) -> Result<RestoreProgress, RestoreRejection> {
    Ok(RestoreProgress { blocks: blocks as u64, is_finished })
}

/// Returns an empty shard of another cluster, with a different log position and a later time.
fn empty_target_machine(config: ApplyConfig) -> Machine {
    let mut machine = Machine::empty(config);
    machine.time_ns += 1_000_000 * SECOND;
    machine
}

/// The rows that make up the vault's state, its history, its blocks and its clients' counters.
fn content(machine: &Machine) -> Vec<(Family, Vec<u8>, Vec<u8>)> {
    let prefix = vault().to_bytes();
    let mut all = Vec::new();
    for family in [Family::Latest, Family::History, Family::Blocks, Family::Sessions] {
        let rows = machine.rows.family(family).filter(|(key, _)| key.starts_with(&prefix));
        // Idempotency keys are not restored.
        let rows = rows.filter(|(key, value)| {
            family != Family::Sessions
                || matches!(decode_sessions_row(key, value), Ok(SessionsRow::Client(_)))
        });
        all.extend(rows.map(|(key, value)| (family, key.to_vec(), value.to_vec())));
    }
    all
}

fn original() -> Machine {
    let mut machine = Machine::new();
    let later = START_S + 100;
    machine.writes(&[
        keyed(1, &[set("a", "1"), set_until("b", "2", later), relate("doc:1", "owner", "user:x")]),
        keyed(2, &[set("a", "2"), relate("doc:1", "owner", "user:x")]),
    ]);
    machine.write(&keyed(3, &[delete("a"), set("a", "3"), unrelate("doc:1", "owner", "user:x")]));
    machine.time_ns += 101 * SECOND;
    machine.commit(&[set("b", "anew"), set_until("d", "1", START_S + 200)]);
    machine.time_ns += 100 * SECOND;
    machine.commit(&[expire("d", START_S + 200), relate("doc:2", "viewer", "user:y")]);
    machine
}

#[test]
fn restored_vault_continues_from_end_of_snapshot() {
    let original = original();
    let blocks = saved(&original);
    let mut machine = empty_target_machine(ApplyConfig::default());
    assert_eq!(restored(&mut machine, restore(&[])), reached(0, false));
    assert_eq!(restored(&mut machine, restore(&blocks[..2])), reached(2, false));
    let early = machine.commands(&[command(vault(), &write(&[set("a", "9")]))]);
    assert_eq!(early, [CommandResult::VaultRestoring]);
    machine.restart();
    assert_eq!(restored(&mut machine, restore(&blocks)), reached(blocks.len(), false), "repeated");
    assert_eq!(content(&machine), content(&original));
    machine.check(vault());
    let last = blocks.last().unwrap();
    let size = blocks.len() + 1;
    assert_eq!(restored(&mut machine, finish(last)), reached(size, true));
    assert_eq!(restored(&mut machine, finish(last)), reached(size, true), "repeated");
    assert_eq!(restored(&mut machine, restore(&blocks[1..])), reached(size, true), "too late");
    let row = machine.vault_row(vault());
    assert_eq!((row.status, row.log_epoch, row.owner), (VaultStatus::Active, LOG_EPOCH, SHARD));
    assert_eq!(machine.record("b"), original.record("b"), "versions are preserved");
    // The sequence counter of the snapshot's client continues.
    let next = committed(machine.write(&keyed(1, &[set("a", "4")])));
    assert_eq!((next.sequence, next.height, next.repeated), (4, size as u64, false));
    machine.check(vault());

    let chain = saved(&machine);
    let (findings, replay) = machine.replay(vault());
    assert_eq!(findings, []);
    let [(height, recovery)] = replay.recoveries() else { panic!("one recovery") };
    assert_eq!((*height, recovery.log_epoch), (size as u64 - 1, LOG_EPOCH));
    assert_eq!(recovery.from_hash, last.header.block_hash());
    assert!(machine.state(&StateKey::descriptor()).is_some());

    let mut again = empty_target_machine(ApplyConfig::default());
    assert_eq!(
        restored(&mut again, restore_in(LOG_EPOCH + 1, &chain)),
        reached(chain.len(), false)
    );
    assert_eq!(content(&again), content(&machine), "a recovery is restored as well");
}

#[test]
fn restore_reproduces_expired_deletion_recorded_as_not_found() {
    let mut original = Machine::new();
    original.commit(&[set_until("a", "1", START_S + 5)]);
    original.time_ns += 9 * SECOND;
    original.commit(&[delete("a")]);
    let mut blocks = saved(&original);
    let last = blocks.last_mut().unwrap();
    let AppliedOperation::State { outcome, .. } = &mut last.transactions[0].operations[0] else {
        panic!("not a recovery")
    };
    assert_eq!(std::mem::replace(outcome, Outcome::NotFound), Outcome::Expired);
    last.header.tx_root = tx_root(&[tx_leaf(&last.transactions[0].encode())]);
    let block_hash = last.header.block_hash();

    let mut machine = empty_target_machine(ApplyConfig::default());
    assert_eq!(restored(&mut machine, restore(&blocks)), reached(blocks.len(), false));
    assert_eq!(machine.vault_row(vault()).block_hash, block_hash);
}

#[test]
fn restore_with_wrong_block_keeps_vault_unavailable() {
    let blocks = saved(&original());
    let other = |height| Err(RestoreRejection::OtherChain { height });
    let mut machine = empty_target_machine(ApplyConfig::default());
    let gap = Err(RestoreRejection::Gap { height: 1, next: 0 });
    assert_eq!(restored(&mut machine, restore(&blocks[1..])), gap);
    let mut genesis = blocks[0].clone();
    genesis.header.state_keys += 1;
    assert_eq!(restored(&mut machine, restore(&[genesis])), other(0));
    assert_eq!(restored(&mut machine, restore(&blocks[..2])), reached(2, false));
    let gap = Err(RestoreRejection::Gap { height: 3, next: 2 });
    assert_eq!(restored(&mut machine, restore(&blocks[3..])), gap);
    let mut changed = blocks[1].clone();
    changed.header.index += 1;
    assert_eq!(restored(&mut machine, restore(&[changed])), other(1));
    let mut unrelated = blocks[2].clone();
    unrelated.header.previous_hash = Digest::ZERO;
    assert_eq!(restored(&mut machine, restore(&[unrelated])), other(2));
    assert_eq!(restored(&mut machine, finish(&blocks[2])), other(2));
    let mut early = blocks[2].clone();
    early.header.timestamp_ns = blocks[1].header.timestamp_ns - 1;
    assert_eq!(restored(&mut machine, restore(&[early])), other(2));
    let mut forged = blocks[2].clone();
    let transaction = &mut forged.transactions[0];
    let AppliedOperation::State { operation: Operation::SetEntity { value, .. }, .. } =
        &mut transaction.operations[1]
    else {
        panic!("a set")
    };
    *value = b"forged".to_vec();
    forged.header.tx_root = tx_leaf(&transaction.encode());
    let rejected = Err(RestoreRejection::NotReproduced { height: 2 });
    assert_eq!(restored(&mut machine, restore(&[forged.clone()])), rejected);
    assert_eq!(restored(&mut machine, finish(&forged)), other(2));
    assert_eq!(restored(&mut machine, restore(&blocks)), other(2), "it stays closed");
    assert_eq!(machine.vault_row(vault()).status, VaultStatus::Restoring);
    machine.check(vault());
    let mut in_use = Machine::new();
    in_use.commit(&[set("a", "1")]);
    assert_eq!(restored(&mut in_use, finish(&blocks[0])), Err(RestoreRejection::NotRestoring));
    let mut next = saved(&in_use).pop().unwrap();
    (next.header.height, next.header.previous_hash) = (2, next.header.block_hash());
    assert_eq!(restored(&mut in_use, restore(&[next])), Err(RestoreRejection::NotRestoring));
}

/// Restores a chain whose last block is changed, with matching transaction hashes. Returns the rule that it breaks.
fn broken_rule(chain: &[SavedBlock], change: impl FnOnce(&mut SavedBlock)) -> Option<BlockRule> {
    let (last, earlier) = chain.split_last().unwrap();
    let mut last = last.clone();
    change(&mut last);
    let leaves: Vec<_> = last.transactions.iter().map(|one| tx_leaf(&one.encode())).collect();
    last.header.tx_root = tx_root(&leaves);
    let mut machine = empty_target_machine(ApplyConfig::default());
    let mut send = |blocks| {
        let result = restored(&mut machine, restore_in(LOG_EPOCH + 1, blocks));
        (result, content(&machine))
    };
    let (_, before) = send(earlier);
    match send(std::slice::from_ref(&last)) {
        (Err(RestoreRejection::InvalidBlock { rule, .. }), after) => {
            assert_eq!(after, before, "a rejected block leaves nothing behind");
            Some(rule)
        }
        (result, _) => result.map(|_| None).unwrap(),
    }
}

#[test]
fn restore_rejects_sequence_numbers_that_writes_cannot_produce() {
    let chain = &saved(&original())[..3];
    let with = |dedup, assigned| {
        broken_rule(chain, |block| {
            let transaction = &mut block.transactions[0];
            (transaction.dedup, transaction.assigned_sequence) = (dedup, assigned);
        })
    };
    let key = Dedup::IdempotencyKey([3; 16]);
    assert_eq!(with(key, 3), None);
    for assigned in [0, 2, 4, u64::MAX - 1, u64::MAX] {
        assert_eq!(with(key, assigned), Some(BlockRule::Sequence), "{assigned}");
    }
    assert_eq!(with(Dedup::Sequence(3), 3), Some(BlockRule::Sequence), "the other mode");
    let repeated = broken_rule(&chain[..2], |block| block.transactions[1].assigned_sequence = 1);
    assert_eq!(repeated, Some(BlockRule::Sequence), "within one block");
}

#[test]
fn restore_rejects_impossible_times_and_log_positions() {
    let chain = &saved(&original())[..2];
    let never = broken_rule(chain, |block| {
        block.header.timestamp_ns = u64::MAX;
        block.transactions.iter_mut().for_each(|one| one.timestamp_ns = u64::MAX);
    });
    assert_eq!(never, Some(BlockRule::Time));
    let differs = broken_rule(chain, |block| block.transactions[1].timestamp_ns -= 1);
    assert_eq!(differs, Some(BlockRule::Time));
    assert_eq!(broken_rule(chain, |block| block.header.timestamp_ns += 1), Some(BlockRule::Time));
    assert_eq!(broken_rule(chain, |block| block.header.index = 0), Some(BlockRule::LogPosition));
    assert_eq!(broken_rule(chain, |block| block.header.term = 0), Some(BlockRule::LogPosition));
}

#[test]
fn restore_rejects_recovery_that_does_not_continue_the_chain() {
    let blocks = saved(&original());
    let mut machine = empty_target_machine(ApplyConfig::default());
    machine.commands(&[restore(&blocks), finish(blocks.last().unwrap())]);
    let changes: [fn(&mut Recovery); 4] = [
        |recovery| recovery.log_epoch = 0,
        |recovery| recovery.log_epoch = u64::MAX,
        |recovery| recovery.from_height = u64::MAX,
        |recovery| recovery.from_hash = Digest::ZERO,
    ];
    for change in changes {
        let rule = broken_rule(&saved(&machine), |block| {
            let AppliedOperation::Recovery(recovery) = &mut block.transactions[0].operations[0]
            else {
                panic!("a recovery")
            };
            change(recovery);
        });
        assert_eq!(rule, Some(BlockRule::Recovery));
    }
    let rule = broken_rule(&saved(&machine), |block| {
        let transaction = &mut block.transactions[0];
        (transaction.dedup, transaction.assigned_sequence) = (Dedup::Sequence(1), 1);
    });
    assert_eq!(rule, Some(BlockRule::Recovery));
}

#[test]
fn write_in_the_entry_of_a_recovery_passes_audit_and_restore() {
    let blocks = saved(&original());
    let mut machine = empty_target_machine(ApplyConfig::default());
    machine.commands(&[restore(&blocks)]);
    machine.commands(&[finish(blocks.last().unwrap()), command(vault(), &write(&[delete("a")]))]);
    assert_eq!(machine.replay(vault()).0, []);
    assert_eq!(broken_rule(&saved(&machine), |_| ()), None);
}

#[test]
fn replay_accepts_the_highest_log_index() {
    let mut blocks = saved(&original());
    blocks.last_mut().unwrap().header.index = u64::MAX;
    let mut machine = empty_target_machine(ApplyConfig::default());
    machine.commands(&[restore(&blocks)]);
    let mut next = blocks.last().unwrap().header;
    (next.height, next.previous_hash) = (next.height + 1, next.block_hash());
    let findings = machine.replay(vault()).1.block::<Vec<u8>>(&next.encode(), &[]);
    assert!(findings.iter().any(|one| one.kind.name() == "entry_position"), "{findings:?}");
}

#[test]
fn recovery_does_not_take_the_height_of_a_write_in_its_entry() {
    let close = AdoptVault { released: None, log_epoch: LOG_EPOCH }.encode();
    let epoch = EPOCH.next().next();
    let in_epoch = |bytes: Vec<u8>| {
        Command { owner_epoch: epoch, ..Command::decode(&bytes).unwrap() }.encode()
    };
    let rejected = Err(RestoreRejection::OtherChain { height: 0 });
    for (first, finished) in
        [(set("a", "1"), rejected), (set_if("a", "1", Condition::MustExist), reached(2, true))]
    {
        let mut machine = Machine::new();
        let results = machine.commands(&[
            command(vault(), &write(&[first])),
            command_at(vault(), epoch, CommandKind::AdoptVault, &close),
            in_epoch(finish(&saved(&machine)[0])),
            in_epoch(command(vault(), &write(&[set("b", "1")]))),
        ]);
        assert_eq!(results[2], CommandResult::Restored(finished));
        machine.check(vault());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn restore_reproduces_rows_of_random_vaults(
        log in log(),
        sizes in prop::collection::vec(1..6usize, 1..6),
        flush_blocks in 1..8u64,
    ) {
        let mut original = Machine::with(config(256, 1 << 20));
        for entry in entries(&mut original, &log) {
            original.apply_batch(&[entry]);
        }
        let blocks = saved(&original);
        let mut machine = empty_target_machine(config(flush_blocks, 4096));
        let (mut rest, mut sizes) = (&blocks[..], sizes.iter().cycle());
        while !rest.is_empty() {
            let (first, more) = rest.split_at(rest.len().min(*sizes.next().unwrap()));
            let (second, more) = more.split_at(more.len().min(*sizes.next().unwrap()));
            // Two entries in one batch, then a restart.
            let commands = [restore(first), restore(second)];
            let batch: Vec<_> = commands.map(|command| machine.entry(&[command])).into();
            machine.apply_batch(&batch);
            machine.restart();
            rest = more;
        }
        prop_assert_eq!(content(&machine), content(&original));
        let finished = restored(&mut machine, finish(blocks.last().unwrap()));
        prop_assert_eq!(finished, reached(blocks.len() + 1, true));
        machine.check(vault());
        let client = write(&[set("a", "1")]);
        let counted = committed(machine.write(&crate::command::WriteCommand {
            client: "new".to_owned(),
            dedup: Dedup::Sequence(1),
            ..client
        }));
        prop_assert_eq!(counted.height, blocks.len() as u64 + 1);
    }
}
