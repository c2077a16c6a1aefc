//! The fault budget: which faults may be injected at the same time.
//!
//! The budget matches the fault tolerance in `docs/specs/invariants.md`: every shard keeps a quorum of intact replicas.
//! It must not be stricter, because bugs under overlapping faults would then go untested.

use ledger_shard_core::view::Family;
use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::boot;
use crate::corruption::Part;
use crate::installation::marked_shards;
use crate::members::{Change, ShardPlan};
use crate::world::World;

/// A member whose disk was lost while the shard's members were already changing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostMember {
    pub(crate) place: usize,
    pub(crate) replica_id: ReplicaId,
    pub(crate) node: NodeId,
    /// True if its replacement goes to another node where possible.
    pub(crate) moves_away: bool,
}

impl ShardPlan {
    /// True if the member in node slot `place` has lost its disk and was not replaced yet.
    fn is_lost(&self, place: usize) -> bool {
        let is_changing = matches!(self.change, Some(Change::Replace { old, lost: Some(_), .. }) if old.0 == place);
        is_changing || self.lost.iter().any(|one| one.place == place)
    }

    /// The node slot that is receiving a new replica.
    fn incoming(&self) -> Option<usize> {
        match self.change {
            Some(Change::Replace { place, .. } | Change::Learn { place, .. }) => Some(place),
            Some(Change::Unlearn { .. } | Change::Resize) | None => None,
        }
    }

    /// The slot of a live replica that is being replaced.
    fn leaving(&self) -> Option<usize> {
        match self.change {
            Some(Change::Replace { old, lost: None, .. }) => Some(old.0),
            _ => None,
        }
    }
}

impl World {
    /// True if the disk in node slot `place` can be lost now without exceeding any shard's fault tolerance.
    pub(crate) fn may_lose(&self, place: usize) -> bool {
        !self.is_second_fault_of_moving(place)
            && self.plans.iter().all(|plan| {
                let is_needed = plan.learner.is_some_and(|(there, _)| there == place)
                    || plan.incoming() == Some(place)
                    || self.is_resizing(plan)
                    || plan.is_lost(place);
                !is_needed
                    && (!plan.members.contains_key(&place)
                        || self.survives(plan, place, Part::Node))
            })
    }

    /// True if this row may be corrupted now.
    pub(crate) fn may_corrupt(&self, place: usize, family: Family, key: &[u8]) -> bool {
        let (shard, part) = self.part_at(place, family, key);
        let Some(plan) = self.plan_of(shard) else {
            // Corrupt leftovers of a removed shard could fail a node that restarts before deleting them.
            return !self.vault_moves.is_on();
        };
        if self.is_second_fault_of_moving(place) || self.is_left_behind(place, family, key) {
            return false;
        }
        let is_member = plan.members.contains_key(&place)
            && !plan.is_lost(place)
            && !self.has_left(place, shard);
        let parts = self.corrupt_parts(place);
        let is_other = |one: &(ShardId, Part)| one.0 == shard && one.1 != part;
        // A replica without log and state cannot be repaired, and its node is replaced.
        let costs_node = part == Part::Node
            || parts.iter().any(is_other)
            || (part == Part::Log && self.lacks_state(place, shard))
            || (part == Part::State && self.lacks_log(place, shard));
        match costs_node {
            // If the fatal corruption is deleted before it is read, the replica keeps running without its state.
            true => {
                let lives_on = part == Part::State && is_member;
                self.may_lose(place) && (!lives_on || self.survives(plan, place, part))
            }
            // A node that restarts before deleting a removed replica may fail to start because of that replica's log.
            false if !is_member => part == Part::State,
            false if part == Part::Log && is_leaving(plan, place) => false,
            false => self.survives(plan, place, part),
        }
    }

    /// True if a shard survives the replica at `place` losing this part, or everything for [`Part::Node`].
    ///
    /// Either a quorum of replicas remains intact, or a quorum still has its logs, every quorum includes an intact
    /// replica, and one intact replica has all committed entries (`docs/decisions/0024-corrupt-replicas.md`). No
    /// replica without state may have later entries: after a restart it does not know the voters, so it could not lead,
    /// and would reject every other candidate.
    fn survives(&self, plan: &ShardPlan, place: usize, part: Part) -> bool {
        if self.is_resizing(plan) {
            return false;
        }
        let (mut intact, mut with_log, mut without_state, mut is_one_level) = (0, 0, 0, false);
        let (mut last_intact, mut last_without_state) = (None, None);
        for (&there, &replica_id) in &plan.members {
            let is_harmed = there == place;
            if self.is_gone(plan, there) || (is_harmed && part != Part::State) {
                continue;
            }
            let last = boot::last_entry(&self.nodes[there].disk, plan.shard);
            let lacks_state = is_harmed || self.lacks_state(there, plan.shard);
            if lacks_state {
                // Includes a replica that is leaving or whose node is doomed. It cannot be relied on, but until it is
                // gone it votes, and could help commit entries that no intact replica has.
                without_state += 1;
                last_without_state = last_without_state.max(last);
            }
            if plan.leaving() == Some(there) || !self.has_log(plan, there) {
                continue;
            }
            with_log += 1;
            if !lacks_state {
                intact += 1;
                last_intact = last_intact.max(last);
                is_one_level |= self.checker.has_committed(plan.shard, replica_id);
            }
        }
        let members = plan.members.len();
        2 * intact > members
            || (2 * with_log > members
                && 2 * without_state < members
                && last_intact >= last_without_state
                && is_one_level)
    }

    /// True if the process at `place` may crash now and lose all but the first `kept` of its unsynced batches. The
    /// condition of [`World::survives`] must keep holding: if a shard needs the vote of a replica that does not know
    /// the voters, some possible leader must have as many entries. Newer entries may be synced only on that replica's
    /// disk.
    pub(crate) fn may_crash(&self, place: usize, kept: usize) -> bool {
        let mut plans = self.plans.iter().filter(|plan| plan.members.contains_key(&place));
        plans.all(|plan| self.can_elect(plan, place, kept))
    }

    /// True if a shard can elect a leader after such a crash.
    fn can_elect(&self, plan: &ShardPlan, place: usize, kept: usize) -> bool {
        let shard = plan.shard;
        let present = plan.members.keys().copied().filter(|&there| !self.is_gone(plan, there));
        let (aware, unaware): (Vec<usize>, Vec<usize>) =
            present.partition(|&there| self.knows_voters(there, shard, there == place));
        let is_intact =
            |there: &&usize| plan.leaving() != Some(**there) && self.is_intact(plan, **there);
        if unaware.is_empty() || 2 * aware.iter().filter(is_intact).count() > plan.members.len() {
            return true;
        }
        let mut left = self.nodes[place].disk.clone();
        left.crash(kept);
        let last = |there: usize| {
            let disk = if there == place { &left } else { &self.nodes[there].disk };
            boot::last_entry(disk, shard)
        };
        let candidates = aware.into_iter().filter(|&there| self.has_log(plan, there));
        candidates.map(last).max() >= unaware.into_iter().map(last).max()
    }

    /// True if a replica knows the shard's voters, optionally after a restart.
    fn knows_voters(&self, place: usize, shard: ShardId, restarts: bool) -> bool {
        let node = &self.nodes[place];
        let seen = node.seen(shard).filter(|_| !restarts);
        seen.is_some_and(|seen| !seen.conf.voters.is_empty())
            || boot::shard_row(&node.disk, shard).is_ok_and(|row| !row.conf_state.voters.is_empty())
    }

    /// True during a multi-member configuration change. Disk faults wait until it ends: the new members have no state
    /// yet, and the change needs a quorum of both configurations.
    fn is_resizing(&self, plan: &ShardPlan) -> bool {
        matches!(plan.change, Some(Change::Resize))
    }

    /// True if a member's disk is lost.
    fn is_gone(&self, plan: &ShardPlan, place: usize) -> bool {
        plan.is_lost(place) || self.nodes[place].is_lost
    }

    /// True if the replica in node slot `place` has applied its own removal. The membership change may still be in
    /// progress.
    fn has_left(&self, place: usize, shard: ShardId) -> bool {
        let node = &self.nodes[place];
        boot::shard_row(&node.disk, shard)
            .is_ok_and(|row| !row.replicas.iter().any(|one| one.node == node.id))
    }

    /// True if a member has its log, whatever its state is.
    fn has_log(&self, plan: &ShardPlan, place: usize) -> bool {
        let is_here = !self.is_gone(plan, place) && !self.is_doomed(place);
        is_here && !self.lacks_log(place, plan.shard)
    }

    /// True if a member has its whole state and everything that it acknowledged.
    fn is_intact(&self, plan: &ShardPlan, place: usize) -> bool {
        self.has_log(plan, place) && !self.lacks_state(place, plan.shard)
    }

    /// True if a node will have to be replaced once its corrupt rows are read.
    pub(crate) fn is_doomed(&self, place: usize) -> bool {
        if !self.nodes[place].disk.is_corrupt() {
            return false;
        }
        let parts = self.corrupt_parts(place);
        let is_lost = |&(shard, part): &(ShardId, Part)| match part {
            Part::Node => true,
            Part::Log => parts.contains(&(shard, Part::State)) || self.lacks_state(place, shard),
            Part::State => false,
        };
        parts.iter().any(is_lost)
    }

    /// True if the state of a replica is incomplete or corrupt.
    fn lacks_state(&self, place: usize, shard: ShardId) -> bool {
        let node = &self.nodes[place];
        let process = node.process.as_ref();
        let is_known = process.is_some_and(|process| process.corrupt.contains_key(&shard));
        is_known
            || self.has_corrupt_state(place, shard)
            || marked_shards(&node.disk).contains(&shard)
            || boot::shard_row(&node.disk, shard).is_ok_and(|row| row.applied_index == 0)
    }

    /// True if a replica may lack entries that it acknowledged.
    fn lacks_log(&self, place: usize, shard: ShardId) -> bool {
        let node = &self.nodes[place];
        if node.disk.is_corrupt() && self.corrupt_parts(place).contains(&(shard, Part::Log)) {
            return true;
        }
        let promise = boot::stored_promise(&node.disk, shard);
        let last = boot::last_entry(&node.disk, shard);
        promise.lost_term > 0 && last.is_none_or(|(term, _)| term <= promise.lost_term)
    }

    /// True if a shard with a replica at `place` has another replica that is not intact. `None` matches any shard.
    pub(crate) fn is_second_fault(&self, place: usize, shard: Option<ShardId>) -> bool {
        let mut plans = self.plans.iter().filter(|plan| {
            plan.members.contains_key(&place) && shard.is_none_or(|shard| plan.shard == shard)
        });
        plans.any(|plan| {
            plan.members.keys().any(|&there| there != place && !self.is_intact(plan, there))
        })
    }

    /// Describes the first pending repair of a shard after all faults have ended.
    pub(crate) fn unrepaired(&self, plan: &ShardPlan) -> Option<String> {
        let shard = plan.shard;
        if let Some(lost) = plan.lost.front() {
            return Some(format!("shard {shard}: {lost:?} is not replaced"));
        }
        let learner = plan.learner.iter().map(|(place, _)| place);
        plan.members.keys().chain(learner).find_map(|&place| {
            let parts = self.corrupt_parts(place);
            let part = parts.into_iter().find(|(corrupt, _)| *corrupt == shard);
            part.map(|part| format!("corruption on node {place} is not repaired: {part:?}"))
        })
    }

    /// True if no replica of the shard is corrupt, lost or being created, and no vault move involves the shard.
    pub(crate) fn is_whole(&self, plan: &ShardPlan) -> bool {
        !self.vault_moves.involves(plan.shard) && self.has_all_copies(plan)
    }

    /// True if no replica of the shard is corrupt, lost or being created.
    pub(crate) fn has_all_copies(&self, plan: &ShardPlan) -> bool {
        let is_still = plan.change.is_none() && plan.lost.is_empty();
        is_still && plan.members.keys().all(|&place| self.is_intact(plan, place))
    }
}

/// True if the replica in node slot `place` is being replaced.
fn is_leaving(plan: &ShardPlan, place: usize) -> bool {
    matches!(plan.change, Some(Change::Replace { old: (there, _), .. }) if there == place)
}

#[cfg(test)]
mod tests {
    use ledger_shard_core::entry::{EntryKind, LogEntry};
    use ledger_shard_core::rows::{
        encode_raft_entry, raft_entry_key, raft_hard_state_key, shard_row_key,
    };

    use super::*;

    /// A seed whose run ends healthy.
    const SEED: u64 = 4;
    const NUMBER: usize = 1;
    const SHARD: ShardId = ShardId(1);

    fn corrupt_log(world: &mut World, place: usize, shard: ShardId) {
        world.nodes[place].disk.corruption(Family::Raft, raft_hard_state_key(shard));
    }

    fn corrupt_state(world: &mut World, place: usize, shard: ShardId) {
        world.nodes[place].disk.corruption(Family::Vaults, shard_row_key(shard));
    }

    #[test]
    fn budget_forbids_two_of_three_voters_without_state() {
        type Harm = fn(&mut World, usize);
        let harms: [(&str, Harm); 3] = [
            ("another shard dooms its node", |world, place| {
                corrupt_log(world, place, ShardId::SYSTEM);
                corrupt_state(world, place, ShardId::SYSTEM);
                assert!(world.is_doomed(place));
            }),
            ("its log is damaged", |world, place| corrupt_log(world, place, SHARD)),
            ("it is being replaced", |world, place| {
                let old = (place, world.plans[NUMBER].members[&place]);
                let change = Change::Replace { old, new: ReplicaId(u64::MAX), place, lost: None };
                world.plans[NUMBER].change = Some(change);
            }),
        ];
        for (why, harm) in harms {
            let mut world = World::ended(SEED);
            let members: Vec<usize> = world.plans[NUMBER].members.keys().copied().collect();
            let &[first, second, _] = &members[..] else { panic!("three members: {members:?}") };
            harm(&mut world, first);
            let row = shard_row_key(SHARD);
            assert!(world.may_corrupt(second, Family::Vaults, &row), "{why}, and one is intact");
            corrupt_state(&mut world, second, SHARD);
            assert!(!world.may_corrupt(first, Family::Vaults, &row), "{why}, but not yet gone");
        }
    }

    /// Adds an entry to a log, without a sync.
    fn append(world: &mut World, place: usize) {
        let disk = &mut world.nodes[place].disk;
        let (term, last) = boot::last_entry(disk, SHARD).expect("a log without damage");
        let (index, kind) = (last + 1, EntryKind::Normal);
        let entry = LogEntry { index, term, kind, data: Vec::new(), checksum: None };
        disk.write([boot::put(
            Family::Raft,
            raft_entry_key(SHARD, index),
            encode_raft_entry(&entry),
        )]);
    }

    #[test]
    fn budget_forbids_crash_that_prevents_an_election() {
        let mut world = World::ended(SEED);
        let members: Vec<usize> = world.plans[NUMBER].members.keys().copied().collect();
        let &[first, second, third] = &members[..] else { panic!("three members: {members:?}") };
        members.iter().for_each(|&place| world.nodes[place].disk.sync());
        corrupt_state(&mut world, first, SHARD);
        append(&mut world, first);
        assert!(world.may_crash(first, 1), "two others are intact");
        world.nodes[third].is_lost = true;
        assert!(!world.may_crash(first, 1), "the other one has fewer entries");
        assert!(world.may_crash(first, 0), "it loses what the other one lacks");
        assert!(world.may_crash(second, 0), "the damaged one still leads");

        append(&mut world, second);
        assert!(world.may_crash(first, 1), "the other one has as many");
        world.nodes[first].process = None;
        assert!(!world.may_crash(second, 0), "and has to keep them now");
        assert!(world.may_crash(second, 1));
    }
}
