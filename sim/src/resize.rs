//! Multi-member configuration changes, using the production `_system` commands and leader steps.
//!
//! This module stores the entities that the commands read and write, in place of `_system`, and every version of a
//! shard's entity that a leader may still have cached. A shard always keeps at least three voters, which the other
//! faults rely on.

use std::collections::BTreeMap;

use ledger_meta::commands::{
    ChangeReplicas, EntityView, FIRST_BUNDLE, FinishChange, SystemCommand, SystemResult, plan,
};
use ledger_meta::members::{Progress, ShardView, Step, next_step};
use ledger_proof::ReadFault;
use ledger_proof::system_entity::{
    CLUSTER_KEY, ClusterEntity, NodeState, SequenceEntity, ShardEntity, SystemEntity, bundle_key,
    node_key, sequence_key, shard_key,
};
use ledger_proof::trust::{Threshold, TrustBundle};
use ledger_shard_core::effects::{Input, MemberChange, Replica, ReplicaStatus};
use ledger_shard_core::entry::FEATURE_LEVEL;
use ledger_types::{ClusterId, NodeId, Operation, ReplicaId, ShardId};

use crate::members::{Change, ShardPlan};
use crate::readiness::node_entity;
use crate::world::World;

/// Minimum number of voters in a shard.
pub(crate) const VOTERS_MIN: usize = 3;
/// Probability per poll, per million, that a leader has a stale copy of the entity.
const STALE_COPY_PPM: u64 = 300_000;
/// Probability per poll, per million, that a joining replica is abandoned, if allowed.
const ABANDON_PPM: u64 = 30_000;

/// The entities of `_system` that commands about one shard need.
#[derive(Default)]
struct Entities(BTreeMap<String, Vec<u8>>);

impl EntityView for Entities {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let from = self.0.range(prefix.to_owned()..);
        let mut found = from.take_while(|(key, _)| key.starts_with(prefix));
        let _ = found.all(|(key, value)| visit(key, value));
        Ok(())
    }
}

/// The changes of one shard's replicas.
pub(crate) struct Resize {
    entities: Entities,
    /// The shard's entity since the newest change began, after each command.
    copies: Vec<ShardEntity>,
    places: BTreeMap<ReplicaId, usize>,
    /// True if a joining replica may still be abandoned.
    may_give_up: bool,
}

impl Resize {
    /// The latest version of the shard's metadata entity.
    pub(crate) fn entity(&self) -> &ShardEntity {
        self.copies.last().expect("it begins with one")
    }

    /// Every replica that takes part in the change, with its slot.
    pub(crate) fn places(&self) -> Vec<(usize, ReplicaId)> {
        self.places.iter().map(|(&replica_id, &place)| (place, replica_id)).collect()
    }

    /// True if the shard's members have not changed since this resize.
    fn is_current(&self, plan: &ShardPlan) -> bool {
        let members = self.entity().replicas.iter().map(|one| one.replica_id);
        plan.learner.is_none() && {
            let mut known: Vec<ReplicaId> = plan.members.values().copied().collect();
            known.sort_unstable();
            members.eq(known)
        }
    }

    /// Applies a command; `None` if it is rejected.
    fn apply(&mut self, command: &SystemCommand) -> Option<SystemResult> {
        let shard = self.entity().id;
        let body = command.encode().expect("the command is valid");
        let planned = plan(&body, 0, &self.entities).expect("the entities are whole");
        if let SystemResult::Rejected(_) = planned.result {
            return None;
        }
        for operation in planned.operations {
            match operation {
                Operation::SetEntity { key, value, .. } => self.entities.0.insert(key, value),
                Operation::DeleteEntity { key } => self.entities.0.remove(&key),
                other => panic!("unexpected operation from a metadata command: {other:?}"),
            };
        }
        let value = &self.entities.0[&shard_key(shard)];
        let entity = ShardEntity::decode(value).expect("a command wrote it");
        if entity != *self.entity() {
            self.copies.push(entity);
        }
        Some(planned.result)
    }
}

impl World {
    /// An operator command: the shard grows, shrinks, or exchanges as many replicas as other nodes can take. False if that
    /// is impossible now.
    pub(crate) fn order_resize(&mut self, number: usize, near: usize, pick: u64) -> bool {
        let plan = &self.plans[number];
        let shard = plan.shard;
        if !self.is_whole(plan) || plan.learner.is_some() || !self.may_shrink() {
            return false;
        }
        let spare = self.spare_nodes(shard, near);
        let voters: Vec<ReplicaId> = plan.members.values().copied().collect();
        let (count, some) = (voters.len(), 1 + (pick / 4 % 2) as usize);
        let (add, remove) = match pick % 4 {
            0 => (some, 0),
            1 => (0, some.min(count.saturating_sub(VOTERS_MIN))),
            2 => (spare.len().min(count), spare.len().min(count)),
            _ => (some, (3 - some).min((count + some).saturating_sub(VOTERS_MIN))),
        };
        if add + remove == 0 || add > spare.len() {
            return false;
        }
        let first = (pick / 8) as usize % count;
        let remove = voters.into_iter().cycle().skip(first).take(remove).collect();
        self.begin_resize(number, spare[..add].to_vec(), remove)
    }

    /// Moves the replicas of a shard to these slots. Returns false if that is impossible now.
    pub(crate) fn order_places(&mut self, number: usize, places: &[usize]) -> bool {
        let plan = &self.plans[number];
        let spare = self.spare_nodes(plan.shard, 0);
        let new = places.iter().filter(|place| !plan.members.contains_key(*place));
        let add: Vec<NodeId> = new.map(|&place| self.nodes[place].id).collect();
        let old = plan.members.iter().filter(|(place, _)| !places.contains(place));
        let remove: Vec<ReplicaId> = old.map(|(_, &replica_id)| replica_id).collect();
        add.iter().all(|node| spare.contains(node)) && self.begin_resize(number, add, remove)
    }

    /// Records the change and creates the new replicas. Returns false if it is rejected.
    fn begin_resize(&mut self, number: usize, add: Vec<NodeId>, remove: Vec<ReplicaId>) -> bool {
        let shard = self.plans[number].shard;
        let resize = self.first_entities(number);
        let epoch = resize.entity().epoch;
        self.resizes.insert(shard, resize);
        if !self.change_replicas(number, ChangeReplicas { shard, epoch, add, remove }) {
            return false;
        }
        self.plans[number].change = Some(Change::Resize);
        true
    }

    /// The running nodes without a replica of the shard, starting at slot `near`.
    fn spare_nodes(&self, shard: ShardId, near: usize) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = Vec::new();
        for step in 0..self.nodes.len() {
            let node = self.spare_place(shard, near + step).map(|place| self.nodes[place].id);
            nodes.extend(node.filter(|node| !nodes.contains(node)));
        }
        nodes
    }

    /// The entities of `_system` for a shard whose members are not changing.
    fn first_entities(&self, number: usize) -> Resize {
        let plan = &self.plans[number];
        let mut entities = BTreeMap::new();
        let (id, domain) = (ClusterId([1; 16]), "sim.ledger".to_owned());
        let cluster =
            ClusterEntity { id, domain: domain.clone(), feature_level: FEATURE_LEVEL.into() };
        entities.insert(CLUSTER_KEY.to_owned(), cluster.encode());
        for node in &self.nodes {
            let entity = node_entity(node.id, node.place, NodeState::Active);
            entities.insert(node_key(node.id), entity.encode());
        }
        let bundle = TrustBundle {
            domain,
            sequence: FIRST_BUNDLE,
            issued_at: 0,
            expires_at: u64::MAX,
            system_log_epoch: 0,
            threshold: Threshold::Majority,
            floor: 1,
            max_age_seconds: 1,
            skew_seconds: 1,
            voters: Vec::new(),
        };
        entities.insert(bundle_key(FIRST_BUNDLE), bundle.encode());
        let mut entity = self.directory_shard(plan);
        entity.replicas.sort_unstable_by_key(|one| one.replica_id);
        let before = self.resizes.get(&plan.shard).map_or(0, |resize| resize.entity().epoch);
        entity.epoch = before + 1;
        entities.insert(shard_key(plan.shard), entity.encode());
        let places = plan.members.iter().map(|(&place, &replica_id)| (replica_id, place)).collect();
        let (entities, copies) = (Entities(entities), vec![entity]);
        Resize { entities, copies, places, may_give_up: true }
    }

    /// Applies the command and creates the new replicas. Returns false if it is rejected.
    fn change_replicas(&mut self, number: usize, command: ChangeReplicas) -> bool {
        let (shard, nodes) = (command.shard, command.add.clone());
        let resize = self.resizes.get_mut(&shard).expect("the shard has its entities");
        // Another shard may have got replicas since.
        let next = SequenceEntity { next: self.replica_ids_made + 1 };
        resize.entities.0.insert(sequence_key("incarnation"), next.encode());
        let command = SystemCommand::ChangeReplicas(command);
        let Some(SystemResult::ReplicasChanging { added, .. }) = resize.apply(&command) else {
            return false;
        };
        for (node, replica_id) in nodes.into_iter().zip(added) {
            self.replica_ids_made = self.replica_ids_made.max(replica_id.0);
            let place = self.places[&node];
            let resize = self.resizes.get_mut(&shard).expect("it was just there");
            resize.places.insert(replica_id, place);
            self.place_replica(number, place, replica_id, None);
        }
        true
    }

    /// Runs the next step on the leader of each shard that was ever resized, with a possibly stale copy of the shard's
    /// entity.
    pub(crate) fn drive_resizes(&mut self) {
        for number in 0..self.plans.len() {
            let plan = &self.plans[number];
            let shard = plan.shard;
            let is_changing = matches!(plan.change, Some(Change::Resize));
            let Some(resize) = self.resizes.get(&shard) else { continue };
            if !is_changing && (plan.change.is_some() || !resize.is_current(plan)) {
                continue;
            }
            if is_changing {
                self.abandon_joining_replica(number);
                for place in 0..self.nodes.len() {
                    self.open(place, shard, true);
                }
            }
            if let Some((place, status)) = self.leader(shard) {
                self.step_with_cached_entity(number, place, &status);
            }
        }
    }

    fn step_with_cached_entity(&mut self, number: usize, place: usize, status: &ReplicaStatus) {
        let shard = status.shard;
        let count = self.resizes[&shard].copies.len();
        let is_old = self.disks.hits(STALE_COPY_PPM);
        let which = if is_old { self.disks.place(count) } else { count - 1 };
        let copy = self.resizes[&shard].copies[which].clone();
        self.counts.old_copies += u64::from(which + 1 < count);
        let change = match next_step(&copy, &view(status), true) {
            None => return,
            Some(Step::Finish) => return self.finish_resize(number, copy.epoch),
            Some(Step::Transfer(to)) => {
                return self.give(place, Input::TransferLeader { shard, to });
            }
            Some(Step::StoreLink) => unreachable!("links are stored"),
            Some(Step::Follow) => MemberChange::Follow,
            Some(Step::AddLearner(replica_id, node)) => {
                MemberChange::AddLearner(Replica { replica_id, node })
            }
            Some(Step::RemoveLearner(replica_id)) => MemberChange::RemoveLearner(replica_id),
            Some(Step::EnterJoint { promote, remove }) => {
                MemberChange::EnterJoint { promote, remove }
            }
            Some(Step::LeaveJoint) => MemberChange::LeaveJoint,
        };
        self.give(place, Input::ChangeMembers { shard, epoch: copy.epoch, change });
    }

    /// At most once per change, abandons a joining replica, and replaces it if a spare node exists.
    fn abandon_joining_replica(&mut self, number: usize) {
        let shard = self.plans[number].shard;
        let resize = &self.resizes[&shard];
        let entity = resize.entity();
        let voters = entity.replicas.iter().filter(|one| one.in_new_set).count();
        let Some(lost) = entity.incoming().next().map(|one| one.replica_id) else { return };
        if !resize.may_give_up || !self.disks.hits(ABANDON_PPM) {
            return;
        }
        let epoch = entity.epoch;
        let add: Vec<NodeId> = self.spare_nodes(shard, number).into_iter().take(1).collect();
        if voters + add.len() <= VOTERS_MIN {
            return;
        }
        if self.change_replicas(number, ChangeReplicas { shard, epoch, add, remove: vec![lost] }) {
            self.counts.given_up += 1;
            self.resizes.get_mut(&shard).expect("it is changing").may_give_up = false;
        }
    }

    /// A leader reports that its shard matches the entity of this epoch.
    fn finish_resize(&mut self, number: usize, epoch: u64) {
        let plan = &mut self.plans[number];
        let resize = self.resizes.get_mut(&plan.shard).expect("the shard was resized");
        let is_changing = resize.entity().is_changing();
        let finish = SystemCommand::FinishChange(FinishChange { shard: plan.shard, epoch });
        if resize.apply(&finish).is_none() || !is_changing {
            return;
        }
        let stays =
            |id: &ReplicaId| resize.entity().replicas.iter().any(|one| one.replica_id == *id);
        let (members, left): (Vec<_>, Vec<_>) =
            resize.places.iter().map(|(&id, &place)| (place, id)).partition(|(_, id)| stays(id));
        plan.members = members.into_iter().collect();
        plan.change = None;
        let shard = plan.shard;
        left.into_iter().for_each(|(place, id)| self.write_tombstone(shard, place, id));
        self.counts.changes_done += 1;
        self.counts.resized += 1;
    }
}

/// The shard as its leader sees it.
fn view(status: &ReplicaStatus) -> ShardView {
    let ids = |list: &[u64]| list.iter().copied().map(ReplicaId).collect();
    let progress = status.members.iter().map(|member| Progress {
        replica_id: member.replica.replica_id,
        matched: member.matched,
        is_active: member.is_active,
        awaits_snapshot: member.snapshot_index != 0,
    });
    ShardView {
        leader: status.replica_id,
        voters: ids(&status.conf_state.voters),
        voters_outgoing: ids(&status.conf_state.voters_outgoing),
        learners: ids(&status.conf_state.learners),
        epoch: status.conf_state.epoch,
        is_conf_durable: status.is_conf_durable,
        first_index: status.first_index,
        last_index: status.last_index,
        progress: progress.collect(),
    }
}
