//! A write-through cache of vault rows, which hold each vault's tip (decision 0066).
//!
//! A cached row is always the one in the database: every write removes the rows that it changes before it starts, and
//! puts their new values back before it returns. The store does this itself, so it holds for apply, snapshot
//! installation, destruction and recovery alike.
//!
//! A vault's other rows change only in a batch with its vault row, or while it has none. A reader that finds the same
//! cache entry before and after its reads has therefore seen one state of the vault, as with a seqlock.

use std::collections::HashMap;
use std::sync::Arc;

use ledger_types::VaultRef;
use parking_lot::RwLock;

/// Maximum number of cached rows, about 6 MiB. A full cache is cleared, which costs each active vault one read.
const TIPS_MAX: usize = 16_384;

/// An encoded vault row.
pub(crate) type Tip = Arc<[u8]>;

/// Changes that a write batch makes to vault rows.
#[derive(Default)]
pub(super) struct TipChanges {
    /// The new rows in the order of the batch; `None` deletes one.
    pub(super) rows: Vec<(VaultRef, Option<Tip>)>,
    /// The write deletes a range, which may contain any row.
    pub(super) has_range: bool,
}

impl TipChanges {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && !self.has_range
    }
}

/// The rows of the vaults that were read recently.
#[derive(Default)]
pub(crate) struct TipCache(RwLock<Entries>);

#[derive(Default)]
struct Entries {
    tips: HashMap<VaultRef, Tip>,
    /// Incremented before and after each write of vault rows: odd while one is in progress.
    sequence: u64,
}

impl TipCache {
    /// A vault's row, from the cache or else from `load`; `None` if it has none. Propagates errors from `load`.
    pub(crate) fn get_or_load<E>(
        &self,
        vault: VaultRef,
        load: impl FnOnce() -> Result<Option<Vec<u8>>, E>,
    ) -> Result<Option<Tip>, E> {
        let sequence = {
            let entries = self.0.read();
            if let Some(tip) = entries.tips.get(&vault) {
                return Ok(Some(tip.clone()));
            }
            entries.sequence
        };
        let Some(tip) = load()?.map(Tip::from) else { return Ok(None) };
        let mut entries = self.0.write();
        // A concurrent write may have replaced the loaded row.
        if entries.sequence == sequence && sequence.is_multiple_of(2) {
            if entries.tips.len() >= TIPS_MAX {
                entries.tips.clear();
            }
            entries.tips.insert(vault, tip.clone());
        }
        Ok(Some(tip))
    }

    /// True if no write to the vault has started since `tip` was returned. False negatives are possible.
    pub(crate) fn is_current(&self, vault: VaultRef, tip: &Tip) -> bool {
        self.0.read().tips.get(&vault).is_some_and(|cached| Arc::ptr_eq(cached, tip))
    }

    /// Runs a database write that makes these changes. The caller serializes writes.
    pub(super) fn write_through<E>(
        &self,
        changes: TipChanges,
        write: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        if changes.is_empty() {
            return write();
        }
        let cached = self.begin_write(changes);
        let written = write();
        let mut entries = self.0.write();
        entries.sequence += 1;
        if written.is_ok() {
            entries.tips.extend(cached);
        }
        written
    }

    /// Evicts the changed rows, and returns the new values of those that were cached. Others are not added, so that
    /// vaults that are never read on this node use no memory.
    fn begin_write(&self, changes: TipChanges) -> Vec<(VaultRef, Tip)> {
        let mut entries = self.0.write();
        assert!(entries.sequence.is_multiple_of(2), "vault rows have one writer at a time");
        entries.sequence += 1;
        if changes.has_range {
            entries.tips.clear();
        }
        // Iterate in reverse, because the last write of a key wins.
        let rows = changes.rows.into_iter().rev();
        let cached = rows.filter(|(vault, _)| entries.tips.remove(vault).is_some());
        cached.filter_map(|(vault, tip)| Some((vault, tip?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vault() -> VaultRef {
        VaultRef::new(1, 1)
    }

    /// Reads the row while the database has `stored`.
    fn read(cache: &TipCache, stored: u8) -> Tip {
        cache.get_or_load(vault(), || Ok::<_, ()>(Some(vec![stored]))).unwrap().unwrap()
    }

    fn changes(rows: &[Option<u8>]) -> TipChanges {
        let rows = rows.iter().map(|row| (vault(), row.map(|byte| Tip::from([byte]))));
        TipChanges { rows: rows.collect(), has_range: false }
    }

    fn write(cache: &TipCache, changes: TipChanges) {
        cache.write_through(changes, || Ok::<_, ()>(())).unwrap();
    }

    #[test]
    fn write_publishes_the_last_value_of_a_row() {
        let cache = TipCache::default();
        let first = read(&cache, 1);
        assert!(cache.is_current(vault(), &first));
        write(&cache, changes(&[Some(2), None, Some(1)]));
        assert!(!cache.is_current(vault(), &first), "even an equal row invalidates a read");
        assert_eq!(*read(&cache, 99), [1], "it is served from memory");
    }

    #[test]
    fn deletion_and_failed_write_invalidate_the_row() {
        let cache = TipCache::default();
        read(&cache, 1);
        write(&cache, changes(&[Some(9), None]));
        assert_eq!(*read(&cache, 2), [2]);
        write(&cache, TipChanges { has_range: true, ..TipChanges::default() });
        assert_eq!(*read(&cache, 3), [3]);
        cache.write_through(changes(&[Some(9)]), || Err(())).unwrap_err();
        assert_eq!(*read(&cache, 4), [4]);
    }

    #[test]
    fn load_that_overlaps_a_write_is_not_cached() {
        let cache = TipCache::default();
        let around_write = || {
            write(&cache, changes(&[Some(2)]));
            Ok::<_, ()>(Some(vec![1]))
        };
        cache.get_or_load(vault(), around_write).unwrap();
        let before = read(&cache, 2);
        assert_eq!(*before, [2]);
        let during_write = || {
            assert!(!cache.is_current(vault(), &before));
            assert!(!cache.is_current(vault(), &read(&cache, 2)));
            Ok::<_, ()>(())
        };
        cache.write_through(changes(&[Some(3)]), during_write).unwrap();
    }

    #[test]
    fn cache_is_bounded() {
        let cache = TipCache::default();
        for number in 0..=TIPS_MAX as u64 {
            cache.get_or_load(VaultRef::new(1, number), || Ok::<_, ()>(Some(vec![0]))).unwrap();
        }
        assert!(cache.0.read().tips.len() <= TIPS_MAX);
    }
}
