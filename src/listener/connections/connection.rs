//! A single connection: its byte stream, its handshake timeout and its eviction.
//!
//! A client must complete its handshake before a timeout, and no byte is passed on before the TLS handshake finishes.

mod coalesce;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ledger_router::Identity;
use ledger_types::limits::HANDSHAKE_MS_MAX;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Sleep;
use tonic::transport::server::Connected;

use super::caller::{Caller, Side};
use coalesce::WriteBuffer;

/// The first bytes from an HTTP/2 client: its preface and the header of its settings frame.
const HTTP2_HANDSHAKE_BYTES: usize = 24 + 9;

/// The bytes that a client must send before the handshake timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Handshake {
    /// The HTTP/2 preface.
    Http2,
    /// An HTTP/1 request.
    Http1,
}

/// A connection that has not completed its handshake.
#[derive(Debug)]
struct PendingHandshake {
    handshake: Handshake,
    bytes: usize,
    timeout_timer: Pin<Box<Sleep>>,
}

impl PendingHandshake {
    fn is_over(&self, caller: &Caller) -> bool {
        match self.handshake {
            Handshake::Http2 => self.bytes >= HTTP2_HANDSHAKE_BYTES,
            Handshake::Http1 => caller.has_sent_request.load(Ordering::Relaxed),
        }
    }
}

/// An accepted connection with its slot. Reads return EOF after eviction or a handshake timeout.
pub struct Connection {
    socket: Socket,
    caller: Arc<Caller>,
    /// Eviction signal; `None` once the connection has been evicted.
    evicted: Option<oneshot::Receiver<()>>,
    pending_handshake: Option<PendingHandshake>,
    /// Write coalescing buffer. Only used for HTTP/2, whose task always ends a poll with a read.
    unsent: Option<WriteBuffer>,
}

impl Connection {
    /// Wraps `socket`. The connection ends on a handshake timeout or when `evicted` signals its eviction.
    pub(super) fn new(
        socket: Socket,
        caller: Arc<Caller>,
        evicted: oneshot::Receiver<()>,
        handshake: Handshake,
    ) -> Connection {
        let time = Duration::from_millis(HANDSHAKE_MS_MAX);
        let pending_handshake = PendingHandshake {
            handshake,
            bytes: 0,
            timeout_timer: Box::pin(tokio::time::sleep(time)),
        };
        let unsent = (handshake == Handshake::Http2)
            .then(|| WriteBuffer::new(caller.force_charge(Side::Client, 0)));
        Connection {
            socket,
            caller,
            evicted: Some(evicted),
            pending_handshake: Some(pending_handshake),
            unsent,
        }
    }

    /// Returns the remote end.
    pub fn caller(&self) -> &Arc<Caller> {
        &self.caller
    }

    /// Waits until the stream is open; `None` if the handshake failed. Records the caller's identity once it is
    /// authenticated.
    fn poll_stream(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Option<&mut Box<dyn ByteStream>>>> {
        if let Socket::Opening(opening) = &mut self.socket {
            let opened = ready!(opening.as_mut().poll(context));
            self.socket = Socket::Failed;
            let AcceptedStream { stream, is_tls, identity } = opened?;
            self.caller.is_tls.store(is_tls, Ordering::Relaxed);
            if let Some(identity) = identity {
                self.caller.identify(identity);
            }
            self.socket = Socket::Open(stream);
        }
        Poll::Ready(Ok(self.open_stream()))
    }

    fn open_stream(&mut self) -> Option<&mut Box<dyn ByteStream>> {
        match &mut self.socket {
            Socket::Open(stream) => Some(stream),
            Socket::Opening(_) | Socket::Failed => None,
        }
    }

    /// The write buffer and its stream, once the connection is open.
    fn buffered(&mut self) -> Option<(&mut WriteBuffer, &mut Box<dyn ByteStream>)> {
        match (&mut self.unsent, &mut self.socket) {
            (Some(unsent), Socket::Open(stream)) if self.pending_handshake.is_none() => {
                Some((unsent, stream))
            }
            _ => None,
        }
    }

    /// True if reads must return EOF, after an eviction or a handshake timeout.
    fn poll_end(&mut self, context: &mut Context<'_>) -> bool {
        let Some(evicted) = &mut self.evicted else { return true };
        if Pin::new(evicted).poll(context).is_ready() {
            self.evicted = None;
            return true;
        }
        let Some(pending_handshake) = &mut self.pending_handshake else { return false };
        if pending_handshake.is_over(&self.caller) {
            self.pending_handshake = None;
            return false;
        }
        if pending_handshake.timeout_timer.as_mut().poll(context).is_pending() {
            return false;
        }
        self.caller.connections.metrics.silent.inc();
        self.evicted = None;
        true
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.caller.connections.leave(&self.caller);
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<Caller>;

    fn connect_info(&self) -> Arc<Caller> {
        self.caller.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.poll_end(context) {
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let polled = match ready!(self.poll_stream(context))? {
            Some(stream) => Pin::new(stream).poll_read(context, buffer),
            None => Poll::Ready(Ok(())),
        };
        if polled.is_pending()
            && let Some((unsent, stream)) = self.buffered()
        {
            unsent.on_idle(stream, context)?;
        }
        if let Some(pending_handshake) = &mut self.pending_handshake {
            pending_handshake.bytes += buffer.filled().len() - before;
        }
        polled
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // HTTP/2 writes before it reads, so without this check an idle client would never time out.
        if matches!(self.socket, Socket::Opening(_)) && self.poll_end(context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if let Some((unsent, stream)) = self.buffered() {
            return unsent.poll_write(stream, context, parts);
        }
        match ready!(self.poll_stream(context))? {
            Some(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            None => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Buffered writes are left to `WriteBuffer::on_idle`. Before the handshake is over nothing was written.
        self.open_stream()
            .map_or(Poll::Ready(Ok(())), |stream| Pin::new(stream).poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some((unsent, stream)) = self.buffered() {
            ready!(unsent.poll_drain(stream, context))?;
        }
        let stream = self.open_stream();
        stream.map_or(Poll::Ready(Ok(())), |stream| Pin::new(stream).poll_shutdown(context))
    }
}

/// The byte stream of an open connection: plaintext TCP, TLS or a Unix socket.
pub(super) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// A newly opened stream.
pub(super) struct AcceptedStream {
    pub(super) stream: Box<dyn ByteStream>,
    pub(super) is_tls: bool,
    /// The client's authenticated identity, if any.
    pub(super) identity: Option<Identity>,
}

/// The stream of one connection.
pub(super) enum Socket {
    /// The client has sent nothing yet, or not completed the TLS handshake.
    Opening(Pin<Box<dyn Future<Output = io::Result<AcceptedStream>> + Send>>),
    Open(Box<dyn ByteStream>),
    /// The handshake failed.
    Failed,
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::listener::certificates::tests::localhost;
    use crate::listener::connections::accept::open;
    use crate::listener::connections::lone_caller;

    #[tokio::test]
    async fn handshake_times_out_for_silent_client() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let (caller, _) = lone_caller(1 << 20);
        let (_kept, evicted) = oneshot::channel();
        let timeout_timer = Box::pin(tokio::time::sleep(Duration::from_millis(10)));
        let pending_handshake =
            PendingHandshake { handshake: Handshake::Http2, bytes: 0, timeout_timer };
        let mut connection = Connection {
            socket: Socket::Opening(Box::pin(open(stream, Arc::new(localhost())))),
            caller,
            evicted: Some(evicted),
            pending_handshake: Some(pending_handshake),
            unsent: None,
        };
        let rejected = connection.write_all(b"settings").await.unwrap_err();
        assert_eq!(rejected.kind(), io::ErrorKind::TimedOut);
        drop(connection);
        assert_eq!(silent.read(&mut [0; 8]).await.unwrap(), 0, "nothing was sent");
    }
}
