//! `OperatorService`: changes the nodes, shards and replication factor of a cluster.
//!
//! All nodes of a request are validated together before the metadata is changed, so a request is never applied in part.
//! Handlers do not wait for data to be copied: the planner makes the changes later.

pub(super) mod cluster_state;
mod recovery;

use std::collections::BTreeSet;

use ledger_meta::commands::{CreateShards, SystemCommand, SystemResult};
use ledger_meta::commands::{
    NodeIntent, SHARDS_PER_COMMAND_MAX, SetNodeState, SetReplicationFactor,
};
use ledger_meta::planner::PlanRequest;
use ledger_proof::system_entity::{NodeEntity, NodeState};
use ledger_proto::v1::operator_service_server::OperatorService;
use ledger_proto::{method, v1};
use ledger_types::limits::CLUSTER_NODES_MAX;
use ledger_types::{NodeId, ShardId, VaultRef};
use tonic::{Request, Response, Status};

use crate::api::admin::metadata_change::change_directory;
use crate::api::service::{Api, methods};
use crate::error::Failure;
use crate::routing::{Call, Owner};
use cluster_state::{plan, snapshot, wire_node, wire_shard, wire_wait};

/// Maximum number of data shards, the same as at bootstrap.
const DATA_SHARDS_MAX: usize = 10_000;

methods! {
    OperatorService {
        list_nodes(v1::ListNodesRequest) -> v1::ListNodesResponse;
        drain_nodes(v1::DrainNodesRequest) -> v1::DrainNodesResponse;
        decommission_nodes(v1::DecommissionNodesRequest) -> v1::DecommissionNodesResponse;
        list_shards(v1::ListShardsRequest) -> v1::ListShardsResponse;
        add_shards(v1::AddShardsRequest) -> v1::AddShardsResponse;
        set_replication_factor(v1::SetReplicationFactorRequest) -> v1::SetReplicationFactorResponse;
        recover_quorum(v1::RecoverQuorumRequest) -> v1::RecoverQuorumResponse;
        recover_directory(v1::RecoverDirectoryRequest) -> v1::RecoverDirectoryResponse;
    }
}

impl Api {
    pub(crate) async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let local = async |_| {
            let snapshot = snapshot(&call).await?;
            let led = snapshot.reports.led(snapshot.now);
            let is_listed =
                |node: &NodeEntity| message.include_removed || node.state != NodeState::Removed;
            let nodes = snapshot.metadata.nodes.iter().filter(|node| is_listed(node));
            let (status, now) = call.context.planner.status();
            let waits =
                status.waits.iter().map(|one| wire_wait(&snapshot.metadata.nodes, now, one));
            Ok(v1::ListNodesResponse {
                nodes: nodes.map(|node| wire_node(&snapshot, &led, node)).collect(),
                obstacles: status.blockers.iter().map(ToString::to_string).collect(),
                waits: waits.collect(),
            })
        };
        call.serve(method::LIST_NODES, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn drain_nodes(
        &self,
        request: Request<v1::DrainNodesRequest>,
    ) -> Result<Response<v1::DrainNodesResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let intent = if message.off { NodeIntent::Stay } else { NodeIntent::Drain };
        let change = NodeChange { intent, nodes: nodes(&message.node_ids)?, dry: message.dry_run };
        let local = async |owner| {
            Ok(v1::DrainNodesResponse { plan: Some(change.make(&call, owner).await?) })
        };
        call.serve(method::DRAIN_NODES, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn decommission_nodes(
        &self,
        request: Request<v1::DecommissionNodesRequest>,
    ) -> Result<Response<v1::DecommissionNodesResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let (nodes, dry) = (nodes(&message.node_ids)?, message.dry_run);
        let change = NodeChange { intent: NodeIntent::Decommission, nodes, dry };
        let local = async |owner| {
            Ok(v1::DecommissionNodesResponse { plan: Some(change.make(&call, owner).await?) })
        };
        call.serve(method::DECOMMISSION_NODES, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn list_shards(
        &self,
        request: Request<v1::ListShardsRequest>,
    ) -> Result<Response<v1::ListShardsResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let local =
            async |_| Ok(v1::ListShardsResponse { shards: shards_locally(&call, |_| true).await? });
        call.serve(method::LIST_SHARDS, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn add_shards(
        &self,
        request: Request<v1::AddShardsRequest>,
    ) -> Result<Response<v1::AddShardsResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        if !(1..=SHARDS_PER_COMMAND_MAX).contains(&message.count.into()) {
            let problem = format!("count must be from 1 to {SHARDS_PER_COMMAND_MAX}");
            return Err(Failure::field("count", problem));
        }
        let local = |owner| add_locally(&call, owner, message.count);
        call.serve(method::ADD_SHARDS, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn set_replication_factor(
        &self,
        request: Request<v1::SetReplicationFactorRequest>,
    ) -> Result<Response<v1::SetReplicationFactorResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let local = async |owner| {
            let factor = message.replication_factor;
            let request = PlanRequest::ReplicationFactor(factor as usize);
            let plan = plan(&snapshot(&call).await?, request).await?;
            if !message.dry_run {
                let factor = u8::try_from(factor).expect("the planner has checked it");
                let command = SystemCommand::SetReplicationFactor(SetReplicationFactor { factor });
                change_directory(&call, owner, &command).await?;
            }
            Ok(v1::SetReplicationFactorResponse { plan: Some(plan) })
        };
        call.serve(method::SET_REPLICATION_FACTOR, VaultRef::SYSTEM, message, local).await
    }
}

fn nodes(wire: &[u64]) -> Result<BTreeSet<NodeId>, Failure> {
    if wire.is_empty() {
        return Err(Failure::field("node_ids", "node_ids must not be empty"));
    }
    if wire.len() > CLUSTER_NODES_MAX {
        let limit = "cluster_nodes_max";
        return Err(Failure::limit("node_ids", limit, wire.len(), CLUSTER_NODES_MAX));
    }
    Ok(wire.iter().copied().map(NodeId).collect())
}

/// A requested state change for a set of nodes.
struct NodeChange {
    intent: NodeIntent,
    nodes: BTreeSet<NodeId>,
    dry: bool,
}

impl NodeChange {
    /// Records the change, unless it is blocked or a dry run. Returns the resulting plan.
    async fn make(&self, call: &Call, owner: Owner) -> Result<v1::MovePlan, Failure> {
        let request = match self.intent {
            NodeIntent::Stay => PlanRequest::None,
            NodeIntent::Drain => PlanRequest::Drain(self.nodes.clone()),
            NodeIntent::Decommission => PlanRequest::Decommission(self.nodes.clone()),
        };
        let plan = plan(&snapshot(call).await?, request).await?;
        if self.dry {
            return Ok(plan);
        }
        let (intent, nodes) = (self.intent, self.nodes.clone());
        let command = SystemCommand::SetNodeState(SetNodeState { intent, nodes });
        change_directory(call, owner, &command).await?;
        match intent {
            // Rebalancing is planned later, once the nodes can receive replicas.
            NodeIntent::Stay => Ok(v1::MovePlan { is_complete: true, ..v1::MovePlan::default() }),
            _ => Ok(plan),
        }
    }
}

async fn shards_locally(
    call: &Call,
    is_meant: impl Fn(ShardId) -> bool,
) -> Result<Vec<v1::OperatedShard>, Failure> {
    let snapshot = snapshot(call).await?;
    let (led, context) = (snapshot.reports.led(snapshot.now), &call.context);
    let shards = snapshot.metadata.shards.iter().filter(|shard| is_meant(shard.id));
    Ok(shards.map(|shard| wire_shard(&snapshot, &led, context, shard)).collect())
}

async fn add_locally(
    call: &Call,
    owner: Owner,
    count: u32,
) -> Result<v1::AddShardsResponse, Failure> {
    let snapshot = snapshot(call).await?;
    let existing =
        snapshot.metadata.shards.iter().filter(|shard| shard.id != ShardId::SYSTEM).count();
    let wanted = existing + count as usize;
    if wanted > DATA_SHARDS_MAX {
        return Err(Failure::limit("count", "data_shards_max", wanted, DATA_SHARDS_MAX));
    }
    let factor = snapshot.settings.replication_factor;
    let replication_factor = u8::try_from(factor).expect("the planner bounds it");
    // The command carries the total, which makes it idempotent.
    let count = u32::try_from(wanted).expect("below the limit");
    let command = SystemCommand::CreateShards(CreateShards { count, replication_factor });
    match change_directory(call, owner, &command).await? {
        SystemResult::ShardsReady { created, .. } => {
            let shards = shards_locally(call, |shard| created.contains(&shard)).await?;
            Ok(v1::AddShardsResponse { shards })
        }
        _ => Err(Failure::Internal("unexpected result type for creating shards")),
    }
}
