//! Row-level reads and writes, and ordering of the write-ahead log.
//!
//! Writes are serialized, as are syncs, and neither is attempted after a failure. The log therefore never has a gap,
//! after which everything would be lost in the next crash, even if it was synced.

use std::ops::Range;

use ledger_shard_core::rows::{VAULT_FAMILIES, split_vault_row_key, vault_range};
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::VaultRef;
use parking_lot::Mutex;
use rocksdb::{ColumnFamily, DB, ReadOptions, WriteBatch, WriteOptions};

use super::Store;
use super::error::{StoreError, StoreErrorKind};
use super::tips::{Tip, TipChanges};

impl Store {
    /// An empty batch with this initial capacity.
    pub(crate) fn batch(&self, bytes: usize) -> StoreBatch<'_> {
        let families = Family::ALL.map(|family| self.family(family));
        StoreBatch {
            store: self,
            families,
            batch: WriteBatch::with_capacity_bytes(bytes + 64),
            has_ranges: false,
            tips: TipChanges::default(),
        }
    }

    pub(crate) fn db(&self) -> &DB {
        &self.db
    }

    pub(crate) fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("every column family is opened with the database")
    }

    /// Writes rows in one batch, in order. They are in the operating system's buffer for the log when this returns, and
    /// durable after the next [`Store::sync`].
    pub fn write(&self, rows: &[RowWrite]) -> Result<u64, StoreError> {
        let mut batch = self.batch(rows.iter().map(row_bytes).sum());
        batch.extend(rows);
        batch.write()
    }

    /// Writes a batch of the state machine, like [`Store::write`]: deletes all rows of some vaults, then applies the
    /// other writes.
    pub(crate) fn write_applied(
        &self,
        erased: &[VaultRef],
        rows: &[RowWrite],
    ) -> Result<u64, StoreError> {
        let mut batch = self.batch(rows.iter().map(row_bytes).sum());
        for &vault in erased {
            VAULT_FAMILIES.into_iter().for_each(|family| batch.erase(family, vault));
        }
        batch.extend(rows);
        batch.write()
    }

    /// Visits the rows of a key range in order until `visit` returns false.
    pub(crate) fn scan(
        &self,
        mut options: ReadOptions,
        family: Family,
        range: Range<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        if range.start >= range.end {
            return Ok(());
        }
        options.set_iterate_range(range);
        let mut rows = self.db.raw_iterator_cf_opt(self.family(family), options);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            if !visit(key, value) {
                return Ok(());
            }
            rows.next();
        }
        rows.status().map_err(|error| self.classify("scan", error))
    }

    /// Makes everything written so far durable.
    pub fn sync(&self) -> Result<(), StoreError> {
        #[cfg(feature = "failpoints")]
        {
            fail::fail_point!("store::sync");
            fail::fail_point!("sabotage::unsynced_ack", |_| Ok(()));
        }
        self.log_gate
            .sync(|| self.db.flush_wal(true).map_err(|error| self.classify("sync the WAL", error)))
    }

    /// Writes rows in one batch and syncs it.
    pub(super) fn put_durably(
        &self,
        family: Family,
        rows: &[(&[u8], &[u8])],
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        for (key, value) in rows {
            batch.put_cf(self.family(family), key, value);
        }
        let mut options = WriteOptions::default();
        options.set_sync(true);
        self.log_gate.write(|| {
            self.db.write_opt(batch, &options).map_err(|error| self.classify("write", error))
        })
    }
}

fn row_bytes(row: &RowWrite) -> usize {
    24 + row.key.len() + row.value.as_ref().map_or(0, Vec::len)
}

/// True while fault injection makes this node acknowledge writes that are not durable.
#[cfg(feature = "failpoints")]
fn is_sabotaged() -> bool {
    fail::fail_point!("sabotage::early_ack", |_| true);
    false
}

/// An atomic write batch.
pub(crate) struct StoreBatch<'a> {
    store: &'a Store,
    families: [&'a ColumnFamily; Family::ALL.len()],
    batch: WriteBatch,
    has_ranges: bool,
    tips: TipChanges,
}

impl StoreBatch<'_> {
    pub(crate) fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.note_tip(family, key, Some(value));
        self.batch.put_cf(self.families[family as usize], key, value);
    }

    pub(crate) fn delete(&mut self, family: Family, key: &[u8]) {
        self.note_tip(family, key, None);
        self.batch.delete_cf(self.families[family as usize], key);
    }

    fn note_tip(&mut self, family: Family, key: &[u8], value: Option<&[u8]>) {
        if family == Family::Vaults
            && let Some(vault) = split_vault_row_key(key)
        {
            self.tips.rows.push((vault, value.map(Tip::from)));
        }
    }

    /// Deletes the rows `from <= key < to`.
    pub(crate) fn delete_range(&mut self, family: Family, from: &[u8], to: &[u8]) {
        self.has_ranges = true;
        if family == Family::Vaults {
            self.tips.has_range = true;
        }
        self.batch.delete_range_cf(self.families[family as usize], from, to);
    }

    /// Deletes a vault's rows. An empty range is skipped, because a range tombstone would slow down readers. An
    /// unreadable range counts as non-empty.
    pub(crate) fn erase(&mut self, family: Family, vault: VaultRef) {
        let ((from, to), mut is_empty) = (vault_range(vault), true);
        let read = self.store.scan(ReadOptions::default(), family, &from..&to, &mut |_, _| {
            is_empty = false;
            false
        });
        if !is_empty || read.is_err() {
            self.delete_range(family, &from, &to);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.batch.size_in_bytes()
    }

    pub(crate) fn extend(&mut self, rows: &[RowWrite]) {
        for row in rows {
            match &row.value {
                Some(value) => self.put(row.family, &row.key, value),
                None => self.delete(row.family, &row.key),
            }
        }
    }

    /// Writes the batch without a sync and returns its size in bytes.
    pub(crate) fn write(self) -> Result<u64, StoreError> {
        let bytes = self.batch.size_in_bytes() as u64;
        if !self.batch.is_empty() {
            let mut options = WriteOptions::default();
            // Rows of a column family are mostly in key order, so each is inserted near the last one. Range deletes are
            // stored separately from rows, and RocksDB's insert hint does not distinguish the two.
            options.set_memtable_insert_hint_per_batch(!self.has_ranges);
            #[cfg(feature = "failpoints")]
            options.disable_wal(is_sabotaged());
            let StoreBatch { store, batch, tips, .. } = self;
            store.log_gate.write(|| {
                let written =
                    store.tips.write_through(tips, || store.db.write_opt(batch, &options));
                written.map_err(|error| store.classify("write", error))
            })?;
        }
        Ok(bytes)
    }

    /// Writes the batch at low priority, bypassing the write-ahead log: a crash loses it unless its column families
    /// were flushed. Not for the `vaults` column family, whose rows are cached.
    pub(crate) fn write_unlogged(self) -> Result<(), StoreError> {
        if self.batch.is_empty() {
            return Ok(());
        }
        assert!(self.tips.is_empty(), "vault rows must not bypass the WAL");
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_low_pri(true);
        let written = self.store.db.write_opt(self.batch, &options);
        written.map_err(|error| self.store.classify("write without the WAL", error))
    }
}

/// Serializes access to the write-ahead log.
#[derive(Debug, Default)]
pub(super) struct LogGate {
    /// True once a write or sync of the write-ahead log has failed.
    has_failed: Mutex<bool>,
    /// Held during a sync; writes continue meanwhile.
    syncing: Mutex<()>,
}

impl LogGate {
    /// Writes to the log, one at a time.
    pub(super) fn write(
        &self,
        write: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut has_failed = self.has_failed.lock();
        reject_after(*has_failed)?;
        let written = write();
        *has_failed = written.is_err();
        written
    }

    /// Syncs the log, one at a time.
    pub(super) fn sync(
        &self,
        sync: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _only = self.syncing.lock();
        reject_after(*self.has_failed.lock())?;
        let synced = sync();
        *self.has_failed.lock() |= synced.is_err();
        synced?;
        // A concurrent write that failed may have left a gap before the data that this sync was to make durable.
        reject_after(*self.has_failed.lock())
    }
}

fn reject_after(has_failed: bool) -> Result<(), StoreError> {
    match has_failed {
        false => Ok(()),
        true => {
            let detail = "an earlier WAL write or sync failed".to_owned();
            Err(StoreError { doing: "write or sync", kind: StoreErrorKind::Transient, detail })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed() -> Result<(), StoreError> {
        let opened = DB::open_default("/dev/null/nowhere");
        opened.map(drop).map_err(|error| StoreError::classify("open", error))
    }

    #[test]
    fn log_gate_rejects_everything_after_a_failure() {
        let gate = LogGate::default();
        gate.write(|| Ok(())).unwrap();
        gate.sync(|| Ok(())).unwrap();
        gate.sync(failed).unwrap_err();
        gate.write(|| panic!("wrote after a failure")).unwrap_err();
        let gate = LogGate::default();
        gate.write(failed).unwrap_err();
        gate.sync(|| panic!("synced after a failure")).unwrap_err();
        // If a write fails during a sync, the sync fails too.
        let gate = LogGate::default();
        let during = || {
            gate.write(failed).unwrap_err();
            Ok(())
        };
        gate.sync(during).unwrap_err();
    }
}
