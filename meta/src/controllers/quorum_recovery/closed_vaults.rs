//! Checks whether vaults of a recovered shard are still closed, which means that they wait for their recovery blocks.
//!
//! It only reads the local replica; `reopening` opens the vaults.

use ledger_proof::system_entity::RecoveryEntity;
use ledger_shard_core::rows::{VaultRow, VaultStatus};
use ledger_types::ShardId;

use crate::controllers::view::NodeView;

/// The epoch of the shard's recovery if all vaults of the local replica are reopened; 0 otherwise.
pub(in crate::controllers) fn reopened_epoch(node: &dyn NodeView, shard: ShardId) -> u64 {
    let Some((recovery, status)) = node.recovery(shard).zip(node.status(shard)) else { return 0 };
    let has_begun = status.conf_state.epoch >= recovery.epoch && status.is_readable();
    if has_begun && is_reopened(node, &recovery) { recovery.epoch } else { 0 }
}

/// True if no local vault waits for its recovery block, except corrupt ones, which cannot get one.
fn is_reopened(node: &dyn NodeView, recovery: &RecoveryEntity) -> bool {
    node.owned_rows(recovery.shard).is_ok_and(|rows| {
        let mut closed = rows.iter().filter(|(_, row)| is_closed(row.as_ref(), recovery));
        closed.all(|(vault, _)| node.is_corrupt(recovery.shard, *vault))
    })
}

/// True if the vault waits for its recovery block.
pub(super) fn is_closed(row: Option<&VaultRow>, recovery: &RecoveryEntity) -> bool {
    row.is_some_and(|row| {
        row.status == VaultStatus::Recovering && row.log_epoch == recovery.log_epoch
    })
}
