//! Reads a tree from the store: its buckets and pages, each checked against its parent's hash. Updates trees that lag
//! behind their rows.

use ledger_types::Digest;

use super::assembly::{Assembly, EqualSeparators};
use super::nodes::{Branch, BucketLeaf, NO_PAGE, NodeId, StoredPage};
use super::page::{self, EntryKind};
use super::{BUCKET_LEAVES, Bucket, StateTree, bits};
use crate::hash;
use crate::read_fault::ReadFault;
use crate::record::RECORD_LEN;

/// Rows that a scan skips on its way to the next key before it seeks instead.
const ROWS_SKIPPED_MAX: u32 = 32;

/// The stored rows and pages of one vault.
pub trait TreeStore {
    /// Reads the page `id` as written at `height`; `None` if it does not exist.
    fn page(&self, id: u64, height: u64) -> Result<Option<Vec<u8>>, ReadFault>;

    /// Visits the vault's state rows from the first key at or after `from`, in key order, as (state key, 93-byte
    /// record), until `visit` returns false.
    ///
    /// While a tree applies changes, the rows must be those *before* these changes: an unloaded bucket must read back
    /// as the leaves that its hash commits to.
    fn scan(
        &self,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault>;

    /// The record in a key's row, if the key has one.
    fn record(&self, key: &[u8]) -> Result<Option<[u8; RECORD_LEN]>, ReadFault> {
        let mut found = None;
        self.scan(key, &mut |row_key, record| {
            if row_key == key {
                found = Some(<[u8; RECORD_LEN]>::try_from(record));
            }
            false
        })?;
        found.transpose().map_err(|_| ReadFault::corrupt("a state record has the wrong length"))
    }

    /// The hash of the record in each key's row, or `None` for a key without a row. Keys must be distinct and
    /// ascending. Keys that are close together are reached by scanning on, which costs much less than a seek for each.
    fn record_hashes(&self, keys: &[&[u8]]) -> Result<Vec<Option<Digest>>, ReadFault> {
        let mut hashes = vec![None; keys.len()];
        let (mut next, mut fault) = (0, None);
        while next < keys.len() && fault.is_none() {
            let (mut is_stopped, mut skipped) = (false, 0);
            self.scan(keys[next], &mut |row_key, record| {
                while next < keys.len() && keys[next] < row_key {
                    next += 1;
                }
                if next < keys.len() && keys[next] == row_key {
                    if record.len() != RECORD_LEN {
                        fault = Some(ReadFault::corrupt("a state record has the wrong length"));
                    }
                    hashes[next] = Some(hash::plain(record));
                    (next, skipped) = (next + 1, 0);
                } else {
                    skipped += 1;
                }
                is_stopped = fault.is_some() || next == keys.len() || skipped > ROWS_SKIPPED_MAX;
                !is_stopped
            })?;
            if !is_stopped {
                break; // No row is left for the other keys.
            }
        }
        fault.map_or(Ok(hashes), Err)
    }
}

/// Whether the state rows match the tree's height, which determines how loaded buckets are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowsAt {
    /// The rows are those of the tree's own state: any difference is corruption.
    TreeState,
    /// The rows are ahead of the tree, which is catching up.
    Tip,
}

/// A completed subtree.
#[derive(Clone, Copy)]
struct Subtree {
    node: NodeId,
    hash: Digest,
    leaf_count: u64,
}

impl From<EqualSeparators> for ReadFault {
    fn from(_: EqualSeparators) -> ReadFault {
        ReadFault::corrupt("two separators of a page are equal")
    }
}

fn join(tree: &mut StateTree, bit: u16, left: Subtree, right: Subtree) -> Subtree {
    let leaf_count = left.leaf_count.saturating_add(right.leaf_count);
    let branch = Branch {
        children: [left.node, right.node],
        leaf_count,
        page: NO_PAGE,
        used: tree.generation,
        bit,
        stale: 0,
        unflushed: false,
    };
    let index = tree.branches.insert(branch, [left.hash, right.hash]);
    let hash = hash::branch(bit, &left.hash, &right.hash);
    Subtree { node: NodeId::branch(index), hash, leaf_count }
}

impl StateTree {
    /// Reconciles a tree that was opened at an older anchor with the rows: each key that changed since then is set to
    /// the record in its current row, or deleted. All keys changed since the anchor must be given, in any order and in
    /// any number of calls, before the root is used or other changes are applied.
    ///
    /// The rows may also be those of an *earlier* height: given every key that changed in between, the tree is rolled
    /// back to it, which is how a past height is proved.
    pub fn reconcile<K: AsRef<[u8]>>(
        &mut self,
        keys: &[K],
        store: &dyn TreeStore,
    ) -> Result<(), ReadFault> {
        self.next_generation();
        let mut keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        keys.sort_unstable();
        keys.dedup();
        for (key, record_hash) in keys.iter().zip(store.record_hashes(&keys)?) {
            self.change(key, record_hash, store, RowsAt::Tip)?;
        }
        Ok(())
    }

    /// Loads the unloaded page at the end of the path and returns its root.
    pub(super) fn load_page(
        &mut self,
        page_index: u32,
        store: &dyn TreeStore,
    ) -> Result<NodeId, ReadFault> {
        let StoredPage { id, height, leaf_count } = self.pages[page_index];
        let bytes = store.page(id, height)?;
        let bytes = bytes.ok_or(ReadFault::corrupt("a page of the state tree is missing"))?;
        let entries = page::decode(&bytes)?;
        let mut assembly = Assembly::new();
        let separators: Vec<u16> = entries.iter().map(|entry| entry.separator).collect();
        for (number, entry) in entries.into_iter().enumerate() {
            let node = match entry.kind {
                EntryKind::Bucket { prefix } => {
                    // A subtree is the child of the deeper of the two branches that separate it from its neighbors.
                    let after = separators.get(number + 1).copied().unwrap_or(0);
                    let prefix_bits = entry.separator.max(after) + 1;
                    let leaf_count = entry.leaf_count as u16;
                    self.new_bucket(Bucket::stored(prefix, prefix_bits, leaf_count))
                }
                EntryKind::Page { id, height } => {
                    let leaf_count = entry.leaf_count;
                    NodeId::page(self.pages.insert(StoredPage { id, height, leaf_count }))
                }
            };
            let subtree = Subtree { node, hash: entry.hash, leaf_count: entry.leaf_count };
            let join = |bit, left, right| join(self, bit, left, right);
            assembly.push(entry.separator, subtree, join)?;
        }
        let loaded = assembly.finish(|bit, left, right| join(self, bit, left, right));
        let loaded = loaded.expect("a decoded page has two entries or more");
        let (_, expected, _) = self.slot();
        if loaded.hash != expected || loaded.leaf_count != leaf_count {
            return Err(ReadFault::corrupt(
                "a page of the state tree has the wrong hash or leaf count",
            ));
        }
        let super::Node::Branch(root) = loaded.node.view() else {
            unreachable!("two entries make a branch");
        };
        if self.branches[root].bit < self.slot_bits() {
            return Err(ReadFault::corrupt("a page splits on a bit that belongs to an ancestor"));
        }
        self.branches[root].page = page_index;
        self.set_slot(loaded.node, expected, false);
        Ok(loaded.node)
    }

    /// Loads the unloaded bucket at the end of the path and returns its root. While the tree is catching up with the
    /// rows, the bucket may have grown or shrunk; if it is now empty, it is removed from the tree and the result is the
    /// empty node.
    pub(super) fn load_bucket(
        &mut self,
        bucket_index: u32,
        store: &dyn TreeStore,
        rows: RowsAt,
    ) -> Result<NodeId, ReadFault> {
        let Bucket { prefix, prefix_bits, leaf_count, packed } = self.free_bucket(bucket_index);
        let leaf_count = u64::from(leaf_count);
        let leaves = match packed.is_empty() {
            true => read_leaves(&prefix, prefix_bits, store, rows)?,
            false => super::pack::unpack(&packed)?,
        };
        let mut assembly = Assembly::new();
        let mut before: Option<u32> = None;
        for BucketLeaf { key, hash } in leaves {
            let separator = match before {
                None => 0,
                Some(before) => bits::first_difference(&self.leaves[before], &key)
                    .ok_or(ReadFault::corrupt("a scan of state rows repeats a key"))?,
            };
            let node = self.new_leaf(key);
            let super::Node::Leaf(index) = node.view() else { unreachable!("it is a leaf") };
            before = Some(index);
            let subtree = Subtree { node, hash, leaf_count: 1 };
            assembly.push(separator, subtree, |bit, left, right| join(self, bit, left, right))?;
        }
        let (_, expected, _) = self.slot();
        let Some(loaded) = assembly.finish(|bit, left, right| join(self, bit, left, right)) else {
            if rows == RowsAt::TreeState {
                return Err(ReadFault::corrupt("the state rows of a bucket are missing"));
            }
            self.unhook();
            self.mark_path(-(leaf_count as i64));
            return Ok(NodeId::EMPTY);
        };
        self.set_slot(loaded.node, loaded.hash, false);
        if loaded.hash != expected || loaded.leaf_count != leaf_count {
            if rows == RowsAt::TreeState {
                return Err(ReadFault::corrupt("the state rows of a bucket do not match its hash"));
            }
            self.mark_path(loaded.leaf_count as i64 - leaf_count as i64);
        }
        Ok(loaded.node)
    }
}

/// Reads the rows whose keys have this bit prefix: keys and leaf hashes, in key order.
fn read_leaves(
    prefix: &[u8],
    prefix_bits: u16,
    store: &dyn TreeStore,
    rows: RowsAt,
) -> Result<Vec<BucketLeaf>, ReadFault> {
    let mut leaves = Vec::new();
    let mut fault = None;
    store.scan(prefix, &mut |key, record| {
        if !bits::has_prefix(key, prefix, prefix_bits) {
            return false;
        }
        if record.len() != RECORD_LEN {
            fault = Some(ReadFault::corrupt("a state record has the wrong length"));
            return false;
        }
        if rows == RowsAt::TreeState && leaves.len() as u64 == BUCKET_LEAVES {
            fault = Some(ReadFault::corrupt("a bucket has too many state rows"));
            return false;
        }
        let hash = hash::state_leaf(key, &hash::plain(record));
        leaves.push(BucketLeaf { key: key.into(), hash });
        true
    })?;
    match fault {
        Some(fault) => Err(fault),
        None => Ok(leaves),
    }
}
