//! The work queue of the controllers: decides which subjects are reconciled, and when.
//!
//! It follows the work queue of Kubernetes' client-go. At most one attempt runs per subject, a subject that a scan finds
//! during its attempt is queued again, and failures are retried with exponential backoff. A subject that waits for a
//! peer delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledger_types::Backoff;
use tracing::info;

use super::operation::Operation;
use super::outcome::{Outcome, Requeue};
use super::subject::{ControllerSettings, Subject};
use super::view::NodeView;

#[cfg(test)]
mod tests;

/// Interval between checks of the status version, which changes without notification.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Longest time between two scans, for inputs that have no version.
const RESCAN_INTERVAL: Duration = Duration::from_secs(10);

/// A subject whose last attempt did not finish its work.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waiting {
    /// The subject with unfinished work.
    pub subject: Subject,
    /// Why the last attempt failed, or what it waits for.
    pub reason: String,
    /// Time since the first of the consecutive attempts that left work unfinished.
    pub elapsed: Duration,
    /// Time until the next attempt; zero while one is running.
    pub remaining: Duration,
}

/// Schedules the attempts of one node. It has no durable state.
pub struct Scheduler {
    settings: Arc<ControllerSettings>,
    queue: BTreeMap<Subject, Item>,
    /// The metadata revision and status version of the last scan, and its time.
    scanned: Option<((u64, u64), Duration)>,
}

struct Item {
    state: State,
    backoff: Backoff,
    /// Why the last attempt left work unfinished, and since when attempts have done so.
    wait: Option<(String, Duration)>,
}

#[derive(Clone, Copy)]
enum State {
    /// The next attempt starts at this time.
    Queued(Duration),
    /// `is_dirty` is set if a scan found the subject after its attempt had started.
    Running { is_dirty: bool },
}

impl Scheduler {
    /// Creates a scheduler with an empty queue.
    pub fn new(settings: ControllerSettings) -> Scheduler {
        Scheduler { settings: Arc::new(settings), queue: BTreeMap::new(), scanned: None }
    }

    /// Returns the attempts to start at the monotonic time `now`. The caller must drive each one, and report its outcome
    /// to [`Scheduler::finish`].
    ///
    /// Must be called again after a metadata change, after `finish`, and at the [deadline](Scheduler::deadline).
    pub fn poll(
        &mut self,
        node: &dyn NodeView,
        now: Duration,
    ) -> Vec<(Subject, Operation<Outcome>)> {
        self.scan(node, now);
        let (mut running, mut due) = (BTreeMap::<&str, usize>::new(), Vec::new());
        for (subject, item) in &mut self.queue {
            match item.state {
                State::Running { .. } => *running.entry(subject.controller()).or_default() += 1,
                State::Queued(at) if at <= now => due.push((at, *subject, item)),
                State::Queued(_) => {}
            }
        }
        // Oldest first, so that subjects that keep failing cannot starve others.
        due.sort_by_key(|(at, ..)| *at);
        let mut attempts = Vec::new();
        for (_, subject, item) in due {
            let running = running.entry(subject.controller()).or_default();
            if *running < subject.concurrency_max() {
                *running += 1;
                item.state = State::Running { is_dirty: false };
                let settings = self.settings.clone();
                let attempt = Operation::new(move |cx| subject.reconcile(cx, &settings));
                attempts.push((subject, attempt));
            }
        }
        attempts
    }

    /// Records the outcome of an attempt.
    pub fn finish(&mut self, subject: Subject, outcome: Outcome, now: Duration) {
        let item = self.queue.get_mut(&subject).expect("a running subject is in the queue");
        let State::Running { is_dirty } = item.state else { panic!("{subject} is not running") };
        if outcome.is_ok() {
            item.backoff.reset();
        }
        let (delay, reason) = match outcome {
            Ok(Requeue::No) if !is_dirty => {
                self.queue.remove(&subject);
                return;
            }
            Ok(Requeue::No | Requeue::Now) => (Duration::ZERO, None),
            Ok(Requeue::After(delay, reason)) => (delay, Some(reason.to_owned())),
            Err(reason) => {
                if item.wait.as_ref().is_none_or(|(known, _)| *known != reason) {
                    info!(%subject, reason, "failed to reconcile; retrying with backoff");
                }
                (item.backoff.next_delay(), Some(reason))
            }
        };
        let since = item.wait.take().map_or(now, |(_, since)| since);
        item.wait = reason.map(|reason| (reason, since));
        item.state = State::Queued(now + delay);
    }

    /// The latest time of the next [`Scheduler::poll`], given that the last one was at `now`.
    pub fn deadline(&self, now: Duration) -> Duration {
        // A subject that is due already waits for a running attempt to finish.
        let due = self.queue.values().filter_map(|item| match item.state {
            State::Queued(at) if at > now => Some(at),
            _ => None,
        });
        due.fold(now + POLL_INTERVAL, Duration::min)
    }

    /// The subjects with unfinished work, each with the reason.
    pub fn waiting(&self, now: Duration) -> Vec<Waiting> {
        let waiting = self.queue.iter().filter_map(|(subject, item)| {
            let remaining = match item.state {
                State::Queued(at) => at.saturating_sub(now),
                State::Running { .. } => Duration::ZERO,
            };
            let (reason, since) = item.wait.clone()?;
            Some(Waiting {
                subject: *subject,
                reason,
                elapsed: now.saturating_sub(since),
                remaining,
            })
        });
        waiting.collect()
    }

    /// Queues the subjects that need work. A scan of 10,000 shards takes milliseconds, so it is skipped while nothing
    /// has changed.
    fn scan(&mut self, node: &dyn NodeView, now: Duration) {
        let versions = (node.directory().revision(), node.status_version());
        if self.scanned.is_some_and(|(seen, at)| seen == versions && now < at + RESCAN_INTERVAL) {
            return;
        }
        self.scanned = Some((versions, now));
        for subject in Subject::scan(node) {
            let new = Item { state: State::Queued(now), backoff: subject.backoff(), wait: None };
            if let State::Running { is_dirty } = &mut self.queue.entry(subject).or_insert(new).state
            {
                *is_dirty = true;
            }
        }
    }
}
