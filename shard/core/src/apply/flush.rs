//! Flushes a vault's state tree to pages and prunes old history.
//!
//! The history floor is the lowest height at which a vault can be read. Pruning raises it and deletes the rows that
//! only lower heights needed. It never deletes a row that a read at or above the floor uses, or that crash recovery
//! needs.

use ledger_proof::{PageWrite, ReadFault};
use ledger_types::VaultRef;

use super::loaded_vault::LoadedVault;
use crate::rows::{
    RetiredPage, TreeRow, VaultRow, history_key, retired_page_key, retired_page_range,
    split_tree_key, stored_vault_row, tree_anchor_key, tree_page_key,
};
use crate::stored::{Anchors, stored_body, superseded_by};
use crate::view::{Family, RowWrite, StateView};

impl LoadedVault {
    /// Writes the tree's dirty pages, then prunes obsolete rows. `view` must include the writes of all earlier batches,
    /// and the vault's row must be written in the same batch.
    pub(super) fn flush(
        &mut self,
        vault: VaultRef,
        history_blocks: Option<u64>,
        view: &dyn StateView,
        rows: &mut Vec<RowWrite>,
    ) -> Result<(), ReadFault> {
        let flushed_keys = self.keys_since_flush;
        self.flush_tree(vault, rows);
        let pruning = Pruning::new(vault, flushed_keys, view, rows);
        self.row.history_floor = pruning.raise_floor(&self.row, history_blocks)?;
        Ok(())
    }

    /// Writes the tree's dirty pages and records the new root (anchor). The previous root and its pages are kept for
    /// proofs at earlier heights.
    fn flush_tree(&mut self, vault: VaultRef, rows: &mut Vec<RowWrite>) {
        let retired_height = self.row.height;
        let mut put = |key, value| {
            rows.push(RowWrite { family: Family::Tree, key, value: Some(value) });
        };
        let anchor = self.tree.flush(self.row.height, |page| match page {
            PageWrite::Put { id, height, bytes } => {
                debug_assert!(
                    id != 0 && id != u64::MAX,
                    "these page IDs are reserved as key prefixes of other rows"
                );
                put(tree_page_key(vault, id, height), bytes);
            }
            PageWrite::Retire { id, height } => {
                let page = RetiredPage { retired_height, id, height };
                put(retired_page_key(vault, page), Vec::new());
            }
        });
        assert_eq!(
            (anchor.root, anchor.leaf_count),
            (self.row.state_root, self.row.state_keys),
            "the flushed tree is the one that the last block commits to"
        );
        let before = std::mem::replace(&mut self.row.tree_anchor, anchor);
        assert!(before.height <= self.row.height, "an anchor never moves back");
        // The genesis tree needs no stored root, because its only key is known.
        if before.height > 0 && before.height < self.row.height {
            put(tree_anchor_key(vault, before.height), before.encode());
        }
        self.keys_since_flush = 0;
    }
}

/// Delete budget of one flush. It rises to twice the number of flushed keys if that is larger, so that a vault is
/// pruned at least as fast as it grows. The rows of one block or one flush are deleted together and may exceed the
/// budget.
const DELETES_MIN: u64 = 1024;

/// How many heights below the tip stay readable: the smaller of the node's setting and the vault's retention, which
/// counts the tip itself. `None` keeps all.
fn heights_below_tip(of_node: Option<u64>, retention_blocks: u64) -> Option<u64> {
    let of_vault = retention_blocks.checked_sub(1);
    of_node.into_iter().chain(of_vault).min()
}

/// The deletions that follow one flush.
struct Pruning<'a> {
    vault: VaultRef,
    view: &'a dyn StateView,
    rows: &'a mut Vec<RowWrite>,
    /// Remaining delete budget, in rows.
    left: u64,
}

impl<'a> Pruning<'a> {
    /// Starts pruning after a flush of `flushed_keys` keys. `view` must include the writes of all earlier batches.
    fn new(
        vault: VaultRef,
        flushed_keys: u64,
        view: &'a dyn StateView,
        rows: &'a mut Vec<RowWrite>,
    ) -> Pruning<'a> {
        Pruning { vault, view, rows, left: DELETES_MIN.max(flushed_keys.saturating_mul(2)) }
    }

    /// Raises the floor as far as the vault's retention, this node's `history_blocks` and the delete budget allow.
    /// Returns the new floor, which never decreases.
    fn raise_floor(
        mut self,
        row: &VaultRow,
        history_blocks: Option<u64>,
    ) -> Result<u64, ReadFault> {
        let floor = row.history_floor;
        // `_system` is small, and everything that was once trusted must stay provable.
        let history_blocks = heights_below_tip(history_blocks, row.retention_blocks);
        let history_blocks = history_blocks.filter(|_| self.vault != VaultRef::SYSTEM);
        let Some(history_blocks) = history_blocks else { return Ok(floor) };
        // This batch's writes are not in the view yet; the next flush prunes them.
        let Some(stored) = stored_vault_row(self.view, self.vault)? else { return Ok(floor) };
        let target = row.height.saturating_sub(history_blocks).min(stored.height);
        let budget = self.left;
        let floor = self.delete_superseded_records(floor, target)?;
        self.left = budget;
        self.delete_old_pages(&stored, floor)?;
        Ok(floor)
    }

    /// Deletes superseded records block by block; returns the new floor. A record that block `h` superseded was last
    /// visible at `h - 1`. The keys come from the body, which is cheaper than an index row for each of them.
    fn delete_superseded_records(&mut self, floor: u64, target: u64) -> Result<u64, ReadFault> {
        let mut floor = floor;
        while floor < target && self.left > 0 {
            floor = floor.saturating_add(1);
            let superseded = superseded_by(&stored_body(self.view, self.vault, floor)?)?;
            self.left = self.left.saturating_sub(superseded.len().max(1) as u64);
            for (key, tx) in superseded {
                let key = history_key(self.vault, key.as_bytes(), floor, tx);
                self.delete(Family::History, key);
            }
        }
        Ok(floor)
    }

    /// Deletes the oldest flushed root (anchor) and the pages that only it references, as long as the next root also
    /// covers the history floor. Every retained root therefore keeps all its pages.
    fn delete_old_pages(&mut self, stored: &VaultRow, floor: u64) -> Result<(), ReadFault> {
        let anchors = Anchors { view: self.view, vault: self.vault, row: stored };
        let Some(mut oldest) = anchors.at_or_above(0)? else { return Ok(()) };
        while self.left > 0 && oldest.height < floor {
            let Some(next) = anchors.at_or_above(oldest.height.saturating_add(1))? else { break };
            if next.height > floor {
                break;
            }
            self.delete_retired_pages(next.height)?;
            self.delete(Family::Tree, tree_anchor_key(self.vault, oldest.height));
            oldest = next;
        }
        Ok(())
    }

    /// Deletes the pages that the flush at a height retired.
    fn delete_retired_pages(&mut self, height: u64) -> Result<(), ReadFault> {
        let (from, end) = retired_page_range(self.vault, height);
        let mut keys = Vec::new();
        self.view.scan(Family::Tree, &from, &end, &mut |key, _| {
            keys.push(key.to_vec());
            true
        })?;
        // Two deletes per page (the page and its retirement row), plus the anchor.
        let deletes = (keys.len() as u64).saturating_mul(2).saturating_add(1);
        self.left = self.left.saturating_sub(deletes);
        for key in keys {
            let Some(TreeRow::Retired(RetiredPage { id, height, .. })) = split_tree_key(&key)
            else {
                let what = "malformed key of a retired page";
                return Err(ReadFault::Corrupt { what });
            };
            self.delete(Family::Tree, tree_page_key(self.vault, id, height));
            self.delete(Family::Tree, key);
        }
        Ok(())
    }

    fn delete(&mut self, family: Family, key: Vec<u8>) {
        self.rows.push(RowWrite { family, key, value: None });
    }
}
