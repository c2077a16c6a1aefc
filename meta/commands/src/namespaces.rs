//! Commands that create, rename and delete namespaces.
//!
//! Namespace names and IDs are unique in the cluster.

use ledger_proof::system_entity::{
    NamespaceEntity, NamespaceNameEntity, NamespaceState, VaultEntity, VaultState, namespace_key,
    namespace_name_key, vault_key,
};
use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{InvalidInput, NamespaceId, ShardId, VaultId, VaultRef};

use crate::draft::Draft;
use crate::entity::{
    DeletionEntity, FIRST_OWNER_EPOCH, NAMESPACE_SEQUENCE, PUBLIC_ID_MAX, namespace_deletion_key,
};
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range};
use crate::result::{PlanError, SystemRejection, SystemResult, increment, reject_if};
use crate::vaults::{Retention, begin_deletion, place};

/// Assigns an id to a namespace, and a shard to the vault of its own entities.
///
/// Fields: `name (u16 len) ‖ option of shard u64`, an option being `0x00` or `0x01 ‖ value`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateNamespace {
    /// The namespace's name, unique in the cluster.
    pub name: String,
    /// The data shard for the namespace's vault 0; `None` selects a shard with few vaults.
    pub shard: Option<ShardId>,
}

/// Checks a namespace's name: not empty, no NUL, at most [`NAME_BYTES_MAX`] bytes.
pub fn check_namespace_name(text: &str) -> Result<(), InvalidInput> {
    let field = "name";
    ledger_types::check_client_string(field, text)?;
    if text.len() > NAME_BYTES_MAX {
        return Err(InvalidInput::TooLong { field, len: text.len(), max: NAME_BYTES_MAX });
    }
    Ok(())
}

impl MetadataCommand for CreateNamespace {
    const ADDS_DATA: bool = true;

    fn check(&self) -> Result<(), InvalidCommand> {
        Ok(check_namespace_name(&self.name)?)
    }

    ledger_proof::fields!(name, shard);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        // Check the name first: allocation skips caller-chosen IDs, and a rejected command would repeat that work.
        check_free(&self.name, draft)?;
        let id = loop {
            let id = NamespaceId(draft.draw(NAMESPACE_SEQUENCE)?);
            reject_if(id.0 > PUBLIC_ID_MAX, SystemRejection::IdsExhausted)?;
            if draft.get::<NamespaceEntity>(&namespace_key(id))?.is_none() {
                break id;
            }
        };
        create(id, &self.name, self.shard, draft)
    }
}

/// Rejects the command if the name is in use.
fn check_free(name: &str, draft: &Draft<'_>) -> Result<(), PlanError> {
    match draft.get::<NamespaceNameEntity>(&namespace_name_key(name))? {
        Some(named) => Err(SystemRejection::NamespaceNameTaken { namespace: named.id }.into()),
        None => Ok(()),
    }
}

/// Creates a namespace and its vault 0. The ID and the name must be unused.
fn create(id: NamespaceId, name: &str, shard: Option<ShardId>, draft: &mut Draft<'_>) -> Reply {
    let own_vault = VaultRef { namespace: id, vault: VaultId(0) };
    let shard = place(own_vault, shard, Retention::KEEP_ALL, draft)?;
    draft.add_namespace(id, name);
    let owner_epoch = FIRST_OWNER_EPOCH;
    Ok(SystemResult::NamespaceCreated { namespace: id, shard, owner_epoch })
}

/// Creates a namespace with a caller-chosen ID, which makes retries idempotent.
///
/// Fields: `id u64 ‖ name (u16 len)`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateNamespaceAs {
    /// The namespace's ID, at least 1.
    pub id: NamespaceId,
    /// The namespace's name, unique in the cluster.
    pub name: String,
}

impl MetadataCommand for CreateNamespaceAs {
    const ADDS_DATA: bool = true;

    fn check(&self) -> Result<(), InvalidCommand> {
        check_range("namespace", self.id.0, 1..=PUBLIC_ID_MAX)?;
        Ok(check_namespace_name(&self.name)?)
    }

    ledger_proof::fields!(id, name);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let namespace = self.id;
        let Some(entity) = draft.get::<NamespaceEntity>(&namespace_key(namespace))? else {
            check_free(&self.name, draft)?;
            return create(namespace, &self.name, None, draft);
        };
        if entity.state != NamespaceState::Active {
            return Err(SystemRejection::NamespaceDeleted { namespace }.into());
        }
        reject_if(entity.name != self.name, SystemRejection::NamespaceIdTaken { namespace })?;
        let own: VaultEntity = draft.expect(&vault_key(VaultRef::new(namespace.0, 0)))?;
        let VaultEntity { shard, owner_epoch, .. } = own;
        Ok(SystemResult::NamespaceCreated { namespace, shard, owner_epoch })
    }
}

/// Renames a namespace. The old name becomes available immediately.
///
/// Fields: `namespace u64 ‖ name (u16 len)`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RenameNamespace {
    /// Namespace to rename.
    pub namespace: NamespaceId,
    /// The new name, unique in the cluster.
    pub name: String,
}

impl MetadataCommand for RenameNamespace {
    fn check(&self) -> Result<(), InvalidCommand> {
        Ok(check_namespace_name(&self.name)?)
    }

    ledger_proof::fields!(namespace, name);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let RenameNamespace { namespace, name } = self;
        let (namespace, key) = (*namespace, namespace_key(*namespace));
        let entity = draft.active_namespace(namespace)?;
        if entity.name == *name {
            return Ok(SystemResult::NamespaceRenamed { namespace });
        }
        check_free(name, draft)?;
        draft.delete(namespace_name_key(&entity.name));
        draft.put(namespace_name_key(name), &NamespaceNameEntity { id: namespace });
        let (name, config_version) =
            (name.clone(), increment(entity.config_version, "config version")?);
        draft.put(key, &NamespaceEntity { name, config_version, ..entity });
        Ok(SystemResult::NamespaceRenamed { namespace })
    }
}

/// Upper limit when counting the live vaults of a namespace.
pub const LIVE_VAULTS_COUNTED_MAX: u64 = 10_000;

/// Deletes a namespace that has no vaults, together with its own entities. Vaults that clients use must be deleted
/// first, one by one. The id is never used again; the name is free once the deletion is finished.
///
/// Fields: `namespace u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeleteNamespace {
    /// Namespace to delete.
    pub namespace: NamespaceId,
}

impl MetadataCommand for DeleteNamespace {
    ledger_proof::fields!(namespace);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let time_ns = draft.time_ns;
        let namespace = self.namespace;
        let key = namespace_key(namespace);
        let entity = draft.namespace(namespace)?;
        if entity.state != NamespaceState::Active {
            let deletion: DeletionEntity = draft.expect(&namespace_deletion_key(namespace))?;
            let deleted_at_ns = deletion.deleted_at_ns;
            return Ok(SystemResult::NamespaceDeleting { namespace, deleted_at_ns });
        }
        let vault = VaultRef::new(namespace.0, 0);
        let own: VaultEntity = draft.expect(&vault_key(vault))?;
        reject_if(own.state == VaultState::Creating, SystemRejection::VaultCreating { vault })?;
        draft.check_not_moving(vault)?;
        let vaults = draft.live_vaults(namespace, LIVE_VAULTS_COUNTED_MAX)?;
        reject_if(vaults > 0, SystemRejection::NamespaceNotEmpty { namespace, vaults })?;
        begin_deletion(&own, draft);
        let deletion = DeletionEntity { deleted_at_ns: time_ns };
        draft.put(namespace_deletion_key(namespace), &deletion);
        let (state, config_version) =
            (NamespaceState::Deleting, increment(entity.config_version, "config version")?);
        draft.put(key, &NamespaceEntity { state, config_version, ..entity });
        Ok(SystemResult::NamespaceDeleting { namespace, deleted_at_ns: time_ns })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::{Script, run};

    #[test]
    fn namespace_creation_assigns_id_and_places_vault_0() {
        run("found a b c              => founded
             shards 2 factor=3        => 2 shards, new: 1 2
             namespace acme           => namespace 1 on shard 1
             namespace globex         => namespace 2 on shard 2
             namespace initech on=2   => namespace 3 on shard 2
             get namespace/1          => namespace 1 acme Active
             get namespace-name/acme  => namespace 1
             get vault/1/0            => vault 1/0 on 1 epoch 1 Creating
             get pending/1/0          => pending 1/0 on 1 epoch 1
             get sequence/vault/1     => next 1
             get shard-vaults/2       => 2 vaults
             keys shard-by-load/      => shard-by-load/00000000000000000001/00000000000000000001 shard-by-load/00000000000000000002/00000000000000000002");
    }

    #[test]
    fn names_are_unique_and_shards_must_be_data_shards() {
        run("found a             => founded
             namespace acme      => refused: there is no data shard yet
             shards 1 factor=1   => 1 shards, new: 1
             namespace acme      => namespace 1 on shard 1
             namespace acme      => refused: the name is already used by namespace 1
             namespace b on=0    => refused: shard 0 is not a data shard of this cluster
             namespace b on=9    => refused: shard 9 is not a data shard of this cluster
             namespace b         => namespace 2 on shard 1");
    }

    #[test]
    fn names_are_checked_before_they_enter_the_log() {
        assert_eq!(check_namespace_name(""), Err(InvalidInput::Empty { field: "name" }));
        let nul = InvalidInput::Nul { field: "name", offset: 1 };
        assert_eq!(check_namespace_name("a\0"), Err(nul));
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        let error = InvalidInput::TooLong { field: "name", len: long.len(), max: NAME_BYTES_MAX };
        assert_eq!(check_namespace_name(&long), Err(error));
        assert_eq!(check_namespace_name(&long[1..]), Ok(()));
        assert_eq!(check_namespace_name("Größe / 1"), Ok(()));
    }

    const ONE_SHARD: &str = "found a            => founded
                             shards 1 factor=1  => 1 shards, new: 1";

    #[test]
    fn namespace_with_chosen_id_is_idempotent_and_skipped_by_allocation() {
        let mut script = Script::new(ONE_SHARD);
        script.run(
            "namespace acme id=2           => namespace 2 on shard 1
             namespace acme id=2           => namespace 2 on shard 1, nothing changed
             namespace acme id=3           => refused: the name is already used by namespace 2
             namespace globex id=2         => refused: namespace 2 already exists with a different name
             get namespace/2               => namespace 2 acme Active
             get vault/2/0                 => vault 2/0 on 1 epoch 1 Creating
             namespace globex              => namespace 1 on shard 1
             namespace initech             => namespace 3 on shard 1
             namespace hooli id=3          => refused: namespace 3 already exists with a different name
             namespace hooli id=9223372036854775807  => namespace 9223372036854775807 on shard 1",
        );
        script.set_namespace_state(NamespaceId(2), NamespaceState::Deleting);
        script.run("namespace acme id=2  => refused: namespace 2 is deleted");
    }

    #[test]
    fn namespace_id_must_be_in_public_range() {
        let is_valid = |id| {
            let command = CreateNamespaceAs { id: NamespaceId(id), name: "acme".to_owned() };
            command.check().is_ok()
        };
        assert!(!is_valid(0) && is_valid(1) && is_valid(PUBLIC_ID_MAX) && !is_valid(1 << 63));
    }

    #[test]
    fn namespace_rename_frees_the_old_name() {
        run("found a               => founded
             shards 1 factor=1     => 1 shards, new: 1
             namespace acme        => namespace 1 on shard 1
             namespace globex      => namespace 2 on shard 1
             rename 1 globex       => refused: the name is already used by namespace 2
             rename 3 initech      => refused: namespace 3 does not exist
             rename 1 acme         => renamed 1, nothing changed
             rename 1 initech      => renamed 1
             get namespace/1       => namespace 1 initech Active
             get namespace-name/acme     => none
             get namespace-name/initech  => namespace 1
             rename 2 acme         => renamed 2
             active 1/0 epoch=1    => active 1/0 epoch 1
             delete-namespace 1    => namespace 1 deleted
             rename 1 hooli        => refused: namespace 1 is deleted
             deleted 1/0 epoch=1   => ended 1/0
             get namespace-name/initech  => none
             get namespace-name/acme     => namespace 2");
    }

    const ONE_NAMESPACE: &str = "found a            => founded
                                 shards 1 factor=1  => 1 shards, new: 1
                                 namespace acme     => namespace 1 on shard 1";

    #[test]
    fn namespace_deletion_deletes_vault_0_and_frees_the_name() {
        let mut script = Script::new(ONE_NAMESPACE);
        script.run(
            "delete-namespace 1          => refused: vault 1/0 is still being created
             active 1/0 epoch=1          => active 1/0 epoch 1
             delete-namespace 1          => namespace 1 deleted
             get namespace/1             => namespace 1 acme Deleting
             get vault/1/0               => vault 1/0 on 1 epoch 1 Deleting
             get deletion/namespace/1    => deleted
             namespace acme              => refused: the name is already used by namespace 1
             vault 1                     => refused: namespace 1 is deleted
             delete-namespace 1          => namespace 1 deleted, nothing changed
             deleted 1/0 epoch=1         => ended 1/0
             get namespace/1             => namespace 1 acme Deleted
             get namespace-name/acme     => none
             get shard-vaults/1          => 0 vaults
             delete-namespace 1          => namespace 1 deleted, nothing changed
             namespace acme              => namespace 2 on shard 1
             get namespace-name/acme     => namespace 2
             deleted 1/0 epoch=1         => ended 1/0, nothing changed
             get namespace-name/acme     => namespace 2
             delete-namespace 7          => refused: namespace 7 does not exist",
        );
    }

    #[test]
    fn namespace_with_vaults_cannot_be_deleted() {
        let mut script = Script::new(ONE_NAMESPACE);
        script.run(
            "active 1/0 epoch=1   => active 1/0 epoch 1
             vault 1              => vault 1/1 on 1 epoch 1 pending created
             vault 1              => vault 1/2 on 1 epoch 1 pending created
             active 1/1 epoch=1   => active 1/1 epoch 1
             namespace b          => namespace 2 on shard 1
             delete-namespace 1   => refused: namespace 1 has 2 vaults; delete them first
             delete-vault 1/1     => vault 1/1 deleted
             delete-namespace 1   => refused: namespace 1 has 1 vaults; delete them first
             active 1/2 epoch=1   => active 1/2 epoch 1
             delete-vault 1/2     => vault 1/2 deleted
             delete-namespace 1   => namespace 1 deleted
             deleted 1/0 epoch=1  => ended 1/0
             deleted 1/2 epoch=1  => ended 1/2
             get shard-vaults/1   => 2 vaults",
        );
    }
}
