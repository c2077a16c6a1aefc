//! Completes vault adoptions that the surviving replica of a recovered shard has missed.
//!
//! A vault move ends once a quorum has adopted its vaults. If that quorum is then lost, nothing else would make the
//! survivor adopt them, and they would never have an owner. A vault stays closed if it is corrupt or its local rows do
//! not match the adoption, because applying such an adoption would stop the shard.

use std::sync::Arc;

use ledger_meta_commands::ReleasedTip;
use ledger_proof::system_entity::{RecoveryEntity, SystemEntity as _, VaultEntity, vault_key};
use ledger_router::VaultLookup;
use ledger_shard_core::apply::CommandResult;
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::adopt_vault::AdoptVault;
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_shard_core::rows::VaultRow;
use ledger_types::{OwnerEpoch, ShardId, VaultRef};
use tracing::{error, info, warn};

use crate::controllers::metadata::{confirm_cached, load_vault, read_barrier};
use crate::controllers::operation::{Context, Poll};
use crate::controllers::propose::{propose, vault_entry};
use crate::controllers::view::{NodeView, VaultRows};

/// Number of vaults that are processed concurrently.
const VAULTS_PER_BATCH: usize = 256;

/// The result of processing the missed adoptions.
#[derive(Clone, Default)]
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
pub(super) fn adopt_missed(
    cx: &mut Context<'_>,
    recovery: &RecoveryEntity,
) -> Poll<Result<Adoptions, String>> {
    let rows = try_ok!(cx.read(|node| candidates(node, recovery.shard).map(Arc::new)));
    let mut found = Adoptions::default();
    for batch in rows.chunks(VAULTS_PER_BATCH) {
        let adoptions =
            cx.all(batch, |cx, (vault, row)| adopt(cx, recovery, *vault, row.as_ref()))?;
        for ((vault, _), adoption) in batch.iter().zip(adoptions) {
            match adoption {
                Adoption::Done => {}
                Adoption::Corrupt => found.corrupt.push(*vault),
                Adoption::Later => found.is_unfinished = true,
            }
        }
    }
    Ok(Ok(found))
}

/// The local vaults whose adoption the shard may have missed.
fn candidates(node: &dyn NodeView, shard: ShardId) -> Result<VaultRows, String> {
    // An owned vault without a row belongs to the shard in any case.
    let owned = node.owned_rows(shard)?.into_iter().filter(|(_, row)| row.is_some());
    let mut rows: VaultRows = node.released_rows()?.into_iter().chain(owned).collect();
    rows.retain(|(vault, row)| match node.directory().vault(*vault) {
        VaultLookup::Known(entity) => is_missed(row.as_ref(), &entity, shard),
        VaultLookup::Absent => false,
        VaultLookup::NotCached => true,
    });
    Ok(rows)
}

/// True if `_system` assigns the vault to the shard at a later owner epoch than that of its row.
fn is_missed(row: Option<&VaultRow>, entity: &VaultEntity, shard: ShardId) -> bool {
    entity.shard == shard && row.is_none_or(|row| row.owner_epoch < entity.owner_epoch)
}

fn adopt(
    cx: &mut Context<'_>,
    recovery: &RecoveryEntity,
    vault: VaultRef,
    row: Option<&VaultRow>,
) -> Poll<Adoption> {
    let shard = recovery.shard;
    if !load_vault(cx, vault)? {
        return Ok(Adoption::Later);
    }
    let entity = cx.read(|node| node.cached_vault(vault));
    let Some(entity) = entity.filter(|entity| is_missed(row, entity, shard)) else {
        return Ok(Adoption::Done);
    };
    let Some(row) = row.filter(|_| !cx.read(|node| node.is_corrupt(shard, vault))) else {
        error!(%vault, "vault is corrupt and remains unavailable");
        return Ok(Adoption::Corrupt);
    };
    // The cached metadata may come from a single peer, so confirm it.
    if !confirm_cached(cx, vault_key(vault), entity.encode())? {
        return Ok(Adoption::Later);
    }
    let Some(steps) = steps(row, entity.owner_epoch, recovery) else {
        return await_release(cx, shard, vault, row);
    };
    for (owner_epoch, step) in steps {
        let command = vault_entry(CommandKind::AdoptVault, vault, owner_epoch, &step.encode());
        match propose(cx, shard, command)? {
            Ok(CommandResult::VaultAdopted) => {}
            Ok(CommandResult::WrongShard { owner_epoch: Some(known) })
                if known < owner_epoch && row.owner != shard =>
            {
                return release_first(cx, shard, vault, known);
            }
            other => {
                warn!(%vault, ?other, "failed to adopt vault; will retry");
                return Ok(Adoption::Later);
            }
        }
    }
    info!(%vault, shard = shard.0, "adopted vault during quorum recovery; the surviving replica had missed its move");
    Ok(Adoption::Done)
}

/// Handles a vault whose row allows no adoption. If another shard owns it, that shard's local replica may still have to
/// apply the release. Nothing else will change the row, so otherwise the recovery must not wait for it.
fn await_release(
    cx: &mut Context<'_>,
    shard: ShardId,
    vault: VaultRef,
    row: &VaultRow,
) -> Poll<Adoption> {
    let source = row.owner;
    if source != shard && cx.read(|node| node.status(source).is_some()) {
        let is_behind = read_barrier(cx, source)?.is_err();
        if is_behind || cx.read(|node| node.tip(vault).as_ref() != Ok(row)) {
            warn!(%vault, owner = source.0, "waiting for the previous owner to release vault locally");
            return Ok(Adoption::Later);
        }
    }
    error!(%vault, owner = source.0, "failed to adopt vault: its state conflicts with the metadata; it remains unavailable");
    Ok(Adoption::Corrupt)
}

/// Proposes an earlier release of the vault that the local replica also missed. Its row came from a snapshot of a later
/// owner.
fn release_first(
    cx: &mut Context<'_>,
    shard: ShardId,
    vault: VaultRef,
    owner_epoch: OwnerEpoch,
) -> Poll<Adoption> {
    let command =
        vault_entry(CommandKind::ReleaseVault, vault, owner_epoch, &ReleaseVault.encode());
    let released = propose(cx, shard, command)?;
    info!(%vault, shard = shard.0, ?released, "proposed vault release during quorum recovery; the surviving replica had missed it");
    Ok(Adoption::Later)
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

/// The owner epoch of an adoption that the shard can never perform. It counts as done, because nothing else would end
/// the move. This applies only once `_system` no longer considers the vault lost, or the shard would create it again.
pub(in crate::controllers) fn given_up_epoch(
    node: &dyn NodeView,
    shard: ShardId,
    vault: VaultRef,
) -> Option<OwnerEpoch> {
    let (recovery, entity) = (node.recovery(shard)?, node.cached_vault(vault)?);
    let is_kept = entity.shard == shard && entity.log_epoch >= recovery.log_epoch;
    if !is_kept {
        return None;
    }
    let is_left = node.tip(vault).is_ok_and(|row| is_unadoptable(&row, &entity, &recovery));
    (is_left || node.is_beyond_repair(shard, vault)).then_some(entity.owner_epoch)
}

#[cfg(test)]
mod tests {
    use ledger_types::ReplicaId;

    use super::*;
    use crate::controllers::test_node::{vault_entity, vault_row};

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
