//! Reopens the vaults of a recovered shard: each gets a recovery block and a new log epoch.
//!
//! The shard's leader runs these steps. A vault is opened only after `_system` has recorded its new log epoch, or
//! clients would find a log that they do not expect.

use std::sync::Arc;

use ledger_meta_commands::vault_move::{VAULTS_PER_MOVE_MAX, VaultMoveEntity};
use ledger_meta_commands::{FIRST_OWNER_EPOCH, REOPENED_VAULTS_MAX, ReopenVaults, SystemCommand};
use ledger_proof::system_entity::{RecoveryEntity, SystemEntity as _, VaultState};
use ledger_shard_core::apply::CommandResult;
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::finish_restore::FinishRestore;
use ledger_shard_core::command::seal_vault::SealVault;
use ledger_shard_core::rows::VaultRow;
use ledger_types::{Digest, ShardId, VaultRef};
use tracing::{error, info};

use super::adopting::adopt_missed;
use super::closed_vaults::is_closed;
use crate::controllers::metadata::{await_change, load_vault, read_barrier};
use crate::controllers::operation::{Context, Poll};
use crate::controllers::outcome::{Outcome, Requeue};
use crate::controllers::probe::{VaultStep, are_applied, new_voters_confirm};
use crate::controllers::propose::{propose, report_to_system, vault_entry};
use crate::controllers::view::NodeView;

/// The actor that is recorded in recovery blocks.
const WHO: &str = "recover-quorum";

/// Opens the vaults that are still closed, and ends the recovery once none is left.
pub(super) fn reopen(cx: &mut Context<'_>, recovery: &RecoveryEntity) -> Poll<Outcome> {
    let shard = recovery.shard;
    let report = |cx: &mut Context<'_>, vaults: Vec<VaultRef>, is_last: bool| {
        let command = SystemCommand::ReopenVaults(ReopenVaults { shard, vaults, is_last });
        cx.scope(|cx| report_to_system(cx, &command))
    };
    // Check this first, so that the vaults of a move that has ended are among those found below.
    let is_moving = cx.read(|node| moves_vaults(node, shard));
    try_ok!(read_barrier(cx, shard)?);
    let adoptions = try_ok!(cx.scope(|cx| adopt_missed(cx, recovery))?);
    let found =
        try_ok!(cx.read(|node| Found::read(node, recovery, &adoptions.corrupt).map(Arc::new)));
    for batch in found.closed.chunks(REOPENED_VAULTS_MAX) {
        try_ok!(report(cx, batch.iter().map(|(vault, _)| *vault).collect(), false)?);
        let opened = cx.all(batch, |cx, (vault, row)| open(cx, recovery, *vault, row))?;
        try_ok!(opened.into_iter().collect::<Result<(), String>>());
    }
    for batch in found.unnamed.chunks(REOPENED_VAULTS_MAX) {
        try_ok!(report(cx, batch.to_vec(), false)?);
    }
    if is_moving || adoptions.is_unfinished {
        return Ok(Err("a vault move of the shard is not finished".to_owned()));
    }
    let revision = cx.read(|node| node.directory().revision());
    try_ok!(report(cx, Vec::new(), true)?);
    let (shard, vaults) = (shard.0, found.closed.len());
    cx.log(|| info!(shard, vaults, "completed quorum recovery; shard is available again"));
    await_change(cx, revision)?;
    // `_system` handles lost vaults in batches, so the last step may have to be repeated.
    Ok(Ok(Requeue::Now))
}

/// True if the shard is the source or target of a vault move, according to the cached metadata.
fn moves_vaults(node: &dyn NodeView, shard: ShardId) -> bool {
    let records = node.directory().vault_moves();
    records
        .iter()
        .any(|record| VaultMoveEntity::decode(record).map_or(true, |record| record.involves(shard)))
}

/// True if a quorum of the shard's voters confirms the step: that they have the listed vaults or, for the last step,
/// that no vault is still closed. Nothing would open a vault after the last step.
pub(in crate::controllers) fn is_confirmed(
    cx: &mut Context<'_>,
    reopen: &ReopenVaults,
) -> Poll<bool> {
    let ReopenVaults { shard, ref vaults, is_last } = *reopen;
    if is_last {
        let state = cx.read(|node| node.directory().shard(shard).zip(node.recovery(shard)));
        let Some((entity, recovery)) = state else { return Ok(false) };
        return Ok(vaults.is_empty()
            && new_voters_confirm(cx, &entity, |found| found.reopened_epoch == recovery.epoch)?);
    }
    let step = |&vault| VaultStep { vault, owner_epoch: FIRST_OWNER_EPOCH, is_deleted: false };
    for batch in vaults.chunks(VAULTS_PER_MOVE_MAX) {
        if !are_applied(cx, shard, &batch.iter().map(step).collect::<Vec<VaultStep>>())? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The shard's vaults that must be reported to `_system`. All others count as lost when the recovery ends.
struct Found {
    /// Vaults that wait for their recovery blocks.
    closed: Vec<(VaultRef, VaultRow)>,
    /// Other vaults whose new log epoch is not in `_system` yet: they are being restored, are new, or are unreadable.
    unnamed: Vec<VaultRef>,
}

impl Found {
    /// Reads the shard's vaults. `corrupt` lists those that it failed to adopt.
    fn read(
        node: &dyn NodeView,
        recovery: &RecoveryEntity,
        corrupt: &[VaultRef],
    ) -> Result<Found, String> {
        let log_epoch = recovery.log_epoch;
        let is_named =
            |vault| node.cached_vault(vault).is_some_and(|entity| entity.log_epoch >= log_epoch);
        let mut found = Found { closed: Vec::new(), unnamed: Vec::new() };
        for (vault, row) in node.owned_rows(recovery.shard)? {
            match row {
                Some(row) if is_closed(Some(&row), recovery) => found.closed.push((vault, row)),
                // The vault was deleted before the quorum was lost.
                Some(row) if row.log_epoch != log_epoch => {}
                _ if is_named(vault) => {}
                _ => found.unnamed.push(vault),
            }
        }
        found.unnamed.extend(corrupt.iter().filter(|vault| !is_named(**vault)));
        found.unnamed.sort_unstable();
        found.unnamed.dedup();
        Ok(found)
    }
}

/// Ends a vault's recovery with a recovery block, or with a seal if the surviving replica missed its deletion.
fn open(
    cx: &mut Context<'_>,
    recovery: &RecoveryEntity,
    vault: VaultRef,
    row: &VaultRow,
) -> Poll<Result<(), String>> {
    if cx.read(|node| node.is_corrupt(recovery.shard, vault)) {
        // Proposing a command for a corrupt vault would stop the shard's state machine.
        error!(%vault, "vault is corrupt and remains unavailable");
        return Ok(Ok(()));
    }
    if !load_vault(cx, vault)? {
        return Ok(Err(format!("failed to look up whether vault {vault} was deleted")));
    }
    let (kind, body) = match cx.read(|node| node.cached_vault(vault).map(|entity| entity.state)) {
        Some(VaultState::Deleting | VaultState::Deleted) => {
            (CommandKind::SealVault, SealVault.encode())
        }
        _ => (CommandKind::FinishRestore, recovery_block(recovery, row).encode()),
    };
    Ok(match propose(cx, row.owner, vault_entry(kind, vault, row.owner_epoch, &body))? {
        Ok(CommandResult::Restored(Ok(_)) | CommandResult::VaultDeleted) => Ok(()),
        other => Err(format!("failed to reopen vault {vault}: {other:?}")),
    })
}

fn recovery_block(recovery: &RecoveryEntity, row: &VaultRow) -> FinishRestore {
    let (shard, replica_id) = (recovery.shard, recovery.replica_id);
    FinishRestore {
        height: row.height,
        block_hash: row.block_hash,
        checkpoint_hash: Digest::ZERO,
        who: WHO.to_owned(),
        why: format!(
            "shard {shard} lost its majority for good and went on with replica {replica_id}"
        ),
    }
}
