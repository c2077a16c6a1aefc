//! Nodes for tests: real sockets and the real service, with in-memory rows that can simulate a crash.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use ledger_proof::NodeKey;
use ledger_proto::convert::peers::delta_checksum;
use ledger_proto::internal::peer_client::PeerClient;
use ledger_proto::internal::{
    self, HelloRequest, LookupVaultResponse, PeerIdentity, RejectionReason, hello_response,
};
use ledger_shard::{JoinError, Lane, OutMessage, RaftMessage, StoreError};
use ledger_types::{Backoff, ClusterId, NodeId, ReplicaId, ShardId, StoreId, VaultRef};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Channel;

use super::{PeerService, Transport, TransportLimits};
use crate::error::Failure;
use crate::membership::proof::{Credentials, Purpose};
use crate::membership::record::Voter;
use crate::membership::*;

/// Timeout for anything that must happen eventually.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The write at which a node crashes, counted from 0.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Crash {
    /// The write is lost.
    BeforeWrite(usize),
    /// The write is on disk but was not acknowledged.
    AfterWrite(usize),
}

#[derive(Default)]
struct Rows {
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    cluster: Option<ClusterId>,
    writes: usize,
    crash: Option<Crash>,
    is_crashed: bool,
}

/// In-memory membership rows that survive a simulated restart.
#[derive(Default)]
pub(crate) struct MemoryRows {
    rows: Mutex<Rows>,
}

impl MemoryRows {
    pub(crate) fn new() -> Arc<MemoryRows> {
        Arc::default()
    }

    /// Copies the rows, as if to another disk.
    pub(crate) fn copy(&self) -> Arc<MemoryRows> {
        let rows = self.rows.lock();
        let (values, cluster) = (rows.values.clone(), rows.cluster);
        Arc::new(MemoryRows { rows: Mutex::new(Rows { values, cluster, ..Rows::default() }) })
    }

    /// The number of writes so far.
    pub(crate) fn writes(&self) -> usize {
        self.rows.lock().writes
    }

    pub(crate) fn crash_at(&self, crash: Crash) {
        self.rows.lock().crash = Some(crash);
    }

    /// Ends the simulated crash.
    fn restart(&self) {
        let mut rows = self.rows.lock();
        (rows.crash, rows.is_crashed) = (None, false);
    }

    fn write(&self, change: impl FnOnce(&mut Rows)) -> Result<(), StoreError> {
        let mut rows = self.rows.lock();
        let number = rows.writes;
        rows.writes += 1;
        let is_lost = matches!(rows.crash, Some(Crash::BeforeWrite(at)) if at == number);
        let is_unreported = matches!(rows.crash, Some(Crash::AfterWrite(at)) if at == number);
        if !is_lost && !rows.is_crashed {
            change(&mut rows);
        }
        rows.is_crashed |= is_lost || is_unreported;
        let detail = "the machine is off".to_owned();
        let kind = ledger_shard::StoreErrorKind::Transient;
        if rows.is_crashed { Err(StoreError { doing: "write", kind, detail }) } else { Ok(()) }
    }
}

impl NodeRows for MemoryRows {
    fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.rows.lock().values.get(key).cloned())
    }

    fn put_meta(&self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.write(|rows| {
            rows.values.insert(key.to_vec(), value.to_vec());
        })
    }

    fn cluster(&self) -> Result<Option<ClusterId>, StoreError> {
        Ok(self.rows.lock().cluster)
    }

    fn join_cluster(&self, cluster: ClusterId) -> Result<(), JoinError> {
        match NodeRows::cluster(self)? {
            Some(found) if found != cluster => Err(JoinError::OtherCluster { found }),
            Some(_) => Ok(()),
            None => Ok(self.write(|rows| rows.cluster = Some(cluster))?),
        }
    }
}

/// Records everything it receives.
pub(crate) struct TestSink {
    pub(crate) messages: Mutex<Vec<RaftMessage>>,
    pub(crate) unreachable: Mutex<Vec<NodeId>>,
    changes: watch::Sender<u64>,
}

impl TestSink {
    pub(crate) fn new() -> Arc<TestSink> {
        let (messages, unreachable) = (Mutex::default(), Mutex::default());
        Arc::new(TestSink { messages, unreachable, changes: watch::channel(0).0 })
    }

    /// Waits until the recorded calls satisfy the condition.
    pub(crate) async fn wait(&self, what: &str, mut condition: impl FnMut(&TestSink) -> bool) {
        let mut changes = self.changes.subscribe();
        let reached = changes.wait_for(|_| condition(self));
        let reached = tokio::time::timeout(WAIT_TIMEOUT, reached).await;
        assert!(matches!(reached, Ok(Ok(_))), "never happened: {what}");
    }
}

impl FrameSink for TestSink {
    fn messages(&self, _from: NodeId, mut messages: Vec<RaftMessage>) {
        self.messages.lock().append(&mut messages);
        self.changes.send_modify(|count| *count += 1);
    }

    fn unreachable(&self, node: NodeId) {
        self.unreachable.lock().push(node);
        self.changes.send_modify(|count| *count += 1);
    }
}

/// A resolver that the test fills.
#[derive(Default)]
pub(crate) struct TestResolver {
    nodes: Mutex<BTreeMap<NodeId, (String, Option<Membership>)>>,
}

impl TestResolver {
    pub(crate) fn set(&self, node: NodeId, address: &str, membership: Membership) {
        self.nodes.lock().insert(node, (address.to_owned(), Some(membership)));
    }
}

impl PeerResolver for TestResolver {
    fn address(&self, node: NodeId) -> Option<String> {
        self.nodes.lock().get(&node).map(|(address, _)| address.clone())
    }

    fn membership(&self, node: NodeId) -> Membership {
        let known = self.nodes.lock().get(&node).and_then(|(_, membership)| *membership);
        known.unwrap_or(Membership::Unknown)
    }

    /// Test nodes derive their keys from their numbers.
    fn public_key(&self, node: NodeId) -> Option<[u8; 32]> {
        let is_known = self.nodes.lock().contains_key(&node);
        let seed = [u8::try_from(node.0).expect("few nodes"); 32];
        is_known.then(|| NodeKey::from_seed(&seed).public_key())
    }
}

/// A metadata service that registers every store as node 1,000 plus the store's first byte.
#[derive(Default)]
pub(crate) struct TestDirectory {
    taken: Mutex<Vec<String>>,
    leader: Mutex<Option<String>>,
    joined: Mutex<Vec<StoreId>>,
    told: Mutex<Option<Vec<internal::DirectoryDelta>>>,
}

impl TestDirectory {
    pub(crate) fn take_name(&self, name: &str) {
        self.taken.lock().push(name.to_owned());
    }

    pub(crate) fn point_to(&self, leader: &str) {
        *self.leader.lock() = Some(leader.to_owned());
    }

    /// Sends these deltas to every follower, regardless of the requested revision.
    pub(crate) fn tell(&self, deltas: Vec<internal::DirectoryDelta>) {
        *self.told.lock() = Some(deltas);
    }

    pub(crate) fn joined(&self) -> Vec<StoreId> {
        self.joined.lock().clone()
    }
}

#[tonic::async_trait]
impl MetadataService for TestDirectory {
    async fn join(&self, JoiningNode { node, .. }: JoiningNode) -> Result<NodeId, JoinRejection> {
        if let Some(leader) = self.leader.lock().clone() {
            return Err(JoinRejection::NotLeader { leader_address: Some(leader) });
        }
        if self.taken.lock().contains(&node.name) {
            return Err(JoinRejection::NameTaken("another store has the name".to_owned()));
        }
        self.joined.lock().push(node.store);
        Ok(NodeId(1000 + u64::from(node.store.0[0])))
    }

    async fn follow(&self, from_revision: u64, _: u64) -> Result<DirectoryStream, Failure> {
        let sealed = |delta: internal::DirectoryDelta| internal::DirectoryDelta {
            checksum: Some(delta_checksum(&delta)),
            ..delta
        };
        if let Some(deltas) = self.told.lock().clone() {
            return Ok(Box::pin(tokio_stream::iter(deltas.into_iter().map(sealed).map(Ok))));
        }
        let first = internal::DirectoryDelta { revision: from_revision, ..Default::default() };
        let stream = tokio_stream::StreamExt::chain(
            tokio_stream::once(Ok(sealed(first))),
            tokio_stream::pending(),
        );
        Ok(Box::pin(stream))
    }

    async fn lookup_vault(&self, vault: VaultRef) -> Result<LookupVaultResponse, Failure> {
        Ok(LookupVaultResponse { entry: None, revision: vault.vault.0 })
    }

    fn lookup_node(&self, _node: NodeId) -> internal::LookupNodeResponse {
        internal::LookupNodeResponse::default()
    }
}

/// A node with a listening service.
pub(crate) struct TestNode {
    pub(crate) address: String,
    pub(crate) state: Arc<PeerState>,
    pub(crate) rows: Arc<MemoryRows>,
    pub(crate) sink: Arc<TestSink>,
    pub(crate) resolver: Arc<TestResolver>,
    pub(crate) directory: Arc<TestDirectory>,
    server: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl TestNode {
    /// Starts node `number`. Its name is that letter of the alphabet, and its IDs consist of that number.
    pub(crate) async fn start(number: u8, expect: u32, rows: Arc<MemoryRows>) -> TestNode {
        let listener = bind().await;
        let address = listener.local_addr().expect("bound").to_string();
        let local = LocalNode {
            name: char::from(b'a' + number - 1).to_string(),
            store: StoreId([number; 16]),
            credentials: Credentials::new(Arc::new(NodeKey::from_seed(&[number; 32])), None),
            address: address.clone(),
            zone: String::new(),
            boot_counter: 1,
            bootstrap_expect: expect,
            feature_level: 1,
        };
        let state = PeerState::open(rows.clone(), local).expect("opens");
        let server = Some(listen(&state, listener));
        let (sink, resolver, directory) = (TestSink::new(), Arc::default(), Arc::default());
        TestNode { address, state, rows, sink, resolver, directory, server }
    }

    /// Lets the service accept messages and serve the cluster metadata.
    pub(crate) fn serve(&self) {
        self.state.serve(PeerServices {
            sink: self.sink.clone(),
            resolver: self.resolver.clone(),
            directory: self.directory.clone(),
        });
    }

    pub(crate) async fn client(&self) -> PeerClient<Channel> {
        let endpoint = super::channels::endpoint(&self.address).expect("an address");
        PeerClient::new(endpoint.connect().await.expect("connects"))
    }

    /// Sends a handshake with this identity to the node. Returns the reason if it is rejected.
    pub(crate) async fn greet(&self, identity: PeerIdentity) -> Option<RejectionReason> {
        let lane = internal::Lane::Data.into();
        let request = HelloRequest { identity: Some(identity), lane, challenge: Vec::new() };
        let response = self.client().await.hello(request).await.expect("answers").into_inner();
        match response.reply.expect("an answer") {
            hello_response::Reply::Rejection(rejection) => Some(rejection.reason()),
            hello_response::Reply::Identity(_) => None,
        }
    }

    /// Sends messages as this process, to the nodes that this one knows.
    pub(crate) fn transport(
        &self,
        state: &Arc<PeerState>,
        limits: TransportLimits,
    ) -> Arc<Transport> {
        let transport = Transport::new(state, self.resolver.clone(), limits);
        transport.attach(self.sink.clone());
        transport
    }

    /// Closes the listener and every connection immediately.
    pub(crate) async fn stop(&mut self) {
        if let Some((_, server)) = self.server.take() {
            self.state.close();
            server.abort();
            let _ = server.await;
        }
    }

    /// Stops the listener after all calls have finished; true if that happened in time.
    pub(crate) async fn stop_gracefully(&mut self) -> bool {
        let (stop, server) = self.server.take().expect("listens");
        stop.send(()).expect("runs");
        tokio::time::timeout(WAIT_TIMEOUT, server).await.is_ok()
    }

    /// Restarts the node with the same rows and port.
    pub(crate) async fn restart(&mut self) {
        self.stop().await;
        self.rows.restart();
        let mut local = self.state.local().clone();
        local.boot_counter += 1;
        self.state = PeerState::open(self.rows.clone(), local).expect("opens");
        let listener = TcpListener::bind(&self.address).await.expect("the port is free again");
        self.server = Some(listen(&self.state, listener));
    }
}

/// Listens on a port below the system's ephemeral range, so that it is free again after a restart.
async fn bind() -> TcpListener {
    static NEXT: LazyLock<AtomicU16> =
        LazyLock::new(|| AtomicU16::new(rand::random_range(20_000..30_000)));
    loop {
        let port = NEXT.fetch_add(1, Ordering::Relaxed);
        if let Ok(listener) = TcpListener::bind(("127.0.0.1", port)).await {
            return listener;
        }
    }
}

fn listen(state: &Arc<PeerState>, listener: TcpListener) -> (oneshot::Sender<()>, JoinHandle<()>) {
    let (stop, stopped) = oneshot::channel();
    let service = PeerService::new(state.clone()).into_server();
    let server = tonic::transport::Server::builder().add_service(service);
    let incoming = TcpListenerStream::new(listener);
    let task = tokio::spawn(async move {
        let stopped = async {
            let _ = stopped.await;
        };
        server.serve_with_incoming_shutdown(incoming, stopped).await.expect("serves");
    });
    (stop, task)
}

/// Two members of one cluster, nodes 1 and 2, that know and serve each other.
pub(crate) async fn pair() -> (TestNode, TestNode) {
    let first = TestNode::start(1, 2, MemoryRows::new()).await;
    let second = TestNode::start(2, 2, MemoryRows::new()).await;
    let initial_members =
        vec![first.state.local().initial_member(), second.state.local().initial_member()];
    let promise = GenesisPromise::new(ClusterId([0xcc; 16]), "d".to_owned(), 1, initial_members);
    let promise = promise.expect("valid");
    first.state.propose(&promise).expect("writes");
    assert_eq!(second.state.take_promise(&promise).expect("writes"), Ok(()));
    for node in [&first, &second] {
        assert_eq!(node.state.adopt(&promise).expect("writes"), Ok(()));
        introduce(&node.resolver, &first, &second);
        node.serve();
    }
    // Each has the other as its only voter, so that a single rejection is a quorum.
    first.state.remember_voters(&[voter(2, &second)]).expect("writes");
    second.state.remember_voters(&[voter(1, &first)]).expect("writes");
    (first, second)
}

/// Describes a node as a voter of `_system`.
pub(crate) fn voter(number: u64, node: &TestNode) -> Voter {
    let LocalNode { store, credentials, .. } = node.state.local();
    Voter { node: NodeId(number), store: *store, public_key: credentials.public_key() }
}

/// Transport limits with a short reconnect backoff.
pub(crate) fn limits() -> TransportLimits {
    let backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));
    TransportLimits { backoff, ..Default::default() }
}

/// A message to node 2 with `number` as its shard.
pub(crate) fn message(number: u64, lane: Lane, bytes: usize) -> OutMessage {
    let message = RaftMessage {
        shard: ShardId(number),
        from: ReplicaId(1),
        to: ReplicaId(2),
        payload: vec![9; bytes],
        log_floor: number + 1,
        commit: number + 2,
        is_catching_up: true,
    };
    OutMessage { node: NodeId(2), lane, message }
}

/// A node's handshake identity for another node, with a change applied before it is signed.
pub(crate) async fn introduction(
    to: &TestNode,
    state: &PeerState,
    change: impl FnOnce(&mut PeerIdentity),
) -> PeerIdentity {
    let response =
        to.client().await.probe(internal::ProbeRequest::default()).await.expect("answers");
    let mut identity = state.identity();
    change(&mut identity);
    state.prove(
        identity,
        Purpose::Introduce,
        to.state.local().store,
        &response.into_inner().challenge,
    )
}

/// Adds both nodes to a resolver.
fn introduce(resolver: &TestResolver, first: &TestNode, second: &TestNode) {
    for (number, node) in [(1, first), (2, second)] {
        let store = node.state.local().store;
        resolver.set(NodeId(number), &node.address, Membership::Member(store));
    }
}
