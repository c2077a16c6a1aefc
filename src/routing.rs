//! Request routing: a request is executed locally or forwarded, in one hop, to the leader of the vault's shard.
//!
//! Routing also tracks the request's deadline and metadata. Routes are only hints, and safety never depends on them.

mod authorization;
mod call;
mod deadline;
mod destination;
mod forward;
mod ownership;
pub(crate) mod permit;
mod propose;
mod read;
mod response_limit;
mod serve;

pub(crate) use call::Call;
pub use call::{FORWARDED, LEADER, SHARD};
pub(crate) use deadline::{Deadline, GRPC_TIMEOUT, is_past, parse_timeout};
pub(crate) use destination::{Destination, RouteAttempts};
pub(crate) use forward::{leaderless_shards, relayed};
pub(crate) use ownership::{Owner, query_failure};
pub(crate) use permit::{forwarder, member};
pub(crate) use read::{Freshness, ReadDestination, ReadTarget};
pub(crate) use response_limit::{ResponseLimit, fitting_items};
