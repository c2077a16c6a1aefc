//! `ForceGc`: removes expired entities immediately, from one vault, one namespace or all vaults.
//!
//! Entities are removed with the same commands as in regular background expiry.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_proof::system_entity::VaultState;
use ledger_proto::convert::ids;
use ledger_proto::method;
use ledger_proto::v1;
use ledger_router::Reach;
use ledger_shard::CommandResult;
use ledger_types::{NamespaceId, ShardId, VaultId, VaultRef};
use tokio::task::JoinSet;
use tonic::{Request, Response};

use super::vaults::{known_shard, writable_namespace};
use crate::api::service::Api;
use crate::background::expiry::{Removal, StopReason};
use crate::error::Failure;
use crate::routing::{Call, Destination, Owner, query_failure};

/// Maximum number of vaults that one request scans concurrently, across all nodes.
const CONCURRENT_VAULTS_MAX: usize = 8;
/// Number of vaults read from the metadata per batch.
const BATCH_VAULTS: usize = 1024;

/// The error message when clock skew prevents expiry.
const CLOCK_SKEW_MESSAGE: &str =
    "the clock of the vault's leader is skewed relative to a majority of nodes";

/// The set of vaults that a `ForceGc` request covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scope {
    Vault(VaultRef),
    /// All vaults of a namespace, including its own entities, or of all namespaces.
    Vaults(Option<NamespaceId>),
}

/// Results of a request that covers several vaults.
#[derive(Debug, Default)]
struct Tally {
    removed: u64,
    scanned: u64,
    /// Number of vaults that were not scanned completely.
    unfinished: u64,
    /// The error for the first unfinished vault.
    why: Option<String>,
}

impl Api {
    pub(crate) async fn force_gc(
        &self,
        request: Request<v1::ForceGcRequest>,
    ) -> Result<Response<v1::ForceGcResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        match scope(&message)? {
            Scope::Vault(vault) => self.remove_at_leader(&call, vault).await,
            Scope::Vaults(namespace) => self.remove_in_vaults(&call, namespace, message).await,
        }
    }

    async fn remove_at_leader(
        &self,
        call: &Call,
        vault: VaultRef,
    ) -> Result<Response<v1::ForceGcResponse>, Failure> {
        let message = v1::ForceGcRequest {
            namespace_id: Some(vault.namespace.into()),
            vault_id: Some(vault.vault.into()),
        };
        call.admit(vault, 1)?;
        let local = |owner| self.remove_locally(call, owner);
        call.serve(method::FORCE_GC, vault, message, local).await
    }

    /// Removes expired entities from a vault that this node leads. Covers all writes acknowledged before the request.
    async fn remove_locally(
        &self,
        call: &Call,
        owner: Owner,
    ) -> Result<v1::ForceGcResponse, Failure> {
        // If the request was forwarded, the response must reach the forwarding node in time.
        let until = Instant::now() + time_budget(call)?;
        let permit = tokio::time::timeout_at(until.into(), self.removals.acquire());
        let _permit = match permit.await {
            Ok(permit) => {
                permit.map_err(|_| Failure::Internal("the expiry semaphore is closed"))?
            }
            Err(_) => return Err(Failure::Deadline),
        };
        call.barrier(owner.shard).await?;
        let row = call.writable_row(owner)?;
        let Removal { removed, stopped } =
            call.context.expiry.remove_now(owner.vault, &row, until).await;
        match stopped.map(|reason| kept_failure(call, owner, reason)) {
            Some(failure) if removed == 0 => Err(failure),
            why => {
                let why = why.map(|failure| failure.to_string());
                let unfinished = u64::from(why.is_some());
                Ok(Tally { removed, scanned: 1, unfinished, why }.into_response())
            }
        }
    }

    /// Scans every vault on its leader, a few at a time, until shortly before the deadline.
    async fn remove_in_vaults(
        &self,
        call: &Call,
        namespace: Option<NamespaceId>,
        message: v1::ForceGcRequest,
    ) -> Result<Response<v1::ForceGcResponse>, Failure> {
        let until = Instant::now() + time_budget(call)?;
        // The per-vault requests originate on this node, so they may be forwarded even if the client's request was.
        let own = Arc::new(call.as_internal());
        let requested =
            namespace.map_or(VaultRef::SYSTEM, |id| VaultRef { namespace: id, vault: VaultId(0) });
        // Refresh the metadata to include recently created vaults, then reject an unknown or deleted namespace.
        own.refresh(requested).await?;
        if namespace.is_some() {
            known_shard(&call.context, requested)?;
        }
        let (mut tally, mut running, mut after) = (Tally::default(), JoinSet::new(), None);
        loop {
            let directory = &call.context.directory.copy;
            let Some(step) = directory.vaults(after, namespace, BATCH_VAULTS) else {
                return forward_force_gc(call, message).await;
            };
            after = step.last().map(|last| last.vault);
            let is_last = step.len() < BATCH_VAULTS;
            let active = step.into_iter().filter(|entity| entity.state == VaultState::Active);
            for vault in
                active.map(|entity| entity.vault).filter(|vault| *vault != VaultRef::SYSTEM)
            {
                if Instant::now() >= until {
                    tally.leave(vault, &Failure::Deadline);
                    continue;
                }
                if running.len() == CONCURRENT_VAULTS_MAX {
                    tally.take(running.join_next().await);
                }
                let (api, own) = (self.clone(), own.clone());
                running.spawn(async move { (vault, api.remove_at_leader(&own, vault).await) });
            }
            if is_last {
                break;
            }
        }
        while let Some(ended) = running.join_next().await {
            tally.take(Some(ended));
        }
        Ok(call.respond(ShardId::SYSTEM, tally.into_response()))
    }
}

type VaultRemoval = (VaultRef, Result<Response<v1::ForceGcResponse>, Failure>);

impl Tally {
    fn take(&mut self, ended: Option<Result<VaultRemoval, tokio::task::JoinError>>) {
        let Some(ended) = ended else { return };
        match ended.expect("a removal does not panic") {
            (_, Ok(response)) => {
                let response = response.into_inner();
                self.removed += response.expired_count;
                self.scanned += response.vaults_scanned;
                if !response.success {
                    self.unfinished += 1;
                    self.why.get_or_insert(response.message);
                }
            }
            // The vault was deleted after it was listed, and its entities with it.
            (_, Err(failure)) if has_ended(&failure) => {}
            (vault, Err(failure)) => self.leave(vault, &failure),
        }
    }

    fn leave(&mut self, vault: VaultRef, failure: &Failure) {
        self.unfinished += 1;
        self.why.get_or_insert_with(|| format!("vault {vault}: {failure}"));
    }

    fn into_response(self) -> v1::ForceGcResponse {
        let Tally { removed, scanned, unfinished, why } = self;
        let mut message = format!("{removed} expired entities removed, {scanned} vaults scanned");
        if let Some(why) = why {
            write!(message, "; {unfinished} incomplete, retry the request: {why}")
                .expect("writing to a String cannot fail");
        }
        v1::ForceGcResponse {
            success: unfinished == 0,
            message,
            expired_count: removed,
            vaults_scanned: scanned,
        }
    }
}

/// Forwards the entire `ForceGc` request, because this node's metadata cache does not hold all vaults.
async fn forward_force_gc(
    call: &Call,
    message: v1::ForceGcRequest,
) -> Result<Response<v1::ForceGcResponse>, Failure> {
    match call.destination(VaultRef::SYSTEM, Reach::Leader, 0).await? {
        Destination::Remote(remote) => call
            .forward(method::FORCE_GC, remote, message)
            .await
            .map_err(|failure| failure.into_retryable("the removal is not confirmed")),
        Destination::Local(_) => {
            Err(Failure::not_ready("the local copy of the metadata is incomplete"))
        }
    }
}

fn scope(message: &v1::ForceGcRequest) -> Result<Scope, Failure> {
    match message.vault_id {
        Some(_) => {
            Ok(Scope::Vault(ids::writable_vault_ref(message.namespace_id, message.vault_id)?))
        }
        None if message.namespace_id.is_none() => Ok(Scope::Vaults(None)),
        None => Ok(Scope::Vaults(Some(writable_namespace(message.namespace_id)?))),
    }
}

/// The time within which a request must finish, so that its response arrives before the deadline.
fn time_budget(call: &Call) -> Result<Duration, Failure> {
    Ok(call.deadline.check()? * 9 / 10)
}

fn has_ended(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::DeletedVault(_)
            | Failure::DeletedNamespace
            | Failure::UnknownVault(_)
            | Failure::UnknownNamespace
    )
}

fn kept_failure(call: &Call, owner: Owner, reason: StopReason) -> Failure {
    match reason {
        StopReason::Time => Failure::Deadline,
        StopReason::Clocks => Failure::not_ready(CLOCK_SKEW_MESSAGE),
        StopReason::Query(error) => query_failure(error),
        StopReason::Rejected(rejection) => {
            call.rejected(owner.shard, rejection).into_retryable("the removal is not confirmed")
        }
        StopReason::NotCommitted(CommandResult::WrongShard { owner_epoch }) => {
            Failure::WrongShard { owner_epoch }
        }
        StopReason::NotCommitted(CommandResult::UnknownVault) => Failure::UnknownVault(owner.vault),
        StopReason::NotCommitted(CommandResult::VaultDeleted) => Failure::deleted(owner.vault),
        StopReason::NotCommitted(_) => {
            Failure::Internal("unexpected result type for an expiry command")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(namespace: Option<i64>, vault: Option<i64>) -> v1::ForceGcRequest {
        v1::ForceGcRequest {
            namespace_id: namespace.map(|id| v1::NamespaceId { id }),
            vault_id: vault.map(|id| v1::VaultId { id }),
        }
    }

    #[test]
    fn scope_is_vault_namespace_or_cluster() {
        let scope = |namespace, vault| scope(&message(namespace, vault));
        assert_eq!(scope(Some(3), Some(7)).unwrap(), Scope::Vault(VaultRef::new(3, 7)));
        assert_eq!(scope(Some(3), Some(0)).unwrap(), Scope::Vault(VaultRef::new(3, 0)));
        assert_eq!(scope(Some(3), None).unwrap(), Scope::Vaults(Some(NamespaceId(3))));
        assert_eq!(scope(None, None).unwrap(), Scope::Vaults(None));
        assert!(matches!(scope(Some(0), None), Err(Failure::SystemNamespace)));
        assert!(matches!(scope(Some(0), Some(0)), Err(Failure::SystemNamespace)));
        assert!(matches!(scope(None, Some(7)), Err(Failure::Field { .. })));
        assert!(matches!(scope(Some(-3), None), Err(Failure::Field { .. })));
    }

    #[test]
    fn tally_reports_completed_and_unfinished_vaults() {
        let ended = |outcome| Some(Ok((VaultRef::new(3, 7), outcome)));
        let response = |expired_count, success| v1::ForceGcResponse {
            success,
            message: "half".to_owned(),
            expired_count,
            vaults_scanned: 1,
        };
        let mut tally = Tally::default();
        tally.take(ended(Ok(Response::new(response(4, true)))));
        tally.take(ended(Err(Failure::DeletedVault(VaultRef::new(3, 7)))));
        tally.take(None);
        let reported = tally.into_response();
        assert_eq!(
            (reported.success, reported.expired_count, reported.vaults_scanned),
            (true, 4, 1)
        );
        let mut tally = Tally::default();
        tally.take(ended(Ok(Response::new(response(2, false)))));
        tally.take(ended(Err(Failure::Overloaded)));
        let reported = tally.into_response();
        assert_eq!(
            (reported.success, reported.expired_count, reported.vaults_scanned),
            (false, 2, 1)
        );
        assert!(reported.message.contains("2 incomplete") && reported.message.ends_with("half"));
    }
}
