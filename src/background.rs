//! Background maintenance: expiry, purging, and monitoring of the disk and the clock.
//!
//! These tasks pace themselves, so that they do not delay requests and cost nothing when there is no work.

pub mod disk_guard;
pub mod eligibility;
pub mod expiry;
pub mod purge;
