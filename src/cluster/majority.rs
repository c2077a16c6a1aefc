//! Quorum checks over concurrent requests to peers.
//!
//! A check returns as soon as a quorum has agreed, without waiting for the remaining peers.

use std::collections::BTreeSet;

use ledger_proof::system_entity::ShardEntity;
use ledger_types::NodeId;
use tokio::task::JoinSet;

use crate::membership::is_majority;

/// The voter sets of a shard: one, or two during a membership change. Incoming replicas count in the new set, because
/// the remaining voters alone may be too few for any quorum.
#[derive(Clone, Debug)]
pub(super) struct VoterSets(Vec<Vec<NodeId>>);

impl VoterSets {
    pub(super) fn of(shard: &ShardEntity) -> VoterSets {
        VoterSets(shard.voter_sets())
    }

    /// The nodes of all sets.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.iter().flatten().copied().collect()
    }

    /// True if these nodes are a quorum of at least one set, so that no joint quorum can exist without them.
    pub(super) fn has_majority_in_one(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.majorities(nodes).any(|is_majority| is_majority)
    }

    /// True if these nodes are a quorum of every set, as a commit in the shard requires.
    pub(super) fn has_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.majorities(nodes).all(|is_majority| is_majority)
    }

    fn majorities(&self, nodes: &BTreeSet<NodeId>) -> impl Iterator<Item = bool> {
        let count = |set: &[NodeId]| set.iter().filter(|node| nodes.contains(node)).count();
        self.0.iter().map(move |set| is_majority(count(set), set.len()))
    }
}

/// Returns true as soon as the nodes that agree satisfy `enough`.
pub(super) async fn quorum_agrees(
    mut responses: JoinSet<(NodeId, bool)>,
    enough: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> bool {
    let mut agreeing = BTreeSet::new();
    while let Some(response) = responses.join_next().await {
        if let Ok((node, true)) = response {
            agreeing.insert(node);
        }
        if enough(&agreeing) {
            return true;
        }
    }
    false
}

/// Returns true as soon as more than half of `count` nodes agree.
pub(super) async fn majority_agrees(mut responses: JoinSet<bool>, count: usize) -> bool {
    let mut confirmed = 0;
    while let Some(response) = responses.join_next().await {
        confirmed += usize::from(matches!(response, Ok(true)));
        if is_majority(confirmed, count) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_sets_count_quorum_per_set_during_change() {
        let sets = |sets: &[&[u64]]| {
            VoterSets(sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect())
        };
        let nodes = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        // Node 5 is down, and node 2 replaces node 4.
        let changing = sets(&[&[1, 2, 5], &[1, 4, 5]]);
        assert_eq!(changing.nodes(), nodes(&[1, 2, 4, 5]));
        assert!(changing.has_majority_in_one(&nodes(&[1, 4])));
        assert!(!changing.has_majority(&nodes(&[1, 4])) && changing.has_majority(&nodes(&[1, 5])));
        assert!(!changing.has_majority_in_one(&nodes(&[1])), "one node is never a quorum");
        assert!(!changing.has_majority_in_one(&nodes(&[2, 4])), "they are in different sets");
    }

    #[tokio::test]
    async fn quorum_check_returns_early_and_rejects_tie() {
        let requested = |responses: &[Option<bool>]| {
            let mut requested = JoinSet::new();
            for response in responses.iter().copied() {
                requested.spawn(async move {
                    match response {
                        Some(response) => response,
                        None => std::future::pending().await,
                    }
                });
            }
            majority_agrees(requested, responses.len())
        };
        assert!(requested(&[Some(true), None, Some(true)]).await, "one node never responds");
        assert!(!requested(&[Some(true), Some(false), Some(false)]).await);
        assert!(!requested(&[Some(true), Some(false)]).await);
        assert!(!requested(&[]).await);
    }
}
