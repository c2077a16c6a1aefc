//! A harness for local clusters of real server processes, shared by the demo, the end-to-end tests and the benchmarks.
//!
//! [`process`] starts and stops servers, [`replicas`] compares their data, and [`vaults`] creates vaults. The demo
//! itself is the `ledger-demo` binary.

pub mod process;
pub mod replicas;
pub mod vaults;
