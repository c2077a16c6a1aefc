//! Permanent loss of a quorum, and the recovery from it.
//!
//! This is the only fault beyond the budget: several disks are lost at once, but every shard keeps an intact replica.
//! The operator then runs the production procedure, while processes keep crashing and the network keeps failing. A data
//! shard may lose the end of its history, but only what no survivor has, and only by starting a new log epoch.
//!
//! One survivor always has every committed entry of `_system`. Metadata that is older than the shards it describes
//! needs manual repairs, which are not simulated.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use ledger_proof::system_entity::{NodeState, ShardEntity};
use ledger_shard_core::boot::ShardHead;
use ledger_shard_core::effects::{Input, ReplicaBoot, SnapshotPhase};
use ledger_shard_core::query;
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_shard_core::rows::{PromiseRow, promise_key, shard_row_key, vault_row_key};
use ledger_shard_core::view::Family;
use ledger_types::{NodeId, ShardId, VaultRef};

use crate::boot::{self, put};
use crate::budget::VOTERS_MIN;
use crate::clock::Micros;
use crate::faults::Repair;
use crate::installation::marked_shards;
use crate::snapshots::owned_vaults;
use crate::world::World;

/// Time for which the survivors are cut off before the quorum is lost.
const LAG_US: Micros = 400_000;

/// A quorum loss from which the cluster has not fully recovered.
#[derive(Debug)]
pub(crate) struct Disaster {
    /// The nodes whose disks were lost.
    pub(crate) lost: BTreeSet<NodeId>,
    /// For each shard, the highest index that a survivor had durably applied.
    surviving: BTreeMap<ShardId, u64>,
}

impl World {
    /// Destroys the disks of a quorum of a shard's voters. Returns false if the cluster could not recover from that.
    ///
    /// Half of the time, the survivors first fall behind, so that committed entries are lost with the quorum.
    pub(crate) fn lose_quorum(&mut self, shard: &ShardEntity, for_us: Micros, pick: u64) -> bool {
        let members = self.members(shard);
        let from_pick = members.iter().cycle().skip(pick as usize % members.len().max(1));
        let victims: Vec<usize> = from_pick.take(members.len() / 2 + 1).map(|one| one.0).collect();
        if !self.is_recoverable(&victims) {
            return false;
        }
        if (pick / 16).is_multiple_of(2) {
            self.destroy_quorum(&victims, for_us);
            return true;
        }
        let others = (0..self.nodes.len()).filter(|place| !victims.contains(place));
        let links: Vec<_> =
            others.flat_map(|to| victims.iter().map(move |&from| (from, to))).collect();
        links.iter().for_each(|&(from, to)| self.network.cut(from, to));
        self.later(LAG_US, Repair::DestroyQuorum(victims, for_us));
        self.later(LAG_US, Repair::Join(links));
        true
    }

    /// Destroys the disks of several nodes, unless the cluster could not recover from that.
    pub(crate) fn destroy_quorum(&mut self, victims: &[usize], for_us: Micros) {
        if !self.is_recoverable(victims) {
            return;
        }
        self.counts.quorums_lost += 1;
        let lost = victims.iter().map(|&place| self.nodes[place].id).collect();
        victims.iter().for_each(|&place| self.destroy_disk(place, for_us));
        let applied = |shard: &ShardEntity| {
            let survivors = self.members(shard).into_iter();
            survivors.map(|(_, replica_id)| self.checker.durably_applied(replica_id)).max()
        };
        let shards = self.metadata.shards.iter();
        let surviving = shards.map(|shard| (shard.id, applied(shard).unwrap_or(0))).collect();
        self.operator.disaster = Some(Disaster { lost, surviving });
        self.operator.has_shrunk = true;
        // The recovery needs a response from every remaining node.
        while self.scale_up() {}
    }

    fn is_recoverable(&self, victims: &[usize]) -> bool {
        let has_survivor = |shard: &ShardEntity| {
            let mut survivors = self.members(shard).into_iter();
            survivors.any(|(place, replica_id)| {
                !victims.contains(&place)
                    && (shard.id != ShardId::SYSTEM
                        || self.checker.has_committed(shard.id, replica_id))
            })
        };
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let mut statuses = processes.flat_map(|process| process.core.statuses());
        self.operator.disaster.is_none()
            && !self.swarm.moves_vaults
            && self.wrong_clocks().is_empty()
            && self.faulty_places().is_empty()
            && self.metadata.shards.iter().all(|shard| !shard.is_changing() && has_survivor(shard))
            && statuses.all(|status| status.snapshot == SnapshotPhase::None)
    }

    /// Runs the operator's procedure, and ends the disaster once every shard has its redundancy again.
    pub(crate) fn drive_disaster(&mut self) {
        let Some(Disaster { lost, .. }) = &self.operator.disaster else { return };
        let is_removed =
            |id: &NodeId| self.metadata.nodes_in(NodeState::Removed).any(|it| it == *id);
        let is_redundant =
            |shard: &ShardEntity| shard.replicas.len() >= VOTERS_MIN && self.has_all_copies(shard);
        if !lost.iter().all(is_removed) {
            self.request_recovery(lost.clone());
        } else if self.metadata.recoveries.is_empty()
            && self.metadata.shards.iter().all(|shard| is_redundant(shard))
        {
            self.operator.disaster = None;
        }
    }

    /// Stops a replica so that it can be made the only member of its shard.
    pub(crate) fn stop_to_recover(&mut self, place: usize, recovery: QuorumRecovery) {
        let QuorumRecovery { shard, replica_id, .. } = recovery;
        let Some(process) = &mut self.nodes[place].process else { return };
        if let Entry::Vacant(entry) = process.recovering.entry(shard) {
            entry.insert(recovery);
            process.hibernated.remove(&shard);
            self.give(place, Input::Stop { shard, replica_id });
        }
    }

    /// Makes a stopped replica the only member of its shard, in the same steps as production, and restarts it.
    pub(crate) fn recover_replica(&mut self, place: usize, recovery: QuorumRecovery) {
        let shard = recovery.shard;
        let replica = self.load(place, shard).expect("no disk is corrupt during a disaster");
        if recovery.is_due(&replica) && !marked_shards(&self.nodes[place].disk).contains(&shard) {
            self.report(|| format!("node {place} recovers alone: {recovery:?}"));
            self.apply_log_tail(place, &recovery, &replica);
            self.detach(place, &recovery);
            self.counts.system_recovered += u64::from(shard == ShardId::SYSTEM);
        }
        self.open_again(place, shard);
        let process = self.nodes[place].process.as_mut().expect("it recovers");
        process.inbox.push(Input::Campaign { shard });
    }

    /// Applies the replica's whole log. From here on, the model follows this replica's history.
    fn apply_log_tail(&mut self, place: usize, recovery: &QuorumRecovery, replica: &ReplicaBoot) {
        let shard = recovery.shard;
        let disaster = self.operator.disaster.as_ref();
        let surviving = disaster.and_then(|disaster| disaster.surviving.get(&shard).copied());
        if surviving.is_none_or(|index| replica.last_index < index) {
            let detail = format!("shard {shard} keeps {} of {surviving:?}", replica.last_index);
            self.fail("recovery keeps surviving entries", detail);
        }
        let vaults = self.metadata.vaults.values().filter(|one| one.shard == shard);
        let vaults: Vec<VaultRef> = vaults.map(|one| one.vault).collect();
        let tips: Vec<_> = vaults.iter().map(|&vault| self.checker.tip(vault)).collect();
        for &vault in &vaults {
            let row = query::stored_row(&self.nodes[place].disk, vault).ok();
            self.checker.roll_back(vault, row.as_ref());
            self.abandon_requests(vault, row.map(|row| row.height));
        }
        self.checker.restart_shard(replica);
        self.applied_max.insert(shard, replica.applied);
        if !replica.entries.is_empty() {
            let committed = recovery.committed(replica, &replica.entries);
            let outcome = self.apply_entries(place, &[committed], &[]);
            self.require(outcome.map_err(|fault| ("apply", format!("node {place}: {fault}"))));
        }
        for (vault, tip) in vaults.into_iter().zip(tips) {
            self.counts.histories_lost += u64::from(self.checker.tip(vault) < tip);
            self.checker.expect_recovery_block(vault);
            self.reload_sequences(place, vault);
        }
    }

    /// Closes the vaults, and writes the new membership and an empty log.
    fn detach(&mut self, place: usize, recovery: &QuorumRecovery) {
        let (shard, node) = (recovery.shard, &mut self.nodes[place]);
        let disk = &mut node.disk;
        let vaults = owned_vaults(disk, shard).expect("the rows are intact");
        for &vault in &vaults {
            let row = query::stored_row(disk, vault).expect("the rows are intact");
            let closed = recovery.vault_row(&row);
            disk.write(closed.map(|row| put(Family::Vaults, vault_row_key(vault), row.encode())));
        }
        let last_entry = boot::last_entry_row(disk, shard).expect("the rows are intact");
        let head = ShardHead::read(disk, node.id, shard, last_entry).expect("it was just loaded");
        let (_, hard_state, local) = head.after_applied();
        boot::replace_log(disk, shard, u64::MAX, &hard_state, &local);
        let row = recovery.shard_row(&boot::shard_row(disk, shard).expect("it was just loaded"));
        let promise = PromiseRow { term: hard_state.term, lost_term: 0 };
        disk.write([
            put(Family::Vaults, shard_row_key(shard), row.encode()),
            put(Family::Meta, promise_key(shard), promise.encode()),
        ]);
        disk.sync();
        self.checker.reconfigured(shard, row.applied_index, row.conf_state);
        let process = node.process.as_mut().expect("it recovers");
        process.applier.forget(shard, &vaults);
        process
            .inbox
            .retain(|input| !matches!(input, Input::Applied { shard: of, .. } if *of == shard));
    }
}
