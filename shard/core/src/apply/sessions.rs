//! The session rows that one batch reads and writes: idempotency keys and the sequence counters of clients.

use std::collections::BTreeMap;

use ledger_proof::ReadFault;
use ledger_types::VaultRef;

use crate::rows::{Family, SessionsRow, decode_sessions_row, session_client_key, session_key};
use crate::view::RowWrite;

/// A buffered row of the `sessions` column family.
#[derive(Debug, Default)]
struct SessionSlot {
    row: Option<SessionsRow>,
    loaded: bool,
    changed: bool,
}

/// The session rows of one vault that a batch touches: idempotency keys and clients' sequence counters.
#[derive(Debug)]
pub(crate) struct Sessions {
    vault: VaultRef,
    index: BTreeMap<Vec<u8>, u32>,
    slots: Vec<SessionSlot>,
}

#[expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "slot numbers come from `register` alone, never from a command or a row"
)]
impl Sessions {
    pub(super) fn new(vault: VaultRef) -> Sessions {
        Sessions { vault, index: BTreeMap::new(), slots: Vec::new() }
    }

    /// Registers a client's sequence counter.
    pub(crate) fn client_row(&mut self, client: &str) -> u32 {
        self.register(session_client_key(self.vault, client))
    }

    /// Registers a client's idempotency key.
    pub(crate) fn key_row(&mut self, client: &str, key: &[u8; 16]) -> u32 {
        self.register(session_key(self.vault, client, key))
    }

    fn register(&mut self, key: Vec<u8>) -> u32 {
        let slots = &mut self.slots;
        *self.index.entry(key).or_insert_with(|| {
            let number =
                u32::try_from(slots.len()).expect("a batch touches fewer than 2^32 sessions");
            slots.push(SessionSlot::default());
            number
        })
    }

    /// Adds the keys of the rows that are not loaded yet, in order.
    pub(super) fn wanted(&self, keys: &mut Vec<Vec<u8>>) {
        let is_loaded = |number: &u32| self.slots[*number as usize].loaded;
        let unloaded = self.index.iter().filter(|(_, number)| !is_loaded(number));
        keys.extend(unloaded.map(|(key, _)| key.clone()));
    }

    /// Stores the rows that [`Sessions::wanted`] requested, in the same order.
    pub(super) fn fill(
        &mut self,
        values: &mut dyn Iterator<Item = Option<Vec<u8>>>,
    ) -> Result<(), ReadFault> {
        let corrupt = |_| ReadFault::Corrupt { what: "malformed session row" };
        for (key, &number) in &self.index {
            let slot = &mut self.slots[number as usize];
            if !slot.loaded {
                let value = values.next().expect("one value per requested row");
                let row = value.map(|value| decode_sessions_row(key, &value).map_err(corrupt));
                (slot.row, slot.loaded) = (row.transpose()?, true);
            }
        }
        Ok(())
    }

    /// Returns the current row.
    pub(crate) fn get(&self, number: u32) -> Option<SessionsRow> {
        let slot = &self.slots[number as usize];
        assert!(slot.loaded, "rows are loaded before writes run");
        slot.row
    }

    /// Puts a row, or removes it.
    pub(crate) fn set(&mut self, number: u32, row: Option<SessionsRow>) {
        self.slots[number as usize] = SessionSlot { row, loaded: true, changed: true };
    }

    /// Appends the changed rows.
    pub(super) fn into_rows(self, rows: &mut Vec<RowWrite>) {
        for (key, number) in self.index {
            let SessionSlot { row, changed, .. } = self.slots[number as usize];
            if changed {
                let value = row.map(|row| row.encode());
                rows.push(RowWrite { family: Family::Sessions, key, value });
            }
        }
    }
}
