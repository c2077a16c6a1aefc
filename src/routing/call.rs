//! A request that this node is processing, from its headers to the shard that executes it here.
//!
//! Owns what belongs to the request itself: its deadline, what its sender may do, who has counted it, and how large an
//! answer its client accepts; and the wait for temporary obstacles, the check of the vault's owner, and the proposal of
//! its command. Must never believe that another node forwarded it without that node's proof, nor be trusted for who
//! owns a vault: apply checks that again.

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
/// Requires the receiving node to answer the request itself or not at all. Nodes add it to what they forward. A client
/// may send it too, but gains nothing by it.
pub const FORWARDED: &str = "ledger-forwarded";
pub(crate) const GRPC_TIMEOUT: &str = "grpc-timeout";
/// The transport aborts a request at its deadline without giving a reason. Handlers stop this much earlier, so that
/// they can send the error themselves.
const MARGIN_MAX: Duration = Duration::from_millis(2);
/// Bytes of an answer beyond its items: a token, a signed checkpoint with paths, and the lengths of 10,000 items.
const PAGE_FRAME_BYTES: usize = 128 * 1024;
/// How long a request waits for a shard to elect a leader before it is refused.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Pause between checks whether a temporary obstacle has passed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a request waits for a new vault's first block.
const ACTIVE_WAIT_MAX: Duration = Duration::from_secs(2);

/// A request that this node is processing.
#[derive(Clone)]
pub(crate) struct Call {
    pub context: Arc<NodeContext>,
    /// The time after which nobody waits for the answer.
    pub deadline: Deadline,
    /// It must not be forwarded, for example because another node has already done so.
    pub is_forwarded: bool,
    /// The node that forwarded it, after a check of its identity. It has counted the request for its client.
    pub forwarder: Option<NodeId>,
    /// Its headers. One that is forwarded keeps some of them.
    pub(super) metadata: Arc<MetadataMap>,
    pub(super) answer_limit: AnswerLimit,
    /// What its sender must be allowed to do with the vaults that it names; `None` if that is not to be checked.
    permit: Option<Permit>,
    /// The sender was checked, because the cluster is closed.
    pub(super) is_checked: bool,
}

impl Call {
    /// Accepts a request. Refuses one whose deadline has passed, one that its sender may not make, and any while the node
    /// cannot serve.
    pub(crate) fn begin<Q: ScopedRequest>(
        slot: &NodeSlot,
        request: Request<Q>,
    ) -> Result<(Call, Q), Failure> {
        let (metadata, extensions, message) = request.into_parts();
        Ok((Call::begin_with(slot, metadata, &extensions, &message)?, message))
    }

    /// The same for a handler that needs more of the request than its message.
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
        // Nodes also need one that waits until it may end: its vote counts.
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
            answer_limit: AnswerLimit::of(&metadata)?,
            metadata: Arc::new(metadata),
            permit,
            is_checked,
        })
    }

    /// Errors unless the sender may do this with the vault that the message names.
    pub(crate) fn check_permission(&self, message: &impl ScopedRequest) -> Result<(), Failure> {
        let permit = self.permit.as_ref();
        permit.map_or(Ok(()), |permit| permit.check(&self.context, message.access_scope()))
    }

    /// Errors unless the sender has another permission for this part of the data than the method needs anyway.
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

    /// Refuses a client ID that is bound to a secret, if the request does not carry that secret.
    pub(crate) fn check_client(&self, client: &str) -> Result<(), Failure> {
        let secret = self.metadata.get(CLIENT_SECRET).map(AsciiMetadataValue::as_encoded_bytes);
        match may_use_client(client, secret) {
            true => Ok(()),
            false => Err(Failure::WrongClientSecret),
        }
    }

    /// Bytes after which a page for this client ends.
    pub(crate) fn page_bytes(&self) -> usize {
        self.answer_limit.page_bytes()
    }

    /// Returns the answer if the client accepts a message of its size.
    pub(crate) fn fitting<A: Message>(&self, answer: A) -> Result<A, Failure> {
        let max = self.answer_limit.0;
        match answer.encoded_len() <= max {
            true => Ok(answer),
            false => Err(Failure::BeyondClient { max: max as u64 }),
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

    /// Adds the shard's leader to an answer.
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

/// The first epoch in which a request for this owner can be served, if the vault's row is not the owner's.
fn expected_epoch(row: &VaultRow, owner: Owner) -> Option<OwnerEpoch> {
    let here = row.owned_row().owner_epoch;
    let is_owned = !row.is_released && (row.owner, here) == (owner.shard, owner.epoch);
    (!is_owned).then(|| here.max(owner.epoch))
}

impl Call {
    /// Decides which node serves a request for the vault. If the local metadata does not know the vault, refreshes it
    /// once from the leader of `_system`. Waits briefly for temporary obstacles.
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

    /// Decides, and waits for temporary obstacles to pass.
    pub(super) async fn resolve(&self, request: &RouteRequest) -> Result<Place, Failure> {
        let started = Instant::now();
        // The node that forwarded a request can ask others while a shard has no leader.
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
                let quarantine = &context.signing.quarantine;
                if quarantine.is_used.load(Ordering::Relaxed) && quarantine.holds(vault) {
                    return self.besides_quarantine(request, shard);
                }
                if reach == Reach::Leader && !context.shards.leads(shard) {
                    self.learn_here(shard);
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

    /// The vault's row, if it is the expected owner's.
    pub(crate) fn owned_row(&self, owner: Owner) -> Result<VaultRow, Failure> {
        let row = self.local_row(owner.vault)?;
        match expected_epoch(&row, owner) {
            None => Ok(row),
            epoch => Err(Failure::WrongShard { owner_epoch: epoch }),
        }
    }

    /// The same for a vault that is to be changed. Apply checks the owner again.
    pub(crate) fn writable_row(&self, owner: Owner) -> Result<VaultRow, Failure> {
        let row = self.owned_row(owner)?;
        match row.status {
            VaultStatus::ReadOnly => Err(Failure::VaultUnavailable(owner.vault)),
            _ => Ok(row),
        }
    }

    /// The vault's row, whoever owns it.
    pub(super) fn local_row(&self, vault: VaultRef) -> Result<VaultRow, Failure> {
        match self.context.reader.tip(vault) {
            // The rows may still exist, but must not be returned.
            Ok(row) if row.status.is_deleted() => Err(Failure::deleted(vault)),
            Ok(row) if row.status.is_closed() => Err(Failure::restoring(vault)),
            row => row.map_err(query_failure),
        }
    }

    /// Proposes a command to a shard that this node leads, and waits until it is applied. Refusals by apply that do not
    /// answer the command are failures.
    pub(crate) async fn propose(
        &self,
        owner: Owner,
        kind: CommandKind,
        body: &[u8],
    ) -> Result<CommandResult, Failure> {
        let (sender, applied) = oneshot::channel();
        // A caller that has given up needs no result.
        self.propose_then(owner, kind, body, move |outcome| drop(sender.send(outcome)))?;
        let outcome = tokio::time::timeout(self.deadline.remaining(), applied).await;
        // Once proposed, the command may still be applied after the deadline.
        let outcome = outcome.ok().and_then(Result::ok).unwrap_or(Err(Refusal::OutcomeUnknown));
        self.result_of(owner, outcome)
    }

    /// The same without waiting. `completed` is called once, on a thread that must not be blocked; what it gets is for
    /// [`Call::result_of`]. On an error, nothing was proposed.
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
        // The command counts as in flight for its namespace until it is applied or refused.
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

    /// The result of a proposal. Refusals by apply that do not answer the command are failures.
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

/// The moment after which nobody waits for the answer any longer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    /// Reads the deadline of a request that has just arrived. A deadline that has passed already is refused.
    pub(crate) fn of(metadata: &MetadataMap) -> Result<Deadline, Failure> {
        let now = Instant::now();
        let Some(value) = metadata.get(GRPC_TIMEOUT) else {
            return Ok(Deadline(now + Duration::from_millis(DEADLINE_MS_DEFAULT)));
        };
        let parsed = value.to_str().ok().and_then(parse_timeout);
        let timeout = parsed.ok_or_else(|| Failure::field(GRPC_TIMEOUT, "is not a timeout"))?;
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

/// How large an answer the client of a request accepts, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AnswerLimit(pub(super) usize);

impl AnswerLimit {
    /// Reads the limit that a request names. Every client accepts the default, so a smaller value is raised to it.
    pub(crate) fn of(metadata: &MetadataMap) -> Result<AnswerLimit, Failure> {
        let Some(value) = metadata.get(ANSWER_BYTES) else {
            return Ok(AnswerLimit(ANSWER_BYTES_DEFAULT));
        };
        let named = value.to_str().ok().and_then(|text| text.parse::<usize>().ok());
        let named = named.ok_or_else(|| Failure::field(ANSWER_BYTES, "is no number of bytes"))?;
        Ok(AnswerLimit(named.clamp(ANSWER_BYTES_DEFAULT, ANSWER_BYTES_MAX)))
    }

    /// Bytes after which a page for this client ends: the largest message it accepts, minus a page's overhead.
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
    fn units_are_those_of_grpc() {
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
    fn a_passed_deadline_is_refused_and_a_long_one_is_cut() {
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
    fn a_stream_names_the_time_of_each_request() {
        let remaining = |timeout_ms| Deadline::of_stream(timeout_ms).remaining();
        assert!(remaining(0) > Duration::from_millis(DEADLINE_MS_DEFAULT / 2));
        assert!(remaining(0) <= Duration::from_millis(DEADLINE_MS_DEFAULT));
        assert!(remaining(300) <= Duration::from_millis(300));
        assert!(remaining(u64::MAX) <= Duration::from_millis(DEADLINE_MS_MAX));
    }

    #[test]
    fn handlers_stop_before_the_transport_does() {
        let now = Instant::now();
        let deadline = Deadline::after(now, Duration::from_millis(100)).expect("ahead");
        assert_eq!(deadline.0 - now, Duration::from_millis(98));
        let short = Deadline::after(now, Duration::from_millis(8)).expect("ahead");
        assert_eq!(short.0 - now, Duration::from_millis(7));
    }

    #[test]
    fn a_client_says_that_it_takes_more_and_never_less() {
        let taken = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(ANSWER_BYTES, text.parse().expect("plain text"));
            AnswerLimit::of(&metadata).map(|limit| limit.0)
        };
        assert_eq!(taken("1").unwrap(), ANSWER_BYTES_DEFAULT);
        assert_eq!(taken("5000000").unwrap(), 5_000_000);
        assert_eq!(taken("99999999999").unwrap(), ANSWER_BYTES_MAX);
        assert!(matches!(taken("much"), Err(Failure::Field { .. })));
        assert_eq!(AnswerLimit::of(&MetadataMap::new()).unwrap().0, ANSWER_BYTES_DEFAULT);
    }

    #[test]
    fn a_page_ends_before_it_is_too_large_and_has_something() {
        let items = ["a".repeat(95), "b".repeat(90), "c".repeat(90)];
        assert_eq!(fitting_items(&items, 1000), 3);
        assert_eq!(fitting_items(&items, 210), 2);
        assert_eq!(fitting_items(&items, 10), 1);
        assert_eq!(fitting_items::<String>(&[], 10), 0);
    }

    #[test]
    fn a_request_waits_for_the_later_of_both_epochs() {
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
    fn a_vault_that_goes_in_the_middle_of_a_read_is_asked_for_elsewhere() {
        assert!(query_failure(QueryError::UnknownVault).is_stale_route());
        let below = query_failure(QueryError::HeightUnavailable { floor: 3, tip: 9 });
        assert!(matches!(below, Failure::HeightUnavailable { floor: 3, tip: 9 }));
    }
}
