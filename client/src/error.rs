//! All errors of a call, as values that a program can act on.
//!
//! Must never lose the reason, the metadata or the retry advice that a node gave.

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

/// A node's refusal.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{reason}: {message}")]
pub struct ServerError {
    /// The gRPC code.
    pub code: Code,
    /// The reason, for programs.
    pub reason: Reason,
    /// The reason, for people.
    pub message: String,
    /// Details of the reason: limits, floors, the leader's address.
    pub metadata: BTreeMap<String, String>,
    /// The invalid fields of the request, each with what is wrong.
    pub fields: Vec<(String, String)>,
    /// How long the node asks the client to wait before a retry.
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

    /// Parses a refusal that arrived as a message on a stream.
    pub(crate) fn from_refusal(refusal: v1::Refusal) -> ServerError {
        let message = refusal.message;
        let pair = |field: String| (field, message.clone());
        ServerError {
            code: i32::try_from(refusal.code).map_or(Code::Unknown, Code::from),
            reason: Reason::from_wire(&refusal.reason),
            metadata: refusal.metadata.into_iter().collect(),
            fields: refusal.fields.into_iter().map(pair).collect(),
            retry_after: refusal.retry_after_ms.map(Duration::from_millis),
            message,
        }
    }

    /// The leader's address, if the refusal contains it.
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
    /// The key has another version.
    VersionMismatch,
    /// The key has another value.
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

/// A write that had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("the write had no effect ({code:?}): {message}")]
pub struct WriteRejection {
    /// Why.
    pub code: RejectionCode,
    /// The key whose condition failed; empty if no condition did.
    pub key: String,
    /// That key's version, if the key exists.
    pub current_version: Option<u64>,
    /// That key's value, if the key exists and the value is small.
    pub current_value: Option<Vec<u8>>,
    /// An explanation for people.
    pub message: String,
    /// The earlier transaction with the same sequence number or idempotency key.
    pub committed_tx: Option<TxId>,
    /// The block that contains that transaction.
    pub committed_height: Option<u64>,
}

/// Why a call failed.
#[derive(Debug, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages say it")]
pub enum ClientError {
    #[error("bad configuration: {0}")]
    Config(String),
    /// The request is invalid; it was not sent.
    #[error(transparent)]
    InvalidInput(#[from] InvalidInput),
    /// An ID is larger than the wire format allows; the request was not sent.
    #[error("{field} {value} is out of range")]
    IdOutOfRange { field: &'static str, value: u64 },
    /// A node refused the request.
    #[error(transparent)]
    Server(Box<ServerError>),
    /// The write reached the cluster and had no effect.
    #[error(transparent)]
    Rejected(Box<WriteRejection>),
    /// No node could be reached, or the connection broke. Names the last node tried.
    #[error("{address}: {message}")]
    Unreachable { address: String, message: String },
    #[error("no answer within {waited:?}{}", unknown_suffix(*.outcome_unknown))]
    DeadlineExceeded {
        waited: Duration,
        /// The call writes and may have taken effect.
        outcome_unknown: bool,
        /// How the previous attempt failed, if there was one.
        #[source]
        last: Option<Box<ClientError>>,
    },
    /// The call writes, and may have taken or may still take effect. Another attempt would not clear that up: the call
    /// cannot be repeated safely, or a condition failed on a retry while an earlier attempt may still arrive and find
    /// the condition true.
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(#[source] Box<ClientError>),
    /// Other calls have used up this client's retry budget.
    #[error("the retry budget is spent; the last failure was: {last}")]
    RetryBudgetSpent {
        #[source]
        last: Box<ClientError>,
        /// The call writes and may have taken effect.
        outcome_unknown: bool,
    },
    #[error("the answer's {0} is missing or malformed")]
    Malformed(&'static str),
    /// A watch repeatedly received blocks out of order.
    #[error(
        "block {expected} of vault {vault} is missing from the watch, which went on with {found}"
    )]
    WatchGap { vault: VaultRef, expected: u64, found: u64 },
    /// The state directory is unusable.
    #[error("{}: {source}", path.display())]
    State { path: PathBuf, source: std::io::Error },
    /// A file in the state directory is not what the client wrote.
    #[error("{} is damaged: {what}", path.display())]
    StateDamaged { path: PathBuf, what: String },
    #[error(
        "there is no trust bundle: give a trust file, or allow trust on first use with a state directory"
    )]
    NoTrust,
    #[error("vault {0} does not exist, as the directory proves")]
    VaultAbsent(VaultRef),
    #[error("namespace {0:?} does not exist, as the directory proves")]
    NamespaceAbsent(String),
    #[error("the list has more than {max} items")]
    ListTooLong { max: usize },
    #[error("the checkpoint of vault {0} is being replaced by other readers too often")]
    CheckpointContended(VaultRef),
    /// A trust rule, a signature or a proof does not hold.
    #[error(transparent)]
    Verification(Box<VerificationError>),
}

fn unknown_suffix(outcome_unknown: bool) -> &'static str {
    if outcome_unknown { "; whether the write happened is unknown" } else { "" }
}

/// Why something failed verification.
#[derive(Debug, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages say it")]
pub enum VerificationError {
    /// A proof, a signature or a trust rule is invalid.
    #[error(transparent)]
    Refused(#[from] VerifyError),
    /// Two valid signed checkpoints contradict each other: history was rewritten, or there are two versions of it.
    #[error(
        "FORK of the log of vault {vault}: what {known_size} blocks were known to be and what {offered_size} are now said to be contradict each other{}",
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
    /// The sequence number of the newest bundle is the same as the pinned one's or lower.
    #[error(
        "the cluster shows trust bundle {offered}, which differs from the pinned bundle {pinned}"
    )]
    TrustChanged { pinned: u64, offered: u64 },
    /// The cluster does not prove that the pinned bundle vouches for the newer ones.
    #[error(
        "the cluster has trust bundle {offered}, the pinned one is {pinned}: get the new one from an operator"
    )]
    TrustSuperseded { pinned: u64, offered: u64 },
    /// Two proved states contradict each other. Whoever signed both did not compute one from the other.
    #[error(
        "the history of {key} is broken: the record of block {later} does not commit to what was there after block {height}"
    )]
    BrokenHistory { key: String, height: u64, later: u64 },
    #[error("malformed trust bundle: {0}")]
    MalformedBundle(DecodeError),
}

fn evidence_text(evidence: &Option<PathBuf>) -> String {
    match evidence {
        Some(path) => format!("; both notes are kept in {}", path.display()),
        None => "; there is no state directory to keep both notes in".to_owned(),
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
            SavedProofError::Refused(error) => VerificationError::Refused(error),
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
    /// The reason that a node gave, even if it was for the last failure before the call gave up.
    pub fn reason(&self) -> Option<&Reason> {
        match self {
            ClientError::Server(error) => Some(&error.reason),
            ClientError::OutcomeUnknown(last) | ClientError::RetryBudgetSpent { last, .. } => {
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
            | ClientError::RetryBudgetSpent { outcome_unknown, .. } => *outcome_unknown,
            _ => false,
        }
    }

    /// True if an answer failed verification.
    pub fn is_verification_refusal(&self) -> bool {
        matches!(self, ClientError::Verification(_))
    }
}
