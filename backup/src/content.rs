//! Materializes the entities and relationships of a vault by replaying its blocks.
//!
//! Conditions are not evaluated, because a committed transaction has already satisfied them.

use std::collections::BTreeMap;

use ledger_proof::SavedBlock;
use ledger_proof::transaction::AppliedOperation;
use ledger_types::{Operation, Outcome, StateKey};

/// An entity or a relationship.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Item {
    /// The value; empty for a relationship.
    pub value: Vec<u8>,
    /// Expiry time in Unix seconds; 0 for never.
    pub expires_at: u64,
}

/// Current state of the keys that the replayed blocks modified. `None` marks a deleted key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Content {
    /// Items by state key. Relationships use their by-resource key.
    pub items: BTreeMap<StateKey, Option<Item>>,
}

impl Content {
    /// Applies the block's operations on the keys that `wanted` accepts.
    pub fn apply(&mut self, block: SavedBlock, wanted: impl Fn(&StateKey) -> bool) {
        let operations = block.transactions.into_iter().flat_map(|one| one.operations);
        for applied in operations {
            let AppliedOperation::State { operation, outcome } = applied else { continue };
            let (key, item) = match operation {
                Operation::SetEntity { key, value, expires_at, .. } => {
                    (StateKey::entity(&key), Some(Item { value, expires_at }))
                }
                Operation::DeleteEntity { key } => (StateKey::entity(&key), None),
                Operation::ExpireEntity { .. } if outcome != Outcome::Expired => continue,
                Operation::ExpireEntity { key, .. } => (StateKey::entity(&key), None),
                Operation::CreateRelationship { resource, relation, subject } => {
                    (StateKey::by_resource(&resource, &relation, &subject), Some(Item::default()))
                }
                Operation::DeleteRelationship { resource, relation, subject } => {
                    (StateKey::by_resource(&resource, &relation, &subject), None)
                }
            };
            if wanted(&key) {
                self.items.insert(key, item);
            }
        }
    }

    /// Returns the items that are neither deleted nor expired at `now_s` (Unix seconds).
    pub fn into_present(self, now_s: u64) -> impl Iterator<Item = (StateKey, Item)> {
        let present = move |item: &Item| item.expires_at == 0 || item.expires_at > now_s;
        self.items
            .into_iter()
            .filter_map(move |(key, item)| Some((key, item.filter(|item| present(item))?)))
    }
}

/// Returns the operation that sets `key` to `item`, or deletes it for `None`. Returns `None` if `key` is neither
/// an entity key nor the by-resource key of a relationship.
pub fn operation(key: &StateKey, item: Option<Item>) -> Option<Operation> {
    if let Some((resource, relation, subject)) = StateKey::as_relationship(key.as_bytes()) {
        let [resource, relation, subject] = [resource, relation, subject].map(str::to_owned);
        return Some(match item {
            Some(_) => Operation::CreateRelationship { resource, relation, subject },
            None => Operation::DeleteRelationship { resource, relation, subject },
        });
    }
    let key = StateKey::as_entity(key.as_bytes())?.to_owned();
    Some(match item {
        Some(Item { value, expires_at }) => {
            Operation::SetEntity { key, value, expires_at, condition: None }
        }
        None => Operation::DeleteEntity { key },
    })
}
