//! Authentication and authorization of a request from its headers, before its message is read.

use std::sync::Arc;

use ledger_proof::system_entity::NodeState;
use ledger_proto::method::Rpc;
use ledger_router::AccessTable;
use ledger_types::access::Permission;
use tonic::codegen::http;
use tonic::metadata::AsciiMetadataValue;

use crate::api::service::Api;
use crate::cluster::directory::ACCESS_UNKNOWN;
use crate::error::Failure;
use crate::listener::connections::Caller;
use crate::routing::permit::Permit;
use crate::routing::{forwarder, member};
use crate::transport::forwarding_proof::{FORWARDED_BY, MEMBER};

/// Path prefix of the internal services.
pub(super) const INTERNAL_PATHS: &str = "/ledger.internal.";
/// The only method that a removed node may still call.
const LOOKUP_PATH: &str = "/ledger.internal.v1.Peer/LookupNode";
/// Path prefix of the internal service for discovery and metadata replication.
const METADATA_PATHS: &str = "/ledger.internal.v1.Peer/";
/// Grace period for expired tokens on the metadata replication service, in seconds. A node that has not contacted any
/// peer yet has only its own clock, which may be wrong.
const TOKEN_GRACE_S: u64 = 24 * 3600;
/// Methods that non-members may call. Their messages carry their own authentication.
const SELF_AUTHENTICATING_PATHS: [&str; 7] = [
    "/ledger.internal.v1.Peer/Adopt",
    "/ledger.internal.v1.Peer/Exchange",
    "/ledger.internal.v1.Peer/Hello",
    "/ledger.internal.v1.Peer/Join",
    "/ledger.internal.v1.Peer/Probe",
    "/ledger.internal.v1.Peer/Promise",
    "/ledger.internal.v1.StoreReplacement/CheckQuorums",
];

impl Api {
    /// Returns true if authorization is disabled.
    pub(crate) fn is_authorization_disabled(&self) -> bool {
        self.slot.node.get().map_or(!self.was_authorization_enabled, |context| {
            context.directory.copy.is_authorization_disabled()
        })
    }

    /// Returns the access table. Errors if it is not known yet and authorization was last known to be enabled.
    fn access(&self) -> Result<Arc<AccessTable>, Failure> {
        match self.slot.node.get() {
            Some(context) => context.directory.access(),
            None if self.was_authorization_enabled => Err(Failure::not_ready(ACCESS_UNKNOWN)),
            None => Ok(Arc::default()),
        }
    }
}

/// Checks whether the sender may call the method. Nodes authenticate themselves and have already authorized the
/// requests that they forward.
pub(super) fn permit(
    api: &Api,
    path: &str,
    rpc: Option<&Rpc>,
    headers: &http::HeaderMap,
    caller: &Arc<Caller>,
) -> Result<Option<Permit>, Failure> {
    let is_node = is_from_node(api, path, headers);
    let is_proof_in_message = SELF_AUTHENTICATING_PATHS.contains(&path);
    if !is_node && !is_proof_in_message {
        caller.mark_as_client();
    }
    // These methods act on behalf of a member, so they require its token even with authorization disabled.
    let is_members_only = path.starts_with(INTERNAL_PATHS) && !path.starts_with(METADATA_PATHS);
    if is_node || is_proof_in_message || api.is_authorization_disabled() && !is_members_only {
        return Ok(None);
    }
    let Some(rpc) = rpc else { return Ok(None) };
    if let Some(permit) = Permit::of_local(rpc, caller) {
        return Ok(Some(permit));
    }
    let is_open_to_all = rpc.permission == Permission::Anyone;
    if headers.contains_key(FORWARDED_BY) || headers.contains_key(MEMBER) && !is_open_to_all {
        return Err(Failure::not_ready("failed to authenticate the sending node"));
    }
    if is_members_only {
        caller.rejections().permission.inc();
        return Err(Permit::rejection_of_non_member(caller));
    }
    let access = match api.access() {
        // Methods that need no permission are served even while the access table is unknown.
        Err(_) if is_open_to_all => Arc::default(),
        access => access?,
    };
    // A node that has not joined a cluster has no grants, so the time is irrelevant.
    let now_s = api.slot.node.get().map_or(0, |context| context.now_s());
    let permit = Permit::of(&access, now_s, rpc, caller);
    permit.map(Some).inspect_err(|_| caller.rejections().permission.inc())
}

/// Returns true if the request is authenticated as coming from a node, on its own behalf or a client's. With
/// authorization enabled, the token must be bound to this node's address: a process that takes over a node's former
/// address receives tokens issued for that node's ID.
fn is_from_node(api: &Api, path: &str, headers: &http::HeaderMap) -> bool {
    if headers.contains_key(FORWARDED_BY) {
        let is_forwarded = is_forwarded(api, headers);
        if !is_forwarded || api.is_authorization_disabled() {
            return is_forwarded;
        }
    }
    let late_s = if path.starts_with(METADATA_PATHS) { TOKEN_GRACE_S } else { 0 };
    let is_own = pass(headers, MEMBER).zip(api.slot.node.get());
    let member = is_own.and_then(|(pass, context)| member(context, &pass, late_s));
    // A removed node may only call the method that notifies it of its removal.
    member.is_some_and(|state| state != NodeState::Removed || path == LOOKUP_PATH)
}

/// True if the request proves that another node has forwarded it.
pub(super) fn is_forwarded(api: &Api, headers: &http::HeaderMap) -> bool {
    let pass = pass(headers, FORWARDED_BY);
    pass.zip(api.slot.node.get()).is_some_and(|(pass, context)| forwarder(context, &pass).is_some())
}

/// Returns the node token in the given header.
fn pass(headers: &http::HeaderMap, name: &str) -> Option<AsciiMetadataValue> {
    AsciiMetadataValue::try_from(headers.get(name)?.as_bytes()).ok()
}
