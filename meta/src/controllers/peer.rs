//! Serves the control-plane requests of peers.
//!
//! The caller checks that the sender belongs to this cluster. Everything else about a request is untrusted.

use ledger_meta_commands::FIRST_OWNER_EPOCH;
use ledger_meta_commands::vault_move::VAULTS_PER_MOVE_MAX;
use ledger_shard_core::query::QueryError;
use ledger_types::{OwnerEpoch, ShardId, StoreId, VaultRef};
use thiserror::Error;
use tracing::debug;

use super::action::{DescribedReplica, DescribedVault, PeerRequest, PeerResponse, ReleaseProbe};
use super::admission::admit;
use super::metadata::read_barrier;
use super::operation::{Context, Poll};
use super::probe::SHARDS_DESCRIBED_MAX;
use super::quorum_recovery::{given_up_epoch, reopened_epoch};
use super::vault_move::confirm_locally;
use super::view::NodeView;

/// Why a peer's request failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum PeerError {
    #[error("store_id does not belong to a member of this cluster")]
    UnknownSender,
    #[error("{field} has {count} items; the limit is {max}")]
    TooMany { field: &'static str, count: usize, max: usize },
    /// The node cannot confirm a vault move.
    #[error("{0}")]
    Unconfirmed(String),
}

/// Handles a request from the node with the store `sender`, which may be this one.
pub fn serve(
    cx: &mut Context<'_>,
    sender: Option<StoreId>,
    request: &PeerRequest,
) -> Poll<Result<PeerResponse, PeerError>> {
    try_ok!(cx.read(|node| validate(node, sender, request)));
    Ok(Ok(match request {
        PeerRequest::Propose { shard, command } => {
            PeerResponse::Proposed(admit(cx, sender, *shard, command)?)
        }
        PeerRequest::DescribeReplicas(shards) => PeerResponse::Replicas(
            cx.read(|node| shards.iter().map(|shard| describe_replica(node, *shard)).collect()),
        ),
        PeerRequest::DescribeVaults { shard, vaults } => {
            // Stale rows can only under-report progress, so responding without catching up is safe.
            if let Err(problem) = read_barrier(cx, *shard)? {
                cx.log(|| debug!(problem, "describing vaults from possibly stale local state"));
            }
            PeerResponse::Vaults(cx.read(|node| {
                vaults.iter().map(|vault| describe_vault(node, *shard, *vault)).collect()
            }))
        }
        PeerRequest::ConfirmRelease { source, target, probe } => {
            let confirmed = confirm_locally(cx, *source, *target, probe)?;
            PeerResponse::Release(try_ok!(confirmed.map_err(PeerError::Unconfirmed)))
        }
    }))
}

fn validate(
    node: &dyn NodeView,
    sender: Option<StoreId>,
    request: &PeerRequest,
) -> Result<(), PeerError> {
    let check_count = |field, count, max| match count <= max {
        true => Ok(()),
        false => Err(PeerError::TooMany { field, count, max }),
    };
    let vaults = match request {
        // Admission checks the sender, and lets it retry, because the local metadata may be stale.
        PeerRequest::Propose { .. } => return Ok(()),
        // Quorum recovery probes replicas while the metadata is unavailable, so any sender is accepted.
        PeerRequest::DescribeReplicas(shards) => {
            return check_count("groups", shards.len(), SHARDS_DESCRIBED_MAX);
        }
        PeerRequest::DescribeVaults { vaults, .. }
        | PeerRequest::ConfirmRelease { probe: ReleaseProbe::Ready(vaults), .. } => vaults.len(),
        PeerRequest::ConfirmRelease { probe: ReleaseProbe::Released(vaults), .. } => vaults.len(),
    };
    node.member(sender).ok_or(PeerError::UnknownSender)?;
    check_count("vaults", vaults, VAULTS_PER_MOVE_MAX)
}

fn describe_replica(node: &dyn NodeView, shard: ShardId) -> DescribedReplica {
    let conf = node.status(shard).map(|status| status.conf_state.clone()).unwrap_or_default();
    let mut voters = if conf.voters_outgoing.is_empty() { conf.voters } else { Vec::new() };
    voters.sort_unstable();
    DescribedReplica {
        replica_id: node.stored_replica(shard),
        is_gone: node.is_gone(shard),
        voters,
        log_end: node.log_end(shard).unwrap_or_default(),
        reopened_epoch: reopened_epoch(node, shard),
    }
}

fn describe_vault(node: &dyn NodeView, shard: ShardId, vault: VaultRef) -> DescribedVault {
    let (owner_epoch, is_deleted) = match node.tip(vault) {
        Ok(row) => (row.owner_epoch, row.status.is_deleted()),
        // The vault's row exists but is corrupt. Every vault has at least this owner epoch.
        Err(QueryError::Fault(fault)) if !fault.is_transient() => (FIRST_OWNER_EPOCH, false),
        Err(_) => (OwnerEpoch(0), false),
    };
    let given_up = given_up_epoch(node, shard, vault).unwrap_or(OwnerEpoch(0));
    DescribedVault { owner_epoch: owner_epoch.max(given_up), is_deleted }
}
