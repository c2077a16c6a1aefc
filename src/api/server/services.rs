//! The table of gRPC services, and dispatch by request path.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use ledger_proto::internal::commands_server::CommandsServer;
use ledger_proto::internal::cosigners_server::CosignersServer;
use ledger_proto::internal::reports_server::ReportsServer;
use ledger_proto::internal::store_replacement_server::StoreReplacementServer;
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
use ledger_types::limits::REQUEST_BYTES_MAX;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;

use crate::api::reports::ReportService;
use crate::api::service::Api;
use crate::api::store_replacement::StoreReplacementService;
use crate::context::{NodeContext, NodeSlot};
use crate::control::CommandService;
use crate::error::Failure;
use crate::signing::cosigning::CosignService;
use crate::transport::PeerService;
use crate::transport::snapshots::SnapshotService;

/// Largest message that is decoded. A forwarded request may contain fields that the client omitted, and so be slightly
/// larger than the limit for clients.
const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + 4096;
/// Maximum size of a command sent by another node, including its envelope.
const COMMAND_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;

/// All services. Requests to the hot-path services are dispatched by path prefix, which avoids the cost of the general
/// router.
#[derive(Clone)]
pub(super) struct ServiceRouter {
    write: WriteServiceServer<Api>,
    read: ReadServiceServer<Api>,
    ledger: LedgerServer<Api>,
    rest: Routes,
}

impl ServiceRouter {
    pub(super) fn new(api: Arc<Api>) -> ServiceRouter {
        let slot = api.slot.clone();
        let commands = ClusterService {
            slot: slot.clone(),
            of_node: |node| {
                CommandsServer::new(CommandService::new(&node.control))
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
        let store_replacement = ClusterService {
            slot: slot.clone(),
            of_node: |node| {
                StoreReplacementServer::new(StoreReplacementService { context: node.clone() })
            },
        };
        let snapshots = ClusterService {
            slot,
            of_node: |node| SnapshotService(node.snapshots.clone()).into_server(),
        };
        let internal = Routes::new(PeerService::new(api.peers.clone()).into_server())
            .add_service(commands)
            .add_service(cosigners)
            .add_service(reports)
            .add_service(store_replacement)
            .add_service(snapshots);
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
        }
    }

    pub(super) fn dispatch(&mut self, request: http::Request<Body>) -> ResponseFuture {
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

pub(super) type ResponseFuture = BoxFuture<http::Response<Body>, Infallible>;

/// Responds with an error, without calling a service.
pub(super) fn reject(failure: Failure) -> ResponseFuture {
    Box::pin(std::future::ready(Ok(Status::from(failure).into_http())))
}
