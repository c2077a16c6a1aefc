//! `RecoverQuorum` and `RecoverDirectory`: recovery from the permanent loss of a quorum.
//!
//! An unresponsive node is treated as lost only after an operator has confirmed it.

use std::collections::BTreeSet;
use std::time::Duration;

use ledger_meta::commands::SystemCommand;
use ledger_meta::controllers::quorum_recovery::{
    LostShard, Survivor, recover_quorum, recover_system,
};
use ledger_meta::planner::PlanBlocker;
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::{VaultRow, wall_clock_ns};
use ledger_types::{NodeId, VaultRef};
use tokio::time::timeout;
use tonic::{Request, Response};

use super::cluster_state::name_of;
use super::nodes;
use crate::api::admin::metadata_change::change_directory;
use crate::api::service::Api;
use crate::error::Failure;
use crate::listener::stream_permits::is_from_local_host;
use crate::routing::{Call, Owner, query_failure};

/// Timeout for the local metadata to catch up with the committed state.
const METADATA_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

impl Api {
    pub(crate) async fn recover_quorum(
        &self,
        request: Request<v1::RecoverQuorumRequest>,
    ) -> Result<Response<v1::RecoverQuorumResponse>, Failure> {
        let is_from_local_host = is_from_local_host(request.extensions());
        let (call, message) = Call::begin(&self.slot, request)?;
        let lost = nodes(&message.node_ids)?;
        let is_confirmed = !message.cluster_id.is_empty();
        if is_confirmed {
            check_cluster(&call, &message.cluster_id)?;
            check_local_caller(is_from_local_host || call.forwarder.is_some())?;
        }
        let local = |owner| recover_locally(&call, owner, &lost, is_confirmed);
        call.serve(method::RECOVER_QUORUM, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn recover_directory(
        &self,
        request: Request<v1::RecoverDirectoryRequest>,
    ) -> Result<Response<v1::RecoverDirectoryResponse>, Failure> {
        let is_from_local_host = is_from_local_host(request.extensions());
        let (call, message) = Call::begin(&self.slot, request)?;
        let lost = nodes(&message.node_ids)?;
        check_cluster(&call, &message.cluster_id)?;
        check_local_caller(is_from_local_host)?;
        let left = call.deadline.check()?;
        let wall_s = wall_clock_ns() / 1_000_000_000;
        let recovering = call.context.control.execute(move |cx| recover_system(cx, &lost, wall_s));
        let recovering = timeout(left, recovering);
        recovering.await.map_err(|_| Failure::Deadline)??;
        Ok(Response::new(v1::RecoverDirectoryResponse {}))
    }
}

/// Errors unless a request names this cluster.
fn check_cluster(call: &Call, cluster_id: &str) -> Result<(), Failure> {
    let own = call.context.identity.cluster.to_string();
    match cluster_id == own {
        true => Ok(()),
        false => Err(Failure::field("cluster_id", "cluster_id is not the ID of this cluster")),
    }
}

/// Errors unless the caller is on a node's host. Otherwise any client that can reach the port could cause a split brain
/// during a network partition.
fn check_local_caller(is_on_a_node: bool) -> Result<(), Failure> {
    if is_on_a_node { Ok(()) } else { Err(PlanBlocker::RemoteRequest.into()) }
}

async fn recover_locally(
    call: &Call,
    owner: Owner,
    lost: &BTreeSet<NodeId>,
    is_confirmed: bool,
) -> Result<v1::RecoverQuorumResponse, Failure> {
    let (context, lost) = (&call.context, lost.clone());
    let log_epoch = current_directory(call).await?.log_epoch;
    let planned = context.control.execute(move |cx| recover_quorum(cx, &lost, log_epoch));
    let (shards, command) = planned.await?;
    if is_confirmed {
        change_directory(call, owner, &SystemCommand::RecoverQuorum(command)).await?;
        current_directory(call).await?;
    }
    let recoveries = context.directory.copy.recoveries();
    Ok(v1::RecoverQuorumResponse {
        shards: shards.iter().map(|shard| wire_shard(call, shard)).collect(),
        unfinished: recoveries.iter().map(|recovery| recovery.shard.0).collect(),
    })
}

/// Waits until this node's copy of the metadata includes everything that is committed, and returns the tip.
async fn current_directory(call: &Call) -> Result<VaultRow, Failure> {
    let tip = call.context.reader.tip(VaultRef::SYSTEM).map_err(query_failure)?;
    match call.context.directory.wait_revision(tip.height, METADATA_WAIT_TIMEOUT).await {
        true => Ok(tip),
        false => Err(Failure::not_ready("the local copy of the metadata is stale")),
    }
}

fn wire_shard(call: &Call, lost: &LostShard) -> v1::RecoveredShard {
    let nodes = call.context.directory.copy.nodes();
    let survivor = |one: &Survivor| v1::SurvivingReplica {
        node: name_of(&nodes, one.node),
        last_term: one.log_end.term,
        last_index: one.log_end.index,
        last_command_unix_ns: one.log_end.command_ns,
    };
    v1::RecoveredShard {
        shard: lost.entity.id.0,
        vaults: call.context.directory.vault_count(lost.entity.id),
        survivors: lost.survivors.iter().map(survivor).collect(),
    }
}
