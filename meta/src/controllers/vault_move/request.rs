//! Starts a vault move on request and waits for its outcome.
//!
//! A dry run (`rehearse`) first checks that all nodes are ready, and measures the expected write pause. The steps of
//! the move are executed only by the controller, from the record in `_system`.

use std::time::Duration;

use ledger_meta_commands::vault_move::{VaultMoveEntity, vault_move_key};
use ledger_meta_commands::{BeginVaultMove, SystemCommand, SystemRejection, SystemResult, plan};
use ledger_shard_core::effects::Rejection;
use ledger_shard_core::query::QueryError;
use ledger_types::{Backoff, OwnerEpoch, ShardId, VaultRef};
use thiserror::Error;

use super::confirm::confirm_everywhere;
use crate::controllers::action::ReleaseProbe;
use crate::controllers::operation::{Context, Poll};
use crate::controllers::propose::propose_system;
use crate::controllers::view::NodeView;

/// Timeout for the first responses. The shards may have to wake up and elect leaders.
const WAKE_TIMEOUT: Duration = Duration::from_secs(5);
const WAKE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(50));

/// The outcome of a vault move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MoveOutcome {
    /// The shard that owns the vaults now.
    pub owner: ShardId,
    /// The owner epoch of the first vault.
    pub owner_epoch: OwnerEpoch,
    /// Duration of the move. The vaults were paused for part of it.
    pub duration: Duration,
}

/// Why a vault move failed. Nothing has changed, except in the case of `Unfinished`.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum MoveError {
    /// A node cannot take part in the move.
    #[error("{0}")]
    NotReady(String),
    #[error("the vaults would pause for about {expected_ms} ms; the limit is {max_ms} ms")]
    Slow { expected_ms: u128, max_ms: u128 },
    /// `_system` rejected the move.
    #[error("{0}")]
    Rejected(SystemRejection),
    #[error("failed to update the metadata: {0:?}")]
    Directory(Rejection),
    #[error("the vault move is still in progress; its outcome is unknown")]
    Unfinished,
    /// The metadata cannot be read.
    #[error(transparent)]
    Read(#[from] QueryError),
}

/// Checks that `_system` would accept the move, and measures the expected pause. Must be called on the leader of
/// `_system`.
pub fn rehearse(
    cx: &mut Context<'_>,
    request: &BeginVaultMove,
    pause_max: Duration,
) -> Poll<Result<Duration, MoveError>> {
    try_ok!(cx.read(|node| check_accepted(node, &SystemCommand::BeginVaultMove(request.clone()))));
    let measured = measure_pause(cx, request.source, request.target, &request.vaults, pause_max)?;
    Ok(measured.map(|(pause, _)| pause))
}

/// Errors if `_system` would reject the command now.
pub(in crate::controllers) fn check_accepted(
    node: &dyn NodeView,
    command: &SystemCommand,
) -> Result<(), MoveError> {
    let body = command.encode().map_err(|error| MoveError::NotReady(error.to_string()))?;
    let planned = plan(&body, 0, node.system());
    match planned.map_err(|fault| MoveError::NotReady(fault.to_string()))?.result {
        SystemResult::Rejected(rejection) => Err(MoveError::Rejected(rejection)),
        _ => Ok(()),
    }
}

/// Measures the expected pause by running the confirmation phase without pausing any vault. Also returns the
/// approximate size of the vaults in bytes.
pub(in crate::controllers) fn measure_pause(
    cx: &mut Context<'_>,
    source: ShardId,
    target: ShardId,
    vaults: &[VaultRef],
    pause_max: Duration,
) -> Poll<Result<(Duration, u64), MoveError>> {
    let probe = ReleaseProbe::Ready(vaults.to_vec());
    let confirm = |cx: &mut Context<'_>| {
        Ok(confirm_everywhere(cx, source, target, &probe)?.map_err(MoveError::NotReady))
    };
    // The first response may have to wait for an election, so it is not measured.
    try_ok!(cx.retry(WAKE_BACKOFF, WAKE_TIMEOUT, confirm)?);
    let started = cx.now();
    let bytes = try_ok!(confirm(cx)?).bytes;
    let expected = cx.now().saturating_sub(started);
    if expected > pause_max {
        let (expected_ms, max_ms) = (expected.as_millis(), pause_max.as_millis());
        return Ok(Err(MoveError::Slow { expected_ms, max_ms }));
    }
    Ok(Ok((expected, bytes)))
}

/// Starts a vault move and waits up to `timeout` for its outcome. Must be called on the leader of `_system`.
pub fn move_vaults(
    cx: &mut Context<'_>,
    request: &BeginVaultMove,
    pause_max: Duration,
    timeout: Duration,
) -> Poll<Result<MoveOutcome, MoveError>> {
    try_ok!(cx.scope(|cx| rehearse(cx, request, pause_max))?);
    let started = cx.now();
    let id = match propose_system(cx, &SystemCommand::BeginVaultMove(request.clone()))? {
        Ok(SystemResult::VaultMoveBegun { id }) => id,
        Ok(SystemResult::Rejected(rejection)) => return Ok(Err(MoveError::Rejected(rejection))),
        Ok(_) => return Ok(Err(MoveError::Unfinished)),
        Err(rejection) => return Ok(Err(MoveError::Directory(rejection))),
    };
    let is_recorded = |node: &dyn NodeView| -> Result<bool, QueryError> {
        let record = node.record::<VaultMoveEntity>(&vault_move_key(request.source))?;
        Ok(record.is_some_and(|record| record.id == id))
    };
    cx.wait_until(timeout, |node| is_recorded(node) != Ok(true))?;
    if try_ok!(cx.read(is_recorded)) {
        return Ok(Err(MoveError::Unfinished));
    }
    let duration = cx.now().saturating_sub(started);
    // The cache may lag behind the local replica, and would still return the previous owner.
    let revision = try_ok!(cx.read(|node| node.tip(VaultRef::SYSTEM))).height;
    if !cx.wait_until(timeout, |node| node.directory().revision() >= revision)? {
        return Ok(Err(MoveError::Unfinished));
    }
    let entity = cx.read(|node| node.cached_vault(*request.vaults.first()?));
    let entity = try_ok!(entity.ok_or(MoveError::Unfinished));
    Ok(Ok(MoveOutcome { owner: entity.shard, owner_epoch: entity.owner_epoch, duration }))
}
