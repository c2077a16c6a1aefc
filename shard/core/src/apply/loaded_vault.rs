//! The in-memory state of a vault: its row, the frontier of its block log and its state tree.
//!
//! Loading replays the blocks since the last tree flush, which is also how the tree recovers from a crash.

use std::collections::BTreeSet;

use ledger_proof::{Frontier, ReadFault, StateTree};
use ledger_types::{Digest, StateKey, VaultRef};

use crate::query::StateProof;
use crate::rows::{
    Family, LogNodeRow, VaultRow, VaultStatus, block_log_node_key, stored_vault_row, vault_row_key,
};
use crate::stored::{StoredLog, StoredState, add_changed_keys, stored_body};
use crate::view::{RowWrite, StateView};

/// Maximum number of keys that tree recovery reconciles per batch.
const RECONCILE_KEYS_MAX: usize = 16_384;
/// Estimated page bytes per changed key, to bound the bytes that a flush writes.
const PAGE_BYTES_PER_KEY: u64 = 300;
/// Estimated memory of a vault's state without its tree.
const FIXED_BYTES: usize = 1024;
/// Estimated memory of a header with its inclusion path.
const PROVED_TIP_BYTES: usize = 1024;

pub(crate) struct LoadedVault {
    /// The vault's row as of the last block.
    pub row: VaultRow,
    /// Right edge of the block log's Merkle tree.
    pub frontier: Frontier,
    pub tree: StateTree,
    /// Time of the block at the session floor, if it is loaded.
    pub session_floor_time_ns: Option<u64>,
    /// Number of keys changed since the last tree flush.
    pub keys_since_flush: u64,
    /// The header and inclusion path of the last block that was proved as the tip.
    pub proved_tip: Option<Box<StateProof>>,
}

impl LoadedVault {
    /// Loads a vault; `None` if there is no such vault. After a crash the blocks since the last tree flush are replayed
    /// into the tree.
    pub(crate) fn load(
        vault: VaultRef,
        view: &dyn StateView,
    ) -> Result<Option<Box<LoadedVault>>, ReadFault> {
        let Some(row) = stored_vault_row(view, vault)? else { return Ok(None) };
        if row.status == VaultStatus::Purged {
            return Ok(Some(Box::new(LoadedVault::purged(row))));
        }
        if let Some(what) = row.find_inconsistency() {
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
            state.row.find_inconsistency(),
            None,
            "an inconsistent vault row could not be loaded again"
        );
    }
    let value = Some(state.row.encode());
    RowWrite { family: Family::Vaults, key: vault_row_key(vault), value }
}

/// Reconciles the tree with the keys that blocks since the last tree flush changed. Returns the number of keys.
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
