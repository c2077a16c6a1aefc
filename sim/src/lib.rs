//! A deterministic simulator of a whole cluster, built on the production core and state machine.
//!
//! Owns simulated disks, networks, clocks, clients and faults, and the invariants that are checked after every event.
//! Everything follows from one number. Must never start a thread, read a clock or touch a real disk: only the program
//! around it reads and writes action files.

mod actions;
mod boot;
mod budget;
mod chance;
mod clock;
mod clock_guard;
mod damage;
mod destruction;
mod disk;
mod faults;
mod finale;
mod fingerprint;
mod hand_over;
mod host;
mod hostile;
mod installation;
mod invariants;
mod leases;
mod members;
mod network;
mod node;
mod quiescence;
mod raft_header;
mod readiness;
mod recompute;
pub mod replay;
mod report;
mod resize;
mod run;
mod setup;
pub mod shrink;
mod snapshots;
mod stages;
mod swarm;
mod times;
mod workload;
mod world;

pub use actions::{Act, Action, DrawnFault, Request, RequestKind};
pub use faults::Fault;
pub use fingerprint::Fingerprint;
pub use report::{Counts, Violation};
pub use run::{Outcome, run};
pub use world::{Options, Sabotage};
