//! Audit results. A finding is evidence of tampering; an `Blocker` is a check that could not run.
//!
//! The two are kept separate because an unavailable node is not evidence of tampering.

use std::fmt;

use ledger_proof::{CountError, Finding, FindingKind, VerifyError};
use ledger_types::Digest;
use thiserror::Error;

use crate::error::{ClientError, VerificationError};

/// Data that contradicts a signed checkpoint or violates the block format.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditFinding {
    /// The node that returned the offending data; `None` if the cluster as a whole did.
    pub node: Option<String>,
    /// The affected block, if any.
    pub height: Option<u64>,
    /// Index of the affected transaction in the block, from 0, if any.
    pub transaction: Option<u32>,
    /// Index of the affected operation in the transaction, from 0, if any.
    pub operation: Option<u32>,
    /// The kind of violation.
    pub kind: AuditFindingKind,
}

/// The kinds of finding. Expected values come from the signed log or from its replay.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum AuditFindingKind {
    /// The chain violates its format.
    #[error("{0}")]
    Chain(FindingKind),
    /// A proof or signature failed verification, the trust policy was violated, or the log forked.
    #[error("{0}")]
    Rejected(String),
    #[error("response field {0} is missing or malformed")]
    Malformed(&'static str),
    #[error("decoded fields do not match the canonical bytes: {0}")]
    ReadableFields(String),
    #[error("block hash mismatch: the replica has {found}, the signed log has {expected}")]
    OtherBlock { expected: Digest, found: Digest },
    #[error("transaction root mismatch: the replica has {found}, the signed header has {expected}")]
    OtherTransactions { expected: Digest, found: Digest },
    #[error("state root mismatch: the replica's tip has {found}, its header has {expected}")]
    OtherTip { expected: Digest, found: Digest },
    #[error(
        "log root mismatch: the replica's checkpoint has {found}, the replayed log has {expected}"
    )]
    OtherNote { expected: Digest, found: Digest },
    #[error("entity {key:?} has a value with hash {found}, but its record has {expected}")]
    OtherValue { key: String, expected: Digest, found: Digest },
    /// An entity's metadata differs from its replayed record. Both fields are `(version, expiry time)`.
    #[error("entity {key:?} has version {} and expiry {}, but its record has {} and {}", .found.0, .found.1, .expected.0, .expected.1)]
    OtherRecord { key: String, expected: (u64, u64), found: (u64, u64) },
    #[error("{0} is missing")]
    KeyMissing(String),
    #[error("{0} exists on the replica but not in the replayed state")]
    KeyUnexpected(String),
}

impl AuditFindingKind {
    /// The name of this kind in reports.
    pub fn name(&self) -> &'static str {
        match self {
            AuditFindingKind::Chain(kind) => kind.name(),
            AuditFindingKind::Rejected(_) => "rejected",
            AuditFindingKind::Malformed(_) => "malformed",
            AuditFindingKind::ReadableFields(_) => "readable_fields",
            AuditFindingKind::OtherBlock { .. } => "other_block",
            AuditFindingKind::OtherTransactions { .. } => "other_transactions",
            AuditFindingKind::OtherTip { .. } => "other_tip",
            AuditFindingKind::OtherNote { .. } => "other_note",
            AuditFindingKind::OtherValue { .. } => "other_value",
            AuditFindingKind::OtherRecord { .. } => "other_record",
            AuditFindingKind::KeyMissing(_) => "key_missing",
            AuditFindingKind::KeyUnexpected(_) => "key_unexpected",
        }
    }

    /// The expected and the found value, for the kinds that compare two values.
    pub fn expected_and_found(&self) -> Option<(String, String)> {
        match self {
            AuditFindingKind::Chain(kind) => kind.expected_and_found(),
            AuditFindingKind::OtherBlock { expected, found }
            | AuditFindingKind::OtherTransactions { expected, found }
            | AuditFindingKind::OtherTip { expected, found }
            | AuditFindingKind::OtherNote { expected, found }
            | AuditFindingKind::OtherValue { expected, found, .. } => {
                Some((expected.to_string(), found.to_string()))
            }
            AuditFindingKind::OtherRecord { expected, found, .. } => {
                let text = |(version, expiry): &(u64, u64)| format!("{version}, {expiry}");
                Some((text(expected), text(found)))
            }
            _ => None,
        }
    }
}

impl AuditFinding {
    /// Creates a finding that is not tied to a block.
    pub(super) fn new(node: Option<String>, kind: AuditFindingKind) -> AuditFinding {
        AuditFinding { node, height: None, transaction: None, operation: None, kind }
    }

    /// Creates a finding for a block that a node returned.
    pub(super) fn at(node: &str, height: u64, kind: AuditFindingKind) -> AuditFinding {
        AuditFinding { height: Some(height), ..AuditFinding::new(Some(node.to_owned()), kind) }
    }

    /// Converts a replay finding, and attributes it to the node that returned the blocks.
    pub(super) fn of_chain(node: Option<&str>, finding: Finding) -> AuditFinding {
        let Finding { height, transaction, operation, kind } = finding;
        let (node, kind) = (node.map(str::to_owned), AuditFindingKind::Chain(kind));
        AuditFinding { node, height: Some(height), transaction, operation, kind }
    }
}

/// An audit check that could not run, for example because a node was unreachable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocker {
    /// The affected node, if any.
    pub node: Option<String>,
    /// Why the check could not run.
    pub message: String,
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) => write!(f, "{node}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

/// The result of an audit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuditOutcome {
    /// Everything was checked and matches.
    Verified,
    /// Some data contradicts a signed checkpoint or violates the block format.
    Tampered,
    /// The checkpoint or the chain up to it was unavailable, so the audit is inconclusive.
    Unavailable,
    /// The chain is valid, but some checks could not run.
    Incomplete,
}

impl AuditOutcome {
    /// The outcome of an audit that failed to run because of `error`.
    pub fn of_error(error: &ClientError) -> AuditOutcome {
        match meaning(error) {
            Meaning::Contradicts(_) => AuditOutcome::Tampered,
            Meaning::Hinders(_) => AuditOutcome::Unavailable,
        }
    }

    /// The name of this outcome in reports.
    pub fn name(self) -> &'static str {
        match self {
            AuditOutcome::Verified => "verified",
            AuditOutcome::Tampered => "tampered",
            AuditOutcome::Unavailable => "unavailable",
            AuditOutcome::Incomplete => "incomplete",
        }
    }
}

/// Classification of a client error during an audit.
#[derive(Debug)]
pub(super) enum Meaning {
    /// A node returned contradictory data.
    Contradicts(AuditFindingKind),
    /// A node did not respond, or is lagging.
    Hinders(String),
}

/// Classifies an error. Insufficient or stale signatures and checkpoints older than the known one count as
/// unavailability; every other verification failure is a finding.
pub(super) fn meaning(error: &ClientError) -> Meaning {
    let text = error.to_string();
    match error {
        ClientError::Verification(rejected) => match &**rejected {
            VerificationError::Rejected(
                VerifyError::Count(
                    CountError::TooFew { .. }
                    | CountError::BundleExpired { .. }
                    | CountError::NoVoters,
                )
                | VerifyError::Behind { .. }
                | VerifyError::TooOld { .. },
            )
            | VerificationError::TrustSuperseded { .. } => Meaning::Hinders(text),
            _ => Meaning::Contradicts(AuditFindingKind::Rejected(text)),
        },
        ClientError::Malformed(field) => Meaning::Contradicts(AuditFindingKind::Malformed(field)),
        ClientError::DeadlineExceeded { last: Some(last), .. } => {
            Meaning::Hinders(format!("{text}: {last}"))
        }
        _ => Meaning::Hinders(text),
    }
}
