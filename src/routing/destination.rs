//! Resolves where a request is executed: on this node, or on another one.
//!
//! The router decides from the metadata cache and the leader hints. This module checks its decision against the local
//! replica, and waits briefly for an election or for a new vault's first block.

use std::time::{Duration, Instant};

use ledger_router::{Reach, Route, RouteError, RouteRequest, Target, decide};
use ledger_types::{ShardId, VaultRef};

use super::call::Call;
use super::ownership::Owner;
use crate::error::Failure;
use crate::transport::channels::NodeChannel;

/// How long a request waits for a shard to elect a leader before it is rejected.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Interval between checks whether a transient failure has cleared.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a request waits for a new vault's first block.
const ACTIVE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Another node that executes a request.
#[derive(Debug)]
pub(crate) struct RemoteNode {
    pub shard: ShardId,
    pub leader: Target,
    pub(super) channel: NodeChannel,
}

/// The routes tried for one request.
pub(crate) struct RouteAttempts {
    /// Number of routes tried before the current one.
    pub(crate) before: u32,
    /// How often the request has waited for a vault that was moving.
    pub(super) waits: u32,
    pub(super) begun: Instant,
}

impl RouteAttempts {
    /// Starts tracking the attempts of a new request.
    pub(crate) fn begin() -> RouteAttempts {
        RouteAttempts { before: 0, waits: 0, begun: Instant::now() }
    }
}

/// The routing destination of a request.
#[derive(Debug)]
pub(crate) enum Destination {
    /// Execute on this node, under the given vault owner.
    Local(Owner),
    /// Forward to another node.
    Remote(RemoteNode),
}

impl Call {
    /// Decides which node serves a request for the vault. If the vault is not in the local metadata, refreshes it once
    /// from the leader of `_system`. Waits briefly for transient failures to clear.
    pub(crate) async fn destination(
        &self,
        vault: VaultRef,
        reach: Reach,
        attempt: u32,
    ) -> Result<Destination, Failure> {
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
    pub(crate) fn local_owner(&self, vault: VaultRef) -> Option<Owner> {
        match self.try_resolve(&self.route(vault, Reach::Leader, 0)) {
            Ok(Destination::Local(owner)) => Some(owner),
            _ => None,
        }
    }

    pub(super) fn route(&self, vault: VaultRef, reach: Reach, attempt: u32) -> RouteRequest {
        let (local, forwarded) = (self.local(), self.is_forwarded);
        RouteRequest { vault, reach, local, forwarded, attempt }
    }

    /// Resolves the route, and waits for transient failures to clear.
    pub(super) async fn resolve(&self, request: &RouteRequest) -> Result<Destination, Failure> {
        let started = Instant::now();
        // The forwarding node can try other nodes while a shard has no leader.
        let leader_wait_max = if request.forwarded { Duration::ZERO } else { LEADER_WAIT_MAX };
        loop {
            let (blocker, wait_max) = match self.try_resolve(request) {
                Err(failure @ Failure::NotReady { .. }) => (failure, ACTIVE_WAIT_MAX),
                Err(failure @ Failure::NotLeader { leader: None, .. }) => {
                    (failure, leader_wait_max)
                }
                resolved => return resolved,
            };
            let remaining = self.deadline.check()?;
            if started.elapsed() >= wait_max {
                return Err(blocker);
            }
            tokio::time::sleep(POLL_INTERVAL.min(remaining)).await;
        }
    }

    pub(super) fn try_resolve(&self, request: &RouteRequest) -> Result<Destination, Failure> {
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
                    // Route as if there were no local replica: it has no valid state of the shard before its first
                    // snapshot, nor while one is installed.
                    return self.try_resolve(&RouteRequest { reach: Reach::Leader, ..*request });
                }
                Ok(Destination::Local(Owner { vault, shard, epoch: owner_epoch }))
            }
            Ok(Route::Forward { target, shard }) => self.remote(shard, target),
            Ok(Route::Lookup { vault }) => Err(Failure::UnknownVault(vault)),
            Err(RouteError::NoLeader { shard }) if !context.shards.is_readable(shard) => {
                let failure = self.no_route(RouteError::NoLeader { shard });
                let target = self.other_voter(shard, request.attempt).ok_or(failure)?;
                self.remote(shard, target)
            }
            Err(error) => Err(self.no_route(error)),
        }
    }
}
