//! A node's simulated clocks: a monotonic one that drifts, and a wall clock that may jump. Converts between simulated
//! time and node time.

use ledger_shard_core::effects::Now;

/// Simulated time: microseconds since the start of the run.
pub(crate) type Micros = u64;

/// Wall-clock time at the start of the run: 2026-01-01, in Unix nanoseconds.
const WALL_ORIGIN_NS: u64 = 1_767_225_600_000_000_000;
const MILLION: u64 = 1_000_000;

/// The correct wall-clock time, in Unix nanoseconds.
pub(crate) fn world_ns(now: Micros) -> u64 {
    WALL_ORIGIN_NS + now * 1000
}

/// The clocks of one node. They stand still until its first start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clock {
    base_us: u64,
    origin: Micros,
    /// Microseconds by which this clock advances per simulated second.
    rate: u64,
    wall_offset_ms: i64,
}

impl Clock {
    /// A clock that starts at `base_us`, as after a boot.
    pub(crate) fn start(base_us: u64, now: Micros, drift_ppm: i64) -> Clock {
        let rate = MILLION.saturating_add_signed(drift_ppm);
        Clock { base_us, origin: now, rate, wall_offset_ms: 0 }
    }

    /// Changes the rate from now on.
    pub(crate) fn set_drift(&mut self, now: Micros, drift_ppm: i64) {
        (self.base_us, self.origin) = (self.monotonic_us(now), now);
        self.rate = MILLION.saturating_add_signed(drift_ppm);
    }

    /// Sets the error of the wall clock.
    pub(crate) fn set_wall_offset(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
    }

    pub(crate) fn wall_offset_ms(&self) -> i64 {
        self.wall_offset_ms
    }

    /// The time as the node sees it.
    pub(crate) fn now(&self, now: Micros) -> Now {
        Now {
            monotonic_ms: self.monotonic_us(now) / 1000,
            wall_ns: world_ns(now).saturating_add_signed(self.wall_offset_ms * 1_000_000),
            is_agreed: false,
            is_guess: false,
        }
    }

    /// The simulated time at which the node's monotonic clock reaches this value.
    pub(crate) fn when(&self, monotonic_ms: u64) -> Micros {
        let ahead = (monotonic_ms * 1000).saturating_sub(self.base_us);
        self.origin + (ahead * MILLION).div_ceil(self.rate)
    }

    fn monotonic_us(&self, now: Micros) -> u64 {
        self.base_us + (now - self.origin) * self.rate / MILLION
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_affects_monotonic_clock_and_offset_affects_wall_clock() {
        let mut clock = Clock::start(5_000_000, 1_000_000, 100_000);
        assert_eq!(clock.now(2_000_000).monotonic_ms, 6_100);
        let due = clock.when(6_150);
        assert!(clock.now(due).monotonic_ms >= 6_150 && clock.now(due - 2).monotonic_ms < 6_150);
        clock.set_drift(2_000_000, -500_000);
        assert_eq!(clock.now(4_000_000).monotonic_ms, 7_100, "the clock is continuous");
        let before = clock.now(4_000_000).wall_ns;
        clock.set_wall_offset(-1);
        assert_eq!(clock.now(4_000_000).wall_ns, before - 1_000_000);
    }
}
