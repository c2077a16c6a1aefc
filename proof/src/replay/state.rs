//! Applies operations to the state as the format specifies: conditions, outcomes, records.
//!
//! Operations see the earlier changes of their own block, and a transaction that cannot have committed is rolled back.
//! The outcomes recorded in a block are never used as input.

use std::collections::BTreeMap;

use ledger_types::{Condition, Digest, Operation, Outcome, StateKey};

use super::finding::FindingKind;
use super::trie::Trie;
use crate::hash;
use crate::record::{Descriptor, Record};

/// The position of an operation in the chain.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub height: u64,
    pub transaction: u32,
    /// Block time in whole Unix seconds.
    pub now_s: u64,
}

/// The state after the last sealed block, plus the changes of the current one.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    trie: Trie,
    /// Keys changed by the current block, with their new records.
    changed: BTreeMap<StateKey, Option<Record>>,
    /// Keys changed by the current transaction, with their previous entries in `changed`.
    undo: Vec<(StateKey, Option<Option<Record>>)>,
}

/// The new state of a key after an operation.
struct NewValue {
    created_height: u64,
    expires_at: u64,
    value_hash: Digest,
}

impl State {
    /// Writes the vault's descriptor: at genesis, and again after a recovery.
    pub(super) fn describe(&mut self, descriptor: &Descriptor, moment: Moment) {
        let key = StateKey::descriptor();
        let created_height = self.live(&key).map_or(moment.height, |live| live.created_height);
        let value_hash = hash::plain(&descriptor.encode());
        self.put(key, Some(NewValue { created_height, expires_at: 0, value_hash }), moment);
    }

    /// Executes an operation. Fails if its condition does not hold, in which case it should not be in a block.
    pub(super) fn run(
        &mut self,
        operation: &Operation,
        moment: Moment,
    ) -> Result<Outcome, FindingKind> {
        match operation {
            Operation::SetEntity { key, value, expires_at, condition } => {
                let key = StateKey::entity(key);
                let visible = self.visible(&key, moment);
                if let Some(condition) = condition {
                    check(condition, visible)?;
                }
                let outcome = visible.map_or(Outcome::Created, |_| Outcome::Updated);
                let created_height = visible.map_or(moment.height, |live| live.created_height);
                let (expires_at, value_hash) = (*expires_at, hash::plain(value));
                self.put(key, Some(NewValue { created_height, expires_at, value_hash }), moment);
                Ok(outcome)
            }
            Operation::DeleteEntity { key } => {
                let key = StateKey::entity(key);
                let is_expired = self.live(&key).map(|live| live.is_expired(moment.now_s));
                if is_expired.is_some() {
                    self.put(key, None, moment);
                }
                Ok(match is_expired {
                    None => Outcome::NotFound,
                    Some(false) => Outcome::Deleted,
                    Some(true) => Outcome::Expired,
                })
            }
            Operation::ExpireEntity { key, expired_at } => {
                let key = StateKey::entity(key);
                let is_named = self.live(&key).is_some_and(|live| {
                    live.expires_at == *expired_at && live.is_expired(moment.now_s)
                });
                if is_named {
                    self.put(key, None, moment);
                }
                Ok(if is_named { Outcome::Expired } else { Outcome::NotFound })
            }
            Operation::CreateRelationship { resource, relation, subject } => {
                let keys = both_keys(resource, relation, subject)?;
                if self.live(&keys[0]).is_some() {
                    return Ok(Outcome::AlreadyExists);
                }
                for key in keys {
                    let created_height = moment.height;
                    let value_hash = hash::plain(b"");
                    self.put(
                        key,
                        Some(NewValue { created_height, expires_at: 0, value_hash }),
                        moment,
                    );
                }
                Ok(Outcome::Created)
            }
            Operation::DeleteRelationship { resource, relation, subject } => {
                let keys = both_keys(resource, relation, subject)?;
                if self.live(&keys[0]).is_none() {
                    return Ok(Outcome::NotFound);
                }
                for key in keys {
                    self.put(key, None, moment);
                }
                Ok(Outcome::Deleted)
            }
        }
    }

    /// Commits the transaction's changes to the block.
    pub(super) fn keep(&mut self) {
        self.undo.clear();
    }

    /// Undoes the transaction's changes.
    pub(super) fn roll_back(&mut self) {
        while let Some((key, before)) = self.undo.pop() {
            match before {
                Some(before) => self.changed.insert(key, before),
                None => self.changed.remove(&key),
            };
        }
    }

    /// Ends the block.
    pub(super) fn seal(&mut self) {
        self.keep();
        for (key, record) in std::mem::take(&mut self.changed) {
            match record {
                Some(record) => self.trie.insert(key.as_bytes(), record),
                None => self.trie.remove(key.as_bytes()),
            }
        }
    }

    /// Returns the state root after the last sealed block.
    pub(super) fn root(&mut self) -> Digest {
        self.trie.root()
    }

    /// Returns the state trie after the last sealed block.
    pub(super) fn trie(&self) -> &Trie {
        &self.trie
    }

    /// Returns the key's record, even if it has expired.
    fn live(&self, key: &StateKey) -> Option<&Record> {
        match self.changed.get(key) {
            Some(changed) => changed.as_ref(),
            None => self.trie.get(key.as_bytes()),
        }
    }

    /// Returns the key's record for evaluating conditions and outcomes; `None` if it is absent or expired.
    fn visible(&self, key: &StateKey, moment: Moment) -> Option<&Record> {
        self.live(key).filter(|live| !live.is_expired(moment.now_s))
    }

    fn put(&mut self, key: StateKey, new: Option<NewValue>, moment: Moment) {
        let before = self.trie.get(key.as_bytes()).map_or(Digest::ZERO, Record::hash);
        let record = new.map(|NewValue { created_height, expires_at, value_hash }| Record {
            created_height,
            modified_height: moment.height,
            modified_tx: moment.transaction,
            expires_at,
            previous_record_hash: before,
            value_hash,
        });
        let replaced = self.changed.insert(key.clone(), record);
        self.undo.push((key, replaced));
    }
}

fn both_keys(resource: &str, relation: &str, subject: &str) -> Result<[StateKey; 2], FindingKind> {
    StateKey::check_relationship(resource, relation, subject)
        .map_err(|_| FindingKind::RelationshipTooLong)?;
    Ok([
        StateKey::by_resource(resource, relation, subject),
        StateKey::by_subject(resource, relation, subject),
    ])
}

fn check(condition: &Condition, visible: Option<&Record>) -> Result<(), FindingKind> {
    let holds = match condition {
        Condition::NotExists => visible.is_none(),
        Condition::MustExist => visible.is_some(),
        Condition::Version(version) => visible.is_some_and(|live| live.modified_height == *version),
        Condition::ValueEquals(value) => {
            visible.is_some_and(|live| live.value_hash == hash::plain(value))
        }
    };
    if holds {
        return Ok(());
    }
    let condition = match condition {
        Condition::NotExists => "absent".to_owned(),
        Condition::MustExist => "present".to_owned(),
        Condition::Version(version) => format!("version {version}"),
        Condition::ValueEquals(value) => format!("value with hash {}", hash::plain(value)),
    };
    let found = match visible {
        None => "the entity is absent".to_owned(),
        Some(Record { modified_height, value_hash, .. }) => {
            format!("the entity has version {modified_height} and a value with hash {value_hash}")
        }
    };
    Err(FindingKind::ConditionFailed { condition, found })
}
