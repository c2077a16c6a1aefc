//! What the sender of a request may do, if the cluster is closed, and whether it is another node.
//!
//! Owns the checks that this node makes for its own clients; another node has made them for what it forwards. Must never
//! say whether something exists that the sender may not see, nor believe without a proof that a node sends a request.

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

/// Request metadata: the forwarding node has checked what its client may do.
pub(super) const CHECKED: &str = "ledger-access-checked";
/// Kinds of metadata that clients need to verify answers.
const VERIFIED_KINDS: [&str; 6] = ["cluster", "bundle", "node", "recovery", "shard", "vault"];

/// Who sent a request, and what it needs. It travels with the request, as the vault is in the message.
#[derive(Clone, Debug)]
pub(crate) struct Permit {
    caller: Arc<Caller>,
    permission: Permission,
}

impl Permit {
    /// That of whoever may use the node's own socket, also while the node knows nobody.
    pub(crate) fn of_local(rpc: &Rpc, caller: &Arc<Caller>) -> Option<Permit> {
        let permission = rpc.permission;
        caller.identity().is_local().then(|| Permit { caller: caller.clone(), permission })
    }

    /// Checks what can be checked before the message is read. The vault that it names comes later.
    pub(crate) fn of(
        (access, now_s): (&AccessTable, u64),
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
            false => Err(refusal(identity, permission, None)),
        }
    }

    /// The error for a caller without a member's pass who calls a method between nodes.
    pub(crate) fn refusal_of_non_member(caller: &Caller) -> Failure {
        refusal(caller.identity(), Permission::Member, None)
    }

    /// The permit that came with a request.
    pub(crate) fn in_request(extensions: &Extensions) -> Option<Permit> {
        extensions.get::<Permit>().cloned()
    }

    /// The same sender with another permission.
    pub(crate) fn with(&self, permission: Permission) -> Permit {
        Permit { permission, ..self.clone() }
    }

    /// Errors unless the sender has the permission for what its message names. Grants count as they are now.
    pub(crate) fn check(&self, context: &NodeContext, scope: AccessScope) -> Result<(), Failure> {
        if self.caller.identity().is_local() {
            return Ok(());
        }
        let (access, identity) = (context.directory.access()?, self.caller.identity());
        match access.permits(identity, self.permission, scope, context.now_s()) {
            true => Ok(()),
            false => Err(refusal(identity, self.permission, Some(scope))),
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

/// Errors if another node forwarded a request without a check, because it does not know yet that the cluster is closed.
fn check_forwarded(metadata: &MetadataMap) -> Result<(), Failure> {
    let problem = "the node that took the request does not know that the cluster is closed";
    metadata.get(CHECKED).map(|_| ()).ok_or_else(|| Failure::not_ready(problem))
}

/// What is left to check of a request to a closed cluster: nothing, if a node sends it.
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
    // This node's own requests come from no connection.
    let is_own = || extensions.get::<Arc<Caller>>().is_none();
    match permit.is_some() || is_member(context, metadata) || is_own() {
        true => Ok(permit),
        false => Err(Failure::not_ready("the cluster was closed in the meantime")),
    }
}

/// The node that issued a pass, if the pass is valid.
pub(crate) fn forwarder(context: &NodeContext, pass: &AsciiMetadataValue) -> Option<NodeId> {
    let key_of = |node| {
        let node = context.directory.copy.node(node)?;
        (node.state != NodeState::Removed).then_some(node.public_key)
    };
    context.forwarding.check(pass, key_of, context.now_s())
}

/// True if the request proves that another node of the cluster sends it for itself.
pub(super) fn is_member(context: &NodeContext, metadata: &MetadataMap) -> bool {
    let state = metadata.get(MEMBER).and_then(|pass| member(context, pass, 0));
    state.is_some_and(|state| state != NodeState::Removed)
}

/// The state of the node that proves that a request comes from it. A pass is good for `late_s` after its end.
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

fn refusal(identity: &Identity, permission: Permission, scope: Option<AccessScope>) -> Failure {
    Failure::NotPermitted { identity: identity.name().to_owned(), permission, scope }
}
