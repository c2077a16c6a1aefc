//! Tests that verification rejects each kind of snapshot corruption with a specific error.

use ledger_proof::{Record, TreeAnchor, hash};
use ledger_shard_core::integrity::IssueKind;
use ledger_shard_core::key_values::{key_value_at, key_value_header};
use ledger_shard_core::rows::{
    LogNodeRow, RetiredPage, TreeRow, VaultRow, VaultStatus, block_body_key, block_header_key,
    block_log_node_key, latest_key, owned_row_key, retired_page_key, split_tree_key,
    tree_anchor_key, tree_page_key, vault_row_key,
};
use ledger_shard_core::snapshot::SnapshotFile;
use ledger_types::StateKey;

use super::super::files::file_path;
use super::*;

/// An in-memory snapshot that tests can corrupt.
#[derive(Clone)]
struct SnapshotParts {
    manifest: SnapshotManifest,
    files: Vec<Vec<u8>>,
}

fn loose() -> SnapshotParts {
    let (_source, snapshots, manifest) = offered();
    let directory = snapshots.outgoing_directory(manifest.id);
    let files = (0..manifest.files.len() as u32)
        .map(|file| fs::read(file_path(&directory, file)).unwrap())
        .collect();
    SnapshotParts { manifest, files }
}

fn records(bytes: &[u8]) -> Rows {
    let (mut rows, mut at) = (Rows::new(), 0);
    while at < bytes.len() {
        let place = key_value_at(bytes, at).unwrap();
        let (key, value) = (place.key_at..place.value_at, place.value_at..place.end);
        rows.push((bytes[key].to_vec(), bytes[value].to_vec()));
        at = place.end;
    }
    rows
}

impl SnapshotParts {
    /// The first file of a column family.
    fn file_of(&self, family: Family) -> usize {
        self.manifest.files.iter().position(|file| file.family == family).unwrap()
    }

    /// Updates the manifest for a file's bytes.
    fn fix(&mut self, file: usize) {
        let (bytes, line) = (&self.files[file], &mut self.manifest.files[file]);
        line.bytes = bytes.len() as u64;
        line.digest = hash::plain(bytes);
    }

    /// Modifies the rows of a column family, merges them into one file, and updates the manifest.
    fn change(&self, family: Family, change: impl FnOnce(&mut Rows)) -> SnapshotParts {
        let mut rows = Rows::new();
        let (mut lines, mut files) = (Vec::new(), Vec::new());
        for (line, bytes) in self.manifest.files.iter().zip(&self.files) {
            match line.family == family {
                true => rows.extend(records(bytes)),
                false => {
                    lines.push(*line);
                    files.push(bytes.clone());
                }
            }
        }
        change(&mut rows);
        let mut bytes = Vec::new();
        for (key, value) in &rows {
            bytes.extend_from_slice(&key_value_header(key.len(), value.len()));
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value);
        }
        let digest = hash::plain(&bytes);
        let (count, len) = (rows.len() as u64, bytes.len() as u64);
        let at = lines.iter().filter(|line| line.family < family).count();
        if count > 0 {
            lines.insert(at, SnapshotFile { family, rows: count, bytes: len, digest });
            files.insert(at, bytes);
        }
        SnapshotParts {
            manifest: SnapshotManifest { files: lines, ..self.manifest.clone() },
            files,
        }
    }

    /// Returns a copy of the snapshot without the row with this key.
    fn without(&self, family: Family, key: &[u8]) -> SnapshotParts {
        self.change(family, |rows| {
            let before = rows.len();
            rows.retain(|(found, _)| found != key);
            assert_eq!(rows.len(), before - 1);
        })
    }

    /// Changes the row of the second vault.
    fn change_row(&self, change: impl FnOnce(&mut VaultRow)) -> SnapshotParts {
        self.change(Family::Vaults, |rows| {
            let value = value_at(rows, &vault_row_key(VAULTS[1]));
            let mut row = VaultRow::decode(value).unwrap();
            change(&mut row);
            *value = row.encode();
        })
    }

    /// Receives and verifies the snapshot on a new replica.
    fn receive(&self) -> Result<(), SnapshotError> {
        let directory = TempDir::new().unwrap();
        let metrics = Arc::new(Metrics::default());
        let snapshots =
            SnapshotStore::open(directory.path(), CLUSTER, metrics, Arc::default()).unwrap();
        let mut staging = snapshots.receive(&self.manifest)?;
        for (file, bytes) in (0..).zip(&self.files) {
            if !bytes.is_empty() {
                staging.write(file, 0, bytes, &hash::plain(bytes))?;
            }
        }
        staging.finish()
    }

    fn rejection(&self) -> VerifyError {
        match self.receive().unwrap_err() {
            SnapshotError::Rejected(error) => error,
            other => panic!("{other}"),
        }
    }
}

/// Asserts that the corrupt snapshot is rejected with this error.
macro_rules! rejected {
    ($corrupt:expr, $pattern:pat $(if $guard:expr)?) => {
        let error = $corrupt.rejection();
        assert!(matches!(error, $pattern $(if $guard)?), "{error}");
    };
}

/// Asserts that verification reports a vault integrity issue of this kind.
macro_rules! found {
    ($corrupt:expr, $kind:ident) => {
        match $corrupt.rejection() {
            VerifyError::Vault { issue, .. } => {
                assert_eq!(issue.kind, IssueKind::$kind, "{}", issue.detail);
            }
            error => panic!("{error}"),
        }
    };
}

fn value_at<'a>(rows: &'a mut Rows, key: &[u8]) -> &'a mut Vec<u8> {
    &mut rows.iter_mut().find(|(found, _)| found == key).unwrap().1
}

fn insert(rows: &mut Rows, key: Vec<u8>, value: Vec<u8>) {
    let at = rows.partition_point(|(found, _)| *found < key);
    rows.insert(at, (key, value));
}

#[test]
fn verify_accepts_any_split_into_files() {
    let whole = loose();
    whole.receive().unwrap();
    for family in VAULT_FAMILIES {
        whole.change(family, |_| {}).receive().unwrap();
    }
}

#[test]
fn verify_detects_flipped_byte_in_every_column_family() {
    let whole = loose();
    let families = [Family::Vaults].into_iter().chain(VAULT_FAMILIES);
    for family in families {
        let file = whole.file_of(family);
        for place in [0, 3, whole.files[file].len() / 2, whole.files[file].len() - 1] {
            let mut corrupt = whole.clone();
            corrupt.files[file][place] ^= 0x10;
            let error = corrupt.receive().unwrap_err();
            let is_it = matches!(error, SnapshotError::FileDigest { file: found } if found as usize == file);
            assert!(is_it, "{family:?}, byte {place}: {error}");
        }
    }
}

#[test]
fn verify_rejects_invalid_framing() {
    let whole = loose();
    for lost in [1, 5, 100] {
        let mut corrupt = whole.clone();
        let len = corrupt.files[0].len();
        corrupt.files[0].truncate(len - lost);
        corrupt.fix(0);
        rejected!(corrupt, VerifyError::Framing { file: 0, .. });
    }
    let mut corrupt = whole.clone();
    corrupt.files[0].push(0);
    corrupt.fix(0);
    rejected!(corrupt, VerifyError::Framing { file: 0, .. });
    // An oversized length, or one beyond the end of the file, must not cause an allocation.
    for value_len in [u32::MAX, 1 << 20] {
        let mut corrupt = whole.clone();
        corrupt.files[0][2..6].copy_from_slice(&value_len.to_be_bytes());
        corrupt.fix(0);
        rejected!(corrupt, VerifyError::Framing { file: 0, offset: 0 });
    }
    let mut corrupt = whole.clone();
    corrupt.manifest.files[0].rows += 1;
    rejected!(corrupt, VerifyError::RowCount { file: 0, .. });
}

#[test]
fn verify_rejects_unordered_files_and_keys() {
    let whole = loose();
    let first = whole.file_of(Family::Latest);
    let mut corrupt = whole.clone();
    corrupt.manifest.files.swap(first, first + 1);
    corrupt.files.swap(first, first + 1);
    rejected!(corrupt, VerifyError::KeyOrder { .. });
    let mut corrupt = whole.clone();
    corrupt.files.swap(first, first + 1);
    corrupt.fix(first);
    corrupt.fix(first + 1);
    let lines = &mut corrupt.manifest.files;
    (lines[first].rows, lines[first + 1].rows) = (lines[first + 1].rows, lines[first].rows);
    rejected!(corrupt, VerifyError::KeyOrder { .. });
    let mut corrupt = whole.clone();
    let last = corrupt.files.len() - 1;
    corrupt.manifest.files.swap(0, last);
    corrupt.files.swap(0, last);
    rejected!(corrupt, VerifyError::FileOrder { .. });
    let twice = whole.change(Family::Sessions, |rows| rows.insert(0, rows[0].clone()));
    rejected!(twice, VerifyError::KeyOrder { row: 1, .. });
    let mut empty = whole.clone();
    empty.files.push(Vec::new());
    let (family, digest) = (Family::Sessions, hash::plain(&[]));
    empty.manifest.files.push(SnapshotFile { family, rows: 0, bytes: 0, digest });
    assert!(empty.receive().is_err(), "a file without a row");
}

#[test]
fn verify_rejects_wrong_cluster_or_shard() {
    let whole = loose();
    let mut corrupt = whole.clone();
    corrupt.manifest.cluster = ClusterId([4; 16]);
    let error = corrupt.receive().unwrap_err();
    assert!(matches!(error, SnapshotError::OtherCluster { .. }), "{error}");
    let mut corrupt = whole.clone();
    corrupt.manifest.shard = OTHER;
    rejected!(corrupt, VerifyError::ShardRow);
    let mut corrupt = whole.clone();
    corrupt.manifest.row.applied_index += 1;
    rejected!(corrupt, VerifyError::ShardRow);
    let mut row = whole.manifest.row.clone();
    row.replicas.pop();
    let key = ledger_shard_core::rows::shard_row_key(SHARD);
    let mut corrupt = whole.change(Family::Vaults, |rows| *value_at(rows, &key) = row.encode());
    corrupt.manifest.row = row;
    rejected!(corrupt, VerifyError::Member(7));
}

#[test]
fn verify_rejects_foreign_rows_in_every_column_family() {
    let whole = loose();
    for family in VAULT_FAMILIES {
        for unknown_peer in [vault(9, 1), vault(10, 3), vault(99, 9)] {
            let corrupt = whole.change(family, |rows| {
                let (key, value) = rows[0].clone();
                let key = [&unknown_peer.to_bytes()[..], &key[VaultRef::LEN..]].concat();
                insert(rows, key, value);
            });
            let error = corrupt.rejection();
            let is_it =
                matches!(error, VerifyError::ForeignRows { family: found } if found == family);
            assert!(is_it, "{family:?}, {unknown_peer}: {error}");
        }
    }
    for key in [
        ledger_shard_core::rows::shard_row_key(OTHER),
        owned_row_key(OTHER, VAULTS[0]),
        vec![9],
        vec![0, 1],
    ] {
        let corrupt = whole.change(Family::Vaults, |rows| insert(rows, key, vec![1]));
        rejected!(corrupt, VerifyError::ForeignRows { family: Family::Vaults });
    }
}

#[test]
fn verify_checks_owned_table_against_vault_rows() {
    let whole = loose();
    let ownership = [
        whole.change_row(|row| row.owner = OTHER),
        whole.change_row(|row| row.owner_epoch = OwnerEpoch(2)),
        whole.change_row(|row| row.applied_index = 67),
        whole.without(Family::Vaults, &owned_row_key(SHARD, VAULTS[1])),
        whole.without(Family::Vaults, &owned_row_key(SHARD, VAULTS[2])),
        whole.without(Family::Vaults, &vault_row_key(VAULTS[0])),
        whole.without(Family::Vaults, &vault_row_key(VAULTS[2])),
    ];
    for (number, corrupt) in ownership.iter().enumerate() {
        let error = corrupt.rejection();
        assert!(matches!(error, VerifyError::Ownership { .. }), "{number}: {error}");
    }
    found!(whole.change_row(|row| row.height -= 1), VaultRow);
    found!(whole.change_row(|row| row.height += 1), Chain);
    found!(whole.change_row(|row| row.log_size += 1), VaultRow);
    found!(whole.change_row(|row| row.log_root.0[0] ^= 1), VaultRow);
    found!(whole.change_row(|row| row.state_root.0[0] ^= 1), VaultRow);
    found!(whole.change_row(|row| row.state_keys += 1), VaultRow);
    found!(whole.change_row(|row| row.tree_anchor.height = 1), StateTree);
    found!(whole.change_row(|row| row.tree_anchor.height = 1000), VaultRow);
    found!(whole.change_row(|row| row.tree_anchor.root_page = Some((99, 1))), StateTree);
    found!(whole.change_row(|row| row.session_rows += 1), Session);
}

#[test]
fn verify_rejects_broken_block_chain() {
    let whole = loose();
    let without = |key: Vec<u8>| whole.without(Family::Blocks, &key);
    for height in [0, 1, 30, 60] {
        found!(without(block_header_key(VAULTS[0], height)), Chain);
    }
    for height in [1, 30, 60] {
        found!(without(block_body_key(VAULTS[1], height)), Body);
    }
    for (level, index) in [(1, 0), (1, 29), (2, 3), (5, 0)] {
        let key = block_log_node_key(VAULTS[0], LogNodeRow { level, index });
        found!(without(key.clone()), BlockLog);
        let changed = whole.change(Family::Blocks, |rows| value_at(rows, &key)[0] ^= 1);
        found!(changed, BlockLog);
    }
    let flip = |key: Vec<u8>, place: usize| {
        whole.change(Family::Blocks, |rows| value_at(rows, &key)[place] ^= 1)
    };
    // Changes the header's hash, which breaks the next header's link to it.
    found!(flip(block_header_key(VAULTS[0], 30), 140), Chain);
    found!(flip(block_header_key(VAULTS[0], 60), 140), VaultRow);
    found!(flip(block_body_key(VAULTS[0], 30), 60), Body);
    found!(flip(block_body_key(VAULTS[0], 30), 0), Unreadable);
    let later = whole.change(Family::Blocks, |rows| {
        let body = value_at(rows, &block_body_key(VAULTS[0], 60)).clone();
        insert(rows, block_body_key(VAULTS[0], 61), body);
    });
    rejected!(later, VerifyError::ForeignRows { family: Family::Blocks });
}

#[test]
fn verify_checks_state_against_tip_root() {
    let whole = loose();
    let key = latest_key(VAULTS[0], StateKey::entity("last").as_bytes());
    let other_value = whole.change(Family::Latest, |rows| value_at(rows, &key).push(7));
    found!(other_value, Record);
    // The forged value matches its record, so only the state root reveals the change.
    let lie = whole.change(Family::Latest, |rows| {
        let row = value_at(rows, &key);
        let record = Record::decode(&row[..93]).unwrap();
        let record = Record { value_hash: hash::plain(b"lie"), ..record };
        *row = [&record.encode()[..], b"lie"].concat();
    });
    found!(lie, StateRoot);
    let missing = whole.without(Family::Latest, &key);
    found!(missing, StateRoot);
    let added = whole.change(Family::Latest, |rows| {
        let value = value_at(rows, &key).clone();
        insert(rows, latest_key(VAULTS[0], StateKey::entity("lasting").as_bytes()), value);
    });
    found!(added, StateRoot);
    let none = whole.change(Family::Latest, |rows| {
        rows.retain(|(found, _)| !found.starts_with(&VAULTS[2].to_bytes()));
    });
    found!(none, StateRoot);
    let short = whole.change(Family::Latest, |rows| value_at(rows, &key).truncate(92));
    found!(short, Unreadable);
    let pages = || whole.change(Family::Tree, |_| {}).manifest.files.len();
    assert!(pages() > 0);
    let count = whole.files.iter().zip(&whole.manifest.files);
    let count = count.filter(|(_, line)| line.family == Family::Tree).map(|(_, line)| line.rows);
    let mut kinds = [0; 3];
    for page in 0..count.sum::<u64>() as usize {
        let mut kind = None;
        let changed = whole.change(Family::Tree, |rows| {
            let (key, value) = &mut rows[page];
            kind = split_tree_key(key);
            // Corrupt a page's first hash, or the height of a flushed root. The offset of a bucket's keys is not
            // covered by any hash, and leaves are looked up only in the newest tree.
            match value.get_mut(8) {
                Some(byte) => *byte ^= 1,
                None => value.push(1),
            }
        });
        found!(changed, StateTree);
        let mut is_oldest = false;
        let missing = whole.change(Family::Tree, |rows| {
            let is_anchor =
                |row: &Row| matches!(split_tree_key(&row.0), Some(TreeRow::Anchor { .. }));
            let (removed, before) =
                (rows.remove(page), page.checked_sub(1).map(|page| &rows[page]));
            is_oldest = is_anchor(&removed) && !before.is_some_and(is_anchor);
        });
        // Removing the oldest flushed root only shortens the history, which is valid.
        if !is_oldest {
            found!(missing, StateTree);
        }
        match kind.expect("a row of the tree family") {
            TreeRow::Anchor { .. } => kinds[0] += 1,
            TreeRow::Page { .. } => kinds[1] += 1,
            TreeRow::Retired(_) => kinds[2] += 1,
        }
    }
    assert!(kinds.iter().all(|count| *count > 0), "{kinds:?}");
}

#[test]
fn verify_rejects_tree_rows_without_anchor() {
    let whole = loose();
    let find = |rows: &[Row], wanted: fn(&TreeRow) -> bool| {
        let mut all = rows.iter().filter(|(key, _)| key.starts_with(&VAULTS[0].to_bytes()));
        let found = all.find(|(key, _)| split_tree_key(key).as_ref().is_some_and(wanted));
        found.expect("there is one").clone()
    };
    let added = |wanted: fn(&TreeRow) -> bool, key: &dyn Fn(TreeRow) -> Vec<u8>| {
        whole.change(Family::Tree, |rows| {
            let (like, value) = find(rows, wanted);
            insert(rows, key(split_tree_key(&like).expect("it is a row of the family")), value);
        })
    };
    let vault = VAULTS[0];
    let is_page = |row: &TreeRow| matches!(row, TreeRow::Page { .. });
    let orphan = added(is_page, &|_| tree_page_key(vault, 1 << 40, 3));
    found!(orphan, StateTree);
    let is_retired = |row: &TreeRow| matches!(row, TreeRow::Retired(_));
    let twice = added(is_retired, &|row| match row {
        TreeRow::Retired(page) => {
            retired_page_key(vault, RetiredPage { retired_height: page.retired_height + 1, ..page })
        }
        other => panic!("{other:?}"),
    });
    found!(twice, StateTree);
    let is_anchor = |row: &TreeRow| matches!(row, TreeRow::Anchor { .. });
    for height in [1, 1 << 40] {
        let elsewhere = added(is_anchor, &|_| tree_anchor_key(vault, height));
        found!(elsewhere, StateTree);
    }
    let other_block = whole.change(Family::Tree, |rows| {
        let (key, value) = find(rows, is_anchor);
        rows.retain(|(found, _)| *found != key);
        let mut anchor = TreeAnchor::decode(&value).unwrap();
        anchor.height -= 1;
        insert(rows, tree_anchor_key(vault, anchor.height), anchor.encode());
    });
    found!(other_block, StateTree);
    let unknown = added(is_page, &|_| [&tree_page_key(vault, 5, 3)[..], &[0]].concat());
    found!(unknown, StateTree);
}

#[test]
fn verify_rejects_malformed_history_and_sessions() {
    let whole = loose();
    let history =
        |change: &dyn Fn(&mut Row)| whole.change(Family::History, |rows| change(&mut rows[0]));
    found!(history(&|(_, value)| value.truncate(92)), Unreadable);
    // Corrupt a history record's height so that it is not below that of the version that superseded it.
    found!(history(&|(_, value)| value[9..17].fill(0xff)), Record);
    let sessions =
        |change: &dyn Fn(&mut Row)| whole.change(Family::Sessions, |rows| change(&mut rows[0]));
    found!(sessions(&|(_, value)| value.truncate(5)), Unreadable);
    found!(sessions(&|(key, _)| key[VaultRef::LEN] = 0), Unreadable);
    let fewer = whole.change(Family::Sessions, |rows| drop(rows.remove(0)));
    found!(fewer, Session);
    let none = whole.change(Family::Sessions, Vec::clear);
    found!(none, Session);
}

#[test]
fn verify_requires_purged_vault_to_have_no_data() {
    let mut purged = loose().change_row(|row| *row = row.purged());
    for family in VAULT_FAMILIES {
        rejected!(purged, VerifyError::ForeignRows { .. });
        purged = purged.change(family, |rows| {
            rows.retain(|(key, _)| !key.starts_with(&VAULTS[1].to_bytes()));
        });
    }
    purged.receive().unwrap();
    let not_bare: [&dyn Fn(&mut VaultRow); 3] =
        [&|row| row.session_rows = 1, &|row| row.history_floor = 1, &|row| {
            row.tree_anchor.height -= 1
        }];
    for change in not_bare {
        rejected!(purged.change_row(change), VerifyError::NotPurged(_));
    }
    let with_page = purged.change_row(|row| row.tree_anchor.root_page = Some((9, 1)));
    rejected!(with_page, VerifyError::Row { .. });
    let only_deleted = purged.change_row(|row| row.status = VaultStatus::Deleted);
    found!(only_deleted, Chain);
}
