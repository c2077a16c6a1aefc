//! Real server processes under faults, and checkers of what clients observed.
//!
//! Owns the faults, the load and the result. These tests change only two things inside a server: fail points (slow
//! disk, clock, sabotage) and the addresses of its peers. Both exist only in builds with the feature `failpoints`.

mod chain;
mod checks;
mod disk;
mod elastic;
mod faults;
mod hand_overs;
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
mod witnesses;
mod workload;
