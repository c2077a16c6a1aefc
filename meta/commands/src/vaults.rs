//! Commands that create, place and delete vaults.
//!
//! Vault IDs are never reused: a deleted vault's record is kept permanently to prevent that.

use ledger_proof::encoding::{DecodeError, Field, Reader, Writer};
use ledger_proof::system_entity::{
    NamespaceEntity, NamespaceState, RetentionMode, SequenceEntity, VaultEntity, VaultState,
    namespace_key, namespace_name_key, sequence_key, vault_key,
};
use ledger_types::{NamespaceId, OwnerEpoch, ShardId, VaultId, VaultRef};

use crate::draft::Draft;
use crate::entity::{
    DeletionEntity, FIRST_OWNER_EPOCH, PUBLIC_ID_MAX, PendingEntity, pending_key,
    vault_deletion_key, vault_sequence,
};
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range};
use crate::result::{PlanError, SystemFault, SystemRejection, SystemResult, increment, reject_if};

/// Retention policy for a vault's block bodies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// The retention mode.
    pub mode: RetentionMode,
    /// Number of most recent blocks to retain; 0 if all blocks are retained.
    pub blocks: u64,
}

impl Retention {
    /// Retention that keeps every block body.
    pub const KEEP_ALL: Retention = Retention { mode: RetentionMode::KeepAll, blocks: 0 };

    pub(crate) fn check(self) -> Result<(), InvalidCommand> {
        let blocks = match self.mode {
            RetentionMode::KeepAll => 0..=0,
            RetentionMode::KeepBlocks => 1..=u64::MAX,
        };
        check_range("retention_blocks", self.blocks, blocks)
    }
}

impl Field for Retention {
    fn write_field(&self, out: &mut Writer<'_>) {
        out.u8(self.mode as u8);
        out.u64(self.blocks);
    }

    fn read_field(reader: &mut Reader<'_>, _: &'static str) -> Result<Retention, DecodeError> {
        let mode = match reader.u8("retention mode")? {
            code if code == RetentionMode::KeepAll as u8 => RetentionMode::KeepAll,
            code if code == RetentionMode::KeepBlocks as u8 => RetentionMode::KeepBlocks,
            value => {
                let field = "retention mode";
                return Err(DecodeError::UnknownValue { field, value: value.into() });
            }
        };
        Ok(Retention { mode, blocks: reader.u64("retention blocks")? })
    }
}

/// Assigns an id and a shard to a vault; the shard then makes its first block.
///
/// Fields: `namespace u64 ‖ option of chosen vault u64 ‖ retention mode u8 ‖ retention blocks u64`, an option being
/// `0x00` or `0x01 ‖ value`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreateVault {
    /// Namespace in which the vault is created.
    pub namespace: NamespaceId,
    /// The vault's id if the caller chose it; otherwise the namespace's next one is used.
    pub vault: Option<VaultId>,
    /// Retention policy for block bodies. An existing vault keeps its own rule.
    pub retention: Retention,
}

impl MetadataCommand for CreateVault {
    const ADDS_DATA: bool = true;

    fn check(&self) -> Result<(), InvalidCommand> {
        if self.vault.is_some_and(|vault| vault.0 > PUBLIC_ID_MAX) {
            return Err(InvalidCommand::OutOfRange { field: "vault", min: 1, max: PUBLIC_ID_MAX });
        }
        self.retention.check()
    }

    ledger_proof::fields!(namespace, vault, retention);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let namespace = draft.active_namespace(self.namespace)?.id;
        let vault = match self.vault {
            Some(vault) => vault,
            None => next_vault_id(namespace, draft)?,
        };
        let vault = VaultRef { namespace, vault };
        if let Some(entity) = draft.get::<VaultEntity>(&vault_key(vault))? {
            return existing(&entity);
        }
        let shard = place(vault, None, self.retention, draft)?;
        let owner_epoch = FIRST_OWNER_EPOCH;
        Ok(SystemResult::VaultPlaced { vault, shard, owner_epoch, pending: true, created: true })
    }
}

fn existing(entity: &VaultEntity) -> Reply {
    let VaultEntity { vault, shard, owner_epoch, .. } = *entity;
    let pending = match entity.state {
        VaultState::Creating => true,
        VaultState::Active => false,
        VaultState::Deleting | VaultState::Deleted => {
            return Err(SystemRejection::VaultDeleted { vault }.into());
        }
    };
    Ok(SystemResult::VaultPlaced { vault, shard, owner_epoch, pending, created: false })
}

/// The namespace's lowest id that was neither assigned nor chosen before. Skipped ids are never checked again.
fn next_vault_id(namespace: NamespaceId, draft: &mut Draft<'_>) -> Result<VaultId, PlanError> {
    let sequence = sequence_key(&vault_sequence(namespace));
    let SequenceEntity { next: mut id } = draft.expect(&sequence)?;
    loop {
        reject_if(id > PUBLIC_ID_MAX, SystemRejection::IdsExhausted)?;
        let vault = VaultRef { namespace, vault: VaultId(id) };
        if draft.get::<VaultEntity>(&vault_key(vault))?.is_none() {
            draft.put(sequence, &SequenceEntity { next: increment(id, "next ID")? });
            return Ok(vault.vault);
        }
        id = increment(id, "next ID")?;
    }
}

/// Assigns a new vault to the requested data shard, or to one with few vaults.
pub(crate) fn place(
    vault: VaultRef,
    wanted: Option<ShardId>,
    retention: Retention,
    draft: &mut Draft<'_>,
) -> Result<ShardId, PlanError> {
    let shard = match wanted {
        Some(shard) => {
            reject_if(draft.is_transit(shard)?, SystemRejection::ShardRelocates { shard })?;
            shard
        }
        None => draft.shard_for(vault)?.ok_or(SystemRejection::NoShard)?,
    };
    reject_if(!draft.count_vault(shard)?, SystemRejection::UnknownShard { shard })?;
    let owner_epoch = FIRST_OWNER_EPOCH;
    let entity = VaultEntity {
        vault,
        shard,
        owner_epoch,
        log_epoch: 0,
        state: VaultState::Creating,
        created_at_ns: draft.time_ns,
        retention: retention.mode,
        retention_blocks: retention.blocks,
    };
    draft.put(vault_key(vault), &entity);
    draft.put(pending_key(vault), &PendingEntity { vault, shard, owner_epoch });
    Ok(shard)
}

/// Records that a vault's shard has made its first block.
///
/// Fields: `namespace u64 ‖ vault u64 ‖ owner epoch u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActivateVault {
    /// Vault to activate.
    pub vault: VaultRef,
    /// The owner epoch under which the block was made.
    pub owner_epoch: OwnerEpoch,
}

impl MetadataCommand for ActivateVault {
    ledger_proof::fields!(vault, owner_epoch);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let vault = self.vault;
        let entity = draft.vault(vault)?;
        if matches!(entity.state, VaultState::Deleting | VaultState::Deleted) {
            return Err(SystemRejection::VaultDeleted { vault }.into());
        }
        check_owner_epoch(&entity, self.owner_epoch)?;
        draft.put(vault_key(vault), &VaultEntity { state: VaultState::Active, ..entity });
        draft.delete(pending_key(vault));
        Ok(SystemResult::VaultActivated { vault, owner_epoch: self.owner_epoch })
    }
}

/// Deletes a vault for clients; its shard then seals it. The vault of a namespace's own entities is deleted with its
/// namespace.
///
/// Fields: `namespace u64 ‖ vault u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeleteVault {
    /// Vault to delete; must not be vault 0.
    pub vault: VaultRef,
}

impl MetadataCommand for DeleteVault {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_range("vault", self.vault.vault.0, 1..=u64::MAX)
    }

    ledger_proof::fields!(vault);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let (vault, namespace) = (self.vault, self.vault.namespace);
        let is_in_use = draft.namespace(namespace)?.state == NamespaceState::Active;
        let Some(entity) = draft.get::<VaultEntity>(&vault_key(vault))? else {
            reject_if(is_in_use, SystemRejection::UnknownVault { vault })?;
            return Err(SystemRejection::NamespaceDeleted { namespace }.into());
        };
        let deleted_at_ns = match entity.state {
            VaultState::Creating => return Err(SystemRejection::VaultCreating { vault }.into()),
            VaultState::Active => {
                draft.check_not_moving(vault)?;
                begin_deletion(&entity, draft);
                draft.time_ns
            }
            VaultState::Deleting | VaultState::Deleted => {
                let deletion: DeletionEntity = draft.expect(&vault_deletion_key(vault))?;
                deletion.deleted_at_ns
            }
        };
        Ok(SystemResult::VaultDeleting { vault, deleted_at_ns })
    }
}

/// Marks an active vault as deleted and leaves sealing it to its shard.
pub(crate) fn begin_deletion(entity: &VaultEntity, draft: &mut Draft<'_>) {
    let VaultEntity { vault, shard, owner_epoch, .. } = *entity;
    draft.put(vault_key(vault), &VaultEntity { state: VaultState::Deleting, ..entity.clone() });
    draft.put(pending_key(vault), &PendingEntity { vault, shard, owner_epoch });
    let deletion = DeletionEntity { deleted_at_ns: draft.time_ns };
    draft.put(vault_deletion_key(vault), &deletion);
}

/// Records that a vault's shard has sealed it. For a namespace's vault 0 it also ends the namespace, and only then is
/// its name free.
///
/// Fields: `namespace u64 ‖ vault u64 ‖ owner epoch u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FinishDeleteVault {
    /// Vault that its shard has sealed.
    pub vault: VaultRef,
    /// Owner epoch under which the vault was sealed.
    pub owner_epoch: OwnerEpoch,
}

impl MetadataCommand for FinishDeleteVault {
    ledger_proof::fields!(vault, owner_epoch);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let vault = self.vault;
        let entity = draft.vault(vault)?;
        check_owner_epoch(&entity, self.owner_epoch)?;
        match entity.state {
            VaultState::Creating | VaultState::Active => {
                return Err(SystemRejection::VaultNotDeleting { vault }.into());
            }
            VaultState::Deleting => {
                draft.uncount_vault(entity.shard)?;
                draft.put(vault_key(vault), &VaultEntity { state: VaultState::Deleted, ..entity });
                draft.delete(pending_key(vault));
                if vault.vault == VaultId(0) {
                    end_namespace(vault, draft)?;
                }
            }
            VaultState::Deleted => {}
        }
        Ok(SystemResult::VaultDeletionFinished { vault })
    }
}

/// Completes a namespace's deletion after its vault 0 has been sealed.
fn end_namespace(own: VaultRef, draft: &mut Draft<'_>) -> Result<(), SystemFault> {
    let key = namespace_key(own.namespace);
    let entity: NamespaceEntity = draft.expect(&key)?;
    draft.delete(namespace_name_key(&entity.name));
    let config_version = increment(entity.config_version, "config version")?;
    draft.put(key, &NamespaceEntity { state: NamespaceState::Deleted, config_version, ..entity });
    Ok(())
}

/// Rejects a report that refers to a different owner epoch of the vault.
fn check_owner_epoch(entity: &VaultEntity, owner_epoch: OwnerEpoch) -> Result<(), PlanError> {
    let VaultEntity { vault, owner_epoch: current, .. } = *entity;
    reject_if(current != owner_epoch, SystemRejection::OtherOwnerEpoch { vault, current })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    const TWO_SHARDS: &str = "found a            => founded
                              shards 2 factor=1  => 2 shards, new: 1 2
                              namespace acme     => namespace 1 on shard 1";

    #[test]
    fn vaults_get_the_next_id_on_the_least_loaded_shard() {
        let mut script = Script::new(TWO_SHARDS);
        script.run(
            "vault 1              => vault 1/1 on 2 epoch 1 pending created
             vault 1              => vault 1/2 on 1 epoch 1 pending created
             vault 1              => vault 1/3 on 2 epoch 1 pending created
             get vault/1/3        => vault 1/3 on 2 epoch 1 Creating
             get pending/1/3      => pending 1/3 on 2 epoch 1
             get sequence/vault/1 => next 4
             get shard-vaults/1   => 2 vaults",
        );
    }

    #[test]
    fn new_vaults_are_spread_over_less_loaded_half_of_shards() {
        let mut script = Script::new(
            "found a              => founded
             shards 6 factor=1    => 6 shards, new: 1 2 3 4 5 6
             namespace acme       => namespace 1 on shard 2",
        );
        script.run(
            "vault 1              => vault 1/1 on 4 epoch 1 pending created
             vault 1              => vault 1/2 on 1 epoch 1 pending created
             vault 1              => vault 1/3 on 5 epoch 1 pending created
             vault 1              => vault 1/4 on 1 epoch 1 pending created
             vault 1              => vault 1/5 on 3 epoch 1 pending created",
        );
    }

    #[test]
    fn chosen_ids_are_kept_and_skipped() {
        let mut script = Script::new(TWO_SHARDS);
        script.run(
            "vault 1 id=1                    => vault 1/1 on 2 epoch 1 pending created
             vault 1 id=3                    => vault 1/3 on 1 epoch 1 pending created
             vault 1 id=1                    => vault 1/1 on 2 epoch 1 pending, nothing changed
             vault 1 id=0                    => vault 1/0 on 1 epoch 1 pending, nothing changed
             vault 1                         => vault 1/2 on 2 epoch 1 pending created
             vault 1                         => vault 1/4 on 1 epoch 1 pending created
             vault 1 id=9223372036854775807  => vault 1/9223372036854775807 on 2 epoch 1 pending created
             active 1/1 epoch=1              => active 1/1 epoch 1
             vault 1 id=1                    => vault 1/1 on 2 epoch 1, nothing changed",
        );
    }

    #[test]
    fn create_vault_rejects_deleted_vaults_and_namespaces() {
        let mut script = Script::new(TWO_SHARDS);
        script.run(
            "vault 1 id=5         => vault 1/5 on 2 epoch 1 pending created
             vault 2              => refused: namespace 2 does not exist
             vault 0              => refused: namespace 0 does not exist",
        );
        script.set_vault_state(VaultRef::new(1, 5), VaultState::Deleted);
        script.run("vault 1 id=5  => refused: vault 1/5 is deleted");
        script.set_namespace_state(NamespaceId(1), NamespaceState::Deleting);
        script.run("vault 1       => refused: namespace 1 is deleted");
    }

    #[test]
    fn create_vault_fails_when_ids_are_exhausted() {
        let mut script = Script::new(TWO_SHARDS);
        let last = SequenceEntity { next: PUBLIC_ID_MAX };
        script.put("sequence/vault/1", &last);
        script.run(
            "vault 1  => vault 1/9223372036854775807 on 2 epoch 1 pending created
             vault 1  => refused: all IDs are exhausted",
        );
    }

    #[test]
    fn numbers_out_of_range_never_enter_the_log() {
        let namespace = NamespaceId(1);
        let rejected = |vault: Option<u64>, mode, blocks| {
            let (vault, retention) = (vault.map(VaultId), Retention { mode, blocks });
            CreateVault { namespace, vault, retention }.check().is_err()
        };
        assert!(rejected(Some(PUBLIC_ID_MAX + 1), RetentionMode::KeepAll, 0));
        assert!(rejected(None, RetentionMode::KeepAll, 1));
        assert!(rejected(None, RetentionMode::KeepBlocks, 0));
        assert!(!rejected(Some(PUBLIC_ID_MAX), RetentionMode::KeepBlocks, 1));
    }

    #[test]
    fn activate_vault_is_idempotent() {
        let mut script = Script::new(TWO_SHARDS);
        script.run(
            "active 1/0 epoch=1  => active 1/0 epoch 1
             get vault/1/0       => vault 1/0 on 1 epoch 1 Active
             get pending/1/0     => none
             active 1/0 epoch=1  => active 1/0 epoch 1, nothing changed",
        );
    }

    #[test]
    fn activate_vault_rejects_wrong_epoch_or_vault() {
        let mut script = Script::new(TWO_SHARDS);
        script.run(
            "active 1/0 epoch=2  => refused: epoch mismatch: vault 1/0 is at owner epoch 1
             active 1/1 epoch=1  => refused: vault 1/1 does not exist",
        );
        script.set_vault_state(VaultRef::new(1, 0), VaultState::Deleting);
        script.run("active 1/0 epoch=1  => refused: vault 1/0 is deleted");
    }

    const NEW_VAULT: &str = "found a             => founded
                             shards 1 factor=1   => 1 shards, new: 1
                             namespace acme      => namespace 1 on shard 1
                             active 1/0 epoch=1  => active 1/0 epoch 1
                             vault 1             => vault 1/1 on 1 epoch 1 pending created";

    #[test]
    fn delete_vault_is_idempotent_and_schedules_sealing() {
        let mut script = Script::new(NEW_VAULT);
        script.run(
            "delete-vault 1/1        => refused: vault 1/1 is still being created
             active 1/1 epoch=1      => active 1/1 epoch 1
             delete-vault 1/1        => vault 1/1 deleted
             get vault/1/1           => vault 1/1 on 1 epoch 1 Deleting
             get pending/1/1         => pending 1/1 on 1 epoch 1
             get deletion/vault/1/1  => deleted
             get shard-vaults/1      => 2 vaults
             delete-vault 1/1        => vault 1/1 deleted, nothing changed
             active 1/1 epoch=1      => refused: vault 1/1 is deleted
             vault 1 id=1            => refused: vault 1/1 is deleted
             vault 1                 => vault 1/2 on 1 epoch 1 pending created",
        );
    }

    #[test]
    fn delete_vault_reports_whether_vault_or_namespace_is_missing() {
        let mut script = Script::new(NEW_VAULT);
        script.run(
            "delete-vault 1/7  => refused: vault 1/7 does not exist
             delete-vault 9/1  => refused: namespace 9 does not exist",
        );
        script.set_namespace_state(NamespaceId(1), NamespaceState::Deleted);
        script.run("delete-vault 1/7  => refused: namespace 1 is deleted");
        let own = DeleteVault { vault: VaultRef::new(1, 0) };
        assert!(own.check().is_err(), "vault 0 is deleted only with its namespace");
    }

    const TWO_VAULTS: &str = "found a             => founded
                              shards 2 factor=1   => 2 shards, new: 1 2
                              namespace acme      => namespace 1 on shard 1
                              active 1/0 epoch=1  => active 1/0 epoch 1
                              vault 1             => vault 1/1 on 2 epoch 1 pending created
                              active 1/1 epoch=1  => active 1/1 epoch 1";

    #[test]
    fn finish_delete_is_idempotent_and_decrements_shard_load() {
        let mut script = Script::new(TWO_VAULTS);
        script.run(
            "deleted 1/1 epoch=1  => refused: vault 1/1 is not being deleted
             delete-vault 1/1     => vault 1/1 deleted
             deleted 1/1 epoch=2  => refused: epoch mismatch: vault 1/1 is at owner epoch 1
             deleted 1/1 epoch=1  => ended 1/1
             get vault/1/1        => vault 1/1 on 2 epoch 1 Deleted
             get pending/1/1      => none
             get shard-vaults/2   => 0 vaults
             keys shard-by-load/  => shard-by-load/00000000000000000000/00000000000000000002 shard-by-load/00000000000000000001/00000000000000000001
             deleted 1/1 epoch=1  => ended 1/1, nothing changed
             delete-vault 1/1     => vault 1/1 deleted, nothing changed
             deleted 1/9 epoch=1  => refused: vault 1/9 does not exist
             vault 1              => vault 1/2 on 2 epoch 1 pending created
             get namespace/1      => namespace 1 acme Active",
        );
    }
}
