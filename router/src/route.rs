//! The routing decision: serve a request locally, or forward it to another node.
//!
//! Routing resolves namespace, vault, shard and leader in that order, and forwards a request at most once. It never
//! waits or retries; the caller does.

use std::sync::Arc;

use ledger_proof::system_entity::{NamespaceState, ShardEntity, VaultState};
use ledger_types::{NamespaceId, NodeId, OwnerEpoch, ShardId, VaultRef};
use thiserror::Error;

use crate::directory::{Directory, VaultLookup};
use crate::hints::LeaderHints;
use crate::placement::{nth_choice, voters_of};

/// The owner epoch of `_system`'s own chain, which never moves to another shard.
const SYSTEM_OWNER_EPOCH: OwnerEpoch = OwnerEpoch(1);

/// The replicas that can serve a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Only the leader: writes and linearizable reads.
    Leader,
    /// Any replica: reads that may be stale.
    AnyReplica,
}

/// The properties of a request that matter for routing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RouteRequest {
    /// The target vault; [`VaultRef::SYSTEM`] for metadata changes.
    pub vault: VaultRef,
    /// The replicas that can serve the request.
    pub reach: Reach,
    /// The node that routes the request.
    pub local: NodeId,
    /// True if another node forwarded the request, which must not be forwarded again.
    pub forwarded: bool,
    /// Number of failed attempts so far. While the leader is unknown, each attempt picks a different voter.
    pub attempt: u32,
}

/// A node to forward to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    /// ID of the target node.
    pub node: NodeId,
    /// Address of the target node, as `host:port`.
    pub address: String,
}

/// The routing decision for a request.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum Route {
    /// Serve the request locally.
    Local {
        shard: ShardId,
        /// The owner epoch to use for the proposal or read.
        owner_epoch: OwnerEpoch,
    },
    /// Forward the request to a node that serves it or returns a leader hint.
    Forward { target: Target, shard: ShardId },
    /// The vault must be looked up on a voter of `_system` first; then decide again.
    Lookup { vault: VaultRef },
}

/// Why a request cannot be routed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum RouteError {
    #[error("namespace {namespace} does not exist")]
    UnknownNamespace { namespace: NamespaceId },
    /// The namespace is deleted or being deleted.
    #[error("namespace {namespace} is deleted")]
    NamespaceDeleted { namespace: NamespaceId },
    #[error("vault {vault} does not exist")]
    UnknownVault { vault: VaultRef },
    /// The vault is deleted or being deleted.
    #[error("vault {vault} is deleted")]
    VaultDeleted { vault: VaultRef },
    /// The vault has no first block yet. Transient.
    #[error("vault {vault} is not ready yet")]
    VaultNotReady {
        vault: VaultRef,
        /// The shard that will create the vault's first block.
        shard: ShardId,
    },
    /// The shard is missing from this node's metadata, which is stale. Transient.
    #[error("shard {shard} is not in the local metadata yet")]
    UnknownShard { shard: ShardId },
    /// This node has a replica of the shard but knows no leader. Transient.
    #[error("shard {shard} has no leader at the moment")]
    NoLeader { shard: ShardId },
    /// The request was forwarded here, and this node does not lead the shard.
    #[error("this node does not lead shard {shard}")]
    NotLeader {
        shard: ShardId,
        /// The shard's leader, if this node knows it.
        leader: Option<Target>,
    },
    /// The request was forwarded here, and this node has no replica of the shard.
    #[error("this node has no replica of shard {shard}")]
    NoReplica { shard: ShardId },
    /// The node that should serve the request is missing from this node's metadata. Transient.
    #[error("node {node} is not in the local metadata yet")]
    UnknownNode { node: NodeId },
}

/// Selects the destination of a request.
pub fn decide(
    directory: &Directory,
    hints: &LeaderHints,
    request: &RouteRequest,
) -> Result<Route, RouteError> {
    let (shard, owner_epoch) = match owner(directory, request.vault)? {
        Some(owner) => owner,
        None => return Ok(Route::Lookup { vault: request.vault }),
    };
    let entity = directory.shard(shard).ok_or(RouteError::UnknownShard { shard })?;
    let has_replica = entity.replicas.iter().any(|replica| replica.node == request.local);
    let leader = hints.leader(shard);
    let is_served_here = match request.reach {
        Reach::Leader => leader == Some(request.local),
        Reach::AnyReplica => has_replica,
    };
    if is_served_here {
        return Ok(Route::Local { shard, owner_epoch });
    }
    if request.forwarded {
        return Err(match request.reach {
            Reach::Leader => {
                let leader = leader.and_then(|node| target(directory, node).ok());
                RouteError::NotLeader { shard, leader }
            }
            Reach::AnyReplica => RouteError::NoReplica { shard },
        });
    }
    let node = match leader {
        Some(node) if node != request.local => node,
        _ if has_replica => return Err(RouteError::NoLeader { shard }),
        _ => guess(&entity, request)?,
    };
    Ok(Route::Forward { target: target(directory, node)?, shard })
}

/// The vault's shard and owner epoch, or `None` if they must be looked up.
fn owner(
    directory: &Directory,
    vault: VaultRef,
) -> Result<Option<(ShardId, OwnerEpoch)>, RouteError> {
    if vault == VaultRef::SYSTEM {
        return Ok(Some((ShardId::SYSTEM, SYSTEM_OWNER_EPOCH)));
    }
    let namespace = vault.namespace;
    match directory.namespace(namespace).map(|entity| entity.state) {
        None => return Err(RouteError::UnknownNamespace { namespace }),
        Some(NamespaceState::Active) => {}
        Some(NamespaceState::Deleting | NamespaceState::Deleted) => {
            return Err(RouteError::NamespaceDeleted { namespace });
        }
    }
    let entity = match directory.vault(vault) {
        VaultLookup::Known(entity) => entity,
        VaultLookup::Absent => return Err(RouteError::UnknownVault { vault }),
        VaultLookup::NotCached => return Ok(None),
    };
    match entity.state {
        VaultState::Active => Ok(Some((entity.shard, entity.owner_epoch))),
        VaultState::Creating => Err(RouteError::VaultNotReady { vault, shard: entity.shard }),
        VaultState::Deleting | VaultState::Deleted => Err(RouteError::VaultDeleted { vault }),
    }
}

/// Picks a voter to try when the leader is unknown. The voter serves the request or returns a leader hint.
fn guess(entity: &Arc<ShardEntity>, request: &RouteRequest) -> Result<NodeId, RouteError> {
    let choice = nth_choice(entity.id, &voters_of(entity), request.attempt);
    choice.map(|voter| voter.node).ok_or(RouteError::NoLeader { shard: entity.id })
}

fn target(directory: &Directory, node: NodeId) -> Result<Target, RouteError> {
    let entity = directory.node(node).ok_or(RouteError::UnknownNode { node })?;
    Ok(Target { node, address: entity.address.clone() })
}

#[cfg(test)]
mod tests;
