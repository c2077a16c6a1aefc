//! Tests that the final checks detect incorrect replicas.

use ledger_proof::{Record, hash};
use ledger_shard_core::apply::RecordedCheckpoint;
use ledger_shard_core::rows::{latest_key, owned_row_key, split_latest, vault_row_key};
use ledger_shard_core::view::{RowWrite, StateView as _};
use ledger_types::StateKey;

use super::*;

/// The shard whose rows are corrupted.
const SHARD: ShardId = ShardId(1);

/// What the final checks report after a row was replaced on one replica, or on all.
fn with_another_row(
    world: &mut World,
    is_on_each: bool,
    family: Family,
    key: &[u8],
    value: Option<Vec<u8>>,
) -> (&'static str, String) {
    let members = world.member_places(SHARD).into_iter();
    let places: Vec<usize> =
        if is_on_each { members.collect() } else { members.skip(1).take(1).collect() };
    let disk = &world.nodes[places[0]].disk;
    let right = disk.get(family, key).expect("it is not damaged");
    assert_ne!(right, value, "another row");
    let set = |world: &mut World, value: Option<Vec<u8>>| {
        for &place in &places {
            let row = RowWrite { family, key: key.to_vec(), value: value.clone() };
            world.nodes[place].disk.write_flushed([row]);
        }
    };
    set(world, value);
    world.compare_replicas();
    let found = world.violation.take().expect("a wrong row is found");
    set(world, right);
    world.compare_replicas();
    assert_eq!(world.violation, None, "with the right row again nothing is found");
    (found.invariant, found.detail)
}

/// A vault of the shard, and one of its rows in a column family.
fn vault_and_row(world: &World, family: Family) -> (VaultRef, Vec<u8>, Vec<u8>) {
    let disk = &world.nodes[world.leader_place(SHARD).expect("it has a leader")].disk;
    let vault = world.busiest_vault(SHARD);
    let (from, to) = vault_range(vault);
    let (key, value) = disk.range(family, &from, &to).next().expect("it has rows");
    (vault, key.to_vec(), value.to_vec())
}

#[test]
fn diverged_replica_is_detected() {
    let mut world = World::ended();
    let (_, key, value) = vault_and_row(&world, Family::History);
    let found = with_another_row(&mut world, false, Family::History, &key, None);
    assert_eq!(found.0, "identical replicas", "{found:?}");
    // A history record can only be checked by comparison with the other replicas.
    let mut other = value;
    other[1..9].copy_from_slice(&0u64.to_be_bytes());
    let found = with_another_row(&mut world, false, Family::History, &key, Some(other));
    assert_eq!(found.0, "identical replicas", "{found:?}");
    let (_, key, _) = vault_and_row(&world, Family::Sessions);
    let mut client = key[..16].to_vec();
    client.extend_from_slice(b"\x02nobody");
    let found = with_another_row(&mut world, false, Family::Sessions, &client, Some(vec![1]));
    assert_eq!(found.0, "identical replicas", "{found:?}");
    // In blind mode nothing is recomputed, but blocks are still compared.
    world.options.is_blind = true;
    let (_, key, _) = vault_and_row(&world, Family::Blocks);
    let found = with_another_row(&mut world, false, Family::Blocks, &key, None);
    assert_eq!(found.0, "identical replicas", "{found:?}");
}

#[test]
fn identically_wrong_replicas_are_detected() {
    let mut world = World::ended();
    let (vault, ..) = vault_and_row(&world, Family::Latest);
    let (name, ..) = world.checker.entities(vault)[0];
    let key = latest_key(vault, StateKey::entity(name).as_bytes());
    let place = world.leader_place(SHARD).expect("it has a leader");
    let row = world.nodes[place].disk.get(Family::Latest, &key).expect("it is not damaged");
    let row = row.expect("what the model has is there");
    let (record, value) = split_latest(&row).expect("it is well-formed");
    let mut record = Record::decode(record).expect("it is well-formed");
    let value = [value, b"!"].concat();
    record.value_hash = hash::plain(&value);
    let other = [&record.encode()[..], &value].concat();
    for is_blind in [false, true] {
        // In blind mode only the model finds it, otherwise the state root does.
        world.options.is_blind = is_blind;
        let words = if is_blind { "not " } else { "have root" };
        for wrong in [None, Some(other.clone())] {
            let found = with_another_row(&mut world, true, Family::Latest, &key, wrong);
            assert_eq!(found.0, "contents", "{found:?}");
            assert!(found.1.contains(words), "{found:?}");
        }
    }
    // Lookups never read a key that the model does not have, but the state root includes it.
    world.options.is_blind = false;
    let stray = latest_key(vault, StateKey::entity("nobody wrote this").as_bytes());
    let found = with_another_row(&mut world, true, Family::Latest, &stray, Some(row));
    assert_eq!(found.0, "contents", "{found:?}");
}

#[test]
fn missing_vault_or_wrong_tip_is_detected() {
    let mut world = World::ended();
    world.options.is_blind = true;
    let (vault, ..) = vault_and_row(&world, Family::Latest);
    let owned = owned_row_key(SHARD, vault);
    let found = with_another_row(&mut world, true, Family::Vaults, &owned, None);
    assert_eq!(found.0, "contents", "{found:?}");
    assert!(found.1.contains("owns"), "{found:?}");
    let place = world.leader_place(SHARD).expect("it has a leader");
    let row = query::vault_row(&world.nodes[place].disk, vault).expect("it is there");
    for change in [
        |row: &mut VaultRow| row.height -= 1,
        |row: &mut VaultRow| row.block_hash.0[0] ^= 1,
        |row: &mut VaultRow| row.state_root.0[0] ^= 1,
    ] {
        let mut other = row.clone();
        change(&mut other);
        let key = vault_row_key(vault);
        let found = with_another_row(&mut world, true, Family::Vaults, &key, Some(other.encode()));
        assert_eq!(found.0, "contents", "{found:?}");
        assert!(found.1.contains("ends with"), "{found:?}");
    }
}

#[test]
fn recovery_timeout_is_detected() {
    let mut world = World::ended();
    let since = world.now;
    let place = world.member_places(SHARD)[0];
    let process = world.nodes[place].process.take();
    assert!(process.is_some(), "all of them run");
    world.now = since + RECOVERY_TIMEOUT_US;
    world.check_recovery(since);
    assert_eq!(world.violation, None, "there is still time");
    world.now += 1;
    world.check_recovery(since);
    let found = world.violation.take().expect("too late is found");
    assert_eq!(found.invariant, "cluster recovers", "{found}");
    world.nodes[place].process = process;
    world.check_recovery(since);
    assert_eq!(world.violation, None, "the check passes once the process is back");
}

#[test]
fn checkpoint_of_different_log_is_detected() {
    let mut world = World::ended();
    let place = world.leader_place(SHARD).expect("it has a leader");
    let disk = &world.nodes[place].disk;
    let vault = world.busiest_vault(SHARD);
    let root = |size| query::log_root(disk, vault, size).expect("it has had that size");
    let right = RecordedCheckpoint { vault, size: 3, root: root(3) };
    let wrong = RecordedCheckpoint { vault, size: 3, root: root(2) };
    world.compare_checkpoints(place, &[right]);
    assert_eq!(world.violation, None);
    world.compare_checkpoints(place, &[wrong]);
    let found = world.violation.take().expect("the roots differ");
    assert_eq!(found.invariant, "signed history", "{found:?}");
}
