//! Starts a vault move on request and waits for its outcome.
//!
//! A dry run (`rehearse`) first checks that all nodes are ready, and measures the expected write pause. The steps of
//! the move are executed only by the driver, from the record in `_system`.

use std::time::{Duration, Instant};

use ledger_meta::commands::{BeginVaultMove, EntityView, plan};
use ledger_meta::commands::{SystemCommand, SystemRejection, SystemResult};
use ledger_proof::ReadFault;
use ledger_router::VaultLookup;
use ledger_shard::{QueryError, Rejection, StateReader};
use ledger_types::{OwnerEpoch, ShardId, VaultRef};
use thiserror::Error;

use super::confirm::{CONFIRM_TIMEOUT, Probe, confirm_everywhere};
use super::{entities, recorded_of};
use crate::cluster::ClusterAccess;
use crate::cluster::commands::propose_system;

/// Timeout for the first responses. The shards may have to wake up and elect leaders.
const WAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between retries of the dry run.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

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
#[derive(Debug, Error)]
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
    #[error("the vault move is still in progress; its outcome is not known yet")]
    Unfinished,
    /// The metadata cannot be read.
    #[error(transparent)]
    Read(#[from] QueryError),
}

/// A view of the entities in the local replica of `_system`. A prefix scan returns only the first page.
pub(in crate::cluster) struct StoredEntities<'a>(pub(in crate::cluster) &'a StateReader);

impl EntityView for StoredEntities<'_> {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        let entity = self.0.entity(VaultRef::SYSTEM, key).map_err(read_fault)?;
        Ok(entity.map(|entity| entity.value))
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        for item in entities(self.0, prefix).map_err(read_fault)? {
            if !visit(&item.key, &item.value) {
                break;
            }
        }
        Ok(())
    }
}

fn read_fault(error: QueryError) -> ReadFault {
    match error {
        QueryError::Fault(fault) => fault,
        _ => ReadFault::Corrupt { what: "the local metadata replica has no state" },
    }
}

/// Checks that `_system` would accept the move, and measures the expected pause. Must be called on the leader of
/// `_system`.
pub async fn rehearse(
    access: &ClusterAccess,
    request: &BeginVaultMove,
    pause_max: Duration,
) -> Result<Duration, MoveError> {
    check_accepted(access, &SystemCommand::BeginVaultMove(request.clone()))?;
    Ok(measure_pause(access, request.source, request.target, &request.vaults, pause_max).await?.0)
}

/// Errors if `_system` would reject the command now.
pub(in crate::cluster) fn check_accepted(
    access: &ClusterAccess,
    command: &SystemCommand,
) -> Result<(), MoveError> {
    let body = command.encode().map_err(|error| MoveError::NotReady(error.to_string()))?;
    let planned = plan(&body, 0, &StoredEntities(&access.reader));
    let planned = planned.map_err(|fault| MoveError::NotReady(fault.to_string()))?;
    match planned.result {
        SystemResult::Rejected(rejection) => Err(MoveError::Rejected(rejection)),
        _ => Ok(()),
    }
}

/// Measures the expected pause by running the confirmation phase without pausing any vault. Also returns the
/// approximate size of the vaults in bytes.
pub(in crate::cluster) async fn measure_pause(
    access: &ClusterAccess,
    source: ShardId,
    target: ShardId,
    vaults: &[VaultRef],
    pause_max: Duration,
) -> Result<(Duration, u64), MoveError> {
    let (started, probe) = (Instant::now(), Probe::Ready(vaults));
    // The first response may have to wait for an election.
    while let Err(problem) =
        confirm_everywhere(access, source, target, probe, CONFIRM_TIMEOUT).await
    {
        if started.elapsed() >= WAKE_TIMEOUT {
            return Err(MoveError::NotReady(problem));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    let begun = Instant::now();
    let confirmed = confirm_everywhere(access, source, target, probe, CONFIRM_TIMEOUT).await;
    let bytes = confirmed.map_err(MoveError::NotReady)?.bytes;
    let expected = begun.elapsed();
    if expected > pause_max {
        let (expected_ms, max_ms) = (expected.as_millis(), pause_max.as_millis());
        return Err(MoveError::Slow { expected_ms, max_ms });
    }
    Ok((expected, bytes))
}

/// The approximate size of the vaults in bytes, if every replica of the shard has durably adopted them.
pub(in crate::cluster) async fn adopted_bytes(
    access: &ClusterAccess,
    shard: ShardId,
    vaults: &[VaultRef],
) -> Option<u64> {
    let probe = Probe::Ready(vaults);
    let adopted = confirm_everywhere(access, shard, shard, probe, CONFIRM_TIMEOUT).await;
    Some(adopted.ok()?.bytes)
}

/// Starts a vault move and waits up to `time_max` for its outcome. Must be called on the leader of `_system`.
pub async fn move_vaults(
    access: &ClusterAccess,
    request: BeginVaultMove,
    pause_max: Duration,
    time_max: Duration,
) -> Result<MoveOutcome, MoveError> {
    rehearse(access, &request, pause_max).await?;
    let (source, first) = (request.source, request.vaults.first().copied());
    let started = Instant::now();
    let command = SystemCommand::BeginVaultMove(request);
    let id = match propose_system(&access.shards, &command).await {
        Ok(SystemResult::VaultMoveBegun { id }) => id,
        Ok(SystemResult::Rejected(rejection)) => return Err(MoveError::Rejected(rejection)),
        Ok(_) => return Err(MoveError::Unfinished),
        Err(rejection) => return Err(MoveError::Directory(rejection)),
    };
    let is_recorded = || {
        let record = recorded_of(&access.reader, source);
        record.map(|record| record.is_some_and(|record| record.id == id))
    };
    access.directory.wait_until(time_max, || !matches!(is_recorded(), Ok(true))).await;
    if is_recorded()? {
        return Err(MoveError::Unfinished);
    }
    let duration = started.elapsed();
    // The metadata cache may lag behind the local replica.
    let revision = access.reader.tip(VaultRef::SYSTEM)?.height;
    if !access.directory.wait_revision(revision, time_max).await {
        // The cache would still return the previous owner.
        return Err(MoveError::Unfinished);
    }
    let vault = first.unwrap_or(VaultRef::SYSTEM);
    match access.directory.copy.vault(vault) {
        VaultLookup::Known(entity) => {
            Ok(MoveOutcome { owner: entity.shard, owner_epoch: entity.owner_epoch, duration })
        }
        _ => Err(MoveError::Unfinished),
    }
}
