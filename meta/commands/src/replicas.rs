//! Membership change commands: add, remove and replace a shard's replicas.
//!
//! The proposer chooses the nodes. Every removed replica leaves a tombstone.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::system_entity::{
    NodeEntity, NodeState, REPLICAS_MAX, ReplicaRole, ShardEntity, ShardReplica, TombstoneEntity,
    node_key, shard_key, tombstone_key,
};
use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::draft::Draft;
use crate::entity::REPLICA_ID_SEQUENCE;
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range, read_list};
use crate::result::{PlanError, SystemFault, SystemRejection, SystemResult, increment, reject_if};
use crate::trust_bundles::put_next_bundle;

/// Adds, removes or replaces any number of a shard's replicas. The shard reconfigures itself to match the entity, and
/// [`FinishChange`] completes the change.
///
/// Fields: `shard u64 ‖ epoch u64 ‖ count u16 ‖ node u64… ‖ count u16 ‖ replica ID u64…`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeReplicas {
    /// Shard whose replicas change.
    pub shard: ShardId,
    /// The shard epoch that the change was planned for. The command is rejected if the epoch has changed.
    pub epoch: u64,
    /// The nodes that get a replica: active, and without one of this shard.
    pub add: Vec<NodeId>,
    /// The replicas to remove. During a membership change, this must be a non-empty subset of the replicas being added:
    /// they are abandoned, and `add` may name replacement nodes.
    pub remove: Vec<ReplicaId>,
}

impl MetadataCommand for ChangeReplicas {
    fn check(&self) -> Result<(), InvalidCommand> {
        let (add, remove) = (self.add.len() as u64, self.remove.len() as u64);
        let max = REPLICAS_MAX as u64;
        check_range("replicas to add", add, 0..=max)?;
        check_range("replicas to remove", remove, 0..=max)?;
        check_range(
            "replicas to add or remove",
            add.saturating_add(remove),
            1..=max.saturating_mul(2),
        )
    }

    #[expect(clippy::cast_possible_truncation, reason = "`check` runs first")]
    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.shard.0);
        out.u64(self.epoch);
        out.u16(self.add.len() as u16);
        self.add.iter().for_each(|node| out.u64(node.0));
        out.u16(self.remove.len() as u16);
        self.remove.iter().for_each(|replica_id| out.u64(replica_id.0));
    }

    fn read(reader: &mut Reader<'_>) -> Result<ChangeReplicas, DecodeError> {
        let (shard, epoch) = (ShardId(reader.u64("shard")?), reader.u64("shard epoch")?);
        let add = read_numbers(reader, "replicas to add")?.into_iter().map(NodeId).collect();
        let remove = read_numbers(reader, "replicas to remove")?;
        let remove = remove.into_iter().map(ReplicaId).collect();
        Ok(ChangeReplicas { shard, epoch, add, remove })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let shard = self.shard;
        let mut entity = draft.shard(shard)?;
        check_epoch(&entity, self.epoch)?;
        draft.check_no_vault_move(shard)?;
        self.remove_from(&mut entity)?;
        let mut added = Vec::with_capacity(self.add.len());
        for &node in &self.add {
            check_node(&entity, node, draft)?;
            added.push(add_learner(&mut entity, node, draft)?);
        }
        check_voters(&entity, draft)?;
        let epoch = put_changing(entity, draft)?;
        Ok(SystemResult::ReplicasChanging { shard, epoch, added })
    }
}

impl ChangeReplicas {
    /// Takes the replicas to remove out of the new voter set.
    fn remove_from(&self, entity: &mut ShardEntity) -> Result<(), SystemRejection> {
        let (shard, is_changing) = (self.shard, entity.is_changing());
        if is_changing && self.remove.is_empty() {
            return Err(SystemRejection::ShardChanging { shard });
        }
        if !is_changing {
            entity.replicas.iter_mut().for_each(|one| one.in_old_set = one.in_new_set);
        }
        for replica_id in &self.remove {
            let found = entity.replicas.iter_mut().find(|one| one.replica_id == *replica_id);
            let Some(replica) = found else {
                return Err(SystemRejection::NoSuchReplica { shard, replica_id: *replica_id });
            };
            if is_changing && (replica.in_old_set || !replica.in_new_set) {
                return Err(SystemRejection::ShardChanging { shard });
            }
            // An abandoned replica may already have been promoted to voter, so it stays listed, in neither set, until
            // the change completes.
            replica.in_new_set = false;
        }
        Ok(())
    }
}

/// Rejects a change that was planned for a different shard epoch.
pub(crate) fn check_epoch(entity: &ShardEntity, epoch: u64) -> Result<(), PlanError> {
    let (shard, current) = (entity.id, entity.epoch);
    reject_if(current != epoch, SystemRejection::OtherShardEpoch { shard, current })
}

/// Rejects a node that cannot receive a replica of the shard.
fn check_node(entity: &ShardEntity, node: NodeId, draft: &Draft<'_>) -> Result<(), PlanError> {
    let shard = entity.id;
    let is_active = draft.node(node)?.state == NodeState::Active;
    reject_if(!is_active, SystemRejection::NodeNotActive { node })?;
    reject_if(entity.replica_on(node).is_some(), SystemRejection::ReplicaExists { shard, node })?;
    reject_if(entity.replicas.len() >= REPLICAS_MAX, SystemRejection::ShardFull { shard })
}

/// Adds a replica as a learner.
fn add_learner(
    entity: &mut ShardEntity,
    node: NodeId,
    draft: &mut Draft<'_>,
) -> Result<ReplicaId, SystemFault> {
    let replica_id = ReplicaId(draft.draw(REPLICA_ID_SEQUENCE)?);
    // The new replica has the highest ID, so appending it keeps the list sorted.
    entity.replicas.push(ShardReplica {
        node,
        replica_id,
        role: ReplicaRole::Learner,
        in_old_set: false,
        in_new_set: true,
        is_added: true,
    });
    Ok(replica_id)
}

/// Stores a shard whose voters are changing, plus the next trust bundle if it is `_system`. Returns its new epoch.
fn put_changing(mut entity: ShardEntity, draft: &mut Draft<'_>) -> Result<u64, SystemFault> {
    entity.epoch = increment(entity.epoch, "shard epoch")?;
    if entity.id == ShardId::SYSTEM {
        put_next_bundle(&entity, draft)?;
    }
    draft.put(shard_key(entity.id), &entity);
    Ok(entity.epoch)
}

/// Rejects an invalid new voter set.
fn check_voters(entity: &ShardEntity, draft: &Draft<'_>) -> Result<(), PlanError> {
    let shard = entity.id;
    let new: Vec<&ShardReplica> = entity.replicas.iter().filter(|one| one.in_new_set).collect();
    let needed = draft.newest_bundle()?.required(new.len()) as u64;
    let voters = new.len() as u64;
    reject_if(voters < needed, SystemRejection::TooFewVoters { shard, voters, needed })?;
    // The voters of the newest trust bundle sign the next one. The leader that collects their signatures must be a
    // voter in both.
    let is_replaced = shard == ShardId::SYSTEM && !new.iter().any(|one| one.in_old_set);
    reject_if(is_replaced, SystemRejection::AllVotersReplaced { shard })?;
    let mut members = 0_usize;
    for replica in &new {
        let node: NodeEntity = draft.expect(&node_key(replica.node))?;
        members = members.saturating_add(usize::from(node.state != NodeState::Removed));
    }
    reject_if(members <= new.len() / 2, SystemRejection::NoMajority { shard })
}

fn read_numbers(reader: &mut Reader<'_>, field: &'static str) -> Result<Vec<u64>, DecodeError> {
    read_list(reader, field, (REPLICAS_MAX, size_of::<u64>()), |reader| reader.u64(field))
}

/// Records that the shard's voters are those of its entity's new set, and that no other replica is a member.
///
/// Fields: `shard u64 ‖ epoch u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FinishChange {
    /// Shard whose membership change has completed.
    pub shard: ShardId,
    /// The shard epoch of the completed membership change.
    pub epoch: u64,
}

impl MetadataCommand for FinishChange {
    ledger_proof::fields!(shard, epoch);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let shard = self.shard;
        let mut entity = draft.shard(shard)?;
        let is_changing = entity.is_changing();
        if !is_changing && self.epoch.checked_add(1) == Some(entity.epoch) {
            // A retry by a leader that did not receive the first result.
            return Ok(SystemResult::ReplicasChanged { shard, epoch: entity.epoch });
        }
        check_epoch(&entity, self.epoch)?;
        reject_if(!is_changing, SystemRejection::ShardSettled { shard })?;
        let (stay, leave): (Vec<ShardReplica>, Vec<ShardReplica>) =
            entity.replicas.iter().partition(|one| one.in_new_set);
        for replica in &leave {
            bury(shard, replica, draft)?;
        }
        entity.replicas = stay;
        for one in &mut entity.replicas {
            (one.in_old_set, one.role) = (false, ReplicaRole::Voter);
        }
        entity.epoch = increment(entity.epoch, "shard epoch")?;
        let epoch = entity.epoch;
        draft.put(shard_key(shard), &entity);
        Ok(SystemResult::ReplicasChanged { shard, epoch })
    }
}

/// Maximum number of tombstones that one command removes.
pub const TOMBSTONES_PER_COMMAND_MAX: usize = 1024;

/// Removes the tombstones of replicas that their node has deleted. Until then, the tombstone instructs the node to
/// delete the replica. Tombstones that do not exist or belong to another node are skipped.
///
/// Fields: `node u64 ‖ count u16 ‖ (shard u64 ‖ replica ID u64)…`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemoveTombstones {
    /// The node that has deleted the replicas.
    pub node: NodeId,
    /// The replicas with their shards, up to [`TOMBSTONES_PER_COMMAND_MAX`].
    pub replicas: Vec<(ShardId, ReplicaId)>,
}

impl MetadataCommand for RemoveTombstones {
    fn check(&self) -> Result<(), InvalidCommand> {
        let count = self.replicas.len() as u64;
        check_range("tombstones", count, 1..=TOMBSTONES_PER_COMMAND_MAX as u64)
    }

    #[expect(clippy::cast_possible_truncation, reason = "`check` runs first")]
    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.node.0);
        out.u16(self.replicas.len() as u16);
        for (shard, replica_id) in &self.replicas {
            out.u64(shard.0);
            out.u64(replica_id.0);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<RemoveTombstones, DecodeError> {
        let node = NodeId(reader.u64("node")?);
        let limits = (TOMBSTONES_PER_COMMAND_MAX, size_of::<[u64; 2]>());
        let replicas = read_list(reader, "tombstones", limits, |reader| {
            Ok((ShardId(reader.u64("shard")?), ReplicaId(reader.u64("replica ID")?)))
        })?;
        Ok(RemoveTombstones { node, replicas })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        for (shard, replica_id) in &self.replicas {
            let key = tombstone_key(*shard, *replica_id);
            let found = draft.get::<TombstoneEntity>(&key)?;
            if found.is_some_and(|tombstone| tombstone.node == self.node) {
                draft.delete(key);
            }
        }
        Ok(SystemResult::TombstonesRemoved { node: self.node })
    }
}

/// Writes the removed replica's tombstone.
pub(crate) fn bury(
    shard: ShardId,
    replica: &ShardReplica,
    draft: &mut Draft<'_>,
) -> Result<(), SystemFault> {
    let ShardReplica { node, replica_id, .. } = *replica;
    let store_id = draft.expect::<NodeEntity>(&node_key(node))?.store_id;
    let removed_at_ns = draft.time_ns;
    let stone = TombstoneEntity { shard, replica_id, node, store_id, removed_at_ns };
    draft.put(tombstone_key(shard, replica_id), &stone);
    Ok(())
}

#[cfg(test)]
mod tests;
