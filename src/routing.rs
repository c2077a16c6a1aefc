//! Request routing: a request is executed locally or forwarded, in one hop, to the leader of the vault's shard.
//!
//! Routing also tracks the request's deadline and metadata. Routes are only hints, and safety never depends on them.

mod call;
mod forward;
pub(crate) mod permit;
mod read;
mod serve;

pub(crate) use call::{
    Call, Deadline, GRPC_TIMEOUT, Owner, Place, ResponseLimit, RouteAttempts, fitting_items,
    is_past, parse_timeout, query_failure,
};
pub use call::{FORWARDED, LEADER, SHARD};
pub(crate) use forward::{leaderless_shards, relayed};
pub(crate) use permit::{forwarder, member};
pub(crate) use read::{Freshness, ReadPlace, ReadTarget};
