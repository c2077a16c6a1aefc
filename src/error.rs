//! Why a request fails.
//!
//! Owns the failures and their texts; `status` has the only mapping to gRPC. Must never say how a failure is handled.

mod status;

use std::time::Duration;

use ledger_proto::convert::ConvertError;
use ledger_proto::convert::ids::CLIENT_SECRET;
use ledger_router::Target;
use ledger_router::planner::PlanRefusal;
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

/// The header in which a client states the largest answer that it accepts, in bytes.
pub(crate) const ANSWER_BYTES: &str = "x-ledger-answer-bytes-max";

/// Why a request failed.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Failure {
    /// A field is missing or malformed.
    #[error("{problem}")]
    Field {
        /// The field's path on the wire, for example `operations[3].key`.
        field: String,
        problem: String,
    },
    #[error("{field} has {actual}, beyond the limit {limit} of {max}")]
    Limit {
        field: String,
        /// The limit's name in `GetServerInfo`.
        limit: &'static str,
        actual: u64,
        max: u64,
    },
    #[error("the request message is larger than request_bytes_max, {max} bytes")]
    RequestTooLarge { max: u64 },
    #[error("the request message cannot be decoded")]
    Malformed,
    #[error("page_token is not one that this query was given")]
    PageToken,
    #[error("there is no such namespace")]
    UnknownNamespace,
    #[error("vault {0} does not exist")]
    UnknownVault(VaultRef),
    #[error("vault {0} was deleted")]
    DeletedVault(VaultRef),
    #[error("the namespace was deleted")]
    DeletedNamespace,
    #[error("the namespace has {vaults} vaults; delete them first")]
    NamespaceNotEmpty {
        /// How many. Counting stops at a bound, which then stands for that many or more.
        vaults: u64,
    },
    #[error(
        "not all nodes support feature level {level}; update or start these, then retry: {nodes}"
    )]
    FeatureLevelUnknown {
        level: u8,
        /// Names of these nodes, separated by commas.
        nodes: String,
    },
    #[error(
        "this needs a higher feature level of the cluster; once every node has the new release, run \
         `ledger-cli cluster raise-feature-level`"
    )]
    FeatureLevelTooLow,
    /// A change of nodes or shards that cannot be made.
    #[error(transparent)]
    ChangeRefused(#[from] PlanRefusal),
    #[error("block {height} has no such transaction; it has {count}")]
    NoSuchTransaction { height: u64, count: u64 },
    #[error("{0:?} is not a service whose health is known")]
    UnknownService(String),
    #[error("namespace name {0:?} is taken")]
    NameTaken(String),
    #[error("namespace 0 belongs to the cluster and cannot be written")]
    SystemNamespace,
    #[error("shard {shard} {}", match leader {
        Some(_) => "is led by another node",
        None => "has no leader, or this node cannot reach it",
    })]
    NotLeader {
        shard: ShardId,
        /// Its leader, as far as this node knows.
        leader: Option<Target>,
    },
    #[error(
        "this node cannot confirm with a quorum that its replica of shard {shard} is current; retry on another node"
    )]
    NoQuorum { shard: ShardId },
    #[error("the vault is owned by another shard or under another epoch")]
    WrongShard {
        /// The epoch that the owner reported.
        owner_epoch: Option<OwnerEpoch>,
    },
    #[error("the node is not ready: {what}")]
    NotReady { what: String },
    #[error("the node is draining")]
    Draining,
    #[error(
        "the outcome of the write is unknown; repeat it with the same idempotency key or sequence"
    )]
    OutcomeUnknown,
    #[error("too much is in flight")]
    Overloaded,
    #[error("requests of this connection have all the memory that is left for them")]
    NoMemory { max: u64 },
    #[error("namespace {namespace} asks this node for more than {max} operations in a second")]
    RateLimited {
        namespace: NamespaceId,
        max: u64,
        /// How long to wait before a retry.
        after: Duration,
    },
    #[error("namespace {namespace} has as much under way as {limit} allows, {max}")]
    NamespaceBusy {
        namespace: NamespaceId,
        /// The limit's name in `GetServerInfo`.
        limit: &'static str,
        max: u64,
    },
    #[error("this node serves {max} watching streams and no more ({limit}); ask another node")]
    TooManyWatches {
        /// `watches_per_node_max` or `watches_per_client_max`.
        limit: &'static str,
        max: u64,
    },
    #[error("the stream was not read for too long; open it again at height {resume_height}")]
    SlowWatcher {
        /// The first block that may not have been reported completely.
        resume_height: u64,
    },
    #[error("this node serves {max} streams of data and no more ({limit}); ask another node")]
    TooManyStreams {
        /// `data_streams_per_node_max` or `data_streams_per_client_max`.
        limit: &'static str,
        max: u64,
    },
    /// Nothing arrived on a stream for too long. Everything that arrived before was answered.
    #[error(
        "nothing came on the stream for {STREAM_IDLE_MS_MAX} ms; open another when there is something to send"
    )]
    IdleStream,
    #[error("the stream was not read for {STREAM_IDLE_MS_MAX} ms; open another to go on")]
    UnreadStream,
    /// The request was corrupted on its way from another node. Nothing was done.
    #[error("the request changed on its way between two nodes")]
    Damaged,
    #[error(
        "the answer has more than {max} bytes; ask for less, or name more in the metadata {ANSWER_BYTES} if the client takes it"
    )]
    BeyondClient { max: u64 },
    #[error("client_id can be used only with its secret in the metadata {CLIENT_SECRET}")]
    WrongClientSecret,
    #[error(
        "the cluster is closed, and {identity} may not do this{}: it needs {}",
        scope.map(|scope| format!(" on {scope}")).unwrap_or_default(),
        needed(*permission)
    )]
    NotPermitted {
        identity: String,
        permission: Permission,
        /// What the request names.
        scope: Option<AccessScope>,
    },
    #[error("{0}")]
    AccessRefused(String),
    #[error("the answer is larger than {limit} ({max}); ask for pages")]
    AnswerTooLarge { limit: &'static str, max: u64 },
    /// The deadline passed, and nothing was changed.
    #[error("the deadline passed before the request was executed")]
    Deadline,
    #[error("the height is not available: heights {floor} to {tip} are")]
    HeightUnavailable { floor: u64, tip: u64 },
    #[error(
        "client uses {contract} in this vault and must keep to it; its last sequence is {last}"
    )]
    ContractMixed { contract: &'static str, last: u64 },
    #[error("vault {0} cannot be served by this node")]
    VaultUnavailable(VaultRef),
    #[error("{counted} voters of the shard cosigned the checkpoint in time, {required} must")]
    NotCosigned { counted: usize, required: usize, is_outdated: bool },
    #[error("the node's disk has {free} bytes left, and the last {min} are not for this")]
    DiskSpace { free: u64, min: u64 },
    #[error(
        "most nodes of shard {shard} have no room on their disks for new data; deletions go on"
    )]
    NoRoom { shard: ShardId },
    /// The method is published, but this kind of cluster achieves the same by other means.
    #[error("{method} is not offered: {why}")]
    NotOffered {
        /// `Service/Method`, or the service if none of its methods is served under that name.
        method: &'static str,
        why: &'static str,
    },
    #[error("the store could not be read: {0}")]
    Store(String),
    /// A file outside the store could not be written.
    #[error("the node {0}")]
    File(String),
    /// The node violated one of its own invariants.
    #[error("{0}")]
    Internal(&'static str),
    /// Another node's answer to the forwarded request.
    #[error("{0}")]
    Forwarded(Status),
}

/// The roles that have a permission, for people.
fn needed(permission: Permission) -> String {
    if permission == Permission::Member {
        return "the proof that a node sends it".to_owned();
    }
    let roles = Role::ALL.into_iter().filter(|(role, _)| role.allows(permission));
    let names: Vec<&str> = roles.map(|(_, name)| name).collect();
    format!("the role {}", names.join(" or "))
}

impl Failure {
    /// A field that is missing or malformed.
    pub fn field(field: impl Into<String>, problem: impl Into<String>) -> Failure {
        Failure::Field { field: field.into(), problem: problem.into() }
    }

    /// A size beyond a limit of `GetServerInfo`.
    pub fn limit(
        field: impl Into<String>,
        limit: &'static str,
        actual: usize,
        max: usize,
    ) -> Failure {
        Failure::Limit { field: field.into(), limit, actual: actual as u64, max: max as u64 }
    }

    /// The vault's own shard reports that it was deleted. Vault 0 is deleted with its namespace.
    pub fn deleted(vault: VaultRef) -> Failure {
        match vault.vault {
            VaultId(0) => Failure::DeletedNamespace,
            _ => Failure::DeletedVault(vault),
        }
    }

    /// The vault gets the blocks of a snapshot, and shows an earlier state until it has all.
    pub fn restoring(vault: VaultRef) -> Failure {
        Failure::not_ready(format!("vault {vault} is being restored"))
    }

    /// The node lacks something that it will have soon.
    pub fn not_ready(what: impl Into<String>) -> Failure {
        Failure::NotReady { what: what.into() }
    }

    /// The node has no place in a cluster yet.
    pub fn no_cluster() -> Failure {
        Failure::not_ready("it belongs to no cluster yet")
    }

    /// All permits for watches are taken; `limit` is the name of the limit.
    pub fn too_many_watches(limit: &'static str, max: usize) -> Failure {
        Failure::TooManyWatches { limit, max: max as u64 }
    }

    /// All permits for data streams are taken; `limit` is the name of the limit.
    pub fn too_many_streams(limit: &'static str, max: usize) -> Failure {
        Failure::TooManyStreams { limit, max: max as u64 }
    }

    /// For a request that can be repeated: an unknown outcome is only a reason to ask again.
    pub fn or_ask_again(self, what: &str) -> Failure {
        match self {
            Failure::OutcomeUnknown => Failure::not_ready(format!("{what}; ask again")),
            failure => failure,
        }
    }

    /// True if this node may retry the request after checking again who owns the vault.
    pub fn is_stale_route(&self) -> bool {
        matches!(self, Failure::WrongShard { .. } | Failure::NotLeader { .. } | Failure::Damaged)
    }

    /// True for temporary obstacles: a request that may be repeated is worth a retry.
    pub fn may_pass(&self) -> bool {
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
            _ => Failure::field(field, error.to_string()),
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
