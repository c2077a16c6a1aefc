//! `GetStatus`: the state of the node and its shards.
//!
//! Reports `_system` first, then the other shards in pages. Never depends on another node, so that a degraded node can
//! still respond.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::readiness::ReplicaProgress;
use ledger_proof::system_entity::{
    NodeEntity, ReplicaRole as EntityRole, ShardEntity, ShardReplica,
};
use ledger_proto::convert::reads;
use ledger_proto::v1;
use ledger_shard::{ConfState, DiskRoom, MemberProgress, ReplicaStatus, Role, SnapshotPhase};
use ledger_types::{ClusterId, NodeId, ShardId};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::{Request, Response};

use crate::api::operator::cluster_state::placement_waits;
use crate::api::reads::page_token::{PageCursor, PageTokens, Query};
use crate::api::service::Api;
use crate::cluster::feature_level::of_cluster;
use crate::context::{NodeContext, Stage};
use crate::control::stalled_vaults;
use crate::error::Failure;
use crate::limits::single_flight::SingleFlight;
use crate::routing::{Deadline, ResponseLimit, fitting_items};

/// Connect timeout of the reachability probe.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(250);
/// Maximum number of nodes to probe. Concurrent requests share one round of probes.
const NODES_TRIED_MAX: usize = 64;

/// Other nodes that accept connections.
pub(crate) type ReachedNodes = Arc<BTreeSet<NodeId>>;

impl Api {
    /// Handles `GetStatus`. Available in every lifecycle stage.
    pub(crate) async fn get_status(
        &self,
        request: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Failure> {
        let (metadata, _, message) = request.into_parts();
        Deadline::from_metadata(&metadata)?;
        // Shards get half of the page, because the response also lists all nodes.
        let page_bytes = ResponseLimit::from_metadata(&metadata)?.page_bytes() / 2;
        let items_max = reads::page_items("page_size", message.page_size.unwrap_or(0))?;
        let node = Some(self.node_summary());
        let Some(context) = self.slot.peek() else {
            return Ok(Response::new(v1::GetStatusResponse { node, ..Default::default() }));
        };
        let tokens = PageTokens::new(ClusterId(context.identity.store.0));
        let query = Query::new("GetStatus");
        let after = match message.page_token.as_deref() {
            None | Some("") => ShardId::SYSTEM,
            Some(token) => {
                let last = tokens.open(&query, token)?.after.try_into();
                ShardId(u64::from_be_bytes(last.map_err(|_| Failure::PageToken)?))
            }
        };
        let statuses = context.shards.statuses();
        let system = statuses.iter().find(|status| status.shard == ShardId::SYSTEM);
        let left = statuses.iter().filter(|status| status.shard > after);
        let left: Vec<&Arc<ReplicaStatus>> = left.collect();
        let diverged = diverged_vaults(context);
        let page = left.iter().take(items_max);
        let mut shards: Vec<v1::GroupStatus> =
            page.map(|status| wire_shard(context, status, &diverged)).collect();
        shards.truncate(fitting_items(&shards, page_bytes));
        let next_page_token = match shards.last() {
            Some(last) if shards.len() < left.len() => {
                let after = last.group.to_be_bytes().to_vec();
                tokens.seal(&query, &PageCursor { height: 0, time_seconds: 0, after })
            }
            _ => String::new(),
        };
        Ok(Response::new(v1::GetStatusResponse {
            node,
            system: system.map(|status| wire_shard(context, status, &diverged)),
            groups: shards,
            next_page_token,
            nodes: known_nodes(context, &self.reached).await,
            shards: if after == ShardId::SYSTEM { placements(context) } else { Vec::new() },
            placement_waits: placement_waits(context),
        }))
    }

    fn node_summary(&self) -> v1::NodeSummary {
        let state = match self.slot.stage() {
            Stage::Starting => v1::NodeState::Starting,
            Stage::Bootstrapping => v1::NodeState::Bootstrapping,
            Stage::Ready if self.slot.peek().is_some_and(|node| node.has_quorum()) => {
                v1::NodeState::Ready
            }
            Stage::Ready => v1::NodeState::NoQuorum,
            Stage::Draining => v1::NodeState::Draining,
            Stage::Stopping => v1::NodeState::Stopping,
        };
        let mut summary = v1::NodeSummary {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state: state.into(),
            known_feature_level: self.peers.local().feature_level,
            ..v1::NodeSummary::default()
        };
        let failed = self.slot.readiness().into_iter().filter_map(|check| check.failure);
        summary.not_ready = failed.collect();
        let Some(context) = self.slot.peek() else {
            let local = self.peers.local();
            summary.name = local.name.clone();
            summary.grpc_address = local.address.clone();
            summary.store_id = local.store.to_string();
            return summary;
        };
        let identity = &context.identity;
        let statuses = context.shards.statuses();
        let led = statuses.iter().filter(|status| status.role == Role::Leader).count();
        summary.node_id = identity.node.0;
        summary.name = identity.name.clone();
        summary.cluster_id = identity.cluster.to_string();
        summary.uptime_seconds = context.started.elapsed().as_secs();
        summary.leaders_count = led as u64;
        summary.groups_count = statuses.len() as u64;
        summary.http_address = context.config.http_addr.to_string();
        summary.grpc_address = identity.advertise_addr.clone();
        summary.store_id = identity.store.to_string();
        summary.cluster_domain = identity.domain.clone();
        summary.feature_level = of_cluster(&context.directory.copy);
        let disk = context.disk.space();
        summary.disk_size_bytes = disk.total_bytes;
        summary.disk_free_bytes = disk.free_bytes;
        summary.set_disk_level(match context.disk_room() {
            DiskRoom::Ample => v1::DiskLevel::Ample,
            DiskRoom::Low => v1::DiskLevel::Low,
            DiskRoom::Full => v1::DiskLevel::Full,
        });
        summary.store_corruption = context.reader.store_corruption().unwrap_or_default().to_owned();
        summary.diverged_vaults = context.signing.quarantine.count();
        summary
    }
}

/// Returns the voters of every shard in the cluster metadata.
fn placements(context: &NodeContext) -> Vec<v1::ShardPlacement> {
    let nodes = |shard: &ShardEntity, votes: fn(&ShardReplica) -> bool| {
        shard.replicas.iter().filter(|one| votes(one)).map(|one| one.node.0).collect()
    };
    let (directory, redundancy) = (&context.directory.copy, context.redundancy());
    let recoveries = directory.recoveries();
    let shards = directory.shards();
    let placed = shards.iter().map(|shard| {
        let mut placement = v1::ShardPlacement {
            shard: shard.id.0,
            epoch: shard.epoch,
            voters: nodes(shard, |replica| replica.in_new_set),
            voters_outgoing: nodes(shard, |replica| replica.in_old_set),
            vaults_count: context.directory.vault_count(shard.id),
            ..v1::ShardPlacement::default()
        };
        if let Some(redundancy) = redundancy {
            placement.voters_wanted = redundancy.voters_wanted(shard.id) as u64;
            placement.is_recovering = recoveries.iter().any(|recovery| recovery.shard == shard.id);
            let stalled =
                |_| stalled_vaults(&context.reader, shard.id, context.shards.now().wall_ns);
            placement.stalled_vaults =
                directory.vault_move(shard.id).and_then(stalled).unwrap_or(0) as u64;
        }
        placement
    });
    placed.collect()
}

/// The number of locally quarantined vaults, by shard.
fn diverged_vaults(context: &NodeContext) -> BTreeMap<ShardId, u64> {
    let mut counts = BTreeMap::new();
    for (vault, _) in context.signing.quarantine.vaults() {
        if let Ok(row) = context.reader.tip(vault) {
            *counts.entry(row.owner).or_default() += 1;
        }
    }
    counts
}

fn wire_shard(
    context: &NodeContext,
    status: &ReplicaStatus,
    diverged: &BTreeMap<ShardId, u64>,
) -> v1::GroupStatus {
    let is_voter = status.voters.contains(&status.replica_id.0);
    let role = match status.role {
        Role::Leader => v1::ReplicaRole::Leader,
        Role::Candidate => v1::ReplicaRole::Candidate,
        Role::Follower if is_voter => v1::ReplicaRole::Follower,
        Role::Follower => v1::ReplicaRole::Learner,
    };
    let voters = status.replicas.iter().filter(|one| status.voters.contains(&one.replica_id.0));
    let leader_address = status.leader.and_then(|node| {
        let own = (node == context.identity.node).then(|| context.identity.advertise_addr.clone());
        own.or_else(|| context.directory.address(node))
    });
    v1::GroupStatus {
        group: status.shard.0,
        incarnation: status.replica_id.0,
        role: role.into(),
        term: status.term,
        leader_node_id: status.leader.map_or(0, |node| node.0),
        leader_address: leader_address.unwrap_or_default(),
        commit_index: status.commit,
        applied_index: status.applied,
        last_index: status.last_index,
        voters: voters.map(|one| one.node.0).collect(),
        vaults_count: context.directory.vault_count(status.shard),
        learners: learners(context, status.shard),
        hibernated: false,
        first_index: status.first_index,
        log_bytes: status.log_bytes,
        oldest_entry_age_seconds: age_seconds(context.shards.now().wall_ns, status.oldest_entry_ns),
        is_asleep: status.is_hibernated,
        snapshot_phase: wire_phase(status.snapshot).into(),
        configuration: Some(wire_configuration(&status.conf_state)),
        members: status.members.iter().map(|one| wire_member(one, status.last_index)).collect(),
        damage: context.shards.corruption(status.shard).unwrap_or_default(),
        is_stopped: context.shards.is_apply_stopped(status.shard),
        is_leaderless: status.leaderless_ms >= context.shards.contact_limits().grace_ms(),
        is_lagging: matches!(
            ReplicaProgress::of(status.needs_snapshot, status.behind),
            ReplicaProgress::Behind | ReplicaProgress::NeedsSnapshot
        ),
        diverged_vaults: diverged.get(&status.shard).copied().unwrap_or(0),
    }
}

/// Whole seconds since `since_ns`, or 0 if that is 0; both in Unix nanoseconds.
pub(crate) fn age_seconds(now_ns: u64, since_ns: u64) -> u64 {
    if since_ns == 0 { 0 } else { now_ns.saturating_sub(since_ns) / 1_000_000_000 }
}

fn wire_phase(phase: SnapshotPhase) -> v1::SnapshotPhase {
    match phase {
        SnapshotPhase::None => v1::SnapshotPhase::None,
        SnapshotPhase::Fetching => v1::SnapshotPhase::Fetching,
        SnapshotPhase::Installing => v1::SnapshotPhase::Installing,
    }
}

fn wire_configuration(conf: &ConfState) -> v1::Configuration {
    v1::Configuration {
        voters: conf.voters.clone(),
        learners: conf.learners.clone(),
        voters_outgoing: conf.voters_outgoing.clone(),
        learners_next: conf.learners_next.clone(),
    }
}

fn wire_member(member: &MemberProgress, last_index: u64) -> v1::MemberStatus {
    v1::MemberStatus {
        node_id: member.replica.node.0,
        incarnation: member.replica.replica_id.0,
        matched_index: member.matched,
        lag_entries: last_index.saturating_sub(member.matched),
        is_active: member.is_active,
        snapshot_index: member.snapshot_index,
    }
}

/// Nodes that the metadata lists as learners of the shard.
fn learners(context: &NodeContext, shard: ShardId) -> Vec<u64> {
    let entity = context.directory.copy.shard(shard);
    let replicas = entity.iter().flat_map(|entity| &entity.replicas);
    let learners = replicas.filter(|replica| replica.role == EntityRole::Learner);
    learners.map(|replica| replica.node.0).collect()
}

/// Every node in the metadata, and whether it accepts a connection now.
async fn known_nodes(
    context: &NodeContext,
    reached: &SingleFlight<ReachedNodes>,
) -> Vec<v1::KnownNode> {
    let (own, nodes) = (context.identity.node, context.directory.members());
    let others = nodes.iter().take(NODES_TRIED_MAX).filter(|node| node.id != own);
    let others = others.map(|node| (node.id, node.address.clone())).collect();
    let Ok(reached) = reached.get(probe_nodes(others)).await;
    let is_reachable = |id: NodeId| id == own || reached.contains(&id);
    let reported = nodes.iter().map(|node| v1::KnownNode {
        node_id: node.id.0,
        name: node.name.clone(),
        address: node.address.clone(),
        zone: node.zone.clone(),
        reachable: is_reachable(node.id),
        silent_seconds: match node.id == context.identity.node {
            true => 0,
            false => silence(context, node).as_secs(),
        },
    });
    reported.collect()
}

/// Returns the time since the last message or status report from a node. Raft messages alone are not enough: nodes that
/// share no active shard exchange none, whereas every node reports to the voters of `_system`.
fn silence(context: &NodeContext, node: &NodeEntity) -> Duration {
    let since_message = context.peers.unresponsive_for(node.store_id);
    context.planner.report_age(node.id).map_or(since_message, |age| age.min(since_message))
}

async fn probe_nodes(nodes: Vec<(NodeId, String)>) -> Result<ReachedNodes, Infallible> {
    let mut tries = JoinSet::new();
    for (id, address) in nodes {
        tries.spawn(async move { can_connect(&address).await.then_some(id) });
    }
    Ok(Arc::new(tries.join_all().await.into_iter().flatten().collect()))
}

async fn can_connect(address: &str) -> bool {
    let connecting = tokio::time::timeout(CONNECT_TIME_MAX, TcpStream::connect(address));
    matches!(connecting.await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use ledger_shard::Replica;
    use ledger_types::ReplicaId;

    use super::*;

    #[test]
    fn member_status_includes_lag() {
        let replica = Replica { replica_id: ReplicaId(1001), node: NodeId(4) };
        let member = MemberProgress { replica, matched: 90, is_active: true, snapshot_index: 80 };
        let reported = wire_member(&member, 100);
        assert_eq!((reported.node_id, reported.incarnation, reported.matched_index), (4, 1001, 90));
        assert_eq!(
            (reported.lag_entries, reported.is_active, reported.snapshot_index),
            (10, true, 80)
        );
        // The leader's last index is sampled first and may be below the member's index; the lag must not underflow.
        assert_eq!(wire_member(&member, 80).lag_entries, 0);
    }

    #[test]
    fn joint_configuration_reports_both_voter_sets() {
        let (voters, voters_outgoing) = (vec![2, 3, 1001], vec![1, 2, 3]);
        let (learners, learners_next) = (vec![1002], vec![1]);
        let conf = ConfState { voters, learners, voters_outgoing, learners_next, epoch: 0 };
        let reported = wire_configuration(&conf);
        assert_eq!((reported.voters, reported.learners), (conf.voters, conf.learners));
        assert_eq!(reported.voters_outgoing, conf.voters_outgoing);
        assert_eq!(reported.learners_next, conf.learners_next);
    }

    #[test]
    fn age_is_whole_seconds_and_never_negative() {
        assert_eq!(age_seconds(10_999_999_999, 1_000_000_000), 9);
        assert_eq!(age_seconds(10, 0), 0);
        assert_eq!(age_seconds(10, 20), 0);
    }
}
