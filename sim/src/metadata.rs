//! The cluster metadata at every height of `_system`.
//!
//! Versions are derived from the blocks that replicas apply, so they cannot differ from the replicated state. The
//! newest version is the ground truth for the fault budget and the invariants. A node's metadata cache holds one of
//! the versions, possibly an old one.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use ledger_meta::commands::EntityView;
use ledger_meta::commands::entity::{REPLICATION_FACTOR_KEY, SettingEntity, decommission_key};
use ledger_meta::commands::relocation::{RELOCATION_PREFIX, RelocationEntity};
use ledger_meta::commands::vault_move::{VAULT_MOVE_PREFIX, VaultMoveEntity};
use ledger_proof::ReadFault;
use ledger_proof::system_entity::{
    NodeEntity, NodeState, RecoveryEntity, ShardEntity, ShardReplica, SystemEntity,
    TombstoneEntity, VAULT_PREFIX, VaultEntity, shard_key,
};
use ledger_proof::transaction::{AppliedOperation, Transaction};
use ledger_router::EntityChange;
use ledger_shard_core::apply::NewBlock;
use ledger_shard_core::view::RowWrite;
use ledger_types::{NodeId, Operation, ReplicaId, ShardId, VaultRef};

use crate::invariants::chain::transactions;
use crate::world::World;

/// The entities of `_system` at one height.
#[derive(Default)]
pub(crate) struct Metadata {
    pub(crate) height: u64,
    /// The entities that the block at this height changed.
    pub(crate) changes: Vec<EntityChange>,
    entities: BTreeMap<Rc<str>, Rc<[u8]>>,
    /// All nodes, including removed ones, sorted by ID.
    pub(crate) nodes: Vec<Arc<NodeEntity>>,
    /// All shards, sorted by ID.
    pub(crate) shards: Vec<Arc<ShardEntity>>,
    pub(crate) vaults: BTreeMap<VaultRef, VaultEntity>,
    pub(crate) tombstones: Vec<TombstoneEntity>,
    pub(crate) vault_moves: Vec<VaultMoveEntity>,
    pub(crate) relocations: Vec<RelocationEntity>,
    pub(crate) recoveries: Vec<RecoveryEntity>,
    /// Nodes that are being decommissioned.
    pub(crate) decommissioning: BTreeSet<NodeId>,
    pub(crate) replication_factor: usize,
}

impl Metadata {
    /// The version after the next block.
    fn next(&self, transactions: Vec<Transaction>) -> Metadata {
        let (mut entities, mut keys) = (self.entities.clone(), BTreeSet::new());
        for applied in transactions.into_iter().flat_map(|one| one.operations) {
            let AppliedOperation::State { operation, .. } = applied else { continue };
            keys.insert(match operation {
                Operation::SetEntity { key, value, .. } => {
                    entities.insert(key.as_str().into(), value.into());
                    key
                }
                Operation::DeleteEntity { key } => {
                    entities.remove(key.as_str());
                    key
                }
                other => panic!("unexpected operation in _system: {other:?}"),
            });
        }
        let mut next = Metadata { height: self.height + 1, entities, ..Metadata::default() };
        let change =
            |key: String| EntityChange { value: next.value(&key).map(<[u8]>::to_vec), key };
        next.changes = keys.into_iter().map(change).collect();
        next.nodes = next.list("node/").map(Arc::new).collect();
        next.nodes.sort_unstable_by_key(|node| node.id);
        next.shards = next.list("shard/").map(Arc::new).collect();
        next.shards.sort_unstable_by_key(|shard| shard.id);
        next.vaults = next.list(VAULT_PREFIX).map(|one: VaultEntity| (one.vault, one)).collect();
        next.tombstones = next.list("tombstone/").collect();
        next.vault_moves = next.list(VAULT_MOVE_PREFIX).collect();
        next.relocations = next.list(RELOCATION_PREFIX).collect();
        next.recoveries = next.list("recovery/").collect();
        let ids = next.nodes_in(NodeState::Draining);
        next.decommissioning =
            ids.filter(|id| next.value(&decommission_key(*id)).is_some()).collect();
        let factor = next.list(REPLICATION_FACTOR_KEY).next();
        next.replication_factor = factor.map_or(0, |one: SettingEntity| one.value as usize);
        next
    }

    /// The changed keys, with the replicas of changed shards, for a trace.
    pub(crate) fn describe_changes(&self) -> String {
        let replica = |one: &ShardReplica| {
            let sets =
                ["x", "-", "+", ""][usize::from(one.in_old_set) + 2 * usize::from(one.in_new_set)];
            format!("{sets}{}@{}", one.replica_id, one.node)
        };
        let describe = |change: &EntityChange| match self
            .shards
            .iter()
            .find(|shard| shard_key(shard.id) == change.key)
        {
            Some(shard) => {
                let replicas: Vec<String> = shard.replicas.iter().map(replica).collect();
                format!("{} epoch {} [{}]", change.key, shard.epoch, replicas.join(" "))
            }
            None if change.value.is_none() => format!("no {}", change.key),
            None => change.key.clone(),
        };
        self.changes.iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    /// All entities, for a full load of a cache.
    pub(crate) fn all_entities(&self) -> Vec<EntityChange> {
        let change = |(key, value): (&str, &[u8])| EntityChange {
            key: key.to_owned(),
            value: Some(value.to_vec()),
        };
        self.with_prefix("").map(change).collect()
    }

    /// The encoded entity with this key.
    pub(crate) fn value(&self, key: &str) -> Option<&[u8]> {
        self.entities.get(key).map(|value| &**value)
    }

    fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = (&str, &[u8])> {
        let from = self.entities.range(Rc::<str>::from(prefix)..);
        let entities = from.map(|(key, value)| (&**key, &**value));
        entities.take_while(move |(key, _)| key.starts_with(prefix))
    }

    fn list<E: SystemEntity>(&self, prefix: &str) -> impl Iterator<Item = E> {
        self.with_prefix(prefix).map(|(_, value)| E::decode(value).expect("a command wrote it"))
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<&Arc<NodeEntity>> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(crate) fn shard(&self, id: ShardId) -> Option<&Arc<ShardEntity>> {
        self.shards.iter().find(|shard| shard.id == id)
    }

    /// The IDs of the nodes in this state.
    pub(crate) fn nodes_in(&self, state: NodeState) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(move |node| node.state == state).map(|node| node.id)
    }

    /// The shards with a replica on the node.
    pub(crate) fn shards_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<ShardEntity>> {
        self.shards.iter().filter(move |shard| shard.replica_on(node).is_some())
    }
}

impl EntityView for Metadata {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        Ok(self.value(key).map(<[u8]>::to_vec))
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let _ = self.with_prefix(prefix).all(|(key, value)| visit(key, value));
        Ok(())
    }
}

impl World {
    /// Derives the next version from a block of `_system`, if no other replica has applied that block before.
    pub(crate) fn record_metadata(&mut self, block: &NewBlock, rows: &[RowWrite]) {
        if block.vault != VaultRef::SYSTEM || block.height != self.metadata.height + 1 {
            return;
        }
        let transactions = transactions(block, rows).expect("the state machine wrote the block");
        let next = Rc::new(self.metadata.next(transactions));
        self.metadata_versions.push(next.clone());
        let before = std::mem::replace(&mut self.metadata, next);
        self.check_transitions(&before);
    }

    /// The slot of a node whose disk still exists.
    pub(crate) fn place_of(&self, node: NodeId) -> Option<usize> {
        self.places.get(&node).copied().filter(|&place| !self.nodes[place].is_lost)
    }

    /// The replicas of a shard whose disks still exist, with their slots. Excludes abandoned replicas.
    pub(crate) fn members(&self, shard: &ShardEntity) -> Vec<(usize, ReplicaId)> {
        let members = shard.replicas.iter().filter(|one| !one.is_given_up());
        members.filter_map(|one| Some((self.place_of(one.node)?, one.replica_id))).collect()
    }

    /// The slots of [`World::members`]; empty if there is no such shard.
    pub(crate) fn member_places(&self, shard: ShardId) -> Vec<usize> {
        let members = self.metadata.shard(shard).map(|entity| self.members(entity));
        members.into_iter().flatten().map(|(place, _)| place).collect()
    }

    /// The shard that a random number selects.
    pub(crate) fn pick_shard(&self, number: u32) -> Arc<ShardEntity> {
        self.metadata.shards[number as usize % self.metadata.shards.len()].clone()
    }
}
