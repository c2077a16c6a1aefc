//! The test harness: starts a cluster per test, and provides common requests, assertions and re-exports.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::future::Future;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use ledger::test_hooks::{DIAL_VARIABLE, SILENCE_VARIABLE};
use ledger_client::{ClientConfig, Tip};
use ledger_demo::process::{self, ServerSpec};
use ledger_demo::replicas::{Replica, wait_converged};
use ledger_demo::vaults::make_vault;
use ledger_proto::v1::admin_service_client::AdminServiceClient;
use ledger_proto::v1::ledger_client::LedgerClient;
use ledger_proto::v1::read_service_client::ReadServiceClient;
use ledger_proto::v1::write_service_client::WriteServiceClient;
use ledger_shard::{OpenError, Store, StoreConfig};
use ledger_tests::server_program;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Streaming};
use tonic_types::StatusExt as _;

pub(crate) use std::time::{Duration, Instant};

pub(crate) use ledger_client::Client;
pub(crate) use ledger_demo::process::{READY_TIMEOUT, Server};
pub(crate) use ledger_proto::v1;
pub(crate) use ledger_types::VaultRef;
pub(crate) use tonic::{Code, Status};

/// Number of last log lines per node that a failed test prints.
const LOG_LINES_SHOWN: usize = 8;
/// Timeout for anything that a test waits for.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);
/// Timeout for the exit of a server that is expected to fail at startup.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A short Raft tick for tests that restart nodes often. Elections are faster, and so is startup, because a node is not
/// ready until it has heard from all its shards.
pub(crate) const SHORT_TICK: (&str, &str) = ("LEDGER_TICK_INTERVAL", "20ms");
/// Shortens the wait before a new store may replace an unresponsive one, which is ten seconds by default.
pub(crate) const SHORT_SILENCE_TIMEOUT: (&str, &str) = (SILENCE_VARIABLE, "3");
/// If set, every cluster has authorization enabled, with plaintext clients as administrators. This exercises
/// authentication between nodes.
const CLOSED_VARIABLE: &str = "LEDGER_TEST_CLOSED";

fn harness_enables_authorization() -> bool {
    std::env::var_os(CLOSED_VARIABLE).is_some()
}

/// False, with a skip notice, if the harness enables authorization. Tests that pose as an unknown peer or as a node
/// without its key cannot run then.
pub(crate) fn may_run_without_authorization() -> bool {
    if harness_enables_authorization() {
        ledger_test_support::skip(
            "tests without authorization",
            format!("{CLOSED_VARIABLE} is set"),
        );
    }
    !harness_enables_authorization()
}

/// Servers in their own directory. Dropping it kills them and removes the directory.
pub(crate) struct Cluster {
    pub(crate) servers: Vec<Server>,
    folder: TempDir,
}

impl Cluster {
    /// Bootstraps a cluster of this many nodes and waits until all are ready.
    pub(crate) async fn start(nodes: usize) -> Cluster {
        Cluster::start_with(nodes, &[]).await
    }

    /// Starts a cluster like [`Cluster::start`], with additional settings as environment variables.
    pub(crate) async fn start_with(nodes: usize, environment: &[(&str, &str)]) -> Cluster {
        Cluster::start_as(nodes, |spec| {
            let pairs = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
            spec.environment.extend(pairs);
        })
        .await
    }

    /// Like [`Cluster::start`], with each server's configuration modified by `change`.
    pub(crate) async fn start_as(nodes: usize, change: impl FnMut(&mut ServerSpec)) -> Cluster {
        let folder = tempfile::tempdir().unwrap();
        let mut specs = process::plan(server_program(), folder.path(), nodes).unwrap();
        // Many tests crash a server on purpose, and symbolizing its backtrace takes seconds.
        specs.iter_mut().for_each(|spec| set_variable(spec, "RUST_BACKTRACE", Some("0")));
        specs.iter_mut().for_each(change);
        let is_closed = harness_enables_authorization();
        if is_closed {
            specs.iter_mut().for_each(|spec| set_join_secret(folder.path(), spec));
        }
        let servers = process::start_all(specs).await.unwrap();
        let cluster = Cluster { servers, folder };
        if is_closed {
            cluster.close().await;
        }
        cluster
    }

    /// Enables authorization and grants the admin role to plaintext clients.
    pub(crate) async fn close(&self) {
        let client = self.client().await;
        let (identity, role) = ("plaintext".to_owned(), v1::Role::Admin.into());
        client.set_grant(v1::Grant { identity, role, ..v1::Grant::default() }).await.unwrap();
        client.set_access_mode(true).await.unwrap();
    }

    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    /// The configuration of an additional server that joins the cluster, with its own directory.
    pub(crate) fn spare(&self, name: &str) -> ServerSpec {
        let root = self.directory(name);
        let mut spec = process::plan(server_program(), &root, 1).unwrap().remove(0);
        (spec.name, spec.initial_members, spec.peers) = (name.to_owned(), 3, self.addresses());
        if harness_enables_authorization() {
            set_join_secret(self.folder.path(), &mut spec);
        }
        spec
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.servers.iter().map(Server::address).collect()
    }

    pub(crate) fn node(&self, number: usize) -> Node {
        Node::at(&self.servers[number].address())
    }

    pub(crate) fn nodes(&self) -> Vec<Node> {
        (0..self.servers.len()).map(|number| self.node(number)).collect()
    }

    pub(crate) fn replicas(&self) -> Vec<Replica> {
        self.addresses().iter().map(|address| Replica::at(address).unwrap()).collect()
    }

    /// An SDK client that knows all nodes.
    pub(crate) async fn client(&self) -> Client {
        let mut config = ClientConfig::new(self.addresses());
        config.deadline = WAIT_MAX;
        config.retry.backoff_max = Duration::from_millis(100);
        Client::connect(config).await.unwrap()
    }

    /// Creates a namespace with this many vaults.
    pub(crate) async fn vaults(&self, namespace: &str, count: usize) -> Vec<VaultRef> {
        let client = self.client().await;
        let namespace = client.ensure_namespace(namespace).await.unwrap();
        let mut vaults = Vec::new();
        for _ in 0..count {
            vaults.push(make_vault(&client, namespace).await.unwrap().0);
        }
        vaults
    }

    /// Creates vaults until `shards` shards have one, and returns one vault per shard.
    pub(crate) async fn spread_vaults(&self, name: &str, shards: usize) -> BTreeMap<u64, VaultRef> {
        let client = self.client().await;
        let namespace = client.ensure_namespace(name).await.unwrap();
        let mut vaults = BTreeMap::new();
        while vaults.len() < shards {
            let (vault, genesis) = make_vault(&client, namespace).await.unwrap();
            vaults.insert(genesis.shard, vault);
        }
        vaults
    }

    pub(crate) fn running(&self) -> Vec<Node> {
        let running = self.servers.iter().filter(|server| server.process_id().is_some());
        running.map(|server| Node::at(&server.address())).collect()
    }

    pub(crate) async fn metrics(&self, number: usize) -> String {
        let (status, text) = self.servers[number].http_get("/metrics").await.unwrap();
        assert_eq!(status, 200);
        text
    }

    /// The current value of a node's metric without labels, or with exactly this label text.
    pub(crate) async fn metric(&self, number: usize, name: &str) -> f64 {
        let found = metric(&self.metrics(number).await, name);
        found.unwrap_or_else(|| panic!("node {number} does not export {name}"))
    }

    pub(crate) async fn wait_metric(
        &self,
        number: usize,
        name: &str,
        is_right: impl Fn(f64) -> bool,
    ) {
        let what = format!("{name} of node {number}");
        until(&what, || self.metric(number, name), |value| is_right(*value)).await;
    }

    /// Waits until all nodes have the same newest block of each vault, and returns it.
    pub(crate) async fn level(&self, vaults: &[VaultRef]) -> BTreeMap<VaultRef, Tip> {
        wait_converged(&self.replicas(), vaults, WAIT_MAX).await.unwrap()
    }

    /// Waits for a shard to have a leader, and returns that node's index.
    pub(crate) async fn leader(&self, shard: u64) -> usize {
        eventually("the shard has a leader", async || {
            for (number, server) in self.servers.iter().enumerate() {
                if server.process_id().is_some() {
                    let shards = self.node(number).shards().await?;
                    let role = shards.get(&shard).map(v1::GroupStatus::role);
                    if role == Some(v1::ReplicaRole::Leader) {
                        return Ok(number);
                    }
                }
            }
            Err(format!("shard {shard} has no leader"))
        })
        .await
    }

    /// Asserts that every running node reports ready. It may take a moment, because shards elect their leaders.
    pub(crate) async fn assert_ready(&self) {
        for server in self.servers.iter().filter(|server| server.process_id().is_some()) {
            let ready = async || match server.is_ready().await {
                true => Ok(()),
                false => Err(server.spec().name.clone()),
            };
            eventually("a node is ready", ready).await;
        }
    }

    /// Restarts a node and waits until it is ready.
    pub(crate) async fn resume(&mut self, number: usize) {
        self.servers[number].resume().unwrap();
        self.servers[number].wait_ready(READY_TIMEOUT).await.unwrap();
    }

    /// Waits for a vault's shard to have a leader, and returns that node's index.
    pub(crate) async fn leader_of(&self, vault: VaultRef) -> usize {
        eventually("the vault has a leader", async || {
            let vault = self.node(0).admin().get_vault(naming(vault)).await.unwrap().into_inner();
            let leader = vault.leader.map(|node| node.id).unwrap_or_default();
            self.servers.iter().position(|server| server.spec().name == leader).ok_or(leader)
        })
        .await
    }

    /// The first of `vaults` whose leader satisfies `by`.
    pub(crate) async fn find_led(
        &self,
        vaults: &[VaultRef],
        by: impl Fn(usize) -> bool,
    ) -> Option<VaultRef> {
        for &vault in vaults {
            if by(self.leader_of(vault).await) {
                return Some(vault);
            }
        }
        None
    }

    /// Restarts a node with dial overrides, each of the form `ADDRESS=REPLACEMENT`.
    pub(crate) async fn redirect(&mut self, number: usize, dialled: &[String]) {
        self.servers[number].stop().await.unwrap();
        set_variable(self.servers[number].spec_mut(), DIAL_VARIABLE, Some(&dialled.join(",")));
        self.resume(number).await;
    }

    pub(crate) fn signal(&self, numbers: &[usize], signal: Signal) {
        for &number in numbers {
            let process = self.servers[number].process_id().expect("it runs");
            let process = Pid::from_raw(i32::try_from(process).unwrap()).unwrap();
            kill_process(process, signal).unwrap();
        }
    }

    /// Kills a node if it runs, and starts it with an empty disk.
    pub(crate) fn start_empty(&mut self, number: usize) {
        let server = &mut self.servers[number];
        server.kill();
        std::fs::remove_dir_all(&server.spec().data_dir).unwrap();
        server.resume().unwrap();
    }

    pub(crate) fn kill_all(&mut self) {
        self.servers.iter_mut().for_each(Server::kill);
    }

    /// Restarts all nodes together and waits until they are ready.
    pub(crate) async fn resume_all(&mut self) {
        self.servers.iter_mut().for_each(|server| server.resume().unwrap());
        for server in &mut self.servers {
            server.wait_ready(READY_TIMEOUT).await.unwrap();
        }
    }

    /// Starts another node and waits until it is ready.
    pub(crate) async fn add(&mut self, name: &str, environment: &[(&str, &str)]) {
        let mut spec = self.spare(name);
        let pairs = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        spec.environment.extend(pairs);
        let mut server = Server::start(spec).unwrap();
        server.wait_ready(READY_TIMEOUT).await.unwrap();
        self.servers.push(server);
    }
}

/// Configures the shared join secret.
pub(super) fn set_join_secret(folder: &Path, spec: &mut ServerSpec) {
    let file = folder.join("join-secret");
    std::fs::write(&file, "0123456789abcdef0123456789abcdef").unwrap();
    let name = "LEDGER_JOIN_SECRET_FILE".to_owned();
    if !spec.environment.iter().any(|(set, _)| *set == name) {
        spec.environment.push((name, file.display().to_string()));
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for server in &self.servers {
                // Print only a few lines per node, so that the actual failure stays visible.
                let tail = server.log_tail();
                let lines: Vec<&str> = tail.lines().rev().take(LOG_LINES_SHOWN).collect();
                eprintln!("--- log of node {}", server.spec().name);
                lines.iter().rev().for_each(|line| eprintln!("{line}"));
            }
        }
    }
}

/// One node's services, called directly: no retries, no cached leaders.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) channel: Channel,
}

impl Node {
    pub(crate) fn at(address: &str) -> Node {
        Node::from(Ipv4Addr::LOCALHOST, address)
    }

    /// Connects to a node from the source address `client`.
    pub(crate) fn from(client: Ipv4Addr, address: &str) -> Node {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let endpoint = endpoint.local_address(Some(client.into()));
        Node { channel: endpoint.connect_timeout(Duration::from_secs(2)).connect_lazy() }
    }

    pub(crate) fn writes(&self) -> WriteServiceClient<Channel> {
        WriteServiceClient::new(self.channel.clone())
    }

    pub(crate) fn reads(&self) -> ReadServiceClient<Channel> {
        ReadServiceClient::new(self.channel.clone()).max_decoding_message_size(16 << 20)
    }

    pub(crate) fn admin(&self) -> AdminServiceClient<Channel> {
        AdminServiceClient::new(self.channel.clone())
    }

    pub(crate) fn ledger(&self) -> LedgerClient<Channel> {
        LedgerClient::new(self.channel.clone())
    }

    /// Writes one entity and returns the height of its block.
    pub(crate) async fn put(
        &self,
        vault: VaultRef,
        key: &str,
        value: &[u8],
    ) -> Result<u64, Status> {
        Ok(self.send(write_request(vault, vec![set(key, value)])).await?.block_height)
    }

    /// Sends a write whose conditions hold.
    pub(crate) async fn send(&self, request: v1::WriteRequest) -> Result<v1::WriteSuccess, Status> {
        match self.writes().write(request).await?.into_inner().result {
            Some(v1::write_response::Result::Success(success)) => Ok(success),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a write whose conditions do not hold.
    pub(crate) async fn rejection(&self, request: v1::WriteRequest) -> v1::WriteError {
        match self.writes().write(request).await.unwrap().into_inner().result {
            Some(v1::write_response::Result::Error(error)) => error,
            other => panic!("{other:?}"),
        }
    }

    /// Commits the operations in one transaction.
    pub(crate) async fn write(
        &self,
        vault: VaultRef,
        operations: Vec<v1::Operation>,
    ) -> v1::WriteSuccess {
        self.send(write_request(vault, operations)).await.unwrap()
    }

    /// Writes one entity with retries, because a shard may be electing a leader.
    pub(crate) async fn put_with_retry(&self, vault: VaultRef, key: &str, value: &[u8]) -> u64 {
        let begun = Instant::now();
        loop {
            match self.put(vault, key, value).await {
                Ok(height) => return height,
                Err(status) => {
                    // A connection that is closed before its first request cancels it.
                    let is_transient = matches!(
                        status.code(),
                        Code::Unavailable | Code::Unknown | Code::Cancelled
                    );
                    let is_late = begun.elapsed() > WAIT_MAX;
                    assert!(is_transient && !is_late, "failed to write {key}: {status:?}");
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A linearizable read of one entity.
    pub(crate) async fn read(&self, vault: VaultRef, key: &str) -> Result<Option<Vec<u8>>, Status> {
        let consistency = v1::ReadConsistency::Linearizable.into();
        let request = v1::ReadRequest { key: key.to_owned(), consistency, ..about(vault) };
        Ok(self.reads().read(request).await?.into_inner().value)
    }

    pub(crate) async fn transactions(&self, vault: VaultRef) -> usize {
        let (mut start_height, mut count) = (1, 0);
        loop {
            let end_height = u64::MAX;
            let request = v1::GetBlockRangeRequest { start_height, end_height, ..about(vault) };
            let blocks = self.reads().get_block_range(request).await.unwrap().into_inner().blocks;
            let Some(last) = blocks.last().and_then(|block| block.header.as_ref()) else {
                return count;
            };
            start_height = last.height + 1;
            count += blocks.iter().map(|block| block.transactions.len()).sum::<usize>();
        }
    }

    /// The limits that the node reports.
    pub(crate) async fn info(&self) -> v1::GetServerInfoResponse {
        let request = v1::GetServerInfoRequest {};
        self.ledger().get_server_info(request).await.unwrap().into_inner()
    }

    /// The status that the node reports for itself and its shards.
    pub(crate) async fn status(&self) -> Result<v1::GetStatusResponse, String> {
        let request = v1::GetStatusRequest { page_size: Some(10_000), page_token: None };
        let reply = self.ledger().get_status(request).await;
        Ok(reply.map_err(|status| status.to_string())?.into_inner())
    }

    /// The status that the node reports for each of its shards, including `_system`.
    pub(crate) async fn shards(&self) -> Result<BTreeMap<u64, v1::GroupStatus>, String> {
        let status = self.status().await?;
        let shards = status.system.into_iter().chain(status.groups);
        Ok(shards.map(|shard| (shard.group, shard)).collect())
    }
}

/// True if exactly these nodes are the shard's voters, and no membership change or snapshot transfer is in progress.
pub(crate) fn is_settled(status: &v1::GroupStatus, voters: &BTreeSet<u64>) -> bool {
    let members = status.configuration.clone().unwrap_or_default();
    status.voters.iter().copied().collect::<BTreeSet<u64>>() == *voters
        && members.voters.len() == voters.len()
        && members.voters_outgoing.is_empty()
        && members.learners.is_empty()
        && status.snapshot_phase() == v1::SnapshotPhase::None
}

/// Sets or removes an environment variable for a server's next start.
pub(crate) fn set_variable(spec: &mut ServerSpec, name: &str, value: Option<&str>) {
    spec.environment.retain(|(other, _)| other != name);
    spec.environment.extend(value.map(|value| (name.to_owned(), value.to_owned())));
}

/// Waits for a server to exit with an error, and returns the tail of its log.
pub(crate) async fn rejection_of(server: &mut Server) -> String {
    let status = server.wait_exit(EXIT_TIMEOUT).await.unwrap();
    assert!(!status.success(), "the server exited successfully: {}", server.log_tail());
    server.log_tail()
}

/// Waits until a server has logged `words` exactly `times` times.
pub(crate) async fn wait_logged(server: &Server, words: &str, times: usize) {
    let count =
        async || std::fs::read_to_string(&server.spec().log_file).unwrap().matches(words).count();
    until(&format!("the server logs {words:?}"), count, |count| *count == times).await;
}

/// The current Unix time in seconds.
pub(crate) fn now_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Peak resident memory of a running server in bytes.
pub(crate) fn peak_bytes(server: &Server) -> u64 {
    let process = server.process_id().expect("it runs");
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().strip_suffix("kB").unwrap().trim().parse::<u64>().unwrap() * 1024
}

pub(crate) fn wire(vault: VaultRef) -> (Option<v1::NamespaceId>, Option<v1::VaultId>) {
    (Some(vault.namespace.into()), Some(vault.vault.into()))
}

pub(crate) trait VaultRequest: Default {
    fn name(&mut self, ids: (Option<v1::NamespaceId>, Option<v1::VaultId>));
}

/// A request that names this vault and has defaults in all other fields.
pub(crate) fn about<T: VaultRequest>(vault: VaultRef) -> T {
    let mut request = T::default();
    request.name(wire(vault));
    request
}

/// Builds a gRPC `Request` that names this vault and has defaults in all other fields.
pub(crate) fn naming<T: VaultRequest>(vault: VaultRef) -> Request<T> {
    Request::new(about(vault))
}

macro_rules! vault_requests {
    ($($request:ident)*) => {$(
        impl VaultRequest for v1::$request {
            fn name(&mut self, ids: (Option<v1::NamespaceId>, Option<v1::VaultId>)) {
                (self.namespace_id, self.vault_id) = ids;
            }
        }
    )*};
}

vault_requests! {
    BatchReadRequest BatchWriteRequest CheckIntegrityRequest CheckRelationshipRequest CreateSnapshotRequest
    CreateVaultRequest DeleteVaultRequest ExportBulkRequest ForceGcRequest GetBlockRangeRequest GetBlockRequest
    GetCheckpointRequest GetClientStateRequest GetConsistencyProofRequest GetReceiptRequest GetTipRequest
    GetTrustBundleRequest GetVaultRequest HealthCheckRequest HistoricalReadRequest ImportBegin ListEntitiesRequest
    ListRelationshipsRequest ListResourcesRequest ReadRequest UpdateVaultRequest VerifiedGetRequest
    VerifiedListRequest VerifiedReadRequest WatchBlocksRequest WatchChangesRequest WriteRequest
}

/// Keys for a verified read of these entities.
pub(crate) fn entity_keys<'a>(keys: impl IntoIterator<Item = &'a str>) -> Vec<v1::VerifiedKey> {
    let entity = |key: &str| Some(v1::verified_key::Key::Entity(key.to_owned()));
    keys.into_iter().map(|key| v1::VerifiedKey { key: entity(key) }).collect()
}

pub(crate) fn set(key: &str, value: &[u8]) -> v1::Operation {
    set_if(key, value, None)
}

pub(crate) fn set_if(
    key: &str,
    value: &[u8],
    condition: Option<v1::set_condition::Condition>,
) -> v1::Operation {
    let condition = condition.map(|condition| v1::SetCondition { condition: Some(condition) });
    let (key, value) = (key.to_owned(), value.to_vec());
    let set = v1::SetEntity { key, value, expires_at: None, condition };
    v1::Operation { op: Some(v1::operation::Op::SetEntity(set)) }
}

/// An operation that sets an entity with an expiry time, in Unix seconds.
pub(crate) fn set_until(key: &str, expires_at: u64) -> v1::Operation {
    let (key, value) = (key.to_owned(), b"1".to_vec());
    let set = v1::SetEntity { key, value, expires_at: Some(expires_at), condition: None };
    v1::Operation { op: Some(v1::operation::Op::SetEntity(set)) }
}

pub(crate) fn delete(key: &str) -> v1::Operation {
    let delete = v1::DeleteEntity { key: key.to_owned() };
    v1::Operation { op: Some(v1::operation::Op::DeleteEntity(delete)) }
}

pub(crate) fn grant(resource: &str, relation: &str, subject: &str) -> v1::Operation {
    let grant = v1::CreateRelationship {
        resource: resource.to_owned(),
        relation: relation.to_owned(),
        subject: subject.to_owned(),
    };
    v1::Operation { op: Some(v1::operation::Op::CreateRelationship(grant)) }
}

/// A write with a new idempotency key.
pub(crate) fn write_request(vault: VaultRef, operations: Vec<v1::Operation>) -> v1::WriteRequest {
    v1::WriteRequest {
        client_id: client_id("black-box"),
        idempotency_key: rand::random::<[u8; 16]>().to_vec(),
        operations,
        ..about(vault)
    }
}

/// A write from `client` with a sequence number.
pub(crate) fn sequenced_write(
    vault: VaultRef,
    client: &str,
    sequence: u64,
    operation: v1::Operation,
) -> v1::WriteRequest {
    v1::WriteRequest {
        client_id: client_id(client),
        operations: vec![operation],
        sequence: Some(sequence),
        ..about(vault)
    }
}

pub(crate) fn client_id(id: &str) -> Option<v1::ClientId> {
    Some(v1::ClientId { id: id.to_owned() })
}

/// The messages of an import with one chunk.
pub(crate) fn import_of(
    vault: VaultRef,
    client: &str,
    number: u64,
    key: &str,
    value: &[u8],
) -> [v1::ImportBulkRequest; 2] {
    use v1::import_bulk_request::Message;
    let begin = v1::ImportBegin { client_id: client_id(client), ..about(vault) };
    let (key, value) = (key.to_owned(), value.to_vec());
    let entities = vec![v1::SetEntity { key, value, ..Default::default() }];
    let chunk = v1::ImportChunk { number, entities, relationships: Vec::new() };
    [Message::Begin(begin), Message::Chunk(chunk)]
        .map(|part| v1::ImportBulkRequest { message: Some(part) })
}

/// Reads all responses of an import, and returns the number of the last durable chunk.
pub(crate) async fn durable_chunk(
    replies: Response<Streaming<v1::ImportBulkResponse>>,
) -> Result<u64, Status> {
    let (mut replies, mut durable) = (replies.into_inner(), 0);
    while let Some(reply) = replies.message().await? {
        assert!(reply.durable_chunk >= durable, "{reply:?}");
        durable = reply.durable_chunk;
    }
    Ok(durable)
}

/// Returns the gRPC code and the error reason of a status.
pub(crate) fn why(status: &Status) -> (Code, String) {
    let info = status.get_details_error_info();
    (status.code(), info.map_or_else(String::new, |info| info.reason))
}

#[track_caller]
pub(crate) fn assert_rejected<T>(reply: Result<T, Status>, code: Code, reason: &str) -> Status {
    let Err(status) = reply else {
        panic!("expected rejection {reason}, but the request succeeded")
    };
    assert_why(&status, code, reason);
    status
}

#[track_caller]
pub(crate) fn assert_why(status: &Status, code: Code, reason: &str) {
    assert_eq!(why(status), (code, reason.to_owned()), "{status:?}");
}

/// Asserts that a height is unavailable, and returns the oldest and newest readable heights.
#[track_caller]
pub(crate) fn assert_unavailable<T>(reply: Result<T, Status>) -> (u64, u64) {
    let status = assert_rejected(reply, Code::FailedPrecondition, "HEIGHT_UNAVAILABLE");
    let facts = facts_of(&status);
    (facts["floor"].parse().unwrap(), facts["tip"].parse().unwrap())
}

/// Asserts that a request is rejected as invalid because of this field.
#[track_caller]
pub(crate) fn assert_field<T>(reply: Result<T, Status>, field: &str) {
    let status = assert_rejected(reply, Code::InvalidArgument, "INVALID_ARGUMENT");
    let bad = status.get_details_bad_request().expect("the field is named");
    assert_eq!(bad.field_violations[0].field, field);
}

pub(crate) fn facts_of(status: &Status) -> HashMap<String, String> {
    status.get_details_error_info().expect("it has details").metadata
}

/// Waits until a replica has this block of a vault.
pub(crate) async fn wait_block(replica: &Replica, vault: VaultRef, height: u64) {
    let has_it = |tip: &Result<Tip, _>| tip.as_ref().is_ok_and(|tip| tip.height >= height);
    until("the replica has the block", || replica.tip(vault), has_it).await.unwrap();
}

/// Polls until the result satisfies `is_right`, and returns it. Panics with the last result on timeout.
pub(crate) async fn until<T: Debug, F: Future<Output = T>>(
    what: &str,
    mut query: impl FnMut() -> F,
    is_right: impl Fn(&T) -> bool,
) -> T {
    let is_right = &is_right;
    eventually(what, move || {
        // Box the future, because otherwise the outer future would reserve space for it twice.
        let attempt = Box::pin(query());
        async move {
            match attempt.await {
                reply if is_right(&reply) => Ok(reply),
                reply => Err(reply),
            }
        }
    })
    .await
}

/// Retries until success. Panics with the last error on timeout.
pub(crate) async fn eventually<T, E, F>(what: &str, mut query: impl FnMut() -> F) -> T
where
    E: Debug,
    F: Future<Output = Result<T, E>>,
{
    let begun = Instant::now();
    loop {
        match query().await {
            Ok(reply) => return reply,
            Err(error) if begun.elapsed() > WAIT_MAX => {
                panic!("{what}: timed out after {:?}: {error:?}", begun.elapsed())
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Opens the database of a stopped node. Retries on the lock, which a process that another test is spawning may hold
/// between its fork and its exec.
pub(crate) fn open_store(directory: &Path) -> Store {
    let begun = Instant::now();
    loop {
        match Store::open(directory, None, &StoreConfig::default()) {
            Err(OpenError::Locked { .. }) if begun.elapsed() < WAIT_MAX => {
                std::thread::sleep(POLL_INTERVAL);
            }
            opened => return opened.unwrap(),
        }
    }
}

/// The value of a metric without labels, or with exactly this label text.
pub(crate) fn metric(text: &str, name: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    line.trim().parse().ok()
}
