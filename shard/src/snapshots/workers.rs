//! Background workers that create, install and remove snapshots, so that the driver never waits for one. Also runs the
//! scrub thread.
//!
//! Results are reported to the driver as events. An installation is acknowledged only after it is durable.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::Sender;
use ledger_shard_core::apply::Applier;
use ledger_shard_core::effects::{CreateSnapshot, Input, InstallSnapshot, StoppedReplica};
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_shard_core::snapshot::SnapshotId;
use ledger_types::{NodeId, ShardId};
use parking_lot::{Condvar, Mutex};
use tracing::{info, warn};

use super::error::SnapshotError;
use super::files::remove_directory;
use super::install::{Install, Marker, run};
use super::store::SnapshotStore;
use crate::Fatal;
use crate::clock::cpu_wait_ns;
use crate::corruption::CorruptReplicas;
use crate::destruction::{Destruction, delete_released};
use crate::ingress::{Event, ExclusiveJob};
use crate::metrics::Metrics;
use crate::quorum_recovery::{RecoveringReplica, RecoveryError};
use crate::scrub::Scrub;
use crate::store::Store;
use crate::threads::{lower_thread_priority, spawn};

const CREATIONS_MAX: usize = 2;

/// The dependencies of the worker threads.
pub(crate) struct WorkerParts {
    pub(crate) node: NodeId,
    pub(crate) store: Arc<Store>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) applier: Arc<Mutex<Applier>>,
    pub(crate) events: Sender<Event>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) corruptions: Arc<CorruptReplicas>,
    pub(crate) scrub_bytes_per_second: u64,
    pub(crate) fatal: Fatal,
}

/// Queued jobs. Bounded by the core: it requests at most one snapshot per shard member and one installation per shard
/// at a time, and each stored snapshot and each stopped replica is removed once.
#[derive(Default)]
struct Queue {
    creations: VecDeque<CreateSnapshot>,
    /// Shards with a snapshot creation in progress.
    creating: Vec<ShardId>,
    exclusive: VecDeque<ExclusiveJob>,
    removals: VecDeque<PathBuf>,
}

impl Queue {
    fn next_creation(&mut self) -> Option<CreateSnapshot> {
        let wanted = self.creations.pop_front()?;
        self.creating.push(wanted.shard);
        Some(wanted)
    }

    fn created(&mut self, shard: ShardId) {
        let place = self.creating.iter().position(|one| *one == shard);
        self.creating.swap_remove(place.expect("it was being created"));
    }

    /// The next job that may start. Deletions wait while a snapshot of their shard is being created.
    fn next_disk_job(&mut self) -> Option<DiskJob> {
        let may_begin = |job: &ExclusiveJob| match job {
            ExclusiveJob::Install(_) | ExclusiveJob::Recover(_) => true,
            ExclusiveJob::Destroy(ended) => !self.creating.contains(&ended.shard),
            ExclusiveJob::DeleteReleased(vault) => !self.creating.contains(&vault.shard),
        };
        match self.exclusive.iter().position(may_begin) {
            Some(place) => self.exclusive.remove(place).map(DiskJob::Exclusive),
            None => self.removals.pop_front().map(DiskJob::Remove),
        }
    }
}

struct Jobs {
    queue: Mutex<Queue>,
    changed: Condvar,
    stop: AtomicBool,
}

impl Jobs {
    fn push(&self, add: impl FnOnce(&mut Queue)) {
        add(&mut self.queue.lock());
        self.changed.notify_all();
    }

    /// Sleeps for the given time. Returns true if the node is shutting down.
    fn pause(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        let mut queue = self.queue.lock();
        while !self.stop.load(Ordering::Acquire) {
            if self.changed.wait_until(&mut queue, end).timed_out() {
                return false;
            }
        }
        true
    }

    /// Waits until `take` returns a job; `None` once the node is stopping.
    fn next<T>(&self, mut take: impl FnMut(&mut Queue) -> Option<T>) -> Option<T> {
        let mut queue = self.queue.lock();
        loop {
            if self.stop.load(Ordering::Acquire) {
                return None;
            }
            if let Some(job) = take(&mut queue) {
                return Some(job);
            }
            self.changed.wait(&mut queue);
        }
    }
}

/// Passes exclusive jobs from the preceding stages to the worker thread.
#[derive(Clone)]
pub(crate) struct ExclusiveQueue(Arc<Jobs>);

impl ExclusiveQueue {
    /// Must only be called when everything written earlier for the shard is in the store.
    pub(crate) fn push(&self, job: ExclusiveJob) {
        self.0.push(|queue| {
            if let ExclusiveJob::Destroy(ended) = &job {
                queue.creations.retain(|one| one.shard != ended.shard);
            }
            queue.exclusive.push_back(job);
        });
    }
}

/// The running worker threads. Dropping them interrupts their work: a snapshot being created is abandoned, and an
/// installation resumes at the next startup.
pub(crate) struct Workers {
    jobs: Arc<Jobs>,
    snapshots: Arc<SnapshotStore>,
    threads: Vec<JoinHandle<()>>,
}

enum DiskJob {
    Exclusive(ExclusiveJob),
    Remove(PathBuf),
}

impl Workers {
    pub(crate) fn start(parts: WorkerParts) -> io::Result<Workers> {
        let (queue, stop) = (Mutex::new(Queue::default()), AtomicBool::new(false));
        let jobs = Arc::new(Jobs { queue, changed: Condvar::new(), stop });
        let (snapshots, threads) = (parts.snapshots.clone(), Vec::new());
        let mut workers = Workers { jobs: jobs.clone(), snapshots, threads };
        let parts = Arc::new(parts);
        for _ in 0..CREATIONS_MAX {
            let (jobs, parts) = (jobs.clone(), parts.clone());
            workers.threads.push(spawn("ledger-cut", parts.fatal.clone(), move || {
                lower_thread_priority();
                while let Some(wanted) = jobs.next(Queue::next_creation) {
                    create(&parts, &wanted, &jobs.stop);
                    jobs.push(|queue| queue.created(wanted.shard));
                }
            })?);
        }
        let (waiting, reading) = (jobs.clone(), parts.clone());
        workers.threads.push(spawn("ledger-scrub", parts.fatal.clone(), move || {
            lower_thread_priority();
            let scrub = Scrub {
                store: &reading.store,
                corruptions: &reading.corruptions,
                metrics: &reading.metrics,
                bytes_per_second: reading.scrub_bytes_per_second,
                wait: &|time| waiting.pause(time),
                cpu_wait_ns: &cpu_wait_ns,
            };
            scrub.run();
        })?);
        let fatal = parts.fatal.clone();
        workers.threads.push(spawn("ledger-install", fatal, move || {
            lower_thread_priority();
            while let Some(job) = jobs.next(Queue::next_disk_job) {
                match job {
                    DiskJob::Exclusive(ExclusiveJob::Install(wanted)) => {
                        install(&parts, &wanted, &jobs.stop);
                    }
                    DiskJob::Exclusive(ExclusiveJob::Destroy(ended)) => {
                        destroy(&parts, ended, &jobs.stop);
                    }
                    DiskJob::Exclusive(ExclusiveJob::DeleteReleased(vault)) => {
                        if let Err(error) = delete_released(&parts.store, &parts.applier, vault) {
                            parts.fatal.end(&error.to_string());
                        }
                    }
                    DiskJob::Exclusive(ExclusiveJob::Recover(recovery)) => {
                        recover(&parts, recovery);
                    }
                    DiskJob::Remove(path) => remove(&path),
                }
            }
        })?);
        Ok(workers)
    }

    /// Queues the creation of a snapshot, replacing a queued one for the same replica. The result is reported as
    /// [`Input::SnapshotCreated`].
    pub(crate) fn create(&self, wanted: CreateSnapshot) {
        self.jobs.push(|queue| {
            let is_same = |one: &CreateSnapshot| (one.shard, one.to) == (wanted.shard, wanted.to);
            queue.creations.retain(|one| !is_same(one));
            queue.creations.push_back(wanted);
        });
    }

    /// The queue of exclusive jobs.
    pub(crate) fn exclusive(&self) -> ExclusiveQueue {
        ExclusiveQueue(self.jobs.clone())
    }

    /// Removes an outgoing snapshot.
    pub(crate) fn release(&self, id: SnapshotId) {
        if let Some(path) = self.snapshots.release(id) {
            self.jobs.push(|queue| queue.removals.push_back(path));
        }
    }

    /// Removes an incoming snapshot.
    pub(crate) fn discard(&self, shard: ShardId, id: SnapshotId) {
        if let Some(path) = self.snapshots.discard(shard, id) {
            self.jobs.push(|queue| queue.removals.push_back(path));
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.jobs.stop.store(true, Ordering::Release);
        // Notify under the lock, so that a thread that is about to wait does not miss the wake-up.
        self.jobs.push(|_| {});
        for thread in self.threads.drain(..) {
            // A thread that panicked has already reported the panic.
            let _ = thread.join();
        }
    }
}

fn create(parts: &WorkerParts, wanted: &CreateSnapshot, stop: &AtomicBool) {
    let begin = Instant::now();
    let (shard, to) = (wanted.shard, wanted.to.replica_id);
    let manifest = match parts.snapshots.create(&parts.store, wanted, stop) {
        Ok(manifest) => {
            parts.metrics.snapshots_created.fetch_add(1, Ordering::Relaxed);
            info!(
                shard = shard.0,
                to = to.0,
                index = manifest.row.applied_index,
                bytes = manifest.bytes(),
                files = manifest.files.len(),
                ms = begin.elapsed().as_millis(),
                id = %manifest.id,
                "created snapshot"
            );
            Some(Box::new(manifest))
        }
        Err(SnapshotError::Stopped) => return,
        Err(error) => {
            parts.metrics.snapshots_failed.fetch_add(1, Ordering::Relaxed);
            warn!(shard = shard.0, to = to.0, %error, "failed to create snapshot");
            if error.is_corruption() {
                // Report the corruption, so that another replica creates the snapshot and repairs this one.
                parts.corruptions.unreadable(shard, &error.to_string());
            }
            None
        }
    };
    // A closed channel means that the driver has stopped on purpose.
    let _ = parts.events.send(Event::Control(Input::SnapshotCreated { shard, to, manifest }));
}

fn install(parts: &WorkerParts, wanted: &InstallSnapshot, stop: &AtomicBool) {
    let begin = Instant::now();
    let manifest = &*wanted.manifest;
    let (shard, id) = (manifest.shard, manifest.id);
    if let Err(error) = parts.snapshots.begin_install(manifest) {
        parts.fatal.end(&format!("shard {shard}, snapshot {id}: {error}"));
    }
    match try_install(parts, wanted, stop) {
        Ok(()) => {}
        Err(SnapshotError::Stopped) => return,
        Err(error) => return not_installed(parts, wanted, &error),
    }
    // Must happen before the core is notified and passes entries to the state machine.
    parts.corruptions.rebuilt(shard);
    let elapsed = begin.elapsed();
    parts.metrics.snapshots_installed.fetch_add(1, Ordering::Relaxed);
    let ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
    parts.metrics.snapshot_install_ns.fetch_add(ns, Ordering::Relaxed);
    info!(
        shard = shard.0,
        index = manifest.row.applied_index,
        bytes = manifest.bytes(),
        files = manifest.files.len(),
        ms = elapsed.as_millis(),
        %id,
        "installed snapshot"
    );
    let path = parts.snapshots.end_install(shard, id);
    let done = match wanted.keeps_log {
        true => Input::Repaired { shard, is_done: true },
        false => Input::Persisted { shard, ready: wanted.ready },
    };
    let _ = parts.events.send(Event::Control(done));
    remove(&path);
}

/// Installs a snapshot. If this fails on a replica not known to be corrupt, treats the local data as corrupt and
/// retries once, replacing all of it.
fn try_install(
    parts: &WorkerParts,
    wanted: &InstallSnapshot,
    stop: &AtomicBool,
) -> Result<(), SnapshotError> {
    let (shard, applier) = (wanted.manifest.shard, Some(&*parts.applier));
    let install = |is_corrupt| {
        let marker = Marker::of(wanted, is_corrupt);
        let install = Install::new(&parts.store, &wanted.manifest, marker, applier)?;
        for &(vault, owner) in install.left_corrupt() {
            if !parts.corruptions.holds(owner) {
                parts.corruptions.replace(owner, &format!("vault {vault}: corrupt vault row"));
            }
        }
        run(install, stop)
    };
    let is_corrupt = parts.corruptions.holds(shard);
    match install(is_corrupt) {
        Err(error) if !is_corrupt && !matches!(error, SnapshotError::Stopped) => {
            warn!(shard = shard.0, %error, "failed to install snapshot; retrying with a full replacement");
            install(true)
        }
        outcome => outcome,
    }
}

/// Handles a failed installation: the old rows are deleted and the new ones incomplete. The replica stops applying and
/// requests another snapshot from its leader. Other shards are unaffected.
fn not_installed(parts: &WorkerParts, wanted: &InstallSnapshot, error: &SnapshotError) {
    let (shard, id) = (wanted.manifest.shard, wanted.manifest.id);
    parts.corruptions.stopped(shard, &format!("failed to install snapshot {id}: {error}"));
    // End the installation first, because the same snapshot may be offered again.
    remove(&parts.snapshots.end_install(shard, id));
    let failed = match wanted.keeps_log {
        true => Input::Repaired { shard, is_done: false },
        false => Input::NotInstalled { shard },
    };
    let _ = parts.events.send(Event::Control(failed));
}

/// Deletes all data of a replica that was removed from its shard.
fn destroy(parts: &WorkerParts, ended: StoppedReplica, stop: &AtomicBool) {
    let begin = Instant::now();
    let destruction = Destruction { store: &parts.store, ended, applier: Some(&*parts.applier) };
    if !destruction.is_due(parts.node) {
        return;
    }
    parts.snapshots.remove_shard(ended.shard).iter().for_each(|path| remove(path));
    parts.corruptions.remove_shard(ended.shard);
    let (shard, replica_id) = (ended.shard.0, ended.replica_id.0);
    match destruction.run(stop) {
        Ok(Some(vaults)) => {
            parts.metrics.replicas_destroyed.fetch_add(1, Ordering::Relaxed);
            let ms = begin.elapsed().as_millis();
            info!(shard, replica_id, vaults, ms, "deleted removed replica");
        }
        Ok(None) => {}
        Err(error) => parts.fatal.end(&error.to_string()),
    }
}

/// Runs quorum recovery for a replica, and has the driver restart it whatever the outcome.
fn recover(parts: &WorkerParts, recovery: QuorumRecovery) {
    let WorkerParts { store, applier, node, .. } = parts;
    let (shard, replica) =
        (recovery.shard, RecoveringReplica { store, node: *node, applier, recovery });
    match replica.run() {
        Ok(true) => {
            parts.snapshots.remove_shard(shard).iter().for_each(|path| remove(path));
            // No peer is left to repair it. It continues without the corrupt data, which the next read detects again.
            parts.corruptions.remove_shard(shard);
            warn!(shard = shard.0, "shard lost its quorum; local replica is now the sole voter");
        }
        Ok(false) => {}
        Err(RecoveryError::Store(error)) => parts.fatal.end(&error.to_string()),
        Err(error) => warn!(shard = shard.0, %error, "quorum recovery failed"),
    }
    // A closed channel means that the driver has stopped on purpose.
    let _ = parts.events.send(Event::Recovered(shard));
}

/// Removes a snapshot directory. A failure only wastes disk space.
fn remove(path: &std::path::Path) {
    if let Err(error) = remove_directory(path) {
        warn!(%error, "failed to delete snapshot files");
    }
}
