//! Driver configuration, assembly, startup and shutdown.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, unbounded};
use ledger_shard_core::apply::{Applier, ApplyConfig, ApplyOutput};
use ledger_shard_core::effects::{Effects, ReplicaBoot, ReplicaStatus};
use ledger_shard_core::quorum_contact::ContactLimits;
use ledger_shard_core::{CoreConfig, NodeCore};
use ledger_types::NodeId;
use parking_lot::Mutex;
use thiserror::Error;

use super::replicas::Replicas;
use super::{EventLoop, Proposals};
use crate::Fatal;
use crate::apply_stage::ApplyStage;
use crate::apply_threads::ApplyThreads;
use crate::apply_worker::ApplyWorker;
use crate::callbacks::{BlockListener, Outbox, SnapshotFetcher};
use crate::clock::Clock;
use crate::corruption::CorruptReplicas;
use crate::disk_space_tracker::DiskSpaceTracker;
use crate::elections::ElectionLog;
use crate::handle::{HandleState, ShardHandle, StatusWriter};
use crate::ingress::{Event, Gauge, IN_FLIGHT_BYTES_MAX};
use crate::log_sink::{LogBatch, LogSink};
use crate::metrics::Metrics;
use crate::reads::StateReader;
use crate::rejections::Rejections;
use crate::snapshots::{SnapshotError, SnapshotStore, WorkerParts, Workers, marked_shards};
use crate::store::{Store, StoreError};
use crate::threads::spawn;

/// Settings of a driver.
#[derive(Clone, Debug)]
pub struct DriverConfig {
    /// The core's settings.
    pub core: CoreConfig,
    /// The state machine's settings.
    pub apply: ApplyConfig,
    /// Bytes of in-flight requests above which new ones are rejected as `Busy`.
    pub request_bytes_max: usize,
    /// Bytes of queued peer messages above which new ones are dropped.
    pub message_bytes_max: usize,
    /// Approximate size of the entries that each apply thread gets in one batch. Other shards wait for a batch.
    pub apply_batch_bytes: u64,
    /// Bytes of committed entries waiting to be applied, above which steps pause.
    pub apply_backlog_bytes_max: u64,
    /// Maximum number of threads that apply the vaults of one batch in parallel; 1 for sequential execution.
    pub apply_threads: usize,
    /// Read rate of the background scrub, in bytes per second; 0 disables it.
    pub scrub_bytes_per_second: u64,
}

impl Default for DriverConfig {
    fn default() -> DriverConfig {
        DriverConfig {
            core: CoreConfig::default(),
            apply: ApplyConfig::default(),
            request_bytes_max: IN_FLIGHT_BYTES_MAX,
            message_bytes_max: 64 << 20,
            apply_batch_bytes: 32 << 10,
            apply_backlog_bytes_max: 64 << 20,
            apply_threads: 1,
            scrub_bytes_per_second: 0,
        }
    }
}

/// The dependencies of a driver.
#[allow(missing_docs, reason = "the types document the remaining fields")]
pub struct DriverParts {
    pub store: Arc<Store>,
    pub node: NodeId,
    /// The replicas that start immediately.
    pub records: Vec<ReplicaBoot>,
    /// The replicas that are opened when they are first used.
    pub hibernated: Vec<ReplicaStatus>,
    pub fetcher: Arc<dyn SnapshotFetcher>,
    pub outbox: Arc<dyn Outbox>,
    pub blocks: Arc<dyn BlockListener>,
    pub clock: Arc<dyn Clock>,
    /// Terminates the process after a failure that leaves the disk or the state undefined.
    pub fatal: Fatal,
}

/// An error while starting or stopping a driver.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum DriverError {
    #[error("failed to spawn driver thread: {0}")]
    Thread(#[from] io::Error),
    /// The final sync failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The snapshot directory cannot be used.
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    #[error("the driver's thread panicked")]
    Panicked,
}

/// A running driver. If it is dropped without [`Driver::shutdown`], it stops without a final sync.
pub struct Driver {
    handle: ShardHandle,
    reader: StateReader,
    thread: Option<JoinHandle<()>>,
}

impl Driver {
    /// Starts the driver's threads and the given replicas.
    pub fn start(parts: DriverParts, config: DriverConfig) -> Result<Driver, DriverError> {
        let (fatal, failed) = (parts.fatal.clone(), parts.fatal.clone());
        let Assembly { event_loop, apply, handle, reader } = assemble(parts, config)?;
        let sender = apply.sender();
        let apply_thread = spawn("ledger-apply", fatal.clone(), move || apply.run())?;
        let thread = spawn("ledger-driver", fatal, move || {
            if let Err(error) = event_loop.run(apply_thread) {
                failed.end(&error.to_string());
            }
        })
        .inspect_err(|_| sender.close())?;
        Ok(Driver { handle, reader, thread: Some(thread) })
    }

    /// The handle for requests to the shards.
    pub fn handle(&self) -> ShardHandle {
        self.handle.clone()
    }

    /// The reader of the shards' state.
    pub fn reader(&self) -> StateReader {
        self.reader.clone()
    }

    /// Stops accepting requests, drains the stages, syncs all writes and joins the threads. Requests that are still
    /// waiting are rejected.
    pub fn shutdown(mut self) -> Result<(), DriverError> {
        self.stop(true)
    }

    fn stop(&mut self, flush: bool) -> Result<(), DriverError> {
        let Some(thread) = self.thread.take() else { return Ok(()) };
        self.handle.shared.closed.store(true, Ordering::Release);
        // If the loop has already exited, joining the thread returns the reason.
        let _ = self.handle.shared.sender.send(Event::Stop { flush });
        thread.join().map_err(|_| DriverError::Panicked)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // `fatal` has already terminated the process or logged the failure.
        let _ = self.stop(false);
    }
}

/// A driver whose event loop and apply threads have not been started.
pub(crate) struct Assembly {
    pub(crate) event_loop: EventLoop,
    pub(crate) apply: ApplyWorker,
    pub(crate) handle: ShardHandle,
    pub(crate) reader: StateReader,
}

/// Assembles a driver. Starts the snapshot threads.
pub(crate) fn assemble(parts: DriverParts, config: DriverConfig) -> Result<Assembly, DriverError> {
    let (shared, events) = shared_state(&parts, &config)?;
    let DriverParts { store, node, records, hibernated, fatal, .. } = parts;
    let (metrics, corruptions) = (&shared.metrics, &shared.corruptions);
    let applier = Arc::new(Mutex::new(Applier::new(config.apply)));
    let workers = Workers::start(WorkerParts {
        node,
        store: store.clone(),
        snapshots: shared.snapshots.clone(),
        applier: applier.clone(),
        events: shared.sender.clone(),
        metrics: metrics.clone(),
        corruptions: corruptions.clone(),
        scrub_bytes_per_second: config.scrub_bytes_per_second,
        fatal: fatal.clone(),
    })?;
    let reader = StateReader::new(store.clone(), applier.clone(), corruptions.clone());
    let log = LogSink::new(store.clone(), metrics.clone(), fatal.clone());
    let stage = ApplyStage {
        store: store.clone(),
        applier,
        listener: parts.blocks,
        metrics: metrics.clone(),
        corruptions: corruptions.clone(),
        fatal: fatal.clone(),
        threads: ApplyThreads(config.apply_threads),
        output: ApplyOutput::default(),
    };
    let batch_bytes = config.apply_batch_bytes * config.apply_threads as u64;
    let apply = ApplyWorker::new(stage, batch_bytes, workers.exclusive(), shared.sender.clone());
    let seed = config.core.seed ^ store.seed();
    let core = CoreConfig { seed, boot_counter: store.boots(), ..config.core };
    let mut event_loop = EventLoop {
        core: NodeCore::new(core, node),
        events,
        inputs: Vec::new(),
        effects: Effects::default(),
        log,
        apply: apply.sender(),
        apply_backlog_bytes_max: config.apply_backlog_bytes_max,
        proposals: Proposals::new(),
        workers,
        rows: LogBatch::default(),
        writes: HashMap::new(),
        reads: HashMap::new(),
        tokens: 0,
        permits: Vec::new(),
        statuses: StatusWriter::new(&shared),
        replicas: Replicas::new(&hibernated, store.clone(), node),
        clock: parts.clock,
        rejections: Rejections::new(metrics.clone()),
        elections: ElectionLog::default(),
        outbox: parts.outbox,
        fetcher: parts.fetcher,
        metrics: metrics.clone(),
        corruptions: corruptions.clone(),
        stop: None,
    };
    event_loop.begin(records, &hibernated, marked_shards(&store)?);
    Ok(Assembly { event_loop, apply, handle: ShardHandle { shared: Arc::new(shared) }, reader })
}

/// Creates the state shared between handles and the driver, and the receiver of the event queue.
fn shared_state(
    parts: &DriverParts,
    config: &DriverConfig,
) -> Result<(HandleState, Receiver<Event>), DriverError> {
    let (sender, events) = unbounded();
    let (metrics, disk_space) = (Arc::<Metrics>::default(), Arc::<DiskSpaceTracker>::default());
    let corruptions = Arc::new(CorruptReplicas::new(sender.clone(), metrics.clone()));
    let cluster = parts.store.cluster()?.unwrap_or_default();
    let snapshots =
        SnapshotStore::open(parts.store.directory(), cluster, metrics.clone(), disk_space.clone())?;
    snapshots.remove_outdated(&parts.store)?;
    let state = HandleState {
        sender,
        requests: Gauge::new(config.request_bytes_max),
        messages: Gauge::new(config.message_bytes_max),
        statuses: Arc::default(),
        status_changes: Arc::default(),
        metrics,
        corruptions,
        snapshots,
        disk_space,
        clock: parts.clock.clone(),
        contact_limits: ContactLimits::of(&config.core),
        closed: AtomicBool::new(false),
    };
    Ok((state, events))
}
