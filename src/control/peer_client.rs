//! Sends the requests of controllers to the `Commands` service of a peer.

use std::time::Duration;

use ledger_meta::controllers::{PeerRequest, PeerResponse, ReleaseConfirmation, ReleaseProbe};
use ledger_proto::internal::commands_client::CommandsClient;
use ledger_proto::internal::{
    ConfirmReleaseRequest, ConfirmReleaseResponse, DescribeReplicasRequest, DescribeVaultsRequest,
    ProposeRequest, ReleasingVault, VaultNumber,
};
use ledger_types::limits::REQUEST_BYTES_MAX;
use ledger_types::{NodeId, VaultRef};
use tonic::{Request, Response, Status};

use super::wire;
use crate::cluster::ClusterAccess;

/// Sends a request to another node. `timeout` is passed on as the gRPC deadline.
pub(super) async fn call(
    access: &ClusterAccess,
    node: NodeId,
    request: PeerRequest,
    timeout: Duration,
) -> Result<PeerResponse, String> {
    let channel = access.channel_to(node).ok_or("its address is unknown")?;
    let mut client = CommandsClient::new(channel).max_encoding_message_size(2 * REQUEST_BYTES_MAX);
    let (cluster_id, store_id) =
        (access.identity.cluster.0.to_vec(), access.identity.store.0.to_vec());
    Ok(match request {
        PeerRequest::Propose { shard, command } => {
            let message = ProposeRequest { cluster_id, store_id, group: shard.0, command };
            let response = message_of(client.propose(with_timeout(message, timeout)).await)?;
            PeerResponse::Proposed(wire::read_outcome(response.outcome()))
        }
        PeerRequest::DescribeReplicas(shards) => {
            let groups = shards.iter().map(|shard| shard.0).collect();
            let request = with_timeout(DescribeReplicasRequest { cluster_id, groups }, timeout);
            let replicas = message_of(client.describe_replicas(request).await)?.replicas;
            PeerResponse::Replicas(replicas.into_iter().map(wire::read_replica).collect())
        }
        PeerRequest::DescribeVaults { shard, vaults } => {
            let number =
                |one: &VaultRef| VaultNumber { namespace: one.namespace.0, vault: one.vault.0 };
            let vaults = vaults.iter().map(number).collect();
            let message = DescribeVaultsRequest { cluster_id, store_id, group: shard.0, vaults };
            let response =
                message_of(client.describe_vaults(with_timeout(message, timeout)).await)?;
            PeerResponse::Vaults(response.vaults.into_iter().map(wire::read_vault).collect())
        }
        PeerRequest::ConfirmRelease { source, target, probe } => {
            let message = ConfirmReleaseRequest {
                cluster_id,
                store_id,
                group: source.0,
                target: target.0,
                vaults: releasing_vaults(&probe),
                is_rehearsal: matches!(probe, ReleaseProbe::Ready(_)),
            };
            let response =
                message_of(client.confirm_release(with_timeout(message, timeout)).await)?;
            PeerResponse::Release(read_confirmation(response)?)
        }
    })
}

fn with_timeout<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

fn message_of<T>(response: Result<Response<T>, Status>) -> Result<T, String> {
    response.map(Response::into_inner).map_err(|status| status.message().to_owned())
}

fn releasing_vaults(probe: &ReleaseProbe) -> Vec<ReleasingVault> {
    let releasing = |vault: VaultRef, owner_epoch: u64| ReleasingVault {
        namespace: vault.namespace.0,
        vault: vault.vault.0,
        owner_epoch,
    };
    match probe {
        ReleaseProbe::Ready(vaults) => vaults.iter().map(|vault| releasing(*vault, 0)).collect(),
        ReleaseProbe::Released(vaults) => {
            vaults.iter().map(|moving| releasing(moving.vault, moving.owner_epoch.0)).collect()
        }
    }
}

fn read_confirmation(response: ConfirmReleaseResponse) -> Result<ReleaseConfirmation, String> {
    if !response.problem.is_empty() {
        return Err(response.problem);
    }
    let released: Option<_> = response.vaults.into_iter().map(wire::read_released).collect();
    let released = released.ok_or("the response has a malformed hash")?;
    Ok(ReleaseConfirmation { released, bytes: response.bytes })
}
