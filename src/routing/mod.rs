//! Where a request is executed: here, or on the node that leads the vault's shard.
//!
//! Owns a request's deadline, its one hop to another node, and what travels with it. Must never trust a route for
//! safety.

mod call;
mod forward;
pub(crate) mod permit;
mod read;
mod serve;

pub(crate) use call::{
    AnswerLimit, Call, Deadline, GRPC_TIMEOUT, Owner, Place, RouteAttempts, fitting_items, is_past,
    parse_timeout, query_failure,
};
pub use call::{FORWARDED, LEADER, SHARD};
pub(crate) use forward::{leaderless_shards, relayed};
pub(crate) use permit::{forwarder, member};
pub(crate) use read::{Freshness, ReadPlace, ReadTarget};
