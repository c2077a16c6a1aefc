//! The ownership rule, and entries that cause fatal errors.

use ledger_proof::ReadFault;
use ledger_types::{OwnerEpoch, ReplicaId, ShardId, VaultRef};

use super::harness::*;
use crate::apply::{Applier, ApplyConfig, ApplyFault, ApplyOutput, CommandResult};
use crate::command::{CommandKind, WriteResult, check_entry_data};
use crate::effects::CommittedEntries;
use crate::entry::{EntryBuilder, EntryKind, FEATURE_LEVEL, LogEntry};
use crate::rows::{
    ClientRow, DedupMode, OwnedRow, OwnedState, VaultRow, owned_row_key, session_client_key,
    session_key, shard_row_key, vault_row_key,
};
use crate::view::{Family, RowWrite, StateView as _};

#[test]
fn command_for_wrong_epoch_or_vault_is_rejected() {
    let mut machine = Machine::new();
    let body = write(&[set("a", "1")]).encode();
    let later = command_at(vault(), OwnerEpoch(2), CommandKind::Write, &body);
    let unknown = command(VaultRef::new(1, 2), &write(&[set("a", "1")]));
    let results = machine.commands(&[later, unknown, create_vault(vault())]);
    assert_eq!(results[0], CommandResult::WrongShard { owner_epoch: Some(EPOCH) });
    assert_eq!(results[1], CommandResult::UnknownVault);
    let header = machine.header(vault(), 0).encode();
    assert_eq!(
        results[2],
        CommandResult::VaultCreated { header },
        "creating again changes nothing"
    );
    assert_eq!(machine.vault_row(vault()).height, 0);
}

#[test]
fn command_scope_separates_system_vault_from_client_vaults() {
    let mut machine = Machine::new();
    let body = write(&[set("a", "1")]).encode();
    let results = machine.commands(&[
        command_at(VaultRef::SYSTEM, EPOCH, CommandKind::Write, &body),
        create_vault(VaultRef::new(0, 1)),
        command_at(vault(), EPOCH, CommandKind::System, b"anything"),
    ]);
    assert_eq!(results, vec![CommandResult::UnknownVault; 3]);
}

#[test]
fn released_vault_is_not_recreated() {
    let mut machine = Machine::empty(Default::default());
    let owned = OwnedRow { owner_epoch: OwnerEpoch(4), state: OwnedState::Released };
    let (family, key) = (Family::Vaults, owned_row_key(SHARD, vault()));
    machine.rows.write([RowWrite { family, key, value: Some(owned.encode()) }]);
    let results =
        machine.commands(&[create_vault(vault()), command(vault(), &write(&[set("a", "1")]))]);
    let wrong = CommandResult::WrongShard { owner_epoch: Some(OwnerEpoch(4)) };
    assert_eq!(results, [wrong.clone(), wrong]);
}

#[test]
fn vault_can_be_created_and_written_in_one_entry() {
    let mut machine = Machine::empty(Default::default());
    let results =
        machine.commands(&[create_vault(vault()), command(vault(), &write(&[set("a", "1")]))]);
    assert!(matches!(results[0], CommandResult::VaultCreated { .. }));
    assert!(matches!(results[1], CommandResult::Write(_)));
    assert_eq!(machine.vault_row(vault()).height, 1);
    machine.check(vault());
}

#[test]
fn replayed_entries_change_nothing_and_return_no_results() {
    let mut machine = Machine::empty(Default::default());
    let mut entries = vec![machine.entry(&[create_vault(vault())])];
    for key in 1..=4 {
        let appended = write(&[set("a", &key.to_string()), set(&format!("k{key}"), "1")]);
        entries.push(machine.entry(&[command(vault(), &appended)]));
    }
    entries.push(LogEntry { data: Vec::new(), ..machine.entry(&[]) });
    machine.apply_batch(&entries);
    let before = machine.rows.clone();
    for from in 0..entries.len() {
        machine.restart();
        let output = machine.apply_batch(&entries[from..]);
        assert!(output.replies.is_empty() && output.blocks.is_empty());
        assert_eq!(machine.rows, before);
    }
}

#[test]
fn vault_that_survives_shard_rebuild_reenters_ownership_table() {
    let mut machine = Machine::new();
    let (other, before) = (VaultRef::new(1, 2), machine.rows.clone());
    let entries = [create_vault(other), command(other, &write(&[set("a", "1")]))]
        .map(|command| machine.entry(&[command]));
    machine.apply_batch(&entries);
    let after = machine.rows.clone();
    // The snapshot predates the vault, and the rebuild failed to read the old ownership table.
    for key in [shard_row_key(SHARD), owned_row_key(SHARD, other)] {
        let (family, value) = (Family::Vaults, before.get(Family::Vaults, &key).unwrap());
        machine.rows.write([RowWrite { family, key, value }]);
    }
    machine.restart();
    for entry in entries {
        assert!(machine.apply_batch(&[entry]).blocks.is_empty(), "the vault has it already");
        let line = machine.rows.get(Family::Vaults, &owned_row_key(SHARD, other)).unwrap();
        assert!(line.is_some(), "the ownership table lists the vault from its first entry on");
    }
    assert_eq!(machine.rows, after);
}

#[test]
fn write_of_client_at_the_highest_sequence_is_rejected() {
    let mut machine = Machine::new();
    let row = ClientRow { last_sequence: u64::MAX - 1, contract: DedupMode::Keyed };
    let (family, key) = (Family::Sessions, session_client_key(vault(), "client"));
    machine.rows.write([RowWrite { family, key, value: Some(row.encode()) }]);
    assert_eq!(committed(machine.write(&keyed(1, &[set("a", "1")]))).sequence, u64::MAX);
    assert_eq!(machine.write(&keyed(2, &[set("a", "2")])), WriteResult::SequenceExhausted);
}

#[test]
fn vault_with_the_highest_id_is_not_created() {
    let (mut machine, last) = (Machine::new(), VaultRef::new(u64::MAX, u64::MAX));
    let results = machine.commands(&[create_vault(last), command(last, &write(&[set("a", "1")]))]);
    assert_eq!(results, vec![CommandResult::UnknownVault; 2]);
}

#[test]
fn corrupt_session_state_returns_error_without_panic() {
    let is_corrupt = |change: &dyn Fn(&mut Machine) -> RowWrite| {
        let mut machine = Machine::with(ApplyConfig { session_rows_max: 1, ..Default::default() });
        let row = change(&mut machine);
        machine.rows.write([row]);
        machine.restart();
        let entry = machine.entry(&[command(vault(), &keyed(1, &[set("a", "1")]))]);
        matches!(machine.try_batch(&[entry]), Err(ApplyFault::Read(ReadFault::Corrupt { .. })))
    };
    let vault_row = |row: VaultRow| RowWrite {
        family: Family::Vaults,
        key: vault_row_key(vault()),
        value: Some(row.encode()),
    };
    assert!(is_corrupt(&|machine| {
        vault_row(VaultRow { session_floor_height: u64::MAX, ..machine.vault_row(vault()) })
    }));
    assert!(is_corrupt(&|machine| {
        machine.commit(&[set("b", "1")]);
        let row = machine.vault_row(vault());
        vault_row(VaultRow { session_rows: u64::MAX, session_floor_height: 1, ..row })
    }));
    assert!(is_corrupt(&|machine| {
        // The key of a transaction in the next block.
        let mut ahead = Machine::new();
        ahead.write(&keyed(1, &[set("a", "1")]));
        assert_eq!(machine.vault_row(vault()).height, 0);
        let (family, key) = (Family::Sessions, session_key(vault(), "client", &[1; 16]));
        RowWrite { value: ahead.rows.get(family, &key).unwrap(), family, key }
    }));
}

#[test]
fn entry_below_minimum_feature_level_is_rejected() {
    let mut data = EntryBuilder::new(ReplicaId(1), 0).finish();
    assert_eq!(check_entry_data(&data, FEATURE_LEVEL), Ok(()));
    data[1..3].copy_from_slice(&(crate::entry::FEATURE_LEVEL_MIN - 1).to_be_bytes());
    assert!(check_entry_data(&data, FEATURE_LEVEL).is_err());
}

#[test]
fn invalid_entries_stop_the_replica() {
    let mut stopped = Vec::new();
    let mut stop = |change: &dyn Fn(&mut Machine) -> LogEntry| {
        let mut machine = Machine::new();
        let entry = change(&mut machine);
        stopped.push(machine.try_batch(&[entry]).expect_err("the entry is not known"));
    };
    stop(&|machine| LogEntry { kind: EntryKind::ConfChangeV2, ..machine.entry(&[]) });
    stop(&|machine| {
        let mut entry = machine.entry(&[]);
        entry.data[1..3].copy_from_slice(&9u16.to_be_bytes());
        entry
    });
    stop(&|machine| {
        let mut unknown = create_vault(vault());
        unknown[0] = 200;
        machine.entry(&[unknown])
    });
    stop(&|machine| machine.entry(&[command_at(vault(), EPOCH, CommandKind::Write, b"\x09")]));
    stop(&|machine| {
        machine.last_index += 1;
        machine.entry(&[])
    });
    use ApplyFault::*;
    assert!(matches!(stopped[0], Members { index: 7, .. }));
    assert!(matches!(stopped[1], FeatureLevel { level: 9, .. }));
    assert!(matches!(stopped[2], UnknownCommand { kind: 200, .. }));
    assert!(matches!(stopped[3], Decode { index: 7, .. }));
    assert!(matches!(stopped[4], Gap { applied: 6, found: 8, .. }));
    let other = ShardId(8);
    let data = EntryBuilder::new(ReplicaId(1), 0).finish();
    let entry = LogEntry { index: 6, term: 6, kind: EntryKind::Normal, data, checksum: None };
    let committed = [CommittedEntries { shard: other, entries: vec![entry], members: Vec::new() }];
    let fault = Applier::new(Default::default()).apply(
        &committed,
        &Machine::new().rows,
        &mut ApplyOutput::default(),
    );
    assert_eq!(fault, Err(UnknownShard(other)));
}
