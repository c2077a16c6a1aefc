//! Writes the changed part of the tree as pages.
//!
//! A branch whose subtree has another level than its parent's is the root of a page, and so is one that does not fit
//! into its parent's page. Clean pages are never read or rewritten because of changes next to them.

use super::nodes::{NO_PAGE, Node, NodeId, StoredPage};
use super::page::{PageEncoder, PageWrite};
use super::{PAGE_BRANCHES_MAX, StateTree, Step, TreeAnchor, bits, level};

/// A step of the in-order traversal of a page.
enum Visit {
    /// The subtree on one side of a branch.
    Subtree(Step),
    /// The bit between two subtrees.
    Separator(u16),
}

/// A subtree that a page refers to.
struct ListedSubtree {
    separator: u16,
    /// Position of the subtree: the parent branch and the side.
    place: Step,
    /// Root of the subtree; later, for a bucket, a descendant that stores a key.
    node: NodeId,
    leaf_count: u64,
    /// The subtree's stored page, or [`NO_PAGE`] for a bucket.
    page: u32,
}

/// Buffers that are reused for every page of a flush.
#[derive(Default)]
struct Scratch {
    inside: Vec<u32>,
    unresolved: Vec<u32>,
    visits: Vec<Visit>,
    listed: Vec<ListedSubtree>,
    prefix: Vec<u8>,
    prefix_before: Vec<u8>,
    packed: Vec<u8>,
}

impl StateTree {
    /// Writes every page that changed since the last flush and retires the versions that they replace. The caller puts
    /// these writes and the anchor in one batch, together with or after the rows of the tree's state, which is that of
    /// block `height`.
    pub fn flush(&mut self, height: u64, mut emit: impl FnMut(PageWrite)) -> TreeAnchor {
        self.rehash();
        let mut scratch = Scratch::default();
        let mut pending = Vec::new();
        if let Node::Branch(root) = self.root.view() {
            let branch = &self.branches[root];
            let is_stored = branch.page != NO_PAGE && !branch.unflushed;
            if level(branch.leaf_count) == 0 {
                scratch.unresolved.push(root);
                self.resolve_buckets(&mut scratch.unresolved);
            } else if !is_stored {
                self.assign_page(root, height);
                pending.push(root);
            }
        }
        while let Some(page_root) = pending.pop() {
            self.choose_branches(page_root, height, &mut pending, &mut scratch);
            let bytes = self.encode_page(page_root, &mut scratch);
            let id = self.pages[self.branches[page_root].page].id;
            emit(PageWrite::Put { id, height, bytes });
            for bucket in scratch.listed.iter().filter(|one| one.page == NO_PAGE) {
                self.pack(bucket.place, &mut scratch.packed);
            }
        }
        for (id, height) in self.dead_pages.drain(..) {
            emit(PageWrite::Retire { id, height });
        }
        TreeAnchor {
            height,
            leaf_count: self.leaf_count,
            root: self.root_hash,
            root_page: self.root_page(),
            next_page_id: self.next_page_id,
        }
    }

    fn root_page(&self) -> Option<(u64, u64)> {
        let index = match self.root.view() {
            Node::Branch(root) if self.branches[root].page != NO_PAGE => self.branches[root].page,
            Node::Page(index) => index,
            _ => return None,
        };
        let page = self.pages[index];
        Some((page.id, page.height))
    }

    /// Makes the branch the root of a page that is written at `height`.
    fn assign_page(&mut self, index: u32, height: u64) {
        let branch = &mut self.branches[index];
        let leaf_count = branch.leaf_count;
        if branch.page == NO_PAGE {
            let id = self.next_page_id;
            self.next_page_id += 1;
            branch.page = self.pages.insert(StoredPage { id, height, leaf_count });
            return;
        }
        let page = &mut self.pages[branch.page];
        if page.height != height {
            self.dead_pages.push((page.id, page.height));
        }
        page.height = height;
        page.leaf_count = leaf_count;
    }

    /// Decides which branches belong to the page, breadth first so that a full page is split at the bottom. Branches
    /// below that need a page of their own get one and become pending.
    fn choose_branches(
        &mut self,
        page_root: u32,
        height: u64,
        pending: &mut Vec<u32>,
        scratch: &mut Scratch,
    ) {
        let page_level = level(self.branches[page_root].leaf_count);
        let Scratch { inside, unresolved, .. } = scratch;
        inside.clear();
        inside.push(page_root);
        let mut next = 0;
        while next < inside.len() {
            let index = inside[next];
            next += 1;
            self.branches[index].unflushed = false;
            for node in self.branches[index].children {
                let Node::Branch(child_index) = node.view() else { continue };
                let child = &self.branches[child_index];
                let child_level = level(child.leaf_count);
                let is_stored = child.page != NO_PAGE && !child.unflushed;
                if child_level == 0 {
                    if child.unflushed {
                        unresolved.push(child_index);
                    }
                } else if is_stored {
                    continue;
                } else if child_level == page_level && inside.len() < PAGE_BRANCHES_MAX {
                    self.dissolve_page(child_index);
                    inside.push(child_index);
                } else {
                    self.assign_page(child_index, height);
                    pending.push(child_index);
                }
            }
        }
        self.branches.fetch_hashes(inside);
        self.resolve_buckets(unresolved);
    }

    /// The page's bytes: its unloaded subtrees in key order. Contains the branches that have no page of their own.
    fn encode_page(&self, page_root: u32, scratch: &mut Scratch) -> Vec<u8> {
        let Scratch { visits, listed, prefix, prefix_before, .. } = scratch;
        self.list_subtrees(page_root, visits, listed);
        self.descend_to_keys(listed);
        let mut encoder = PageEncoder::new(listed.len(), prefix_before);
        for &ListedSubtree { separator, place, node, leaf_count, page } in &*listed {
            let hash = &self.branches.hashes(place.branch)[place.side];
            if page != NO_PAGE {
                let page = StoredPage { leaf_count, ..self.pages[page] };
                encoder.page(separator, hash, &page);
            } else {
                let prefix_bits = self.branches[place.branch].bit + 1;
                bits::prefix_into(self.some_key(node), prefix_bits, prefix);
                encoder.bucket(separator, hash, leaf_count, prefix);
            }
        }
        encoder.finish()
    }

    fn list_subtrees(
        &self,
        page_root: u32,
        visits: &mut Vec<Visit>,
        listed: &mut Vec<ListedSubtree>,
    ) {
        listed.clear();
        let mut separator = 0;
        self.visit_children(page_root, visits);
        while let Some(visit) = visits.pop() {
            let place = match visit {
                Visit::Separator(bit) => {
                    separator = bit;
                    continue;
                }
                Visit::Subtree(place) => place,
            };
            let node = self.branches[place.branch].children[place.side];
            let leaf_count = self.count_of(node);
            let page = match node.view() {
                Node::Branch(index) => self.branches[index].page,
                Node::Page(index) => index,
                _ => NO_PAGE,
            };
            if page == NO_PAGE && level(leaf_count) > 0 {
                let Node::Branch(index) = node.view() else {
                    unreachable!("an unloaded subtree is a page or a bucket");
                };
                self.visit_children(index, visits);
                continue;
            }
            listed.push(ListedSubtree { separator, place, node, leaf_count, page });
        }
    }

    /// Replaces each bucket with a node below it that stores a key. All traversals advance in lockstep so that their
    /// cache misses overlap. Done sequentially, they took most of the flush time of a large tree.
    fn descend_to_keys(&self, listed: &mut [ListedSubtree]) {
        let mut is_moving = true;
        while is_moving {
            is_moving = false;
            for bucket in listed.iter_mut().filter(|entry| entry.page == NO_PAGE) {
                if let Node::Branch(index) = bucket.node.view() {
                    bucket.node = self.towards_key(index);
                    is_moving = true;
                }
            }
        }
        self.fetch_keys(listed.iter().map(|bucket| bucket.node));
    }

    /// Returns the child that is likely to have the shorter path to a stored key.
    fn towards_key(&self, index: u32) -> NodeId {
        let [left, right] = self.branches[index].children;
        match (left.view(), right.view()) {
            (Node::Branch(_), Node::Leaf(_) | Node::Bucket(_)) => right,
            _ => left,
        }
    }

    fn visit_children(&self, branch: u32, visits: &mut Vec<Visit>) {
        visits.push(Visit::Subtree(Step { branch, side: 1 }));
        visits.push(Visit::Separator(self.branches[branch].bit));
        visits.push(Visit::Subtree(Step { branch, side: 0 }));
    }

    /// A byte string with the bits that all keys of a bucket-sized subtree share.
    pub(super) fn some_key(&self, node: NodeId) -> &[u8] {
        let mut node = node;
        loop {
            match node.view() {
                Node::Branch(index) => node = self.towards_key(index),
                Node::Leaf(index) => return &self.leaves[index],
                Node::Bucket(index) => return &self.buckets[index].prefix,
                Node::Empty | Node::Page(_) => unreachable!("a small subtree holds no page"),
            }
        }
    }

    /// Clears the `unflushed` marks of bucket-sized subtrees, breadth first as above; former pages whose roots they
    /// contain are dissolved.
    fn resolve_buckets(&mut self, unresolved: &mut Vec<u32>) {
        let mut next = 0;
        while let Some(&index) = unresolved.get(next) {
            next += 1;
            let branch = &mut self.branches[index];
            if !std::mem::take(&mut branch.unflushed) {
                continue;
            }
            for node in branch.children {
                if let Node::Branch(child) = node.view() {
                    unresolved.push(child);
                }
            }
            self.dissolve_page(index);
        }
        unresolved.clear();
    }
}
