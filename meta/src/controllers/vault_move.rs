//! The vault move controller: transfers ownership of vaults between two shards on the same nodes.
//!
//! The steps are release, confirm, decide, adopt and end: a two-phase commit with `_system` as the replicated
//! coordinator. `_system` decides for the target only after every node has confirmed the release, and no shard adopts a
//! vault before that decision. The record in `_system` is the only state, so its next leader can resume any move.

mod confirm;
mod request;

use std::time::Duration;

use ledger_meta_commands::vault_move::{
    MovingVault, VAULT_MOVE_PREFIX, VaultMoveDecision, VaultMoveEntity, vault_move_key,
};
use ledger_meta_commands::{DecideVaultMove, EndVaultMove, ReleasedTip, SystemCommand};
use ledger_proof::system_entity::{RecoveryEntity, recovery_key};
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::adopt_vault::AdoptVault;
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_types::{Backoff, ShardId};
use tracing::{info, warn};

use super::action::{ProposeOutcome, ReleaseProbe};
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::probe::{VaultStep, are_applied};
use super::propose::{propose_anywhere, update_metadata, vault_entry};
use super::view::NodeView;

pub(super) use confirm::{confirm_everywhere, confirm_locally};
pub use request::{MoveError, MoveOutcome, move_vaults, rehearse};
pub(super) use request::{check_accepted, measure_pause};

/// Timeout for proposing the releases, after which the source keeps the vaults, and for proposing the adoptions, after
/// which the voters are queried anyway: a corrupt vault may never be adopted.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const PROPOSE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));

/// The source shards of the moves in progress.
pub(super) fn scan(node: &dyn NodeView) -> Vec<ShardId> {
    let records = node.records::<VaultMoveEntity>(VAULT_MOVE_PREFIX);
    let records = records.inspect_err(|error| warn!(%error, "failed to read vault moves"));
    records.unwrap_or_default().iter().map(|record| record.source).collect()
}

/// Drives the move out of this shard until it completes, a step fails, or this node stops leading `_system`.
pub(super) fn reconcile(cx: &mut Context<'_>, source: ShardId) -> Poll<Outcome> {
    let recorded = |node: &dyn NodeView| match node.leads(ShardId::SYSTEM) {
        true => node.record::<VaultMoveEntity>(&vault_move_key(source)).map_err(|e| e.to_string()),
        false => Ok(None),
    };
    // The adoption follows the decision within the same attempt, because the vaults are paused in between.
    while let Some(record) = try_ok!(cx.read(recorded)) {
        if record.decision == VaultMoveDecision::Open {
            try_ok!(cx.scope(|cx| decide(cx, &record))?);
            continue;
        }
        // Keep the move's record until the adoption is confirmed, because nothing else would retry a missing adoption.
        if !cx.scope(|cx| adopt(cx, &record))? {
            return Ok(Err("no quorum has confirmed the adoption of the vaults".to_owned()));
        }
        let end = SystemCommand::EndVaultMove(EndVaultMove { source, id: record.id });
        return Ok(update_metadata(cx, &end)?.map(|_| Requeue::No));
    }
    Ok(Ok(Requeue::No))
}

/// Releases the vaults, collects the confirmations, and records in `_system` which shard gets the vaults.
fn decide(cx: &mut Context<'_>, record: &VaultMoveEntity) -> Poll<Result<(), String>> {
    let VaultMoveEntity { id, source, target, .. } = *record;
    let (from, to, paused_at) = (source.0, target.0, cx.now());
    let released = cx.scope(|cx| release(cx, record))?;
    if let Err(problem) = &released {
        cx.log(|| {
            warn!(id, from, to, problem, "aborting vault move; the source shard keeps the vaults");
        });
    }
    let command = DecideVaultMove { source, id, released: released.ok() };
    try_ok!(update_metadata(cx, &SystemCommand::DecideVaultMove(command))?);
    let ms = cx.now().saturating_sub(paused_at).as_millis();
    info!(id, from, to, ms, "recorded vault move decision");
    Ok(Ok(()))
}

/// Has the source release every vault. Returns their tips once every node has confirmed them.
fn release(
    cx: &mut Context<'_>,
    record: &VaultMoveEntity,
) -> Poll<Result<Vec<ReleasedTip>, String>> {
    try_ok!(cx.try_all(&record.vaults, |cx, &MovingVault { vault, owner_epoch }| {
        let body = ReleaseVault.encode();
        let command = vault_entry(CommandKind::ReleaseVault, vault, owner_epoch, &body);
        Ok(match propose_with_retries(cx, record.source, |_| Some(command.clone()))? {
            ProposeOutcome::Applied => Ok(()),
            outcome => Err(format!("failed to release a vault: {outcome:?}")),
        })
    })?);
    let probe = ReleaseProbe::Released(record.vaults.clone());
    let confirmed = try_ok!(confirm_everywhere(cx, record.source, record.target, &probe)?);
    Ok(Ok(confirmed.released.iter().map(|state| state.tip).collect()))
}

/// Has the chosen shard adopt every vault. Returns true once a quorum of its voters confirms the adoptions.
fn adopt(cx: &mut Context<'_>, record: &VaultMoveEntity) -> Poll<bool> {
    let (owner, tips) = match &record.decision {
        VaultMoveDecision::Target(tips) => (record.target, tips.as_slice()),
        _ => (record.source, [].as_slice()),
    };
    let step = |moving: &MovingVault| {
        let (_, owner_epoch) = record.next_owner(moving).expect("the vault move is decided");
        VaultStep { vault: moving.vault, owner_epoch, is_deleted: false }
    };
    let steps: Vec<VaultStep> = record.vaults.iter().map(step).collect();
    cx.all(&Vec::from_iter(steps.iter().enumerate()), |cx, &(index, step)| {
        // Built for each attempt, because the shard may go through a quorum recovery between two attempts. It then
        // adopts vaults in the closed state.
        propose_with_retries(cx, owner, |node| {
            let recovery = node.record::<RecoveryEntity>(&recovery_key(owner)).ok()?;
            let log_epoch = recovery.map_or(0, |recovery| recovery.log_epoch);
            let body = AdoptVault { released: tips.get(index).copied(), log_epoch }.encode();
            Some(vault_entry(CommandKind::AdoptVault, step.vault, step.owner_epoch, &body))
        })
    })?;
    are_applied(cx, owner, &steps)
}

/// Proposes a command, rebuilding it for each attempt. Stops when it is applied or permanently rejected, the timeout
/// elapses, or this node no longer leads `_system`.
fn propose_with_retries(
    cx: &mut Context<'_>,
    shard: ShardId,
    command: impl Fn(&dyn NodeView) -> Option<Vec<u8>>,
) -> Poll<ProposeOutcome> {
    let result = cx.retry(PROPOSE_BACKOFF, PROPOSE_TIMEOUT, |cx| {
        let outcome = match cx.read(&command) {
            Some(command) => propose_anywhere(cx, shard, &command)?,
            None => ProposeOutcome::Retry,
        };
        let is_transient = matches!(outcome, ProposeOutcome::NotLeader | ProposeOutcome::Retry);
        let retries = is_transient && cx.read(|node| node.leads(ShardId::SYSTEM));
        Ok(if retries { Err(outcome) } else { Ok(outcome) })
    })?;
    Ok(result.unwrap_or_else(|outcome| outcome))
}
