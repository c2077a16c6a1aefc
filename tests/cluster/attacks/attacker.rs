//! Hostile clients built on raw HTTP/2 and TCP. They send malicious messages, withhold data, or never read responses.
//!
//! An attack lasts until its value is dropped.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use ledger_types::limits::REQUEST_BYTES_MAX;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::Status;

use super::super::raw_call::{Line, connect, frame, rest_of};

/// Starts HTTP/2 without sending a request.
pub(crate) const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
pub(crate) const PARTIAL_HTTP_REQUEST: &[u8] = b"GET /metrics HTTP/1.1\r\nx:";
/// Source address of attacks. All of 127.0.0.0/8 is this machine.
pub(crate) const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 66);
/// Timeout for an expected response.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Why an attack ended early: for example, the server closed the connection.
pub(crate) type Broken = Box<dyn std::error::Error + Send + Sync>;

impl Line {
    /// Sends one compressed message and returns the response status.
    pub(crate) async fn send_packed(&self, path: &str, packed: Bytes) -> Result<Status, Broken> {
        let (reply, mut body) = self.begin(path, &[("grpc-encoding", "gzip")]).await?;
        // The server may have rejected the request already.
        let _ = body.send_data(packed, true);
        status_of(reply).await
    }
}

/// The final status of a request. Fails if the connection broke or the response timed out.
pub(crate) async fn status_of(reply: ResponseFuture) -> Result<Status, Broken> {
    let (head, body) = tokio::time::timeout(REPLY_TIMEOUT, reply).await??.into_parts();
    match Status::from_header_map(&head.headers) {
        Some(status) => Ok(status),
        None => end_of(body).await,
    }
}

/// Reads the rest of a response and returns its status. Unread responses on the same connection may occupy its whole
/// flow-control window; drop them first.
pub(crate) async fn end_of(mut body: RecvStream) -> Result<Status, Broken> {
    let status = tokio::time::timeout(REPLY_TIMEOUT, rest_of(&mut body)).await??;
    Ok(status.ok_or("the response ended without a status")?)
}

/// Builds a decompression bomb: a few kilobytes that expand to millions of empty occurrences of `field`.
pub(crate) fn bomb(field: u8) -> Bytes {
    let unpacked = [field << 3 | 2, 0].repeat(REQUEST_BYTES_MAX / 2);
    let mut packer = GzEncoder::new(Vec::new(), Compression::best());
    packer.write_all(&unpacked).unwrap();
    let packed = packer.finish().unwrap();
    let mut frame = BytesMut::with_capacity(5 + packed.len());
    frame.put_u8(1);
    frame.put_u32(u32::try_from(packed.len()).unwrap());
    frame.put_slice(&packed);
    frame.freeze()
}

/// A forged forwarding token that never expires and has an invalid signature.
pub(crate) fn forged_token() -> String {
    format!("1.1.{}.{}", u64::MAX, "A".repeat(86))
}

/// Requests of the maximum size that lack their last byte.
pub(crate) struct HeldBodies {
    /// The statuses with which the server terminated them, in order of arrival.
    pub(crate) ended: JoinSet<Result<Status, Broken>>,
    _bodies: Vec<SendStream<Bytes>>,
    _line: Line,
}

impl HeldBodies {
    /// Starts `count` of them on one connection.
    pub(crate) async fn open(
        to: SocketAddr,
        path: &str,
        count: usize,
    ) -> Result<HeldBodies, Broken> {
        let line = Line::open_from(to, ELSEWHERE).await?;
        let mut frame = BytesMut::zeroed(5 + REQUEST_BYTES_MAX - 1);
        frame[1..5].copy_from_slice(&u32::try_from(REQUEST_BYTES_MAX).unwrap().to_be_bytes());
        let frame = frame.freeze();
        let (mut ended, mut bodies) = (JoinSet::new(), Vec::new());
        for _ in 0..count {
            let (reply, mut body) = line.begin(path, &[]).await?;
            // The body is sent as flow control allows.
            let _ = body.send_data(frame.clone(), false);
            ended.spawn(status_of(reply));
            bodies.push(body);
        }
        Ok(HeldBodies { ended, _bodies: bodies, _line: line })
    }
}

/// Requests whose responses are never read.
pub(crate) struct UnreadResponses {
    /// Response bodies that have started to arrive.
    pub(crate) bodies: Vec<RecvStream>,
    pub(crate) rejected: Vec<Status>,
    _line: Line,
}

impl UnreadResponses {
    /// Sends the same request `count` times on one connection.
    pub(crate) async fn open(
        to: SocketAddr,
        path: &str,
        message: &[u8],
        count: usize,
    ) -> Result<UnreadResponses, Broken> {
        let line = Line::open_from(to, ELSEWHERE).await?;
        let (mut bodies, mut rejected) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let (reply, mut body) = line.begin(path, &[]).await?;
            let _ = body.send_data(frame(message), true);
            let (head, body) = reply.await?.into_parts();
            match Status::from_header_map(&head.headers) {
                Some(status) => rejected.push(status),
                None => bodies.push(body),
            }
        }
        Ok(UnreadResponses { bodies, rejected, _line: line })
    }
}

/// A flood of open connections that send almost nothing.
pub(crate) struct Crowd {
    _connections: Vec<TcpStream>,
}

impl Crowd {
    /// Opens `count` connections that send only `greeting`.
    pub(crate) async fn open(
        to: SocketAddr,
        from: Ipv4Addr,
        count: usize,
        greeting: &[u8],
    ) -> Result<Crowd, Broken> {
        let mut connections = Vec::new();
        for _ in 0..count {
            let connection = connect(to, from).await?;
            // The write fails if the server has already closed the connection.
            let _ = connection.try_write(greeting);
            connections.push(connection);
        }
        Ok(Crowd { _connections: connections })
    }
}
