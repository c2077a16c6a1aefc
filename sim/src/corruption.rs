//! Corrupt rows: detected on read and repaired per replica, as by the production driver.
//!
//! This module tracks each process's corrupt replicas and reports them to the core. It repairs nothing itself: the core
//! requests a new state or a log reset.

use std::collections::BTreeSet;

use ledger_shard_core::boot::ShardRowsError;
use ledger_shard_core::effects::{CommittedEntries, Input, ProposedCommand, ReplicaBoot};
use ledger_shard_core::rows::{VaultRow, split_shard_row_key, split_vault_row_key, vault_row_key};
use ledger_shard_core::view::Family;
use ledger_types::{ShardId, VaultRef};

use crate::boot;
use crate::disk::CORRUPTION;
use crate::world::{Phase, World};

/// Interval between scrubs of a corrupt disk.
pub(crate) const SCRUB_US: u64 = 1_000_000;

/// The kind of data that a row belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Part {
    /// The replica's log, its bounds or its hard state.
    Log,
    /// The replica's applied state.
    State,
    /// Node-local rows, which the node needs to start.
    Node,
}

/// The shard and part that a row belongs to. `shard_of` maps a vault to its owner.
fn part_of(family: Family, key: &[u8], shard_of: impl Fn(VaultRef) -> ShardId) -> (ShardId, Part) {
    let number = |from: usize| {
        let bytes = key.get(from..from + 8).and_then(|bytes| bytes.try_into().ok());
        ShardId(bytes.map_or(u64::MAX, u64::from_be_bytes))
    };
    match family {
        Family::Meta => (number(key.len().saturating_sub(8)), Part::Node),
        Family::Raft => (number(0), Part::Log),
        Family::Vaults => {
            let shard = split_shard_row_key(key).or(split_vault_row_key(key).map(&shard_of));
            (shard.unwrap_or_else(|| number(1)), Part::State)
        }
        _ => (VaultRef::from_prefix(key).map_or(ShardId(u64::MAX), shard_of), Part::State),
    }
}

impl World {
    /// Reports an unreadable state row. The replica keeps running where it can.
    pub(crate) fn unreadable(&mut self, place: usize, shard: ShardId) {
        let Some(process) = &mut self.nodes[place].process else { return };
        if process.corrupt.contains_key(&shard) {
            return;
        }
        process.corrupt.insert(shard, false);
        let sleeps = process.hibernated.contains_key(&shard);
        self.counts.corruption_found += 1;
        self.report(|| format!("node {place} shard {shard} is corrupt"));
        self.open(place, shard, false);
        let Some(process) = &mut self.nodes[place].process else { return };
        process.inbox.push(Input::Corrupt { shard, is_stopped: false });
        if sleeps {
            // The shard may be hibernated on other nodes too, and only a leader can provide a state.
            process.inbox.push(Input::Campaign { shard });
        }
    }

    /// Applies committed entries of several shards. If that fails, or a shard's state machine is stopped, each shard is
    /// applied separately, so that the others continue.
    pub(crate) fn apply(
        &mut self,
        place: usize,
        committed: &[CommittedEntries],
        waiting: &[ProposedCommand],
    ) {
        let process = self.nodes[place].process.as_ref().expect("entries of a running process");
        let is_whole = !committed.iter().any(|one| process.is_stopped(one.shard));
        if is_whole && self.apply_entries(place, committed, waiting).is_ok() {
            return;
        }
        for one in committed.chunks(1) {
            let shard = one[0].shard;
            let is_theirs = |requested: &&ProposedCommand| {
                requested.shard == shard
                    && one[0].entries.iter().any(|entry| entry.index == requested.index)
            };
            let theirs: Vec<ProposedCommand> = waiting.iter().filter(is_theirs).copied().collect();
            let Some(process) = &self.nodes[place].process else { return };
            if !process.is_stopped(shard) {
                let Err(fault) = self.apply_entries(place, one, &theirs) else { continue };
                // Compared as text, because `_system` commands wrap the error in their own. An adopted vault may also
                // be missing or older after a corrupt state was replaced on this node.
                if fault.to_string() != CORRUPTION.to_string()
                    && !self.may_lack_vault(place, &one[0])
                {
                    return self.fail("apply", format!("node {place}: {fault}"));
                }
                let process = self.nodes[place].process.as_mut().expect("it applies");
                process.corrupt.insert(shard, true);
                process.inbox.push(Input::Corrupt { shard, is_stopped: true });
                self.counts.corruption_found += 1;
                self.report(|| {
                    format!("node {place} shard {shard} failed to apply an entry: {fault}")
                });
            }
            theirs.iter().for_each(|requested| self.unanswered(requested.token));
        }
    }

    /// Reads a replica from its rows.
    pub(crate) fn load(
        &mut self,
        place: usize,
        shard: ShardId,
    ) -> Result<ReplicaBoot, ShardRowsError> {
        let node = &mut self.nodes[place];
        let (record, has_lost_log) = boot::load_shard(&mut node.disk, node.id, shard)?;
        if has_lost_log {
            self.checker.log_lost(record.replica_id);
            self.counts.logs_lost += 1;
            self.report(|| format!("node {place} shard {shard} lost its log"));
        }
        Ok(record)
    }

    /// Starts a replica again from its current rows.
    pub(crate) fn open_again(&mut self, place: usize, shard: ShardId) {
        match self.load(place, shard) {
            Ok(record) => self.start_replica(place, record),
            // An operator replaces the node.
            Err(_) if self.nodes[place].disk.is_corrupt() => self.lose(place),
            Err(error) => self.fail("boot", format!("node {place}: {error}")),
        }
    }

    /// Scrubs a node's disk. Repeated while the disk has corrupt rows.
    pub(crate) fn scrub(&mut self, place: usize) {
        if self.nodes[place].process.is_none() || self.nodes[place].pauses > 0 {
            return;
        }
        for (shard, part) in self.corrupt_parts(place) {
            match part {
                Part::State => self.unreadable(place, shard),
                Part::Log => self.give(place, Input::LogCorrupt { shard }),
                Part::Node => {}
            }
        }
        self.wake(place);
    }

    /// Scrubs every disk from time to time once everything else is repaired.
    pub(crate) fn drive_scrubs(&mut self) {
        let is_time = self.now % SCRUB_US < crate::world::POLL_US;
        if is_time && matches!(self.phase, Phase::Recovering(_)) {
            (0..self.nodes.len()).for_each(|place| self.scrub(place));
        }
    }

    /// Makes a part of a replica readable again.
    pub(crate) fn withdraw_corruption(&mut self, place: usize, shard: ShardId, part: Part) {
        let corrupt = self.nodes[place].disk.corrupt();
        let rows =
            corrupt.filter(|(family, key)| self.part_at(place, *family, key) == (shard, part));
        for (family, key) in rows.map(|(family, key)| (family, key.to_vec())).collect::<Vec<_>>() {
            self.nodes[place].disk.clear_corruption(family, key);
        }
    }

    /// The corrupt parts of a node's replicas.
    pub(crate) fn corrupt_parts(&self, place: usize) -> BTreeSet<(ShardId, Part)> {
        let corrupt = self.nodes[place].disk.corrupt();
        corrupt.map(|(family, key)| self.part_at(place, family, key)).collect()
    }

    /// The shard and part that a row on a node belongs to.
    pub(crate) fn part_at(&self, place: usize, family: Family, key: &[u8]) -> (ShardId, Part) {
        part_of(family, key, |vault| self.owner_at(place, vault))
    }

    /// The vault's owner according to its row on a node, even a corrupt one. Without a row, the owner according to
    /// `_system`.
    pub(crate) fn owner_at(&self, place: usize, vault: VaultRef) -> ShardId {
        let key = vault_row_key(vault);
        let after = [&key[..], &[0]].concat();
        let row = self.nodes[place].disk.range(Family::Vaults, &key, &after).next();
        let row = row.and_then(|(_, row)| VaultRow::decode(row).ok());
        row.map_or_else(|| self.vault_moves.owner(vault).0, |row| row.owner)
    }

    /// True if a row of a replica's state is corrupt.
    pub(crate) fn has_corrupt_state(&self, place: usize, shard: ShardId) -> bool {
        let disk = &self.nodes[place].disk;
        disk.is_corrupt() && self.corrupt_parts(place).contains(&(shard, Part::State))
    }
}

#[cfg(test)]
mod tests {
    use ledger_shard_core::rows::{
        latest_key, owned_row_key, promise_key, raft_entry_key, shard_row_key,
    };

    use super::*;

    #[test]
    fn part_of_maps_every_row_to_its_shard() {
        let (shard, vault) = (ShardId(3), VaultRef::new(4, 1));
        for (family, key, part) in [
            (Family::Meta, promise_key(shard), Part::Node),
            (Family::Raft, raft_entry_key(shard, 9), Part::Log),
            (Family::Vaults, shard_row_key(shard), Part::State),
            (Family::Vaults, vault_row_key(vault), Part::State),
            (Family::Vaults, owned_row_key(shard, vault), Part::State),
            (Family::Latest, latest_key(vault, b"key"), Part::State),
        ] {
            let owner = |_| shard;
            assert_eq!(part_of(family, &key, owner), (shard, part), "{family:?}");
        }
    }
}
