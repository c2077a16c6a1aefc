//! Snapshot creation: writes a point-in-time copy of a shard's rows to files.
//!
//! This module defines which rows a snapshot contains, and their order. All rows come from a single RocksDB snapshot,
//! which is released as soon as the files are written.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use ledger_shard_core::effects::CreateSnapshot;
use ledger_shard_core::rows::{
    OwnedState, ShardRow, VAULT_FAMILIES, VaultRow, owned_rows_range, shard_row_key, vault_range,
    vault_row_key,
};
use ledger_shard_core::snapshot::{SnapshotId, SnapshotManifest};
use ledger_shard_core::view::{Family, StateView};
use ledger_types::{ClusterId, ShardId, VaultRef};

use super::error::SnapshotError;
use super::files::KeyValueWriter;
use super::owned_vaults::listed_vaults;
use crate::disk_space_tracker::DiskSpaceTracker;
use crate::fail_point;
use crate::reads::StoreView;
use crate::store::Store;

/// The id and the location of a new snapshot.
pub(super) struct SnapshotTarget {
    pub(super) id: SnapshotId,
    pub(super) cluster: ClusterId,
    /// The directory to create; must not exist.
    pub(super) directory: PathBuf,
    /// Target size of each file, in bytes.
    pub(super) file_target_bytes: u64,
}

/// Creates a snapshot for a replica. Every file is durable when this returns. Returns an error if the replica is not in
/// the snapshot's configuration, because Raft would reject the snapshot.
pub(super) fn create_snapshot(
    store: &Store,
    wanted: &CreateSnapshot,
    target: &SnapshotTarget,
    stop: &AtomicBool,
    disk_space: &DiskSpaceTracker,
) -> Result<SnapshotManifest, SnapshotError> {
    fail_point!("snapshot::cut_begin");
    let shard = wanted.shard;
    let view = StoreView::pinned(store);
    let corrupt = |detail: &str| SnapshotError::Corrupt { shard, detail: detail.to_owned() };
    let row = view.get(Family::Vaults, &shard_row_key(shard))?;
    let row = row.ok_or_else(|| corrupt("the shard row is missing"))?;
    let row = ShardRow::decode(&row).map_err(|error| corrupt(&error.to_string()))?;
    if !is_member(&row, wanted.to.replica_id.0) {
        let (replica, index) = (wanted.to.replica_id, row.applied_index);
        return Err(SnapshotError::NotAMember { shard, replica, index });
    }
    fs::create_dir_all(&target.directory)
        .map_err(SnapshotError::file("create", &target.directory))?;
    let out = KeyValueWriter::new(&target.directory, target.file_target_bytes);
    let mut writer = SnapshotRowWriter { view: &view, out, stop, disk_space };
    let vaults = writer.tables(shard, &row)?;
    for family in VAULT_FAMILIES {
        for &vault in &vaults {
            let (from, to) = vault_range(vault);
            writer.range(family, &from, &to)?;
        }
    }
    let files = writer.out.finish()?;
    fail_point!("snapshot::cut_done");
    let (id, cluster, sender) = (target.id, target.cluster, wanted.from);
    Ok(SnapshotManifest { id, cluster, shard, sender, row, files })
}

fn is_member(row: &ShardRow, id: u64) -> bool {
    let conf = &row.conf_state;
    let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    lists.iter().any(|ids| ids.contains(&id))
}

struct SnapshotRowWriter<'a> {
    view: &'a StoreView<'a>,
    out: KeyValueWriter<'a>,
    stop: &'a AtomicBool,
    disk_space: &'a DiskSpaceTracker,
}

impl SnapshotRowWriter<'_> {
    /// Writes the shard's row, its vaults' rows and its owned table; returns the vaults, in order. A released vault
    /// stays in the shard's snapshots until another shard has adopted it, because the metadata may still assign it
    /// back.
    fn tables(&mut self, shard: ShardId, row: &ShardRow) -> Result<Vec<VaultRef>, SnapshotError> {
        self.out.push(Family::Vaults, &shard_row_key(shard), &row.encode())?;
        let corrupt = |detail: String| SnapshotError::Corrupt { shard, detail };
        let mut vaults = Vec::new();
        for (vault, line) in listed_vaults(self.view, shard)? {
            let key = vault_row_key(vault);
            let value = self.view.get(Family::Vaults, &key)?;
            let row = value.as_deref().map(VaultRow::decode).transpose();
            let row = row.map_err(|error| corrupt(format!("vault {vault}: {error}")))?;
            match (line.state, row) {
                (_, Some(row)) if row.owner == shard => {}
                (OwnedState::Released, _) => continue,
                // An update of the vault row was lost. Applying more log entries cannot resolve this, unlike the next
                // case.
                (OwnedState::Active, Some(row)) if line.is_after(&row) => {
                    return Err(corrupt(format!("vault {vault} has the row of an earlier owner")));
                }
                (OwnedState::Active, Some(_)) => {
                    return Err(SnapshotError::LaterOwner { shard, vault });
                }
                (OwnedState::Active, None) => {}
            }
            let value = value.ok_or_else(|| corrupt(format!("vault {vault} has no row")))?;
            self.out.push(Family::Vaults, &key, &value)?;
            vaults.push(vault);
        }
        let (from, to) = owned_rows_range(shard);
        self.range(Family::Vaults, &from, &to)?;
        Ok(vaults)
    }

    fn range(&mut self, family: Family, from: &[u8], to: &[u8]) -> Result<(), SnapshotError> {
        let mut failed = None;
        self.view.scan_cold(family, from, to, &mut |key, value| {
            let pushed = match () {
                () if self.stop.load(Ordering::Relaxed) => Err(SnapshotError::Stopped),
                () if self.disk_space.is_locally_full() => Err(SnapshotError::DiskFull),
                () => self.out.push(family, key, value),
            };
            failed = pushed.err();
            failed.is_none()
        })?;
        failed.map_or(Ok(()), Err)
    }
}
