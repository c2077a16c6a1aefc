//! `CheckIntegrity` and `RecoverVault`: verify and repair a replica's copy of a vault.
//!
//! A check reads one view of the store on a separate thread until the request's deadline, so it never delays the
//! driver, apply or request threads. `RecoverVault` does not wait for the repair, which may take as long as copying a
//! shard; the caller polls instead.

use std::sync::Arc;
use std::time::Instant;

use ledger_proto::convert::ids;
use ledger_proto::{method, v1};
use ledger_router::Reach;
use ledger_shard::QueryError;
use ledger_shard::integrity::{self, CheckError, Report};
use ledger_types::VaultRef;
use tonic::{Request, Response};

use super::vaults;
use crate::api::service::Api;
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::{Call, Destination, query_failure};
use crate::signing::quarantine::Repair;

impl Api {
    /// Checks this node's own replica, even if quarantined. Without one, forwards the request to a node with a replica.
    pub(crate) async fn check_integrity(
        &self,
        request: Request<v1::CheckIntegrityRequest>,
    ) -> Result<Response<v1::CheckIntegrityResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        if !holds(&call.context, vault)? {
            return match call.destination(vault, Reach::AnyReplica, 0).await? {
                Destination::Remote(remote) => call
                    .forward(method::CHECK_INTEGRITY, remote, message)
                    .await
                    .map_err(|failure| {
                        failure.into_retryable("the response to the integrity check was lost")
                    }),
                Destination::Local(_) => Err(no_state_error()),
            };
        }
        let Ok(permit) = self.checks.clone().try_acquire_owned() else {
            return Err(Failure::Overloaded);
        };
        // If the request was forwarded, the response must reach the forwarding node in time.
        let until = Instant::now() + call.deadline.check()? * 9 / 10;
        let (context, is_full) = (call.context.clone(), message.full_check);
        let checking = tokio::task::spawn_blocking(move || {
            let _held = permit;
            let view = context.reader.view();
            // Check again after creating the view, so that it contains no rows that a snapshot is replacing.
            if !holds(&context, vault)? {
                return Err(no_state_error());
            }
            let report = integrity::check(&view, vault, is_full, &|| Instant::now() < until);
            report.map_err(check_failure)
        });
        let report =
            checking.await.map_err(|_| Failure::Internal("the integrity check task failed"))??;
        let shard = report.row.owner;
        Ok(call.respond(shard, integrity_response(&call.context, vault, report)))
    }
}

/// True if this node has a replica of the vault's shard and that replica's state is readable.
fn holds(context: &Arc<NodeContext>, vault: VaultRef) -> Result<bool, Failure> {
    match context.reader.tip(vault) {
        Ok(row) if row.status.is_deleted() => Err(Failure::deleted(vault)),
        Ok(row) => Ok(context.shards.is_readable(row.owner)),
        Err(QueryError::UnknownVault) => Ok(false),
        Err(error) => Err(query_failure(error)),
    }
}

fn no_state_error() -> Failure {
    Failure::not_ready("the local replica of the vault has no state")
}

fn check_failure(error: CheckError) -> Failure {
    match error {
        CheckError::Query(error) => query_failure(error),
        CheckError::Stopped => Failure::Deadline,
        CheckError::TooManyKeys { keys, max } => Failure::Limit {
            field: "full_check".to_owned(),
            limit: "replay_keys_max",
            actual: keys,
            max,
        },
    }
}

fn integrity_response(
    context: &NodeContext,
    vault: VaultRef,
    report: Report,
) -> v1::CheckIntegrityResponse {
    let tip = report.row.height;
    let mut issues: Vec<v1::IntegrityIssue> = report
        .issues
        .into_iter()
        .map(|issue| v1::IntegrityIssue {
            block_height: issue.height,
            issue_type: issue.kind.name().to_owned(),
            description: issue.detail,
        })
        .collect();
    if context.signing.quarantine.holds(vault) {
        issues.push(v1::IntegrityIssue {
            block_height: tip,
            issue_type: "quarantined".to_owned(),
            description: "a quorum of the shard signed a different history".to_owned(),
        });
    }
    v1::CheckIntegrityResponse {
        healthy: issues.is_empty(),
        issues,
        node_id: Some(v1::NodeId { id: context.identity.name.clone() }),
        block_height: tip,
    }
}

impl Api {
    /// Requests a repair of the local replica of the vault, and reports its progress.
    pub(crate) async fn recover_vault(
        &self,
        request: Request<v1::RecoverVaultRequest>,
    ) -> Result<Response<v1::RecoverVaultResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let context = &call.context;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        vaults::known_shard(context, vault)?;
        let repair = context.signing.quarantine.request_repair(vault, message.force);
        let (health, output) = state_of(repair);
        let row = context.reader.tip(vault).ok().filter(|_| repair.is_none());
        Ok(Response::new(v1::RecoverVaultResponse {
            success: health != v1::VaultHealthProto::Diverged,
            message: output.to_owned(),
            health_status: health.into(),
            final_height: row.as_ref().map_or(0, |row| row.height),
            final_state_root: row.map(|row| row.state_root.into()),
        }))
    }
}

/// The vault's health on this node, with a human-readable explanation.
fn state_of(repair: Option<Repair>) -> (v1::VaultHealthProto, &'static str) {
    match repair {
        None => (v1::VaultHealthProto::Healthy, "the vault is not in quarantine on this node"),
        Some(Repair::Due(_) | Repair::Requested | Repair::Running) => {
            (v1::VaultHealthProto::Recovering, "the vault is being rebuilt from another node")
        }
        Some(Repair::StillDiffers) => (
            v1::VaultHealthProto::Diverged,
            "the state of the shard's leader also differs from the signed history; audit the vault",
        ),
        Some(Repair::SignedOther) => (
            v1::VaultHealthProto::Diverged,
            "this node signed a conflicting history of the vault; restart it with an empty data directory",
        ),
    }
}
