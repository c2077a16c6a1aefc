//! Pool of gRPC channels to peers, shared by all requests to a node.
//!
//! Each request carries this node's membership token, and each message a checksum, so that a forwarded request cannot
//! be corrupted in transit. Raft messages have their own connections and checksums.
//!
//! Relayed streams use a second connection. A client that stops reading leaves its stream's data in the connection's
//! flow-control window, which would otherwise block every other request to that node (head-of-line blocking).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use ledger_proto::message_sums::{HAS_CHECKSUMS, with_checksums};
use ledger_types::limits::STREAMS_PER_CONNECTION_MAX;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{self, HeaderValue};
use tonic::transport::{Channel, Endpoint, Error};

use super::forwarding_proof::{MEMBER, MemberPass};

/// Lazily connected channels by address, each shared by all requests to that node.
#[derive(Default)]
pub struct ChannelPool {
    pass: MemberPass,
    channels: Mutex<BTreeMap<String, NodeChannel>>,
    stream_channels: Mutex<BTreeMap<String, NodeChannel>>,
}

/// HTTP/2 flow-control window, large enough that a batch never waits for a window update.
const WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Flow-control window of a relayed stream: the memory that it holds while its client does not read.
const RELAY_WINDOW_BYTES: u32 = 256 * 1024;
/// Flow-control window of a connection for relayed streams. Unread streams cannot exhaust it, so they block no others.
const RELAY_CONNECTION_WINDOW_BYTES: u32 = RELAY_WINDOW_BYTES * STREAMS_PER_CONNECTION_MAX as u32;

impl ChannelPool {
    /// Creates a pool whose channels authenticate each request with this node's membership token.
    pub fn new(pass: MemberPass) -> ChannelPool {
        ChannelPool { pass, ..ChannelPool::default() }
    }

    /// The channel to `address` (host:port); connects on first use. `None` if the address is malformed.
    pub fn channel(&self, address: &str) -> Option<NodeChannel> {
        self.channel_as(address, address)
    }

    /// Like `channel`, but issues the membership tokens for `advertised`, the address at which peers reach the target
    /// node.
    pub fn channel_as(&self, address: &str, advertised: &str) -> Option<NodeChannel> {
        self.pooled_channel(&self.channels, address, advertised, |endpoint| endpoint)
    }

    /// The channel to `address` for streams that are relayed to clients. `None` if the address is malformed.
    pub fn stream_channel(&self, address: &str) -> Option<NodeChannel> {
        self.pooled_channel(&self.stream_channels, address, address, |endpoint| {
            endpoint
                .initial_stream_window_size(RELAY_WINDOW_BYTES)
                .initial_connection_window_size(RELAY_CONNECTION_WINDOW_BYTES)
        })
    }

    fn pooled_channel(
        &self,
        pool: &Mutex<BTreeMap<String, NodeChannel>>,
        address: &str,
        advertised: &str,
        configure: fn(Endpoint) -> Endpoint,
    ) -> Option<NodeChannel> {
        let mut channels = pool.lock();
        if let Some(channel) = channels.get(address) {
            return Some(channel.clone());
        }
        let channel = configure(endpoint(address)?).connect_lazy();
        let channel = NodeChannel { channel, pass: self.pass.to(advertised) };
        channels.insert(address.to_owned(), channel.clone());
        Some(channel)
    }
}

/// Connection settings between nodes; `None` if the address is malformed.
pub fn endpoint(address: &str) -> Option<Endpoint> {
    #[cfg(feature = "failpoints")]
    let address = crate::test_hooks::dialled(address);
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    let timeout = Duration::from_secs(2);
    let endpoint = endpoint
        .tcp_nodelay(true)
        .connect_timeout(timeout)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .http2_keep_alive_interval(Duration::from_secs(10))
        .keep_alive_timeout(Duration::from_secs(5));
    Some(endpoint)
}

/// A connection to another node, shared by all requests to it.
#[derive(Clone, Debug)]
pub struct NodeChannel {
    channel: Channel,
    pass: MemberPass,
}

impl Service<http::Request<Body>> for NodeChannel {
    type Response = http::Response<Body>;
    type Error = Error;
    type Future = <Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Service::poll_ready(&mut self.channel, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let mut request = request.map(|body| Body::new(ChecksummedBody(body)));
        let (name, value) = HAS_CHECKSUMS;
        request.headers_mut().insert(name, HeaderValue::from_static(value));
        let pass = self.pass.value();
        let pass = pass.and_then(|pass| HeaderValue::from_bytes(pass.as_encoded_bytes()).ok());
        if let Some(pass) = pass {
            request.headers_mut().insert(MEMBER, pass);
        }
        self.channel.call(request)
    }
}

/// A request body whose messages get checksums.
struct ChecksummedBody(Body);

impl HttpBody for ChecksummedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match ready!(Pin::new(&mut self.0).poll_frame(context)) {
            Some(Ok(frame)) => frame,
            other => return Poll::Ready(other),
        };
        let summed = frame.into_data().map(|messages| with_checksums(&messages));
        Poll::Ready(Some(match summed {
            Ok(Some(messages)) => Ok(Frame::data(messages)),
            // The encoder produces whole, uncompressed messages.
            Ok(None) => Err(Status::internal("cannot checksum a fragmented gRPC message")),
            Err(other) => Ok(other),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}
