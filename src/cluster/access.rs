//! The handles that cluster services share: local shards, the metadata cache and connections to peers.
//!
//! All of them are cheap to clone.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::NodeState;
use ledger_router::LeaderHints;
use ledger_shard::{ShardHandle, StateReader};
use ledger_types::{NodeId, StoreId, VaultRef};
use tokio::sync::watch;

use super::confirmed_entities::ConfirmedEntities;
use super::directory::MetadataCache;
use crate::membership::NodeIdentity;
use crate::transport::channels::{ChannelPool, NodeChannel};
use crate::transport::forwarding_proof::ForwardingProofs;

/// Timeout for the metadata cache to catch up.
const METADATA_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's local shards, its metadata cache, and its connections to peers.
#[derive(Clone)]
pub struct ClusterAccess {
    /// This node's identity.
    pub identity: NodeIdentity,
    /// Submits work to the shards.
    pub shards: ShardHandle,
    /// Reads rows and creates proofs.
    pub reader: StateReader,
    /// The local cache of the cluster metadata.
    pub directory: Arc<MetadataCache>,
    /// Metadata values that a quorum of `_system` has confirmed.
    pub confirmed: Arc<ConfirmedEntities>,
    /// The last known leader of each shard.
    pub leaders: Arc<LeaderHints>,
    /// Notifies subscribers when a leader hint changes.
    pub leader_changes: Arc<watch::Sender<u64>>,
    /// Connections to other nodes for requests.
    pub channels: Arc<ChannelPool>,
    /// Authenticates requests between nodes.
    pub forwarding: Arc<ForwardingProofs>,
}

impl ClusterAccess {
    /// True if the IDs are those of this cluster and of a known member. The IDs are not secret, so this is no
    /// authentication.
    pub fn knows(&self, cluster_id: &[u8], store_id: &[u8]) -> bool {
        let sender = StoreId::from_slice(store_id);
        let sender = sender.and_then(|store| self.directory.copy.node_of_store(store));
        cluster_id == self.identity.cluster.0
            && sender.is_some_and(|node| node.state != NodeState::Removed)
    }

    /// A connection to another node; `None` if it is not a known member.
    pub fn channel_to(&self, node: NodeId) -> Option<NodeChannel> {
        self.channels.channel(&self.directory.address(node)?)
    }

    /// Waits until the metadata cache has caught up with the local replica of `_system`. Returns false after one
    /// second.
    pub async fn catch_up(&self) -> bool {
        let Ok(tip) = self.reader.tip(VaultRef::SYSTEM) else { return false };
        self.directory.wait_revision(tip.height, METADATA_WAIT_TIMEOUT).await
    }

    /// Waits up to one second for the metadata cache to change. Until the cache reflects what the node just reported,
    /// the node would report it again.
    pub async fn wait_for_change(&self) {
        let next = self.directory.revision().saturating_add(1);
        self.directory.wait_revision(next, METADATA_WAIT_TIMEOUT).await;
    }
}
