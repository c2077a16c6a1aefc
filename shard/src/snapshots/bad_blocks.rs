//! Replaces corrupt SST blocks with empty ones while a snapshot replaces their rows.
//!
//! A block may hold rows of several vaults and shards. Each of those shards fails to read its ranges and is rebuilt;
//! the last rebuild empties the block. A block must not be emptied while it holds rows that were not replaced, because
//! older versions of them would become visible. Progress is therefore tracked per vault, not per shard: a rebuilt shard
//! may later adopt a vault whose rows in the block were never replaced.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use ledger_shard_core::rows::{split_vault_row_key, vault_range, vault_row_key, vault_rows_range};
use ledger_shard_core::view::Family;
use ledger_types::VaultRef;
use tracing::{info, warn};

use crate::reads::{first_key, last_key, read_fragment};
use crate::store::{BadBlock, Store, StoreError};

/// Maximum number of corrupt blocks checked per vault and column family.
const BLOCKS_MAX: usize = 1024;
/// Bytes read at a time.
const CHUNK_BYTES: u64 = 1 << 20;

/// The rows of a column family that a shard is about to replace.
pub(super) struct ReplacedRows<'a> {
    pub(super) store: &'a Store,
    /// Vaults whose rows are all replaced.
    pub(super) vaults: &'a BTreeSet<VaultRef>,
    pub(super) family: Family,
}

impl ReplacedRows<'_> {
    /// Empties the corrupt blocks that hold these rows and that no other vault needs. The vaults must already be hidden
    /// from readers.
    pub(super) fn empty_bad_blocks(&self) {
        for &vault in self.vaults {
            for _ in 0..BLOCKS_MAX {
                let Some(block) = self.first_bad_block(vault) else { break };
                let Some(found) = self.vaults_in(vault, &block) else { break };
                let now = found.intersection(self.vaults).copied();
                if !found.is_subset(&self.store.replaced_in(&block, now)) {
                    break;
                }
                match block.make_empty(|| self.first_bad_block(vault)) {
                    Ok(true) => info!(%vault, ?block, "emptied corrupt SST block"),
                    Ok(false) => break,
                    Err(error) => {
                        warn!(%vault, %error, "failed to empty corrupt SST block");
                        break;
                    }
                }
            }
        }
    }

    fn first_bad_block(&self, vault: VaultRef) -> Option<BadBlock> {
        let (from, to) = vault_range(vault);
        let mut next = Some(from);
        while let Some(from) = next {
            match read_fragment(self.store, self.family, &from..&to, CHUNK_BYTES) {
                Ok((_, rest)) => next = rest,
                Err(error) => return BadBlock::in_text(&error.to_string()),
            }
        }
        None
    }

    /// The vaults with rows in the block, or whose readers can reach it, excluding those already replaced. `None` if
    /// they cannot be determined.
    fn vaults_in(&self, vault: VaultRef, block: &BadBlock) -> Option<BTreeSet<VaultRef>> {
        // Reads of replaced vaults may no longer hit the block. The search skips them, since the block may extend
        // beyond them.
        let replaced = self.store.replaced_in(block, []);
        let mut found = BTreeSet::from([vault]);
        let mut next = self.next_vault(vault).ok()?;
        while let Some(other) = next {
            if !replaced.contains(&other) {
                let (from, to) = vault_range(other);
                if !is_in(block, &first_key(self.store, self.family, &from..&to))? {
                    break;
                }
                found.insert(other);
            }
            next = self.next_vault(other).ok()?;
        }
        let mut next = self.vault_before(vault).ok()?;
        while let Some(other) = next {
            if !replaced.contains(&other) {
                let (from, to) = vault_range(other);
                if !is_in(block, &last_key(self.store, self.family, &from..&to))? {
                    break;
                }
                found.insert(other);
            }
            next = self.vault_before(other).ok()?;
        }
        Some(found)
    }

    /// The vault's successor in the store. The replaced vaults currently have no rows of their own.
    fn next_vault(&self, vault: VaultRef) -> Result<Option<VaultRef>, StoreError> {
        let from = [&vault_row_key(vault)[..], &[0]].concat();
        let (_, to) = vault_rows_range();
        let stored = first_key(self.store, Family::Vaults, &from..&to)?;
        let stored = stored.and_then(|key| split_vault_row_key(&key));
        let replaced = self.vaults.range((Excluded(vault), Unbounded)).next().copied();
        Ok(stored.into_iter().chain(replaced).min())
    }

    fn vault_before(&self, vault: VaultRef) -> Result<Option<VaultRef>, StoreError> {
        let ((from, _), to) = (vault_rows_range(), vault_row_key(vault));
        let stored = last_key(self.store, Family::Vaults, &from..&to)?;
        let stored = stored.and_then(|key| split_vault_row_key(&key));
        let replaced = self.vaults.range(..vault).next_back().copied();
        Ok(stored.into_iter().chain(replaced).max())
    }
}

/// True if reading a row failed at this block; `None` if it failed at another one.
fn is_in(block: &BadBlock, value: &Result<Option<Vec<u8>>, StoreError>) -> Option<bool> {
    match value {
        Ok(_) => Some(false),
        Err(error) => {
            let found = BadBlock::in_text(&error.to_string());
            found.is_some_and(|found| found.place == block.place).then_some(true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::corruption::corruption;
    use crate::tests::{new_store, open_store};

    #[test]
    fn corrupt_block_is_kept_until_all_its_vaults_are_replaced() {
        let family = Family::Latest;
        let vaults = [1, 2, 3].map(|vault| VaultRef::new(10, vault));
        let (directory, store) = new_store();
        let mut batch = store.batch(0);
        for vault in vaults {
            batch.put(Family::Vaults, &vault_row_key(vault), &[1]);
            let value: Vec<u8> = (0..=255).collect();
            batch.put(family, &vault_range(vault).0, &value);
        }
        batch.write().unwrap();
        store.flush(&[family]).unwrap();
        drop(store);
        corruption(directory.path(), family);

        let store = open_store(directory.path());
        let is_readable = || {
            let (from, to) = (vault_range(vaults[0]).0, vault_range(vaults[2]).1);
            read_fragment(&store, family, &from..&to, CHUNK_BYTES).is_ok()
        };
        // The owner of the second vault may have adopted the third after its rebuild; the third must still be replaced.
        for (vault, is_last) in [(vaults[1], false), (vaults[0], false), (vaults[2], true)] {
            assert!(!is_readable());
            let vaults = &BTreeSet::from([vault]);
            ReplacedRows { store: &store, vaults, family }.empty_bad_blocks();
            assert_eq!(is_readable(), is_last, "{vault}");
        }
    }
}
