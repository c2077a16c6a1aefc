//! Authorization of requests, and authentication of other nodes.
//!
//! A node authorizes its own clients; a forwarded request was authorized by the forwarding node. Errors never reveal
//! whether something exists that the sender may not see. A request counts as coming from a node only with a valid
//! token.

use std::sync::Arc;

use ledger_proof::system_entity::{
    NAMESPACE_NAME_PREFIX, NAMESPACE_PREFIX, NodeState, namespace_key,
};
use ledger_proto::method::Rpc;
use ledger_router::{AccessTable, Identity};
use ledger_types::access::{AccessScope, Permission};
use ledger_types::{NamespaceId, NodeId};
use tonic::Extensions;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::context::NodeContext;
use crate::error::Failure;
use crate::listener::connections::Caller;
use crate::transport::forwarding_proof::MEMBER;

/// Request header that states that the forwarding node has authorized its client.
pub(super) const CHECKED: &str = "ledger-access-checked";
/// Kinds of metadata that clients need to verify responses.
const VERIFIED_KINDS: [&str; 6] = ["cluster", "bundle", "node", "recovery", "shard", "vault"];

/// A request's sender and the permission that it needs. Attached to the request, because the vault is only known once
/// the message is decoded.
#[derive(Clone, Debug)]
pub(crate) struct Permit {
    caller: Arc<Caller>,
    permission: Permission,
}

impl Permit {
    /// Returns a permit for a client of the node's Unix socket. Works even before the access table is known.
    pub(crate) fn of_local(rpc: &Rpc, caller: &Arc<Caller>) -> Option<Permit> {
        let permission = rpc.permission;
        caller.identity().is_local().then(|| Permit { caller: caller.clone(), permission })
    }

    /// Performs the checks that are possible before the message is read. The vault is checked later.
    pub(crate) fn of(
        access: &AccessTable,
        now_s: u64,
        rpc: &Rpc,
        caller: &Arc<Caller>,
    ) -> Result<Permit, Failure> {
        let (identity, permission) = (caller.identity(), rpc.permission);
        let is_permitted = match rpc.names_vault {
            true => access.permits_somewhere(identity, permission, now_s),
            false => access.permits(identity, permission, AccessScope::Cluster, now_s),
        };
        match is_permitted {
            true => Ok(Permit { caller: caller.clone(), permission }),
            false => Err(rejection(identity, permission, None)),
        }
    }

    /// The error for a caller that calls an internal method without a member token.
    pub(crate) fn rejection_of_non_member(caller: &Caller) -> Failure {
        rejection(caller.identity(), Permission::Member, None)
    }

    /// The permit that came with a request.
    pub(crate) fn in_request(extensions: &Extensions) -> Option<Permit> {
        extensions.get::<Permit>().cloned()
    }

    /// Returns a permit for the same sender with a different permission.
    pub(crate) fn with(&self, permission: Permission) -> Permit {
        Permit { permission, ..self.clone() }
    }

    /// Errors unless the sender has the permission for `scope` according to the current grants.
    pub(crate) fn check(&self, context: &NodeContext, scope: AccessScope) -> Result<(), Failure> {
        if self.caller.identity().is_local() {
            return Ok(());
        }
        let (access, identity) = (context.directory.access()?, self.caller.identity());
        match access.permits(identity, self.permission, scope, context.now_s()) {
            true => Ok(()),
            false => Err(rejection(identity, self.permission, Some(scope))),
        }
    }

    /// Errors unless the sender may have proofs of these entities of `_system`. Any role may read the voters of a vault.
    /// The current name of a namespace is for its tenants and for cluster-wide roles. All else needs `Inspect`.
    pub(super) fn check_system_keys(
        &self,
        context: &NodeContext,
        keys: &[&str],
        at_height: Option<u64>,
    ) -> Result<(), Failure> {
        for key in keys {
            if VERIFIED_KINDS.contains(&key.split('/').next().unwrap_or(key)) {
                continue;
            }
            // At an earlier height, a tenant's name may have belonged to another namespace.
            if !is_namespace_key(key) || at_height.is_some() {
                self.with(Permission::Inspect).check(context, AccessScope::Cluster)?;
            } else if !self.owns_namespace_key(context, key)? {
                self.with(Permission::AnyRoleInScope).check(context, AccessScope::Cluster)?;
            }
        }
        Ok(())
    }

    /// True if the key exists and belongs to a namespace of the sender. An absent key never does: its proof contains
    /// a neighboring key, which is another tenant's name.
    fn owns_namespace_key(&self, context: &NodeContext, key: &str) -> Result<bool, Failure> {
        let directory = &context.directory.copy;
        let namespace = match key.strip_prefix(NAMESPACE_NAME_PREFIX) {
            Some(name) => directory.namespace_named(name),
            None => key
                .strip_prefix(NAMESPACE_PREFIX)
                .and_then(|id| directory.namespace(NamespaceId(id.parse().ok()?)))
                .filter(|namespace| namespace_key(namespace.id) == key),
        };
        let Some(namespace) = namespace else { return Ok(false) };
        let access = context.directory.access()?;
        Ok(access.is_tenant_of(self.caller.identity(), namespace.id, context.now_s()))
    }
}

/// True for the keys of `_system` that map between the names and IDs of namespaces.
pub(super) fn is_namespace_key(key: &str) -> bool {
    key.starts_with(NAMESPACE_NAME_PREFIX) || key.starts_with(NAMESPACE_PREFIX)
}

/// Errors if another node forwarded a request unchecked, because it does not know yet that authorization is enabled.
fn check_forwarded(metadata: &MetadataMap) -> Result<(), Failure> {
    let problem = "the forwarding node does not know yet that authorization is enabled";
    metadata.get(CHECKED).map(|_| ()).ok_or_else(|| Failure::not_ready(problem))
}

/// Returns the permit against which handlers authorize a request; `None` if the request comes from a node.
pub(super) fn permit_of(
    context: &NodeContext,
    metadata: &MetadataMap,
    extensions: &Extensions,
    forwarder: Option<NodeId>,
) -> Result<Option<Permit>, Failure> {
    if forwarder.is_some() {
        return check_forwarded(metadata).map(|()| None);
    }
    let permit = Permit::in_request(extensions);
    // This node's own requests have no connection.
    let is_own = || extensions.get::<Arc<Caller>>().is_none();
    match permit.is_some() || is_member(context, metadata) || is_own() {
        true => Ok(permit),
        false => {
            Err(Failure::not_ready("authorization was enabled while the request was in progress"))
        }
    }
}

/// Returns the node that issued a token, if the token is valid.
pub(crate) fn forwarder(context: &NodeContext, pass: &AsciiMetadataValue) -> Option<NodeId> {
    let key_of = |node| {
        let node = context.directory.copy.node(node)?;
        (node.state != NodeState::Removed).then_some(node.public_key)
    };
    context.forwarding.check(pass, key_of, context.now_s())
}

/// Returns true if the request is authenticated as another member's own request.
pub(super) fn is_member(context: &NodeContext, metadata: &MetadataMap) -> bool {
    let state = metadata.get(MEMBER).and_then(|pass| member(context, pass, 0));
    state.is_some_and(|state| state != NodeState::Removed)
}

/// Returns the state of the node that issued a member token. The token is accepted up to `late_s` after it expires.
pub(crate) fn member(
    context: &NodeContext,
    pass: &AsciiMetadataValue,
    late_s: u64,
) -> Option<NodeState> {
    let directory = &context.directory.copy;
    let key_of = |node| Some(directory.node(node)?.public_key);
    let (address, now_s) = (&context.identity.advertise_addr, context.now_s());
    let now_s = now_s.saturating_sub(late_s);
    let node = context.forwarding.check_member(address, pass, key_of, now_s)?;
    Some(directory.node(node)?.state)
}

fn rejection(identity: &Identity, permission: Permission, scope: Option<AccessScope>) -> Failure {
    Failure::NotPermitted { identity: identity.name().to_owned(), permission, scope }
}
