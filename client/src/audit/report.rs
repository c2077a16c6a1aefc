//! Per-replica audit results.

use super::finding::AuditOutcome;
use super::members::{Member, Signer};
use crate::client::read::Tip;

/// The result for one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct ReplicaReport {
    /// Node that hosts the replica.
    pub member: Member,
    /// The replica's newest block at the time of the query.
    pub tip: Option<Tip>,
    pub blocks_compared: u64,
    /// Number of the replica's keys that were compared with the replayed state.
    pub keys_compared: u64,
    /// Size in blocks of the signed checkpoint that the replica served, if any.
    pub note_size: Option<u64>,
    pub signers: Vec<Signer>,
    pub outcome: AuditOutcome,
}

impl ReplicaReport {
    /// Creates an empty report.
    pub(super) fn new(member: Member, outcome: AuditOutcome) -> ReplicaReport {
        ReplicaReport {
            member,
            tip: None,
            blocks_compared: 0,
            keys_compared: 0,
            note_size: None,
            signers: Vec::new(),
            outcome,
        }
    }
}
