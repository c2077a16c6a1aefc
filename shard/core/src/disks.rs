//! Disk health: free space thresholds, and detection of a disk that is much slower than its peers'.
//!
//! Both are pure functions of measurements that the caller supplies, and use hysteresis to avoid flapping.

use std::collections::VecDeque;
use std::time::Duration;

use ledger_types::Backoff;

/// How much free space a disk has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DiskRoom {
    /// The disk has enough free space for new data.
    #[default]
    Ample,
    /// There is enough free space for deletions, elections and checkpoints, but not for new data.
    Low,
    /// There is only enough free space to keep the node running. It accepts no log entries.
    Full,
}

/// Thresholds of free space.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FreeSpaceLimits {
    /// Below this many free bytes the disk is [`DiskRoom::Low`].
    pub low_bytes: u64,
    /// Below this many free bytes the disk is [`DiskRoom::Full`].
    pub full_bytes: u64,
}

impl FreeSpaceLimits {
    /// Classifies a disk with `free_bytes` free, given its previous state `before`. To avoid flapping, the state
    /// improves only once free space exceeds the threshold by an eighth.
    pub fn room(self, before: DiskRoom, free_bytes: u64) -> DiskRoom {
        let is_below = |room: DiskRoom, limit: u64| {
            let margin = if before >= room { limit / 8 } else { 0 };
            free_bytes < limit.saturating_add(margin)
        };
        match () {
            () if is_below(DiskRoom::Full, self.full_bytes) => DiskRoom::Full,
            () if is_below(DiskRoom::Low, self.low_bytes) => DiskRoom::Low,
            () => DiskRoom::Ample,
        }
    }
}

/// A disk is slow if its sync latency exceeds that of its peers by this factor.
const SLOW_FACTOR: u64 = 4;
/// Sync latency up to which a disk never becomes slow, in microseconds.
const SLOW_SYNC_US_MIN: u64 = 20_000;
/// How long the latency must stay high before the disk is marked as slow.
const SLOW_TIME_MS: u64 = 2_000;
/// A slow disk recovers if its sync latency is within this factor of its peers'.
const FAST_FACTOR: u64 = 2;
/// How long the latency must stay low before the disk is marked as recovered. Doubles with each relapse.
const FAST_TIME: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(960));
/// Time window in which relapses are counted.
const RELAPSE_TIME_MS: u64 = 3_600_000;

/// Slow disk detector: compares a node's sync latency with that of its peers.
#[derive(Clone, Debug, Default)]
pub struct SyncComparison {
    is_slow: bool,
    /// The time since which the measurements have disagreed with `is_slow`.
    contradicted_since_ms: Option<u64>,
    /// Times at which the disk became slow, newest last.
    slow_at_ms: VecDeque<u64>,
}

impl SyncComparison {
    /// Returns true if the local disk is slow. `own_us` is the local sync latency and `peers_us` that of each recently
    /// measured peer, in microseconds. Without peers, the previous result is kept.
    pub fn compare(&mut self, own_us: u64, peers_us: &[u64], now_ms: u64) -> bool {
        let Some(usual_us) = upper_median(peers_us) else {
            self.contradicted_since_ms = None;
            return self.is_slow;
        };
        let (factor, floor_us) = match self.is_slow {
            true => (FAST_FACTOR, SLOW_SYNC_US_MIN / 2),
            false => (SLOW_FACTOR, SLOW_SYNC_US_MIN),
        };
        let is_now_slow = own_us > floor_us.max(usual_us.saturating_mul(factor));
        if is_now_slow == self.is_slow {
            self.contradicted_since_ms = None;
            return self.is_slow;
        }
        let since_ms = *self.contradicted_since_ms.get_or_insert(now_ms);
        let time_ms = if self.is_slow { self.fast_time_ms() } else { SLOW_TIME_MS };
        if now_ms.saturating_sub(since_ms) >= time_ms {
            self.is_slow = is_now_slow;
            self.contradicted_since_ms = None;
            if is_now_slow {
                self.slow_at_ms.retain(|at| now_ms.saturating_sub(*at) < RELAPSE_TIME_MS);
                self.slow_at_ms.push_back(now_ms);
            }
        }
        self.is_slow
    }

    /// Time for which a slow disk must stay fast before it counts as recovered.
    fn fast_time_ms(&self) -> u64 {
        let relapses = u32::try_from(self.slow_at_ms.len().saturating_sub(1)).unwrap_or(u32::MAX);
        FAST_TIME.delay(relapses).as_secs() * 1_000
    }
}

/// Returns the upper median of the peers' latencies. If half of all disks are slow, moving leaders does not help.
fn upper_median(peers_us: &[u64]) -> Option<u64> {
    let mut sorted = peers_us.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_state_improves_only_with_margin() {
        use DiskRoom::{Ample, Full, Low};
        let limits = FreeSpaceLimits { low_bytes: 800, full_bytes: 80 };
        let mut room = Ample;
        let mut seen = Vec::new();
        for free in [1_000, 800, 799, 850, 899, 900, 79, 85, 89, 90, 900] {
            room = limits.room(room, free);
            seen.push(room);
        }
        assert_eq!(seen, [Ample, Ample, Low, Low, Low, Ample, Full, Full, Full, Low, Ample]);
        assert_eq!(FreeSpaceLimits::default().room(Full, 0), Ample, "no limits");
    }

    /// Compares every quarter of a second for `seconds`; returns for how many of them the disk was slow.
    fn slow_seconds(disk: &mut SyncComparison, from_s: u64, seconds: u64, own_us: u64) -> u64 {
        let requested = (0..seconds * 4).map(|quarter| from_s * 1_000 + quarter * 250);
        requested.filter(|now_ms| disk.compare(own_us, &[3_000, 5_000], *now_ms)).count() as u64 / 4
    }

    #[test]
    fn slow_disk_requires_sustained_latency_above_peers() {
        let mut disk = SyncComparison::default();
        assert_eq!(slow_seconds(&mut disk, 0, 60, 19_000), 0, "slower, but fast enough");
        assert_eq!(slow_seconds(&mut disk, 60, 1, 300_000), 0, "one hiccup");
        assert_eq!(slow_seconds(&mut disk, 61, 9, 5_000), 0);
        assert_eq!(slow_seconds(&mut disk, 70, 10, 300_000), 8);
        assert!(!SyncComparison::default().compare(900_000, &[], 0), "nobody to compare with");
        let mut one_of_two_slow = SyncComparison::default();
        for now_ms in (0..60_000).step_by(250) {
            assert!(!one_of_two_slow.compare(300_000, &[3_000, 280_000], now_ms));
        }
    }

    #[test]
    fn slow_disk_recovery_backs_off_exponentially() {
        let mut disk = SyncComparison::default();
        let (mut now_s, mut waits) = (0, Vec::new());
        for _ in 0..8 {
            slow_seconds(&mut disk, now_s, 5, 300_000);
            waits.push(slow_seconds(&mut disk, now_s + 5, 1_000, 4_000));
            now_s += 1_005;
        }
        assert_eq!(
            waits[..5],
            [30, 60, 120, 240, 240],
            "relapses of the last hour count: {waits:?}"
        );
        assert!(disk.compare(300_000, &[], now_s * 1_000) == disk.is_slow);
    }
}
