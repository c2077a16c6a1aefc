//! Starts, reports and stops the relocation of vaults to a shard on other nodes.
//!
//! A request never waits for a relocation to finish, because copying can take arbitrarily long.

use std::collections::BTreeSet;
use std::time::Duration;

use ledger_meta::commands::relocation::RelocationEntity;
use ledger_meta::commands::{BeginRelocation, EndRelocation};
use ledger_meta::commands::{SystemCommand, SystemResult};
use ledger_meta::controllers::relocation::{self, RelocationStage, rehearse_relocation};
use ledger_proto::v1;
use ledger_types::{NodeId, OwnerEpoch, ShardId, VaultRef};

use super::{MoveCandidates, MoveRequest, change, close, move_response, rejected};
use crate::api::operator::cluster_state::check_hosts;
use crate::error::Failure;
use crate::routing::Call;

/// Returns true if the shards are on different nodes. An unknown shard is reported elsewhere.
pub(super) fn is_needed(call: &Call, source: ShardId, target: ShardId) -> bool {
    let nodes = |shard| nodes_of(call, shard);
    nodes(source).zip(nodes(target)).is_some_and(|(here, there)| here != there)
}

fn nodes_of(call: &Call, shard: ShardId) -> Option<BTreeSet<NodeId>> {
    let entity = call.context.directory.copy.shard(shard)?;
    Some(entity.replicas.iter().map(|replica| replica.node).collect())
}

/// Starts moving vaults to a shard on other nodes. A dry run only returns the steps.
pub(super) async fn begin(
    call: &Call,
    wanted: &MoveRequest,
    source: ShardId,
    vaults: Vec<VaultRef>,
    first_epoch: OwnerEpoch,
) -> Result<v1::MoveVaultsResponse, Failure> {
    let (target, control) = (wanted.shard, &call.context.control);
    let pause_max_ms = u32::try_from(wanted.pause_max.as_millis()).unwrap_or(u32::MAX);
    let begin = BeginRelocation { source, target, pause_max_ms, vaults };
    let rehearsed = begin.clone();
    let (pause, bytes) = match control.execute(move |cx| rehearse_relocation(cx, &rehearsed)).await
    {
        Ok(measured) => measured,
        Err(error) => return rejected(call, error, source, first_epoch),
    };
    check_hosts(call, source, target, bytes).await?;
    let mut transit = None;
    if !wanted.dry_run {
        transit = match change(call, &SystemCommand::BeginRelocation(begin)).await? {
            Ok(SystemResult::RelocationBegun { transit }) => Some(transit),
            Ok(_) => {
                return Err(Failure::Internal("unexpected result type for starting a relocation"));
            }
            Err(blocker) => {
                return Ok(move_response(source, first_epoch, Duration::ZERO, blocker));
            }
        };
    }
    let steps = steps(call, source, transit, target, RelocationStage::Departure, bytes);
    Ok(v1::MoveVaultsResponse { steps, ..move_response(source, first_epoch, pause, String::new()) })
}

/// Handles a request for vaults whose relocation is in progress: reports the progress, or stops the relocation if the
/// request names their current shard. Returns `None` for any other request.
pub(super) async fn follow(
    call: &Call,
    wanted: &MoveRequest,
    located: &MoveCandidates,
) -> Result<Option<v1::MoveVaultsResponse>, Failure> {
    let control = &call.context.control;
    let known = relocation::find(control.view(), &wanted.vaults);
    let known = known.map_err(|error| Failure::Store(error.to_string()))?;
    let Some(known) = known else { return Ok(None) };
    let first_epoch = located.first_epoch;
    if known.target != wanted.shard {
        if located.source.is_some() || wanted.dry_run {
            return Ok(None);
        }
        let end = SystemCommand::EndRelocation(EndRelocation { transit: known.transit });
        let blocker = close(call, &end).await?;
        return Ok(Some(move_response(wanted.shard, first_epoch, Duration::ZERO, blocker)));
    }
    let owner = located.source.unwrap_or(known.target);
    let record = known.clone();
    let (stage, blocker) = match control.execute(move |cx| relocation::progress(cx, &record)).await
    {
        Ok(progress) => progress,
        Err(error) => return rejected(call, error, owner, first_epoch).map(Some),
    };
    let blocker = match blocker {
        Some(blocker) => blocker.to_string(),
        None => placement_blocker(call, &known),
    };
    let steps = steps(call, known.source, Some(known.transit), known.target, stage, 0);
    let response = move_response(owner, first_epoch, Duration::ZERO, blocker);
    Ok(Some(v1::MoveVaultsResponse { steps, ..response }))
}

/// Describes what keeps the planner from moving the replicas of the transit shard, the temporary shard that carries the
/// vaults to the new nodes. Empty if nothing does.
fn placement_blocker(call: &Call, relocation: &RelocationEntity) -> String {
    let (status, _) = call.context.planner.status();
    let shards = [relocation.transit, relocation.target].map(Some);
    let blocker = status.blockers.iter().find(|blocker| shards.contains(&blocker.shard()));
    blocker.map(ToString::to_string).unwrap_or_default()
}

/// Describes the remaining steps, including the size of the vaults if it is known.
fn steps(
    call: &Call,
    source: ShardId,
    transit: Option<ShardId>,
    target: ShardId,
    stage: RelocationStage,
    bytes: u64,
) -> Vec<String> {
    let directory = &call.context.directory.copy;
    let names = |shard| {
        let nodes = nodes_of(call, shard).unwrap_or_default().into_iter();
        let names = nodes.filter_map(|node| Some(directory.node(node)?.name.clone()));
        names.collect::<Vec<_>>().join(", ")
    };
    let transit =
        transit.map_or_else(|| "a new shard".to_owned(), |transit| format!("shard {transit}"));
    let size = match bytes.div_ceil(1 << 20) {
        0 => String::new(),
        mebibytes => format!("; about {mebibytes} MiB for each"),
    };
    let steps = [
        (
            RelocationStage::Departure,
            format!("{transit} gets the vaults on the nodes of shard {source}: {}", names(source)),
        ),
        (
            RelocationStage::Transfer,
            format!("{transit} moves to the nodes of shard {target}: {}{size}", names(target)),
        ),
        (RelocationStage::Arrival, format!("shard {target} gets the vaults")),
        (RelocationStage::End, format!("{transit} is removed")),
    ];
    steps.into_iter().filter(|(due, _)| *due >= stage).map(|(_, step)| step).collect()
}
