//! Tracks the keys of owned tables that were replaced as a whole, so that their entries can be found with point reads
//! while a corrupt block makes scans fail.
//!
//! Only the keys written since the replacement are recorded. Callers read the values, and must expect deleted keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;

use ledger_shard_core::rows::owned_rows_range;
use ledger_types::ShardId;
use parking_lot::Mutex;

/// The written keys of each replaced table, indexed by the table's first key.
#[derive(Debug, Default)]
pub(crate) struct ReplacedTables(Mutex<BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>>);

impl ReplacedTables {
    /// Records the tables that a written batch replaced (by first key) and the table entries that it wrote. Must be
    /// called before the next batch is written.
    pub(super) fn add(&self, replaced: Vec<Vec<u8>>, lines: Vec<Vec<u8>>) {
        let mut tables = self.0.lock();
        for first in replaced {
            tables.entry(first).or_default();
        }
        for key in lines {
            let mut before = tables.range_mut::<[u8], _>((Unbounded, Included(key.as_slice())));
            if let Some((first, lines)) = before.next_back()
                && key.starts_with(first)
            {
                lines.insert(key);
            }
        }
    }

    /// True if a shard's table was replaced.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.0.lock().contains_key(&owned_rows_range(shard).0)
    }

    /// A sorted superset of the keys that a shard's table has in a range; `None` if the table was not replaced.
    pub(crate) fn lines(&self, shard: ShardId, range: &Range<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
        let tables = self.0.lock();
        let lines = tables.get(&owned_rows_range(shard).0)?;
        Some(lines.iter().filter(|key| range.contains(*key)).cloned().collect())
    }

    /// Clears all records, once scans work again.
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }
}
