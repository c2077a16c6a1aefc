//! The event loop that runs a node's shards: receive events, run one step, execute its effects. The loop writes and syncs
//! the Raft log itself; committed entries go to the apply thread.
//!
//! The loop tracks waiting callers and bounds the apply backlog. All decisions are the core's: the
//! loop only executes effects in order and reports the results. It never reorders batches.

mod proposals;
mod replicas;
mod start;

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use ledger_shard_core::effects::{Effects, Input, RaftMessage, Token};
use ledger_shard_core::{NodeCore, carries_log_data};
use ledger_types::ShardId;

use crate::apply_stage::{CommittedBatch, WaitingCommand};
use crate::apply_worker::ApplySender;
use crate::callbacks::{Outbox, SnapshotFetcher};
use crate::clock::Clock;
use crate::corruption::CorruptReplicas;
use crate::crash_point;
use crate::elections::ElectionLog;
use crate::handle::StatusWriter;
use crate::ingress::{Event, ExclusiveJob, Permit, ReadWaiter, WriteWaiter};
use crate::log_sink::{LogBatch, LogSink};
use crate::metrics::Metrics;
use crate::rejections::Rejections;
use crate::snapshots::Workers;
use crate::store::StoreError;
use proposals::Proposals;
use replicas::{Replicas, shard_of};
#[cfg(test)]
pub(crate) use start::{Assembly, assemble};
pub use start::{Driver, DriverConfig, DriverError, DriverParts};

/// Maximum number of events accepted before a step, so that a flood cannot delay it.
const EVENTS_PER_STEP_MAX: usize = 8192;
/// Maximum wait for an event while steps are paused. Only bounds the delay after a lost wake-up.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A follower drops appends while its shard has this fraction of the node's apply backlog limit.
const SHARD_BACKLOG_DIVISOR: u64 = 8;

/// The event loop: owns the core, the waiting callers, and the order of effects.
pub(crate) struct EventLoop {
    core: NodeCore,
    events: Receiver<Event>,
    inputs: Vec<Input>,
    effects: Effects,
    log: LogSink,
    apply: ApplySender,
    /// Bytes of committed entries waiting to be applied, above which steps pause.
    apply_backlog_bytes_max: u64,
    proposals: Proposals,
    workers: Workers,
    /// Rows of other modules, written with the next log batch.
    rows: LogBatch,
    writes: HashMap<u64, WriteWaiter>,
    reads: HashMap<u64, ReadWaiter>,
    tokens: u64,
    /// Permits for the bytes of messages that the next step will process.
    permits: Vec<Permit>,
    statuses: StatusWriter,
    replicas: Replicas,
    clock: Arc<dyn Clock>,
    rejections: Rejections,
    elections: ElectionLog,
    outbox: Arc<dyn Outbox>,
    fetcher: Arc<dyn SnapshotFetcher>,
    metrics: Arc<Metrics>,
    corruptions: Arc<CorruptReplicas>,
    /// Set when the loop must exit. True if all writes are synced first.
    stop: Option<bool>,
}

impl EventLoop {
    fn run(mut self, apply_thread: JoinHandle<()>) -> Result<(), StoreError> {
        let flush = loop {
            let wait = self.wait();
            self.take_events(wait);
            if let Some(flush) = self.stop {
                break flush;
            }
            if !self.is_paused() {
                self.step();
                self.execute();
            }
        };
        self.apply.close();
        // A thread that panicked has already terminated the process.
        let _ = apply_thread.join();
        // Dropping the workers abandons any snapshot being created; an installation resumes at the next startup.
        drop(self.workers);
        // Waiters in the maps and the channel are dropped too, which rejects their requests.
        if flush { self.replicas.store.sync() } else { Ok(()) }
    }

    pub(crate) fn step(&mut self) {
        let now = self.clock.now();
        self.admit_proposals(now.monotonic_ms);
        self.metrics.steps.fetch_add(1, Ordering::Relaxed);
        self.metrics.inputs.fetch_add(self.inputs.len() as u64, Ordering::Relaxed);
        self.metrics.last_step_ms.store(now.monotonic_ms, Ordering::Relaxed);
        for input in &self.inputs {
            if let &Input::Applied { shard, index } = input {
                self.statuses.applied(shard, index);
            }
        }
        self.core.step(&mut self.inputs, now, &mut self.effects);
        self.permits.clear();
    }

    /// Waits up to `wait` for the first event, and accepts all others that are already queued.
    pub(crate) fn take_events(&mut self, wait: Option<Duration>) {
        let mut next = match wait {
            Some(wait) => match self.events.recv_timeout(wait) {
                Ok(event) => Some(event),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => {
                    unreachable!("the stages and handles hold senders")
                }
            },
            None => self.events.try_recv().ok(),
        };
        let mut taken = 0;
        while let Some(event) = next {
            self.take(event);
            taken += 1;
            next = if taken < EVENTS_PER_STEP_MAX { self.events.try_recv().ok() } else { None };
        }
    }

    /// How long the loop can wait without an event; `None` if a step is due now.
    fn wait(&self) -> Option<Duration> {
        if self.is_paused() {
            return Some(PAUSE_MAX);
        }
        let is_idle =
            self.inputs.is_empty() && self.rows.is_empty() && !self.proposals.has_released();
        let left = self.core.next_tick_ms().saturating_sub(self.clock.monotonic_ms());
        (is_idle && left > 0).then(|| Duration::from_millis(left))
    }

    /// True if no further step should run until the apply thread catches up.
    fn is_paused(&self) -> bool {
        self.apply_backlog_bytes() > self.apply_backlog_bytes_max
    }

    fn apply_backlog_bytes(&self) -> u64 {
        self.metrics.apply_backlog_bytes.load(Ordering::Relaxed)
    }

    /// Applies backpressure to leaders that are faster than this node's state machine, before the backlog pauses the
    /// heartbeats of all shards. Raft retransmits the entries.
    fn drop_appends_to_slow_shards(&self, messages: &mut Vec<RaftMessage>) {
        let bytes_max = self.apply_backlog_bytes_max / SHARD_BACKLOG_DIVISOR;
        if self.apply_backlog_bytes() <= bytes_max {
            return;
        }
        let before = messages.len();
        messages.retain(|message| {
            self.apply.backlog_bytes(message.shard) <= bytes_max
                || !carries_log_data(&message.payload)
        });
        self.metrics
            .messages_dropped
            .fetch_add((before - messages.len()) as u64, Ordering::Relaxed);
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Propose { shard, claim, proposal } => {
                self.open_for_leader(shard);
                match claim {
                    Some(claim) => self.proposals.push(claim, proposal, self.clock.monotonic_ms()),
                    None => self.propose(shard, proposal),
                }
            }
            Event::Read { shard, deadline_ms, waiting } => {
                self.open_for_leader(shard);
                self.apply.expedite(shard);
                let token = self.token();
                self.reads.insert(token.0, waiting);
                self.inputs.push(Input::Read { shard, token, deadline_ms });
            }
            Event::AwaitApplied { shard, index, waiting } => {
                self.apply.expedite(shard);
                let token = self.token();
                self.reads.insert(token.0, waiting);
                self.inputs.push(Input::AwaitApplied { shard, token, index });
            }
            Event::Messages { from, mut messages, permit } => {
                self.drop_appends_to_slow_shards(&mut messages);
                for message in &messages {
                    self.open(message.shard);
                }
                let input = |message| Input::Message { from, message };
                self.inputs.extend(messages.into_iter().map(input));
                self.permits.push(permit);
            }
            Event::Rows { rows, completion } => {
                self.rows.rows.extend(rows);
                self.rows.completions.push(completion);
            }
            Event::Wake(shard) => {
                self.open_for_leader(shard);
                self.inputs.push(Input::Wake { shard });
            }
            Event::Remove(ended) => self.stop_removed(ended),
            Event::DeleteReleased(vault) => {
                self.run_exclusive(ExclusiveJob::DeleteReleased(vault));
            }
            Event::Recover(recovery) => self.stop_to_recover(recovery),
            Event::Recovered(shard) => self.start_alone(shard),
            Event::Control(Input::Corrupt { shard, is_stopped }) => {
                // The shard may be hibernated on other nodes too, and only a leader can provide a state.
                let is_opened = self.open(shard);
                self.inputs.push(Input::Corrupt { shard, is_stopped });
                if is_opened {
                    self.inputs.push(Input::Campaign { shard });
                }
            }
            Event::Control(input) => {
                if let Some(shard) = shard_of(&input) {
                    self.open(shard);
                }
                if let Input::Start(record) = &input {
                    self.statuses.started(record);
                }
                self.inputs.push(input);
            }
            Event::Applied(inputs) => self.inputs.extend(inputs),
            Event::Refresh => self.statuses.changed(&self.core.awake_statuses()),
            Event::Stop { flush } => self.stop = Some(flush),
        }
    }

    /// Opens a hibernated shard before the event for it is passed on.
    fn open(&mut self, shard: ShardId) -> bool {
        self.replicas.hibernated.contains(&shard) && self.open_hibernated(shard)
    }

    /// Opens a shard for a request that needs a leader, and campaigns, since all other replicas may be hibernated.
    fn open_for_leader(&mut self, shard: ShardId) {
        if self.open(shard) {
            self.inputs.push(Input::Campaign { shard });
        }
    }

    fn token(&mut self) -> Token {
        self.tokens += 1;
        Token(self.tokens)
    }

    /// Executes a step's effects. Replies that do not depend on the disk are sent before disk writes.
    pub(crate) fn execute(&mut self) {
        let mut effects = mem::take(&mut self.effects);
        // Must precede the messages, which may announce a commit index, transfer leadership or grant a vote.
        self.statuses.publish_leases(&effects.leases);
        if !effects.messages.is_empty() {
            crash_point!("crash::send");
            self.metrics.messages_out.fetch_add(effects.messages.len() as u64, Ordering::Relaxed);
            self.metrics.heartbeats_out.fetch_add(effects.heartbeats, Ordering::Relaxed);
            self.outbox.send(mem::take(&mut effects.messages));
            crash_point!("crash::sent");
        }
        if !effects.rejected.is_empty() {
            self.rejections.note(&effects.rejected, self.clock.monotonic_ms());
        }
        if !effects.changed.is_empty() {
            self.elections.record(&effects.changed, self.clock.monotonic_ms());
        }
        self.statuses.changed(&effects.changed);
        self.reply(&effects);
        // Apply before the log write, so that it overlaps with the sync. Committed entries are already durable.
        if !effects.committed.is_empty() {
            self.apply(&mut effects);
        }
        let mut log = mem::take(&mut self.rows);
        log.persist = mem::take(&mut effects.persist);
        log.truncations = mem::take(&mut effects.truncations);
        if !log.is_empty() {
            self.log.persist(log, &mut self.inputs);
        }
        for &wanted in &effects.fetches {
            self.inputs.push(self.log.fetch(wanted));
        }
        self.snapshots(&mut effects);
        for &shard in &effects.reopens {
            self.open_again(shard);
        }
        for &ended in &effects.stopped {
            self.elections.remove_shard(ended.shard);
            self.end_stopped(ended);
        }
        // Reuse the allocations of the lists that every write fills.
        let Effects { mut proposed, mut changed, .. } = effects;
        proposed.clear();
        changed.clear();
        self.effects = Effects { proposed, changed, ..Effects::default() };
    }

    /// Starts a job once all earlier entries are applied. From then on, only the job writes the shard's rows.
    fn run_exclusive(&self, job: ExclusiveJob) {
        self.log.before_exclusive(&job);
        self.apply.send_exclusive(job);
    }

    /// Passes snapshot work to the worker threads.
    fn snapshots(&mut self, effects: &mut Effects) {
        for &wanted in &effects.snapshots {
            self.workers.create(wanted);
        }
        for &id in &effects.releases {
            self.workers.release(id);
        }
        for wanted in effects.snapshot_fetches.drain(..) {
            self.fetcher.fetch(wanted);
        }
        for &(shard, id) in &effects.discards {
            self.workers.discard(shard, id);
        }
        for wanted in effects.installs.drain(..) {
            self.run_exclusive(ExclusiveJob::Install(Box::new(wanted)));
        }
    }

    fn reply(&mut self, effects: &Effects) {
        self.metrics.rejected.fetch_add(effects.replies.len() as u64, Ordering::Relaxed);
        for reply in &effects.replies {
            let waiting = self.writes.remove(&reply.token.0).expect(ONCE);
            waiting.reply(Err(reply.rejection));
        }
        for response in &effects.reads {
            let waiting = self.reads.remove(&response.token.0).expect(ONCE);
            waiting.reply(response.result);
        }
    }

    fn apply(&mut self, effects: &mut Effects) {
        let mut batch = CommittedBatch::default();
        for one in &effects.proposed {
            let waiting = self.writes.remove(&one.token.0).expect(ONCE);
            let (shard, index, position) = (one.shard, one.index, one.position);
            batch.waiting.push_back(WaitingCommand { shard, index, position, waiting });
        }
        batch.committed = mem::take(&mut effects.committed);
        self.statuses.committed(&batch.committed);
        self.metrics.apply_backlog_bytes.fetch_add(batch.bytes(), Ordering::Relaxed);
        self.apply.send(batch);
    }
}

const ONCE: &str = "the core responds to every request exactly once";
