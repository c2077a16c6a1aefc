//! Serves local snapshots to cluster members, in rate-limited chunks over a bounded number of streams.
//!
//! Files are read one chunk at a time, and each chunk counts as a sign that the receiver is alive. A receiver that
//! stops reading loses its stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::hash;
use ledger_proto::convert::snapshots::{CHUNK_BYTES_MAX, FetchInput, Fragment, HoldInput};
use ledger_proto::internal::fetch_response::Reply;
use ledger_proto::internal::snapshots_server::{Snapshots, SnapshotsServer};
use ledger_proto::internal::{
    FetchRejection, FetchRejectionReason, FetchRequest, FetchResponse, HoldRequest, HoldResponse,
};
use ledger_shard::{SnapshotError, SnapshotId, SnapshotStore};
use ledger_types::{ClusterId, NodeId, ShardId, StoreId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tracing::{info, warn};

use super::{SnapshotReports, fail_point};
use crate::limits::token_bucket::{Rate, TokenBucket};
use crate::membership::{Membership, PeerResolver};

/// Maximum number of chunks per stream that are read but not sent yet.
const CHUNKS_QUEUED_MAX: usize = 4;
/// Minimum interval between two progress reports on a snapshot to its shard.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Burst size of the rate limiter, as a duration at the full rate.
const BURST: Duration = Duration::from_millis(100);
/// Minimum chunk size at a low rate.
const CHUNK_BYTES_MIN: u64 = 16 * 1024;
/// At a low rate, chunks shrink so that this many are sent per second. Otherwise the receiver would time out.
const CHUNKS_PER_SECOND_MIN: u64 = 4;

/// Limits for serving snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServeLimits {
    /// Maximum number of concurrent streams.
    pub streams_max: usize,
    /// Bytes per second over all streams.
    pub bytes_per_second: u64,
    /// A stream ends after its receiver has read nothing for this long.
    pub stall_max: Duration,
}

impl ServeLimits {
    /// The default limits at this rate.
    pub fn at_rate(bytes_per_second: u64) -> ServeLimits {
        ServeLimits { streams_max: 2, bytes_per_second, stall_max: Duration::from_secs(30) }
    }
}

type Outcome = Result<FetchResponse, Status>;

/// Why a request is rejected: the reason code and an explanation.
type RejectionDetail = (FetchRejectionReason, String);

/// Serves snapshots to the other nodes of a cluster.
pub struct SnapshotServer {
    cluster: ClusterId,
    store: Arc<SnapshotStore>,
    resolver: Arc<dyn PeerResolver>,
    reports: Arc<dyn SnapshotReports>,
    limits: ServeLimits,
    /// Bytes per second over all streams.
    bucket: Mutex<TokenBucket>,
    streams: Arc<Semaphore>,
    /// Time of the last progress report on each snapshot.
    reported: Mutex<BTreeMap<SnapshotId, Instant>>,
    closed: watch::Sender<bool>,
}

impl SnapshotServer {
    /// Serves snapshots from `store` to members of the cluster, which `resolver` knows.
    pub fn new(
        cluster: ClusterId,
        store: Arc<SnapshotStore>,
        resolver: Arc<dyn PeerResolver>,
        reports: Arc<dyn SnapshotReports>,
        limits: ServeLimits,
    ) -> Arc<SnapshotServer> {
        Arc::new(SnapshotServer {
            cluster,
            store,
            resolver,
            reports,
            bucket: Mutex::new(TokenBucket::new(Instant::now().into_std())),
            streams: Arc::new(Semaphore::new(limits.streams_max)),
            reported: Mutex::default(),
            closed: watch::channel(false).0,
            limits,
        })
    }

    /// Closes every stream and opens no more, so that the listener can shut down.
    pub fn close(&self) {
        self.streams.close();
        self.closed.send_replace(true);
    }

    /// Number of open streams.
    pub fn streams_open(&self) -> usize {
        self.limits.streams_max.saturating_sub(self.streams.available_permits())
    }

    fn open(self: &Arc<Self>, request: FetchRequest) -> ReceiverStream<Outcome> {
        let (fragments, response) = mpsc::channel(CHUNKS_QUEUED_MAX);
        match self.admit(request) {
            Ok((fetch, shard, permit)) => {
                let stream =
                    ChunkStream { server: self.clone(), shard, fragments, _permit: permit };
                tokio::spawn(stream.run(fetch));
            }
            Err(rejected) => {
                warn!(
                    reason = rejected.0.as_str_name(),
                    detail = rejected.1,
                    "rejected snapshot request"
                );
                fragments.try_send(Ok(rejection(rejected))).expect("the channel is new");
            }
        }
        ReceiverStream::new(response)
    }

    /// Handles a keepalive: records which snapshots a receiver still wants, and returns those that do not exist.
    fn hold(&self, request: HoldRequest) -> Result<Vec<SnapshotId>, RejectionDetail> {
        let hold = HoldInput::try_from(request)
            .map_err(|error| (FetchRejectionReason::Malformed, error.to_string()))?;
        self.check_requesting(hold.cluster, hold.node, hold.store)?;
        let mut unknown = Vec::new();
        for id in hold.snapshots.into_iter().map(SnapshotId) {
            match self.store.outgoing(id) {
                Some(shard) => self.report(shard, id, 0, 0),
                None => unknown.push(id),
            }
        }
        Ok(unknown)
    }

    /// Errors if the requester is not a member of the cluster.
    fn check_requesting(
        &self,
        cluster: ClusterId,
        node: NodeId,
        store: StoreId,
    ) -> Result<(), RejectionDetail> {
        if cluster != self.cluster {
            let detail = "the requesting node belongs to another cluster".to_owned();
            return Err((FetchRejectionReason::OtherCluster, detail));
        }
        if self.resolver.membership(node) != Membership::Member(store) {
            let detail = format!("node ID {node} with store {store} is not a known member");
            return Err((FetchRejectionReason::UnknownStore, detail));
        }
        Ok(())
    }

    fn admit(
        &self,
        request: FetchRequest,
    ) -> Result<(FetchInput, ShardId, OwnedSemaphorePermit), RejectionDetail> {
        let fetch = FetchInput::try_from(request)
            .map_err(|error| (FetchRejectionReason::Malformed, error.to_string()))?;
        self.check_requesting(fetch.cluster, fetch.node, fetch.store)?;
        let id = SnapshotId(fetch.snapshot);
        let shard = self.store.outgoing(id).ok_or_else(|| unknown(id))?;
        // Report a receiver that waits for a free stream as alive, so that its snapshot is kept.
        self.report(shard, id, fetch.file, fetch.offset);
        match self.streams.clone().try_acquire_owned() {
            Ok(permit) => Ok((fetch, shard, permit)),
            Err(tokio::sync::TryAcquireError::NoPermits) => {
                let detail = format!(
                    "already sending {} snapshots, which is the limit",
                    self.limits.streams_max
                );
                Err((FetchRejectionReason::Busy, detail))
            }
            Err(tokio::sync::TryAcquireError::Closed) => {
                Err((FetchRejectionReason::NotReady, "the node is shutting down".to_owned()))
            }
        }
    }

    /// Reports to the shard that a receiver is alive and what it has, unless the last report was very recent.
    fn report(&self, shard: ShardId, id: SnapshotId, file: u32, offset: u64) {
        let mut reported = self.reported.lock();
        reported.retain(|_, at| at.elapsed() < PROGRESS_EVERY);
        if reported.contains_key(&id) {
            return;
        }
        reported.insert(id, Instant::now());
        drop(reported);
        self.reports.progress(shard, id, file, offset);
    }

    /// Waits until the rate limit allows this many bytes. All streams share the limit; no lock is held while waiting.
    async fn wait_for_rate(&self, bytes: u64) {
        let rate = Rate { per_second: self.limits.bytes_per_second, burst: BURST };
        let now = Instant::now().into_std();
        let wait = self.bucket.lock().take(rate, rate.time_for(bytes), now);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    fn chunk_bytes(&self) -> usize {
        let at_rate = self.limits.bytes_per_second / CHUNKS_PER_SECOND_MIN;
        let bytes = at_rate.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX as u64);
        usize::try_from(bytes).expect("bounded by the chunk size")
    }
}

struct ChunkStream {
    server: Arc<SnapshotServer>,
    shard: ShardId,
    fragments: mpsc::Sender<Outcome>,
    _permit: OwnedSemaphorePermit,
}

impl ChunkStream {
    async fn run(self, fetch: FetchInput) {
        let (id, shard) = (SnapshotId(fetch.snapshot), self.shard);
        info!(%shard, snapshot = %id, to = %fetch.node, file = fetch.file, offset = fetch.offset,
            "sending a snapshot");
        let mut closed = self.server.closed.subscribe();
        let outcome = tokio::select! {
            outcome = self.send_from(id, fetch.file, fetch.offset) => outcome,
            () = self.fragments.closed() => Err("the receiver disconnected".to_owned()),
            _ = closed.wait_for(|closed| *closed) => Err("the node is shutting down".to_owned()),
        };
        match outcome {
            Ok(bytes) => info!(%shard, snapshot = %id, bytes, "finished sending a snapshot"),
            Err(why) => info!(%shard, snapshot = %id, why, "stopped sending a snapshot"),
        }
    }

    /// Sends all data starting at this position; returns the number of bytes.
    async fn send_from(
        &self,
        id: SnapshotId,
        mut file: u32,
        mut offset: u64,
    ) -> Result<u64, String> {
        let server = &self.server;
        let mut sent = 0;
        loop {
            let (store, bytes_max) = (server.store.clone(), server.chunk_bytes());
            let is_first = sent == 0;
            let reading = tokio::task::spawn_blocking(move || {
                fail_point!("snapshot::serve_chunk");
                read_fragment(&store, id, file, offset, bytes_max, is_first)
            });
            let fragment = match reading.await.map_err(|error| error.to_string())? {
                Ok(Some(fragment)) => fragment,
                Ok(None) => {
                    // The final report must not be suppressed after a fast transfer.
                    server.reports.progress(self.shard, id, file, offset);
                    return Ok(sent);
                }
                Err(rejected) => {
                    let why = rejected.1.clone();
                    self.put(rejection(rejected)).await?;
                    return Err(why);
                }
            };
            let bytes = fragment.data.len() as u64;
            server.wait_for_rate(bytes).await;
            (file, offset) = (fragment.file, fragment.offset + bytes);
            self.put(FetchResponse { reply: Some(Reply::Chunk(fragment.into())) }).await?;
            server.report(self.shard, id, file, offset);
            sent += bytes;
        }
    }

    async fn put(&self, response: FetchResponse) -> Result<(), String> {
        match timeout(self.server.limits.stall_max, self.fragments.send(Ok(response))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err("the receiver disconnected".to_owned()),
            Err(_) => Err("the receiver stopped reading".to_owned()),
        }
    }
}

/// The chunk at a position, or the first chunk of the next file if the file ends there; `None` after the last file.
fn read_fragment(
    store: &SnapshotStore,
    id: SnapshotId,
    first_file: u32,
    first_offset: u64,
    bytes_max: usize,
    is_first: bool,
) -> Result<Option<Fragment>, RejectionDetail> {
    let (mut file, mut offset) = (first_file, first_offset);
    loop {
        let data = match store.read_chunk(id, file, offset, bytes_max) {
            Ok(data) => data,
            Err(SnapshotError::Unknown(_)) => return Err(unknown(id)),
            // An unknown file marks the end of the snapshot, unless it is the position that the receiver requested.
            Err(SnapshotError::UnknownFile { .. })
                if !is_first || (file, offset) != (first_file, first_offset) =>
            {
                return Ok(None);
            }
            Err(error) => return Err((FetchRejectionReason::Unreadable, error.to_string())),
        };
        if !data.is_empty() {
            let digest = hash::plain(&data);
            return Ok(Some(Fragment { file, offset, data: data.into(), digest }));
        }
        (file, offset) = (file + 1, 0);
    }
}

fn unknown(id: SnapshotId) -> RejectionDetail {
    (FetchRejectionReason::UnknownSnapshot, format!("snapshot {id} not found"))
}

/// A rejection as a response message.
fn rejection(text: RejectionDetail) -> FetchResponse {
    let (reason, detail) = text;
    let rejection = FetchRejection { reason: reason.into(), detail };
    FetchResponse { reply: Some(Reply::Rejection(rejection)) }
}

/// The internal `Snapshots` gRPC service.
pub struct SnapshotService(pub Arc<SnapshotServer>);

impl SnapshotService {
    /// Wraps the service for a server, with its message size limit.
    pub fn into_server(self) -> SnapshotsServer<SnapshotService> {
        SnapshotsServer::new(self).max_decoding_message_size(CHUNK_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl Snapshots for SnapshotService {
    type FetchStream = ReceiverStream<Outcome>;

    async fn fetch(
        &self,
        request: Request<FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        Ok(Response::new(self.0.open(request.into_inner())))
    }

    async fn hold(&self, request: Request<HoldRequest>) -> Result<Response<HoldResponse>, Status> {
        Ok(Response::new(match self.0.hold(request.into_inner()) {
            Ok(unknown) => {
                let unknown_ids = unknown.iter().map(|id| id.0.to_vec()).collect();
                HoldResponse { unknown_ids, rejection: None }
            }
            Err((reason, detail)) => {
                let rejection = FetchRejection { reason: reason.into(), detail };
                HoldResponse { unknown_ids: Vec::new(), rejection: Some(rejection) }
            }
        }))
    }
}
