//! A token bucket rate limiter, in the form of the generic cell rate algorithm (GCRA).
//!
//! The only state is the time at which the bucket will be full, so it needs no refill timer. The caller supplies the
//! time.

use std::time::{Duration, Instant};

/// The refill rate and capacity of a token bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    /// Tokens per second; at least 1.
    pub per_second: u64,
    /// Bucket capacity, expressed as the time that it takes to refill an empty bucket.
    pub burst: Duration,
}

impl Rate {
    /// How long the bucket takes to gain this many tokens.
    pub fn time_for(self, tokens: u64) -> Duration {
        let nanoseconds = u128::from(tokens) * 1_000_000_000 / u128::from(self.per_second.max(1));
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
    }
}

/// A token bucket, stored as the time at which it will be full. Costs are durations: see [`Rate::time_for`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenBucket {
    full_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub fn new(now: Instant) -> TokenBucket {
        TokenBucket { full_at: now }
    }

    /// Returns true if the bucket is at capacity.
    pub fn is_full(self, now: Instant) -> bool {
        self.full_at <= now
    }

    /// Returns the time until the bucket's debt is repaid.
    pub fn debt(self, rate: Rate, now: Instant) -> Duration {
        self.full_at.saturating_duration_since(now).saturating_sub(rate.burst)
    }

    /// Takes tokens unconditionally, and returns the time until the resulting debt is repaid.
    pub fn take(&mut self, rate: Rate, cost: Duration, now: Instant) -> Duration {
        let full_at = self.full_at.max(now);
        // A cost that overflows the clock results in a debt that is never repaid.
        self.full_at = full_at.checked_add(cost).unwrap_or(full_at);
        self.debt(rate, now)
    }

    /// Takes tokens if available, or returns how long to wait. A cost above the burst is admitted when the bucket is
    /// full.
    pub fn try_take(&mut self, rate: Rate, cost: Duration, now: Instant) -> Result<(), Duration> {
        let missing = self.full_at.saturating_duration_since(now) + cost.min(rate.burst);
        let missing = missing.saturating_sub(rate.burst);
        if missing > Duration::ZERO {
            return Err(missing);
        }
        self.take(rate, cost, now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MIB: u64 = 1 << 20;

    #[test]
    fn token_bucket_accumulates_debt() {
        let (rate, start) = (Rate { per_second: MIB, burst: Duration::ZERO }, Instant::now());
        let mut bucket = TokenBucket::new(start);
        assert_eq!(bucket.take(rate, rate.time_for(MIB), start), SECOND);
        assert_eq!(bucket.take(rate, rate.time_for(MIB / 2), start), SECOND * 3 / 2);
        assert_eq!(bucket.take(rate, rate.time_for(MIB / 2), start + SECOND), SECOND);
        assert_eq!(bucket.debt(rate, start + 2 * SECOND), Duration::ZERO);
    }

    #[test]
    fn token_bucket_refills_only_up_to_burst() {
        let burst = SECOND / 10;
        let (rate, start) = (Rate { per_second: 10 * MIB, burst }, Instant::now());
        let mut bucket = TokenBucket::new(start);
        for now in [start, start + 3600 * SECOND] {
            let waits: Vec<_> = (0..3).map(|_| bucket.take(rate, burst, now)).collect();
            assert_eq!(waits, [Duration::ZERO, burst, 2 * burst]);
        }
    }

    #[test]
    fn token_bucket_holds_rate_over_one_hour() {
        let (rate, start) = (Rate { per_second: MIB, burst: SECOND / 10 }, Instant::now());
        let (mut bucket, mut now, mut passed) = (TokenBucket::new(start), start, 0);
        while now < start + 3600 * SECOND {
            now += bucket.take(rate, rate.time_for(100_000), now);
            passed += 100_000;
        }
        let wanted = 3600 * MIB;
        assert!(passed >= wanted && passed - wanted <= MIB / 10 + 200_000, "{passed} of {wanted}");
    }
}
