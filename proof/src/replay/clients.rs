//! Tracks the sequence numbers of a vault's clients, as far as the chain alone shows them.
//!
//! The chain does not show whether an idempotency key was reused within its retention time, because that time is a
//! setting. It does show whether sequence numbers increase by one, so clients are never evicted here.

use std::collections::BTreeMap;

use ledger_types::Dedup;

use super::finding::FindingKind;
use crate::transaction::Transaction;

/// The last sequence numbers of all clients. A client takes about 100 bytes plus its name.
#[derive(Clone, Debug, Default)]
pub(super) struct Clients {
    by_name: BTreeMap<String, Client>,
}

#[derive(Clone, Debug)]
struct Client {
    last: u64,
    is_keyed: bool,
}

impl Clients {
    /// Processes a transaction and returns any sequence number violations.
    pub(super) fn check_sequence(&mut self, transaction: &Transaction) -> Vec<FindingKind> {
        let (requested, is_keyed) = match transaction.dedup {
            Dedup::None => return Vec::new(),
            Dedup::Sequence(requested) => (Some(requested), false),
            Dedup::IdempotencyKey(_) => (None, true),
        };
        let name = &transaction.client;
        let found = transaction.assigned_sequence;
        let mut findings = Vec::new();
        let client = self.by_name.entry(name.clone()).or_insert(Client { last: 0, is_keyed });
        if client.last.checked_add(1) != Some(found) {
            let expected = client.last.saturating_add(1);
            findings.push(FindingKind::Sequence { client: name.clone(), expected, found });
        }
        if let Some(requested) = requested.filter(|requested| *requested != found) {
            findings.push(FindingKind::SequenceRequested {
                client: name.clone(),
                requested,
                found,
            });
        }
        if client.is_keyed != is_keyed {
            findings.push(FindingKind::ContractMixed { client: name.clone() });
        }
        client.last = found;
        findings
    }
}
