//! The HTTP/1 listener: metrics, health probes, block logs for monitors, and the web page.
//!
//! All endpoints are read-only. Probes and metrics must respond even when the rest of the node is unhealthy, so
//! requests from log monitors are never allowed to delay them.

mod log_files;
mod page;

use std::fmt::Write as _;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, RawQuery, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::IncomingStream;
use tokio::sync::Semaphore;

use crate::api::Api;
use crate::context::{Check, LIVENESS_PROBE_INTERVAL, NodeSlot};
use crate::lifecycle::tasks::keep_running;
use crate::limits::single_flight::SingleFlight;
use crate::listener::connections::{Acceptor, Caller, Side};
use crate::metrics::RequestMetrics;

/// Content type of the Prometheus text format.
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const PLAIN_TYPE: &str = "text/plain; charset=utf-8";
/// Paths that stay public when authorization is enabled.
const PUBLIC_PATHS: [&str; 3] = ["/metrics", "/livez", "/readyz"];

#[derive(Clone)]
struct HttpState {
    slot: Arc<NodeSlot>,
    api: Api,
    metrics: Arc<RequestMetrics>,
    log_requests: Arc<Semaphore>,
    scrapes: SingleFlight<Bytes>,
}

/// Serves the HTTP endpoints of a node until `shutdown` completes.
pub async fn serve(
    api: Api,
    metrics: Arc<RequestMetrics>,
    incoming: Acceptor,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let slot = api.slot().clone();
    let probes = keep_running("liveness", move || probe_liveness(slot.clone()));
    let service = router(api, metrics).into_make_service_with_connect_info::<ConnectedCaller>();
    let served = axum::serve(incoming, service).with_graceful_shutdown(shutdown);
    let outcome = served.await;
    probes.abort();
    outcome
}

fn router(api: Api, metrics: Arc<RequestMetrics>) -> Router {
    let log_requests = Arc::new(Semaphore::new(log_files::LOG_REQUESTS_MAX));
    let (slot, scrapes) = (api.slot().clone(), SingleFlight::new(Duration::ZERO));
    Router::new()
        .route("/metrics", get(scrape))
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .route(&format!("{}{{*file}}", log_files::LOG_PREFIX), get(log_files::file))
        .merge(page::router(api.clone()))
        .layer(from_fn_with_state(api.clone(), restrict_to_public_paths))
        .layer(map_response(page::guard))
        .layer(from_fn(mark_busy))
        .with_state(HttpState { slot, api, metrics, log_requests, scrapes })
}

/// The caller of a connection's requests.
#[derive(Clone)]
struct ConnectedCaller(Arc<Caller>);

impl Connected<IncomingStream<'_, Acceptor>> for ConnectedCaller {
    fn connect_info(stream: IncomingStream<'_, Acceptor>) -> ConnectedCaller {
        ConnectedCaller(stream.io().caller().clone())
    }
}

/// Marks a connection as busy while a request is being served. A connection with only a partial request counts as idle,
/// and may be evicted.
async fn mark_busy(
    ConnectInfo(ConnectedCaller(caller)): ConnectInfo<ConnectedCaller>,
    request: Request,
    next: Next,
) -> Response {
    match caller.begin(Side::Client) {
        Some(_place) => next.run(request).await,
        None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

/// Restricts the listener to probes and metrics while authorization is enabled, because it does not authenticate
/// clients.
async fn restrict_to_public_paths(
    State(api): State<Api>,
    request: Request,
    next: Next,
) -> Response {
    if !api.is_authorization_disabled() && !PUBLIC_PATHS.contains(&request.uri().path()) {
        let reason =
            "authorization is enabled, and the HTTP listener does not authenticate clients\n";
        return (StatusCode::FORBIDDEN, [(header::CONTENT_TYPE, PLAIN_TYPE)], reason)
            .into_response();
    }
    next.run(request).await
}

/// Periodically probes the Raft log for the liveness check.
async fn probe_liveness(slot: Arc<NodeSlot>) {
    let mut interval = tokio::time::interval(LIVENESS_PROBE_INTERVAL);
    loop {
        interval.tick().await;
        slot.probe();
    }
}

/// Renders all metrics. Concurrent scrapes share one rendering, because it reads the size of every file in the store.
async fn scrape(State(served): State<HttpState>) -> Response {
    let HttpState { slot, metrics, scrapes, .. } = served;
    let rendering = async move {
        let reading = move || Bytes::from(metrics.render(&slot.sample()));
        tokio::task::spawn_blocking(reading).await
    };
    match scrapes.get(rendering).await {
        Ok(text) => ([(header::CONTENT_TYPE, METRICS_TYPE)], text).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

async fn live(State(served): State<HttpState>, RawQuery(query): RawQuery) -> Response {
    report(&served.slot.liveness(), is_verbose(query.as_deref()))
}

async fn ready(State(served): State<HttpState>, RawQuery(query): RawQuery) -> Response {
    report(&served.slot.readiness(), is_verbose(query.as_deref()))
}

/// True if the query has a `verbose` parameter, with or without a value.
fn is_verbose(query: Option<&str>) -> bool {
    let mut parameters = query.unwrap_or_default().split('&');
    parameters.any(|parameter| parameter.split('=').next() == Some("verbose"))
}

/// 200 if every check passes, else 503. A failed report always includes its reasons.
fn report(checks: &[Check], verbose: bool) -> Response {
    let passed = checks.iter().all(|check| check.failure.is_none());
    let status = if passed { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut text = String::new();
    if verbose || !passed {
        for check in checks {
            let line = match &check.failure {
                None => writeln!(text, "[+] {}: ok", check.name),
                Some(reason) => writeln!(text, "[-] {}: {reason}", check.name),
            };
            line.expect("writing to memory does not fail");
        }
    }
    text.push_str(if passed { "ok\n" } else { "failed\n" });
    (status, [(header::CONTENT_TYPE, PLAIN_TYPE)], text).into_response()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::context::Stage;
    use crate::listener::connections::{Connections, Handshake};
    use crate::transport::test_nodes::{MemoryRows, TestNode};

    async fn get_text(address: std::net::SocketAddr, path: &str) -> String {
        query(address, "GET", path).await
    }

    async fn query(address: std::net::SocketAddr, method: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request =
            format!("{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    #[tokio::test]
    async fn probes_respond_before_bootstrap() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let slot = NodeSlot::new();
        slot.enter(Stage::Bootstrapping);
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let metrics = Arc::new(RequestMetrics::new());
        let connections = Connections::for_probes(64, metrics.http.clone());
        let incoming = Acceptor::new(listener, connections, Handshake::Http1);
        let peers = TestNode::start(1, 1, MemoryRows::new()).await.state.clone();
        let api = Api::new(slot, peers, &metrics);
        let serving = tokio::spawn(serve(api, metrics, incoming, async move {
            let _ = stopped.await;
        }));
        let live = get_text(address, "/livez").await;
        assert!(live.starts_with("HTTP/1.1 200") && live.ends_with("ok\n"), "{live}");
        let ready = get_text(address, "/readyz").await;
        assert!(ready.starts_with("HTTP/1.1 503"), "{ready}");
        assert!(ready.contains("[-] joined: the node has not joined a cluster yet"), "{ready}");
        let verbose = get_text(address, "/livez?verbose").await;
        assert!(verbose.contains("[+] process: ok"), "{verbose}");
        let metrics = get_text(address, "/metrics").await;
        assert!(
            metrics.contains("ledger_ready 0") && metrics.contains("ledger_nodes 0"),
            "{metrics}"
        );
        let types: Vec<&str> = metrics.lines().filter(|line| line.starts_with("# TYPE")).collect();
        assert!(types.windows(2).all(|two| two[0] != two[1]), "no name is used twice: {types:?}");
        assert!(get_text(address, "/nothing").await.starts_with("HTTP/1.1 404"));
        assert_logs_are_rejected(address).await;
        assert_page_is_served(address).await;
        stop.send(()).unwrap();
        serving.await.unwrap().unwrap();
    }

    /// Checks that the web page is served before bootstrap, and reports that state.
    async fn assert_page_is_served(address: std::net::SocketAddr) {
        let page = get_text(address, "/").await;
        assert!(
            page.starts_with("HTTP/1.1 200") && page.contains("<title>Ledger</title>"),
            "{page}"
        );
        for header in ["content-security-policy: default-src 'none'; ", "cache-control: no-cache"] {
            assert!(page.contains(&format!("\r\n{header}")), "{page}");
        }
        // Every file that the page references is embedded in the binary.
        let named = page.split(['"', '\'']).filter(|name| name.starts_with("page/"));
        for file in named.chain(["page/proof.mjs", "page/verifier.mjs"]) {
            let response = get_text(address, &format!("/{file}")).await;
            assert!(response.starts_with("HTTP/1.1 200"), "{file}: {response}");
            assert!(
                !response.contains("://") || file.ends_with(".svg"),
                "{file} references an external URL"
            );
        }
        let cluster = get_text(address, "/page/cluster").await;
        assert!(cluster.contains("no node belongs to a cluster yet"), "{cluster}");
        for path in ["/page/vaults", "/page/blocks", "/page/trust", "/page/proof/1/1"] {
            let response = get_text(address, path).await;
            assert!(response.starts_with("HTTP/1.1 503"), "{path}: {response}");
            assert!(response.ends_with("it has not joined a cluster yet\n"), "{path}: {response}");
            assert!(query(address, "POST", path).await.starts_with("HTTP/1.1 405"), "{path}");
        }
        assert!(get_text(address, "/page/proof/1/x").await.starts_with("HTTP/1.1 400"));
    }

    /// Checks the responses for log files before bootstrap, and that only read methods are allowed.
    async fn assert_logs_are_rejected(address: std::net::SocketAddr) {
        let log = "/log/ns/0/vault/0/0";
        for file in ["checkpoint", "tile/0/000", "tile/entries/000.p/7"] {
            let response = get_text(address, &format!("{log}/{file}")).await;
            assert!(response.starts_with("HTTP/1.1 503"), "{response}");
            assert!(response.contains("\r\nretry-after: 1\r\n"), "{response}");
            assert!(response.ends_with("it has not joined a cluster yet\n"), "{response}");
            let head = query(address, "HEAD", &format!("{log}/{file}")).await;
            assert!(head.starts_with("HTTP/1.1 503") && head.ends_with("\r\n\r\n"), "{head}");
            for method in ["POST", "PUT", "DELETE", "PATCH"] {
                let response = query(address, method, &format!("{log}/{file}")).await;
                assert!(response.starts_with("HTTP/1.1 405"), "{method}: {response}");
                assert!(response.contains("\r\nallow: GET,HEAD\r\n"), "{method}: {response}");
            }
        }
        for (file, reason) in [
            ("tile/00/000", "tile level must be 0 to 63"),
            ("tile/0/00%30", "tile index must be below 2^64"),
            ("tile/0/000.p/256", "partial tile width must be 1 to 255"),
            ("tile/0/000/../001", "tile index must be below 2^64"),
            ("checkpoint/", "log file must be checkpoint, "),
        ] {
            let response = get_text(address, &format!("{log}/{file}")).await;
            assert!(response.starts_with("HTTP/1.1 400"), "{file}: {response}");
            assert!(response.contains(reason), "{file}: {response}");
        }
        let response = get_text(address, "/log/other").await;
        assert!(
            response.starts_with("HTTP/1.1 400") && response.contains("log path must start with"),
            "{response}"
        );
    }

    #[test]
    fn verbose_parameter_is_detected() {
        assert!(is_verbose(Some("verbose")));
        assert!(is_verbose(Some("a=b&verbose=1")));
        assert!(!is_verbose(Some("a=verbose")));
        assert!(!is_verbose(None));
    }
}
