//! Checks a vault's stored state tree: anchors, pages and retired pages.
//!
//! Every row must belong to the tree of some anchor, no later tree may use a retired page, and the newest tree must
//! reach every key. This pass relies on the headers and keys, so it runs after they have been checked.

use std::collections::BTreeSet;

use ledger_proof::{PageReference, PageSummary, ReadFault, TreeAnchor};
use ledger_types::{StateKey, VaultRef};

use super::{Check, Halt, IssueKind};
use crate::apply::{Applier, ApplyConfig};
use crate::query;
use crate::rows::{
    RetiredPage, TreeRow, retired_page_key, split_tree_key, tree_anchor_range, tree_page_key,
};
use crate::view::Family;

/// Memory for the loaded part of a state tree, in bytes.
const TREE_BYTES: usize = 8 << 20;
/// Maximum number of keys per lookup.
const KEYS_PER_BATCH: usize = 1_024;
/// Maximum bytes of values per lookup; the last value may exceed the limit.
const VALUE_BYTES_PER_BATCH: usize = 1 << 20;

/// Rows of each kind in the tree family.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Counts {
    anchors: u64,
    pages: u64,
    retired: u64,
}

impl Check<'_> {
    /// Checks every row of the tree family.
    pub(super) fn tree(&mut self) -> Result<(), Halt> {
        let found = self.count_tree_rows()?;
        let newest = &self.row.tree_anchor;
        let mut anchors = self.cursor(Family::Tree, tree_anchor_range(self.vault, 0));
        let mut walk = Walk { check: self, expected: Counts::default() };
        let mut before: Option<TreeAnchor> = None;
        while let Some((key, value)) = anchors.next()? {
            let anchor = TreeAnchor::decode(&value).map_err(|_| wrong("malformed tree anchor"))?;
            let is_its_own =
                split_tree_key(&key) == Some(TreeRow::Anchor { height: anchor.height });
            if !is_its_own || anchor.height >= newest.height {
                return Err(wrong(
                    "tree anchor height does not match its key or is not below the newest anchor",
                ));
            }
            walk.expected.anchors += 1;
            walk.tree(before.as_ref(), &anchor)?;
            before = Some(anchor);
        }
        walk.tree(before.as_ref(), newest)?;
        let expected = walk.expected;
        match found == expected {
            true => Ok(()),
            false => Err(wrong(format!(
                "tree row counts differ: expected {expected:?}, found {found:?}"
            ))),
        }
    }

    fn count_tree_rows(&mut self) -> Result<Counts, Halt> {
        let mut counts = Counts::default();
        let mut rows = self.rows_of(Family::Tree);
        while let Some((key, _)) = rows.next()? {
            self.step()?;
            self.count(Family::Tree);
            match split_tree_key(&key) {
                Some(TreeRow::Anchor { .. }) => counts.anchors += 1,
                Some(TreeRow::Page { .. }) => counts.pages += 1,
                Some(TreeRow::Retired(_)) => counts.retired += 1,
                None => return Err(wrong("unknown kind of tree row")),
            }
        }
        Ok(counts)
    }

    /// Loads the vault as a node does: block log, stored pages, and the blocks above their anchor. Then looks up every
    /// key, because no hash covers the position at which a bucket's keys begin.
    pub(super) fn leaves(&mut self) -> Result<(), Halt> {
        let (vault, view) = (self.vault, self.view);
        let config = ApplyConfig { tree_cache_bytes: TREE_BYTES, ..ApplyConfig::default() };
        let mut applier = Applier::new(config);
        let mut look_up = |keys: &[StateKey]| match applier.prove(vault, keys, None, view) {
            Ok(proof) if proof.keys.iter().all(|key| key.value.is_some()) => Ok(()),
            Ok(_) => Err(wrong("stored key is missing from the state tree")),
            Err(error) => Err(wrong(error.to_string())),
        };
        look_up(&[])?;
        let mut rows = self.rows_of(Family::Latest);
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while let Some((key, value)) = rows.next()? {
            self.step()?;
            let key = StateKey::from_bytes(&key[VaultRef::LEN..]);
            keys.push(key.expect("the pass over the state has checked the keys"));
            bytes += value.len();
            if keys.len() == KEYS_PER_BATCH || bytes >= VALUE_BYTES_PER_BATCH {
                look_up(&keys)?;
                keys.clear();
                bytes = 0;
            }
        }
        if keys.is_empty() { Ok(()) } else { look_up(&keys) }
    }
}

fn wrong(what: impl Into<String>) -> Halt {
    Halt::Issue(IssueKind::StateTree, what.into())
}

/// Visits the trees from the oldest to the newest. Reads each page when it was new and when it was retired, so that
/// memory depends on the changes of one flush and not on the number of flushes.
struct Walk<'a, 'b> {
    check: &'a mut Check<'b>,
    expected: Counts,
}

impl Walk<'_, '_> {
    /// Checks the state tree of one flush, given the tree of the previous flush.
    fn tree(&mut self, before: Option<&TreeAnchor>, anchor: &TreeAnchor) -> Result<(), Halt> {
        let (view, vault) = (self.check.view, self.check.vault);
        let header = query::block_header(view, vault, anchor.height);
        let header = header.map(|(header, _)| (header.state_root, header.state_keys));
        if header.ok() != Some((anchor.root, anchor.leaf_count)) {
            return Err(wrong("tree anchor does not match the block at its height"));
        }
        // Pages shared with the previous tree. Everything below them is unchanged too.
        let mut taken_over = BTreeSet::new();
        let mut waiting = Vec::from_iter(root_of(anchor));
        while let Some(page) = waiting.pop() {
            if before.is_some_and(|before| page.height <= before.height) {
                taken_over.insert((page.id, page.height));
                continue;
            }
            if page.height > anchor.height || (before.is_some() && page.height != anchor.height) {
                return Err(wrong("tree page height does not match the flush that references it"));
            }
            self.expected.pages += 1;
            waiting.extend(self.read(page)?);
        }
        let Some(before) = before else { return Ok(()) };
        let mut waiting = Vec::from_iter(root_of(before));
        while let Some(page) = waiting.pop() {
            if taken_over.remove(&(page.id, page.height)) {
                continue;
            }
            let (retired_height, PageReference { id, height, .. }) = (anchor.height, page);
            let key = retired_page_key(vault, RetiredPage { retired_height, id, height });
            if view.get(Family::Tree, &key)?.is_none_or(|value| !value.is_empty()) {
                return Err(wrong("tree page is unreferenced but not marked as retired"));
            }
            self.expected.retired += 1;
            waiting.extend(self.read(page)?);
        }
        match taken_over.is_empty() {
            true => Ok(()),
            false => Err(wrong("tree reuses an old page that is not in the previous tree")),
        }
    }

    /// Reads a page, which must match the hash in its reference, and returns the pages below.
    fn read(&mut self, page: PageReference) -> Result<Vec<PageReference>, Halt> {
        self.check.step()?;
        let key = tree_page_key(self.check.vault, page.id, page.height);
        let bytes = self.check.view.get(Family::Tree, &key)?;
        match PageSummary::read(&bytes.ok_or_else(|| wrong("tree page is missing"))?) {
            Ok(found) if (found.root, found.leaf_count) == (page.root, page.leaf_count) => {
                Ok(found.pages)
            }
            Ok(_) => Err(wrong("tree page hash or leaf count does not match its reference")),
            Err(ReadFault::Corrupt { what }) => Err(wrong(what)),
            Err(other) => Err(other.into()),
        }
    }
}

fn root_of(anchor: &TreeAnchor) -> Option<PageReference> {
    let TreeAnchor { root, leaf_count, .. } = *anchor;
    anchor.root_page.map(|(id, height)| PageReference { id, height, root, leaf_count })
}
