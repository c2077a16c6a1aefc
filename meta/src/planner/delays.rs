//! Finds the timers and changes in progress that delay a plan.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use ledger_proof::Threshold;
use ledger_types::{NodeId, ShardId};

use super::health::NodeHealth;
use super::layout::{LOAD_COOLDOWN, Layout, MOVE_COOLDOWN, SYSTEM_GROWS_AFTER, WARMUP};
use super::wait::{WAITS_MAX, Wait, WaitReason};
use super::{ClusterView, PlanReason, ReplicaChange, plan_changes};

/// Number of voters of `_system` in a large cluster.
const SYSTEM_VOTERS_MAX: usize = 5;

/// Lists the waits of a plan, most important first. `layout` must include the planned `changes`.
pub(super) fn find_waits(
    view: &ClusterView<'_>,
    layout: &Layout,
    changes: &[ReplicaChange],
) -> Vec<Wait> {
    let shards = layout.shards.iter().filter(|shard| shard.is_changing).count();
    let changing = Wait { reason: WaitReason::MembershipChanges { shards }, until: None };
    let mut waits = layout.down_nodes.clone();
    waits.extend(stuck_replicas(view));
    waits.extend(warmups(view, layout));
    waits.extend((shards > 0).then_some(changing));
    if changes.is_empty() {
        waits.extend(cooldown(view, layout));
    }
    waits.extend(system_growth(view, layout));
    waits.truncate(WAITS_MAX);
    waits
}

/// Returns a wait that ends when `elapsed` reaches `timeout`; `None` if the timeout has already expired.
fn timer(
    view: &ClusterView<'_>,
    reason: WaitReason,
    elapsed: Duration,
    timeout: Duration,
) -> Option<Wait> {
    (elapsed < timeout).then(|| Wait { reason, until: Some(view.now + (timeout - elapsed)) })
}

fn stuck_replicas(view: &ClusterView<'_>) -> Vec<Wait> {
    let present = view.nodes.iter().filter(|node| view.reports.is_present(view.now, node.id));
    let reports = present.filter_map(|node| view.reports.report(node.id));
    let stuck = reports.flat_map(|report| report.stuck.iter().map(|one| (report.node, one)));
    let waits = stuck.filter_map(|(node, stuck)| {
        let reason = WaitReason::ReplicaStuck { shard: stuck.shard, node };
        timer(view, reason, stuck.duration, view.settings.node_lost_after)
    });
    waits.take(WAITS_MAX).collect()
}

/// The nodes that can receive replicas once they have warmed up, with how long each has reported steadily.
fn candidates(view: &ClusterView<'_>, layout: &Layout) -> Vec<(NodeId, Duration)> {
    let nodes = layout.nodes.iter();
    let nodes = nodes.filter(|node| node.is_suitable && node.health >= NodeHealth::Unsteady);
    nodes.map(|node| (node.id, view.reports.steady_for(view.now, node.id))).collect()
}

/// The warm-ups of nodes that have no replicas yet, or that would receive one if they had warmed up.
fn warmups(view: &ClusterView<'_>, layout: &Layout) -> Vec<Wait> {
    let mut warming = candidates(view, layout);
    warming.retain(|(_, steady)| *steady < WARMUP);
    let is_empty =
        |node: NodeId| layout.index_of(node).is_some_and(|at| layout.nodes[at].shards.is_empty());
    if !warming.iter().all(|(node, _)| is_empty(*node)) {
        let receivers = receivers_after_warmup(layout);
        warming.retain(|(node, _)| is_empty(*node) || receivers.contains(node));
    }
    let warmup = |(node, steady)| timer(view, WaitReason::NodeWarmup { node }, steady, WARMUP);
    warming.into_iter().filter_map(warmup).collect()
}

/// The nodes that would receive a replica next, found by planning again without warm-ups and cooldowns.
fn receivers_after_warmup(layout: &Layout) -> BTreeSet<NodeId> {
    let mut warm = layout.clone();
    for node in warm.nodes.iter_mut().filter(|node| node.health == NodeHealth::Unsteady) {
        (node.health, node.is_eligible) = (NodeHealth::Steady, node.is_suitable);
    }
    warm.shards.iter_mut().for_each(|shard| shard.unchanged_for = Duration::MAX);
    let (changes, _) = plan_changes(&mut warm);
    changes.into_iter().flat_map(|change| change.add).collect()
}

fn system_growth(view: &ClusterView<'_>, layout: &Layout) -> Option<Wait> {
    let system = layout.shards.first().filter(|shard| shard.id == ShardId::SYSTEM)?;
    if system.voters.len() >= SYSTEM_VOTERS_MAX || layout.threshold != Threshold::Majority {
        return None;
    }
    let mut nodes = candidates(view, layout);
    nodes.sort_unstable_by_key(|(_, steady)| Reverse(*steady));
    let (_, steady) = nodes.get(SYSTEM_VOTERS_MAX - 1)?;
    timer(view, WaitReason::SystemGrowth, *steady, SYSTEM_GROWS_AFTER)
}

/// The first cooldown to end among those that delay a move. They are found by planning again without cooldowns.
fn cooldown(view: &ClusterView<'_>, layout: &Layout) -> Option<Wait> {
    if layout.shards.iter().all(|shard| shard.unchanged_for >= LOAD_COOLDOWN) {
        return None;
    }
    let mut cooled = layout.clone();
    cooled.shards.iter_mut().for_each(|shard| shard.unchanged_for = Duration::MAX);
    let (changes, _) = plan_changes(&mut cooled);
    let waits = changes.into_iter().filter_map(|ReplicaChange { shard, epoch, reason, .. }| {
        let timeout = if reason == PlanReason::Writes { LOAD_COOLDOWN } else { MOVE_COOLDOWN };
        let elapsed = view.reports.unchanged_for(view.now, shard, epoch);
        timer(view, WaitReason::Cooldown { shard }, elapsed, timeout)
    });
    waits.min_by_key(|wait| wait.until)
}
