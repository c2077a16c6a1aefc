//! Typed reads of a vault's stored rows: its blocks and the keys that they changed, its block log, its state tree.
//!
//! Missing or malformed rows are reported as corruption. Nothing is written or cached here.

use std::collections::{BTreeMap, BTreeSet};

use ledger_proof::block_log::HEADER_LEN;
use ledger_proof::transaction::AppliedOperation;
use ledger_proof::{BlockHeader, LogNodes, ReadFault, Transaction, TreeAnchor, TreeStore, hash};
use ledger_types::{Digest, Operation, Outcome, StateKey, VaultRef};

use crate::apply::slots::state_keys;
use crate::rows::{
    LogNodeRow, RECORD_LEN, TreeRow, VaultRow, block_body_key, block_header_key,
    block_log_node_key, decode_body, latest_key, prefix_end, split_tree_key, tree_anchor_range,
    tree_page_key,
};
use crate::view::{Family, StateView};

/// How far below a height the search for the nearest tree flush starts, in blocks: the default flush interval.
const FIRST_STEP: u64 = 256;

/// The canonical bytes of a stored header.
pub(crate) fn stored_header_bytes(
    view: &dyn StateView,
    vault: VaultRef,
    height: u64,
) -> Result<[u8; HEADER_LEN], ReadFault> {
    let value = view.get(Family::Blocks, &block_header_key(vault, height))?;
    let missing = ReadFault::Corrupt { what: "block header is missing or has the wrong length" };
    value.and_then(|value| value.try_into().ok()).ok_or(missing)
}

pub(crate) fn stored_header(
    view: &dyn StateView,
    vault: VaultRef,
    height: u64,
) -> Result<BlockHeader, ReadFault> {
    let corrupt = |_| ReadFault::Corrupt { what: "malformed block header" };
    BlockHeader::decode(&stored_header_bytes(view, vault, height)?).map_err(corrupt)
}

pub(crate) fn stored_body(
    view: &dyn StateView,
    vault: VaultRef,
    height: u64,
) -> Result<Vec<u8>, ReadFault> {
    let value = view.get(Family::Blocks, &block_body_key(vault, height))?;
    value.ok_or(ReadFault::Corrupt { what: "block body is missing" })
}

/// The transactions in a body.
pub(crate) fn stored_transactions(body: &[u8]) -> Result<Vec<Transaction>, ReadFault> {
    let corrupt = |_| ReadFault::Corrupt { what: "malformed block body" };
    let transactions = decode_body(body).map_err(corrupt)?;
    transactions.into_iter().map(|bytes| Transaction::decode(bytes).map_err(corrupt)).collect()
}

/// Adds every key that the block with this body changed, and some that it only tried to change.
pub(crate) fn add_changed_keys(
    body: &[u8],
    keys: &mut BTreeSet<StateKey>,
) -> Result<(), ReadFault> {
    for transaction in stored_transactions(body)? {
        for applied in &transaction.operations {
            keys.extend(keys_of(applied));
        }
    }
    Ok(())
}

/// Returns the candidates for a block's history rows: each changed key with the last transaction that changed it. The
/// result is a superset of the existing rows: it also has keys that were absent before the block, and deletions that
/// may have removed an expired entity.
pub(crate) fn superseded_by(body: &[u8]) -> Result<Vec<(StateKey, u32)>, ReadFault> {
    let mut places: BTreeMap<StateKey, Vec<u32>> = BTreeMap::new();
    for (tx, transaction) in (0..).zip(stored_transactions(body)?) {
        for applied in &transaction.operations {
            let effect = effect(applied);
            if effect == Effect::None {
                continue;
            }
            for key in keys_of(applied) {
                let places = places.entry(key).or_default();
                if effect == Effect::Change {
                    places.clear();
                }
                if places.last() != Some(&tx) {
                    places.push(tx);
                }
            }
        }
    }
    let pairs =
        places.into_iter().flat_map(|(key, all)| all.into_iter().map(move |tx| (key.clone(), tx)));
    Ok(pairs.collect())
}

/// The effect of an operation on its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Effect {
    None,
    /// The operation removed an expired row, or found none.
    Unknown,
    Change,
}

fn effect(applied: &AppliedOperation) -> Effect {
    let AppliedOperation::State { operation, outcome } = applied else { return Effect::Change };
    match (operation, outcome) {
        (Operation::DeleteEntity { .. }, Outcome::NotFound) => Effect::Unknown,
        (_, Outcome::NotFound | Outcome::AlreadyExists) => Effect::None,
        _ => Effect::Change,
    }
}

fn keys_of(applied: &AppliedOperation) -> impl Iterator<Item = StateKey> + use<> {
    let (key, twin) = match applied {
        AppliedOperation::State { operation, .. } => state_keys(operation),
        AppliedOperation::Recovery(_) => (StateKey::descriptor(), None),
    };
    std::iter::once(key).chain(twin)
}

/// A vault's block log in the store. Level 0 is the headers' hashes.
pub(crate) struct StoredLog<'a> {
    pub view: &'a dyn StateView,
    pub vault: VaultRef,
}

impl LogNodes for StoredLog<'_> {
    fn node(&self, level: u8, index: u64) -> Result<Digest, ReadFault> {
        if level == 0 {
            return Ok(hash::leaf(&stored_header_bytes(self.view, self.vault, index)?));
        }
        let key = block_log_node_key(self.vault, LogNodeRow { level, index });
        let node = self.view.get(Family::Blocks, &key)?;
        let missing = ReadFault::Corrupt { what: "block log node is missing" };
        node.and_then(|bytes| Digest::from_slice(&bytes)).ok_or(missing)
    }
}

/// A vault's state rows and tree pages in the store.
pub(crate) struct StoredState<'a> {
    pub view: &'a dyn StateView,
    pub vault: VaultRef,
}

impl TreeStore for StoredState<'_> {
    fn page(&self, id: u64, height: u64) -> Result<Option<Vec<u8>>, ReadFault> {
        self.view.get(Family::Tree, &tree_page_key(self.vault, id, height))
    }

    fn scan(
        &self,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let first = latest_key(self.vault, from);
        let end = prefix_end(&self.vault.to_bytes());
        self.view.scan(Family::Latest, &first, &end, &mut |key, row| {
            // A row too short for a record is passed as it is: the tree rejects its length.
            visit(&key[VaultRef::LEN..], &row[..row.len().min(RECORD_LEN)])
        })
    }
}

/// The flushed roots (anchors) of a vault's state tree, one per retained flush. The newest is in the vault's row.
pub(crate) struct Anchors<'a> {
    pub view: &'a dyn StateView,
    pub vault: VaultRef,
    /// The vault's row in this view.
    pub row: &'a VaultRow,
}

impl Anchors<'_> {
    /// The first flushed tree root at or above a height.
    pub(crate) fn at_or_above(&self, height: u64) -> Result<Option<TreeAnchor>, ReadFault> {
        let (from, end) = tree_anchor_range(self.vault, height);
        let mut found = None;
        self.view.scan(Family::Tree, &from, &end, &mut |key, value| {
            found = Some(decode_anchor(key, value));
            false
        })?;
        let newest = &self.row.tree_anchor;
        Ok(found.transpose()?.or_else(|| (newest.height >= height).then(|| newest.clone())))
    }

    /// The last flushed tree root at or below a height. The lowest is that of the empty tree: the genesis state is a
    /// single key, and the bodies contain all later changes.
    pub(crate) fn at_or_below(&self, height: u64) -> Result<TreeAnchor, ReadFault> {
        if self.row.tree_anchor.height <= height {
            return Ok(self.row.tree_anchor.clone());
        }
        // Rows can only be read in ascending order: step back until an anchor is found, then halve the step.
        let (mut step, mut low) = (FIRST_STEP, height);
        let mut found = loop {
            match self.first_within(low.saturating_sub(step), low)? {
                Some(anchor) => break anchor,
                None if low <= step => return Ok(TreeAnchor::empty()),
                None => (low, step) = (low - step, step.saturating_mul(2)),
            }
        };
        let mut high = low;
        while found.height < high {
            let middle = found.height + (high - found.height).div_ceil(2);
            match self.first_within(middle, high)? {
                Some(anchor) => found = anchor,
                None => high = middle - 1,
            }
        }
        Ok(found)
    }

    fn first_within(&self, from: u64, to: u64) -> Result<Option<TreeAnchor>, ReadFault> {
        Ok(self.at_or_above(from)?.filter(|anchor| anchor.height <= to))
    }
}

fn decode_anchor(key: &[u8], value: &[u8]) -> Result<TreeAnchor, ReadFault> {
    let corrupt = ReadFault::Corrupt { what: "malformed state tree anchor" };
    let anchor = TreeAnchor::decode(value).map_err(|_| corrupt.clone())?;
    match split_tree_key(key) {
        Some(TreeRow::Anchor { height }) if height == anchor.height => Ok(anchor),
        _ => Err(corrupt),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::apply::tests_harness::{Machine, vault};
    use crate::rows::tree_anchor_key;
    use crate::view::RowWrite;

    fn anchor(height: u64) -> TreeAnchor {
        TreeAnchor { height, leaf_count: 1, ..TreeAnchor::empty() }
    }

    proptest! {
        #[test]
        fn anchor_search_finds_nearest_anchors(
            heights in prop::collection::btree_set(1..4000u64, 1..20),
            requested in prop::collection::vec(0..4200u64, 40),
        ) {
            let mut machine = Machine::new();
            let (newest, stored) = (*heights.last().unwrap(), heights.iter().rev().skip(1));
            machine.rows.write(stored.map(|&height| RowWrite {
                family: Family::Tree,
                key: tree_anchor_key(vault(), height),
                value: Some(anchor(height).encode()),
            }));
            let row = VaultRow { tree_anchor: anchor(newest), ..machine.vault_row(vault()) };
            let anchors = Anchors { view: &machine.rows, vault: vault(), row: &row };
            for height in requested.into_iter().chain(heights.iter().copied()) {
                let above = heights.range(height..).next().map(|height| anchor(*height));
                prop_assert_eq!(anchors.at_or_above(height), Ok(above));
                let below = heights.range(..=height).next_back().map(|height| anchor(*height));
                let below = below.unwrap_or(TreeAnchor::empty());
                prop_assert_eq!(anchors.at_or_below(height), Ok(below), "at {}", height);
            }
        }
    }

    #[test]
    fn anchor_with_mismatched_height_is_corrupt() {
        let mut machine = Machine::new();
        let (family, key) = (Family::Tree, tree_anchor_key(vault(), 3));
        machine.rows.write([RowWrite { family, key, value: Some(anchor(4).encode()) }]);
        let row = VaultRow { tree_anchor: anchor(9), ..machine.vault_row(vault()) };
        let anchors = Anchors { view: &machine.rows, vault: vault(), row: &row };
        assert!(anchors.at_or_above(2).is_err() && anchors.at_or_below(5).is_err());
        assert_eq!(anchors.at_or_above(4), Ok(Some(anchor(9))));
    }
}
