//! Reopens the vaults of a recovered shard: each gets a recovery block and a new log epoch.
//!
//! The shard's leader runs these steps. A vault is opened only after `_system` has recorded its new log epoch, or
//! clients would find a log that they do not expect.

use ledger_meta::commands::vault_move::{VAULTS_PER_MOVE_MAX, VaultMoveEntity};
use ledger_meta::commands::{FIRST_OWNER_EPOCH, SystemCommand};
use ledger_meta::commands::{REOPENED_VAULTS_MAX, ReopenVaults};
use ledger_proof::system_entity::{RecoveryEntity, SystemEntity as _, VaultState};
use ledger_proto::internal::{DescribedReplica, ProposeOutcome};
use ledger_router::VaultLookup;
use ledger_shard::{CommandKind, CommandResult, FinishRestore, SealVault, SnapshotError, VaultRow};
use ledger_types::{Digest, ShardId, VaultRef};
use tokio::task::JoinSet;
use tracing::{debug, error, info, warn};

use super::adopting::{Adoptions, adopt_missed};
use super::closed_vaults::is_closed;
use super::{ClusterAccess, recovery_of};
use crate::cluster::commands::{propose_anywhere, system_entry};
use crate::cluster::replica_probe::{VaultStep, are_taken, new_voters_confirm};
use crate::cluster::vault_move::catch_up;
use crate::shards::propose_to_vault;

/// The actor that is recorded in recovery blocks.
const WHO: &str = "recover-quorum";

/// Opens the vaults that are still closed, and ends the recovery once none is left. The next call retries any failure.
pub(super) async fn reopen(access: &ClusterAccess, recovery: &RecoveryEntity) {
    let shard = recovery.shard;
    // Check this first, so that the vaults of a move that has ended are among those found below.
    let is_moving = moves_vaults(access, shard);
    if let Err(problem) = catch_up(access, shard).await {
        debug!(shard = shard.0, problem, "failed to catch up before reopening vaults; will retry");
        return;
    }
    let read = |adopted| tokio::task::block_in_place(|| Found::read(access, recovery, adopted));
    let found = match adopt_missed(access, recovery).await.and_then(read) {
        Ok(found) => found,
        Err(error) => {
            warn!(shard = shard.0, %error, "failed to reopen the vaults of a recovered shard");
            return;
        }
    };
    for some in found.closed.chunks(REOPENED_VAULTS_MAX) {
        let vaults = some.iter().map(|(vault, _)| *vault).collect();
        let is_known = command(access, ReopenVaults { shard, vaults, is_last: false }).await;
        if !is_known || !open(access, recovery, some).await {
            return;
        }
    }
    for some in found.unnamed.chunks(REOPENED_VAULTS_MAX) {
        let vaults = some.to_vec();
        if !command(access, ReopenVaults { shard, vaults, is_last: false }).await {
            return;
        }
    }
    let end = ReopenVaults { shard, vaults: Vec::new(), is_last: true };
    if !is_moving && !found.is_unfinished && command(access, end).await {
        info!(
            shard = shard.0,
            vaults = found.closed.len(),
            "completed quorum recovery; shard is available again"
        );
    }
}

/// True if the shard is the source or target of a vault move, according to the cached metadata.
fn moves_vaults(access: &ClusterAccess, shard: ShardId) -> bool {
    let records = access.directory.copy.vault_moves();
    records
        .iter()
        .any(|record| VaultMoveEntity::decode(record).map_or(true, |record| record.involves(shard)))
}

/// True if a quorum of the shard's voters confirms the step: that they have the listed vaults or, for the last step,
/// that no vault is still closed. Nothing would open a vault after the last step.
pub(in crate::cluster) async fn is_confirmed(
    access: &ClusterAccess,
    reopen: &ReopenVaults,
) -> bool {
    let ReopenVaults { shard, vaults, is_last } = reopen;
    if *is_last {
        let directory = &access.directory.copy;
        let epoch = recovery_of(access, *shard).map(|recovery| recovery.epoch);
        let (Some(entity), Some(epoch)) = (directory.shard(*shard), epoch) else { return false };
        let is_open = move |found: &DescribedReplica| found.reopened_epoch == epoch;
        return vaults.is_empty() && new_voters_confirm(access, &entity, is_open).await;
    }
    let step = |vault: &VaultRef| VaultStep {
        vault: *vault,
        owner_epoch: FIRST_OWNER_EPOCH,
        is_deleted: false,
    };
    for some in vaults.chunks(VAULTS_PER_MOVE_MAX) {
        if !are_taken(access, *shard, &some.iter().map(step).collect::<Vec<VaultStep>>()).await {
            return false;
        }
    }
    true
}

/// The shard's vaults that must be reported to `_system`. All others count as lost when the recovery ends.
struct Found {
    /// Vaults that wait for their recovery blocks.
    closed: Vec<(VaultRef, VaultRow)>,
    /// Other vaults whose new log epoch is not in `_system` yet: they are being restored, are new, or are unreadable.
    unnamed: Vec<VaultRef>,
    /// True if some adoptions are still pending.
    is_unfinished: bool,
}

impl Found {
    fn read(
        access: &ClusterAccess,
        recovery: &RecoveryEntity,
        adopted: Adoptions,
    ) -> Result<Found, SnapshotError> {
        let (directory, log_epoch) = (&access.directory.copy, recovery.log_epoch);
        let is_named = |vault| {
            matches!(directory.vault(vault), VaultLookup::Known(entity)
                if entity.log_epoch >= log_epoch)
        };
        let Adoptions { corrupt, is_unfinished } = adopted;
        let mut found = Found { closed: Vec::new(), unnamed: Vec::new(), is_unfinished };
        for (vault, row) in access.reader.owned_rows(recovery.shard)? {
            match row {
                Some(row) if is_closed(Some(&row), recovery) => found.closed.push((vault, row)),
                // The vault was deleted before the quorum was lost.
                Some(row) if row.log_epoch != log_epoch => {}
                _ if is_named(vault) => {}
                _ => found.unnamed.push(vault),
            }
        }
        found.unnamed.extend(corrupt.into_iter().filter(|vault| !is_named(*vault)));
        found.unnamed.sort_unstable();
        found.unnamed.dedup();
        Ok(found)
    }
}

/// Proposes the step to `_system`. Returns false if it must be retried.
async fn command(access: &ClusterAccess, reopen: ReopenVaults) -> bool {
    let entry = system_entry(&SystemCommand::ReopenVaults(reopen));
    propose_anywhere(access, ShardId::SYSTEM, entry).await == ProposeOutcome::Applied
}

/// Opens vaults concurrently. Returns false if one must be retried.
async fn open(
    access: &ClusterAccess,
    recovery: &RecoveryEntity,
    vaults: &[(VaultRef, VaultRow)],
) -> bool {
    let sound = tokio::task::block_in_place(|| {
        let is_intact = |(vault, _): &&(VaultRef, VaultRow)| {
            let is_corrupt = access.reader.is_corrupt(recovery.shard, *vault);
            if is_corrupt {
                // A command for it would stop the whole shard.
                error!(%vault, "vault is corrupt and stays closed");
            }
            !is_corrupt
        };
        vaults.iter().filter(is_intact).cloned().collect::<Vec<_>>()
    });
    let mut proposals = JoinSet::new();
    for (vault, row) in sound {
        let (access, recovery) = (access.clone(), *recovery);
        proposals.spawn(async move {
            let Some((kind, body)) = last_step(&access, &recovery, vault, &row).await else {
                warn!(%vault, "failed to look up whether vault was deleted; it stays closed for now");
                return false;
            };
            match propose_to_vault(&access.shards, vault, &row, kind, &body).await {
                Ok(CommandResult::Restored(Ok(_)) | CommandResult::VaultDeleted) => true,
                other => {
                    warn!(%vault, ?other, "failed to reopen vault; will retry");
                    false
                }
            }
        });
    }
    proposals.join_all().await.into_iter().all(|is_open| is_open)
}

/// The command that ends a vault's recovery: a recovery block, or a seal if the surviving replica missed the vault's
/// deletion. `None` if the vault's state cannot be looked up now.
async fn last_step(
    access: &ClusterAccess,
    recovery: &RecoveryEntity,
    vault: VaultRef,
    row: &VaultRow,
) -> Option<(CommandKind, Vec<u8>)> {
    if matches!(access.directory.copy.vault(vault), VaultLookup::NotCached)
        && !access.directory.lookup_vault(vault).await
    {
        return None;
    }
    let known = access.directory.copy.vault(vault);
    let is_deleted = matches!(known, VaultLookup::Known(entity)
        if matches!(entity.state, VaultState::Deleting | VaultState::Deleted));
    if is_deleted {
        return Some((CommandKind::SealVault, SealVault.encode()));
    }
    let (shard, replica_id) = (recovery.shard, recovery.replica_id);
    let why =
        format!("shard {shard} lost its majority for good and went on with replica {replica_id}");
    let finish = FinishRestore {
        height: row.height,
        block_hash: row.block_hash,
        checkpoint_hash: Digest::ZERO,
        who: WHO.to_owned(),
        why,
    };
    Some((CommandKind::FinishRestore, finish.encode()))
}
