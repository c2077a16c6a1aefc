//! One vault's changes during a batch.
//!
//! The touched rows and new blocks are buffered until the batch ends, so that later entries see the effects of earlier
//! ones.

use std::borrow::Cow;
use std::collections::BTreeMap;

use ledger_proof::block_log::HEADER_LEN;
use ledger_proof::{BlockHeader, ReadFault, Transaction};
use ledger_types::{ShardId, VaultRef};

use super::loaded_vault::{LoadedVault, vault_row};
use super::output::ApplyOutput;
use super::sessions::Sessions;
use super::slots::Slots;
use crate::rows::{
    Family, OwnedRow, VAULT_FAMILIES, VaultRow, VaultStatus, block_body_key, block_header_key,
    decode_body, owned_row_key,
};
use crate::stored::{stored_body, stored_header};
use crate::view::{RowWrite, StateView};

/// A block that is not in the store yet.
#[derive(Debug)]
struct BatchBlock {
    header: [u8; HEADER_LEN],
    /// Encoded block body; `None` for genesis.
    body: Option<Vec<u8>>,
}

pub(crate) struct VaultBatch {
    vault: VaultRef,
    state: Option<Box<LoadedVault>>,
    looked_up: bool,
    changed: bool,
    /// Buffered state keys that the batch touches.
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
    /// Fails if the shard has adopted the vault but the vault's row still has a stale owner epoch. Continuing would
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
