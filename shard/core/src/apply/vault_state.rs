//! In-memory vault state and its LRU cache.
//!
//! A loaded vault consists of its row, the frontier of its block log and its state tree. Loading replays the blocks
//! above the tree's anchor, which is also how the tree recovers from a crash. During a batch, `VaultBatch` buffers the
//! touched rows and new blocks, so that later entries see the effects of earlier ones.
//!
//! All vaults share one memory budget. The cache is never the only copy of any data: an evicted vault is reloaded on
//! its next use, so eviction cannot affect replicated state.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ledger_proof::block_log::HEADER_LEN;
use ledger_proof::{BlockHeader, Frontier, ReadFault, StateTree, Transaction};
use ledger_types::{Digest, ShardId, StateKey, VaultRef};

use super::operations::Slots;
use super::output::ApplyOutput;
use super::sessions::Sessions;
use crate::query::StateProof;
use crate::rows::{
    Family, LogNodeRow, OwnedRow, VAULT_FAMILIES, VaultRow, VaultStatus, block_body_key,
    block_header_key, block_log_node_key, decode_body, owned_row_key, stored_vault_row,
    vault_row_key,
};
use crate::stored::{StoredLog, StoredState, add_changed_keys, stored_body, stored_header};
use crate::view::{RowWrite, StateView};

/// Maximum number of keys that tree recovery reconciles at once.
const RECONCILE_KEYS_MAX: usize = 16_384;
/// Estimated page bytes per changed key, to bound the bytes that a flush writes.
const PAGE_BYTES_PER_KEY: u64 = 300;
/// Estimated memory of a vault's state without its tree.
const FIXED_BYTES: usize = 1024;
/// Estimated memory of a header with its inclusion path.
const PROVED_TIP_BYTES: usize = 1024;
/// Maximum number of vaults that one batch flushes to free memory.
const FLUSHES_PER_BATCH: usize = 64;
/// Maximum number of vaults that one batch considers for eviction.
const TRIMS_PER_BATCH: usize = 256;
/// Trees smaller than this, in bytes, are kept or dropped as a whole.
const PARTIAL_BYTES_MIN: usize = 64 * 1024;

pub(crate) struct LoadedVault {
    /// The vault's row as of the last block.
    pub row: VaultRow,
    /// The block log's right edge.
    pub frontier: Frontier,
    pub tree: StateTree,
    /// Time of the block at the session floor, if it is loaded.
    pub session_floor_time_ns: Option<u64>,
    /// Changed keys since the tree was flushed.
    pub keys_since_flush: u64,
    /// The header and inclusion path of the last block that was proved as the tip.
    pub proved_tip: Option<Box<StateProof>>,
}

impl LoadedVault {
    /// Loads a vault; `None` if there is no such vault. After a crash the blocks above the anchor are replayed into the
    /// tree.
    pub(crate) fn load(
        vault: VaultRef,
        view: &dyn StateView,
    ) -> Result<Option<Box<LoadedVault>>, ReadFault> {
        let Some(row) = stored_vault_row(view, vault)? else { return Ok(None) };
        if row.status == VaultStatus::Purged {
            return Ok(Some(Box::new(LoadedVault::purged(row))));
        }
        if let Some(what) = row.contradiction() {
            return Err(ReadFault::Corrupt { what });
        }
        let frontier = Frontier::load(row.log_size, &StoredLog { view, vault })?;
        if frontier.root() != row.log_root {
            return Err(ReadFault::Corrupt { what: "block log root does not match the vault row" });
        }
        let mut tree = StateTree::open(&row.tree_anchor);
        let keys_since_flush = catch_up(&mut tree, vault, &row, view)?;
        if tree.root() != row.state_root || tree.leaf_count() != row.state_keys {
            return Err(ReadFault::Corrupt {
                what: "state tree root does not match the vault row",
            });
        }
        Ok(Some(Box::new(LoadedVault {
            keys_since_flush,
            ..LoadedVault::new(row, frontier, tree)
        })))
    }

    /// The state of a vault whose tree has no unflushed changes.
    pub(crate) fn new(row: VaultRow, frontier: Frontier, tree: StateTree) -> LoadedVault {
        let (session_floor_time_ns, keys_since_flush, proved_tip) = (None, 0, None);
        LoadedVault { row, frontier, tree, session_floor_time_ns, keys_since_flush, proved_tip }
    }

    /// The state of a purged vault: only its row is left.
    pub(crate) fn purged(row: VaultRow) -> LoadedVault {
        let (frontier, tree) = (Frontier::new(), StateTree::open(&row.tree_anchor));
        LoadedVault::new(row, frontier, tree)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let proof_bytes = if self.proved_tip.is_some() { PROVED_TIP_BYTES } else { 0 };
        self.tree.memory_bytes().saturating_add(FIXED_BYTES).saturating_add(proof_bytes)
    }

    /// Estimated bytes of the pages that a flush would write.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.keys_since_flush.saturating_mul(PAGE_BYTES_PER_KEY)
    }

    /// Blocks whose changes are not in pages yet.
    pub(crate) fn unflushed_blocks(&self) -> u64 {
        self.row.height.saturating_sub(self.row.tree_anchor.height)
    }

    /// Appends a block to the block log and returns the rows of the nodes that it completed.
    pub(crate) fn append_to_log(
        &mut self,
        vault: VaultRef,
        block: Digest,
        rows: &mut Vec<RowWrite>,
    ) {
        assert_eq!(
            self.frontier.size(),
            self.row.log_size,
            "block log frontier must match the vault row"
        );
        self.frontier.append(block, |level, index, node| {
            if level > 0 {
                let key = block_log_node_key(vault, LogNodeRow { level, index });
                let value = Some(node.0.to_vec());
                rows.push(RowWrite { family: Family::Blocks, key, value });
            }
        });
        self.row.log_size = self.frontier.size();
        self.row.log_root = self.frontier.root();
    }
}

/// Returns the write for a vault's row.
pub(crate) fn vault_row(vault: VaultRef, state: &LoadedVault) -> RowWrite {
    if state.row.status != VaultStatus::Purged {
        assert_eq!(
            state.row.contradiction(),
            None,
            "an inconsistent vault row could not be loaded again"
        );
    }
    let value = Some(state.row.encode());
    RowWrite { family: Family::Vaults, key: vault_row_key(vault), value }
}

/// Reconciles the tree with the keys that blocks above the anchor changed. Returns the number of keys.
fn catch_up(
    tree: &mut StateTree,
    vault: VaultRef,
    row: &VaultRow,
    view: &dyn StateView,
) -> Result<u64, ReadFault> {
    let store = StoredState { view, vault };
    let mut keys = BTreeSet::new();
    let mut changed = 0_u64;
    for height in (row.tree_anchor.height..=row.height).skip(1) {
        let body = stored_body(view, vault, height)?;
        add_changed_keys(&body, &mut keys)?;
        if keys.len() >= RECONCILE_KEYS_MAX || height == row.height {
            let batch: Vec<StateKey> = std::mem::take(&mut keys).into_iter().collect();
            tree.reconcile(&batch, &store)?;
            changed = changed.saturating_add(batch.len() as u64);
        }
    }
    Ok(changed)
}

/// A block that is not in the store yet.
#[derive(Debug)]
struct BatchBlock {
    header: [u8; HEADER_LEN],
    /// `None` for genesis.
    body: Option<Vec<u8>>,
}

pub(crate) struct VaultBatch {
    vault: VaultRef,
    state: Option<Box<LoadedVault>>,
    looked_up: bool,
    changed: bool,
    /// State keys.
    pub slots: Slots,
    pub sessions: Sessions,
    /// Idempotency-key rows that the current block adds.
    pub new_session_rows: u64,
    blocks: BTreeMap<u64, BatchBlock>,
    /// Ownership table rows that the batch has changed, by shard.
    lines: BTreeMap<ShardId, OwnedRow>,
}

impl VaultBatch {
    /// A batch of a vault whose state is not loaded yet.
    pub(crate) fn new(vault: VaultRef) -> VaultBatch {
        VaultBatch {
            vault,
            state: None,
            looked_up: false,
            changed: false,
            slots: Slots::default(),
            sessions: Sessions::new(vault),
            new_session_rows: 0,
            blocks: BTreeMap::new(),
            lines: BTreeMap::new(),
        }
    }

    pub(crate) fn vault(&self) -> VaultRef {
        self.vault
    }

    /// True once [`VaultBatch::set_state`] was called, even with `None`.
    pub(crate) fn is_looked_up(&self) -> bool {
        self.looked_up
    }

    /// Sets the vault's state; `None` if there is no such vault.
    pub(crate) fn set_state(&mut self, state: Option<Box<LoadedVault>>) {
        assert!(!self.looked_up, "loading twice would discard the changes of the batch");
        self.looked_up = true;
        self.state = state;
    }

    /// The vault's state, if the vault exists.
    pub(crate) fn state(&self) -> Option<&LoadedVault> {
        assert!(self.looked_up, "the vault is looked up before it is used");
        self.state.as_deref()
    }

    /// The row of a vault that exists.
    #[expect(clippy::expect_used, reason = "the owner check rejects commands for a missing vault")]
    pub(crate) fn row(&self) -> &VaultRow {
        &self.state().expect("only an existing vault is read").row
    }

    /// True if the vault exists and is purged.
    pub(crate) fn is_purged(&self) -> bool {
        self.state().is_some_and(|state| state.row.status == VaultStatus::Purged)
    }

    /// The state of a vault that exists; marks it as changed.
    #[expect(clippy::expect_used, reason = "the owner check rejects commands for a missing vault")]
    pub(crate) fn state_mut(&mut self) -> &mut LoadedVault {
        self.changed = true;
        self.state.as_deref_mut().expect("only an existing vault is changed")
    }

    /// Takes the state of an existing vault out for a change; [`VaultBatch::return_state`] must follow.
    #[expect(clippy::expect_used, reason = "the owner check rejects commands for a missing vault")]
    pub(crate) fn take_state(&mut self) -> Box<LoadedVault> {
        self.state.take().expect("only an existing vault is changed")
    }

    /// Puts the changed state back.
    pub(crate) fn return_state(&mut self, state: Box<LoadedVault>) {
        assert!(self.state.is_none(), "a vault has one state");
        self.changed = true;
        self.state = Some(state);
    }

    /// Deletes the stored rows of a purged vault and discards its pending writes. `output` must contain only this
    /// vault's part of the batch. Uses one range delete per column family, so the cost does not depend on the vault's
    /// size.
    pub(crate) fn erase(&mut self, output: &mut ApplyOutput) {
        assert!(self.is_purged(), "only the rows of a purged vault are deleted");
        let row = self.row().purged();
        let lines = std::mem::take(&mut self.lines);
        *self = VaultBatch { lines, ..VaultBatch::new(self.vault) };
        self.looked_up = true;
        self.return_state(Box::new(LoadedVault::purged(row)));
        output.rows.retain(|row| !VAULT_FAMILIES.contains(&row.family));
        output.erased.push(self.vault);
    }

    /// Returns the vault's row in a shard's ownership table, or `None` if the shard never owned it. The row depends
    /// only on that shard's log, so all replicas agree on it after the same entry, regardless of what other shards have
    /// done to the vault since.
    ///
    /// Fails if the shard has adopted the vault but the vault's row is still that of an earlier owner. Continuing would
    /// reject commands that other replicas apply.
    pub(crate) fn owned_row(
        &self,
        shard: ShardId,
        view: &dyn StateView,
    ) -> Result<Option<OwnedRow>, ReadFault> {
        if let Some(state) = self.state()
            && state.row.owner == shard
        {
            // Both rows change together, so deriving one from the other saves a read per write.
            return Ok(Some(state.row.owned_row()));
        }
        if let Some(line) = self.lines.get(&shard) {
            return Ok(Some(*line));
        }
        let line = self.stored_owned_row(shard, view)?;
        if let (Some(state), Some(line)) = (self.state(), line)
            && line.is_after(&state.row)
        {
            let what = "adopted vault still has the row of an earlier owner";
            return Err(ReadFault::Corrupt { what });
        }
        Ok(line)
    }

    /// Returns the vault's row in a shard's ownership table as stored before the batch.
    pub(super) fn stored_owned_row(
        &self,
        shard: ShardId,
        view: &dyn StateView,
    ) -> Result<Option<OwnedRow>, ReadFault> {
        let corrupt = |_| ReadFault::Corrupt { what: "malformed ownership row" };
        let stored = view.get(Family::Vaults, &owned_row_key(shard, self.vault))?;
        stored.map(|line| OwnedRow::decode(&line).map_err(corrupt)).transpose()
    }

    /// Updates the vault's row in a shard's ownership table.
    pub(crate) fn set_owned_row(
        &mut self,
        shard: ShardId,
        line: OwnedRow,
        rows: &mut Vec<RowWrite>,
    ) {
        self.lines.insert(shard, line);
        let key = owned_row_key(shard, self.vault);
        rows.push(RowWrite { family: Family::Vaults, key, value: Some(line.encode()) });
    }

    /// Rewrites an existing vault's row and its row in the owner's ownership table, unchanged.
    pub(crate) fn write_rows_again(&mut self, rows: &mut Vec<RowWrite>) {
        let row = &self.state_mut().row;
        let (owner, line) = (row.owner, row.owned_row());
        self.set_owned_row(owner, line, rows);
    }

    /// Keeps a sealed block until the batch is written.
    pub(crate) fn add_block(
        &mut self,
        height: u64,
        header: [u8; HEADER_LEN],
        body: Option<Vec<u8>>,
    ) {
        let before = self.blocks.insert(height, BatchBlock { header, body });
        assert!(before.is_none(), "a height has one block");
    }

    /// The header of a block of this batch or of the store.
    pub(crate) fn header(
        &self,
        height: u64,
        view: &dyn StateView,
    ) -> Result<BlockHeader, ReadFault> {
        let corrupt = |_| ReadFault::Corrupt { what: "malformed block header" };
        match self.blocks.get(&height) {
            Some(block) => BlockHeader::decode(&block.header).map_err(corrupt),
            None => stored_header(view, self.vault, height),
        }
    }

    /// The body of a block of this batch or of the store.
    pub(crate) fn body(
        &self,
        height: u64,
        view: &dyn StateView,
    ) -> Result<Cow<'_, [u8]>, ReadFault> {
        match self.blocks.get(&height).and_then(|block| block.body.as_deref()) {
            Some(body) => Ok(Cow::Borrowed(body)),
            None => stored_body(view, self.vault, height).map(Cow::Owned),
        }
    }

    /// A committed transaction of this batch or of the store.
    pub(crate) fn transaction(
        &self,
        height: u64,
        tx_index: u32,
        view: &dyn StateView,
    ) -> Result<Transaction, ReadFault> {
        let body = self.body(height, view)?;
        let corrupt =
            || ReadFault::Corrupt { what: "block body is missing a recorded transaction" };
        let transactions = decode_body(&body).map_err(|_| corrupt())?;
        let bytes = transactions.get(tx_index as usize).ok_or_else(corrupt)?;
        Transaction::decode(bytes).map_err(|_| corrupt())
    }

    /// Loads the rows registered since the last call, for this vault alone.
    pub(crate) fn load(&mut self, view: &dyn StateView) -> Result<(), ReadFault> {
        let mut keys = Vec::new();
        self.slots.wanted(self.vault, &mut keys);
        self.slots.fill(&mut view.multi_get(Family::Latest, &keys)?.into_iter())
    }

    /// Moves the vault's changed rows into `rows`; returns the state for the next batch.
    pub(crate) fn finish(self, rows: &mut Vec<RowWrite>) -> Option<Box<LoadedVault>> {
        let vault = self.vault;
        assert_eq!(self.new_session_rows, 0, "the last block is sealed");
        assert!(
            self.state.is_some() || self.blocks.is_empty(),
            "only an existing vault has blocks"
        );
        self.slots.into_rows(vault, rows);
        self.sessions.into_rows(rows);
        for (height, block) in self.blocks {
            let put = |key, value| RowWrite { family: Family::Blocks, key, value: Some(value) };
            rows.push(put(block_header_key(vault, height), block.header.to_vec()));
            if let Some(body) = block.body {
                rows.push(put(block_body_key(vault, height), body));
            }
        }
        if let Some(state) = &self.state
            && self.changed
        {
            rows.push(vault_row(vault, state));
        }
        self.state
    }
}

struct CacheEntry {
    state: Box<LoadedVault>,
    used: u64,
    bytes: usize,
}

/// LRU cache of vault states.
pub(crate) struct VaultCache {
    vaults: BTreeMap<VaultRef, CacheEntry>,
    by_use: BTreeMap<u64, VaultRef>,
    clock: u64,
    bytes: usize,
    bytes_max: usize,
}

#[expect(
    clippy::arithmetic_side_effects,
    clippy::expect_used,
    reason = "counts this process's own memory and accesses"
)]
impl VaultCache {
    /// An empty cache of at most about `bytes_max` bytes.
    pub(crate) fn new(bytes_max: usize) -> VaultCache {
        let (vaults, by_use) = (BTreeMap::new(), BTreeMap::new());
        VaultCache { vaults, by_use, clock: 0, bytes: 0, bytes_max }
    }

    /// Bytes held.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Takes a vault's state out for a batch.
    pub(crate) fn take(&mut self, vault: VaultRef) -> Option<Box<LoadedVault>> {
        let cached = self.vaults.remove(&vault)?;
        let used = self.by_use.remove(&cached.used);
        assert_eq!(used, Some(vault), "both maps name the same vaults");
        self.bytes -= cached.bytes;
        Some(cached.state)
    }

    /// Puts a vault's state back as the most recently used.
    pub(crate) fn put(&mut self, vault: VaultRef, state: Box<LoadedVault>) {
        self.clock += 1;
        let (used, bytes) = (self.clock, state.memory_bytes());
        self.by_use.insert(used, vault);
        self.bytes += bytes;
        let before = self.vaults.insert(vault, CacheEntry { state, used, bytes });
        assert!(before.is_none(), "vault is already cached");
        assert_eq!(self.by_use.len(), self.vaults.len(), "both maps name the same vaults");
    }

    /// If over budget, flushes the least recently used vaults, so that [`VaultCache::trim`] can evict them once these
    /// rows are written.
    pub(crate) fn flush_for_eviction(
        &mut self,
        history_blocks: Option<u64>,
        view: &dyn StateView,
        rows: &mut Vec<RowWrite>,
    ) -> Result<(), ReadFault> {
        let excess = self.excess();
        let (mut reclaimable, mut flushes) = (0, 0);
        for vault in self.by_use.values() {
            if reclaimable >= excess || flushes == FLUSHES_PER_BATCH {
                break;
            }
            let cached = self.vaults.get_mut(vault).expect("both maps name the same vaults");
            reclaimable += cached.bytes;
            if cached.state.keys_since_flush > 0 {
                cached.state.flush(*vault, history_blocks, view, rows)?;
                rows.push(vault_row(*vault, &cached.state));
                flushes += 1;
            }
        }
        Ok(())
    }

    /// If over budget, evicts the least recently used flushed vaults, and parts of trees that are larger than the
    /// excess. Keeps unflushed changes, which would have to be replayed block by block. All rows of the cached states
    /// must have been written.
    pub(crate) fn trim(&mut self) {
        let mut excess = self.excess();
        let oldest_first: Vec<VaultRef> = self
            .by_use
            .values()
            .copied()
            .take(if excess > 0 { TRIMS_PER_BATCH } else { 0 })
            .collect();
        for vault in oldest_first {
            if excess == 0 {
                break;
            }
            let cached = self.vaults.get_mut(&vault).expect("both maps name the same vaults");
            let is_flushed = cached.state.keys_since_flush == 0;
            let before = cached.bytes;
            if is_flushed && (before <= excess || before < PARTIAL_BYTES_MIN) {
                self.take(vault);
                excess = excess.saturating_sub(before);
            } else if before >= PARTIAL_BYTES_MIN {
                cached.state.tree.evict(before.saturating_sub(excess));
                cached.bytes = cached.state.memory_bytes();
                self.bytes = self.bytes - before + cached.bytes;
                excess = excess.saturating_sub(before.saturating_sub(cached.bytes));
            }
        }
    }

    /// Bytes to free: none within the budget; over it, down to half of it, because eviction walks the whole tree and
    /// must not happen in every batch.
    fn excess(&self) -> usize {
        if self.bytes <= self.bytes_max { 0 } else { self.bytes - self.bytes_max / 2 }
    }
}
