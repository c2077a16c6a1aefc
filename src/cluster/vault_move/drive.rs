//! Drives one vault move through its steps: release, confirm, decide, adopt, end.
//!
//! The protocol is a two-phase commit with `_system` as the replicated coordinator. `_system` decides for the target
//! only after every node has confirmed the release, and no shard adopts a vault before that decision. Every step is
//! idempotent, so a task can resume at any of them.

use std::time::{Duration, Instant};

use ledger_meta::commands::vault_move::{MovingVault, VaultMoveDecision, VaultMoveEntity};
use ledger_meta::commands::{DecideVaultMove, EndVaultMove};
use ledger_meta::commands::{SystemCommand, SystemResult};
use ledger_proof::system_entity::{RecoveryEntity, SystemEntity as _, recovery_key};
use ledger_proto::internal::{ProposeOutcome, ReleasedVault};
use ledger_shard::{
    AdoptVault, Command, CommandKind, QueryError, ReleaseVault, ReleasedTip, StateReader,
};
use ledger_types::{Digest, OwnerEpoch, ShardId, VaultRef};
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::confirm::{CONFIRM_TIMEOUT, Probe, confirm_everywhere};
use super::{corrupt, leads_system, recorded_of};
use crate::cluster::ClusterAccess;
use crate::cluster::commands::{propose_anywhere, propose_system};
use crate::cluster::replica_probe::{VaultStep, are_taken};

/// Timeout for releasing the vaults, after which the source keeps them.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for proposing adoptions, after which the voters are queried anyway. A corrupt vault may never be adopted.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial retry backoff of a step; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A fail point that lets a test pause or kill the driver at a step, without blocking other tasks on its thread.
macro_rules! step {
    ($name:literal) => {
        #[cfg(feature = "failpoints")]
        tokio::task::block_in_place(|| fail::fail_point!($name));
    };
}

/// Drives a recorded move until it completes or this node stops leading `_system`.
pub(super) async fn drive(access: ClusterAccess, record: VaultMoveEntity) {
    let source = record.source;
    let mut next = Some(record);
    while let Some(record) = next {
        if !leads_system(&access) {
            break;
        }
        if record.decision == VaultMoveDecision::Open {
            decide(&access, &record).await;
        } else if adopt(&access, &record).await {
            step!("handover::adopted");
            let end = EndVaultMove { source, id: record.id };
            system(&access, SystemCommand::EndVaultMove(end)).await;
        } else {
            // Rejections return immediately, so back off to avoid a busy loop.
            tokio::time::sleep(PAUSE_MAX).await;
        }
        next = recorded_of(&access.reader, source).unwrap_or_else(|error| {
            warn!(from = source.0, %error, "failed to read vault move record; will retry");
            None
        });
    }
}

/// Releases the vaults, collects the confirmations, and records in `_system` which shard gets the vaults.
async fn decide(access: &ClusterAccess, record: &VaultMoveEntity) {
    let VaultMoveEntity { id, source, target, .. } = *record;
    step!("handover::begun");
    let paused = Instant::now();
    let released = match release(access, record).await {
        Ok(()) => {
            step!("handover::released");
            let probe = Probe::Released(&record.vaults);
            confirm_everywhere(access, source, target, probe, CONFIRM_TIMEOUT).await
        }
        Err(problem) => Err(problem),
    };
    step!("handover::confirmed");
    let released = released.and_then(|confirmed| {
        let tips: Option<Vec<ReleasedTip>> = confirmed.released.iter().map(tip).collect();
        tips.ok_or_else(|| "a node reported a malformed hash".to_owned())
    });
    if let Err(problem) = &released {
        warn!(
            id,
            from = source.0,
            to = target.0,
            problem,
            "aborting vault move; the source shard keeps the vaults"
        );
    }
    let command = DecideVaultMove { source, id, released: released.ok() };
    if system(access, SystemCommand::DecideVaultMove(command)).await {
        let ms = paused.elapsed().as_millis();
        info!(id, from = source.0, to = target.0, ms, "recorded vault move decision");
    }
    step!("handover::decided");
}

fn tip(vault: &ReleasedVault) -> Option<ReleasedTip> {
    let block_hash = Digest(vault.block_hash.as_slice().try_into().ok()?);
    Some(ReleasedTip { height: vault.height, block_hash })
}

/// Proposes the release of every vault, and waits until all are released.
async fn release(access: &ClusterAccess, record: &VaultMoveEntity) -> Result<(), String> {
    let give_up_at = Instant::now() + RELEASE_TIMEOUT;
    let mut releases = JoinSet::new();
    for &MovingVault { vault, owner_epoch } in &record.vaults {
        let command =
            command(vault, owner_epoch, CommandKind::ReleaseVault, &ReleaseVault.encode());
        let command = move || Some(command.clone());
        releases.spawn(repeat(access.clone(), record.source, command, Some(give_up_at)));
    }
    while let Some(released) = releases.join_next().await {
        match released.map_err(|error| error.to_string())? {
            ProposeOutcome::Applied => {}
            outcome => return Err(format!("failed to release a vault: {outcome:?}")),
        }
    }
    Ok(())
}

/// Has the chosen shard adopt every vault. Returns true once a quorum of its voters confirms the adoptions. Until then
/// the record must stay, because nothing else would retry a missing adoption.
async fn adopt(access: &ClusterAccess, record: &VaultMoveEntity) -> bool {
    propose_adoptions(access, record).await;
    let next_owner = |moving| record.next_owner(moving).expect("the vault move is decided");
    let steps = record.vaults.iter().map(|moving| VaultStep {
        vault: moving.vault,
        owner_epoch: next_owner(moving).1,
        is_deleted: false,
    });
    let steps: Vec<VaultStep> = steps.collect();
    let owner = record.vaults.first().map_or(record.source, |moving| next_owner(moving).0);
    are_taken(access, owner, &steps).await
}

/// Proposes every adoption. The caller checks the outcome with the voters.
async fn propose_adoptions(access: &ClusterAccess, record: &VaultMoveEntity) {
    // Simulates a leader that falsely reports success.
    #[cfg(feature = "failpoints")]
    fail::fail_point!("handover::adopted_by_nobody", |_| ());
    let tips: &[ReleasedTip] = match &record.decision {
        VaultMoveDecision::Target(tips) => tips,
        _ => &[],
    };
    let give_up_at = Some(Instant::now() + ADOPT_TIMEOUT);
    let mut adoptions = JoinSet::new();
    for (number, moving) in record.vaults.iter().enumerate() {
        let (shard, epoch) = record.next_owner(moving).expect("the vault move is decided");
        let (vault, released, reader) =
            (moving.vault, tips.get(number).copied(), access.reader.clone());
        // Built for each attempt, because the shard may go through a quorum recovery between two attempts.
        let adopt = move || {
            let log_epoch = recovered_epoch(&reader, shard).ok()?;
            let body = AdoptVault { released, log_epoch }.encode();
            Some(command(vault, epoch, CommandKind::AdoptVault, &body))
        };
        adoptions.spawn(repeat(access.clone(), shard, adopt, give_up_at));
    }
    adoptions.join_all().await;
}

fn command(vault: VaultRef, owner_epoch: OwnerEpoch, kind: CommandKind, body: &[u8]) -> Vec<u8> {
    Command { kind: kind as u8, vault, owner_epoch, body }.encode()
}

/// The new log epoch of a shard in quorum recovery, which adopts vaults in the closed state; 0 for any other shard.
fn recovered_epoch(reader: &StateReader, shard: ShardId) -> Result<u64, QueryError> {
    let Some(item) = reader.entity(VaultRef::SYSTEM, &recovery_key(shard))? else { return Ok(0) };
    RecoveryEntity::decode(&item.value).map(|recovery| recovery.log_epoch).map_err(corrupt)
}

/// Proposes a command with exponential backoff, rebuilding it for each attempt. Stops when it is applied or permanently
/// rejected, the deadline passes, or this node no longer leads `_system`.
async fn repeat(
    access: ClusterAccess,
    shard: ShardId,
    command: impl Fn() -> Option<Vec<u8>>,
    give_up_at: Option<Instant>,
) -> ProposeOutcome {
    let mut pause = PAUSE_MIN;
    loop {
        let made = command();
        let outcome = match made {
            Some(command) => propose_anywhere(&access, shard, command).await,
            None => ProposeOutcome::Retry,
        };
        let is_final = matches!(
            outcome,
            ProposeOutcome::Applied | ProposeOutcome::WrongShard | ProposeOutcome::Rejected
        );
        let is_late = give_up_at.is_some_and(|at| Instant::now() >= at);
        if is_final || is_late || !leads_system(&access) {
            return outcome;
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// Proposes a metadata command. Returns false on failure; the record then shows what is left to do.
async fn system(access: &ClusterAccess, command: SystemCommand) -> bool {
    match propose_system(&access.shards, &command).await {
        Ok(SystemResult::Rejected(rejection)) => {
            warn!(%rejection, "vault move step was rejected by _system");
        }
        Ok(_) => return true,
        Err(rejection) => {
            info!(?rejection, "failed to propose vault move step; will retry");
        }
    }
    tokio::time::sleep(PAUSE_MAX).await;
    false
}
