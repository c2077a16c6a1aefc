//! Reconciles the Raft membership of shards with the cluster metadata, one step at a time.
//!
//! This module collects the input of [`next_step`] and executes its result. It keeps no state, so a lost step is simply
//! derived again. It acts only on membership that `_system` has confirmed, or a peer could forge metadata to become the
//! leader of a corrupt replica.

use std::net::SocketAddr;
use std::sync::Arc;

use ledger_meta::commands::SystemCommand;
use ledger_meta::commands::{ChangeReplicas, FinishChange, StoreBundleLink};
use ledger_meta::members::{Progress, Replacement, ShardView, Step, next_step, plan_replacements};
use ledger_proof::system_entity::{ShardEntity, SystemEntity as _, shard_key};
use ledger_proto::internal::ProposeOutcome;
use ledger_shard::{MemberChange, MemberProgress, Replica, ReplicaStatus, Role};
use ledger_types::{ReplicaId, ShardId};
use tracing::{debug, info, warn};

use super::{Backlog, Subject, system};
use crate::cluster::ClusterAccess;
use crate::cluster::bundle_link::{first_unlinked, make_link};
use crate::cluster::commands::{propose_anywhere, system_entry};
use crate::cluster::keyed_tasks::KeyedTasks;

/// Starts the replica replacements that are due. Must be called on the leader of `_system`.
pub(super) async fn replace_replicas(access: &ClusterAccess) -> Backlog {
    let directory = &access.directory.copy;
    let plan = plan_replacements(&directory.nodes(), &directory.shards());
    if plan.is_empty() {
        return Backlog::None;
    }
    for replacement in plan {
        let Replacement { shard, epoch, old, node } = replacement;
        info!(shard = shard.0, old = old.0, node = node.0, "replacing replica of removed node");
        let command = ChangeReplicas { shard, epoch, add: vec![node], remove: vec![old] };
        system(access, &SystemCommand::ChangeReplicas(command)).await;
    }
    // The next plan needs metadata that includes these changes.
    access.catch_up().await;
    Backlog::Pending
}

/// Executes the next membership step of each locally led shard. Steps that wait for `_system` run in `tasks`.
pub(super) fn follow_directory(
    access: &ClusterAccess,
    listen_addr: SocketAddr,
    tasks: &mut KeyedTasks<Subject>,
) -> Backlog {
    let directory = &access.directory.copy;
    let (mut backlog, mut is_changing) = (Backlog::None, false);
    for status in access.shards.statuses() {
        let Some(entity) = directory.shard(status.shard) else { continue };
        if status.is_hibernated && entity.is_changing() {
            // The shard may have been hibernated since startup, and a change needs a leader.
            access.shards.wake(status.shard);
            is_changing = true;
        }
        if status.role != Role::Leader {
            continue;
        }
        is_changing |= entity.is_changing();
        let unlinked = if needs_links(&entity) { first_unlinked(&access.reader) } else { Ok(None) };
        match unlinked {
            Ok(unlinked) => {
                let step = next_step(&entity, &view(&status), unlinked.is_none());
                let Some(step) = step else { continue };
                backlog = Backlog::Pending;
                let subject = Subject::Members(status.shard);
                if !is_certain(access, &entity) {
                    tasks.begin(subject, confirm(access.clone(), entity));
                } else if let Some(slow) = take(access, &entity, step, unlinked) {
                    tasks.begin(subject, report(access.clone(), listen_addr, slow));
                }
            }
            Err(error) => warn!(%error, "failed to read trust bundles; retrying"),
        }
    }
    if is_changing {
        // The next check needs the progress of the new replicas.
        access.shards.refresh();
        return Backlog::MembersChanging;
    }
    backlog
}

/// Restores the member list of replicas that lost it to corruption. Such a replica votes but follows no leader, so its
/// shard may have no quorum. Unconfirmed membership is first confirmed in `tasks`.
pub(super) fn name_members(access: &ClusterAccess, tasks: &mut KeyedTasks<Subject>) -> Backlog {
    let directory = &access.directory.copy;
    let mut backlog = Backlog::None;
    for status in access.shards.statuses().into_iter().filter(|status| is_unaware(status)) {
        let Some(entity) = directory.shard(status.shard) else { continue };
        let named = entity.replicas.iter().filter(|one| !one.is_given_up());
        let named = named.map(|one| Replica { replica_id: one.replica_id, node: one.node });
        let named: Vec<Replica> = named.collect();
        if named == status.replicas {
            continue;
        }
        backlog = Backlog::Pending;
        if is_certain(access, &entity) {
            access.shards.name_members(status.shard, named);
        } else {
            let task = confirm(access.clone(), entity);
            tasks.begin(Subject::Members(status.shard), task);
        }
    }
    backlog
}

/// True for a running replica that has no members in its state.
fn is_unaware(status: &ReplicaStatus) -> bool {
    status.is_corrupt && !status.is_hibernated && status.voters.is_empty()
}

/// True if this membership is known to come from `_system`. Metadata from a peer is unverified, and the peer could
/// otherwise assign the shard to itself.
pub(super) fn is_certain(access: &ClusterAccess, entity: &ShardEntity) -> bool {
    access.directory.copy.holds_all_vaults()
        || access.confirmed.knows(&shard_key(entity.id), &entity.encode())
}

/// Confirms the membership with the voters of `_system`. The result is cached for the next check.
pub(super) async fn confirm(access: ClusterAccess, entity: Arc<ShardEntity>) {
    let (shard, epoch) = (entity.id.0, entity.epoch);
    if !access.had(&shard_key(entity.id), &entity.encode()).await {
        debug!(shard, epoch, "failed to confirm shard membership with the voters of _system");
    }
}

/// Only a change of the metadata shard's own voters creates trust bundles.
fn needs_links(entity: &ShardEntity) -> bool {
    entity.id == ShardId::SYSTEM && entity.is_changing()
}

/// A step that waits for `_system`.
enum SlowStep {
    StoreLink(u64),
    Finish(Arc<ShardEntity>),
}

/// Executes a step, or returns it if it is slow.
fn take(
    access: &ClusterAccess,
    entity: &Arc<ShardEntity>,
    step: Step,
    unlinked: Option<u64>,
) -> Option<SlowStep> {
    let shard = entity.id;
    debug!(shard = shard.0, ?step, "executing membership change step");
    let change = match step {
        Step::StoreLink => {
            let sequence = unlinked.expect("this step is only chosen when a link is missing");
            return Some(SlowStep::StoreLink(sequence));
        }
        Step::Transfer(to) => {
            access.shards.transfer(shard, to);
            return None;
        }
        Step::Finish => return Some(SlowStep::Finish(entity.clone())),
        Step::Follow => MemberChange::Follow,
        Step::AddLearner(replica_id, node) => {
            MemberChange::AddLearner(Replica { replica_id, node })
        }
        Step::RemoveLearner(replica_id) => MemberChange::RemoveLearner(replica_id),
        Step::EnterJoint { promote, remove } => MemberChange::EnterJoint { promote, remove },
        Step::LeaveJoint => MemberChange::LeaveJoint,
    };
    access.shards.change_members(shard, entity.epoch, change);
    None
}

async fn report(access: ClusterAccess, listen_addr: SocketAddr, step: SlowStep) {
    match step {
        SlowStep::StoreLink(sequence) => store_link(&access, listen_addr, sequence).await,
        SlowStep::Finish(entity) => finish(&access, &entity).await,
    }
}

async fn store_link(access: &ClusterAccess, listen_addr: SocketAddr, sequence: u64) {
    match make_link(access, listen_addr, sequence).await {
        Ok(link) => {
            let command = SystemCommand::StoreBundleLink(StoreBundleLink { sequence, link });
            system(access, &command).await;
        }
        Err(error) => warn!(sequence, %error, "failed to create trust bundle link; retrying"),
    }
}

async fn finish(access: &ClusterAccess, entity: &ShardEntity) {
    let (shard, epoch) = (entity.id, entity.epoch);
    let command = SystemCommand::FinishChange(FinishChange { shard, epoch });
    match propose_anywhere(access, ShardId::SYSTEM, system_entry(&command)).await {
        ProposeOutcome::Applied => {
            info!(shard = shard.0, epoch, "completed shard membership change");
            access.wait_for_change().await;
        }
        // The next reconciliation pass reports the change again if necessary.
        outcome => debug!(
            shard = shard.0,
            ?outcome,
            "failed to record completed membership change; will retry"
        ),
    }
}

/// The shard as the planner sees it.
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
