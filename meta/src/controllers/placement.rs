//! The placement controller: runs the [`Planner`](crate::planner::Planner) at a fixed interval and proposes its commands.
//!
//! The planner makes every decision: repair, drain, decommission, balancing and splits.

use std::sync::Arc;
use std::time::Duration;

use ledger_types::ShardId;
use tracing::info;

use super::metadata::await_cache;
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::propose::update_metadata;
use super::relocation::{hold_new, neighbors};
use crate::planner::{ClusterSnapshot, PlacementMetadata};

/// Waits one interval, then plans once. Planning takes hundreds of milliseconds in a large cluster.
pub(super) fn reconcile(cx: &mut Context<'_>, interval: Duration) -> Poll<Outcome> {
    if !cx.read(|node| node.leads(ShardId::SYSTEM)) {
        return Ok(Ok(Requeue::No));
    }
    cx.sleep(interval)?;
    let is_due = cx.read(|node| {
        node.with_planner(|planner, now, leader| planner.is_plan_due(now, leader, node.directory()))
    });
    let Some(snapshot) = (if is_due { cx.scope(snapshot)? } else { None }) else {
        return Ok(Ok(Requeue::Now));
    };
    let commands = cx.read(|node| {
        // The planner stays unlocked meanwhile, so that it can receive reports.
        let plan = snapshot.plan();
        node.with_planner(|planner, _, _| {
            let actions = planner.commit(&snapshot, plan);
            actions.split.into_iter().for_each(|hot| planner.request_split(hot));
            Arc::new(actions.commands)
        })
    });
    for command in commands.iter() {
        // No retry is needed, because the next plan starts from the current metadata.
        if let Err(error) = update_metadata(cx, command)? {
            cx.log(|| info!(error, "failed to apply planned change"));
        }
    }
    Ok(Ok(Requeue::Now))
}

/// The planner's input. `None` if this node does not lead `_system`, or its metadata cache is stale.
pub fn snapshot(cx: &mut Context<'_>) -> Poll<Option<Arc<ClusterSnapshot>>> {
    if !cx.read(|node| node.leads(ShardId::SYSTEM)) {
        return Ok(None);
    }
    let Some(mut neighbors) = neighbors(cx)? else { return Ok(None) };
    if !await_cache(cx)? {
        return Ok(None);
    }
    Ok(cx.read(|node| {
        let metadata = PlacementMetadata::read(node.directory(), node.system())?;
        hold_new(node, &mut neighbors)?;
        let metadata = PlacementMetadata { neighbors, ..metadata };
        node.with_planner(|planner, now, leader| planner.snapshot(now, leader, metadata))
            .map(Arc::new)
    }))
}
