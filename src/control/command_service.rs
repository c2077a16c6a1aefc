//! The internal `Commands` gRPC service: control-plane proposals and state queries from peers.
//!
//! It checks the cluster ID and converts messages. [`ledger_meta::controllers::peer`] validates and handles them.

use std::sync::Arc;

use ledger_meta::commands::vault_move::MovingVault;
use ledger_meta::controllers::peer::PeerError;
use ledger_meta::controllers::{PeerRequest, PeerResponse, ReleaseProbe};
use ledger_proto::internal::commands_server::Commands;
use ledger_proto::internal::{
    ConfirmReleaseRequest, ConfirmReleaseResponse, DescribeReplicasRequest,
    DescribeReplicasResponse, DescribeVaultsRequest, DescribeVaultsResponse, ProposeOutcome,
    ProposeRequest, ProposeResponse,
};
use ledger_types::{OwnerEpoch, ShardId, StoreId, VaultRef};
use tonic::{Request, Response, Status};

use super::executor::Executor;
use super::runner::Runner;
use super::wire;
use crate::error::Failure;

/// Serves control-plane requests from peers.
pub struct CommandService {
    executor: Arc<Executor>,
}

impl CommandService {
    /// Creates the service for a node that is a member of a cluster.
    pub fn new(runner: &Runner) -> CommandService {
        CommandService { executor: runner.executor.clone() }
    }

    fn is_own(&self, cluster_id: &[u8]) -> bool {
        cluster_id == self.executor.node.access.identity.cluster.0
    }

    /// The sender's store; `None` if it belongs to another cluster. The IDs are not secret, so this is no
    /// authentication.
    fn sender(&self, cluster_id: &[u8], store_id: &[u8]) -> Option<StoreId> {
        StoreId::from_slice(store_id).filter(|_| self.is_own(cluster_id))
    }
}

#[tonic::async_trait]
impl Commands for CommandService {
    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeResponse>, Status> {
        let ProposeRequest { cluster_id, group, command, store_id } = request.into_inner();
        if !self.is_own(&cluster_id) {
            return Ok(Response::new(ProposeResponse {
                outcome: ProposeOutcome::OtherCluster.into(),
            }));
        }
        let request = PeerRequest::Propose { shard: ShardId(group), command };
        match self.executor.serve(self.sender(&cluster_id, &store_id), request).await {
            Ok(PeerResponse::Proposed(outcome)) => {
                Ok(Response::new(ProposeResponse { outcome: wire::write_outcome(outcome).into() }))
            }
            other => Err(failure(other).into()),
        }
    }

    async fn confirm_release(
        &self,
        request: Request<ConfirmReleaseRequest>,
    ) -> Result<Response<ConfirmReleaseResponse>, Status> {
        let message = request.into_inner();
        let vaults = message.vaults.iter().map(|one| MovingVault {
            vault: VaultRef::new(one.namespace, one.vault),
            owner_epoch: OwnerEpoch(one.owner_epoch),
        });
        let probe = match message.is_rehearsal {
            true => ReleaseProbe::Ready(vaults.map(|moving| moving.vault).collect()),
            false => ReleaseProbe::Released(vaults.collect()),
        };
        let (source, target) = (ShardId(message.group), ShardId(message.target));
        let request = PeerRequest::ConfirmRelease { source, target, probe };
        let sender = self.sender(&message.cluster_id, &message.store_id);
        Ok(Response::new(match self.executor.serve(sender, request).await {
            Ok(PeerResponse::Release(confirmation)) => ConfirmReleaseResponse {
                problem: String::new(),
                vaults: confirmation.released.into_iter().map(wire::write_released).collect(),
                bytes: confirmation.bytes,
            },
            Err(error) => {
                ConfirmReleaseResponse { problem: error.to_string(), ..Default::default() }
            }
            other => return Err(failure(other).into()),
        }))
    }

    async fn describe_replicas(
        &self,
        request: Request<DescribeReplicasRequest>,
    ) -> Result<Response<DescribeReplicasResponse>, Status> {
        let DescribeReplicasRequest { cluster_id, groups } = request.into_inner();
        if !self.is_own(&cluster_id) {
            let problem = "cluster_id belongs to a different cluster";
            return Err(Failure::field("cluster_id", problem).into());
        }
        let request = PeerRequest::DescribeReplicas(groups.into_iter().map(ShardId).collect());
        match self.executor.serve(None, request).await {
            Ok(PeerResponse::Replicas(replicas)) => {
                let replicas = replicas.into_iter().map(wire::write_replica).collect();
                Ok(Response::new(DescribeReplicasResponse { replicas }))
            }
            other => Err(failure(other).into()),
        }
    }

    async fn describe_vaults(
        &self,
        request: Request<DescribeVaultsRequest>,
    ) -> Result<Response<DescribeVaultsResponse>, Status> {
        let DescribeVaultsRequest { cluster_id, store_id, group, vaults } = request.into_inner();
        let vaults = vaults.iter().map(|one| VaultRef::new(one.namespace, one.vault)).collect();
        let request = PeerRequest::DescribeVaults { shard: ShardId(group), vaults };
        match self.executor.serve(self.sender(&cluster_id, &store_id), request).await {
            Ok(PeerResponse::Vaults(vaults)) => {
                let vaults = vaults.into_iter().map(wire::write_vault).collect();
                Ok(Response::new(DescribeVaultsResponse { vaults }))
            }
            other => Err(failure(other).into()),
        }
    }
}

/// The failure for a result that is not the expected response.
fn failure(result: Result<PeerResponse, PeerError>) -> Failure {
    match result {
        Err(error @ PeerError::UnknownSender) => Failure::field("store_id", error.to_string()),
        Err(error @ PeerError::TooMany { field, .. }) => Failure::field(field, error.to_string()),
        Err(PeerError::Unconfirmed(problem)) => Failure::not_ready(problem),
        Ok(_) => Failure::Internal("unexpected response type for a control-plane request"),
    }
}
