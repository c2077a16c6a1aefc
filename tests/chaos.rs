//! Chaos tests in the style of Jepsen: run real server processes under faults, and check the history that clients saw.
//!
//! The tests change only two things inside a server: fail points (slow disk, clock, deliberate bugs) and the addresses
//! at which it dials its peers. Both require the `failpoints` feature.

mod chain;
mod checks;
mod disk;
mod elastic;
mod faults;
mod link;
mod mixes;
mod namespaces;
mod network;
mod nodes;
mod pauses;
mod recorder;
mod report;
mod retries;
mod round;
mod sabotage;
mod shard_changes;
mod soak;
mod vault_moves;
mod witnesses;
mod workload;
