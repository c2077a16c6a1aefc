//! The gRPC server: HTTP/2 connection settings and graceful shutdown.
//!
//! A request passes through `middleware`, which runs `admission` and `authorization`, to one of the `services`.

mod admission;
mod authorization;
mod middleware;
mod services;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ledger_types::limits;
use rand::Rng as _;
use tonic::transport::Server;

use crate::api::service::Api;
use crate::listener::connections::Acceptor;
use crate::metrics::RequestMetrics;
use middleware::Middleware;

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
/// Maximum jitter added to the age, so that nodes do not all close their connections simultaneously.
const CONNECTION_AGE_JITTER: Duration = Duration::from_secs(10 * 60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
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
        // A dropped sender also triggers the shutdown.
        let _ = stopped.await;
    };
    let serving =
        server.serve_with_incoming_shutdown(Middleware::new(api, metrics), incoming, signal);
    let mut serving = std::pin::pin!(serving);
    tokio::select! {
        ended = &mut serving => return ended,
        () = shutdown => drop(stop),
    }
    tokio::time::timeout(SERVER_DRAIN_TIMEOUT, serving).await.unwrap_or(Ok(()))
}
