//! Replies to a node report, and the quorum rule by which the reporting node accepts one.
//!
//! A report goes to every voter of `_system`. If it went to one node only, a false leader could withhold it, and the
//! real leader would consider the node lost. A reply counts only if a quorum of voters names its sender as the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ledger_proof::system_entity::ShardEntity;
use ledger_types::{NodeId, ReplicaId, ShardId};

/// A stopping node exits after no leader has accepted its reports for this long. The other nodes were presumably
/// stopped too, and the last one has no leader to ask.
pub const LEADERLESS_EXIT_AFTER: Duration = Duration::from_secs(30);

/// A voter's reply to a node report.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReportReply {
    /// The leader of `_system`, as known to the voter.
    pub leader: Option<NodeId>,
    /// True if the voter leads `_system`. Otherwise the following fields are unset.
    pub is_accepted: bool,
    /// The preferred leaders of the node's shards. If it is empty, the previous preferences remain valid.
    pub preferred: BTreeMap<ShardId, ReplicaId>,
    /// True if the node may exit without any shard losing its quorum.
    pub may_leave: bool,
}

/// Collects the replies to one report.
#[derive(Clone, Debug)]
pub struct ReportReplies {
    voter_sets: Vec<Vec<NodeId>>,
    replies: BTreeMap<NodeId, ReportReply>,
}

impl ReportReplies {
    /// Starts a round of replies from the voters of `_system`.
    pub fn new(system: &ShardEntity) -> ReportReplies {
        ReportReplies { voter_sets: system.voter_sets(), replies: BTreeMap::new() }
    }

    /// The nodes that the report must be sent to.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    /// Records a voter's reply.
    pub fn insert(&mut self, voter: NodeId, reply: ReportReply) {
        self.replies.insert(voter, reply);
    }

    /// True if a quorum of voters names the same leader.
    pub fn has_quorum(&self) -> bool {
        self.replies.values().filter_map(|one| one.leader).any(|leader| self.is_followed(leader))
    }

    /// The reply of the node that accepted the report and that a quorum of voters names as the leader.
    pub fn leader_reply(&self) -> Option<&ReportReply> {
        let mut accepted = self.replies.iter().filter(|(_, reply)| reply.is_accepted);
        accepted.find(|(node, _)| self.is_followed(**node)).map(|(_, reply)| reply)
    }

    /// A quorum of one voter set suffices, because no joint quorum can exist without it.
    fn is_followed(&self, leader: NodeId) -> bool {
        let follows =
            |voter: &&NodeId| self.replies.get(voter).is_some_and(|one| one.leader == Some(leader));
        self.voter_sets.iter().any(|set| set.iter().filter(follows).count() * 2 > set.len())
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::ShardReplica;

    use super::*;

    /// Takes replies as (voter, accepted, leader), and returns the leader and whether there is a quorum.
    fn find(replies: &[(u64, bool, Option<u64>)], voters: u64) -> (Option<u64>, bool) {
        let voters =
            (1..=voters).map(|node| ShardReplica::bootstrapping(NodeId(node), ReplicaId(node)));
        let system = ShardEntity { id: ShardId::SYSTEM, epoch: 1, replicas: voters.collect() };
        let mut round = ReportReplies::new(&system);
        for &(voter, is_accepted, leader) in replies {
            let leader = leader.map(NodeId);
            round.insert(NodeId(voter), ReportReply { leader, is_accepted, ..Default::default() });
        }
        (round.leader_reply().and_then(|reply| reply.leader).map(|node| node.0), round.has_quorum())
    }

    #[test]
    fn leader_reply_requires_quorum_of_followers() {
        let false_claim = (1, true, Some(1));
        assert_eq!(find(&[(1, true, Some(1))], 1), (Some(1), true));
        assert_eq!(find(&[false_claim], 3), (None, false));
        let quorum = [false_claim, (2, true, Some(2)), (3, false, Some(2))];
        assert_eq!(find(&quorum, 3), (Some(2), true));
        let election = [false_claim, (2, false, None), (3, false, None)];
        assert_eq!(find(&election, 3), (None, false));
        let followers_only = [(1, false, Some(2)), (3, false, Some(2))];
        assert_eq!(find(&followers_only, 3), (None, true));
    }
}
