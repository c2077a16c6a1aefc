//! Lets a periodic task skip its scan of all shards while nothing has changed.
//!
//! A scan of 10,000 shards takes milliseconds, which is too much for an idle node several times a second.

use std::time::{Duration, Instant};

/// Longest time between two scans, for inputs that have no version.
const RESCAN_INTERVAL: Duration = Duration::from_secs(10);

/// Decides when the next scan is due. `V` holds the versions of the scan's inputs, such as
/// [`ledger_shard::ShardHandle::status_version`].
#[derive(Debug, Default)]
pub struct ScanSchedule<V> {
    last: Option<(V, Instant)>,
}

impl<V: PartialEq> ScanSchedule<V> {
    /// True if the caller must scan now. The versions must be read before the scan.
    pub fn is_due(&mut self, versions: V, now: Instant) -> bool {
        let is_current = self.last.as_ref().is_some_and(|(scanned, at)| {
            *scanned == versions && now.duration_since(*at) < RESCAN_INTERVAL
        });
        if !is_current {
            self.last = Some((versions, now));
        }
        !is_current
    }

    /// Makes the next scan due, because the last one left work unfinished.
    pub fn repeat(&mut self) {
        self.last = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_is_due_after_a_change_unfinished_work_or_the_interval() {
        let (mut schedule, now) = (ScanSchedule::default(), Instant::now());
        assert_eq!([1, 1, 2, 2].map(|one| schedule.is_due(one, now)), [true, false, true, false]);
        schedule.repeat();
        assert!(schedule.is_due(2, now));
        assert!(!schedule.is_due(2, now + RESCAN_INTERVAL / 2));
        assert!(schedule.is_due(2, now + RESCAN_INTERVAL));
    }
}
