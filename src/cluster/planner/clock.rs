//! The planner's clock, which tests can speed up.
//!
//! It is only for placement. Elections, deadlines and leases have their own clocks.

use std::time::{Duration, Instant};

/// Measures the time since it was started.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlannerClock(Instant);

impl PlannerClock {
    pub(super) fn start() -> PlannerClock {
        PlannerClock(Instant::now())
    }

    pub(super) fn now(self) -> Duration {
        self.0.elapsed() * speed()
    }

    /// The real time to sleep for `duration` to pass on this clock.
    pub(super) fn pause(duration: Duration) -> Duration {
        duration / speed()
    }
}

/// The speed-up factor: 1, unless a test overrides it.
fn speed() -> u32 {
    #[cfg(feature = "failpoints")]
    if let Some(speed) = crate::test_hooks::planner_speed() {
        return speed;
    }
    1
}
