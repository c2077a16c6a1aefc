//! Historical state trees, and an LRU cache of them.
//!
//! The tree of an earlier height is opened at the anchor with the fewest changed keys and replayed to that height,
//! within a cost limit. A tree keeps no view of the store and never serves a height below the vault's history floor.
//! The cache stays within its memory budget.

use std::collections::{BTreeMap, BTreeSet};

use ledger_proof::{ReadFault, StateTree, TreeAnchor};
use ledger_types::{StateKey, VaultRef};

use super::state_proof::{ListRequest, LogSizes, ProvedList, StateAt, StateProof};
use super::{QueryError, read_height, vault_row};
use crate::stored::{Anchors, add_changed_keys, stored_body, stored_header};
use crate::view::StateView;

/// Keys that a tree applies per batch during the replay.
const RECONCILE_KEYS: usize = 1024;

/// The state tree of a vault as it was after one block.
///
/// It keeps no view: each call passes one, of the same store at any time. This is safe because the rows that describe a
/// height never change once its block is written. Later blocks move a record from `latest` to `history`, which together
/// still describe this height; a page is written once under its height; and a row is deleted only when the floor has
/// passed every height that needs it, which each call checks. A view with other pages (pruned, older, or from an
/// installed snapshot) is detected by their hashes, and the tree is opened again.
pub struct PastTree {
    vault: VaultRef,
    height: u64,
    keys_max: usize,
    /// State tree; `None` after a read error, until the tree is reopened.
    tree: Option<StateTree>,
}

impl PastTree {
    /// Opens the tree of a height, which may be the tip. Fails if the vault is unknown, the height is not
    /// available, or more than `keys_max` keys changed between it and the nearest anchor (a block counts as at
    /// least one).
    pub fn open(
        view: &dyn StateView,
        vault: VaultRef,
        height: u64,
        keys_max: usize,
    ) -> Result<PastTree, QueryError> {
        let mut past = PastTree { vault, height, keys_max, tree: None };
        past.on_tree(view, |_, _| Ok(()))?;
        Ok(past)
    }

    /// Returns the vault that the tree belongs to.
    pub fn vault(&self) -> VaultRef {
        self.vault
    }

    /// Returns the block height of the tree's state.
    pub fn height(&self) -> u64 {
        self.height
    }

    /// Memory used, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.tree.as_ref().map_or(0, StateTree::memory_bytes)
    }

    /// Frees memory until about `target_bytes` remain; keys changed by the replay stay.
    fn evict(&mut self, target_bytes: usize) {
        if let Some(tree) = &mut self.tree {
            tree.evict(target_bytes);
        }
    }

    /// Proves what the state held for `keys`. Fails like [`PastTree::open`], and if a size is not one that the block
    /// log had since this block.
    pub fn prove(
        &mut self,
        view: &dyn StateView,
        keys: &[StateKey],
        sizes: LogSizes,
    ) -> Result<StateProof, QueryError> {
        self.on_tree(view, |state, tree| state.prove(tree, keys, sizes))
    }

    /// Proves a list, or a page of it, with its values. `None` if the key to continue from did not exist. Fails like
    /// [`PastTree::prove`].
    pub fn prove_list(
        &mut self,
        view: &dyn StateView,
        request: &ListRequest<'_>,
        sizes: LogSizes,
    ) -> Result<Option<ProvedList>, QueryError> {
        self.on_tree(view, |state, tree| state.prove_list(tree, request, sizes))
    }

    /// Runs `work` on the tree. If the tree was opened from another view, a read error may be due to that view, so the
    /// tree is reopened from this one and `work` is retried.
    fn on_tree<T>(
        &mut self,
        view: &dyn StateView,
        work: impl Fn(&StateAt<'_>, &mut StateTree) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        let PastTree { vault, height, keys_max, .. } = *self;
        let row = vault_row(view, vault)?;
        read_height(&row, Some(height))?;
        let state = StateAt { view, vault, row: &row, height };
        if let Some(mut tree) = self.tree.take() {
            let header = stored_header(view, vault, height)?;
            let done = match tree.root() == header.state_root {
                true => work(&state, &mut tree),
                false => Err(ReadFault::Corrupt {
                    what: "cached state tree belongs to a different history",
                }
                .into()),
            };
            if !matches!(done, Err(QueryError::Fault(_))) {
                self.tree = Some(tree);
                return done;
            }
        }
        let mut tree = open_tree(&state, keys_max)?;
        let done = work(&state, &mut tree);
        if !matches!(done, Err(QueryError::Fault(_))) {
            self.tree = Some(tree);
        }
        done
    }
}

/// Opens the tree of a state and compares its root with the header.
fn open_tree(state: &StateAt<'_>, keys_max: usize) -> Result<StateTree, QueryError> {
    let StateAt { view, vault, height, .. } = *state;
    let (anchor, keys) = nearest_anchor(state, keys_max)?;
    let mut tree = StateTree::open(&anchor);
    let keys = Vec::from_iter(keys);
    for some in keys.chunks(RECONCILE_KEYS) {
        tree.reconcile(some, state)?;
    }
    let header = stored_header(view, vault, height)?;
    if (tree.root(), tree.leaf_count()) != (header.state_root, header.state_keys) {
        let what = "historical state tree root does not match its block header";
        return Err(ReadFault::Corrupt { what }.into());
    }
    Ok(tree)
}

/// A replay of blocks from a flushed state tree root (anchor) to a target height.
struct ReplayPath {
    anchor: TreeAnchor,
    /// First block whose body has not been read yet.
    from: u64,
    to: u64,
    keys: BTreeSet<StateKey>,
    /// Keys that the blocks changed; a block counts as at least one.
    cost: usize,
}

impl ReplayPath {
    fn new(anchor: TreeAnchor, height: u64) -> ReplayPath {
        let from = anchor.height.min(height) + 1;
        let to = anchor.height.max(height);
        // The empty tree lacks the key that every vault starts with.
        let keys = (anchor.leaf_count == 0).then(StateKey::descriptor).into_iter().collect();
        ReplayPath { anchor, from, to, keys, cost: 0 }
    }

    /// Reads the next body.
    fn advance(&mut self, state: &StateAt<'_>) -> Result<(), ReadFault> {
        let before = self.keys.len();
        add_changed_keys(&stored_body(state.view, state.vault, self.from)?, &mut self.keys)?;
        self.cost += (self.keys.len() - before).max(1);
        self.from += 1;
        Ok(())
    }
}

/// The flushed tree root (anchor) with the fewest changed keys between it and a state's height, and these keys. Both
/// directions are read in parallel, the cheaper one first, so that little more is read than the cheaper one needs.
fn nearest_anchor(
    state: &StateAt<'_>,
    keys_max: usize,
) -> Result<(TreeAnchor, BTreeSet<StateKey>), QueryError> {
    let StateAt { view, vault, row, height } = *state;
    let anchors = Anchors { view, vault, row };
    let below = ReplayPath::new(anchors.at_or_below(height)?, height);
    let above = anchors.at_or_above(height)?.map(|anchor| ReplayPath::new(anchor, height));
    let mut paths: Vec<ReplayPath> = [Some(below), above].into_iter().flatten().collect();
    loop {
        let cheapest = (0..paths.len()).min_by_key(|index| paths[*index].cost);
        let Some(index) = cheapest else {
            return Err(QueryError::TooManyChanges { height, keys_max });
        };
        let path = &mut paths[index];
        if path.from > path.to {
            let ReplayPath { anchor, keys, .. } = paths.swap_remove(index);
            return Ok((anchor, keys));
        }
        path.advance(state)?;
        if path.cost > keys_max {
            paths.swap_remove(index);
        }
    }
}

/// One tree may take up to this fraction of the budget, so that one list does not evict everything else.
const SHARE: usize = 4;

struct CacheEntry {
    tree: PastTree,
    used: u64,
    bytes: usize,
}

/// LRU cache of historical trees by vault and height. Its owner locks it only to take a tree out and to put it back.
pub struct PastTrees {
    trees: BTreeMap<(VaultRef, u64), CacheEntry>,
    by_use: BTreeMap<u64, (VaultRef, u64)>,
    clock: u64,
    bytes: usize,
    bytes_max: usize,
}

impl PastTrees {
    /// An empty cache of at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> PastTrees {
        let (trees, by_use) = (BTreeMap::new(), BTreeMap::new());
        PastTrees { trees, by_use, clock: 0, bytes: 0, bytes_max }
    }

    /// Memory used by the cache, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Removes a tree from the cache and returns it, or `None` on a cache miss.
    pub fn take(&mut self, vault: VaultRef, height: u64) -> Option<PastTree> {
        let kept = self.trees.remove(&(vault, height))?;
        let used = self.by_use.remove(&kept.used);
        assert_eq!(used, Some((vault, height)), "both maps name the same trees");
        self.bytes -= kept.bytes;
        Some(kept.tree)
    }

    /// Puts a tree back as the most recently used, and drops the least recently used ones over the budget. A tree that
    /// is too large even after eviction of what it can read again is not kept.
    pub fn put(&mut self, mut tree: PastTree) {
        let place = (tree.vault(), tree.height());
        self.take(place.0, place.1);
        tree.evict(self.bytes_max / SHARE);
        let bytes = size_of::<CacheEntry>() + tree.memory_bytes();
        if bytes > self.bytes_max {
            return;
        }
        while self.bytes + bytes > self.bytes_max {
            let (_, oldest) = self.by_use.pop_first().expect("a cache that uses bytes has entries");
            let dropped = self.trees.remove(&oldest).expect("both maps name the same trees");
            self.bytes -= dropped.bytes;
        }
        self.clock += 1;
        self.bytes += bytes;
        self.by_use.insert(self.clock, place);
        let before = self.trees.insert(place, CacheEntry { tree, used: self.clock, bytes });
        assert!(before.is_none(), "a height has one tree");
    }

    /// Drops a vault's trees, when its rows are replaced or deleted.
    pub fn forget(&mut self, vault: VaultRef) {
        let range = (vault, 0)..=(vault, u64::MAX);
        let heights: Vec<u64> = self.trees.range(range).map(|((_, height), _)| *height).collect();
        for height in heights {
            self.take(vault, height);
        }
    }
}
