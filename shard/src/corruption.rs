//! Tracks corrupt local replicas. Corruption is detected by reads and by apply, and reported to the core and to
//! operators.
//!
//! Exponential backoff keeps a replica from being rebuilt repeatedly for the same error. The core decides how a replica
//! is rebuilt. Corruption never terminates the process, because the other shards are intact.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::channel::Sender;
use ledger_shard_core::effects::Input;
use ledger_types::{Backoff, ShardId};
use parking_lot::Mutex;
use tracing::{error, info, warn};

use crate::ingress::Event;
use crate::metrics::Metrics;

/// Backoff after a rebuild, during which read errors in the replica are ignored. Doubles with every rebuild: an
/// error that recurs after every snapshot is not caused by the disk.
const REBUILD_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(60), Duration::from_secs(60 << 10));

/// Timeout and retry interval for reads that fail with a transient error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The corruption state of one replica.
#[derive(Debug, Default)]
struct CorruptReplica {
    /// Description and location of the corruption; `None` after a rebuild.
    detail: Option<String>,
    /// True if the state machine receives no more entries.
    is_stopped: bool,
    rebuilt: u32,
    rebuilt_at: Option<Instant>,
}

/// The local replicas that are or were corrupt.
pub(crate) struct CorruptReplicas {
    lines: Mutex<BTreeMap<ShardId, CorruptReplica>>,
    /// Number of stopped state machines. It is nearly always 0, which lets callers skip the per-shard lookup.
    pub(crate) stopped: AtomicUsize,
    events: Sender<Event>,
    metrics: Arc<Metrics>,
}

impl CorruptReplicas {
    pub(crate) fn new(events: Sender<Event>, metrics: Arc<Metrics>) -> CorruptReplicas {
        CorruptReplicas { lines: Mutex::default(), stopped: AtomicUsize::new(0), events, metrics }
    }

    /// Records that a replica's state machine cannot continue. The caller notifies the core, in apply order.
    pub(crate) fn stopped(&self, shard: ShardId, detail: &str) {
        let mut lines = self.lines.lock();
        let line = lines.entry(shard).or_default();
        if !line.is_stopped {
            self.stopped.fetch_add(1, Ordering::Release);
            self.metrics
                .replicas_corrupt
                .fetch_add(u64::from(line.detail.is_none()), Ordering::Relaxed);
        }
        (line.is_stopped, line.detail) = (true, Some(detail.to_owned()));
        error!(shard = shard.0, detail, "stopped replica until its state is rebuilt");
    }

    /// Reports unreadable rows of a replica to the core. The replica keeps running where it can.
    pub(crate) fn unreadable(&self, shard: ShardId, detail: &str) {
        let is_handled = self.lines.lock().get(&shard).is_some_and(|line| {
            let pause = REBUILD_BACKOFF.delay(line.rebuilt);
            line.detail.is_some() || line.rebuilt_at.is_some_and(|at| at.elapsed() < pause)
        });
        if !is_handled {
            self.replace(shard, detail);
        }
    }

    /// Requests a rebuild of a replica's state. The replica keeps running.
    pub(crate) fn replace(&self, shard: ShardId, detail: &str) {
        let is_known = {
            let mut lines = self.lines.lock();
            let line = lines.entry(shard).or_default();
            line.detail.replace(detail.to_owned()).is_some()
        };
        if !is_known {
            self.metrics.replicas_corrupt.fetch_add(1, Ordering::Relaxed);
            warn!(shard = shard.0, detail, "rebuilding corrupt replica");
        }
        self.report(shard, false);
    }

    /// Reports unreadable rows in a shard's log. The core still has the entries that it needs in memory.
    pub(crate) fn log_unreadable(&self, shard: ShardId, detail: &str) {
        warn!(shard = shard.0, detail, "resetting corrupt Raft log");
        let _ = self.events.send(Event::Control(Input::LogCorrupt { shard }));
    }

    /// Reports a corrupt replica to the core. The replica may not be running yet.
    pub(crate) fn report(&self, shard: ShardId, is_stopped: bool) {
        // A stopped driver has closed the channel on purpose.
        let _ = self.events.send(Event::Control(Input::Corrupt { shard, is_stopped }));
    }

    /// Records that all state rows of the replica were replaced.
    pub(crate) fn rebuilt(&self, shard: ShardId) {
        let mut lines = self.lines.lock();
        let Some(line) = lines.get_mut(&shard).filter(|line| line.detail.is_some()) else { return };
        if line.is_stopped {
            self.stopped.fetch_sub(1, Ordering::Release);
        }
        let rebuilt = line.rebuilt.saturating_add(1);
        *line = CorruptReplica {
            rebuilt,
            rebuilt_at: Some(Instant::now()),
            ..CorruptReplica::default()
        };
        self.metrics.replicas_rebuilt.fetch_add(1, Ordering::Relaxed);
        info!(shard = shard.0, "rebuilt corrupt replica");
    }

    /// Clears the record of a replica that is being deleted, since it does not apply to the shard's next replica.
    pub(crate) fn remove_shard(&self, shard: ShardId) {
        let line = self.lines.lock().remove(&shard);
        if line.is_some_and(|line| line.is_stopped) {
            self.stopped.fetch_sub(1, Ordering::Release);
        }
    }

    /// True if the replica's state machine must not get any entries.
    pub(crate) fn is_stopped(&self, shard: ShardId) -> bool {
        self.lines.lock().get(&shard).is_some_and(|line| line.is_stopped)
    }

    /// True if the replica is known to have corrupt rows.
    pub(crate) fn holds(&self, shard: ShardId) -> bool {
        self.detail(shard).is_some()
    }

    /// The description of a replica's corruption.
    pub(crate) fn detail(&self, shard: ShardId) -> Option<String> {
        self.lines.lock().get(&shard)?.detail.clone()
    }
}

/// Retries work while it fails with a transient error, such as file descriptor exhaustion. Returns the last result on
/// timeout; the process must then exit, because it can neither continue nor treat the data as corrupt.
pub(crate) fn retry_transient<T, E: Display>(
    is_transient: fn(&E) -> bool,
    mut work: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let mut begin = None;
    loop {
        let error = match work() {
            Err(error) if is_transient(&error) => error,
            done => return done,
        };
        let begin = *begin.get_or_insert_with(|| {
            warn!(%error, "transient storage error; retrying read");
            Instant::now()
        });
        if begin.elapsed() > RETRY_TIMEOUT {
            return Err(error);
        }
        thread::sleep(RETRY_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use crossbeam::channel::bounded;

    use super::*;

    #[test]
    fn corruption_is_reported_once_and_ignored_during_backoff() {
        let (sender, events) = bounded(16);
        let corruptions = CorruptReplicas::new(sender, Arc::default());
        let shard = ShardId(3);
        let reported = || events.try_iter().count();
        corruptions.unreadable(shard, "block 7");
        corruptions.unreadable(shard, "block 8");
        assert_eq!((reported(), corruptions.detail(shard).as_deref()), (1, Some("block 7")));
        assert!(!corruptions.is_stopped(shard));
        corruptions.stopped(shard, "entry 9");
        assert!(corruptions.is_stopped(shard) && !corruptions.is_stopped(ShardId(4)));
        corruptions.rebuilt(shard);
        assert!(!corruptions.is_stopped(shard) && !corruptions.holds(shard));
        corruptions.unreadable(shard, "block 7");
        assert_eq!((reported(), corruptions.holds(shard)), (0, false));
        // Deleting a replica clears its corruption record.
        corruptions.stopped(ShardId(4), "entry 2");
        corruptions.remove_shard(ShardId(4));
        assert!(!corruptions.is_stopped(ShardId(4)) && !corruptions.holds(ShardId(4)));
        assert_eq!(corruptions.stopped.load(Ordering::Relaxed), 0);
        // Corruption found by the state machine ignores the backoff.
        corruptions.stopped(shard, "entry 10");
        assert!(corruptions.is_stopped(shard));
        let counted = corruptions.metrics.snapshot();
        assert_eq!((counted.replicas_corrupt, counted.replicas_rebuilt), (3, 1));
    }
}
