//! The state of a replay: every present key with its record, in the trie that defines the state root.
//!
//! Kept entirely in memory: a key takes about 200 bytes plus its own length, and up to twice that while the arrays
//! grow. To stay an independent check, it shares only key bits and hash functions with the replicas' state tree.

use ledger_types::Digest;

use crate::hash;
use crate::record::Record;
use crate::tree::bits;

/// A trie node, identified by its kind and its index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Node {
    Branch(u32),
    Leaf(u32),
}

#[derive(Clone, Debug)]
struct Branch {
    hash: Digest,
    sides: [Node; 2],
    bit: u16,
    /// True if the subtree has changed since the hash was computed.
    is_stale: bool,
}

#[derive(Clone, Debug)]
struct Leaf {
    key: Box<[u8]>,
    record: Record,
    hash: Digest,
}

/// An in-memory binary Merkle trie that maps state keys to records.
#[derive(Clone, Debug, Default)]
pub(super) struct Trie {
    root: Option<Node>,
    branches: Vec<Branch>,
    leaves: Vec<Leaf>,
    free_branches: Vec<u32>,
    free_leaves: Vec<u32>,
}

impl Trie {
    pub(super) fn len(&self) -> usize {
        self.leaves.len() - self.free_leaves.len()
    }

    /// The record of a key, if it is present.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Record> {
        let leaf = &self.leaves[self.nearest(key)? as usize];
        (*leaf.key == *key).then_some(&leaf.record)
    }

    /// Returns the leaf reached by following the key's bits from the root.
    fn nearest(&self, key: &[u8]) -> Option<u32> {
        let mut node = self.root?;
        loop {
            match node {
                Node::Leaf(index) => return Some(index),
                Node::Branch(index) => {
                    let branch = &self.branches[index as usize];
                    node = branch.sides[bits::side(key, branch.bit)];
                }
            }
        }
    }

    /// Inserts a key with its record, or replaces its record.
    pub(super) fn insert(&mut self, key: &[u8], record: Record) {
        let hash = hash::state_leaf(key, &record.hash());
        let Some(nearest) = self.nearest(key).map(|index| index as usize) else {
            self.root = Some(self.new_leaf(Leaf { key: key.into(), record, hash }));
            return;
        };
        let Some(bit) = bits::first_difference(&self.leaves[nearest].key, key) else {
            let leaf = &mut self.leaves[nearest];
            (leaf.record, leaf.hash) = (record, hash);
            self.mark(key, u16::MAX);
            return;
        };
        let leaf = self.new_leaf(Leaf { key: key.into(), record, hash });
        let (parent, below) = self.mark(key, bit);
        let below = below.expect("there is a leaf");
        let sides = match bits::side(key, bit) {
            0 => [leaf, below],
            _ => [below, leaf],
        };
        let branch = self.new_branch(Branch { hash: Digest::ZERO, sides, bit, is_stale: true });
        self.put_below(parent, key, Some(branch));
    }

    /// Removes a key; a no-op if the key is absent.
    pub(super) fn remove(&mut self, key: &[u8]) {
        let Some(index) = self.nearest(key) else { return };
        if *self.leaves[index as usize].key != *key {
            return;
        }
        let (parent, _) = self.mark(key, u16::MAX);
        self.leaves[index as usize].key = Box::default();
        self.free_leaves.push(index);
        let Some(parent) = parent else {
            self.root = None;
            return;
        };
        let Branch { sides, bit, .. } = self.branches[parent as usize];
        let sibling = sides[1 - bits::side(key, bit)];
        let (above, _) = self.mark(key, bit);
        self.put_below(above, key, Some(sibling));
        self.free_branches.push(parent);
    }

    /// Marks the branches above `bit` on the path of a key. Returns the last of them and the node below it.
    fn mark(&mut self, key: &[u8], bit: u16) -> (Option<u32>, Option<Node>) {
        let (mut parent, mut node) = (None, self.root);
        while let Some(Node::Branch(index)) = node
            && self.branches[index as usize].bit < bit
        {
            let branch = &mut self.branches[index as usize];
            branch.is_stale = true;
            (parent, node) = (Some(index), Some(branch.sides[bits::side(key, branch.bit)]));
        }
        (parent, node)
    }

    fn put_below(&mut self, parent: Option<u32>, key: &[u8], node: Option<Node>) {
        match (parent, node) {
            (Some(parent), Some(node)) => {
                let branch = &mut self.branches[parent as usize];
                branch.sides[bits::side(key, branch.bit)] = node;
            }
            _ => self.root = node,
        }
    }

    fn new_leaf(&mut self, leaf: Leaf) -> Node {
        Node::Leaf(put(&mut self.leaves, &mut self.free_leaves, leaf))
    }

    fn new_branch(&mut self, branch: Branch) -> Node {
        Node::Branch(put(&mut self.branches, &mut self.free_branches, branch))
    }

    /// Computes the state root. Iterative, because paths may be 18,432 branches long.
    pub(super) fn root(&mut self) -> Digest {
        let Some(root) = self.root else { return hash::empty_root() };
        let mut stack = vec![root];
        while let Some(&node) = stack.last() {
            let Node::Branch(index) = node else {
                stack.pop();
                continue;
            };
            let branch = &self.branches[index as usize];
            let before = stack.len();
            if branch.is_stale {
                stack.extend(branch.sides.iter().filter(|side| self.is_stale(**side)));
            }
            if stack.len() > before {
                continue;
            }
            stack.pop();
            if branch.is_stale {
                let [left, right] = branch.sides.map(|side| self.hash_of(side));
                let hash = hash::branch(branch.bit, &left, &right);
                let branch = &mut self.branches[index as usize];
                (branch.hash, branch.is_stale) = (hash, false);
            }
        }
        self.hash_of(root)
    }

    fn is_stale(&self, node: Node) -> bool {
        matches!(node, Node::Branch(index) if self.branches[index as usize].is_stale)
    }

    fn hash_of(&self, node: Node) -> Digest {
        match node {
            Node::Branch(index) => self.branches[index as usize].hash,
            Node::Leaf(index) => self.leaves[index as usize].hash,
        }
    }

    /// All keys with their records, in the order of their bytes.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &Record)> {
        let mut stack: Vec<Node> = self.root.into_iter().collect();
        std::iter::from_fn(move || {
            loop {
                match stack.pop()? {
                    Node::Branch(index) => {
                        stack.extend(self.branches[index as usize].sides.iter().rev());
                    }
                    Node::Leaf(index) => {
                        let leaf = &self.leaves[index as usize];
                        return Some((&*leaf.key, &leaf.record));
                    }
                }
            }
        })
    }
}

/// Stores an item in a free slot, or appends it, and returns its index.
fn put<T>(items: &mut Vec<T>, free: &mut Vec<u32>, item: T) -> u32 {
    if let Some(index) = free.pop() {
        items[index as usize] = item;
        return index;
    }
    items.push(item);
    u32::try_from(items.len() - 1).expect("memory is exhausted before the index overflows")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn record(number: u64) -> Record {
        Record {
            created_height: number,
            modified_height: number,
            modified_tx: 0,
            expires_at: 0,
            previous_record_hash: Digest::ZERO,
            value_hash: Digest::ZERO,
        }
    }

    /// Reference implementation: computes the state root recursively.
    fn naive(entries: &[(&[u8], &Record)]) -> Digest {
        match entries {
            [] => hash::plain(b""),
            [(key, record)] => hash::state_leaf(key, &record.hash()),
            [(first, _), .., (last, _)] => {
                let bit = (0..bits::BITS_MAX)
                    .find(|bit| bits::side(first, *bit) != bits::side(last, *bit));
                let bit = bit.expect("keys differ");
                let split = entries.partition_point(|(key, _)| bits::side(key, bit) == 0);
                hash::branch(bit, &naive(&entries[..split]), &naive(&entries[split..]))
            }
        }
    }

    proptest! {
        #[test]
        fn trie_root_matches_reference(
            steps in prop::collection::vec(
                (prop::collection::vec(0..3u8, 1..6), any::<bool>(), 0..9u64, any::<bool>()),
                1..80,
            ),
        ) {
            let (mut trie, mut naively) = (Trie::default(), BTreeMap::new());
            for (key, is_put, number, is_requested) in steps {
                if is_put {
                    trie.insert(&key, record(number));
                    naively.insert(key, record(number));
                } else {
                    trie.remove(&key);
                    naively.remove(&key);
                }
                let entries: Vec<(&[u8], &Record)> =
                    naively.iter().map(|(key, record)| (&key[..], record)).collect();
                prop_assert_eq!(trie.iter().collect::<Vec<_>>(), entries.clone());
                prop_assert_eq!(trie.len(), entries.len());
                if is_requested {
                    prop_assert_eq!(trie.root(), naive(&entries));
                }
            }
            for (key, record) in &naively {
                prop_assert_eq!(trie.get(key), Some(record));
            }
            prop_assert_eq!(trie.get(&[9]), None);
        }
    }

    /// Each key extends the previous one, so every branch is below another.
    #[test]
    fn trie_handles_maximum_depth_without_recursion() {
        let mut trie = Trie::default();
        for len in 1..=2048 {
            trie.insert(&vec![b'x'; len], record(len as u64));
        }
        let before = trie.root();
        trie.insert(&[b'x'; 2048], record(1));
        assert_ne!(trie.root(), before);
        assert_eq!(trie.len(), 2048);
    }
}
