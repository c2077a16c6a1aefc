//! State shared by a node's public services, and their concurrency limits for streams and long-running operations.
//!
//! A forwarded stream is not counted against its client's limit, because the forwarding node has already counted it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ledger_types::limits::{DATA_STREAMS_PER_NODE_MAX, WATCHES_PER_NODE_MAX};
use tokio::sync::Semaphore;

use super::admin::report::ReachedNodes;
use super::proofs::queue::Queues;
use super::reads::page_token::PageTokens;
use crate::config::RawConfig;
use crate::context::{NodeContext, NodeSlot};
use crate::error::Failure;
use crate::limits::single_flight::SingleFlight;
use crate::listener::stream_permits::{ClientAddress, StreamLimit, StreamPermit, StreamPermitPool};
use crate::membership::PeerState;
use crate::metrics::RequestMetrics;
use crate::routing::Call;

/// Implements a gRPC service by delegating each method to the function of [`Api`] with the same name, which returns a
/// [`Failure`] on error. Items after the method table are copied into the implementation unchanged.
macro_rules! methods {
    (
        $service:ident { $($method:ident($request:ty) -> $response:ty;)+ }
        $($other:tt)*
    ) => {
        #[tonic::async_trait]
        impl $service for Api {
            $(async fn $method(
                &self,
                request: Request<$request>,
            ) -> Result<Response<$response>, Status> {
                // The type annotation makes a missing handler a compile error; otherwise the method would call itself.
                let response: Result<Response<$response>, $crate::error::Failure> =
                    self.$method(request).await;
                Ok(response?)
            })+

            $($other)*
        }
    };
}
pub(crate) use methods;

/// Maximum concurrent integrity checks per node. Each one reads at full disk speed.
const CHECKS_MAX: usize = 1;
/// Maximum concurrent vault snapshots per node. Each one reads and writes at full disk speed.
const SNAPSHOTS_MAX: usize = 1;
/// Maximum concurrent on-demand expiry scans per node. Each one reads all entities of a vault.
const REMOVALS_MAX: usize = 1;
/// Percentage of the stream permits that one client may hold before the configuration is loaded.
const CLIENT_SHARE_PERCENT_EARLY: usize = 25;

/// The permit pool of a data stream. Each has [`DATA_STREAMS_PER_NODE_MAX`] permits.
#[derive(Clone, Copy, Debug)]
pub(super) enum DataStream {
    Bulk,
    Write,
}

/// The public services of one node. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    pub(super) slot: Arc<NodeSlot>,
    pub(super) peers: Arc<PeerState>,
    /// Page token signer, initialized once the node belongs to a cluster.
    tokens: Arc<OnceLock<PageTokens>>,
    pub(super) queues: Arc<Queues>,
    pub(super) watches: StreamPermitPool,
    /// Stream permits for imports, exports and server reflection.
    bulk_streams: StreamPermitPool,
    /// Permits for write streams. Separate, because busy clients open them automatically and must not starve bulk
    /// streams.
    write_streams: StreamPermitPool,
    pub(super) checks: Arc<Semaphore>,
    pub(super) snapshots: Arc<Semaphore>,
    pub(super) removals: Arc<Semaphore>,
    pub(super) metrics: Arc<RequestMetrics>,
    pub(super) settings: Arc<RawConfig>,
    /// Whether authorization was enabled according to this node's last known state.
    pub(super) was_authorization_enabled: bool,
    /// Cached result of probing which other nodes are reachable.
    pub(super) reached: SingleFlight<ReachedNodes>,
}

impl Api {
    /// Creates the services of the node in `slot`, which may start later.
    pub fn new(slot: Arc<NodeSlot>, peers: Arc<PeerState>, metrics: &Arc<RequestMetrics>) -> Api {
        let watches = StreamPermitPool::new(WATCHES_PER_NODE_MAX, metrics.watches.clone());
        let data_streams =
            || StreamPermitPool::new(DATA_STREAMS_PER_NODE_MAX, metrics.data_streams.clone());
        let (bulk_streams, write_streams) = (data_streams(), data_streams());
        let checks = Arc::new(Semaphore::new(CHECKS_MAX));
        let snapshots = Arc::new(Semaphore::new(SNAPSHOTS_MAX));
        let removals = Arc::new(Semaphore::new(REMOVALS_MAX));
        let (metrics, settings) = (metrics.clone(), Arc::default());
        Api {
            slot,
            peers,
            tokens: Arc::default(),
            queues: Arc::default(),
            watches,
            bulk_streams,
            write_streams,
            checks,
            snapshots,
            removals,
            metrics,
            settings,
            was_authorization_enabled: false,
            reached: SingleFlight::new(Duration::ZERO),
        }
    }

    /// Sets the settings that the services report.
    pub fn with_settings(self, settings: &RawConfig) -> Api {
        Api { settings: Arc::new(settings.clone()), ..self }
    }

    /// Sets whether authorization is treated as enabled until the node has a copy of the metadata.
    pub fn with_access(self, was_authorization_enabled: bool) -> Api {
        Api { was_authorization_enabled, ..self }
    }

    /// Returns the slot that holds this node's lifecycle stage and services.
    pub fn slot(&self) -> &Arc<NodeSlot> {
        &self.slot
    }

    /// Takes a permit for a call's data stream on this node.
    pub(super) fn data_stream(
        &self,
        kind: DataStream,
        call: &Call,
        client: ClientAddress,
    ) -> Result<StreamPermit, Failure> {
        // A forwarded stream was already counted against its client by the forwarding node.
        self.acquire_data_permit(kind, call.forwarder.is_none().then_some(client))
    }

    /// Takes a data stream permit for this client; `client` is `None` if another node has counted the stream.
    pub(super) fn acquire_data_permit(
        &self,
        kind: DataStream,
        client: Option<ClientAddress>,
    ) -> Result<StreamPermit, Failure> {
        let permits = match kind {
            DataStream::Bulk => &self.bulk_streams,
            DataStream::Write => &self.write_streams,
        };
        let node_max = DATA_STREAMS_PER_NODE_MAX;
        let client_max = self.client_max(node_max);
        let client = client.filter(|_| client_max < node_max);
        permits.take(client, client_max).map_err(|full| match full {
            StreamLimit::Node => Failure::too_many_streams("data_streams_per_node_max", node_max),
            StreamLimit::Client => {
                Failure::too_many_streams("data_streams_per_client_max", client_max)
            }
        })
    }

    /// Takes a permit for a watch on this node.
    pub(super) fn acquire_watch_permit(
        &self,
        client: Option<ClientAddress>,
    ) -> Result<StreamPermit, Failure> {
        let (node_max, client_max) = (WATCHES_PER_NODE_MAX, self.client_max(WATCHES_PER_NODE_MAX));
        let client = client.filter(|_| client_max < node_max);
        self.watches.take(client, client_max).map_err(|full| match full {
            StreamLimit::Node => Failure::too_many_watches("watches_per_node_max", node_max),
            StreamLimit::Client => Failure::too_many_watches("watches_per_client_max", client_max),
        })
    }

    /// How many of `capacity` permits one client may hold.
    pub(super) fn client_max(&self, capacity: usize) -> usize {
        let early = capacity * CLIENT_SHARE_PERCENT_EARLY / 100;
        self.slot.peek().map_or(early, |context| context.config.client_max(capacity))
    }

    pub(super) fn tokens(&self, context: &NodeContext) -> &PageTokens {
        self.tokens.get_or_init(|| PageTokens::new(context.identity.cluster))
    }
}
