//! A scriptable mock node that serves real gRPC on loopback, and helpers for requests and responses.

#![allow(dead_code, reason = "each test file uses a part")]
#![allow(unreachable_pub, reason = "shared by test files as a module")]

// The module path is explicit because the end-to-end tests include this file by path.
#[path = "support/chain.rs"]
pub mod chain;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ledger_client::{Client, ClientConfig, RetryPolicy};
use ledger_proto::v1;
use ledger_proto::v1::admin_service_server::{AdminService, AdminServiceServer};
use ledger_proto::v1::ledger_server::{Ledger, LedgerServer};
use ledger_proto::v1::read_service_server::{ReadService, ReadServiceServer};
use ledger_proto::v1::write_service_server::{WriteService, WriteServiceServer};
use ledger_types::{Operation, VaultRef};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_types::{ErrorDetails, StatusExt as _};

pub const VAULT: VaultRef =
    VaultRef { namespace: ledger_types::NamespaceId(7), vault: ledger_types::VaultId(9) };

/// Maximum queued responses per stream.
const QUEUED_MAX: usize = 1_024;

/// Produces the response to the `n`-th request of a method, counting from 0.
pub type Reply<Q, R> = Box<dyn Fn(usize, &Q) -> Result<R, Status> + Send + Sync>;

/// One mocked method: its recorded requests and its response script.
pub struct Calls<Q, R> {
    pub seen: Mutex<Vec<Q>>,
    pub reply: Mutex<Option<Reply<Q, R>>>,
    pub delay: Mutex<Duration>,
}

impl<Q, R> Default for Calls<Q, R> {
    fn default() -> Self {
        let delay = Mutex::new(Duration::ZERO);
        Calls { seen: Mutex::new(Vec::new()), reply: Mutex::new(None), delay }
    }
}

impl<Q: Clone, R> Calls<Q, R> {
    pub fn reply(&self, reply: impl Fn(usize, &Q) -> Result<R, Status> + Send + Sync + 'static) {
        *self.reply.lock() = Some(Box::new(reply));
    }

    pub fn count(&self) -> usize {
        self.seen.lock().len()
    }

    async fn take(&self, request: Q) -> Result<R, Status> {
        let number = {
            let mut seen = self.seen.lock();
            seen.push(request.clone());
            seen.len() - 1
        };
        let delay = *self.delay.lock();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        match &*self.reply.lock() {
            Some(reply) => reply(number, &request),
            None => Err(Status::unimplemented("the test did not script a response")),
        }
    }
}

/// A scripted watch stream: its items, and whether the stream ends after them.
pub struct Announcements {
    pub items: Vec<Result<v1::BlockAnnouncement, Status>>,
    pub ends: bool,
}

#[derive(Default)]
pub struct Node {
    /// If set, every response reports this leader address and shard.
    pub reported_leader: Mutex<Option<(String, u64)>>,
    /// Addresses in the status response.
    pub nodes_reported: Mutex<Vec<String>>,
    pub writes: Calls<v1::WriteRequest, v1::WriteResponse>,
    pub namespaces: Calls<v1::CreateNamespaceRequest, v1::CreateNamespaceResponse>,
    pub namespaces_by_name: Calls<v1::GetNamespaceRequest, v1::GetNamespaceResponse>,
    pub vaults: Calls<v1::CreateVaultRequest, v1::CreateVaultResponse>,
    pub blocks: Calls<v1::GetBlockRequest, v1::GetBlockResponse>,
    pub block_ranges: Calls<v1::GetBlockRangeRequest, v1::GetBlockRangeResponse>,
    pub watches: Calls<v1::WatchBlocksRequest, Announcements>,
    pub tips: Calls<v1::GetTipRequest, v1::GetTipResponse>,
    pub entities: Calls<v1::ListEntitiesRequest, v1::ListEntitiesResponse>,
    pub relationships: Calls<v1::ListRelationshipsRequest, v1::ListRelationshipsResponse>,
    pub bundles: Calls<v1::GetTrustBundleRequest, v1::GetTrustBundleResponse>,
    pub verified: Calls<v1::VerifiedGetRequest, v1::VerifiedGetResponse>,
    pub receipts: Calls<v1::GetReceiptRequest, v1::GetReceiptResponse>,
    pub growths: Calls<v1::GetConsistencyProofRequest, v1::GetConsistencyProofResponse>,
    pub lists: Calls<v1::VerifiedListRequest, v1::VerifiedListResponse>,
    /// Writes that arrived on streams. `None` sends no response; an error ends the stream.
    pub streamed: Arc<Calls<v1::WriteStreamRequest, Option<v1::WriteStreamResponse>>>,
    /// Recorded import messages and their scripted responses.
    pub imports: Arc<Calls<v1::ImportBulkRequest, Option<v1::ImportBulkResponse>>>,
    pub exports: Calls<v1::ExportBulkRequest, Vec<Result<v1::ExportBulkResponse, Status>>>,
    /// Streams of writes opened so far.
    pub streams_opened: AtomicUsize,
    /// If set, write streams are rejected with this status.
    pub stream_rejection: Mutex<Option<Status>>,
}

/// Responds to the messages of a stream as scripted, until a response is an error.
fn reply_each<Q, R>(
    calls: Arc<Calls<Q, Option<R>>>,
    mut inbound: Streaming<Q>,
    finished: impl Fn(&Q, R) -> R + Send + 'static,
) -> Pin<Box<dyn Stream<Item = Result<R, Status>> + Send>>
where
    Q: Clone + Send + Sync + 'static,
    R: Send + 'static,
{
    let (sender, receiver) = mpsc::channel(QUEUED_MAX);
    tokio::spawn(async move {
        while let Ok(Some(message)) = inbound.message().await {
            let reply = match calls.take(message.clone()).await {
                Ok(None) => continue,
                Ok(Some(reply)) => Ok(finished(&message, reply)),
                Err(status) => Err(status),
            };
            let is_end = reply.is_err();
            if sender.send(reply).await.is_err() || is_end {
                return;
            }
        }
    });
    Box::pin(ReceiverStream::new(receiver))
}

/// Wraps a write response in a stream message.
pub fn streamed(reply: v1::WriteResponse) -> Option<v1::WriteStreamResponse> {
    let result = Some(v1::write_stream_response::Result::Answer(reply));
    Some(v1::WriteStreamResponse { result, ..v1::WriteStreamResponse::default() })
}

/// An error for one write of a stream, which stays open.
pub fn streamed_rejection(
    code: Code,
    reason: &str,
    metadata: &[(&str, &str)],
) -> Option<v1::WriteStreamResponse> {
    let pairs = metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let rejection = v1::Refusal {
        code: (code as i32).unsigned_abs(),
        reason: reason.to_owned(),
        message: reason.to_lowercase(),
        metadata: pairs.collect(),
        ..v1::Refusal::default()
    };
    let result = Some(v1::write_stream_response::Result::Refusal(rejection));
    Some(v1::WriteStreamResponse { result, ..v1::WriteStreamResponse::default() })
}

impl Node {
    fn report<R>(&self, reply: R) -> Response<R> {
        let mut response = Response::new(reply);
        if let Some((address, shard)) = &*self.reported_leader.lock() {
            let metadata = response.metadata_mut();
            metadata.insert("ledger-leader", address.parse().unwrap());
            metadata.insert("ledger-group", shard.to_string().parse().unwrap());
        }
        response
    }
}

/// Starts a node on a free port. It serves until the test's runtime ends.
pub async fn start() -> (Arc<Node>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let node = Arc::new(Node::default());
    let server = tonic::transport::Server::builder()
        .add_service(WriteServiceServer::from_arc(node.clone()))
        .add_service(ReadServiceServer::from_arc(node.clone()))
        .add_service(AdminServiceServer::from_arc(node.clone()))
        .add_service(LedgerServer::from_arc(node.clone()));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (node, address)
}

/// Settings that make tests fast.
pub fn config(addresses: &[&str]) -> ClientConfig {
    let mut config = ClientConfig::new(addresses.iter().map(|&text| text.to_owned()).collect());
    config.retry = RetryPolicy {
        backoff_min: Duration::from_millis(5),
        backoff_max: Duration::from_millis(20),
        ..RetryPolicy::default()
    };
    config.deadline = Duration::from_secs(20);
    config
}

pub async fn connect(addresses: &[&str]) -> Client {
    Client::connect(config(addresses)).await.unwrap()
}

pub fn set(key: &str) -> Vec<Operation> {
    vec![Operation::SetEntity {
        key: key.to_owned(),
        value: b"value".to_vec(),
        expires_at: 0,
        condition: None,
    }]
}

/// Builds the response to a write that committed at this height.
pub fn written(height: u64) -> v1::WriteResponse {
    let success = v1::WriteSuccess {
        tx_id: Some(v1::TxId { id: vec![3; 16] }),
        block_height: height,
        assigned_sequence: 1,
        operation_outcomes: vec![v1::OperationOutcome::Created.into()],
        ..v1::WriteSuccess::default()
    };
    v1::WriteResponse { result: Some(v1::write_response::Result::Success(success)) }
}

/// The response to a rejected write.
pub fn rejected(code: v1::WriteErrorCode) -> v1::WriteResponse {
    let error = v1::WriteError { code: code.into(), ..v1::WriteError::default() };
    v1::WriteResponse { result: Some(v1::write_response::Result::Error(error)) }
}

/// An error status in the format of real nodes.
pub fn rejection(
    code: Code,
    reason: &str,
    metadata: &[(&str, &str)],
    retry_ms: Option<u64>,
) -> Status {
    let mut details = ErrorDetails::new();
    let pairs = metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    details.set_error_info(reason, "ledger.v1", pairs.collect::<std::collections::HashMap<_, _>>());
    if let Some(ms) = retry_ms {
        details.set_retry_info(Some(Duration::from_millis(ms)));
    }
    Status::with_error_details(code, reason.to_lowercase(), details)
}

/// Defines RPC handlers that use the named script field of the node; those without one return an error. Written as
/// `async_trait` would expand them, because it does not process macros.
macro_rules! calls {
    ($($name:ident: $request:ident => $reply:ident $(from $replies:ident)?,)*) => {
        $(fn $name<'life0, 'async_trait>(
            &'life0 self,
            request: Request<v1::$request>,
        ) -> Pin<
            Box<dyn Future<Output = Result<Response<v1::$reply>, Status>> + Send + 'async_trait>,
        >
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async move {
                let rejected = Calls::default();
                let calls = [$(&self.$replies,)? &rejected][0];
                calls.take(request.into_inner()).await.map(|reply| self.report(reply))
            })
        })*
    };
}

#[tonic::async_trait]
impl WriteService for Node {
    calls! {
        write: WriteRequest => WriteResponse from writes,
        batch_write: BatchWriteRequest => BatchWriteResponse,
    }
}

#[tonic::async_trait]
impl Ledger for Node {
    async fn get_status(
        &self,
        _: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Status> {
        let known = |address: &String| v1::KnownNode {
            address: address.clone(),
            ..v1::KnownNode::default()
        };
        let nodes = self.nodes_reported.lock().iter().map(known).collect();
        Ok(Response::new(v1::GetStatusResponse { nodes, ..v1::GetStatusResponse::default() }))
    }

    type WatchChangesStream = tokio_stream::Empty<Result<v1::WatchChangesResponse, Status>>;

    async fn watch_changes(
        &self,
        _: Request<v1::WatchChangesRequest>,
    ) -> Result<Response<Self::WatchChangesStream>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn get_trust_bundle(
        &self,
        request: Request<v1::GetTrustBundleRequest>,
    ) -> Result<Response<v1::GetTrustBundleResponse>, Status> {
        Ok(Response::new(self.bundles.take(request.into_inner()).await?))
    }

    type WriteStreamStream =
        Pin<Box<dyn Stream<Item = Result<v1::WriteStreamResponse, Status>> + Send>>;

    async fn write_stream(
        &self,
        request: Request<Streaming<v1::WriteStreamRequest>>,
    ) -> Result<Response<Self::WriteStreamStream>, Status> {
        self.streams_opened.fetch_add(1, Ordering::SeqCst);
        if let Some(rejection) = self.stream_rejection.lock().clone() {
            return Err(rejection);
        }
        let inbound = request.into_inner();
        let noted = |message: &v1::WriteStreamRequest, reply: v1::WriteStreamResponse| {
            v1::WriteStreamResponse { correlation_id: message.correlation_id, ..reply }
        };
        Ok(Response::new(reply_each(self.streamed.clone(), inbound, noted)))
    }

    type ImportBulkStream =
        Pin<Box<dyn Stream<Item = Result<v1::ImportBulkResponse, Status>> + Send>>;

    async fn import_bulk(
        &self,
        request: Request<Streaming<v1::ImportBulkRequest>>,
    ) -> Result<Response<Self::ImportBulkStream>, Status> {
        let inbound = request.into_inner();
        Ok(Response::new(reply_each(self.imports.clone(), inbound, |_, reply| reply)))
    }

    type ExportBulkStream =
        Pin<Box<dyn Stream<Item = Result<v1::ExportBulkResponse, Status>> + Send>>;

    async fn export_bulk(
        &self,
        request: Request<v1::ExportBulkRequest>,
    ) -> Result<Response<Self::ExportBulkStream>, Status> {
        let chunks = self.exports.take(request.into_inner()).await?;
        Ok(Response::new(Box::pin(tokio_stream::iter(chunks))))
    }

    calls! {
        verified_get: VerifiedGetRequest => VerifiedGetResponse from verified,
        get_receipt: GetReceiptRequest => GetReceiptResponse from receipts,
        get_consistency_proof: GetConsistencyProofRequest => GetConsistencyProofResponse from growths,
        verified_list: VerifiedListRequest => VerifiedListResponse from lists,
        get_server_info: GetServerInfoRequest => GetServerInfoResponse,
        get_checkpoint: GetCheckpointRequest => GetCheckpointResponse,
        raise_feature_level: RaiseFeatureLevelRequest => RaiseFeatureLevelResponse,
        restore_vault: RestoreVaultRequest => RestoreVaultResponse,
        restore_blocks: RestoreBlocksRequest => RestoreBlocksResponse,
    }
}

#[tonic::async_trait]
impl ReadService for Node {
    type WatchBlocksStream =
        Pin<Box<dyn Stream<Item = Result<v1::BlockAnnouncement, Status>> + Send>>;

    async fn watch_blocks(
        &self,
        request: Request<v1::WatchBlocksRequest>,
    ) -> Result<Response<Self::WatchBlocksStream>, Status> {
        let Announcements { items, ends } = self.watches.take(request.into_inner()).await?;
        let items = tokio_stream::iter(items);
        Ok(Response::new(match ends {
            true => Box::pin(items),
            false => Box::pin(tokio_stream::StreamExt::chain(items, tokio_stream::pending())),
        }))
    }

    calls! {
        list_entities: ListEntitiesRequest => ListEntitiesResponse from entities,
        list_relationships: ListRelationshipsRequest => ListRelationshipsResponse from relationships,
        get_tip: GetTipRequest => GetTipResponse from tips,
        get_block: GetBlockRequest => GetBlockResponse from blocks,
        get_block_range: GetBlockRangeRequest => GetBlockRangeResponse from block_ranges,
        read: ReadRequest => ReadResponse,
        batch_read: BatchReadRequest => BatchReadResponse,
        verified_read: VerifiedReadRequest => VerifiedReadResponse,
        historical_read: HistoricalReadRequest => HistoricalReadResponse,
        get_client_state: GetClientStateRequest => GetClientStateResponse,
        list_resources: ListResourcesRequest => ListResourcesResponse,
        check_relationship: CheckRelationshipRequest => CheckRelationshipResponse,
    }
}

#[tonic::async_trait]
impl AdminService for Node {
    calls! {
        create_namespace: CreateNamespaceRequest => CreateNamespaceResponse from namespaces,
        get_namespace: GetNamespaceRequest => GetNamespaceResponse from namespaces_by_name,
        create_vault: CreateVaultRequest => CreateVaultResponse from vaults,
        delete_namespace: DeleteNamespaceRequest => DeleteNamespaceResponse,
        list_namespaces: ListNamespacesRequest => ListNamespacesResponse,
        delete_vault: DeleteVaultRequest => DeleteVaultResponse,
        get_vault: GetVaultRequest => GetVaultResponse,
        list_vaults: ListVaultsRequest => ListVaultsResponse,
        join_cluster: JoinClusterRequest => JoinClusterResponse,
        leave_cluster: LeaveClusterRequest => LeaveClusterResponse,
        get_cluster_info: GetClusterInfoRequest => GetClusterInfoResponse,
        get_node_info: GetNodeInfoRequest => GetNodeInfoResponse,
        create_snapshot: CreateSnapshotRequest => CreateSnapshotResponse,
        check_integrity: CheckIntegrityRequest => CheckIntegrityResponse,
        recover_vault: RecoverVaultRequest => RecoverVaultResponse,
        simulate_divergence: SimulateDivergenceRequest => SimulateDivergenceResponse,
        force_gc: ForceGcRequest => ForceGcResponse,
    }
}
