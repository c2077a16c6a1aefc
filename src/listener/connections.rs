//! A listener's connection table, which limits the number of connections and the memory for their requests.
//!
//! When the table is full, an idle connection is evicted. A connection with a request in progress is closed only if its
//! client is no longer trusted.

mod accept;
mod caller;
mod connection;
pub mod descriptors;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use ledger_router::Identity;
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub use accept::Acceptor;
pub use caller::{Caller, HeldMemory, MemoryLimits, REQUEST_BYTES_MIN, RequestPermit, Side};
pub use connection::{Connection, Handshake};

use crate::metrics::ListenerMetrics;

/// Maximum connections to scan for an idle one. A small sample soon finds an address with many connections.
const SCAN_MAX: usize = 64;

/// Connection limits of a listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of connections in total.
    pub total: usize,
    /// Maximum connections per address. IPv6 addresses count per network, since one machine can have a whole one.
    pub per_address: usize,
}

/// All connections of one listener.
#[derive(Debug)]
pub struct Connections {
    limits: ConnectionLimits,
    memory: MemoryLimits,
    metrics: ListenerMetrics,
    /// Connections accepted so far. Serves as a logical clock for `last_used`.
    arrivals: AtomicU64,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// Open connections, keyed by arrival order.
    callers: BTreeMap<u64, Arc<Caller>>,
    by_address: HashMap<IpAddr, usize>,
    /// Cursor of the scan for idle connections.
    next_scan: u64,
}

/// An admitted connection and its eviction signal.
type JoinedCaller = (Arc<Caller>, oneshot::Receiver<()>);

impl Connections {
    /// Creates an empty connection table.
    pub fn new(
        limits: ConnectionLimits,
        memory: MemoryLimits,
        metrics: ListenerMetrics,
    ) -> Arc<Connections> {
        let (arrivals, table) = (AtomicU64::new(0), Mutex::default());
        Arc::new(Connections { limits, memory, metrics, arrivals, table })
    }

    /// Creates the connection table of the HTTP listener, with a minimal memory budget.
    pub fn for_probes(total: usize, metrics: ListenerMetrics) -> Arc<Connections> {
        let limits = ConnectionLimits { total, per_address: (total / 4).max(1) };
        let bytes = 4 * total as u64 * REQUEST_BYTES_MIN;
        Connections::new(limits, MemoryLimits { clients: bytes, nodes: 0 }, metrics)
    }

    /// Gives a new connection a slot, evicting an idle one if necessary. Returns `None` if no slot can be freed.
    fn join(self: &Arc<Self>, address: SocketAddr) -> Option<JoinedCaller> {
        self.admit(address, false)
    }

    /// Gives a new connection a slot regardless of the limits.
    fn join_unlimited(self: &Arc<Self>, address: SocketAddr) -> Option<JoinedCaller> {
        self.admit(address, true)
    }

    fn admit(self: &Arc<Self>, address: SocketAddr, is_exempt: bool) -> Option<JoinedCaller> {
        let (close, closed) = oneshot::channel();
        let arrival = self.arrivals.fetch_add(1, Ordering::Relaxed);
        let mut table = self.table.lock();
        let network = network(address.ip());
        let of_network = table.by_address.get(&network).copied().unwrap_or(0);
        let is_admitted = if is_exempt {
            true
        } else if of_network >= self.limits.per_address {
            self.evict(&mut table, Some(network))
        } else if table.callers.len() >= self.limits.total {
            self.evict(&mut table, None)
        } else {
            true
        };
        if !is_admitted {
            self.metrics.rejected.inc();
            return None;
        }
        let caller = Arc::new(Caller {
            connections: self.clone(),
            address,
            reached: OnceLock::new(),
            arrival,
            requests: AtomicUsize::new(0),
            has_sent_request: AtomicBool::new(false),
            last_used: AtomicU64::new(arrival),
            held: [AtomicU64::new(0), AtomicU64::new(0)],
            identity: OnceLock::new(),
            is_tls: AtomicBool::new(false),
            is_client: AtomicBool::new(false),
            close: Mutex::new(Some(close)),
        });
        table.callers.insert(arrival, caller.clone());
        *table.by_address.entry(network).or_default() += 1;
        self.metrics.open.inc();
        Some((caller, closed))
    }

    /// Evicts the longest idle of the scanned connections. False if none is idle.
    fn evict(&self, table: &mut Table, of: Option<IpAddr>) -> bool {
        let Table { callers, next_scan, .. } = table;
        let ahead = callers.range(*next_scan..).chain(callers.range(..*next_scan));
        let scanned: Vec<&Arc<Caller>> = ahead.take(SCAN_MAX).map(|(_, caller)| caller).collect();
        *next_scan = scanned.last().map_or(0, |last| last.arrival + 1);
        let idle =
            scanned.into_iter().filter(|caller| caller.requests.load(Ordering::Relaxed) == 0);
        let idle = idle
            .filter(|caller| of.is_none_or(|network_of| network(caller.address.ip()) == network_of))
            .min_by_key(|caller| caller.last_used.load(Ordering::Relaxed))
            .cloned();
        let Some(idle) = idle else { return false };
        self.metrics.displaced.inc();
        self.close(table, &idle);
        true
    }

    fn close(&self, table: &mut Table, caller: &Caller) {
        if let Some(close) = caller.close.lock().take() {
            // A send error means that the connection has just closed.
            let _ = close.send(());
        }
        self.remove(table, caller);
    }

    fn remove(&self, table: &mut Table, caller: &Caller) {
        if table.callers.remove(&caller.arrival).is_none() {
            return;
        }
        let network = network(caller.address.ip());
        if let Some(count) = table.by_address.get_mut(&network) {
            *count -= 1;
            if *count == 0 {
                table.by_address.remove(&network);
            }
        }
        self.metrics.open.dec();
    }

    /// Closes the connections of clients that lost a permission, even with requests in progress. Connections from other
    /// nodes stay open.
    pub fn revoke(&self, is_revoked: impl Fn(&Identity) -> bool) {
        let mut table = self.table.lock();
        let is_meant = |caller: &&Arc<Caller>| {
            let is_client = caller.is_client.load(Ordering::Relaxed);
            (is_client || caller.identity.get().is_some()) && is_revoked(caller.identity())
        };
        let revoked: Vec<_> = table.callers.values().filter(is_meant).cloned().collect();
        for caller in revoked {
            self.close(&mut table, &caller);
        }
    }

    /// Evicts an idle connection because the process ran out of file descriptors or memory.
    fn make_room(&self) {
        self.evict(&mut self.table.lock(), None);
    }

    fn leave(&self, caller: &Caller) {
        self.remove(&mut self.table.lock(), caller);
    }
}

/// Returns the key for the per-address limit: an IPv4 address, or the /64 prefix of an IPv6 address, since one machine
/// can use a whole /64.
pub(super) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
        address @ IpAddr::V4(_) => address,
    }
}

/// Creates a single connection with this memory budget, and a function that returns its current memory usage.
#[cfg(test)]
pub(crate) fn lone_caller(bytes: u64) -> (Arc<Caller>, impl Fn() -> u64) {
    let metrics = crate::metrics::RequestMetrics::new().grpc;
    let held = metrics.request_bytes[0].clone();
    let limits = ConnectionLimits { total: 1, per_address: 1 };
    let all = Connections::new(limits, MemoryLimits { clients: bytes, nodes: bytes }, metrics);
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let (caller, _closed) = all.join(address).expect("the table is empty");
    (caller, move || held.get().cast_unsigned())
}

#[cfg(test)]
mod tests;
