//! Confirms a step with a quorum of the shard's voters before `_system` records it.
//!
//! The steps are a completed membership change, a destroyed replica (confirmed by its own node), and a vault's
//! creation, deletion or adoption. Neither the reporting node nor the shard's leader is trusted alone. A recorded step
//! is never repeated, so a false report could delete replicas that still vote, or leave a vault without an owner
//! forever.

use std::sync::Arc;
use std::time::Duration;

use ledger_meta::commands::FIRST_OWNER_EPOCH;
use ledger_meta::commands::vault_move::VAULTS_PER_MOVE_MAX;
use ledger_proof::system_entity::ShardEntity;
use ledger_proto::internal::commands_client::CommandsClient;
use ledger_proto::internal::{
    DescribeReplicasRequest, DescribeVaultsRequest, DescribedReplica, DescribedVault, VaultNumber,
};
use ledger_shard::{QueryError, is_transient_error};
use ledger_types::{NodeId, OwnerEpoch, ReplicaId, ShardId, VaultRef};
use tokio::task::JoinSet;
use tonic::{Request, Status};
use tracing::debug;

use super::ClusterAccess;
use super::majority::{VoterSets, majority_agrees, quorum_agrees};
use super::quorum_recovery::{given_up_epoch, reopened_epoch};
use super::vault_move::catch_up;
use crate::error::Failure;

pub(super) const SHARDS_DESCRIBED_MAX: usize = 64;
const VAULTS_DESCRIBED_MAX: usize = VAULTS_PER_MOVE_MAX;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// True if a quorum of the shard's new voters reports exactly the new, non-joint configuration.
pub(super) async fn is_change_done(access: &ClusterAccess, entity: &ShardEntity) -> bool {
    let next = entity.replicas.iter().filter(|replica| replica.in_new_set);
    let mut voters: Vec<u64> = next.map(|replica| replica.replica_id.0).collect();
    voters.sort_unstable();
    new_voters_confirm(access, entity, move |found| found.voters == voters).await
}

/// True if a quorum of the shard's new voters responds with a replica state that satisfies the predicate.
pub(super) async fn new_voters_confirm(
    access: &ClusterAccess,
    entity: &ShardEntity,
    is_so: impl Fn(&DescribedReplica) -> bool + Clone + Send + 'static,
) -> bool {
    let next: Vec<_> = entity.replicas.iter().filter(|replica| replica.in_new_set).collect();
    let mut responses = JoinSet::new();
    for replica in &next {
        let (access, node, shard) = (access.clone(), replica.node, entity.id);
        let (replica_id, is_so) = (replica.replica_id.0, is_so.clone());
        let confirms = move |found: &DescribedReplica| {
            found.replica_id == replica_id && !found.is_gone && is_so(found)
        };
        responses.spawn(async move {
            probe_replicas(&access, node, &[shard])
                .await
                .is_some_and(|found| found.iter().all(confirms))
        });
    }
    majority_agrees(responses, next.len()).await
}

/// True if the node itself confirms that it has none of these replicas any more.
pub(super) async fn are_gone(
    access: &ClusterAccess,
    node: NodeId,
    replicas: &[(ShardId, ReplicaId)],
) -> bool {
    let shards: Vec<ShardId> = replicas.iter().map(|(shard, _)| *shard).collect();
    let Some(found) = probe_replicas(access, node, &shards).await else { return false };
    replicas.iter().zip(found).all(|((_, replica_id), found)| {
        found.is_gone || (found.replica_id != 0 && found.replica_id != replica_id.0)
    })
}

/// Requests a node's replica state for each shard, in order; `None` without a valid response.
pub(super) async fn probe_replicas(
    access: &ClusterAccess,
    node: NodeId,
    shards: &[ShardId],
) -> Option<Vec<DescribedReplica>> {
    if shards.len() > SHARDS_DESCRIBED_MAX {
        return None;
    }
    if node == access.identity.node {
        return Some(describe(access, shards));
    }
    let channel = access.channel_to(node)?;
    let mut request = Request::new(DescribeReplicasRequest {
        cluster_id: access.identity.cluster.0.to_vec(),
        groups: shards.iter().map(|shard| shard.0).collect(),
    });
    request.set_timeout(RESPONSE_TIMEOUT);
    let mut client = CommandsClient::new(channel);
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, client.describe_replicas(request)).await;
    let replicas = response.ok()?.ok()?.into_inner().replicas;
    (replicas.len() == shards.len()).then_some(replicas)
}

/// Handles `DescribeReplicas`. Errors if the sender belongs to another cluster or lists too many shards.
pub(super) fn serve_replica_probe(
    access: &ClusterAccess,
    request: &DescribeReplicasRequest,
) -> Result<Vec<DescribedReplica>, Status> {
    if request.cluster_id != access.identity.cluster.0 {
        return Err(
            Failure::field("cluster_id", "cluster_id belongs to a different cluster").into()
        );
    }
    let count = request.groups.len();
    if count > SHARDS_DESCRIBED_MAX {
        let problem = format!("groups has {count} shards; the limit is {SHARDS_DESCRIBED_MAX}");
        return Err(Failure::field("groups", problem).into());
    }
    let shards: Vec<ShardId> = request.groups.iter().copied().map(ShardId).collect();
    Ok(describe(access, &shards))
}

fn describe(access: &ClusterAccess, shards: &[ShardId]) -> Vec<DescribedReplica> {
    let node = access.identity.node;
    let one = |shard: &ShardId| {
        let status = access.shards.status(*shard);
        let conf = status.map(|status| status.conf_state.clone()).unwrap_or_default();
        let mut voters = if conf.voters_outgoing.is_empty() { conf.voters } else { Vec::new() };
        voters.sort_unstable();
        let end = access.reader.log_end(node, *shard);
        DescribedReplica {
            replica_id: access.reader.local_replica(node, *shard).map_or(0, |one| one.0),
            is_gone: access.reader.is_gone(*shard),
            voters,
            last_term: end.map_or(0, |end| end.term),
            last_index: end.map_or(0, |end| end.index),
            last_command_unix_ns: end.map_or(0, |end| end.command_ns),
            reopened_epoch: reopened_epoch(access, *shard),
        }
    };
    shards.iter().map(one).collect()
}

/// The expected state of a vault after its shard has applied a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct VaultStep {
    pub(super) vault: VaultRef,
    /// The vault has this owner epoch, or a later one.
    pub(super) owner_epoch: OwnerEpoch,
    /// True if the vault must also be deleted.
    pub(super) is_deleted: bool,
}

impl VaultStep {
    fn is_seen_in(&self, found: &DescribedVault) -> bool {
        found.owner_epoch >= self.owner_epoch.0 && (found.is_deleted || !self.is_deleted)
    }
}

/// True if a quorum of the shard's voters has applied all of these steps.
pub(super) async fn are_taken(access: &ClusterAccess, shard: ShardId, steps: &[VaultStep]) -> bool {
    let Some(entity) = access.directory.copy.shard(shard) else { return false };
    let voters = VoterSets::of(&entity);
    let steps: Arc<[VaultStep]> = steps.into();
    let mut responses = JoinSet::new();
    for node in voters.nodes() {
        let (access, steps) = (access.clone(), steps.clone());
        responses.spawn(async move {
            let found = probe_vaults(&access, node, shard, &steps).await.unwrap_or_default();
            let is_seen = steps.iter().zip(&found).all(|(step, found)| step.is_seen_in(found));
            (node, found.len() == steps.len() && is_seen)
        });
    }
    quorum_agrees(responses, |nodes| voters.has_majority(nodes)).await
}

/// Requests a node's state of each vault; `None` if it does not respond.
async fn probe_vaults(
    access: &ClusterAccess,
    node: NodeId,
    shard: ShardId,
    steps: &[VaultStep],
) -> Option<Vec<DescribedVault>> {
    let number = |step: &VaultStep| VaultNumber {
        namespace: step.vault.namespace.0,
        vault: step.vault.vault.0,
    };
    let request = DescribeVaultsRequest {
        cluster_id: access.identity.cluster.0.to_vec(),
        store_id: access.identity.store.0.to_vec(),
        group: shard.0,
        vaults: steps.iter().map(number).collect(),
    };
    if node == access.identity.node {
        return serve_vault_probe(access, &request).await.ok();
    }
    let channel = access.channel_to(node)?;
    let mut request = Request::new(request);
    request.set_timeout(RESPONSE_TIMEOUT);
    let mut client = CommandsClient::new(channel);
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, client.describe_vaults(request)).await;
    Some(response.ok()?.ok()?.into_inner().vaults)
}

/// Handles `DescribeVaults`. Errors if the sender is not a known member or lists too many vaults.
pub(super) async fn serve_vault_probe(
    access: &ClusterAccess,
    request: &DescribeVaultsRequest,
) -> Result<Vec<DescribedVault>, Status> {
    if !access.knows(&request.cluster_id, &request.store_id) {
        return Err(Failure::field(
            "store_id",
            "store_id does not belong to a member of this cluster",
        )
        .into());
    }
    let count = request.vaults.len();
    if count > VAULTS_DESCRIBED_MAX {
        let problem = format!("vaults has {count} vaults; the limit is {VAULTS_DESCRIBED_MAX}");
        return Err(Failure::field("vaults", problem).into());
    }
    // Stale rows can only under-report progress, so responding without catching up is safe.
    let shard = ShardId(request.group);
    if let Err(problem) = catch_up(access, shard).await {
        debug!(
            shard = request.group,
            problem, "failed to catch up; describing vaults from possibly stale local state"
        );
    }
    let describe = |requested: &VaultNumber| {
        let vault = VaultRef::new(requested.namespace, requested.vault);
        let found = match access.reader.tip(vault) {
            Ok(row) => DescribedVault {
                owner_epoch: row.owner_epoch.0,
                is_deleted: row.status.is_deleted(),
            },
            // The vault's row exists but is corrupt. Every vault has at least this owner epoch.
            Err(QueryError::Fault(fault)) if !is_transient_error(&fault.to_string()) => {
                DescribedVault { owner_epoch: FIRST_OWNER_EPOCH.0, is_deleted: false }
            }
            Err(_) => DescribedVault::default(),
        };
        let given_up = given_up_epoch(access, shard, vault).map_or(0, |epoch| epoch.0);
        DescribedVault { owner_epoch: found.owner_epoch.max(given_up), ..found }
    };
    Ok(request.vaults.iter().map(describe).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_is_seen_at_same_or_later_owner_epoch() {
        let step = |is_deleted| VaultStep {
            vault: VaultRef::new(1, 1),
            owner_epoch: OwnerEpoch(4),
            is_deleted,
        };
        let found = |owner_epoch, is_deleted| DescribedVault { owner_epoch, is_deleted };
        for (epoch, is_deleted, adopted, sealed) in [
            (0, false, false, false),
            (3, true, false, false),
            (4, false, true, false),
            (4, true, true, true),
            (5, true, true, true),
        ] {
            let found = found(epoch, is_deleted);
            assert_eq!(step(false).is_seen_in(&found), adopted, "{found:?}");
            assert_eq!(step(true).is_seen_in(&found), sealed, "{found:?}");
        }
    }
}
