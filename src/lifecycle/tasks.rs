//! Supervised background tasks.
//!
//! A panic is logged and counted, and the task is restarted with exponential backoff, so that a node cannot look ready
//! while one of its services has died.

use std::future::Future;
use std::sync::LazyLock;
use std::time::Duration;

use ledger_types::Backoff;
use prometheus::{IntCounterVec, Opts};
use tokio::task::{JoinHandle, JoinSet};
use tracing::error;

/// Backoff before a task that panicked is restarted.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// Panics of background tasks, by the task's name.
pub static TASK_PANICS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Panics of background tasks, each followed by a restart of the task.";
    IntCounterVec::new(Opts::new("ledger_task_panics_total", help), &["task"])
        .expect("the name and the label are legal")
});

/// Runs the future that `start` returns until it completes, and restarts it after each panic. Stops when the returned
/// handle's task is aborted.
pub fn keep_running<F>(
    name: &'static str,
    mut start: impl FnMut() -> F + Send + 'static,
) -> JoinHandle<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let panics = TASK_PANICS.with_label_values(&[name]);
    tokio::spawn(async move {
        let mut backoff = RESTART_BACKOFF;
        loop {
            // Dropping the set, as happens when this task is aborted, aborts its tasks.
            let mut running = JoinSet::new();
            running.spawn(start());
            match running.join_next().await {
                Some(Err(failure)) if failure.is_panic() => {
                    panics.inc();
                    error!(task = name, "background task panicked; restarting it");
                }
                _ => return,
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn task_restarts_after_panic_until_it_completes() {
        let starts = Arc::new(AtomicUsize::new(0));
        let counted = starts.clone();
        let task = keep_running("test-panics", move || {
            let start = counted.fetch_add(1, Ordering::Relaxed);
            async move { assert!(start == 3, "on purpose") }
        });
        task.await.expect("the watcher does not panic");
        assert_eq!(starts.load(Ordering::Relaxed), 4);
        assert_eq!(TASK_PANICS.with_label_values(&["test-panics"]).get(), 3);
    }

    #[tokio::test]
    async fn task_stops_when_handle_is_aborted() {
        let alive = Arc::new(());
        let held = alive.clone();
        let task = keep_running("test-abort", move || {
            let held = held.clone();
            async move {
                let _held = held;
                std::future::pending::<()>().await;
            }
        });
        task.abort();
        assert!(task.await.expect_err("aborted").is_cancelled());
        while Arc::strong_count(&alive) > 1 {
            tokio::task::yield_now().await;
        }
    }
}
