//! Garbage collection of replicas that were removed from this node.
//!
//! A replica is destroyed only if a quorum of `_system` confirms a tombstone for exactly its ID; metadata from a single
//! peer is not enough. A tombstone stays valid once it is written. A replica is reported as destroyed only after all
//! its rows are gone, because nothing would delete them once the tombstone is removed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::commands::RemoveTombstones;
use ledger_meta::commands::SystemCommand;
use ledger_proof::system_entity::{SystemEntity as _, TombstoneEntity, tombstone_key};
use ledger_proto::internal::ProposeOutcome;
use ledger_shard::Store;
use ledger_shard::boot::{is_gone, local_replica};
use ledger_types::{ReplicaId, ShardId};
use tracing::{debug, info, warn};

use crate::cluster::ClusterAccess;
use crate::cluster::commands::{propose_anywhere, system_entry};
use crate::cluster::replica_probe::SHARDS_DESCRIBED_MAX;

/// Delay before an unconfirmed tombstone is checked with the voters again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Destroys the local replicas that were removed from their shards.
pub struct RemovedReplicas {
    access: ClusterAccess,
    store: Arc<Store>,
    /// Replicas whose destruction has started. Replica IDs are never reused.
    destroyed: BTreeSet<ReplicaId>,
}

impl RemovedReplicas {
    /// Creates the service for the node with this store.
    pub fn new(access: ClusterAccess, store: Arc<Store>) -> RemovedReplicas {
        RemovedReplicas { access, store, destroyed: BTreeSet::new() }
    }

    /// Destroys each replica once its tombstone is confirmed, for as long as the node runs. After a restart, an
    /// interrupted destruction resumes, or the tombstone is found again.
    pub async fn run(mut self) {
        let mut revisions = self.access.directory.subscribe();
        loop {
            let mut is_open = false;
            for stone in self.tombstones() {
                if !self.is_confirmed(&stone).await {
                    is_open = true;
                    continue;
                }
                let (shard, replica_id) = (stone.shard.0, stone.replica_id.0);
                info!(shard, replica_id, "destroying replica that was removed from its shard");
                self.destroyed.insert(stone.replica_id);
                self.access.shards.destroy(stone.shard, stone.replica_id);
            }
            if is_open {
                // Do not retry on every metadata change, because each confirmation costs the voters a signature.
                tokio::time::sleep(RETRY_PAUSE).await;
            } else if revisions.changed().await.is_err() {
                return;
            }
        }
    }

    /// The tombstones of replicas that still exist locally, according to the cached metadata.
    fn tombstones(&self) -> Vec<TombstoneEntity> {
        let node = self.access.identity.node;
        let mut stones = self.access.directory.copy.tombstones_on(node);
        stones.retain(|stone| {
            stone.store_id == self.store.id()
                && !self.destroyed.contains(&stone.replica_id)
                && local_replica(&self.store, node, stone.shard) == Some(stone.replica_id)
        });
        stones
    }

    /// True if a quorum of `_system` wrote the tombstone.
    async fn is_confirmed(&self, stone: &TombstoneEntity) -> bool {
        let key = tombstone_key(stone.shard, stone.replica_id);
        let is_confirmed = self.access.had(&key, &stone.encode()).await;
        if !is_confirmed {
            let (shard, replica_id) = (stone.shard.0, stone.replica_id.0);
            warn!(shard, replica_id, "failed to verify replica tombstone; keeping the replica");
        }
        is_confirmed
    }
}

/// The replicas with a tombstone that no longer exist locally, up to the limit of one report.
pub(super) fn destroyed(access: &ClusterAccess, store: &Store) -> Vec<(ShardId, ReplicaId)> {
    let node = access.identity.node;
    let stones = access.directory.copy.tombstones_on(node);
    // Unreadable rows may still exist.
    let is_destroyed = |stone: &TombstoneEntity| match local_replica(store, node, stone.shard) {
        Some(replica_id) => replica_id != stone.replica_id,
        None => is_gone(store, stone.shard),
    };
    let gone = stones.into_iter().filter(|stone| stone.store_id == store.id()).filter(is_destroyed);
    gone.map(|stone| (stone.shard, stone.replica_id)).take(SHARDS_DESCRIBED_MAX).collect()
}

/// Reports these replicas of this node as destroyed.
pub(super) async fn report(access: ClusterAccess, replicas: Vec<(ShardId, ReplicaId)>) {
    let node = access.identity.node;
    let command = SystemCommand::RemoveTombstones(RemoveTombstones { node, replicas });
    match propose_anywhere(&access, ShardId::SYSTEM, system_entry(&command)).await {
        ProposeOutcome::Applied => {
            access.wait_for_change().await;
        }
        // The next reconciliation pass reports the replicas again.
        outcome => {
            debug!(?outcome, "failed to remove tombstones of destroyed replicas; will retry")
        }
    }
}
