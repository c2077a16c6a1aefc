//! The common request loop: route, execute locally or forward once, and retry if the route was stale.
//!
//! The loop also waits for a vault that is moving to another shard and adds the leader headers, so handlers contain
//! only their own logic. A request is never retried if it could take effect twice. A write that reached the vault's
//! previous owner is safe to retry: it was rejected, not applied.

use std::time::Duration;

use ledger_proof::system_entity::{SystemEntity as _, VaultEntity};
use ledger_proto::internal::LookupVaultRequest;
use ledger_proto::internal::peer_client::PeerClient;
use ledger_proto::method::{BoundedMessage, Effect, Method};
use ledger_router::{Reach, RouteRequest, VaultLookup};
use ledger_types::{Backoff, ShardId, VaultRef};
use prost::Message;
use tonic::{Request, Response};

use super::call::Call;
use super::destination::{Destination, RemoteNode, RouteAttempts};
use super::ownership::Owner;
use crate::error::Failure;

/// Maximum routes tried per request. During a leadership change, several nodes in turn may reject it.
const ROUTES_MAX: u32 = 8;
/// Backoff before the third attempt. Doubles with each further one.
const ROUTE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), ROUTING_TIMEOUT);
/// No further route is tried after this time, which leaves the client time to try another node.
const ROUTING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a request waits in total for vaults that are moving.
const MOVING_WAIT_MAX: Duration = Duration::from_secs(2);
/// Backoff before retrying the new owner, which adopts the vault with its next entry but may have no leader.
const ADOPTION_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(2), Duration::from_millis(128));
/// How long a request waits for this node's copy of the metadata to catch up.
const DIRECTORY_WAIT_MAX: Duration = Duration::from_secs(1);

impl Call {
    /// Executes a request on the leader of the vault's shard: with `local` if that is this node.
    pub(crate) async fn serve<Q, A, L>(
        &self,
        method: Method<Q, A>,
        vault: VaultRef,
        message: Q,
        local: impl Fn(Owner) -> L,
    ) -> Result<Response<A>, Failure>
    where
        Q: BoundedMessage + Message + Clone + 'static,
        A: BoundedMessage + Message,
        L: Future<Output = Result<A, Failure>>,
    {
        let effect = method.rpc().effect;
        if effect == Effect::Reads {
            self.admit(vault, 1)?;
        }
        let mut attempts = RouteAttempts::begin();
        loop {
            let outcome = match self.destination(vault, Reach::Leader, attempts.before).await? {
                Destination::Local(owner) => {
                    let response = local(owner).await.and_then(|response| self.fitting(response));
                    response.map(|response| self.respond(owner.shard, response))
                }
                Destination::Remote(remote) => {
                    let shard = remote.shard;
                    let response = self.forward(method, remote, message.clone()).await;
                    response.map_err(|failure| self.repeatable(failure, effect, shard))
                }
            };
            match outcome {
                Err(failure) => self.reroute(failure, vault, &mut attempts).await?,
                done => return done,
            }
        }
    }

    /// Prepares a retry after a failure caused by a stale route. Returns the failure if it has another cause, or if the
    /// attempt limit or the routing timeout is reached.
    pub(crate) async fn reroute(
        &self,
        failure: Failure,
        vault: VaultRef,
        attempts: &mut RouteAttempts,
    ) -> Result<(), Failure> {
        if self.await_owner(&failure, vault, attempts).await {
            return Ok(());
        }
        let Ok(remaining) = self.deadline.check() else { return Err(failure) };
        // Leave retries of a forwarded request to the forwarding node.
        let routes_max = if self.is_forwarded { 2 } else { ROUTES_MAX };
        let is_over =
            attempts.before + 1 >= routes_max || attempts.begun.elapsed() >= ROUTING_TIMEOUT;
        if !failure.is_stale_route() || is_over {
            return Err(failure);
        }
        if matches!(failure, Failure::WrongShard { .. }) {
            self.refresh(vault).await?;
        } else if attempts.before > 0 {
            let pause = ROUTE_BACKOFF.delay(attempts.before - 1);
            tokio::time::sleep(pause.min(remaining)).await;
        }
        attempts.before += 1;
        Ok(())
    }

    /// After a shard rejected a request because the vault is moving, waits until the local metadata reaches the epoch
    /// in the rejection. Returns false if there is no epoch, if the forwarding node does the waiting, or on timeout.
    async fn await_owner(
        &self,
        failure: &Failure,
        vault: VaultRef,
        attempts: &mut RouteAttempts,
    ) -> bool {
        let Failure::WrongShard { owner_epoch: Some(epoch) } = *failure else { return false };
        let Ok(remaining) = self.deadline.check() else { return false };
        let waited = attempts.begun.elapsed();
        if self.is_forwarded || waited >= MOVING_WAIT_MAX {
            return false;
        }
        let mut revisions = self.context.directory.subscribe();
        let known = revisions.wait_for(|_| match self.context.directory.copy.vault(vault) {
            VaultLookup::Known(entity) => entity.owner_epoch >= epoch,
            // An uncached vault is looked up by the next routing attempt.
            _ => true,
        });
        let time_max = remaining.min(MOVING_WAIT_MAX - waited);
        if tokio::time::timeout(time_max, known).await.is_err() {
            return false;
        }
        tokio::time::sleep(ADOPTION_BACKOFF.delay(attempts.waits)).await;
        attempts.waits += 1;
        true
    }

    /// Updates the local metadata to what the leader of `_system` knows about the vault now.
    pub(crate) async fn refresh(&self, vault: VaultRef) -> Result<(), Failure> {
        // The lookup originates on this node, so it may be forwarded even if the client's request was.
        let request = self.route(VaultRef::SYSTEM, Reach::Leader, 0);
        let request = RouteRequest { forwarded: false, ..request };
        let revision = match self.resolve(&request).await? {
            Destination::Local(_) => match self.local_row(VaultRef::SYSTEM) {
                // `_system` has no block yet.
                Err(Failure::WrongShard { .. }) => 0,
                row => row?.height,
            },
            Destination::Remote(remote) => self.look_up(remote, vault).await?,
        };
        let time = self.deadline.check()?.min(DIRECTORY_WAIT_MAX);
        if self.context.directory.wait_revision(revision, time).await {
            return Ok(());
        }
        Err(Failure::not_ready("the local copy of the metadata is stale"))
    }

    /// Looks up the vault on another node and returns the metadata revision of the response.
    async fn look_up(&self, remote: RemoteNode, vault: VaultRef) -> Result<u64, Failure> {
        let mut client = PeerClient::new(remote.channel);
        let (namespace, number) = (vault.namespace.0, vault.vault.0);
        let mut request = Request::new(LookupVaultRequest { namespace, vault: number });
        request.set_timeout(self.deadline.check()?);
        let response = match client.lookup_vault(request).await {
            Ok(response) => response.into_inner(),
            Err(status) => {
                self.context.leaders.suspect(remote.shard, remote.leader.node);
                let what =
                    format!("failed to look up the vault in the metadata: {}", status.message());
                return Err(Failure::NotReady { what });
            }
        };
        if let Some(entry) = response.entry.filter(|entry| !entry.deleted) {
            let entity = VaultEntity::decode(&entry.value).map_err(|_| {
                Failure::Internal("failed to decode the vault metadata returned by another node")
            })?;
            self.context.directory.copy.correct_vault(response.revision, entity);
        }
        Ok(response.revision)
    }

    /// Treats a lost response to an idempotent request as a stale route, so that the request is retried.
    pub(super) fn repeatable(&self, failure: Failure, effect: Effect, shard: ShardId) -> Failure {
        match (failure, effect) {
            (Failure::OutcomeUnknown, Effect::Reads | Effect::WritesOnce)
                if self.deadline.check().is_ok() =>
            {
                Failure::NotLeader { shard, leader: None }
            }
            (Failure::OutcomeUnknown, Effect::Reads) => Failure::Deadline,
            (failure, _) => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adoption_backoff_bounds_retries() {
        let mut waited = Duration::ZERO;
        let attempts = (0..).take_while(|waits| {
            waited += ADOPTION_BACKOFF.delay(*waits);
            waited < MOVING_WAIT_MAX
        });
        assert!(attempts.count() < 25);
    }
}
