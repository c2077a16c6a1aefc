//! The state tree: a Merkle crit-bit tree (binary Patricia trie) over a vault's state keys. Each branch commits to the
//! bit that it splits on.
//!
//! Its shape and root depend only on the set of (key, record) pairs. Memory holds the recently used branches and keys;
//! the rest is *buckets* (up to [`BUCKET_LEAVES`] leaves, read again from the state rows, never stored themselves) and
//! *pages* (stored runs of branches above buckets). Every loaded bucket and page is hashed and compared with its
//! parent's hash.
//!
//! Large trees keep most buckets in memory in a packed form, which saves reading them from the rows.
//!
//! Pages may lag behind the rows. The anchor written with them contains their height; after a crash the tree is opened
//! at the anchor and [`StateTree::reconcile`]d with the keys that later blocks changed. A tree can be opened at any
//! earlier height in the same manner: at an anchor whose pages still exist, with rows as of that height.
//!
//! The tree does no I/O: rows and pages are read through [`TreeStore`]. Page IDs and page boundaries are local to a
//! replica and appear in no hash.

mod assembly;
pub mod bits;
mod evict;
mod flush;
mod key_proof;
mod list_check;
mod list_proof;
mod list_prove;
mod load;
mod nodes;
mod pack;
mod page;
#[cfg(test)]
mod tests;

use ledger_types::Digest;

use crate::encoding::{DecodeError, Reader, Writer};
use crate::hash;
use crate::read_fault::ReadFault;
use load::RowsAt;
use nodes::{Arena, Branch, Branches, Bucket, NO_PAGE, Node, NodeId, StoredPage};

pub use key_proof::{KeyProof, Presence, ProofError};
pub use list_check::{ListCheck, verify_list};
pub use list_proof::{
    LIST_LEAVES_MAX, ListError, ListItem, ListLeaf, ListProof, PageProof, PrefixProof, ProvedPage,
};
pub use list_prove::ListLimits;
pub use load::TreeStore;
pub use page::{PageReference, PageSummary, PageWrite};

/// Maximum leaves in a bucket: a subtree that is rebuilt from the state rows instead of being stored in pages.
pub const BUCKET_LEAVES: u64 = 16;
/// Each page level covers this many times the leaves of the one below.
const PAGE_FANOUT: u64 = 16;
/// Maximum branches in one page.
const PAGE_BRANCHES_MAX: usize = 256;
/// Overhead of one key allocation in bytes.
const ALLOCATION_BYTES: usize = 16;
/// Keys that are looked up in lockstep: enough to hide memory latency, and few enough that everything they touch stays
/// in the nearest CPU caches.
const PREFETCH_BATCH_KEYS: usize = 64;
/// Format version: the first byte of an encoded `TreeAnchor`.
const ANCHOR_VERSION: u8 = 1;

/// The root record of a stored state tree. Stored in the vault row, in the same batch as the tree's pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TreeAnchor {
    /// Height of the last block in the stored tree; keys of later blocks are reconciled.
    pub height: u64,
    /// Number of leaves in the stored tree.
    pub leaf_count: u64,
    /// Root of the stored tree.
    pub root: Digest,
    /// ID and height of the top page; `None` if the tree is a single bucket or empty.
    pub root_page: Option<(u64, u64)>,
    /// The next page ID to allocate.
    pub next_page_id: u64,
}

impl TreeAnchor {
    /// Returns the root record of an empty tree.
    pub fn empty() -> TreeAnchor {
        TreeAnchor {
            height: 0,
            leaf_count: 0,
            root: hash::empty_root(),
            root_page: None,
            next_page_id: 1,
        }
    }

    /// Encodes the root record for storage.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(74);
        let mut writer = Writer::new(&mut bytes);
        writer.u8(ANCHOR_VERSION);
        writer.u64(self.height);
        writer.u64(self.leaf_count);
        writer.digest(&self.root);
        writer.u64(self.next_page_id);
        writer.flag(self.root_page.is_some());
        if let Some((id, height)) = self.root_page {
            writer.u64(id);
            writer.u64(height);
        }
        bytes
    }

    /// Decodes the output of [`TreeAnchor::encode`].
    pub fn decode(bytes: &[u8]) -> Result<TreeAnchor, DecodeError> {
        let mut reader = Reader::versioned(bytes, ANCHOR_VERSION, "anchor version")?;
        let height = reader.u64("anchor height")?;
        let leaf_count = reader.u64("anchor leaf count")?;
        let root = reader.digest("anchor root")?;
        let next_page_id = reader.u64("anchor next page id")?;
        let root_page = match reader.flag("anchor root page")? {
            false => None,
            true => Some((reader.u64("anchor page id")?, reader.u64("anchor page height")?)),
        };
        reader.finish()?;
        if root_page.is_some() != (leaf_count > BUCKET_LEAVES) {
            return Err(DecodeError::invalid("anchor root page", "does not fit the leaf count"));
        }
        Ok(TreeAnchor { height, leaf_count, root, root_page, next_page_id })
    }
}

/// One step of a path through the tree: a branch and the child that is taken.
#[derive(Clone, Copy)]
struct Step {
    branch: u32,
    side: usize,
}

/// The state tree of one vault. After any [`ReadFault`] its state is undefined and it must be dropped.
pub struct StateTree {
    branches: Branches,
    leaves: Arena<Box<[u8]>>,
    buckets: Arena<Bucket>,
    pages: Arena<StoredPage>,
    root: NodeId,
    root_hash: Digest,
    /// The root is a branch and `root_hash` is stale.
    root_stale: bool,
    leaf_count: u64,
    /// Stored versions (ID, height) that the next flush retires.
    dead_pages: Vec<(u64, u64)>,
    next_page_id: u64,
    generation: u32,
    /// The path from the root to the last visited position.
    path: Vec<Step>,
    /// Bytes of the keys of leaves, and of the prefixes and packed leaves of buckets.
    key_bytes: usize,
    /// Leaf count above which the tree packs modified buckets to save memory.
    pack_above_leaves: u64,
}

impl StateTree {
    /// A tree without leaves and without stored pages.
    pub fn empty() -> StateTree {
        StateTree {
            branches: Branches::default(),
            leaves: Arena::default(),
            buckets: Arena::default(),
            pages: Arena::default(),
            root: NodeId::EMPTY,
            root_hash: hash::empty_root(),
            root_stale: false,
            leaf_count: 0,
            dead_pages: Vec::new(),
            next_page_id: 1,
            generation: 0,
            path: Vec::new(),
            key_bytes: 0,
            pack_above_leaves: pack::PACK_ABOVE_LEAVES,
        }
    }

    /// Opens the stored tree that the root record refers to. Pages are loaded lazily.
    pub fn open(anchor: &TreeAnchor) -> StateTree {
        let mut tree = StateTree::empty();
        tree.next_page_id = anchor.next_page_id;
        tree.leaf_count = anchor.leaf_count;
        tree.root_hash = anchor.root;
        tree.root = match anchor.root_page {
            _ if anchor.leaf_count == 0 => NodeId::EMPTY,
            None => {
                let leaf_count = u16::try_from(anchor.leaf_count).expect("an anchor is checked");
                tree.new_bucket(Bucket { leaf_count, ..Bucket::default() })
            }
            Some((id, height)) => {
                let leaf_count = anchor.leaf_count;
                NodeId::page(tree.pages.insert(StoredPage { id, height, leaf_count }))
            }
        };
        tree
    }

    /// The root of the current state. Hashes what changed since the last call.
    pub fn root(&mut self) -> Digest {
        self.rehash();
        self.root_hash
    }

    /// Number of leaves in the tree: a header's `state_keys`.
    pub fn leaf_count(&self) -> u64 {
        self.leaf_count
    }

    /// Memory used by the loaded part of the tree, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.branches.bytes()
            + self.leaves.bytes()
            + self.buckets.bytes()
            + self.pages.bytes()
            + self.key_bytes
            + (self.leaves.len() + self.buckets.len()) * ALLOCATION_BYTES
    }

    /// Sets (`Some`, the record's hash) or deletes (`None`) each key, in order. Deleting an absent key changes nothing.
    /// The rows from which unloaded buckets are read must be those before these changes.
    pub fn apply<K: AsRef<[u8]>>(
        &mut self,
        changes: &[(K, Option<Digest>)],
        store: &dyn TreeStore,
    ) -> Result<(), ReadFault> {
        self.next_generation();
        for changes in changes.chunks(PREFETCH_BATCH_KEYS) {
            self.fetch(changes.iter().map(|(key, _)| key.as_ref()));
            for (key, record_hash) in changes {
                self.change(key.as_ref(), *record_hash, store, RowsAt::TreeState)?;
            }
        }
        Ok(())
    }

    /// Advances the LRU generation. The counter wraps within weeks on a busy vault, which only perturbs the eviction
    /// order.
    fn next_generation(&mut self) {
        self.generation = self.generation.wrapping_add(1);
    }

    /// Prefetches the loaded parts of the paths to these keys into the CPU caches, and changes nothing. All lookups
    /// advance in lockstep, one step at a time, so that the memory of many branches is fetched in parallel;
    /// sequentially, waiting for it takes most of the time of a change in a large tree.
    fn fetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let mut ways: Vec<(&[u8], NodeId)> = keys.map(|key| (key, self.root)).collect();
        if ways.len() < 2 {
            return;
        }
        let mut passed = Vec::with_capacity(ways.len());
        loop {
            passed.clear();
            for (key, node) in &mut ways {
                let Node::Branch(index) = node.view() else { continue };
                let branch = &self.branches[index];
                *node = branch.children[bits::side(key, branch.bit)];
                passed.push(index);
            }
            if passed.is_empty() {
                break;
            }
            self.branches.fetch_hashes(&passed);
        }
        self.fetch_keys(ways.iter().map(|(_, node)| *node));
    }

    fn change(
        &mut self,
        key: &[u8],
        record_hash: Option<Digest>,
        store: &dyn TreeStore,
        rows: RowsAt,
    ) -> Result<(), ReadFault> {
        assert!(key.len() <= ledger_types::limits::STATE_KEY_BYTES_MAX, "state keys are checked");
        let terminal = self.descend(key, store, rows)?;
        match record_hash {
            Some(record_hash) => self.put(key, hash::state_leaf(key, &record_hash), terminal),
            None => self.delete(key, terminal),
        }
        Ok(())
    }

    /// Follows the key's bits to the leaf where they end, loading pages and buckets along the path; `None` if the tree
    /// is empty. Stores the path in `self.path`.
    fn descend(
        &mut self,
        key: &[u8],
        store: &dyn TreeStore,
        rows: RowsAt,
    ) -> Result<Option<u32>, ReadFault> {
        self.path.clear();
        let mut node = self.root;
        loop {
            match node.view() {
                Node::Empty => return Ok(None),
                Node::Leaf(index) => return Ok(Some(index)),
                Node::Branch(index) => {
                    let branch = &mut self.branches[index];
                    branch.used = self.generation;
                    let side = bits::side(key, branch.bit);
                    node = branch.children[side];
                    self.path.push(Step { branch: index, side });
                }
                Node::Page(index) => node = self.load_page(index, store)?,
                Node::Bucket(index) => {
                    node = self.load_bucket(index, store, rows)?;
                    if node == NodeId::EMPTY {
                        // The bucket and its parent are gone: start again from the root.
                        self.path.clear();
                        node = self.root;
                    }
                }
            }
        }
    }

    fn put(&mut self, key: &[u8], leaf_hash: Digest, terminal: Option<u32>) {
        let Some(leaf_index) = terminal else {
            let leaf = self.new_leaf(key.into());
            self.set_slot(leaf, leaf_hash, false);
            self.mark_path(1);
            return;
        };
        let Some(bit) = bits::first_difference(&self.leaves[leaf_index], key) else {
            let (node, old_hash, _) = self.slot();
            if old_hash != leaf_hash {
                self.set_slot(node, leaf_hash, false);
                self.mark_path(0);
            }
            return;
        };
        while self.path.last().is_some_and(|step| self.branches[step.branch].bit > bit) {
            self.path.pop();
        }
        assert!(
            self.slot_bits() <= bit,
            "a key matches its nearest leaf on every branch bit of the path"
        );
        let (displaced, displaced_hash, displaced_stale) = self.slot();
        let leaf_count = self.count_of(displaced) + 1;
        let leaf = self.new_leaf(key.into());
        let side = bits::side(key, bit);
        let (mut children, mut hashes) = ([displaced; 2], [displaced_hash; 2]);
        children[side] = leaf;
        hashes[side] = leaf_hash;
        let branch = Branch {
            children,
            leaf_count,
            page: NO_PAGE,
            used: self.generation,
            bit,
            stale: u8::from(displaced_stale) << (1 - side),
            unflushed: true,
        };
        let branch = self.branches.insert(branch, hashes);
        self.set_slot(NodeId::branch(branch), Digest::ZERO, true);
        self.mark_path(1);
    }

    fn delete(&mut self, key: &[u8], terminal: Option<u32>) {
        let Some(leaf_index) = terminal else { return };
        if *self.leaves[leaf_index] != *key {
            return;
        }
        self.free_leaf(leaf_index);
        self.unhook();
        self.mark_path(-1);
    }

    /// Removes the node at the end of the path from the tree; its sibling replaces their parent.
    fn unhook(&mut self) {
        let Some(step) = self.path.pop() else {
            self.set_slot(NodeId::EMPTY, hash::empty_root(), false);
            return;
        };
        self.dissolve_page(step.branch);
        let (parent, hashes) = self.branches.remove(step.branch);
        let side = 1 - step.side;
        let (sibling, stale) = (parent.children[side], parent.stale >> side & 1 == 1);
        self.set_slot(sibling, hashes[side], stale);
    }

    /// Marks the hashes on the current path as stale, and adjusts its leaf counts by `change`.
    fn mark_path(&mut self, change: i64) {
        let add =
            |count: u64| count.checked_add_signed(change).expect("leaf counts do not underflow");
        self.leaf_count = add(self.leaf_count);
        let Some((last, above)) = self.path.split_last() else { return };
        self.root_stale = true;
        for step in above {
            let branch = &mut self.branches[step.branch];
            branch.leaf_count = add(branch.leaf_count);
            branch.unflushed = true;
            branch.stale |= 1 << step.side;
        }
        let branch = &mut self.branches[last.branch];
        branch.leaf_count = add(branch.leaf_count);
        branch.unflushed = true;
    }

    /// Computes stale hashes bottom-up. Iterative, because paths may be 18,432 branches long.
    fn rehash(&mut self) {
        if !self.root_stale {
            return;
        }
        let Node::Branch(root) = self.root.view() else {
            unreachable!("only a branch can have a stale hash");
        };
        let (mut stack, mut buffer) = (vec![root], Vec::new());
        while let Some(&index) = stack.last() {
            let branch = &self.branches[index];
            if branch.stale == 0 {
                stack.pop();
                continue;
            }
            let side = branch.stale.trailing_zeros() as usize;
            let Node::Branch(child_index) = branch.children[side].view() else {
                unreachable!("only a branch can have a stale hash");
            };
            let child = &self.branches[child_index];
            if child.stale != 0 {
                stack.push(child_index);
                continue;
            }
            let child_hash = self.branch_hash(child_index);
            self.branches.set_hash(index, side, child_hash);
            self.branches[index].stale &= !(1 << side);
            // Pack the bucket now, while it is in the CPU cache.
            if self.branches[index].leaf_count > BUCKET_LEAVES {
                self.pack(Step { branch: index, side }, &mut buffer);
            }
        }
        self.root_hash = self.branch_hash(root);
        self.root_stale = false;
    }

    fn branch_hash(&self, index: u32) -> Digest {
        let [left, right] = self.branches.hashes(index);
        hash::branch(self.branches[index].bit, left, right)
    }

    fn count_of(&self, node: NodeId) -> u64 {
        match node.view() {
            Node::Empty => 0,
            Node::Leaf(_) => 1,
            Node::Branch(index) => self.branches[index].leaf_count,
            Node::Bucket(index) => self.buckets[index].leaf_count.into(),
            Node::Page(index) => self.pages[index].leaf_count,
        }
    }

    /// The node at the end of the current path, its hash, and whether the hash is stale.
    fn slot(&self) -> (NodeId, Digest, bool) {
        match self.path.last() {
            None => (self.root, self.root_hash, self.root_stale),
            Some(step) => {
                let branch = &self.branches[step.branch];
                let stale = branch.stale >> step.side & 1 == 1;
                (branch.children[step.side], self.branches.hashes(step.branch)[step.side], stale)
            }
        }
    }

    fn set_slot(&mut self, node: NodeId, hash: Digest, stale: bool) {
        match self.path.last() {
            None => {
                self.root = node;
                self.root_hash = hash;
                self.root_stale = stale;
            }
            Some(step) => {
                let branch = &mut self.branches[step.branch];
                branch.children[step.side] = node;
                branch.stale &= !(1 << step.side);
                branch.stale |= u8::from(stale) << step.side;
                self.branches.set_hash(step.branch, step.side, hash);
            }
        }
    }

    /// The first bit that nodes at the end of the current path may still split on.
    fn slot_bits(&self) -> u16 {
        self.path.last().map_or(0, |step| self.branches[step.branch].bit + 1)
    }

    /// Prefetches the keys of the leaves and packed buckets among these nodes, in one batch, to overlap the cache
    /// misses.
    fn fetch_keys(&self, nodes: impl Iterator<Item = NodeId>) {
        let bytes = nodes.map(|node| match node.view() {
            Node::Leaf(index) => self.leaves[index].last().copied().unwrap_or(0),
            Node::Bucket(index) => self.buckets[index].packed.first().copied().unwrap_or(0),
            _ => 0,
        });
        std::hint::black_box(bytes.fold(0, u8::wrapping_add));
    }

    fn new_leaf(&mut self, key: Box<[u8]>) -> NodeId {
        self.key_bytes += key.len();
        NodeId::leaf(self.leaves.insert(key))
    }

    fn new_bucket(&mut self, bucket: Bucket) -> NodeId {
        self.key_bytes += bucket.heap_bytes();
        NodeId::bucket(self.buckets.insert(bucket))
    }

    fn free_leaf(&mut self, index: u32) {
        let key = self.leaves.remove(index);
        self.key_bytes -= key.len();
    }

    fn free_bucket(&mut self, index: u32) -> Bucket {
        let bucket = self.buckets.remove(index);
        self.key_bytes -= bucket.heap_bytes();
        bucket
    }

    /// Detaches the stored page whose root this branch was; the next flush retires it.
    fn dissolve_page(&mut self, branch_index: u32) {
        let page_index = std::mem::replace(&mut self.branches[branch_index].page, NO_PAGE);
        if page_index != NO_PAGE {
            let page = self.pages.remove(page_index);
            self.dead_pages.push((page.id, page.height));
        }
    }
}

/// The page level of a subtree: the smallest `k` with `leaf_count <= 16 * 16^k`. Level 0 is a
/// bucket.
fn level(leaf_count: u64) -> u32 {
    let (mut level, mut capacity) = (0, BUCKET_LEAVES);
    while leaf_count > capacity {
        level += 1;
        capacity = capacity.saturating_mul(PAGE_FANOUT);
    }
    level
}
