//! Complete nodes on real databases, three in one process, connected by queues instead of sockets.

mod alone;
pub(crate) mod corruption;
mod crash;
mod dying;
mod lazy;
mod removal;
mod running;
mod scripted;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use ledger_shard_core::CoreConfig;
use ledger_shard_core::apply::{CommandResult, NewBlock};
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::init_vault::InitVault;
use ledger_shard_core::command::{WriteCommand, WriteResult};
use ledger_shard_core::effects::{
    FetchSnapshot, OutMessage, RaftMessage, Rejection, Replica, ReplicaBoot,
};
use ledger_shard_core::entry::Command;
use ledger_shard_core::rows::{
    VaultRow, latest_key, owned_rows_range, split_latest, vault_row_key,
};
use ledger_shard_core::snapshot::SnapshotManifest;
use ledger_shard_core::view::{Family, StateView};
use ledger_types::{
    Dedup, NodeId, Operation, OwnerEpoch, ReplicaId, ShardId, StateKey, TxId, VaultRef,
};
use tempfile::TempDir;

use crate::ingress::Completion;
use crate::reads::scan;
use crate::{
    AppliedCommand, BlockListener, DriverConfig, DriverParts, Fatal, Outbox, ProposeOutcome,
    ShardHandle, SnapshotError, SnapshotFetcher, Store, StoreConfig, StoreView, boot,
};

const NODES: [u64; 3] = [1, 2, 3];
/// Three shards, each with one vault of the same number.
const SHARDS: [u64; 3] = [1, 2, 3];

fn vault_of(shard: u64) -> VaultRef {
    VaultRef::new(10, shard)
}

/// Queues between the nodes of one process.
#[derive(Default)]
struct Network {
    handles: Mutex<BTreeMap<NodeId, ShardHandle>>,
    /// Shards whose snapshots in this data directory are corrupted after their verification.
    spoiled: Mutex<BTreeMap<ShardId, PathBuf>>,
}

impl Network {
    fn connect(&self, node: u64, handle: ShardHandle) {
        self.handles.lock().unwrap().insert(NodeId(node), handle);
    }

    fn disconnect(&self, node: u64) {
        self.handles.lock().unwrap().remove(&NodeId(node));
    }
}

/// Transfers snapshots between the nodes of the process, on one thread each.
struct Courier {
    network: Arc<Network>,
    node: u64,
}

impl SnapshotFetcher for Courier {
    fn fetch(&self, wanted: FetchSnapshot) {
        let handle = |node| self.network.handles.lock().unwrap().get(&node).cloned();
        let (manifest, here) = (wanted.manifest, handle(NodeId(self.node)));
        let (Some(here), Some(there)) = (here, handle(manifest.sender.node)) else { return };
        let network = self.network.clone();
        std::thread::spawn(move || {
            let (shard, id) = (manifest.shard, manifest.id);
            let verified = bring(&manifest, &there, &here).is_ok();
            let mut spoiled = network.spoiled.lock().unwrap();
            // A change of leader discards a received snapshot, so corrupting only the first one is not enough.
            if here.status(shard).is_some_and(|status| status.is_corrupt) {
                spoiled.remove(&shard);
            }
            if verified && let Some(data) = spoiled.get(&shard) {
                let file = data.join("snapshots/in").join(id.to_string()).join("1");
                // The driver deletes the file if another snapshot has superseded this one.
                if let Ok(mut bytes) = fs::read(&file) {
                    *bytes.last_mut().unwrap() ^= 1;
                    let _ = fs::write(&file, bytes);
                }
            }
            drop(spoiled);
            here.snapshot_fetched(shard, id, verified);
        });
    }
}

fn bring(
    manifest: &SnapshotManifest,
    from: &ShardHandle,
    to: &ShardHandle,
) -> Result<(), SnapshotError> {
    let mut staging = to.snapshots().receive(manifest)?;
    while let Some((file, offset)) = staging.next() {
        let bytes = from.snapshots().read_chunk(manifest.id, file, offset, 1000)?;
        staging.write(file, offset, &bytes, &ledger_proof::hash::plain(&bytes))?;
        from.snapshot_progress(manifest.shard, manifest.id, (0, 0));
    }
    staging.finish()
}

impl Outbox for Network {
    fn send(&self, messages: Vec<OutMessage>) {
        let handles = self.handles.lock().unwrap();
        let mut frames: BTreeMap<NodeId, Vec<RaftMessage>> = BTreeMap::new();
        for one in messages {
            frames.entry(one.node).or_default().push(one.message);
        }
        for (node, frame) in frames {
            if let Some(handle) = handles.get(&node) {
                // Each replica's ID ends with its node's number.
                let from = NodeId(frame[0].from.0 % 100);
                handle.message(from, frame);
            }
        }
    }
}

/// Collects the notifications of blocks.
#[derive(Default)]
struct Blocks {
    heights: Mutex<BTreeMap<VaultRef, u64>>,
    /// The node that is notified.
    node: Option<(Arc<Network>, NodeId)>,
}

impl Blocks {
    /// True if a replica was corrupt. It resumes from a snapshot that may be older than its last blocks.
    fn may_repeat(&self) -> bool {
        self.node.as_ref().is_some_and(|(network, node)| {
            let handles = network.handles.lock().unwrap();
            handles.get(node).is_some_and(|handle| handle.metrics().replicas_corrupt > 0)
        })
    }
}

impl BlockListener for Blocks {
    fn on_blocks(&self, blocks: &[NewBlock]) {
        let mut heights = self.heights.lock().unwrap();
        for block in blocks {
            let last = heights.insert(block.vault, block.height);
            // Heights may be skipped if the replica installed a snapshot.
            let is_next = last.is_none_or(|last| last < block.height);
            assert!(is_next || self.may_repeat(), "blocks come in order");
        }
    }
}

/// The result of a request, once it is available.
type Reply<T = AppliedCommand> = Arc<Mutex<Option<Result<T, Rejection>>>>;

fn reply_slot<T: Send + 'static>() -> (Reply<T>, Completion<T>) {
    let slot = Reply::<T>::default();
    let filled = slot.clone();
    let completion = Box::new(move |outcome| {
        assert!(filled.lock().unwrap().replace(outcome).is_none(), "answered once");
    });
    (slot, completion)
}

fn fatal_in_tests() -> Fatal {
    Fatal::new(|reason| panic!("fatal: {reason}"))
}

pub(crate) fn new_store() -> (TempDir, Arc<Store>) {
    let directory = TempDir::new().unwrap();
    let store = open_store(directory.path());
    (directory, store)
}

pub(crate) fn open_store(directory: &Path) -> Arc<Store> {
    let config = StoreConfig {
        write_buffer_bytes: 8 << 20,
        block_cache_bytes: 8 << 20,
        ..StoreConfig::default()
    };
    Arc::new(Store::open(directory, None, &config).unwrap())
}

/// Copies a directory recursively, as a crash would leave it. Retries if the store deletes a file during the copy.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    while let Err(error) = try_to_copy(from, to) {
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
        fs::remove_dir_all(to).unwrap();
    }
}

fn try_to_copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let path = entry?.path();
        let target = to.join(path.file_name().expect("an entry has a name"));
        match path.is_dir() {
            true => try_to_copy(&path, &target)?,
            false => drop(fs::copy(&path, &target)?),
        }
    }
    Ok(())
}

/// Creates a node's shards if the directory is new, and returns the parts to start the node with.
fn parts(
    node: u64,
    store: Arc<Store>,
    network: Arc<Network>,
    clock: Arc<dyn crate::Clock>,
) -> DriverParts {
    let replicas = NODES.map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) });
    if store.boots() == 1 {
        for shard in SHARDS {
            let record = ReplicaBoot::new_shard(ShardId(shard), ReplicaId(node), replicas.to_vec());
            boot::create_shard(&store, &record, &[]).unwrap();
        }
    }
    let loaded = boot::load(&store, NodeId(node)).unwrap();
    assert_eq!(loaded.orphans, []);
    DriverParts {
        store,
        node: NodeId(node),
        records: loaded.records,
        hibernated: loaded.hibernated,
        fetcher: Arc::new(Courier { network: network.clone(), node }),
        outbox: network.clone(),
        blocks: Arc::new(Blocks { node: Some((network, NodeId(node))), ..Blocks::default() }),
        clock,
        fatal: fatal_in_tests(),
    }
}

/// Opens the shards that this node should lead at first; its messages open the others.
fn wake(node: u64, handle: &ShardHandle) {
    for shard in SHARDS.into_iter().filter(|shard| shard % 3 == node % 3) {
        handle.wake(ShardId(shard));
    }
}

fn config(tick_ms: u64) -> DriverConfig {
    // A small cache, so that a follower that was away gets entries from disk.
    let core = CoreConfig { tick_ms, cache_bytes_per_shard: 4096, ..CoreConfig::default() };
    DriverConfig { core, apply_batch_bytes: 64 << 10, ..DriverConfig::default() }
}

fn create_vault(shard: u64) -> Vec<u8> {
    create(vault_of(shard))
}

pub(crate) fn create(vault: VaultRef) -> Vec<u8> {
    command(CommandKind::InitVault, vault, &InitVault::default().encode())
}

/// Sets entity `key`; `number` identifies retries.
fn write(shard: u64, number: u64, key: &str) -> Vec<u8> {
    write_to(vault_of(shard), number, vec![set(key, value_of(key))])
}

/// Builds a write that is close to the request size limit.
fn large_write(shard: u64) -> Vec<u8> {
    let operations = (0..7).map(|number: u8| set(&number.to_string(), vec![0; 1 << 20]));
    write_to(vault_of(shard), 0, operations.collect())
}

/// A write by one of five clients; `number` identifies retries.
pub(crate) fn write_to(vault: VaultRef, number: u64, operations: Vec<Operation>) -> Vec<u8> {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&number.to_be_bytes());
    let body = WriteCommand {
        tx_id: TxId(id),
        client: format!("client{}", number % 5),
        dedup: Dedup::IdempotencyKey(id),
        actor: String::new(),
        operations,
    };
    command(CommandKind::Write, vault, &body.encode())
}

pub(crate) fn set(key: &str, value: Vec<u8>) -> Operation {
    Operation::SetEntity { key: key.to_owned(), value, expires_at: 0, condition: None }
}

fn value_of(key: &str) -> Vec<u8> {
    key.repeat(20).into_bytes()
}

/// Encodes a command at the vault's first owner epoch.
pub(crate) fn command(kind: CommandKind, vault: VaultRef, body: &[u8]) -> Vec<u8> {
    Command { kind: kind as u8, vault, owner_epoch: OwnerEpoch(1), body }.encode()
}

/// Re-encodes a command for a different vault.
fn for_vault(vault: VaultRef, command: &[u8]) -> Vec<u8> {
    Command { vault, ..Command::decode(command).unwrap() }.encode()
}

/// True if the command was committed, false if it must be retried.
fn is_done(outcome: &ProposeOutcome) -> bool {
    match outcome {
        Ok(AppliedCommand { result: CommandResult::Write(WriteResult::Committed(_)), .. }) => true,
        Ok(AppliedCommand { result: CommandResult::VaultCreated { .. }, .. }) => true,
        Ok(AppliedCommand { result: CommandResult::Restored(Ok(_)), .. }) => true,
        Err(
            Rejection::NotLeader(_)
            | Rejection::OutcomeUnknown
            | Rejection::Expired
            | Rejection::Busy,
        ) => false,
        other => panic!("unexpected outcome {other:?}"),
    }
}

/// The value of an entity on one node.
fn entity(store: &Store, shard: u64, key: &str) -> Option<Vec<u8>> {
    let key = latest_key(vault_of(shard), StateKey::entity(key).as_bytes());
    let row = StoreView::live(store).get(Family::Latest, &key).unwrap()?;
    split_latest(&row).map(|(_, value)| value.to_vec())
}

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// All data of a node that must be equal on all replicas: all rows of state, blocks and sessions, the shards' tables, and
/// the vaults' rows except for how far their trees are flushed.
fn replicated_state(store: &Store) -> (Vec<Rows>, Vec<Option<VaultRow>>) {
    let families = [Family::Latest, Family::History, Family::Blocks, Family::Sessions];
    let families = families.map(|family| (family, (Vec::new(), vec![0xff; 64])));
    let tables = SHARDS.map(|shard| (Family::Vaults, owned_rows_range(ShardId(shard))));
    let rows = families.into_iter().chain(tables).map(|(family, (from, to))| {
        let mut rows = Rows::new();
        scan(store, family, &from..&to, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            true
        })
        .unwrap();
        rows
    });
    let vaults = SHARDS.map(|shard| {
        let key = vault_row_key(vault_of(shard));
        let row = StoreView::live(store).get(Family::Vaults, &key).unwrap()?;
        let mut row = VaultRow::decode(&row).unwrap();
        row.tree_anchor = ledger_proof::TreeAnchor::empty();
        Some(row)
    });
    (rows.collect(), vaults.to_vec())
}
