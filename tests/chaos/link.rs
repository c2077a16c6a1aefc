//! A TCP proxy for the connections that one node opens to another. It forwards, delays, stalls or drops bytes.
//!
//! Like TCP, it never alters bytes, and never forwards more data on a connection that has lost some.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

const CHUNK_BYTES: usize = 16 * 1024;
/// Maximum number of chunks in transit per direction.
const CHUNKS_MAX: usize = 256;

/// How the proxy treats traffic in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Flow {
    #[default]
    Pass,
    Slow(Shape),
    /// Bytes are held until the direction reopens, like packets that TCP retransmits.
    Stall,
    /// Bytes are dropped while the connection stays up (half-open). The connection closes when the direction reopens.
    Lose,
    /// Existing connections are closed, and new ones are refused.
    Reject,
}

/// Delay and bandwidth of a slow direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Shape {
    pub(crate) latency_ms: u64,
    /// Maximum additional random delay of each chunk. Order is preserved.
    pub(crate) jitter_ms: u64,
    /// Bandwidth; 0 for unlimited.
    pub(crate) bytes_per_second: u64,
}

/// Both directions between a dialing node and its peer.
#[derive(Clone, Debug)]
pub(crate) struct Flows {
    /// Traffic from the dialing node to its peer.
    pub(crate) there: watch::Receiver<Flow>,
    /// Traffic from the peer to the dialing node.
    pub(crate) back: watch::Receiver<Flow>,
}

/// A proxy. Closes all its connections when dropped.
#[derive(Debug)]
pub(crate) struct Link {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Link {
    /// Accepts connections on a port of its own and forwards them to `target`.
    pub(crate) async fn open(target: SocketAddr, flows: Flows) -> io::Result<Link> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        Ok(Link { address, task: tokio::spawn(accept(listener, target, flows)) })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, flows: Flows) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((stream, _)) = accepted else { continue };
                let rejected = [&flows.there, &flows.back].iter().any(|f| *f.borrow() == Flow::Reject);
                if !rejected {
                    connections.spawn(carry(stream, target, flows.clone()));
                }
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn carry(near: TcpStream, target: SocketAddr, flows: Flows) {
    let Ok(far) = TcpStream::connect(target).await else { return };
    // Setting the option cannot fail on loopback sockets.
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    tokio::select! {
        () = pump(near_read, far_write, flows.there) => {}
        () = pump(far_read, near_write, flows.back) => {}
    }
}

/// Copies one direction until an end closes or the direction refuses connections.
async fn pump(from: OwnedReadHalf, to: OwnedWriteHalf, flow: watch::Receiver<Flow>) {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let mut rejecting = flow.clone();
    let carried =
        async { tokio::join!(take(from, sender, flow.clone()), deliver(receiver, to, flow)) };
    tokio::select! {
        _ = carried => {}
        _ = rejecting.wait_for(|flow| *flow == Flow::Reject) => {}
    }
}

/// Reads chunks and assigns each its arrival time.
async fn take(
    mut from: OwnedReadHalf,
    sender: mpsc::Sender<(Instant, Vec<u8>)>,
    mut flow: watch::Receiver<Flow>,
) {
    let mut buffer = vec![0; CHUNK_BYTES];
    let (mut has_lost, mut due) = (false, Instant::now());
    loop {
        let before = *flow.borrow_and_update();
        if has_lost && before != Flow::Lose {
            return;
        }
        if before == Flow::Stall {
            if flow.changed().await.is_err() {
                return;
            }
            continue;
        }
        let length = tokio::select! {
            biased;
            changed = flow.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            read = from.read(&mut buffer) => read.unwrap_or(0),
        };
        if length == 0 {
            return;
        }
        if before == Flow::Lose {
            has_lost = true;
            continue;
        }
        due = arrival(before, length, due);
        if sender.send((due, buffer[..length].to_vec())).await.is_err() {
            return;
        }
    }
}

/// Arrival time of a chunk of this length after one that arrives at `previous`.
fn arrival(flow: Flow, length: usize, previous: Instant) -> Instant {
    let now = Instant::now();
    let Flow::Slow(shape) = flow else { return now.max(previous) };
    let late_ms = shape.latency_ms + rand::random_range(0..=shape.jitter_ms);
    let length_us = length as u64 * 1_000_000;
    let transfer_us = length_us.checked_div(shape.bytes_per_second).unwrap_or(0);
    let first = (now + Duration::from_millis(late_ms)).max(previous);
    first + Duration::from_micros(transfer_us)
}

async fn deliver(
    mut receiver: mpsc::Receiver<(Instant, Vec<u8>)>,
    mut to: OwnedWriteHalf,
    mut flow: watch::Receiver<Flow>,
) {
    while let Some((due, chunk)) = receiver.recv().await {
        // Even a sleep whose deadline has passed waits for the next millisecond tick.
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        // Chunks in transit are held back too when a direction stalls.
        if flow.wait_for(|flow| *flow != Flow::Stall).await.is_err() {
            return;
        }
        if to.write_all(&chunk).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Timeout for expected events, and the time to wait for unexpected ones.
    const EVENT_TIMEOUT: Duration = Duration::from_secs(5);
    const QUIET_PERIOD: Duration = Duration::from_millis(150);

    /// Both ends of a connection through a link, and the controls of its directions.
    struct Pair {
        near: TcpStream,
        far: TcpStream,
        there: watch::Sender<Flow>,
        _back: watch::Sender<Flow>,
        link: Link,
        target: TcpListener,
    }

    impl Pair {
        async fn open() -> Pair {
            let target = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            let (there, back) = (watch::channel(Flow::Pass).0, watch::channel(Flow::Pass).0);
            let flows = Flows { there: there.subscribe(), back: back.subscribe() };
            let link = Link::open(target.local_addr().unwrap(), flows).await.unwrap();
            let near = TcpStream::connect(link.address()).await.unwrap();
            let far = target.accept().await.unwrap().0;
            Pair { near, far, there, _back: back, link, target }
        }

        async fn send(&mut self, bytes: &[u8]) {
            self.near.write_all(bytes).await.unwrap();
        }

        /// The next bytes, if any arrive within this time; empty if the connection is closed.
        async fn arrives(&mut self, within: Duration) -> Option<Vec<u8>> {
            let mut bytes = vec![0; 64];
            let read = tokio::time::timeout(within, self.far.read(&mut bytes)).await.ok()?;
            bytes.truncate(read.unwrap_or(0));
            Some(bytes)
        }
    }

    #[tokio::test]
    async fn link_forwards_both_directions() {
        let mut pair = Pair::open().await;
        pair.send(b"there").await;
        assert_eq!(pair.arrives(EVENT_TIMEOUT).await.unwrap(), b"there");
        pair.far.write_all(b"back").await.unwrap();
        let mut bytes = [0; 4];
        pair.near.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"back");
    }

    #[tokio::test]
    async fn link_stall_delays_one_direction_only() {
        let mut pair = Pair::open().await;
        pair.there.send_replace(Flow::Stall);
        pair.send(b"late").await;
        assert_eq!(pair.arrives(QUIET_PERIOD).await, None);
        pair.far.write_all(b"back").await.unwrap();
        let mut bytes = [0; 4];
        pair.near.read_exact(&mut bytes).await.unwrap();
        pair.there.send_replace(Flow::Pass);
        assert_eq!(pair.arrives(EVENT_TIMEOUT).await.unwrap(), b"late");
    }

    #[tokio::test]
    async fn link_closes_connection_after_losing_bytes() {
        let mut pair = Pair::open().await;
        pair.there.send_replace(Flow::Lose);
        pair.send(b"lost").await;
        assert_eq!(pair.arrives(QUIET_PERIOD).await, None);
        pair.there.send_replace(Flow::Pass);
        assert_eq!(pair.arrives(EVENT_TIMEOUT).await.unwrap(), b"", "closed, and nothing arrived");
    }

    #[tokio::test]
    async fn link_rejection_closes_existing_and_new_connections() {
        let mut pair = Pair::open().await;
        pair.there.send_replace(Flow::Reject);
        assert_eq!(pair.arrives(EVENT_TIMEOUT).await.unwrap(), b"");
        let mut again = TcpStream::connect(pair.link.address()).await.unwrap();
        assert_eq!(again.read(&mut [0; 1]).await.unwrap_or(0), 0, "closed at once");
        let reached = tokio::time::timeout(QUIET_PERIOD, pair.target.accept()).await;
        assert!(reached.is_err(), "the target was reached");
    }

    #[tokio::test]
    async fn link_latency_preserves_order() {
        let mut pair = Pair::open().await;
        let shape = Shape { latency_ms: 100, jitter_ms: 0, bytes_per_second: 1_000 };
        pair.there.send_replace(Flow::Slow(shape));
        let begun = std::time::Instant::now();
        pair.send(&[1; 50]).await;
        assert_eq!(pair.arrives(EVENT_TIMEOUT).await.unwrap(), [1; 50]);
        let first = begun.elapsed();
        assert!(first >= Duration::from_millis(150), "{first:?}");
        pair.send(&[2; 50]).await;
        pair.there.send_replace(Flow::Pass);
        pair.send(&[3; 50]).await;
        let mut rest = Vec::new();
        while rest.len() < 100 {
            rest.extend(pair.arrives(EVENT_TIMEOUT).await.unwrap());
        }
        assert!(rest.is_sorted(), "bytes were reordered");
    }
}
