//! Deletion of replicas removed from live nodes: each gets a tombstone, and its node destroys it step by step.
//!
//! The control plane decides when; this module runs the steps, which are production code, and injects crashes between
//! them. A node may delete a replica only if `_system` has a tombstone for it.

use std::collections::BTreeSet;

use ledger_shard_core::destruction::{
    DestructionStep, ReleasedVault, is_released, marked, marker, next_step, stored_replica,
};
use ledger_shard_core::effects::{Input, StoppedReplica};
use ledger_shard_core::rows::{
    VAULT_FAMILIES, VaultRow, vault_range, vault_row_key, vault_rows_range,
};
use ledger_shard_core::view::{Family, RowWrite, StateView as _};
use ledger_types::{ShardId, VaultRef};

use crate::boot;
use crate::disk::Disk;
use crate::installation::Marker;
use crate::world::{Phase, Work, World};

/// Probability, per million, that the process crashes after a step.
const CRASHES: u64 = 150_000;

impl World {
    /// Tells the core to stop a removed replica, so that it can be destroyed.
    pub(crate) fn stop_removed(&mut self, place: usize, ended: StoppedReplica) {
        let StoppedReplica { shard, replica_id } = ended;
        let node = &mut self.nodes[place];
        let is_stored = stored_replica(&node.disk, node.id, shard) == Some(replica_id);
        let Some(process) = node.process.as_mut().filter(|_| is_stored) else { return };
        if process.destroying.insert(replica_id) {
            process.hibernated.remove(&shard);
            process.recovering.remove(&shard);
            self.give(place, Input::Stop { shard, replica_id });
        }
    }

    /// Recovers or destroys a replica that the core has stopped and the stages have finished with.
    pub(crate) fn replica_stopped(&mut self, place: usize, ended: StoppedReplica) {
        let Some(process) = &mut self.nodes[place].process else { return };
        match process.recovering.remove(&ended.shard) {
            Some(recovery) => self.recover_replica(place, recovery),
            None => self.begin_destruction(place, ended),
        }
    }

    fn begin_destruction(&mut self, place: usize, ended: StoppedReplica) {
        if !self.tombstoned.contains(&ended.replica_id) {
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
            process.corrupt.remove(&ended.shard);
            process.status_version += 1;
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
            node.destroyed.insert(ended.shard);
            node.broken_installs.remove(&ended.shard);
            self.counts.destroyed += 1;
            self.report(|| format!("node {place} destroyed {ended:?}"));
        }
        is_done
    }

    /// Deletes the local data of a vault that has moved to other nodes, unless a local shard has adopted it.
    pub(crate) fn delete_released(&mut self, place: usize, released: ReleasedVault) {
        let node = &mut self.nodes[place];
        let Some(process) = node.process.as_mut().filter(|one| one.changing.is_none()) else {
            return;
        };
        if is_released(&node.disk, released) {
            let ReleasedVault { vault, shard, .. } = released;
            node.disk
                .write_applied(&[vault], vec![boot::delete(Family::Vaults, vault_row_key(vault))]);
            process.applier.forget(shard, &[vault]);
            self.counts.leftovers_deleted += 1;
        }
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
        let missing = self.metadata.shards.iter().find_map(|shard| {
            self.members(shard).into_iter().find(|&(place, replica_id)| {
                self.checker.has_started(replica_id)
                    && !self.has_replica(place, shard.id, replica_id)
            })
        });
        if let Some((place, replica_id)) = missing {
            self.fail("rows are kept", format!("node {place} has no rows of replica {replica_id}"));
        }
    }

    /// At the end of a run: no running node has rows of a shard of which it has no replica, nor data of a vault
    /// without a row.
    pub(crate) fn check_leftovers(&mut self) {
        for place in 0..self.nodes.len() {
            if self.nodes[place].process.is_none() {
                continue;
            }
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
            let stray =
                shards.into_iter().find(|&shard| !self.member_places(shard).contains(&place));
            if let Some(shard) = stray {
                self.fail("no leftover data", format!("node {place} still has rows of {shard}"));
            }
        }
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
