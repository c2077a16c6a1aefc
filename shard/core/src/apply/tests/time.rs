//! A single skewed clock has no lasting effect on a vault once the cluster time is used again.

use ledger_types::ReplicaId;

use super::harness::*;
use crate::command::CommandKind;
use crate::command::seal_vault::SealVault;
use crate::entry::{EntryBuilder, FEATURE_LEVEL, LogEntry};
use crate::query;

const HOUR: u64 = 3600 * SECOND;
const YEAR: u64 = 365 * 24 * HOUR;

/// Applies an entry with one write that must commit, after `change` has modified the entry.
fn commit_as(machine: &mut Machine, write: Vec<u8>, change: impl FnOnce(&mut LogEntry)) {
    let mut entry = machine.entry(&[write]);
    change(&mut entry);
    let replies = machine.apply_batch(&[entry]).replies;
    let crate::apply::CommandResult::Write(result) = &replies[0].result else { panic!("a write") };
    committed(result.clone());
}

/// Returns the entities that are visible to a reader with a correct clock.
fn visible_entities(machine: &Machine, keys: &[&str], clock_ns: u64) -> Vec<bool> {
    let time_s = query::read_time_s(&machine.rows, vault(), None, clock_ns).unwrap();
    let entity = |key: &&str| query::entity(&machine.rows, vault(), key, None, time_s).unwrap().1;
    keys.iter().map(|key| entity(key).is_some()).collect()
}

#[test]
fn clock_jump_does_not_let_retry_commit_twice() {
    for (jumps, writes, ahead) in [(1, 1, 2 * HOUR), (1, 500, 2 * HOUR), (50, 3, YEAR)] {
        let mut machine = Machine::new();
        let transfer = keyed(1, &[set("balance", "after-transfer-1")]);
        let first = committed(machine.write(&transfer));
        machine.commit(&[set("balance", "after-transfer-2")]);
        for _ in 0..jumps {
            let honest = machine.time_ns;
            machine.time_ns += ahead;
            for _ in 0..writes {
                machine.commit(&[set("other", "x")]);
            }
            machine.time_ns = honest + SECOND;
            machine.commit(&[set("other", "y")]);
            machine.restart();
        }
        let retry = committed(machine.write(&transfer));
        assert_eq!((retry.repeated, retry.height), (true, first.height), "{jumps} {writes}");
        machine.check(vault());
    }
}

#[test]
fn block_time_recovers_from_forward_jump_without_expiring_entities() {
    let mut machine = Machine::new();
    let tomorrow = START_S + 86_400;
    machine.commit(&[set_until("before", "1", tomorrow)]);
    let honest = machine.time_ns;
    machine.time_ns += 10 * YEAR;
    machine.commit(&[set("other", "x")]);
    machine.time_ns = honest + SECOND;
    let after = machine.commit(&[set_until("after", "1", tomorrow)]);
    assert_eq!(machine.header(vault(), after.height).timestamp_ns, honest + SECOND);
    assert_eq!(visible_entities(&machine, &["before", "after"], honest + SECOND), [true, true]);
    // From here on time continues normally, and the chain verifies.
    machine.time_ns += SECOND;
    let next = machine.commit(&[set("other", "y")]);
    assert_eq!(machine.header(vault(), next.height).timestamp_ns, honest + 2 * SECOND);
    machine.check(vault());
    assert_eq!(machine.replay(vault()).0, []);
}

#[test]
fn block_time_does_not_regress_for_small_or_unconfirmed_skew() {
    let time_after = |back: u64, change: fn(&mut LogEntry)| {
        let mut machine = Machine::new();
        machine.time_ns += HOUR;
        machine.commit(&[set("a", "1")]);
        machine.time_ns -= back;
        commit_as(&mut machine, command(vault(), &write(&[set("a", "2")])), change);
        machine.header(vault(), 2).timestamp_ns
    };
    let (before, minute) = ((START_S * SECOND) + HOUR, 60 * SECOND);
    assert_eq!(time_after(minute, |_| {}), before);
    assert_eq!(time_after(minute + 1, |_| {}), before - minute - 1);
    let unconfirmed = |entry: &mut LogEntry| {
        let empty = EntryBuilder::new(ReplicaId(1), 0).under(FEATURE_LEVEL, false).finish();
        entry.data[1..3].copy_from_slice(&empty[1..3]);
    };
    assert_eq!(time_after(HOUR / 2, unconfirmed), before);
}

#[test]
fn estimated_time_does_not_advance_blocks_or_shorten_retention() {
    let guessed = |entry: &mut LogEntry| {
        let empty = EntryBuilder::new(ReplicaId(1), 0).under(FEATURE_LEVEL, false).guessed(true);
        entry.data[1..3].copy_from_slice(&empty.finish()[1..3]);
    };
    let mut machine = Machine::new();
    machine.commit(&[set_until("a", "1", START_S + 86_400)]);
    let (honest, before) = (machine.time_ns, machine.header(vault(), 1).timestamp_ns);
    machine.time_ns += 10 * YEAR;
    commit_as(&mut machine, command(vault(), &write(&[set("b", "1")])), guessed);
    assert_eq!(machine.header(vault(), 2).timestamp_ns, before);
    assert_eq!(visible_entities(&machine, &["a", "b"], honest), [true, true]);
    assert_eq!(machine.replay(vault()).0, []);
    // The vault is idle for a day before it is deleted.
    machine.time_ns = honest + 24 * HOUR;
    let seal = command_at(vault(), EPOCH, CommandKind::SealVault, &SealVault.encode());
    let mut entry = machine.entry(&[seal]);
    guessed(&mut entry);
    machine.apply_batch(&[entry]);
    assert_eq!(machine.vault_row(vault()).deleted_at_ns, honest + 24 * HOUR);
}
