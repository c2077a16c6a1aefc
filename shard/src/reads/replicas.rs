//! Shard-level reads: local replicas, their vaults, and their size on disk.
//!
//! Sizes are estimated from SST file indexes, which is accurate enough to compare shards. An estimate reads no rows
//! except the shard's list of vaults.

use ledger_shard_core::query::{self, QueryError};
use ledger_shard_core::rows::{
    OwnedRow, PromiseRow, VAULT_FAMILIES, VaultRow, owned_row_key, promise_key,
    split_vault_row_key, vault_range, vault_rows_range,
};
use ledger_shard_core::view::{Family, StateView as _};
use ledger_types::{NodeId, ReplicaId, ShardId, StateKey, VaultRef};

use super::StateReader;
use crate::boot::{self, LogEnd};
use crate::snapshots::SnapshotError;
use crate::snapshots::owned_vaults::owned_vaults;

/// Maximum number of vaults measured per shard. The rest are extrapolated from the average.
const VAULTS_MEASURED_MAX: usize = 1_024;

impl StateReader {
    /// See [`crate::boot::local_replica`].
    pub fn local_replica(&self, node: NodeId, shard: ShardId) -> Option<ReplicaId> {
        boot::local_replica(&self.store, node, shard)
    }

    /// See [`crate::boot::log_end`]. A corrupt replica reports the shortest possible log, so that quorum recovery picks
    /// it only as a last resort.
    pub fn log_end(&self, node: NodeId, shard: ShardId) -> Option<LogEnd> {
        let end = boot::log_end(&self.store, node, shard)?;
        let shortest = LogEnd { term: 1, index: 0, command_ns: 0 };
        Some(if self.corruptions.holds(shard) { shortest } else { end })
    }

    /// True if the replica's log was reset, and may still lack entries that the replica had acknowledged. Also true if
    /// that cannot be determined.
    pub fn may_have_lost_entries(&self, node: NodeId, shard: ShardId) -> bool {
        let lost_term = match self.store.meta(&promise_key(shard)) {
            Ok(None) => 0,
            Ok(Some(row)) => PromiseRow::decode(&row).map_or(u64::MAX, |row| row.lost_term),
            Err(_) => return true,
        };
        lost_term > 0
            && boot::log_end(&self.store, node, shard).is_none_or(|end| end.term <= lost_term)
    }

    /// See [`crate::Store::corruption`].
    pub fn store_corruption(&self) -> Option<&str> {
        self.store.corruption()
    }

    /// See [`crate::boot::is_gone`].
    pub fn is_gone(&self, shard: ShardId) -> bool {
        boot::is_gone(&self.store, shard)
    }

    /// The vaults that a shard owns locally, in order. Returns an error if the store cannot be read or a row is
    /// malformed.
    pub fn owned_vaults(&self, shard: ShardId) -> Result<Vec<VaultRef>, SnapshotError> {
        owned_vaults(&self.view(), shard)
    }

    /// The vaults that a shard owns locally, with their rows. `None` stands for a missing or unreadable row. An
    /// unreadable row is reported as corruption and does not hide other vaults.
    pub fn owned_rows(
        &self,
        shard: ShardId,
    ) -> Result<Vec<(VaultRef, Option<VaultRow>)>, SnapshotError> {
        let view = self.view();
        let mut rows = Vec::new();
        for vault in owned_vaults(&view, shard)? {
            let row = match query::stored_row(&view, vault) {
                Ok(row) => Some(row),
                Err(QueryError::Fault(fault)) if fault.is_transient() => {
                    return Err(fault.into());
                }
                Err(QueryError::Fault(fault)) => {
                    self.corruptions.unreadable(shard, &format!("vault {vault}: {fault}"));
                    None
                }
                // A snapshot is being installed.
                Err(_) => None,
            };
            rows.push((vault, row));
        }
        Ok(rows)
    }

    /// The released vaults that no local shard has adopted since, with their rows. `None` stands for an undecodable
    /// row, which may belong to a released vault. The scan ends at the first corrupt block.
    pub fn released_rows(&self) -> Result<Vec<(VaultRef, Option<VaultRow>)>, SnapshotError> {
        let (view, (from, to)) = (self.view(), vault_rows_range());
        let mut rows = Vec::new();
        let scanned = view.scan(Family::Vaults, &from, &to, &mut |key, value| {
            let row = VaultRow::decode(value).ok();
            if let Some(vault) = split_vault_row_key(key)
                && row.as_ref().is_none_or(|row| row.is_released)
            {
                rows.push((vault, row));
            }
            true
        });
        match scanned {
            Err(fault) if fault.is_transient() => Err(fault.into()),
            _ => Ok(rows),
        }
    }

    /// True if a command for the vault would stop this shard's state machine: the vault's state is corrupt, or belongs
    /// to a previous owner. Blocks like [`StateReader::prove`].
    pub fn is_corrupt(&self, shard: ShardId, vault: VaultRef) -> bool {
        match self.prove(vault, &[StateKey::descriptor()], None) {
            Err(QueryError::Fault(fault)) => !fault.is_transient(),
            _ => self.is_of_earlier_owner(shard, vault),
        }
    }

    /// True if the shard has adopted the vault but the local row has a stale owner epoch. Reports this as
    /// corruption.
    fn is_of_earlier_owner(&self, shard: ShardId, vault: VaultRef) -> bool {
        let view = self.view();
        let line = view.get(Family::Vaults, &owned_row_key(shard, vault)).ok().flatten();
        let line = line.and_then(|line| OwnedRow::decode(&line).ok());
        let row = query::stored_row(&view, vault).ok();
        let is_so = line.zip(row).is_some_and(|(line, row)| line.is_after(&row));
        if is_so {
            let detail = format!("vault {vault} has the row of an earlier owner");
            self.corruptions.unreadable(shard, &detail);
        }
        is_so
    }

    /// Approximate bytes of a shard's vaults on this node, excluding its log and the most recent writes; 0 if its
    /// vaults cannot be listed.
    pub fn shard_bytes(&self, shard: ShardId) -> u64 {
        let Ok(vaults) = owned_vaults(&self.view(), shard) else { return 0 };
        let step = vaults.len().div_ceil(VAULTS_MEASURED_MAX).max(1);
        let sizes = vaults.iter().step_by(step).map(|vault| self.vault_bytes(*vault));
        let (count, bytes) = sizes
            .fold((0_u64, 0_u64), |(count, sum), bytes| (count + 1, sum.saturating_add(bytes)));
        (bytes / count.max(1)).saturating_mul(vaults.len() as u64)
    }

    /// Approximate bytes of a vault on this node, excluding the most recent writes.
    pub fn vault_bytes(&self, vault: VaultRef) -> u64 {
        let (from, to) = vault_range(vault);
        let sizes = VAULT_FAMILIES.map(|family| self.store.approximate_bytes(family, &from, &to));
        sizes.iter().sum()
    }
}
