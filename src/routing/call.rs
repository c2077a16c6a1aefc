//! The context of a request in progress, from its headers to its local execution.
//!
//! A call carries the request's deadline, permissions, admission state and response size limit. It resolves the route,
//! waits out transient failures, checks the vault's owner and proposes the command.
//!
//! A request counts as forwarded by a node only if it carries that node's token. The ownership check is only an
//! optimization: apply checks the owner again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ledger_proto::convert::ids::{CLIENT_SECRET, may_use_client};
use ledger_proto::method::ScopedRequest;
use ledger_router::{Reach, Route, RouteError, RouteRequest, Target, decide};
use ledger_shard::{
    Command, CommandKind, CommandResult, ProposeOutcome, QueryError, Refusal, VaultRow, VaultStatus,
};
use ledger_types::access::{AccessScope, Permission};
use ledger_types::limits::{
    ANSWER_BYTES_DEFAULT, ANSWER_BYTES_MAX, DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX, PAGE_BYTES_MAX,
};
use ledger_types::{NodeId, OwnerEpoch, ShardId, VaultRef};
use prost::Message;
use tokio::sync::oneshot;
use tonic::metadata::{AsciiMetadataValue, MetadataMap, MetadataValue};
use tonic::{Extensions, Request, Response};

use super::permit::{Permit, forwarder, is_member, is_namespace_key, permit_of};
use crate::context::{NodeContext, NodeSlot};
use crate::error::{ANSWER_BYTES, Failure};
use crate::limits::admission::NAMESPACE_IN_FLIGHT_BYTES_MAX;
use crate::transport::channels::NodeChannel;
use crate::transport::forwarding_proof::FORWARDED_BY;

/// Response header with the address of the leader, which the client should contact directly next time.
pub const LEADER: &str = "ledger-leader";
/// Response header with the shard that this leader leads.
pub const SHARD: &str = "ledger-group";
/// Requires the receiving node to serve the request itself or fail it. Nodes add it when forwarding. A client may send
/// it too, but gains nothing by it.
pub const FORWARDED: &str = "ledger-forwarded";
pub(crate) const GRPC_TIMEOUT: &str = "grpc-timeout";
/// The transport aborts a request at its deadline without giving a reason. Handlers stop this much earlier, so that
/// they can send the error themselves.
const MARGIN_MAX: Duration = Duration::from_millis(2);
/// Overhead of a page beyond its items: a token, a signed checkpoint with paths, and the lengths of 10,000 items.
const PAGE_FRAME_BYTES: usize = 128 * 1024;
/// How long a request waits for a shard to elect a leader before it is rejected.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Interval between checks whether a transient failure has cleared.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a request waits for a new vault's first block.
const ACTIVE_WAIT_MAX: Duration = Duration::from_secs(2);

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
    pub(super) answer_limit: ResponseLimit,
    /// The permission that the sender needs on the requested vaults; `None` if no check is needed.
    permit: Option<Permit>,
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
        let deadline = Deadline::of(&metadata)?;
        let context = slot.node.get().ok_or_else(Failure::no_cluster)?.clone();
        // Other nodes still need a draining node while it waits to shut down, because its vote counts.
        let is_of_node = || !metadata.contains_key(FORWARDED_BY) && is_member(&context, &metadata);
        if context.draining.load(Ordering::Relaxed) && !is_of_node() {
            return Err(Failure::Draining);
        }
        let is_forwarded = metadata.contains_key(FORWARDED);
        let forwarder = metadata.get(FORWARDED_BY).and_then(|pass| forwarder(&context, pass));
        let is_checked = !context.directory.copy.is_open();
        let permit = match is_checked {
            true => permit_of(&context, &metadata, extensions, forwarder)?,
            false => None,
        };
        Ok(Call {
            context,
            deadline,
            is_forwarded,
            forwarder,
            answer_limit: ResponseLimit::of(&metadata)?,
            metadata: Arc::new(metadata),
            permit,
            is_checked,
        })
    }

    /// Errors unless the sender has the method's permission for the scope of the message.
    pub(crate) fn check_permission(&self, message: &impl ScopedRequest) -> Result<(), Failure> {
        let permit = self.permit.as_ref();
        permit.map_or(Ok(()), |permit| permit.check(&self.context, message.access_scope()))
    }

    /// Errors unless the sender has `permission` for `scope`, in addition to the method's own permission.
    pub(crate) fn require(
        &self,
        permission: Permission,
        scope: AccessScope,
    ) -> Result<(), Failure> {
        let permit = self.permit.as_ref();
        permit.map_or(Ok(()), |permit| permit.with(permission).check(&self.context, scope))
    }

    /// Errors unless the sender may have proofs of these entities of `_system`.
    pub(crate) async fn check_system_keys(
        &self,
        keys: &[&str],
        at_height: Option<u64>,
    ) -> Result<(), Failure> {
        let Some(permit) = &self.permit else { return Ok(()) };
        let check = || permit.check_system_keys(&self.context, keys, at_height);
        match check() {
            // The local metadata may not have a recent rename yet.
            Err(_) if keys.iter().any(|key| is_namespace_key(key)) => {
                self.refresh(VaultRef::SYSTEM).await?;
                check()
            }
            checked => checked,
        }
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

    /// Rejects a client ID that is bound to a secret, unless the request carries that secret.
    pub(crate) fn check_client(&self, client: &str) -> Result<(), Failure> {
        let secret = self.metadata.get(CLIENT_SECRET).map(AsciiMetadataValue::as_encoded_bytes);
        match may_use_client(client, secret) {
            true => Ok(()),
            false => Err(Failure::WrongClientSecret),
        }
    }

    /// Maximum page size for this client, in bytes.
    pub(crate) fn page_bytes(&self) -> usize {
        self.answer_limit.page_bytes()
    }

    /// Returns the response if it is within the client's size limit.
    pub(crate) fn fitting<A: Message>(&self, answer: A) -> Result<A, Failure> {
        let max = self.answer_limit.0;
        match answer.encoded_len() <= max {
            true => Ok(answer),
            false => Err(Failure::ClientLimitExceeded { max: max as u64 }),
        }
    }

    /// The same call with another deadline, for one of the requests of a stream.
    pub(crate) fn until(&self, deadline: Deadline) -> Call {
        Call { deadline, ..self.clone() }
    }

    /// The same call as this node's own request, which may be forwarded.
    pub(crate) fn on_own_behalf(&self) -> Call {
        Call {
            is_forwarded: false,
            forwarder: None,
            permit: None,
            is_checked: true,
            ..self.clone()
        }
    }

    /// Builds a response with headers that identify the shard and its leader.
    pub(crate) fn answer<A>(&self, shard: ShardId, body: A) -> Response<A> {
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

/// The owner of a vault according to the local metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Owner {
    pub vault: VaultRef,
    pub shard: ShardId,
    pub epoch: OwnerEpoch,
}

/// Another node that executes a request.
#[derive(Debug)]
pub(crate) struct RemoteNode {
    pub shard: ShardId,
    pub leader: Target,
    pub(super) channel: NodeChannel,
}

/// The routes tried for one request.
pub(crate) struct RouteAttempts {
    /// How many were tried before the current one.
    pub(crate) before: u32,
    /// How often the request has waited for a vault that was moving.
    pub(super) waits: u32,
    pub(super) begun: Instant,
}

impl RouteAttempts {
    /// The first attempt begins now.
    pub(crate) fn begin() -> RouteAttempts {
        RouteAttempts { before: 0, waits: 0, begun: Instant::now() }
    }
}

/// Where a request is executed.
#[derive(Debug)]
pub(crate) enum Place {
    /// On this node, for this owner.
    Here(Owner),
    /// On another node.
    There(RemoteNode),
}

/// If the vault's row does not match this owner, returns the first epoch in which the request can be served.
fn expected_epoch(row: &VaultRow, owner: Owner) -> Option<OwnerEpoch> {
    let here = row.owned_row().owner_epoch;
    let is_owned = !row.is_released && (row.owner, here) == (owner.shard, owner.epoch);
    (!is_owned).then(|| here.max(owner.epoch))
}

impl Call {
    /// Decides which node serves a request for the vault. If the vault is not in the local metadata, refreshes it once
    /// from the leader of `_system`. Waits briefly for transient failures to clear.
    pub(crate) async fn place(
        &self,
        vault: VaultRef,
        reach: Reach,
        attempt: u32,
    ) -> Result<Place, Failure> {
        let request = self.route(vault, reach, attempt);
        match self.resolve(&request).await {
            Err(Failure::UnknownVault(_) | Failure::UnknownNamespace) => {
                self.refresh(vault).await?;
                self.resolve(&request).await
            }
            resolved => resolved,
        }
    }

    /// The owner, if this node leads the vault's shard now. Neither waits nor contacts other nodes.
    pub(crate) fn place_now(&self, vault: VaultRef) -> Option<Owner> {
        match self.try_place(&self.route(vault, Reach::Leader, 0)) {
            Ok(Place::Here(owner)) => Some(owner),
            _ => None,
        }
    }

    pub(super) fn route(&self, vault: VaultRef, reach: Reach, attempt: u32) -> RouteRequest {
        let (local, forwarded) = (self.local(), self.is_forwarded);
        RouteRequest { vault, reach, local, forwarded, attempt }
    }

    /// Resolves the route, and waits for transient failures to clear.
    pub(super) async fn resolve(&self, request: &RouteRequest) -> Result<Place, Failure> {
        let started = Instant::now();
        // The forwarding node can try other nodes while a shard has no leader.
        let leader_wait_max = if request.forwarded { Duration::ZERO } else { LEADER_WAIT_MAX };
        loop {
            let (obstacle, wait_max) = match self.try_place(request) {
                Err(failure @ Failure::NotReady { .. }) => (failure, ACTIVE_WAIT_MAX),
                Err(failure @ Failure::NotLeader { leader: None, .. }) => {
                    (failure, leader_wait_max)
                }
                resolved => return resolved,
            };
            let remaining = self.deadline.check()?;
            if started.elapsed() >= wait_max {
                return Err(obstacle);
            }
            tokio::time::sleep(POLL_INTERVAL.min(remaining)).await;
        }
    }

    pub(super) fn try_place(&self, request: &RouteRequest) -> Result<Place, Failure> {
        let context = &self.context;
        let RouteRequest { vault, reach, .. } = *request;
        match decide(&context.directory.copy, &context.leaders, request) {
            Ok(Route::Local { shard, owner_epoch }) => {
                if context.signing.quarantine.holds(vault) {
                    return self.route_quarantined(request, shard);
                }
                if reach == Reach::Leader && !context.shards.leads(shard) {
                    self.update_leader_hint(shard);
                    return Err(Failure::NotLeader { shard, leader: None });
                }
                if reach == Reach::AnyReplica && !context.shards.is_readable(shard) {
                    // As if there were no local replica: it has no valid state of the shard before its first snapshot,
                    // nor while one is installed.
                    return self.try_place(&RouteRequest { reach: Reach::Leader, ..*request });
                }
                Ok(Place::Here(Owner { vault, shard, epoch: owner_epoch }))
            }
            Ok(Route::Forward { target, shard }) => self.there(shard, target),
            Ok(Route::Lookup { vault }) => Err(Failure::UnknownVault(vault)),
            Err(RouteError::NoLeader { shard }) if !context.shards.is_readable(shard) => {
                let failure = self.no_route(RouteError::NoLeader { shard });
                let target = self.other_voter(shard, request.attempt).ok_or(failure)?;
                self.there(shard, target)
            }
            Err(error) => Err(self.no_route(error)),
        }
    }

    /// Returns the vault's row if it matches the expected owner.
    pub(crate) fn owned_row(&self, owner: Owner) -> Result<VaultRow, Failure> {
        let row = self.local_row(owner.vault)?;
        match expected_epoch(&row, owner) {
            None => Ok(row),
            epoch => Err(Failure::WrongShard { owner_epoch: epoch }),
        }
    }

    /// Returns the row of a vault that is about to be written. Apply checks the owner again.
    pub(crate) fn writable_row(&self, owner: Owner) -> Result<VaultRow, Failure> {
        let row = self.owned_row(owner)?;
        match row.status {
            VaultStatus::ReadOnly => Err(Failure::VaultUnavailable(owner.vault)),
            _ => Ok(row),
        }
    }

    /// Returns the vault's row without checking its owner.
    pub(super) fn local_row(&self, vault: VaultRef) -> Result<VaultRow, Failure> {
        match self.context.reader.tip(vault) {
            // The rows may still exist, but must not be returned.
            Ok(row) if row.status.is_deleted() => Err(Failure::deleted(vault)),
            Ok(row) if row.status.is_closed() => Err(Failure::restoring(vault)),
            row => row.map_err(query_failure),
        }
    }

    /// Proposes a command to a shard that this node leads, and waits until it is applied. Rejections that are not
    /// specific to the command, such as a wrong shard, are returned as errors.
    pub(crate) async fn propose(
        &self,
        owner: Owner,
        kind: CommandKind,
        body: &[u8],
    ) -> Result<CommandResult, Failure> {
        let (sender, applied) = oneshot::channel();
        // A send error means that the caller stopped waiting.
        self.propose_then(owner, kind, body, move |outcome| drop(sender.send(outcome)))?;
        let outcome = tokio::time::timeout(self.deadline.remaining(), applied).await;
        // Once proposed, the command may still be applied after the deadline.
        let outcome = outcome.ok().and_then(Result::ok).unwrap_or(Err(Refusal::OutcomeUnknown));
        self.result_of(owner, outcome)
    }

    /// Proposes a command without waiting. `completed` is called once, on a thread that must not block; pass its
    /// argument to [`Call::result_of`]. On error, nothing was proposed.
    pub(crate) fn propose_then(
        &self,
        owner: Owner,
        kind: CommandKind,
        body: &[u8],
        completed: impl FnOnce(ProposeOutcome) + Send + 'static,
    ) -> Result<(), Failure> {
        self.deadline.check()?;
        let Owner { vault, shard, epoch: owner_epoch } = owner;
        let command = Command { kind: kind as u8, vault, owner_epoch, body }.encode();
        // The command counts as in flight for its namespace until it is applied or rejected.
        let (namespace, limit) = (vault.namespace, "namespace_in_flight_bytes_max");
        let max = NAMESPACE_IN_FLIGHT_BYTES_MAX as u64;
        let share = self.context.admission.propose(namespace, command.len());
        let share = share.ok_or(Failure::NamespaceBusy { namespace, limit, max })?;
        let completed = move |outcome| {
            drop(share);
            completed(outcome);
        };
        let shards = &self.context.shards;
        let deadline_ms = shards.deadline_ms(self.deadline.remaining());
        shards.propose(shard, command, deadline_ms, Box::new(completed));
        Ok(())
    }

    /// Converts the outcome of a proposal. Rejections that are not specific to the command become errors.
    pub(crate) fn result_of(
        &self,
        owner: Owner,
        outcome: ProposeOutcome,
    ) -> Result<CommandResult, Failure> {
        match outcome {
            Ok(applied) => match applied.result {
                CommandResult::WrongShard { owner_epoch } => {
                    Err(Failure::WrongShard { owner_epoch })
                }
                CommandResult::UnknownVault => Err(Failure::UnknownVault(owner.vault)),
                CommandResult::VaultDeleted => Err(Failure::deleted(owner.vault)),
                CommandResult::VaultRestoring => Err(Failure::restoring(owner.vault)),
                result => Ok(result),
            },
            Err(refusal) => Err(self.refused(owner.shard, refusal)),
        }
    }
}

/// Converts a failed local read of a vault into an error for the client. A vault whose row existed a moment ago is not
/// unknown: its shard is installing a snapshot, or the vault has moved.
pub(crate) fn query_failure(error: QueryError) -> Failure {
    match error {
        QueryError::UnknownVault => Failure::WrongShard { owner_epoch: None },
        QueryError::HeightUnavailable { floor, tip } => Failure::HeightUnavailable { floor, tip },
        QueryError::TooManyChanges { keys_max, .. } => {
            let max = keys_max as u64;
            let (field, limit) = ("at_height".to_owned(), "past_keys_max");
            Failure::Limit { field, limit, actual: max + 1, max }
        }
        QueryError::Fault(fault) => Failure::Store(fault.to_string()),
    }
}

/// The instant after which the caller no longer waits for the response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    /// Reads the deadline of a request that has just arrived. Errors if it has already expired.
    pub(crate) fn of(metadata: &MetadataMap) -> Result<Deadline, Failure> {
        let now = Instant::now();
        let Some(value) = metadata.get(GRPC_TIMEOUT) else {
            return Ok(Deadline(now + Duration::from_millis(DEADLINE_MS_DEFAULT)));
        };
        let parsed = value.to_str().ok().and_then(parse_timeout);
        let timeout = parsed
            .ok_or_else(|| Failure::field(GRPC_TIMEOUT, "grpc-timeout is not a valid timeout"))?;
        Deadline::after(now, timeout)
    }

    /// The deadline of a request that has just arrived on a stream; 0 for the default time.
    pub(crate) fn of_stream(timeout_ms: u64) -> Deadline {
        let timeout_ms = match timeout_ms {
            0 => DEADLINE_MS_DEFAULT,
            named => named.min(DEADLINE_MS_MAX),
        };
        Deadline::within(Duration::from_millis(timeout_ms))
    }

    /// The deadline of a request that arrived at `now` and may take `timeout`.
    fn after(now: Instant, timeout: Duration) -> Result<Deadline, Failure> {
        if is_past(timeout) {
            return Err(Failure::Deadline);
        }
        let timeout = timeout.min(Duration::from_millis(DEADLINE_MS_MAX));
        Ok(Deadline(now + timeout - MARGIN_MAX.min(timeout / 8)))
    }

    /// A deadline that the node sets itself.
    pub(crate) fn within(time: Duration) -> Deadline {
        Deadline(Instant::now() + time)
    }

    /// The remaining time; zero if the deadline has passed.
    pub(crate) fn remaining(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// True if the deadline passed at least `patience` before `now`.
    pub(crate) fn is_past(self, now: Instant, patience: Duration) -> bool {
        self.0 + patience <= now
    }

    /// The remaining time, or an error if there is none.
    pub(crate) fn check(self) -> Result<Duration, Failure> {
        let remaining = self.remaining();
        if remaining.is_zero() { Err(Failure::Deadline) } else { Ok(remaining) }
    }
}

/// True if a timeout is too short to do anything.
pub(crate) fn is_past(timeout: Duration) -> bool {
    timeout < Duration::from_micros(100)
}

/// Parses the gRPC form of a duration: at most 8 digits and a unit.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    let unit = text.chars().last()?;
    let digits = text.strip_suffix(unit)?;
    let legal = (1..=8).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !legal {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        'H' => Duration::from_secs(count * 3600),
        'M' => Duration::from_secs(count * 60),
        'S' => Duration::from_secs(count),
        'm' => Duration::from_millis(count),
        'u' => Duration::from_micros(count),
        'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// The maximum response size that a client accepts, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ResponseLimit(pub(super) usize);

impl ResponseLimit {
    /// Reads the limit from the request metadata. Every client accepts the default, so a smaller value is raised to it.
    pub(crate) fn of(metadata: &MetadataMap) -> Result<ResponseLimit, Failure> {
        let Some(value) = metadata.get(ANSWER_BYTES) else {
            return Ok(ResponseLimit(ANSWER_BYTES_DEFAULT));
        };
        let named = value.to_str().ok().and_then(|text| text.parse::<usize>().ok());
        let named = named.ok_or_else(|| {
            Failure::field(ANSWER_BYTES, "x-ledger-answer-bytes-max must be a number of bytes")
        })?;
        Ok(ResponseLimit(named.clamp(ANSWER_BYTES_DEFAULT, ANSWER_BYTES_MAX)))
    }

    /// Maximum page size for this client: its response size limit minus the page overhead.
    pub(crate) fn page_bytes(self) -> usize {
        (self.0 - PAGE_FRAME_BYTES).min(PAGE_BYTES_MAX)
    }
}

/// How many leading items fit into a page of this size; the first one always does.
pub(crate) fn fitting_items<M: Message>(items: &[M], page_bytes: usize) -> usize {
    /// Tag and length of an item.
    const FRAME_BYTES: usize = 5;
    let mut bytes = 0;
    let fits = |item: &&M| {
        bytes += item.encoded_len() + FRAME_BYTES;
        bytes <= page_bytes
    };
    items.iter().take_while(fits).count().max(items.len().min(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_timeout(value: &str) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert(GRPC_TIMEOUT, value.parse().expect("ASCII"));
        metadata
    }

    #[test]
    fn timeout_parses_grpc_units() {
        assert_eq!(parse_timeout("2H"), Some(Duration::from_secs(7200)));
        assert_eq!(parse_timeout("3M"), Some(Duration::from_secs(180)));
        assert_eq!(parse_timeout("4S"), Some(Duration::from_secs(4)));
        assert_eq!(parse_timeout("5m"), Some(Duration::from_millis(5)));
        assert_eq!(parse_timeout("6u"), Some(Duration::from_micros(6)));
        assert_eq!(parse_timeout("99999999n"), Some(Duration::from_nanos(99_999_999)));
        for wrong in ["", "m", "5", "5x", "+5m", "-5m", "123456789m", "5é", "5 m"] {
            assert_eq!(parse_timeout(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn deadline_is_rejected_if_expired_and_capped_if_long() {
        assert!(matches!(Deadline::of(&with_timeout("0m")), Err(Failure::Deadline)));
        assert!(matches!(Deadline::of(&with_timeout("1n")), Err(Failure::Deadline)));
        assert!(matches!(Deadline::of(&with_timeout("soon")), Err(Failure::Field { .. })));
        let long = Deadline::of(&with_timeout("99999999S")).expect("cut to the limit");
        assert!(long.remaining() <= Duration::from_millis(DEADLINE_MS_MAX));
        let default = Deadline::of(&MetadataMap::new()).expect("the default");
        assert!(default.remaining() <= Duration::from_millis(DEADLINE_MS_DEFAULT));
        assert!(default.remaining() > Duration::from_millis(DEADLINE_MS_DEFAULT / 2));
    }

    #[test]
    fn deadline_of_stream_request_uses_its_timeout() {
        let remaining = |timeout_ms| Deadline::of_stream(timeout_ms).remaining();
        assert!(remaining(0) > Duration::from_millis(DEADLINE_MS_DEFAULT / 2));
        assert!(remaining(0) <= Duration::from_millis(DEADLINE_MS_DEFAULT));
        assert!(remaining(300) <= Duration::from_millis(300));
        assert!(remaining(u64::MAX) <= Duration::from_millis(DEADLINE_MS_MAX));
    }

    #[test]
    fn deadline_expires_before_transport_timeout() {
        let now = Instant::now();
        let deadline = Deadline::after(now, Duration::from_millis(100)).expect("ahead");
        assert_eq!(deadline.0 - now, Duration::from_millis(98));
        let short = Deadline::after(now, Duration::from_millis(8)).expect("ahead");
        assert_eq!(short.0 - now, Duration::from_millis(7));
    }

    #[test]
    fn response_limit_can_only_be_raised() {
        let taken = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(ANSWER_BYTES, text.parse().expect("plain text"));
            ResponseLimit::of(&metadata).map(|limit| limit.0)
        };
        assert_eq!(taken("1").unwrap(), ANSWER_BYTES_DEFAULT);
        assert_eq!(taken("5000000").unwrap(), 5_000_000);
        assert_eq!(taken("99999999999").unwrap(), ANSWER_BYTES_MAX);
        assert!(matches!(taken("much"), Err(Failure::Field { .. })));
        assert_eq!(ResponseLimit::of(&MetadataMap::new()).unwrap().0, ANSWER_BYTES_DEFAULT);
    }

    #[test]
    fn page_fits_limit_and_has_at_least_one_item() {
        let items = ["a".repeat(95), "b".repeat(90), "c".repeat(90)];
        assert_eq!(fitting_items(&items, 1000), 3);
        assert_eq!(fitting_items(&items, 210), 2);
        assert_eq!(fitting_items(&items, 10), 1);
        assert_eq!(fitting_items::<String>(&[], 10), 0);
    }

    #[test]
    fn expected_epoch_is_the_later_of_row_and_owner() {
        let row = |shard, epoch, is_released| {
            let genesis = ledger_shard::genesis_rows(VaultRef::new(1, 1), OwnerEpoch(epoch), {
                ledger_proof::EntryPosition { shard, term: 1, index: 1, timestamp_ns: 1 }
            });
            let row = VaultRow::decode(genesis[0].value.as_deref().expect("a value"));
            VaultRow { is_released, ..row.expect("a vault row") }
        };
        let owner = |shard, epoch| Owner {
            vault: VaultRef::new(1, 1),
            shard: ShardId(shard),
            epoch: OwnerEpoch(epoch),
        };
        let expected = |row, owner| expected_epoch(&row, owner).map(|epoch| epoch.0);
        assert_eq!(expected(row(1, 4, false), owner(1, 4)), None);
        assert_eq!(expected(row(1, 4, true), owner(1, 4)), Some(5), "released");
        assert_eq!(expected(row(1, 4, true), owner(2, 5)), Some(5), "not adopted yet");
        assert_eq!(expected(row(1, 4, true), owner(1, 6)), Some(6), "not taken back yet");
        assert_eq!(expected(row(2, 5, false), owner(1, 4)), Some(5), "the metadata here is behind");
        assert_eq!(expected(row(1, 4, false), owner(2, 5)), Some(5), "this replica is behind");
    }

    #[test]
    fn vault_removed_during_read_is_rerouted() {
        assert!(query_failure(QueryError::UnknownVault).is_stale_route());
        let below = query_failure(QueryError::HeightUnavailable { floor: 3, tip: 9 });
        assert!(matches!(below, Failure::HeightUnavailable { floor: 3, tip: 9 }));
    }
}
