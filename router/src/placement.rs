//! Default leader placement: which replicas may lead a shard, and the order in which they are tried.
//!
//! The order depends only on the shard ID and the voters, so all nodes compute the same one without coordination.

use ledger_proof::system_entity::{ReplicaRole, ShardEntity, ShardReplica};
use ledger_types::{NodeId, ReplicaId, ShardId};

/// A voting replica of a shard and its node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Voter {
    /// Node that hosts the replica.
    pub node: NodeId,
    /// The replica's ID.
    pub replica_id: ReplicaId,
}

/// Returns the voters that may lead a shard. Excludes learners, and voters that a membership change is removing.
pub fn voters_of(shard: &ShardEntity) -> Vec<Voter> {
    let may_lead =
        |replica: &&ShardReplica| replica.in_new_set && replica.role == ReplicaRole::Voter;
    let voters = shard.replicas.iter().filter(may_lead);
    voters.map(|replica| Voter { node: replica.node, replica_id: replica.replica_id }).collect()
}

/// The voter to try after `attempt` failed attempts to find the leader; `None` without voters. Voters are sorted by
/// node ID and rotated by the shard ID, so consecutive shards with the same voters get different leaders.
pub(crate) fn nth_choice(shard: ShardId, voters: &[Voter], attempt: u32) -> Option<Voter> {
    let count = u64::try_from(voters.len()).expect("a count fits 64 bits");
    if count == 0 {
        return None;
    }
    let mut ordered = voters.to_vec();
    ordered.sort_unstable();
    let index = (shard.0 % count + u64::from(attempt) % count) % count;
    ordered.get(usize::try_from(index).expect("below the length")).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn voter(shard: ShardId, node: NodeId) -> Voter {
        Voter { node, replica_id: ReplicaId(1000 + shard.0 % 1000 * 10 + node.0) }
    }

    #[test]
    fn preferred_leaders_of_eight_shards_are_spread_over_three_nodes() {
        let nodes: Vec<u64> = (1..=8)
            .map(|shard| {
                let shard = ShardId(shard);
                let voters = [3, 1, 2].map(|node| voter(shard, NodeId(node)));
                nth_choice(shard, &voters, 0).expect("there are voters").node.0
            })
            .collect();
        assert_eq!(nodes, [2, 3, 1, 2, 3, 1, 2, 3]);
        assert_eq!(nth_choice(ShardId(1), &[], 0), None);
    }

    #[test]
    fn voters_of_excludes_learners_and_outgoing_voters() {
        let replica = |number, role, in_old_set, in_new_set| {
            let (node, replica_id) = (NodeId(number), ReplicaId(number));
            let is_added = role == ReplicaRole::Learner;
            ShardReplica { node, replica_id, role, in_old_set, in_new_set, is_added }
        };
        let replicas = vec![
            replica(1, ReplicaRole::Voter, true, true),
            replica(2, ReplicaRole::Voter, true, false),
            replica(3, ReplicaRole::Learner, false, true),
        ];
        let shard = ShardEntity { id: ShardId(1), epoch: 2, replicas };
        assert_eq!(voters_of(&shard), [Voter { node: NodeId(1), replica_id: ReplicaId(1) }]);
    }

    #[test]
    fn attempts_visit_every_voter() {
        let shard = ShardId(u64::MAX);
        let voters = [4, 7, 9].map(|node| voter(shard, NodeId(node)));
        let tried: BTreeSet<NodeId> = (0..3)
            .filter_map(|attempt| nth_choice(shard, &voters, attempt))
            .map(|v| v.node)
            .collect();
        assert_eq!(tried.len(), 3);
        assert_eq!(nth_choice(shard, &voters, u32::MAX), nth_choice(shard, &voters, u32::MAX % 3));
    }
}
