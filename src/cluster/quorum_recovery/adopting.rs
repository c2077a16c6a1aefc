//! Completes vault adoptions that the surviving replica of a recovered shard has missed.
//!
//! A vault move ends once a quorum has adopted its vaults. If that quorum is then lost, nothing else would make the
//! survivor adopt them, and they would never have an owner. A vault stays closed if it is corrupt or its local rows do
//! not match the adoption, because applying such an adoption would stop the shard.

use ledger_proof::system_entity::{RecoveryEntity, SystemEntity as _, VaultEntity, vault_key};
use ledger_router::VaultLookup;
use ledger_shard::{
    AdoptVault, Command, CommandKind, CommandResult, ReleaseVault, ReleasedTip, SnapshotError,
    VaultRow,
};
use ledger_types::{OwnerEpoch, ShardId, VaultRef};
use tokio::task::{JoinSet, block_in_place};
use tracing::{error, info, warn};

use super::recovery_of;
use crate::cluster::ClusterAccess;
use crate::cluster::vault_move::catch_up;
use crate::shards::propose_own;

/// Number of vaults that are processed concurrently.
const VAULTS_PER_BATCH: usize = 256;

/// The result of processing the missed adoptions.
#[derive(Default)]
pub(super) struct Adoptions {
    /// Vaults that stay closed, because they are corrupt or cannot be adopted for another reason.
    pub(super) corrupt: Vec<VaultRef>,
    /// True if some adoptions must be retried.
    pub(super) is_unfinished: bool,
}

/// The result of processing one vault's missed adoption.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Adoption {
    /// The shard owns the vault as recorded in `_system`, or the vault belongs to another shard.
    Done,
    Corrupt,
    Later,
}

/// Proposes the adoptions that the shard missed. Must be called on its leader, after it has applied everything
/// committed.
pub(super) async fn adopt_missed(
    access: &ClusterAccess,
    recovery: &RecoveryEntity,
) -> Result<Adoptions, SnapshotError> {
    let rows = block_in_place(|| {
        let owned = access.reader.owned_rows(recovery.shard)?;
        // An owned vault without a row belongs to the shard in any case.
        let owned = owned.into_iter().filter(|(_, row)| row.is_some());
        Ok::<_, SnapshotError>(access.reader.released_rows()?.into_iter().chain(owned).collect())
    });
    let mut rows: Vec<(VaultRef, Option<VaultRow>)> = rows?;
    let directory = &access.directory.copy;
    rows.retain(|(vault, row)| match directory.vault(*vault) {
        VaultLookup::Known(entity) => is_missed(row.as_ref(), &entity, recovery.shard),
        VaultLookup::Absent => false,
        VaultLookup::NotCached => true,
    });
    let mut found = Adoptions::default();
    for some in rows.chunks(VAULTS_PER_BATCH) {
        let mut adoptions = JoinSet::new();
        for (vault, row) in some.iter().cloned() {
            let (access, recovery) = (access.clone(), *recovery);
            adoptions.spawn(async move { (vault, adopt(&access, &recovery, vault, row).await) });
        }
        for (vault, adoption) in adoptions.join_all().await {
            match adoption {
                Adoption::Done => {}
                Adoption::Corrupt => found.corrupt.push(vault),
                Adoption::Later => found.is_unfinished = true,
            }
        }
    }
    Ok(found)
}

/// True if `_system` assigns the vault to the shard at a later owner epoch than that of its row.
fn is_missed(row: Option<&VaultRow>, entity: &VaultEntity, shard: ShardId) -> bool {
    entity.shard == shard && row.is_none_or(|row| row.owner_epoch < entity.owner_epoch)
}

async fn adopt(
    access: &ClusterAccess,
    recovery: &RecoveryEntity,
    vault: VaultRef,
    row: Option<VaultRow>,
) -> Adoption {
    let (shard, cache) = (recovery.shard, &access.directory);
    if matches!(cache.copy.vault(vault), VaultLookup::NotCached) && !cache.lookup_vault(vault).await
    {
        return Adoption::Later;
    }
    let VaultLookup::Known(entity) = cache.copy.vault(vault) else { return Adoption::Done };
    if !is_missed(row.as_ref(), &entity, shard) {
        return Adoption::Done;
    }
    let Some(row) = row.filter(|_| !block_in_place(|| access.reader.is_corrupt(shard, vault)))
    else {
        error!(%vault, "vault is corrupt and stays closed");
        return Adoption::Corrupt;
    };
    // The cached metadata may come from a single peer, so confirm it.
    if !access.confirms(&vault_key(vault), &entity.encode()).await {
        return Adoption::Later;
    }
    let Some(steps) = steps(&row, entity.owner_epoch, recovery) else {
        return await_release(access, shard, vault, &row).await;
    };
    for (owner_epoch, step) in steps {
        let (kind, body) = (CommandKind::AdoptVault as u8, step.encode());
        let command = Command { kind, vault, owner_epoch, body: &body }.encode();
        match propose_own(&access.shards, shard, command).await {
            Ok(CommandResult::VaultAdopted) => {}
            Ok(CommandResult::WrongShard { owner_epoch: Some(known) })
                if known < owner_epoch && row.owner != shard =>
            {
                return release_first(access, shard, vault, known).await;
            }
            other => {
                warn!(%vault, ?other, "failed to adopt vault; will retry");
                return Adoption::Later;
            }
        }
    }
    info!(%vault, shard = shard.0, "adopted vault whose move the surviving replica had missed");
    Adoption::Done
}

/// Handles a vault whose row allows no adoption. If another shard owns it, that shard's local replica may still have to
/// apply the release. Nothing else will change the row, so otherwise the recovery must not wait for it.
async fn await_release(
    access: &ClusterAccess,
    shard: ShardId,
    vault: VaultRef,
    row: &VaultRow,
) -> Adoption {
    let source = row.owner;
    if source != shard && access.shards.status(source).is_some() {
        let is_behind = catch_up(access, source).await.is_err();
        if is_behind || access.reader.tip(vault).map_or(true, |now| now != *row) {
            warn!(%vault, owner = source.0, "waiting for the previous owner to release vault locally");
            return Adoption::Later;
        }
    }
    error!(%vault, owner = source.0, "cannot adopt vault whose state contradicts the metadata; it stays closed");
    Adoption::Corrupt
}

/// Proposes an earlier release of the vault that the local replica also missed. Its row came from a snapshot of a later
/// owner.
async fn release_first(
    access: &ClusterAccess,
    shard: ShardId,
    vault: VaultRef,
    owner_epoch: OwnerEpoch,
) -> Adoption {
    let (kind, body) = (CommandKind::ReleaseVault as u8, ReleaseVault.encode());
    let command = Command { kind, vault, owner_epoch, body: &body }.encode();
    let released = propose_own(&access.shards, shard, command).await;
    info!(%vault, shard = shard.0, ?released, "proposed vault release that the surviving replica had missed");
    Adoption::Later
}

/// The adoptions that bring the vault to the owner epoch that `_system` has assigned. `None` if the row allows none.
fn steps(
    row: &VaultRow,
    epoch: OwnerEpoch,
    recovery: &RecoveryEntity,
) -> Option<Vec<(OwnerEpoch, AdoptVault)>> {
    let log_epoch = recovery.log_epoch;
    if row.owner == recovery.shard {
        // The shard kept the vault in one or more aborted moves. Each used two epochs: one for the target and one for
        // itself.
        let back = AdoptVault { released: None, log_epoch };
        let epochs = (row.owner_epoch.0..=epoch.0).step_by(2).skip(1);
        let steps: Vec<_> = epochs.map(|epoch| (OwnerEpoch(epoch), back)).collect();
        return steps.last().is_some_and(|(last, _)| *last == epoch).then_some(steps);
    }
    let released = Some(ReleasedTip { height: row.height, block_hash: row.block_hash });
    row.is_released.then(|| vec![(epoch, AdoptVault { released, log_epoch })])
}

/// True if the shard must adopt the vault, but the row allows no adoption.
fn is_unadoptable(row: &VaultRow, entity: &VaultEntity, recovery: &RecoveryEntity) -> bool {
    is_missed(Some(row), entity, recovery.shard)
        && steps(row, entity.owner_epoch, recovery).is_none()
}

/// True if a command for the vault would stop a recovering shard, which has no other replica to repair it from.
pub(in crate::cluster) fn is_beyond_repair(
    access: &ClusterAccess,
    shard: ShardId,
    vault: VaultRef,
) -> bool {
    recovery_of(access, shard).is_some()
        && block_in_place(|| access.reader.is_corrupt(shard, vault))
}

/// The owner epoch of an adoption that the shard can never perform. It counts as done, because nothing else would end
/// the move. This applies only once `_system` no longer considers the vault lost, or the shard would create it again.
pub(in crate::cluster) fn given_up_epoch(
    access: &ClusterAccess,
    shard: ShardId,
    vault: VaultRef,
) -> Option<OwnerEpoch> {
    let recovery = recovery_of(access, shard)?;
    let VaultLookup::Known(entity) = access.directory.copy.vault(vault) else { return None };
    let is_kept = entity.shard == shard && entity.log_epoch >= recovery.log_epoch;
    if !is_kept {
        return None;
    }
    let is_left =
        access.reader.tip(vault).is_ok_and(|row| is_unadoptable(&row, &entity, &recovery));
    (is_left || is_beyond_repair(access, shard, vault)).then_some(entity.owner_epoch)
}

#[cfg(test)]
mod tests {
    use ledger_types::ReplicaId;

    use super::*;
    use crate::cluster::test_entities::{vault_entity, vault_row};

    const SHARD: ShardId = ShardId(2);
    const RECOVERY: RecoveryEntity =
        RecoveryEntity { shard: SHARD, replica_id: ReplicaId(7), epoch: 3, log_epoch: 9 };

    /// A vault row at owner epoch 4.
    fn row_of(owner: u64, is_released: bool) -> VaultRow {
        VaultRow { is_released, ..vault_row(owner, 4) }
    }

    #[test]
    fn adoption_of_released_vault_uses_local_tip() {
        let row = row_of(1, true);
        let released = Some(ReleasedTip { height: row.height, block_hash: row.block_hash });
        let adopt = AdoptVault { released, log_epoch: 9 };
        assert_eq!(steps(&row, OwnerEpoch(5), &RECOVERY), Some(vec![(OwnerEpoch(5), adopt)]));
        let kept = row_of(1, false);
        assert_eq!(steps(&kept, OwnerEpoch(5), &RECOVERY), None, "it would stop the shard");
    }

    #[test]
    fn adoption_of_kept_vault_steps_through_every_own_epoch() {
        let back = AdoptVault { released: None, log_epoch: 9 };
        for is_released in [false, true] {
            let row = row_of(2, is_released);
            let to = |epoch| steps(&row, OwnerEpoch(epoch), &RECOVERY);
            assert_eq!(to(6), Some(vec![(OwnerEpoch(6), back)]));
            assert_eq!(to(8), Some(vec![(OwnerEpoch(6), back), (OwnerEpoch(8), back)]));
            assert_eq!((to(5), to(7)), (None, None), "another shard had it in between");
        }
    }

    fn entity(shard: u64, epoch: u64) -> VaultEntity {
        vault_entity(VaultRef::new(1, 1), shard, epoch)
    }

    #[test]
    fn adoption_is_given_up_only_if_missed_and_impossible() {
        let is_unadoptable =
            |row, shard, epoch| is_unadoptable(&row, &entity(shard, epoch), &RECOVERY);
        assert!(is_unadoptable(row_of(1, false), 2, 5), "the other shard never released it here");
        assert!(is_unadoptable(row_of(2, false), 2, 5), "an epoch of another shard");
        assert!(!is_unadoptable(row_of(1, true), 2, 5) && !is_unadoptable(row_of(2, false), 2, 6));
        assert!(!is_unadoptable(row_of(2, false), 2, 4), "it has the vault");
        assert!(!is_unadoptable(row_of(1, false), 1, 5), "it is not to have it");
    }

    #[test]
    fn adoption_is_missed_only_for_later_epoch_of_own_shard() {
        let row = row_of(1, true);
        let is_missed = |row, shard, epoch| is_missed(row, &entity(shard, epoch), SHARD);
        assert!(is_missed(Some(&row), 2, 5) && is_missed(None, 2, 1));
        assert!(!is_missed(Some(&row), 2, 4), "the copy of the metadata is behind");
        assert!(!is_missed(Some(&row), 3, 5) && !is_missed(None, 3, 5));
    }
}
