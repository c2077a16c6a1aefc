//! `DeleteVault` and `DeleteNamespace`.
//!
//! A vault is reported as deleted only once its shard rejects all requests for it, so that even a node with stale
//! metadata cannot serve it. The data is purged later, in the background.

use std::time::Duration;

use ledger_meta::commands::{DeleteNamespace, DeleteVault, SystemCommand, SystemResult};
use ledger_proof::system_entity::VaultState;
use ledger_proto::convert::{ids, times};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_router::VaultLookup;
use ledger_types::{VaultId, VaultRef};
use tonic::{Request, Response};

use super::metadata_change::change_directory;
use super::vaults::writable_namespace;
use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, Owner};

/// Timeout for the vault's shard to apply the deletion, which usually takes a few milliseconds.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Deletion is idempotent, so an attempt with an unknown outcome can simply be retried.
const NOT_CONFIRMED: &str = "the deletion is not confirmed";

impl Api {
    pub(crate) async fn delete_vault(
        &self,
        request: Request<v1::DeleteVaultRequest>,
    ) -> Result<Response<v1::DeleteVaultResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::writable_vault_ref(message.namespace_id, message.vault_id)?;
        if vault.vault == VaultId(0) {
            let problem = "vault 0 holds the namespace's own entities and can only be deleted with the namespace";
            return Err(Failure::field("vault_id", problem));
        }
        let command = SystemCommand::DeleteVault(DeleteVault { vault });
        let local = async |owner| {
            let deleted_at_ns = delete_locally(&call, owner, &command).await?;
            Ok(v1::DeleteVaultResponse { deleted_at: Some(times::timestamp(deleted_at_ns)) })
        };
        let deleted = call.serve(method::DELETE_VAULT, VaultRef::SYSTEM, message, local).await;
        deleted.map_err(|failure| failure.into_retryable(NOT_CONFIRMED))
    }

    pub(crate) async fn delete_namespace(
        &self,
        request: Request<v1::DeleteNamespaceRequest>,
    ) -> Result<Response<v1::DeleteNamespaceResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let namespace = writable_namespace(message.namespace_id)?;
        let command = SystemCommand::DeleteNamespace(DeleteNamespace { namespace });
        let local = async |owner| {
            let deleted_at_ns = delete_locally(&call, owner, &command).await?;
            Ok(v1::DeleteNamespaceResponse { deleted_at: Some(times::timestamp(deleted_at_ns)) })
        };
        let deleted = call.serve(method::DELETE_NAMESPACE, VaultRef::SYSTEM, message, local).await;
        deleted.map_err(|failure| failure.into_retryable(NOT_CONFIRMED))
    }
}

/// Changes the metadata, then waits until the vault's shard has applied the deletion. Returns when the deletion began,
/// in Unix nanoseconds.
async fn delete_locally(
    call: &Call,
    owner: Owner,
    command: &SystemCommand,
) -> Result<u64, Failure> {
    let (vault, deleted_at_ns) = match change_directory(call, owner, command).await? {
        SystemResult::VaultDeleting { vault, deleted_at_ns } => (vault, deleted_at_ns),
        SystemResult::NamespaceDeleting { namespace, deleted_at_ns } => {
            (VaultRef::new(namespace.0, 0), deleted_at_ns)
        }
        _ => return Err(Failure::Internal("unexpected result type for a deletion")),
    };
    wait_for_shard(call, vault).await?;
    Ok(deleted_at_ns)
}

/// Waits until the local metadata shows that the vault's shard has applied the deletion. This node leads `_system`, so
/// its vault lifecycle controller drives the deletion.
async fn wait_for_shard(call: &Call, vault: VaultRef) -> Result<(), Failure> {
    let cache = &call.context.directory;
    // If the request was forwarded, the response must reach the forwarding node in time.
    let time = (call.deadline.check()? * 3 / 4).min(SHARD_TIMEOUT);
    let is_ended = || {
        matches!(cache.copy.vault(vault), VaultLookup::Known(entity)
            if entity.state == VaultState::Deleted)
    };
    match cache.wait_until(time, is_ended).await {
        true => Ok(()),
        false => Err(Failure::not_ready(
            "the vault's shard has not confirmed the deletion yet; retry the request",
        )),
    }
}
