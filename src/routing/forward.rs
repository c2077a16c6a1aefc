//! Forwards a request to another node, in a single hop, and interprets that node's errors.
//!
//! A failure is reported as having had no effect only when that is certain. Internal headers sent by a client are
//! dropped, since the client could otherwise impersonate a forwarding node.

use std::time::Duration;

use ledger_proto::method::{BoundedCodec, BoundedMessage, Method};
use ledger_router::placement::voters_of;
use ledger_router::{Reach, RouteError, RouteRequest, Target};
use ledger_shard::{Rejection, Role};
use ledger_types::limits::{PAGE_BYTES_MAX, RESPONSE_BYTES_DEFAULT};
use ledger_types::{NodeId, OwnerEpoch, ShardId};
use prost::Message;
use tokio_stream::{Stream, StreamExt as _};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{AsciiMetadataValue, KeyAndValueRef, MetadataMap};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_types::StatusExt as _;

use super::call::{Call, FORWARDED};
use super::deadline::GRPC_TIMEOUT;
use super::destination::{Destination, RemoteNode};
use super::permit::CHECKED;
use super::response_limit::ResponseLimit;
use crate::context::NodeContext;
use crate::error::{ERROR_DOMAIN, Failure, RESPONSE_BYTES_HEADER, reported_leader};
use crate::transport::channels::NodeChannel;
use crate::transport::forwarding_proof::FORWARDED_BY;

/// Maximum size of another node's response, in bytes: a page with its framing, keys and tokens.
const FORWARDED_RESPONSE_BYTES_MAX: usize = 4 * PAGE_BYTES_MAX;
/// Interval between checks whether the shard of a forwarded request has failed over.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without a message after which a former leader is not expected to respond.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);
/// Hop-by-hop headers, which apply to one connection or its encoding.
const HOP_BY_HOP_HEADERS: [&str; 12] = [
    "accept-encoding",
    "connection",
    "content-length",
    "content-type",
    "expect",
    "host",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "user-agent",
];
/// Prefixes of headers that the transport or the nodes use themselves.
const RESERVED_HEADER_PREFIXES: [&str; 3] = ["grpc-", "ledger-", "proxy-"];

impl Call {
    /// Forwards a request to another node and returns its response.
    pub(crate) async fn forward<Q, A>(
        &self,
        method: Method<Q, A>,
        remote: RemoteNode,
        message: Q,
    ) -> Result<Response<A>, Failure>
    where
        Q: BoundedMessage + Message + 'static,
        A: BoundedMessage,
    {
        let (remaining, request) = self.forwarded_request(&remote, message)?;
        let RemoteNode { shard, leader, channel } = remote;
        let response = async {
            let (mut client, path) = connect(channel, method.path()).await?;
            client.unary(request, path, BoundedCodec::default()).await
        };
        self.await_response(shard, leader, remaining, response).await
    }

    /// Forwards a request with a streaming response. The deadline only applies to opening the stream.
    pub(crate) async fn forward_stream<Q, A>(
        &self,
        method: Method<Q, A>,
        remote: RemoteNode,
        messages: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Response<Streaming<A>>, Failure>
    where
        Q: BoundedMessage + Message + 'static,
        A: BoundedMessage,
    {
        let (remaining, mut request) = self.forwarded_request(&remote, messages)?;
        request.metadata_mut().remove(GRPC_TIMEOUT);
        let RemoteNode { shard, leader, .. } = remote;
        let channel =
            self.context.channels.stream_channel(&leader.address).ok_or_else(malformed_address)?;
        let response = async {
            let (mut client, path) = connect(channel, method.path()).await?;
            client.streaming(request, path, BoundedCodec::default()).await
        };
        self.await_response(shard, leader, remaining, response).await
    }

    /// Builds the request to another node, authenticated with this node's token.
    fn forwarded_request<T>(
        &self,
        remote: &RemoteNode,
        message: T,
    ) -> Result<(Duration, Request<T>), Failure> {
        let remaining = self.deadline.check()?;
        let mut request = with_metadata(message, &self.metadata, self.response_limit, remaining);
        let pass = self.context.forwarding.pass(remote.leader.node, self.context.now_s());
        request.metadata_mut().insert(FORWARDED_BY, pass);
        if self.is_checked {
            request.metadata_mut().insert(CHECKED, AsciiMetadataValue::from_static("1"));
        }
        Ok((remaining, request))
    }

    async fn await_response<A>(
        &self,
        shard: ShardId,
        leader: Target,
        remaining: Duration,
        response: impl Future<Output = Result<Response<A>, Status>>,
    ) -> Result<Response<A>, Failure> {
        let given_up = tokio::time::timeout(remaining, self.until_failed_over(shard, leader.node));
        let response = tokio::select! {
            biased;
            response = response => response,
            _ = given_up => return Err(Failure::OutcomeUnknown),
        };
        response.map_err(|status| self.remote_failure(shard, leader, status))
    }

    /// Waits until `node` is unresponsive and another node leads the shard. A paused or partitioned node keeps its
    /// connections open, so a request to it would otherwise wait for its deadline. A leader that only transferred its
    /// leadership still responds, and is waited for.
    async fn until_failed_over(&self, shard: ShardId, node: NodeId) {
        let context = &self.context;
        loop {
            tokio::time::sleep(FAILOVER_POLL_INTERVAL).await;
            let is_replaced = context.live_leader(shard).is_some_and(|leader| leader != node);
            let silence = context
                .directory
                .copy
                .node(node)
                .map(|it| context.peers.unresponsive_for(it.store_id));
            if is_replaced && silence.is_some_and(|silence| silence >= UNRESPONSIVE_AFTER) {
                return;
            }
        }
    }

    /// Interprets another node's error. One with a reason comes from that node and is passed on. One without comes from
    /// the connection, and the outcome of the request is unknown unless it was never sent.
    fn remote_failure(&self, shard: ShardId, leader: Target, status: Status) -> Failure {
        let info = status.get_details_error_info().filter(|info| info.domain == ERROR_DOMAIN);
        match info.as_ref().map(|info| info.reason.as_str()) {
            Some("NOT_LEADER" | "NO_LEADER" | "NO_QUORUM" | "NOT_READY" | "DRAINING") => {
                self.context.leaders.suspect(shard, leader.node);
                // The leader according to the other node, if it reported one.
                let leader = info.as_ref().and_then(|info| reported_leader(&info.metadata));
                Failure::NotLeader { shard, leader }
            }
            Some("WRONG_SHARD") => {
                // The epoch for which this node's copy of the metadata has to wait.
                let epoch = info.as_ref().and_then(|info| info.metadata.get("owner_epoch"));
                let epoch = epoch.and_then(|epoch| epoch.parse().ok());
                Failure::WrongShard { owner_epoch: epoch.map(OwnerEpoch) }
            }
            Some("MESSAGE_DAMAGED") => Failure::Corrupt,
            Some("OUTCOME_UNKNOWN") => Failure::OutcomeUnknown,
            Some(_) => Failure::Forwarded(status),
            None if was_never_sent(&status) => {
                self.context.leaders.suspect(shard, leader.node);
                // The leader is unreachable from this node, but the client may be able to reach it.
                self.not_leader(shard, Some(leader))
            }
            None if status.code() == Code::Unimplemented => Failure::Forwarded(status),
            None => Failure::OutcomeUnknown,
        }
    }

    /// Routes a request for a locally quarantined vault to the leader. If this node is the leader, the request fails
    /// until leadership has moved.
    pub(super) fn route_quarantined(
        &self,
        request: &RouteRequest,
        shard: ShardId,
    ) -> Result<Destination, Failure> {
        if request.reach == Reach::AnyReplica && !request.forwarded {
            return self.try_resolve(&RouteRequest { reach: Reach::Leader, ..*request });
        }
        if request.reach == Reach::AnyReplica {
            return Err(Failure::VaultUnavailable(request.vault));
        }
        self.update_leader_hint(shard);
        Err(Failure::NotLeader { shard, leader: None })
    }

    pub(super) fn remote(&self, shard: ShardId, leader: Target) -> Result<Destination, Failure> {
        // If the leader has failed, this shard holds its election ahead of those without requests.
        self.context.shards.wake(shard);
        let channel =
            self.context.channels.channel(&leader.address).ok_or_else(malformed_address)?;
        Ok(Destination::Remote(RemoteNode { shard, leader, channel }))
    }

    /// A voter on another node, for when the local replica is too new to know the leader.
    pub(super) fn other_voter(&self, shard: ShardId, attempt: u32) -> Option<Target> {
        let directory = &self.context.directory.copy;
        let mut voters = voters_of(&*directory.shard(shard)?);
        voters.retain(|voter| voter.node != self.local());
        let node = voters.get(attempt as usize % voters.len().max(1))?.node;
        Some(Target { node, address: self.address(node)? })
    }

    pub(super) fn no_route(&self, error: RouteError) -> Failure {
        match error {
            RouteError::UnknownNamespace { .. } => Failure::UnknownNamespace,
            RouteError::NamespaceDeleted { .. } => Failure::DeletedNamespace,
            RouteError::UnknownVault { vault } => Failure::UnknownVault(vault),
            RouteError::VaultDeleted { vault } => Failure::DeletedVault(vault),
            RouteError::VaultNotReady { .. }
            | RouteError::UnknownShard { .. }
            | RouteError::UnknownNode { .. } => Failure::not_ready(error.to_string()),
            RouteError::NoLeader { shard } => {
                self.update_leader_hint(shard);
                Failure::NotLeader { shard, leader: None }
            }
            RouteError::NoReplica { shard } => Failure::NotLeader { shard, leader: None },
            RouteError::NotLeader { shard, leader } => {
                self.update_leader_hint(shard);
                self.not_leader(shard, leader)
            }
        }
    }

    /// Builds a not-leader error. It includes the leader from the routing table only if that leader is live.
    fn not_leader(&self, shard: ShardId, routed: Option<Target>) -> Failure {
        let leader = routed.filter(|target| Some(target.node) == self.context.live_leader(shard));
        Failure::NotLeader { shard, leader }
    }

    /// Updates the leader hints from this node's own replica, which learns of changes a little earlier. A hibernated or
    /// quiesced replica is woken, so that it takes part in electing a leader.
    pub(crate) fn update_leader_hint(&self, shard: ShardId) {
        let shards = &self.context.shards;
        if let Some((role, term, leader)) = shards.leader(shard) {
            shards.wake(shard);
            self.context.leaders.learn(shard, term, leader);
            if role != Role::Leader {
                self.context.leaders.suspect(shard, self.local());
            }
        }
    }

    /// Converts the shard's rejection into a client error. Nothing was changed, unless the outcome is unknown.
    pub(crate) fn rejected(&self, shard: ShardId, rejection: Rejection) -> Failure {
        match rejection {
            Rejection::NotLeader(leader) => {
                self.update_leader_hint(shard);
                let leader = leader.filter(|node| *node != self.local());
                let address = |node| Some(Target { node, address: self.address(node)? });
                Failure::NotLeader { shard, leader: leader.and_then(address) }
            }
            Rejection::NoReplica => Failure::NotLeader { shard, leader: None },
            Rejection::Expired => Failure::Deadline,
            Rejection::Busy => Failure::Overloaded,
            Rejection::DiskFull => Failure::ShardDiskFull { shard },
            Rejection::Malformed => Failure::Malformed,
            Rejection::FeatureLevelTooLow => Failure::FeatureLevelTooLow,
            Rejection::OutcomeUnknown => Failure::OutcomeUnknown,
        }
    }
}

/// Relays the responses of a forwarded read. If the connection to the other node breaks, the stream ends with a
/// retryable error, regardless of the transport's code.
pub(crate) fn relayed<A>(responses: Streaming<A>) -> impl Stream<Item = Result<A, Status>> {
    responses.map(|response| {
        response.map_err(|status| match status.get_details_error_info() {
            Some(_) => status,
            None => {
                Failure::not_ready("lost the connection to the node that serves the stream").into()
            }
        })
    })
}

/// Number of shards with a local replica but no known leader. Hibernated replicas are not looking for one.
pub(crate) fn leaderless_shards(context: &NodeContext) -> usize {
    let statuses = context.shards.statuses();
    statuses.iter().filter(|status| status.leader.is_none() && !status.is_hibernated).count()
}

/// Builds a request to another node that times out when its caller does. It keeps trace context, other headers set by a
/// client or a proxy, and what the client states about itself.
fn with_metadata<Q>(
    message: Q,
    metadata: &MetadataMap,
    response_limit: ResponseLimit,
    remaining: Duration,
) -> Request<Q> {
    let is_kept = |name: &str| {
        !HOP_BY_HOP_HEADERS.contains(&name)
            && !RESERVED_HEADER_PREFIXES.iter().any(|start| name.starts_with(start))
            && name != RESPONSE_BYTES_HEADER
    };
    let mut request = Request::new(message);
    let kept = request.metadata_mut();
    for pair in metadata.iter() {
        match pair {
            KeyAndValueRef::Ascii(name, value) if is_kept(name.as_str()) => {
                kept.append(name.clone(), value.clone());
            }
            KeyAndValueRef::Binary(name, value) if is_kept(name.as_str()) => {
                kept.append_bin(name.clone(), value.clone());
            }
            _ => {}
        }
    }
    kept.insert(FORWARDED, AsciiMetadataValue::from_static("1"));
    if response_limit.0 != RESPONSE_BYTES_DEFAULT {
        kept.insert(RESPONSE_BYTES_HEADER, AsciiMetadataValue::from(response_limit.0));
    }
    request.set_timeout(remaining);
    request
}

fn malformed_address() -> Failure {
    Failure::not_ready("a node's address is malformed")
}

/// Creates a gRPC client for one forwarded call.
async fn connect(
    channel: NodeChannel,
    path: &'static str,
) -> Result<(Grpc<NodeChannel>, PathAndQuery), Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(FORWARDED_RESPONSE_BYTES_MAX);
    let not_ready = |error| Status::unknown(format!("the connection is not ready: {error}"));
    client.ready().await.map_err(not_ready)?;
    Ok((client, PathAndQuery::from_static(path)))
}

/// True if no connection to the node could be made, so that it cannot have seen the request.
fn was_never_sent(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use ledger_proto::convert::ids::CLIENT_SECRET;
    use tonic::metadata::BinaryMetadataValue;

    use super::*;

    #[test]
    fn forwarding_keeps_custom_metadata_and_drops_hop_by_hop_headers() {
        let mut metadata = MetadataMap::new();
        let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        for (name, value) in [
            ("traceparent", trace),
            ("x-request-id", "7"),
            ("user-agent", "somebody/1"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            ("grpc-timeout", "1S"),
            ("grpc-accept-encoding", "gzip"),
            ("ledger-forwarded", "0"),
            ("ledger-forwarded-by", "1.2.3.x"),
            ("ledger-leader", "nobody:1"),
            ("x-ledger-client-secret", "hidden"),
            ("x-ledger-answer-bytes-max", "9000000"),
        ] {
            metadata.insert(name, value.parse().expect("plain text"));
        }
        metadata.append("x-request-id", AsciiMetadataValue::from_static("8"));
        metadata.insert_bin("baggage-bin", BinaryMetadataValue::from_bytes(b"\x00\xff"));
        let limit = ResponseLimit::from_metadata(&metadata).unwrap();
        let request = with_metadata((), &metadata, limit, Duration::from_secs(5));
        let sent = request.metadata();
        let mut names: Vec<&str> = sent
            .keys()
            .map(|name| match name {
                tonic::metadata::KeyRef::Ascii(name) => name.as_str(),
                tonic::metadata::KeyRef::Binary(name) => name.as_str(),
            })
            .collect();
        names.sort_unstable();
        let expected = [
            "baggage-bin",
            "grpc-timeout",
            "ledger-forwarded",
            "traceparent",
            "x-ledger-answer-bytes-max",
            "x-ledger-client-secret",
            "x-request-id",
        ];
        assert_eq!(names, expected);
        assert_eq!(sent.get("traceparent").and_then(|value| value.to_str().ok()), Some(trace));
        assert_eq!(sent.get_all("x-request-id").iter().count(), 2);
        assert_eq!(sent.get("ledger-forwarded").and_then(|one| one.to_str().ok()), Some("1"));
        assert_eq!(sent.get("grpc-timeout").and_then(|one| one.to_str().ok()), Some("5000000u"));
        let again = ResponseLimit::from_metadata(sent).unwrap();
        assert_eq!((limit.0, again.0), (9_000_000, 9_000_000));
        assert_eq!(sent.get(CLIENT_SECRET), metadata.get(CLIENT_SECRET));
    }

    #[test]
    fn forwarding_adds_only_its_own_headers() {
        let mut metadata = MetadataMap::new();
        metadata.insert("user-agent", AsciiMetadataValue::from_static("somebody/1"));
        let limit = ResponseLimit::from_metadata(&metadata).unwrap();
        let request = with_metadata((), &metadata, limit, Duration::from_secs(5));
        let sent = request.metadata();
        assert!(sent.contains_key(FORWARDED) && sent.contains_key(GRPC_TIMEOUT));
        assert_eq!(sent.len(), 2);
    }
}
