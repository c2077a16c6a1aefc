//! Chooses what a client's request does.

use ledger_types::{Condition, Operation, VaultRef};

use super::DeletionStep;
use crate::actions::{Request, RequestKind};
use crate::clock::world_ns;
use crate::world::World;

impl World {
    /// The next step of deleting a vault: purge if it is known to be deleted. The first vault is never deleted, and
    /// gets purge requests that must be rejected.
    pub(super) fn ending(&mut self, vault: VaultRef) -> DeletionStep {
        let is_first = self.clients.vaults.first() == Some(&vault);
        let ending = match is_first || self.checker.is_ended(vault) {
            true => DeletionStep::Purge,
            false => DeletionStep::Delete,
        };
        self.checker.record_deletion_request(vault, ending, self.now);
        ending
    }

    /// The operations of a request. A removal or purge that is not due yet becomes a read.
    pub(super) fn operations(
        &mut self,
        request: &mut Request,
        vault: VaultRef,
        key: &str,
        id: usize,
    ) -> Vec<Operation> {
        let place = request.node as usize % self.nodes.len();
        let expired = match request.kind {
            RequestKind::Expire => self.expired(place, vault),
            _ => Vec::new(),
        };
        let is_early = match request.kind {
            RequestKind::Expire => expired.is_empty(),
            RequestKind::End => self.checker.is_ended(vault) && !self.is_purge_due(place, vault),
            _ => false,
        };
        if is_early {
            request.kind = RequestKind::Read;
        }
        let expires_at = match request.kind {
            RequestKind::SetUntil => world_ns(self.now) / 1_000_000_000 + 1 + id as u64 % 20,
            _ => 0,
        };
        let set = |key: String, condition| {
            let value = format!("value{id}").into_bytes();
            Operation::SetEntity { key, value, expires_at, condition }
        };
        let key = key.to_owned();
        let (resource, relation) = (format!("document:{key}"), "viewer".to_owned());
        let subject = format!("user:{}", id % 3);
        let latest = self.checker.latest(vault, &key);
        match request.kind {
            RequestKind::Expire => expired,
            RequestKind::Read
            | RequestKind::Namespace
            | RequestKind::Checkpoint
            | RequestKind::End => Vec::new(),
            RequestKind::Set | RequestKind::SetUntil => vec![set(key, None)],
            RequestKind::SetIfAbsent => vec![set(key, Some(Condition::NotExists))],
            RequestKind::SetIfVersion => {
                vec![set(
                    key,
                    Some(
                        latest
                            .map_or(Condition::MustExist, |(height, _)| Condition::Version(height)),
                    ),
                )]
            }
            RequestKind::SetIfValue => {
                let value = latest.map_or_else(Vec::new, |(_, value)| value.to_vec());
                vec![set(key, Some(Condition::ValueEquals(value)))]
            }
            RequestKind::Delete => vec![Operation::DeleteEntity { key }],
            RequestKind::SetTwo => {
                let other = format!("{key}-twin");
                vec![set(key, None), set(other, None)]
            }
            RequestKind::Relate => {
                vec![Operation::CreateRelationship { resource, relation, subject }]
            }
            RequestKind::Unrelate => {
                vec![Operation::DeleteRelationship { resource, relation, subject }]
            }
        }
    }
}
