//! The LRU cache of loaded vaults.
//!
//! All vaults share one memory budget. The cache is never the only copy of any data: an evicted vault is reloaded on
//! its next use, so eviction cannot affect replicated state.

use std::collections::BTreeMap;

use ledger_proof::ReadFault;
use ledger_types::VaultRef;

use super::loaded_vault::{LoadedVault, vault_row};
use crate::view::{RowWrite, StateView};

/// Maximum number of vaults that one batch flushes to free memory.
const FLUSHES_PER_BATCH: usize = 64;
/// Maximum number of vaults that one batch considers for eviction.
const TRIMS_PER_BATCH: usize = 256;
/// Trees smaller than this, in bytes, are kept or dropped as a whole.
const PARTIAL_BYTES_MIN: usize = 64 * 1024;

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

    /// Memory used by the cache, in bytes.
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
