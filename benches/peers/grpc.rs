//! Unary gRPC calls without generated stubs, for etcd and for requests in the format of the Engine's SDK.

use std::time::Duration;

use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::Failure;

/// The default deadline of the Rust client.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The HTTP/2 flow-control windows of the Engine's SDK. No load fills them.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// An HTTP/2 connection, which its clones share.
#[derive(Clone)]
pub(crate) struct Connection(Grpc<Channel>);

impl Connection {
    /// Connects to `host:port` with the first call.
    pub(crate) fn new(address: &str) -> Result<Connection, Failure> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .timeout(TIMEOUT)
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        Ok(Connection(Grpc::new(endpoint.connect_lazy())))
    }

    /// Calls the method at `path` once, without retries.
    pub(crate) async fn call<Q, R>(
        &mut self,
        path: &'static str,
        request: tonic::Request<Q>,
    ) -> Result<R, Failure>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        self.0.ready().await?;
        let path = PathAndQuery::from_static(path);
        Ok(self.0.unary(request, path, ProstCodec::default()).await?.into_inner())
    }
}
