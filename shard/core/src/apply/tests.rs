//! Tests of the state machine, on rows in memory.

mod directory;
mod faults;
pub(crate) mod harness;
mod past;
mod proofs;
mod property;
mod records;
mod replay;
mod restored;
mod runner;
mod sessions;
mod time;
mod transactions;
mod vault_move;
