//! A pull-based cursor over a range of rows, built on a view that only supports scans.
//!
//! Rows are read in bounded chunks, and each row is read only once.

use std::collections::VecDeque;

use ledger_proof::ReadFault;

use crate::view::{Family, StateView};

/// Maximum number of rows per chunk.
const ROWS_PER_BATCH: usize = 1_024;
/// Bytes read per batch; the last row may exceed them.
const BATCH_BYTES: usize = 1 << 20;

/// A key and its value.
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// The rows of a range, in key order.
pub(super) struct RowCursor<'a> {
    view: &'a dyn StateView,
    family: Family,
    /// Start of the next scan, and end of the range.
    range: (Vec<u8>, Vec<u8>),
    rows: VecDeque<Row>,
    /// The range has no rows after `rows`.
    is_read: bool,
}

impl<'a> RowCursor<'a> {
    pub(super) fn new(
        view: &'a dyn StateView,
        family: Family,
        range: (Vec<u8>, Vec<u8>),
    ) -> RowCursor<'a> {
        RowCursor { view, family, range, rows: VecDeque::new(), is_read: false }
    }

    /// The next row; `None` at the end of the range.
    pub(super) fn next(&mut self) -> Result<Option<Row>, ReadFault> {
        self.fill()?;
        Ok(self.rows.pop_front())
    }

    /// Returns the value of the row with this key, skipping earlier rows. Keys must be requested in ascending order.
    pub(super) fn value_of(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault> {
        loop {
            self.fill()?;
            match self.rows.front() {
                Some((next, _)) if next.as_slice() < key => drop(self.rows.pop_front()),
                Some((next, _)) if next == key => {
                    return Ok(self.rows.pop_front().map(|(_, value)| value));
                }
                _ => return Ok(None),
            }
        }
    }

    /// True if no row is left.
    pub(super) fn is_at_end(&mut self) -> Result<bool, ReadFault> {
        self.fill()?;
        Ok(self.rows.is_empty())
    }

    fn fill(&mut self) -> Result<(), ReadFault> {
        if self.is_read || !self.rows.is_empty() {
            return Ok(());
        }
        let (rows, mut bytes) = (&mut self.rows, 0);
        let (from, to) = &mut self.range;
        let mut is_full = false;
        self.view.scan(self.family, from, to, &mut |key, value| {
            bytes += key.len() + value.len();
            rows.push_back((key.to_vec(), value.to_vec()));
            is_full = rows.len() >= ROWS_PER_BATCH || bytes >= BATCH_BYTES;
            !is_full
        })?;
        self.is_read = !is_full;
        if let Some((last, _)) = rows.back() {
            *from = [last, &[0][..]].concat();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::{MemoryRows, RowWrite};

    fn numbers(count: u32) -> MemoryRows {
        let mut rows = MemoryRows::default();
        rows.write((0..count).map(|number| RowWrite {
            family: Family::Blocks,
            key: number.to_be_bytes().to_vec(),
            value: Some(vec![7; 3]),
        }));
        rows
    }

    fn cursor(rows: &MemoryRows, to: u32) -> RowCursor<'_> {
        let range = (1u32.to_be_bytes().to_vec(), to.to_be_bytes().to_vec());
        RowCursor::new(rows, Family::Blocks, range)
    }

    #[test]
    fn cursor_returns_each_row_once_across_chunks() {
        for count in [1, 2, 1_024, 1_025, 1_026, 3_000] {
            let rows = numbers(count + 5);
            let mut cursor = cursor(&rows, count);
            for number in 1..count {
                let (key, value) = cursor.next().unwrap().expect("a row");
                assert_eq!((key, value), (number.to_be_bytes().to_vec(), vec![7; 3]));
            }
            assert_eq!((cursor.next(), cursor.is_at_end()), (Ok(None), Ok(true)));
        }
    }

    #[test]
    fn rows_are_found_by_ascending_keys() {
        let rows = numbers(3_000);
        let mut cursor = cursor(&rows, 2_500);
        for (key, is_there) in [(1, true), (1_500, true), (2_499, true), (2_600, false)] {
            let found = cursor.value_of(&u32::to_be_bytes(key)).unwrap();
            assert_eq!(found.is_some(), is_there, "{key}");
        }
        assert_eq!(cursor.is_at_end(), Ok(true));
    }
}
