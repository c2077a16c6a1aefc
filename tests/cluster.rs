//! Black-box tests of the product: real processes on loopback, called over the network and killed for real.
//!
//! Nothing here reaches into a process; a test knows only what a user could know. Clusters run one at a time, because
//! the test machines are small.

#![expect(clippy::unwrap_used, clippy::print_stderr, reason = "a failed test stops and says why")]

mod cluster {
    mod access;
    mod alike;
    mod attacks;
    mod auditing;
    mod backup_job;
    mod backups;
    mod bad_input;
    mod bad_messages;
    mod bad_start;
    mod browser;
    mod bulk;
    mod changes;
    mod clocks;
    mod command_line;
    mod compressed;
    mod contents;
    mod cosigning;
    mod crash_points;
    mod damaged_files;
    mod deletion;
    mod deployment;
    mod disks;
    mod documents;
    mod drill;
    mod elastic_nodes;
    mod elastic_vaults;
    mod fairness;
    mod faults;
    mod forwarding;
    mod harness;
    mod heights;
    mod hostile;
    mod hot_shards;
    mod joining;
    mod limits;
    mod load;
    mod log_files;
    mod log_output;
    mod log_proofs;
    mod lying_member;
    mod members;
    mod moving;
    mod operators;
    mod organizations;
    mod page;
    mod partitions;
    mod past_proofs;
    mod pods;
    mod points;
    mod proofs;
    mod purging;
    mod python_clients;
    mod quarantine;
    mod quorum_loss;
    mod raw_call;
    mod recovery;
    mod recovery_crashes;
    mod recovery_disks;
    mod relocations;
    mod resources;
    mod returning;
    mod rollouts;
    mod service_address;
    mod services;
    mod signing_crashes;
    mod store;
    mod tool_output;
    mod unknown_peers;
    mod unwritable;
    mod updates;
    mod vault_snapshots;
    mod vaults;
    mod watching;
    mod write_streams;
    mod writes;
}
