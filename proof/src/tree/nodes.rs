//! In-memory nodes of the state tree.
//!
//! Nodes live in four arenas addressed by 32-bit IDs, so that none needs its own allocation (except a leaf's key).
//! Hashing is done elsewhere.

use std::ops::{Index, IndexMut};

use ledger_types::Digest;

/// Bit offset of the part of a node ID that selects the arena.
const KIND_SHIFT: u32 = 30;
const INDEX_MASK: u32 = (1 << KIND_SHIFT) - 1;

const KIND_BRANCH: u32 = 0;
const KIND_LEAF: u32 = 1;
const KIND_BUCKET: u32 = 2;
const KIND_PAGE: u32 = 3;

/// Value of a page field if the branch is not the root of a stored page.
pub(super) const NO_PAGE: u32 = u32::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NodeId(u32);

/// A node's ID, decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Node {
    /// The tree has no leaves.
    Empty,
    /// Index of a loaded branch.
    Branch(u32),
    /// Index of a loaded leaf.
    Leaf(u32),
    /// Index of an unloaded bucket.
    Bucket(u32),
    /// Index of an unloaded page.
    Page(u32),
}

impl NodeId {
    /// The ID of an empty tree.
    pub(super) const EMPTY: NodeId = NodeId(u32::MAX);

    pub(super) fn branch(index: u32) -> NodeId {
        NodeId::of(KIND_BRANCH, index)
    }

    pub(super) fn leaf(index: u32) -> NodeId {
        NodeId::of(KIND_LEAF, index)
    }

    pub(super) fn bucket(index: u32) -> NodeId {
        NodeId::of(KIND_BUCKET, index)
    }

    pub(super) fn page(index: u32) -> NodeId {
        NodeId::of(KIND_PAGE, index)
    }

    #[inline]
    pub(super) fn view(self) -> Node {
        if self == NodeId::EMPTY {
            return Node::Empty;
        }
        let index = self.0 & INDEX_MASK;
        match self.0 >> KIND_SHIFT {
            KIND_BRANCH => Node::Branch(index),
            KIND_LEAF => Node::Leaf(index),
            KIND_BUCKET => Node::Bucket(index),
            _ => Node::Page(index),
        }
    }

    fn of(kind: u32, index: u32) -> NodeId {
        assert!(index < INDEX_MASK, "an arena holds fewer than 2^30 nodes");
        NodeId(kind << KIND_SHIFT | index)
    }
}

impl Default for NodeId {
    fn default() -> NodeId {
        NodeId::EMPTY
    }
}

/// A loaded branch, without its children's hashes.
#[derive(Clone, Default)]
pub(super) struct Branch {
    pub(super) children: [NodeId; 2],
    /// Number of leaves below the branch.
    pub(super) leaf_count: u64,
    /// The stored page whose root this branch is, or [`NO_PAGE`].
    pub(super) page: u32,
    /// Generation of the last change or proof that visited this branch.
    pub(super) used: u32,
    pub(super) bit: u16,
    /// Bit `s` is set while the hash of child `s` is stale; the child is then a branch.
    pub(super) stale: u8,
    /// True if the branch's subtree changed since the last flush.
    pub(super) unflushed: bool,
}

/// An unloaded subtree of at most `BUCKET_LEAVES` leaves, which are read from the state rows when needed.
#[derive(Clone, Default)]
pub(super) struct Bucket {
    /// Bit prefix that exactly the bucket's keys share among the rows, as created by `bits::prefix`.
    pub(super) prefix: Box<[u8]>,
    /// Number of bits in the prefix: those up to and including the parent's when the bucket was created. They stay when
    /// a deletion moves the bucket up, because the rows of the deleted keys may still exist.
    pub(super) prefix_bits: u16,
    pub(super) leaf_count: u16,
    /// The bucket's leaves, if they are still in memory in packed form; otherwise empty.
    pub(super) packed: Box<[u8]>,
}

impl Bucket {
    /// Creates a bucket whose leaves must be loaded from the state rows.
    pub(super) fn stored(prefix: Box<[u8]>, prefix_bits: u16, leaf_count: u16) -> Bucket {
        Bucket { prefix, prefix_bits, leaf_count, packed: Box::default() }
    }

    /// Heap memory of the bucket in bytes. Size classes round the packed leaves up by about an eighth.
    pub(super) fn heap_bytes(&self) -> usize {
        self.prefix.len() + self.packed.len() + self.packed.len() / 8
    }
}

/// A leaf of a bucket that is being loaded.
pub(super) struct BucketLeaf {
    pub(super) key: Box<[u8]>,
    pub(super) hash: Digest,
}

/// A stored page, whether or not its branches are loaded.
#[derive(Clone, Copy, Default)]
pub(super) struct StoredPage {
    pub(super) id: u64,
    /// Block height at which the page was written; together with the ID this is its key.
    pub(super) height: u64,
    /// Number of leaves below the page when it was written or evicted.
    pub(super) leaf_count: u64,
}

/// A growing array with a free list.
#[derive(Default)]
pub(super) struct Arena<T> {
    items: Vec<T>,
    free: Vec<u32>,
}

impl<T: Default> Arena<T> {
    pub(super) fn insert(&mut self, item: T) -> u32 {
        if let Some(index) = self.free.pop() {
            self.items[index as usize] = item;
            return index;
        }
        let index = u32::try_from(self.items.len()).expect("an arena holds fewer than 2^30 nodes");
        self.items.push(item);
        index
    }

    pub(super) fn remove(&mut self, index: u32) -> T {
        self.free.push(index);
        std::mem::take(&mut self.items[index as usize])
    }

    pub(super) fn len(&self) -> usize {
        self.items.len() - self.free.len()
    }

    /// Bytes of the items in use. Excludes spare capacity and free slots, which can reach a quarter of the arena before
    /// it is compacted.
    pub(super) fn bytes(&self) -> usize {
        self.len() * size_of::<T>()
    }

    /// True if more than a quarter of the slots are free.
    pub(super) fn is_sparse(&self) -> bool {
        self.free.len() > self.items.len() / 4
    }

    /// Takes all items out and leaves an array with the same capacity.
    pub(super) fn take_all(&mut self) -> Arena<T> {
        let room = Arena { items: Vec::with_capacity(self.len()), free: Vec::new() };
        std::mem::replace(self, room)
    }
}

/// The hashes of a branch's two children, in one CPU cache line.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Hashes([Digest; 2]);

/// The loaded branches. Hashes are stored separately: a lookup in a large tree has a cache miss at nearly every branch,
/// and two branches fit into a cache line that could not hold one with its hashes. Each branch has the hashes of both
/// children, so neither rehashing it nor a proof through it touches the sibling's memory.
#[derive(Default)]
pub(super) struct Branches {
    ways: Arena<Branch>,
    /// Parallel to the branch arena.
    hashes: Arena<Hashes>,
}

impl Branches {
    pub(super) fn insert(&mut self, branch: Branch, hashes: [Digest; 2]) -> u32 {
        let index = self.ways.insert(branch);
        let beside = self.hashes.insert(Hashes(hashes));
        assert_eq!(index, beside, "both arenas allocate the same index");
        index
    }

    pub(super) fn remove(&mut self, index: u32) -> (Branch, [Digest; 2]) {
        (self.ways.remove(index), self.hashes.remove(index).0)
    }

    /// Takes a branch without freeing its slot, for callers that drop all slots afterwards.
    pub(super) fn take(&mut self, index: u32) -> (Branch, [Digest; 2]) {
        (std::mem::take(&mut self.ways[index]), self.hashes[index].0)
    }

    /// The hashes of a branch's children.
    #[inline]
    pub(super) fn hashes(&self, index: u32) -> &[Digest; 2] {
        &self.hashes[index].0
    }

    #[inline]
    pub(super) fn set_hash(&mut self, index: u32, side: usize, hash: Digest) {
        self.hashes[index].0[side] = hash;
    }

    /// Prefetches the hashes of these branches in one batch, to overlap the cache misses.
    pub(super) fn fetch_hashes(&self, branches: &[u32]) {
        let bytes = branches.iter().map(|&index| self.hashes[index].0[0].0[0]);
        std::hint::black_box(bytes.fold(0, u8::wrapping_add));
    }

    pub(super) fn bytes(&self) -> usize {
        self.ways.bytes() + self.hashes.bytes()
    }

    pub(super) const BYTES_EACH: usize = size_of::<Branch>() + size_of::<Hashes>();

    pub(super) fn is_sparse(&self) -> bool {
        self.ways.is_sparse()
    }

    pub(super) fn take_all(&mut self) -> Branches {
        Branches { ways: self.ways.take_all(), hashes: self.hashes.take_all() }
    }
}

impl Index<u32> for Branches {
    type Output = Branch;

    #[inline]
    fn index(&self, index: u32) -> &Branch {
        &self.ways[index]
    }
}

impl IndexMut<u32> for Branches {
    #[inline]
    fn index_mut(&mut self, index: u32) -> &mut Branch {
        &mut self.ways[index]
    }
}

impl<T> Index<u32> for Arena<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: u32) -> &T {
        &self.items[index as usize]
    }
}

impl<T> IndexMut<u32> for Arena<T> {
    #[inline]
    fn index_mut(&mut self, index: u32) -> &mut T {
        &mut self.items[index as usize]
    }
}
