//! Vault relocation: moves vaults to a shard on other nodes, driven by the leader of `_system`.
//!
//! The vaults move to a transit shard on the source's nodes, the planner moves that shard's replicas to the target's
//! nodes, and the vaults then move to the target. Every step is derived from the record in `_system`, so the next
//! leader can resume any relocation.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_meta::commands::relocation::{
    RELOCATION_PREFIX, RELOCATIONS_MAX, RelocationEntity, RelocationStep, relocation_key,
};
use ledger_meta::commands::{BeginRelocation, BeginVaultMove, EndRelocation, SystemFault};
use ledger_meta::commands::{SystemCommand, SystemResult};
use ledger_meta::planner::Neighbor;
use ledger_proof::system_entity::SystemEntity as _;
use ledger_shard::{QueryError, StateReader};
use ledger_types::{ShardId, VaultRef};
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::ClusterAccess;
use super::commands::propose_system;
use super::keyed_tasks::KeyedTasks;
use super::vault_move::{
    self, MoveError, StoredEntities, VAULT_MOVES_MAX, adopted_bytes, check_accepted, leads_system,
    measure_pause, move_vaults, rehearse,
};

/// Interval between two steps of a relocation, and between reads of the records.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Retry delay after a vault move that could not start.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long a step waits for its vault move. The move continues after this timeout.
const VAULT_MOVE_TIMEOUT: Duration = Duration::from_secs(10);

const _: () = assert!(RELOCATIONS_MAX <= VAULT_MOVES_MAX, "all relocations must fit in one page");

/// The stage of a relocation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RelocationStage {
    /// The vaults are moving to the transit shard.
    Departure,
    /// The replicas of the transit shard are moving to the nodes of the target.
    Transfer,
    /// The vaults are moving to the target.
    Arrival,
    /// The transit shard is being removed.
    End,
}

/// Drives every recorded relocation to completion while this node leads `_system`. Runs until the task is aborted.
pub async fn run(access: ClusterAccess) {
    let reading = access.clone();
    let records = move || {
        if !leads_system(&reading) {
            return Vec::new();
        }
        recorded(&reading.reader).unwrap_or_else(|error| {
            warn!(%error, "failed to read relocations in progress");
            Vec::new()
        })
    };
    take_steps(records, move |record| take_step(access.clone(), record)).await;
}

/// Repeatedly runs the next step of every relocation. A relocation that waits for a node delays no other.
async fn take_steps<S>(
    records: impl Fn() -> Vec<RelocationEntity>,
    step: impl Fn(RelocationEntity) -> S,
) where
    S: Future<Output = ()> + Send + 'static,
{
    let mut tasks = KeyedTasks::default();
    loop {
        for record in records() {
            let (transit, step) = (record.transit, step(record));
            tasks.begin(transit, async move {
                step.await;
                tokio::time::sleep(POLL_INTERVAL).await;
            });
        }
        // A panic restarts this service, which resumes from the records.
        tokio::select! {
            () = tasks.ended() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn take_step(access: ClusterAccess, relocation: RelocationEntity) {
    let transit = relocation.transit;
    let step = relocation.next_step(&StoredEntities(&access.reader));
    match step {
        Ok(RelocationStep::VaultMove(begin)) => {
            let pause_max = Duration::from_millis(relocation.pause_max_ms.into());
            run_vault_move(&access, begin, pause_max).await;
        }
        Ok(RelocationStep::Placement) => {}
        Ok(RelocationStep::End) => {
            let end = SystemCommand::EndRelocation(EndRelocation { transit });
            match propose_system(&access.shards, &end).await {
                Ok(SystemResult::Rejected(rejection)) => {
                    info!(transit = transit.0, %rejection, "cannot finish relocation yet; will retry");
                }
                // `_system` is still checking the vaults, in batches.
                Ok(SystemResult::ShardClosing { .. }) => {}
                Ok(_) => info!(transit = transit.0, "finished vault relocation"),
                Err(rejection) => {
                    info!(?rejection, "failed to propose the end of a relocation; will retry")
                }
            }
        }
        Err(fault) => {
            warn!(transit = transit.0, %fault, "failed to determine the next relocation step")
        }
    }
}

async fn run_vault_move(access: &ClusterAccess, begin: BeginVaultMove, pause_max: Duration) {
    let (from, to) = (begin.source.0, begin.target.0);
    match move_vaults(access, begin, pause_max, VAULT_MOVE_TIMEOUT).await {
        Ok(outcome) if outcome.owner.0 == to => {
            info!(from, to, "completed vault move for relocation");
        }
        Ok(_) => info!(from, to, "relocation delayed: a node did not confirm the vault release"),
        Err(problem) => {
            info!(from, to, %problem, "relocation delayed: failed to move vaults; will retry");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// The relocations in progress, according to this node's replica of `_system`.
fn recorded(reader: &StateReader) -> Result<Vec<RelocationEntity>, QueryError> {
    vault_move::recorded(reader, RELOCATION_PREFIX)
}

/// The relocation that includes one of the vaults, according to the local replica of `_system`.
pub fn find(
    reader: &StateReader,
    vaults: &[VaultRef],
) -> Result<Option<RelocationEntity>, QueryError> {
    let is_meant = |one: &RelocationEntity| one.vaults.iter().any(|vault| vaults.contains(vault));
    Ok(recorded(reader)?.into_iter().find(is_meant))
}

/// The target of the relocation that uses this transit shard; `None` for any other shard.
pub fn relocation_target(reader: &StateReader, transit: ShardId) -> Option<ShardId> {
    let entity = reader.entity(VaultRef::SYSTEM, &relocation_key(transit)).ok()??;
    Some(RelocationEntity::decode(&entity.value).ok()?.target)
}

/// All transit shards, each with the shard that it must be co-located with now. `None` if the records cannot be read.
pub(super) async fn neighbors(access: &ClusterAccess) -> Option<BTreeMap<ShardId, Neighbor>> {
    let mut neighbors = JoinSet::new();
    for relocation in recorded(&access.reader).ok()? {
        neighbors.spawn(neighbor(access.clone(), relocation));
    }
    Some(neighbors.join_all().await.into_iter().collect())
}

/// Adds the transit shards that were created while the others were being checked, and marks them as not movable
/// (`is_held`). `None` if the records cannot be read.
pub(super) fn hold_new(
    reader: &StateReader,
    neighbors: &mut BTreeMap<ShardId, Neighbor>,
) -> Option<()> {
    for relocation in recorded(reader).ok()? {
        neighbors.entry(relocation.transit).or_insert(held(&relocation));
    }
    Some(())
}

async fn neighbor(access: ClusterAccess, relocation: RelocationEntity) -> (ShardId, Neighbor) {
    let free = free_neighbor(&access, &relocation).await;
    (relocation.transit, free.unwrap_or(held(&relocation)))
}

/// The entry of a transit shard whose replicas must stay in place. Without an entry, the planner would treat it as an
/// ordinary shard and move it off draining nodes.
fn held(relocation: &RelocationEntity) -> Neighbor {
    Neighbor { shard: relocation.target, bytes: 0, is_held: true }
}

/// The co-location constraint of a transit shard whose replicas may move; `None` if they must stay or that is not
/// known.
async fn free_neighbor(access: &ClusterAccess, relocation: &RelocationEntity) -> Option<Neighbor> {
    let (view, transit) = (StoredEntities(&access.reader), relocation.transit);
    let shard = relocation.neighbor(&view).ok()?;
    let is_placed = relocation.next_step(&view).ok()? != RelocationStep::Placement;
    let is_changing = access.directory.copy.shard(transit)?.is_changing();
    let mut bytes = 0;
    if shard == relocation.target && !is_placed && !is_changing {
        // A replica that is removed before it has adopted the vaults leaves their rows behind.
        bytes = adopted_bytes(access, transit, &relocation.vaults).await?;
    }
    Some(Neighbor { shard, bytes, is_held: false })
}

/// Dry run of a relocation: checks that `_system` would accept it, and that every node of the source responds. Returns
/// the expected write pause, which occurs twice, and the approximate size of the vaults in bytes. Must be called on the
/// leader of `_system`.
pub async fn rehearse_relocation(
    access: &ClusterAccess,
    begin: &BeginRelocation,
) -> Result<(Duration, u64), MoveError> {
    check_accepted(access, &SystemCommand::BeginRelocation(begin.clone()))?;
    let pause_max = Duration::from_millis(begin.pause_max_ms.into());
    measure_pause(access, begin.source, begin.source, &begin.vaults, pause_max).await
}

/// The stage of a relocation, and what blocks its next vault move. Must be called on the leader of `_system`.
pub async fn progress(
    access: &ClusterAccess,
    relocation: &RelocationEntity,
) -> Result<(RelocationStage, Option<MoveError>), MoveError> {
    let view = StoredEntities(&access.reader);
    let fault = |fault: SystemFault| MoveError::NotReady(fault.to_string());
    let neighbor = relocation.neighbor(&view).map_err(fault)?;
    let step = relocation.next_step(&view).map_err(fault)?;
    let stage = match step {
        RelocationStep::End => RelocationStage::End,
        _ if neighbor == relocation.source => RelocationStage::Departure,
        RelocationStep::Placement => RelocationStage::Transfer,
        RelocationStep::VaultMove(_) => RelocationStage::Arrival,
    };
    let RelocationStep::VaultMove(begin) = step else { return Ok((stage, None)) };
    let pause_max = Duration::from_millis(relocation.pause_max_ms.into());
    let blocker = match rehearse(access, &begin, pause_max).await {
        // The move can start, or is already in progress.
        Ok(_) | Err(MoveError::Rejected(_)) => None,
        Err(blocker) => Some(blocker),
    };
    Ok((stage, blocker))
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn hung_relocation_step_delays_no_other() {
        let relocation = |transit: u64| RelocationEntity {
            transit: ShardId(transit),
            source: ShardId(1),
            target: ShardId(2),
            pause_max_ms: 100,
            vaults: Vec::new(),
        };
        let (sender, mut taken) = mpsc::channel(1);
        let step = move |record: RelocationEntity| {
            let sender = sender.clone();
            async move {
                if record.transit == ShardId(3) {
                    std::future::pending::<()>().await;
                }
                sender.send(record.transit).await.expect("the test listens");
            }
        };
        let steps = take_steps(move || vec![relocation(3), relocation(4)], step);
        let two_steps = async { [taken.recv().await, taken.recv().await] };
        tokio::select! {
            () = steps => {}
            taken = two_steps => assert_eq!(taken, [Some(ShardId(4)); 2]),
        }
    }
}
