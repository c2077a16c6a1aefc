//! Maps failures to `tonic::Status` with `google.rpc` details.
//!
//! The codes, reasons and `ErrorInfo.metadata` keys are a contract with clients. Other modules return a [`Failure`] and
//! never build a status themselves.

use std::collections::HashMap;
use std::time::Duration;

use ledger_proto::method::{TOO_MANY_ELEMENTS, UNKNOWN_FIELD};
use ledger_proto::v1;
use ledger_router::Target;
use ledger_types::NodeId;
use ledger_types::limits::{REQUEST_BYTES_MAX, REQUEST_ELEMENTS_MAX, STREAM_IDLE_MS_MAX};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::{ERROR_DOMAIN, Failure, RESPONSE_BYTES_HEADER};

/// Suggested retry delay after a transient failure.
const RETRY_SOON: Duration = Duration::from_millis(50);
/// Suggested retry delay after a rejection due to overload.
const RETRY_AFTER_OVERLOAD: Duration = Duration::from_millis(200);

impl Failure {
    /// Returns the gRPC code and reason. An unknown outcome maps to `UNKNOWN`, which no standard retry policy retries
    /// automatically.
    fn code_and_reason(&self) -> (Code, &'static str) {
        match self {
            Failure::Field { .. } => (Code::InvalidArgument, "INVALID_ARGUMENT"),
            Failure::Limit { .. } => (Code::InvalidArgument, "LIMIT_EXCEEDED"),
            Failure::RequestTooLarge { .. } => (Code::InvalidArgument, "REQUEST_TOO_LARGE"),
            Failure::Malformed => (Code::InvalidArgument, "MALFORMED_MESSAGE"),
            Failure::PageToken => (Code::InvalidArgument, "INVALID_PAGE_TOKEN"),
            Failure::UnknownNamespace => (Code::NotFound, "NAMESPACE_NOT_FOUND"),
            Failure::UnknownVault(_) => (Code::NotFound, "VAULT_NOT_FOUND"),
            Failure::DeletedVault(_) => (Code::NotFound, "VAULT_DELETED"),
            Failure::DeletedNamespace => (Code::NotFound, "NAMESPACE_DELETED"),
            Failure::NamespaceNotEmpty { .. } => (Code::FailedPrecondition, "NAMESPACE_NOT_EMPTY"),
            Failure::FeatureLevelUnknown { .. } => {
                (Code::FailedPrecondition, "FEATURE_LEVEL_UNKNOWN")
            }
            Failure::FeatureLevelTooLow => (Code::FailedPrecondition, "FEATURE_LEVEL_TOO_LOW"),
            Failure::ChangeRejected(_) => (Code::FailedPrecondition, "CHANGE_REFUSED"),
            Failure::NoSuchTransaction { .. } => (Code::NotFound, "TRANSACTION_NOT_FOUND"),
            Failure::UnknownService(_) => (Code::NotFound, "UNKNOWN_SERVICE"),
            Failure::NamespaceExists(_) => (Code::AlreadyExists, "NAMESPACE_EXISTS"),
            Failure::SystemNamespace => (Code::PermissionDenied, "SYSTEM_NAMESPACE"),
            Failure::NotLeader { leader: Some(_), .. } => (Code::Unavailable, "NOT_LEADER"),
            Failure::NotLeader { leader: None, .. } => (Code::Unavailable, "NO_LEADER"),
            Failure::NoQuorum { .. } => (Code::Unavailable, "NO_QUORUM"),
            Failure::WrongShard { .. } => (Code::Unavailable, "WRONG_SHARD"),
            Failure::NotReady { .. } => (Code::Unavailable, "NOT_READY"),
            Failure::Draining => (Code::Unavailable, "DRAINING"),
            Failure::OutcomeUnknown => (Code::Unknown, "OUTCOME_UNKNOWN"),
            Failure::Overloaded | Failure::NoMemory { .. } | Failure::NamespaceBusy { .. } => {
                (Code::ResourceExhausted, "OVERLOADED")
            }
            Failure::RateLimited { .. } => (Code::ResourceExhausted, "RATE_LIMITED"),
            Failure::TooManyWatches { .. } => (Code::ResourceExhausted, "TOO_MANY_WATCHES"),
            Failure::SlowWatcher { .. } => (Code::ResourceExhausted, "SLOW_WATCHER"),
            Failure::TooManyStreams { .. } => (Code::ResourceExhausted, "TOO_MANY_STREAMS"),
            Failure::IdleStream | Failure::UnreadStream => (Code::ResourceExhausted, "IDLE_STREAM"),
            Failure::Corrupt => (Code::Unavailable, "MESSAGE_DAMAGED"),
            Failure::ResponseTooLarge { .. } | Failure::ClientLimitExceeded { .. } => {
                (Code::ResourceExhausted, "ANSWER_TOO_LARGE")
            }
            Failure::WrongClientSecret => (Code::PermissionDenied, "WRONG_CLIENT_SECRET"),
            Failure::NotPermitted { .. } => (Code::PermissionDenied, "NOT_PERMITTED"),
            Failure::AccessRejected(_) => (Code::FailedPrecondition, "ACCESS_REFUSED"),
            Failure::Deadline => (Code::DeadlineExceeded, "DEADLINE_EXCEEDED"),
            Failure::HeightUnavailable { .. } => (Code::FailedPrecondition, "HEIGHT_UNAVAILABLE"),
            Failure::ContractMixed { .. } => (Code::FailedPrecondition, "SEQUENCE_CONTRACT_MIXED"),
            Failure::VaultUnavailable(_) => (Code::FailedPrecondition, "VAULT_UNAVAILABLE"),
            Failure::NotCosigned { .. } => (Code::Unavailable, "NOT_COSIGNED"),
            Failure::DiskSpace { .. } | Failure::ShardDiskFull { .. } => {
                (Code::ResourceExhausted, "DISK_SPACE_LOW")
            }
            Failure::NotOffered { .. } => (Code::Unimplemented, "NOT_OFFERED"),
            Failure::Store(_) | Failure::File(_) => (Code::Internal, "STORE_FAULT"),
            Failure::Internal(_) => (Code::Internal, "INTERNAL"),
            Failure::Forwarded(status) => (status.code(), "FORWARDED"),
        }
    }

    /// Returns the suggested retry delay, if the failure is retryable.
    fn retry_after(&self, code: Code) -> Option<Duration> {
        match self {
            Failure::RateLimited { after, .. } => Some(*after),
            Failure::NotReady { .. }
            | Failure::Draining
            | Failure::Overloaded
            | Failure::NoMemory { .. }
            | Failure::NamespaceBusy { .. }
            | Failure::TooManyWatches { .. }
            | Failure::SlowWatcher { .. }
            | Failure::TooManyStreams { .. }
            | Failure::IdleStream
            | Failure::UnreadStream => Some(RETRY_AFTER_OVERLOAD),
            _ => (code == Code::Unavailable).then_some(RETRY_SOON),
        }
    }

    /// The field that `BadRequest` names.
    fn bad_field(&self) -> Option<&str> {
        match self {
            Failure::Field { field, .. } | Failure::Limit { field, .. } => Some(field),
            Failure::PageToken => Some("page_token"),
            _ => None,
        }
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        if let Failure::Forwarded(status) = failure {
            return status;
        }
        let (code, reason) = failure.code_and_reason();
        let message = failure.to_string();
        let mut details = ErrorDetails::with_error_info(reason, ERROR_DOMAIN, failure.facts());
        if let Some(field) = failure.bad_field() {
            details.add_bad_request_violation(field, message.clone());
        }
        if let Failure::HeightUnavailable { .. } | Failure::VaultUnavailable(_) = failure {
            details.add_precondition_failure_violation(reason, "vault", message.clone());
        }
        if let Some(after) = failure.retry_after(code) {
            details.set_retry_info(Some(after));
        }
        Status::with_error_details(code, message, details)
    }
}

/// Converts a failure into an in-band message, for a stream that continues.
impl From<Failure> for v1::Refusal {
    fn from(failure: Failure) -> v1::Refusal {
        let status = Status::from(failure);
        let details = status.get_error_details();
        let info = details.error_info();
        let retry = details.retry_info().and_then(|retry| retry.retry_delay);
        let fields = details.bad_request().map(|bad| {
            bad.field_violations.iter().map(|violation| violation.field.clone()).collect()
        });
        v1::Refusal {
            code: i32::from(status.code()).unsigned_abs(),
            reason: info.map(|info| info.reason.clone()).unwrap_or_default(),
            message: status.message().to_owned(),
            metadata: info.map(|info| info.metadata.clone()).unwrap_or_default(),
            retry_after_ms: retry.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            fields: fields.unwrap_or_default(),
        }
    }
}

/// Converts a transport error on a stream's message into a failure; `None` if the client has disconnected.
pub(crate) fn of_transport(status: &Status) -> Option<Failure> {
    match status.code() {
        // This node rejected the message while receiving it.
        _ if !status.details().is_empty() => Some(Failure::Forwarded(status.clone())),
        Code::InvalidArgument if status.message().starts_with(TOO_MANY_ELEMENTS) => {
            // The actual size is unknown, because reading stopped at the limit.
            let (max, limit) = (REQUEST_ELEMENTS_MAX, "request_elements_max");
            Some(Failure::limit("message", limit, max + 1, max))
        }
        Code::InvalidArgument => status.message().strip_prefix(UNKNOWN_FIELD).map(|field| {
            Failure::field(
                field,
                "the request has a field number that this server version does not support",
            )
        }),
        // The message exceeds the size limit, either as received or after decompression.
        Code::OutOfRange | Code::ResourceExhausted => {
            Some(Failure::RequestTooLarge { max: REQUEST_BYTES_MAX as u64 })
        }
        Code::Internal => Some(Failure::Malformed),
        _ => None,
    }
}

/// Reads the leader from an error's metadata, as [`Failure::NotLeader`] reports it.
pub(crate) fn reported_leader(metadata: &HashMap<String, String>) -> Option<Target> {
    let node = NodeId(metadata.get("leader_node")?.parse().ok()?);
    Some(Target { node, address: metadata.get("leader_address")?.clone() })
}

impl Failure {
    /// The contents of `ErrorInfo.metadata`.
    pub(crate) fn facts(&self) -> HashMap<String, String> {
        let facts = match self {
            Failure::Limit { field, actual, .. } => {
                vec![("field", field.clone()), ("actual", actual.to_string())]
            }
            Failure::RateLimited { namespace, .. } | Failure::NamespaceBusy { namespace, .. } => {
                vec![("namespace", namespace.to_string())]
            }
            Failure::NamespaceNotEmpty { vaults } => vec![("vaults", vaults.to_string())],
            Failure::FeatureLevelUnknown { level, nodes } => {
                vec![("level", level.to_string()), ("nodes", nodes.clone())]
            }
            Failure::ChangeRejected(rejection) => {
                let shard = rejection.shard().map(|shard| ("group", shard.to_string()));
                let node = rejection.node().map(|node| ("node", node.to_string()));
                let blocker = ("obstacle", rejection.name().to_owned());
                [Some(blocker), shard, node].into_iter().flatten().collect()
            }
            Failure::SlowWatcher { resume_height } => {
                vec![("resume_height", resume_height.to_string())]
            }
            Failure::NotLeader { shard, leader: Some(leader) } => vec![
                ("group", shard.to_string()),
                ("leader_node", leader.node.to_string()),
                ("leader_address", leader.address.clone()),
            ],
            Failure::NotLeader { shard, leader: None }
            | Failure::NoQuorum { shard }
            | Failure::ShardDiskFull { shard } => {
                vec![("group", shard.to_string())]
            }
            Failure::WrongShard { owner_epoch: Some(epoch) } => {
                vec![("owner_epoch", epoch.to_string())]
            }
            Failure::HeightUnavailable { floor, tip } => {
                vec![("floor", floor.to_string()), ("tip", tip.to_string())]
            }
            Failure::NoSuchTransaction { height, count } => {
                vec![("height", height.to_string()), ("count", count.to_string())]
            }
            Failure::ContractMixed { contract, last } => {
                vec![("contract", (*contract).to_owned()), ("last_sequence", last.to_string())]
            }
            Failure::NotCosigned { counted, required, .. } => {
                vec![("counted", counted.to_string()), ("required", required.to_string())]
            }
            Failure::DiskSpace { free, min } => {
                vec![("free", free.to_string()), ("min", min.to_string())]
            }
            Failure::NotOffered { method, .. } => vec![("method", (*method).to_owned())],
            _ => Vec::new(),
        };
        let bound = self
            .bound()
            .map(|(limit, max)| [("limit", limit.to_owned()), ("max", max.to_string())]);
        let facts = facts.into_iter().chain(bound.into_iter().flatten());
        facts.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns the name and value of the exceeded limit, as named in `GetServerInfo` or in the request metadata.
    fn bound(&self) -> Option<(&'static str, u64)> {
        match self {
            Failure::RequestTooLarge { max } => Some(("request_bytes_max", *max)),
            Failure::NoMemory { max } => Some(("request_memory_bytes_max", *max)),
            Failure::RateLimited { max, .. } => Some(("namespace_operations_per_second", *max)),
            Failure::IdleStream | Failure::UnreadStream => {
                Some(("stream_idle_ms_max", STREAM_IDLE_MS_MAX))
            }
            Failure::ClientLimitExceeded { max } => Some((RESPONSE_BYTES_HEADER, *max)),
            Failure::Limit { limit, max, .. }
            | Failure::NamespaceBusy { limit, max, .. }
            | Failure::TooManyWatches { limit, max }
            | Failure::TooManyStreams { limit, max }
            | Failure::ResponseTooLarge { limit, max } => Some((limit, *max)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use Code::{
        AlreadyExists, DeadlineExceeded, FailedPrecondition, Internal, InvalidArgument, NotFound,
        PermissionDenied, ResourceExhausted, Unavailable, Unimplemented, Unknown,
    };
    use ledger_meta::planner::PlanBlocker;
    use ledger_router::Target;
    use ledger_types::access::Permission;
    use ledger_types::limits::KEY_BYTES_MAX;
    use ledger_types::{InvalidInput, NamespaceId, NodeId, ShardId, VaultRef};

    use super::*;
    use crate::error::reported_leader;

    fn reason(status: &Status) -> String {
        let info = status.get_details_error_info().expect("every failure carries ErrorInfo");
        assert_eq!(info.domain, ERROR_DOMAIN);
        info.reason
    }

    #[test]
    fn reasons_and_codes_match_published_table() {
        let (vault, namespace) = (VaultRef::new(1, 2), NamespaceId(1));
        let (identity, permission) = ("plaintext".to_owned(), Permission::Write);
        let not_permitted = Failure::NotPermitted { identity, permission, scope: None };
        let rate_limited = Failure::RateLimited { namespace, max: 2, after: Duration::ZERO };
        let table: Vec<(Failure, Code, &str)> = vec![
            (Failure::field("f", "p"), InvalidArgument, "INVALID_ARGUMENT"),
            (Failure::limit("f", "l", 2, 1), InvalidArgument, "LIMIT_EXCEEDED"),
            (Failure::RequestTooLarge { max: 1 }, InvalidArgument, "REQUEST_TOO_LARGE"),
            (Failure::NoMemory { max: 1 }, ResourceExhausted, "OVERLOADED"),
            (Failure::PageToken, InvalidArgument, "INVALID_PAGE_TOKEN"),
            (Failure::UnknownNamespace, NotFound, "NAMESPACE_NOT_FOUND"),
            (Failure::UnknownVault(vault), NotFound, "VAULT_NOT_FOUND"),
            (Failure::deleted(vault), NotFound, "VAULT_DELETED"),
            (Failure::deleted(VaultRef::new(1, 0)), NotFound, "NAMESPACE_DELETED"),
            (Failure::NamespaceNotEmpty { vaults: 2 }, FailedPrecondition, "NAMESPACE_NOT_EMPTY"),
            (
                Failure::FeatureLevelUnknown { level: 3, nodes: "a".into() },
                FailedPrecondition,
                "FEATURE_LEVEL_UNKNOWN",
            ),
            (Failure::FeatureLevelTooLow, FailedPrecondition, "FEATURE_LEVEL_TOO_LOW"),
            (Failure::ChangeRejected(PlanBlocker::LastNode), FailedPrecondition, "CHANGE_REFUSED"),
            (not_permitted, PermissionDenied, "NOT_PERMITTED"),
            (Failure::AccessRejected("no".into()), FailedPrecondition, "ACCESS_REFUSED"),
            (Failure::NamespaceExists("a".into()), AlreadyExists, "NAMESPACE_EXISTS"),
            (Failure::SystemNamespace, PermissionDenied, "SYSTEM_NAMESPACE"),
            (Failure::WrongShard { owner_epoch: None }, Unavailable, "WRONG_SHARD"),
            (Failure::OutcomeUnknown, Unknown, "OUTCOME_UNKNOWN"),
            (Failure::Overloaded, ResourceExhausted, "OVERLOADED"),
            (rate_limited, ResourceExhausted, "RATE_LIMITED"),
            (Failure::too_many_watches("l", 1), ResourceExhausted, "TOO_MANY_WATCHES"),
            (Failure::SlowWatcher { resume_height: 7 }, ResourceExhausted, "SLOW_WATCHER"),
            (Failure::too_many_streams("l", 1), ResourceExhausted, "TOO_MANY_STREAMS"),
            (Failure::IdleStream, ResourceExhausted, "IDLE_STREAM"),
            (Failure::UnreadStream, ResourceExhausted, "IDLE_STREAM"),
            (Failure::Corrupt, Unavailable, "MESSAGE_DAMAGED"),
            (Failure::ClientLimitExceeded { max: 1 }, ResourceExhausted, "ANSWER_TOO_LARGE"),
            (Failure::WrongClientSecret, PermissionDenied, "WRONG_CLIENT_SECRET"),
            (Failure::Deadline, DeadlineExceeded, "DEADLINE_EXCEEDED"),
            (Failure::VaultUnavailable(vault), FailedPrecondition, "VAULT_UNAVAILABLE"),
            (Failure::DiskSpace { free: 1, min: 2 }, ResourceExhausted, "DISK_SPACE_LOW"),
            (Failure::ShardDiskFull { shard: ShardId(1) }, ResourceExhausted, "DISK_SPACE_LOW"),
            (Failure::NotOffered { method: "m", why: "w" }, Unimplemented, "NOT_OFFERED"),
            (Failure::Store("s".into()), Internal, "STORE_FAULT"),
        ];
        for (failure, code, name) in table {
            let status = Status::from(failure);
            assert_eq!((status.code(), reason(&status).as_str()), (code, name));
        }
    }

    #[test]
    fn retry_info_is_set_only_for_transient_failures() {
        let overloaded = Status::from(Failure::Overloaded);
        assert!(overloaded.get_details_retry_info().is_some_and(|info| info.retry_delay.is_some()));
        let too_large = Failure::ResponseTooLarge { limit: "page_items_max", max: 10_000 };
        assert!(Status::from(too_large).get_details_retry_info().is_none());
        assert!(Status::from(Failure::OutcomeUnknown).get_details_retry_info().is_none());
    }

    #[test]
    fn stream_rejection_matches_status() {
        let leader = Target { node: NodeId(3), address: "host:1".into() };
        let rejection =
            v1::Refusal::from(Failure::NotLeader { shard: ShardId(7), leader: Some(leader) });
        assert_eq!((rejection.code, rejection.reason.as_str()), (14, "NOT_LEADER"));
        assert_eq!(rejection.metadata["leader_address"], "host:1");
        assert_eq!(rejection.retry_after_ms, Some(50));
        let original = Status::from(Failure::field("operations[3].key", "is empty"));
        let passed = v1::Refusal::from(Failure::Forwarded(original));
        assert_eq!((passed.code, passed.reason.as_str()), (3, "INVALID_ARGUMENT"));
        assert_eq!(passed.fields, ["operations[3].key"]);
    }

    #[test]
    fn leader_hint_is_machine_readable() {
        let leader = Target { node: NodeId(3), address: "host:1".into() };
        let reported =
            Failure::NotLeader { shard: ShardId(2), leader: Some(leader.clone()) }.facts();
        assert_eq!(reported_leader(&reported).as_ref(), Some(&leader));
        let status = Status::from(Failure::NotLeader { shard: ShardId(7), leader: Some(leader) });
        let facts = status.get_details_error_info().expect("ErrorInfo").metadata;
        assert_eq!(facts["group"], "7");
        assert_eq!(facts["leader_node"], "3");
        assert_eq!(facts["leader_address"], "host:1");
        let nobody = Status::from(Failure::NotLeader { shard: ShardId(7), leader: None });
        assert_eq!(reason(&nobody), "NO_LEADER");
    }

    #[test]
    fn length_error_names_field_and_limit() {
        let too_long = InvalidInput::TooLong { field: "key", len: 1025, max: KEY_BYTES_MAX };
        let status = Status::from(Failure::from(too_long));
        let facts = status.get_details_error_info().expect("ErrorInfo").metadata;
        assert_eq!(facts["limit"], "key_bytes_max");
        assert_eq!(facts["max"], "1024");
        let bad = status.get_details_bad_request().expect("BadRequest");
        assert_eq!(bad.field_violations[0].field, "key");
    }

    #[test]
    fn forwarded_status_is_unchanged() {
        let original = Status::from(Failure::HeightUnavailable { floor: 3, tip: 9 });
        let details = original.details().to_vec();
        let passed = Status::from(Failure::Forwarded(original));
        assert_eq!(passed.code(), FailedPrecondition);
        assert_eq!(passed.details(), details);
    }
}
