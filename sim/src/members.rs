//! The target membership of each shard, and the changes that converge to it.
//!
//! The plan stands in for `_system`. Each shard has at most one membership change in progress.

use std::collections::{BTreeMap, VecDeque};

use ledger_meta::commands::FIRST_OWNER_EPOCH;
use ledger_proof::EntryPosition;
use ledger_shard_core::apply::genesis_rows;
use ledger_shard_core::boot::first_rows;
use ledger_shard_core::effects::{Input, MemberChange, Replica, ReplicaBoot, ReplicaStatus, Role};
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};

use crate::boot;
use crate::budget::LostMember;
use crate::node::Node;
use crate::world::World;

/// Time of the first `_system` block, in Unix nanoseconds.
const BOOTSTRAPPED_AT_NS: u64 = 1_767_000_000_000_000_000;
/// A learner at most this many entries behind the leader may become a voter.
const CLOSE_ENTRIES: u64 = 10;

/// The intended members of a shard.
pub(crate) struct ShardPlan {
    pub(crate) shard: ShardId,
    /// The voter in each slot.
    pub(crate) members: BTreeMap<usize, ReplicaId>,
    /// A non-voting replica and its slot.
    pub(crate) learner: Option<(usize, ReplicaId)>,
    pub(crate) change: Option<Change>,
    /// Members whose disks are lost and that are replaced next.
    pub(crate) lost: VecDeque<LostMember>,
}

/// A membership change in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// A new replica replaces a voter. `lost` is the old voter's node if its disk is gone.
    Replace { old: (usize, ReplicaId), new: ReplicaId, place: usize, lost: Option<NodeId> },
    /// A learner is added.
    Learn { new: ReplicaId, place: usize },
    /// The learner is removed.
    Unlearn { old: ReplicaId },
    /// Several replicas are added and removed; see [`crate::resize`].
    Resize,
}

impl World {
    /// Creates the nodes and the first rows of every shard.
    pub(crate) fn found(&mut self) {
        for place in 0..self.swarm.nodes {
            let id = self.new_node();
            self.nodes.push(Node { place, id, ..Node::default() });
            self.places.insert(id, place);
        }
        for number in 0..self.swarm.shards.len() {
            let places = self.swarm.shards[number].clone();
            self.found_shard(ShardId(number as u64), places);
        }
        for place in 0..self.swarm.nodes {
            self.boot(place);
        }
    }

    /// Creates a shard with a replica in each of these slots.
    pub(crate) fn found_shard(&mut self, shard: ShardId, places: Vec<usize>) {
        let members: BTreeMap<usize, ReplicaId> =
            places.into_iter().map(|place| (place, self.new_replica_id())).collect();
        let plan = ShardPlan { shard, members, learner: None, change: None, lost: VecDeque::new() };
        let table = self.table(&plan, None);
        let mut records = Vec::new();
        for (&place, &replica_id) in &plan.members {
            let record = ReplicaBoot::new_shard(shard, replica_id, table.clone());
            let mut rows = first_rows(&record);
            if shard == ShardId::SYSTEM {
                let (index, term) = ReplicaBoot::FIRST;
                let timestamp_ns = BOOTSTRAPPED_AT_NS;
                let position = EntryPosition { shard: shard.0, term, index, timestamp_ns };
                rows.extend(genesis_rows(VaultRef::SYSTEM, FIRST_OWNER_EPOCH, position));
            }
            self.nodes[place].disk.write(rows);
            self.nodes[place].disk.sync();
            records.push((place, record));
        }
        self.plans.push(plan);
        for (place, record) in records {
            if self.nodes[place].process.is_some() {
                self.start_replica(place, record);
                self.wake(place);
            }
        }
    }

    pub(crate) fn new_node(&mut self) -> NodeId {
        self.nodes_made += 1;
        NodeId(self.nodes_made)
    }

    fn new_replica_id(&mut self) -> ReplicaId {
        self.replica_ids_made += 1;
        ReplicaId(self.replica_ids_made)
    }

    /// The replicas of a shard and their nodes, including one that is about to join.
    fn table(&self, plan: &ShardPlan, joining: Option<Replica>) -> Vec<Replica> {
        let members =
            plan.members.iter().chain(plan.learner.as_ref().map(|(place, id)| (place, id)));
        let lines = members.map(|(&place, &replica_id)| {
            let lost = plan.lost.iter().find(|one| one.replica_id == replica_id);
            let node = lost.map_or(self.nodes[place].id, |one| one.node);
            Replica { replica_id, node }
        });
        lines.chain(joining).collect()
    }

    /// Replaces the replicas of a node that lost its disk by new ones, on the new node there or, if `moves_away`, on
    /// other nodes where possible. The disk is empty; the process is down.
    pub(crate) fn replace_lost(&mut self, lost: usize, old_id: NodeId, moves_away: bool) {
        for number in 0..self.plans.len() {
            let Some(&old) = self.plans[number].members.get(&lost) else { continue };
            self.checker.buried(old);
            match &mut self.plans[number].change {
                // The member is already being replaced.
                Some(Change::Replace { old: leaving, lost, .. }) if leaving.1 == old => {
                    *lost = Some(old_id);
                }
                _ => {
                    let (place, replica_id, node) = (lost, old, old_id);
                    let member = LostMember { place, replica_id, node, moves_away };
                    self.plans[number].lost.push_back(member);
                    self.replace_next(number);
                }
            }
        }
    }

    /// Begins to replace a shard's next lost member, if its members are not changing.
    fn replace_next(&mut self, number: usize) {
        let plan = &mut self.plans[number];
        // The metadata rejects this during an ownership transfer: the new replica would not have the released vault.
        if plan.change.is_some() || self.vault_moves.involves(plan.shard) {
            return;
        }
        let Some(LostMember { place: lost, replica_id: old, node, moves_away }) =
            plan.lost.pop_front()
        else {
            return;
        };
        let new = self.new_replica_id();
        let away = self.spare_place(self.plans[number].shard, lost).filter(|_| moves_away);
        let place = away.unwrap_or(lost);
        self.counts.moved += u64::from(away.is_some());
        self.place_replica(number, place, new, Some((old, node)));
        self.plans[number].change =
            Some(Change::Replace { old: (lost, old), new, place, lost: Some(node) });
    }

    /// An operator command: adds a learner on a node without a replica of the shard, or removes the learner. False if
    /// neither is possible.
    pub(crate) fn order_learner(&mut self, number: usize, near: usize) -> bool {
        let plan = &self.plans[number];
        if !self.is_whole(plan) {
            return false;
        }
        if let Some((_, old)) = plan.learner {
            self.plans[number].change = Some(Change::Unlearn { old });
            return true;
        }
        let Some(place) = self.spare_place(plan.shard, near) else { return false };
        let new = self.new_replica_id();
        self.place_replica(number, place, new, None);
        self.plans[number].change = Some(Change::Learn { new, place });
        true
    }

    /// An operator command: moves the shard's first live replica at or after slot `near` to a node without a replica.
    /// The old replica votes until the change is done, and may lead.
    pub(crate) fn order_move(&mut self, number: usize, near: usize) -> bool {
        let plan = &self.plans[number];
        if !self.is_whole(plan) || !self.may_shrink() {
            return false;
        }
        let members = || plan.members.iter().map(|(&place, &old)| (place, old));
        let behind = members().find(|(place, _)| *place >= near);
        let old = behind.or_else(|| members().next()).expect("a shard has members");
        let Some(place) = self.spare_place(plan.shard, near) else { return false };
        let new = self.new_replica_id();
        self.place_replica(number, place, new, None);
        self.plans[number].change = Some(Change::Replace { old, new, place, lost: None });
        self.counts.moved_alive += 1;
        true
    }

    /// The first running node at or after slot `near` that has no replica of the shard, not even a removed one, and is
    /// not waiting for a lost one to be replaced. It may have had one in the past.
    pub(crate) fn spare_place(&self, shard: ShardId, near: usize) -> Option<usize> {
        let plan = self.plan_of(shard).expect("a shard has a plan");
        let mut places = (0..self.nodes.len()).map(|step| (near + step) % self.nodes.len());
        places.find(|&place| {
            let node = &self.nodes[place];
            let is_intact = node.process.is_some() && !node.disk.is_corrupt();
            is_intact
                && !plan.members.contains_key(&place)
                && !boot::shards(&node.disk).contains(&shard)
        })
    }

    /// Writes the first rows of a joining replica, and starts it if the process runs. `lost` is a member whose node is
    /// gone, with that node.
    pub(crate) fn place_replica(
        &mut self,
        number: usize,
        place: usize,
        new: ReplicaId,
        lost: Option<(ReplicaId, NodeId)>,
    ) {
        let joining = Replica { replica_id: new, node: self.nodes[place].id };
        let mut table = self.table(&self.plans[number], Some(joining));
        if let Some((old, node)) = lost {
            table
                .iter_mut()
                .filter(|line| line.replica_id == old)
                .for_each(|line| line.node = node);
        }
        let shard = self.plans[number].shard;
        self.count_return(shard, joining.node);
        let record = ReplicaBoot::added_replica(shard, new, table);
        let node = &mut self.nodes[place];
        node.disk.write(first_rows(&record));
        node.disk.sync();
        if node.process.is_some() {
            self.start_replica(place, record);
            self.wake(place);
        }
    }

    /// The intended members of a shard.
    pub(crate) fn plan_of(&self, shard: ShardId) -> Option<&ShardPlan> {
        self.plans.iter().find(|plan| plan.shard == shard)
    }

    /// The slot of a shard's newest leader, if one is known.
    pub(crate) fn leader_place(&self, shard: ShardId) -> Option<usize> {
        let leaders = self.nodes.iter().filter_map(|node| {
            let seen = node.seen(shard)?;
            (seen.role == Role::Leader).then_some((seen.term, node.place))
        });
        leaders.max().map(|(_, place)| place)
    }

    /// The slot and status of a shard's newest leader, if it still leads.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<(usize, ReplicaStatus)> {
        let place = self.leader_place(shard)?;
        let status = self.nodes[place].status(shard);
        Some((place, status.filter(|status| status.role == Role::Leader)?))
    }

    /// Submits the next step of each shard's membership change to its leader.
    pub(crate) fn drive_members(&mut self) {
        for number in 0..self.plans.len() {
            self.replace_next(number);
            let Some(change) = self.plans[number].change else { continue };
            let shard = self.plans[number].shard;
            // Without a leader the change cannot proceed, and perhaps nothing else needs a leader.
            for place in 0..self.nodes.len() {
                self.open(place, shard, true);
            }
            let Some((place, status)) = self.leader(shard) else { continue };
            // A deposed leader that was paused may not know of the member that is to be removed.
            let is_current = status.commit >= self.checker.last_committed(shard);
            if is_current && is_over(change, &status) {
                self.end_change(number, change);
            } else if let Some(input) = self.step_of(change, &status) {
                self.give(place, input);
            }
        }
    }

    fn end_change(&mut self, number: usize, change: Change) {
        let plan = &mut self.plans[number];
        let shard = plan.shard;
        plan.change = None;
        self.counts.changes_done += 1;
        match change {
            Change::Replace { old, new, place, lost } => {
                plan.members.remove(&old.0);
                plan.members.insert(place, new);
                if lost.is_none() {
                    self.write_tombstone(shard, old.0, old.1);
                }
            }
            Change::Learn { new, place } => plan.learner = Some((place, new)),
            Change::Unlearn { .. } => {
                let (place, learner) = plan.learner.take().expect("it was removed");
                self.write_tombstone(shard, place, learner);
            }
            Change::Resize => unreachable!("a resize ends with a command"),
        }
    }

    fn step_of(&self, change: Change, status: &ReplicaStatus) -> Option<Input> {
        let shard = status.shard;
        let conf = &status.conf_state;
        let epoch = conf.epoch;
        let step = |change| Some(Input::ChangeMembers { shard, epoch, change });
        let learner = |replica_id, place: usize| {
            let node = self.nodes[place].id;
            step(MemberChange::AddLearner(Replica { replica_id, node }))
        };
        match change {
            Change::Learn { new, place } => learner(new, place),
            Change::Unlearn { old } => step(MemberChange::RemoveLearner(old)),
            Change::Resize => None,
            // A leader that is being removed transfers leadership first, even in the middle of the change.
            Change::Replace { old: (_, old), .. } if status.replica_id == old => {
                // As in production, pick the most caught-up voter: a lagging one may be waiting for a snapshot, and
                // cannot take over until then.
                let others = status.members.iter().filter(|one| one.is_active);
                let voters = others.filter(|one| conf.voters.contains(&one.replica.replica_id.0));
                let to = voters.max_by_key(|one| one.matched)?;
                Some(Input::TransferLeader { shard, to: to.replica.replica_id })
            }
            Change::Replace { .. } if !conf.voters_outgoing.is_empty() => {
                step(MemberChange::LeaveJoint)
            }
            Change::Replace { new, place, .. } if !conf.learners.contains(&new.0) => {
                learner(new, place)
            }
            Change::Replace { old: (_, old), new, .. } => {
                let progress = status.members.iter().find(|one| one.replica.replica_id == new)?;
                let is_here = progress.is_active && progress.snapshot_index == 0;
                let has_state = progress.matched > 0 && progress.matched + 1 >= status.first_index;
                let is_close =
                    is_here && has_state && progress.matched + CLOSE_ENTRIES >= status.last_index;
                let change = MemberChange::EnterJoint { promote: vec![new], remove: vec![old] };
                is_close.then_some(Input::ChangeMembers { shard, epoch, change })
            }
        }
    }
}

fn is_over(change: Change, status: &ReplicaStatus) -> bool {
    let conf = &status.conf_state;
    match change {
        // Only now may the shard lose another replica.
        Change::Replace { old, new, .. } => {
            status.is_conf_durable
                && conf.voters_outgoing.is_empty()
                && conf.voters.contains(&new.0)
                && !conf.voters.contains(&old.1.0)
        }
        Change::Learn { new, .. } => conf.learners.contains(&new.0),
        Change::Unlearn { old } => status.is_conf_durable && !conf.learners.contains(&old.0),
        Change::Resize => false,
    }
}
