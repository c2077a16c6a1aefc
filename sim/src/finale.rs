//! Final liveness and convergence checks: after all faults are healed, placement must converge and every shard must
//! recover within a timeout, and its replicas must be identical.

use std::collections::BTreeMap;

use ledger_meta::planner::PlacementStatus;
use ledger_proof::system_entity::VaultState;
use ledger_shard_core::effects::{Role, SnapshotPhase};
use ledger_shard_core::query;
use ledger_shard_core::rows::{VaultRow, VaultStatus, split_history_key, vault_range};
use ledger_shard_core::view::Family;
use ledger_types::{ShardId, VaultRef};

use crate::actions::{Request, RequestKind};
use crate::boot;
use crate::clock::Micros;
use crate::fingerprint::Fingerprint;
use crate::recompute;
use crate::snapshots::owned_vaults;
use crate::world::{Phase, World};

/// Timeout for the cluster to become healthy after all faults are healed.
const RECOVERY_TIMEOUT_US: Micros = 240_000_000;
/// Column families that are identical on all replicas. For history, only the part that every replica retains. Tree
/// pages are excluded, because each replica flushes them independently.
const SAME_FAMILIES: [Family; 4] =
    [Family::Latest, Family::History, Family::Blocks, Family::Sessions];

impl World {
    /// Starts one more write to every vault and to `_system`. All must be accepted.
    pub(crate) fn begin_last_requests(&mut self) {
        let vaults = self.clients.vaults.len();
        for number in 0..=vaults {
            let kind = if number == vaults { RequestKind::Namespace } else { RequestKind::Set };
            let (client, vault) = (self.clients.add_keyed(), number as u32);
            let request = Request { client: 0, vault, kind, key: 0, node: 0, repeats: false };
            self.begin_as(client, request);
        }
    }

    /// Checks whether the cluster is healthy; exceeding the timeout violates an invariant.
    pub(crate) fn check_recovery(&mut self, since: Micros) {
        let status = self.placement_status();
        self.resolve_blockers(status.as_ref());
        match self.unfinished(status.as_ref()) {
            None => {
                self.compare_replicas();
                self.check_leftovers();
                self.counts.recovery_us += self.now - since;
                self.phase = Phase::Done;
            }
            Some(what) if self.now > since + RECOVERY_TIMEOUT_US => {
                let waiting = self.describe_waiting();
                self.fail("cluster recovers", format!("{what}; {status:?}; {waiting}"));
            }
            Some(_) => {}
        }
    }

    /// Describes the first reason why the cluster is not healthy yet.
    fn unfinished(&self, status: Option<&PlacementStatus>) -> Option<String> {
        let is_planner_idle = status.is_some_and(|status| *status == PlacementStatus::default());
        let busy = || format!("clients are still waiting: {}", self.clients.describe_busy());
        self.pending_operation()
            .or_else(|| self.misplaced_replica())
            .or_else(|| (!is_planner_idle).then(|| "the planner is not idle".to_owned()))
            .or_else(|| (!self.clients.are_idle()).then(busy))
            .or_else(|| self.unhealthy_shard())
            .or_else(|| self.awake_shard())
    }

    /// Describes the first shard with a corrupt or lagging replica, or without a suitable leader.
    fn unhealthy_shard(&self) -> Option<String> {
        for shard in self.metadata.shards.iter().map(|shard| shard.id) {
            let places = self.member_places(shard);
            if let Some(place) = places.iter().find(|&&place| {
                self.corrupt_parts(place).iter().any(|(corrupt, _)| *corrupt == shard)
            }) {
                return Some(format!(
                    "corruption of shard {shard} on node {place} is not repaired"
                ));
            }
            let last = self.checker.last_committed(shard);
            let Some(leader) = self.leader_place(shard) else {
                return Some(format!("shard {shard} has no leader"));
            };
            // If all members have skewed clocks, there is no better leader.
            let has_better = places.iter().any(|place| !self.has_wrong_clock(*place));
            if self.has_wrong_clock(leader) && has_better {
                return Some(format!(
                    "shard {shard} is led by node {leader}, whose clock is skewed"
                ));
            }
            for place in places {
                let Some(status) = self.nodes[place].status(shard) else {
                    return Some(format!("shard {shard} is not running on node {place}"));
                };
                let is_level = status.applied == last && status.last_index == last;
                let is_leader = (status.role == Role::Leader) == (place == leader);
                if !is_level || !is_leader || status.snapshot != SnapshotPhase::None {
                    let leader = self.nodes[leader].status(shard);
                    let text = format!(
                        "shard {shard} on node {place}, last committed index {last}: {status:?}"
                    );
                    return Some(format!("{text}; its leader: {leader:?}"));
                }
            }
        }
        None
    }

    /// Checks that all replicas have the same rows, and that these match the model.
    fn compare_replicas(&mut self) {
        for shard in self.metadata.clone().shards.iter().map(|shard| shard.id) {
            let places = self.member_places(shard);
            let mut first = None;
            let floors = self.floors(&places, shard);
            for place in places {
                match self.contents(place, shard, &floors) {
                    Err(detail) => return self.fail("contents", format!("node {place}: {detail}")),
                    Ok(print) if *first.get_or_insert(print) != print => {
                        let detail = format!(
                            "shard {shard} on node {place} differs from its other replicas"
                        );
                        return self.fail("identical replicas", detail);
                    }
                    Ok(print) => self.print.number(print.value() as u64),
                }
                self.counts.replicas_compared += 1;
            }
        }
    }

    /// For each vault, the first height whose state all these nodes can still read.
    fn floors(&self, places: &[usize], shard: ShardId) -> BTreeMap<VaultRef, u64> {
        let mut floors = BTreeMap::new();
        for &place in places {
            let disk = &self.nodes[place].disk;
            for vault in owned_vaults(disk, shard).unwrap_or_default() {
                let row = query::stored_row(disk, vault).ok();
                let floor: &mut u64 = floors.entry(vault).or_default();
                *floor = row.map_or(*floor, |row| row.history_floor.max(*floor));
            }
        }
        floors
    }

    /// A digest of a shard's rows on a node. Of history, only rows above the floors.
    fn contents(
        &self,
        place: usize,
        shard: ShardId,
        floors: &BTreeMap<VaultRef, u64>,
    ) -> Result<Fingerprint, String> {
        let disk = &self.nodes[place].disk;
        let mut print = Fingerprint::default();
        let row = boot::shard_row(disk, shard).map_err(|error| error.to_string())?;
        print.bytes(&row.encode());
        if !self.options.is_blind {
            recompute::check(disk, shard, &row, false)?;
        }
        let vaults = owned_vaults(disk, shard).map_err(|error| error.to_string())?;
        // A quorum recovery does not recreate a deleted vault that it has lost.
        let expected = self.metadata.vaults.values().filter(|one| one.shard == shard);
        let expected = expected.map(|one| one.vault).filter(|&one| self.checker.tip(one).is_some());
        if shard != ShardId::SYSTEM && !expected.eq(vaults.iter().copied()) {
            return Err(format!("shard {shard} owns {vaults:?}"));
        }
        for vault in vaults {
            let row = query::stored_row(disk, vault).map_err(|error| error.to_string())?;
            self.check_vault(place, vault, &row)?;
            print.number(row.status as u64);
            print.bytes(&row.block_hash.0);
            print.bytes(&row.log_root.0);
            print.number(row.session_rows);
            print.number(row.applied_index);
            for family in SAME_FAMILIES {
                let (from, to) = vault_range(vault);
                for (key, value) in disk.range(family, &from, &to) {
                    let superseded = split_history_key(key).map(|(_, superseded, _)| superseded);
                    let is_forgotten = superseded.is_some_and(|height| height <= floors[&vault]);
                    if family == Family::History && is_forgotten {
                        continue;
                    }
                    print.bytes(key);
                    print.bytes(value);
                }
            }
        }
        Ok(print)
    }

    fn check_vault(&self, place: usize, vault: VaultRef, row: &VaultRow) -> Result<(), String> {
        let tip = Some((row.height, row.block_hash, row.state_root));
        let disk = &self.nodes[place].disk;
        let expected = self.checker.tip(vault);
        if expected != tip {
            return Err(format!("vault {vault} ends with {tip:?}, not {expected:?}"));
        }
        if let Some(entity) = self.metadata.vaults.get(&vault) {
            let is_as_recorded = match entity.state {
                VaultState::Deleted => row.status.is_deleted(),
                _ => row.status == VaultStatus::Active && row.log_epoch == entity.log_epoch,
            };
            if !is_as_recorded || row.is_released || row.owner_epoch != entity.owner_epoch {
                return Err(format!("vault {vault} is {row:?}, but is recorded as {entity:?}"));
            }
        }
        match row.status {
            VaultStatus::Purged if self.checker.may_be_purged(vault) => return Ok(()),
            VaultStatus::Purged => {
                return Err(format!("vault {vault} was purged without a request"));
            }
            _ if self.checker.is_purged(vault) => {
                return Err(format!("vault {vault} should be purged, but is not"));
            }
            _ => {}
        }
        for (key, version, value) in self.checker.entities(vault) {
            let found = query::entity(disk, vault, key, None, 0);
            let found = found.map_err(|error| error.to_string())?.1;
            let found = found.map(|entity| (entity.version, entity.value));
            if found != Some((version, value.to_vec())) {
                return Err(format!("{key} of {vault} is {found:?}, not {version} {value:?}"));
            }
        }
        Ok(())
    }

    /// Checks every running replica.
    pub(crate) fn check_replicas(&mut self) {
        let caps = self.swarm.core.log_entries_max;
        for place in 0..self.nodes.len() {
            let Some(process) = &self.nodes[place].process else { continue };
            // A paused replica does not truncate its log.
            let caps = if self.nodes[place].pauses > 0 { u64::MAX } else { caps };
            for status in process.core.statuses() {
                let outcome = self.checker.check_status(&status, caps);
                self.require(outcome);
            }
        }
    }
}

#[cfg(test)]
mod tests;
