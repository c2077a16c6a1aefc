//! The fault budget: which faults may be injected at the same time.
//!
//! The budget matches the fault tolerance in `docs/specs/invariants.md`: every shard keeps a quorum of intact replicas.
//! It must not be stricter, because bugs under overlapping faults would then go untested.
//!
//! The planner changes membership at any time, and does not know about undetected corruption. So a fault must also be
//! tolerable after every change that may follow it.

use ledger_proof::system_entity::{ShardEntity, ShardReplica};
use ledger_shard_core::destruction::{is_gone, stored_replica};
use ledger_shard_core::view::Family;
use ledger_types::{ReplicaId, ShardId};

use crate::boot;
use crate::corruption::Part;
use crate::installation::marked_shards;
use crate::world::World;

/// The fewest voters that an operator configures.
pub(crate) const VOTERS_MIN: usize = 3;
/// The most voters that the planner leaves in `_system`.
pub(crate) const SYSTEM_VOTERS_MAX: usize = 5;

/// A voter and its slot; `None` if its disk is lost.
type Voter = (ReplicaId, Option<usize>);

/// True if a replica was given up before its membership change completed.
pub(crate) fn is_abandoned(replica: &ShardReplica) -> bool {
    !replica.in_old_set && !replica.in_new_set
}

impl World {
    /// True if the disk in node slot `place` can be lost now without exceeding any shard's fault tolerance.
    pub(crate) fn may_lose(&self, place: usize) -> bool {
        let mut shards = self.metadata.shards_on(self.nodes[place].id);
        self.may_harm(place) && shards.all(|shard| self.survives(shard, place, Part::Node))
    }

    /// The limits that apply to the whole cluster. A shard's budget counts only its own replicas, but a moving vault's
    /// rows pass through several shards. A quorum recovery depends on a single replica.
    fn may_harm(&self, place: usize) -> bool {
        let is_only_fault = || self.faulty_places().iter().all(|&there| there == Some(place));
        self.nodes[place].is_registered()
            && self.operator.disaster.is_none()
            && (!self.swarm.moves_vaults || is_only_fault())
    }

    /// True if this row may be corrupted now.
    pub(crate) fn may_corrupt(&self, place: usize, family: Family, key: &[u8]) -> bool {
        let (shard, part) = self.part_at(place, family, key);
        // Corrupt leftovers of a removed shard could fail a node that restarts before deleting them.
        let Some(entity) = self.metadata.shard(shard) else { return false };
        if !self.may_harm(place) || self.is_left_behind(place, family, key) {
            return false;
        }
        let replica = entity.replica_on(self.nodes[place].id);
        let parts = self.corrupt_parts(place);
        let is_other = |one: &(ShardId, Part)| one.0 == shard && one.1 != part;
        // A replica without log and state cannot be repaired, and its node is replaced.
        let costs_node = part == Part::Node
            || parts.iter().any(is_other)
            || (part == Part::Log && self.lacks_state(place, shard))
            || (part == Part::State && self.lacks_log(place, shard));
        // A node that restarts before deleting a removed replica may fail to start because of that replica's log.
        let stays = replica
            .is_some_and(|one| one.in_new_set && self.has_replica(place, shard, one.replica_id));
        match costs_node {
            // If the fatal corruption is deleted before it is read, the replica keeps running without its state.
            true => self.may_lose(place) && self.survives(entity, place, part),
            false => (stays || part == Part::State) && self.survives(entity, place, part),
        }
    }

    /// The fewest voters that the planner may leave in a shard.
    pub(crate) fn fewest_voters(&self, shard: ShardId) -> usize {
        match shard {
            _ if self.operator.has_shrunk => VOTERS_MIN,
            ShardId::SYSTEM => SYSTEM_VOTERS_MAX,
            _ => self.swarm.replication_factor,
        }
    }

    /// True if a shard survives the replica at `place` losing this part, or everything for [`Part::Node`].
    fn survives(&self, entity: &ShardEntity, place: usize, part: Part) -> bool {
        let Some(harmed) = entity.replica_on(self.nodes[place].id) else { return true };
        // The next trust bundle may need the signatures of all other voters (`FINDINGS.md`).
        if entity.id == ShardId::SYSTEM && entity.replicas.iter().any(is_abandoned) {
            return false;
        }
        let fewest = self.fewest_voters(entity.id);
        let sets = self.voter_sets(entity);
        let keeps_intact_quorum = |voters: &Vec<Voter>| {
            let is_intact =
                |voter: &&Voter| voter.1 != Some(place) && self.is_intact(entity.id, **voter);
            let faulty = voters.len() - voters.iter().filter(is_intact).count();
            2 * faulty < voters.len().min(fewest)
        };
        if sets.iter().all(keeps_intact_quorum) {
            return true;
        }
        // A change that only replaces lost replicas cannot make the shard worse off.
        let is_repair = harmed.in_old_set
            && entity.leaving().all(|one| self.place_of(one.node).is_none())
            && entity.leaving().count() == entity.incoming().count();
        let voters = self.voters(entity, |one| one.in_old_set || !entity.is_changing());
        // Raft counts an abandoned replica that it has already promoted.
        let has_abandoned = |set: &&Vec<Voter>| {
            let mut abandoned = entity.replicas.iter().filter(|one| is_abandoned(one));
            abandoned.any(|one| set.iter().any(|voter| voter.0 == one.replica_id))
        };
        (is_repair || !entity.is_changing())
            && voters.len() <= fewest
            && self.can_repair(entity.id, &voters, place, part)
            && sets
                .iter()
                .filter(has_abandoned)
                .all(|set| self.can_repair(entity.id, set, place, part))
    }

    /// True if a shard without a quorum of intact replicas can still repair itself after the fault.
    ///
    /// A quorum must have its logs, every quorum must include an intact replica, and one intact replica must have all
    /// committed entries (`docs/decisions/0024-corrupt-replicas.md`). No replica without state may have later entries:
    /// after a restart it does not know the voters, so it could not lead, and would reject every other candidate.
    fn can_repair(&self, shard: ShardId, voters: &[Voter], place: usize, part: Part) -> bool {
        let (mut with_log, mut without_state, mut is_one_level) = (0, 0, false);
        let (mut last_intact, mut last_without_state) = (None, None);
        for &(replica_id, there) in voters {
            let Some(there) = there.filter(|&there| there != place || part == Part::State) else {
                continue;
            };
            let last = boot::last_entry(&self.nodes[there].disk, shard);
            let lacks_state = there == place || self.lacks_state(there, shard);
            if lacks_state {
                // Includes a replica whose node is doomed. It cannot be relied on, but until it is gone it votes, and
                // could help commit entries that no intact replica has.
                without_state += 1;
                last_without_state = last_without_state.max(last);
            }
            if !self.has_log(there, shard, replica_id) {
                continue;
            }
            with_log += 1;
            if !lacks_state {
                last_intact = last_intact.max(last);
                is_one_level |= self.checker.has_committed(shard, replica_id);
            }
        }
        2 * with_log > voters.len()
            && 2 * without_state < voters.len()
            && last_intact >= last_without_state
            && is_one_level
    }

    fn voters(&self, entity: &ShardEntity, is_in: impl Fn(&ShardReplica) -> bool) -> Vec<Voter> {
        let replicas = entity.replicas.iter().filter(|one| is_in(one));
        replicas.map(|one| (one.replica_id, self.place_of(one.node))).collect()
    }

    /// Every voter set whose quorum the shard may need: those of its entity, and those of its Raft configuration, which
    /// may include an abandoned replica. Those of `_system` also include the signers of a superseded trust bundle.
    pub(crate) fn voter_sets(&self, entity: &ShardEntity) -> Vec<Vec<Voter>> {
        let mut sets = vec![
            self.voters(entity, |one| one.in_new_set),
            self.voters(entity, |one| one.in_old_set),
        ];
        if let Some(conf) = self.checker.conf(entity.id).filter(|_| entity.is_changing()) {
            sets.push(self.voters(entity, |one| conf.voters.contains(&one.replica_id.0)));
        }
        if entity.id == ShardId::SYSTEM && entity.replicas.iter().any(is_abandoned) {
            sets.push(self.voters(entity, |one| one.in_old_set == one.in_new_set));
        }
        sets.retain(|voters| !voters.is_empty());
        sets
    }

    /// Keeps the faults that were injected earlier within the budget when a membership change begins.
    pub(crate) fn adjust_faults_to(&mut self, entity: &ShardEntity) {
        for replica in &entity.replicas {
            let Some(place) = self.place_of(replica.node) else { continue };
            if !replica.in_new_set && !self.is_doomed(place) {
                self.withdraw_corruption(place, entity.id, Part::Log);
            }
        }
    }

    /// Fails every doomed node that is about to become a voter of another shard, whose budget did not include it.
    pub(crate) fn fail_doomed_learners(&mut self) {
        let metadata = self.metadata.clone();
        for replica in metadata.shards.iter().flat_map(|shard| shard.incoming()) {
            if let Some(place) = self.place_of(replica.node).filter(|&at| self.is_doomed(at)) {
                self.lose(place);
            }
        }
    }

    /// True if the process at `place` may crash now and lose all but the first `kept` of its unsynced batches. The
    /// condition of [`World::can_repair`] must keep holding: if a shard needs the vote of a replica that does not know
    /// the voters, some possible leader must have as many entries. Newer entries may be synced only on that replica's
    /// disk.
    pub(crate) fn may_crash(&self, place: usize, kept: usize) -> bool {
        self.metadata.shards_on(self.nodes[place].id).all(|entity| {
            let voters = self.voters(entity, |one| one.in_old_set || !entity.is_changing());
            self.can_elect(entity.id, &voters, place, kept)
        })
    }

    /// True if a shard can elect a leader after such a crash.
    fn can_elect(&self, shard: ShardId, voters: &[Voter], place: usize, kept: usize) -> bool {
        let present = voters.iter().filter_map(|&(replica_id, there)| Some((replica_id, there?)));
        let (aware, unaware): (Vec<_>, Vec<_>) =
            present.partition(|&(_, there)| self.knows_voters(there, shard, there == place));
        let intact = aware.iter().filter(|&&(id, there)| self.is_intact(shard, (id, Some(there))));
        if unaware.is_empty() || 2 * intact.count() > voters.len() {
            return true;
        }
        let mut left = self.nodes[place].disk.clone();
        left.crash(kept);
        let last = |(_, there): (ReplicaId, usize)| {
            let disk = if there == place { &left } else { &self.nodes[there].disk };
            boot::last_entry(disk, shard)
        };
        let candidates = aware.into_iter().filter(|&(id, there)| self.has_log(there, shard, id));
        candidates.map(last).max() >= unaware.into_iter().map(last).max()
    }

    /// True if a replica knows the shard's voters, optionally after a restart.
    fn knows_voters(&self, place: usize, shard: ShardId, restarts: bool) -> bool {
        let node = &self.nodes[place];
        let seen = node.seen(shard).filter(|_| !restarts);
        seen.is_some_and(|seen| !seen.conf.voters.is_empty())
            || boot::shard_row(&node.disk, shard).is_ok_and(|row| !row.conf_state.voters.is_empty())
    }

    /// True if the node has created this replica, even if its rows are corrupt now.
    pub(crate) fn has_replica(&self, place: usize, shard: ShardId, replica_id: ReplicaId) -> bool {
        let node = &self.nodes[place];
        let stored = stored_replica(&node.disk, node.id, shard);
        stored.map_or_else(|| !is_gone(&node.disk, shard), |stored| stored == replica_id)
    }

    /// True if a replica has its log, whatever its state is.
    fn has_log(&self, place: usize, shard: ShardId, replica_id: ReplicaId) -> bool {
        self.has_replica(place, shard, replica_id)
            && !self.is_doomed(place)
            && !self.lacks_log(place, shard)
    }

    /// True if a replica has its whole state and everything that it acknowledged.
    pub(crate) fn is_intact(&self, shard: ShardId, (replica_id, place): Voter) -> bool {
        place.is_some_and(|at| self.has_log(at, shard, replica_id) && !self.lacks_state(at, shard))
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

    /// The slots of a shard's established voters that are not intact; `None` for each whose disk is lost.
    fn faulty_voters(&self, entity: &ShardEntity) -> impl Iterator<Item = Option<usize>> {
        let voters = self.voters(entity, |one| one.in_old_set || !entity.is_changing());
        voters.into_iter().filter(|&voter| !self.is_intact(entity.id, voter)).map(|voter| voter.1)
    }

    /// The slots with a corrupt row or a voter that is not intact, without duplicates; `None` for each lost disk that
    /// still has a voter.
    pub(crate) fn faulty_places(&self) -> Vec<Option<usize>> {
        let is_faulty = |place: &usize| {
            let mut shards = self.metadata.shards_on(self.nodes[*place].id);
            self.nodes[*place].disk.is_corrupt()
                || shards.any(|shard| self.faulty_voters(shard).any(|at| at == Some(*place)))
        };
        let places = (0..self.nodes.len()).filter(|&place| !self.nodes[place].is_lost);
        let lost = self.metadata.nodes.iter().filter(|node| {
            self.place_of(node.id).is_none() && self.metadata.shards_on(node.id).next().is_some()
        });
        places.filter(is_faulty).map(Some).chain(lost.map(|_| None)).collect()
    }

    /// True if a shard with a replica at `place` has another voter that is not intact. `None` matches any shard.
    pub(crate) fn is_second_fault(&self, place: usize, shard: Option<ShardId>) -> bool {
        let shards = self.metadata.shards_on(self.nodes[place].id);
        let mut shards = shards.filter(|entity| shard.is_none_or(|shard| entity.id == shard));
        shards.any(|entity| self.faulty_voters(entity).any(|there| there != Some(place)))
    }

    /// True if a shard's membership is not changing, and all its replicas are intact.
    pub(crate) fn has_all_copies(&self, entity: &ShardEntity) -> bool {
        !entity.is_changing() && self.faulty_voters(entity).next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use ledger_shard_core::entry::{EntryKind, LogEntry};
    use ledger_shard_core::rows::{
        encode_raft_entry, raft_entry_key, raft_hard_state_key, shard_row_key,
    };

    use super::*;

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
        let harms: [(&str, Harm); 2] = [
            ("another shard dooms its node", |world, place| {
                corrupt_log(world, place, ShardId::SYSTEM);
                corrupt_state(world, place, ShardId::SYSTEM);
                assert!(world.is_doomed(place));
            }),
            ("its log is damaged", |world, place| corrupt_log(world, place, SHARD)),
        ];
        for (why, harm) in harms {
            let mut world = World::ended();
            let members = world.member_places(SHARD);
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
        let entry = LogEntry { index, term, kind, data: Vec::new(), checksum: None }.sealed(SHARD);
        disk.write([boot::put(
            Family::Raft,
            raft_entry_key(SHARD, index),
            encode_raft_entry(&entry),
        )]);
    }

    #[test]
    fn budget_forbids_crash_that_prevents_an_election() {
        let mut world = World::ended();
        let members = world.member_places(SHARD);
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
