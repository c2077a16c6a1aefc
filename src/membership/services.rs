//! Traits and types through which the internal gRPC service uses the rest of the node.
//!
//! `cluster` and `shards` provide the implementations, except for the resolver of the initial members.

use std::pin::Pin;

use ledger_proof::genesis::{GenesisPromise, INITIAL_MEMBERS_MAX, InitialMember};
use ledger_proto::internal;
use ledger_shard::{RaftMessage, ShardHandle};
use ledger_types::{NodeId, StoreId, VaultRef};
use thiserror::Error;
use tokio_stream::Stream;

use crate::error::Failure;

/// The version of the internal protocol that this build speaks.
pub const PROTOCOL_VERSION: u32 = 2;
/// Largest message between nodes in bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of Raft messages in a frame.
pub const FRAME_MESSAGES_MAX: usize = 16 * 1024;

/// Receives Raft messages from other nodes, and reports of unreachable nodes.
pub trait FrameSink: Send + Sync {
    /// Accepts the messages of one frame. Must not block.
    fn messages(&self, from: NodeId, messages: Vec<RaftMessage>);
    /// Called when messages to this node are being lost. Must not block.
    fn unreachable(&self, node: NodeId);
}

impl FrameSink for ShardHandle {
    fn messages(&self, from: NodeId, messages: Vec<RaftMessage>) {
        self.message(from, messages);
    }

    fn unreachable(&self, node: NodeId) {
        ShardHandle::unreachable(self, node);
    }
}

/// A node's known membership status.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// The node is unknown, but may have just registered.
    Unknown,
    /// The node is a member of the cluster with this store.
    Member(StoreId),
    /// The node had this store, and was removed permanently.
    Removed(StoreId),
}

/// Looks up the nodes of the cluster: in the metadata, or in the genesis until the metadata is loaded.
pub trait PeerResolver: Send + Sync {
    /// A node's address, host:port.
    fn address(&self, node: NodeId) -> Option<String>;
    /// Whether a node belongs to the cluster.
    fn membership(&self, node: NodeId) -> Membership;
    /// The public half of a node's Ed25519 key, even if the node was removed.
    fn public_key(&self, node: NodeId) -> Option<[u8; 32]>;
}

/// A node that requests registration. Its fields obey the rules for node metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoiningNode {
    /// The identity that the node claims.
    pub node: InitialMember,
    /// True if the node has proved that it knows the join secret, or if there is none.
    pub has_join_secret: bool,
    /// The highest feature level that the node's build supports.
    pub feature_level: u32,
}

/// Why a join request is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum JoinRejection {
    #[error("this node is not the metadata leader")]
    NotLeader {
        /// The leader's address, if known.
        leader_address: Option<String>,
    },
    /// Another store has this name. Permanent.
    #[error("{0}")]
    NameTaken(String),
    /// The node was removed from the cluster. Permanent.
    #[error("{0}")]
    Removed(String),
    /// Joining requires the join secret. Permanent.
    #[error("{0}")]
    Unproved(String),
    /// The node's build does not support the cluster's feature level. Permanent.
    #[error(
        "the cluster has feature level {cluster}, but this node's build supports at most {known}"
    )]
    Outdated { cluster: u32, known: u32 },
    /// Rejected for another reason. Permanent.
    #[error("{0}")]
    Rejected(String),
    /// A transient failure; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// Metadata changes, streamed to a node that follows them.
pub type DirectoryStream =
    Pin<Box<dyn Stream<Item = Result<internal::DirectoryDelta, Failure>> + Send>>;

/// The metadata operations of the internal service.
#[tonic::async_trait]
pub trait MetadataService: Send + Sync {
    /// Registers a node, or returns the node ID that its store already has.
    async fn join(&self, node: JoiningNode) -> Result<NodeId, JoinRejection>;
    /// Streams the metadata changes after a revision in this log epoch of `_system`. Revision 0 requests the full
    /// metadata.
    async fn follow(&self, from_revision: u64, log_epoch: u64) -> Result<DirectoryStream, Failure>;
    /// Looks up which shard owns a vault.
    async fn lookup_vault(&self, vault: VaultRef)
    -> Result<internal::LookupVaultResponse, Failure>;
    /// Looks up a node in the local metadata cache.
    fn lookup_node(&self, node: NodeId) -> internal::LookupNodeResponse;
}

// A promised genesis must also fit into the cluster metadata.
const _: () = assert!(INITIAL_MEMBERS_MAX == ledger_meta::commands::INITIAL_MEMBERS_MAX);

/// Node addresses from the genesis, which are enough to reach the initial members before the metadata is loaded.
#[derive(Clone, Debug)]
pub struct GenesisResolver {
    genesis: GenesisPromise,
}

impl GenesisResolver {
    /// Creates a resolver of the initial members in the genesis.
    pub fn new(genesis: &GenesisPromise) -> GenesisResolver {
        GenesisResolver { genesis: genesis.clone() }
    }

    fn initial_member(&self, node: NodeId) -> Option<&InitialMember> {
        let index = usize::try_from(node.0.checked_sub(1)?).ok()?;
        self.genesis.initial_members().get(index)
    }
}

impl PeerResolver for GenesisResolver {
    fn address(&self, node: NodeId) -> Option<String> {
        self.initial_member(node).map(|initial_member| initial_member.address.clone())
    }

    fn membership(&self, node: NodeId) -> Membership {
        let known = self.initial_member(node);
        known.map_or(Membership::Unknown, |initial_member| Membership::Member(initial_member.store))
    }

    fn public_key(&self, node: NodeId) -> Option<[u8; 32]> {
        self.initial_member(node).map(|initial_member| initial_member.public_key)
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::{ClusterId, StoreId};

    use super::*;

    fn initial_member(name: &str, number: u8) -> InitialMember {
        InitialMember {
            name: name.to_owned(),
            store: StoreId([number; 16]),
            public_key: [number; 32],
            address: format!("{name}.example:50051"),
            zone: String::new(),
        }
    }

    #[test]
    fn initial_members_get_node_ids_by_position() {
        let initial_members = vec![initial_member("a", 9), initial_member("b", 3)];
        let genesis = GenesisPromise::new(ClusterId([1; 16]), "d".to_owned(), 1, initial_members);
        let resolver = GenesisResolver::new(&genesis.expect("valid"));
        assert_eq!(resolver.address(NodeId(1)).as_deref(), Some("a.example:50051"));
        assert_eq!(resolver.membership(NodeId(2)), Membership::Member(StoreId([3; 16])));
        assert_eq!(resolver.public_key(NodeId(2)), Some([3; 32]));
        assert_eq!(resolver.membership(NodeId(0)), Membership::Unknown);
        assert_eq!(resolver.membership(NodeId(3)), Membership::Unknown);
    }
}
