//! Implements [`StateView`] on RocksDB, and range scans over the current rows.

use std::ops::Range;

use ledger_proof::ReadFault;
use ledger_shard_core::view::{Family, StateView};
use rocksdb::{ReadOptions, Snapshot};

use crate::store::{Store, StoreError};

/// The rows of a store, as the state machine and readers see them.
pub struct StoreView<'a> {
    store: &'a Store,
    /// `None` for the current rows.
    snapshot: Option<Snapshot<'a>>,
}

impl<'a> StoreView<'a> {
    /// The current rows. Consistent only for a reader without concurrent writers, such as the apply stage, which is the
    /// only writer of what it reads.
    pub fn live(store: &'a Store) -> StoreView<'a> {
        StoreView { store, snapshot: None }
    }

    /// A RocksDB snapshot of the current rows. Drop it soon: a long-lived view delays compaction.
    pub fn pinned(store: &'a Store) -> StoreView<'a> {
        StoreView { store, snapshot: Some(store.db().snapshot()) }
    }

    /// Scans a long range without filling the block cache.
    pub(crate) fn scan_cold(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut options = self.options();
        options.fill_cache(false);
        self.store.scan(options, family, from..to, visit)
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        if let Some(snapshot) = &self.snapshot {
            options.set_snapshot(snapshot);
        }
        options
    }
}

impl StateView for StoreView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault> {
        injected_exhaustion(family)?;
        let found = self.store.db().get_cf_opt(self.store.family(family), key, &self.options());
        Ok(found.map_err(|error| self.store.classify("read", error))?)
    }

    fn multi_get(
        &self,
        family: Family,
        keys: &[Vec<u8>],
    ) -> Result<Vec<Option<Vec<u8>>>, ReadFault> {
        injected_exhaustion(family)?;
        let (handle, is_sorted) = (self.store.family(family), keys.is_sorted());
        let found = self.store.db();
        let found = found.batched_multi_get_cf_opt(handle, keys, is_sorted, &self.options());
        let values = found.into_iter().map(|one| one.map(|value| value.map(|row| row.to_vec())));
        Ok(values.collect::<Result<_, _>>().map_err(|error| self.store.classify("read", error))?)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        Ok(self.store.scan(self.options(), family, from..to, visit)?)
    }
}

/// Fail point that simulates file descriptor exhaustion for reads of one or all column families.
#[allow(clippy::unnecessary_wraps, reason = "it fails only with fail points")]
fn injected_exhaustion(_family: Family) -> Result<(), ReadFault> {
    #[cfg(feature = "failpoints")]
    {
        let is_meant = |only: Option<String>| only.is_none_or(|only| only == _family.name());
        if fail::eval("store::shortage", is_meant) == Some(true) {
            return Err(ReadFault::Io("Too many open files".to_owned()));
        }
    }
    Ok(())
}

/// Visits the current rows of a key range in order until `visit` returns false.
pub(crate) fn scan(
    store: &Store,
    family: Family,
    range: Range<&[u8]>,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), StoreError> {
    store.scan(ReadOptions::default(), family, range, visit)
}

/// Reads up to `bytes_max` bytes of rows to verify their checksums, bypassing the block cache. Returns the bytes read
/// and the key to resume from, if any.
pub(crate) fn read_fragment(
    store: &Store,
    family: Family,
    range: Range<&[u8]>,
    bytes_max: u64,
) -> Result<(u64, Option<Vec<u8>>), StoreError> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let (mut bytes, mut rest) = (0, None);
    store.scan(options, family, range, &mut |key, value| {
        if bytes >= bytes_max {
            rest = Some(key.to_vec());
            return false;
        }
        bytes += (key.len() + value.len()) as u64;
        true
    })?;
    Ok((bytes, rest))
}

/// The key of a range's first row, if it has one.
#[cfg(test)]
pub(crate) fn first_key(
    store: &Store,
    family: Family,
    range: Range<&[u8]>,
) -> Result<Option<Vec<u8>>, StoreError> {
    let mut first = None;
    scan(store, family, range, &mut |key, _| {
        first = Some(key.to_vec());
        false
    })?;
    Ok(first)
}

/// The key of a range's last row, if it has one.
pub(crate) fn last_key(
    store: &Store,
    family: Family,
    range: Range<&[u8]>,
) -> Result<Option<Vec<u8>>, StoreError> {
    if range.start >= range.end {
        return Ok(None);
    }
    let mut options = ReadOptions::default();
    options.set_iterate_range(range.clone());
    let mut rows = store.db().raw_iterator_cf_opt(store.family(family), options);
    rows.seek_to_last();
    let mut last = rows.key().map(<[u8]>::to_vec);
    if rows.status().is_err() {
        // A backward seek reads the first block of a file even if all its rows are deleted, and that block may be the
        // corrupt one. A forward scan skips it.
        last = None;
        scan(store, family, range, &mut |key, _| {
            last = Some(key.to_vec());
            true
        })?;
    }
    Ok(last)
}
