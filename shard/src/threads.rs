//! Thread spawning with fatal panic handling, and thread priorities.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{self, JoinHandle};

use crate::Fatal;

/// Spawns a named thread whose panic terminates the process, because partially updated state must not be served.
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

/// Lowers the calling thread's CPU priority. Has no effect if the OS denies it.
pub fn lower_thread_priority() {
    const NICE: i32 = 10;
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(%error, "failed to lower thread priority");
    }
}
