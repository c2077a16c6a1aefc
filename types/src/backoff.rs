//! Capped exponential backoff.
//!
//! [`Backoff`] only computes delays. The caller sleeps and supplies the randomness, so deterministic code can use it.

use std::time::Duration;

/// A sequence of retry delays that doubles from `initial` up to `max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    /// Delays returned since the last reset.
    attempt: u32,
}

impl Backoff {
    /// Creates a backoff whose first delay is `initial`. No delay exceeds `max`, including the first.
    pub const fn new(initial: Duration, max: Duration) -> Backoff {
        Backoff { initial, max, attempt: 0 }
    }

    /// Returns `min(initial * 2^attempt, max)`, regardless of this backoff's state. `attempt` counts from 0.
    pub fn delay(&self, attempt: u32) -> Duration {
        // After this many doublings even one nanosecond has saturated.
        const DOUBLINGS_MAX: u32 = 96;
        let mut delay = self.initial;
        for _ in 0..attempt.min(DOUBLINGS_MAX) {
            if delay >= self.max {
                break;
            }
            delay = delay.saturating_mul(2);
        }
        delay.min(self.max)
    }

    /// Returns [`Backoff::delay`] reduced by up to half ("equal jitter"), so that callers that failed together do not
    /// retry together. `random` must be uniform over all of `u64`; 0 gives the full delay.
    pub fn delay_with_jitter(&self, attempt: u32, random: u64) -> Duration {
        let delay = self.delay(attempt);
        let half_ns = u64::try_from(delay.as_nanos() / 2).unwrap_or(u64::MAX);
        let jitter_ns = (u128::from(half_ns) * u128::from(random)) >> u64::BITS;
        delay - Duration::from_nanos(u64::try_from(jitter_ns).expect("at most `half_ns`"))
    }

    /// Returns the current delay and doubles the next one.
    pub fn next_delay(&mut self) -> Duration {
        self.next_delay_with_jitter(0)
    }

    /// Like [`Backoff::next_delay`], with the jitter of [`Backoff::delay_with_jitter`].
    pub fn next_delay_with_jitter(&mut self, random: u64) -> Duration {
        let delay = self.delay_with_jitter(self.attempt, random);
        self.attempt = self.attempt.saturating_add(1);
        delay
    }

    /// Returns to the initial delay, typically after a success.
    pub fn reset(&mut self) {
        self.attempt = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn delay_doubles_up_to_max_and_resets() {
        let mut backoff = Backoff::new(ms(10), ms(50));
        assert_eq!([(); 5].map(|()| backoff.next_delay()), [10, 20, 40, 50, 50].map(ms));
        assert_eq!(backoff.delay(1), ms(20));
        backoff.reset();
        assert_eq!(backoff.next_delay(), ms(10));
    }

    #[test]
    fn max_caps_initial_delay() {
        assert_eq!(Backoff::new(ms(10), ms(3)).next_delay(), ms(3));
    }

    #[test]
    fn extreme_inputs_saturate() {
        let unbounded = Backoff::new(Duration::from_nanos(1), Duration::MAX);
        assert_eq!(unbounded.delay(u32::MAX), Duration::MAX);
        assert!(unbounded.delay_with_jitter(u32::MAX, u64::MAX) >= Duration::MAX / 2);
        assert_eq!(Backoff::new(Duration::ZERO, ms(1)).delay(u32::MAX), Duration::ZERO);
    }

    #[test]
    fn jitter_removes_up_to_half_and_does_not_accumulate() {
        let mut backoff = Backoff::new(ms(100), ms(1_000));
        assert_eq!(backoff.next_delay_with_jitter(1 << 63), ms(75));
        assert_eq!(backoff.next_delay_with_jitter(u64::MAX), ms(100) + Duration::from_nanos(1));
        assert_eq!(backoff.next_delay_with_jitter(0), ms(400));
    }
}
