//! Finds the shards that have lost their quorum, and picks the surviving replica from which each one recovers.
//!
//! As in a Raft election (Raft paper, section 5.4.1), the later last term wins, then the longer log. That replica has
//! every committed entry that any survivor has. No choice is made while a surviving node is unresponsive.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_meta_commands::{Keeper, RecoverQuorum};
use ledger_proof::system_entity::{NodeState, ShardEntity};
use ledger_shard_core::effects::ReplicaStatus;
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};

use crate::controllers::action::{DescribedReplica, LocalCommand, LogPosition};
use crate::controllers::operation::{Context, Poll};
use crate::controllers::probe::{SHARDS_DESCRIBED_MAX, probe_replicas};
use crate::controllers::quorum::{VoterSets, is_majority};
use crate::controllers::view::NodeView;
use crate::planner::PlanBlocker;

/// A surviving replica of a shard. The greatest one is the most up-to-date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Survivor {
    /// The end of the replica's log.
    pub log_end: LogPosition,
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

/// The replica states that a node reported; `None` if it did not respond.
type Described = Option<Vec<(ShardId, DescribedReplica)>>;

/// Plans the recovery from the loss of these nodes: returns the shards that have no quorum without them, and the command
/// that starts their recovery. Errors if a node in `lost` was recently reachable, another node does not respond, or a
/// shard has no surviving replica.
///
/// Must be called on the leader of `_system`, whose log epoch is `system_log_epoch`, with a current metadata cache.
pub fn recover_quorum(
    cx: &mut Context<'_>,
    lost: &BTreeSet<NodeId>,
    system_log_epoch: u64,
) -> Poll<Result<(Vec<LostShard>, RecoverQuorum), PlanBlocker>> {
    try_ok!(cx.read(|local| check_system_can_commit(local, lost)));
    try_ok!(cx.read(|local| {
        lost.iter().try_for_each(|&node| match local.directory().node(node) {
            None => Err(PlanBlocker::UnknownNode { node }),
            Some(entity) if node == local.id() || local.is_recently_reachable(entity.store_id) => {
                Err(PlanBlocker::NodeAlive { node })
            }
            Some(_) => Ok(()),
        })
    }));
    let shards = try_ok!(lost_shards(cx, lost)?);
    let keeper = |LostShard { entity, survivors }: &LostShard| {
        (entity.id, Keeper { epoch: entity.epoch, replica_id: survivors[0].replica_id })
    };
    let keepers = shards.iter().map(keeper).collect();
    Ok(Ok((shards, RecoverQuorum { nodes: lost.clone(), keepers, system_log_epoch })))
}

/// Errors if `_system` needs the lost nodes for its quorum, and the local replica does not continue alone yet. A leader
/// that has not noticed the loss would append the command with the old log epoch, and [`recover_system`] would apply it.
fn check_system_can_commit(
    local: &dyn NodeView,
    lost: &BTreeSet<NodeId>,
) -> Result<(), PlanBlocker> {
    let shard = ShardId::SYSTEM;
    let Some(status) = local.status(shard) else { return Ok(()) };
    let voters = &status.conf_state.voters;
    let remaining = status.replicas.iter().filter(|one| !lost.contains(&one.node));
    let alive = remaining.filter(|one| voters.contains(&one.replica_id.0)).count();
    match is_majority(alive, voters.len()) {
        true => Ok(()),
        false => Err(PlanBlocker::NoMajority { shard, alive, voters: voters.len() }),
    }
}

fn lost_shards(
    cx: &mut Context<'_>,
    lost: &BTreeSet<NodeId>,
) -> Poll<Result<Vec<LostShard>, PlanBlocker>> {
    let (shards, probes) = cx.read(|node| without_quorum(node, lost));
    let responses = describe_all(cx, &probes)?;
    try_ok!(check_lost(lost, |_| false, &responses));
    let mut found: BTreeMap<ShardId, Vec<Survivor>> = BTreeMap::new();
    for (node, described) in responses {
        for (shard, replica) in described.into_iter().flatten() {
            found.entry(shard).or_default().extend(survivor(node, &replica));
        }
    }
    let own = cx.read(|node| node.id());
    let lost_shard = |entity: Arc<ShardEntity>| {
        let mut survivors = found.remove(&entity.id).unwrap_or_default();
        survivors.retain(|one| entity.replicas.iter().any(|it| it.replica_id == one.replica_id));
        rank(&mut survivors, entity.id, own);
        match survivors.is_empty() {
            true => Err(PlanBlocker::ShardLost { shard: entity.id }),
            false => Ok(LostShard { entity, survivors }),
        }
    };
    Ok(shards.into_iter().map(lost_shard).collect())
}

/// Sorts the most up-to-date survivor first. `_system` already continues on the node `own`, even if a learner has
/// caught up with it since.
fn rank(survivors: &mut [Survivor], shard: ShardId, own: NodeId) {
    survivors
        .sort_unstable_by_key(|&one| Reverse((shard == ShardId::SYSTEM && one.node == own, one)));
}

/// The shards to probe on each node.
type Probes = BTreeMap<NodeId, Vec<ShardId>>;

/// The shards that have no quorum without the nodes in `lost`, and the probes that find their survivors. The lost nodes
/// are probed too, to check that they do not respond.
fn without_quorum(node: &dyn NodeView, lost: &BTreeSet<NodeId>) -> (Vec<Arc<ShardEntity>>, Probes) {
    let nodes = node.directory().nodes().into_iter().filter(|one| one.state != NodeState::Removed);
    let (gone, left): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        nodes.map(|one| one.id).partition(|one| lost.contains(one));
    let mut shards = node.directory().shards();
    shards.retain(|shard| !VoterSets::of(shard).has_majority(&left));
    let mut probes: Probes = gone.iter().map(|one| (*one, vec![ShardId::SYSTEM])).collect();
    for shard in &shards {
        let surviving = shard.replicas.iter().filter(|one| left.contains(&one.node));
        surviving.for_each(|one| probes.entry(one.node).or_default().push(shard.id));
    }
    (shards, probes)
}

/// The replica as a survivor; `None` if it has no state.
fn survivor(node: NodeId, found: &DescribedReplica) -> Option<Survivor> {
    let (log_end, replica_id) = (found.log_end, found.replica_id.unwrap_or_default());
    (log_end.term > 0).then_some(Survivor { log_end, replica_id, node })
}

/// Requests the replica states of each node.
fn describe_all(cx: &mut Context<'_>, probes: &Probes) -> Poll<Vec<(NodeId, Described)>> {
    cx.all(&Vec::from_iter(probes), |cx, &(&node, shards)| {
        let mut described = Vec::with_capacity(shards.len());
        for batch in shards.chunks(SHARDS_DESCRIBED_MAX) {
            let Some(replicas) = probe_replicas(cx, node, batch)? else { return Ok((node, None)) };
            described.extend(batch.iter().copied().zip(replicas));
        }
        Ok((node, Some(described)))
    })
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

/// Forces the local replica of `_system` to become its only voter, and waits until it leads, without a timeout. Errors
/// if a quorum exists without the nodes in `lost`, one of them was recently reachable, another node does not respond, or
/// another replica is more up-to-date. `wall_s` is the Unix time in seconds, from which the new log epoch is derived.
pub fn recover_system(
    cx: &mut Context<'_>,
    lost: &BTreeSet<NodeId>,
    wall_s: u64,
) -> Poll<Result<(), PlanBlocker>> {
    let (shard, own) = (ShardId::SYSTEM, cx.read(|node| node.id()));
    if lost.contains(&own) {
        return Ok(Err(PlanBlocker::NodeAlive { node: own }));
    }
    let status =
        try_ok!(cx.read(|node| node.status(shard)).ok_or(PlanBlocker::ShardLost { shard }));
    if status.conf_state.voters != [status.replica_id.0] {
        if status.leader.is_some() {
            return Ok(Err(PlanBlocker::MajorityAlive { shard }));
        }
        let probes = status.replicas.iter().map(|one| (one.node, vec![shard])).collect();
        let responses = describe_all(cx, &probes)?;
        let recovery = cx.read(|node| system_recovery(node, lost, &status, &responses, wall_s));
        cx.send(LocalCommand::RecoverQuorum(try_ok!(recovery)));
    }
    cx.wait_until(Duration::MAX, |node| node.leads(shard))?;
    Ok(Ok(()))
}

/// The survivor on which `_system` continues. If the only voter survives, an earlier attempt has already chosen it. A
/// learner that has caught up with it must not continue as well, or `_system` would split.
fn system_keeper<'a>(survivors: &'a [Survivor], voters: &[u64]) -> Option<&'a Survivor> {
    survivors.iter().max_by_key(|&one| (voters == [one.replica_id.0], one))
}

/// Decides from the responses of the other replicas whether the local replica of `_system` may continue alone.
fn system_recovery(
    local: &dyn NodeView,
    lost: &BTreeSet<NodeId>,
    status: &ReplicaStatus,
    responses: &[(NodeId, Described)],
    wall_s: u64,
) -> Result<QuorumRecovery, PlanBlocker> {
    let (shard, directory) = (ShardId::SYSTEM, local.directory());
    let is_removed = |node| directory.node(node).is_some_and(|one| one.state == NodeState::Removed);
    check_lost(lost, is_removed, responses)?;
    for &(node, _) in responses.iter().filter(|(_, described)| described.is_none()) {
        if directory.node(node).is_some_and(|entity| local.is_recently_reachable(entity.store_id)) {
            return Err(PlanBlocker::NodeAlive { node });
        }
    }
    let survivors: Vec<Survivor> = responses
        .iter()
        .filter_map(|(node, described)| survivor(*node, &described.as_ref()?.first()?.1))
        .collect();
    let alive: BTreeSet<NodeId> = survivors.iter().map(|one| one.node).collect();
    let entity = directory.shard(shard).filter(|one| !VoterSets::of(one).has_majority(&alive));
    let entity = entity.ok_or(PlanBlocker::MajorityAlive { shard })?;
    // Ties are broken deterministically, or two replicas with the same log would both continue.
    match system_keeper(&survivors, &status.conf_state.voters) {
        Some(best) if best.node == local.id() => {}
        Some(best) => return Err(PlanBlocker::OtherReplicaAhead { shard, node: best.node }),
        None => return Err(PlanBlocker::ShardLost { shard }),
    }
    // Check again: while the responses were collected, the other voters may have returned and elected a leader.
    if local.status(shard).is_none_or(|status| status.leader.is_some()) {
        return Err(PlanBlocker::MajorityAlive { shard });
    }
    let previous = local.tip(VaultRef::SYSTEM).map_or(0, |row| row.log_epoch);
    let (epoch, log_epoch) = (entity.epoch + 1, wall_s.max(previous + 1));
    Ok(QuorumRecovery { shard, replica_id: status.replica_id, epoch, log_epoch })
}

#[cfg(test)]
mod tests {
    use ledger_shard_core::effects::Replica;

    use super::*;
    use crate::controllers::Operation;
    use crate::controllers::test_node::TestNode;

    #[test]
    fn recovery_is_rejected_by_a_leader_of_system_whose_quorum_is_lost() {
        let node = TestNode::new();
        let replicas = (1..=3).map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) });
        let mut status = ReplicaStatus { replicas: replicas.collect(), ..ReplicaStatus::default() };
        status.conf_state.voters = vec![1, 2, 3];
        node.statuses.borrow_mut().insert(ShardId::SYSTEM, Arc::new(status));
        let lost = BTreeSet::from([NodeId(2), NodeId(3)]);
        let mut operation = Operation::new(move |cx| Ok(recover_quorum(cx, &lost, 0)?.err()));
        let expected = PlanBlocker::NoMajority { shard: ShardId::SYSTEM, alive: 1, voters: 3 };
        assert_eq!(operation.step(&node, Duration::ZERO).1, Some(Some(expected)));
    }

    #[test]
    fn system_stays_with_the_replica_that_recovered_it() {
        let best = |shard| {
            let log_end = LogPosition { term: 2, index: 9, command_ns: 0 };
            let survivor = |id| Survivor { log_end, replica_id: ReplicaId(id), node: NodeId(id) };
            let mut survivors = [1, 2].map(survivor);
            rank(&mut survivors, shard, NodeId(1));
            survivors[0].node
        };
        assert_eq!((best(ShardId::SYSTEM), best(ShardId(1))), (NodeId(1), NodeId(2)));
    }

    #[test]
    fn learner_does_not_recover_system_while_its_only_voter_survives() {
        let log_end = LogPosition { term: 2, index: 9, command_ns: 0 };
        let survivors =
            [1, 2].map(|id| Survivor { log_end, replica_id: ReplicaId(id), node: NodeId(id) });
        let keeper = |voters| system_keeper(&survivors, voters).map(|one| one.node.0);
        assert_eq!([keeper(&[1]), keeper(&[3]), keeper(&[1, 3, 4])], [Some(1), Some(2), Some(2)]);
    }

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
