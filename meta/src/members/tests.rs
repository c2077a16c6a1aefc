//! Tests of replacement planning and of the steps of a membership change.

mod model;

use ledger_proof::system_entity::ReplicaRole;
use ledger_types::StoreId;

use super::*;

pub(crate) fn node(id: u64, name: &str, state: NodeState) -> Arc<NodeEntity> {
    Arc::new(NodeEntity {
        id: NodeId(id),
        name: name.to_owned(),
        store_id: StoreId([id as u8; 16]),
        address: format!("{name}:1"),
        public_key: [id as u8; 32],
        state,
        zone: String::new(),
    })
}

pub(crate) fn voter(replica_id: u64, node: u64) -> ShardReplica {
    ShardReplica::bootstrapping(NodeId(node), ReplicaId(replica_id))
}

/// A shard without a pending change and with a voter on each of these nodes.
pub(crate) fn shard(id: u64, nodes: &[u64]) -> ShardEntity {
    let replicas = nodes.iter().zip(0..).map(|(node, index)| voter(1000 + id * 10 + index, *node));
    ShardEntity { id: ShardId(id), epoch: 1, replicas: replicas.collect() }
}

/// The effect of `ChangeReplicas` on a shard's entity.
pub(crate) fn change(
    shard: &mut ShardEntity,
    add: &[(ReplicaId, NodeId)],
    remove: impl Fn(&ShardReplica) -> bool,
) {
    let is_changing = shard.is_changing();
    for one in &mut shard.replicas {
        let is_removed = remove(one);
        assert!(!is_removed || !is_changing || one.in_new_set && !one.in_old_set, "only newcomers");
        one.in_old_set = if is_changing { one.in_old_set } else { one.in_new_set };
        one.in_new_set &= !is_removed;
    }
    for (replica_id, node) in add {
        assert!(shard.replica_on(*node).is_none(), "one replica on each node");
        let role = ReplicaRole::Learner;
        let new = voter(replica_id.0, node.0);
        shard.replicas.push(ShardReplica { role, is_added: true, ..new });
    }
    shard.epoch += 1;
}

/// Replaces one replica with another.
pub(crate) fn replace(
    shard: &mut ShardEntity,
    old: ReplicaId,
    node: NodeId,
    replica_id: ReplicaId,
) {
    change(shard, &[(replica_id, node)], |one| one.replica_id == old);
}

/// The effect of `FinishChange` on a shard's entity.
pub(crate) fn finish(shard: &mut ShardEntity) {
    shard.replicas.retain(|one| one.in_new_set);
    for one in &mut shard.replicas {
        (one.in_old_set, one.role) = (false, ReplicaRole::Voter);
    }
    shard.epoch += 1;
}

pub(crate) fn arcs(shards: &[ShardEntity]) -> Vec<Arc<ShardEntity>> {
    shards.iter().cloned().map(Arc::new).collect()
}

fn written(plan: &[Replacement]) -> Vec<String> {
    plan.iter().map(|one| format!("{}: {} -> {}", one.shard, one.old, one.node)).collect()
}

#[test]
fn replacement_goes_to_node_with_same_name_with_limited_concurrency() {
    let nodes = [
        node(1, "a", NodeState::Active),
        node(2, "b", NodeState::Active),
        node(3, "c", NodeState::Removed),
        node(4, "c", NodeState::Active),
    ];
    let mut shards: Vec<ShardEntity> = (0..=6).rev().map(|id| shard(id, &[1, 2, 3])).collect();
    let plan = plan_replacements(&nodes, &arcs(&shards));
    let first = ["0: 1002 -> 4", "1: 1012 -> 4", "2: 1022 -> 4", "3: 1032 -> 4"];
    assert_eq!(written(&plan), first);
    for one in plan {
        let shard = shards.iter_mut().find(|shard| shard.id == one.shard).expect("planned");
        replace(shard, one.old, one.node, ReplicaId(2000 + one.shard.0));
    }
    assert_eq!(plan_replacements(&nodes, &arcs(&shards)), [], "four at a time");
    let system = shards.iter_mut().find(|shard| shard.id == ShardId::SYSTEM).expect("shard 0");
    finish(system);
    assert_eq!(written(&plan_replacements(&nodes, &arcs(&shards))), ["4: 1042 -> 4"]);
}

#[test]
fn replacement_is_not_planned_without_successor_node() {
    let shards = [shard(1, &[1, 2, 3])];
    let gone = || node(3, "c", NodeState::Removed);
    let plan = |nodes: &[Arc<NodeEntity>]| written(&plan_replacements(nodes, &arcs(&shards)));
    let others = || vec![node(1, "a", NodeState::Active), node(2, "b", NodeState::Active)];
    assert!(plan(&[others(), vec![gone()]].concat()).is_empty());
    assert!(plan(&[others(), vec![gone(), node(4, "d", NodeState::Active)]].concat()).is_empty());
    assert!(plan(&[others(), vec![gone(), node(4, "c", NodeState::Draining)]].concat()).is_empty());
    assert!(plan(&[others(), vec![node(3, "c", NodeState::Active)]].concat()).is_empty());
    let twice =
        [others(), vec![gone(), node(4, "c", NodeState::Removed), node(5, "c", NodeState::Active)]];
    assert_eq!(plan(&twice.concat()), ["1: 1012 -> 5"]);
    // The removed node's successor, which has the same name, already has a replica.
    let shards = [shard(1, &[1, 2, 3, 4])];
    let nodes = [others(), vec![gone(), node(4, "c", NodeState::Active)]].concat();
    assert_eq!(plan_replacements(&nodes, &arcs(&shards)), []);
}

#[test]
fn replacement_during_change_covers_only_lost_learner() {
    let mut changing = shard(1, &[1, 2, 3]);
    replace(&mut changing, ReplicaId(1012), NodeId(4), ReplicaId(2000));
    let names = |third, fourth| {
        vec![
            node(1, "a", NodeState::Active),
            node(2, "b", NodeState::Removed),
            node(3, "c", NodeState::Removed),
            node(4, "c", third),
            node(5, "c", fourth),
            node(6, "b", NodeState::Active),
        ]
    };
    let plan = |nodes: Vec<Arc<NodeEntity>>| {
        written(&plan_replacements(&nodes, &arcs(std::slice::from_ref(&changing))))
    };
    assert!(plan(names(NodeState::Active, NodeState::Removed)).is_empty());
    assert_eq!(plan(names(NodeState::Removed, NodeState::Active)), ["1: 2000 -> 5"]);
}

fn ids(list: &[u64]) -> Vec<ReplicaId> {
    list.iter().copied().map(ReplicaId).collect()
}

/// The shard of `shard(1, &[1, 2, 3])` as seen by its first replica.
fn view(learners: &[u64], matched: u64) -> ShardView {
    let member = |id: u64, matched| Progress {
        replica_id: ReplicaId(id),
        matched,
        is_active: true,
        awaits_snapshot: false,
    };
    let mut progress = vec![member(1011, 5000), member(1012, 5000)];
    progress.extend(learners.iter().map(|id| member(*id, matched)));
    ShardView {
        leader: ReplicaId(1010),
        voters: ids(&[1010, 1011, 1012]),
        learners: ids(learners),
        epoch: 2,
        is_conf_durable: true,
        first_index: 6,
        last_index: 5000,
        progress,
        ..ShardView::default()
    }
}

fn changing(add: &[(u64, u64)], remove: &[u64]) -> ShardEntity {
    let mut entity = shard(1, &[1, 2, 3]);
    let add: Vec<_> = add.iter().map(|(id, node)| (ReplicaId(*id), NodeId(*node))).collect();
    change(&mut entity, &add, |one| remove.contains(&one.replica_id.0));
    entity
}

fn joint(promote: &[u64], remove: &[u64]) -> Option<Step> {
    Some(Step::EnterJoint { promote: ids(promote), remove: ids(remove) })
}

#[test]
fn step_records_epoch_first_and_ignores_lower_epoch() {
    let entity = changing(&[(2000, 4)], &[1012]);
    let at = |epoch| ShardView { epoch, ..view(&[], 0) };
    assert_eq!(next_step(&shard(1, &[1, 2, 3]), &at(0), false), None, "nothing is to change");
    assert_eq!(next_step(&entity, &at(0), false), Some(Step::Follow));
    assert_eq!(next_step(&entity, &at(1), false), Some(Step::Follow));
    let add = Step::AddLearner(ReplicaId(2000), NodeId(4));
    assert_eq!(next_step(&entity, &at(2), false), Some(add));
    assert_eq!(next_step(&entity, &at(3), false), None, "the replica may be buried by now");
    // Leaving a joint configuration is the only step that is safe at any epoch.
    let mut inside = at(3);
    inside.voters_outgoing = ids(&[1010, 1011, 1012]);
    assert_eq!(next_step(&entity, &inside, false), Some(Step::LeaveJoint));
}

#[test]
fn step_promotes_learner_after_catch_up() {
    let entity = changing(&[(2000, 4)], &[1012]);
    let step = |view: &ShardView| next_step(&entity, view, false);
    assert_eq!(step(&view(&[], 0)), Some(Step::AddLearner(ReplicaId(2000), NodeId(4))));
    assert_eq!(step(&view(&[2000], 5000 - CATCH_UP_ENTRIES_MAX - 1)), None);
    let ready = view(&[2000], 5000 - CATCH_UP_ENTRIES_MAX);
    assert_eq!(step(&ready), joint(&[2000], &[1012]));
    let changed = |change: fn(&mut Progress)| {
        let mut view = ready.clone();
        change(view.progress.last_mut().expect("the learner"));
        step(&view)
    };
    assert_eq!(changed(|learner| learner.is_active = false), None);
    assert_eq!(changed(|learner| learner.awaits_snapshot = true), None);
    // `_system` must store the proof of its next trust bundle first.
    let system = ShardEntity { id: ShardId::SYSTEM, ..entity.clone() };
    assert_eq!(next_step(&system, &ready, false), Some(Step::StoreLink));
    assert_eq!(next_step(&system, &ready, true), joint(&[2000], &[1012]));
}

#[test]
fn step_never_promotes_learner_without_state() {
    let entity = changing(&[(2000, 4)], &[1012]);
    let step = |first_index, last_index, matched| {
        let mut view = ShardView { first_index, last_index, ..view(&[2000], matched) };
        view.progress[..2].iter_mut().for_each(|one| one.matched = last_index);
        next_step(&entity, &view, false)
    };
    let joint = joint(&[2000], &[1012]);
    assert_eq!(step(6, 5, 0), None, "an empty log, and nothing is there");
    assert_eq!(step(6, 40, 0), None, "it has nothing");
    assert_eq!(step(31, 40, 12), None, "the log no longer has what follows");
    assert_eq!(step(31, 40, 30), joint, "a snapshot up to the log's beginning");
    assert_eq!(step(6, 5, 5), joint, "a snapshot of a log without entries");
}

#[test]
fn step_adds_or_removes_voters_without_replacement() {
    let entity = changing(&[(2000, 4), (2001, 5)], &[]);
    let step = |view: &ShardView| next_step(&entity, view, false);
    let second = Some(Step::AddLearner(ReplicaId(2001), NodeId(5)));
    assert_eq!(step(&view(&[2000], 0)), second, "they copy at the same time");
    assert_eq!(step(&view(&[2000, 2001], 5000)), joint(&[2000, 2001], &[]));
    let mut one_waits = view(&[2000, 2001], 5000);
    one_waits.progress[2].awaits_snapshot = true;
    assert_eq!(step(&one_waits), None, "all of them get their votes at once");
    let mut done = view(&[], 0);
    done.voters = ids(&[1010, 1011, 1012, 2000, 2001]);
    assert_eq!(step(&done), Some(Step::Finish));

    let entity = changing(&[], &[1011, 1012]);
    assert_eq!(next_step(&entity, &view(&[], 0), false), joint(&[], &[1011, 1012]));
    let mut done = view(&[], 0);
    done.voters = ids(&[1010]);
    assert_eq!(next_step(&entity, &done, false), Some(Step::Finish));
}

#[test]
fn step_removes_no_voter_without_quorum_of_remaining_voters() {
    let entity = changing(&[], &[1012]);
    let mut view = view(&[], 0);
    view.progress[0].is_active = false;
    assert_eq!(next_step(&entity, &view, false), None, "1010 alone is no majority of two");
    view.progress[0] = Progress { is_active: true, matched: 100, ..view.progress[0] };
    assert_eq!(next_step(&entity, &view, false), None, "1011 is far behind");
    view.progress[0].matched = 5000;
    assert_eq!(next_step(&entity, &view, false), joint(&[], &[1012]));
}

#[test]
fn step_transfers_leadership_before_removing_leader() {
    let entity = changing(&[(2000, 4)], &[1010]);
    let mut view = view(&[2000], 5000);
    view.progress[0].matched = 4999;
    assert_eq!(next_step(&entity, &view, false), Some(Step::Transfer(ReplicaId(1012))));
    view.progress[1].is_active = false;
    assert_eq!(next_step(&entity, &view, false), Some(Step::Transfer(ReplicaId(1011))));
    view.progress[0].is_active = false;
    assert_eq!(next_step(&entity, &view, false), None, "no transfer target is reachable");
}

#[test]
fn step_transfers_leadership_in_joint_configuration_if_no_voter_stays() {
    let entity = changing(&[(2000, 4), (2001, 5), (2002, 6)], &[1010, 1011, 1012]);
    let mut view = view(&[2000, 2001, 2002], 5000);
    let all = joint(&[2000, 2001, 2002], &[1010, 1011, 1012]);
    assert_eq!(next_step(&entity, &view, false), all);
    (view.voters_outgoing, view.voters) = (view.voters, std::mem::take(&mut view.learners));
    view.progress[4].matched = 5001;
    assert_eq!(next_step(&entity, &view, false), Some(Step::Transfer(ReplicaId(2002))));
    view.leader = ReplicaId(2002);
    assert_eq!(next_step(&entity, &view, false), Some(Step::LeaveJoint));
}

#[test]
fn step_keeps_leaving_leader_until_learners_vote_if_staying_voters_are_down() {
    let entity = changing(&[(2000, 4), (2001, 5)], &[1010, 1011]);
    let mut view = view(&[2000, 2001], 5000);
    view.progress[1].is_active = false;
    assert_eq!(next_step(&entity, &view, false), joint(&[2000, 2001], &[1011]));
    (view.voters, view.learners) = (ids(&[1010, 1012, 2000, 2001]), Vec::new());
    assert_eq!(next_step(&entity, &view, false), Some(Step::Transfer(ReplicaId(2001))));
}

#[test]
fn step_stores_link_of_system_before_finishing_an_abandoned_change() {
    let mut entity = ShardEntity { id: ShardId::SYSTEM, ..changing(&[(2000, 4)], &[]) };
    entity.replicas.last_mut().expect("the learner").in_new_set = false;
    let view = ShardView { is_conf_durable: true, ..view(&[], 0) };
    assert_eq!(next_step(&entity, &view, false), Some(Step::StoreLink));
    assert_eq!(next_step(&entity, &view, true), Some(Step::Finish));
}

#[test]
fn step_finishes_only_when_configuration_is_durable() {
    let entity = changing(&[(2000, 4)], &[1012]);
    let mut view = view(&[], 5000);
    view.voters = ids(&[1010, 1011, 2000]);
    view.is_conf_durable = false;
    assert_eq!(next_step(&entity, &view, false), None);
    view.is_conf_durable = true;
    assert_eq!(next_step(&entity, &view, false), Some(Step::Finish));
}

#[test]
fn step_removes_abandoned_replica_as_learner_or_voter() {
    let mut entity = changing(&[(2000, 4)], &[1012]);
    replace(&mut entity, ReplicaId(2000), NodeId(5), ReplicaId(2001));
    let at = |view: ShardView| ShardView { epoch: 3, ..view };
    let step = next_step(&entity, &at(view(&[2000], 5000)), false);
    assert_eq!(step, Some(Step::RemoveLearner(ReplicaId(2000))));
    // The replica has just been promoted to voter, so it is removed together with the replica that it replaced.
    let mut voting = at(view(&[2001], 5000));
    voting.voters = ids(&[1010, 1011, 2000]);
    assert_eq!(next_step(&entity, &voting, false), joint(&[2001], &[2000]));
    // Without a replacement, the shard ends up with one voter fewer.
    let mut entity = changing(&[(2000, 4)], &[1012]);
    change(&mut entity, &[], |one| one.replica_id == ReplicaId(2000));
    assert_eq!(next_step(&entity, &at(view(&[], 0)), false), joint(&[], &[1012]));
}
