//! Failure detection: decides which unresponsive nodes count as lost, so that their replicas are replaced.
//!
//! If many nodes or a whole zone are unresponsive, a network partition is the likelier cause, and nothing is replaced
//! automatically. Nodes without replicas do not count towards these limits.

use std::collections::BTreeSet;
use std::time::Duration;

use ledger_proof::system_entity::{NodeEntity, NodeState};
use ledger_types::NodeId;

use super::{ClusterView, PlanBlocker, REPORT_TIMEOUT};

/// At most one in this many nodes is declared lost automatically at a time, but always at least one.
const NODES_PER_LOSS: usize = 5;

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

/// The lost nodes, and why other unresponsive nodes are not among them.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) rejection: Option<PlanBlocker>,
}

/// Finds the nodes whose replicas are to be replaced.
pub(super) fn find_losses(view: &ClusterView<'_>) -> Losses {
    let (removed, members): (Vec<&NodeEntity>, Vec<&NodeEntity>) =
        view.nodes.iter().map(|node| &**node).partition(|node| node.state == NodeState::Removed);
    let lost_after = view.settings.node_lost_after;
    let is_unresponsive =
        |node: &NodeEntity, duration: Duration| view.reports.silence(view.now, node.id) >= duration;
    let has_replica =
        |node: &NodeEntity| view.shards.iter().any(|shard| shard.replica_on(node.id).is_some());
    // Nodes that one failure cut off sent their last reports at different times. Count them together, or the first one
    // would be declared lost on its own.
    let counted_after = lost_after.saturating_sub(REPORT_TIMEOUT);
    let silent =
        members.iter().filter(|node| is_unresponsive(node, counted_after) && has_replica(node));
    let (confirmed, suspects): (Vec<&NodeEntity>, Vec<&NodeEntity>) =
        silent.partition(|node| view.settings.confirmed_lost.contains(&node.id));
    let rejection = check_losses(&members, &suspects, |node| is_unresponsive(node, counted_after));
    let accepted = if rejection.is_none() { suspects } else { Vec::new() };
    let lost =
        confirmed.into_iter().chain(accepted).filter(|node| is_unresponsive(node, lost_after));
    Losses { nodes: removed.into_iter().chain(lost).map(|node| node.id).collect(), rejection }
}

/// Returns why the suspects must not be declared lost, if a network partition is the likelier cause.
fn check_losses(
    members: &[&NodeEntity],
    suspects: &[&NodeEntity],
    is_unresponsive: impl Fn(&NodeEntity) -> bool,
) -> Option<PlanBlocker> {
    if suspects.len() <= 1 {
        return None;
    }
    let max = (members.len() / NODES_PER_LOSS).max(1);
    if suspects.len() > max {
        return Some(PlanBlocker::ManyUnresponsiveNodes { silent: suspects.len(), max });
    }
    let reporting = members.iter().filter(|node| !is_unresponsive(node));
    let reporting: BTreeSet<&str> = reporting.map(|node| node.zone.as_str()).collect();
    let mut zones = suspects.iter().map(|node| node.zone.as_str());
    let zone = zones.find(|zone| !zone.is_empty() && !reporting.contains(zone))?;
    Some(PlanBlocker::UnresponsiveZone { zone: zone.to_owned() })
}
