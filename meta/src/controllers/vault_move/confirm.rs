//! The confirmation phase of a vault move: every node of both shards reports the durable state of the released vaults.
//!
//! The target shard adopts the rows in place, so a node confirms only rows that would survive a crash.

use std::time::Duration;

use ledger_meta_commands::ReleasedTip;
use ledger_meta_commands::vault_move::MovingVault;
use ledger_shard_core::rows::VaultRow;
use ledger_types::{ShardId, VaultRef};

use crate::controllers::action::{
    PeerRequest, PeerResponse, ReleaseConfirmation, ReleaseProbe, ReleasedState, Request, Response,
};
use crate::controllers::metadata::read_barrier;
use crate::controllers::operation::{Context, Poll};
use crate::controllers::view::NodeView;

const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// Queries every node with a replica of the source shard. Errors unless all of them respond and agree. The size is that
/// on the node where it is largest.
pub(in crate::controllers) fn confirm_everywhere(
    cx: &mut Context<'_>,
    source: ShardId,
    target: ShardId,
    probe: &ReleaseProbe,
) -> Poll<Result<ReleaseConfirmation, String>> {
    let shard = cx.read(|node| node.directory().shard(source));
    let shard = try_ok!(shard.ok_or_else(|| format!("shard {source} no longer exists")));
    let expected = match probe {
        ReleaseProbe::Ready(_) => 0,
        ReleaseProbe::Released(vaults) => vaults.len(),
    };
    let mut responses = try_ok!(cx.try_all(&shard.replicas, |cx, replica| {
        let request = PeerRequest::ConfirmRelease { source, target, probe: probe.clone() };
        let node = replica.node;
        let problem = match cx.request(Request::Peer { node, request, timeout: CONFIRM_TIMEOUT })? {
            Response::Peer(Ok(PeerResponse::Release(one))) if one.released.len() == expected => {
                return Ok(Ok(one));
            }
            Response::Peer(Err(problem)) => problem,
            _ => "the response has the wrong number of vaults".to_owned(),
        };
        Ok(Err(format!("node {node} did not confirm: {problem}")))
    })?);
    let bytes = responses.iter().map(|response| response.bytes).max().unwrap_or(0);
    let last = try_ok!(responses.pop().ok_or_else(|| format!("shard {source} has no replicas")));
    if responses.iter().any(|response| response.released != last.released) {
        return Ok(Err("the replicas disagree on the state of a vault".to_owned()));
    }
    Ok(Ok(ReleaseConfirmation { bytes, ..last }))
}

/// The local state of the vaults, once both shards have applied everything committed and the rows are durable.
pub(in crate::controllers) fn confirm_locally(
    cx: &mut Context<'_>,
    source: ShardId,
    target: ShardId,
    probe: &ReleaseProbe,
) -> Poll<Result<ReleaseConfirmation, String>> {
    try_ok!(cx.try_all(&[source, target], |cx, shard| read_barrier(cx, *shard))?);
    let confirmation = try_ok!(cx.read(|node| read_confirmation(node, source, probe)));
    // The sync must follow the reads, so that it covers the rows that were read.
    Ok(cx.execute(Request::Sync)?.map(|()| confirmation))
}

fn read_confirmation(
    node: &dyn NodeView,
    source: ShardId,
    probe: &ReleaseProbe,
) -> Result<ReleaseConfirmation, String> {
    let tip = |vault: VaultRef| node.tip(vault).map_err(|error| format!("vault {vault}: {error}"));
    let mut confirmation = ReleaseConfirmation::default();
    match probe {
        ReleaseProbe::Ready(vaults) => {
            for &vault in vaults {
                if let Some(blocker) = blocker(&tip(vault)?, source) {
                    return Err(format!("vault {vault} {blocker}"));
                }
                confirmation.bytes += node.vault_bytes(vault);
            }
        }
        ReleaseProbe::Released(vaults) => {
            for &MovingVault { vault, owner_epoch } in vaults {
                let row = tip(vault)?;
                if !row.is_released || (row.owner, row.owner_epoch) != (source, owner_epoch) {
                    return Err(format!("vault {vault} is not released"));
                }
                let tip = ReleasedTip { height: row.height, block_hash: row.block_hash };
                confirmation.released.push(ReleasedState { tip, log_root: row.log_root });
            }
        }
    }
    Ok(confirmation)
}

/// Returns the reason why the vault's local state prevents a move, if any.
fn blocker(row: &VaultRow, source: ShardId) -> Option<&'static str> {
    // A vault that was released but never adopted may move, because it has no other way to get an owner.
    if row.owner != source {
        return Some("is owned by a different shard");
    }
    // A restore sends all blocks to the shard on which it started.
    row.status.is_closed().then_some("is being restored")
}

#[cfg(test)]
mod tests {
    use ledger_shard_core::rows::VaultStatus;

    use super::*;
    use crate::controllers::test_node::vault_row;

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
