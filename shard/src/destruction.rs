//! Crash-safe deletion of a removed replica from the local disk.
//!
//! Writes the steps of [`ledger_shard_core::destruction`]. A durable marker lets the next startup resume an interrupted
//! deletion. Only the replica that the caller names is deleted, and only after it has stopped.

use std::sync::atomic::{AtomicBool, Ordering};

use ledger_shard_core::apply::Applier;
use ledger_shard_core::destruction::{
    DestructionStep, ReleasedVault, is_released, marked, marker, marker_key, next_step,
    stored_replica,
};
use ledger_shard_core::effects::StoppedReplica;
use ledger_shard_core::rows::vault_row_key;
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::{NodeId, ShardId};
use parking_lot::Mutex;
use tracing::info;

use crate::apply_stage::with_applier_locked;
use crate::boot::BootError;
use crate::fail_point;
use crate::reads::StoreView;
use crate::snapshots::{install_marker_key, remove_received};
use crate::store::{Store, StoreError};

/// The deletion of one replica, which is neither running nor queued in any stage.
pub(crate) struct Destruction<'a> {
    pub(crate) store: &'a Store,
    pub(crate) ended: StoppedReplica,
    /// The state machine that must evict the vaults from memory; `None` during startup.
    pub(crate) applier: Option<&'a Mutex<Applier>>,
}

impl Destruction<'_> {
    /// True if the store has exactly this replica. Otherwise it was destroyed before, and the rows may be those of a
    /// later one.
    pub(crate) fn is_due(&self, node: NodeId) -> bool {
        let view = StoreView::live(self.store);
        stored_replica(&view, node, self.ended.shard) == Some(self.ended.replica_id)
    }

    /// Deletes the replica and returns the number of vaults deleted, or `None` if `stop` was set; the next startup then
    /// resumes.
    pub(crate) fn run(&self, stop: &AtomicBool) -> Result<Option<usize>, StoreError> {
        self.store.write(&[marker(self.ended)])?;
        self.store.sync()?;
        fail_point!("destroy::marked");
        let mut vaults = 0;
        loop {
            match next_step(&StoreView::live(self.store), self.ended.shard) {
                DestructionStep::Vaults { erased, rows } => {
                    let write = || self.store.write_applied(&erased, &rows);
                    with_applier_locked(self.applier, self.ended.shard, &erased, write)?;
                    vaults += erased.len();
                    fail_point!("destroy::vaults");
                }
                DestructionStep::Last { ranges, rows } => {
                    with_applier_locked(self.applier, self.ended.shard, &[], || {
                        let mut batch = self.store.batch(0);
                        for (family, from, to) in &ranges {
                            batch.delete_range(*family, from, to);
                        }
                        batch.delete(Family::Meta, &install_marker_key(self.ended.shard));
                        batch.extend(&rows);
                        batch.write()
                    })?;
                    self.store.sync()?;
                    fail_point!("destroy::done");
                    return Ok(Some(vaults));
                }
            }
            if stop.load(Ordering::Relaxed) {
                return Ok(None);
            }
        }
    }
}

/// Deletes a vault that its shard has released, unless a local shard owns it.
pub(crate) fn delete_released(
    store: &Store,
    applier: &Mutex<Applier>,
    released: ReleasedVault,
) -> Result<(), StoreError> {
    let mut applier = applier.lock();
    if !is_released(&StoreView::live(store), released) {
        return Ok(());
    }
    let ReleasedVault { vault, shard, .. } = released;
    let row = RowWrite { family: Family::Vaults, key: vault_row_key(vault), value: None };
    store.write_applied(&[vault], &[row])?;
    applier.forget(shard, &[vault]);
    Ok(())
}

/// True while a shard's previous replica is being deleted.
pub(crate) fn is_marked(store: &Store, shard: ShardId) -> Result<bool, StoreError> {
    Ok(store.meta(&marker_key(shard))?.is_some())
}

/// Finishes every deletion that a crash or shutdown interrupted. Runs before any replica starts.
pub(crate) fn finish_marked(store: &Store) -> Result<(), BootError> {
    for ended in marked(&StoreView::live(store))? {
        remove_received(store.directory(), ended.shard)?;
        let vaults = Destruction { store, ended, applier: None }.run(&AtomicBool::new(false))?;
        let (shard, replica_id) = (ended.shard.0, ended.replica_id.0);
        info!(shard, replica_id, vaults, "finished interrupted deletion of removed replica");
    }
    Ok(())
}
