//! The log stage: runs the driver's Raft log writes, inline or on a dedicated thread.

use std::io;
use std::mem;
use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, unbounded};
use ledger_shard_core::effects::{FetchLog, Input};

use crate::Fatal;
use crate::apply_worker::ApplySender;
use crate::ingress::{Event, ExclusiveJob};
use crate::log_sink::{LogBatch, LogSink};
use crate::threads::spawn;

/// Maximum number of outstanding log batches: one being written, and one accumulating behind it.
const LOG_BATCHES_MAX: usize = 2;
const THREAD_RUNS: &str = "the log thread outlives the driver or terminates the process";

/// The thread that writes the Raft log. The state machine always has its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DriverMode {
    /// The driver's thread writes and syncs the log itself: fewest context switches.
    #[default]
    Inline,
    /// The log has its own thread, so a slow sync does not delay heartbeats.
    Staged,
}

enum LogJob {
    Write(LogBatch),
    Fetch(FetchLog),
    Exclusive(ExclusiveJob),
}

/// Writes and reads the Raft logs. Acknowledgments are returned as core inputs, directly or in an event.
pub(super) enum LogStage {
    Inline { sink: LogSink, apply: ApplySender },
    Staged(LogThread),
}

pub(super) struct LogThread {
    jobs: Sender<LogJob>,
    thread: JoinHandle<()>,
    /// Number of unfinished batches.
    outstanding: usize,
}

impl LogStage {
    /// Starts the stage. In staged mode, its thread reports to `events`.
    pub(super) fn start(
        mode: DriverMode,
        sink: LogSink,
        apply: ApplySender,
        events: Sender<Event>,
        fatal: Fatal,
    ) -> io::Result<LogStage> {
        if mode == DriverMode::Inline {
            return Ok(LogStage::Inline { sink, apply });
        }
        let (jobs, queue) = unbounded();
        let thread = spawn("ledger-log", fatal, move || run(&sink, &queue, &events, &apply))?;
        Ok(LogStage::Staged(LogThread { jobs, thread, outstanding: 0 }))
    }

    /// True if no further step should run until the stage reports.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, LogStage::Staged(log) if log.outstanding >= LOG_BATCHES_MAX)
    }

    /// Writes a batch.
    pub(super) fn persist(&mut self, batch: LogBatch, inputs: &mut Vec<Input>) {
        match self {
            LogStage::Inline { sink, .. } => sink.persist(&mut vec![batch], inputs),
            LogStage::Staged(log) => {
                log.outstanding += 1;
                log.jobs.send(LogJob::Write(batch)).expect(THREAD_RUNS);
            }
        }
    }

    /// Reads old log entries.
    pub(super) fn fetch(&mut self, wanted: FetchLog, inputs: &mut Vec<Input>) {
        match self {
            LogStage::Inline { sink, .. } => inputs.push(sink.fetch(wanted)),
            LogStage::Staged(log) => log.jobs.send(LogJob::Fetch(wanted)).expect(THREAD_RUNS),
        }
    }

    /// Starts a job once all earlier work is written and applied. From then on, only the job writes the shard's rows.
    pub(super) fn run_exclusive(&mut self, job: ExclusiveJob) {
        match self {
            LogStage::Inline { sink, apply } => {
                sink.before_exclusive(&job);
                apply.send_exclusive(job);
            }
            LogStage::Staged(log) => log.jobs.send(LogJob::Exclusive(job)).expect(THREAD_RUNS),
        }
    }

    /// Records that the log thread finished this many batches.
    pub(super) fn logged(&mut self, batches: usize) {
        if let LogStage::Staged(log) = self {
            assert!(
                batches <= log.outstanding,
                "the log stage reported more batches than were outstanding"
            );
            log.outstanding -= batches;
        }
    }

    /// Waits for the stage to finish its outstanding work.
    pub(super) fn finish(self) {
        if let LogStage::Staged(LogThread { jobs, thread, .. }) = self {
            drop(jobs);
            // A thread that panicked has already terminated the process.
            let _ = thread.join();
        }
    }
}

fn run(sink: &LogSink, jobs: &Receiver<LogJob>, events: &Sender<Event>, apply: &ApplySender) {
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
            apply.send_exclusive(job);
        }
        if count == 0 && fetches.is_empty() {
            continue;
        }
        inputs.extend(fetches.drain(..).map(|wanted| sink.fetch(wanted)));
        // A closed channel means that the driver has stopped on purpose.
        let _ = events.send(Event::Logged { inputs: mem::take(&mut inputs), batches: count });
    }
}
