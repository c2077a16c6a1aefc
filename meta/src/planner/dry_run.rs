//! Dry runs: validate an operator's request and predict its effect.
//!
//! A dry run executes the real planner to completion on a copy of the layout. It has no estimation rules of its own, so
//! its result matches what happens later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ledger_proof::Threshold;
use ledger_proof::system_entity::NodeState;
use ledger_types::{NodeId, ShardId};

use super::layout::{Layout, ShardLayout};
use super::{
    ClusterView, PlanBlocker, PlanReason, REPLICATION_FACTOR_MAX, ReplicaChange, plan_changes,
};

/// Assumed snapshot send rate of one node.
const SENDER_BYTES_PER_SECOND: u64 = 16 << 20;
/// Budget of shard visits for all plans of a dry run, which bounds its duration to a few seconds. With 1,000 shards it
/// allows 2,000 plans.
const SHARDS_VISITED_MAX: usize = 2_000_000;

/// An operator's request that the planner carries out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlanRequest {
    /// No request: predict what the planner would do anyway.
    None,
    /// Move all replicas off these nodes, which are validated together.
    Drain(BTreeSet<NodeId>),
    /// Remove these nodes permanently. Any number of unresponsive ones among them count as confirmed lost.
    Decommission(BTreeSet<NodeId>),
    /// Change the number of replicas per data shard.
    ReplicationFactor(usize),
}

/// Everything that the planner would do, in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DryRun {
    /// The planned membership changes, each based on the result of the previous ones.
    pub changes: Vec<ReplicaChange>,
    /// Total bytes to copy.
    pub bytes: u64,
    /// Lower bound for the copy time, given each node's limited send rate.
    pub duration: Duration,
    /// Why the remaining changes are blocked.
    pub blockers: Vec<PlanBlocker>,
    /// False if the run exceeded its budget, so that only the first changes were planned.
    pub is_complete: bool,
}

/// Validates a request and runs the planner to completion on a copy of the cluster. This can take seconds in a large
/// cluster, so call it on a blocking thread. An error names what blocks the request. On success, the result is what the
/// planner will do unless the cluster changes.
pub fn dry_run(view: &ClusterView<'_>, request: &PlanRequest) -> Result<DryRun, PlanBlocker> {
    let mut settings = view.settings.clone();
    if let PlanRequest::Decommission(nodes) = request {
        settings.confirmed_lost.extend(nodes);
    }
    let mut layout = Layout::new(&ClusterView { settings: &settings, ..*view });
    // A stopping node may be waiting for exactly these absent nodes to be replaced, so it must not cause a rejection.
    if let PlanRequest::Decommission(nodes) = request
        && nodes.iter().all(|node| !view.reports.is_present(view.now, *node))
    {
        layout.expect_restarts();
    }
    // Complete the changes in progress first. One that cannot complete is not caused by this request.
    layout.settle();
    let drained = match request {
        PlanRequest::None => BTreeSet::new(),
        PlanRequest::Drain(nodes) | PlanRequest::Decommission(nodes) => nodes.clone(),
        PlanRequest::ReplicationFactor(factor) => {
            check_factor(&layout, *factor)?;
            layout.factor = *factor;
            BTreeSet::new()
        }
    };
    if !drained.is_empty() {
        drain(&mut layout, &drained)?;
    }
    let run = run_to_end(&mut layout, *request == PlanRequest::None);
    match find_remnant(&layout, &drained, &run.blockers).filter(|_| run.is_complete) {
        Some(rejection) => Err(rejection),
        None => Ok(run),
    }
}

/// Why a drained node still has a replica; `None` if all of them are empty.
fn find_remnant(
    layout: &Layout,
    drained: &BTreeSet<NodeId>,
    blockers: &[PlanBlocker],
) -> Option<PlanBlocker> {
    let nodes: Vec<usize> = drained.iter().filter_map(|node| layout.index_of(*node)).collect();
    let has_replica = |shard: &usize| nodes.iter().any(|node| layout.has_replica(*node, *shard));
    let mut remnants = (0..layout.shards.len()).filter(has_replica);
    // Report quorum loss first: it also stalls a change in progress, and waiting does not resolve it.
    let mut rejections =
        remnants.clone().filter_map(|shard| layout.find_rejection(shard, &[], &[]));
    if let Some(no_quorum) = rejections.find(|one| matches!(one, PlanBlocker::NoMajority { .. })) {
        return Some(no_quorum);
    }
    let index = remnants.next()?;
    let remnant = &layout.shards[index];
    if remnant.is_changing {
        return Some(PlanBlocker::ShardChanging { shard: remnant.id });
    }
    let is_about = |rejection: &&PlanBlocker| match rejection {
        PlanBlocker::NoMajority { shard, .. }
        | PlanBlocker::FixedThreshold { shard, .. }
        | PlanBlocker::ReplicaDown { shard, .. } => *shard == remnant.id,
        _ => false,
    };
    Some(blockers.iter().find(is_about).cloned().unwrap_or_else(|| layout.no_eligible_node(index)))
}

fn check_factor(layout: &Layout, factor: usize) -> Result<(), PlanBlocker> {
    if factor.is_multiple_of(2) || factor > REPLICATION_FACTOR_MAX {
        return Err(PlanBlocker::BadFactor { factor, max: REPLICATION_FACTOR_MAX });
    }
    let left = layout.active;
    if left < factor {
        return Err(PlanBlocker::TooFewNodes { left, factor });
    }
    let Threshold::Fixed(threshold) = layout.threshold else { return Ok(()) };
    let threshold = usize::from(threshold);
    // Adding voters would weaken a fixed signature threshold, and removing too many would make it unreachable.
    let changed = layout.shards.iter().find(|shard| {
        shard.id != ShardId::SYSTEM && (shard.voters.len() < factor || factor < threshold)
    });
    let rejection = |shard| PlanBlocker::FixedThreshold { shard, voters: factor, threshold };
    changed.map_or(Ok(()), |shard| Err(rejection(shard.id)))
}

/// Marks the nodes as draining. Errors if too few nodes would remain.
fn drain(layout: &mut Layout, drained: &BTreeSet<NodeId>) -> Result<(), PlanBlocker> {
    for &node in drained {
        let index = layout.index_of(node).ok_or(PlanBlocker::UnknownNode { node })?;
        if layout.nodes[index].state == NodeState::Removed {
            return Err(PlanBlocker::NodeRemoved { node });
        }
        layout.drain(index);
    }
    let (left, factor) = (layout.active, layout.factor);
    if left == 0 {
        return Err(PlanBlocker::LastNode);
    }
    // A cluster that never reached its replication factor only has to keep its current replica counts.
    let needed = layout.shards.iter().map(|shard| shard.voters.len().min(factor)).max();
    if left < needed.unwrap_or(0) {
        return Err(PlanBlocker::TooFewNodes { left, factor });
    }
    let Threshold::Fixed(threshold) = layout.threshold else { return Ok(()) };
    let threshold = usize::from(threshold);
    let is_cut = |shard: &&ShardLayout| left < threshold && left < shard.voters.len();
    let rejection = |shard| PlanBlocker::FixedThreshold { shard, voters: left, threshold };
    layout.shards.iter().find(is_cut).map_or(Ok(()), |shard| Err(rejection(shard.id)))
}

/// Runs the planner until it plans nothing. This terminates, because each rebalancing move lowers a sum of squares, and
/// every other change brings a shard closer to its target voters.
fn run_to_end(layout: &mut Layout, with_evenness: bool) -> DryRun {
    let mut run = DryRun::default();
    for _ in 0..=SHARDS_VISITED_MAX / layout.shards.len().max(1) {
        let (mut changes, blockers) = plan_changes(layout);
        let is_for_evenness = |change: &ReplicaChange| {
            matches!(change.reason, PlanReason::Zone | PlanReason::Bytes | PlanReason::Writes)
        };
        if !with_evenness && changes.iter().any(is_for_evenness) {
            changes.clear();
        }
        if changes.is_empty() {
            (run.blockers, run.is_complete) = (blockers, true);
            return run;
        }
        run.duration += copy_time(layout, &changes);
        run.bytes +=
            changes.iter().map(|change| change.bytes * change.add.len() as u64).sum::<u64>();
        run.changes.append(&mut changes);
        layout.settle();
    }
    run
}

/// The copy time of the node with the most bytes to send. Each shard's leader sends its snapshots.
fn copy_time(layout: &Layout, changes: &[ReplicaChange]) -> Duration {
    let mut sent: BTreeMap<Option<usize>, u64> = BTreeMap::new();
    for change in changes {
        let shard = layout.shards.binary_search_by_key(&change.shard, |shard| shard.id);
        let leader = layout.shards[shard.expect("planned for a shard of the layout")].leader;
        *sent.entry(leader).or_default() += change.bytes * change.add.len() as u64;
    }
    Duration::from_secs(sent.into_values().max().unwrap_or(0) / SENDER_BYTES_PER_SECOND)
}
