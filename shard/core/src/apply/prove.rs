//! Proofs at a vault's tip: the header, its inclusion in the block log, and state proofs for keys and lists.
//!
//! These use the cached in-memory trees, so they can only run between batches.

use ledger_types::{StateKey, VaultRef};

use super::Applier;
use super::loaded_vault::LoadedVault;
use crate::query::{ListRequest, LogSizes, ProvedList, QueryError, StateAt, StateProof};
use crate::rows::VaultStatus;
use crate::view::StateView;

impl Applier {
    /// Proves a vault's tip and the state of `keys`. `view` must include the writes of all batches. Fails if the vault
    /// does not exist, or if `known_size` is beyond the tip.
    pub fn prove(
        &mut self,
        vault: VaultRef,
        keys: &[StateKey],
        known_size: Option<u64>,
        view: &dyn StateView,
    ) -> Result<StateProof, QueryError> {
        self.on_tip(vault, view, |state| {
            let LoadedVault { row, tree, proved_tip, .. } = state;
            let tip = StateAt { view, vault, row, height: row.height };
            if known_size.is_some() {
                return tip.prove(tree, keys, LogSizes { log_size: None, known_size });
            }
            // The header and its inclusion path take a read for each level of the log, and change only with the log.
            let is_current = |proof: &StateProof| {
                (proof.log_root, proof.log_epoch) == (row.log_root, row.log_epoch)
            };
            let in_log = match proved_tip {
                Some(proof) if is_current(proof) => proof,
                _ => proved_tip.insert(Box::new(tip.in_log(LogSizes::default())?)),
            };
            Ok(StateProof { keys: tip.prove_keys(tree, keys)?, ..StateProof::clone(in_log) })
        })
    }

    /// Proves a list of the tip's state, or the next page of one that was proved at the same tip, with its values.
    /// `None` if the key to continue from does not exist. Fails like [`Applier::prove`].
    pub fn prove_list(
        &mut self,
        vault: VaultRef,
        request: &ListRequest<'_>,
        known_size: Option<u64>,
        view: &dyn StateView,
    ) -> Result<Option<ProvedList>, QueryError> {
        let sizes = LogSizes { log_size: None, known_size };
        self.on_tip(vault, view, |LoadedVault { row, tree, .. }| {
            StateAt { view, vault, row, height: row.height }.prove_list(tree, request, sizes)
        })
    }

    fn on_tip<T>(
        &mut self,
        vault: VaultRef,
        view: &dyn StateView,
        work: impl FnOnce(&mut LoadedVault) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        assert!(!self.is_ahead, "cannot build a proof while a batch is unwritten");
        let mut state = match self.cache.take(vault) {
            Some(state) => state,
            None => LoadedVault::load(vault, view)?.ok_or(QueryError::UnknownVault)?,
        };
        let done = match state.row.status {
            VaultStatus::Purged => Err(QueryError::UnknownVault),
            _ => work(&mut state),
        };
        if !matches!(done, Err(QueryError::Fault(_))) {
            self.cache.put(vault, state);
            self.cache.trim();
        }
        done
    }
}
