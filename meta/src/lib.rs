//! The control plane, without I/O: the `_system` commands, replica placement, and the controllers.
//!
//! Time and all observations are inputs, so the simulator runs exactly the code that ships.

mod bundle_chain;
pub mod controllers;
pub mod members;
pub mod planner;
pub mod readiness;
pub mod store_replacement;

/// The commands of `_system`. They are a crate of their own because the shard state machine depends on them, while
/// this crate depends on the state machine's types.
pub use ledger_meta_commands as commands;
