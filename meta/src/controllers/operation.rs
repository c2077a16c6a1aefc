//! Runs a controller as a deterministic function of its observations.
//!
//! A controller is straight-line code that gets all its inputs from a [`Context`]: local reads, the time, and responses.
//! The context records each input in a journal. When an input is not available yet, the controller returns [`Pending`],
//! and is later called again from the start. The journal then replays the earlier inputs, so the controller reaches the
//! same point without repeating a read or an action. Temporal runs its workflows in the same way.
//!
//! Controllers must follow two rules: propagate `Pending` with `?`, and have no side effects outside the context. A log
//! statement that a wait may follow therefore belongs in [`Context::log`].

use std::any::Any;
use std::collections::BTreeMap;
use std::time::Duration;

use ledger_types::Backoff;

use super::action::{Action, LocalCommand, Request, RequestId, Response};
use super::view::NodeView;

#[cfg(test)]
mod tests;

/// Interval at which [`Context::wait_until`] checks state that changes without notification.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The controller waits for a response, a timer or a condition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pending(());

/// The result of a step that may have to wait.
pub type Poll<T> = Result<T, Pending>;

type Controller<T> = Box<dyn Fn(&mut Context<'_>) -> Poll<T> + Send>;

/// One run of a controller, with a result of type `T`. Dropping it cancels the run.
pub struct Operation<T> {
    controller: Controller<T>,
    journal: Vec<Entry>,
    io: Io,
}

enum Entry {
    /// A recorded input, or the result of a completed scope.
    Value(Box<dyn Any + Send>),
    /// The journal of a scope in progress.
    Scope(Vec<Entry>),
}

/// State shared between an operation and its driver.
#[derive(Default)]
struct Io {
    actions: Vec<Action>,
    requests_sent: u64,
    responses: BTreeMap<RequestId, Response>,
    deadline: Option<Duration>,
    watches_metadata: bool,
}

impl<T> Operation<T> {
    /// Creates a run of this controller. Nothing happens before the first [`Operation::step`].
    pub fn new(controller: impl Fn(&mut Context<'_>) -> Poll<T> + Send + 'static) -> Operation<T> {
        Operation { controller: Box::new(controller), journal: Vec::new(), io: Io::default() }
    }

    /// Advances as far as possible at the monotonic time `now`. Returns the new actions, and the result once there is
    /// one. The commands among the actions must be executed even then.
    ///
    /// Must be called again after a response, at the [deadline](Operation::deadline), and after a metadata change if
    /// [watched](Operation::watches_metadata). Additional calls are harmless.
    pub fn step(&mut self, node: &dyn NodeView, now: Duration) -> (Vec<Action>, Option<T>) {
        (self.io.deadline, self.io.watches_metadata) = (None, false);
        let (journal, io) = (&mut self.journal, &mut self.io);
        let result = (self.controller)(&mut Context { node, now, journal, position: 0, io });
        (std::mem::take(&mut self.io.actions), result.ok())
    }

    /// Delivers the response to a request.
    pub fn complete(&mut self, id: RequestId, response: Response) {
        self.io.responses.insert(id, response);
    }

    /// The time of the earliest timer that the last step waits for.
    pub fn deadline(&self) -> Option<Duration> {
        self.io.deadline
    }

    /// True if the last step waits for a condition that a change of the metadata cache may satisfy.
    pub fn watches_metadata(&self) -> bool {
        self.io.watches_metadata
    }
}

/// A controller's only access to its node.
pub struct Context<'a> {
    node: &'a dyn NodeView,
    now: Duration,
    journal: &'a mut Vec<Entry>,
    position: usize,
    io: &'a mut Io,
}

impl Context<'_> {
    /// Reads local state once. Replays return the same value.
    pub fn read<T: Clone + Send + 'static>(&mut self, read: impl FnOnce(&dyn NodeView) -> T) -> T {
        let node = self.node;
        self.once(|_| read(node))
    }

    /// The monotonic time at which the controller first reached this call.
    pub fn now(&mut self) -> Duration {
        let now = self.now;
        self.once(|_| now)
    }

    /// Runs a log statement once.
    pub fn log(&mut self, log: impl FnOnce()) {
        self.once(|_| log());
    }

    /// Emits a command once.
    pub fn send(&mut self, command: LocalCommand) {
        self.once(|io| io.actions.push(Action::Command(command)));
    }

    /// Emits a request once, and waits for its response.
    pub fn request(&mut self, request: Request) -> Poll<Response> {
        self.scope(|cx| {
            let id = cx.once(|io| {
                let id = RequestId(io.requests_sent);
                io.requests_sent += 1;
                io.actions.push(Action::Request(id, request));
                id
            });
            cx.io.responses.remove(&id).ok_or(Pending(()))
        })
    }

    /// Like [`Context::request`], for a request whose response is [`Response::Done`].
    pub fn execute(&mut self, request: Request) -> Poll<Result<(), String>> {
        match self.request(request)? {
            Response::Done(result) => Ok(result),
            other => panic!("unexpected response type: {other:?}"),
        }
    }

    /// Waits for the given duration.
    pub fn sleep(&mut self, duration: Duration) -> Poll<()> {
        let until = self.now().saturating_add(duration);
        if self.now >= until { Ok(()) } else { Err(self.wake_at(until)) }
    }

    /// Waits until the condition holds. Returns false on timeout.
    pub fn wait_until(
        &mut self,
        timeout: Duration,
        condition: impl FnOnce(&dyn NodeView) -> bool,
    ) -> Poll<bool> {
        self.scope(|cx| {
            let until = cx.now().saturating_add(timeout);
            let holds = condition(cx.node);
            if holds || cx.now >= until {
                return Ok(holds);
            }
            cx.io.watches_metadata = true;
            Err(cx.wake_at(until.min(cx.now + POLL_INTERVAL)))
        })
    }

    /// Runs a part of a controller with its own journal. Once it has completed, replays skip it.
    pub fn scope<T: Clone + Send + 'static>(
        &mut self,
        part: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if self.position == self.journal.len() {
            self.journal.push(Entry::Scope(Vec::new()));
        }
        let entry = &mut self.journal[self.position];
        self.position += 1;
        if let Entry::Scope(journal) = entry {
            let (node, now) = (self.node, self.now);
            let value = part(&mut Context { node, now, journal, position: 0, io: self.io })?;
            *entry = Entry::Value(Box::new(value));
        }
        Ok(entry.value())
    }

    /// Repeats `attempt` with backoff until it succeeds. Returns its last error once `timeout` has elapsed.
    pub fn retry<T: Clone + Send + 'static, E: Clone + Send + 'static>(
        &mut self,
        mut backoff: Backoff,
        timeout: Duration,
        attempt: impl Fn(&mut Context<'_>) -> Poll<Result<T, E>>,
    ) -> Poll<Result<T, E>> {
        self.scope(|cx| {
            let until = cx.now().saturating_add(timeout);
            loop {
                let result = cx.scope(&attempt)?;
                if result.is_ok() || cx.now() >= until {
                    return Ok(result);
                }
                cx.sleep(backoff.next_delay())?;
            }
        })
    }

    /// Runs a branch for each item concurrently, and waits for all results.
    pub fn all<I, T: Clone + Send + 'static>(
        &mut self,
        items: &[I],
        branch: impl Fn(&mut Context<'_>, &I) -> Poll<T>,
    ) -> Poll<Vec<T>> {
        self.join(items, branch, |results| results.into_iter().collect())
    }

    /// Like [`Context::all`], but returns the first error without waiting for the other branches.
    pub fn try_all<I, T: Clone + Send + 'static, E: Clone + Send + 'static>(
        &mut self,
        items: &[I],
        branch: impl Fn(&mut Context<'_>, &I) -> Poll<Result<T, E>>,
    ) -> Poll<Result<Vec<T>, E>> {
        self.join(items, branch, |results| {
            match results.iter().flatten().find_map(|result| result.as_ref().err()) {
                Some(error) => Ok(Err(error.clone())),
                None => results.into_iter().collect(),
            }
        })
    }

    /// Runs a check for each item concurrently. Returns true as soon as the items that passed satisfy `is_quorum`.
    pub fn quorum<I>(
        &mut self,
        items: &[I],
        check: impl Fn(&mut Context<'_>, &I) -> Poll<bool>,
        is_quorum: impl FnOnce(Vec<&I>) -> bool,
    ) -> Poll<bool> {
        self.join(items, check, |results| {
            let passed = items.iter().zip(&results).filter(|(_, result)| **result == Ok(true));
            if is_quorum(passed.map(|(item, _)| item).collect()) {
                return Ok(true);
            }
            results.into_iter().try_for_each(|result| result.map(drop)).map(|()| false)
        })
    }

    /// Advances every branch, and lets `decide` derive the result from those that have completed.
    fn join<I, T: Clone + Send + 'static, R: Clone + Send + 'static>(
        &mut self,
        items: &[I],
        branch: impl Fn(&mut Context<'_>, &I) -> Poll<T>,
        decide: impl FnOnce(Vec<Poll<T>>) -> Poll<R>,
    ) -> Poll<R> {
        self.scope(|cx| decide(items.iter().map(|item| cx.scope(|cx| branch(cx, item))).collect()))
    }

    fn once<T: Clone + Send + 'static>(&mut self, effect: impl FnOnce(&mut Io) -> T) -> T {
        if self.position == self.journal.len() {
            self.journal.push(Entry::Value(Box::new(effect(self.io))));
        }
        self.position += 1;
        self.journal[self.position - 1].value()
    }

    fn wake_at(&mut self, time: Duration) -> Pending {
        self.io.deadline = Some(self.io.deadline.map_or(time, |earlier| earlier.min(time)));
        Pending(())
    }
}

impl Entry {
    fn value<T: Clone + 'static>(&self) -> T {
        let value = match self {
            Entry::Value(value) => value.downcast_ref::<T>(),
            Entry::Scope(_) => None,
        };
        value.expect("a controller is a deterministic function of its journal").clone()
    }
}
