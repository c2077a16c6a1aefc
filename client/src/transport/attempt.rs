//! Classifies a failed attempt: whether the request may have been executed, and what to do next.
//!
//! All retry decisions are made here. The module does no I/O.

use std::error::Error as _;
use std::time::Duration;

use ledger_proto::method::Effect;
use ledger_types::ShardId;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::error::{ClientError, ServerError};
use crate::reason::Reason;

/// How an attempt failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// No connection was established, so nothing was sent.
    NotConnected(String),
    /// The connection broke while the request was in progress.
    Broken(String),
    TimedOut,
    /// The node responded with an error.
    Rejected(Box<ServerError>),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure::from_status(&status)
    }
}

/// Retry decision after a failed attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum NextStep {
    /// Do not retry: another attempt would fail the same way or be unsafe.
    GiveUp,
    /// Retry immediately on the given node.
    Follow(String),
    /// Retry on another node after the backoff.
    Elsewhere,
    /// Retry after the backoff, and no sooner than the node requested.
    After(Duration),
}

impl Failure {
    /// Classifies a status by its origin: created by the local transport, or sent by a node.
    pub(crate) fn from_status(status: &Status) -> Failure {
        let mut cause = status.source();
        let local = cause.is_some();
        let mut text = status.message().to_owned();
        while let Some(error) = cause {
            if error.is::<tonic::TimeoutExpired>() {
                return Failure::TimedOut;
            }
            if error.is::<tonic::ConnectError>() {
                return Failure::NotConnected(innermost(error));
            }
            text = error.to_string();
            cause = error.source();
        }
        if local {
            return Failure::Broken(text);
        }
        Failure::rejected(ServerError::from_status(status))
    }

    /// Classifies a server error, including one for a single request on a stream.
    pub(crate) fn rejected(error: ServerError) -> Failure {
        match (error.code, &error.reason) {
            // A timeout with a reason comes from a node, which guarantees that the request had no effect.
            (Code::DeadlineExceeded, Reason::Missing) => Failure::TimedOut,
            _ => Failure::Rejected(Box::new(error)),
        }
    }

    /// Derives the failure of a request that was still queued when its stream ended with this failure.
    pub(crate) fn before_sending(&self) -> Failure {
        match self {
            Failure::Rejected(error) if !self.may_have_happened() => {
                Failure::Rejected(error.clone())
            }
            Failure::NotConnected(message) | Failure::Broken(message) => {
                Failure::NotConnected(message.clone())
            }
            Failure::Rejected(error) => Failure::NotConnected(error.to_string()),
            Failure::TimedOut => Failure::NotConnected("timed out opening the stream".into()),
        }
    }

    /// True if the request may have been executed nevertheless.
    pub(crate) fn may_have_happened(&self) -> bool {
        match self {
            Failure::NotConnected(_) => false,
            Failure::Broken(_) | Failure::TimedOut => true,
            // A node reports an unknown outcome explicitly. An error without a reason comes from a proxy, which cannot
            // know the outcome.
            Failure::Rejected(error) => match error.reason {
                Reason::OutcomeUnknown => true,
                Reason::Missing => matches!(
                    error.code,
                    Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal
                ),
                _ => false,
            },
        }
    }

    /// True if the fault lies with the node rather than with the request.
    pub(crate) fn is_node_failure(&self) -> bool {
        match self {
            Failure::NotConnected(_) | Failure::Broken(_) | Failure::TimedOut => true,
            Failure::Rejected(error) => {
                matches!(error.reason, Reason::NotReady | Reason::Draining)
            }
        }
    }

    /// True if a node gave a reason other than a timeout.
    pub(crate) fn has_server_reason(&self) -> bool {
        matches!(self, Failure::Rejected(error) if error.reason != Reason::DeadlineExceeded)
    }

    /// Returns the retry decision for a call with this effect.
    pub(crate) fn next(&self, effect: Effect) -> NextStep {
        if self.may_have_happened() && effect == Effect::WritesEachTime {
            return NextStep::GiveUp;
        }
        let Failure::Rejected(error) = self else { return NextStep::Elsewhere };
        let requested = error.retry_after;
        match (&error.reason, error.code) {
            (Reason::NotLeader, _) => match error.leader_address() {
                Some(address) => NextStep::Follow(address.to_owned()),
                None => NextStep::Elsewhere,
            },
            (Reason::NoLeader | Reason::WrongShard, _) => {
                requested.map_or(NextStep::Elsewhere, NextStep::After)
            }
            (
                Reason::NotReady
                | Reason::Draining
                | Reason::OutcomeUnknown
                | Reason::DeadlineExceeded,
                _,
            ) => NextStep::Elsewhere,
            (_, Code::ResourceExhausted) => requested.map_or(NextStep::GiveUp, NextStep::After),
            (_, Code::Unavailable) => requested.map_or(NextStep::Elsewhere, NextStep::After),
            (Reason::Missing, Code::Unknown | Code::Cancelled) => NextStep::Elsewhere,
            _ => NextStep::GiveUp,
        }
    }

    /// Converts the failure into the error that is returned to the caller.
    pub(crate) fn into_error(self, address: &str) -> ClientError {
        let unreachable =
            |message| ClientError::Unreachable { address: address.to_owned(), message };
        match self {
            Failure::NotConnected(message) => unreachable(format!("failed to connect: {message}")),
            Failure::Broken(message) => unreachable(format!("connection lost: {message}")),
            Failure::TimedOut => unreachable("request timed out".to_owned()),
            Failure::Rejected(error) => ClientError::Server(error),
        }
    }
}

/// The innermost cause of an error, which contains the operating system's message.
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

/// The responding shard and its leader, from the response metadata.
pub(crate) fn reported_leader(metadata: &MetadataMap) -> (Option<ShardId>, Option<&str>) {
    let text = |name| metadata.get(name).and_then(|value| value.to_str().ok());
    let shard = text("ledger-group").and_then(|text| text.parse().ok()).map(ShardId);
    (shard, text("ledger-leader").filter(|text| !text.is_empty()))
}

/// The shard and its leader, from the metadata of an error.
pub(crate) fn reported_leader_of(error: &ServerError) -> (Option<ShardId>, Option<&str>) {
    let shard = error.metadata.get("group").and_then(|text| text.parse().ok()).map(ShardId);
    (shard, error.leader_address())
}

#[cfg(test)]
mod tests {
    use tonic_types::{ErrorDetails, StatusExt as _};

    use super::*;

    fn rejection(code: Code, reason: &str, retry_after_ms: Option<u64>) -> Failure {
        let mut details = ErrorDetails::new();
        let metadata = [("leader_address".to_owned(), "n2:50051".to_owned())];
        details.set_error_info(reason, "ledger.v1", metadata);
        if let Some(ms) = retry_after_ms {
            details.set_retry_info(Some(Duration::from_millis(ms)));
        }
        Failure::from_status(&Status::with_error_details(code, "no", details))
    }

    #[test]
    fn next_step_retries_only_transient_errors() {
        let reads = |failure: Failure| failure.next(Effect::Reads);
        let follow = NextStep::Follow("n2:50051".to_owned());
        assert_eq!(reads(rejection(Code::Unavailable, "NOT_LEADER", Some(50))), follow);
        let wait = NextStep::After(Duration::from_millis(30));
        assert_eq!(reads(rejection(Code::ResourceExhausted, "OVERLOADED", Some(30))), wait);
        assert_eq!(reads(rejection(Code::Unavailable, "NO_LEADER", Some(30))), wait);
        let too_large = rejection(Code::ResourceExhausted, "ANSWER_TOO_LARGE", None);
        assert_eq!(reads(too_large), NextStep::GiveUp);
        assert_eq!(reads(rejection(Code::NotFound, "VAULT_NOT_FOUND", None)), NextStep::GiveUp);
        assert_eq!(reads(rejection(Code::Unavailable, "DRAINING", None)), NextStep::Elsewhere);
    }

    #[test]
    fn unknown_outcome_is_retried_only_for_idempotent_writes() {
        let unknown = rejection(Code::Unknown, "OUTCOME_UNKNOWN", None);
        assert!(unknown.may_have_happened());
        assert_eq!(unknown.next(Effect::WritesOnce), NextStep::Elsewhere);
        assert_eq!(unknown.next(Effect::WritesEachTime), NextStep::GiveUp);
        let late = rejection(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", None);
        assert!(!late.may_have_happened());
        let dropped_on_the_way = Failure::from_status(&Status::deadline_exceeded("late"));
        assert!(dropped_on_the_way.may_have_happened());
        let rejected = rejection(Code::Unavailable, "NOT_LEADER", None);
        assert!(!rejected.may_have_happened());
        let from_a_proxy = Failure::from_status(&Status::unavailable("upstream"));
        assert!(from_a_proxy.may_have_happened());
        assert_eq!(from_a_proxy.next(Effect::WritesEachTime), NextStep::GiveUp);
        assert_eq!(from_a_proxy.next(Effect::WritesOnce), NextStep::Elsewhere);
    }
}
