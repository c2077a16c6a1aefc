//! Read queries on a vault: entities, relationships, lists and blocks, at the tip or at an earlier height.
//!
//! Historical reads use multi-version records: a key's visible version is either its current row or a history row,
//! whose value is in the block that wrote it. Queries are pure functions of a consistent view. The caller decides how
//! fresh that view must be, and supplies the time used for expiry.

mod block;
mod content;
mod expiry;
mod list;
mod past;
mod state_proof;

use ledger_proof::transaction::AppliedOperation;
use ledger_proof::{Descriptor, ReadFault, Record, Transaction, hash};
use ledger_types::{Digest, Operation, StateKey, VaultRef};

use crate::rows::{
    ClientRow, RECORD_LEN, VaultRow, VaultStatus, decode_body, history_key, history_key_after,
    latest_key, session_client_key, split_latest, split_vault_row_key, stored_vault_row,
    vault_range, vault_row_key, vault_rows_range,
};
use crate::stored::{stored_body, stored_header};
use crate::view::{Family, StateView};

pub use block::{
    StoredBlock, block, block_header, consistency, inclusion, log_entries, log_hashes, log_root,
};
pub use content::{ContentCursor, ContentPage, ContentQuery, content};
pub use expiry::{Expiry, ExpiryStep, StepLimits, expiry, expiry_step, is_purge_due};
pub use list::{
    EntityQuery, PAGE_ROWS_MAX, Page, PageLimits, RelationshipQuery, ResourceQuery, entities,
    relationships, resources,
};
pub use past::{PastTree, PastTrees};
pub(crate) use state_proof::StateAt;
pub use state_proof::{ListRequest, LogSizes, ProvedKey, ProvedList, StateProof};

pub use crate::rows::stored_row;
pub use crate::view::QueryError;

/// An entity as a reader sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entity {
    /// The entity's key.
    pub key: String,
    /// The entity's value.
    pub value: Vec<u8>,
    /// Height of the block that last changed the entity.
    pub version: u64,
    /// Height of the block in which the entity last became present.
    pub created_height: u64,
    /// Unix seconds after which the entity counts as absent; 0 = never.
    pub expires_at: u64,
}

/// A stored relationship tuple: resource, relation and subject.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Relationship {
    /// The object that access is granted to.
    pub resource: String,
    /// The kind of access.
    pub relation: String,
    /// Subject that is granted access.
    pub subject: String,
    /// Height of the block that created the relationship.
    pub created_height: u64,
}

/// One entity and the height it was read at; an entity that has expired at `time_s` counts as absent.
pub fn entity(
    view: &dyn StateView,
    vault: VaultRef,
    key: &str,
    at_height: Option<u64>,
    time_s: u64,
) -> Result<(u64, Option<Entity>), QueryError> {
    let row = vault_row(view, vault)?;
    let height = read_height(&row, at_height)?;
    let state_key = StateKey::entity(key);
    let mut values = Values::new(view, vault);
    let found = match height == row.height {
        true => find_current(view, vault, &state_key)?,
        false => find(view, vault, &state_key, height)?,
    };
    let found = found.filter(|version| !version.record.is_expired(time_s));
    let entity = found.map(|version| values.entity(state_key.as_bytes(), version)).transpose()?;
    Ok((height, entity))
}

/// Several entities at the tip, in the order of the keys, and the tip's height; those that have expired at `time_s`
/// count as absent.
pub fn tip_entities(
    view: &dyn StateView,
    vault: VaultRef,
    keys: &[String],
    time_s: u64,
) -> Result<(u64, Vec<Option<Entity>>), QueryError> {
    let row = vault_row(view, vault)?;
    let state_keys: Vec<StateKey> = keys.iter().map(|key| StateKey::entity(key)).collect();
    let found = find_latest(view, vault, &state_keys)?;
    let mut values = Values::new(view, vault);
    let mut entities = Vec::with_capacity(keys.len());
    for (key, found) in state_keys.iter().zip(found) {
        let found = found.filter(|version| !version.record.is_expired(time_s));
        entities.push(found.map(|found| values.entity(key.as_bytes(), found)).transpose()?);
    }
    Ok((row.height, entities))
}

/// The last sequence that a client committed on a vault; 0 for none.
pub fn client_sequence(
    view: &dyn StateView,
    vault: VaultRef,
    client: &str,
) -> Result<u64, QueryError> {
    vault_row(view, vault)?;
    let corrupt = |_| ReadFault::Corrupt { what: "malformed session row" };
    let value = view.get(Family::Sessions, &session_client_key(vault, client))?;
    let row = value.map(|value| ClientRow::decode(&value).map_err(corrupt)).transpose()?;
    Ok(row.map_or(0, |row| row.last_sequence))
}

/// Whether a relationship exists at the tip, by its state key, and the tip's height.
pub fn has_relationship(
    view: &dyn StateView,
    vault: VaultRef,
    key: &StateKey,
) -> Result<(u64, bool), QueryError> {
    let height = vault_row(view, vault)?.height;
    Ok((height, find_current(view, vault, key)?.is_some()))
}

/// Returns the row of a locally readable vault. A deleted vault remains readable until it is purged, so code that
/// serves clients must check the row's status first.
pub fn vault_row(view: &dyn StateView, vault: VaultRef) -> Result<VaultRow, QueryError> {
    let row = stored_row(view, vault)?;
    if row.status == VaultStatus::Purged { Err(QueryError::UnknownVault) } else { Ok(row) }
}

/// Visits the row of every local vault in order, including purged ones. Unreadable rows are skipped. Even if a corrupt
/// range makes every scan across it fail, the other vaults that have blocks are still visited.
pub fn each_vault(
    view: &dyn StateView,
    visit: &mut dyn FnMut(VaultRef, &VaultRow),
) -> Result<(), QueryError> {
    let ((mut from, to), mut last) = (vault_rows_range(), None);
    loop {
        let scanned = view.scan(Family::Vaults, &from, &to, &mut |key, value| {
            last = split_vault_row_key(key).or(last);
            if let (Some(vault), Ok(row)) = (split_vault_row_key(key), VaultRow::decode(value)) {
                visit(vault, &row);
            }
            true
        });
        if scanned.is_ok() {
            return Ok(());
        }
        let Some(vault) = vault_with_blocks_after(view, last)? else { return Ok(()) };
        // A repair may have rewritten the row. A point read finds it even though a scan fails.
        if let Ok(Some(row)) = stored_vault_row(view, vault) {
            visit(vault, &row);
        }
        last = Some(vault);
        from = [&vault_row_key(vault)[..], &[0]].concat();
    }
}

/// Returns the first vault after `last` that has local blocks.
fn vault_with_blocks_after(
    view: &dyn StateView,
    last: Option<VaultRef>,
) -> Result<Option<VaultRef>, ReadFault> {
    let from = last.map_or_else(Vec::new, |vault| vault_range(vault).1);
    let (to, mut found) = ([u8::MAX; VaultRef::LEN], None);
    view.scan(Family::Blocks, &from, &to, &mut |key, _| {
        found = VaultRef::from_prefix(key);
        false
    })?;
    Ok(found)
}

/// The height to read at: the requested one, or the tip. Fails if the requested one is not kept.
pub fn read_height(row: &VaultRow, at_height: Option<u64>) -> Result<u64, QueryError> {
    let (floor, tip) = (row.history_floor, row.height);
    match at_height {
        None => Ok(tip),
        Some(height) if (floor..=tip).contains(&height) => Ok(height),
        Some(_) => Err(QueryError::HeightUnavailable { floor, tip }),
    }
}

/// The Unix second at which expiry is checked: at the tip the later of the block's time and the caller's clock, at an
/// earlier height the block's time. A list keeps the time of its first page.
pub fn read_time_s(
    view: &dyn StateView,
    vault: VaultRef,
    at_height: Option<u64>,
    clock_ns: u64,
) -> Result<u64, QueryError> {
    let row = vault_row(view, vault)?;
    let time_ns = match at_height {
        Some(_) => stored_header(view, vault, read_height(&row, at_height)?)?.timestamp_ns,
        None => row.block_time_ns.max(clock_ns),
    };
    Ok(time_ns / 1_000_000_000)
}

/// A key's record at some height.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Version {
    pub record: Record,
    /// The value, if it is stored with the record; otherwise it is in the body of the record's block.
    pub value: Option<Vec<u8>>,
}

/// The record and value of a current row.
fn from_latest(row: &[u8]) -> Result<(Record, &[u8]), ReadFault> {
    let corrupt = ReadFault::Corrupt { what: "latest row does not start with a record" };
    let split = split_latest(row).and_then(|(record, value)| Some((decode(record)?, value)));
    split.ok_or(corrupt)
}

fn from_history(row: &[u8]) -> Result<Record, ReadFault> {
    decode(row).ok_or(ReadFault::Corrupt { what: "malformed history row" })
}

fn decode(record: &[u8]) -> Option<Record> {
    debug_assert!(record.len() <= RECORD_LEN);
    Record::decode(record).ok()
}

/// The version of a key that is visible at `height`.
fn find(
    view: &dyn StateView,
    vault: VaultRef,
    key: &StateKey,
    height: u64,
) -> Result<Option<Version>, ReadFault> {
    let current = find_current(view, vault, key)?;
    if current.as_ref().is_some_and(|version| version.record.modified_height <= height) {
        return Ok(current);
    }
    // The visible version is the first one superseded after the height, provided that it existed at that height.
    let from = history_key(vault, key.as_bytes(), height + 1, 0);
    let end = history_key_after(vault, key.as_bytes());
    let mut found = None;
    view.scan(Family::History, &from, &end, &mut |_, row| {
        found = Some(from_history(row));
        false
    })?;
    let record = found.transpose()?.filter(|record| record.modified_height <= height);
    Ok(record.map(|record| Version { record, value: None }))
}

/// The version of a key at the tip. Unlike [`find`], it needs no iterator to tell that the key is absent.
fn find_current(
    view: &dyn StateView,
    vault: VaultRef,
    key: &StateKey,
) -> Result<Option<Version>, ReadFault> {
    let row = view.get(Family::Latest, &latest_key(vault, key.as_bytes()))?;
    row.as_deref().map(current_version).transpose()
}

fn current_version(row: &[u8]) -> Result<Version, ReadFault> {
    let (record, value) = from_latest(row)?;
    Ok(Version { record, value: Some(value.to_vec()) })
}

/// The current versions of several keys, in their order.
fn find_latest(
    view: &dyn StateView,
    vault: VaultRef,
    keys: &[StateKey],
) -> Result<Vec<Option<Version>>, ReadFault> {
    if let [key] = keys {
        // A multi-get has a higher fixed cost.
        return Ok(vec![find_current(view, vault, key)?]);
    }
    let row_keys: Vec<_> = keys.iter().map(|key| latest_key(vault, key.as_bytes())).collect();
    let rows = view.multi_get(Family::Latest, &row_keys)?;
    rows.into_iter().map(|row| row.as_deref().map(current_version).transpose()).collect()
}

/// Values of superseded records, read from bodies. Caches the last body: a list often reads one block.
struct Values<'a> {
    view: &'a dyn StateView,
    vault: VaultRef,
    body: Option<(u64, Vec<u8>)>,
}

impl<'a> Values<'a> {
    fn new(view: &'a dyn StateView, vault: VaultRef) -> Values<'a> {
        Values { view, vault, body: None }
    }

    /// Converts a stored version of a key into an entity.
    fn entity(&mut self, state_key: &[u8], version: Version) -> Result<Entity, ReadFault> {
        let record = version.record;
        let key = StateKey::as_entity(state_key)
            .ok_or(ReadFault::Corrupt { what: "malformed entity state key" })?;
        let value = self.value(state_key, version)?;
        Ok(Entity {
            key: key.to_owned(),
            value,
            version: record.modified_height,
            created_height: record.created_height,
            expires_at: record.expires_at,
        })
    }

    /// The value of a version of any key; a relationship's is empty.
    fn value(&mut self, state_key: &[u8], version: Version) -> Result<Vec<u8>, ReadFault> {
        match version.value {
            Some(value) => Ok(value),
            None => self.read(state_key, &version.record),
        }
    }

    fn read(&mut self, state_key: &[u8], record: &Record) -> Result<Vec<u8>, ReadFault> {
        let value = if StateKey::as_relationship(state_key).is_some() {
            Vec::new()
        } else if record.modified_height == 0 {
            // Genesis has no body; its only value is the descriptor's first one.
            let (vault, old_note) = (self.vault, Digest::ZERO);
            Descriptor { vault, log_epoch: 0, last_recovery_height: 0, old_note }.encode()
        } else {
            self.read_from_body(state_key, record)?
        };
        if hash::plain(&value) != record.value_hash {
            return Err(ReadFault::Corrupt {
                what: "historical value does not match the hash in its record",
            });
        }
        Ok(value)
    }

    fn read_from_body(&mut self, key: &[u8], record: &Record) -> Result<Vec<u8>, ReadFault> {
        let height = record.modified_height;
        if self.body.as_ref().is_none_or(|(of, _)| *of != height) {
            self.body = Some((height, stored_body(self.view, self.vault, height)?));
        }
        let (_, body) = self.body.as_ref().expect("just read");
        let corrupt = ReadFault::Corrupt { what: "block body is missing the value of its record" };
        let transactions = decode_body(body).map_err(|_| corrupt.clone())?;
        let bytes = transactions.get(record.modified_tx as usize).ok_or(corrupt.clone())?;
        let transaction = Transaction::decode(bytes).map_err(|_| corrupt.clone())?;
        let entity = StateKey::as_entity(key).ok_or(corrupt.clone())?;
        let set = transaction.operations.into_iter().rev().find_map(|applied| match applied {
            AppliedOperation::State {
                operation: Operation::SetEntity { key, value, .. }, ..
            } if key == entity => Some(value),
            _ => None,
        });
        set.ok_or(corrupt)
    }
}

#[cfg(test)]
mod tests;
