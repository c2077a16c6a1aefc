//! The result of one reconciliation attempt, modeled on `Result` in Kubernetes' controller-runtime.

use std::time::Duration;

/// The result of an attempt. An error is the human-readable reason, and is retried with exponential backoff.
pub type Outcome = Result<Requeue, String>;

/// When a subject is reconciled again after a successful attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Requeue {
    /// Reconcile again only when a scan finds new work.
    No,
    /// Reconcile again immediately.
    Now,
    /// Reconcile again after this delay. The string is the reason for the wait.
    After(Duration, &'static str),
}
