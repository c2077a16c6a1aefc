//! `AdminService`: namespaces, vaults, nodes and maintenance.
//!
//! This file has the method table; the handlers are in the submodules.

pub(crate) mod cluster;
mod deletion;
mod expired;
mod feature_level;
mod health;
mod integrity;
mod leaders;
pub(crate) mod metadata_change;
mod namespaces;
mod organizations;
pub(super) mod report;
mod restore;
mod vault_page;
mod vault_snapshot;
pub(crate) mod vaults;

use ledger_proto::v1;
use ledger_proto::v1::admin_service_server::AdminService;
use tonic::{Request, Response, Status};

use crate::api::service::{Api, methods};
use crate::error::Failure;

/// Rejects a published RPC that this server does not implement. `why` names the alternative.
pub(crate) fn not_offered<A>(
    method: &'static str,
    why: &'static str,
) -> Result<Response<A>, Status> {
    Err(Failure::NotOffered { method, why }.into())
}

methods! {
    AdminService {
        create_namespace(v1::CreateNamespaceRequest) -> v1::CreateNamespaceResponse;
        delete_namespace(v1::DeleteNamespaceRequest) -> v1::DeleteNamespaceResponse;
        get_namespace(v1::GetNamespaceRequest) -> v1::GetNamespaceResponse;
        list_namespaces(v1::ListNamespacesRequest) -> v1::ListNamespacesResponse;
        create_vault(v1::CreateVaultRequest) -> v1::CreateVaultResponse;
        delete_vault(v1::DeleteVaultRequest) -> v1::DeleteVaultResponse;
        get_vault(v1::GetVaultRequest) -> v1::GetVaultResponse;
        list_vaults(v1::ListVaultsRequest) -> v1::ListVaultsResponse;
        get_cluster_info(v1::GetClusterInfoRequest) -> v1::GetClusterInfoResponse;
        get_node_info(v1::GetNodeInfoRequest) -> v1::GetNodeInfoResponse;
        create_snapshot(v1::CreateSnapshotRequest) -> v1::CreateSnapshotResponse;
        check_integrity(v1::CheckIntegrityRequest) -> v1::CheckIntegrityResponse;
        recover_vault(v1::RecoverVaultRequest) -> v1::RecoverVaultResponse;
        force_gc(v1::ForceGcRequest) -> v1::ForceGcResponse;
    }

    async fn join_cluster(
        &self,
        _request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterResponse>, Status> {
        let why = "nodes join automatically; start the node with LEDGER_PEERS set to members of the cluster";
        not_offered("AdminService/JoinCluster", why)
    }

    async fn leave_cluster(
        &self,
        _request: Request<v1::LeaveClusterRequest>,
    ) -> Result<Response<v1::LeaveClusterResponse>, Status> {
        let why = "use OperatorService/DecommissionNodes to remove a node";
        not_offered("AdminService/LeaveCluster", why)
    }

    async fn simulate_divergence(
        &self,
        _request: Request<v1::SimulateDivergenceRequest>,
    ) -> Result<Response<v1::SimulateDivergenceResponse>, Status> {
        let why = "divergence cannot be injected into a serving node";
        not_offered("AdminService/SimulateDivergence", why)
    }
}
