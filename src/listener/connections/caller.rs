//! The remote end of a connection: its identity and its memory accounting.
//!
//! Requests are charged while they are read, decoded and handled, and responses until they are sent. Clients and nodes
//! have separate budgets, so that no client can delay Raft. A request never waits for memory: it is rejected with a
//! retryable error.
//!
//! A connection may hold as much memory as remains free for all others. A single greedy connection gets half of the
//! budget, two get a third each, and some is always left for the next.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use ledger_router::Identity;
use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::oneshot;
use tonic::transport::server::TcpConnectInfo;

use super::Connections;
use crate::error::Failure;
use crate::metrics::RejectionMetrics;

/// Minimum charge per request: buffers, tasks and headers.
pub const REQUEST_BYTES_MIN: u64 = 16 * 1024;

/// The sender of a request, which determines the budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// The request comes from a client.
    Client,
    /// The request comes from another node.
    Node,
}

/// Memory budgets for requests, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryLimits {
    /// Memory budget for client requests.
    pub clients: u64,
    /// Memory budget for requests from other nodes.
    pub nodes: u64,
}

/// The remote end of a connection.
#[derive(Debug)]
pub struct Caller {
    pub(super) connections: Arc<Connections>,
    pub(super) address: SocketAddr,
    /// The local address of the connection.
    pub(super) reached: OnceLock<SocketAddr>,
    /// Arrival order: the number of connections accepted before this one.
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

    /// Returns the local and remote addresses of the connection.
    pub fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo { local_addr: self.reached.get().copied(), remote_addr: Some(self.address) }
    }

    /// Reserves memory for this connection. `None` if the connection has used its share, or nothing is left.
    pub fn hold(self: &Arc<Self>, side: Side, bytes: u64) -> Option<HeldMemory> {
        let mut held = self.force_charge(side, 0);
        held.try_resize(bytes).then_some(held)
    }

    /// Charges memory that is already in use, regardless of the budget.
    pub fn force_charge(self: &Arc<Self>, side: Side, bytes: u64) -> HeldMemory {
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
        self.rejections().memory.inc();
        Failure::NoMemory { max: self.budget(side).0 }
    }

    /// Counters of rejected requests.
    pub fn rejections(&self) -> &RejectionMetrics {
        &self.connections.metrics.rejections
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
    /// Charges additional, already allocated memory to the same connection.
    pub fn another(&self, bytes: u64) -> HeldMemory {
        self.caller.force_charge(self.side, bytes)
    }

    /// Counts a rejection for lack of memory and returns the error.
    pub fn reject(&self) -> Failure {
        self.caller.no_memory(self.side)
    }

    /// Counters of rejected requests.
    pub fn rejections(&self) -> &RejectionMetrics {
        self.caller.rejections()
    }

    /// True if the connection's memory budget is not exhausted.
    pub fn has_capacity(&self) -> bool {
        self.fits(1)
    }

    /// True if the connection may reserve this many more bytes: its total must not exceed the memory that remains free
    /// for other connections. Concurrent calls may overshoot slightly.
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
    /// Returns the memory charged to this request.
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
