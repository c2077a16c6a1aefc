//! The node's metadata cache, with notifications of new revisions.
//!
//! Authorization fails closed: the access table is unavailable until the node knows the current mode.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::commands::entity::ShardVaultsEntity;
use ledger_proof::system_entity::{NodeEntity, NodeState, SystemEntity as _};
use ledger_proto::internal::DirectoryRequest;
use ledger_router::{AccessTable, Delta, Directory, DirectoryError, EntityChange, VaultScope};
use ledger_types::{NodeId, ShardId};
use tokio::sync::watch;

use crate::error::Failure;
use crate::transport::forwarding_proof::MemberPass;

/// Vaults that a node without a replica of `_system` caches.
pub(super) const VAULTS_CACHED_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not zero");

/// The reason why a node is not ready while authorization may be enabled and its metadata is not loaded.
pub const ACCESS_UNKNOWN: &str = "the authorization state is not loaded yet";

/// The node's metadata cache and its subscribers.
pub struct MetadataCache {
    /// The cached metadata.
    pub copy: Arc<Directory>,
    revision: watch::Sender<u64>,
    pub(super) pass: MemberPass,
}

impl MetadataCache {
    /// Creates an empty cache. With `has_replica`, the node has a readable replica of `_system`, and the cache holds
    /// all vaults. A node that gets a replica later completes its cache in [`follow`](super::follow).
    pub fn new(has_replica: bool) -> MetadataCache {
        let scope =
            if has_replica { VaultScope::All } else { VaultScope::Cached(VAULTS_CACHED_MAX) };
        let (revision, pass) = (watch::channel(0).0, MemberPass::default());
        MetadataCache { copy: Arc::new(Directory::new(scope)), revision, pass }
    }

    /// Sets the token that authenticates requests to peers. If `was_authorization_enabled`, authorization counts as enabled until
    /// metadata is loaded.
    pub fn of_member(self, pass: MemberPass, was_authorization_enabled: bool) -> MetadataCache {
        if was_authorization_enabled {
            self.copy.assume_authorization_enabled();
        }
        MetadataCache { pass, ..self }
    }

    /// Marks the cache as possibly stale after a restart: see [`Directory::expect_changes`].
    pub fn of_returned(self) -> MetadataCache {
        self.copy.expect_changes();
        self
    }

    /// The access control table. Errors if authorization may be enabled and the current metadata is not loaded yet.
    pub fn access(&self) -> Result<Arc<AccessTable>, Failure> {
        match self.copy.access() {
            Some(access) if access.is_enforced() => Ok(access),
            access if self.copy.is_authorization_disabled() => Ok(access.unwrap_or_default()),
            _ => Err(Failure::not_ready(ACCESS_UNKNOWN)),
        }
    }

    /// The revision of the cache: the height of the `_system` chain that it reflects.
    pub fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// The log epoch of `_system` that the cache reflects. Quorum recovery increases it.
    pub(super) fn log_epoch(&self) -> u64 {
        self.copy.trust_bundle().map_or(0, |bundle| bundle.system_log_epoch)
    }

    /// Builds the request for all metadata changes after the cache's revision.
    pub(super) fn known(&self) -> DirectoryRequest {
        DirectoryRequest { from_revision: self.copy.revision(), log_epoch: self.log_epoch() }
    }

    /// Subscribes to later revisions.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Waits until the cache has reached `revision`. Returns false on timeout.
    pub async fn wait_revision(&self, revision: u64, time: Duration) -> bool {
        let mut seen = self.subscribe();
        let reached = seen.wait_for(|now| *now >= revision);
        matches!(tokio::time::timeout(time, reached).await, Ok(Ok(_)))
    }

    /// True if the metadata marks the node as removed.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.copy.node(node).is_some_and(|entity| entity.state == NodeState::Removed)
    }

    /// A node's address, if it is known. A removed node has none, even if its successor uses the same one.
    pub fn address(&self, node: NodeId) -> Option<String> {
        let entity = self.copy.node(node)?;
        (entity.state != NodeState::Removed).then(|| entity.address.clone())
    }

    /// All nodes except removed ones, sorted by ID.
    pub fn members(&self) -> Vec<Arc<NodeEntity>> {
        let mut nodes = self.copy.nodes();
        nodes.retain(|node| node.state != NodeState::Removed);
        nodes
    }

    /// The known addresses of the other nodes of the cluster.
    pub fn addresses(&self, own: NodeId) -> Vec<(NodeId, String)> {
        let nodes = self.copy.nodes();
        let others = nodes.iter().filter(|entity| entity.id != own);
        others.filter_map(|entity| Some((entity.id, self.address(entity.id)?))).collect()
    }

    /// Number of vaults of a shard. Served from the cache, because any client may request it for all shards at any
    /// time.
    pub fn vault_count(&self, shard: ShardId) -> u64 {
        let count = self.copy.shard_vaults(shard);
        let count = count.and_then(|bytes| ShardVaultsEntity::decode(&bytes).ok());
        count.map_or(0, |count| count.vaults)
    }

    pub(super) fn take_all(
        &self,
        revision: u64,
        entities: &[EntityChange],
    ) -> Result<(), DirectoryError> {
        if self.copy.replace(revision, entities)? {
            self.revision.send_replace(revision);
        }
        Ok(())
    }

    /// Loads all entities, including those of every vault. Returns false if the cache has a newer revision.
    pub(super) fn take_all_vaults(
        &self,
        revision: u64,
        entities: &[EntityChange],
    ) -> Result<bool, DirectoryError> {
        let taken = self.copy.replace_with_all_vaults(revision, entities)?;
        if taken {
            self.revision.send_replace(revision);
        }
        Ok(taken)
    }

    pub(super) fn take(
        &self,
        base: u64,
        revision: u64,
        changes: Vec<EntityChange>,
    ) -> Result<(), DirectoryError> {
        self.copy.apply_delta(&Delta { base, revision, changes })?;
        self.revision.send_replace(revision);
        Ok(())
    }
}
