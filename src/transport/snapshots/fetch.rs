//! Schedules snapshot fetches: `_system` first, then by shard ID, with limited concurrency and at most one per shard.
//!
//! While a snapshot is queued or being verified, no chunks are requested, so periodic keepalives (the `Hold` RPC) keep
//! its sender from discarding it. The driver's thread calls the fetcher, which therefore never blocks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ledger_proto::convert::snapshots::{HELD_MAX, HoldInput, snapshot_id};
use ledger_proto::internal::snapshots_client::SnapshotsClient;
use ledger_shard::{FetchSnapshot, SnapshotFetcher, SnapshotId, SnapshotManifest, SnapshotStore};
use ledger_types::{Backoff, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tracing::{debug, info, warn};

use super::download::{Download, FetchError, LinkError};
use super::{Requester, SnapshotReports};
use crate::lifecycle::tasks::keep_running;
use crate::membership::PeerResolver;
use crate::transport::channels::endpoint;
use crate::transport::forwarding_proof::MemberPass;

/// Limits and timeouts of fetches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchLimits {
    /// Maximum number of concurrent fetches.
    pub fetches_max: usize,
    /// Backoff before an interrupted stream is reopened, applied with jitter.
    pub backoff: Backoff,
    /// Timeout for the next chunk of an open stream.
    pub chunk_wait_max: Duration,
    /// Interval between keepalives to senders, while their snapshots are queued or being verified.
    pub hold_every: Duration,
    /// A fetch is abandoned after this time without a chunk, over any number of streams.
    pub silence_max: Duration,
}

impl Default for FetchLimits {
    fn default() -> FetchLimits {
        FetchLimits {
            fetches_max: 2,
            backoff: Backoff::new(Duration::from_millis(250), Duration::from_secs(2)),
            chunk_wait_max: Duration::from_secs(10),
            hold_every: Duration::from_secs(3),
            silence_max: Duration::from_secs(30),
        }
    }
}

/// Dependencies of a fetch.
pub(super) struct Links {
    pub(super) requesting: Requester,
    pub(super) resolver: Arc<dyn PeerResolver>,
    pub(super) limits: FetchLimits,
    pub(super) pass: MemberPass,
}

impl Links {
    /// A new connection to a sender.
    pub(super) async fn connect(&self, sender: NodeId) -> Result<SenderClient, LinkError> {
        let address = self.resolver.address(sender).ok_or(LinkError::NoAddress)?;
        let pass = self.pass.to(&address);
        let endpoint = endpoint(&address).ok_or(LinkError::BadAddress(address))?;
        Ok(SnapshotsClient::with_interceptor(endpoint.connect().await?, pass))
    }
}

type SenderClient = SnapshotsClient<InterceptedService<Channel, MemberPass>>;

/// The sink that stores and reports fetched snapshots.
struct Target {
    store: Arc<SnapshotStore>,
    reports: Arc<dyn SnapshotReports>,
}

struct RunningFetch {
    id: SnapshotId,
    sender: NodeId,
    stop: watch::Sender<bool>,
    bytes: u64,
    received_bytes: Arc<AtomicU64>,
}

/// How much of a snapshot has arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchProgress {
    /// Shard whose snapshot is being fetched.
    pub shard: ShardId,
    /// Bytes received so far.
    pub received_bytes: u64,
    /// Total size of the snapshot in bytes.
    pub bytes: u64,
}

#[derive(Default)]
struct Queue {
    waiting: BTreeMap<ShardId, Box<SnapshotManifest>>,
    running: BTreeMap<ShardId, RunningFetch>,
    is_closed: bool,
}

struct FetcherState {
    links: Arc<Links>,
    target: OnceLock<Target>,
    queue: Mutex<Queue>,
    runtime: Handle,
}

/// Fetches snapshots as the shards of this node request them.
pub struct Fetcher {
    shared: Arc<FetcherState>,
}

impl Fetcher {
    /// Creates a fetcher. `resolver` provides the senders' addresses, and `pass` authenticates this node to them. Must be
    /// called inside a runtime, which then runs its tasks. Requests wait until [`Fetcher::attach`].
    pub fn new(
        requesting: Requester,
        resolver: Arc<dyn PeerResolver>,
        limits: FetchLimits,
        pass: MemberPass,
    ) -> Arc<Fetcher> {
        assert!(limits.fetches_max > 0, "at least one concurrent fetch must be allowed");
        let links = Arc::new(Links { requesting, resolver, limits, pass });
        let (target, queue) = (OnceLock::new(), Mutex::default());
        let shared = FetcherState { links, target, queue, runtime: Handle::current() };
        Arc::new(Fetcher { shared: Arc::new(shared) })
    }

    /// Sets where snapshots are stored and who is notified when a fetch ends. Called once.
    pub fn attach(&self, store: Arc<SnapshotStore>, reports: Arc<dyn SnapshotReports>) {
        let is_first = self.shared.target.set(Target { store, reports }).is_ok();
        assert!(is_first, "a fetcher must be attached only once");
        let _inside = self.shared.runtime.enter();
        let (fetcher, every) = (Arc::downgrade(&self.shared), self.shared.links.limits.hold_every);
        keep_running("snapshot-holds", move || hold(fetcher.clone(), every));
        self.shared.start_queued();
    }

    /// Stops every fetch without notifying the shard, and starts no more.
    pub fn close(&self) {
        let mut queue = self.shared.queue.lock();
        queue.is_closed = true;
        queue.waiting.clear();
        for running in queue.running.values() {
            running.stop.send_replace(true);
        }
    }

    /// Number of fetches in progress.
    pub fn running(&self) -> usize {
        self.shared.queue.lock().running.len()
    }

    /// The progress of each running fetch.
    pub fn progress(&self) -> Vec<FetchProgress> {
        let queue = self.shared.queue.lock();
        let running = queue.running.iter().map(|(&shard, one)| FetchProgress {
            shard,
            received_bytes: one.received_bytes.load(Ordering::Relaxed),
            bytes: one.bytes,
        });
        running.collect()
    }
}

impl SnapshotFetcher for Fetcher {
    fn fetch(&self, wanted: FetchSnapshot) {
        let manifest = wanted.manifest;
        let (shard, id) = (manifest.shard, manifest.id);
        let mut queue = self.shared.queue.lock();
        if queue.is_closed {
            return;
        }
        if let Some(running) = queue.running.get(&shard) {
            if running.id == id && !*running.stop.borrow() {
                // The snapshot was requested again, but is already being fetched.
                queue.waiting.remove(&shard);
                return;
            }
            running.stop.send_replace(true);
        }
        queue.waiting.insert(shard, manifest);
        drop(queue);
        self.shared.start_queued();
    }
}

impl FetcherState {
    /// The wanted snapshots by sender; `None` once the fetcher is closed.
    fn wanted_snapshots(&self) -> Option<BTreeMap<NodeId, Vec<SnapshotId>>> {
        let queue = self.queue.lock();
        let mut wanted: BTreeMap<NodeId, Vec<SnapshotId>> = BTreeMap::new();
        let running = queue.running.values().map(|one| (one.sender, one.id));
        for (sender, id) in
            running.chain(queue.waiting.values().map(|one| (one.sender.node, one.id)))
        {
            wanted.entry(sender).or_default().push(id);
        }
        (!queue.is_closed).then_some(wanted)
    }

    /// Drops queued fetches of snapshots that the sender no longer has. A running fetch detects this itself, or is
    /// already complete.
    fn drop_discarded(&self, lost: &[SnapshotId]) {
        let mut queue = self.queue.lock();
        let gone: Vec<(ShardId, SnapshotId)> = queue
            .waiting
            .extract_if(.., |_, manifest| lost.contains(&manifest.id))
            .map(|(shard, manifest)| (shard, manifest.id))
            .collect();
        drop(queue);
        let target = self.target.get().expect("the fetcher is attached");
        for (shard, id) in gone {
            warn!(%shard, snapshot = %id, "sender discarded snapshot before its fetch started");
            target.reports.fetched(shard, id, false);
        }
    }

    /// Starts queued fetches within the limits. A shard's next fetch waits until the previous one ends: both write to
    /// the shard's staging area.
    fn start_queued(self: &Arc<Self>) {
        if self.target.get().is_none() {
            return;
        }
        let mut queue = self.queue.lock();
        while !queue.is_closed && queue.running.len() < self.links.limits.fetches_max {
            let Queue { waiting, running, .. } = &mut *queue;
            let next = waiting.keys().find(|shard| !running.contains_key(shard)).copied();
            let Some(shard) = next else { return };
            let manifest = waiting.remove(&shard).expect("the key was found a line above");
            let (stop, stopped) = watch::channel(false);
            let received_bytes = Arc::<AtomicU64>::default();
            let fetch = RunningFetch {
                id: manifest.id,
                sender: manifest.sender.node,
                stop,
                bytes: manifest.bytes(),
                received_bytes: received_bytes.clone(),
            };
            running.insert(shard, fetch);
            let download = Download::new(self.links.clone(), manifest, stopped, received_bytes);
            self.runtime.spawn(self.clone().run(download));
        }
    }

    async fn run(self: Arc<Self>, download: Download) {
        let target = self.target.get().expect("the fetcher is attached");
        let manifest = download.manifest();
        let (shard, id, index) = (manifest.shard, manifest.id, manifest.row.applied_index);
        let bytes = manifest.bytes();
        info!(%shard, index, snapshot = %id, bytes, from = %manifest.sender.node,
            "fetching a snapshot");
        let begun = Instant::now();
        // Run the download in its own task, so that a panic counts as a failed fetch and the shard's next one can
        // start.
        let downloading = tokio::spawn(download.run(target.store.clone()));
        let outcome = downloading.await.unwrap_or_else(|error| Err(error.into()));
        self.queue.lock().running.remove(&shard);
        let seconds = begun.elapsed().as_secs_f64();
        match &outcome {
            Ok(()) => info!(%shard, index, snapshot = %id, bytes, seconds, "fetched a snapshot"),
            Err(FetchError::Stopped) => {
                info!(%shard, index, snapshot = %id, seconds, "stopped fetching a snapshot");
            }
            Err(error) => {
                warn!(%shard, index, snapshot = %id, seconds, %error, "failed to fetch a snapshot");
            }
        }
        // The shard does not wait for the result of a cancelled fetch.
        if !matches!(outcome, Err(FetchError::Stopped)) {
            target.reports.fetched(shard, id, outcome.is_ok());
        }
        self.start_queued();
    }
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Periodically sends each sender a keepalive for the snapshots that are still wanted, until the fetcher is closed or
/// dropped.
async fn hold(shared: Weak<FetcherState>, every: Duration) {
    loop {
        sleep(every).await;
        let Some(shared) = shared.upgrade() else { return };
        let Some(wanted) = shared.wanted_snapshots() else { return };
        for (sender, mut ids) in wanted {
            // Later keepalives cover the remaining snapshots once these are done.
            ids.truncate(HELD_MAX);
            match timeout(RESPONSE_TIMEOUT, query(&shared.links, sender, &ids)).await {
                Ok(Ok(lost)) => shared.drop_discarded(&lost),
                Ok(Err(error)) => debug!(%sender, %error, "failed to send snapshot keepalive"),
                Err(_) => debug!(%sender, "snapshot keepalive timed out"),
            }
        }
    }
}

/// Sends a keepalive for these snapshots. Returns those that the sender no longer has.
async fn query(
    links: &Links,
    sender: NodeId,
    ids: &[SnapshotId],
) -> Result<Vec<SnapshotId>, LinkError> {
    let requesting = links.requesting;
    let (cluster, node, store) = (requesting.cluster, requesting.node, requesting.store);
    let snapshots = ids.iter().map(|id| id.0).collect();
    let hold = HoldInput { cluster, node, store, snapshots };
    let response =
        links.connect(sender).await?.hold(tonic::Request::new(hold.into())).await?.into_inner();
    if let Some(rejection) = response.rejection {
        return Err(LinkError::Rejected(rejection));
    }
    let lost = response.unknown_ids.iter().map(|id| snapshot_id("unknown_ids", id).map(SnapshotId));
    Ok(lost.collect::<Result<_, _>>()?)
}
