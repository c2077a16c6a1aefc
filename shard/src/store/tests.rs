//! Tests for the data directory, with real files and a real database.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use ledger_shard_core::view::RowWrite;
use rocksdb::Options;
use tempfile::TempDir;

use super::*;
use crate::tests::corruption::flip_first_blocks;

const HERE: ClusterId = ClusterId([7; 16]);
const ELSEWHERE: ClusterId = ClusterId([8; 16]);

fn open(directory: &TempDir) -> Result<Store, OpenError> {
    Store::open(directory.path(), None, &StoreConfig::default())
}

/// Opens the database directly, without this module's checks.
fn raw(directory: &TempDir) -> DB {
    let path = directory.path().join(DATABASE_DIRECTORY);
    let families = Family::ALL.map(Family::name);
    DB::open_cf(&Options::default(), path, families).expect("no one else has it open")
}

#[test]
fn store_keeps_identity_and_counts_boots() {
    let directory = TempDir::new().unwrap();
    let first = open(&directory).unwrap();
    let (id, key) = (first.id(), first.node_key().0);
    assert_eq!(first.boots(), 1);
    assert_ne!(id, StoreId::default());
    first.put_meta(b"founding", b"promise").unwrap();
    drop(first);
    let mode = fs::metadata(directory.path().join("node.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    for boots in 2..4 {
        let again = open(&directory).unwrap();
        assert_eq!((again.id(), again.boots(), again.node_key().0), (id, boots, key));
        assert_eq!(again.meta(b"founding").unwrap().as_deref(), Some(&b"promise"[..]));
    }
    let other = TempDir::new().unwrap();
    let other = open(&other).unwrap();
    assert_ne!(other.id(), id);
    assert_ne!(other.node_key().0, key);
    assert!(!format!("{:?}", other.node_key()).contains(char::is_numeric));
}

#[test]
fn sst_indexes_are_partitioned() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory).unwrap();
    for family in Family::ALL {
        let handle = store.family(family);
        store.db.put_cf(handle, b"key", b"value").unwrap();
        store.flush(&[family]).unwrap();
        let reported = store.db.property_value_cf(handle, "rocksdb.aggregated-table-properties");
        let reported = reported.unwrap().expect("the engine has this property");
        let fragments =
            reported.split(';').find_map(|part| part.trim().strip_prefix("# index partitions="));
        // Check for a property that only partitioned indexes have.
        assert_eq!(fragments, Some("1"), "{}: {reported}", family.name());
    }
}

#[test]
fn open_rejects_locked_directory() {
    let directory = TempDir::new().unwrap();
    let first = open(&directory).unwrap();
    let error = open(&directory).unwrap_err();
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    assert!(error.to_string().contains("the data directory is in use by another server"));
    drop(first);
    open(&directory).expect("dropping the store releases the lock");
}

#[test]
fn store_joins_one_cluster_permanently() {
    let directory = TempDir::new().unwrap();
    let store = Store::open(directory.path(), Some(HERE), &StoreConfig::default()).unwrap();
    assert_eq!(store.cluster().unwrap(), None);
    store.join_cluster(HERE).unwrap();
    store.join_cluster(HERE).unwrap();
    assert_eq!(store.join_cluster(ELSEWHERE), Err(JoinError::OtherCluster { found: HERE }));
    drop(store);
    let rejected = Store::open(directory.path(), Some(ELSEWHERE), &StoreConfig::default());
    match rejected.unwrap_err() {
        OpenError::OtherCluster { found, expected } => {
            assert_eq!((found, expected), (HERE, ELSEWHERE));
        }
        other => panic!("{other}"),
    }
    let store = Store::open(directory.path(), Some(HERE), &StoreConfig::default()).unwrap();
    assert_eq!(store.cluster().unwrap(), Some(HERE));
}

#[test]
fn open_rejects_other_formats() {
    let directory = TempDir::new().unwrap();
    let id = open(&directory).unwrap().id();
    let file = directory.path().join("ledger.identity");
    let written = fs::read(&file).unwrap();
    fs::write(&file, format!("ledger-store 1 {id}\n")).unwrap();
    let older = open(&directory).unwrap_err();
    assert!(matches!(older, OpenError::OlderFormat { found: 1, supported: 2 }), "{older}");
    fs::write(&file, format!("ledger-store 3 {id}\n")).unwrap();
    let is_newer = |error: OpenError| match error {
        OpenError::NewerFormat { found, supported } => assert_eq!((found, supported), (3, 2)),
        other => panic!("{other}"),
    };
    is_newer(open(&directory).unwrap_err());
    fs::write(&file, &written).unwrap();
    {
        let db = raw(&directory);
        let meta = db.cf_handle("meta").unwrap();
        db.put_cf(meta, ROW_FORMAT, 3u32.to_be_bytes()).unwrap();
    }
    is_newer(open(&directory).unwrap_err());
    {
        let mut db = raw(&directory);
        let meta = db.cf_handle("meta").unwrap();
        db.put_cf(meta, ROW_FORMAT, 2u32.to_be_bytes()).unwrap();
        db.create_cf("invented", &Options::default()).unwrap();
    }
    is_newer(open(&directory).unwrap_err());
    raw_without(&directory, "invented");
    assert_eq!(open(&directory).unwrap().id(), id);
}

fn raw_without(directory: &TempDir, family: &str) {
    let path = directory.path().join(DATABASE_DIRECTORY);
    let mut families = Family::ALL.map(Family::name).to_vec();
    families.push(family);
    let mut db = DB::open_cf(&Options::default(), path, families).unwrap();
    db.drop_cf(family).unwrap();
}

#[test]
fn open_rejects_mismatched_or_corrupt_files() {
    let (directory, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    drop((open(&directory).unwrap(), open(&other).unwrap()));
    let path = |name| directory.path().join(name);
    let identity = fs::read(path("ledger.identity")).unwrap();
    fs::copy(other.path().join("ledger.identity"), path("ledger.identity")).unwrap();
    let error = open(&directory).unwrap_err();
    assert!(matches!(error, OpenError::Mismatch { .. }), "{error}");
    for corrupt in [&identity[..identity.len() - 1], b"", b"ledger-store 2 xyz\n", b"\xff\n"] {
        fs::write(path("ledger.identity"), corrupt).unwrap();
        let error = open(&directory).unwrap_err();
        assert!(matches!(error, OpenError::Corrupt { .. }), "{error}");
    }
    fs::write(path("ledger.identity"), &identity).unwrap();
    let key = fs::read(path("node.key")).unwrap();
    fs::write(path("node.key"), &key[1..]).unwrap();
    assert!(matches!(open(&directory).unwrap_err(), OpenError::Corrupt { .. }));
    fs::remove_file(path("node.key")).unwrap();
    assert!(matches!(open(&directory).unwrap_err(), OpenError::KeyMissing { .. }));
    fs::write(path("node.key"), &key).unwrap();
    open(&directory).unwrap();
    fs::remove_dir_all(path(DATABASE_DIRECTORY)).unwrap();
    let error = open(&directory).unwrap_err();
    assert!(matches!(error, OpenError::Mismatch { .. }), "{error}");
}

#[test]
fn open_rejects_corrupt_node_local_rows() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory).unwrap();
    let value: Vec<u8> = (0..=255).collect();
    store.put_meta(b"node/test", &value).unwrap();
    store.flush(&[Family::Meta]).unwrap();
    drop(store);
    flip_first_blocks(directory.path(), Family::Meta);
    let error = open(&directory).unwrap_err();
    assert!(matches!(&error, OpenError::Store(error) if !error.is_transient()), "{error}");
    assert!(Store::find_corrupt(directory.path()).unwrap().is_some());
}

#[test]
fn open_resumes_interrupted_store_creation() {
    let directory = TempDir::new().unwrap();
    let first = open(&directory).unwrap();
    let (id, key) = (first.id(), first.node_key().0);
    drop(first);
    // Interrupted before the identity file: the row in the database has the id.
    fs::remove_file(directory.path().join("ledger.identity")).unwrap();
    assert_eq!(open(&directory).unwrap().id(), id);
    // Interrupted before the database: the key is kept, a new id is generated.
    fs::remove_file(directory.path().join("ledger.identity")).unwrap();
    fs::remove_dir_all(directory.path().join(DATABASE_DIRECTORY)).unwrap();
    let again = open(&directory).unwrap();
    assert_ne!(again.id(), id);
    assert_eq!((again.node_key().0, again.boots()), (key, 1));
}

#[test]
fn meta_rows_are_found_by_prefix() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory).unwrap();
    for (key, value) in [("checkpoint/a", "1"), ("checkpoint/b", "2"), ("checkpoinu", "3")] {
        store.put_meta(key.as_bytes(), value.as_bytes()).unwrap();
    }
    let mut found = Vec::new();
    store
        .scan_meta(b"checkpoint/", &mut |key, value| found.push((key.to_vec(), value.to_vec())))
        .unwrap();
    let expected =
        [(b"checkpoint/a".to_vec(), b"1".to_vec()), (b"checkpoint/b".to_vec(), b"2".to_vec())];
    assert_eq!(found, expected);
    assert_eq!(store.meta(b"absent").unwrap(), None);
}

fn row(family: Family, vault: VaultRef, number: u64, value: &[u8]) -> RowWrite {
    let key = [&vault.to_bytes()[..], &number.to_be_bytes()].concat();
    RowWrite { family, key, value: Some(value.to_vec()) }
}

fn count(store: &Store, family: Family, vault: VaultRef) -> usize {
    let ((from, to), mut count) = (vault_range(vault), 0);
    crate::reads::scan(store, family, &from..&to, &mut |_, _| {
        count += 1;
        true
    })
    .unwrap();
    count
}

#[test]
fn erase_keeps_neighbors_and_rows_of_the_same_batch() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory).unwrap();
    let vaults = [VaultRef::new(1, 6), VaultRef::new(1, 7), VaultRef::new(1, 8)];
    let families = || VAULT_FAMILIES.into_iter().chain([Family::Vaults]);
    let rows: Vec<_> = families()
        .flat_map(|family| vaults.map(|vault| [1, u64::MAX].map(|n| row(family, vault, n, b"1"))))
        .flatten()
        .collect();
    store.write(&rows).unwrap();
    let late = [row(Family::Latest, vaults[1], 5, b"2"), row(Family::Vaults, vaults[1], 1, b"2")];
    store.write_applied(&[vaults[1]], &late).unwrap();
    for (vault, expected) in vaults.into_iter().zip([[2; 6], [1, 0, 0, 0, 0, 2], [2; 6]]) {
        let found: Vec<usize> = families().map(|family| count(&store, family, vault)).collect();
        assert_eq!(found, expected, "{vault}");
    }
}

#[test]
fn reclaim_frees_space_of_erased_vault() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory).unwrap();
    let (gone, stays) = (VaultRef::new(1, 7), VaultRef::new(1, 8));
    for vault in [gone, stays] {
        let rows = (0..2_000u64).map(|number| {
            let value: Vec<u8> = (0..1_000).map(|_| rand::random()).collect();
            row(Family::Latest, vault, number, &value)
        });
        store.write(&rows.collect::<Vec<_>>()).unwrap();
    }
    store.flush(&[Family::Latest]).unwrap();
    let held = |vault| {
        let (from, to) = vault_range(vault);
        store.approximate_bytes(Family::Latest, &from, &to)
    };
    store.write_applied(&[gone], &[]).unwrap();
    assert!(held(gone) > 1_000_000, "the file still holds the deleted rows");
    assert_eq!(count(&store, Family::Latest, gone), 0);
    let before = held(stays);
    assert!(store.reclaim(gone) > 1_000_000);
    assert!(held(gone) < 100_000, "{} bytes are left", held(gone));
    assert!(held(stays) > before / 2);
    assert_eq!(count(&store, Family::Latest, stays), 2_000);
}
