//! Decides whether a node may discard its corrupt store and rejoin as a new member (decision 0075).
//!
//! It may if every shard with a replica in the store, and `_system`, has a quorum of healthy voters on other nodes.
//! That quorum intersects every quorum that acknowledged a write, so another node has each acknowledged write.
//!
//! The node's signing key is deleted with the store. The other voters of `_system` must therefore also meet the
//! signature threshold: otherwise they could never sign the trust bundle that names the replacement node.
//!
//! No lock is needed between nodes that are corrupt at the same time. A node marks its store before it requests
//! reports, and a marked store never reports a healthy voter. So of any two such nodes, at least one does not count the
//! other, as in Dekker's algorithm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledger_proof::Threshold;
use ledger_proof::system_entity::ShardEntity;
use ledger_shard_core::effects::{ReplicaStatus, SnapshotPhase};
use ledger_types::{NodeId, ReplicaId, ShardId};
use thiserror::Error;

use crate::readiness::ReplicaProgress;

/// One node's view of the shards that depend on a corrupt store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuorumReport {
    /// The reporting node.
    pub node: NodeId,
    /// `_system`, and every shard with a replica in the corrupt store.
    pub shards: Vec<ShardQuorum>,
    /// The cluster's fixed signature threshold; 0 if a majority suffices.
    pub signers_min: u32,
}

/// One node's view of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardQuorum {
    /// ID of the shard.
    pub shard: ShardId,
    /// The voters according to the node's metadata: one set, or two during a membership change.
    pub voter_sets: Vec<Vec<NodeId>>,
    /// True if the reporting node has a healthy voting replica of the shard.
    pub is_healthy_voter: bool,
}

impl QuorumReport {
    /// Builds the report that `node` sends to the node `corrupt`, from its shard metadata and its healthy voting
    /// replicas.
    pub fn new(
        node: NodeId,
        corrupt: NodeId,
        shards: &[Arc<ShardEntity>],
        healthy: &BTreeMap<ShardId, ReplicaId>,
        threshold: Threshold,
    ) -> QuorumReport {
        // The replacement node needs `_system` to join.
        let affected = shards
            .iter()
            .filter(|shard| shard.id == ShardId::SYSTEM || shard.replica_on(corrupt).is_some());
        let shards = affected.map(|shard| ShardQuorum {
            shard: shard.id,
            voter_sets: shard.voter_sets(),
            is_healthy_voter: node != corrupt
                && shard
                    .replica_on(node)
                    .is_some_and(|own| healthy.get(&shard.id) == Some(&own.replica_id)),
        });
        let signers_min = match threshold {
            Threshold::Majority => 0,
            Threshold::Fixed(count) => count.into(),
        };
        QuorumReport { node, shards: shards.collect(), signers_min }
    }
}

/// True if the replica votes, has intact and current state, and has not been without a leader for `leaderless_ms_max`.
/// A hibernated replica counts as current, since an idle shard has no leader to compare it with.
pub fn is_healthy_voter(status: &ReplicaStatus, leaderless_ms_max: u64) -> bool {
    let (conf, id) = (&status.conf_state, status.replica_id.0);
    let progress = ReplicaProgress::of(status.needs_snapshot, status.behind);
    (conf.voters.contains(&id) || conf.voters_outgoing.contains(&id))
        && !status.is_corrupt
        && status.snapshot == SnapshotPhase::None
        && matches!(progress, ReplicaProgress::Level | ReplicaProgress::Unheard)
        && status.leaderless_ms < leaderless_ms_max
}

/// Why a corrupt store must be kept for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum ReplacementBlocker {
    #[error("no other member of the cluster has responded")]
    NoReports,
    #[error(
        "shard {shard} has {healthy} healthy voters on other nodes, but its quorum is {quorum}"
    )]
    NoQuorum { shard: ShardId, healthy: usize, quorum: usize },
    #[error(
        "_system has {healthy} healthy voters on other nodes, but the signature threshold is {required}"
    )]
    TooFewSigners { healthy: usize, required: usize },
}

/// Checks that a corrupt store may be discarded. The reports must have been requested after the store was marked. If
/// they disagree about a shard's voters, every reported set needs a healthy quorum.
pub fn check_quorums(reports: &[QuorumReport]) -> Result<(), ReplacementBlocker> {
    let mut healthy: BTreeSet<(ShardId, NodeId)> = BTreeSet::new();
    let mut voter_sets: BTreeSet<(ShardId, &[NodeId])> = BTreeSet::new();
    for report in reports {
        for view in &report.shards {
            healthy.extend(view.is_healthy_voter.then_some((view.shard, report.node)));
            voter_sets.extend(view.voter_sets.iter().map(|set| (view.shard, set.as_slice())));
        }
    }
    if !voter_sets.iter().any(|(shard, _)| *shard == ShardId::SYSTEM) {
        return Err(ReplacementBlocker::NoReports);
    }
    let required = reports.iter().map(|report| report.signers_min as usize).max().unwrap_or(0);
    for (shard, voters) in voter_sets {
        let healthy = voters.iter().filter(|node| healthy.contains(&(shard, **node))).count();
        let quorum = voters.len() / 2 + 1;
        if healthy < quorum {
            return Err(ReplacementBlocker::NoQuorum { shard, healthy, quorum });
        }
        if shard == ShardId::SYSTEM && healthy < required {
            return Err(ReplacementBlocker::TooFewSigners { healthy, required });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::ShardReplica;
    use ledger_shard_core::boot::unreadable_status;

    use super::*;

    const CORRUPT: u64 = 1;

    /// Metadata in which shard `i` has the voters `voters[i]`, each with its node ID as replica ID.
    fn metadata(voters: &[&[u64]]) -> Vec<Arc<ShardEntity>> {
        let replica = |&node: &u64| ShardReplica::bootstrapping(NodeId(node), ReplicaId(node));
        let shard = |(id, nodes): (u64, &&[u64])| {
            let replicas = nodes.iter().map(replica).collect();
            Arc::new(ShardEntity { id: ShardId(id), epoch: 1, replicas })
        };
        (0..).zip(voters).map(shard).collect()
    }

    /// The report of a node whose replicas are all healthy.
    fn report(node: u64, corrupt: u64, shards: &[Arc<ShardEntity>]) -> QuorumReport {
        let healthy = shards.iter().map(|shard| (shard.id, ReplicaId(node))).collect();
        QuorumReport::new(NodeId(node), NodeId(corrupt), shards, &healthy, Threshold::Majority)
    }

    fn check(shards: &[Arc<ShardEntity>], healthy: &[u64]) -> Result<(), ReplacementBlocker> {
        let reports: Vec<_> = healthy.iter().map(|&node| report(node, CORRUPT, shards)).collect();
        check_quorums(&reports)
    }

    fn no_quorum(shard: u64, healthy: usize, quorum: usize) -> Result<(), ReplacementBlocker> {
        Err(ReplacementBlocker::NoQuorum { shard: ShardId(shard), healthy, quorum })
    }

    #[test]
    fn replacement_needs_healthy_quorum_on_other_nodes() {
        let three = metadata(&[&[1, 2, 3]]);
        assert_eq!(check(&three, &[2, 3]), Ok(()));
        assert_eq!(check(&three, &[]), Err(ReplacementBlocker::NoReports));
        assert_eq!(check(&three, &[2, 2]), no_quorum(0, 1, 2), "a node counts once");
        assert_eq!(check(&three, &[1, 2]), no_quorum(0, 1, 2), "the corrupt node never counts");
        assert_eq!(check(&three, &[2, 4]), no_quorum(0, 1, 2), "only voters count");
        assert_eq!(check(&metadata(&[&[1]]), &[1]), no_quorum(0, 0, 1));
        assert_eq!(check(&metadata(&[&[1, 2]]), &[2]), no_quorum(0, 1, 2));
    }

    #[test]
    fn replacement_depends_on_system_and_own_shards_only() {
        let shards = metadata(&[&[2, 3, 4], &[1, 4, 5], &[5, 6, 7]]);
        assert_eq!(check(&shards, &[3, 4, 5]), Ok(()));
        assert_eq!(check(&shards, &[4, 5]), no_quorum(0, 1, 2));
        assert_eq!(check(&shards, &[2, 3, 4]), no_quorum(1, 1, 2));
    }

    #[test]
    fn replacement_needs_quorum_of_every_reported_voter_set() {
        let (old, new) = (metadata(&[&[1, 2, 3]]), metadata(&[&[1, 2, 4]]));
        let mut reports = vec![report(2, CORRUPT, &new), report(3, CORRUPT, &old)];
        assert_eq!(check_quorums(&reports), no_quorum(0, 1, 2));
        reports.push(report(4, CORRUPT, &new));
        assert_eq!(check_quorums(&reports), Ok(()));
    }

    #[test]
    fn replacement_keeps_key_that_signature_threshold_needs() {
        let check = |voters: &[&[u64]], nodes: &[u64], count| {
            let (shards, threshold) = (metadata(voters), Threshold::Fixed(count));
            let report = |&node: &u64| {
                let healthy = shards.iter().map(|shard| (shard.id, ReplicaId(node))).collect();
                QuorumReport::new(NodeId(node), NodeId(CORRUPT), &shards, &healthy, threshold)
            };
            check_quorums(&nodes.iter().map(report).collect::<Vec<_>>())
        };
        let blocked = Err(ReplacementBlocker::TooFewSigners { healthy: 2, required: 3 });
        assert_eq!(check(&[&[1, 2, 3]], &[2, 3], 3), blocked);
        assert_eq!(check(&[&[1, 2, 3]], &[2, 3], 2), Ok(()));
        // The voters of a data shard are replaced without their signatures.
        assert_eq!(check(&[&[2, 3, 4], &[1, 2, 3]], &[2, 3, 4], 3), Ok(()));
    }

    #[test]
    fn replica_from_an_earlier_membership_does_not_count() {
        let healthy = BTreeMap::from([(ShardId::SYSTEM, ReplicaId(1002))]);
        let shards = metadata(&[&[1, 2, 3]]);
        let report =
            QuorumReport::new(NodeId(2), NodeId(CORRUPT), &shards, &healthy, Threshold::Majority);
        assert!(!report.shards[0].is_healthy_voter);
    }

    /// Nodes become corrupt one by one. Each checks right after it is marked, which gives it the most healthy peers,
    /// and none has been rebuilt yet.
    #[test]
    fn concurrent_replacements_leave_a_quorum() {
        for count in 1..=7_u64 {
            let nodes: Vec<u64> = (1..=count).collect();
            let shards = metadata(&[&nodes]);
            let may_discard = |corrupt: &u64| {
                let unmarked = (corrupt + 1..=count).map(|node| report(node, *corrupt, &shards));
                check_quorums(&unmarked.collect::<Vec<_>>()).is_ok()
            };
            assert_eq!((1..=count).filter(may_discard).count() as u64, (count - 1) / 2);
        }
    }

    #[test]
    fn only_intact_current_voter_is_healthy() {
        let with = |change: fn(&mut ReplicaStatus)| {
            let mut status = unreadable_status(ShardId(1));
            (status.replica_id, status.conf_state.voters) = (ReplicaId(2), vec![1, 2, 3]);
            (status.is_corrupt, status.needs_snapshot) = (false, false);
            change(&mut status);
            is_healthy_voter(&status, 1_000)
        };
        assert!(with(|_| {}));
        assert!(with(|status| status.behind = Some(0)));
        assert!(!with(|status| status.behind = Some(u64::MAX)));
        assert!(!with(|status| status.conf_state.voters = vec![1, 3]));
        assert!(!with(|status| status.is_corrupt = true));
        assert!(!with(|status| status.needs_snapshot = true));
        assert!(!with(|status| status.snapshot = SnapshotPhase::Installing));
        assert!(!with(|status| status.leaderless_ms = 1_000));
    }
}
