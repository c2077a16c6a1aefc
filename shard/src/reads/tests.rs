//! Tests for views of a real database.

use ledger_proof::EntryPosition;
use ledger_shard_core::apply::genesis_rows;
use ledger_shard_core::rows::vault_row_key;
use ledger_shard_core::view::{Family, MemoryRows, RowWrite, StateView};
use ledger_types::OwnerEpoch;

use super::*;
use crate::tests::corruption::flip_first_blocks;
use crate::tests::{new_store, open_store};

fn row(key: &[u8], value: Option<&[u8]>) -> RowWrite {
    RowWrite { family: Family::Latest, key: key.to_vec(), value: value.map(<[u8]>::to_vec) }
}

fn scanned(view: &dyn StateView, from: &[u8], to: &[u8], stop_at: usize) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    view.scan(Family::Latest, from, to, &mut |key, value| {
        assert_eq!(key, value);
        found.push(key.to_vec());
        found.len() < stop_at
    })
    .unwrap();
    found
}

#[test]
fn pinned_view_ignores_later_writes() {
    let (_directory, store) = new_store();
    store.write(&[row(b"a", Some(b"1")), row(b"b", Some(b"1"))]).unwrap();
    let (snapshot, live) = (StoreView::pinned(&store), StoreView::live(&store));
    store.write(&[row(b"a", Some(b"2")), row(b"b", None), row(b"c", Some(b"2"))]).unwrap();
    let keys = [b"c".to_vec(), b"a".to_vec(), b"x".to_vec(), b"b".to_vec()];
    let get = |view: &dyn StateView| -> Vec<Option<Vec<u8>>> {
        let all = view.multi_get(Family::Latest, &keys).unwrap();
        let each = keys.iter().map(|key| view.get(Family::Latest, key).unwrap());
        assert_eq!(each.collect::<Vec<_>>(), all);
        all
    };
    let one = |text: &[u8]| Some(text.to_vec());
    assert_eq!(get(&snapshot), [None, one(b"1"), None, one(b"1")]);
    assert_eq!(get(&live), [one(b"2"), one(b"2"), None, None]);
    assert_eq!(live.get(Family::History, b"a").unwrap(), None, "column families are separate");
}

#[test]
fn store_view_matches_in_memory_model() {
    let (_directory, store) = new_store();
    let mut memory = MemoryRows::default();
    let keys: [&[u8]; 7] = [b"", b"\x00", b"a", b"a\x00", b"ab", b"b", b"\xff\xff"];
    let mut batch: Vec<RowWrite> = keys.iter().map(|key| row(key, Some(key))).collect();
    batch.push(row(b"gone", Some(b"gone")));
    batch.push(row(b"gone", None));
    store.write(&batch).unwrap();
    memory.write(batch);
    let (snapshot, live) = (StoreView::pinned(&store), StoreView::live(&store));
    for from in keys {
        for to in keys {
            for stop_at in [1, 2, 100] {
                // The in-memory model rejects an inverted range; the store treats it as empty.
                let expected =
                    if from <= to { scanned(&memory, from, to, stop_at) } else { Vec::new() };
                assert_eq!(scanned(&snapshot, from, to, stop_at), expected, "{from:?}..{to:?}");
                assert_eq!(scanned(&live, from, to, stop_at), expected, "{from:?}..{to:?}");
            }
        }
    }
    let last = |from: &[u8], to: &[u8]| last_key(&store, Family::Latest, from..to).unwrap();
    assert_eq!(last(b"a", b"b"), Some(b"ab".to_vec()));
    assert_eq!(last(b"b", b"a"), None);
    assert_eq!(last(b"c", b"d"), None);
}

#[test]
fn corrupt_block_hides_only_vault_rows_not_rewritten() {
    let position = EntryPosition { shard: 1, term: 1, index: 1, timestamp_ns: 1 };
    let rows_of = |vault| genesis_rows(vault, OwnerEpoch(1), position);
    let vaults: Vec<VaultRef> = (0..200).map(|number| VaultRef::new(1, number)).collect();
    let (directory, store) = new_store();
    for &vault in &vaults {
        store.write(&rows_of(vault)).unwrap();
    }
    store.flush(&[Family::Vaults]).unwrap();
    drop(store);
    flip_first_blocks(directory.path(), Family::Vaults);

    let store = open_store(directory.path());
    store.write(&rows_of(vaults[1])).unwrap();
    let view = StoreView::live(&store);
    let is_readable = |vault: &VaultRef| view.get(Family::Vaults, &vault_row_key(*vault)).is_ok();
    let readable: Vec<VaultRef> = vaults.iter().copied().filter(is_readable).collect();
    assert_eq!((readable[0], readable.last()), (vaults[1], vaults.last()));
    assert!(readable[1] > vaults[2], "the block has several rows");
    let mut found = Vec::new();
    query::each_vault(&view, &mut |vault, _| found.push(vault)).unwrap();
    assert_eq!(found, readable);
}
