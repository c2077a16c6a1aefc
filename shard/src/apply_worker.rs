//! The apply thread. It is separate from the driver's, so that a slow batch delays neither heartbeats nor log writes.

use std::sync::Arc;
use std::time::Instant;

use crossbeam::channel::Sender;
use ledger_shard_core::effects::CommittedEntries;
use ledger_shard_core::entry::EntryData;
use ledger_types::ShardId;
use parking_lot::{Condvar, Mutex};

use crate::apply_queue::{ApplyQueue, ApplyWork, Urgency};
use crate::apply_stage::{ApplyStage, CommittedBatch};
use crate::callbacks::BlockListener;
use crate::ingress::{Event, ExclusiveJob};
use crate::snapshots::ExclusiveQueue;

struct Shared {
    state: Mutex<State>,
    has_work: Condvar,
}

struct State {
    queue: ApplyQueue,
    is_closed: bool,
}

/// Queues work for the apply thread. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ApplySender {
    shared: Arc<Shared>,
    listener: Arc<dyn BlockListener>,
}

impl ApplySender {
    /// Queues the committed entries of one step.
    pub(crate) fn send(&self, batch: CommittedBatch) {
        let CommittedBatch { committed, mut waiting } = batch;
        self.change(|queue| {
            let now = Instant::now();
            for one in committed {
                let last_index = one.entries.last().map_or(0, |entry| entry.index);
                let own = waiting
                    .iter()
                    .take_while(|caller| caller.shard == one.shard && caller.index <= last_index);
                let callers: Vec<_> = waiting.drain(..own.count()).collect();
                let urgency = match callers.is_empty() && !self.is_awaited(&one) {
                    true => Urgency::Deferrable,
                    false => Urgency::Awaited,
                };
                queue.push(one, callers, urgency, now);
            }
        });
        assert!(waiting.is_empty(), "callers wait only for entries of their own step");
    }

    /// Starts a job once everything that was queued before it is applied.
    pub(crate) fn send_exclusive(&self, job: ExclusiveJob) {
        self.shared.state.lock().queue.push_exclusive(job);
        self.shared.has_work.notify_one();
    }

    /// Stops deferring a shard's entries, because a read waits for them.
    pub(crate) fn expedite(&self, shard: ShardId) {
        self.change(|queue| queue.expedite(shard, Instant::now()));
    }

    /// Bytes of a shard's queued entries.
    pub(crate) fn backlog_bytes(&self, shard: ShardId) -> u64 {
        self.shared.state.lock().queue.backlog_bytes(shard)
    }

    /// Stops the thread after it has applied all queued entries.
    pub(crate) fn close(&self) {
        self.shared.state.lock().is_closed = true;
        self.shared.has_work.notify_one();
    }

    /// Wakes the thread only if the change makes something due earlier, which saves followers a context switch per entry.
    fn change(&self, change: impl FnOnce(&mut ApplyQueue)) {
        let mut state = self.shared.state.lock();
        let due_before = state.queue.next_due();
        change(&mut state.queue);
        let has_changed = state.queue.next_due() != due_before;
        drop(state);
        if has_changed {
            self.shared.has_work.notify_one();
        }
    }

    /// True for cluster metadata, membership changes and writes to watched vaults.
    fn is_awaited(&self, committed: &CommittedEntries) -> bool {
        let is_watched = |data: &[u8]| {
            let entry = EntryData::decode(data);
            entry.is_ok_and(|entry| {
                entry.commands.iter().any(|command| self.listener.is_watched(command.vault))
            })
        };
        committed.shard == ShardId::SYSTEM
            || !committed.members.is_empty()
            || committed.entries.iter().any(|entry| is_watched(&entry.data))
    }
}

/// Applies the work queued by its [`ApplySender`]s and reports progress to the driver.
pub(crate) struct ApplyWorker {
    shared: Arc<Shared>,
    stage: ApplyStage,
    exclusive: ExclusiveQueue,
    events: Sender<Event>,
}

impl ApplyWorker {
    /// A worker that applies batches of about `batch_bytes`.
    pub(crate) fn new(
        stage: ApplyStage,
        batch_bytes: u64,
        exclusive: ExclusiveQueue,
        events: Sender<Event>,
    ) -> ApplyWorker {
        let state = State { queue: ApplyQueue::new(batch_bytes, Instant::now()), is_closed: false };
        let shared = Arc::new(Shared { state: Mutex::new(state), has_work: Condvar::new() });
        ApplyWorker { shared, stage, exclusive, events }
    }

    pub(crate) fn sender(&self) -> ApplySender {
        ApplySender { shared: self.shared.clone(), listener: self.stage.listener.clone() }
    }

    /// Runs until the queue is closed and empty.
    pub(crate) fn run(mut self) {
        while let Some(work) = self.next_work() {
            self.execute(work);
        }
    }

    /// Applies everything that is queued, on the caller's thread.
    #[cfg(test)]
    pub(crate) fn drain(&mut self) {
        let shared = self.shared.clone();
        shared.state.lock().queue.schedule_all();
        let pop = || shared.state.lock().queue.pop(Instant::now());
        while let Some(work) = pop() {
            self.execute(work);
        }
    }

    fn next_work(&self) -> Option<ApplyWork> {
        let mut state = self.shared.state.lock();
        loop {
            if state.is_closed {
                state.queue.schedule_all();
            }
            let work = state.queue.pop(Instant::now());
            if work.is_some() || state.is_closed {
                return work;
            }
            match state.queue.next_due() {
                Some(due) => _ = self.shared.has_work.wait_until(&mut state, due),
                None => self.shared.has_work.wait(&mut state),
            }
        }
    }

    fn execute(&mut self, work: ApplyWork) {
        let batch = match work {
            ApplyWork::Batch(batch) => batch,
            ApplyWork::Exclusive(job) => return self.exclusive.push(job),
        };
        let (began, mut inputs) = (Instant::now(), Vec::new());
        self.stage.apply(batch, &mut inputs);
        self.shared.state.lock().queue.record_apply(began, Instant::now());
        // A closed channel means that the driver has stopped.
        let _ = self.events.send(Event::Applied(inputs));
    }
}
