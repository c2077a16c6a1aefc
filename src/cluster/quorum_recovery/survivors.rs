//! Finds the shards that have lost their quorum, and picks the surviving replica from which each one recovers.
//!
//! As in a Raft election (Raft paper, section 5.4.1), the later last term wins, then the longer log. That replica has
//! every committed entry that any survivor has. No choice is made while a surviving node is unresponsive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::planner::PlanBlocker;
use ledger_proof::system_entity::{NodeState, ShardEntity};
use ledger_proto::internal::DescribedReplica;
use ledger_shard::{QuorumRecovery, Role, wall_clock_ns};
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};
use tokio::task::JoinSet;

use crate::cluster::ClusterAccess;
use crate::cluster::majority::VoterSets;
use crate::cluster::replica_probe::{SHARDS_DESCRIBED_MAX, probe_replicas};
use crate::membership::{PeerState, gone_after};

const SECOND_NS: u64 = 1_000_000_000;
/// Interval between checks whether this node has become the leader of `_system`.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A surviving replica of a shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Survivor {
    /// Term and index of the last entry in the replica's log.
    pub last: (u64, u64),
    /// When the last command in the replica's log was proposed, in Unix nanoseconds; 0 if unknown.
    pub last_command_ns: u64,
    /// ID of the surviving replica.
    pub replica_id: ReplicaId,
    /// Node that hosts the replica.
    pub node: NodeId,
}

/// A shard that has lost its quorum.
#[derive(Clone, Debug)]
pub struct LostShard {
    /// The shard's entity in `_system`.
    pub entity: Arc<ShardEntity>,
    /// The surviving replicas, most up-to-date first. Never empty.
    pub survivors: Vec<Survivor>,
}

/// The shards that have no quorum without the nodes in `lost`. Errors if a node in `lost` responds, another node does
/// not, or a shard has no surviving replica.
pub async fn lost_shards(
    access: &ClusterAccess,
    lost: &BTreeSet<NodeId>,
) -> Result<Vec<LostShard>, PlanBlocker> {
    let directory = &access.directory.copy;
    let nodes = directory.nodes().into_iter().filter(|node| node.state != NodeState::Removed);
    let (gone, left): (Vec<NodeId>, Vec<NodeId>) =
        nodes.map(|node| node.id).partition(|node| lost.contains(node));
    let left: BTreeSet<NodeId> = left.into_iter().collect();
    let is_lost = |shard: &Arc<ShardEntity>| !VoterSets::of(shard).has_majority(&left);
    let shards = directory.shards().into_iter().filter(is_lost);
    let shards: Vec<Arc<ShardEntity>> = shards.collect();
    let mut wanted: BTreeMap<NodeId, Vec<ShardId>> =
        gone.iter().map(|node| (*node, vec![ShardId::SYSTEM])).collect();
    for shard in &shards {
        let here = shard.replicas.iter().filter(|one| left.contains(&one.node));
        here.for_each(|one| wanted.entry(one.node).or_default().push(shard.id));
    }
    let mut found: BTreeMap<ShardId, Vec<Survivor>> = BTreeMap::new();
    let responses = describe_all(access, wanted).await;
    check_lost(lost, |_| false, &responses)?;
    for (node, described) in responses {
        for (shard, replica) in described.into_iter().flatten() {
            found.entry(shard).or_default().extend(survivor(node, &replica));
        }
    }
    let lost_shard = |entity: Arc<ShardEntity>| {
        let mut survivors = found.remove(&entity.id).unwrap_or_default();
        survivors.retain(|one| entity.replicas.iter().any(|it| it.replica_id == one.replica_id));
        survivors.sort_unstable_by(|one, other| other.cmp(one));
        match survivors.is_empty() {
            true => Err(PlanBlocker::ShardLost { shard: entity.id }),
            false => Ok(LostShard { entity, survivors }),
        }
    };
    shards.into_iter().map(lost_shard).collect()
}

/// The replica as a survivor; `None` if it has no state.
fn survivor(node: NodeId, found: &DescribedReplica) -> Option<Survivor> {
    (found.last_term > 0).then_some(Survivor {
        last: (found.last_term, found.last_index),
        last_command_ns: found.last_command_unix_ns,
        replica_id: ReplicaId(found.replica_id),
        node,
    })
}

type Described = Option<Vec<(ShardId, DescribedReplica)>>;

/// Requests the replica states of each node; `None` for a node that does not respond.
async fn describe_all(
    access: &ClusterAccess,
    wanted: BTreeMap<NodeId, Vec<ShardId>>,
) -> Vec<(NodeId, Described)> {
    let mut responses = JoinSet::new();
    for (node, shards) in wanted {
        let access = access.clone();
        responses.spawn(async move {
            let mut described = Vec::with_capacity(shards.len());
            for some in shards.chunks(SHARDS_DESCRIBED_MAX) {
                match probe_replicas(&access, node, some).await {
                    Some(replicas) => described.extend(some.iter().copied().zip(replicas)),
                    None => return (node, None),
                }
            }
            (node, Some(described))
        });
    }
    responses.join_all().await
}

/// Errors unless the unresponsive nodes are exactly those in `lost`. Removed nodes need not be listed.
fn check_lost(
    lost: &BTreeSet<NodeId>,
    is_removed: impl Fn(NodeId) -> bool,
    responses: &[(NodeId, Described)],
) -> Result<(), PlanBlocker> {
    for (node, described) in responses {
        let node = *node;
        match (described, lost.contains(&node)) {
            (Some(_), true) => return Err(PlanBlocker::NodeAlive { node }),
            (None, false) if !is_removed(node) => {
                return Err(PlanBlocker::NodeUnresponsive { node });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Forces the local replica of `_system` to become its only voter, and waits until it leads. Errors if a quorum exists
/// without the nodes in `lost`, one of them was recently reachable, another node does not respond, or another replica
/// is more up-to-date.
pub async fn recover_directory(
    access: &ClusterAccess,
    peers: &PeerState,
    lost: &BTreeSet<NodeId>,
) -> Result<(), PlanBlocker> {
    let (shard, own) = (ShardId::SYSTEM, access.identity.node);
    let rejected = PlanBlocker::MajorityAlive { shard };
    if lost.contains(&own) {
        return Err(PlanBlocker::NodeAlive { node: own });
    }
    let Some(status) = access.shards.status(shard) else {
        return Err(PlanBlocker::ShardLost { shard });
    };
    if status.conf_state.voters != [status.replica_id.0] {
        if status.leader.is_some() {
            return Err(rejected);
        }
        let nodes = status.replicas.iter().map(|one| (one.node, vec![shard])).collect();
        let responses = describe_all(access, nodes).await;
        check_lost(lost, |node| access.directory.is_removed(node), &responses)?;
        for (node, _) in responses.iter().filter(|(_, described)| described.is_none()) {
            let entity = access.directory.copy.node(*node);
            if entity.is_some_and(|entity| peers.unresponsive_for(entity.store_id) < gone_after()) {
                return Err(PlanBlocker::NodeAlive { node: *node });
            }
        }
        let there =
            responses.iter().filter_map(|(node, described)| Some((*node, described.as_ref()?)));
        let replicas = there.filter_map(|(node, described)| survivor(node, &described.first()?.1));
        let survivors: Vec<Survivor> = replicas.collect();
        let alive: BTreeSet<NodeId> = survivors.iter().map(|one| one.node).collect();
        let entity = access.directory.copy.shard(shard);
        if entity.as_ref().is_none_or(|entity| VoterSets::of(entity).has_majority(&alive)) {
            return Err(rejected);
        }
        // Ties are broken deterministically, or two replicas with the same log would both continue.
        match survivors.iter().max() {
            Some(best) if best.node == own => {}
            Some(best) => return Err(PlanBlocker::OtherReplicaAhead { shard, node: best.node }),
            None => return Err(PlanBlocker::ShardLost { shard }),
        }
        // Check again: while the responses were collected, the other voters may have returned and elected a leader.
        if access.shards.status(shard).is_none_or(|status| status.leader.is_some()) {
            return Err(rejected);
        }
        let tip = access.reader.tip(VaultRef::SYSTEM).map_or(0, |row| row.log_epoch);
        access.shards.recover_quorum(QuorumRecovery {
            shard,
            replica_id: status.replica_id,
            epoch: entity.map_or(0, |entity| entity.epoch) + 1,
            log_epoch: (wall_clock_ns() / SECOND_NS).max(tip + 1),
        });
    }
    // The caller's deadline ends the wait.
    while access.shards.leader(shard).is_none_or(|(role, ..)| role != Role::Leader) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_nodes_must_match_unresponsive_nodes() {
        let responses = [(NodeId(1), Some(Vec::new())), (NodeId(2), None), (NodeId(3), None)];
        let check = |lost: &[u64]| {
            let lost = lost.iter().copied().map(NodeId).collect();
            check_lost(&lost, |one| one == NodeId(3), &responses)
        };
        assert_eq!(check(&[2]), Ok(()), "node 3 was removed before");
        assert_eq!(check(&[2, 3, 9]), Ok(()));
        assert_eq!(check(&[3]), Err(PlanBlocker::NodeUnresponsive { node: NodeId(2) }));
        assert_eq!(check(&[1, 2]), Err(PlanBlocker::NodeAlive { node: NodeId(1) }));
    }
}
