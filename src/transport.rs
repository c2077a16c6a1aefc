//! Transport between nodes: batched Raft messages, forwarded requests, and snapshots.
//!
//! This module has both the clients and the servers of the internal services. It treats Raft messages as opaque, and
//! never blocks the driver's thread.

pub mod channels;
pub mod forwarding_proof;
mod inbound;
mod outbound;
mod queue;
pub mod snapshots;
#[cfg(test)]
pub(crate) mod test_nodes;
#[cfg(test)]
mod tests;

pub use inbound::PeerService;
pub(crate) use outbound::send_handshake;
pub use outbound::{Transport, TransportLimits};
