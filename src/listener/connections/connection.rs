//! A single connection: its byte stream, the peer's identity and its memory accounting.
//!
//! A client must complete its handshake before a timeout, and no byte is passed on before the TLS handshake finishes.
//!
//! Requests are charged while they are read, decoded and handled, and responses until they are sent. Clients and nodes
//! have separate budgets, so that no client can delay Raft. A request never waits for memory: it is rejected with a
//! retryable error.
//!
//! A connection may hold as much memory as remains free for all others. A single greedy connection gets half of the
//! budget, two get a third each, and some is always left for the next.

mod coalesce;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ledger_router::Identity;
use ledger_types::limits::HANDSHAKE_MS_MAX;
use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Sleep;
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::Connections;
use crate::error::Failure;
use crate::metrics::RefusalMetrics;
use coalesce::WriteBuffer;

/// What an HTTP/2 client sends first: its preface and the header of its settings frame.
const HTTP2_HANDSHAKE_BYTES: usize = 24 + 9;
/// Minimum charge per request: buffers, tasks and headers.
pub const REQUEST_BYTES_MIN: u64 = 16 * 1024;

/// What a client must send before the handshake timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Handshake {
    /// The HTTP/2 preface.
    Http2,
    /// A request.
    Http1,
}

/// A connection that has not completed its handshake.
#[derive(Debug)]
struct Greeting {
    handshake: Handshake,
    bytes: usize,
    timeout_timer: Pin<Box<Sleep>>,
}

impl Greeting {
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
    /// `None` once it has been evicted.
    displaced: Option<oneshot::Receiver<()>>,
    greeting: Option<Greeting>,
    /// Only for HTTP/2, whose task always ends a poll with a read.
    unsent: Option<WriteBuffer>,
}

impl Connection {
    /// Wraps `socket`. The connection ends on a handshake timeout or when `displaced` signals its eviction.
    pub(super) fn new(
        socket: Socket,
        caller: Arc<Caller>,
        displaced: oneshot::Receiver<()>,
        handshake: Handshake,
    ) -> Connection {
        let time = Duration::from_millis(HANDSHAKE_MS_MAX);
        let greeting =
            Greeting { handshake, bytes: 0, timeout_timer: Box::pin(tokio::time::sleep(time)) };
        let unsent = (handshake == Handshake::Http2)
            .then(|| WriteBuffer::new(caller.hold_unchecked(Side::Client, 0)));
        Connection { socket, caller, displaced: Some(displaced), greeting: Some(greeting), unsent }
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
            let Opened { stream, is_tls, identity } = opened?;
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
            (Some(unsent), Socket::Open(stream)) if self.greeting.is_none() => {
                Some((unsent, stream))
            }
            _ => None,
        }
    }

    /// True if nothing more may be read.
    fn poll_end(&mut self, context: &mut Context<'_>) -> bool {
        let Some(displaced) = &mut self.displaced else { return true };
        if Pin::new(displaced).poll(context).is_ready() {
            self.displaced = None;
            return true;
        }
        let Some(greeting) = &mut self.greeting else { return false };
        if greeting.is_over(&self.caller) {
            self.greeting = None;
            return false;
        }
        if greeting.timeout_timer.as_mut().poll(context).is_pending() {
            return false;
        }
        self.caller.connections.metrics.silent.inc();
        self.displaced = None;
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
        if let Some(greeting) = &mut self.greeting {
            greeting.bytes += buffer.filled().len() - before;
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
        // HTTP/2 writes before it reads, so without this check a silent client would never time out.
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
pub(super) struct Opened {
    pub(super) stream: Box<dyn ByteStream>,
    pub(super) is_tls: bool,
    /// The client's authenticated identity, if any.
    pub(super) identity: Option<Identity>,
}

/// The stream of one connection.
pub(super) enum Socket {
    /// The client has sent nothing yet, or not completed the TLS handshake.
    Opening(Pin<Box<dyn Future<Output = io::Result<Opened>> + Send>>),
    Open(Box<dyn ByteStream>),
    /// The handshake failed.
    Failed,
}

/// The sender of a request, which determines the budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// A client.
    Client,
    /// Another node.
    Node,
}

/// The budgets in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryLimits {
    /// For requests of clients.
    pub clients: u64,
    /// For requests of nodes.
    pub nodes: u64,
}

/// The remote end of a connection.
#[derive(Debug)]
pub struct Caller {
    pub(super) connections: Arc<Connections>,
    pub(super) address: SocketAddr,
    /// The local address of the connection.
    pub(super) reached: OnceLock<SocketAddr>,
    /// Connections accepted before it.
    pub(super) arrival: u64,
    pub(super) requests: AtomicUsize,
    pub(super) has_sent_request: AtomicBool,
    /// Value of `arrivals` when its last request ended, or when it connected.
    pub(super) last_used: AtomicU64,
    pub(super) held: [AtomicU64; 2],
    /// The authenticated identity; unset for anonymous clients.
    pub(super) identity: OnceLock<Identity>,
    pub(super) is_tls: AtomicBool,
    /// True once the connection has carried a request that was not authenticated as coming from a node.
    pub(super) is_client: AtomicBool,
    pub(super) close: Mutex<Option<oneshot::Sender<()>>>,
}

impl Caller {
    /// Returns the remote address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the caller's identity. All clients without a certificate share one identity.
    pub fn identity(&self) -> &Identity {
        static PLAINTEXT: LazyLock<Identity> = LazyLock::new(Identity::plaintext);
        self.identity.get().unwrap_or(&PLAINTEXT)
    }

    /// Returns true if the connection uses TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls.load(Ordering::Relaxed)
    }

    /// Records an authenticated identity.
    pub(super) fn identify(&self, identity: Identity) {
        self.identity.get_or_init(|| identity);
    }

    /// Records that a client sends requests on this connection.
    pub fn mark_as_client(&self) {
        if !self.is_client.load(Ordering::Relaxed) {
            self.is_client.store(true, Ordering::Relaxed);
        }
    }

    /// Both ends of the connection.
    pub fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo { local_addr: self.reached.get().copied(), remote_addr: Some(self.address) }
    }

    /// Reserves memory for this connection. `None` if the connection has used its share, or nothing is left.
    pub fn hold(self: &Arc<Self>, side: Side, bytes: u64) -> Option<HeldMemory> {
        let mut held = self.hold_unchecked(side, 0);
        held.try_resize(bytes).then_some(held)
    }

    /// Charges memory that is already in use, regardless of the budget.
    pub fn hold_unchecked(self: &Arc<Self>, side: Side, bytes: u64) -> HeldMemory {
        let mut held = HeldMemory { caller: self.clone(), side, bytes: 0 };
        held.resize(bytes);
        held
    }

    /// The budget of memory for all connections, and how much of it is in use.
    fn budget(&self, side: Side) -> (u64, &IntGauge) {
        let Connections { memory, metrics, .. } = &*self.connections;
        let max = match side {
            Side::Client => memory.clients,
            Side::Node => memory.nodes,
        };
        (max, &metrics.request_bytes[side as usize])
    }

    /// Counts a rejection for lack of memory and returns the error.
    pub fn no_memory(&self, side: Side) -> Failure {
        self.refusals().memory.inc();
        Failure::NoMemory { max: self.budget(side).0 }
    }

    /// Counters of rejected requests.
    pub fn refusals(&self) -> &RefusalMetrics {
        &self.connections.metrics.refusals
    }

    /// Begins a request. `None` if there is no memory for it.
    pub fn begin(self: &Arc<Self>, side: Side) -> Option<RequestPermit> {
        let held = self.hold(side, REQUEST_BYTES_MIN)?;
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.has_sent_request.store(true, Ordering::Relaxed);
        Some(RequestPermit { held })
    }
}

/// Memory charged to a connection until this is dropped.
#[derive(Debug)]
pub struct HeldMemory {
    caller: Arc<Caller>,
    side: Side,
    bytes: u64,
}

impl HeldMemory {
    /// Charges more memory to the same connection that is already in use.
    pub fn another(&self, bytes: u64) -> HeldMemory {
        self.caller.hold_unchecked(self.side, bytes)
    }

    /// Counts a rejection for lack of memory and returns the error.
    pub fn refuse(&self) -> Failure {
        self.caller.no_memory(self.side)
    }

    /// Counters of rejected requests.
    pub fn refusals(&self) -> &RefusalMetrics {
        self.caller.refusals()
    }

    /// True if the connection may hold more.
    pub fn has_room(&self) -> bool {
        self.fits(1)
    }

    /// True if the connection may hold this much more: at most as much in total as is left for others. Two concurrent
    /// calls may both exceed that slightly.
    fn fits(&self, more: u64) -> bool {
        let (max, all) = self.caller.budget(self.side);
        let free = max.saturating_sub(u64::try_from(all.get()).unwrap_or(0));
        let own = self.caller.held[self.side as usize].load(Ordering::Relaxed);
        own + more <= free
    }

    /// Changes the reserved size. Returns false and changes nothing if growing would exceed the budget.
    pub fn try_resize(&mut self, bytes: u64) -> bool {
        if bytes > self.bytes && !self.fits(bytes - self.bytes) {
            return false;
        }
        self.resize(bytes);
        true
    }

    /// Changes the charged size, regardless of the budget.
    pub fn resize(&mut self, bytes: u64) {
        let (_, all) = self.caller.budget(self.side);
        let own = &self.caller.held[self.side as usize];
        if bytes > self.bytes {
            let more = bytes - self.bytes;
            own.fetch_add(more, Ordering::Relaxed);
            all.add(more.cast_signed());
        } else if bytes < self.bytes {
            let less = self.bytes - bytes;
            own.fetch_sub(less, Ordering::Relaxed);
            all.sub(less.cast_signed());
        }
        self.bytes = bytes;
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// A request in progress: its connection is not idle.
#[derive(Debug)]
pub struct RequestPermit {
    held: HeldMemory,
}

impl RequestPermit {
    /// The memory that it holds.
    pub fn held(&self) -> &HeldMemory {
        &self.held
    }

    /// Charges the size of the decoded message; set to 0 once the response is ready.
    pub fn set_message_bytes(&mut self, bytes: u64) {
        self.held.resize(bytes.max(REQUEST_BYTES_MIN));
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let caller = &self.held.caller;
        let arrivals = caller.connections.arrivals.load(Ordering::Relaxed);
        caller.last_used.store(arrivals, Ordering::Relaxed);
        caller.requests.fetch_sub(1, Ordering::Relaxed);
    }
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
        let (_kept, displaced) = oneshot::channel();
        let timeout_timer = Box::pin(tokio::time::sleep(Duration::from_millis(10)));
        let greeting = Greeting { handshake: Handshake::Http2, bytes: 0, timeout_timer };
        let mut connection = Connection {
            socket: Socket::Opening(Box::pin(open(stream, Arc::new(localhost())))),
            caller,
            displaced: Some(displaced),
            greeting: Some(greeting),
            unsent: None,
        };
        let refused = connection.write_all(b"settings").await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::TimedOut);
        drop(connection);
        assert_eq!(silent.read(&mut [0; 8]).await.unwrap(), 0, "nothing was sent");
    }
}
