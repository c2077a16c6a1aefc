//! Model-based test of membership changes, in which leaders act on arbitrarily stale copies of the shard entity.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// Maximum number of replicas that one run creates.
const REPLICAS_MADE_MAX: u64 = 40;

/// An event between two polls of the leader.
#[derive(Clone, Debug)]
enum ModelEvent {
    /// The members' logs advance by this many entries, or a learner's snapshot begins or ends.
    Progress(u64),
    Snapshot(bool),
    /// A member becomes unreachable or comes back.
    Activity(prop::sample::Index, bool),
    /// Another voter is elected.
    Elected(prop::sample::Index),
    /// Clients append this many entries to the log.
    Written(u64),
    /// Adds this many replicas and removes those whose bit is set. During a change, only incoming replicas are removed.
    Change(u64, u8),
    /// The leader reads a copy of the entity that is some changes behind.
    StalePoll(prop::sample::Index),
}

fn any_event() -> impl Strategy<Value = ModelEvent> {
    let index = any::<prop::sample::Index>;
    prop_oneof![
        2 => (0..2000u64).prop_map(ModelEvent::Progress),
        1 => any::<bool>().prop_map(ModelEvent::Snapshot),
        1 => (index(), any::<bool>())
            .prop_map(|(who, is_active)| ModelEvent::Activity(who, is_active)),
        1 => index().prop_map(ModelEvent::Elected),
        1 => (0..500u64).prop_map(ModelEvent::Written),
        1 => (0..=3u64, any::<u8>()).prop_map(|(add, remove)| ModelEvent::Change(add, remove)),
        2 => index().prop_map(ModelEvent::StalePoll),
    ]
}

/// The shard's metadata entity, its history, and the shard as Raft sees it.
struct Model {
    history: Vec<ShardEntity>,
    view: ShardView,
    is_link_stored: bool,
    made: u64,
    buried: BTreeSet<ReplicaId>,
}

impl Model {
    fn new(id: u64, voters: u64) -> Model {
        let nodes: Vec<u64> = (1..=voters).collect();
        let entity = shard(id, &nodes);
        let initial_members: Vec<ReplicaId> =
            entity.replicas.iter().map(|one| one.replica_id).collect();
        let member = |id: &ReplicaId| Progress {
            replica_id: *id,
            matched: 1000,
            is_active: true,
            awaits_snapshot: false,
        };
        let view = ShardView {
            leader: initial_members[0],
            voters: initial_members.clone(),
            is_conf_durable: true,
            first_index: 6,
            last_index: 1000,
            progress: initial_members[1..].iter().map(member).collect(),
            ..ShardView::default()
        };
        let (history, buried) = (vec![entity], BTreeSet::new());
        Model { history, view, is_link_stored: false, made: 0, buried }
    }

    fn entity(&self) -> &ShardEntity {
        self.history.last().expect("it has a beginning")
    }

    fn has_converged(&self) -> bool {
        let wanted = self.entity().replicas.iter().map(|one| one.replica_id);
        !self.entity().is_changing()
            && self.view.voters_outgoing.is_empty()
            && self.view.learners.is_empty()
            && self.view.voters.iter().copied().eq(wanted)
    }

    fn poll(&mut self, copy: &ShardEntity) {
        if let Some(step) = next_step(copy, &self.view, self.is_link_stored) {
            self.take(copy, step);
        }
    }

    /// Executes a step as Raft and `_system` would, and checks that it is valid.
    fn take(&mut self, copy: &ShardEntity, step: Step) {
        let view = &mut self.view;
        let is_joint = !view.voters_outgoing.is_empty();
        match step {
            Step::Follow => {
                assert!(!is_joint && copy.epoch > view.epoch);
                view.epoch = copy.epoch;
            }
            Step::AddLearner(id, node) => {
                assert!(!is_joint && !view.voters.contains(&id) && !view.learners.contains(&id));
                assert!(!self.buried.contains(&id), "a buried replica comes back");
                assert!(copy.replicas.iter().any(|one| (one.replica_id, one.node) == (id, node)));
                view.learners.push(id);
                let (matched, is_active, awaits_snapshot) = (0, true, true);
                view.progress.push(Progress {
                    replica_id: id,
                    matched,
                    is_active,
                    awaits_snapshot,
                });
            }
            Step::RemoveLearner(id) => {
                assert!(!is_joint && view.learners.contains(&id));
                view.learners.retain(|one| *one != id);
                view.progress.retain(|one| one.replica_id != id);
            }
            Step::EnterJoint { promote, remove } => self.enter_joint(copy, &promote, &remove),
            Step::LeaveJoint => {
                assert!(is_joint && view.voters.contains(&view.leader));
                view.voters_outgoing.clear();
                let members = [&view.voters[..], &view.learners].concat();
                view.progress.retain(|one| members.contains(&one.replica_id));
            }
            Step::StoreLink => {
                assert!(copy.id == ShardId::SYSTEM && !self.is_link_stored);
                self.is_link_stored = true;
            }
            Step::Transfer(to) => {
                assert!(view.voters.contains(&to), "only a voter leads");
                self.elect(to);
            }
            Step::Finish => self.finish(copy.epoch),
        }
    }

    /// Finishes the change, unless the report is based on a stale copy, which `_system` rejects.
    fn finish(&mut self, epoch: u64) {
        let mut entity = self.entity().clone();
        if entity.epoch != epoch || !entity.is_changing() {
            return;
        }
        let (stay, leave): (Vec<ShardReplica>, Vec<ShardReplica>) =
            entity.replicas.iter().partition(|one| one.in_new_set);
        assert!(stay.iter().map(|one| one.replica_id).eq(self.view.voters.iter().copied()));
        assert!(self.view.voters_outgoing.is_empty() && self.view.learners.is_empty());
        self.buried.extend(leave.iter().map(|one| one.replica_id));
        finish(&mut entity);
        self.history.push(entity);
    }

    fn enter_joint(&mut self, copy: &ShardEntity, promote: &[ReplicaId], remove: &[ReplicaId]) {
        assert!(copy.id != ShardId::SYSTEM || self.is_link_stored, "the next bundle is proved");
        let view = &mut self.view;
        assert!(view.voters_outgoing.is_empty() && view.epoch == copy.epoch);
        assert!(!promote.is_empty() || !remove.is_empty());
        for id in promote {
            let learner = view.progress.iter().find(|one| one.replica_id == *id);
            let learner = learner.expect("only members are promoted");
            assert!(view.learners.contains(id) && !learner.awaits_snapshot);
            assert!(learner.matched + CATCH_UP_ENTRIES_MAX >= view.last_index);
            assert!(learner.matched + 1 >= view.first_index, "it has what the log begins after");
        }
        view.voters_outgoing = view.voters.clone();
        view.learners.retain(|one| !promote.contains(one));
        view.voters.retain(|one| !remove.contains(one));
        let has_handed_over = view.voters.contains(&view.leader) || view.voters.is_empty();
        assert!(
            has_handed_over,
            "a removed leader transfers leadership first, unless no voter stays"
        );
        view.voters.extend(promote);
        view.voters.sort_unstable();
        assert!(!view.voters.is_empty());
    }

    fn elect(&mut self, id: ReplicaId) {
        let view = &mut self.view;
        let old = view.leader;
        if id == old {
            return;
        }
        let matched = view.last_index;
        view.progress.retain(|one| one.replica_id != id);
        let (is_active, awaits_snapshot) = (true, false);
        view.progress.push(Progress { replica_id: old, matched, is_active, awaits_snapshot });
        view.leader = id;
    }

    fn apply_event(&mut self, happening: &ModelEvent) {
        let view = &mut self.view;
        match happening {
            ModelEvent::Progress(entries) => {
                let last = view.last_index;
                for one in view.progress.iter_mut().filter(|one| one.is_active) {
                    one.matched = (one.matched + entries).min(last);
                }
            }
            ModelEvent::Snapshot(awaits) => {
                let learners = view.learners.clone();
                let members = view.progress.iter_mut();
                members
                    .filter(|one| learners.contains(&one.replica_id))
                    .for_each(|one| one.awaits_snapshot = *awaits);
            }
            ModelEvent::Activity(who, is_active) => {
                let count = view.progress.len();
                if count > 0 {
                    view.progress[who.index(count)].is_active = *is_active;
                }
            }
            ModelEvent::Elected(who) => {
                let mut voters = [&view.voters[..], &view.voters_outgoing].concat();
                voters.sort_unstable();
                voters.dedup();
                let elected = *who.get(&voters);
                self.elect(elected);
            }
            ModelEvent::Written(entries) => view.last_index += entries,
            ModelEvent::Change(add, remove) => self.change(*add, *remove),
            ModelEvent::StalePoll(which) => {
                let copy = which.get(&self.history).clone();
                self.poll(&copy);
            }
        }
    }

    /// Changes the entity, unless `_system` would reject the change.
    fn change(&mut self, add: u64, remove: u8) {
        let mut entity = self.entity().clone();
        let is_changing = entity.is_changing();
        let may_go = |one: &ShardReplica| one.in_new_set && !(is_changing && one.in_old_set);
        let candidates = entity.replicas.iter().filter(|one| may_go(one));
        let go: BTreeSet<ReplicaId> = candidates
            .enumerate()
            .filter(|(index, _)| remove >> (index % 8) & 1 == 1)
            .map(|(_, one)| one.replica_id)
            .collect();
        let stay = entity.replicas.iter().filter(|one| one.in_new_set).count() - go.len();
        let is_idle = go.is_empty() && (add == 0 || is_changing);
        let is_system = entity.id == ShardId::SYSTEM;
        let has_nobody = stay == 0 && (add == 0 || is_system);
        if is_idle || has_nobody || self.made + add > REPLICAS_MADE_MAX {
            return;
        }
        let new = self.made..self.made + add;
        let new: Vec<_> =
            new.map(|number| (ReplicaId(2000 + number), NodeId(100 + number))).collect();
        self.made += add;
        change(&mut entity, &new, |one| go.contains(&one.replica_id));
        self.history.push(entity);
        // A new voter set requires a new trust bundle and link.
        self.is_link_stored = false;
    }
}

proptest! {
    #[test]
    fn membership_converges_to_entity_under_any_events(
        id in 0..=1u64,
        voters in 1..=5u64,
        happenings in prop::collection::vec(any_event(), 0..120),
    ) {
        let mut model = Model::new(id, voters);
        for happening in &happenings {
            model.apply_event(happening);
            let current = model.entity().clone();
            model.poll(&current);
        }
        // From here on there are no failures: all members are reachable and catch up.
        for _ in 0..40 {
            let last = model.view.last_index;
            for one in &mut model.view.progress {
                (one.matched, one.is_active, one.awaits_snapshot) = (last, true, false);
            }
            let current = model.entity().clone();
            model.poll(&current);
        }
        prop_assert!(model.has_converged(), "{:?} {:?}", model.entity(), model.view);
        let current = model.entity().clone();
        prop_assert_eq!(next_step(&current, &model.view, false), None);
        let needs_link = current.id == ShardId::SYSTEM && model.history.len() > 1;
        prop_assert_eq!(model.is_link_stored, needs_link);
        // A leader with a stale copy must not undo the result.
        for copy in &model.history {
            let step = next_step(copy, &model.view, model.is_link_stored);
            prop_assert!(matches!(step, None | Some(Step::Finish)), "{copy:?} leads to {step:?}");
        }
    }
}
