//! Converts the `_system` leader's view of nodes, shards and planned changes to wire messages, and runs the dry run
//! that precedes every change.
//!
//! No other node is contacted, and all estimates come from the planner.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::controllers::placement;
use ledger_meta::controllers::relocation::relocation_target;
use ledger_meta::planner::{
    ClusterSnapshot, DryRun, PlanRequest, ReplicaChange, Wait, check_nodes, dry_run,
};
use ledger_proof::system_entity::{NodeEntity, NodeState, ReplicaRole, ShardEntity, ShardReplica};
use ledger_proto::v1;
use ledger_types::limits::PAGE_ITEMS_MAX;
use ledger_types::{NodeId, ShardId, VaultRef};

use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::Call;

/// A controller's wait is reported once it has lasted this long. Shorter ones are part of normal operation.
const REPORTED_WAIT_MIN: Duration = Duration::from_secs(3);
/// Maximum number of controller waits in a status. One failed node can delay every shard.
const REPORTED_WAITS_MAX: usize = 16;

/// A node's name, or its ID if the node is unknown.
pub(super) fn name_of(nodes: &[Arc<NodeEntity>], node: NodeId) -> String {
    let known = nodes.binary_search_by_key(&node, |one| one.id);
    known.map_or_else(|_| node.to_string(), |index| nodes[index].name.clone())
}

/// Per node: the number of shards that it leads, and their writes per second.
pub(super) type LedShards = BTreeMap<NodeId, (u32, u64)>;

pub(super) fn wire_node(
    snapshot: &ClusterSnapshot,
    led: &LedShards,
    node: &NodeEntity,
) -> v1::OperatedNode {
    let is_leaving = snapshot.metadata.decommissioned.contains(&node.id);
    let membership = match node.state {
        NodeState::Active => v1::NodeMembership::Active,
        NodeState::Draining if is_leaving => v1::NodeMembership::Decommissioning,
        NodeState::Draining => v1::NodeMembership::Draining,
        NodeState::Removed => v1::NodeMembership::Removed,
    };
    let report = snapshot.reports.report(node.id);
    let silence = snapshot.reports.silence(snapshot.now, node.id).as_millis();
    let (leaders, writes_per_second) = led.get(&node.id).copied().unwrap_or_default();
    let replicas =
        snapshot.metadata.shards.iter().filter(|shard| shard.replica_on(node.id).is_some());
    let leftovers = snapshot.metadata.tombstones.get(&node.id).copied().unwrap_or(0);
    v1::OperatedNode {
        node_id: node.id.0,
        name: node.name.clone(),
        address: node.address.clone(),
        membership: membership.into(),
        zone: node.zone.clone(),
        replicas: replicas.count() as u32,
        replicas_leaving: leftovers as u32,
        leaders,
        disk_used_bytes: report.map_or(0, |report| report.disk_used_bytes),
        disk_free_bytes: report.map_or(0, |report| report.disk_free_bytes),
        writes_per_second,
        silent_ms: report.map(|_| u64::try_from(silence).unwrap_or(u64::MAX)),
        is_stopping: report.is_some_and(|report| report.is_stopping),
    }
}

/// Converts a controller's wait to its wire message. `now` is on the planner's clock.
pub(super) fn wire_wait(
    nodes: &[Arc<NodeEntity>],
    now: Duration,
    wait: &Wait,
) -> v1::PlacementWait {
    v1::PlacementWait {
        reason: wait.reason.name().to_owned(),
        description: wait.reason.describe(|node| name_of(nodes, node)),
        remaining_seconds: wait.remaining(now).map(rounded_up),
    }
}

fn rounded_up(time: Duration) -> u64 {
    time.as_secs().saturating_add((time.subsec_nanos() > 0).into())
}

/// Conditions that block this node's controllers, each with the time until its next attempt.
fn controller_waits(context: &NodeContext) -> impl Iterator<Item = v1::PlacementWait> {
    let waiting = context.control.waiting().into_iter();
    let reported = waiting.filter(|wait| wait.elapsed >= REPORTED_WAIT_MIN);
    reported.take(REPORTED_WAITS_MAX).map(|wait| v1::PlacementWait {
        reason: wait.subject.controller().replace(' ', "_").to_uppercase(),
        description: format!("{}: {}", wait.subject, wait.reason),
        remaining_seconds: Some(rounded_up(wait.remaining)),
    })
}

/// What placement is waiting for and what blocks it, if this node leads `_system`, followed by the waits of this node's
/// other controllers.
pub(in crate::api) fn placement_waits(context: &NodeContext) -> Vec<v1::PlacementWait> {
    let ((status, now), nodes) = (context.planner.status(), context.directory.copy.nodes());
    let blockers = status.blockers.iter().map(|blocker| v1::PlacementWait {
        reason: blocker.name().to_owned(),
        description: blocker.to_string(),
        remaining_seconds: None,
    });
    let waits = status.waits.iter().map(|wait| wire_wait(&nodes, now, wait));
    waits.chain(blockers).chain(controller_waits(context)).collect()
}

pub(super) fn wire_shard(
    snapshot: &ClusterSnapshot,
    led: &LedShards,
    context: &NodeContext,
    shard: &ShardEntity,
) -> v1::OperatedShard {
    let names = |is_meant: fn(&ShardReplica) -> bool| -> Vec<String> {
        let replicas = shard.replicas.iter().filter(|replica| is_meant(replica));
        replicas.map(|replica| name_of(&snapshot.metadata.nodes, replica.node)).collect()
    };
    let leader = snapshot.reports.leader(snapshot.now, shard.id).map(|(leader, _)| leader);
    let load = snapshot.reports.load(shard.id);
    let node_writes = leader.and_then(|leader| led.get(&leader)).map_or(0, |(_, writes)| *writes);
    let is_hot = leader.is_some() && snapshot.settings.is_hot(load.writes_per_second, node_writes);
    v1::OperatedShard {
        shard: shard.id.0,
        nodes: names(|replica| replica.in_new_set),
        leader: leader.map(|leader| name_of(&snapshot.metadata.nodes, leader)).unwrap_or_default(),
        vaults: context.directory.vault_count(shard.id),
        bytes: load.bytes,
        writes_per_second: load.writes_per_second,
        adding: names(|one| one.in_new_set && one.role == ReplicaRole::Learner),
        removing: names(|one| !one.in_new_set),
        brings_vaults_to: relocation_target(context.control.view(), shard.id)
            .map_or(0, |target| target.0),
        is_hot,
        reads_per_second: load.reads_per_second,
        dominant_vault: load.dominant_vault().filter(|_| is_hot).map(wire_vault),
        busiest_vaults: load
            .busiest_vaults
            .into_iter()
            .map(|(vault, rate)| busy_vault(vault, rate))
            .collect(),
        copies: copies(snapshot, shard),
    }
}

/// The progress of the shard's running replica copies.
fn copies(snapshot: &ClusterSnapshot, shard: &ShardEntity) -> Vec<v1::ReplicaCopy> {
    let added = shard.replicas.iter().filter(|replica| replica.role == ReplicaRole::Learner);
    let copies = added.filter_map(|replica| {
        let mut arriving = snapshot.reports.report(replica.node)?.arriving.iter();
        let copy = arriving.find(|copy| copy.shard == shard.id)?;
        let node = name_of(&snapshot.metadata.nodes, replica.node);
        Some(v1::ReplicaCopy { node, received_bytes: copy.received_bytes, bytes: copy.bytes })
    });
    copies.collect()
}

fn busy_vault(vault: VaultRef, writes_per_second: u64) -> v1::BusyVault {
    v1::BusyVault { vault: Some(wire_vault(vault)), writes_per_second }
}

fn wire_vault(vault: VaultRef) -> v1::VaultName {
    v1::VaultName { namespace_id: Some(vault.namespace.into()), vault_id: Some(vault.vault.into()) }
}

/// Returns this node's view of the cluster. The node must lead `_system`.
pub(super) async fn snapshot(call: &Call) -> Result<Arc<ClusterSnapshot>, Failure> {
    let snapshot = call.context.control.execute(placement::snapshot).await;
    let behind = || Failure::not_ready("this node was elected leader of _system too recently");
    snapshot.ok_or_else(behind)
}

/// Errors until all nodes have sent a status report, because the planner would treat missing nodes as lost.
fn check_settled(snapshot: &ClusterSnapshot) -> Result<(), Failure> {
    match snapshot.is_settled() {
        true => Ok(()),
        false => {
            Err(Failure::not_ready("not all nodes have reported to the leader of _system yet"))
        }
    }
}

/// Errors if a node of `target` cannot take `bytes` of vaults from `source`.
pub(in crate::api) async fn check_hosts(
    call: &Call,
    source: ShardId,
    target: ShardId,
    bytes: u64,
) -> Result<(), Failure> {
    let snapshot = snapshot(call).await?;
    check_settled(&snapshot)?;
    let checking =
        tokio::task::spawn_blocking(move || check_nodes(&snapshot.view(), source, target, bytes));
    Ok(checking.await.expect("the planner does not panic")?)
}

/// Runs the planner to completion. Errors if something blocks the request.
pub(super) async fn plan(
    snapshot: &Arc<ClusterSnapshot>,
    request: PlanRequest,
) -> Result<v1::MovePlan, Failure> {
    check_settled(snapshot)?;
    let planned = snapshot.clone();
    // Planning takes seconds in a large cluster.
    let planning = tokio::task::spawn_blocking(move || dry_run(&planned.view(), &request));
    let run = planning.await.expect("the planner does not panic")?;
    Ok(wire_plan(snapshot, &run))
}

fn wire_plan(snapshot: &ClusterSnapshot, run: &DryRun) -> v1::MovePlan {
    let wire_move = |change: &ReplicaChange| v1::PlannedMove {
        shard: change.shard.0,
        from: change
            .remove
            .iter()
            .map(|voter| name_of(&snapshot.metadata.nodes, voter.node))
            .collect(),
        to: change.add.iter().map(|node| name_of(&snapshot.metadata.nodes, *node)).collect(),
        bytes: change.bytes * change.add.len() as u64,
    };
    v1::MovePlan {
        moves: run.changes.iter().take(PAGE_ITEMS_MAX).map(wire_move).collect(),
        moves_count: run.changes.len() as u64,
        bytes: run.bytes,
        seconds: run.duration.as_secs(),
        is_complete: run.is_complete,
    }
}
