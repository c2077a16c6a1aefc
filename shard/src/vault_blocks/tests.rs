//! Tests for repairing a corrupt block that holds rows of several shards.

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use ledger_shard_core::rows::{block_header_key, raft_local_key};
use ledger_types::OwnerEpoch;
use tempfile::TempDir;

use super::*;
use crate::reads::StoreView;
use crate::tests::open_store;

const SHARDS: [ShardId; 2] = [ShardId(3), ShardId(4)];
/// Vaults that are created while a block is repaired.
const CREATED: u64 = 300;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn value(first: u8) -> Vec<u8> {
    [first].into_iter().chain(0..64).collect()
}

/// The rows of a vault and of its shard's table.
fn vault_of(shard: ShardId, number: u64) -> Rows {
    let vault = VaultRef::new(shard.0, number);
    let line = OwnedRow { owner_epoch: OwnerEpoch(1), state: OwnedState::Active };
    let rows = [(owned_row_key(shard, vault), line.encode()), (vault_row_key(vault), value(1))];
    Rows::from(rows)
}

/// A shard whose vaults have even numbers.
fn shard_of(shard: ShardId, vaults: u64) -> Rows {
    let mut rows = Rows::from([(shard_row_key(shard), value(1))]);
    rows.extend((0..vaults).flat_map(|number| vault_of(shard, 2 * number)));
    rows
}

fn created(number: u64) -> Rows {
    vault_of(SHARDS[0], 2 * number + 1)
}

fn write(store: &Store, rows: &Rows) {
    let mut batch = store.batch(0);
    rows.iter().for_each(|(key, value)| batch.put(Family::Vaults, key, value));
    batch.write().unwrap();
}

/// Replaces the rows of a shard like the installation of a snapshot.
fn rebuild(store: &Store, shard: ShardId, rows: &Rows) {
    let mut batch = store.batch(0);
    let (from, to) = owned_rows_range(shard);
    batch.delete_range(Family::Vaults, &from, &to);
    rows.iter().for_each(|(key, value)| batch.put(Family::Vaults, key, value));
    batch.write().unwrap();
}

/// Changes a byte of the first block of the newest table file.
fn corrupt_newest(directory: &Path) {
    let files = fs::read_dir(directory.join("db")).unwrap().map(|file| file.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|end| end == "sst"));
    let newest = tables.max().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    bytes[60] ^= 1;
    fs::write(&newest, bytes).unwrap();
}

fn repair(store: &Store, wait: &dyn Fn(Duration) -> bool) -> Result<(), NotRepaired> {
    let blocks = VaultBlocks { store, wait };
    let at = blocks.read(&[]).expect_err("a block is damaged");
    blocks.repair(&at)
}

/// Every row that scans find.
fn scanned(store: &Store) -> Rows {
    let mut rows = Rows::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        rows.insert(key.to_vec(), value.to_vec());
        true
    };
    StoreView::live(store).scan(Family::Vaults, &[], END, visit).unwrap();
    rows
}

/// A store with the given shards, a deleted vault, and a vault that waits for its next owner. The corrupt block has
/// rows of all of them.
fn corrupt(
    directory: &Path,
    shards: &[(ShardId, Rows)],
    gone: &[u8],
    waiting: VaultRef,
) -> Arc<Store> {
    let store = open_store(directory);
    write(&store, &Rows::from([(gone.to_vec(), value(0)), (vault_row_key(waiting), value(0))]));
    store.flush(&[Family::Vaults]).unwrap();
    let mut batch = store.batch(0);
    batch.delete(Family::Vaults, gone);
    batch.put(Family::Vaults, &vault_row_key(waiting), &value(1));
    batch.put(Family::Blocks, &block_header_key(waiting, 0), &[1]);
    for (shard, rows) in shards {
        batch.put(Family::Raft, &raft_local_key(*shard), &[1]);
        rows.iter().for_each(|(key, value)| batch.put(Family::Vaults, key, value));
    }
    batch.write().unwrap();
    store.flush(&[Family::Vaults]).unwrap();
    drop(store);
    corrupt_newest(directory);
    open_store(directory)
}

/// Repairs a block while an older view stays open until the third pause. Returns the number of pauses.
fn waits_for_a_view(store: &Store) -> u32 {
    let (earlier, waits) = (Cell::new(Some(StoreView::pinned(store))), Cell::new(0));
    let wait = |_: Duration| {
        waits.set(waits.get() + 1);
        if waits.get() == 3 {
            earlier.set(None);
        }
        false
    };
    repair(store, &wait).unwrap();
    waits.get()
}

fn corrupt_and_repair(vaults: u64) {
    let directory = TempDir::new().unwrap();
    let directory = directory.path();
    let (gone, waiting) = (vault_row_key(VaultRef::new(1, 1)), VaultRef::new(1, 2));
    let mut shards = SHARDS.map(|shard| (shard, shard_of(shard, vaults)));
    let store = corrupt(directory, &shards, &gone, waiting);
    for (rebuilt, (shard, rows)) in shards.iter().enumerate() {
        let Err(NotRepaired::Shards(lost)) = repair(&store, &|_| false) else {
            panic!("rows of shards are missing");
        };
        assert!(lost.into_keys().eq(SHARDS[rebuilt..].iter().copied()), "{shard}");
        rebuild(&store, *shard, rows);
    }
    let kept = repair(&store, &|_| false);
    assert!(matches!(kept, Err(NotRepaired::Unclaimed(_))), "{kept:?}");
    write(&store, &Rows::from([(vault_row_key(waiting), value(1))]));

    // The node creates vaults concurrently, and shuts down between the two steps.
    thread::scope(|scope| {
        scope.spawn(|| (0..CREATED).for_each(|number| write(&store, &created(number))));
        let stopped = repair(&store, &|_| true);
        assert!(matches!(stopped, Err(NotRepaired::Stopped)), "{stopped:?}");
    });
    shards[0].1.extend((0..CREATED).flat_map(created));
    let mut expected = Rows::from([(vault_row_key(waiting), value(1))]);
    expected.extend(shards.iter().flat_map(|(_, rows)| rows.clone()));
    drop(store);
    let store = open_store(directory);
    let stored = |key| StoreView::live(&store).get(Family::Vaults, key).unwrap();
    for (key, value) in &expected {
        assert_eq!(stored(key).as_ref(), Some(value));
    }
    assert_eq!(stored(&gone), None);

    shards.iter().for_each(|(shard, rows)| rebuild(&store, *shard, rows));
    assert_eq!(waits_for_a_view(&store), 3, "the block is kept while an older view is open");
    assert_eq!(scanned(&store), expected);

    let (all, family) = (None::<&[u8]>, store.family(Family::Vaults));
    store.db().compact_range_cf(family, all, all);
    let files = store.db().property_int_value_cf(family, "rocksdb.num-files-at-level0");
    assert_eq!(files, Ok(Some(0)), "the file with the empty block can be compacted");
    assert_eq!(scanned(&store), expected, "nothing depended on what the block hid");
    drop(store);
    assert_eq!(scanned(&open_store(directory)), expected);
}

#[test]
fn repair_of_block_with_all_rows_resurrects_nothing() {
    corrupt_and_repair(2);
}

#[test]
fn repair_of_block_with_some_rows_resurrects_nothing() {
    corrupt_and_repair(200);
}

/// A store with one SST file of these rows, whose first block is corrupt.
fn corrupt_file(directory: &Path, rows: &Rows) -> Arc<Store> {
    let store = open_store(directory);
    write(&store, rows);
    store.flush(&[Family::Vaults]).unwrap();
    drop(store);
    corrupt_newest(directory);
    open_store(directory)
}

#[test]
fn repair_keeps_purged_vault_only_if_previous_owner_has_its_row() {
    let (shard, vault) = (SHARDS[0], VaultRef::new(1, 1));
    let (key, line) = (
        vault_row_key(vault),
        OwnedRow { owner_epoch: OwnerEpoch(2), state: OwnedState::Released },
    );
    let table = Rows::from([
        (shard_row_key(shard), value(1)),
        (owned_row_key(shard, vault), line.encode()),
    ]);
    for waits in [true, false] {
        let directory = TempDir::new().unwrap();
        let store = corrupt_file(directory.path(), &Rows::from([(key.clone(), value(1))]));
        let mut batch = store.batch(0);
        batch.put(Family::Raft, &raft_local_key(shard), &[1]);
        batch.write().unwrap();
        write(&store, &table);
        let Err(NotRepaired::Shards(lost)) = repair(&store, &|_| false) else {
            panic!("expected the repair to wait for the shard");
        };
        assert!(lost.into_keys().eq([shard]));
        // Its snapshot has the vault until another shard has adopted it.
        let mut expected = table.clone();
        expected.extend(waits.then(|| (key.clone(), value(1))));
        rebuild(&store, shard, &expected);
        repair(&store, &|_| false).unwrap();
        assert_eq!(scanned(&store), expected);
    }
}

#[test]
fn repair_finds_last_vault_of_block_by_its_blocks() {
    let directory = TempDir::new().unwrap();
    let (last, next) = (VaultRef::new(1, 1), VaultRef::new(1, 2));
    // The large row ends the block, and no key lies between these two that could tell the blocks apart.
    let rows = [(vault_row_key(last), vec![1; 64 << 10]), (vault_row_key(next), value(1))];
    let store = corrupt_file(directory.path(), &Rows::from(rows));
    let mut batch = store.batch(0);
    batch.put(Family::Blocks, &block_header_key(last, 0), &[1]);
    batch.write().unwrap();
    let next = StoreView::live(&store).get(Family::Vaults, &vault_row_key(next));
    assert_eq!(next.unwrap(), Some(value(1)), "it is in another block");
    let kept = repair(&store, &|_| false);
    assert!(matches!(kept, Err(NotRepaired::Unclaimed(_))), "{kept:?}");
}

#[test]
fn boundary_search_is_exact() {
    let behind = [7; KEY_BYTES];
    let (before, found) = boundary(|key| key < &behind[..]);
    assert_eq!((before[KEY_BYTES - 1], found), (6, behind));
    assert_eq!(boundary(|_| false).0, [0; KEY_BYTES]);
    assert_eq!(boundary(|_| true).1, [u8::MAX; KEY_BYTES]);
}
