//! Sends Raft messages over two connections (lanes) per peer, one for data and one for control.
//!
//! Connections are opened on demand and reopened with exponential backoff. When a data queue is full, messages are
//! dropped and the peer is reported as unreachable. Control messages have their own queue and connection, so appends
//! never delay a vote.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ledger_proto::internal::peer_client::PeerClient;
use ledger_proto::internal::{
    self, FrameReply, HelloRequest, HelloResponse, PeerIdentity, ProbeRequest, Rejection,
    RejectionReason, hello_response,
};
use ledger_shard::{Lane, OutMessage, Outbox};
use ledger_types::{Backoff, NodeId, StoreId};
use parking_lot::RwLock;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use super::channels::endpoint;
use super::queue::{LaneQueue, PushOutcome, first_frame};
use crate::lifecycle::tasks::keep_running;
use crate::membership::metrics::add;
use crate::membership::proof::{Purpose, draw_challenge};
use crate::membership::{FrameSink, MESSAGE_BYTES_MAX, Membership, PeerResolver, PeerState};

/// Timeout for connecting, and for the handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// Queue limits and reconnect backoff of the transport.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransportLimits {
    /// Maximum number of bytes queued on a data lane.
    pub data_bytes_max: usize,
    /// Maximum number of bytes queued on a control lane.
    pub control_bytes_max: usize,
    /// Backoff between reconnect attempts, applied with jitter.
    pub backoff: Backoff,
}

impl Default for TransportLimits {
    fn default() -> TransportLimits {
        TransportLimits {
            data_bytes_max: 32 * 1024 * 1024,
            control_bytes_max: 2 * 1024 * 1024,
            backoff: Backoff::new(Duration::from_millis(50), Duration::from_secs(2)),
        }
    }
}

/// Why a stream to a node ended or could not be opened.
#[derive(Debug, Error)]
enum LinkError {
    #[error("peer address is unknown")]
    NoAddress,
    #[error("invalid address `{0}`")]
    BadAddress(String),
    #[error("failed to connect: {0}")]
    Connect(#[from] tonic::transport::Error),
    #[error("request timed out")]
    TimedOut,
    #[error("RPC failed: {}", .0.message())]
    Call(#[from] Status),
    #[error("rejected by peer ({}): {}", reason_name(.0), .0.detail)]
    Rejected(Box<Rejection>),
    #[error("failed to authenticate peer ({}): {}", reason_name(.0), .0.detail)]
    Distrusted(Box<Rejection>),
    #[error("the address belongs to node ID {0}")]
    OtherNode(NodeId),
    #[error("peer closed the stream")]
    Ended,
}

fn reason_name(rejection: &Rejection) -> &'static str {
    rejection.reason().as_str_name()
}

/// State shared by the tasks of all lanes.
struct TransportState {
    state: Arc<PeerState>,
    resolver: Arc<dyn PeerResolver>,
    sink: OnceLock<Arc<dyn FrameSink>>,
    limits: TransportLimits,
    clock: Instant,
    stop: watch::Sender<bool>,
}

impl TransportState {
    fn report_unreachable(&self, node: NodeId) {
        if let Some(sink) = self.sink.get() {
            sink.unreachable(node);
        }
    }
}

/// Sends Raft messages to other nodes.
pub struct Transport {
    shared: Arc<TransportState>,
    lanes: RwLock<BTreeMap<(NodeId, Lane), Arc<LaneQueue>>>,
    runtime: Handle,
}

impl Transport {
    /// Creates a transport without connections. Must be called within a runtime, which will run its tasks.
    pub fn new(
        state: &Arc<PeerState>,
        resolver: Arc<dyn PeerResolver>,
        limits: TransportLimits,
    ) -> Arc<Transport> {
        let shared = Arc::new(TransportState {
            state: state.clone(),
            resolver,
            sink: OnceLock::new(),
            limits,
            clock: Instant::now(),
            stop: watch::channel(false).0,
        });
        let runtime = Handle::current();
        Arc::new(Transport { shared, lanes: RwLock::default(), runtime })
    }

    /// Sets the receiver of reports about unreachable nodes. Called once, when the driver runs.
    pub fn attach(&self, sink: Arc<dyn FrameSink>) {
        assert!(self.shared.sink.set(sink).is_ok(), "a transport must be attached only once");
    }

    /// Closes all connections. Messages sent afterwards are lost.
    pub fn close(&self) {
        self.shared.stop.send_replace(true);
    }

    /// False for a node without a known address. Nothing is queued for it, as there is nowhere to send it.
    fn has_address(&self, node: NodeId) -> bool {
        let is_known = |lane| self.lanes.read().contains_key(&(node, lane));
        is_known(Lane::Data)
            || is_known(Lane::Control)
            || self.shared.resolver.address(node).is_some()
    }

    /// The queue of a lane. Its task is spawned on first use.
    fn queue(&self, node: NodeId, lane: Lane) -> Arc<LaneQueue> {
        if let Some(queue) = self.lanes.read().get(&(node, lane)) {
            return queue.clone();
        }
        let make = || {
            let limits = self.shared.limits;
            let queue = LaneQueue::new(match lane {
                Lane::Data => limits.data_bytes_max,
                Lane::Control => limits.control_bytes_max,
            });
            let task = LaneTask { shared: self.shared.clone(), node, lane, queue: queue.clone() };
            let _runtime = self.runtime.enter();
            keep_running("peer-lane", move || task.clone().run());
            queue
        };
        self.lanes.write().entry((node, lane)).or_insert_with(make).clone()
    }
}

impl Outbox for Transport {
    fn send(&self, messages: Vec<OutMessage>) {
        let mut touched: Vec<(NodeId, Lane, Arc<LaneQueue>)> = Vec::new();
        let mut lost: Vec<NodeId> = Vec::new();
        let metrics = self.shared.state.metrics();
        for OutMessage { node, lane, message } in messages {
            let known = touched.iter().position(|one| (one.0, one.1) == (node, lane));
            if known.is_none() && !self.has_address(node) {
                add(&metrics.dropped_unsent, 1);
                if !lost.contains(&node) {
                    lost.push(node);
                }
                continue;
            }
            let index = known.unwrap_or_else(|| {
                touched.push((node, lane, self.queue(node, lane)));
                touched.len() - 1
            });
            let PushOutcome::Dropped { first } = touched[index].2.push(message) else { continue };
            match lane {
                Lane::Data => add(&metrics.dropped_data, 1),
                Lane::Control => add(&metrics.dropped_control, 1),
            }
            if first && lane == Lane::Data && !lost.contains(&node) {
                tracing::warn!(node_id = %node, "send queue to peer is full; dropping Raft messages");
                lost.push(node);
            }
        }
        for (_, _, queue) in touched {
            queue.wake();
        }
        for node in lost {
            self.shared.report_unreachable(node);
        }
    }
}

/// Sends a handshake to a store that has issued a challenge. Returns the sent identity, the response, and the challenge
/// that the response's proof must cover.
pub(crate) async fn send_handshake(
    state: &PeerState,
    client: &mut PeerClient<Channel>,
    lane: internal::Lane,
    to: StoreId,
    peer_challenge: &[u8],
) -> Result<(PeerIdentity, HelloResponse, Vec<u8>), Status> {
    let identity = state.prove(state.identity(), Purpose::Introduce, to, peer_challenge);
    let challenge = draw_challenge();
    let request = HelloRequest {
        identity: Some(identity.clone()),
        lane: lane.into(),
        challenge: challenge.clone(),
    };
    Ok((identity, client.hello(request).await?.into_inner(), challenge))
}

/// Keeps one lane to one node connected.
#[derive(Clone)]
struct LaneTask {
    shared: Arc<TransportState>,
    node: NodeId,
    lane: Lane,
    queue: Arc<LaneQueue>,
}

impl LaneTask {
    async fn run(self) {
        let mut stop = self.shared.stop.subscribe();
        tokio::select! {
            () = self.keep_connected() => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        self.queue.clear();
    }

    async fn keep_connected(&self) {
        let mut backoff = self.shared.limits.backoff;
        let mut is_reported = false;
        let mut arrivals = self.shared.state.arrivals(self.node);
        loop {
            self.queue.nonempty().await;
            let error = match self.connect().await {
                Ok(replies) => {
                    tracing::debug!(node_id = %self.node, lane = ?self.lane, "connected to peer");
                    add(&self.shared.state.metrics().connects, 1);
                    backoff.reset();
                    is_reported = false;
                    let error = self.listen(replies).await;
                    add(&self.shared.state.metrics().disconnects, 1);
                    error
                }
                Err(error) => error,
            };
            self.drop_queued(&error, is_reported);
            is_reported = true;
            if let LinkError::Rejected(rejection) = &error {
                self.shared.state.handle_rejection(rejection);
            }
            let pause = backoff.next_delay_with_jitter(rand::random());
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                // A node that has just connected to this one is reachable, so retry immediately.
                _ = arrivals.changed() => backoff.reset(),
            }
        }
    }

    /// Performs the handshake and opens a stream that drains the queue.
    async fn connect(&self) -> Result<tonic::Streaming<FrameReply>, LinkError> {
        let address = self.shared.resolver.address(self.node).ok_or(LinkError::NoAddress)?;
        let connected = self.connect_to(&address).await;
        let is_there = match &connected {
            Ok(_) => true,
            Err(LinkError::Rejected(rejection)) => {
                let store = StoreId::from_slice(&rejection.store_id);
                store.map(Membership::Member) == Some(self.shared.resolver.membership(self.node))
            }
            Err(_) => false,
        };
        if !is_there {
            self.shared.state.registry().remove_address(self.node, &address);
        }
        connected
    }

    async fn connect_to(&self, address: &str) -> Result<tonic::Streaming<FrameReply>, LinkError> {
        let endpoint =
            endpoint(address).ok_or_else(|| LinkError::BadAddress(address.to_owned()))?;
        let connected = timeout(HELLO_TIMEOUT, endpoint.connect()).await;
        let channel = connected.map_err(|_| LinkError::TimedOut)??;
        let mut client = PeerClient::new(channel).max_encoding_message_size(MESSAGE_BYTES_MAX);
        let identity = timeout(HELLO_TIMEOUT, self.hello(&mut client))
            .await
            .map_err(|_| LinkError::TimedOut)??;
        let store = self.shared.state.local().store;
        let first = first_frame(store, self.wire_lane(), identity);
        let frames = self.queue.open(first, self.shared.clock, self.shared.state.metrics().clone());
        let opened = timeout(HELLO_TIMEOUT, client.exchange(frames)).await;
        Ok(opened.map_err(|_| LinkError::TimedOut)??.into_inner())
    }

    /// Performs the handshake and authenticates the peer. Returns this node's identity, which is also valid for the
    /// stream.
    async fn hello(&self, client: &mut PeerClient<Channel>) -> Result<PeerIdentity, LinkError> {
        let TransportState { state, resolver, .. } = &*self.shared;
        let probed = client.probe(ProbeRequest::default()).await?.into_inner();
        // The proof is addressed to the store in the metadata, whichever node responds.
        let to = match resolver.membership(self.node) {
            Membership::Member(store) => store,
            _ => return Err(LinkError::NoAddress),
        };
        let requested = Instant::now();
        let introduced = send_handshake(state, client, self.wire_lane(), to, &probed.challenge);
        let (own, response, challenge) = introduced.await?;
        let round_trip_ns = u64::try_from(requested.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let identity = match response.reply {
            Some(hello_response::Reply::Identity(identity)) => identity,
            Some(hello_response::Reply::Rejection(rejection)) => {
                return Err(LinkError::Rejected(Box::new(rejection)));
            }
            None => {
                let reason = RejectionReason::Malformed;
                return Err(LinkError::Distrusted(state.rejection(reason, "empty response")));
            }
        };
        let checked = state.check_handshake_response(&identity, &challenge, &**resolver);
        let peer = checked.map_err(LinkError::Distrusted)?;
        state.accepted_by(&peer);
        let node = peer.node();
        if node != self.node {
            return Err(LinkError::OtherNode(node));
        }
        // Record the peer's clock before any message is sent, so that a node that gets elected has compared its clock
        // with those of its voters.
        state.clocks().note(node, response.wall_ns, round_trip_ns);
        state.disks().note(node, response.disk);
        Ok(own)
    }

    /// Reads acknowledgments until the stream ends.
    async fn listen(&self, mut replies: tonic::Streaming<FrameReply>) -> LinkError {
        loop {
            match replies.message().await {
                Ok(Some(FrameReply { rejection: Some(rejection), .. })) => {
                    return LinkError::Rejected(Box::new(rejection));
                }
                Ok(Some(reply)) => {
                    let now = u64::try_from(self.shared.clock.elapsed().as_nanos());
                    let round_trip = now.unwrap_or(u64::MAX).saturating_sub(reply.sent_at_ns);
                    let gauge = &self.shared.state.metrics().round_trip_ns;
                    gauge.store(round_trip, std::sync::atomic::Ordering::Relaxed);
                    self.shared.state.clocks().note(self.node, reply.wall_ns, round_trip);
                    self.shared.state.disks().note(self.node, reply.disk);
                }
                Ok(None) => return LinkError::Ended,
                Err(status) => return LinkError::Call(status),
            }
        }
    }

    /// Drops the queued messages, and reports the peer as unreachable once per outage.
    fn drop_queued(&self, error: &LinkError, is_reported: bool) {
        add(&self.shared.state.metrics().dropped_unsent, self.queue.clear() as u64);
        if is_reported {
            tracing::debug!(node_id = %self.node, lane = ?self.lane, %error, "peer is still unreachable");
            return;
        }
        tracing::warn!(node_id = %self.node, lane = ?self.lane, %error, "peer is unreachable");
        self.shared.report_unreachable(self.node);
    }

    fn wire_lane(&self) -> internal::Lane {
        match self.lane {
            Lane::Data => internal::Lane::Data,
            Lane::Control => internal::Lane::Control,
        }
    }
}
