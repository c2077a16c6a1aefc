//! Typed client errors.
//!
//! They preserve the reason, metadata and retry delay that the server returned.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ledger_proof::{DecodeError, SavedProofError, VerifyError};
use ledger_proto::v1;
use ledger_types::{InvalidInput, TxId, VaultRef};
use thiserror::Error;
use tonic::Code;
use tonic_types::StatusExt;

use crate::reason::Reason;

/// An error returned by a node.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{reason}: {message}")]
pub struct ServerError {
    /// The gRPC code.
    pub code: Code,
    /// Machine-readable reason.
    pub reason: Reason,
    /// Human-readable message.
    pub message: String,
    /// Structured error details, such as an exceeded limit, the lowest readable height or the leader's address.
    pub metadata: BTreeMap<String, String>,
    /// The invalid request fields, as pairs of field name and description.
    pub fields: Vec<(String, String)>,
    /// The retry delay that the node requested.
    pub retry_after: Option<Duration>,
}

impl ServerError {
    /// Parses a status and the `google.rpc` details in it.
    pub(crate) fn from_status(status: &tonic::Status) -> ServerError {
        let details = status.get_error_details();
        let info = details.error_info();
        let reason = Reason::from_wire(info.map_or("", |info| info.reason.as_str()));
        let metadata = info.map(|info| info.metadata.clone().into_iter().collect());
        let fields = details.bad_request().map(|bad| {
            let pair = |field: &tonic_types::FieldViolation| {
                (field.field.clone(), field.description.clone())
            };
            bad.field_violations.iter().map(pair).collect()
        });
        ServerError {
            code: status.code(),
            reason,
            message: status.message().to_owned(),
            metadata: metadata.unwrap_or_default(),
            fields: fields.unwrap_or_default(),
            retry_after: details.retry_info().and_then(|info| info.retry_delay),
        }
    }

    /// Parses an error that arrived as a message on a stream.
    pub(crate) fn from_rejection(rejection: v1::Refusal) -> ServerError {
        let message = rejection.message;
        let pair = |field: String| (field, message.clone());
        ServerError {
            code: i32::try_from(rejection.code).map_or(Code::Unknown, Code::from),
            reason: Reason::from_wire(&rejection.reason),
            metadata: rejection.metadata.into_iter().collect(),
            fields: rejection.fields.into_iter().map(pair).collect(),
            retry_after: rejection.retry_after_ms.map(Duration::from_millis),
            message,
        }
    }

    /// The leader hint, if the error contains one.
    pub fn leader_address(&self) -> Option<&str> {
        self.metadata.get("leader_address").map(String::as_str).filter(|text| !text.is_empty())
    }
}

/// Why a write had no effect, although the request was valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RejectionCode {
    /// The key exists, and the condition requires that it does not.
    KeyExists,
    /// The key does not exist, and the condition requires that it does.
    KeyNotFound,
    /// The key's version differs from the expected one.
    VersionMismatch,
    /// The key's value differs from the expected one.
    ValueMismatch,
    /// The sequence number belongs to an earlier transaction.
    AlreadyCommitted,
    /// The idempotency key was used for other operations.
    IdempotencyKeyReused,
    /// The sequence number is not the next one.
    SequenceGap,
    /// A code unknown to this version of the client.
    Unknown(i32),
}

/// A write that was rejected and had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("write rejected ({code:?}): {message}")]
pub struct WriteRejection {
    /// The reason for the rejection.
    pub code: RejectionCode,
    /// The key whose condition failed; empty if no condition did.
    pub key: String,
    /// Current version of the key whose condition failed, if the key exists.
    pub current_version: Option<u64>,
    /// Current value of the key whose condition failed, if the key exists and the value is small.
    pub current_value: Option<Vec<u8>>,
    /// Human-readable message.
    pub message: String,
    /// The earlier transaction with the same sequence number or idempotency key.
    pub committed_tx: Option<TxId>,
    /// Height of the block that contains the already committed transaction.
    pub committed_height: Option<u64>,
}

/// Why a call failed.
#[derive(Debug, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ClientError {
    #[error("invalid configuration: {0}")]
    Config(String),
    /// A node address is not of the form `HOST:PORT`.
    #[error("invalid address {0:?}: expected HOST:PORT")]
    InvalidAddress(String),
    /// The trust source needs `ClientConfig::state_dir`, which is not set.
    #[error("invalid configuration: {0}")]
    StateDirRequired(&'static str),
    /// The request is invalid; it was not sent.
    #[error(transparent)]
    InvalidInput(#[from] InvalidInput),
    /// An ID is larger than the wire format allows; the request was not sent.
    #[error("{field} {value} is out of range")]
    IdOutOfRange { field: &'static str, value: u64 },
    /// A node returned an error.
    #[error(transparent)]
    Server(Box<ServerError>),
    /// The write reached the cluster and had no effect.
    #[error(transparent)]
    Rejected(Box<WriteRejection>),
    /// No node was reachable, or the connection was lost. `address` is the last node tried.
    #[error("{address}: {message}")]
    Unreachable { address: String, message: String },
    #[error("deadline exceeded after {waited:?}{}", unknown_suffix(*.outcome_unknown))]
    DeadlineExceeded {
        waited: Duration,
        /// True if the call was a write that may have taken effect.
        outcome_unknown: bool,
        /// How the previous attempt failed, if there was one.
        #[source]
        last: Option<Box<ClientError>>,
    },
    /// The write may have taken effect or may still do so, and a retry would not resolve this. Either the call is not
    /// idempotent, or a condition failed on a retry while an earlier attempt may still arrive and succeed.
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(#[source] Box<ClientError>),
    /// This client's shared retry budget is exhausted.
    #[error("retry budget exhausted; last error: {last}")]
    RetryBudgetExhausted {
        #[source]
        last: Box<ClientError>,
        /// True if the call was a write that may have taken effect.
        outcome_unknown: bool,
    },
    /// The Tokio runtime that executed a pipelined write dropped it.
    #[error("the async runtime shut down before the write completed")]
    RuntimeStopped,
    #[error("response field {0} is missing or malformed")]
    Malformed(&'static str),
    /// A watch repeatedly received blocks out of order.
    #[error("watch of vault {vault} skipped blocks: expected height {expected}, received {found}")]
    WatchGap { vault: VaultRef, expected: u64, found: u64 },
    /// The state directory is unusable.
    #[error("{}: {source}", path.display())]
    State { path: PathBuf, source: std::io::Error },
    /// A file in the state directory is corrupt.
    #[error("{} is corrupt: {what}", path.display())]
    StateCorrupt { path: PathBuf, what: String },
    #[error(
        "no trust bundle is configured; provide a trust file, or enable trust on first use with a state directory"
    )]
    NoTrust,
    #[error("vault {0} does not exist (verified against the cluster metadata)")]
    VaultAbsent(VaultRef),
    #[error("namespace {0:?} does not exist (verified against the cluster metadata)")]
    NamespaceAbsent(String),
    #[error("the list has more than {max} items")]
    ListTooLong { max: usize },
    #[error(
        "failed to store the checkpoint of vault {0}: too many concurrent updates by other readers"
    )]
    CheckpointContended(VaultRef),
    /// A trust rule, signature or proof failed verification.
    #[error(transparent)]
    Verification(Box<VerificationError>),
}

fn unknown_suffix(outcome_unknown: bool) -> &'static str {
    if outcome_unknown { "; the outcome of the write is unknown" } else { "" }
}

/// Why a response failed verification.
#[derive(Debug, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum VerificationError {
    /// A proof or signature failed verification, or the trust policy was violated.
    #[error(transparent)]
    Rejected(#[from] VerifyError),
    /// Two valid signed checkpoints contradict each other: history was rewritten, or there are two versions of it.
    #[error(
        "FORK detected in the log of vault {vault}: the known checkpoint of size {known_size} is inconsistent with \
         the received checkpoint of size {offered_size}{}",
        evidence_text(.evidence)
    )]
    Fork {
        vault: VaultRef,
        known_size: u64,
        offered_size: u64,
        /// The file with both signed checkpoints, if there is a state directory.
        evidence: Option<PathBuf>,
    },
    /// A saved proof is malformed or incomplete, or a proved metadata entity cannot be used.
    #[error(transparent)]
    SavedProof(SavedProofError),
    /// The cluster's bundle chain covers the pinned sequence number, or ends before it, but does not contain the pinned
    /// bundle.
    #[error(
        "the cluster returned trust bundle {offered}, which differs from the pinned bundle {pinned}"
    )]
    TrustChanged { pinned: u64, offered: u64 },
    /// The cluster has no chain of links from the pinned bundle to the newer ones.
    #[error(
        "the cluster's trust bundle {offered} does not chain from the pinned bundle {pinned}; get the new bundle \
         from an operator"
    )]
    TrustSuperseded { pinned: u64, offered: u64 },
    /// Two verified states are inconsistent: the later one cannot have been derived from the earlier one.
    #[error(
        "the history of {key} is broken: the record of block {later} does not commit to the record at height {height}"
    )]
    BrokenHistory { key: String, height: u64, later: u64 },
    #[error("malformed trust bundle: {0}")]
    MalformedBundle(DecodeError),
}

fn evidence_text(evidence: &Option<PathBuf>) -> String {
    match evidence {
        Some(path) => format!("; both signed checkpoints are saved in {}", path.display()),
        None => {
            "; the signed checkpoints were not saved because there is no state directory".to_owned()
        }
    }
}

impl From<VerificationError> for ClientError {
    fn from(error: VerificationError) -> ClientError {
        ClientError::Verification(Box::new(error))
    }
}

impl From<SavedProofError> for VerificationError {
    fn from(error: SavedProofError) -> VerificationError {
        match error {
            SavedProofError::Rejected(error) => VerificationError::Rejected(error),
            error => VerificationError::SavedProof(error),
        }
    }
}

impl From<SavedProofError> for ClientError {
    fn from(error: SavedProofError) -> ClientError {
        VerificationError::from(error).into()
    }
}

impl ClientError {
    /// The reason that a node returned, including for the last attempt of a call that timed out or ran out of retries.
    pub fn reason(&self) -> Option<&Reason> {
        match self {
            ClientError::Server(error) => Some(&error.reason),
            ClientError::OutcomeUnknown(last) | ClientError::RetryBudgetExhausted { last, .. } => {
                last.reason()
            }
            ClientError::DeadlineExceeded { last, .. } => last.as_ref()?.reason(),
            _ => None,
        }
    }

    /// True if the call failed but may have changed something.
    pub fn outcome_unknown(&self) -> bool {
        match self {
            ClientError::OutcomeUnknown(_) => true,
            ClientError::DeadlineExceeded { outcome_unknown, .. }
            | ClientError::RetryBudgetExhausted { outcome_unknown, .. } => *outcome_unknown,
            _ => false,
        }
    }

    /// True if a response failed verification.
    pub fn is_verification_failure(&self) -> bool {
        matches!(self, ClientError::Verification(_))
    }
}
