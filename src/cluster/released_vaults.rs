//! Garbage collection of the local rows of vaults that have moved to other nodes.
//!
//! A vault changes shards in place. If the new shard leaves this node before it has adopted the vault locally, no
//! replica owns the rows any more. They are deleted after a grace period, once the vault can no longer be adopted
//! locally and a quorum of `_system` has confirmed its new location.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ledger_proof::system_entity::{
    ShardEntity, SystemEntity as _, VaultEntity, shard_key, vault_key,
};
use ledger_router::VaultLookup;
use ledger_shard::{ReleasedVault, VaultRow, query};
use ledger_types::{NodeId, VaultRef};
use tracing::{info, warn};

use super::ClusterAccess;

/// Interval between scans of the vault rows.
const SCAN_INTERVAL: Duration = Duration::from_secs(300);
/// Grace period before the rows are deleted. A replica of the vault's new shard may still be added to this node.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// Deletes the rows of moved vaults, for as long as the node runs.
pub async fn run(access: ClusterAccess) {
    let mut left_over = LeftOver::default();
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        let reader = access.reader.clone();
        let scanning = tokio::task::spawn_blocking(move || {
            let mut released = Vec::new();
            let add = &mut |vault: VaultRef, row: &VaultRow| {
                if row.is_released {
                    released.push((vault, row.clone()));
                }
            };
            query::each_vault(&reader.view(), add).map(|()| released)
        });
        let released = match scanning.await.expect("the scan does not panic") {
            Ok(released) => released,
            Err(error) => {
                warn!(%error, "failed to scan for released vaults");
                continue;
            }
        };
        let mut elsewhere = BTreeMap::new();
        for (vault, row) in released {
            if let Some(owner) = remote_owner(&access, vault, &row).await {
                elsewhere.insert(vault, (row, owner));
            }
        }
        let now = Instant::now();
        for vault in left_over.update(now, elsewhere.keys().copied()) {
            let (row, (entity, shard)) = &elsewhere[&vault];
            if access.had(&vault_key(vault), &entity.encode()).await
                && access.had(&shard_key(shard.id), &shard.encode()).await
            {
                let (from, to) = (row.owner.0, shard.id.0);
                info!(%vault, from, to, "deleting local data of moved vault");
                let (shard, owner_epoch) = (row.owner, row.owner_epoch);
                access.shards.delete_released(ReleasedVault { vault, shard, owner_epoch });
            }
        }
    }
}

/// The cached entities of the vault and its shard, if the vault can no longer be adopted locally.
async fn remote_owner(
    access: &ClusterAccess,
    vault: VaultRef,
    row: &VaultRow,
) -> Option<(VaultEntity, ShardEntity)> {
    let directory = &access.directory.copy;
    if matches!(directory.vault(vault), VaultLookup::NotCached) {
        access.directory.lookup_vault(vault).await;
    }
    let VaultLookup::Known(entity) = directory.vault(vault) else { return None };
    let shard = directory.shard(entity.shard)?;
    is_elsewhere(access.identity.node, row, &entity, &shard).then(|| (entity, (*shard).clone()))
}

/// True if the vault has a later owner than its row records, and that shard has no replica on the node.
fn is_elsewhere(node: NodeId, row: &VaultRow, entity: &VaultEntity, shard: &ShardEntity) -> bool {
    row.is_released
        && entity.owner_epoch > row.owner_epoch
        && entity.shard != row.owner
        && shard.id == entity.shard
        && shard.replica_on(node).is_none()
}

/// Tracks since when each vault has continuously been on other nodes.
#[derive(Default)]
struct LeftOver(BTreeMap<VaultRef, Instant>);

impl LeftOver {
    /// Records the vaults that are on other nodes now, and returns those whose grace period has passed.
    fn update(&mut self, now: Instant, elsewhere: impl Iterator<Item = VaultRef>) -> Vec<VaultRef> {
        let since = |vault: VaultRef| (vault, self.0.get(&vault).copied().unwrap_or(now));
        self.0 = elsewhere.map(since).collect();
        let due = self.0.iter().filter(|(_, since)| now.duration_since(**since) >= KEPT_FOR);
        due.map(|(vault, _)| *vault).collect()
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::ShardReplica;
    use ledger_types::{NamespaceId, ReplicaId, ShardId, VaultId};

    use super::*;
    use crate::cluster::test_entities::{vault_entity, vault_row};

    const VAULT: VaultRef = VaultRef { namespace: NamespaceId(1), vault: VaultId(2) };

    #[test]
    fn vault_is_elsewhere_once_later_owner_has_no_local_replica() {
        let row = vault_row(1, 4);
        let released = VaultRow { is_released: true, ..row.clone() };
        let is_elsewhere = |row: &VaultRow, owner, epoch, node| {
            let entity = vault_entity(VAULT, owner, epoch);
            let replica = ShardReplica::bootstrapping(NodeId(node), ReplicaId(1000));
            let shard = ShardEntity { id: ShardId(owner), epoch: 1, replicas: vec![replica] };
            is_elsewhere(NodeId(7), row, &entity, &shard)
        };
        assert!(is_elsewhere(&released, 2, 5, 8));
        assert!(!is_elsewhere(&released, 2, 5, 7), "it can be adopted here");
        assert!(!is_elsewhere(&released, 1, 4, 8), "the decision is not known here");
        assert!(!is_elsewhere(&released, 1, 6, 8), "its shard takes it back");
        assert!(!is_elsewhere(&row, 2, 5, 8), "it is not released here");
    }

    #[test]
    fn rows_are_kept_for_uninterrupted_grace_period() {
        let (mut left_over, start) = (LeftOver::default(), Instant::now());
        let mut after = |seconds, is_elsewhere: bool| {
            let vaults = is_elsewhere.then_some(VAULT).into_iter();
            !left_over.update(start + Duration::from_secs(seconds), vaults).is_empty()
        };
        assert!(!after(0, true) && !after(599, true) && after(600, true));
        assert!(
            !after(700, false) && !after(800, true) && !after(1_399, true) && after(1_400, true)
        );
    }
}
