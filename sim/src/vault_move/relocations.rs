//! Relocations: vault moves to shards on other nodes, through a transit shard that `_system` creates for each.
//!
//! Derives the next command from a relocation's record, like `src/cluster/relocations.rs`, and colocates the transit
//! shard with its neighbor, like the planner. The simulated `_system` knows only which shards are colocated, not their
//! members, so a command is held back until the actual members match.

use ledger_meta::commands::relocation::{RelocationEntity, RelocationStep};
use ledger_meta::commands::{ChangeReplicas, EndRelocation, FinishChange, SystemCommand};
use ledger_proof::system_entity::{ShardEntity, shard_key};
use ledger_shard_core::query;
use ledger_shard_core::rows::split_vault_row_key;
use ledger_shard_core::view::Family;
use ledger_types::{ShardId, VaultRef};

use super::directory::StoredEntities;
use crate::boot;
use crate::members::ShardPlan;
use crate::world::World;

impl World {
    /// The next command of a relocation, according to a node's replica of `_system`. `None` while replicas are moving.
    pub(super) fn next_command(
        &self,
        place: usize,
        relocation: &RelocationEntity,
    ) -> Option<SystemCommand> {
        let entities = StoredEntities(&self.nodes[place].disk);
        let transit = relocation.transit;
        match relocation.next_step(&entities).ok()? {
            RelocationStep::VaultMove(begin) => {
                let is_ready = self.are_ready(begin.source, begin.target);
                is_ready.then_some(SystemCommand::BeginVaultMove(begin))
            }
            RelocationStep::Placement => self.placement(&entities, relocation),
            RelocationStep::End => Some(SystemCommand::EndRelocation(EndRelocation { transit })),
        }
    }

    /// Assigns a transit shard's replicas to its neighbor's nodes, and then reports that they have arrived.
    fn placement(
        &self,
        entities: &StoredEntities<'_>,
        relocation: &RelocationEntity,
    ) -> Option<SystemCommand> {
        let (shard, neighbor) = (relocation.transit, relocation.neighbor(entities).ok()?);
        let transit: ShardEntity = entities.read(&shard_key(shard)).ok()??;
        let beside: ShardEntity = entities.read(&shard_key(neighbor)).ok()??;
        let epoch = transit.epoch;
        if transit.is_changing() {
            let finish = FinishChange { shard, epoch };
            return self.are_ready(shard, neighbor).then_some(SystemCommand::FinishChange(finish));
        }
        let nodes = beside.replicas.iter().map(|one| one.node);
        let add = nodes.filter(|node| transit.replica_on(*node).is_none()).collect();
        let gone = transit.replicas.iter().filter(|one| beside.replica_on(one.node).is_none());
        let remove = gone.map(|one| one.replica_id).collect();
        Some(SystemCommand::ChangeReplicas(ChangeReplicas { shard, epoch, add, remove }))
    }

    /// True if a row belongs to a released vault whose owner has no replica at `place`. Production deletes such a vault
    /// after ten minutes, and nothing repairs it until then.
    pub(crate) fn is_left_behind(&self, place: usize, family: Family, key: &[u8]) -> bool {
        let vault = match family {
            Family::Meta | Family::Raft => None,
            Family::Vaults => split_vault_row_key(key),
            _ => VaultRef::from_prefix(key),
        };
        let Some(vault) = vault.filter(|_| self.vault_moves.is_on) else { return false };
        let (disk, owner) = (&self.nodes[place].disk, self.vault_moves.owner(vault));
        let row = query::stored_row(disk, vault);
        row.is_ok_and(|row| row.is_released && row.owner_epoch < owner.1)
            && !boot::shards(disk).contains(&owner.0)
    }

    /// Creates, moves and removes transit shards (temporary shards that carry vaults to other nodes) to match the
    /// metadata.
    pub(super) fn place_transits(&mut self) {
        for relocation in self.vault_moves.directory.relocations.clone() {
            self.remove_learners([relocation.source, relocation.target]);
            let number = self.plans.iter().position(|plan| plan.shard == relocation.transit);
            match number {
                Some(number) => self.place_transit(number, &relocation),
                None => self.create_transit(&relocation),
            }
        }
        self.remove_transit();
    }

    /// Removes the learners of these shards, as an operator would, since no other shard is colocated with them.
    fn remove_learners(&mut self, shards: [ShardId; 2]) {
        for number in 0..self.plans.len() {
            let plan = &self.plans[number];
            if shards.contains(&plan.shard) && plan.learner.is_some() {
                self.order_learner(number, 0);
            }
        }
    }

    fn create_transit(&mut self, relocation: &RelocationEntity) {
        let source = self.plan_of(relocation.source);
        let source = source.filter(|plan| plan.learner.is_none() && self.is_whole(plan));
        if let Some(source) = source {
            let places = source.members.keys().copied().collect();
            self.found_shard(relocation.transit, places);
        }
    }

    /// Moves the replicas of a transit shard to the source's nodes, and once they have all vaults, to the target's.
    fn place_transit(&mut self, number: usize, relocation: &RelocationEntity) {
        let transit = relocation.transit;
        let has_vault = |shard: ShardId| {
            relocation.vaults.iter().any(|one| self.vault_moves.owner(*one).0 == shard)
        };
        let neighbor = match has_vault(relocation.source) {
            true => relocation.source,
            false if has_vault(transit) => relocation.target,
            false => return,
        };
        let (plan, Some(beside)) = (&self.plans[number], self.plan_of(neighbor)) else { return };
        let is_beside = plan.members.keys().eq(beside.members.keys());
        let are_whole = self.is_whole(plan) && self.is_whole(beside) && beside.learner.is_none();
        // A node that fails because of corruption cannot be replaced during any shard's membership change.
        let mut places = 0..self.nodes.len();
        let is_intact = places.all(|place| !self.nodes[place].is_lost && !self.is_doomed(place));
        // A replica that is removed before it has adopted the vaults would leave their rows behind.
        let has_taken = neighbor == relocation.source || self.has_adopted(plan, relocation);
        if !is_beside && are_whole && is_intact && has_taken {
            let places: Vec<usize> = beside.members.keys().copied().collect();
            self.order_places(number, &places);
        }
    }

    /// True if every replica of a transit shard has adopted the vaults.
    fn has_adopted(&self, plan: &ShardPlan, relocation: &RelocationEntity) -> bool {
        plan.members.keys().all(|&place| {
            let disk = &self.nodes[place].disk;
            let mut rows = relocation.vaults.iter().map(|vault| query::stored_row(disk, *vault));
            rows.all(|row| row.is_ok_and(|row| row.owner == plan.shard))
        })
    }

    /// Writes the tombstones of a transit shard that `_system` has removed.
    fn remove_transit(&mut self) {
        let first = ShardId(self.swarm.shards.len() as u64);
        let relocations = &self.vault_moves.directory.relocations;
        let is_over = |plan: &ShardPlan| {
            plan.shard >= first
                && relocations.iter().all(|one| one.transit != plan.shard)
                && self.is_whole(plan)
        };
        let Some(number) = self.plans.iter().position(is_over) else { return };
        let plan = self.plans.remove(number);
        for (place, replica_id) in plan.members {
            self.write_tombstone(plan.shard, place, replica_id);
        }
        self.resizes.remove(&plan.shard);
        self.counts.relocations += 1;
    }
}
