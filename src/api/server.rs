//! The gRPC server: its services, connection settings and request middleware.
//!
//! The middleware checks deadlines and permissions early, measures request durations, and adds reasons to errors that
//! the transport would return without one. It only looks at headers and never inspects a message.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use ledger_proof::system_entity::NodeState;
use ledger_proto::internal::commands_server::CommandsServer;
use ledger_proto::internal::cosigners_server::CosignersServer;
use ledger_proto::internal::reports_server::ReportsServer;
use ledger_proto::message_sums::HAS_CHECKSUMS;
use ledger_proto::method::{self, Rpc, decoded_bytes};
use ledger_proto::v1::access_service_server::AccessServiceServer;
use ledger_proto::v1::admin_service_server::AdminServiceServer;
use ledger_proto::v1::health_service_server::HealthServiceServer;
use ledger_proto::v1::ledger_server::LedgerServer;
use ledger_proto::v1::node_service_server::NodeServiceServer;
use ledger_proto::v1::operator_service_server::OperatorServiceServer;
use ledger_proto::v1::organization_service_server::OrganizationServiceServer;
use ledger_proto::v1::read_service_server::ReadServiceServer;
use ledger_proto::v1::system_discovery_service_server::SystemDiscoveryServiceServer;
use ledger_proto::v1::vault_move_service_server::VaultMoveServiceServer;
use ledger_proto::v1::vault_service_server::VaultServiceServer;
use ledger_proto::v1::write_service_server::WriteServiceServer;
use ledger_router::AccessTable;
use ledger_types::access::Permission;
use ledger_types::limits::{
    self, DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX, METADATA_BYTES_MAX, REQUEST_BYTES_MAX,
};
use prometheus::Histogram;
use rand::Rng as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::metadata::AsciiMetadataValue;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::pb::health_server::HealthServer;

use super::not_offered;
use super::reports::ReportService;
use super::writes::write_stream::{METHOD as WRITE_STREAM, idle_time};
use crate::api::service::{Api, DataStream};
use crate::cluster::command_service::CommandService;
use crate::cluster::directory::ACCESS_UNKNOWN;
use crate::context::{NodeContext, NodeSlot};
use crate::error::{Failure, of_transport};
use crate::listener::bodies::{Arrival, MeteredResponseBody, RequestBody};
use crate::listener::connections::{Acceptor, Caller, RequestPermit, Side};
use crate::listener::read_timeout::{ReadTimeoutBody, StreamLimits};
use crate::listener::stream_permits::ClientAddress;
use crate::metrics::RequestMetrics;
use crate::routing::permit::Permit;
use crate::routing::{GRPC_TIMEOUT, forwarder, is_past, member, parse_timeout};
use crate::signing::cosigning::CosignService;
use crate::transport::PeerService;
use crate::transport::forwarding_proof::{FORWARDED_BY, MEMBER};
use crate::transport::snapshots::SnapshotService;

/// Flow-control window of a stream, sized for the largest value and its envelope. Data that the handler has not read
/// yet is buffered within this window and is not charged to any memory budget.
const STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
/// Flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Hard limit on the header list size. A list above `METADATA_BYTES_MAX` is rejected with a reason; one above this
/// limit gets the transport's bare 431.
const HEADER_LIST_BYTES_MAX: u32 = 64 * 1024;
/// Maximum number of concurrent requests on one connection.
const STREAMS_PER_CONNECTION_MAX: u32 = limits::STREAMS_PER_CONNECTION_MAX as u32;
/// Maximum connection age. Reconnecting spreads clients over newly added nodes.
const CONNECTION_AGE: Duration = Duration::from_secs(30 * 60);
/// Maximum jitter added to the age, so that nodes do not all close their connections at once.
const CONNECTION_AGE_JITTER: Duration = Duration::from_secs(10 * 60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Largest message that is decoded. A forwarded request may contain fields that the client omitted, and so be slightly
/// larger than the limit for clients.
const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + 4096;
/// Maximum size of a command sent by another node, including its envelope.
const COMMAND_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;
/// Timeout for receiving the message of a request without a deadline, and the maximum for any message.
const ARRIVAL_TIMEOUT: Duration = Duration::from_millis(DEADLINE_MS_DEFAULT);
const ARRIVAL_TIMEOUT_MAX: Duration = Duration::from_millis(DEADLINE_MS_MAX);
/// Path prefixes of the internal services, and of reflection, whose only method is a bidirectional stream.
const INTERNAL_PATHS: &str = "/ledger.internal.";
const REFLECTION_PATHS: &str = "/grpc.reflection.";
/// The only method that a removed node may still call.
const LOOKUP_PATH: &str = "/ledger.internal.v1.Peer/LookupNode";
/// Path prefix of the internal service for discovery and metadata replication.
const METADATA_PATHS: &str = "/ledger.internal.v1.Peer/";
/// Grace period for expired tokens on the metadata replication service, in seconds. A node that has not contacted any
/// peer yet has only its own clock, which may be wrong.
const TOKEN_GRACE_S: u64 = 24 * 3600;
/// Methods that non-members may call. Their messages carry their own authentication.
const SELF_AUTHENTICATING_PATHS: [&str; 6] = [
    "/ledger.internal.v1.Peer/Adopt",
    "/ledger.internal.v1.Peer/Exchange",
    "/ledger.internal.v1.Peer/Hello",
    "/ledger.internal.v1.Peer/Join",
    "/ledger.internal.v1.Peer/Probe",
    "/ledger.internal.v1.Peer/Promise",
];
/// The only streaming method besides reflection that is defined outside the ledger packages.
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";
/// How long open streams may delay the shutdown of the listener.
const SERVER_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves all gRPC services, in any stage of the node, until `shutdown` completes. Then waits a few seconds at most for
/// open requests to finish. Errors if the listener fails.
pub async fn serve(
    api: Api,
    metrics: Arc<RequestMetrics>,
    incoming: Acceptor,
    shutdown: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    let jitter = rand::rng().random_range(Duration::ZERO..CONNECTION_AGE_JITTER);
    let server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .max_connection_age(CONNECTION_AGE + jitter);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let signal = async move {
        // A dropped sender means the same as a signal.
        let _ = stopped.await;
    };
    let serving =
        server.serve_with_incoming_shutdown(ServiceRouter::new(api, metrics), incoming, signal);
    let mut serving = std::pin::pin!(serving);
    tokio::select! {
        ended = &mut serving => return ended,
        () = shutdown => drop(stop),
    }
    tokio::time::timeout(SERVER_DRAIN_TIMEOUT, serving).await.unwrap_or(Ok(()))
}

/// Middleware in front of all services. Requests to the hot-path services are dispatched by path prefix, which avoids
/// the cost of the general router.
#[derive(Clone)]
struct ServiceRouter {
    api: Arc<Api>,
    write: WriteServiceServer<Api>,
    read: ReadServiceServer<Api>,
    ledger: LedgerServer<Api>,
    rest: Routes,
    metrics: Arc<RequestMetrics>,
}

impl ServiceRouter {
    fn new(api: Api, metrics: Arc<RequestMetrics>) -> ServiceRouter {
        let slot = api.slot.clone();
        let commands = ClusterService {
            slot: slot.clone(),
            of_node: |node| {
                CommandsServer::new(CommandService::new(&node.signing.access))
                    .max_decoding_message_size(COMMAND_BYTES_MAX)
            },
        };
        let cosigners = ClusterService {
            slot: slot.clone(),
            of_node: |node| CosignersServer::new(CosignService::new(&node.signing)),
        };
        let reports = ClusterService {
            slot: slot.clone(),
            of_node: |node| ReportsServer::new(ReportService { context: node.clone() }),
        };
        let snapshots = ClusterService {
            slot,
            of_node: |node| SnapshotService(node.snapshots.clone()).into_server(),
        };
        let internal = Routes::new(PeerService::new(api.peers.clone()).into_server())
            .add_service(commands)
            .add_service(cosigners)
            .add_service(reports)
            .add_service(snapshots);
        let api = Arc::new(api);
        let descriptors = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(ledger_proto::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let reflection = descriptors().build_v1().expect("the descriptors are compiled in");
        let older = descriptors().build_v1alpha().expect("the descriptors are compiled in");
        let admin = AdminServiceServer::from_arc(api.clone());
        // The message size limit applies to the decompressed size and is enforced during decompression. Responses are
        // never compressed: most consist of hashes and small values.
        let rest = internal
            .add_service(admin.accept_compressed(Gzip).max_decoding_message_size(MESSAGE_BYTES_MAX))
            .add_service(AccessServiceServer::from_arc(api.clone()).accept_compressed(Gzip))
            .add_service(OperatorServiceServer::from_arc(api.clone()).accept_compressed(Gzip))
            .add_service(OrganizationServiceServer::from_arc(api.clone()).accept_compressed(Gzip))
            .add_service(VaultServiceServer::from_arc(api.clone()).accept_compressed(Gzip))
            .add_service(VaultMoveServiceServer::from_arc(api.clone()).accept_compressed(Gzip))
            .add_service(HealthServiceServer::from_arc(api.clone()).accept_compressed(Gzip))
            .add_service(NodeServiceServer::from_arc(api.clone()).accept_compressed(Gzip))
            .add_service(
                SystemDiscoveryServiceServer::from_arc(api.clone()).accept_compressed(Gzip),
            )
            .add_service(HealthServer::from_arc(api.clone()).accept_compressed(Gzip))
            .add_service(reflection)
            .add_service(older)
            .prepare();
        ServiceRouter {
            api: api.clone(),
            write: WriteServiceServer::from_arc(api.clone())
                .accept_compressed(Gzip)
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
            read: ReadServiceServer::from_arc(api.clone())
                .accept_compressed(Gzip)
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
            ledger: LedgerServer::from_arc(api)
                .accept_compressed(Gzip)
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
            rest,
            metrics,
        }
    }

    fn dispatch(&mut self, request: http::Request<Body>) -> ResponseFuture {
        let path = request.uri().path();
        if path.starts_with("/ledger.v1.WriteService/") {
            self.write.call(request)
        } else if path.starts_with("/ledger.v1.ReadService/") {
            self.read.call(request)
        } else if path.starts_with("/ledger.v1.Ledger/") {
            self.ledger.call(request)
        } else {
            Box::pin(self.rest.call(request))
        }
    }
}

/// An internal service that rejects requests until this node belongs to a cluster.
#[derive(Clone)]
struct ClusterService<S> {
    slot: Arc<NodeSlot>,
    of_node: fn(&Arc<NodeContext>) -> S,
}

impl<S: NamedService> NamedService for ClusterService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for ClusterService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> ResponseFuture {
        match self.slot.node.get() {
            Some(node) => Box::pin((self.of_node)(node).call(request)),
            None => reject(Failure::no_cluster()),
        }
    }
}

type ResponseFuture = BoxFuture<http::Response<Body>, Infallible>;

fn reject(failure: Failure) -> ResponseFuture {
    Box::pin(std::future::ready(Ok(Status::from(failure).into_http())))
}

impl Service<http::Request<Body>> for ServiceRouter {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = MeasuredRequest;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> MeasuredRequest {
        let started = Instant::now();
        let RequestMetrics { durations, other_durations, .. } = &*self.metrics;
        let duration = durations.get(request.uri().path()).unwrap_or(other_durations).clone();
        let (response, admitted) = match self.admit(&mut request) {
            Ok(admitted) => (self.dispatch(request), Some(admitted)),
            Err(failure) => (reject(failure), None),
        };
        MeasuredRequest { response, admitted, message_bytes: 0, started, duration }
    }
}

impl Api {
    /// Returns true if authorization is disabled.
    pub(crate) fn is_authorization_disabled(&self) -> bool {
        self.slot.node.get().map_or(!self.was_authorization_enabled, |context| {
            context.directory.copy.is_authorization_disabled()
        })
    }

    /// Returns the access table. Errors if it is not known yet and authorization was last known to be enabled.
    fn access(&self) -> Result<Arc<AccessTable>, Failure> {
        match self.slot.node.get() {
            Some(context) => context.directory.access(),
            None if self.was_authorization_enabled => Err(Failure::not_ready(ACCESS_UNKNOWN)),
            None => Ok(Arc::default()),
        }
    }
}

impl ServiceRouter {
    /// Checks a request's headers, reserves memory for it, and wraps its body for memory accounting.
    fn admit(&self, request: &mut http::Request<Body>) -> Result<Admitted, Failure> {
        let caller = request.extensions().get::<Arc<Caller>>().cloned();
        let caller = caller.expect("every connection comes through the acceptor");
        let timeout = request.headers().get(GRPC_TIMEOUT);
        let timeout = timeout.and_then(|value| value.to_str().ok()).and_then(parse_timeout);
        if timeout.is_some_and(is_past) {
            return Err(Failure::Deadline);
        }
        let path = request.uri().path();
        let rpc = method::find(path);
        if rpc.is_none()
            && let Some(rejection) = not_offered::rejection(path)
        {
            return Err(rejection);
        }
        let side = if path.starts_with(INTERNAL_PATHS) { Side::Node } else { Side::Client };
        let arrival = arrival(path, rpc, timeout);
        self.check_metadata(request.headers(), &caller)?;
        let stream = self.stream(path, rpc, &caller)?;
        let slot = caller.begin(side).ok_or_else(|| caller.no_memory(side))?;
        if let Some(permit) = self.permit(path, rpc, request.headers(), &caller)? {
            request.extensions_mut().insert(permit);
        }
        request.extensions_mut().insert(caller.connect_info());
        let body = RequestBody::new(std::mem::take(request.body_mut()), &slot, arrival);
        let (name, value) = HAS_CHECKSUMS;
        *request.body_mut() = match request.headers().get(name) {
            Some(has) if has == value => Body::new(body.with_checksums()),
            _ => Body::new(body),
        };
        Ok(Admitted { slot, stream })
    }

    /// Checks whether the sender may call the method. Nodes authenticate themselves and have already authorized the
    /// requests that they forward.
    fn permit(
        &self,
        path: &str,
        rpc: Option<&Rpc>,
        headers: &http::HeaderMap,
        caller: &Arc<Caller>,
    ) -> Result<Option<Permit>, Failure> {
        let is_node = self.is_from_node(path, headers);
        let is_proof_in_message = SELF_AUTHENTICATING_PATHS.contains(&path);
        if !is_node && !is_proof_in_message {
            caller.mark_as_client();
        }
        // These methods act on behalf of a member, so they require its token even with authorization disabled.
        let is_members_only = path.starts_with(INTERNAL_PATHS) && !path.starts_with(METADATA_PATHS);
        if is_node
            || is_proof_in_message
            || self.api.is_authorization_disabled() && !is_members_only
        {
            return Ok(None);
        }
        let Some(rpc) = rpc else { return Ok(None) };
        if let Some(permit) = Permit::of_local(rpc, caller) {
            return Ok(Some(permit));
        }
        let is_open_to_all = rpc.permission == Permission::Anyone;
        if headers.contains_key(FORWARDED_BY) || headers.contains_key(MEMBER) && !is_open_to_all {
            return Err(Failure::not_ready("failed to authenticate the sending node"));
        }
        if is_members_only {
            caller.rejections().permission.inc();
            return Err(Permit::rejection_of_non_member(caller));
        }
        let access = match self.api.access() {
            // Methods that need no permission are served even while the access table is unknown.
            Err(_) if is_open_to_all => Arc::default(),
            access => access?,
        };
        // A node that has not joined a cluster has no grants, so the time is irrelevant.
        let now_s = self.api.slot.node.get().map_or(0, |context| context.now_s());
        let permit = Permit::of(&access, now_s, rpc, caller);
        permit.map(Some).inspect_err(|_| caller.rejections().permission.inc())
    }

    /// Returns true if the request is authenticated as coming from a node, on its own behalf or a client's. With
    /// authorization enabled, the token must be bound to this node's address: a process that takes over a node's former
    /// address receives tokens issued for that node's ID.
    fn is_from_node(&self, path: &str, headers: &http::HeaderMap) -> bool {
        if headers.contains_key(FORWARDED_BY) {
            let is_forwarded = self.is_forwarded(headers);
            if !is_forwarded || self.api.is_authorization_disabled() {
                return is_forwarded;
            }
        }
        let late_s = if path.starts_with(METADATA_PATHS) { TOKEN_GRACE_S } else { 0 };
        let is_own = pass(headers, MEMBER).zip(self.api.slot.node.get());
        let member = is_own.and_then(|(pass, context)| member(context, &pass, late_s));
        // A removed node may only call the method that tells it about its removal.
        member.is_some_and(|state| state != NodeState::Removed || path == LOOKUP_PATH)
    }

    /// Enforces the metadata size limit. It is lower than the transport's limit, whose error has no reason.
    fn check_metadata(&self, headers: &http::HeaderMap, caller: &Caller) -> Result<(), Failure> {
        let sizes = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32);
        let bytes = sizes.sum::<usize>();
        // A forwarded request has more metadata than the client sent, and was checked by the forwarding node.
        if bytes <= METADATA_BYTES_MAX || self.is_forwarded(headers) {
            return Ok(());
        }
        caller.rejections().metadata.inc();
        Err(Failure::limit("metadata", "metadata_bytes_max", bytes, METADATA_BYTES_MAX))
    }

    /// True if the request proves that another node has forwarded it.
    fn is_forwarded(&self, headers: &http::HeaderMap) -> bool {
        let pass = pass(headers, FORWARDED_BY);
        pass.zip(self.api.slot.node.get())
            .is_some_and(|(pass, context)| forwarder(context, &pass).is_some())
    }

    /// Returns the permit and idle timeout for a response stream to a client; `None` for any other response.
    fn stream(
        &self,
        path: &str,
        rpc: Option<&Rpc>,
        caller: &Caller,
    ) -> Result<Option<StreamLimits>, Failure> {
        let is_reflection = path.starts_with(REFLECTION_PATHS);
        let is_ours =
            rpc.is_some_and(|rpc| rpc.has_response_stream) && !path.starts_with(INTERNAL_PATHS);
        if !is_reflection && !is_ours && path != HEALTH_WATCH {
            return Ok(None);
        }
        // The other streams take their permits in their handlers.
        let client = ClientAddress::from(caller.address().ip());
        let slot = is_reflection
            .then(|| self.api.acquire_data_permit(DataStream::Bulk, Some(client)))
            .transpose()?;
        let ending = match path {
            // Some writes on the stream may not have a response yet.
            WRITE_STREAM => Failure::OutcomeUnknown,
            _ => Failure::UnreadStream,
        };
        let (time_max, ended) = (idle_time(), self.metrics.idle_streams.clone());
        Ok(Some(StreamLimits { permit: slot, ending, time_max, ended }))
    }
}

/// Returns the timeouts for receiving the messages of a request.
fn arrival(path: &str, rpc: Option<&Rpc>, timeout: Option<Duration>) -> Arrival {
    if path.starts_with(REFLECTION_PATHS) {
        Arrival::Each { message: ARRIVAL_TIMEOUT_MAX, silence: Some(idle_time()) }
    } else if rpc.is_some_and(|rpc| rpc.has_request_stream) {
        Arrival::Each { message: ARRIVAL_TIMEOUT_MAX, silence: None }
    } else {
        Arrival::Whole(arrival_time(timeout))
    }
}

/// The timeout for receiving a request's message: the client's timeout, or the default without one.
fn arrival_time(timeout: Option<Duration>) -> Duration {
    timeout.map_or(ARRIVAL_TIMEOUT, |timeout| timeout.min(ARRIVAL_TIMEOUT_MAX))
}

/// The resources that an admitted request holds.
struct Admitted {
    slot: RequestPermit,
    /// Permit and read timeout of a streaming response; `None` for a unary one.
    stream: Option<StreamLimits>,
}

impl Admitted {
    /// Wraps a response so that its memory is accounted for until it is sent.
    fn wrap_body(mut self, response: Body) -> Body {
        self.slot.set_message_bytes(0);
        let response = MeteredResponseBody::new(response, self.slot);
        match self.stream {
            Some(parts) => Body::new(ReadTimeoutBody::new(response, parts)),
            None => Body::new(response),
        }
    }
}

/// A request in progress, with its start time.
struct MeasuredRequest {
    response: ResponseFuture,
    /// Resources held by the request; `None` if it was rejected before it reached a service.
    admitted: Option<Admitted>,
    /// Memory used by the decoded request message, in bytes.
    message_bytes: u64,
    started: Instant,
    duration: Histogram,
}

impl Future for MeasuredRequest {
    type Output = Result<http::Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let before = decoded_bytes();
        let polled = self.response.as_mut().poll(context);
        let decoded = decoded_bytes().wrapping_sub(before);
        if polled.is_pending() && decoded > 0 {
            self.message_bytes += decoded;
            let bytes = self.message_bytes;
            if let Some(admitted) = &mut self.admitted {
                admitted.slot.set_message_bytes(bytes);
            }
        }
        let Ok(response) = ready!(polled);
        self.duration.observe(self.started.elapsed().as_secs_f64());
        let response = with_reason(response);
        Poll::Ready(Ok(match self.admitted.take() {
            Some(admitted) => response.map(|body| admitted.wrap_body(body)),
            None => response,
        }))
    }
}

/// Adds a reason to errors of the transport itself: messages that are too large or malformed.
fn with_reason(response: http::Response<Body>) -> http::Response<Body> {
    let headers = response.headers();
    if !headers.contains_key("grpc-status") || headers.contains_key("grpc-status-details-bin") {
        return response;
    }
    let Some(status) = Status::from_header_map(headers) else { return response };
    match of_transport(&status) {
        Some(failure) => Status::from(failure).into_http(),
        None => response,
    }
}

/// Returns the node token in the given header.
fn pass(headers: &http::HeaderMap, name: &str) -> Option<AsciiMetadataValue> {
    AsciiMetadataValue::try_from(headers.get(name)?.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use ledger_proto::method::TOO_MANY_ELEMENTS;
    use tonic::Code;
    use tonic_types::StatusExt as _;

    use super::*;

    fn reason_of(status: Status) -> Option<(Code, String)> {
        let response = with_reason(status.into_http());
        let status = Status::from_header_map(response.headers())?;
        Some((status.code(), status.get_details_error_info()?.reason))
    }

    #[test]
    fn transport_errors_get_a_reason() {
        let too_large = Status::out_of_range("decoded message length too large");
        let expected = (Code::InvalidArgument, "REQUEST_TOO_LARGE".to_owned());
        assert_eq!(reason_of(too_large), Some(expected.clone()));
        // A compressed message that grows beyond the limit is not decompressed further.
        let bomb = Status::resource_exhausted("Error decompressing: size limit exceeded");
        assert_eq!(reason_of(bomb), Some(expected));
        let malformed = Status::internal("failed to decode Protobuf message");
        let expected = (Code::InvalidArgument, "MALFORMED_MESSAGE".to_owned());
        assert_eq!(reason_of(malformed), Some(expected));
        let own = Status::from(Failure::Store("disk".into()));
        assert_eq!(reason_of(own), Some((Code::Internal, "STORE_FAULT".to_owned())));
        let many = Status::invalid_argument(format!("{TOO_MANY_ELEMENTS}more than enough"));
        let expected = (Code::InvalidArgument, "LIMIT_EXCEEDED".to_owned());
        assert_eq!(reason_of(many), Some(expected));
        assert_eq!(reason_of(Status::cancelled("gone")), None);
    }

    #[test]
    fn arrival_timeout_follows_request_timeout_up_to_one_minute() {
        assert_eq!(arrival_time(None), Duration::from_secs(10));
        assert_eq!(arrival_time(Some(Duration::from_millis(5))), Duration::from_millis(5));
        assert_eq!(arrival_time(Some(Duration::from_secs(600))), Duration::from_secs(60));
    }
}
