//! Request errors and their messages.
//!
//! The `status` submodule contains the only mapping to gRPC. Handling an error is left to the caller.

mod status;

use std::time::Duration;

use ledger_meta::planner::PlanBlocker;
use ledger_proto::convert::ConvertError;
use ledger_proto::convert::ids::CLIENT_SECRET;
use ledger_router::Target;
use ledger_types::access::{AccessScope, Permission, Role};
use ledger_types::limits::{
    CLIENT_ID_BYTES_MAX, KEY_BYTES_MAX, NAME_BYTES_MAX, PAGE_ITEMS_MAX, PAGE_TOKEN_BYTES_MAX,
    STATE_KEY_BYTES_MAX, STREAM_IDLE_MS_MAX, VALUE_BYTES_MAX,
};
use ledger_types::{InvalidInput, NamespaceId, OwnerEpoch, ShardId, VaultId, VaultRef};
use thiserror::Error;
use tonic::Status;

pub(crate) use status::{of_transport, reported_leader};

/// `ErrorInfo.domain` of every failure.
pub const ERROR_DOMAIN: &str = "ledger.v1";

/// The header in which a client sets its maximum response size, in bytes.
pub(crate) const RESPONSE_BYTES_HEADER: &str = "x-ledger-answer-bytes-max";

/// Why a request failed.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum Failure {
    /// A field is missing or malformed. The message always starts with the field's path.
    #[error("{}", field_message(field, problem))]
    Field {
        /// The field's path on the wire, for example `operations[3].key`.
        field: String,
        problem: String,
    },
    #[error("{field} exceeds the limit {limit}: got {actual}, maximum {max}")]
    Limit {
        field: String,
        /// The limit's name in `GetServerInfo`.
        limit: &'static str,
        actual: u64,
        max: u64,
    },
    #[error("request message exceeds request_bytes_max ({max} bytes)")]
    RequestTooLarge { max: u64 },
    #[error("failed to decode the request message")]
    Malformed,
    #[error("page_token is invalid for this query")]
    PageToken,
    #[error("the namespace does not exist")]
    UnknownNamespace,
    #[error("vault {0} does not exist")]
    UnknownVault(VaultRef),
    #[error("vault {0} was deleted")]
    DeletedVault(VaultRef),
    #[error("the namespace was deleted")]
    DeletedNamespace,
    #[error("the namespace has {vaults} vaults; delete them first")]
    NamespaceNotEmpty {
        /// Number of vaults. Counting stops at a cap, so the actual number may be higher.
        vaults: u64,
    },
    #[error(
        "not all nodes support feature level {level}; upgrade or start these nodes, then retry: {nodes}"
    )]
    FeatureLevelUnknown {
        level: u8,
        /// Comma-separated names of the affected nodes.
        nodes: String,
    },
    #[error(
        "the request requires a higher cluster feature level; after upgrading all nodes, run `ledger-cli cluster \
         raise-feature-level`"
    )]
    FeatureLevelTooLow,
    /// The planner rejected a change to nodes or shards.
    #[error(transparent)]
    ChangeRejected(#[from] PlanBlocker),
    #[error("transaction not found in block {height}, which has {count} transactions")]
    NoSuchTransaction { height: u64, count: u64 },
    #[error("unknown health check service {0:?}")]
    UnknownService(String),
    /// The name or the ID belongs to another namespace.
    #[error("namespace conflict: {0}")]
    NamespaceExists(String),
    #[error("namespace 0 is the system namespace and is read-only")]
    SystemNamespace,
    #[error("shard {shard} {}", match leader {
        Some(_) => "is led by another node",
        None => "has no leader, or this node cannot reach it",
    })]
    NotLeader {
        shard: ShardId,
        /// The shard's leader, if this node knows it.
        leader: Option<Target>,
    },
    #[error(
        "this node cannot confirm with a quorum that its replica of shard {shard} is current; retry on another node"
    )]
    NoQuorum { shard: ShardId },
    #[error("the vault's owning shard or owner epoch has changed")]
    WrongShard {
        /// Ownership epoch that the vault's owner reported.
        owner_epoch: Option<OwnerEpoch>,
    },
    #[error("the node is not ready: {what}")]
    NotReady { what: String },
    #[error("the node is draining")]
    Draining,
    #[error("the outcome of the write is unknown; retry with the same idempotency key or sequence")]
    OutcomeUnknown,
    #[error("the node is overloaded: too many requests in flight")]
    Overloaded,
    #[error("connection exceeded its share of the request memory limit ({max} bytes)")]
    NoMemory { max: u64 },
    #[error(
        "namespace {namespace} exceeded the rate limit of {max} operations per second on this node"
    )]
    RateLimited {
        namespace: NamespaceId,
        max: u64,
        /// How long to wait before a retry.
        after: Duration,
    },
    #[error("namespace {namespace} reached the limit {limit} ({max}); retry later")]
    NamespaceBusy {
        namespace: NamespaceId,
        /// The limit's name in `GetServerInfo`.
        limit: &'static str,
        max: u64,
    },
    #[error("too many watch streams: this node's limit {limit} is {max}; retry on another node")]
    TooManyWatches {
        /// Name of the exceeded limit: `watches_per_node_max` or `watches_per_client_max`.
        limit: &'static str,
        max: u64,
    },
    #[error("the watch was not read in time; reopen it at height {resume_height}")]
    SlowWatcher {
        /// The first block that may not have been reported completely.
        resume_height: u64,
    },
    #[error("too many data streams: this node's limit {limit} is {max}; retry on another node")]
    TooManyStreams {
        /// Name of the exceeded limit: `data_streams_per_node_max` or `data_streams_per_client_max`.
        limit: &'static str,
        max: u64,
    },
    /// The stream hit its idle timeout. All earlier requests got a response.
    #[error("the stream was idle for {STREAM_IDLE_MS_MAX} ms; open a new one to continue")]
    IdleStream,
    #[error("the stream was not read for {STREAM_IDLE_MS_MAX} ms; open a new one to continue")]
    UnreadStream,
    /// The request was corrupted in transit from another node and was not executed.
    #[error("the request was corrupted in transit between nodes (checksum mismatch)")]
    Corrupt,
    #[error(
        "the response exceeds {max} bytes; request less data, or raise the limit with the metadata {RESPONSE_BYTES_HEADER}"
    )]
    ClientLimitExceeded { max: u64 },
    #[error("client_id requires its secret in the metadata {CLIENT_SECRET}")]
    WrongClientSecret,
    #[error(
        "permission denied for {identity}{}: requires {}",
        scope.map(|scope| format!(" on {scope}")).unwrap_or_default(),
        required_roles(*permission)
    )]
    NotPermitted {
        identity: String,
        permission: Permission,
        /// The scope that the request refers to.
        scope: Option<AccessScope>,
    },
    #[error("{0}")]
    AccessRejected(String),
    #[error("the response exceeds {limit} ({max}); use pagination")]
    ResponseTooLarge { limit: &'static str, max: u64 },
    /// The deadline expired, and nothing was changed.
    #[error("deadline exceeded before the request was executed")]
    Deadline,
    #[error("the height is not available; available heights are {floor} to {tip}")]
    HeightUnavailable { floor: u64, tip: u64 },
    #[error(
        "the client uses {contract} in this vault and cannot switch; its last sequence is {last}"
    )]
    ContractMixed { contract: &'static str, last: u64 },
    #[error("vault {0} cannot be served by this node")]
    VaultUnavailable(VaultRef),
    #[error("only {counted} voters cosigned the checkpoint in time; {required} are required")]
    NotCosigned { counted: usize, required: usize, is_outdated: bool },
    #[error("insufficient disk space: {free} bytes are free and {min} are reserved")]
    DiskSpace { free: u64, min: u64 },
    #[error(
        "a quorum of shard {shard} lacks disk space for new data; deletions are still accepted"
    )]
    ShardDiskFull { shard: ShardId },
    /// The method is in the published API, but this implementation provides the function in another way.
    #[error("{method} is not offered: {why}")]
    NotOffered {
        /// `Service/Method`, or the service if none of its methods is served under that name.
        method: &'static str,
        why: &'static str,
    },
    #[error("failed to read the store: {0}")]
    Store(String),
    /// A file outside the store could not be written.
    #[error("file error on the node: {0}")]
    File(String),
    /// The node violated one of its own invariants.
    #[error("{0}")]
    Internal(&'static str),
    /// The error that another node returned for the forwarded request.
    #[error("{0}")]
    Forwarded(Status),
}

/// Prefixes the problem with the field's path, unless the problem already starts with it. Many clients show only the
/// message, not the `BadRequest` details.
fn field_message(field: &str, problem: &str) -> String {
    match problem.strip_prefix(field) {
        Some(rest) if rest.starts_with([' ', ':']) => problem.to_owned(),
        _ => format!("{field}: {problem}"),
    }
}

/// Describes the roles that have a permission, for error messages.
fn required_roles(permission: Permission) -> String {
    if permission == Permission::Member {
        return "authentication as a cluster node".to_owned();
    }
    let roles = Role::ALL.into_iter().filter(|(role, _)| role.allows(permission));
    let names: Vec<&str> = roles.map(|(_, name)| name).collect();
    format!("the role {}", names.join(" or "))
}

impl Failure {
    /// Creates the error for a missing or malformed field.
    pub fn field(field: impl Into<String>, problem: impl Into<String>) -> Failure {
        Failure::Field { field: field.into(), problem: problem.into() }
    }

    /// Creates the error for a size that exceeds a limit reported by `GetServerInfo`.
    pub fn limit(
        field: impl Into<String>,
        limit: &'static str,
        actual: usize,
        max: usize,
    ) -> Failure {
        Failure::Limit { field: field.into(), limit, actual: actual as u64, max: max as u64 }
    }

    /// Creates the error for a vault that its shard reports as deleted. Vault 0 is deleted with its namespace.
    pub fn deleted(vault: VaultRef) -> Failure {
        match vault.vault {
            VaultId(0) => Failure::DeletedNamespace,
            _ => Failure::DeletedVault(vault),
        }
    }

    /// Creates the error for a vault whose state is incomplete because a restore from a snapshot is in progress.
    pub fn restoring(vault: VaultRef) -> Failure {
        Failure::not_ready(format!("vault {vault} is being restored"))
    }

    /// Creates the error for a node that is temporarily unable to serve the request.
    pub fn not_ready(what: impl Into<String>) -> Failure {
        Failure::NotReady { what: what.into() }
    }

    /// Creates the error for a node that has not joined a cluster yet.
    pub fn no_cluster() -> Failure {
        Failure::not_ready("it has not joined a cluster yet")
    }

    /// Creates the error for exhausted watch permits; `limit` is the name of the limit.
    pub fn too_many_watches(limit: &'static str, max: usize) -> Failure {
        Failure::TooManyWatches { limit, max: max as u64 }
    }

    /// Creates the error for exhausted data stream permits; `limit` is the name of the limit.
    pub fn too_many_streams(limit: &'static str, max: usize) -> Failure {
        Failure::TooManyStreams { limit, max: max as u64 }
    }

    /// Converts an unknown outcome into a retryable error. Only for idempotent requests.
    pub fn into_retryable(self, what: &str) -> Failure {
        match self {
            Failure::OutcomeUnknown => Failure::not_ready(format!("{what}; retry the request")),
            failure => failure,
        }
    }

    /// True if this node may retry the request after checking again who owns the vault.
    pub fn is_stale_route(&self) -> bool {
        matches!(self, Failure::WrongShard { .. } | Failure::NotLeader { .. } | Failure::Corrupt)
    }

    /// Returns true for transient failures, after which an idempotent request should be retried.
    pub fn is_transient(&self) -> bool {
        self.is_stale_route()
            || matches!(
                self,
                Failure::OutcomeUnknown
                    | Failure::NotReady { .. }
                    | Failure::Draining
                    | Failure::Overloaded
                    | Failure::NamespaceBusy { .. }
            )
    }
}

impl From<InvalidInput> for Failure {
    fn from(error: InvalidInput) -> Failure {
        Failure::from(ConvertError::from(error))
    }
}

impl From<ConvertError> for Failure {
    fn from(error: ConvertError) -> Failure {
        let field = error.field();
        let mut inner = &error;
        while let ConvertError::Item { source, .. } = inner {
            inner = source;
        }
        match inner {
            ConvertError::DirectoryNamespace { .. } => Failure::SystemNamespace,
            ConvertError::Invalid(InvalidInput::TooLong { len, max, .. }) => {
                Failure::limit(field, length_limit(*max), *len, *max)
            }
            ConvertError::TooMany { field: "keys", count, max } => {
                Failure::limit(field, "keys_per_read_max", *count, *max)
            }
            ConvertError::TooMany { count, max, .. } => {
                Failure::limit(field, "operations_max", *count, *max)
            }
            ConvertError::OutOfRange { value, max, .. } if *max == PAGE_ITEMS_MAX as u64 => {
                Failure::Limit { field, limit: "page_items_max", actual: *value, max: *max }
            }
            _ => {
                // Replace the bare field name at the start of the message with its full path.
                let problem = inner.to_string();
                let problem = match problem.strip_prefix(&format!("{} ", inner.field())) {
                    Some(rest) => format!("{field} {rest}"),
                    None => problem,
                };
                Failure::field(field, problem)
            }
        }
    }
}

/// The name in `GetServerInfo` of the limit behind a length check.
fn length_limit(max: usize) -> &'static str {
    match max {
        KEY_BYTES_MAX => "key_bytes_max",
        VALUE_BYTES_MAX => "value_bytes_max",
        STATE_KEY_BYTES_MAX => "state_key_bytes_max",
        CLIENT_ID_BYTES_MAX => "client_id_bytes_max",
        NAME_BYTES_MAX => "name_bytes_max",
        PAGE_TOKEN_BYTES_MAX => "page_token_bytes_max",
        _ => "request_bytes_max",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_error_names_field_once() {
        let message = |field, problem| Failure::field(field, problem).to_string();
        assert_eq!(message("shard_id", "shard 9 is unknown"), "shard_id: shard 9 is unknown");
        assert_eq!(message("grant", "grant is missing"), "grant is missing");
        assert_eq!(message("name", "namespace 4 differs"), "name: namespace 4 differs");
    }

    #[test]
    fn field_error_of_list_item_names_full_path() {
        let source = Box::new(ConvertError::Missing { field: "key" });
        let failure = Failure::from(ConvertError::Item { list: "operations", index: 3, source });
        assert_eq!(failure.to_string(), "operations[3].key is missing");
    }
}
