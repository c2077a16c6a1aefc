//! Packed buckets: a compact in-memory form for the leaves of large trees.
//!
//! A loaded leaf takes about 170 bytes with its branch. A packed one keeps only its hash and its front-coded key, about
//! 45 bytes, so a cache holds three times as many keys. Unpacking rehashes the bucket's branches and reads no rows.
//! A changed bucket is packed as soon as its hash is computed, and its loaded neighbors when their page is flushed.
//!
//! Each leaf is `hash 32 ‖ bytes shared with the previous key u16 ‖ rest of the key (u16 length)`.

use super::nodes::{Bucket, BucketLeaf, Node, NodeId};
use super::{BUCKET_LEAVES, StateTree, Step, bits};
use crate::encoding::{DecodeError, Reader, Writer};
use crate::read_fault::ReadFault;

/// Trees with more leaves than this pack their buckets. In smaller ones the memory saved is not worth the hashing.
pub(super) const PACK_ABOVE_LEAVES: u64 = 65_536;

impl StateTree {
    /// Packs the subtree at `place`, which must have no stale hash. Does nothing unless the tree is large and the subtree
    /// is a branch of the size of a bucket, with all its leaves loaded.
    pub(super) fn pack(&mut self, place: Step, buffer: &mut Vec<u8>) {
        if self.leaf_count <= self.pack_above_leaves {
            return;
        }
        let parent = &self.branches[place.branch];
        let (root, prefix_bits) = (parent.children[place.side], parent.bit + 1);
        let Node::Branch(index) = root.view() else { return };
        if self.branches[index].leaf_count > BUCKET_LEAVES {
            return;
        }
        let leaf_count = self.branches[index].leaf_count as u16;
        buffer.clear();
        if !self.write_leaves(place, &mut &[][..], buffer) {
            return;
        }
        let prefix = bits::prefix(self.some_key(root), prefix_bits);
        self.release(root, false);
        let packed = buffer.as_slice().into();
        let bucket = self.new_bucket(Bucket { prefix, prefix_bits, leaf_count, packed });
        self.branches[place.branch].children[place.side] = bucket;
    }

    /// Appends the leaves below `place` in key order. False if some are not loaded.
    fn write_leaves<'a>(&'a self, place: Step, previous: &mut &'a [u8], out: &mut Vec<u8>) -> bool {
        let node: NodeId = self.branches[place.branch].children[place.side];
        match node.view() {
            Node::Branch(branch) => {
                (0..2).all(|side| self.write_leaves(Step { branch, side }, previous, out))
            }
            Node::Leaf(index) => {
                let key = &*self.leaves[index];
                let shared = bits::shared_bytes(previous, key);
                let mut writer = Writer::new(out);
                writer.digest(&self.branches.hashes(place.branch)[place.side]);
                writer.u16(shared as u16);
                writer.bytes_u16(&key[shared..]);
                *previous = key;
                true
            }
            Node::Bucket(_) | Node::Page(_) | Node::Empty => false,
        }
    }
}

/// The leaves of a packed bucket, in key order.
pub(super) fn unpack(packed: &[u8]) -> Result<Vec<BucketLeaf>, ReadFault> {
    read_leaves(packed).map_err(|_| ReadFault::corrupt("a packed bucket is malformed"))
}

fn read_leaves(packed: &[u8]) -> Result<Vec<BucketLeaf>, DecodeError> {
    let field = "packed key";
    let mut leaves: Vec<BucketLeaf> = Vec::with_capacity(BUCKET_LEAVES as usize);
    let mut reader = Reader::new(packed);
    while reader.remaining() > 0 {
        let hash = reader.digest("packed hash")?;
        let previous = leaves.last().map_or(&[][..], |leaf| &leaf.key);
        let shared = previous.get(..usize::from(reader.u16(field)?));
        let shared = shared.ok_or(DecodeError::Truncated { field })?;
        let key = [shared, reader.bytes_u16(field, usize::MAX)?].concat().into();
        leaves.push(BucketLeaf { key, hash });
    }
    Ok(leaves)
}
