//! Tests that an installation interrupted at any step is completed by the next startup.

use ledger_shard_core::rows::vault_row_key;
use ledger_shard_core::view::StateView;

use super::super::files::file_path;
use super::super::install::{finish_one, marked_shards, markers, run};
use super::*;

/// How far the installation got.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum InstallStage {
    Nothing,
    Marked,
    SomeRows,
    Rows,
    Flushed,
    Finished,
}

const ALL: [InstallStage; 6] = [
    InstallStage::Nothing,
    InstallStage::Marked,
    InstallStage::SomeRows,
    InstallStage::Rows,
    InstallStage::Flushed,
    InstallStage::Finished,
];

fn install_up_to(install: &mut Install<'_>, reached: InstallStage) {
    let never = AtomicBool::new(false);
    if reached >= InstallStage::Marked {
        install.mark().unwrap();
    }
    if reached >= InstallStage::SomeRows {
        for family in [Family::Latest, Family::History] {
            install.write_family(family, &never).unwrap();
        }
    }
    if reached >= InstallStage::Rows {
        install.write_rows(&never).unwrap();
    }
    if reached >= InstallStage::Flushed {
        install.flush().unwrap();
    }
    if reached >= InstallStage::Finished {
        install.finish().unwrap();
    }
}

/// Copies the node's data directory to simulate a crash at this point.
fn crashed(node: &Node) -> TempDir {
    let directory = TempDir::new().unwrap();
    copy_directory(node.directory.path(), directory.path());
    directory
}

fn old_replica() -> Node {
    let node = Node::added();
    let other = vault(20, 1);
    node.log_and_apply(OTHER, &entry(6, &[create(other)]));
    node
}

#[test]
fn install_crash_leaves_old_or_new_state() {
    for reached in ALL {
        let all = received_by(old_replica());
        let before = state_of(&all.node.store);
        install_up_to(&mut all.install(), reached);
        let directory = crashed(&all.node);
        let store = open_store(directory.path());
        let is_visible = |store: &Store| {
            let view = StoreView::live(store);
            VAULTS
                .iter()
                .any(|&one| view.get(Family::Vaults, &vault_row_key(one)).unwrap().is_some())
        };
        assert_eq!(is_visible(&store), reached == InstallStage::Finished, "{reached:?}");
        let boot = boot::load(&store, RECEIVER.node).unwrap();
        let opened: Vec<ShardId> = boot.records.iter().map(|record| record.shard).collect();
        if reached == InstallStage::Nothing {
            assert_eq!(state_of(&store), before, "nothing was marked");
            assert_eq!(opened, []);
            continue;
        }
        let expected = match reached {
            // The marker was already removed: a normal start.
            InstallStage::Finished => vec![],
            _ => vec![SHARD],
        };
        assert_eq!(opened, expected, "{reached:?}");
        assert_shard(&store, &all.manifest);
        assert_installed(&store, &all);
        let staging = incoming_directory(directory.path(), all.manifest.id);
        assert_eq!(staging.exists(), reached == InstallStage::Finished, "{reached:?}");
        // The following startup has nothing to resume.
        drop(store);
        let store = open_store(directory.path());
        assert_eq!(boot::load(&store, RECEIVER.node).unwrap().records, []);
        assert_installed(&store, &all);
    }
}

/// Checks that the source's rows are here, and those of the other shard's vault too.
fn assert_installed(store: &Store, all: &ReceivedSnapshot) {
    let other = vault(20, 1).to_bytes();
    for (here, there) in state_of(store).into_iter().zip(state_of(&all.source.store)) {
        let is_shared = |key: &[u8]| match here.0 {
            Family::Vaults => {
                key[1..].starts_with(&other)
                    || key[1..].starts_with(&OTHER.0.to_be_bytes()) && key[0] != 1
            }
            _ => key.starts_with(&other),
        };
        let split = |rows: &Rows| -> Rows {
            rows.iter().filter(|(key, _)| !is_shared(key)).cloned().collect()
        };
        assert_eq!(split(&here.1), split(&there.1), "{:?}", here.0);
        assert!(here.0 != Family::Latest || here.1.iter().any(|(key, _)| is_shared(key)));
    }
}

#[test]
fn install_survives_crash_while_resuming() {
    let all = received_by(old_replica());
    install_up_to(&mut all.install(), InstallStage::SomeRows);
    let directory = crashed(&all.node);
    for reached in [InstallStage::Marked, InstallStage::Rows, InstallStage::Flushed] {
        let store = open_store(directory.path());
        let mut install = Install::new(&store, &all.manifest, marker(&all.manifest), None).unwrap();
        install_up_to(&mut install, reached);
        let again = TempDir::new().unwrap();
        copy_directory(directory.path(), again.path());
        let store = open_store(again.path());
        boot::load(&store, RECEIVER.node).unwrap();
        assert_installed(&store, &all);
    }
}

#[test]
fn install_stopped_by_shutdown_resumes_at_startup() {
    let all = received_by(old_replica());
    all.snapshots.begin_install(&all.manifest).unwrap();
    let stopped = run(all.install(), &AtomicBool::new(true)).unwrap_err();
    assert!(matches!(stopped, SnapshotError::Stopped), "{stopped}");
    let directory = crashed(&all.node);
    let store = open_store(directory.path());
    boot::load(&store, RECEIVER.node).unwrap();
    assert_installed(&store, &all);
}

#[test]
fn leftover_install_files_are_removed_at_startup() {
    for reached in [InstallStage::Nothing, InstallStage::Finished] {
        let all = received_by(old_replica());
        install_up_to(&mut all.install(), reached);
        let directory = crashed(&all.node);
        let store = open_store(directory.path());
        let snapshots = SnapshotStore::open(
            directory.path(),
            CLUSTER,
            all.node.metrics.clone(),
            Arc::default(),
        );
        let snapshots = snapshots.unwrap();
        snapshots.remove_outdated(&store).unwrap();
        // A snapshot that is newer than the shard's state can still be continued.
        let staging = incoming_directory(directory.path(), all.manifest.id);
        assert_eq!(staging.exists(), reached == InstallStage::Nothing, "{reached:?}");
        let next = snapshots.receive(&all.manifest).unwrap().next();
        assert_eq!(next.is_none(), reached == InstallStage::Nothing, "{reached:?}: {next:?}");
    }
}

#[test]
fn corrupt_snapshot_files_block_only_their_shard() {
    let all = received_by(old_replica());
    install_up_to(&mut all.install(), InstallStage::Marked);
    let directory = crashed(&all.node);
    let staged = incoming_directory(directory.path(), all.manifest.id);
    let last = all.manifest.files.len() as u32 - 1;
    let rejected = |what: &str| {
        let store = open_store(directory.path());
        boot::load(&store, RECEIVER.node).unwrap();
        assert_eq!(marked_shards(&store).unwrap(), [SHARD], "{what}");
        // Startup only logs the error, so repeat its attempt.
        let (shard, marker) = markers(&store).unwrap().remove(0);
        let error = finish_one(&store, shard, marker.unwrap()).unwrap_err().to_string();
        assert!(error.contains(what), "expected {what:?} in {error:?}");
    };
    let path = file_path(&staged, last);
    let whole = fs::read(&path).unwrap();
    let mut bytes = whole.clone();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, &bytes).unwrap();
    rejected("does not match its digest");
    fs::write(&path, &whole[..whole.len() - 1]).unwrap();
    rejected("invalid record framing");
    fs::remove_file(&path).unwrap();
    rejected("failed to read");
    fs::write(&path, &whole).unwrap();
    let path = staged.join("manifest");
    let manifest = fs::read(&path).unwrap();
    fs::write(&path, &manifest[1..]).unwrap();
    rejected("does not match the install marker");
    fs::remove_file(&path).unwrap();
    rejected("is missing");
    // Once the file is repaired, the installation continues.
    fs::write(&path, &manifest).unwrap();
    let store = open_store(directory.path());
    boot::load(&store, RECEIVER.node).unwrap();
    assert_eq!(marked_shards(&store).unwrap(), []);
    assert_installed(&store, &all);
}

#[test]
fn install_rejects_snapshot_that_lacks_the_replica() {
    let all = received_by(Node::added());
    let before = state_of(&all.node.store);
    let unknown_peer = Marker { replica_id: ReplicaId(99), ..marker(&all.manifest) };
    let error = Install::new(&all.node.store, &all.manifest, unknown_peer, None).err().unwrap();
    assert!(matches!(error, SnapshotError::NotAMember { .. }), "{error}");
    assert_eq!(state_of(&all.node.store), before);
}
