//! Lists a store's shards, and the vaults in each shard's owned table. Does not read the vaults' own rows.

use ledger_proof::encoding::DecodeError;
use ledger_shard_core::rows::{
    OwnedRow, OwnedState, owned_row_key, owned_rows_range, raft_shard_range, shard_row_key,
    shard_rows_range, split_owned_row_key, split_shard_row_key,
};
use ledger_shard_core::view::{Family, StateView};
use ledger_types::{OwnerEpoch, ShardId, VaultRef};
use tracing::warn;

use super::error::SnapshotError;
use crate::reads::{StoreView, scan};
use crate::store::{Store, StoreError};

/// Returns the shards that have state rows, in ID order.
pub(crate) fn shards_with_state(store: &Store) -> Result<Vec<ShardId>, StoreError> {
    let mut shards = Vec::new();
    let (from, to) = shard_rows_range();
    scan(store, Family::Vaults, &from..&to, &mut |key, _| {
        shards.extend(split_shard_row_key(key));
        true
    })?;
    Ok(shards)
}

/// The shards with any row in the log, found by seeking from shard to shard.
pub(crate) fn shards_with_log(store: &Store) -> Result<Vec<ShardId>, StoreError> {
    let mut shards = Vec::new();
    let mut next = Some(ShardId(0));
    let (_, end) = raft_shard_range(ShardId(u64::MAX));
    while let Some(from) = next {
        let mut found = None;
        let (from, _) = raft_shard_range(from);
        scan(store, Family::Raft, &from..&end, &mut |key, _| {
            let number = key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
            found = number.map(ShardId);
            false
        })?;
        shards.extend(found);
        next = found.and_then(|shard| shard.0.checked_add(1)).map(ShardId);
    }
    Ok(shards)
}

/// The shards that have rows in the store.
#[derive(Default)]
pub(crate) struct StoredShards {
    /// Shards that have state rows, whether or not those are readable.
    pub(crate) with_state: Vec<ShardId>,
    /// Shards that have log rows but no state rows.
    pub(crate) orphans: Vec<ShardId>,
}

impl StoredShards {
    /// Finds the shards through either of the two column families in which each has rows. Returns an error if neither
    /// can be scanned completely.
    pub(crate) fn find(store: &Store) -> Result<StoredShards, StoreError> {
        match (shards_with_state(store), shards_with_log(store)) {
            (Ok(with_state), with_log) => {
                let mut orphans = with_log.unwrap_or_default();
                orphans.retain(|shard| with_state.binary_search(shard).is_err());
                Ok(StoredShards { with_state, orphans })
            }
            (Err(error), with_log) => {
                warn!(%error, "failed to scan shard rows; listing shards from their Raft logs");
                let view = StoreView::live(store);
                let is_there = |shard: &ShardId| {
                    !matches!(view.get(Family::Vaults, &shard_row_key(*shard)), Ok(None))
                };
                let (with_state, orphans) = with_log?.into_iter().partition(is_there);
                Ok(StoredShards { with_state, orphans })
            }
        }
    }
}

/// The vaults that a shard owns in a view, in order.
pub(crate) fn owned_vaults(
    view: &dyn StateView,
    shard: ShardId,
) -> Result<Vec<VaultRef>, SnapshotError> {
    let mut vaults = listed_vaults(view, shard)?;
    vaults.retain(|(_, owned)| owned.state == OwnedState::Active);
    Ok(vaults.into_iter().map(|(vault, _)| vault).collect())
}

/// Every vault in the shard's owned table, with its entry, in order.
pub(super) fn listed_vaults(
    view: &dyn StateView,
    shard: ShardId,
) -> Result<Vec<(VaultRef, OwnedRow)>, SnapshotError> {
    let (mut vaults, mut failed) = (Vec::new(), None);
    let (from, to) = owned_rows_range(shard);
    view.scan(Family::Vaults, &from, &to, &mut |key, value| {
        match split_owned_row(key, value) {
            Ok(line) => vaults.push(line),
            Err(error) => failed = Some(error),
        }
        failed.is_none()
    })?;
    match failed {
        None => Ok(vaults),
        Some(error) => Err(SnapshotError::Corrupt { shard, detail: error.to_string() }),
    }
}

/// The other local shard whose table lists the vault, and its ownership epoch; the latest if there are several.
/// Unreadable tables are skipped, since their shards are corrupt themselves.
pub(super) fn owner_besides(
    store: &Store,
    shard: ShardId,
    vault: VaultRef,
) -> Option<(ShardId, OwnerEpoch)> {
    let view = StoreView::live(store);
    let owned_by = |other: ShardId| -> Option<(ShardId, OwnerEpoch)> {
        let line = view.get(Family::Vaults, &owned_row_key(other, vault)).ok()??;
        let line = OwnedRow::decode(&line).ok()?;
        (line.state == OwnedState::Active).then_some((other, line.owner_epoch))
    };
    let shards = StoredShards::find(store).unwrap_or_default();
    let others = shards.with_state.into_iter().filter(|&other| other != shard);
    others.filter_map(owned_by).max_by_key(|&(_, epoch)| epoch)
}

/// The vault and the value of a row of an owned table.
pub(super) fn split_owned_row(
    key: &[u8],
    value: &[u8],
) -> Result<(VaultRef, OwnedRow), DecodeError> {
    let field = "owned row key";
    let vault = split_owned_row_key(key)
        .ok_or(DecodeError::Invalid { field, rule: "is tag, shard and vault" })?;
    Ok((vault, OwnedRow::decode(value)?))
}
