//! RPC transport: node selection, leader hints, hedged reads, and retries with backoff until the deadline.
//!
//! The transport holds the connections, the leader cache and the retry budget. A request is never modified between
//! attempts, so a write keeps its idempotency key. Only errors and routing metadata are interpreted, not response
//! bodies.

pub(crate) mod attempt;
pub(crate) mod connector;
pub(crate) mod identity;
pub(crate) mod leaders;
pub(crate) mod nodes;
pub(crate) mod progress;
pub(crate) mod reconnecting_stream;
pub(crate) mod retry;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ledger_proto::method::{BoundedMessage, Effect, Method};
use ledger_types::VaultRef;
use tonic::{Response, Streaming};

use crate::config::ClientConfig;
use crate::error::ClientError;
use attempt::{Failure, NextStep, reported_leader, reported_leader_of};
use identity::Identity;
use leaders::{Leaders, Route};
use nodes::{Node, Nodes};
use progress::{CallKind, CallResponse, Charge, Progress};
use retry::{Budget, Pauses, RetryPolicy};

/// Maximum leader hints that one call follows without backoff, so that two nodes that point at each other cannot cause
/// a busy loop.
const HINTS_FOLLOWED_MAX: u32 = 3;
/// Delay before a read to a node that has never responded is hedged to another node.
const HEDGE_AFTER: Duration = Duration::from_millis(300);

/// Connections to the nodes of a cluster. Clones share connections, learned leaders, and the retry budget.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    shared: Arc<TransportState>,
    /// Overall timeout of a call, including retries.
    deadline: Duration,
    /// Timeout of one attempt.
    attempt_max: Duration,
}

#[derive(Debug)]
struct TransportState {
    identity: Arc<Identity>,
    nodes: Nodes,
    leaders: Leaders,
    retry: RetryPolicy,
    budget: Budget,
}

impl Transport {
    /// Prepares connections; they are opened with the first call. Errors: an invalid address or secret, an unusable
    /// state directory.
    pub(crate) fn new(config: &ClientConfig) -> Result<Transport, ClientError> {
        let identity = Arc::new(Identity::new(config)?);
        let shared = TransportState {
            nodes: Nodes::new(config, &identity)?,
            identity,
            leaders: Leaders::default(),
            retry: config.retry.clone(),
            budget: Budget::new(&config.retry, Instant::now()),
        };
        let (deadline, attempt_max) = (config.deadline, config.attempt_timeout);
        Ok(Transport { shared: Arc::new(shared), deadline, attempt_max })
    }

    /// Returns a copy of the transport with a different call deadline.
    pub(crate) fn with_deadline(&self, deadline: Duration) -> Transport {
        Transport { deadline, ..self.clone() }
    }

    /// Returns a copy of the transport for long-running calls: a single attempt may use the whole deadline.
    pub(crate) fn for_long_call(&self) -> Transport {
        Transport { attempt_max: self.deadline, ..self.clone() }
    }

    /// Returns the client's identity.
    pub(crate) fn identity(&self) -> &Identity {
        &self.shared.identity
    }

    /// Returns the set of known nodes.
    pub(crate) fn nodes(&self) -> &Nodes {
        &self.shared.nodes
    }

    /// Returns the cache of leader hints.
    pub(crate) fn leaders(&self) -> &Leaders {
        &self.shared.leaders
    }

    /// How failed attempts are retried.
    pub(crate) fn retry_policy(&self) -> &RetryPolicy {
        &self.shared.retry
    }

    /// A backoff for retrying until the deadline, measured from now.
    pub(crate) fn pauses(&self) -> Pauses {
        Pauses::new(&self.shared.retry, self.deadline)
    }

    /// Makes a call, routed according to the method table and the optional vault.
    pub(crate) async fn call<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        vault: Option<VaultRef>,
        request: &Q,
    ) -> Result<R, ClientError> {
        self.call_at(method, CallKind::of(method, vault).route, request).await
    }

    /// Makes a call with an explicit route.
    pub(crate) async fn call_at<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        route: Route,
        request: &Q,
    ) -> Result<R, ClientError> {
        let kind = CallKind { route, effect: method.rpc().effect };
        Ok(self.call_encoded(method, kind, request.encode_to_vec().into()).await?.reply)
    }

    /// Makes a call with an encoded request, and also returns whether an earlier attempt may still take effect.
    pub(crate) async fn call_encoded<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        kind: CallKind,
        request: Bytes,
    ) -> Result<CallResponse<R>, ClientError> {
        self.resume(method, &mut self.begin(kind), request).await
    }

    /// Makes the remaining attempts of a call.
    pub(crate) async fn resume<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        progress: &mut Progress,
        request: Bytes,
    ) -> Result<CallResponse<R>, ClientError> {
        let send = |node: Arc<Node>, limit| {
            let body = request.clone();
            async move { node.call(method, body, limit, false).await }
        };
        let response = self.attempts(progress, send).await?;
        let (shard, leader) = reported_leader(response.metadata());
        self.leaders().learn(progress.kind.route, shard, leader);
        let earlier_may_commit = progress.may_have_happened;
        Ok(CallResponse { reply: response.into_inner(), earlier_may_commit })
    }

    /// Opens a response stream, with retries. Once it is open, the caller handles failures.
    pub(crate) async fn open_stream<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        route: Route,
        request: &Q,
    ) -> Result<Response<Streaming<R>>, ClientError> {
        let request = Bytes::from(request.encode_to_vec());
        let open = |node: Arc<Node>, _| {
            let body = request.clone();
            async move { node.open_stream(method, body).await }
        };
        let mut progress = self.begin(CallKind { route, effect: method.rpc().effect });
        self.attempts(&mut progress, open).await
    }

    /// Makes a call to one node, once, without trying others.
    pub(crate) async fn call_node<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        address: &str,
        request: &Q,
    ) -> Result<R, ClientError> {
        self.call_once(method, address, request, false).await
    }

    /// Makes a single attempt that the node at `address` must serve from its local replica, without forwarding.
    pub(crate) async fn call_replica<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        address: &str,
        request: &Q,
    ) -> Result<R, ClientError> {
        self.call_once(method, address, request, true).await
    }

    async fn call_once<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        address: &str,
        request: &Q,
        no_forward: bool,
    ) -> Result<R, ClientError> {
        let node = self.nodes().get_or_add(address);
        let node = node.ok_or_else(|| ClientError::InvalidAddress(address.to_owned()))?;
        let limit = self.attempt_max.min(self.deadline);
        let attempt = node.call(method, request.encode_to_vec().into(), limit, no_forward);
        let outcome = tokio::time::timeout(limit, attempt).await.unwrap_or(Err(Failure::TimedOut));
        let response = outcome.map_err(|failure| failure.into_error(node.address()))?;
        Ok(response.into_inner())
    }

    /// Runs `attempt` with a node and a timeout, retrying until it succeeds or the call fails.
    pub(crate) async fn attempts<T, F>(
        &self,
        progress: &mut Progress,
        attempt: impl Fn(Arc<Node>, Duration) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        loop {
            let node = self.choose(progress);
            let limit = progress.attempt_limit()?;
            let (node, outcome) = self.send_hedged(progress.kind, node, limit, &attempt).await;
            match outcome {
                Ok(reply) => {
                    self.nodes().record_response(&node);
                    return Ok(reply);
                }
                Err(failure) => {
                    self.after_failure(progress, &node, failure, Charge::Full).await?;
                }
            }
        }
    }

    /// Makes one attempt. A read is hedged to a second node if the first has never responded and is slow now: a hung
    /// process, or a firewall in front of a dead one, accepts connections just like a live node.
    async fn send_hedged<T, F>(
        &self,
        kind: CallKind,
        node: Arc<Node>,
        limit: Duration,
        attempt: impl Fn(Arc<Node>, Duration) -> F,
    ) -> (Arc<Node>, Result<T, Failure>)
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let query = |node: &Arc<Node>| {
            // Boxed: a gRPC call's future has kilobytes, and every enclosing future would embed and move two of them.
            let reply = tokio::time::timeout(limit, Box::pin(attempt(node.clone(), limit)));
            async move { reply.await.unwrap_or(Err(Failure::TimedOut)) }
        };
        let mut first = pin!(query(&node));
        if kind.effect != Effect::Reads || node.has_responded() {
            return (node, first.await);
        }
        if let Ok(outcome) = tokio::time::timeout(HEDGE_AFTER, &mut first).await {
            return (node, outcome);
        }
        let nodes = self.nodes();
        let other = nodes.next(Some(node.address()), false);
        if other.address() == node.address() {
            return (node, first.await);
        }
        let outcome = tokio::select! {
            outcome = &mut first => outcome,
            outcome = query(&other) => match outcome {
                Err(failure) if failure.is_node_failure() => first.await,
                outcome => {
                    nodes.failed(&node);
                    return (other, outcome);
                }
            },
        };
        (node, outcome)
    }

    /// Starts a call.
    pub(crate) fn begin(&self, kind: CallKind) -> Progress {
        let started = Instant::now();
        Progress {
            started,
            deadline: started + self.deadline,
            attempt_max: self.attempt_max,
            kind,
            backoff: self.shared.retry.backoff(),
            hints_followed: 0,
            hint: None,
            failed_at: None,
            may_have_happened: false,
            last: None,
        }
    }

    /// The node for the next attempt: the last hint, the known leader, or the next one in rotation.
    pub(crate) fn choose(&self, progress: &mut Progress) -> Arc<Node> {
        if let Some(node) = progress.hint.take() {
            return node;
        }
        let (nodes, leaders) = (self.nodes(), self.leaders());
        let avoid = progress.failed_at.as_deref();
        let leader = leaders.lookup(progress.kind.route);
        let leader = leader.filter(|leader| Some(&**leader) != avoid);
        let leader = leader.and_then(|leader| nodes.get_or_add(&leader));
        match leader.filter(|node| !nodes.is_backing_off(node)) {
            Some(node) => node,
            None => nodes.next(avoid, progress.kind.effect != Effect::Reads),
        }
    }

    /// Updates routing state after a failure, then backs off until the next attempt or fails the call.
    pub(crate) async fn after_failure(
        &self,
        progress: &mut Progress,
        node: &Arc<Node>,
        failure: Failure,
        charge: Charge,
    ) -> Result<(), ClientError> {
        let (nodes, leaders) = (self.nodes(), self.leaders());
        let kind = progress.kind;
        if failure.is_node_failure() {
            leaders.invalidate(kind.route, node.address());
        }
        match &failure {
            Failure::NotConnected(_) | Failure::Broken(_) if charge == Charge::Full => {
                nodes.failed(node);
            }
            Failure::TimedOut if !node.has_responded() => nodes.failed(node),
            Failure::NotConnected(_) | Failure::Broken(_) | Failure::TimedOut => {}
            Failure::Rejected(error) => {
                leaders.invalidate(kind.route, node.address());
                let (shard, leader) = reported_leader_of(error);
                leaders.learn(kind.route, shard, leader);
            }
        }
        let next = failure.next(kind.effect);
        let writes = kind.effect != Effect::Reads;
        progress.may_have_happened |= writes && failure.may_have_happened();
        let has_server_reason = failure.has_server_reason();
        let error = failure.into_error(node.address());
        if next == NextStep::GiveUp {
            return Err(progress.give_up(error));
        }
        let now = Instant::now();
        if charge == Charge::Full && !self.shared.budget.take(now) {
            let outcome_unknown = progress.may_have_happened;
            return Err(ClientError::RetryBudgetExhausted {
                last: Box::new(error),
                outcome_unknown,
            });
        }
        // A server's reason is more informative than a later timeout or connection error.
        if has_server_reason || progress.last.is_none() {
            progress.last = Some(Box::new(error));
        }
        progress.failed_at = Some(node.address().into());
        let wait = match next {
            NextStep::Follow(address) if progress.hints_followed < HINTS_FOLLOWED_MAX => {
                progress.hints_followed += 1;
                progress.hint = nodes.get_or_add(&address);
                Duration::ZERO
            }
            NextStep::After(requested) => {
                requested.max(progress.backoff.next_delay_with_jitter(rand::random()))
            }
            _ => progress.backoff.next_delay_with_jitter(rand::random()),
        };
        if now + wait >= progress.deadline {
            return Err(progress.deadline_exceeded());
        }
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }
}
