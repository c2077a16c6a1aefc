//! Raw gRPC calls over HTTP/2, for requests that no client library would send.

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::codegen::http::{Method, Request};

/// Client-side timeout, far above any expected latency.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a started stream is read. A stream may have nothing to send, which is no error.
const STREAM_TIME: Duration = Duration::from_millis(100);

/// Sends `message` unchanged, with additional headers, and returns the server's status.
pub(crate) async fn call(
    address: &str,
    path: &str,
    message: &[u8],
    headers: &[(&'static str, &str)],
) -> Status {
    let line = Line::open(address).await;
    match line.call(path, frame(message), headers, false).await {
        Ok(ServerResponse::Status(status)) => status,
        other => panic!("{other:?}"),
    }
}

#[derive(Debug)]
pub(crate) enum ServerResponse {
    Status(Status),
    /// A stream started without an immediate error; the rest was not read.
    Stream,
    /// No response within the timeout.
    Nothing,
}

/// The complete response to a client that has half-closed its stream.
#[derive(Debug)]
pub(crate) struct Conversation {
    pub(crate) messages: Vec<Bytes>,
    pub(crate) status: Status,
}

pub(crate) async fn connect(to: SocketAddr, from: Ipv4Addr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((from, 0).into())?;
    socket.connect(to).await
}

/// An HTTP/2 connection for several calls, which may be malformed.
pub(crate) struct Line {
    address: SocketAddr,
    sender: SendRequest<Bytes>,
    connection: JoinHandle<()>,
}

impl Line {
    pub(crate) async fn open(address: &str) -> Line {
        Line::open_from(address.parse().unwrap(), Ipv4Addr::LOCALHOST).await.unwrap()
    }

    pub(crate) async fn open_from(
        address: SocketAddr,
        from: Ipv4Addr,
    ) -> Result<Line, Box<dyn Error + Send + Sync>> {
        let (sender, connection) = h2::client::handshake(connect(address, from).await?).await?;
        let connection = tokio::spawn(async move {
            // The calls report what happened to the connection.
            let _ = connection.await;
        });
        Ok(Line { address, sender, connection })
    }

    /// Sends the headers of a gRPC request.
    pub(crate) async fn begin(
        &self,
        path: &str,
        headers: &[(&'static str, &str)],
    ) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        let mut request = Request::builder()
            .method(Method::POST)
            .uri(format!("http://{}{path}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.sender.clone().ready().await?.send_request(request.body(()).unwrap(), false)
    }

    /// Sends `body` unchanged. A stream is read for a moment or until its first message, anything else to its end.
    /// Errors are those of the transport: the server aborted the call without a status.
    pub(crate) async fn call(
        &self,
        path: &str,
        body: Bytes,
        headers: &[(&'static str, &str)],
        is_stream: bool,
    ) -> Result<ServerResponse, h2::Error> {
        let calling = self.call_unbounded(path, body, headers, is_stream);
        tokio::time::timeout(REPLY_TIMEOUT, calling).await.unwrap_or(Ok(ServerResponse::Nothing))
    }

    /// Sends `body` as the client's whole side of a stream, and reads the response to its end. `None` on timeout.
    /// Errors as for [`Line::call`].
    pub(crate) async fn converse(
        &self,
        path: &str,
        body: Bytes,
    ) -> Result<Option<Conversation>, h2::Error> {
        let conversing = async {
            let mut reply = match self.send(path, body, &[]).await? {
                Ok(reply) => reply,
                Err(status) => return Ok(Some(Conversation { messages: Vec::new(), status })),
            };
            let mut bytes = BytesMut::new();
            while let Some(chunk) = reply.data().await {
                let chunk = chunk?;
                reply.flow_control().release_capacity(chunk.len())?;
                bytes.put(chunk);
            }
            let status = rest_of(&mut reply).await?.expect("gRPC answers end with a status");
            Ok(Some(Conversation { messages: unframed(bytes.freeze()), status }))
        };
        tokio::time::timeout(REPLY_TIMEOUT, conversing).await.unwrap_or(Ok(None))
    }

    async fn call_unbounded(
        &self,
        path: &str,
        body: Bytes,
        headers: &[(&'static str, &str)],
        is_stream: bool,
    ) -> Result<ServerResponse, h2::Error> {
        let mut reply = match self.send(path, body, headers).await? {
            Ok(reply) => reply,
            Err(status) => return Ok(ServerResponse::Status(status)),
        };
        if is_stream {
            match tokio::time::timeout(STREAM_TIME, reply.data()).await {
                Ok(Some(Err(error))) => return Err(error),
                Ok(None) => {}
                _ => return Ok(ServerResponse::Stream),
            }
        }
        let status = rest_of(&mut reply).await?.expect("gRPC answers end with a status");
        Ok(ServerResponse::Status(status))
    }

    /// Sends a request; returns the stream after the response headers, or the status if the headers have one.
    async fn send(
        &self,
        path: &str,
        body: Bytes,
        headers: &[(&'static str, &str)],
    ) -> Result<Result<RecvStream, Status>, h2::Error> {
        let (response, mut stream) = self.begin(path, headers).await?;
        // A server that rejects with a trailers-only response may close the stream before the message is sent.
        let _ = stream.send_data(body, true);
        let (head, reply) = response.await?.into_parts();
        Ok(Status::from_header_map(&head.headers).map_or(Ok(reply), Err))
    }
}

/// Reads the rest of a response, and returns the status in its trailers.
pub(crate) async fn rest_of(reply: &mut RecvStream) -> Result<Option<Status>, h2::Error> {
    while let Some(chunk) = reply.data().await {
        let len = chunk?.len();
        reply.flow_control().release_capacity(len)?;
    }
    let trailers = reply.trailers().await?;
    Ok(trailers.and_then(|trailers| Status::from_header_map(&trailers)))
}

/// Splits a response body into its messages.
fn unframed(mut bytes: Bytes) -> Vec<Bytes> {
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        assert_eq!(bytes.get_u8(), 0, "responses are not compressed");
        let len = bytes.get_u32() as usize;
        messages.push(bytes.split_to(len));
    }
    messages
}

impl Drop for Line {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// A framed message: uncompressed flag, length, content.
pub(crate) fn frame(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(5 + message.len());
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).unwrap());
    frame.put_slice(message);
    frame.freeze()
}
