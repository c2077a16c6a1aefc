//! Downloads one snapshot: streams its chunks into the staging area, and resumes after interruptions.
//!
//! The staging area verifies every byte, so the sender need not be trusted. A download is abandoned after repeated
//! corrupt chunks, or after a timeout without progress.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledger_proto::convert::ConvertError;
use ledger_proto::convert::snapshots::{CHUNK_BYTES_MAX, FetchInput, Fragment};
use ledger_proto::internal::fetch_response::Reply;
use ledger_proto::internal::{FetchRejection, FetchRejectionReason, FetchResponse};
use ledger_shard::{SnapshotError, SnapshotManifest, SnapshotStore, Staging};
use ledger_types::NodeId;
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio::time::{Instant, timeout};
use tonic::{Status, Streaming};
use tracing::{debug, info, warn};

use super::fail_point;
use super::fetch::Links;

/// Timeout for connecting, and for opening a stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// After this many rejected chunks, the sender's files are assumed to be corrupt.
const CHUNKS_REJECTED_MAX: u32 = 3;
/// Size of a message in addition to its chunk.
const OVERHEAD_BYTES: usize = 4096;

/// Why a fetch ended without a verified snapshot.
#[derive(Debug, Error)]
pub(super) enum FetchError {
    /// Another fetch replaced this one, or the node is shutting down.
    #[error("the fetch was cancelled")]
    Stopped,
    /// The sender rejected the request permanently.
    #[error("the sender rejected the request ({}): {}", .0.reason().as_str_name(), .0.detail)]
    Rejected(FetchRejection),
    /// No data arrived within the timeout.
    #[error("no data received for {seconds} s; last error: {last}")]
    Silent {
        /// Time since data last arrived, in whole seconds.
        seconds: u64,
        /// How the last attempt ended.
        last: LinkError,
    },
    /// The snapshot cannot be stored, or its content is invalid.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A task of the fetch panicked or was cancelled.
    #[error("the fetch task failed: {0}")]
    CutOff(#[from] JoinError),
}

/// Why a stream ended before the last byte.
#[derive(Debug, Error)]
pub(super) enum LinkError {
    #[error("the sender's address is unknown")]
    NoAddress,
    #[error("invalid address `{0}`")]
    BadAddress(String),
    #[error("failed to connect: {0}")]
    Connect(#[from] tonic::transport::Error),
    #[error("request timed out")]
    TimedOut,
    #[error("RPC failed: {}", .0.message())]
    Call(#[from] Status),
    #[error("the sender rejected the request ({}): {}", .0.reason().as_str_name(), .0.detail)]
    Rejected(FetchRejection),
    #[error("malformed response: {0}")]
    Malformed(#[from] ConvertError),
    #[error("invalid chunk: {0}")]
    Fragment(SnapshotError),
    #[error("the sender closed the stream")]
    Ended,
}

/// Why one attempt ended early.
enum AttemptError {
    /// The stream failed; a retry may succeed.
    Link(LinkError),
    /// The whole fetch has failed.
    Fetch(FetchError),
}

impl<E: Into<LinkError>> From<E> for AttemptError {
    fn from(error: E) -> AttemptError {
        AttemptError::Link(error.into())
    }
}

/// One snapshot being fetched.
pub(super) struct Download {
    links: Arc<Links>,
    manifest: Box<SnapshotManifest>,
    stopped: watch::Receiver<bool>,
    staging: Option<Staging>,
    /// When the last chunk was accepted.
    last_contact_at: Instant,
    /// Number of failed attempts since the last accepted chunk.
    failures: u32,
    chunks_rejected: u32,
    /// Bytes received so far, for progress reports.
    received_bytes: Arc<AtomicU64>,
}

impl Download {
    pub(super) fn new(
        links: Arc<Links>,
        manifest: Box<SnapshotManifest>,
        stopped: watch::Receiver<bool>,
        received_bytes: Arc<AtomicU64>,
    ) -> Download {
        Download {
            links,
            manifest,
            stopped,
            staging: None,
            last_contact_at: Instant::now(),
            failures: 0,
            chunks_rejected: 0,
            received_bytes,
        }
    }

    /// The manifest of the snapshot.
    pub(super) fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    /// Fetches and verifies the whole snapshot. A file that fails its final checksum, perhaps one left from before a
    /// restart, is fetched again.
    pub(super) async fn run(mut self, store: Arc<SnapshotStore>) -> Result<(), FetchError> {
        loop {
            match self.run_once(store.clone()).await {
                Err(FetchError::Snapshot(SnapshotError::FileDigest { .. }))
                    if self.chunks_rejected + 1 < CHUNKS_REJECTED_MAX =>
                {
                    self.chunks_rejected += 1;
                }
                outcome => return outcome,
            }
        }
    }

    async fn run_once(&mut self, store: Arc<SnapshotStore>) -> Result<(), FetchError> {
        let manifest = self.manifest.clone();
        let opening = tokio::task::spawn_blocking(move || {
            fail_point!("snapshot::fetch_begin");
            store.receive(&manifest)
        });
        self.staging = Some(opening.await??);
        self.count_received();
        while let Some((file, offset)) = self.position() {
            self.report_resumed(file, offset);
            match self.attempt(file, offset).await {
                Ok(()) => {}
                Err(AttemptError::Fetch(error)) => return Err(error),
                Err(AttemptError::Link(error)) => self.classify(error).await?,
            }
        }
        let staging = self.staging.take().expect("the staging comes back from every write");
        if *self.stopped.borrow() {
            return Err(FetchError::Stopped);
        }
        let finishing = tokio::task::spawn_blocking(move || {
            fail_point!("snapshot::fetch_done");
            staging.finish()
        });
        finishing.await??;
        if *self.stopped.borrow() { Err(FetchError::Stopped) } else { Ok(()) }
    }

    /// Position of the next missing byte.
    fn position(&self) -> Option<(u32, u64)> {
        self.staging.as_ref().expect("the staging comes back from every write").next()
    }

    /// Bytes of the snapshot before this position.
    fn bytes_before(&self, file: u32, offset: u64) -> u64 {
        let before = self.manifest.files.iter().take(file as usize).map(|file| file.bytes);
        before.sum::<u64>() + offset
    }

    fn count_received(&self) {
        let bytes = self
            .position()
            .map_or(self.manifest.bytes(), |(file, offset)| self.bytes_before(file, offset));
        self.received_bytes.store(bytes, Ordering::Relaxed);
    }

    fn report_resumed(&self, file: u32, offset: u64) {
        let byte = self.bytes_before(file, offset);
        if byte > 0 || self.failures > 0 {
            info!(shard = %self.manifest.shard, snapshot = %self.manifest.id, byte,
                attempt = self.failures, "resuming snapshot fetch");
        }
    }

    /// Fails the fetch, or backs off before the next attempt.
    async fn classify(&mut self, error: LinkError) -> Result<(), FetchError> {
        if let LinkError::Rejected(rejection) = &error {
            match rejection.reason() {
                // No later attempt can succeed. A sender whose metadata is stale may not know this node yet.
                FetchRejectionReason::OtherCluster
                | FetchRejectionReason::UnknownSnapshot
                | FetchRejectionReason::Malformed => {
                    return Err(FetchError::Rejected(rejection.clone()));
                }
                // The sender is alive, but busy with other receivers.
                FetchRejectionReason::Busy => self.last_contact_at = Instant::now(),
                _ => {}
            }
        }
        if let LinkError::Fragment(rejected) = error {
            self.chunks_rejected += 1;
            if !is_senders_fault(&rejected) || self.chunks_rejected >= CHUNKS_REJECTED_MAX {
                return Err(rejected.into());
            }
            warn!(shard = %self.manifest.shard, error = %rejected, "rejected snapshot chunk");
        } else {
            debug!(shard = %self.manifest.shard, %error, "snapshot stream failed");
            if self.last_contact_at.elapsed() >= self.links.limits.silence_max {
                let seconds = self.last_contact_at.elapsed().as_secs();
                return Err(FetchError::Silent { seconds, last: error });
            }
        }
        let pause = self.links.limits.backoff.delay_with_jitter(self.failures, rand::random());
        self.failures += 1;
        self.unless_stopped(tokio::time::sleep(pause)).await
    }

    /// Opens one stream and accepts chunks until the snapshot is complete.
    async fn attempt(&mut self, file: u32, offset: u64) -> Result<(), AttemptError> {
        let links = self.links.clone();
        let (requesting, snapshot) = (links.requesting, self.manifest.id.0);
        let (cluster, node, store) = (requesting.cluster, requesting.node, requesting.store);
        let fetch = FetchInput { cluster, node, store, snapshot, file, offset };
        let opening = timeout(CONNECT_TIMEOUT, open(&links, self.manifest.sender.node, fetch));
        let opened = self.unless_stopped(opening).await.map_err(AttemptError::Fetch)?;
        let mut responses = opened.map_err(|_| LinkError::TimedOut)??;
        loop {
            let next = timeout(links.limits.chunk_wait_max, responses.message());
            let next = self.unless_stopped(next).await.map_err(AttemptError::Fetch)?;
            let response = next.map_err(|_| LinkError::TimedOut)??;
            self.take(chunk_of(response)?).await?;
            if self.position().is_none() {
                return Ok(());
            }
        }
    }

    /// Writes a chunk to the staging area.
    async fn take(&mut self, fragment: Fragment) -> Result<(), AttemptError> {
        let mut staging = self.staging.take().expect("the staging comes back from every write");
        let writing = tokio::task::spawn_blocking(move || {
            fail_point!("snapshot::fetch_chunk");
            let Fragment { file, offset, data, digest } = fragment;
            let outcome = staging.write(file, offset, &data, &digest);
            (staging, outcome)
        });
        let (staging, outcome) =
            writing.await.map_err(|error| AttemptError::Fetch(error.into()))?;
        self.staging = Some(staging);
        outcome.map_err(LinkError::Fragment)?;
        self.count_received();
        self.last_contact_at = Instant::now();
        self.failures = 0;
        Ok(())
    }

    /// Awaits network I/O, unless the fetch is cancelled. Work on the staging area is never cancelled, because the
    /// shard's next fetch writes to the same files.
    async fn unless_stopped<F: Future>(&mut self, work: F) -> Result<F::Output, FetchError> {
        tokio::select! {
            output = work => Ok(output),
            // If the fetcher was dropped, the fetch stops as well.
            _ = self.stopped.wait_for(|stopped| *stopped) => Err(FetchError::Stopped),
        }
    }
}

/// True if the error was caused by the received data, so that fetching it again may succeed.
fn is_senders_fault(error: &SnapshotError) -> bool {
    matches!(
        error,
        SnapshotError::ChunkDigest { .. }
            | SnapshotError::ChunkLength { .. }
            | SnapshotError::FileDigest { .. }
            | SnapshotError::UnexpectedOffset { .. }
    )
}

async fn open(
    links: &Links,
    sender: NodeId,
    fetch: FetchInput,
) -> Result<Streaming<FetchResponse>, LinkError> {
    let client = links.connect(sender).await?;
    let mut client = client.max_decoding_message_size(CHUNK_BYTES_MAX + OVERHEAD_BYTES);
    Ok(client.fetch(tonic::Request::new(fetch.into())).await?.into_inner())
}

fn chunk_of(response: Option<FetchResponse>) -> Result<Fragment, LinkError> {
    match response.ok_or(LinkError::Ended)?.reply {
        Some(Reply::Chunk(chunk)) => Ok(Fragment::try_from(chunk)?),
        Some(Reply::Rejection(rejection)) => Err(LinkError::Rejected(rejection)),
        None => Err(ConvertError::Missing { field: "answer" }.into()),
    }
}
