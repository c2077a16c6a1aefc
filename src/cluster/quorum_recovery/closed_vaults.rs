//! Checks whether vaults of a recovered shard are still closed, which means that they wait for their recovery blocks.
//!
//! It only reads the local replica; `reopening` opens the vaults.

use ledger_proof::system_entity::RecoveryEntity;
use ledger_shard::{VaultRow, VaultStatus};
use ledger_types::ShardId;

use super::recovery_of;
use crate::cluster::ClusterAccess;

/// The epoch of the shard's recovery if all vaults of the local replica are reopened; 0 otherwise.
pub(in crate::cluster) fn reopened_epoch(access: &ClusterAccess, shard: ShardId) -> u64 {
    let Some(recovery) = recovery_of(access, shard) else { return 0 };
    let status = access.shards.status(shard);
    let has_begun = status.is_some_and(|status| status.conf_state.epoch >= recovery.epoch)
        && access.shards.is_readable(shard);
    let is_reopened = || tokio::task::block_in_place(|| is_reopened(access, &recovery));
    if has_begun && is_reopened() { recovery.epoch } else { 0 }
}

/// True if no local vault waits for its recovery block, except corrupt ones, which cannot get one.
fn is_reopened(access: &ClusterAccess, recovery: &RecoveryEntity) -> bool {
    access.reader.owned_rows(recovery.shard).is_ok_and(|rows| {
        let mut closed = rows.iter().filter(|(_, row)| is_closed(row.as_ref(), recovery));
        closed.all(|(vault, _)| access.reader.is_corrupt(recovery.shard, *vault))
    })
}

/// True if the vault waits for its recovery block.
pub(super) fn is_closed(row: Option<&VaultRow>, recovery: &RecoveryEntity) -> bool {
    row.is_some_and(|row| {
        row.status == VaultStatus::Recovering && row.log_epoch == recovery.log_epoch
    })
}
