//! The event loop that runs a node's shards: receive events, run one step, execute its effects. Log writes and applies
//! happen in stages, on the same thread or on threads of their own.
//!
//! Owns the callers that wait for answers, and the limits of what the stages may have outstanding. Must never make the
//! core's decisions: it only executes effects, in their order, and reports back. Nor may it reorder a stage's batches.

mod replicas;
mod start;

use std::collections::HashMap;
use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use ledger_shard_core::NodeCore;
use ledger_shard_core::effects::{Effects, FetchLog, Input, Token};
use ledger_types::ShardId;

use crate::callbacks::{Outbox, SnapshotFetcher};
use crate::clock::Clock;
use crate::damage::DamagedReplicas;
use crate::handle::StatusWriter;
use crate::ingress::{Event, ExclusiveJob, Permit, ReadWaiter, WriteWaiter};
use crate::metrics::Metrics;
use crate::refusals::Refusals;
use crate::snapshots::{ExclusiveQueue, Workers};
use crate::stages::{ApplyStage, CommittedBatch, LogBatch, LogSink, WaitingCommand};
use crate::store::StoreError;
use crate::threads::spawn;
use crate::{Fatal, crash_point};
use replicas::{Replicas, shard_of};
#[cfg(test)]
pub(crate) use start::{Assembly, assemble};
pub use start::{Driver, DriverConfig, DriverError, DriverParts};

/// Most events accepted before a step, so that no flood delays it.
const EVENTS_PER_STEP_MAX: usize = 8192;
/// Longest wait for an event while steps pause; only bounds the delay of a lost wake-up.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Most unfinished log batches: one being written, one collecting behind it.
const LOG_BATCHES_MAX: usize = 2;

/// The event loop: owns the core, the waiting callers, and the order of effects.
pub(crate) struct EventLoop {
    core: NodeCore,
    events: Receiver<Event>,
    inputs: Vec<Input>,
    effects: Effects,
    pipeline: Pipeline,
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
    refusals: Refusals,
    outbox: Arc<dyn Outbox>,
    fetcher: Arc<dyn SnapshotFetcher>,
    metrics: Arc<Metrics>,
    damages: Arc<DamagedReplicas>,
    /// Set when the loop is to end: whether everything written is made durable first.
    stop: Option<bool>,
}

impl EventLoop {
    fn run(mut self) -> Result<(), StoreError> {
        let flush = loop {
            let wait = self.wait();
            self.take_events(wait);
            if let Some(flush) = self.stop {
                break flush;
            }
            if !self.pipeline.is_full(&self.metrics) {
                self.step();
                self.execute();
            }
        };
        self.pipeline.finish();
        // A snapshot in creation is dropped; an installation resumes at the next start.
        drop(self.workers);
        // Waiters in the maps and the channel are dropped too, which refuses their requests.
        if flush { self.replicas.store.sync() } else { Ok(()) }
    }

    pub(crate) fn step(&mut self) {
        let now = self.clock.now();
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
                Err(RecvTimeoutError::Disconnected) => unreachable!("stages and handles send"),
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
        if self.pipeline.is_full(&self.metrics) {
            return Some(PAUSE_MAX);
        }
        let is_idle = self.inputs.is_empty() && self.rows.is_empty();
        let left = self.core.next_tick_ms().saturating_sub(self.clock.monotonic_ms());
        (is_idle && left > 0).then(|| Duration::from_millis(left))
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Propose { shard, command, deadline_ms, waiting } => {
                self.open_for_leader(shard);
                let token = self.token();
                self.writes.insert(token.0, waiting);
                self.inputs.push(Input::Propose { shard, token, command, deadline_ms });
            }
            Event::Read { shard, deadline_ms, waiting } => {
                self.open_for_leader(shard);
                let token = self.token();
                self.reads.insert(token.0, waiting);
                self.inputs.push(Input::Read { shard, token, deadline_ms });
            }
            Event::Messages { from, messages, permit } => {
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
                self.pipeline.run_alone(ExclusiveJob::DeleteReleased(vault));
            }
            Event::Recover(recovery) => self.stop_to_recover(recovery),
            Event::Recovered(shard) => self.start_alone(shard),
            Event::Control(Input::Damaged { shard, is_stopped }) => {
                // The shard may be hibernated on other nodes too, and only a leader can provide a state.
                let is_opened = self.open(shard);
                self.inputs.push(Input::Damaged { shard, is_stopped });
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
            Event::Logged { inputs, batches } => {
                self.pipeline.logged(batches);
                self.inputs.extend(inputs);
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

    /// Opens a shard because a request waits for its leader: all other replicas may be hibernated.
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
        if !effects.messages.is_empty() {
            crash_point!("crash::send");
            self.metrics.messages_out.fetch_add(effects.messages.len() as u64, Ordering::Relaxed);
            self.metrics.heartbeats_out.fetch_add(effects.heartbeats, Ordering::Relaxed);
            self.outbox.send(mem::take(&mut effects.messages));
            crash_point!("crash::sent");
        }
        if !effects.refused.is_empty() {
            self.refusals.note(&effects.refused, self.clock.monotonic_ms());
        }
        self.statuses.changed(&effects.changed);
        self.answer(&effects);
        let mut log = mem::take(&mut self.rows);
        log.persist = mem::take(&mut effects.persist);
        log.truncations = mem::take(&mut effects.truncations);
        if !log.is_empty() {
            self.pipeline.persist(log, &mut self.inputs);
        }
        if !effects.committed.is_empty() {
            self.apply(&mut effects);
        }
        for &wanted in &effects.fetches {
            self.pipeline.fetch(wanted, &mut self.inputs);
        }
        self.snapshots(&mut effects);
        for &shard in &effects.reopens {
            self.open_again(shard);
        }
        for &ended in &effects.stopped {
            self.end_stopped(ended);
        }
        // The lists that every write fills keep their memory for the next step.
        let Effects { mut proposed, mut changed, .. } = effects;
        proposed.clear();
        changed.clear();
        self.effects = Effects { proposed, changed, ..Effects::default() };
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
            self.pipeline.run_alone(ExclusiveJob::Install(Box::new(wanted)));
        }
    }

    fn answer(&mut self, effects: &Effects) {
        self.metrics.refused.fetch_add(effects.replies.len() as u64, Ordering::Relaxed);
        for reply in &effects.replies {
            let waiting = self.writes.remove(&reply.token.0).expect(ONCE);
            waiting.answer(Err(reply.refusal));
        }
        for answer in &effects.reads {
            let waiting = self.reads.remove(&answer.token.0).expect(ONCE);
            waiting.answer(answer.result);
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
        self.pipeline.apply(batch, &mut self.inputs);
    }
}

const ONCE: &str = "the core answers every request once";

/// The threads on which a step's effects are executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DriverMode {
    /// The driver's thread writes, syncs and applies itself: fewest context switches.
    #[default]
    Inline,
    /// The log and the apply stage have a thread each.
    Staged,
}

/// The stages that execute a step's log writes and applies. What they acknowledge is returned as inputs, now or in an
/// event.
enum Pipeline {
    Inline { log: LogSink, apply: Box<ApplyStage>, exclusive: ExclusiveQueue },
    Staged(StagedPipeline),
}

struct StagedPipeline {
    log_jobs: Sender<LogJob>,
    apply_jobs: Sender<ApplyJob>,
    threads: [JoinHandle<()>; 2],
    /// Log batches that are not finished.
    outstanding: usize,
    /// Bytes of committed entries waiting to be applied above which steps pause.
    backlog_bytes_max: u64,
}

impl Pipeline {
    /// Prepares the stages. Those with threads of their own report to `events`.
    fn start(
        config: &DriverConfig,
        (log, mut apply): (LogSink, ApplyStage),
        (events, exclusive): (&Sender<Event>, ExclusiveQueue),
        fatal: &Fatal,
    ) -> io::Result<Pipeline> {
        if config.mode == DriverMode::Inline {
            return Ok(Pipeline::Inline { log, apply: Box::new(apply), exclusive });
        }
        let (log_jobs, log_queue) = unbounded();
        let (apply_jobs, apply_queue) = unbounded();
        let (report, behind) = (events.clone(), apply_jobs.clone());
        let log_thread = spawn("ledger-log", fatal.clone(), move || {
            log_loop(&log, &log_queue, &report, &behind);
        })?;
        let (report, batch_bytes) = (events.clone(), config.apply_batch_bytes);
        let apply_thread = spawn("ledger-apply", fatal.clone(), move || {
            apply_loop(&mut apply, (&apply_queue, &exclusive), &report, batch_bytes);
        })?;
        Ok(Pipeline::Staged(StagedPipeline {
            log_jobs,
            apply_jobs,
            threads: [log_thread, apply_thread],
            outstanding: 0,
            backlog_bytes_max: config.apply_backlog_bytes_max,
        }))
    }

    /// True if no further step should run until a stage reports.
    fn is_full(&self, metrics: &Metrics) -> bool {
        match self {
            Pipeline::Inline { .. } => false,
            Pipeline::Staged(staged) => {
                let backlog_bytes = metrics.apply_backlog_bytes.load(Ordering::Relaxed);
                staged.outstanding >= LOG_BATCHES_MAX || backlog_bytes > staged.backlog_bytes_max
            }
        }
    }

    /// Writes a batch.
    fn persist(&mut self, batch: LogBatch, inputs: &mut Vec<Input>) {
        match self {
            Pipeline::Inline { log, .. } => log.persist(&mut vec![batch], inputs),
            Pipeline::Staged(staged) => {
                staged.outstanding += 1;
                staged.log_jobs.send(LogJob::Write(batch)).expect(STAGE_RUNS);
            }
        }
    }

    /// Applies a batch.
    fn apply(&mut self, batch: CommittedBatch, inputs: &mut Vec<Input>) {
        match self {
            Pipeline::Inline { apply, .. } => apply.apply(batch, inputs),
            Pipeline::Staged(staged) => {
                staged.apply_jobs.send(ApplyJob::Apply(batch)).expect(STAGE_RUNS);
            }
        }
    }

    /// Reads old log entries.
    fn fetch(&mut self, wanted: FetchLog, inputs: &mut Vec<Input>) {
        match self {
            Pipeline::Inline { log, .. } => inputs.push(log.fetch(wanted)),
            Pipeline::Staged(staged) => {
                staged.log_jobs.send(LogJob::Fetch(wanted)).expect(STAGE_RUNS);
            }
        }
    }

    /// Passes a job on once everything passed to the stages before is written and applied: from then on only the job
    /// writes the shard's rows.
    fn run_alone(&mut self, job: ExclusiveJob) {
        match self {
            Pipeline::Inline { log, exclusive, .. } => {
                log.before_exclusive(&job);
                exclusive.push(job);
            }
            Pipeline::Staged(staged) => {
                staged.log_jobs.send(LogJob::Exclusive(job)).expect(STAGE_RUNS);
            }
        }
    }

    /// The log stage reported this many batches.
    fn logged(&mut self, batches: usize) {
        if let Pipeline::Staged(staged) = self {
            assert!(batches <= staged.outstanding, "the log stage reports what it was given");
            staged.outstanding -= batches;
        }
    }

    /// Waits for the stages to finish what they were given.
    fn finish(self) {
        let Pipeline::Staged(StagedPipeline { log_jobs, apply_jobs, threads, .. }) = self else {
            return;
        };
        drop((log_jobs, apply_jobs));
        for thread in threads {
            // A stage that panicked has already ended the process; there is nothing left to report.
            let _ = thread.join();
        }
    }
}

const STAGE_RUNS: &str = "a stage runs as long as the driver, or ends the process";

enum LogJob {
    Write(LogBatch),
    Fetch(FetchLog),
    Exclusive(ExclusiveJob),
}

enum ApplyJob {
    Apply(CommittedBatch),
    Exclusive(ExclusiveJob),
}

fn log_loop(
    sink: &LogSink,
    jobs: &Receiver<LogJob>,
    events: &Sender<Event>,
    behind: &Sender<ApplyJob>,
) {
    let (mut batches, mut fetches, mut inputs) = (Vec::new(), Vec::new(), Vec::new());
    let mut exclusive = Vec::new();
    while let Ok(first) = jobs.recv() {
        for job in std::iter::once(first).chain(jobs.try_iter()) {
            match job {
                LogJob::Write(batch) => batches.push(batch),
                LogJob::Fetch(wanted) => fetches.push(wanted),
                LogJob::Exclusive(job) => exclusive.push(job),
            }
        }
        let count = batches.len();
        if count > 0 {
            sink.persist(&mut batches, &mut inputs);
        }
        for job in exclusive.drain(..) {
            sink.before_exclusive(&job);
            behind.send(ApplyJob::Exclusive(job)).expect(STAGE_RUNS);
        }
        if count == 0 && fetches.is_empty() {
            continue;
        }
        inputs.extend(fetches.drain(..).map(|wanted| sink.fetch(wanted)));
        // A closed channel means that the driver has stopped on purpose.
        let _ = events.send(Event::Logged { inputs: mem::take(&mut inputs), batches: count });
    }
}

fn apply_loop(
    stage: &mut ApplyStage,
    (jobs, exclusive): (&Receiver<ApplyJob>, &ExclusiveQueue),
    events: &Sender<Event>,
    batch_bytes: u64,
) {
    let mut next = None;
    while let Some(job) = next.take().or_else(|| jobs.recv().ok()) {
        let mut batch = match job {
            ApplyJob::Apply(batch) => batch,
            ApplyJob::Exclusive(job) => {
                // Everything before it is applied.
                exclusive.push(job);
                continue;
            }
        };
        // Merge what has been queued in the meantime.
        let mut bytes = batch.bytes();
        while bytes < batch_bytes && next.is_none() {
            match jobs.try_recv() {
                Ok(ApplyJob::Apply(more)) => {
                    bytes += more.bytes();
                    batch.committed.extend(more.committed);
                    batch.waiting.extend(more.waiting);
                }
                Ok(job) => next = Some(job),
                Err(_) => break,
            }
        }
        let mut inputs = Vec::new();
        stage.apply(batch, &mut inputs);
        let _ = events.send(Event::Applied(inputs));
    }
}
