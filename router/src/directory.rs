//! Metadata cache: the nodes, shards, namespaces and vaults at one revision of `_system`.
//!
//! A node may cache only recently used vaults. A cache miss is never reported as an absent vault.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ledger_proof::TrustBundle;
use ledger_proof::system_entity::{
    ClusterEntity, NamespaceEntity, NodeEntity, NodeState, RecoveryEntity, ShardEntity,
    TombstoneEntity, VaultEntity,
};
use ledger_types::{NamespaceId, NodeId, ReplicaId, ShardId, StoreId, VaultRef};
use lru::LruCache;
use parking_lot::{Mutex, RwLock};

use crate::access::AccessTable;

pub use updates::{Delta, DirectoryError, EntityChange};

#[cfg(test)]
mod tests;
mod updates;

/// How long a restarted node waits to catch up with `_system` before it falls back to its last known authorization
/// mode.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The set of vaults in the metadata cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VaultScope {
    /// All vaults. Used by voters of `_system`, which see every change anyway.
    All,
    /// The given number of most recently requested vaults; others are looked up on demand.
    Cached(NonZeroUsize),
}

/// Result of looking up a vault in the metadata cache.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VaultLookup {
    /// The vault's entity, as of the cache's revision or of an earlier lookup.
    Known(VaultEntity),
    /// The vault does not exist at the cache's revision.
    Absent,
    /// Cache miss: the vault must be looked up on a voter of `_system`.
    NotCached,
}

/// The cached metadata. Threads share it by reference; each call sees one complete revision.
#[derive(Debug)]
pub struct Directory {
    tables: RwLock<Tables>,
    vaults: Mutex<VaultTable>,
    /// True if authorization is enabled, according to the latest known state.
    is_authorization_enabled: AtomicBool,
    /// False while authorization may have been enabled during this node's downtime.
    is_settled: AtomicBool,
    created: Instant,
}

#[derive(Debug, Default)]
struct Tables {
    revision: u64,
    cluster: Option<Arc<ClusterEntity>>,
    nodes: BTreeMap<NodeId, Arc<NodeEntity>>,
    shards: BTreeMap<ShardId, Arc<ShardEntity>>,
    namespaces: BTreeMap<NamespaceId, Arc<NamespaceEntity>>,
    namespace_names: BTreeMap<String, NamespaceId>,
    pending: BTreeSet<VaultRef>,
    vault_moves: BTreeMap<ShardId, Vec<u8>>,
    shard_vaults: BTreeMap<ShardId, Vec<u8>>,
    recoveries: BTreeMap<ShardId, RecoveryEntity>,
    bundles: BTreeMap<u64, Arc<TrustBundle>>,
    tombstones: BTreeMap<(ShardId, ReplicaId), TombstoneEntity>,
    access: Arc<AccessTable>,
}

impl Directory {
    /// Creates an empty cache at revision 0, the genesis of `_system`.
    pub fn new(vaults: VaultScope) -> Directory {
        Directory {
            tables: RwLock::new(Tables::default()),
            vaults: Mutex::new(VaultTable::new(vaults)),
            is_authorization_enabled: AtomicBool::new(false),
            is_settled: AtomicBool::new(true),
            created: Instant::now(),
        }
    }

    /// True if the cache holds every vault, not only the recently requested ones.
    pub fn holds_all_vaults(&self) -> bool {
        matches!(&*self.vaults.lock(), VaultTable::All(_))
    }

    /// The height of `_system`'s chain that the content reflects.
    pub fn revision(&self) -> u64 {
        self.tables.read().revision
    }

    /// Treats authorization as enabled until metadata is loaded.
    pub fn assume_authorization_enabled(&self) {
        self.is_authorization_enabled.store(true, Ordering::Relaxed);
    }

    /// Marks the cache as possibly stale after a restart. Authorization counts as enabled until
    /// [`settle`](Self::settle) is called, but for at most 10 s, so that a partitioned node resumes with its last known
    /// mode.
    pub fn expect_changes(&self) {
        self.is_settled.store(false, Ordering::Relaxed);
    }

    /// Records that the cache includes everything that `_system` had committed when the node restarted.
    pub fn settle(&self) {
        self.is_settled.store(true, Ordering::Release);
    }

    /// True unless authorization may have been enabled during this node's downtime.
    pub fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire) || self.created.elapsed() > SETTLE_TIMEOUT
    }

    /// True if authorization is disabled. Lock-free, because every request calls it.
    pub fn is_authorization_disabled(&self) -> bool {
        // The order matters: the acquire load makes the mode that was stored before `settle` visible.
        self.is_settled() && !self.is_authorization_enabled.load(Ordering::Relaxed)
    }

    /// The access control table; `None` until metadata is loaded.
    pub fn access(&self) -> Option<Arc<AccessTable>> {
        let tables = self.tables.read();
        tables.cluster.is_some().then(|| tables.access.clone())
    }

    /// The cluster entity; `None` until the cluster is bootstrapped.
    pub fn cluster(&self) -> Option<Arc<ClusterEntity>> {
        self.tables.read().cluster.clone()
    }

    /// The newest trust bundle, once the cluster is bootstrapped. It defines how many voters must cosign.
    pub fn trust_bundle(&self) -> Option<Arc<TrustBundle>> {
        self.tables.read().bundles.last_key_value().map(|(_, bundle)| bundle.clone())
    }

    /// The first trust bundle of the current log epoch of `_system`. No earlier bundle links to it.
    pub fn first_bundle(&self) -> Option<Arc<TrustBundle>> {
        let tables = self.tables.read();
        let (_, newest) = tables.bundles.last_key_value()?;
        tables.bundles.values().find(|one| one.system_log_epoch == newest.system_log_epoch).cloned()
    }

    /// Looks up a node by ID.
    pub fn node(&self, id: NodeId) -> Option<Arc<NodeEntity>> {
        self.tables.read().nodes.get(&id).cloned()
    }

    /// The node that currently has this name; removed nodes, whose disks were wiped, are ignored.
    pub fn node_named(&self, name: &str) -> Option<Arc<NodeEntity>> {
        let tables = self.tables.read();
        let has_name =
            |node: &&Arc<NodeEntity>| node.name == name && node.state != NodeState::Removed;
        tables.nodes.values().find(has_name).cloned()
    }

    /// Looks up a node by its store ID.
    pub fn node_of_store(&self, store: StoreId) -> Option<Arc<NodeEntity>> {
        self.tables.read().nodes.values().find(|node| node.store_id == store).cloned()
    }

    /// All nodes, sorted by ID.
    pub fn nodes(&self) -> Vec<Arc<NodeEntity>> {
        self.tables.read().nodes.values().cloned().collect()
    }

    /// Looks up a shard by ID. Shard 0 is `_system`.
    pub fn shard(&self, id: ShardId) -> Option<Arc<ShardEntity>> {
        self.tables.read().shards.get(&id).cloned()
    }

    /// Every shard, `_system` first.
    pub fn shards(&self) -> Vec<Arc<ShardEntity>> {
        self.tables.read().shards.values().cloned().collect()
    }

    /// The number of shards, including `_system`.
    pub fn shard_count(&self) -> usize {
        self.tables.read().shards.len()
    }

    /// The tombstones of the replicas that were removed from a node, by shard and replica ID.
    pub fn tombstones_on(&self, node: NodeId) -> Vec<TombstoneEntity> {
        let tables = self.tables.read();
        tables.tombstones.values().filter(|stone| stone.node == node).copied().collect()
    }

    /// Looks up a namespace by ID, in any lifecycle state.
    pub fn namespace(&self, id: NamespaceId) -> Option<Arc<NamespaceEntity>> {
        self.tables.read().namespaces.get(&id).cloned()
    }

    /// The namespace with this name.
    pub fn namespace_named(&self, name: &str) -> Option<Arc<NamespaceEntity>> {
        let tables = self.tables.read();
        let id = tables.namespace_names.get(name)?;
        tables.namespaces.get(id).cloned()
    }

    /// Up to `limit` namespaces with IDs above `after`, by ID.
    pub fn namespaces(
        &self,
        after: Option<NamespaceId>,
        limit: usize,
    ) -> Vec<Arc<NamespaceEntity>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let tables = self.tables.read();
        let page = tables.namespaces.range((from, Bound::Unbounded)).take(limit);
        page.map(|(_, namespace)| namespace.clone()).collect()
    }

    /// Looks up a vault in the cache. The chain of `_system` is not listed as a vault.
    pub fn vault(&self, vault: VaultRef) -> VaultLookup {
        match &mut *self.vaults.lock() {
            VaultTable::All(vaults) => match vaults.get(&vault) {
                Some(entity) => VaultLookup::Known(entity.clone()),
                None => VaultLookup::Absent,
            },
            VaultTable::Cached(vaults) => match vaults.get(&vault) {
                Some(known) => VaultLookup::Known(known.entity.clone()),
                None => VaultLookup::NotCached,
            },
        }
    }

    /// Lists up to `limit` vaults after `after` in key order, in one namespace or in all, including each namespace's
    /// vault 0. Returns `None` if the cache is partial.
    pub fn vaults(
        &self,
        after: Option<VaultRef>,
        namespace: Option<NamespaceId>,
        limit: usize,
    ) -> Option<Vec<VaultEntity>> {
        let table = self.vaults.lock();
        let VaultTable::All(vaults) = &*table else { return None };
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        let first = namespace.map(|namespace| VaultRef::new(namespace.0, 0));
        let from = match (first, after) {
            (Some(first), Bound::Excluded(after)) if after >= first => Bound::Excluded(after),
            (Some(first), _) => Bound::Included(first),
            (None, after) => after,
        };
        let page = vaults.range((from, Bound::Unbounded)).map(|(_, entity)| entity);
        let of_namespace = |entity: &&VaultEntity| {
            namespace.is_none_or(|namespace| entity.vault.namespace == namespace)
        };
        Some(page.take_while(of_namespace).take(limit).cloned().collect())
    }

    /// The vaults whose creation or deletion is still pending in their shard.
    pub fn pending(&self) -> Vec<VaultRef> {
        self.tables.read().pending.iter().copied().collect()
    }

    /// The encoded record of the vault move out of this shard, if one is in progress.
    pub fn vault_move(&self, shard: ShardId) -> Option<Vec<u8>> {
        self.tables.read().vault_moves.get(&shard).cloned()
    }

    /// The encoded records of all vault moves in progress.
    pub fn vault_moves(&self) -> Vec<Vec<u8>> {
        self.tables.read().vault_moves.values().cloned().collect()
    }

    /// The encoded entity that holds the shard's vault count.
    pub fn shard_vaults(&self, shard: ShardId) -> Option<Vec<u8>> {
        self.tables.read().shard_vaults.get(&shard).cloned()
    }

    /// The quorum recoveries in progress. A recovery ends once every vault of its shard has the new log epoch.
    pub fn recoveries(&self) -> Vec<RecoveryEntity> {
        self.tables.read().recoveries.values().copied().collect()
    }
}

/// The cached vault entities.
#[derive(Debug)]
enum VaultTable {
    All(BTreeMap<VaultRef, VaultEntity>),
    Cached(LruCache<VaultRef, CachedVault>),
}

#[derive(Debug)]
struct CachedVault {
    entity: VaultEntity,
    /// The revision at which the entity was read or changed.
    revision: u64,
}
