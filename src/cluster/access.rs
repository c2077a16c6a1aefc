//! The handles that cluster services share: local shards, the metadata cache and connections to peers.
//!
//! All of them are cheap to clone.

use std::sync::Arc;

use ledger_router::LeaderHints;
use ledger_shard::{ShardHandle, StateReader};
use ledger_types::NodeId;
use tokio::sync::watch;

use super::confirmed_entities::ConfirmedEntities;
use super::directory::MetadataCache;
use crate::membership::NodeIdentity;
use crate::transport::channels::{ChannelPool, NodeChannel};
use crate::transport::forwarding_proof::ForwardingProofs;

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
    /// A connection to another node; `None` if it is not a known member.
    pub fn channel_to(&self, node: NodeId) -> Option<NodeChannel> {
        self.channels.channel(&self.directory.address(node)?)
    }
}
