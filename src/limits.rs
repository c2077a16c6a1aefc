//! Rate limits, quotas and permits that keep one user of a node from starving the others.
//!
//! These types only do the accounting. Callers decide what is limited and how a rejection is reported.

pub mod admission;
pub mod historical_reads;
pub mod quota;
pub mod single_flight;
pub mod token_bucket;
