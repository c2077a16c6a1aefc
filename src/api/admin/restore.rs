//! `RestoreVault` and `RestoreBlocks`: restore the vaults of a snapshot with their original IDs and blocks.
//!
//! Blocks are validated before they are proposed. A restore cannot overwrite a vault that is in use: the state machine
//! rejects anything but the next block of the vault's own chain.

use ledger_meta::commands::Retention;
use ledger_meta::commands::{RestoreVault, SystemCommand, SystemResult};
use ledger_proof::system_entity::RetentionMode;
use ledger_proto::convert::ids;
use ledger_proto::method;
use ledger_proto::v1;
use ledger_router::VaultLookup;
use ledger_shard::{CommandKind, CommandResult, FinishRestore, RestoreBlocks, RestoreProgress};
use ledger_types::VaultRef;
use tonic::{Request, Response};

use super::metadata_change::change_directory;
use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, Owner};

impl Api {
    pub(crate) async fn restore_vault(
        &self,
        request: Request<v1::RestoreVaultRequest>,
    ) -> Result<Response<v1::RestoreVaultResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let command = SystemCommand::RestoreVault(RestoreVault {
            vault: ids::writable_vault_ref(message.namespace_id, message.vault_id)?,
            name: ids::namespace_name(message.name.clone())?,
            retention: match message.retention_blocks {
                0 => Retention::KEEP_ALL,
                blocks => Retention { mode: RetentionMode::KeepBlocks, blocks },
            },
            log_epoch: message.log_epoch,
            next_namespace: message.next_namespace_id,
            next_vault: message.next_vault_id,
        });
        let local = |owner| local_owner(&call, owner, &command);
        let restored = call.serve(method::RESTORE_VAULT, VaultRef::SYSTEM, message, local).await;
        restored
            .map_err(|failure| failure.into_retryable("the creation of the vault is not confirmed"))
    }

    pub(crate) async fn restore_blocks(
        &self,
        request: Request<v1::RestoreBlocksRequest>,
    ) -> Result<Response<v1::RestoreBlocksResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::writable_vault_ref(message.namespace_id, message.vault_id)?;
        let blocks = message.blocks.clone();
        // A block that cannot be applied must not enter the log.
        RestoreBlocks::decode(&RestoreBlocks::with_encoded(0, 0, &blocks))
            .map_err(|error| Failure::field("blocks", error.to_string()))?;
        let end = message.end.as_ref().map(end).transpose()?;
        let local = |owner| restore_locally(&call, owner, &blocks, end.as_deref());
        let restored = call.serve(method::RESTORE_BLOCKS, vault, message, local).await;
        restored
            .map_err(|failure| failure.into_retryable("the restore of the blocks is not confirmed"))
    }
}

/// Registers the vault in the metadata. Runs on the leader of `_system`.
async fn local_owner(
    call: &Call,
    owner: Owner,
    command: &SystemCommand,
) -> Result<v1::RestoreVaultResponse, Failure> {
    match change_directory(call, owner, command).await? {
        SystemResult::VaultToRestore { log_epoch, created, .. } => {
            Ok(v1::RestoreVaultResponse { log_epoch, created })
        }
        _ => Err(Failure::Internal("unexpected result type for restoring a vault")),
    }
}

fn end(wire: &v1::RestoreEnd) -> Result<Vec<u8>, Failure> {
    let finish = FinishRestore {
        height: wire.height,
        block_hash: ids::digest("end.block_hash", wire.block_hash.as_ref())?,
        checkpoint_hash: ids::digest("end.checkpoint_hash", wire.checkpoint_hash.as_ref())?,
        who: wire.who.clone(),
        why: wire.why.clone(),
    };
    let body = finish.encode();
    let checked = FinishRestore::decode(&body);
    checked.map(|_| body).map_err(|error| Failure::field("end", error.to_string()))
}

/// Proposes the restored blocks, then the end of the restore, to the vault's shard, which this node leads.
async fn restore_locally(
    call: &Call,
    owner: Owner,
    blocks: &[u8],
    end: Option<&[u8]>,
) -> Result<v1::RestoreBlocksResponse, Failure> {
    // Log epoch 0 means that the vault does not come from a snapshot.
    let entity = match call.context.directory.copy.vault(owner.vault) {
        VaultLookup::Known(entity) if entity.log_epoch > 0 => entity,
        _ => {
            return Err(Failure::field(
                "vault_id",
                "vault_id does not refer to a vault that is being restored",
            ));
        }
    };
    let body = RestoreBlocks::with_encoded(entity.log_epoch, entity.retention_blocks, blocks);
    let mut progress = restored(call.propose(owner, CommandKind::RestoreBlocks, &body).await?)?;
    if let Some(end) = end {
        progress = restored(call.propose(owner, CommandKind::FinishRestore, end).await?)?;
    }
    let RestoreProgress { blocks, is_finished: finished } = progress;
    Ok(v1::RestoreBlocksResponse { blocks, finished })
}

fn restored(result: CommandResult) -> Result<RestoreProgress, Failure> {
    match result {
        CommandResult::Restored(restored) => {
            restored.map_err(|rejection| Failure::field("blocks", rejection.to_string()))
        }
        _ => Err(Failure::Internal("unexpected result type for restoring blocks")),
    }
}
