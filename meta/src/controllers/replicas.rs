//! The replica controllers: create the replicas that the metadata places on this node, and assign the replicas of a
//! removed node to its successor.

use std::sync::Arc;
use std::time::Duration;

use ledger_meta_commands::{ChangeReplicas, SystemCommand};
use ledger_proof::system_entity::{
    NodeState, ShardEntity, ShardReplica, SystemEntity as _, shard_key,
};
use ledger_shard_core::effects::{Replica, ReplicaBoot};
use ledger_types::ShardId;
use tracing::info;

use super::action::{LocalCommand, Request};
use super::metadata::{await_cache, confirm_cached, read_barrier};
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::propose::update_metadata;
use super::view::NodeView;
use crate::members::{Replacement, plan_replacements};

/// Delay before checking that a new replica runs.
const START_DELAY: Duration = Duration::from_millis(250);

/// The shards whose local replica is missing.
pub(super) fn scan(node: &dyn NodeView) -> Vec<ShardId> {
    let shards = if is_registered(node) { node.directory().shards() } else { Vec::new() };
    shards.iter().filter(|shard| missing(node, shard).is_some()).map(|shard| shard.id).collect()
}

/// True if the metadata lists this node with exactly its store.
fn is_registered(node: &dyn NodeView) -> bool {
    let entity = node.directory().node(node.id());
    entity.is_some_and(|own| own.store_id == node.store() && own.state != NodeState::Removed)
}

/// The replica that the entity places on this node, unless one is running.
fn missing(node: &dyn NodeView, shard: &ShardEntity) -> Option<ShardReplica> {
    let ours = shard.replica_on(node.id()).filter(|replica| !replica.is_given_up())?;
    node.status(shard.id).is_none().then_some(*ours)
}

/// Creates and starts the local replica of a shard. Fails until an earlier replica of the shard is destroyed.
pub(super) fn create(cx: &mut Context<'_>, shard: ShardId) -> Poll<Outcome> {
    let wanted = |node: &dyn NodeView| -> Option<(Arc<ShardEntity>, ShardReplica)> {
        let entity = node.directory().shard(shard).filter(|_| is_registered(node))?;
        missing(node, &entity).map(|ours| (entity, ours))
    };
    let Some((entity, ours)) = cx.read(wanted) else { return Ok(Ok(Requeue::No)) };
    // A replica created from forged metadata would block the real one.
    if !confirm_cached(cx, shard_key(shard), entity.encode())? {
        return Ok(Err("failed to confirm the shard's members with _system".to_owned()));
    }
    // After a restart, the local replica of `_system` may be older than the tombstone of a replica that this node has
    // already destroyed.
    if cx.read(|node| node.directory().holds_all_vaults()) {
        try_ok!(read_barrier(cx, ShardId::SYSTEM)?);
        if !await_cache(cx)? {
            return Ok(Err("the metadata cache is stale".to_owned()));
        }
    }
    if cx.read(wanted).is_none_or(|(current, _)| current != entity) {
        return Ok(Ok(Requeue::Now));
    }
    try_ok!(cx.execute(Request::CreateReplica(Box::new(first_record(&entity, &ours))))?);
    cx.log(|| info!(shard = shard.0, replica_id = ours.replica_id.0, "created local replica"));
    if leads_first(&entity, &ours) {
        cx.send(LocalCommand::Campaign(shard));
    }
    Ok(Ok(Requeue::After(START_DELAY, "the replica is starting")))
}

/// The boot record of a new local replica.
///
/// All initial replicas of a shard must start with exactly the same voters, so only an entity that shows the original
/// voters may seed the configuration. Any other replica starts with an empty configuration and receives a snapshot, even
/// if it is an initial replica that was offline until then. Starting at the beginning of the log with the current voters
/// would vote for a history that the shard never had.
fn first_record(shard: &ShardEntity, ours: &ShardReplica) -> ReplicaBoot {
    let table = |replicas: &[ShardReplica]| {
        replicas.iter().map(|one| Replica { replica_id: one.replica_id, node: one.node }).collect()
    };
    let original = original_voters(shard);
    match original.contains(ours) && !original.iter().any(|replica| replica.is_added) {
        true => ReplicaBoot::new_shard(shard.id, ours.replica_id, table(&original)),
        false => ReplicaBoot::added_replica(shard.id, ours.replica_id, table(&shard.replicas)),
    }
}

/// The voters that the shard was created with; empty if the entity no longer shows them. The first membership change
/// can begin before any replica exists, and its old voter set must then start the shard.
fn original_voters(shard: &ShardEntity) -> Vec<ShardReplica> {
    match shard.epoch {
        1 => shard.replicas.clone(),
        2 => shard.replicas.iter().copied().filter(|replica| replica.in_old_set).collect(),
        _ => Vec::new(),
    }
}

/// True for the voter that campaigns first in a new shard. It is chosen by shard ID, so that leaders are spread.
fn leads_first(shard: &ShardEntity, ours: &ShardReplica) -> bool {
    let index = shard.id.0 % shard.replicas.len() as u64;
    let index = usize::try_from(index).expect("below a length");
    shard.replicas[index].replica_id == ours.replica_id
}

pub(super) fn has_replacements(node: &dyn NodeView) -> bool {
    !replacements(node).is_empty()
}

fn replacements(node: &dyn NodeView) -> Vec<Replacement> {
    match node.leads(ShardId::SYSTEM) {
        true => plan_replacements(&node.directory().nodes(), &node.directory().shards()),
        false => Vec::new(),
    }
}

/// Starts the replacements that are due. One that is rejected does not delay the others.
pub(super) fn replace(cx: &mut Context<'_>) -> Poll<Outcome> {
    let mut outcome = Ok(Requeue::No);
    for Replacement { shard, epoch, old, node } in cx.read(replacements) {
        cx.log(|| {
            info!(shard = shard.0, old = old.0, node = node.0, "replacing replica of removed node");
        });
        let command = ChangeReplicas { shard, epoch, add: vec![node], remove: vec![old] };
        if let Err(reason) = update_metadata(cx, &SystemCommand::ChangeReplicas(command))? {
            outcome = Err(reason);
        }
    }
    // The next plan needs metadata that includes these changes.
    await_cache(cx)?;
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{NodeEntity, node_key};
    use ledger_types::{NodeId, ReplicaId};

    use super::*;
    use crate::controllers::test_node::TestNode;
    use crate::controllers::{Action, Operation};

    fn replica(number: u64, is_added: bool) -> ShardReplica {
        ShardReplica {
            is_added,
            ..ShardReplica::bootstrapping(NodeId(number), ReplicaId(1000 + number))
        }
    }

    #[test]
    fn replica_is_created_only_after_a_read_barrier_on_system() {
        let (node, id) = (TestNode::new(), ShardId(3));
        let own = NodeEntity {
            id: node.id(),
            name: "a".to_owned(),
            store_id: node.store(),
            address: "a:1".to_owned(),
            public_key: [1; 32],
            state: NodeState::Active,
            zone: String::new(),
        };
        node.set(node_key(own.id), own.encode());
        node.set(
            shard_key(id),
            ShardEntity { id, epoch: 1, replicas: vec![replica(1, false)] }.encode(),
        );
        node.statuses.borrow_mut().insert(ShardId::SYSTEM, Arc::default());
        let (actions, _) = Operation::new(move |cx| create(cx, id)).step(&node, Duration::ZERO);
        let is_barrier = matches!(
            actions[..],
            [Action::Request(_, Request::ReadIndex { shard: ShardId::SYSTEM, .. })]
        );
        assert!(is_barrier, "{actions:?}");
    }

    #[test]
    fn initial_leaders_rotate_over_voters() {
        let replicas: Vec<ShardReplica> = (1..=3).map(|number| replica(number, false)).collect();
        let leaders = |id| -> Vec<u64> {
            let shard = ShardEntity { id: ShardId(id), epoch: 1, replicas: replicas.clone() };
            let leads = replicas.iter().filter(|one| leads_first(&shard, one));
            leads.map(|one| one.node.0).collect()
        };
        assert_eq!([1, 2, 3, 4].map(leaders), [[2], [3], [1], [2]]);
    }

    #[test]
    fn shard_starts_with_original_voters_during_its_first_change() {
        let staying = ShardReplica { in_old_set: true, ..replica(1, false) };
        let leaving = ShardReplica { in_old_set: true, in_new_set: false, ..replica(2, false) };
        let learner = replica(3, true);
        let voters = |epoch, ours| {
            let replicas = vec![staying, leaving, learner];
            first_record(&ShardEntity { id: ShardId(3), epoch, replicas }, &ours).conf_state.voters
        };
        assert_eq!([voters(2, staying), voters(2, leaving)], [[1001, 1002]; 2]);
        assert!(voters(2, learner).is_empty());
        assert!(voters(4, staying).is_empty(), "an earlier change may have removed a voter");
    }

    #[test]
    fn boot_record_has_voters_only_for_original_entity() {
        let shard = |epoch, replicas: Vec<ShardReplica>| {
            let entity = ShardEntity { id: ShardId(3), epoch, replicas };
            first_record(&entity, &entity.replicas[0])
        };
        let bootstrapping = || vec![replica(1, false), replica(2, false)];
        let made = shard(1, bootstrapping());
        assert_eq!(made.conf_state.voters, [1001, 1002]);
        assert_eq!((made.applied, made.truncated), (5, ReplicaBoot::FIRST));
        for later in
            [shard(3, bootstrapping()), shard(1, vec![replica(1, true), replica(2, false)])]
        {
            assert!(later.conf_state.voters.is_empty(), "it knows of no configuration");
            assert_eq!((later.applied, later.truncated, later.replicas.len()), (0, (0, 0), 2));
            assert_eq!((later.shard, later.replica_id), (ShardId(3), ReplicaId(1001)));
        }
    }
}
