//! The confirmation phase of a vault move: every node of both shards reports the durable state of the released vaults.
//!
//! The target shard adopts the rows in place, so a node confirms only rows that would survive a crash.

use std::time::{Duration, Instant};

use ledger_meta::commands::vault_move::MovingVault;
use ledger_proto::internal::commands_client::CommandsClient;
use ledger_proto::internal::{
    ConfirmReleaseRequest, ConfirmReleaseResponse, ReleasedVault, ReleasingVault,
};
use ledger_shard::{Rejection, VaultRow};
use ledger_types::{NodeId, OwnerEpoch, ShardId, VaultRef};
use tokio::task::JoinSet;
use tonic::Request;

use crate::cluster::ClusterAccess;
use crate::shards::{persist, read_index};

/// Delay between retries on a shard that has no leader yet because it was hibernated.
const LEADER_PAUSE: Duration = Duration::from_millis(5);
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
const VAULTS_MAX: usize = ledger_meta::commands::vault_move::VAULTS_PER_MOVE_MAX;

/// The kind of confirmation request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Probe<'a> {
    /// A dry run: checks that each vault could be confirmed once released. The response lists no vaults.
    Ready(&'a [VaultRef]),
    /// Requests the state in which each vault was released.
    Released(&'a [MovingVault]),
}

impl Probe<'_> {
    fn vaults(self) -> Vec<ReleasingVault> {
        let requested = |vault: VaultRef, owner_epoch: u64| ReleasingVault {
            namespace: vault.namespace.0,
            vault: vault.vault.0,
            owner_epoch,
        };
        match self {
            Probe::Ready(vaults) => vaults.iter().map(|vault| requested(*vault, 0)).collect(),
            Probe::Released(vaults) => {
                vaults.iter().map(|moving| requested(moving.vault, moving.owner_epoch.0)).collect()
            }
        }
    }
}

/// The vault states on which all nodes agree.
#[derive(Debug)]
pub(super) struct Confirmation {
    pub(super) released: Vec<ReleasedVault>,
    /// Approximate total size of the vaults in bytes, on the node where it is largest. Measured only in a dry run.
    pub(super) bytes: u64,
}

/// Queries every node with a replica of the source shard. Errors unless all of them respond and agree.
pub(super) async fn confirm_everywhere(
    access: &ClusterAccess,
    source: ShardId,
    target: ShardId,
    probe: Probe<'_>,
    time_max: Duration,
) -> Result<Confirmation, String> {
    let shard = access.directory.copy.shard(source);
    let shard = shard.ok_or_else(|| format!("shard {source} no longer exists"))?;
    let request = ConfirmReleaseRequest {
        cluster_id: access.identity.cluster.0.to_vec(),
        store_id: access.identity.store.0.to_vec(),
        group: source.0,
        target: target.0,
        vaults: probe.vaults(),
        is_rehearsal: matches!(probe, Probe::Ready(_)),
    };
    let mut responses = JoinSet::new();
    for replica in &shard.replicas {
        let (access, node, request) = (access.clone(), replica.node, request.clone());
        responses.spawn(async move {
            let response = tokio::time::timeout(time_max, query(&access, node, request)).await;
            let response = response.unwrap_or_else(|_| Err("request timed out".to_owned()));
            response.map_err(|problem| format!("node {node} did not confirm: {problem}"))
        });
    }
    let mut agreed: Option<Confirmation> = None;
    while let Some(response) = responses.join_next().await {
        let response = response.map_err(|error| error.to_string())??;
        match &mut agreed {
            Some(before) if before.released != response.released => {
                return Err("the replicas disagree on the state of a vault".to_owned());
            }
            Some(before) => before.bytes = before.bytes.max(response.bytes),
            None => agreed = Some(response),
        }
    }
    agreed.ok_or_else(|| format!("shard {source} has no replicas"))
}

async fn query(
    access: &ClusterAccess,
    node: NodeId,
    request: ConfirmReleaseRequest,
) -> Result<Confirmation, String> {
    let expected = if request.is_rehearsal { 0 } else { request.vaults.len() };
    let response = if node == access.identity.node {
        confirm_release(access, request).await
    } else {
        let channel = access.channel_to(node).ok_or("its address is unknown")?;
        let mut request = Request::new(request);
        request.set_timeout(CONFIRM_TIMEOUT);
        let response = CommandsClient::new(channel).confirm_release(request).await;
        response.map_err(|status| status.message().to_owned())?.into_inner()
    };
    match response {
        ConfirmReleaseResponse { problem, .. } if !problem.is_empty() => Err(problem),
        ConfirmReleaseResponse { vaults: released, .. } if released.len() != expected => {
            Err("the response has the wrong number of vaults".to_owned())
        }
        ConfirmReleaseResponse { vaults: released, bytes, .. } => {
            Ok(Confirmation { released, bytes })
        }
    }
}

/// Handles a `ConfirmRelease` request from the leader of `_system`.
pub(crate) async fn confirm_release(
    access: &ClusterAccess,
    request: ConfirmReleaseRequest,
) -> ConfirmReleaseResponse {
    let vaults = match released_locally(access, &request).await {
        Ok(vaults) => vaults,
        Err(problem) => return ConfirmReleaseResponse { problem, ..Default::default() },
    };
    let measured = request.vaults.iter().filter(|_| request.is_rehearsal);
    let bytes =
        measured.map(|one| access.reader.vault_bytes(VaultRef::new(one.namespace, one.vault)));
    ConfirmReleaseResponse { problem: String::new(), vaults, bytes: bytes.sum() }
}

/// The local state of the vaults, once both shards have applied everything committed and the rows are durable.
async fn released_locally(
    access: &ClusterAccess,
    request: &ConfirmReleaseRequest,
) -> Result<Vec<ReleasedVault>, String> {
    #[cfg(feature = "failpoints")]
    fail::fail_point!("handover::confirm", |_| Err("at a fail point".to_owned()));
    if !access.knows(&request.cluster_id, &request.store_id) {
        return Err("the requesting node is not a known member".to_owned());
    }
    if request.vaults.len() > VAULTS_MAX {
        return Err(format!("too many vaults; the limit is {VAULTS_MAX}"));
    }
    #[cfg(feature = "failpoints")]
    if !request.is_rehearsal {
        fail::fail_point!("handover::confirm_released", |_| Err("at a fail point".to_owned()));
    }
    let source = ShardId(request.group);
    let (one, other) =
        tokio::join!(catch_up(access, source), catch_up(access, ShardId(request.target)));
    one.and(other)?;
    let mut released = Vec::with_capacity(request.vaults.len());
    for requested in &request.vaults {
        let vault = VaultRef::new(requested.namespace, requested.vault);
        let row = access.reader.tip(vault).map_err(|error| format!("vault {vault}: {error}"))?;
        if request.is_rehearsal {
            match blocker(&row, source) {
                Some(blocker) => return Err(format!("vault {vault} {blocker}")),
                None => continue,
            }
        }
        let epoch = OwnerEpoch(requested.owner_epoch);
        if !row.is_released || (row.owner, row.owner_epoch) != (source, epoch) {
            return Err(format!("vault {vault} is not released"));
        }
        released.push(ReleasedVault {
            height: row.height,
            block_hash: row.block_hash.0.to_vec(),
            log_root: row.log_root.0.to_vec(),
        });
    }
    // Syncing the log also makes all earlier writes durable, including these rows.
    match persist(&access.shards, Vec::new()).await {
        true => Ok(released),
        false => Err("the node is shutting down".to_owned()),
    }
}

/// Why the vault cannot be moved in its local state, if it cannot.
fn blocker(row: &VaultRow, source: ShardId) -> Option<&'static str> {
    // A vault that was released but never adopted may move, because it has no other way to get an owner.
    if row.owner != source {
        return Some("is owned by a different shard");
    }
    // A restore sends all blocks to the shard on which it started.
    row.status.is_closed().then_some("is being restored")
}

/// Wakes the local replica if necessary, and waits until it has applied everything committed before this call.
pub(in crate::cluster) async fn catch_up(
    access: &ClusterAccess,
    shard: ShardId,
) -> Result<(), String> {
    let started = Instant::now();
    loop {
        let Some(status) = access.shards.status(shard) else {
            return Err(format!("no local replica of shard {shard}"));
        };
        if status.is_hibernated {
            access.shards.wake(shard);
        }
        let remaining = CONFIRM_TIMEOUT.saturating_sub(started.elapsed());
        match read_index(&access.shards, shard, remaining).await {
            Ok(_) => return Ok(()),
            Err(Rejection::NotLeader(_) | Rejection::Busy) if !remaining.is_zero() => {
                tokio::time::sleep(LEADER_PAUSE).await;
            }
            Err(rejection) => {
                return Err(format!(
                    "the replica of shard {shard} failed to catch up: {rejection:?}"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ledger_shard::VaultStatus;

    use super::*;
    use crate::cluster::test_entities::vault_row;

    #[test]
    fn move_is_blocked_by_restore_or_other_owner() {
        let row = vault_row(1, 1);
        assert_eq!(blocker(&row, ShardId(1)), None);
        assert!(blocker(&row, ShardId(2)).is_some());
        let released = VaultRow { is_released: true, ..row.clone() };
        assert_eq!(blocker(&released, ShardId(1)), None, "nobody has adopted it");
        let restoring = VaultRow { status: VaultStatus::Restoring, ..row.clone() };
        assert_eq!(blocker(&restoring, ShardId(1)), Some("is being restored"));
        // Deleted vaults move too: otherwise no shard could be emptied.
        let deleted = VaultRow { status: VaultStatus::Deleted, ..row };
        assert_eq!(blocker(&deleted, ShardId(1)), None);
    }
}
