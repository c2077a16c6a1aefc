//! Read-only access to the vault move metadata in a replica of `_system`.

use std::collections::BTreeMap;

use ledger_meta::commands::EntityView;
use ledger_meta::commands::relocation::{RELOCATION_PREFIX, RelocationEntity};
use ledger_meta::commands::vault_move::{VAULT_MOVE_PREFIX, VaultMoveEntity};
use ledger_proof::ReadFault;
use ledger_proof::system_entity::{SystemEntity, VaultEntity, vault_key};
use ledger_shard_core::query::{self, Entity, EntityQuery, PageLimits, QueryError};
use ledger_types::{ShardId, VaultRef};

use super::Owner;
use crate::disk::Disk;
use crate::installation::marked_shards;
use crate::world::World;

/// The moves in progress and the owners of vaults, as one replica has them.
#[derive(Clone, Default)]
pub(super) struct Directory {
    /// Block height of `_system` on the replica that was read.
    pub(super) height: u64,
    pub(super) vault_moves: Vec<VaultMoveEntity>,
    pub(super) relocations: Vec<RelocationEntity>,
    pub(super) owners: BTreeMap<VaultRef, Owner>,
}

/// The entities of `_system` on a disk, as its commands see them.
pub(super) struct StoredEntities<'a>(pub(super) &'a Disk);

impl StoredEntities<'_> {
    fn entity(&self, key: &str) -> Result<Option<Entity>, QueryError> {
        Ok(query::entity(self.0, VaultRef::SYSTEM, key, None, 0)?.1)
    }

    fn entities(&self, prefix: &str) -> Result<Vec<Entity>, QueryError> {
        let vault = VaultRef::SYSTEM;
        let wanted =
            EntityQuery { vault, prefix, at_height: None, time_s: 0, include_expired: true };
        let all = usize::MAX;
        let limits = PageLimits { after: None, items_max: all, bytes_max: all, rows_max: all };
        Ok(query::entities(self.0, wanted, limits)?.items)
    }

    /// The entity with this key, if it is present.
    pub(super) fn read<E: SystemEntity>(&self, key: &str) -> Result<Option<E>, QueryError> {
        Ok(self.entity(key)?.map(|entity| decoded(&entity)))
    }

    fn list<E: SystemEntity>(&self, prefix: &str) -> Result<Vec<E>, QueryError> {
        Ok(self.entities(prefix)?.iter().map(decoded).collect())
    }
}

fn decoded<E: SystemEntity>(entity: &Entity) -> E {
    E::decode(&entity.value).expect("a command wrote it")
}

impl EntityView for StoredEntities<'_> {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        Ok(self.entity(key).map_err(read_fault)?.map(|entity| entity.value))
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let entities = self.entities(prefix).map_err(read_fault)?;
        let _ = entities.iter().all(|entity| visit(&entity.key, &entity.value));
        Ok(())
    }
}

fn read_fault(error: QueryError) -> ReadFault {
    match error {
        QueryError::Fault(fault) => fault,
        _ => ReadFault::Corrupt { what: "the local replica of _system has no state" },
    }
}

impl World {
    /// Reads the metadata from the `_system` replica in node slot `place`. It may be stale.
    pub(super) fn directory_at(&self, place: usize) -> Result<Directory, QueryError> {
        let disk = &self.nodes[place].disk;
        let is_partial = self.is_installing(place, ShardId::SYSTEM)
            || marked_shards(disk).contains(&ShardId::SYSTEM);
        if is_partial {
            return Err(QueryError::UnknownVault);
        }
        let entities = StoredEntities(disk);
        let mut owners = BTreeMap::new();
        for &(_, vault) in &self.clients.vaults {
            if let Some(entity) = entities.read::<VaultEntity>(&vault_key(vault))? {
                owners.insert(vault, (entity.shard, entity.owner_epoch));
            }
        }
        Ok(Directory {
            height: query::stored_row(disk, VaultRef::SYSTEM)?.height,
            vault_moves: entities.list(VAULT_MOVE_PREFIX)?,
            relocations: entities.list(RELOCATION_PREFIX)?,
            owners,
        })
    }
}
