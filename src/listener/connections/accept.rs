//! The accept loop for both TCP listeners and the Unix socket.
//!
//! When the process runs out of file descriptors, the loop evicts an idle connection and backs off instead of spinning.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ledger_router::Identity;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::Sleep;
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream;
use tracing::warn;

use super::Connections;
use super::connection::{AcceptedStream, Connection, Handshake, Socket};
use crate::listener::certificates::{Certificates, identity_of};

/// The first byte of a TLS connection. HTTP/2 begins with a letter.
const TLS_HANDSHAKE: u8 = 0x16;
/// Idle time after which TCP keepalive checks the connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Backoff after `accept` failed for lack of descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A listener with its connection limits.
#[derive(Debug)]
pub struct Acceptor {
    listener: TcpListener,
    /// The Unix socket for local administrators.
    local: Option<UnixListener>,
    certificates: Option<Arc<Certificates>>,
    connections: Arc<Connections>,
    handshake: Handshake,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Acceptor {
    /// Accepts connections from `listener`.
    pub fn new(
        listener: TcpListener,
        connections: Arc<Connections>,
        handshake: Handshake,
    ) -> Acceptor {
        Acceptor { listener, local: None, certificates: None, connections, handshake, pause: None }
    }

    /// Also accepts TLS connections on the same port. The client chooses whether to use TLS.
    pub fn with_certificates(self, certificates: Option<Arc<Certificates>>) -> Acceptor {
        Acceptor { certificates, ..self }
    }

    /// Also accepts connections on a Unix socket. Its clients have all permissions.
    pub fn with_local(self, local: Option<UnixListener>) -> Acceptor {
        Acceptor { local, ..self }
    }

    fn poll_connection(&mut self, context: &mut Context<'_>) -> Poll<Connection> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(context));
                self.pause = None;
            }
            let local = self.local.as_ref().map(|local| local.poll_accept(context));
            let accepted = match local {
                Some(Poll::Ready(accepted)) => accepted.map(|(stream, _)| self.admit_local(stream)),
                _ => ready!(self.listener.poll_accept(context))
                    .map(|(stream, address)| self.admit(stream, address)),
            };
            match accepted {
                Ok(Some(connection)) => return Poll::Ready(connection),
                Ok(None) => {}
                Err(error) if is_per_connection_error(&error) => {}
                Err(error) => {
                    warn!(%error, "failed to accept connection; backing off");
                    self.connections.metrics.pauses.inc();
                    self.connections.make_room();
                    self.pause = Some(Box::pin(tokio::time::sleep(ACCEPT_BACKOFF)));
                }
            }
        }
    }

    fn admit(&self, stream: TcpStream, address: SocketAddr) -> Option<Connection> {
        let (caller, evicted) = self.connections.join(address)?;
        if let Ok(reached) = stream.local_addr() {
            caller.reached.get_or_init(|| reached);
        }
        // These options are only optimizations, so errors are ignored.
        let _ = stream.set_nodelay(true);
        let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
        let _ = rustix::net::sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL);
        let socket = match &self.certificates {
            Some(certificates) => Socket::Opening(Box::pin(open(stream, certificates.clone()))),
            None => Socket::Open(Box::new(stream)),
        };
        Some(Connection::new(socket, caller, evicted, self.handshake))
    }

    /// Accepts only the node's own user and root. The socket's mode enforces the same, but its directory may be copied.
    fn admit_local(&self, stream: UnixStream) -> Option<Connection> {
        let user = stream.peer_cred().ok()?.uid();
        if user != 0 && user != rustix::process::geteuid().as_raw() {
            return None;
        }
        // A loopback address that no TCP connection can have.
        let here = SocketAddr::from((Ipv6Addr::LOCALHOST, 0));
        let (caller, evicted) = self.connections.join_unlimited(here)?;
        caller.reached.get_or_init(|| here);
        caller.identify(Identity::local());
        Some(Connection::new(Socket::Open(Box::new(stream)), caller, evicted, self.handshake))
    }
}

/// Peeks at the client's first byte to detect TLS, and completes the handshake if it is used.
pub(super) async fn open(
    stream: TcpStream,
    certificates: Arc<Certificates>,
) -> io::Result<AcceptedStream> {
    let mut first = [0];
    let count = stream.peek(&mut first).await?;
    if (count, first[0]) != (1, TLS_HANDSHAKE) {
        return Ok(AcceptedStream { stream: Box::new(stream), is_tls: false, identity: None });
    }
    let stream = TlsAcceptor::from(certificates.config()).accept(stream).await?;
    let proved = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let identity = proved.and_then(identity_of);
    Ok(AcceptedStream { stream: Box::new(stream), is_tls: true, identity })
}

/// True if the error concerns only this connection, not the next ones.
fn is_per_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

impl Stream for Acceptor {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_connection(context).map(|connection| Some(Ok(connection)))
    }
}

impl axum::serve::Listener for Acceptor {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let connection = std::future::poll_fn(|context| self.poll_connection(context)).await;
        let address = connection.caller().address();
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
