//! Cluster membership: this node's durable identity, and the authentication and admission of peers.
//!
//! This module holds the state and the checks. It sends no network requests; `transport` and `cluster` do.

mod disks;
pub(crate) mod metrics;
mod peer_registry;
pub mod promises;
pub mod proof;
pub mod record;
mod services;
pub(crate) mod state;

pub use disks::{DiskReport, PeerDisks};
pub use ledger_proof::genesis::{GenesisPromise, InitialMember};
pub use metrics::{PeerMetrics, PeerMetricsReading};
pub use peer_registry::PeerRegistry;
pub use record::{NodeRows, StateError};
pub use services::{
    DirectoryStream, FRAME_MESSAGES_MAX, FrameSink, GenesisResolver, JoinRejection, JoiningNode,
    MESSAGE_BYTES_MAX, Membership, MetadataService, PROTOCOL_VERSION, PeerResolver,
};
pub use state::{LocalNode, NodeIdentity, NodeMembership, PeerServices, PeerState};
pub(crate) use state::{gone_after, still_alive_timeout, wire_initial_member};
