//! Quorum recovery: makes a surviving replica the sole member of a shard that has permanently lost its quorum.
//!
//! This module performs the on-disk steps, while the replica is stopped. Its membership changes only in the last step,
//! so after a crash nothing is lost and the steps are run again.

use std::collections::BTreeSet;

use ledger_proof::encoding::DecodeError;
use ledger_shard_core::apply::{Applier, ApplyOutput};
use ledger_shard_core::boot::ShardRowsError;
use ledger_shard_core::effects::ReplicaBoot;
use ledger_shard_core::entry::{EntryData, LogEntry};
use ledger_shard_core::query::{self, QueryError};
use ledger_shard_core::quorum_recovery::{QuorumRecovery, failing_vaults};
use ledger_shard_core::rows::{PromiseRow, ShardRow, promise_key, shard_row_key, vault_row_key};
use ledger_shard_core::view::{Family, RowWrite, StateView};
use ledger_types::{NodeId, VaultRef};
use parking_lot::Mutex;
use thiserror::Error;
use tracing::error;

use crate::apply_stage::{ApplyError, apply_or_restart};
use crate::boot::{BootError, load_shard, read_head};
use crate::fail_point;
use crate::log_sink::replace_log_prefix;
use crate::reads::StoreView;
use crate::snapshots::owned_vaults::owned_vaults;
use crate::snapshots::{SnapshotError, install_marker_key};
use crate::store::{Store, StoreError};

/// Entries that are applied as one batch.
const ENTRIES_PER_BATCH: usize = 1024;
/// Vaults whose rows are changed as one batch.
const VAULTS_PER_BATCH: usize = 1024;

/// A failed quorum recovery. The replica keeps its membership.
#[derive(Debug, Error)]
pub(crate) enum RecoveryError {
    /// The replica's rows cannot be read.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The shard's table of owned vaults cannot be read.
    #[error(transparent)]
    Vaults(#[from] SnapshotError),
    /// A vault's row is temporarily unreadable.
    #[error("failed to read vault row: {0}")]
    Vault(#[from] QueryError),
    /// A snapshot installation is unfinished.
    #[error("the replica has an unfinished snapshot installation")]
    Incomplete,
    /// The log tail cannot be applied.
    #[error("failed to apply log tail: {0}")]
    Apply(ApplyError),
    /// An entry of the log tail cannot be decoded.
    #[error("failed to decode log tail: {0}")]
    Entry(DecodeError),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<ShardRowsError> for RecoveryError {
    fn from(error: ShardRowsError) -> RecoveryError {
        RecoveryError::Boot(error.into())
    }
}

/// A replica undergoing quorum recovery.
pub(crate) struct RecoveringReplica<'a> {
    pub(crate) store: &'a Store,
    pub(crate) node: NodeId,
    /// The state machine, which must reload the changed rows.
    pub(crate) applier: &'a Mutex<Applier>,
    pub(crate) recovery: QuorumRecovery,
}

impl RecoveringReplica<'_> {
    /// Makes the replica the sole member of its shard. Returns false if it already is, or if the node has a different
    /// replica.
    pub(crate) fn run(&self) -> Result<bool, RecoveryError> {
        let replica = load_shard(self.store, self.node, self.recovery.shard)?;
        if !self.recovery.is_due(&replica) {
            return Ok(false);
        }
        if self.store.meta(&install_marker_key(self.recovery.shard))?.is_some() {
            return Err(RecoveryError::Incomplete);
        }
        fail_point!("recover::begun");
        self.apply_rest(&replica)?;
        fail_point!("recover::applied");
        self.close_vaults()?;
        fail_point!("recover::vaults");
        self.detach()?;
        fail_point!("recover::done");
        Ok(true)
    }

    /// Applies every entry of the log, whether it is known to be committed or not.
    fn apply_rest(&self, replica: &ReplicaBoot) -> Result<(), RecoveryError> {
        for entries in replica.entries.chunks(ENTRIES_PER_BATCH) {
            let error = match self.apply(replica, entries) {
                Ok(()) => continue,
                Err(RecoveryError::Apply(error)) if !error.is_transient() => error,
                Err(error) => return Err(error),
            };
            let corrupt = self.corrupt_vaults(replica, entries)?;
            if corrupt.is_empty() {
                return Err(RecoveryError::Apply(error));
            }
            error!(?corrupt, %error, "skipping unapplied commands of corrupt vaults");
            self.apply(replica, &self.without(entries, &corrupt)?)?;
        }
        Ok(())
    }

    /// Applies some entries as one batch.
    fn apply(&self, replica: &ReplicaBoot, entries: &[LogEntry]) -> Result<(), RecoveryError> {
        let committed = self.recovery.committed(replica, entries);
        let (mut applier, mut output) = (self.applier.lock(), ApplyOutput::default());
        let view = StoreView::live(self.store);
        let applied = apply_or_restart(&mut applier, |applier| {
            applier.apply(&[committed], &view, &mut output)
        });
        applied.map_err(RecoveryError::Apply)?;
        self.store.write_applied(&output.erased, &output.rows)?;
        applier.written();
        Ok(())
    }

    /// Finds the vaults whose commands in these entries fail to apply; any row that they need may be corrupt. Returns
    /// an error if the entries also fail without them.
    fn corrupt_vaults(
        &self,
        replica: &ReplicaBoot,
        entries: &[LogEntry],
    ) -> Result<BTreeSet<VaultRef>, RecoveryError> {
        let commands = entries.iter().filter_map(|entry| EntryData::decode(&entry.data).ok());
        let vaults = commands.flat_map(|data| data.commands).map(|command| command.vault);
        let all: BTreeSet<VaultRef> = vaults.collect();
        self.try_apply(replica, &self.without(entries, &all)?).map_err(RecoveryError::Apply)?;
        let vaults: Vec<VaultRef> = all.iter().copied().collect();
        failing_vaults(&vaults, |part| {
            let others = all.iter().filter(|vault| part.binary_search(vault).is_err());
            let entries = self.without(entries, &others.copied().collect())?;
            match self.try_apply(replica, &entries) {
                Err(error) if error.is_transient() => Err(RecoveryError::Apply(error)),
                tried => Ok(tried.is_err()),
            }
        })
    }

    /// Applies entries as a dry run, then resets the state machine's caches.
    fn try_apply(&self, replica: &ReplicaBoot, entries: &[LogEntry]) -> Result<(), ApplyError> {
        let committed = self.recovery.committed(replica, entries);
        let (mut applier, mut output) = (self.applier.lock(), ApplyOutput::default());
        let view = StoreView::live(self.store);
        let tried = apply_or_restart(&mut applier, |applier| {
            applier.apply(&[committed], &view, &mut output)
        });
        applier.restart();
        tried
    }

    /// Returns the entries with all commands for these vaults replaced by no-ops.
    fn without(
        &self,
        entries: &[LogEntry],
        vaults: &BTreeSet<VaultRef>,
    ) -> Result<Vec<LogEntry>, RecoveryError> {
        let rest = entries.iter().map(|entry| self.recovery.without(entry, vaults));
        let rest: Result<Vec<LogEntry>, DecodeError> = rest.collect();
        rest.map_err(RecoveryError::Entry)
    }

    /// Makes the shard's vaults reject writes until each has its recovery block.
    fn close_vaults(&self) -> Result<(), RecoveryError> {
        let view = StoreView::live(self.store);
        let vaults = owned_vaults(&view, self.recovery.shard)?;
        for vaults in vaults.chunks(VAULTS_PER_BATCH) {
            let mut applier = self.applier.lock();
            let mut rows = Vec::new();
            for &vault in vaults {
                let row = match query::stored_row(&view, vault) {
                    Ok(row) => row,
                    Err(QueryError::Fault(fault)) if fault.is_transient() => {
                        return Err(QueryError::Fault(fault).into());
                    }
                    // The vault is unusable regardless of its row, and must not block the others.
                    Err(error) => {
                        error!(%vault, %error, "failed to read vault; it remains unavailable");
                        continue;
                    }
                };
                if let Some(next) = self.recovery.vault_row(&row) {
                    let (family, key) = (Family::Vaults, vault_row_key(vault));
                    rows.push(RowWrite { family, key, value: Some(next.encode()) });
                }
            }
            self.store.write(&rows)?;
            applier.forget(self.recovery.shard, vaults);
        }
        Ok(())
    }

    /// Writes the new membership and an empty log. New members then receive a snapshot, and never replay entries that
    /// were applied without a quorum.
    fn detach(&self) -> Result<(), RecoveryError> {
        let shard = self.recovery.shard;
        let key = shard_row_key(shard);
        let mut applier = self.applier.lock();
        let (_, hard_state, local) = read_head(self.store, self.node, shard)?.after_applied();
        let value = StoreView::live(self.store).get(Family::Vaults, &key);
        let value = value.map_err(ShardRowsError::Read)?.unwrap_or_default();
        let row = ShardRow::decode(&value).map_err(|source| self.malformed(source))?;
        let mut batch = self.store.batch(0);
        replace_log_prefix(&mut batch, shard, &hard_state, &local);
        batch.put(Family::Vaults, &key, &self.recovery.shard_row(&row).encode());
        // The log may have lost entries. Peers would normally restore them before the replica votes again, but none
        // remain.
        let promise = PromiseRow { term: hard_state.term, lost_term: 0 };
        batch.put(Family::Meta, &promise_key(shard), &promise.encode());
        batch.write()?;
        self.store.sync()?;
        applier.forget(shard, &[]);
        Ok(())
    }

    fn malformed(&self, source: DecodeError) -> ShardRowsError {
        ShardRowsError::Row { shard: self.recovery.shard, source }
    }
}
