//! The method table of the protocol.
//!
//! The table records what the `.proto` files cannot express: where a method is executed, whether it is idempotent, and
//! which permission it needs. Clients use it for routing and retries, and nodes for metric labels. Everything else is
//! generated from the files (`build/`). A method without a row in the table does not compile.

mod codec;
mod elements;

use std::marker::PhantomData;

use ledger_types::access::{AccessScope, Permission};

use crate::convert::ids::access_scope;
pub use codec::{
    BoundedCodec, BoundedDecoder, BytesEncoder, EncodedCodec, TOO_MANY_ELEMENTS, UNKNOWN_FIELD,
    decoded_bytes, rejected_messages,
};
pub use elements::{BoundedMessage, ElementError, RAFT_MESSAGE, Shape, count_elements};

/// The node that executes a request. Every other node forwards it there, except for [`Destination::Receiver`].
///
/// Clients use it to choose a node. Nodes do not read it, so their handlers must be kept consistent with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination {
    /// The receiving node, which responds from its own state or its cached metadata.
    Receiver,
    /// Any node with a replica of the vault.
    AnyReplica,
    /// Any replica if the request's `consistency` is eventual, the leader of the vault's shard if it is linearizable.
    ByConsistency,
    /// The leader of the vault's shard, or of `_system` if the request names no vault.
    VaultLeader,
    /// The leader of `_system`.
    SystemLeader,
}

/// The side effects of a request, which determine whether it can be retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Changes no replicated data.
    Reads,
    /// An idempotent write: it takes effect once, however often it is sent.
    WritesOnce,
    /// A non-idempotent write: a retry would write again.
    WritesEachTime,
}

/// Routing and authorization properties of a gRPC method, independent of its message types.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rpc {
    /// HTTP path of the method, `/package.Service/Method`.
    pub path: &'static str,
    /// Node that executes the method's requests.
    pub destination: Destination,
    /// Side effects of the method, which determine whether it can be retried.
    pub effect: Effect,
    /// True for client streaming.
    pub has_request_stream: bool,
    /// True for server streaming.
    pub has_response_stream: bool,
    /// The permission that the caller needs while authorization is enabled.
    pub permission: Permission,
    /// True if requests may specify a namespace or vault, which is then the scope of the permission. Otherwise the
    /// permission is needed for the whole cluster.
    pub names_vault: bool,
}

impl Rpc {
    /// Returns the method name, `package.Service/Method`, which metrics use as the `method` label.
    pub fn name(&self) -> &'static str {
        self.path.trim_start_matches('/')
    }
}

/// A method of the public API with request type `Q` and response type `R`.
#[derive(Debug)]
pub struct Method<Q, R> {
    rpc: Rpc,
    types: PhantomData<fn(Q) -> R>,
}

impl<Q, R> Clone for Method<Q, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Q, R> Copy for Method<Q, R> {}

impl<Q: BoundedMessage, R: BoundedMessage> Method<Q, R> {
    const fn new(rpc: Rpc) -> Method<Q, R> {
        Method { rpc, types: PhantomData }
    }

    /// Returns the method's routing and authorization properties.
    pub fn rpc(self) -> Rpc {
        self.rpc
    }

    /// Returns the method's HTTP path, `/package.Service/Method`.
    pub fn path(self) -> &'static str {
        self.rpc.path
    }
}

/// A request with an access scope, for which its caller needs the method's permission.
pub trait ScopedRequest {
    /// Returns the request's vault, or its namespace if it has no vault.
    fn access_scope(&self) -> AccessScope;
}

/// An import is authorized by the vault in its first message.
impl ScopedRequest for crate::v1::ImportBegin {
    fn access_scope(&self) -> AccessScope {
        scope_of(self.namespace_id, Some(self.vault_id.unwrap_or_default()))
    }
}

/// Returns the scope of a request's IDs. Malformed IDs, which the handler rejects, map to the whole cluster.
fn scope_of(
    namespace: Option<crate::v1::NamespaceId>,
    vault: Option<crate::v1::VaultId>,
) -> AccessScope {
    access_scope(namespace, vault).unwrap_or(AccessScope::Cluster)
}

/// Returns the method with this HTTP path; `None` if it is unknown.
pub fn find(path: &str) -> Option<&'static Rpc> {
    ALL.binary_search_by(|rpc| rpc.path.cmp(path)).ok().map(|index| &ALL[index])
}

macro_rules! table {
    ($($(#[$doc:meta])* $method:ident: $destination:ident, $effect:ident, $permission:ident;)*) => {
        /// Destination, effect and permission of each method, under the name of its constant.
        mod table {
            use super::{Destination, Effect, Permission};

            $($(#[$doc])* pub(super) const $method: (Destination, Effect, Permission) =
                (Destination::$destination, Effect::$effect, Permission::$permission);)*
        }
    };
}

table! {
    // WriteService
    WRITE: VaultLeader, WritesOnce, Write;
    BATCH_WRITE: VaultLeader, WritesOnce, Write;

    // ReadService
    READ: ByConsistency, Reads, Read;
    BATCH_READ: ByConsistency, Reads, Read;
    LIST_ENTITIES: ByConsistency, Reads, Read;
    LIST_RELATIONSHIPS: ByConsistency, Reads, Read;
    LIST_RESOURCES: ByConsistency, Reads, Read;
    CHECK_RELATIONSHIP: ByConsistency, Reads, Read;
    HISTORICAL_READ: AnyReplica, Reads, Read;
    VERIFIED_READ: AnyReplica, Reads, Read;
    GET_TIP: AnyReplica, Reads, Read;
    GET_BLOCK: AnyReplica, Reads, Read;
    GET_BLOCK_RANGE: AnyReplica, Reads, Read;
    WATCH_BLOCKS: AnyReplica, Reads, Read;
    GET_CLIENT_STATE: VaultLeader, Reads, Read;

    // Ledger
    VERIFIED_GET: VaultLeader, Reads, Verify;
    VERIFIED_LIST: VaultLeader, Reads, Read;
    GET_RECEIPT: VaultLeader, Reads, Read;
    GET_CHECKPOINT: VaultLeader, Reads, Verify;
    /// If the request specifies both log sizes, any replica can serve it.
    GET_CONSISTENCY_PROOF: VaultLeader, Reads, Verify;
    GET_TRUST_BUNDLE: SystemLeader, Reads, Anyone;
    WATCH_CHANGES: AnyReplica, Reads, Read;
    WRITE_STREAM: VaultLeader, WritesOnce, Write;
    IMPORT_BULK: VaultLeader, WritesOnce, Write;
    EXPORT_BULK: ByConsistency, Reads, Read;
    GET_STATUS: Receiver, Reads, AnyRole;
    GET_SERVER_INFO: Receiver, Reads, Anyone;
    RAISE_FEATURE_LEVEL: SystemLeader, WritesOnce, Maintain;
    RESTORE_VAULT: SystemLeader, WritesOnce, Administer;
    RESTORE_BLOCKS: VaultLeader, WritesOnce, Administer;

    // AdminService
    CREATE_NAMESPACE: SystemLeader, WritesEachTime, Administer;
    DELETE_NAMESPACE: SystemLeader, WritesOnce, Administer;
    GET_NAMESPACE: Receiver, Reads, AnyRole;
    LIST_NAMESPACES: Receiver, Reads, AnyRoleInScope;
    CREATE_VAULT: SystemLeader, WritesEachTime, Administer;
    DELETE_VAULT: SystemLeader, WritesOnce, Administer;
    GET_VAULT: AnyReplica, Reads, AnyRoleInScope;
    LIST_VAULTS: Receiver, Reads, AnyRoleInScope;
    CHECK_INTEGRITY: AnyReplica, Reads, Maintain;
    RECOVER_VAULT: Receiver, Reads, Maintain;
    /// Writes only a local file, which is safe to repeat.
    CREATE_SNAPSHOT: AnyReplica, Reads, Maintain;
    FORCE_GC: VaultLeader, WritesOnce, Maintain;
    GET_CLUSTER_INFO: Receiver, Reads, AnyRole;
    GET_NODE_INFO: Receiver, Reads, AnyRole;

    // OrganizationService, VaultService
    CREATE_ORGANIZATION: SystemLeader, WritesEachTime, Administer;
    GET_ORGANIZATION: Receiver, Reads, AnyRole;
    LIST_ORGANIZATIONS: Receiver, Reads, AnyRoleInScope;
    DELETE_ORGANIZATION: SystemLeader, WritesOnce, Administer;
    /// A retry could undo a later change.
    UPDATE_ORGANIZATION: SystemLeader, WritesEachTime, Administer;
    VAULT_SERVICE_CREATE_VAULT: SystemLeader, WritesEachTime, Administer;
    VAULT_SERVICE_DELETE_VAULT: SystemLeader, WritesOnce, Administer;
    VAULT_SERVICE_GET_VAULT: AnyReplica, Reads, AnyRoleInScope;
    VAULT_SERVICE_LIST_VAULTS: Receiver, Reads, AnyRoleInScope;
    /// A retry could undo a later change.
    UPDATE_VAULT: VaultLeader, WritesEachTime, Administer;

    // SystemDiscoveryService, HealthService
    GET_PEERS: Receiver, Reads, AnyRole;
    GET_SYSTEM_STATE: Receiver, Reads, Inspect;
    RESOLVE_REGION_LEADER: Receiver, Reads, AnyRole;
    WATCH_LEADER: AnyReplica, Reads, AnyRole;
    CHECK: Receiver, Reads, Anyone;

    // NodeService
    GET_LOG_LINES: Receiver, Reads, Inspect;
    GET_DIAGNOSTICS: Receiver, Reads, Inspect;
    STEP_DOWN: Receiver, Reads, Maintain;
    // OperatorService
    LIST_NODES: SystemLeader, Reads, Inspect;
    DRAIN_NODES: SystemLeader, WritesOnce, Maintain;
    DECOMMISSION_NODES: SystemLeader, WritesOnce, Maintain;
    LIST_SHARDS: SystemLeader, Reads, Inspect;
    ADD_SHARDS: SystemLeader, WritesEachTime, Maintain;
    SET_REPLICATION_FACTOR: SystemLeader, WritesOnce, Maintain;
    RECOVER_QUORUM: SystemLeader, WritesOnce, Administer;
    RECOVER_DIRECTORY: Receiver, WritesOnce, Administer;
    // VaultMoveService
    MOVE_VAULTS: SystemLeader, WritesOnce, Maintain;
    LIST_SHARD_VAULTS: SystemLeader, Reads, Inspect;
    CREATE_SIBLING_SHARD: SystemLeader, WritesOnce, Maintain;
    REMOVE_SHARD: SystemLeader, WritesOnce, Maintain;

    // AccessService
    GET_CALLER: Receiver, Reads, Anyone;
    LIST_GRANTS: Receiver, Reads, Inspect;
    SET_GRANT: SystemLeader, WritesOnce, Administer;
    REMOVE_GRANT: SystemLeader, WritesOnce, Administer;
    SET_ACCESS_MODE: SystemLeader, WritesOnce, Administer;

    // Not offered: the cluster provides these functions in other ways.
    JOIN_CLUSTER: Receiver, Reads, Anyone;
    LEAVE_CLUSTER: Receiver, Reads, Anyone;
    SIMULATE_DIVERGENCE: Receiver, Reads, Anyone;
    ANNOUNCE_PEER: Receiver, Reads, Anyone;

    /// All methods of `ledger.internal.v1`. The calling node authenticates itself, chooses the receiver and decides
    /// whether to retry.
    BETWEEN_NODES: Receiver, WritesEachTime, Member;
}

// Generated code: a constant for each method, and the list `ALL`.
include!(concat!(env!("OUT_DIR"), "/methods.rs"));

#[cfg(test)]
mod tests;
