//! Point reads without a RocksDB snapshot.
//!
//! A query takes the vault's row from the store's cache and all other rows from the live database. The result is valid
//! if the vault was not written in the meantime. Otherwise the query is retried under a snapshot.

use ledger_proof::ReadFault;
use ledger_shard_core::query::QueryError;
use ledger_shard_core::rows::{split_vault_row_key, vault_row_key};
use ledger_shard_core::view::{Family, StateView};
use ledger_types::VaultRef;

use super::{StateReader, StoreView};
use crate::store::Tip;

/// The live rows, with one vault's row from memory.
pub(super) struct TipView<'a> {
    live: StoreView<'a>,
    vault: VaultRef,
    tip: Tip,
}

impl StateView for TipView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadFault> {
        match family == Family::Vaults && split_vault_row_key(key) == Some(self.vault) {
            true => Ok(Some(self.tip.to_vec())),
            false => self.live.get(family, key),
        }
    }

    fn multi_get(
        &self,
        family: Family,
        keys: &[Vec<u8>],
    ) -> Result<Vec<Option<Vec<u8>>>, ReadFault> {
        self.live.multi_get(family, keys)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        self.live.scan(family, from, to, visit)
    }
}

impl StateReader {
    /// A view with the vault's current row. Returns an error if the row is missing or unreadable.
    pub(super) fn tip_view(&self, vault: VaultRef) -> Result<TipView<'_>, QueryError> {
        let live = StoreView::live(&self.store);
        let load = || live.get(Family::Vaults, &vault_row_key(vault));
        let tip = self.store.tips().get_or_load(vault, load)?.ok_or(QueryError::UnknownVault)?;
        Ok(TipView { live, vault, tip })
    }

    /// Runs a short query on a consistent state of a vault, and reports corruption. If the optimistic first run raced
    /// with a write, its result is discarded, even if it is an error.
    pub(crate) fn point_read<T>(
        &self,
        vault: VaultRef,
        query: impl Fn(&dyn StateView) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        let reply = self.tip_view(vault).and_then(|view| {
            let reply = query(&view);
            if self.store.tips().is_current(vault, &view.tip) { reply } else { query(&self.view()) }
        });
        self.seen(vault, reply)
    }
}
