//! Stream permits, limited per node and per client.
//!
//! Clients are distinguished by address. A stream is not counted against its client if the forwarding node has already
//! counted it.

use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::Arc;

use prometheus::IntGauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_stream::{Stream, StreamExt as _};
use tonic::transport::server::TcpConnectInfo;
use tonic::{Extensions, Status};

use super::connections::network;
use crate::limits::quota::{Quota, QuotaGuard};
use crate::metrics::StreamSlotMetrics;

/// The address of a client. All loopback addresses count as one, and so does an IPv6 /64 network, which a single
/// machine commonly has to itself.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ClientAddress(IpAddr);

impl ClientAddress {
    /// The client of a request with these extensions.
    pub(crate) fn from_extensions(extensions: &Extensions) -> ClientAddress {
        let peer = extensions.get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
        // Clients without a known address count as one.
        ClientAddress::from(peer.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.ip()))
    }
}

impl From<IpAddr> for ClientAddress {
    fn from(address: IpAddr) -> ClientAddress {
        ClientAddress(match address.to_canonical().is_loopback() {
            true => IpAddr::V4(Ipv4Addr::LOCALHOST),
            false => network(address),
        })
    }
}

/// Returns true if a request comes from this node's host. A remote host cannot connect from such an address.
pub(crate) fn is_from_local_host(extensions: &Extensions) -> bool {
    let ends = extensions.get::<TcpConnectInfo>();
    let ends = ends.and_then(|ends| Some((ends.remote_addr()?.ip(), ends.local_addr()?.ip())));
    ends.is_some_and(|(remote, local)| {
        let remote = remote.to_canonical();
        remote.is_loopback() || remote == local.to_canonical()
    })
}

/// Why no permit is available.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StreamLimit {
    /// The node's limit is reached.
    Node,
    /// The client's limit is reached.
    Client,
}

/// The permits for one kind of stream.
#[derive(Clone, Debug)]
pub(crate) struct StreamPermitPool {
    free: Arc<Semaphore>,
    clients: Quota<ClientAddress>,
    metrics: StreamSlotMetrics,
}

impl StreamPermitPool {
    pub(crate) fn new(max: usize, metrics: StreamSlotMetrics) -> StreamPermitPool {
        StreamPermitPool { free: Arc::new(Semaphore::new(max)), clients: Quota::default(), metrics }
    }

    /// Takes a stream permit, allowing each client at most `client_max`. `client` is `None` if the forwarding node has
    /// already counted the stream.
    pub(crate) fn take(
        &self,
        client: Option<ClientAddress>,
        client_max: usize,
    ) -> Result<StreamPermit, StreamLimit> {
        let share = client.map(|client| self.clients.take(client, 1, client_max));
        let permit = match share {
            Some(None) => Err(StreamLimit::Client),
            _ => self.free.clone().try_acquire_owned().map_err(|_| StreamLimit::Node),
        };
        let permit = permit.inspect_err(|_| self.metrics.rejected.inc())?;
        let open = self.metrics.open.clone();
        open.inc();
        Ok(StreamPermit { _share: share.flatten(), _permit: permit, open })
    }
}

/// A permit, held until this is dropped.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    _share: Option<QuotaGuard<ClientAddress>>,
    _permit: OwnedSemaphorePermit,
    open: IntGauge,
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.open.dec();
    }
}

/// A boxed stream of responses to one client.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Makes the stream hold its permit until it is dropped.
pub(crate) fn held<T: 'static>(
    stream: impl Stream<Item = Result<T, Status>> + Send + 'static,
    permit: StreamPermit,
) -> ResponseStream<T> {
    Box::pin(stream.map(move |item| {
        let _held = &permit;
        item
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::RequestMetrics;

    fn client(text: &str) -> ClientAddress {
        ClientAddress::from(text.parse::<IpAddr>().unwrap())
    }

    #[test]
    fn client_address_is_canonicalized() {
        for own in ["127.0.0.2", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(client(own), client("127.0.0.1"), "{own}");
        }
        assert_eq!(client("::ffff:10.0.0.1"), client("10.0.0.1"));
        assert_ne!(client("10.0.0.2"), client("10.0.0.1"));
        assert_eq!(client("fd00::1:2:3:4:5"), client("fd00::1:9:9:9:9"));
        assert_ne!(client("fd00:0:0:1::1"), client("fd00:0:0:2::1"));
    }

    #[test]
    fn one_client_cannot_take_all_permits() {
        let metrics = RequestMetrics::new().data_streams;
        let permits = StreamPermitPool::new(4, metrics.clone());
        let (greedy, other) = (Some(client("10.0.0.1")), Some(client("10.0.0.2")));
        let first = permits.take(greedy, 2).unwrap();
        let _second = permits.take(greedy, 2).unwrap();
        assert_eq!(permits.take(greedy, 2).unwrap_err(), StreamLimit::Client);
        let _others = (permits.take(other, 2).unwrap(), permits.take(None, 2).unwrap());
        assert_eq!(permits.take(other, 2).unwrap_err(), StreamLimit::Node);
        // A rejection due to the node's limit does not count against the client.
        drop(first);
        let _third = permits.take(other, 2).unwrap();
        assert_eq!(permits.take(None, 2).unwrap_err(), StreamLimit::Node);
        assert_eq!((metrics.open.get(), metrics.rejected.get()), (4, 3));
    }

    #[test]
    fn caller_is_local_for_loopback_or_same_address() {
        let is_here = |remote: &str, local: &str| {
            let mut extensions = Extensions::default();
            let [remote_addr, local_addr] = [remote, local].map(|one| Some(one.parse().unwrap()));
            extensions.insert(TcpConnectInfo { local_addr, remote_addr });
            is_from_local_host(&extensions)
        };
        assert!(is_here("127.0.0.1:4", "127.0.0.1:50051"));
        assert!(is_here("[::ffff:10.0.0.1]:4", "10.0.0.1:50051"));
        assert!(!is_here("10.0.0.2:4", "10.0.0.1:50051"));
        assert!(!is_from_local_host(&Extensions::default()));
    }
}
