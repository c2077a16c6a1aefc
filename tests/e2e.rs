//! End-to-end tests: everything that starts the server or the CLI as a process.
//!
//! They are one binary, so that they are linked once and share one thread pool. Tests marked
//! `#[ignore = "make test-all"]` are long, saturate the machine or need third-party tools.

#![expect(clippy::unwrap_used, clippy::print_stderr, reason = "a failed test stops and says why")]

mod chaos;
mod cluster;
#[path = "../client/tests/support.rs"]
mod support;
mod tool;
