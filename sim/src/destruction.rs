//! Deletion of replicas removed from live nodes: each gets a tombstone, and its node destroys it step by step.
//!
//! The simulator keeps the tombstones in place of `_system`, and injects crashes between the steps, which are
//! production code. A node deletes a replica only if it has a tombstone.

use std::collections::BTreeSet;

use ledger_shard_core::destruction::{
    DestructionStep, ReleasedVault, is_gone, is_released, marked, marker, next_step, stored_replica,
};
use ledger_shard_core::effects::{Input, StoppedReplica};
use ledger_shard_core::rows::{
    VAULT_FAMILIES, VaultRow, split_vault_row_key, vault_range, vault_row_key, vault_rows_range,
};
use ledger_shard_core::view::{Family, RowWrite, StateView as _};
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};

use crate::boot;
use crate::disk::Disk;
use crate::installation::Marker;
use crate::members::{Change, ShardPlan};
use crate::world::{Phase, Work, World};

/// Probability, per million, that a node's metadata cache does not have a tombstone yet at a poll.
const STALE: u64 = 500_000;
/// Probability, per million, that the process crashes after a step.
const CRASHES: u64 = 150_000;

/// A replica that was removed from its shard while its node stays alive.
#[derive(Clone, Copy, Debug)]
struct Tombstone {
    place: usize,
    node: NodeId,
    ended: StoppedReplica,
}

/// The removed replicas, as `_system` would record them.
#[derive(Default)]
pub(crate) struct RemovedReplicas {
    /// Removed replicas that may still be on a disk.
    tombstones: Vec<Tombstone>,
    /// Nodes that had a shard and destroyed it.
    homes: BTreeSet<(ShardId, NodeId)>,
}

impl World {
    /// Records that a replica was removed, and that its node must destroy it.
    pub(crate) fn write_tombstone(&mut self, shard: ShardId, place: usize, replica_id: ReplicaId) {
        let (node, ended) = (self.nodes[place].id, StoppedReplica { shard, replica_id });
        self.removed.tombstones.push(Tombstone { place, node, ended });
    }

    /// Counts a replica that is placed on a node which had the shard before.
    pub(crate) fn count_return(&mut self, shard: ShardId, node: NodeId) {
        self.counts.returned += u64::from(self.removed.homes.contains(&(shard, node)));
    }

    /// Lets each running node act on the tombstones that it knows.
    pub(crate) fn drive_destructions(&mut self) {
        for stone in self.removed.tombstones.clone() {
            let (shard, replica_id) = (stone.ended.shard, stone.ended.replica_id);
            let node = &self.nodes[stone.place];
            let stored = stored_replica(&node.disk, node.id, shard);
            if node.id != stone.node || stored != Some(replica_id) {
                // Destroyed, or gone with the disk.
                if node.id != stone.node || stored.is_some() || is_gone(&node.disk, shard) {
                    self.removed.tombstones.retain(|one| one.ended != stone.ended);
                }
                continue;
            }
            if node.process.is_none() || (self.phase == Phase::Faults && self.disks.hits(STALE)) {
                continue;
            }
            let process = self.nodes[stone.place].process.as_mut().expect("just seen");
            if process.destroying.insert(replica_id) {
                process.hibernated.remove(&shard);
                self.give(stone.place, Input::Stop { shard, replica_id });
            }
        }
    }

    /// Starts deleting a replica that the core has stopped and the stages have finished with.
    pub(crate) fn begin_destruction(&mut self, place: usize, ended: StoppedReplica) {
        let is_known = self.removed.tombstones.iter().any(|stone| stone.ended == ended);
        if !is_known {
            return self.fail("rows are kept", format!("node {place} destroys {ended:?}"));
        }
        let node = &mut self.nodes[place];
        let Some(process) = &mut node.process else { return };
        node.incoming.remove(&ended.shard);
        process.fetching.remove(&ended.shard);
        process.outgoing.retain(|_, cut| cut.manifest.shard != ended.shard);
        process.shards.remove(&ended.shard);
        self.slow_work(place, Work::Destroy { ended, is_marked: false });
    }

    /// Takes one step of a destruction. The process may crash right after it.
    pub(crate) fn destroy_step(&mut self, place: usize, ended: StoppedReplica, is_marked: bool) {
        if !self.may_change_rows(place, ended.shard) {
            return self.slow_work(place, Work::Destroy { ended, is_marked });
        }
        let is_done = match is_marked {
            false => {
                self.nodes[place].disk.write([marker(ended)]);
                self.nodes[place].disk.sync();
                self.checker.buried(ended.replica_id);
                false
            }
            true => self.delete_rows(place, ended),
        };
        if is_done {
            let process = self.nodes[place].process.as_mut().expect("checked by the caller");
            process.destroying.remove(&ended.replica_id);
            process.changing = None;
        } else {
            self.slow_work(place, Work::Destroy { ended, is_marked: true });
        }
        if self.phase == Phase::Faults && self.disks.hits(CRASHES) {
            let (for_us, pick) = (1 + self.disks.below(1_000_000), self.disks.below(u64::MAX));
            self.crash_for(place, for_us, pick, false);
        }
    }

    /// Deletes the next rows. True if nothing is left.
    fn delete_rows(&mut self, place: usize, ended: StoppedReplica) -> bool {
        let node = &mut self.nodes[place];
        let (vaults, is_done) = match next_step(&node.disk, ended.shard) {
            DestructionStep::Vaults { erased, rows } => {
                node.disk.write_applied(&erased, rows);
                (erased, false)
            }
            DestructionStep::Last { ranges, rows } => {
                let rows = last_rows(&node.disk, ended.shard, ranges, rows);
                node.disk.write(rows);
                node.disk.sync();
                (Vec::new(), true)
            }
        };
        if let Some(process) = &mut node.process {
            process.applier.forget(ended.shard, &vaults);
        }
        if is_done {
            self.removed.homes.insert((ended.shard, node.id));
            self.counts.destroyed += 1;
            self.report(|| format!("node {place} destroyed {ended:?}"));
        }
        is_done
    }

    /// Deletes the local data of moved vaults, whose corrupt rows would otherwise never be replaced. Production waits
    /// ten minutes; the simulator waits until the faults are over.
    pub(crate) fn delete_left_over(&mut self) {
        if !self.vault_moves.is_on() || !matches!(self.phase, Phase::Recovering(_)) {
            return;
        }
        for place in 0..self.nodes.len() {
            let left_over = self.left_over(place);
            let node = &mut self.nodes[place];
            let Some(process) = node.process.as_mut().filter(|one| one.changing.is_none()) else {
                continue;
            };
            for released in left_over {
                if is_released(&node.disk, released) {
                    let ReleasedVault { vault, shard, .. } = released;
                    let row = boot::delete(Family::Vaults, vault_row_key(vault));
                    node.disk.write_applied(&[vault], vec![row]);
                    process.applier.forget(shard, &[vault]);
                }
            }
        }
    }

    /// The vaults that were released on a node, and whose next owner has no replica there.
    fn left_over(&self, place: usize) -> Vec<ReleasedVault> {
        let disk = &self.nodes[place].disk;
        let is_elsewhere = |shard: ShardId| {
            is_gone(disk, shard)
                && self.plan_of(shard).is_some_and(|plan| {
                    self.stored_members(plan).iter().all(|(there, _)| *there != place)
                })
        };
        let (from, to) = vault_rows_range();
        let rows = disk.range(Family::Vaults, &from, &to);
        let left_over = rows.filter_map(|(key, row)| {
            let (vault, row) = (split_vault_row_key(key)?, VaultRow::decode(row).ok()?);
            let (owner, epoch) = self.vault_moves.owner(vault);
            let is_past = row.is_released && epoch > row.owner_epoch && owner != row.owner;
            let released = ReleasedVault { vault, shard: row.owner, owner_epoch: row.owner_epoch };
            (is_past && is_elsewhere(owner)).then_some(released)
        });
        left_over.collect()
    }

    /// Finishes the destructions that a crash interrupted, before any replica starts. Returns false if the disk is
    /// corrupt.
    pub(crate) fn finish_destructions(&mut self, place: usize) -> bool {
        let Ok(marked) = marked(&self.nodes[place].disk) else { return false };
        for ended in marked {
            self.nodes[place].incoming.remove(&ended.shard);
            while !self.delete_rows(place, ended) {}
            self.counts.destructions_resumed += 1;
        }
        true
    }

    /// Checks that every member has its rows: only a tombstone allows a node to delete them.
    pub(crate) fn check_members_stored(&mut self) {
        let missing = self.plans.iter().find_map(|plan| {
            let mut stored = self.stored_members(plan).into_iter();
            stored.find(|&(place, replica_id)| {
                let node = &self.nodes[place];
                let is_intact = !node.is_lost && !node.disk.is_corrupt();
                is_intact && stored_replica(&node.disk, node.id, plan.shard) != Some(replica_id)
            })
        });
        if let Some((place, replica_id)) = missing {
            self.fail("rows are kept", format!("node {place} has no rows of replica {replica_id}"));
        }
    }

    /// The first removed replica that is not destroyed yet.
    pub(crate) fn undestroyed(&self) -> Option<String> {
        self.removed.tombstones.first().map(|stone| format!("not destroyed yet: {stone:?}"))
    }

    /// At the end of a run: no node has rows of a shard of which it has no replica, nor data of a vault without a row.
    pub(crate) fn check_leftovers(&mut self) {
        for place in 0..self.nodes.len() {
            let disk = &self.nodes[place].disk;
            if let Some(vault) = abandoned_vault(disk) {
                let detail = format!("node {place} still has data of vault {vault}");
                return self.fail("no leftover data", detail);
            }
            let (from, to) = vault_rows_range();
            let rows = disk.range(Family::Vaults, &from, &to);
            let owners = rows
                .filter_map(|(_, row)| VaultRow::decode(row).ok())
                .filter(|row| !row.is_released);
            let owners = owners.map(|row| row.owner);
            let shards: BTreeSet<ShardId> = owners.chain(boot::shards(disk)).collect();
            let is_here = |plan: &ShardPlan| {
                self.stored_members(plan).iter().any(|(there, _)| *there == place)
            };
            let stray = shards
                .into_iter()
                .find(|shard| !self.plans.iter().any(|plan| plan.shard == *shard && is_here(plan)));
            if let Some(shard) = stray {
                self.fail("no leftover data", format!("node {place} still has rows of {shard}"));
            }
        }
    }

    /// The replicas of a shard whose rows must be on disk, with their slots.
    fn stored_members(&self, plan: &ShardPlan) -> Vec<(usize, ReplicaId)> {
        let (lost, new) = match plan.change {
            Some(Change::Resize) => return self.resizes[&plan.shard].places(),
            Some(Change::Replace { old, new, place, lost }) => {
                (lost.map(|_| old), Some((place, new)))
            }
            Some(Change::Learn { new, place }) => (None, Some((place, new))),
            Some(Change::Unlearn { .. }) | None => (None, None),
        };
        let members = plan.members.iter().map(|(&place, &replica_id)| (place, replica_id));
        let is_lost = |one: &(usize, ReplicaId)| {
            Some(*one) == lost || plan.lost.iter().any(|lost| lost.replica_id == one.1)
        };
        members.chain(plan.learner).filter(|one| !is_lost(one)).chain(new).collect()
    }
}

/// The first vault that has data but no vault row.
fn abandoned_vault(disk: &Disk) -> Option<VaultRef> {
    VAULT_FAMILIES.into_iter().find_map(|family| {
        let (mut from, end) = (Vec::new(), vec![u8::MAX; VaultRef::LEN]);
        while let Some((key, _)) = disk.range(family, &from, &end).next() {
            let vault = VaultRef::from_prefix(key).expect("data begins with its vault");
            if disk.get(Family::Vaults, &vault_row_key(vault)) == Ok(None) {
                return Some(vault);
            }
            from = vault_range(vault).1;
        }
        None
    })
}

/// The writes of the last step, with range deletes expanded into point deletes.
fn last_rows(
    disk: &Disk,
    shard: ShardId,
    ranges: Vec<(Family, Vec<u8>, Vec<u8>)>,
    mut rows: Vec<RowWrite>,
) -> Vec<RowWrite> {
    for (family, from, to) in ranges {
        let gone = disk.range(family, &from, &to);
        rows.extend(gone.map(|(key, _)| boot::delete(family, key.to_vec())));
    }
    rows.push(boot::delete(Family::Meta, Marker::key(shard)));
    rows
}
