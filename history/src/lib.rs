//! Consistency checkers for recorded histories, in the style of Jepsen: they verify that what clients, watchers and
//! auditors observed satisfies the guarantees.
//!
//! Every check is a pure function of the history, so a saved history can be checked again. The crate does no I/O, uses
//! no clock or randomness, and never calls the code under test.
//!
//! A check returns its findings; none means that the history passed. A check that could not finish reports that as a
//! finding, so an empty result always means that the whole history was checked. An empty history passes every check, so
//! the caller must ensure that it recorded something.

pub mod agreement;
pub mod brute_force;
pub mod exactly_once;
pub mod linearizable;
pub mod record;
pub mod watched;

pub use agreement::{Agreement, Fork};
pub use exactly_once::{ChainFinding, ChainWrite, exactly_once};
pub use linearizable::{KeyFinding, Window, linearizable};
pub use record::{Call, Operation, Outcome, Reply, SeenBlock};
pub use watched::{Watch, WatchFinding, watched};
