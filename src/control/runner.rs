//! The control loop: starts the attempts that the scheduler returns, and reports their outcomes to it.
//!
//! The loop is event-driven: a metadata change, the end of an attempt or a deadline wakes it. Each attempt runs in its
//! own task, so one that waits or panics affects no other.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ledger_meta::controllers::{
    Context, ControllerSettings, NodeView, Operation, Poll, Scheduler, Waiting,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::error;

use super::executor::Executor;
use super::node::LocalNode;
use crate::lifecycle::tasks::TASK_PANICS;

/// Runs the controllers of a node, and the operations that its handlers request.
pub struct Runner {
    pub(super) executor: Arc<Executor>,
    settings: ControllerSettings,
    scheduler: Mutex<Scheduler>,
}

impl Runner {
    /// The name of the runner's task, in logs and metrics.
    pub const TASK: &str = "control";

    /// Creates the runner of a node that listens on `listen_addr`.
    pub fn new(node: LocalNode, listen_addr: SocketAddr, settings: ControllerSettings) -> Runner {
        let scheduler = Mutex::new(Scheduler::new(settings.clone()));
        Runner { executor: Arc::new(Executor::new(node, listen_addr)), settings, scheduler }
    }

    /// The controllers' view of this node.
    pub fn view(&self) -> &dyn NodeView {
        &self.executor.node
    }

    /// Runs a controller once, in the caller's task, and returns its result.
    pub async fn execute<T>(
        &self,
        controller: impl Fn(&mut Context<'_>) -> Poll<T> + Send + 'static,
    ) -> T {
        self.executor.drive(Operation::new(controller), None).await
    }

    /// Returns the subjects that controllers have not finished reconciling, each with the reason.
    pub fn waiting(&self) -> Vec<Waiting> {
        self.scheduler.lock().waiting(self.executor.now())
    }

    /// Reconciles until the task is aborted.
    pub async fn run(self: Arc<Runner>) {
        let executor = &self.executor;
        // If the loop is restarted after a panic, its earlier attempts are lost.
        *self.scheduler.lock() = Scheduler::new(self.settings.clone());
        let mut revisions = executor.node.access.directory.subscribe();
        let (mut attempts, mut subjects) = (JoinSet::new(), HashMap::new());
        loop {
            let now = executor.now();
            let started = self.scheduler.lock().poll(self.view(), now);
            for (subject, attempt) in started {
                let executor = executor.clone();
                let task =
                    attempts.spawn(async move { executor.drive(attempt, Some(subject)).await });
                subjects.insert(task.id(), subject);
            }
            let deadline = self.scheduler.lock().deadline(now);
            let first = tokio::select! {
                Some(ended) = attempts.join_next_with_id() => Some(ended),
                _ = revisions.changed() => None,
                () = executor.sleep_until(Some(deadline)) => None,
            };
            let others = std::iter::from_fn(|| attempts.try_join_next_with_id());
            for ended in first.into_iter().chain(others) {
                let (task, outcome) = match ended {
                    Ok(ended) => ended,
                    // The runtime is shutting down.
                    Err(failure) if failure.is_cancelled() => return,
                    Err(failure) => {
                        TASK_PANICS.with_label_values(&[Runner::TASK]).inc();
                        error!(subject = %subjects[&failure.id()], "controller panicked; retrying");
                        (failure.id(), Err("the controller panicked".to_owned()))
                    }
                };
                let subject = subjects.remove(&task).expect("every task has a subject");
                self.scheduler.lock().finish(subject, outcome, executor.now());
            }
        }
    }
}
