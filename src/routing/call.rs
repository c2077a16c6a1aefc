//! The context of a request in progress: its deadline, its sender's permit and its response size limit.
//!
//! Each of the other `routing` modules implements one request stage as methods of [`Call`]. A request counts as
//! forwarded by a node only if it carries that node's token.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use ledger_proto::method::ScopedRequest;
use ledger_types::{NodeId, ShardId, VaultRef};
use prost::Message;
use tonic::metadata::{AsciiMetadataValue, MetadataMap, MetadataValue};
use tonic::{Extensions, Request, Response};

use super::deadline::Deadline;
use super::permit::{Permit, forwarder, is_member, permit_of};
use super::response_limit::ResponseLimit;
use crate::context::{NodeContext, NodeSlot};
use crate::error::Failure;
use crate::transport::forwarding_proof::FORWARDED_BY;

/// Response header with the address of the leader, which the client should contact directly next time.
pub const LEADER: &str = "ledger-leader";
/// Response header with the ID of the shard to which the leader header refers.
pub const SHARD: &str = "ledger-group";
/// Requires the receiving node to serve the request itself or fail it. Nodes add it when forwarding. A client may send
/// it too, but gains nothing by it.
pub const FORWARDED: &str = "ledger-forwarded";

/// A request that this node is processing.
#[derive(Clone)]
pub(crate) struct Call {
    pub context: Arc<NodeContext>,
    /// The time after which the caller no longer waits for the response.
    pub deadline: Deadline,
    /// True if the request must not be forwarded, for example because it already was.
    pub is_forwarded: bool,
    /// The authenticated node that forwarded the request. That node has already counted it for its client.
    pub forwarder: Option<NodeId>,
    /// The request headers. Some are passed on when forwarding.
    pub(super) metadata: Arc<MetadataMap>,
    pub(super) response_limit: ResponseLimit,
    /// The permission that the sender needs on the requested vaults; `None` if no check is needed.
    pub(super) permit: Option<Permit>,
    /// True if the sender is subject to authorization, because it is enabled.
    pub(super) is_checked: bool,
}

impl Call {
    /// Accepts a request. Rejects it if its deadline has expired, the sender lacks permission, or the node cannot
    /// serve.
    pub(crate) fn begin<Q: ScopedRequest>(
        slot: &NodeSlot,
        request: Request<Q>,
    ) -> Result<(Call, Q), Failure> {
        let (metadata, extensions, message) = request.into_parts();
        Ok((Call::begin_with(slot, metadata, &extensions, &message)?, message))
    }

    /// Accepts a request whose handler needs more than the message.
    pub(crate) fn begin_with(
        slot: &NodeSlot,
        metadata: MetadataMap,
        extensions: &Extensions,
        message: &impl ScopedRequest,
    ) -> Result<Call, Failure> {
        let call = Call::begin_stream(slot, metadata, extensions)?;
        call.check_permission(message)?;
        Ok(call)
    }

    /// Accepts a stream of requests. Each of them has to pass [`Call::check_permission`].
    pub(crate) fn begin_stream(
        slot: &NodeSlot,
        metadata: MetadataMap,
        extensions: &Extensions,
    ) -> Result<Call, Failure> {
        let deadline = Deadline::from_metadata(&metadata)?;
        let context = slot.node.get().ok_or_else(Failure::no_cluster)?.clone();
        // Other nodes still need a draining node while it waits to shut down, because its vote counts.
        let is_of_node = || !metadata.contains_key(FORWARDED_BY) && is_member(&context, &metadata);
        if context.draining.load(Ordering::Relaxed) && !is_of_node() {
            return Err(Failure::Draining);
        }
        let is_forwarded = metadata.contains_key(FORWARDED);
        let forwarder = metadata.get(FORWARDED_BY).and_then(|pass| forwarder(&context, pass));
        let is_checked = !context.directory.copy.is_authorization_disabled();
        let permit = match is_checked {
            true => permit_of(&context, &metadata, extensions, forwarder)?,
            false => None,
        };
        Ok(Call {
            context,
            deadline,
            is_forwarded,
            forwarder,
            response_limit: ResponseLimit::from_metadata(&metadata)?,
            metadata: Arc::new(metadata),
            permit,
            is_checked,
        })
    }

    /// Counts a request's operations, unless the forwarding node has. Errors if the namespace exceeds its rate.
    pub(crate) fn admit(&self, vault: VaultRef, operations: usize) -> Result<(), Failure> {
        if self.forwarder.is_some() {
            return Ok(());
        }
        let (namespace, cost) = (vault.namespace, operations.max(1) as u64);
        let admission = &self.context.admission;
        let max = admission.per_second();
        let admitted = admission.admit(namespace, cost, Instant::now());
        admitted.map_err(|after| Failure::RateLimited { namespace, max, after })
    }

    /// Maximum page size for this client, in bytes.
    pub(crate) fn page_bytes(&self) -> usize {
        self.response_limit.page_bytes()
    }

    /// Returns the response if it is within the client's size limit.
    pub(crate) fn fitting<A: Message>(&self, response: A) -> Result<A, Failure> {
        let max = self.response_limit.0;
        match response.encoded_len() <= max {
            true => Ok(response),
            false => Err(Failure::ClientLimitExceeded { max: max as u64 }),
        }
    }

    /// Returns a copy of this call with another deadline, for one request of a stream.
    pub(crate) fn until(&self, deadline: Deadline) -> Call {
        Call { deadline, ..self.clone() }
    }

    /// Returns a copy of this call that counts as this node's own request, and so may be forwarded.
    pub(crate) fn as_internal(&self) -> Call {
        Call {
            is_forwarded: false,
            forwarder: None,
            permit: None,
            is_checked: true,
            ..self.clone()
        }
    }

    /// Builds a response with headers that identify the shard and its leader.
    pub(crate) fn respond<A>(&self, shard: ShardId, body: A) -> Response<A> {
        let mut response = Response::new(body);
        let address = self.context.live_leader(shard).and_then(|node| self.address(node));
        let metadata = response.metadata_mut();
        if let Some(address) = address.and_then(|text| AsciiMetadataValue::try_from(text).ok()) {
            metadata.insert(LEADER, address);
        }
        metadata.insert(SHARD, MetadataValue::from(shard.0));
        response
    }

    /// A node's address, host:port.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        if node == self.local() {
            return Some(self.context.identity.advertise_addr.clone());
        }
        self.context.directory.address(node)
    }

    pub(super) fn local(&self) -> NodeId {
        self.context.identity.node
    }
}
