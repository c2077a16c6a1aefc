//! Applies full loads and deltas from `_system` to the metadata cache.
//!
//! Only the entities that routing uses are decoded. Updates are atomic: a revision gap or a malformed entity is
//! reported and changes nothing. The result of a vault lookup never replaces newer data.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledger_proof::system_entity::{
    AUTH_ENABLED_KEY, CLUSTER_KEY, ClusterEntity, GrantEntity, NamespaceEntity,
    NamespaceNameEntity, NodeEntity, RecoveryEntity, ShardEntity, SystemEntity, TombstoneEntity,
    VaultEntity, bundle_key, grant_key, namespace_key, node_key, recovery_key, shard_key,
    tombstone_key, vault_key,
};
use ledger_proof::{DecodeError, TrustBundle};
use ledger_types::{NamespaceId, NodeId, ReplicaId, ShardId, VaultRef};
use lru::LruCache;
use thiserror::Error;

use super::{CachedVault, Directory, Tables, VaultScope, VaultTable};

/// One metadata entity at some revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntityChange {
    /// The entity's key.
    pub key: String,
    /// The entity's encoded value; `None` if the entity was deleted.
    pub value: Option<Vec<u8>>,
}

/// Changes from one revision to a later one. A revision is a height of `_system`'s chain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delta {
    /// The delta contains every change after this revision.
    pub base: u64,
    /// The revision after the delta.
    pub revision: u64,
    /// The changed entities as they are at `revision`, without duplicates.
    pub changes: Vec<EntityChange>,
}

/// Why a metadata update was not applied.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum DirectoryError {
    #[error(
        "metadata revision gap: the cache is at revision {have}, but the delta starts after {base}"
    )]
    Gap { have: u64, base: u64 },
    /// A value does not match its key or cannot be decoded.
    #[error("malformed metadata entity {key}: {source}")]
    Malformed { key: String, source: DecodeError },
}

impl Directory {
    /// Replaces the content with all entities of a revision. Returns false and changes nothing if the cache holds a
    /// newer revision. Errors change nothing.
    pub fn replace(
        &self,
        revision: u64,
        entities: &[EntityChange],
    ) -> Result<bool, DirectoryError> {
        self.replace_tables(revision, entities, VaultTable::clear)
    }

    /// Like [`Directory::replace`], but the entities include every vault, and the cache holds all vaults from then on.
    /// Used when the node gains a replica of `_system`.
    pub fn replace_with_all_vaults(
        &self,
        revision: u64,
        entities: &[EntityChange],
    ) -> Result<bool, DirectoryError> {
        let begin = |vaults: &mut VaultTable| *vaults = VaultTable::new(VaultScope::All);
        self.replace_tables(revision, entities, begin)
    }

    fn replace_tables(
        &self,
        revision: u64,
        entities: &[EntityChange],
        begin: impl FnOnce(&mut VaultTable),
    ) -> Result<bool, DirectoryError> {
        let changes = typed(entities)?;
        let mut tables = self.tables.write();
        if revision < tables.revision {
            return Ok(false);
        }
        *tables = Tables::default();
        let mut vaults = self.vaults.lock();
        begin(&mut vaults);
        tables.take(revision, changes, &mut vaults);
        self.note_access(&tables);
        Ok(true)
    }

    /// Copies the authorization mode into the atomic flag that every request reads.
    fn note_access(&self, tables: &Tables) {
        if tables.cluster.is_some() {
            self.is_authorization_enabled.store(tables.access.is_enforced(), Ordering::Relaxed);
        }
    }

    /// Resets the revision to 0, for example because a peer forged it. The content stays until the next full load,
    /// which may have a lower revision.
    pub fn retract(&self) {
        self.tables.write().revision = 0;
    }

    /// Drops all cached vaults and switches to an LRU cache of the given capacity. Called when the node loses its
    /// replica of `_system`.
    pub fn forget_vaults(&self, cached: NonZeroUsize) {
        *self.vaults.lock() = VaultTable::new(VaultScope::Cached(cached));
    }

    /// Applies a delta. Returns false and changes nothing if the cache is already at or beyond its revision. Errors
    /// change nothing; after a gap the caller must fetch the missing deltas or the full content.
    pub fn apply_delta(&self, delta: &Delta) -> Result<bool, DirectoryError> {
        assert!(delta.base < delta.revision, "a delta must advance the revision");
        let mut tables = self.tables.write();
        if delta.revision <= tables.revision {
            return Ok(false);
        }
        if delta.base > tables.revision {
            return Err(DirectoryError::Gap { have: tables.revision, base: delta.base });
        }
        let changes = typed(&delta.changes)?;
        tables.take(delta.revision, changes, &mut self.vaults.lock());
        self.note_access(&tables);
        Ok(true)
    }

    /// Caches a vault that was looked up on another node at `revision`. Older data never replaces newer. Does nothing
    /// in a cache that holds all vaults, which receives the change as a delta.
    pub fn learn_vault(&self, revision: u64, entity: VaultEntity) {
        if let VaultTable::Cached(vaults) = &mut *self.vaults.lock() {
            let known = vaults.peek(&entity.vault);
            if known.is_none_or(|known| known.revision <= revision) {
                vaults.put(entity.vault, CachedVault { entity, revision });
            }
        }
    }

    /// Like `learn_vault`, but overwrites the cached entity regardless of its revision. Used after that entity routed a
    /// request to a shard that does not own the vault.
    pub fn correct_vault(&self, revision: u64, entity: VaultEntity) {
        if let VaultTable::Cached(vaults) = &mut *self.vaults.lock() {
            vaults.put(entity.vault, CachedVault { entity, revision });
        }
    }
}

impl Tables {
    fn take(&mut self, revision: u64, changes: Vec<TypedChange>, vaults: &mut VaultTable) {
        for change in changes {
            match change {
                TypedChange::Cluster(cluster) => self.cluster = cluster.map(Arc::new),
                TypedChange::Node(id, node) => set(&mut self.nodes, id, node.map(Arc::new)),
                TypedChange::Shard(id, shard) => set(&mut self.shards, id, shard.map(Arc::new)),
                TypedChange::Namespace(id, namespace) => {
                    set(&mut self.namespaces, id, namespace.map(Arc::new));
                }
                TypedChange::NamespaceName(name, id) => set(&mut self.namespace_names, name, id),
                TypedChange::Bundle(sequence, bundle) => {
                    set(&mut self.bundles, sequence, bundle.map(Arc::new));
                }
                TypedChange::Tombstone(shard, replica_id, stone) => {
                    set(&mut self.tombstones, (shard, replica_id), stone);
                }
                TypedChange::Grant(key, grant) => {
                    Arc::make_mut(&mut self.access).set_grant(key, grant);
                }
                TypedChange::AuthorizationEnabled(is_enforced) => {
                    Arc::make_mut(&mut self.access).set_enforced(is_enforced);
                }
                TypedChange::Vault(vault, entity) => vaults.change(revision, vault, entity),
                TypedChange::Pending(vault, true) => {
                    self.pending.insert(vault);
                }
                TypedChange::Pending(vault, false) => {
                    self.pending.remove(&vault);
                }
                TypedChange::VaultMove(shard, record) => set(&mut self.vault_moves, shard, record),
                TypedChange::ShardVaults(shard, count) => set(&mut self.shard_vaults, shard, count),
                TypedChange::Recovery(shard, recovery) => {
                    set(&mut self.recoveries, shard, recovery);
                }
            }
        }
        self.revision = revision;
    }
}

impl VaultTable {
    pub(super) fn new(scope: VaultScope) -> VaultTable {
        match scope {
            VaultScope::All => VaultTable::All(BTreeMap::new()),
            VaultScope::Cached(capacity) => VaultTable::Cached(LruCache::new(capacity)),
        }
    }

    fn clear(&mut self) {
        match self {
            VaultTable::All(vaults) => vaults.clear(),
            VaultTable::Cached(vaults) => vaults.clear(),
        }
    }

    /// Applies a change made at `revision`.
    fn change(&mut self, revision: u64, vault: VaultRef, entity: Option<VaultEntity>) {
        match (self, entity) {
            (VaultTable::All(vaults), Some(entity)) => {
                vaults.insert(vault, entity);
            }
            (VaultTable::All(vaults), None) => {
                vaults.remove(&vault);
            }
            (VaultTable::Cached(vaults), entity) => {
                let known = vaults.peek(&vault);
                if known.is_none_or(|known| known.revision > revision) {
                    return;
                }
                match entity {
                    Some(entity) => vaults.put(vault, CachedVault { entity, revision }),
                    None => vaults.pop(&vault),
                };
            }
        }
    }
}

fn set<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => table.insert(key, value),
        None => table.remove(&key),
    };
}

fn typed(changes: &[EntityChange]) -> Result<Vec<TypedChange>, DirectoryError> {
    let mut typed = Vec::with_capacity(changes.len());
    for EntityChange { key, value } in changes {
        let change = TypedChange::read(key, value.as_deref())
            .map_err(|source| DirectoryError::Malformed { key: key.clone(), source })?;
        typed.extend(change);
    }
    Ok(typed)
}

/// A change that matters for routing.
enum TypedChange {
    Cluster(Option<ClusterEntity>),
    Node(NodeId, Option<NodeEntity>),
    Shard(ShardId, Option<ShardEntity>),
    Namespace(NamespaceId, Option<NamespaceEntity>),
    NamespaceName(String, Option<NamespaceId>),
    Vault(VaultRef, Option<VaultEntity>),
    Pending(VaultRef, bool),
    VaultMove(ShardId, Option<Vec<u8>>),
    ShardVaults(ShardId, Option<Vec<u8>>),
    Recovery(ShardId, Option<RecoveryEntity>),
    Bundle(u64, Option<TrustBundle>),
    Tombstone(ShardId, ReplicaId, Option<TombstoneEntity>),
    /// A grant, with the entity key under which it is stored or deleted.
    Grant(String, Option<GrantEntity>),
    AuthorizationEnabled(bool),
}

impl TypedChange {
    /// Decodes a change. `None` for entities that routing does not use, whatever their bytes are.
    fn read(key: &str, value: Option<&[u8]>) -> Result<Option<TypedChange>, DecodeError> {
        let (kind, name) = key.split_once('/').unwrap_or((key, ""));
        Ok(Some(match kind {
            CLUSTER_KEY if name.is_empty() => TypedChange::Cluster(decode(value)?),
            "node" => {
                let id = NodeId(number(name)?);
                TypedChange::Node(
                    id,
                    decode_with_id(key, value, |node: &NodeEntity| node_key(node.id))?,
                )
            }
            "shard" => {
                let id = ShardId(number(name)?);
                let shard = decode_with_id(key, value, |shard: &ShardEntity| shard_key(shard.id))?;
                TypedChange::Shard(id, shard)
            }
            "namespace" => {
                let id = NamespaceId(number(name)?);
                let namespace =
                    decode_with_id(key, value, |entity: &NamespaceEntity| namespace_key(entity.id));
                TypedChange::Namespace(id, namespace?)
            }
            "namespace-name" => {
                let entity: Option<NamespaceNameEntity> = decode(value)?;
                TypedChange::NamespaceName(name.to_owned(), entity.map(|entity| entity.id))
            }
            "vault" => {
                let vault = vault_named(name)?;
                TypedChange::Vault(
                    vault,
                    decode_with_id(key, value, |entity: &VaultEntity| vault_key(entity.vault))?,
                )
            }
            "pending" => TypedChange::Pending(vault_named(name)?, value.is_some()),
            "handover" => TypedChange::VaultMove(ShardId(number(name)?), value.map(<[u8]>::to_vec)),
            "shard-vaults" => {
                TypedChange::ShardVaults(ShardId(number(name)?), value.map(<[u8]>::to_vec))
            }
            "recovery" => {
                let own_key = |recovery: &RecoveryEntity| recovery_key(recovery.shard);
                TypedChange::Recovery(ShardId(number(name)?), decode_with_id(key, value, own_key)?)
            }
            "bundle" => {
                let sequence = number(name)?;
                let bundle = value.map(TrustBundle::decode).transpose()?;
                if bundle.as_ref().is_some_and(|bundle| bundle_key(bundle.sequence) != key) {
                    let rule = "has a sequence number that does not match its key";
                    return Err(DecodeError::Invalid { field: "trust bundle", rule });
                }
                TypedChange::Bundle(sequence, bundle)
            }
            "tombstone" => {
                let rule = "is not shard/replica";
                let invalid = DecodeError::Invalid { field: "entity key", rule };
                let (shard, replica_id) = name.split_once('/').ok_or(invalid)?;
                let own_key =
                    |stone: &TombstoneEntity| tombstone_key(stone.shard, stone.replica_id);
                let stone = decode_with_id(key, value, own_key)?;
                let (shard, replica_id) = (number(shard)?, number(replica_id)?);
                TypedChange::Tombstone(ShardId(shard), ReplicaId(replica_id), stone)
            }
            "grant" => {
                let own_key = |grant: &GrantEntity| grant_key(&grant.identity, grant.scope);
                TypedChange::Grant(key.to_owned(), decode_with_id(key, value, own_key)?)
            }
            _ if key == AUTH_ENABLED_KEY => TypedChange::AuthorizationEnabled(value.is_some()),
            _ => return Ok(None),
        }))
    }
}

fn decode<E: SystemEntity>(value: Option<&[u8]>) -> Result<Option<E>, DecodeError> {
    value.map(E::decode).transpose()
}

/// Decodes a value that contains its own ID, and checks that the ID matches the key.
fn decode_with_id<E: SystemEntity>(
    key: &str,
    value: Option<&[u8]>,
    own_key: fn(&E) -> String,
) -> Result<Option<E>, DecodeError> {
    let entity: Option<E> = decode(value)?;
    match entity {
        Some(entity) if own_key(&entity) != key => Err(DecodeError::Invalid {
            field: E::KIND,
            rule: "has an ID that does not match its key",
        }),
        entity => Ok(entity),
    }
}

fn vault_named(text: &str) -> Result<VaultRef, DecodeError> {
    let rule = "is not namespace/vault";
    let (namespace, vault) =
        text.split_once('/').ok_or(DecodeError::Invalid { field: "entity key", rule })?;
    Ok(VaultRef::new(number(namespace)?, number(vault)?))
}

/// Parses a decimal number in canonical form: digits only, no leading zero.
fn number(text: &str) -> Result<u64, DecodeError> {
    let invalid = DecodeError::Invalid { field: "entity key", rule: "has no canonical number" };
    let number: u64 = text.parse().map_err(|_| invalid.clone())?;
    if number.to_string() == text { Ok(number) } else { Err(invalid) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_accepts_only_canonical_keys() {
        for key in [
            "node/7",
            "shard/0",
            "namespace/1",
            "namespace-name/a/b",
            "vault/1/2",
            "pending/1/0",
            "handover/3",
            "recovery/3",
            "shard-vaults/3",
            "bundle/1",
            "tombstone/1/1002",
            "grant/ab/3",
            "access/closed",
        ] {
            assert!(matches!(TypedChange::read(key, None), Ok(Some(_))), "{key}");
        }
        for key in [
            "node/",
            "node/07",
            "node/+7",
            "node/x",
            "vault/1",
            "vault/1/2/3",
            "shard/-1",
            "tombstone/1",
        ] {
            assert!(TypedChange::read(key, None).is_err(), "{key}");
        }
        for key in ["sequence/node", "bundle-link/1", "setting/x", "cluster/x", "new"] {
            assert!(matches!(TypedChange::read(key, Some(b"?")), Ok(None)), "{key}");
        }
    }

    #[test]
    fn change_rejects_value_under_wrong_key() {
        let shard = ShardEntity { id: ShardId(3), epoch: 1, replicas: Vec::new() }.encode();
        assert!(matches!(TypedChange::read("shard/3", Some(&shard)), Ok(Some(_))));
        assert!(TypedChange::read("shard/4", Some(&shard)).is_err());
        assert!(TypedChange::read("node/3", Some(&shard)).is_err());
        assert!(TypedChange::read("shard/3", Some(&shard[1..])).is_err());
    }
}
