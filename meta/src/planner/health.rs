//! Failure detection: decides which unresponsive nodes count as lost, so that their replicas are replaced.
//!
//! The timeout depends on what is known about the absence. It is shorter if the node announced its shutdown or an
//! operator confirmed its loss. It is longer if many nodes or a whole zone are unresponsive, because a network
//! partition is then the likelier cause. Nodes without replicas do not count towards these limits.

use std::collections::BTreeSet;
use std::time::Duration;

use ledger_proof::system_entity::{NodeEntity, NodeState};
use ledger_types::NodeId;

use super::departures::SHUTDOWN_GRACE;
use super::wait::{Absence, Wait, WaitReason};
use super::{ClusterView, REPORT_TIMEOUT};

/// A network partition is suspected if several nodes are unresponsive and their share exceeds 1 / `NODES_PER_LOSS`.
const NODES_PER_LOSS: usize = 5;
/// Multiplier for the node-lost timeout while a network partition is suspected.
const PARTITION_FACTOR: u32 = 4;
/// Divisor for the node-lost timeout if the node announced its shutdown, which rules out a partition.
const SHUTDOWN_DIVISOR: u32 = 3;
/// The timeout for a node whose loss an operator has confirmed.
pub(super) const CONFIRMED_LOST_AFTER: Duration = Duration::from_secs(30);

/// A node's health, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum NodeHealth {
    /// The node was removed, or has been unresponsive for so long that its replicas are replaced.
    Lost,
    /// The node has sent no recent report. Its replicas are not replaced yet.
    Quiet,
    /// The node is reporting, but not yet for long enough to receive replicas or leaders.
    Unsteady,
    /// The node is reporting steadily, so it may receive replicas and leaders.
    Steady,
}

/// The lost nodes, and when the other unresponsive nodes will be lost.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) waits: Vec<Wait>,
}

/// Finds the nodes whose replicas are to be replaced.
pub(super) fn find_losses(view: &ClusterView<'_>) -> Losses {
    let (removed, members): (Vec<&NodeEntity>, Vec<&NodeEntity>) =
        view.nodes.iter().map(|node| &**node).partition(|node| node.state == NodeState::Removed);
    let silence = |node: &NodeEntity| view.reports.silence(view.now, node.id);
    let has_replica =
        |node: &NodeEntity| view.shards.iter().any(|shard| shard.replica_on(node.id).is_some());
    let down = members.iter().filter(|node| silence(node) > REPORT_TIMEOUT && has_replica(node));
    let down: Vec<&NodeEntity> = down.copied().collect();
    let mut losses = Losses::default();
    losses.nodes.extend(removed.iter().map(|node| node.id));
    for node in &down {
        let absence = known_absence(view, node.id).unwrap_or_else(|| {
            // Nodes that one failure cut off sent their last reports at different times. Count them together, or the
            // first one would be declared lost on its own. Later failures do not extend a node's timeout.
            let since = silence(node).saturating_sub(REPORT_TIMEOUT);
            let is_down = |other: &NodeEntity| silence(other) >= since.max(REPORT_TIMEOUT);
            let suspects =
                down.iter().filter(|one| is_down(one) && known_absence(view, one.id).is_none());
            classify(node, suspects.count(), &members, is_down)
        });
        let remaining =
            timeout(&absence, view.settings.node_lost_after).saturating_sub(silence(node));
        if remaining.is_zero() {
            losses.nodes.insert(node.id);
        } else {
            let reason = WaitReason::NodeDown { node: node.id, absence };
            losses.waits.push(Wait { reason, until: Some(view.now.saturating_add(remaining)) });
        }
    }
    losses
}

/// The explanation that the node or an operator gave for its absence, if any.
fn known_absence(view: &ClusterView<'_>, node: NodeId) -> Option<Absence> {
    if view.settings.confirmed_lost.contains(&node) {
        return Some(Absence::Decommissioned);
    }
    view.reports.report(node)?.is_stopping.then_some(Absence::Shutdown)
}

/// Classifies an unresponsive node as a single failure, a zone outage or a suspected partition. `suspects` is the
/// number of nodes that stopped reporting without announcing a shutdown.
fn classify(
    node: &NodeEntity,
    suspects: usize,
    members: &[&NodeEntity],
    is_down: impl Fn(&NodeEntity) -> bool,
) -> Absence {
    let is_zone_down = || members.iter().all(|one| one.zone != node.zone || is_down(one));
    if suspects <= 1 {
        Absence::Unexpected
    } else if suspects > members.len() / NODES_PER_LOSS {
        Absence::ManyNodes(suspects)
    } else if !node.zone.is_empty() && is_zone_down() {
        Absence::Zone(node.zone.clone())
    } else {
        Absence::Unexpected
    }
}

/// How long a node must be unresponsive to count as lost.
fn timeout(absence: &Absence, lost_after: Duration) -> Duration {
    match absence {
        Absence::Decommissioned => CONFIRMED_LOST_AFTER.min(lost_after),
        Absence::Shutdown => (lost_after / SHUTDOWN_DIVISOR).max(SHUTDOWN_GRACE).min(lost_after),
        Absence::Unexpected => lost_after,
        Absence::ManyNodes(_) | Absence::Zone(_) => lost_after.saturating_mul(PARTITION_FACTOR),
    }
}
