//! Connection pool for the known nodes.
//!
//! Connections are opened lazily and reopened after a failure. An unreachable node is skipped with exponential backoff
//! if another is available.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ledger_proto::method::{BoundedCodec, BoundedMessage, EncodedCodec, Method};
use ledger_types::Backoff;
use ledger_types::limits::RESPONSE_BYTES_MAX;
use parking_lot::RwLock;
use prost::Message;
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

use super::attempt::Failure;
use super::connector::{Connector, SOCKET_PREFIX, tls_config};
use super::identity::Identity;
use crate::config::ClientConfig;
use crate::error::ClientError;

/// Request metadata key: the node must serve the request locally and not forward it.
const FORWARDED: &str = "ledger-forwarded";
/// Optional address prefix for TLS connections.
const ENCRYPTED_PREFIX: &str = "https://";
/// Maximum known nodes. A new one evicts a node that has never responded.
pub(crate) const NODES_MAX: usize = 1_024;
/// HTTP/2 flow-control window of one stream, in bytes. A response of this size arrives without stalling.
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// HTTP/2 flow-control window of a connection, in bytes.
const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
/// An idle connection is pinged this often, to detect half-open ones.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Keepalive timeout: the connection is closed if a ping is not acknowledged in time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which an unreachable node is skipped.
const NODE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// One node and the connections to it.
#[derive(Debug)]
pub(crate) struct Node {
    address: Arc<str>,
    channels: Vec<Channel>,
    identity: Arc<Identity>,
    rotation: AtomicUsize,
    has_responded: AtomicBool,
    failures: AtomicU32,
    backoff_until_ms: AtomicU64,
}

impl Node {
    /// Node address, `host:port`.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Sends an encoded request and waits for the response. With `no_forward`, the node must serve it from its local
    /// replica and not forward it.
    pub(crate) async fn call<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        body: Bytes,
        limit: Duration,
        no_forward: bool,
    ) -> Result<Response<R>, Failure> {
        let mut request = self.request(body);
        request.set_timeout(limit);
        if no_forward {
            request.metadata_mut().insert(FORWARDED, AsciiMetadataValue::from_static("1"));
        }
        let path = PathAndQuery::from_static(method.path());
        Ok(self.ready().await?.unary(request, path, EncodedCodec::default()).await?)
    }

    /// Sends an encoded request and opens its response stream.
    pub(crate) async fn open_stream<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        body: Bytes,
    ) -> Result<Response<Streaming<R>>, Failure> {
        let path = PathAndQuery::from_static(method.path());
        let mut transport = self.ready().await?;
        let request = self.request(body);
        Ok(transport.server_streaming(request, path, EncodedCodec::default()).await?)
    }

    /// Opens a bidirectional stream. Requests are sent as soon as they are ready, even before the response headers
    /// arrive. Their type may differ from the method's if the encoding is the same.
    pub(crate) async fn exchange<Q: BoundedMessage, R: BoundedMessage, S>(
        &self,
        method: Method<Q, R>,
        requests: S,
    ) -> Result<Response<Streaming<R>>, Status>
    where
        S: Stream + Send + 'static,
        S::Item: Message + 'static,
    {
        let path = PathAndQuery::from_static(method.path());
        let codec = BoundedCodec::<S::Item, R>::default();
        self.ready().await?.streaming(self.request(requests), path, codec).await
    }

    /// The next connection in rotation, once it accepts a request.
    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let rotation = self.rotation.fetch_add(1, Ordering::Relaxed);
        let channel = self.channels[rotation % self.channels.len()].clone();
        let mut transport = Grpc::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let ready = transport.ready().await;
        ready.map_err(|error| Status::from_error(Box::new(error)))?;
        Ok(transport)
    }

    /// Builds a request with this client's metadata.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.identity.introduce(request.metadata_mut());
        request
    }

    /// True once the node has responded to a call. Until then, the peer could be anything that accepts connections.
    pub(crate) fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }
}

/// All known nodes.
#[derive(Debug)]
pub(crate) struct Nodes {
    template: Template,
    started: Instant,
    known: RwLock<KnownNodes>,
    /// Number of configured nodes, which come first in the list.
    given: usize,
    rotation: AtomicUsize,
}

#[derive(Debug)]
struct Template {
    identity: Arc<Identity>,
    tls_dir: Option<Arc<Path>>,
    /// True if the client connects only to sockets on this machine.
    is_local: bool,
    connect_timeout: Duration,
    connections: usize,
}

#[derive(Debug, Default)]
struct KnownNodes {
    in_order: Vec<Arc<Node>>,
    by_address: HashMap<Arc<str>, Arc<Node>>,
}

impl KnownNodes {
    /// If the list is full, evicts the oldest node that never responded, since a Byzantine node may have invented it.
    /// Configured nodes are never evicted. Returns false if no node can be evicted.
    fn make_room(&mut self, given: usize) -> bool {
        if self.in_order.len() < NODES_MAX {
            return true;
        }
        let unreached = self.in_order.iter().skip(given).position(|node| !node.has_responded());
        let Some(place) = unreached else { return false };
        let node = self.in_order.remove(given + place);
        self.by_address.remove(&node.address);
        true
    }
}

impl Nodes {
    /// Prepares connections to the configured addresses. Errors: an invalid address.
    pub(crate) fn new(
        config: &ClientConfig,
        identity: &Arc<Identity>,
    ) -> Result<Nodes, ClientError> {
        let tls_dir = config.tls_dir.as_deref().map(Arc::<Path>::from);
        let is_local = config.addresses.iter().all(|one| one.starts_with(SOCKET_PREFIX));
        // Validate the TLS files early; each connection reloads them. Socket-only clients work even if they are
        // unusable.
        if let Some(directory) = tls_dir.as_ref().filter(|_| !is_local) {
            tls_config(directory)?;
        }
        let mut nodes = Nodes {
            template: Template {
                identity: identity.clone(),
                tls_dir,
                is_local,
                connect_timeout: config.connect_timeout,
                connections: config.connections_per_node,
            },
            started: Instant::now(),
            known: RwLock::new(KnownNodes::default()),
            given: usize::MAX,
            rotation: AtomicUsize::new(rand::random_range(0..NODES_MAX)),
        };
        for address in &config.addresses {
            if address.starts_with(ENCRYPTED_PREFIX) && config.tls_dir.is_none() {
                let missing = format!("{address} needs tls_dir, a directory with ca.crt");
                return Err(ClientError::Config(missing));
            }
            let node = nodes.get_or_add(address);
            node.ok_or_else(|| ClientError::InvalidAddress(address.clone()))?;
        }
        nodes.given = nodes.known.get_mut().in_order.len();
        Ok(nodes)
    }

    /// The node at `address`, added if it is new. `None` if the address is invalid, or there are too many nodes.
    pub(crate) fn get_or_add(&self, address: &str) -> Option<Arc<Node>> {
        let plain = address.strip_prefix("http://").or(address.strip_prefix(ENCRYPTED_PREFIX));
        let address = plain.unwrap_or(address).trim_end_matches('/');
        if let Some(node) = self.known.read().by_address.get(address) {
            return Some(node.clone());
        }
        let connect = self.template.connect(address)?;
        let mut known = self.known.write();
        if let Some(node) = known.by_address.get(address) {
            return Some(node.clone());
        }
        if !known.make_room(self.given) {
            return None;
        }
        let node = Arc::new(Node {
            address: address.into(),
            identity: self.template.identity.clone(),
            channels: (0..self.template.connections).map(|_| connect()).collect(),
            rotation: AtomicUsize::new(0),
            has_responded: AtomicBool::new(false),
            failures: AtomicU32::new(0),
            backoff_until_ms: AtomicU64::new(0),
        });
        known.in_order.push(node.clone());
        known.by_address.insert(node.address.clone(), node.clone());
        Some(node)
    }

    /// Picks the next node round-robin, preferring nodes that are not in backoff and, for writes, nodes that have
    /// responded before. Returns `avoid` only if it is the only node.
    pub(crate) fn next(&self, avoid: Option<&str>, writes: bool) -> Arc<Node> {
        let known = self.known.read();
        let count = known.in_order.len();
        let first = self.rotation.fetch_add(1, Ordering::Relaxed);
        let rotated = (0..count).map(|step| &known.in_order[first.wrapping_add(step) % count]);
        let others = rotated.filter(|node| Some(node.address()) != avoid);
        let best =
            others.min_by_key(|node| (self.is_backing_off(node), writes && !node.has_responded()));
        best.unwrap_or(&known.in_order[first % count]).clone()
    }

    /// Addresses of all known nodes, in the order in which they were added.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.known.read().in_order.iter().map(|node| node.address().to_owned()).collect()
    }

    /// Addresses of the configured nodes.
    pub(crate) fn given(&self) -> Vec<String> {
        let mut addresses = self.addresses();
        addresses.truncate(self.given);
        addresses
    }

    /// True while the node is in backoff.
    pub(crate) fn is_backing_off(&self, node: &Node) -> bool {
        let until_ms = node.backoff_until_ms.load(Ordering::Relaxed);
        until_ms != 0 && until_ms > self.elapsed_ms()
    }

    /// Records that the node was unreachable, and starts its backoff.
    pub(crate) fn failed(&self, node: &Node) {
        let failures = node.failures.fetch_add(1, Ordering::Relaxed);
        let rest = NODE_BACKOFF.delay(failures);
        let rest_ms =
            u64::try_from(rest.as_millis()).expect("the backoff is at most a few seconds");
        node.backoff_until_ms.store(self.elapsed_ms() + rest_ms, Ordering::Relaxed);
    }

    /// Records that the node responded, and resets its backoff.
    pub(crate) fn record_response(&self, node: &Node) {
        if !node.has_responded() {
            node.has_responded.store(true, Ordering::Relaxed);
        }
        if node.failures.load(Ordering::Relaxed) != 0 {
            node.failures.store(0, Ordering::Relaxed);
            node.backoff_until_ms.store(0, Ordering::Relaxed);
        }
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Template {
    /// Returns a channel factory for an address; `None` if the address is invalid, or is remote for a socket-only
    /// client.
    fn connect(&self, address: &str) -> Option<impl Fn() -> Channel + use<>> {
        let (endpoint, connector) = match (address.strip_prefix(SOCKET_PREFIX), &self.tls_dir) {
            (Some(path), _) => {
                (self.endpoint("http://localhost:1")?, Some(Connector::Socket(path.into())))
            }
            (None, _) if self.is_local => return None,
            (None, Some(directory)) => {
                let endpoint = self.endpoint(&format!("{ENCRYPTED_PREFIX}{address}"))?;
                (endpoint, Some(Connector::Encrypted(directory.clone())))
            }
            (None, None) => (self.endpoint(&format!("http://{address}"))?, None),
        };
        Some(move || match &connector {
            Some(connector) => endpoint.connect_with_connector_lazy(connector.clone()),
            None => endpoint.connect_lazy(),
        })
    }

    fn endpoint(&self, uri: &str) -> Option<Endpoint> {
        let endpoint = Endpoint::from_shared(uri.to_owned()).ok()?;
        endpoint.uri().host().filter(|host| !host.is_empty())?;
        endpoint.uri().port_u16()?;
        Some(
            endpoint
                .connect_timeout(self.connect_timeout)
                .tcp_nodelay(true)
                .tcp_keepalive(Some(KEEPALIVE_INTERVAL))
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
                .keep_alive_timeout(KEEPALIVE_TIMEOUT)
                .keep_alive_while_idle(true),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(addresses: &[&str]) -> Nodes {
        let addresses = addresses.iter().map(|&text| text.to_owned()).collect();
        let config = ClientConfig::new(addresses);
        let identity = Arc::new(Identity::new(&config).unwrap());
        Nodes::new(&config, &identity).unwrap()
    }

    #[tokio::test]
    async fn addresses_are_normalized_and_validated() {
        let nodes = nodes(&["127.0.0.1:1", "http://127.0.0.1:1/"]);
        assert_eq!(nodes.addresses(), ["127.0.0.1:1"]);
        assert!(nodes.get_or_add("no port").is_none());
        assert!(nodes.get_or_add("host").is_none());
        assert!(nodes.get_or_add("").is_none());
    }

    #[tokio::test]
    async fn socket_client_ignores_tcp_addresses() {
        let nodes = nodes(&["unix:/data/admin.sock"]);
        assert!(nodes.get_or_add("127.0.0.1:1").is_none());
        assert_eq!(nodes.addresses(), ["unix:/data/admin.sock"]);
    }

    #[test]
    fn tls_requires_ca_certificates() {
        let rejected = |config: &ClientConfig| {
            let identity = Arc::new(Identity::new(config).unwrap());
            Nodes::new(config, &identity).unwrap_err().to_string()
        };
        let mut config = ClientConfig::new(vec!["https://127.0.0.1:1".to_owned()]);
        assert!(rejected(&config).contains("needs tls_dir"));
        let directory = tempfile::tempdir().unwrap();
        config.tls_dir = Some(directory.path().to_owned());
        assert!(rejected(&config).contains("ca.crt: "));
    }

    #[tokio::test]
    async fn full_pool_evicts_nodes_that_never_responded() {
        let nodes = nodes(&["127.0.0.1:1"]);
        let reached = nodes.get_or_add("127.0.0.1:2").unwrap();
        nodes.record_response(&reached);
        for port in 3..=NODES_MAX + 2 {
            assert!(nodes.get_or_add(&format!("127.0.0.1:{port}")).is_some(), "{port}");
        }
        let known = nodes.addresses();
        assert_eq!(known[..3], ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:5"]);
        assert_eq!((known.len(), nodes.given()), (NODES_MAX, vec!["127.0.0.1:1".to_owned()]));
    }

    #[tokio::test]
    async fn failed_node_is_tried_last() {
        let nodes = nodes(&["127.0.0.1:1", "127.0.0.1:2"]);
        let down = nodes.get_or_add("127.0.0.1:1").unwrap();
        nodes.failed(&down);
        for _ in 0..4 {
            assert_eq!(nodes.next(None, false).address(), "127.0.0.1:2");
            assert_eq!(nodes.next(Some("127.0.0.1:2"), false).address(), "127.0.0.1:1");
        }
        nodes.record_response(&down);
        let seen = [(); 2].map(|()| nodes.next(None, false).address().to_owned());
        assert!(seen.contains(&"127.0.0.1:1".to_owned()), "{seen:?}");
        for _ in 0..4 {
            assert_eq!(
                nodes.next(None, true).address(),
                "127.0.0.1:1",
                "the other never responded"
            );
        }
    }
}
