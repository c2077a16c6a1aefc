//! The relocation controller: moves vaults to a shard on other nodes.
//!
//! The vaults move to a transit shard on the source's nodes, the planner moves that shard's replicas to the target's
//! nodes, and the vaults then move to the target. Every step is derived from the record in `_system`, so its next
//! leader can resume any relocation.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_meta_commands::relocation::{
    RELOCATION_PREFIX, RelocationEntity, RelocationStep, relocation_key,
};
use ledger_meta_commands::{
    BeginRelocation, EndRelocation, SystemCommand, SystemFault, SystemResult,
};
use ledger_proof::ReadFault;
use ledger_router::VaultLookup;
use ledger_types::{ShardId, VaultRef};
use tracing::{info, warn};

use super::action::ReleaseProbe;
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::propose::update_metadata;
use super::vault_move::{
    MoveError, check_accepted, confirm_everywhere, measure_pause, move_vaults, rehearse,
};
use super::view::NodeView;
use crate::planner::Neighbor;

/// Interval between checks whether the replicas of the transit shard are in place.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a step waits for its vault move. The move continues after this timeout.
const VAULT_MOVE_TIMEOUT: Duration = Duration::from_secs(10);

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

/// The transit shards of the relocations in progress.
pub(super) fn scan(node: &dyn NodeView) -> Vec<ShardId> {
    let records = recorded(node).inspect_err(|error| warn!(%error, "failed to read relocations"));
    records.unwrap_or_default().iter().map(|record| record.transit).collect()
}

fn recorded(node: &dyn NodeView) -> Result<Vec<RelocationEntity>, ReadFault> {
    node.records(RELOCATION_PREFIX)
}

/// Runs the next step of the relocation with this transit shard.
pub(super) fn reconcile(cx: &mut Context<'_>, transit: ShardId) -> Poll<Outcome> {
    let record = cx.read(|node| match node.leads(ShardId::SYSTEM) {
        true => node.record::<RelocationEntity>(&relocation_key(transit)),
        false => Ok(None),
    });
    let Some(record) = try_ok!(record.map_err(|fault| fault.to_string())) else {
        return Ok(Ok(Requeue::No));
    };
    let step = cx.read(|node| record.next_step(node.system()).map_err(|fault| fault.to_string()));
    Ok(match try_ok!(step) {
        RelocationStep::Placement => {
            Ok(Requeue::After(POLL_INTERVAL, "the replicas of the transit shard are not in place"))
        }
        RelocationStep::VaultMove(begin) => {
            match move_vaults(cx, &begin, pause_max(record.pause_max_ms), VAULT_MOVE_TIMEOUT)? {
                Ok(moved) if moved.owner == begin.target => {
                    let (from, to) = (begin.source.0, begin.target.0);
                    info!(from, to, "moved vaults between shards as a relocation step");
                    Ok(Requeue::Now)
                }
                Ok(_) => Err("a node did not confirm the vault release".to_owned()),
                Err(error) => Err(format!("failed to move the vaults: {error}")),
            }
        }
        RelocationStep::End => {
            let end = SystemCommand::EndRelocation(EndRelocation { transit });
            match try_ok!(update_metadata(cx, &end)?) {
                // `_system` is still checking the vaults, in batches.
                SystemResult::ShardClosing { .. } => Ok(Requeue::Now),
                _ => {
                    info!(transit = transit.0, "finished vault relocation");
                    Ok(Requeue::No)
                }
            }
        }
    })
}

fn pause_max(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

/// The relocation that includes one of the vaults, according to the local replica of `_system`.
pub fn find(
    node: &dyn NodeView,
    vaults: &[VaultRef],
) -> Result<Option<RelocationEntity>, ReadFault> {
    let includes = |one: &RelocationEntity| one.vaults.iter().any(|vault| vaults.contains(vault));
    Ok(recorded(node)?.into_iter().find(includes))
}

/// The target of the relocation that uses this transit shard; `None` for any other shard.
pub fn relocation_target(node: &dyn NodeView, transit: ShardId) -> Option<ShardId> {
    Some(node.record::<RelocationEntity>(&relocation_key(transit)).ok()??.target)
}

/// All transit shards, each with the shard that it must be co-located with now. `None` if the records cannot be read.
pub(super) fn neighbors(cx: &mut Context<'_>) -> Poll<Option<BTreeMap<ShardId, Neighbor>>> {
    let Ok(records) = cx.read(recorded) else { return Ok(None) };
    let neighbors = cx.all(&records, |cx, record| {
        Ok((record.transit, free_neighbor(cx, record)?.unwrap_or(held(record))))
    })?;
    Ok(Some(neighbors.into_iter().collect()))
}

/// Adds the transit shards that were created while the others were being checked, and marks them as not movable
/// (`awaits_adoption`). Must be called after the shards were read from the cache.
/// `None` if the records cannot be read.
pub(super) fn hold_new(
    node: &dyn NodeView,
    neighbors: &mut BTreeMap<ShardId, Neighbor>,
) -> Option<()> {
    for record in recorded(node).ok()? {
        neighbors.entry(record.transit).or_insert(held(&record));
    }
    Some(())
}

/// The entry of a transit shard whose replicas must stay in place. Without an entry, the planner would treat it as an
/// ordinary shard and move it off draining nodes.
fn held(record: &RelocationEntity) -> Neighbor {
    Neighbor { shard: record.target, bytes: 0, awaits_adoption: true }
}

/// The co-location constraint of a transit shard whose replicas may move; `None` if they must stay or that is not
/// known.
fn free_neighbor(cx: &mut Context<'_>, record: &RelocationEntity) -> Poll<Option<Neighbor>> {
    let transit = record.transit;
    let state = cx.read(|node| {
        let shard = record.neighbor(node.system()).ok()?;
        let is_placed = record.next_step(node.system()).ok()? != RelocationStep::Placement;
        let is_changing = node.directory().shard(transit)?.is_changing();
        Some((shard, shard == record.target && !is_placed && !is_changing))
    });
    let Some((shard, is_about_to_move)) = state else { return Ok(None) };
    if !is_about_to_move {
        return Ok(Some(Neighbor { shard, bytes: 0, awaits_adoption: false }));
    }
    // A replica that is removed before it has durably adopted the vaults leaves their rows behind.
    let probe = ReleaseProbe::Ready(cx.read(|node| vaults_in_transit(node, record)));
    let adopted = confirm_everywhere(cx, transit, transit, &probe)?.ok();
    Ok(adopted.map(|adopted| Neighbor { shard, bytes: adopted.bytes, awaits_adoption: false }))
}

/// The vaults that have not reached the target yet. The transit shard can never confirm the others.
fn vaults_in_transit(node: &dyn NodeView, record: &RelocationEntity) -> Vec<VaultRef> {
    let has_arrived = |vault| matches!(node.directory().vault(vault), VaultLookup::Known(one) if one.shard == record.target);
    record.vaults.iter().copied().filter(|&vault| !has_arrived(vault)).collect()
}

/// Dry run of a relocation: checks that `_system` would accept it, and that every node of the source responds. Returns
/// the expected write pause, which occurs twice, and the approximate size of the vaults in bytes. Must be called on the
/// leader of `_system`.
pub fn rehearse_relocation(
    cx: &mut Context<'_>,
    begin: &BeginRelocation,
) -> Poll<Result<(Duration, u64), MoveError>> {
    try_ok!(cx.read(|node| check_accepted(node, &SystemCommand::BeginRelocation(begin.clone()))));
    measure_pause(cx, begin.source, begin.source, &begin.vaults, pause_max(begin.pause_max_ms))
}

/// The stage of a relocation, and what blocks its next vault move. Must be called on the leader of `_system`.
pub fn progress(
    cx: &mut Context<'_>,
    record: &RelocationEntity,
) -> Poll<Result<(RelocationStage, Option<MoveError>), MoveError>> {
    let (neighbor, step) = try_ok!(cx.read(|node| -> Result<_, MoveError> {
        let fault = |fault: SystemFault| MoveError::NotReady(fault.to_string());
        let neighbor = record.neighbor(node.system()).map_err(fault)?;
        Ok((neighbor, record.next_step(node.system()).map_err(fault)?))
    }));
    let stage = match step {
        RelocationStep::End => RelocationStage::End,
        _ if neighbor == record.source => RelocationStage::Departure,
        RelocationStep::Placement => RelocationStage::Transfer,
        RelocationStep::VaultMove(_) => RelocationStage::Arrival,
    };
    let RelocationStep::VaultMove(begin) = step else { return Ok(Ok((stage, None))) };
    let blocker = match rehearse(cx, &begin, pause_max(record.pause_max_ms))? {
        // The move can start, or is already in progress.
        Ok(_) | Err(MoveError::Rejected(_)) => None,
        Err(blocker) => Some(blocker),
    };
    Ok(Ok((stage, blocker)))
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{SystemEntity as _, vault_key};

    use super::*;
    use crate::controllers::test_node::{TestNode, vault_entity};

    #[test]
    fn transit_shard_need_not_confirm_vaults_that_reached_the_target() {
        let (node, arrived, waiting) = (TestNode::new(), VaultRef::new(1, 1), VaultRef::new(1, 2));
        node.set(vault_key(arrived), vault_entity(arrived, 2, 3).encode());
        node.set(vault_key(waiting), vault_entity(waiting, 3, 2).encode());
        let record = RelocationEntity {
            source: ShardId(1),
            target: ShardId(2),
            transit: ShardId(3),
            pause_max_ms: 500,
            vaults: vec![arrived, waiting],
        };
        assert_eq!(vaults_in_transit(&node, &record), [waiting]);
    }
}
