//! Keyed background tasks of a control loop, for steps that wait for a peer.
//!
//! At most one task runs per key (subject). A response may take seconds, so tasks block neither each other nor the
//! loop.

use std::collections::BTreeSet;

use tokio::task::JoinSet;

/// Maximum number of concurrent tasks. Unverified metadata can list any number of subjects.
const TASKS_MAX: usize = 4_096;

/// The running tasks, by subject.
pub(super) struct KeyedTasks<S> {
    tasks: JoinSet<S>,
    busy: BTreeSet<S>,
}

impl<S> Default for KeyedTasks<S> {
    fn default() -> KeyedTasks<S> {
        KeyedTasks { tasks: JoinSet::new(), busy: BTreeSet::new() }
    }
}

impl<S: Ord + Copy + Send + 'static> KeyedTasks<S> {
    pub(super) fn is_busy(&self, subject: S) -> bool {
        self.busy.contains(&subject)
    }

    /// Starts a task, unless one is running for the subject. The control loop finds skipped work again later.
    pub(super) fn begin(&mut self, subject: S, task: impl Future<Output = ()> + Send + 'static) {
        if self.busy.len() < TASKS_MAX && self.busy.insert(subject) {
            self.tasks.spawn(async move {
                task.await;
                subject
            });
        }
    }

    /// Waits until a task finishes. Never returns if none is running.
    pub(super) async fn ended(&mut self) {
        match self.tasks.join_next().await {
            Some(subject) => {
                self.busy.remove(&subject.expect("a step does not panic"));
            }
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn hung_task_blocks_only_its_own_subject() {
        let mut tasks = KeyedTasks::default();
        let (finish, finished) = oneshot::channel::<()>();
        tasks.begin(1, async { finished.await.unwrap() });
        tasks.begin(1, async { panic!("it has a task") });
        tasks.begin(2, async {});
        tasks.ended().await;
        assert_eq!([tasks.is_busy(1), tasks.is_busy(2)], [true, false]);
        finish.send(()).unwrap();
        tasks.ended().await;
        assert!(!tasks.is_busy(1));
    }
}
