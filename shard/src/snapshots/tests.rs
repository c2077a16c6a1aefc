//! Snapshot tests between real databases: a source shard with several vaults, and an empty replica.

mod corruption;
mod crash;
mod destruction;
mod large;
mod receiving;
mod round_trip;
mod threads;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ledger_proof::hash;
use ledger_shard_core::apply::{Applier, ApplyConfig, ApplyOutput};
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::purge_vault::PurgeVault;
use ledger_shard_core::command::seal_vault::SealVault;
use ledger_shard_core::effects::{
    CommittedEntries, CreateSnapshot, HardState, Replica, ReplicaBoot,
};
use ledger_shard_core::entry::{EntryBuilder, EntryKind, LogEntry};
use ledger_shard_core::rows::{VAULT_FAMILIES, encode_raft_entry, raft_entry_key};
use ledger_shard_core::snapshot::{SnapshotId, SnapshotManifest};
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::{ClusterId, NodeId, Operation, OwnerEpoch, ReplicaId, ShardId, VaultRef};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::create::{SnapshotTarget, create_snapshot};
use super::error::{SnapshotError, VerifyError};
use super::files::incoming_directory;
use super::install::{Install, Kind, Marker};
use super::staging::Staging;
use super::store::SnapshotStore;
use crate::boot;
use crate::disk_space_tracker::DiskSpaceTracker;
use crate::metrics::Metrics;
use crate::reads::{StoreView, scan};
use crate::store::Store;
use crate::tests::{command, copy_directory, create, open_store, set, write_to as write};

const SHARD: ShardId = ShardId(4);
/// A shard that shares the stores and must not be touched.
const OTHER: ShardId = ShardId(5);
const CLUSTER: ClusterId = ClusterId([3; 16]);
const SENDER: Replica = Replica { replica_id: ReplicaId(1), node: NodeId(1) };
const RECEIVER: Replica = Replica { replica_id: ReplicaId(7), node: NodeId(7) };
const SECOND_NS: u64 = 1_000_000_000;
const VAULTS: [VaultRef; 3] = [vault(10, 1), vault(10, 2), vault(11, 1)];

const fn vault(namespace: u64, vault: u64) -> VaultRef {
    VaultRef {
        namespace: ledger_types::NamespaceId(namespace),
        vault: ledger_types::VaultId(vault),
    }
}

type Row = (Vec<u8>, Vec<u8>);
type Rows = Vec<Row>;

/// A node's store and state machine.
struct Node {
    directory: TempDir,
    store: Arc<Store>,
    applier: Arc<Mutex<Applier>>,
    metrics: Arc<Metrics>,
}

fn new_shard(shard: ShardId, here: Replica) -> ReplicaBoot {
    ReplicaBoot::new_shard(shard, here.replica_id, replicas())
}

fn replicas() -> Vec<Replica> {
    vec![SENDER, Replica { replica_id: ReplicaId(2), node: NodeId(2) }, RECEIVER]
}

impl Node {
    fn open(directory: TempDir) -> Node {
        let store = open_store(directory.path());
        // Frequent flushes, so that pages lag only a few blocks behind.
        let config = ApplyConfig { tree_flush_blocks: 7, ..ApplyConfig::default() };
        let applier = Arc::new(Mutex::new(Applier::new(config)));
        Node { directory, store, applier, metrics: Arc::default() }
    }

    /// Creates a node with these replicas and empty logs.
    fn with(records: [ReplicaBoot; 2]) -> Node {
        let node = Node::open(TempDir::new().unwrap());
        for record in &records {
            boot::create_shard(&node.store, record, &[]).unwrap();
        }
        node
    }

    /// A node that is an initial member of its shards.
    fn initial_member(here: Replica) -> Node {
        Node::with([SHARD, OTHER].map(|shard| new_shard(shard, here)))
    }

    /// A replica without data that waits for a snapshot.
    fn added() -> Node {
        let waiting = ReplicaBoot::added_replica(SHARD, RECEIVER.replica_id, replicas());
        Node::with([waiting, new_shard(OTHER, RECEIVER)])
    }

    /// Creates a lagging replica that has applied only these entries.
    fn behind(entries: &[LogEntry]) -> Node {
        let node = Node::initial_member(RECEIVER);
        entries.iter().for_each(|one| node.log_and_apply(SHARD, one));
        node.prove_all(&VAULTS);
        node
    }

    fn apply(&self, shard: ShardId, entries: &[LogEntry]) {
        let (entries, members) = (entries.to_vec(), Vec::new());
        let committed = [CommittedEntries { shard, entries, members }];
        let mut output = ApplyOutput::default();
        let mut applier = self.applier.lock();
        applier.apply(&committed, &StoreView::live(&self.store), &mut output).unwrap();
        self.store.write_applied(&output.erased, &output.rows).unwrap();
        applier.written();
    }

    /// Also writes the entry to the log, for tests that restart from it.
    fn log_and_apply(&self, shard: ShardId, entry: &LogEntry) {
        let (family, key) = (Family::Raft, raft_entry_key(shard, entry.index));
        let value = Some(encode_raft_entry(&entry.clone().sealed(shard)));
        self.store.write(&[RowWrite { family, key, value }]).unwrap();
        self.apply(shard, std::slice::from_ref(entry));
    }

    fn snapshots(&self) -> Arc<SnapshotStore> {
        SnapshotStore::open(self.directory.path(), CLUSTER, self.metrics.clone(), Arc::default())
            .unwrap()
    }

    fn prove_all(&self, vaults: &[VaultRef]) {
        for &vault in vaults {
            let keys = [ledger_types::StateKey::entity("key7")];
            let view = StoreView::live(&self.store);
            self.applier.lock().prove(vault, &keys, None, &view).unwrap();
        }
    }
}

/// Every row of a column family.
fn rows_of(store: &Store, family: Family) -> Rows {
    let mut rows = Rows::new();
    scan(store, family, &b""[..]..&[0xff; 64][..], &mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        true
    })
    .unwrap();
    rows
}

/// Every row of the state machine.
fn state_of(store: &Store) -> Vec<(Family, Rows)> {
    let families = [Family::Vaults].into_iter().chain(VAULT_FAMILIES);
    families.map(|family| (family, rows_of(store, family))).collect()
}

fn entry(index: u64, commands: &[Vec<u8>]) -> LogEntry {
    let mut builder = EntryBuilder::new(SENDER.replica_id, index * SECOND_NS);
    for command in commands {
        builder.push(command);
    }
    LogEntry { index, term: 6, kind: EntryKind::Normal, data: builder.finish(), checksum: None }
}

/// The history of a shard: two vaults with state, history, sessions and pages, one with only its genesis.
fn entries() -> Vec<LogEntry> {
    let mut entries = vec![entry(6, &VAULTS.map(create))];
    for index in 7..67 {
        let mut commands = Vec::new();
        for (place, &vault) in VAULTS[..2].iter().enumerate() {
            let number = index * 10 + place as u64;
            // Some keys are written repeatedly, some once, some are deleted.
            let mut operations = vec![
                set(&format!("key{}", index % 9), index.to_be_bytes().repeat(8)),
                set(&format!("once{number:04}"), vec![index as u8; 300]),
                set(&format!("more{number:04}"), Vec::new()),
            ];
            if index % 4 == 0 {
                operations.push(Operation::DeleteEntity { key: format!("key{}", index % 7) });
            }
            let (resource, relation) = (format!("doc:{index}"), "viewer".to_owned());
            let subject = format!("user:{number}");
            operations.push(Operation::CreateRelationship { resource, relation, subject });
            commands.push(write(vault, number, operations));
            commands.push(write(vault, number + 5, vec![set("last", vec![place as u8])]));
        }
        entries.push(entry(index, &commands));
    }
    entries
}

/// An initial member that has applied all of [`entries`].
fn source() -> Node {
    let node = Node::initial_member(SENDER);
    for one in entries() {
        node.apply(SHARD, &[one]);
    }
    node
}

/// A source whose first vault was deleted and purged.
fn source_after_purge() -> Node {
    let node = source();
    let delete = command(CommandKind::SealVault, VAULTS[0], &SealVault.encode());
    let purge = command(CommandKind::PurgeVault, VAULTS[0], &PurgeVault.encode());
    node.apply(SHARD, &[entry(67, &[delete])]);
    node.apply(SHARD, &[entry(68, &[purge])]);
    node
}

fn wanted() -> CreateSnapshot {
    CreateSnapshot { shard: SHARD, to: RECEIVER, from: SENDER }
}

/// Creates a snapshot into many small files and keeps it for reading.
fn create_small(node: &Node, snapshots: &SnapshotStore) -> SnapshotManifest {
    let id = SnapshotId(rand::random());
    let directory = snapshots.outgoing_directory(id);
    let target = SnapshotTarget { id, cluster: CLUSTER, directory, file_target_bytes: 16 << 10 };
    let manifest = create_snapshot(
        &node.store,
        &wanted(),
        &target,
        &AtomicBool::new(false),
        &DiskSpaceTracker::default(),
    )
    .unwrap();
    snapshots.keep(&manifest);
    manifest
}

/// Returns a source node, its snapshot store, and the manifest of a snapshot created on it.
fn offered() -> (Node, Arc<SnapshotStore>, SnapshotManifest) {
    let source = source();
    let snapshots = source.snapshots();
    let manifest = create_small(&source, &snapshots);
    (source, snapshots, manifest)
}

/// Receives up to `chunks` chunks of a snapshot; true if it is then complete.
fn transfer(from: &SnapshotStore, staging: &mut Staging, chunks: usize) -> bool {
    let id = staging.manifest().id;
    for _ in 0..chunks {
        let Some((file, offset)) = staging.next() else { break };
        let bytes = from.read_chunk(id, file, offset, 5000).unwrap();
        staging.write(file, offset, &bytes, &hash::plain(&bytes)).unwrap();
    }
    staging.next().is_none()
}

/// A snapshot of [`source`], received and verified by a new replica.
struct ReceivedSnapshot {
    source: Node,
    node: Node,
    snapshots: Arc<SnapshotStore>,
    manifest: SnapshotManifest,
}

fn received_by(node: Node) -> ReceivedSnapshot {
    received_from(source(), node)
}

fn received_from(source: Node, node: Node) -> ReceivedSnapshot {
    let outgoing = source.snapshots();
    let manifest = create_small(&source, &outgoing);
    let snapshots = node.snapshots();
    let mut staging = snapshots.receive(&manifest).unwrap();
    assert!(transfer(&outgoing, &mut staging, usize::MAX));
    staging.finish().unwrap();
    ReceivedSnapshot { source, node, snapshots, manifest }
}

fn hard_state(manifest: &SnapshotManifest) -> HardState {
    HardState { term: 9, vote: 2, commit: manifest.row.applied_index }
}

fn marker(manifest: &SnapshotManifest) -> Marker {
    let (id, encoded) = (manifest.id, hash::plain(&manifest.encode()));
    let (replica_id, hard_state) = (RECEIVER.replica_id, hard_state(manifest));
    Marker { kind: Kind::Newer, id, manifest: encoded, replica_id, hard_state }
}

impl ReceivedSnapshot {
    fn install(&self) -> Install<'_> {
        self.install_as(Kind::Newer)
    }

    fn install_as(&self, kind: Kind) -> Install<'_> {
        let marker = Marker { kind, ..marker(&self.manifest) };
        let applier = Some(&*self.node.applier);
        Install::new(&self.node.store, &self.manifest, marker, applier).unwrap()
    }
}

/// Checks the shard's own rows after an installation.
fn assert_shard(store: &Store, manifest: &SnapshotManifest) {
    let record = boot::load_shard(store, RECEIVER.node, SHARD).unwrap();
    let (index, term) = (manifest.row.applied_index, manifest.row.applied_term);
    assert_eq!((record.applied, record.truncated), (index, (index, term)));
    assert_eq!((record.last_index, record.entries.len()), (index, 0));
    assert_eq!(record.hard_state, hard_state(manifest));
    assert_eq!(record.replica_id, RECEIVER.replica_id);
    assert_eq!(record.conf_state, manifest.row.conf_state);
    assert_eq!(store.meta(&[&b"install/"[..], &SHARD.0.to_be_bytes()].concat()).unwrap(), None);
}
