//! A simulated disk: rows, unsynced batches and corrupt rows.
//!
//! A batch survives a crash completely or not at all, as in the real store, whose records have checksums. For the same
//! reason, reading a corrupt row always returns an error instead of bad data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ledger_proof::ReadFault;
use ledger_shard_core::rows::{VAULT_FAMILIES, vault_range};
use ledger_shard_core::view::{Family, RowWrite, StateView};
use ledger_types::VaultRef;

use crate::boot::delete;

/// The error for reading a corrupt row.
pub(crate) const CORRUPTION: ReadFault = ReadFault::Corrupt { what: "row checksum mismatch" };

/// A row's value before a batch changed it.
type PreviousRow = (Family, Vec<u8>, Option<Vec<u8>>);

#[derive(Clone)]
struct Batch {
    number: u64,
    before: Vec<PreviousRow>,
}

/// A node's rows, kept in memory.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    families: [BTreeMap<Vec<u8>, Vec<u8>>; 8],
    unsynced: VecDeque<Batch>,
    batches: u64,
    corrupt: BTreeSet<(Family, Vec<u8>)>,
}

impl Disk {
    /// Writes a batch: readable at once, durable after the next sync. Returns its number.
    pub(crate) fn write(&mut self, rows: impl IntoIterator<Item = RowWrite>) -> u64 {
        let before = rows.into_iter().map(|row| self.replace(row)).collect();
        self.batches += 1;
        self.unsynced.push_back(Batch { number: self.batches, before });
        self.batches
    }

    /// Writes an apply batch: deletes all rows of the `erased` vaults, then writes `rows`.
    pub(crate) fn write_applied(&mut self, erased: &[VaultRef], rows: Vec<RowWrite>) -> u64 {
        let mut batch = Vec::new();
        for &vault in erased {
            let (from, to) = vault_range(vault);
            for family in VAULT_FAMILIES {
                let gone = self.range(family, &from, &to).map(|(key, _)| key.to_vec());
                batch.extend(gone.map(|key| delete(family, key)));
            }
        }
        batch.extend(rows);
        self.write(batch)
    }

    /// Writes rows without the write-ahead log; they are durable at once, as after a flush. Only for rows that no
    /// unsynced batch has touched.
    pub(crate) fn write_flushed(&mut self, rows: impl IntoIterator<Item = RowWrite>) {
        rows.into_iter().for_each(|row| drop(self.replace(row)));
    }

    /// Writes a row, which clears any corruption. Returns the previous value.
    fn replace(&mut self, RowWrite { family, key, value }: RowWrite) -> PreviousRow {
        if !self.corrupt.is_empty() {
            self.corrupt.remove(&(family, key.clone()));
        }
        let rows = &mut self.families[family as usize];
        let before = match value {
            Some(value) => rows.insert(key.clone(), value),
            None => rows.remove(&key),
        };
        (family, key, before)
    }

    /// The number of the last batch.
    pub(crate) fn last_batch(&self) -> u64 {
        self.batches
    }

    /// Number of batches that are not durable.
    pub(crate) fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Marks everything up to this batch as durable.
    pub(crate) fn synced(&mut self, number: u64) {
        while self.unsynced.front().is_some_and(|batch| batch.number <= number) {
            self.unsynced.pop_front();
        }
    }

    /// Makes everything durable.
    pub(crate) fn sync(&mut self) {
        self.unsynced.clear();
    }

    /// Simulates a power loss: only the first `kept` of the unsynced batches survive. A row that is lost with its batch
    /// no longer counts as corrupt, since no read could detect it and no repair could replace it.
    pub(crate) fn crash(&mut self, kept: usize) {
        while self.unsynced.len() > kept {
            let batch = self.unsynced.pop_back().expect("just counted");
            for (family, key, value) in batch.before.into_iter().rev() {
                let rows = &mut self.families[family as usize];
                match value {
                    Some(value) => drop(rows.insert(key, value)),
                    None => drop(rows.remove(&key)),
                }
            }
        }
        self.unsynced.clear();
        let families = &self.families;
        self.corrupt.retain(|(family, key)| families[*family as usize].contains_key(key));
    }

    /// A row of these column families, selected by `pick`; `None` if there are none.
    pub(crate) fn any_row(&self, families: &[Family], pick: u64) -> Option<(Family, Vec<u8>)> {
        let rows = |family: Family| &self.families[family as usize];
        let count: usize = families.iter().map(|&family| rows(family).len()).sum();
        let mut place = (pick as usize).checked_rem(count)?;
        for &family in families {
            if let Some(key) = rows(family).keys().nth(place) {
                return Some((family, key.clone()));
            }
            place -= rows(family).len();
        }
        None
    }

    /// Flips bits in a row.
    pub(crate) fn corruption(&mut self, family: Family, key: Vec<u8>) {
        self.corrupt.insert((family, key));
    }

    /// Makes a corrupt row readable again, as after a transient read error.
    pub(crate) fn clear_corruption(&mut self, family: Family, key: Vec<u8>) {
        self.corrupt.remove(&(family, key));
    }

    /// The corrupt rows.
    pub(crate) fn corrupt(&self) -> impl Iterator<Item = (Family, &[u8])> {
        self.corrupt.iter().map(|(family, key)| (*family, key.as_slice()))
    }

    /// The last key of a range. Returns an error if its row is corrupt.
    pub(crate) fn last_key(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
    ) -> Result<Option<Vec<u8>>, ReadFault> {
        let Some((key, _)) = self.range(family, from, to).next_back() else { return Ok(None) };
        self.check(family, key)?;
        Ok(Some(key.to_vec()))
    }

    /// True if any row is corrupt, detected or not.
    pub(crate) fn is_corrupt(&self) -> bool {
        !self.corrupt.is_empty()
    }

    /// The rows in a key range, including corrupt ones.
    pub(crate) fn range<'a>(
        &'a self,
        family: Family,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        use std::ops::Bound::{Excluded, Included};
        let rows = &self.families[family as usize];
        let range = rows.range::<[u8], _>((Included(from), Excluded(to)));
        range.map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    fn check(&self, family: Family, key: &[u8]) -> Result<(), ReadFault> {
        if self.corrupt.is_empty() || !self.corrupt.contains(&(family, key.to_vec())) {
            return Ok(());
        }
        Err(CORRUPTION)
    }
}

impl StateView for Disk {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault> {
        self.check(family, key)?;
        Ok(self.families[family as usize].get(key).cloned())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        for (key, value) in self.range(family, from, to) {
            self.check(family, key)?;
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: u8, value: u8) -> RowWrite {
        RowWrite { family: Family::Raft, key: vec![key], value: Some(vec![value]) }
    }

    fn rows(disk: &Disk) -> Vec<(u8, u8)> {
        disk.range(Family::Raft, &[0], &[9]).map(|(key, value)| (key[0], value[0])).collect()
    }

    #[test]
    fn crash_keeps_a_prefix_of_whole_batches() {
        for kept in 0..=3 {
            let mut disk = Disk::default();
            let first = disk.write([put(1, 1), put(2, 1)]);
            disk.synced(first);
            disk.write([put(1, 2), put(1, 3), put(3, 1)]);
            disk.write([RowWrite { family: Family::Raft, key: vec![2], value: None }]);
            disk.write([put(2, 7)]);
            disk.crash(kept);
            let expected: &[&[(u8, u8)]] = &[
                &[(1, 1), (2, 1)],
                &[(1, 3), (2, 1), (3, 1)],
                &[(1, 3), (3, 1)],
                &[(1, 3), (2, 7), (3, 1)],
            ];
            assert_eq!(rows(&disk), expected[kept]);
            disk.crash(0);
            assert_eq!(rows(&disk), expected[kept], "what a crash left is durable");
        }
    }

    #[test]
    fn crash_restores_erased_vault() {
        let (vault, next) = (VaultRef::new(1, 7), VaultRef::new(1, 8));
        let row = |family, vault: VaultRef, value| {
            let key = [&vault.to_bytes()[..], &[5]].concat();
            RowWrite { family, key, value: Some(vec![value]) }
        };
        let mut disk = Disk::default();
        let all = VAULT_FAMILIES.into_iter().chain([Family::Vaults]);
        disk.write(all.flat_map(|family| [row(family, vault, 1), row(family, next, 1)]));
        disk.sync();
        let count = |disk: &Disk, vault: VaultRef| {
            let (from, to) = vault_range(vault);
            Family::ALL.map(|family| disk.range(family, &from, &to).count()).iter().sum::<usize>()
        };
        disk.write_applied(&[vault], vec![row(Family::Vaults, vault, 2)]);
        assert_eq!((count(&disk, vault), count(&disk, next)), (1, 6));
        disk.crash(0);
        assert_eq!((count(&disk, vault), count(&disk, next)), (6, 6));
    }

    #[test]
    fn corrupt_row_is_unreadable_until_rewritten() {
        let mut disk = Disk::default();
        assert_eq!(disk.any_row(&Family::ALL, 3), None);
        disk.write([put(1, 1), put(2, 1)]);
        disk.sync();
        let (family, key) = disk.any_row(&Family::ALL, 3).unwrap();
        disk.corruption(family, key);
        assert!(disk.is_corrupt());
        assert_eq!(disk.last_key(Family::Raft, &[0], &[9]), Err(CORRUPTION));
        assert_eq!(disk.get(Family::Raft, &[1]), Ok(Some(vec![1])));
        assert_eq!(disk.get(Family::Raft, &[2]), Err(CORRUPTION));
        assert!(disk.scan(Family::Raft, &[0], &[9], &mut |_, _| true).is_err());
        disk.write([put(2, 5)]);
        assert_eq!(disk.get(Family::Raft, &[2]), Ok(Some(vec![5])));
    }

    #[test]
    fn crash_clears_corruption_only_of_removed_rows() {
        let mut disk = Disk::default();
        disk.write([put(1, 1), put(2, 1)]);
        disk.sync();
        disk.write([put(2, 2), put(3, 1)]);
        for key in 1..=3 {
            disk.corruption(Family::Raft, vec![key]);
        }
        disk.crash(0);
        let corrupt: Vec<u8> = disk.corrupt().map(|(_, key)| key[0]).collect();
        assert_eq!(corrupt, [1, 2]);
        assert_eq!(disk.get(Family::Raft, &[3]), Ok(None));
    }
}
