//! Threads of the node's own.
//!
//! Owns what happens when one panics. Must never decide what a thread does.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{self, JoinHandle};

use crate::Fatal;

/// Starts a named thread whose panic ends the process: half-changed state must not be served.
pub(crate) fn spawn(
    name: &'static str,
    fatal: Fatal,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        // Nothing reads RocksDB's per-thread counters, and it updates them for every key comparison.
        rocksdb::perf::set_perf_stats(rocksdb::PerfStatsLevel::Disable);
        if catch_unwind(AssertUnwindSafe(body)).is_err() {
            fatal.end(&format!("thread {name} panicked"));
        }
    })
}

/// Lowers the calling thread's priority: the rest of the node gets the processor first. Has no effect without the
/// permission.
pub fn stand_back() {
    const NICE: i32 = 10;
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(%error, "a thread keeps its priority");
    }
}
