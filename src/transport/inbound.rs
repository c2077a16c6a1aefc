//! The internal `Peer` gRPC service: handshakes, Raft frames, bootstrap, joining and cluster metadata.
//!
//! A peer's identity is checked before anything is accepted from it, and durable changes are acknowledged only once
//! they are on disk.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ledger_proto::convert::peers;
use ledger_proto::internal::peer_server::{Peer, PeerServer};
use ledger_proto::internal::{
    AdoptRequest, AdoptResponse, Adopted, DirectoryDelta, DirectoryRequest, Frame, FrameReply,
    HelloRequest, HelloResponse, JoinRequest, JoinResponse, Joined, LookupNodeRequest,
    LookupNodeResponse, LookupVaultRequest, LookupVaultResponse, ProbeRequest, ProbeResponse,
    PromiseRequest, PromiseResponse, Promised, Proof, Rejection, RejectionReason, adopt_response,
    hello_response, join_response, promise_response,
};
use ledger_proto::method::{ElementError, RAFT_MESSAGE, count_elements};
use ledger_shard::{RaftMessage, message_checksum, wall_clock_ns};
use ledger_types::limits::REQUEST_ELEMENTS_MAX;
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::error::Failure;
use crate::membership::metrics::add;
use crate::membership::promises::{BootstrapState, PromiseRejection};
use crate::membership::proof::{Purpose, Statement};
use crate::membership::record::SeenBoots;
use crate::membership::state::{AuthenticatedPeer, OpenStream, wire_initial_member};
use crate::membership::{
    DirectoryStream, FRAME_MESSAGES_MAX, GenesisPromise, InitialMember, JoinRejection, JoiningNode,
    MESSAGE_BYTES_MAX, PeerServices, PeerState, StateError,
};

/// How long a new stream may take to identify its sender.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(5);
/// An acknowledgment is sent after this many frames.
const REPLY_FRAMES: u64 = 64;
/// An acknowledgment is also sent with the first frame after this interval.
const REPLY_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a change of the bootstrap state: applied, rejected, or failed to write.
type Changed = Result<Result<(), PromiseRejection>, StateError>;

/// Serves peers in every phase of a node's life, and rejects requests that the current phase does not allow.
#[derive(Clone, Debug)]
pub struct PeerService {
    state: Arc<PeerState>,
}

impl PeerService {
    /// Creates the service on top of this node's state.
    pub fn new(state: Arc<PeerState>) -> PeerService {
        PeerService { state }
    }

    /// Wraps the service for a server, with its message size limits.
    pub fn into_server(self) -> PeerServer<PeerService> {
        PeerServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn serving(&self) -> Result<&PeerServices, Box<Rejection>> {
        let reject = |detail| self.state.rejection(RejectionReason::NotBootstrapped, detail);
        if self.state.established().is_none() {
            return Err(reject("this node has not joined a cluster yet"));
        }
        self.state.serving().ok_or_else(|| reject("this node is still starting"))
    }

    /// Fails requests after a failed write, because the disk may hold state that this node does not know.
    fn check_no_fault(&self) -> Result<(), Status> {
        match self.state.fault() {
            Some(fault) => Err(Failure::Store(fault.to_string()).into()),
            None => Ok(()),
        }
    }

    /// Decodes a genesis and checks that its sender has the join secret, if there is one.
    fn read_promise(
        &self,
        purpose: Purpose,
        bytes: &[u8],
        proof: Option<Proof>,
    ) -> Result<GenesisPromise, Box<Rejection>> {
        let proof = proof.unwrap_or_default();
        let store = self.state.local().store;
        let statement = Statement::new(purpose, store, &proof.challenge).with(bytes);
        if !self.state.local().credentials.lacks_join_secret() {
            self.state.check_fresh(&proof)?;
            self.state.check_join_secret(&statement, &proof)?;
        }
        let malformed = |error: ledger_proof::DecodeError| {
            self.state.rejection(RejectionReason::Malformed, error.to_string())
        };
        GenesisPromise::decode(bytes).map_err(malformed)
    }

    /// Durably applies a peer's genesis. Returns this node's store ID, or a rejection. A store failure is an RPC error,
    /// not a rejection.
    fn change_genesis(
        &self,
        purpose: Purpose,
        promise: &[u8],
        proof: Option<Proof>,
        change: fn(&PeerState, &GenesisPromise) -> Changed,
    ) -> Result<Result<Vec<u8>, Box<Rejection>>, Status> {
        self.check_no_fault()?;
        let promise = match self.read_promise(purpose, promise, proof) {
            Ok(promise) => promise,
            Err(rejection) => return Ok(Err(rejection)),
        };
        match change(&self.state, &promise) {
            Ok(Ok(())) => Ok(Ok(self.state.local().store.0.to_vec())),
            Ok(Err(rejected)) => Ok(Err(self.state.rejection(rejected.reason, rejected.detail))),
            Err(error) => Err(Failure::Store(error.to_string()).into()),
        }
    }

    async fn register(&self, request: JoinRequest) -> Result<Joined, Box<Rejection>> {
        let serving = self.serving()?;
        self.state.check_protocol(request.protocol_version)?;
        let joining = self.joining_node(&request)?;
        match self.state.authenticate_join(&request, &*serving.resolver)? {
            Some(peer) => self.state.admit(&peer, &*serving.resolver)?,
            // A data directory that was copied before it joined has no node ID, but the store of a member.
            None => {
                let instance = request.instance_id.as_slice().try_into().ok();
                let seen = SeenBoots { boots: request.boot_counter, instance };
                self.state.check_boots(joining.node.store, seen)?;
            }
        }
        let joined = serving.directory.join(joining).await;
        let number = joined.map_err(|rejection| self.join_rejection(rejection))?;
        let own = self.state.established().expect("a serving node belongs to a cluster");
        Ok(Joined {
            node_id: number.0,
            cluster_id: own.genesis.cluster().0.to_vec(),
            cluster_domain: own.genesis.domain().to_owned(),
            genesis: own.genesis.encode(),
        })
    }

    fn joining_node(&self, request: &JoinRequest) -> Result<JoiningNode, Box<Rejection>> {
        let malformed = |error: String| self.state.rejection(RejectionReason::Malformed, error);
        let store = self.state.parse_store(&request.store_id)?;
        let public_key = peers::public_key("public_key", &request.public_key)
            .map_err(|error| malformed(error.to_string()))?;
        let initial_member = InitialMember {
            name: request.name.clone(),
            store,
            public_key,
            address: request.address.clone(),
            zone: request.zone.clone(),
        };
        initial_member.check().map_err(|error| malformed(error.to_string()))?;
        let proof = request.proof.clone().unwrap_or_default();
        let statement = self.state.join_statement(request, &proof);
        self.state.check_signed(&statement, &proof, &public_key)?;
        let has_join_secret = self.state.check_join_secret(&statement, &proof).is_ok();
        let feature_level = request.feature_level;
        Ok(JoiningNode { node: initial_member, has_join_secret, feature_level })
    }

    fn join_rejection(&self, rejection: JoinRejection) -> Box<Rejection> {
        let reason = match &rejection {
            JoinRejection::NotLeader { .. } => RejectionReason::NotLeader,
            JoinRejection::NameTaken(_) => RejectionReason::NameTaken,
            JoinRejection::Removed(_) => RejectionReason::Removed,
            JoinRejection::Unproved(_) => RejectionReason::Unproved,
            // Like a protocol mismatch, this needs an upgrade, so the node must not retry.
            JoinRejection::Outdated { .. } => RejectionReason::ProtocolVersion,
            JoinRejection::Rejected(_) => RejectionReason::Malformed,
            JoinRejection::Unavailable(_) => RejectionReason::Unspecified,
        };
        let mut wire = self.state.rejection(reason, rejection.to_string());
        if let JoinRejection::NotLeader { leader_address: Some(address) } = rejection {
            wire.leader_address = address;
        }
        wire
    }

    /// Checks the first frame of a stream and returns its sender.
    fn check_first(
        &self,
        serving: &PeerServices,
        frame: &Frame,
    ) -> Result<AuthenticatedPeer, Box<Rejection>> {
        let malformed = |detail: String| self.state.rejection(RejectionReason::Malformed, detail);
        peers::lane(frame.lane).map_err(|error| malformed(error.to_string()))?;
        let peer = self.state.check_handshake(frame.identity.as_ref(), &*serving.resolver)?;
        let is_first = frame.sequence == 1 && frame.sender_store == peer.store().0;
        if !is_first || frame.messages.len() > FRAME_MESSAGES_MAX {
            return Err(malformed(
                "invalid first frame: wrong sequence number, sender or message count".to_owned(),
            ));
        }
        Ok(peer)
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type ExchangeStream = ReceiverStream<Result<FrameReply, Status>>;
    type DirectoryStream = ClosableStream;

    async fn hello(
        &self,
        request: Request<HelloRequest>,
    ) -> Result<Response<HelloResponse>, Status> {
        let request = request.into_inner();
        let identity = request.identity.as_ref();
        let checked = self
            .serving()
            .and_then(|serving| self.state.check_handshake(identity, &*serving.resolver));
        let response = match checked {
            Ok(peer) => {
                let (own, to) = (self.state.identity(), peer.store());
                hello_response::Reply::Identity(self.state.prove(
                    own,
                    Purpose::Reply,
                    to,
                    &request.challenge,
                ))
            }
            Err(rejection) => hello_response::Reply::Rejection(*rejection),
        };
        let disk = Some(self.state.disks().own().into());
        Ok(Response::new(HelloResponse { reply: Some(response), wall_ns: wall_clock_ns(), disk }))
    }

    async fn exchange(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let mut frames = request.into_inner();
        let (replies, response) = mpsc::channel(4);
        let reject = |rejection| {
            let reply = FrameReply { rejection: Some(rejection), ..FrameReply::default() };
            replies.try_send(Ok(reply)).expect("the channel is new");
        };
        let serving = match self.serving() {
            Ok(serving) => serving,
            Err(rejection) => {
                reject(*rejection);
                return Ok(Response::new(ReceiverStream::new(response)));
            }
        };
        let first = timeout(FIRST_FRAME_TIMEOUT, frames.message()).await;
        let Ok(Some(first)) = first.map_err(|_| Status::from(Failure::Deadline))? else {
            return Err(Failure::Malformed.into());
        };
        match self.check_first(serving, &first) {
            Ok(peer) => {
                let PeerServices { sink, resolver, .. } = serving.clone();
                let (state, open) = (self.state.clone(), self.state.open_stream(&peer));
                let inbound = InboundStream {
                    state,
                    sink,
                    resolver,
                    peer,
                    sequence: 1,
                    replies,
                    _open: open,
                };
                let closing = self.state.closing();
                inbound.deliver(first.messages);
                tokio::spawn(inbound.receive(frames, closing));
            }
            Err(rejection) => {
                tracing::warn!(detail = %rejection.detail, "rejected Raft stream from peer");
                reject(*rejection);
            }
        }
        Ok(Response::new(ReceiverStream::new(response)))
    }

    async fn probe(
        &self,
        request: Request<ProbeRequest>,
    ) -> Result<Response<ProbeResponse>, Status> {
        self.check_no_fault()?;
        let local = self.state.local();
        let (cluster, promise) = match self.state.standing() {
            BootstrapState::Alone => (None, Vec::new()),
            BootstrapState::Promised(promise) => (None, promise.encode()),
            BootstrapState::Member(cluster) => (Some(cluster), Vec::new()),
        };
        let response = ProbeResponse {
            cluster_id: peers::wire_cluster(cluster),
            initial_member: Some(wire_initial_member(&local.initial_member())),
            bootstrap_expect: local.bootstrap_expect,
            promise,
            challenge: self.state.draw_challenge(),
            proof: None,
        };
        let request = request.into_inner();
        let requesting = request
            .initial_member
            .map(|initial_member| self.state.parse_store(&initial_member.store_id));
        let proof = requesting.and_then(Result::ok).map(|to| {
            let statement = Statement::new(Purpose::Probed, to, &request.challenge);
            local.credentials.prove_secret(&statement.with_probe(&response), &request.challenge)
        });
        Ok(Response::new(ProbeResponse { proof, ..response }))
    }

    async fn promise(
        &self,
        request: Request<PromiseRequest>,
    ) -> Result<Response<PromiseResponse>, Status> {
        let PromiseRequest { promise, proof } = request.into_inner();
        let response = match self.change_genesis(
            Purpose::Promise,
            &promise,
            proof,
            PeerState::take_promise,
        )? {
            Ok(store_id) => promise_response::Reply::Promised(Promised { store_id }),
            Err(rejection) => promise_response::Reply::Rejection(*rejection),
        };
        Ok(Response::new(PromiseResponse { reply: Some(response) }))
    }

    async fn adopt(
        &self,
        request: Request<AdoptRequest>,
    ) -> Result<Response<AdoptResponse>, Status> {
        let AdoptRequest { promise, proof } = request.into_inner();
        let response =
            match self.change_genesis(Purpose::Adopt, &promise, proof, PeerState::adopt)? {
                Ok(store_id) => adopt_response::Reply::Adopted(Adopted { store_id }),
                Err(rejection) => adopt_response::Reply::Rejection(*rejection),
            };
        Ok(Response::new(AdoptResponse { reply: Some(response) }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let response = match self.register(request.into_inner()).await {
            Ok(joined) => join_response::Reply::Joined(joined),
            Err(rejection) => join_response::Reply::Rejection(*rejection),
        };
        Ok(Response::new(JoinResponse { reply: Some(response) }))
    }

    async fn directory(
        &self,
        request: Request<DirectoryRequest>,
    ) -> Result<Response<Self::DirectoryStream>, Status> {
        let serving = self.serving().map_err(|_| not_ready())?;
        let DirectoryRequest { from_revision, log_epoch } = request.into_inner();
        let inner = serving.directory.follow(from_revision, log_epoch).await?;
        let mut closing = self.state.closing();
        let closed = Box::pin(async move {
            let _ = closing.wait_for(|closed| *closed).await;
        });
        Ok(Response::new(ClosableStream { inner, closed }))
    }

    async fn lookup_vault(
        &self,
        request: Request<LookupVaultRequest>,
    ) -> Result<Response<LookupVaultResponse>, Status> {
        let serving = self.serving().map_err(|_| not_ready())?;
        let request = request.into_inner();
        let vault = VaultRef::new(request.namespace, request.vault);
        Ok(Response::new(serving.directory.lookup_vault(vault).await?))
    }

    async fn lookup_node(
        &self,
        request: Request<LookupNodeRequest>,
    ) -> Result<Response<LookupNodeResponse>, Status> {
        let serving = self.serving().map_err(|_| not_ready())?;
        let node = NodeId(request.into_inner().node_id);
        Ok(Response::new(serving.directory.lookup_node(node)))
    }
}

fn not_ready() -> Failure {
    Failure::not_ready("the metadata service has not started yet")
}

/// A stream of metadata changes that ends when this node shuts down.
pub struct ClosableStream {
    inner: DirectoryStream,
    closed: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Stream for ClosableStream {
    type Item = Result<DirectoryDelta, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.closed.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        let next = self.inner.as_mut().poll_next(context);
        next.map(|item| item.map(|delta| delta.map_err(Status::from)))
    }
}

/// The receiving end of a frame stream.
struct InboundStream {
    state: Arc<PeerState>,
    sink: Arc<dyn crate::membership::FrameSink>,
    resolver: Arc<dyn crate::membership::PeerResolver>,
    peer: AuthenticatedPeer,
    sequence: u64,
    replies: mpsc::Sender<Result<FrameReply, Status>>,
    _open: OpenStream,
}

impl InboundStream {
    async fn receive(mut self, mut frames: Streaming<Frame>, mut closing: watch::Receiver<bool>) {
        let mut replied = (self.sequence, Instant::now());
        loop {
            let next = tokio::select! {
                next = frames.message() => next,
                _ = closing.wait_for(|closed| *closed) => return,
            };
            let Ok(Some(frame)) = next else { return };
            if let Err(rejection) = self.check(&frame) {
                let rejection = Some(self.state.sign_rejection(*rejection, &self.peer));
                // Do not wait for a sender that does not read its replies.
                let _ =
                    self.replies.try_send(Ok(FrameReply { rejection, ..FrameReply::default() }));
                return;
            }
            self.sequence = frame.sequence;
            let (sent_at_ns, round) = (frame.sent_at_ns, frame.round);
            self.deliver(frame.messages);
            let is_due =
                self.sequence - replied.0 >= REPLY_FRAMES || replied.1.elapsed() >= REPLY_INTERVAL;
            if is_due {
                replied = (self.sequence, Instant::now());
                let sequence = self.sequence;
                // A sender that does not read its acknowledgments gets fewer of them.
                let (wall_ns, disk) = (wall_clock_ns(), Some(self.state.disks().own().into()));
                let reply =
                    FrameReply { sequence, sent_at_ns, round, rejection: None, wall_ns, disk };
                let _ = self.replies.try_send(Ok(reply));
            }
        }
    }

    /// Checks a later frame, and that its sender is still accepted.
    fn check(&self, frame: &Frame) -> Result<(), Box<Rejection>> {
        let malformed =
            |detail: &str| Err(self.state.rejection(RejectionReason::Malformed, detail));
        if frame.sender_store != self.peer.store().0 {
            return malformed("frame sender does not match the stream's sender");
        }
        if frame.sequence != self.sequence + 1 {
            return malformed("frame is out of sequence");
        }
        if frame.messages.len() > FRAME_MESSAGES_MAX {
            return malformed("frame has too many messages");
        }
        self.state.check_still(&self.peer, &*self.resolver)
    }

    /// Delivers all messages of a frame to the shards in one batch.
    fn deliver(&self, messages: Vec<ledger_proto::internal::GroupMessage>) {
        let metrics = self.state.metrics();
        add(&metrics.frames_in, 1);
        if messages.is_empty() {
            return;
        }
        let bytes: usize = messages.iter().map(|message| message.payload.len()).sum();
        add(&metrics.messages_in, messages.len() as u64);
        add(&metrics.bytes_in, bytes as u64);
        let count = messages.len();
        let messages: Vec<RaftMessage> =
            messages.into_iter().filter(is_bounded).filter_map(decode_checked).collect();
        let corrupt = count - messages.len();
        if corrupt > 0 {
            add(&metrics.corrupt, corrupt as u64);
            tracing::warn!(node_id = %self.peer.node(), corrupt, "dropped corrupt Raft messages from peer");
        }
        self.sink.messages(self.peer.node(), messages);
    }
}

/// False for a message whose decoded form would be far larger than its encoding. Such messages are dropped, which Raft
/// tolerates.
fn is_bounded(wire: &ledger_proto::internal::GroupMessage) -> bool {
    let counted = count_elements(&RAFT_MESSAGE, &wire.payload, REQUEST_ELEMENTS_MAX);
    !matches!(counted, Err(ElementError::TooMany { .. } | ElementError::Group))
}

/// Decodes a message; `None` if its checksum is missing or wrong. Raft resends lost messages.
fn decode_checked(wire: ledger_proto::internal::GroupMessage) -> Option<RaftMessage> {
    let checksum = wire.checksum;
    let message = RaftMessage {
        shard: ShardId(wire.group),
        from: ReplicaId(wire.from_incarnation),
        to: ReplicaId(wire.to_incarnation),
        payload: wire.payload.into(),
        log_floor: wire.log_floor,
        commit: wire.commit,
        is_catching_up: wire.is_catching_up,
    };
    (checksum == Some(message_checksum(&message))).then_some(message)
}
