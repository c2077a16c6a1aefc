//! What the rest of the node provides to the internal service, and the terms that both use.
//!
//! Owns only definitions, and the addresses of founders: `cluster` and `shards` implement the others.

use std::pin::Pin;

use ledger_proof::genesis::{FOUNDERS_MAX, Founder, GenesisPromise};
use ledger_proto::internal;
use ledger_shard::{RaftMessage, ShardHandle};
use ledger_types::{NodeId, StoreId, VaultRef};
use thiserror::Error;
use tokio_stream::Stream;

use crate::error::Failure;

/// The version of the internal protocol that this build speaks.
pub const PROTOCOL_VERSION: u32 = 1;
/// Largest message between nodes in bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Most Raft messages in a frame.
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

/// What is known about a node's membership in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// Not known: it may have registered a moment ago.
    Unknown,
    /// It belongs to the cluster with this store.
    Member(StoreId),
    /// It had this store, and was removed permanently.
    Removed(StoreId),
}

/// Knows the nodes of the cluster: from the cluster metadata, or from the genesis before there is any.
pub trait AddressBook: Send + Sync {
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
    /// What it says about itself.
    pub node: Founder,
    /// True if it has proved that it knows the join secret, or if there is none.
    pub has_join_secret: bool,
    /// The highest feature level that its build supports.
    pub feature_level: u32,
}

/// Why a node is not registered.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum JoinRefusal {
    #[error("this node does not lead the directory")]
    NotLeader {
        /// The leader's address, if known.
        leader_address: Option<String>,
    },
    /// Another store has this name. Final.
    #[error("{0}")]
    NameTaken(String),
    /// The node was removed from the cluster. Final.
    #[error("{0}")]
    Removed(String),
    /// Joining requires the join secret. Final.
    #[error("{0}")]
    Unproved(String),
    /// The node's build does not support the cluster's feature level. Final.
    #[error(
        "the cluster has feature level {cluster}, but this node's build supports at most {known}"
    )]
    Outdated { cluster: u32, known: u32 },
    /// Refused for another reason. Final.
    #[error("{0}")]
    Refused(String),
    /// Not possible now; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// Metadata changes, streamed to a node that follows them.
pub type DirectoryStream =
    Pin<Box<dyn Stream<Item = Result<internal::DirectoryDelta, Failure>> + Send>>;

/// What the internal service answers from the cluster metadata.
#[tonic::async_trait]
pub trait DirectoryService: Send + Sync {
    /// Registers a node, or returns the number that its store already has.
    async fn join(&self, node: JoiningNode) -> Result<NodeId, JoinRefusal>;
    /// Streams the metadata changes from a revision of this log of `_system` on; 0 for all of them.
    async fn follow(&self, from_revision: u64, log_epoch: u64) -> Result<DirectoryStream, Failure>;
    /// Looks up which shard owns a vault.
    async fn lookup_vault(&self, vault: VaultRef)
    -> Result<internal::LookupVaultResponse, Failure>;
    /// What this node's copy of the metadata says about another node.
    fn lookup_node(&self, node: NodeId) -> internal::LookupNodeResponse;
}

// A promised genesis must also fit into the cluster metadata.
const _: () = assert!(FOUNDERS_MAX == ledger_shard::system::FOUNDERS_MAX);

/// Node addresses from the genesis: enough to reach the founders before the cluster metadata is read.
#[derive(Clone, Debug)]
pub struct FounderBook {
    genesis: GenesisPromise,
}

impl FounderBook {
    /// An address book of the genesis's founders.
    pub fn new(genesis: &GenesisPromise) -> FounderBook {
        FounderBook { genesis: genesis.clone() }
    }

    fn founder(&self, node: NodeId) -> Option<&Founder> {
        let place = usize::try_from(node.0.checked_sub(1)?).ok()?;
        self.genesis.founders().get(place)
    }
}

impl AddressBook for FounderBook {
    fn address(&self, node: NodeId) -> Option<String> {
        self.founder(node).map(|founder| founder.address.clone())
    }

    fn membership(&self, node: NodeId) -> Membership {
        let known = self.founder(node);
        known.map_or(Membership::Unknown, |founder| Membership::Member(founder.store))
    }

    fn public_key(&self, node: NodeId) -> Option<[u8; 32]> {
        self.founder(node).map(|founder| founder.public_key)
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::{ClusterId, StoreId};

    use super::*;

    fn founder(name: &str, number: u8) -> Founder {
        Founder {
            name: name.to_owned(),
            store: StoreId([number; 16]),
            public_key: [number; 32],
            address: format!("{name}.example:50051"),
            zone: String::new(),
        }
    }

    #[test]
    fn founders_are_known_by_their_places() {
        let founders = vec![founder("a", 9), founder("b", 3)];
        let genesis = GenesisPromise::new(ClusterId([1; 16]), "d".to_owned(), 1, founders);
        let book = FounderBook::new(&genesis.expect("valid"));
        assert_eq!(book.address(NodeId(1)).as_deref(), Some("a.example:50051"));
        assert_eq!(book.membership(NodeId(2)), Membership::Member(StoreId([3; 16])));
        assert_eq!(book.public_key(NodeId(2)), Some([3; 32]));
        assert_eq!(book.membership(NodeId(0)), Membership::Unknown);
        assert_eq!(book.membership(NodeId(3)), Membership::Unknown);
    }
}
