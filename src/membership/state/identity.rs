//! A node's identity, before and after it joins a cluster.

use ledger_proof::genesis::{GenesisPromise, InitialMember};
use ledger_proto::internal;
use ledger_types::{ClusterId, NodeId, StoreId};

use crate::membership::proof::Credentials;

/// A node's identity before it joins a cluster.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// The node's configured name.
    pub name: String,
    /// ID of the node's store.
    pub store: StoreId,
    /// The node's Ed25519 key and the cluster's join secret.
    pub credentials: Credentials,
    /// The address at which peers reach the node, as `host:port`.
    pub address: String,
    /// The node's failure zone; empty if none is configured.
    pub zone: String,
    /// How many times the node's store was opened.
    pub boot_counter: u64,
    /// The number of initial members that bootstrap waits for; at least 1.
    pub bootstrap_expect: u32,
    /// The highest feature level that this build supports.
    pub feature_level: u32,
}

impl LocalNode {
    /// Describes the node as a candidate initial member.
    pub fn initial_member(&self) -> InitialMember {
        InitialMember {
            name: self.name.clone(),
            store: self.store,
            public_key: self.credentials.public_key(),
            address: self.address.clone(),
            zone: self.zone.clone(),
        }
    }
}

/// An initial member as probes report it, without the zone.
pub(crate) fn wire_initial_member(initial_member: &InitialMember) -> internal::InitialMember {
    internal::InitialMember {
        name: initial_member.name.clone(),
        store_id: initial_member.store.0.to_vec(),
        public_key: initial_member.public_key.to_vec(),
        address: initial_member.address.clone(),
    }
}

/// This node's identity. Fixed once it is a member of a cluster.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    /// The node ID in the cluster metadata.
    pub node: NodeId,
    /// The node's configured name.
    pub name: String,
    /// ID of the node's store.
    pub store: StoreId,
    /// ID of the node's cluster.
    pub cluster: ClusterId,
    /// Domain name of the cluster in signed checkpoints.
    pub domain: String,
    /// The node's advertised address, as `host:port`.
    pub advertise_addr: String,
    /// How many times the node's store was opened.
    pub boot_counter: u64,
}

/// A node's membership in its cluster.
#[derive(Clone, Debug)]
pub struct NodeMembership {
    /// This node's identity.
    pub identity: NodeIdentity,
    /// The cluster's genesis.
    pub genesis: GenesisPromise,
    /// The genesis, if this node is an initial member that has not created its replica of `_system` yet. Cleared by
    /// [`super::PeerState::finish_bootstrap`].
    pub bootstrapping: Option<GenesisPromise>,
}
