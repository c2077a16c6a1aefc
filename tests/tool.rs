//! Runs `ledger-cli` as a process against fake nodes that lie, stop midway or do not respond.
//!
//! Proofs, signatures and connections are real, but no real server is involved.

mod documents;
mod exports;
mod first_hour;
mod harness;
mod lies;
mod verified_output;
