//! Deterministic simulation testing of a whole cluster, in the style of FoundationDB and TigerBeetle.
//!
//! The production core, state machine, controllers and planner run on simulated disks, networks, clocks and clients.
//! Faults are injected, and invariants are checked after every event. A run is fully determined by its seed: the
//! library starts no threads and uses no real clock or disk.
//!
//! Only the binary reads and writes action files.
//!
//! A *place* is a node slot, numbered from 0. When a node loses its disk, a new node takes over the slot.

mod actions;
mod boot;
mod budget;
mod chance;
mod clock;
mod clock_guard;
mod control;
mod convergence;
mod corruption;
mod destruction;
mod disaster;
mod disk;
mod faults;
mod finale;
mod fingerprint;
mod host;
mod hostile;
mod installation;
mod invariants;
mod leases;
mod members;
mod metadata;
mod metadata_cache;
mod network;
mod node;
mod operator;
mod placement;
mod quiescence;
mod raft_header;
mod readiness;
mod recompute;
pub mod replay;
mod report;
mod run;
mod sabotage;
mod setup;
pub mod shrink;
mod snapshots;
mod stages;
mod swarm;
mod times;
mod vault_move;
mod workload;
mod world;

pub use actions::{Act, Action, FaultAction, Request, RequestKind};
pub use faults::Fault;
pub use fingerprint::Fingerprint;
pub use report::{Counts, Violation};
pub use run::{Outcome, run};
pub use sabotage::Sabotage;
pub use world::Options;
