//! Exponential backoff with jitter, and a client-wide retry budget.
//!
//! Whether a failure is retryable is decided in `attempt`.

use std::time::{Duration, Instant};

use ledger_types::Backoff;
use parking_lot::Mutex;

/// Refill interval used when the policy's refill rate is 0: effectively never.
const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// How failed attempts are retried.
#[derive(Clone, Debug)]
pub struct RetryPolicy {
    /// Initial backoff; doubles with each attempt.
    pub backoff_min: Duration,
    /// Maximum backoff.
    pub backoff_max: Duration,
    /// Retry budget: the maximum burst of retries across all calls of a client.
    pub budget: u32,
    /// Refill rate of the budget, in retries per second.
    pub budget_per_second: u32,
}

impl Default for RetryPolicy {
    fn default() -> RetryPolicy {
        RetryPolicy {
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            budget: 2_000,
            budget_per_second: 200,
        }
    }
}

impl RetryPolicy {
    /// The backoff of one call or stream.
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.backoff_min, self.backoff_max)
    }
}

/// A backoff that is bounded by a deadline.
#[derive(Debug)]
pub(crate) struct Pauses {
    backoff: Backoff,
    until: Instant,
}

impl Pauses {
    /// Creates a backoff whose deadline is `limit` from now.
    pub(crate) fn new(policy: &RetryPolicy, limit: Duration) -> Pauses {
        Pauses { backoff: policy.backoff(), until: Instant::now() + limit }
    }

    /// The time until the deadline; zero if it has passed.
    pub(crate) fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Sleeps until the next attempt. Returns false immediately if that would be after the deadline.
    pub(crate) async fn wait(&mut self) -> bool {
        let pause = self.backoff.next_delay_with_jitter(rand::random());
        if pause >= self.time_left() {
            return false;
        }
        tokio::time::sleep(pause).await;
        true
    }
}

/// Token bucket for retries, shared by all calls of a client. Prevents retry storms against a failing cluster.
#[derive(Debug)]
pub(crate) struct Budget {
    /// Time to refill one retry.
    cost: Duration,
    /// Time to refill an empty bucket.
    whole: Duration,
    /// When the token bucket will be full again.
    full_at: Mutex<Instant>,
}

impl Budget {
    pub(crate) fn new(policy: &RetryPolicy, now: Instant) -> Budget {
        let cost = match policy.budget_per_second {
            0 => NEVER,
            count => Duration::from_secs(1) / count,
        };
        Budget { cost, whole: cost * policy.budget, full_at: Mutex::new(now) }
    }

    /// Takes one retry from the budget; false if there is none left.
    pub(crate) fn take(&self, now: Instant) -> bool {
        let mut full_at = self.full_at.lock();
        let after = (*full_at).max(now) + self.cost;
        let has_one = !self.whole.is_zero() && after <= now + self.whole;
        if has_one {
            *full_at = after;
        }
        has_one
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_exhausted_and_refills() {
        let policy = RetryPolicy { budget: 2, budget_per_second: 10, ..RetryPolicy::default() };
        let start = Instant::now();
        let budget = Budget::new(&policy, start);
        assert!(budget.take(start) && budget.take(start));
        assert!(!budget.take(start));
        assert!(!budget.take(start + Duration::from_millis(50)));
        assert!(budget.take(start + Duration::from_millis(150)));
        let later = start + Duration::from_secs(3600);
        assert!(budget.take(later) && budget.take(later) && !budget.take(later));
    }

    #[test]
    fn budget_with_zero_capacity_or_refill_stays_empty() {
        let start = Instant::now();
        let later = start + Duration::from_secs(3600);
        let none = RetryPolicy { budget: 0, budget_per_second: u32::MAX, ..RetryPolicy::default() };
        let budget = Budget::new(&none, start);
        assert!(!budget.take(start) && !budget.take(later));
        let once = RetryPolicy { budget: 1, budget_per_second: 0, ..RetryPolicy::default() };
        let budget = Budget::new(&once, start);
        assert!(budget.take(start) && !budget.take(start) && !budget.take(later));
    }
}
