//! The storage interface of the I/O-free core: consistent read views and row writes.
//!
//! The core depends only on this interface, so it runs on RocksDB in production and on in-memory rows in the simulator.

use std::collections::BTreeMap;

use ledger_proof::ReadFault;
use ledger_types::VaultRef;
use thiserror::Error;

pub use crate::rows::{Family, VAULT_FAMILIES};

/// Why a read fails.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum QueryError {
    #[error("unknown vault")]
    UnknownVault,
    #[error("height is not available; the available range is {floor} to {tip}")]
    HeightUnavailable { floor: u64, tip: u64 },
    #[error(
        "more than {keys_max} keys changed between height {height} and the nearest stored tree"
    )]
    TooManyChanges { height: u64, keys_max: usize },
    /// Stored state could not be read. Fatal to the replica.
    #[error(transparent)]
    Fault(#[from] ReadFault),
}

/// A consistent view of the rows. A read error is fatal to the replica, and is never returned as a command result.
pub trait StateView: Sync {
    /// The row's value, if the row is there.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault>;

    /// Returns the values of several rows of one column family, in the order of the keys.
    fn multi_get(
        &self,
        family: Family,
        keys: &[Vec<u8>],
    ) -> Result<Vec<Option<Vec<u8>>>, ReadFault> {
        keys.iter().map(|key| self.get(family, key)).collect()
    }

    /// Visits the rows with `from <= key < to` in key order until `visit` returns false.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault>;
}

/// Visits rows like [`StateView::scan`], until `visit` returns false or fails.
pub(crate) fn try_scan(
    view: &dyn StateView,
    family: Family,
    from: &[u8],
    to: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, ReadFault>,
) -> Result<(), ReadFault> {
    let mut ended = Ok(true);
    view.scan(family, from, to, &mut |key, row| {
        ended = visit(key, row);
        ended == Ok(true)
    })?;
    ended.map(|_| ())
}

/// A row to write: put if it has a value, delete otherwise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowWrite {
    /// Column family of the row.
    pub family: Family,
    /// The row's key.
    pub key: Vec<u8>,
    /// The new value, or `None` to delete.
    pub value: Option<Vec<u8>>,
}

/// Rows in memory with the store's semantics, for the simulator and tests.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct MemoryRows {
    rows: BTreeMap<(Family, Vec<u8>), Vec<u8>>,
}

impl MemoryRows {
    /// Applies a batch, in order.
    pub fn write(&mut self, batch: impl IntoIterator<Item = RowWrite>) {
        for row in batch {
            match row.value {
                Some(value) => self.rows.insert((row.family, row.key), value),
                None => self.rows.remove(&(row.family, row.key)),
            };
        }
    }

    /// Removes every row of these vaults except those of the `vaults` family, as [`crate::apply::ApplyOutput::erased`]
    /// requires.
    pub fn erase(&mut self, vaults: &[VaultRef]) {
        for &vault in vaults {
            let prefix = vault.to_bytes();
            self.rows.retain(|(family, key), _| {
                !(VAULT_FAMILIES.contains(family) && key.starts_with(&prefix))
            });
        }
    }

    /// Every row of a family, in key order.
    pub fn family(&self, family: Family) -> impl Iterator<Item = (&[u8], &[u8])> {
        let all = self.rows.iter().filter(move |((of, _), _)| *of == family);
        all.map(|((_, key), value)| (key.as_slice(), value.as_slice()))
    }
}

impl StateView for MemoryRows {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault> {
        Ok(self.rows.get(&(family, key.to_vec())).cloned())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let range = (family, from.to_vec())..(family, to.to_vec());
        for ((_, key), value) in self.rows.range(range) {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

/// A view in which one row is unreadable.
#[cfg(test)]
pub(crate) struct CorruptRows {
    pub rows: MemoryRows,
    /// The key of the unreadable row.
    pub corrupt: Vec<u8>,
}

#[cfg(test)]
impl StateView for CorruptRows {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault> {
        match key == self.corrupt {
            true => Err(ReadFault::Corrupt { what: "bad block" }),
            false => self.rows.get(family, key),
        }
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let mut is_met = false;
        self.rows.scan(family, from, to, &mut |key, value| {
            is_met = key == self.corrupt;
            !is_met && visit(key, value)
        })?;
        if is_met { Err(ReadFault::Corrupt { what: "bad block" }) } else { Ok(()) }
    }
}
