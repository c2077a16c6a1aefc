//! Per-call retry state: routing, deadline, backoff and earlier failures. Does no I/O.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_proto::method::{BoundedMessage, Effect, Method};
use ledger_types::{Backoff, VaultRef};

use super::leaders::Route;
use super::nodes::Node;
use crate::error::ClientError;

/// Minimum remaining time for which another attempt is made.
const ATTEMPT_MIN: Duration = Duration::from_millis(2);

/// How a call is routed and retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallKind {
    /// Selects the node to try first.
    pub route: Route,
    /// The effect of the call.
    pub effect: Effect,
}

impl CallKind {
    /// Returns the properties of a read-only call.
    pub fn reads(route: Route) -> CallKind {
        CallKind { route, effect: Effect::Reads }
    }

    /// The routing and effect of a method for an optional vault.
    pub(crate) fn of<Q: BoundedMessage, R: BoundedMessage>(
        method: Method<Q, R>,
        vault: Option<VaultRef>,
    ) -> CallKind {
        let rpc = method.rpc();
        CallKind { route: Route::to(rpc.destination, vault), effect: rpc.effect }
    }
}

/// A response, and whether earlier attempts may still take effect.
#[derive(Debug)]
pub(crate) struct CallResponse<R> {
    pub(crate) reply: R,
    /// An earlier attempt of the call may have been executed, or may still be.
    pub(crate) earlier_may_commit: bool,
}

/// How a failure affects state shared between calls. Calls that fail together are charged once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Charge {
    /// The failure puts the node into backoff, and the retry consumes retry budget.
    Full,
    /// Not counted: another call was already charged for the same failure.
    Paid,
}

/// The state of one call between its attempts.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(super) started: Instant,
    pub(super) deadline: Instant,
    /// Timeout of one attempt.
    pub(super) attempt_max: Duration,
    pub(crate) kind: CallKind,
    pub(super) backoff: Backoff,
    pub(super) hints_followed: u32,
    pub(super) hint: Option<Arc<Node>>,
    pub(super) failed_at: Option<Arc<str>>,
    /// True if an earlier attempt may have taken effect, or may still do so.
    pub(crate) may_have_happened: bool,
    pub(super) last: Option<Box<ClientError>>,
}

impl Progress {
    /// The time until the call's deadline; zero if it has passed.
    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// The timeout of the next attempt. Fails if the deadline is too close or has passed.
    pub(crate) fn attempt_limit(&mut self) -> Result<Duration, ClientError> {
        let left = self.time_left();
        if left < ATTEMPT_MIN {
            return Err(self.deadline_exceeded());
        }
        Ok(left.min(self.attempt_max))
    }

    pub(super) fn deadline_exceeded(&mut self) -> ClientError {
        ClientError::DeadlineExceeded {
            waited: self.started.elapsed(),
            outcome_unknown: self.may_have_happened,
            last: self.last.take(),
        }
    }

    /// The final error of a call. Wraps `error` as an unknown outcome if any attempt may have taken effect.
    pub(super) fn give_up(&self, error: ClientError) -> ClientError {
        if self.may_have_happened {
            return ClientError::OutcomeUnknown(Box::new(error));
        }
        error
    }
}
