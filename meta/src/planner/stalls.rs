//! Detects membership changes that are stalled although both voter sets in the metadata have a live quorum.
//!
//! Raft still counts an abandoned learner that was promoted just before, and a voter that has lost its log is alive but
//! does not vote. The metadata shows neither, so the planner reports the symptom: the shard has no leader. A change of
//! `_system` also needs the signatures of a trust bundle's voters, which may include abandoned learners.

use ledger_proof::system_entity::{NodeState, ShardEntity};
use ledger_types::{NodeId, ShardId};

use super::metadata::LinkSigners;
use super::{BLOCKERS_MAX, ClusterView, PlanBlocker, REPORT_TIMEOUT};

/// Adds the stalled changes to a plan's blockers. They come first, because they can be the cause of the others.
pub(super) fn note_stalls(
    view: &ClusterView<'_>,
    signers: Option<&LinkSigners>,
    blockers: &mut Vec<PlanBlocker>,
) {
    let mut stalls = Vec::from_iter(signers.and_then(|signers| missing_signers(view, signers)));
    for shard in view.shards.iter().filter(|shard| is_leaderless(view, shard)) {
        let Some(node) = unresponsive_node(view, shard) else { continue };
        let is_about_shard = |blocker: &PlanBlocker| blocker.shard() == Some(shard.id);
        // Learners are stuck without a leader, and replacing them would not help.
        blockers.retain(|one| {
            !(is_about_shard(one) && matches!(one, PlanBlocker::NoEligibleNode { .. }))
        });
        let is_explained = blockers
            .iter()
            .any(|one| is_about_shard(one) && matches!(one, PlanBlocker::NoMajority { .. }));
        stalls.extend((!is_explained).then_some(PlanBlocker::NoLeader { shard: shard.id, node }));
    }
    stalls.retain(|stall| !blockers.contains(stall));
    blockers.splice(..0, stalls);
    blockers.truncate(BLOCKERS_MAX);
}

/// True if a shard has had time to elect a leader for its membership change, and has none. Shards without a change are
/// ignored, because they may be hibernated.
fn is_leaderless(view: &ClusterView<'_>, shard: &ShardEntity) -> bool {
    shard.is_changing()
        && shard.id != ShardId::SYSTEM
        && view.reports.unchanged_for(view.now, shard.id, shard.epoch) > REPORT_TIMEOUT
        && !view.reports.has_leader(view.now, shard.id)
}

/// An unresponsive node with a replica of the shard that an operator could restart.
fn unresponsive_node(view: &ClusterView<'_>, shard: &ShardEntity) -> Option<NodeId> {
    let mut nodes = shard.replicas.iter().map(|replica| replica.node);
    nodes.find(|&node| is_member(view, node) && view.reports.is_absent(view.now, node))
}

fn missing_signers(view: &ClusterView<'_>, signers: &LinkSigners) -> Option<PlanBlocker> {
    let is_alive = |node: NodeId| is_member(view, node) && !view.reports.is_absent(view.now, node);
    let alive = signers.nodes.iter().filter(|&&node| is_alive(node)).count();
    let required = signers.required;
    (alive < required).then_some(PlanBlocker::TooFewSigners { alive, required })
}

fn is_member(view: &ClusterView<'_>, node: NodeId) -> bool {
    let found = view.nodes.binary_search_by_key(&node, |one| one.id);
    found.is_ok_and(|index| view.nodes[index].state != NodeState::Removed)
}
