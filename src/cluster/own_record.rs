//! Keeps the node's durable membership record in step with the metadata: the addresses of its peers, the voters of
//! `_system`, and its own removal.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::{NodeEntity, NodeState};
use ledger_types::{NodeId, ShardId};
use tracing::warn;

use super::ClusterAccess;
use crate::membership::PeerState;
use crate::membership::record::Voter;

/// Interval between checks when nothing changes, which retries a failed write.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the metadata for as long as the node runs.
pub async fn run(access: ClusterAccess, peers: Arc<PeerState>) {
    let mut revisions = access.directory.subscribe();
    let mut remembered = peers.remembered_addresses().unwrap_or_default();
    loop {
        remember_addresses(&access, &peers, &mut remembered);
        check_membership(&access, &peers);
        tokio::select! {
            _ = revisions.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Persists the peers' addresses, as a fallback for a start at which no configured address responds.
fn remember_addresses(
    access: &ClusterAccess,
    peers: &PeerState,
    remembered: &mut Vec<(NodeId, String)>,
) {
    let addresses = access.directory.addresses(access.identity.node);
    if addresses.is_empty() || addresses == *remembered {
        return;
    }
    match peers.remember_addresses(&addresses) {
        Ok(()) => *remembered = addresses,
        Err(error) => warn!(%error, "failed to persist peer addresses"),
    }
}

/// Persists the voters of `_system`, and stops this node if it was removed. Relies only on the local replica of
/// `_system`, which a quorum has written; metadata from a peer is unverified.
fn check_membership(access: &ClusterAccess, peers: &PeerState) {
    let directory = &access.directory.copy;
    if !directory.holds_all_vaults() {
        return;
    }
    let own = directory.node(access.identity.node);
    if own.is_some_and(|own| own.state == NodeState::Removed) {
        peers.leave_as_removed();
    }
    let Some(shard) = directory.shard(ShardId::SYSTEM) else { return };
    let sets = shard.voter_sets();
    let entities = sets[0].iter().map(|node| directory.node(*node));
    let voter = |entity: Arc<NodeEntity>| Voter {
        node: entity.id,
        store: entity.store_id,
        public_key: entity.public_key,
    };
    let Some(voters) = entities.map(|entity| entity.map(voter)).collect::<Option<Vec<_>>>() else {
        return;
    };
    if let Err(error) = peers.remember_voters(&voters) {
        warn!(%error, "failed to persist the voters of _system");
    }
}
