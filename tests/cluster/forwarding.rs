//! Checks the headers and deadlines of forwarded requests, using a recording proxy in front of each peer.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use ledger_proto::v1::write_stream_response::Result as Streamed;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tonic::Request;
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderMap};
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::MetadataValue;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};

use super::harness::*;
use super::vaults::leaders_are_spread;

/// More vaults than shards, so that each node leads the shard of some.
const VAULTS: usize = 9;
/// The node that forwards requests.
const FORWARDER: usize = 0;
const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const TRACE_STATE: &str = "vendor=t61rcWkgMzE,other=1";
/// Header that identifies a request on arrival.
const REQUEST_ID: &str = "x-request-id";

#[derive(Clone, Debug)]
struct ForwardedRequest {
    path: String,
    headers: HeaderMap,
}

impl ForwardedRequest {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// The remaining time in the deadline header.
    fn timeout(&self) -> Option<Duration> {
        let text = self.header("grpc-timeout")?;
        let (digits, unit) = text.split_at(text.len() - 1);
        let count = digits.parse().unwrap();
        Some(match unit {
            "S" => Duration::from_secs(count),
            "m" => Duration::from_millis(count),
            "u" => Duration::from_micros(count),
            "n" => Duration::from_nanos(count),
            _ => panic!("{text}"),
        })
    }
}

/// A proxy in front of a node that records all requests and forwards them unchanged.
#[derive(Clone)]
struct Recorder {
    node: Channel,
    arrived: Arc<Mutex<Vec<ForwardedRequest>>>,
}

impl Recorder {
    /// Starts a recorder in front of the node at this address; returns its own address.
    async fn before(address: &str, arrived: Arc<Mutex<Vec<ForwardedRequest>>>) -> String {
        let node = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap().to_string();
        let incoming = TcpIncoming::from(listener);
        let recorder = Recorder { node, arrived };
        tokio::spawn(Server::builder().serve_with_incoming(recorder, incoming));
        local
    }
}

impl Service<http::Request<Body>> for Recorder {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (path, headers) = (request.uri().path().to_owned(), request.headers().clone());
        self.arrived.lock().push(ForwardedRequest { path, headers });
        let mut node = self.node.clone();
        Box::pin(async move {
            let passed = async {
                poll_fn(|context| node.poll_ready(context)).await?;
                node.call(request).await
            };
            let rejected = |error: tonic::transport::Error| Status::unavailable(error.to_string());
            Ok(passed.await.unwrap_or_else(|error| rejected(error).into_http()))
        })
    }
}

/// A cluster in which one node reaches the others through recorders.
struct ForwardingFixture {
    cluster: Cluster,
    arrived: Arc<Mutex<Vec<ForwardedRequest>>>,
    vaults: Vec<VaultRef>,
}

impl ForwardingFixture {
    async fn start() -> ForwardingFixture {
        let mut cluster = Cluster::start(3).await;
        let vaults = cluster.vaults("forwarding", VAULTS).await;
        let arrived = Arc::new(Mutex::new(Vec::new()));
        let mut dialled = Vec::new();
        for address in cluster.addresses().into_iter().skip(FORWARDER + 1) {
            let recorder = Recorder::before(&address, arrived.clone()).await;
            dialled.push(format!("{address}={recorder}"));
        }
        cluster.redirect(FORWARDER, &dialled).await;
        // Leaders do not move once they are balanced.
        leaders_are_spread(&cluster.nodes()).await;
        ForwardingFixture { cluster, arrived, vaults }
    }

    fn near(&self) -> Node {
        self.cluster.node(FORWARDER)
    }

    /// A vault that another node leads.
    async fn vault(&self) -> VaultRef {
        let led = self.cluster.find_led(&self.vaults, |leader| leader != FORWARDER).await;
        led.expect("one node leads everything")
    }

    /// The request with this ID as it arrived at the node that executed it.
    async fn arrived(&self, name: &str, path: &str) -> ForwardedRequest {
        eventually("the request is forwarded", async || {
            let all = self.arrived.lock().clone();
            let named: Vec<ForwardedRequest> =
                all.into_iter().filter(|one| one.header(REQUEST_ID) == Some(name)).collect();
            let one = named.iter().find(|one| one.path == path).cloned();
            one.ok_or(named.into_iter().map(|one| one.path).collect::<Vec<_>>())
        })
        .await
    }
}

/// A request with an ID, a trace context, and a header that is meant for this connection only.
fn traced_request<T>(name: &str, message: T, timeout: Option<Duration>) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert("traceparent", TRACE.parse().unwrap());
    metadata.insert("tracestate", TRACE_STATE.parse().unwrap());
    metadata.insert(REQUEST_ID, name.parse().unwrap());
    metadata.insert("ledger-leader", "nobody:1".parse().unwrap());
    metadata.insert_bin("baggage-bin", MetadataValue::from_bytes(b"\x00\xff"));
    if let Some(timeout) = timeout {
        request.set_timeout(timeout);
    }
    request
}

/// Asserts that the client's headers were forwarded, except those for the first node only.
#[track_caller]
fn assert_traced(arrived: &ForwardedRequest) {
    assert_eq!(arrived.header("traceparent"), Some(TRACE), "{arrived:?}");
    assert_eq!(arrived.header("tracestate"), Some(TRACE_STATE), "{arrived:?}");
    assert_eq!(arrived.header("baggage-bin"), Some("AP8"), "{arrived:?}");
    assert_eq!(arrived.header("ledger-forwarded"), Some("1"), "{arrived:?}");
    assert_eq!(arrived.header("ledger-leader"), None, "{arrived:?}");
}

/// Asserts that the deadline is the client's, less the time that has passed.
#[track_caller]
fn assert_within(arrived: &ForwardedRequest, most: Duration) {
    let timeout = arrived.timeout().expect("a deadline");
    assert!(timeout > Duration::ZERO && timeout < most, "{timeout:?} of {most:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_request_keeps_trace_context_and_deadline() {
    let bench = ForwardingFixture::start().await;
    let (node, time) = (bench.near(), Duration::from_secs(7));
    let vault = bench.vault().await;

    let write = write_request(vault, vec![set("traced", b"1")]);
    node.writes().write(traced_request("write", write.clone(), Some(time))).await.unwrap();
    let arrived = bench.arrived("write", "/ledger.v1.WriteService/Write").await;
    assert_traced(&arrived);
    assert_within(&arrived, time);

    let read = v1::ReadRequest {
        key: "traced".to_owned(),
        consistency: v1::ReadConsistency::Linearizable.into(),
        ..about(vault)
    };
    let reply = node.reads().read(traced_request("read", read.clone(), Some(time))).await.unwrap();
    assert_eq!(reply.into_inner().value.as_deref(), Some(&b"1"[..]));
    let arrived = bench.arrived("read", "/ledger.v1.ReadService/Read").await;
    assert_traced(&arrived);
    assert_within(&arrived, time);
    // Without a deadline the server's default applies; forwarding does not extend it.
    node.reads().read(traced_request("timeless read", read, None)).await.unwrap();
    let arrived = bench.arrived("timeless read", "/ledger.v1.ReadService/Read").await;
    assert_within(&arrived, Duration::from_secs(10));

    let keys = entity_keys(["traced"]);
    let get = v1::VerifiedGetRequest { keys, ..about(vault) };
    node.ledger().verified_get(traced_request("verified get", get, Some(time))).await.unwrap();
    let arrived = bench.arrived("verified get", "/ledger.v1.Ledger/VerifiedGet").await;
    assert_traced(&arrived);
    assert_within(&arrived, time);

    // A write on a stream has its own deadline, and the trace context of its stream.
    let write = Some(write_request(vault, vec![set("traced", b"2")]));
    let one = v1::WriteStreamRequest { correlation_id: 1, timeout_ms: 6_000, write };
    let request = traced_request("streamed", tokio_stream::once(one), None);
    let mut replies = node.ledger().write_stream(request).await.unwrap().into_inner();
    let reply = replies.message().await.unwrap().unwrap();
    assert!(matches!(reply.result, Some(Streamed::Answer(_))), "{reply:?}");
    let arrived = bench.arrived("streamed", "/ledger.v1.WriteService/Write").await;
    assert_traced(&arrived);
    assert_within(&arrived, Duration::from_secs(6));
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_stream_keeps_trace_context_and_has_no_deadline() {
    let bench = ForwardingFixture::start().await;
    let node = bench.near();
    let vault = bench.vault().await;

    let messages = import_of(vault, "traced", 1, "imported", b"");
    let request = traced_request("import", tokio_stream::iter(messages), None);
    let replies = node.ledger().import_bulk(request).await.unwrap();
    assert_eq!(durable_chunk(replies).await.unwrap(), 1);
    let arrived = bench.arrived("import", "/ledger.v1.Ledger/ImportBulk").await;
    assert_traced(&arrived);
    assert_eq!(arrived.timeout(), None);

    let consistency = v1::ReadConsistency::Linearizable.into();
    let export = v1::ExportBulkRequest { consistency, ..about(vault) };
    let mut chunks = node
        .ledger()
        .export_bulk(traced_request("export", export, None))
        .await
        .unwrap()
        .into_inner();
    let chunk = chunks.message().await.unwrap().unwrap();
    assert_eq!(chunk.entities.len(), 1);
    let arrived = bench.arrived("export", "/ledger.v1.Ledger/ExportBulk").await;
    assert_traced(&arrived);
    assert_eq!(arrived.timeout(), None);
}
