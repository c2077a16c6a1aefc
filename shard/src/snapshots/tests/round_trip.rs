//! Round-trip tests: a snapshot is created on one node and installed on another.

use ledger_shard_core::command::adopt_vault::{AdoptVault, ReleasedTip};
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_shard_core::entry::Command;
use ledger_shard_core::rows::{
    OwnedRow, OwnedState, VaultRow, VaultStatus, owned_row_key, vault_row_key,
};
use ledger_shard_core::view::StateView;

use super::super::install::run;
use super::*;

fn never() -> AtomicBool {
    AtomicBool::new(false)
}

#[test]
fn installed_snapshot_matches_source_byte_for_byte() {
    let all = received_by(Node::added());
    let files = |family| all.manifest.files.iter().filter(|file| file.family == family).count();
    for family in VAULT_FAMILIES {
        assert!(!rows_of(&all.source.store, family).is_empty(), "{family:?} is tested with rows");
    }
    assert!(files(Family::Latest) > 2 && files(Family::Blocks) > 2, "several files of a family");
    let row = StoreView::live(&all.source.store).get(Family::Vaults, &vault_row_key(VAULTS[0]));
    let row = VaultRow::decode(&row.unwrap().unwrap()).unwrap();
    assert!((1..row.height).contains(&row.tree_anchor.height), "pages lag behind the tip");
    run(all.install(), &never()).unwrap();
    assert_eq!(state_without_other(&all.node.store), state_without_other(&all.source.store));
    assert_shard(&all.node.store, &all.manifest);
    let metrics = all.node.metrics.snapshot();
    assert_eq!(metrics.snapshot_bytes_in, all.manifest.bytes());
    assert_eq!(all.source.metrics.snapshot().snapshot_bytes_out, all.manifest.bytes());
    // Both nodes apply further entries identically.
    let next = entry(67, &[write(VAULTS[0], 9999, vec![set("key1", b"after".to_vec())])]);
    all.source.apply(SHARD, std::slice::from_ref(&next));
    all.node.apply(SHARD, &[next]);
    all.node.prove_all(&VAULTS);
    let differs = [Family::Tree, Family::Vaults];
    for (here, there) in state_of(&all.node.store).into_iter().zip(state_of(&all.source.store)) {
        assert!(differs.contains(&here.0) || here == there, "{:?} differs", here.0);
    }
}

/// Returns the state without the other shard's row, whose replica ID differs between the nodes.
fn state_without_other(store: &Store) -> Vec<(Family, Rows)> {
    let mut state = state_of(store);
    let key = ledger_shard_core::rows::shard_row_key(OTHER);
    state[0].1.retain(|(found, _)| *found != key);
    state
}

#[test]
fn install_on_lagging_replica_replaces_state_and_resets_log() {
    // The replica has two vaults at old heights, and one that the shard has since released.
    let gone = vault(12, 1);
    let mut old = entries()[..10].to_vec();
    old[0] = entry(6, &[VAULTS.map(create).to_vec(), vec![create(gone)]].concat());
    let all = received_by(Node::behind(&old));
    run(all.install(), &never()).unwrap();
    assert_eq!(state_without_other(&all.node.store), state_without_other(&all.source.store));
    assert_shard(&all.node.store, &all.manifest);
    // Nothing of the old state is left in memory.
    all.node.prove_all(&VAULTS);
    let view = StoreView::live(&all.node.store);
    assert!(all.node.applier.lock().prove(gone, &[], None, &view).is_err());
}

#[test]
fn install_keeps_newer_local_vault() {
    // Another local shard owns the first vault: in a later epoch, in the same one, or in an earlier one.
    for (epoch, is_kept) in [(2, true), (1, true), (0, false)] {
        let node = Node::added();
        node.apply(OTHER, &[entry(6, &[under_epoch(epoch, &create(VAULTS[0]))])]);
        let before = vault_rows_of(&node.store, VAULTS[0]);
        assert!(!before.is_empty());
        let all = received_by(node);
        run(all.install(), &never()).unwrap();
        let (here, there) = (&all.node.store, &all.source.store);
        let expected = match is_kept {
            true => before,
            false => vault_rows_of(there, VAULTS[0]),
        };
        assert_eq!(vault_rows_of(here, VAULTS[0]), expected, "epoch {epoch}");
        for vault in &VAULTS[1..] {
            assert_eq!(vault_rows_of(here, *vault), vault_rows_of(there, *vault));
        }
        assert_shard(here, &all.manifest);
    }
}

fn stored_row(node: &Node, vault: VaultRef) -> VaultRow {
    let value = StoreView::live(&node.store).get(Family::Vaults, &vault_row_key(vault));
    VaultRow::decode(&value.unwrap().unwrap()).unwrap()
}

/// Releases a vault on a node that applied all of [`entries`].
fn release(node: &Node, vault: VaultRef) -> ReleasedTip {
    let release = command(CommandKind::ReleaseVault, vault, &ReleaseVault.encode());
    node.apply(SHARD, &[entry(67, &[release])]);
    let VaultRow { height, block_hash, is_released, .. } = stored_row(node, vault);
    assert!(is_released);
    ReleasedTip { height, block_hash }
}

/// Re-encodes a command with a different owner epoch.
fn under_epoch(epoch: u64, command: &[u8]) -> Vec<u8> {
    Command { owner_epoch: OwnerEpoch(epoch), ..Command::decode(command).unwrap() }.encode()
}

/// Lets the other shard adopt a released vault, with its first entry.
fn adopt(node: &Node, vault: VaultRef, tip: ReleasedTip) {
    let body = AdoptVault { released: Some(tip), log_epoch: 0 }.encode();
    let adopt = under_epoch(2, &command(CommandKind::AdoptVault, vault, &body));
    node.apply(OTHER, &[entry(6, &[adopt])]);
    assert_eq!(stored_row(node, vault).owner, OTHER);
}

#[test]
fn install_keeps_vault_adopted_after_planning() {
    let vault = VAULTS[0];
    for kind in [Kind::Everything, Kind::State] {
        // The snapshot is from before the release, and repairs a replica that has released the vault.
        let all = received_by(source());
        let node = &all.node;
        let tip = release(node, vault);
        let install = all.install_as(kind);

        adopt(node, vault, tip);
        let adopted = vault_rows_of(&node.store, vault);
        run(install, &never()).unwrap();
        assert_eq!(vault_rows_of(&node.store, vault), adopted, "{kind:?}");
        for &other in &VAULTS[1..] {
            assert_eq!(vault_rows_of(&node.store, other), vault_rows_of(&all.source.store, other));
        }
        node.prove_all(&VAULTS);
    }
}

#[test]
fn install_leaves_corrupt_vault_row_to_adopting_shard() {
    let vault = VAULTS[0];
    for kind in [Kind::Everything, Kind::State] {
        let all = received_by(source());
        let node = &all.node;
        let tip = release(node, vault);
        adopt(node, vault, tip);
        let mut batch = node.store.batch(0);
        batch.put(Family::Vaults, &vault_row_key(vault), b"damaged");
        batch.write().unwrap();
        let before = vault_rows_of(&node.store, vault);
        let install = all.install_as(kind);
        assert_eq!(install.left_corrupt(), [(vault, OTHER)], "{kind:?}");
        run(install, &never()).unwrap();
        assert_eq!(vault_rows_of(&node.store, vault), before, "{kind:?}");
        // The owner has the vault cached in memory and continues.
        let seal = under_epoch(2, &command(CommandKind::SealVault, vault, &SealVault.encode()));
        node.apply(OTHER, &[entry(7, &[seal])]);
        let row = stored_row(node, vault);
        assert_eq!((row.owner, row.status), (OTHER, VaultStatus::Deleted));
    }
}

#[test]
fn vault_created_during_rebuild_survives_unreadable_table() {
    // The snapshot predates the vault.
    let all = received_by(source());
    let (node, late) = (&all.node, vault(12, 1));
    let created = entry(67, &[create(late)]);
    node.apply(SHARD, std::slice::from_ref(&created));
    let before = state_of(&node.store);
    let mut batch = node.store.batch(0);
    batch.put(Family::Vaults, &owned_row_key(SHARD, VAULTS[1]), b"damaged");
    batch.write().unwrap();
    run(all.install_as(Kind::State), &never()).unwrap();
    let line = || StoreView::live(&node.store).get(Family::Vaults, &owned_row_key(SHARD, late));
    assert_eq!(line().unwrap(), None, "the shard is as it was before the vault");
    // The shard then replays its log.
    node.apply(SHARD, &[created]);
    assert!(line().unwrap().is_some());
    assert_eq!(state_of(&node.store), before);
}

fn vault_rows_of(store: &Store, vault: VaultRef) -> Vec<(Family, Rows)> {
    let mut state = state_of(store);
    for (family, rows) in &mut state {
        rows.retain(|(key, _)| match family {
            Family::Vaults => *key == vault_row_key(vault),
            _ => key.starts_with(&vault.to_bytes()),
        });
    }
    state
}

#[test]
fn create_is_point_in_time_and_rejects_non_members() {
    let (source, snapshots, manifest) = offered();
    assert_eq!(manifest.row.applied_index, 66);
    assert_eq!(SnapshotManifest::decode(&manifest.encode()).unwrap(), manifest);
    let to = Replica { replica_id: ReplicaId(99), node: NodeId(9) };
    let unknown_peer = CreateSnapshot { to, ..wanted() };
    let error = snapshots.create(&source.store, &unknown_peer, &never()).unwrap_err();
    assert!(matches!(error, SnapshotError::NotAMember { index: 66, .. }), "{error}");
    let stopped = snapshots.create(&source.store, &wanted(), &AtomicBool::new(true)).unwrap_err();
    assert!(matches!(stopped, SnapshotError::Stopped), "{stopped}");
    let unknown = CreateSnapshot { shard: ShardId(77), ..wanted() };
    let error = snapshots.create(&source.store, &unknown, &never()).unwrap_err();
    assert!(matches!(error, SnapshotError::Corrupt { .. }), "{error}");
    // The failed attempt left nothing behind.
    let out = source.directory.path().join("snapshots/out");
    assert_eq!(fs::read_dir(&out).unwrap().count(), 1);
}

#[test]
fn create_fails_without_corruption_if_vault_has_later_owner() {
    let source = source();
    let key = vault_row_key(VAULTS[0]);
    let value = StoreView::live(&source.store).get(Family::Vaults, &key).unwrap().unwrap();
    let row = VaultRow::decode(&value).unwrap();
    // As after a repair with a state from before the vault was released: the table still has it.
    let later = VaultRow { owner: OTHER, owner_epoch: row.owner_epoch.next(), ..row };
    let mut batch = source.store.batch(0);
    batch.put(Family::Vaults, &key, &later.encode());
    batch.write().unwrap();
    let error = source.snapshots().create(&source.store, &wanted(), &never()).unwrap_err();
    let is_it = matches!(error, SnapshotError::LaterOwner { vault, .. } if vault == VAULTS[0]);
    assert!(is_it && !error.is_corruption(), "{error}");
}

#[test]
fn create_reports_corruption_if_vault_row_has_earlier_owner() {
    let source = source();
    let vault = VAULTS[0];
    let row = stored_row(&source, vault);
    // The shard has adopted the vault, but the row predates the adoption.
    let line = OwnedRow { owner_epoch: row.owner_epoch.next(), state: OwnedState::Active };
    let earlier = VaultRow { owner: OTHER, ..row };
    let mut batch = source.store.batch(0);
    batch.put(Family::Vaults, &vault_row_key(vault), &earlier.encode());
    batch.put(Family::Vaults, &owned_row_key(SHARD, vault), &line.encode());
    batch.write().unwrap();
    let error = source.snapshots().create(&source.store, &wanted(), &never()).unwrap_err();
    assert!(error.is_corruption(), "no log entry can resolve this: {error}");
}

#[test]
fn chunks_are_readable_until_release() {
    let (source, snapshots, manifest) = offered();
    let (id, bytes) = (manifest.id, manifest.files[0].bytes);
    assert_eq!(snapshots.outgoing(id), Some(SHARD));
    assert_eq!(snapshots.read_chunk(id, 0, 0, 10).unwrap().len(), 10);
    let last = snapshots.read_chunk(id, 0, bytes - 3, 10).unwrap();
    assert_eq!(last.len(), 3);
    assert_eq!(snapshots.read_chunk(id, 0, bytes, 10).unwrap(), [0u8; 0]);
    let beyond = snapshots.read_chunk(id, 0, bytes + 1, 10).unwrap_err();
    assert!(matches!(beyond, SnapshotError::BeyondEnd { .. }), "{beyond}");
    let file = manifest.files.len() as u32;
    let error = snapshots.read_chunk(id, file, 0, 10).unwrap_err();
    assert!(matches!(error, SnapshotError::UnknownFile { .. }), "{error}");
    let directory = snapshots.release(id).unwrap();
    assert!(directory.exists() && snapshots.outgoing(id).is_none());
    let error = snapshots.read_chunk(id, 0, 0, 10).unwrap_err();
    assert!(matches!(error, SnapshotError::Unknown(found) if found == id), "{error}");
    // After a restart, snapshots created before it are no longer needed.
    drop(source.snapshots());
    assert!(!directory.exists());
}

#[test]
fn install_of_purged_vault_deletes_its_old_rows() {
    let is_bare = |store: &Store| {
        let state = vault_rows_of(store, VAULTS[0]);
        let row = VaultRow::decode(&state[0].1[0].1).unwrap();
        assert_eq!(row.status, VaultStatus::Purged);
        state[1..].iter().all(|(_, rows)| rows.is_empty())
    };
    let behind = Node::behind(&entries()[..10]);
    assert!(vault_rows_of(&behind.store, VAULTS[0])[1..].iter().any(|(_, rows)| !rows.is_empty()));
    for node in [Node::added(), behind] {
        let all = received_from(source_after_purge(), node);
        assert!(is_bare(&all.source.store));
        run(all.install(), &never()).unwrap();
        assert!(is_bare(&all.node.store));
        assert_eq!(state_without_other(&all.node.store), state_without_other(&all.source.store));
        assert_shard(&all.node.store, &all.manifest);
        all.node.prove_all(&VAULTS[1..]);
        let view = StoreView::live(&all.node.store);
        assert!(all.node.applier.lock().prove(VAULTS[0], &[], None, &view).is_err());
    }
}
