//! Confirms a step with a quorum of the shard's voters before `_system` records it.
//!
//! The steps are a completed membership change, a destroyed replica (confirmed by its own node), and a vault's
//! creation, deletion or adoption. Neither the reporting node nor the shard's leader is trusted alone. A recorded step
//! is never repeated, so a false report could delete replicas that still vote, or leave a vault without an owner
//! forever.

use std::time::Duration;

use ledger_proof::system_entity::{ShardEntity, ShardReplica};
use ledger_types::{NodeId, OwnerEpoch, ReplicaId, ShardId, VaultRef};

use super::action::{
    DescribedReplica, DescribedVault, PeerRequest, PeerResponse, Request, Response,
};
use super::operation::{Context, Poll};
use super::quorum::{VoterSets, is_majority};

/// Maximum number of shards in one probe.
pub(super) const SHARDS_DESCRIBED_MAX: usize = 64;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// True if a quorum of the shard's new voters reports exactly the new, non-joint configuration.
pub(super) fn is_change_done(cx: &mut Context<'_>, entity: &ShardEntity) -> Poll<bool> {
    let next = entity.replicas.iter().filter(|replica| replica.in_new_set);
    let mut voters: Vec<u64> = next.map(|replica| replica.replica_id.0).collect();
    voters.sort_unstable();
    new_voters_confirm(cx, entity, |found| found.voters == voters)
}

/// True if a quorum of the shard's new voters responds with a replica state that satisfies the predicate.
pub(super) fn new_voters_confirm(
    cx: &mut Context<'_>,
    entity: &ShardEntity,
    predicate: impl Fn(&DescribedReplica) -> bool,
) -> Poll<bool> {
    let next: Vec<&ShardReplica> = entity.replicas.iter().filter(|one| one.in_new_set).collect();
    let confirms = |cx: &mut Context<'_>, replica: &&ShardReplica| {
        let matches = |found: &DescribedReplica| {
            found.replica_id == Some(replica.replica_id) && !found.is_gone && predicate(found)
        };
        let found = probe_replicas(cx, replica.node, &[entity.id])?;
        Ok(found.is_some_and(|found| found.iter().all(matches)))
    };
    cx.quorum(&next, confirms, |confirmed| is_majority(confirmed.len(), next.len()))
}

/// True if the node itself confirms that it no longer has any of these replicas.
pub(super) fn are_gone(
    cx: &mut Context<'_>,
    node: NodeId,
    replicas: &[(ShardId, ReplicaId)],
) -> Poll<bool> {
    let shards: Vec<ShardId> = replicas.iter().map(|(shard, _)| *shard).collect();
    let Some(found) = probe_replicas(cx, node, &shards)? else { return Ok(false) };
    Ok(replicas.iter().zip(found).all(|((_, replica_id), found)| {
        found.is_gone || found.replica_id.is_some_and(|other| other != *replica_id)
    }))
}

/// Requests a node's replica state for each shard, in order; `None` without a valid response.
pub(super) fn probe_replicas(
    cx: &mut Context<'_>,
    node: NodeId,
    shards: &[ShardId],
) -> Poll<Option<Vec<DescribedReplica>>> {
    let request = PeerRequest::DescribeReplicas(shards.to_vec());
    Ok(match cx.request(Request::Peer { node, request, timeout: PROBE_TIMEOUT })? {
        Response::Peer(Ok(PeerResponse::Replicas(found))) if found.len() == shards.len() => {
            Some(found)
        }
        _ => None,
    })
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
        found.owner_epoch >= self.owner_epoch && (found.is_deleted || !self.is_deleted)
    }
}

/// True if a quorum of the shard's voters has applied all of these steps.
pub(super) fn are_applied(cx: &mut Context<'_>, shard: ShardId, steps: &[VaultStep]) -> Poll<bool> {
    let Some(entity) = cx.read(|node| node.directory().shard(shard)) else { return Ok(false) };
    let voters = VoterSets::of(&entity);
    let has_applied = |cx: &mut Context<'_>, &node: &NodeId| {
        let vaults = steps.iter().map(|step| step.vault).collect();
        let request = PeerRequest::DescribeVaults { shard, vaults };
        let response = cx.request(Request::Peer { node, request, timeout: PROBE_TIMEOUT })?;
        let Response::Peer(Ok(PeerResponse::Vaults(found))) = response else { return Ok(false) };
        let is_seen = steps.iter().zip(&found).all(|(step, found)| step.is_seen_in(found));
        Ok(found.len() == steps.len() && is_seen)
    };
    let nodes = Vec::from_iter(voters.nodes());
    cx.quorum(&nodes, has_applied, |nodes| {
        voters.has_majority(&nodes.into_iter().copied().collect())
    })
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
        let found =
            |epoch, is_deleted| DescribedVault { owner_epoch: OwnerEpoch(epoch), is_deleted };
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
