//! Runs the controllers of [`ledger_meta::controllers`] on a node: observe, step, execute, back off.
//!
//! This module makes no decisions. It implements the controllers' view of the node, executes their actions, and
//! converts their requests to and from gRPC. The simulator does the same on simulated nodes.

mod command_service;
mod executor;
#[cfg(feature = "failpoints")]
mod fail_points;
mod node;
mod peer_client;
mod runner;
mod settings;
mod stalled_move;
mod wire;

pub use command_service::CommandService;
pub use node::LocalNode;
pub use runner::Runner;
pub use settings::controller_settings;
pub use stalled_move::stalled_vaults;
