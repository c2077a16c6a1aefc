//! Quorum arithmetic over the voter sets of a shard.

use std::collections::BTreeSet;

use ledger_proof::system_entity::ShardEntity;
use ledger_types::NodeId;

/// True if `count` is more than half of `of`.
pub fn is_majority(count: usize, of: usize) -> bool {
    2 * count > of
}

/// The voter sets of a shard: one, or two during a membership change. Incoming replicas count in the new set, because
/// the remaining voters alone may be too few for any quorum.
#[derive(Clone, Debug)]
pub struct VoterSets(Vec<Vec<NodeId>>);

impl VoterSets {
    /// The voter sets that the entity lists.
    pub fn of(shard: &ShardEntity) -> VoterSets {
        VoterSets(shard.voter_sets())
    }

    /// The nodes of all sets.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.iter().flatten().copied().collect()
    }

    /// True if these nodes are a quorum of at least one set, so that no joint quorum can exist without them.
    pub fn has_majority_in_one(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.majorities(nodes).any(|is_majority| is_majority)
    }

    /// True if these nodes are a quorum of every set, as a commit in the shard requires.
    pub fn has_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.majorities(nodes).all(|is_majority| is_majority)
    }

    fn majorities(&self, nodes: &BTreeSet<NodeId>) -> impl Iterator<Item = bool> {
        let count = |set: &[NodeId]| set.iter().filter(|node| nodes.contains(node)).count();
        self.0.iter().map(move |set| is_majority(count(set), set.len()))
    }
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
}
