//! Rows of a vault's state tree. Every key begins with `vault 16`, which is omitted below:
//!
//! - `tree`: `page id u64 ‖ inverted height u64` -> page, so that the newest version comes first. The first page id is
//!   reserved for the anchors of earlier flushes, oldest first: `0 u64 ‖ height u64` -> anchor. The last one is reserved
//!   for the page versions that each flush retired: `0xFF.. u64 ‖ retired height u64 ‖ page id u64 ‖ height u64` ->
//!   nothing.

use ledger_types::VaultRef;

use super::prefix_end;

/// Page ID reserved for anchor rows, which record each flush of the tree.
const ANCHORS_ID: u64 = 0;
/// Page ID reserved for the rows that record retired page versions.
const RETIRED_ID: u64 = u64::MAX;

/// Key of a tree page as written at a height.
pub fn tree_page_key(vault: VaultRef, page: u64, height: u64) -> Vec<u8> {
    tree_key(vault, page, &[!height])
}

/// Key of the anchor of the flush at a height.
pub fn tree_anchor_key(vault: VaultRef, height: u64) -> Vec<u8> {
    tree_key(vault, ANCHORS_ID, &[height])
}

/// The range (first key, end) of the anchors of a vault's flushes at `height` and later ones.
pub fn tree_anchor_range(vault: VaultRef, height: u64) -> (Vec<u8>, Vec<u8>) {
    (tree_anchor_key(vault, height), tree_key(vault, ANCHORS_ID + 1, &[]))
}

/// A version of a page that a flush retired.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RetiredPage {
    /// Height of the flush that retired the page version.
    pub retired_height: u64,
    /// The page's id.
    pub id: u64,
    /// Height of the flush that wrote the page version.
    pub height: u64,
}

/// Key of the row that records when a version of a page was retired.
pub fn retired_page_key(vault: VaultRef, page: RetiredPage) -> Vec<u8> {
    tree_key(vault, RETIRED_ID, &[page.retired_height, page.id, page.height])
}

/// The range (first key, end) of the rows of versions that the flush at a height retired.
pub fn retired_page_range(vault: VaultRef, retired_height: u64) -> (Vec<u8>, Vec<u8>) {
    let first = tree_key(vault, RETIRED_ID, &[retired_height]);
    let end = prefix_end(&first);
    (first, end)
}

/// The type of a row in the `tree` column family.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum TreeRow {
    /// The state tree root persisted by a flush.
    Anchor { height: u64 },
    Page {
        id: u64,
        /// Height of the flush that wrote the page.
        height: u64,
    },
    /// A retired version of a page.
    Retired(RetiredPage),
}

/// The type of the row with this key; `None` if the key is malformed.
pub fn split_tree_key(key: &[u8]) -> Option<TreeRow> {
    let (parts, []) = key.get(VaultRef::LEN..)?.as_chunks::<8>() else { return None };
    let parts: Vec<u64> = parts.iter().map(|part| u64::from_be_bytes(*part)).collect();
    match parts[..] {
        [ANCHORS_ID, height] => Some(TreeRow::Anchor { height }),
        [RETIRED_ID, retired_height, id, height] => {
            Some(TreeRow::Retired(RetiredPage { retired_height, id, height }))
        }
        [ANCHORS_ID | RETIRED_ID, ..] => None,
        [id, inverted] => Some(TreeRow::Page { id, height: !inverted }),
        _ => None,
    }
}

fn tree_key(vault: VaultRef, id: u64, rest: &[u64]) -> Vec<u8> {
    let mut key = Vec::with_capacity(VaultRef::LEN + 8 + 8 * rest.len());
    key.extend_from_slice(&vault.to_bytes());
    for number in [&[id], rest].concat() {
        key.extend_from_slice(&number.to_be_bytes());
    }
    key
}
