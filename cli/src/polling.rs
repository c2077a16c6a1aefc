//! Polling parameters of the commands that wait for a background change.

use std::time::Duration;

/// Poll interval of `--wait`.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Consecutive failed polls that `--wait` tolerates, because the leader of `_system` may be one of the departing nodes.
pub(crate) const FAILURES_MAX: u32 = 6;
