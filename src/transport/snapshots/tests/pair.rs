//! A shard on one node and an empty replica that joins it on another: real stores, drivers and sockets, so that the
//! snapshot is real as well.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_meta::commands::FIRST_OWNER_EPOCH;
use ledger_shard::{
    Command, CommandKind, CommandResult, Driver, DriverConfig, DriverParts, Fatal, FetchSnapshot,
    InitVault, MemberChange, OutMessage, Outbox, Replica, ReplicaBoot, ShardHandle,
    SnapshotFetcher, SnapshotManifest, Store, StoreConfig, SystemClock, WriteCommand, WriteResult,
    boot,
};
use ledger_types::{
    ClusterId, Dedup, NodeId, Operation, ReplicaId, ShardId, StoreId, TxId, VaultRef,
};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::membership::{Membership, PeerResolver as _};
use crate::shards::block_feed::BlockFeed;
use crate::shards::propose_own;
use crate::transport::snapshots::Requester;
use crate::transport::test_nodes::{TestResolver, WAIT_TIMEOUT};

pub(super) const CLUSTER: ClusterId = ClusterId([0xcc; 16]);
pub(super) const SHARD: ShardId = ShardId(3);
/// A store that is not a member.
pub(super) const UNKNOWN_PEER: StoreId = StoreId([0xee; 16]);
/// The node with the shard.
pub(super) const SENDER: NodeId = NodeId(1);
/// The node that joins.
pub(super) const RECEIVER: NodeId = NodeId(2);
const SENDING: Replica = Replica { replica_id: ReplicaId(1), node: SENDER };
const RECEIVING: Replica = Replica { replica_id: ReplicaId(1000), node: RECEIVER };
/// Writes before the snapshot, with the number of entities in each and the bytes of each entity.
const WRITES: u64 = 12;
const ENTITIES: u64 = 16;
const VALUE_BYTES: usize = 16 * 1024;

/// Passes messages directly to the other driver.
#[derive(Default)]
struct DirectNetwork {
    handles: Mutex<BTreeMap<NodeId, ShardHandle>>,
}

impl Outbox for DirectNetwork {
    fn send(&self, messages: Vec<OutMessage>) {
        let handles = self.handles.lock();
        for one in messages {
            if let Some(handle) = handles.get(&one.node) {
                let from = NodeId(3 - one.node.0);
                handle.message(from, vec![one.message]);
            }
        }
    }
}

/// Passes fetch requests on to the test.
struct Wishes {
    wished: mpsc::Sender<FetchSnapshot>,
}

impl SnapshotFetcher for Wishes {
    fn fetch(&self, wanted: FetchSnapshot) {
        // Once a test has its manifest, it ignores further requests.
        let _ = self.wished.try_send(wanted);
    }
}

/// A node in this process.
pub(super) struct Member {
    pub(super) driver: Driver,
    pub(super) requesting: Requester,
    wishes: mpsc::Receiver<FetchSnapshot>,
    _folder: TempDir,
}

/// The two nodes, and the manifest of the snapshot that the receiver must fetch.
pub(super) struct Pair {
    pub(super) sender: Member,
    pub(super) receiver: Member,
    pub(super) manifest: Box<SnapshotManifest>,
}

impl Pair {
    /// Fills a shard, adds a replica to it and waits for the manifest that the new replica gets.
    pub(super) async fn start() -> Pair {
        let wires = Arc::new(DirectNetwork::default());
        let bootstrapping = ReplicaBoot::new_shard(SHARD, SENDING.replica_id, vec![SENDING]);
        let sender = Member::start(SENDER, bootstrapping, &wires);
        let shards = sender.driver.handle();
        until("the shard has a leader", || {
            shards.leader(SHARD).is_some_and(|(role, ..)| role == ledger_shard::Role::Leader)
        })
        .await;
        fill(&shards).await;
        let table = vec![SENDING, RECEIVING];
        let added = ReplicaBoot::added_replica(SHARD, RECEIVING.replica_id, table);
        let mut receiver = Member::start(RECEIVER, added, &wires);
        until("the new replica is a member", || {
            shards.change_members(SHARD, 0, MemberChange::AddLearner(RECEIVING));
            let status = shards.status(SHARD).expect("it runs");
            status.conf_state.learners == [RECEIVING.replica_id.0]
        })
        .await;
        let wish = tokio::time::timeout(WAIT_TIMEOUT, receiver.wishes.recv()).await;
        let manifest = wish.expect("the leader sends a snapshot").expect("open").manifest;
        assert!(manifest.bytes() > 2 << 20, "{} bytes are too few to cut", manifest.bytes());
        Pair { sender, receiver, manifest }
    }

    /// A resolver with both nodes, and the sender at this address.
    pub(super) fn resolver(&self, address: &str) -> Arc<TestResolver> {
        let resolver = TestResolver::default();
        resolver.set(SENDER, address, Membership::Member(self.sender.requesting.store));
        resolver.set(RECEIVER, "127.0.0.1:1", Membership::Member(self.receiver.requesting.store));
        assert_eq!(resolver.address(SENDER).as_deref(), Some(address));
        Arc::new(resolver)
    }
}

impl Member {
    fn start(node: NodeId, record: ReplicaBoot, wires: &Arc<DirectNetwork>) -> Member {
        let folder = tempfile::tempdir().expect("a directory");
        let config = StoreConfig {
            write_buffer_bytes: 8 << 20,
            block_cache_bytes: 8 << 20,
            ..StoreConfig::default()
        };
        let store = Store::open(folder.path(), None, &config).expect("a store");
        store.join_cluster(CLUSTER).expect("a fresh store joins");
        boot::create_shard(&store, &record, &[]).expect("a new shard");
        let requesting = Requester { cluster: CLUSTER, node, store: store.id() };
        let (wished, wishes) = mpsc::channel(4);
        let parts = DriverParts {
            store: Arc::new(store),
            node,
            records: vec![record],
            hibernated: Vec::new(),
            outbox: wires.clone(),
            blocks: Arc::new(BlockFeed::default()),
            fetcher: Arc::new(Wishes { wished }),
            clock: Arc::new(SystemClock),
            fatal: Fatal::new(|reason| panic!("fatal: {reason}")),
        };
        let mut config = DriverConfig::default();
        config.core.tick_ms = 20;
        let driver = Driver::start(parts, config).expect("a driver");
        wires.handles.lock().insert(node, driver.handle());
        Member { driver, requesting, wishes, _folder: folder }
    }
}

/// The shard's one vault.
pub(super) fn vault() -> VaultRef {
    VaultRef::new(10, 3)
}

async fn fill(shards: &ShardHandle) {
    let created = command(CommandKind::InitVault, &InitVault::default().encode());
    let created = propose_own(shards, SHARD, created).await;
    assert!(matches!(created, Ok(CommandResult::VaultCreated { .. })), "{created:?}");
    for number in 1..=WRITES {
        let written = propose_own(shards, SHARD, write(number)).await;
        let is_written = matches!(written, Ok(CommandResult::Write(WriteResult::Committed(_))));
        assert!(is_written, "{written:?}");
    }
}

/// Returns a deterministic entity value for a key.
pub(super) fn value_of(key: &str) -> Vec<u8> {
    key.bytes().cycle().take(VALUE_BYTES).collect()
}

pub(super) fn last_key() -> String {
    format!("entity/{WRITES}/{}", ENTITIES - 1)
}

fn write(number: u64) -> Vec<u8> {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&number.to_be_bytes());
    let operations = (0..ENTITIES).map(|entity| {
        let key = format!("entity/{number}/{entity}");
        let value = value_of(&key);
        Operation::SetEntity { key, value, expires_at: 0, condition: None }
    });
    let body = WriteCommand {
        tx_id: TxId(id),
        client: "tests".to_owned(),
        dedup: Dedup::IdempotencyKey(id),
        actor: String::new(),
        operations: operations.collect(),
    };
    command(CommandKind::Write, &body.encode())
}

fn command(kind: CommandKind, body: &[u8]) -> Vec<u8> {
    let (vault, owner_epoch) = (vault(), FIRST_OWNER_EPOCH);
    Command { kind: kind as u8, vault, owner_epoch, body }.encode()
}

/// Polls until the condition holds.
pub(super) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "never happened: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
