//! The membership controller: reconciles a shard's Raft configuration with its entity, one step at a time.
//!
//! It collects the input of [`next_step`] and executes its result. It keeps no state, so a lost step is simply derived
//! again. It acts only on membership that `_system` has confirmed, or a peer could forge metadata to become the leader
//! of a corrupt replica.

use std::time::Duration;

use ledger_meta_commands::{FinishChange, SystemCommand};
use ledger_proof::system_entity::{ShardEntity, SystemEntity as _, shard_key};
use ledger_shard_core::effects::{MemberChange, MemberProgress, Replica, ReplicaStatus, Role};
use ledger_types::{ReplicaId, ShardId};
use tracing::{debug, info};

use super::action::LocalCommand;
use super::bundle_link::store_link;
use super::metadata::{await_change, confirm_cached};
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::propose::report_to_system;
use super::view::NodeView;
use crate::bundle_chain::first_unlinked;
use crate::members::{Progress, ShardView, Step, next_step};

/// Interval between checks during a membership change, in which each step is one entry of the shard's log.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The next membership action of a shard's local replica.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Work {
    /// The shard may have been hibernated since startup, and a change needs a leader.
    Wake,
    /// The leader waits for the new members to catch up.
    Wait,
    /// The replica lost its member list to corruption. It votes but follows no leader, so its shard may have no quorum.
    NameMembers(Vec<Replica>),
    Step(Step),
}

/// The shards whose local replica has membership work.
pub(super) fn scan(node: &dyn NodeView) -> Vec<ShardId> {
    let has_work = |status: &ReplicaStatus| {
        let entity = node.directory().shard(status.shard);
        entity.is_some_and(|entity| work(&entity, status, true).is_some())
    };
    node.statuses().iter().filter(|status| has_work(status)).map(|status| status.shard).collect()
}

fn work(entity: &ShardEntity, status: &ReplicaStatus, is_link_stored: bool) -> Option<Work> {
    if status.is_hibernated {
        return entity.is_changing().then_some(Work::Wake);
    }
    if status.is_corrupt && status.voters.is_empty() {
        let members = entity.replicas.iter().filter(|one| !one.is_given_up());
        let members = members.map(|one| Replica { replica_id: one.replica_id, node: one.node });
        let members: Vec<Replica> = members.collect();
        return (members != status.replicas).then_some(Work::NameMembers(members));
    }
    if status.role != Role::Leader {
        return None;
    }
    let step = next_step(entity, &view(status), is_link_stored);
    step.map(Work::Step).or(entity.is_changing().then_some(Work::Wait))
}

/// Returns the membership work needed to match the shard entity, and the first trust bundle without a link.
fn observe(
    node: &dyn NodeView,
    entity: &ShardEntity,
) -> Result<(Option<Work>, Option<u64>), String> {
    // Only a change of the voters of `_system` creates trust bundles.
    let needs_links = entity.id == ShardId::SYSTEM && entity.is_changing() && node.leads(entity.id);
    let unlinked = if needs_links { first_unlinked(node.system()) } else { Ok(None) };
    let unlinked = unlinked.map_err(|fault| format!("failed to read trust bundles: {fault}"))?;
    let status = node.status(entity.id);
    Ok((status.and_then(|status| work(entity, &status, unlinked.is_none())), unlinked))
}

pub(super) fn reconcile(cx: &mut Context<'_>, shard: ShardId) -> Poll<Outcome> {
    let cached = |node: &dyn NodeView| node.directory().shard(shard);
    let Some(entity) = cx.read(cached) else { return Ok(Ok(Requeue::No)) };
    let observed = try_ok!(cx.read(|node| observe(node, &entity)));
    let (Some(work), unlinked) = observed.clone() else { return Ok(Ok(Requeue::No)) };
    if matches!(work, Work::NameMembers(_) | Work::Step(_)) {
        if !confirm_cached(cx, shard_key(shard), entity.encode())? {
            return Ok(Err("failed to confirm the shard's members with _system".to_owned()));
        }
        // Check the state again, because it may have changed while waiting for the confirmation.
        let is_current = |node: &dyn NodeView| {
            cached(node).as_ref() == Some(&entity) && observe(node, &entity) == Ok(observed)
        };
        if !cx.read(is_current) {
            return Ok(Ok(Requeue::Now));
        }
    }
    let reason = match work {
        Work::Wake => {
            cx.send(LocalCommand::Wake(shard));
            "the replica is waking up"
        }
        Work::Wait => "the new members are catching up or unreachable",
        Work::NameMembers(members) => {
            cx.send(LocalCommand::NameMembers { shard, members });
            "the replica is restoring its member list"
        }
        Work::Step(step) => {
            try_ok!(execute(cx, &entity, step, unlinked)?);
            "a configuration change is being committed"
        }
    };
    // The next check needs the progress of the new replicas.
    cx.send(LocalCommand::RefreshStatuses);
    Ok(Ok(Requeue::After(POLL_INTERVAL, reason)))
}

fn execute(
    cx: &mut Context<'_>,
    entity: &ShardEntity,
    step: Step,
    unlinked: Option<u64>,
) -> Poll<Result<(), String>> {
    let (shard, epoch) = (entity.id, entity.epoch);
    cx.log(|| debug!(shard = shard.0, ?step, "executing membership change step"));
    let change = |change| LocalCommand::ChangeMembers { shard, epoch, change };
    let command = match step {
        Step::StoreLink => {
            return store_link(cx, unlinked.expect("this step is only chosen for a missing link"));
        }
        Step::Finish => return finish(cx, FinishChange { shard, epoch }),
        Step::Transfer(to) => LocalCommand::TransferLeader { shard, to },
        Step::Follow => change(MemberChange::Follow),
        Step::AddLearner(replica_id, node) => {
            change(MemberChange::AddLearner(Replica { replica_id, node }))
        }
        Step::RemoveLearner(replica_id) => change(MemberChange::RemoveLearner(replica_id)),
        Step::EnterJoint { promote, remove } => {
            change(MemberChange::EnterJoint { promote, remove })
        }
        Step::LeaveJoint => change(MemberChange::LeaveJoint),
    };
    cx.send(command);
    Ok(Ok(()))
}

fn finish(cx: &mut Context<'_>, finish: FinishChange) -> Poll<Result<(), String>> {
    let (shard, epoch) = (finish.shard.0, finish.epoch);
    let revision = cx.read(|node| node.directory().revision());
    try_ok!(report_to_system(cx, &SystemCommand::FinishChange(finish))?);
    cx.log(|| info!(shard, epoch, "completed shard membership change"));
    await_change(cx, revision).map(Ok)
}

/// Builds the leader's view of the shard from its replica status.
fn view(status: &ReplicaStatus) -> ShardView {
    let ids = |list: &[u64]| list.iter().copied().map(ReplicaId).collect();
    ShardView {
        leader: status.replica_id,
        voters: ids(&status.conf_state.voters),
        voters_outgoing: ids(&status.conf_state.voters_outgoing),
        learners: ids(&status.conf_state.learners),
        epoch: status.conf_state.epoch,
        is_conf_durable: status.is_conf_durable,
        first_index: status.first_index,
        last_index: status.last_index,
        progress: status.members.iter().map(progress).collect(),
    }
}

fn progress(member: &MemberProgress) -> Progress {
    Progress {
        replica_id: member.replica.replica_id,
        matched: member.matched,
        is_active: member.is_active,
        awaits_snapshot: member.snapshot_index != 0,
    }
}
