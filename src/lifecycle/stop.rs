//! Shutdown: the signals that stop a node, and a watchdog for the shutdown itself.
//!
//! The watchdog has its own thread, because the runtime may be what hangs: dropping it waits for every blocking call.

use std::io;
use std::thread;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{info, warn};

/// Handles SIGTERM and SIGINT from the start of the process, so that an early signal is not lost. SIGHUP is ignored:
/// log rotation and configuration tools send it to all nodes simultaneously, which would stop the whole cluster.
pub struct StopSignals {
    kinds: Option<(Signal, Signal)>,
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Installs the signal handlers. Must be called inside a Tokio runtime.
    pub fn listen() -> StopSignals {
        let (terminate, interrupt) =
            (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
        let kinds = terminate.ok().zip(interrupt.ok());
        if kinds.is_none() {
            warn!("failed to install signal handlers; graceful shutdown is unavailable");
        }
        StopSignals { kinds, hangup: signal(SignalKind::hangup()).ok() }
    }

    /// Waits for a stop signal. Returns immediately if one has already arrived.
    pub async fn received(&mut self) {
        let Some((terminate, interrupt)) = &mut self.kinds else {
            return std::future::pending().await;
        };
        loop {
            tokio::select! {
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                () = next(&mut self.hangup) => {
                    info!("ignoring SIGHUP; settings are read only at startup");
                }
            }
        }
    }
}

/// The next signal of one kind; never returns if its handler could not be installed.
async fn next(signal: &mut Option<Signal>) {
    if let Some(signal) = signal
        && signal.recv().await.is_some()
    {
        return;
    }
    std::future::pending().await
}

/// Calls `end`, which must exit the process, if the process is still running after `time_max`. Errors if the watchdog
/// thread cannot be started.
pub fn end_within(time_max: Duration, end: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let late = move || {
        thread::sleep(time_max);
        end();
    };
    thread::Builder::new().name("stop-limit".to_owned()).spawn(late).map(drop)
}

#[cfg(test)]
mod tests {
    use crossbeam::channel::bounded;

    use super::*;

    #[tokio::test]
    async fn watchdog_fires_while_runtime_is_blocked() {
        let (end, ended) = bounded(1);
        end_within(Duration::ZERO, move || end.send(()).unwrap()).unwrap();
        // This blocks the only thread of the runtime.
        ended.recv().unwrap();
    }
}
