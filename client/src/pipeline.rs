//! Write pipelining: multiplexes concurrent writes over one stream per leader node.
//!
//! The pipeline bounds the in-flight window and handles routing and retries for each write. Every attempt of a write
//! carries the same idempotency key. A failed condition is never reported as final while an earlier, unacknowledged
//! attempt may still commit.

pub(crate) mod in_flight;
mod link;

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ledger_proto::{method, v1};
use ledger_types::limits::{REQUEST_BYTES_MAX, STREAM_BYTES_MAX, STREAM_WRITES_MAX};
use ledger_types::{InvalidInput, Operation, VaultRef};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::error::ClientError;
use crate::transaction::{WriteAck, write_ack, write_request, write_result};
use crate::transport::Transport;
use crate::transport::attempt::Failure;
use crate::transport::nodes::Node;
use crate::transport::progress::{CallKind, CallResponse, Charge, Progress};
use link::Link;

/// Failures of writes to one vault within this interval count as one event, and are charged to the retry budget once.
const FAILURE_COALESCE_WINDOW: Duration = Duration::from_millis(10);
/// Maximum vaults whose last failure is tracked. The map is cleared when it is full.
const VAULTS_MAX: usize = 4_096;
/// How long writes fall back to unary calls after a node or a proxy rejects a stream.
const UNARY_FALLBACK_TIME: Duration = Duration::from_secs(10);

/// Limits for the writes in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PipelineOptions {
    /// Maximum in-flight writes across all nodes; at least 1.
    pub writes_max: usize,
    /// Approximate limit for the total size of in-flight writes in bytes. A larger write is sent alone.
    pub bytes_max: usize,
}

impl Default for PipelineOptions {
    /// The server's per-stream limits.
    fn default() -> PipelineOptions {
        PipelineOptions { writes_max: STREAM_WRITES_MAX, bytes_max: STREAM_BYTES_MAX }
    }
}

/// Writes many transactions to any vaults concurrently. Clones share the window and the streams. When the last one is
/// dropped, writes in progress still complete.
///
/// The order in which writes take effect is undefined: to order two writes, await the first.
#[derive(Clone, Debug)]
pub struct WritePipeline(Arc<OpenPipeline>);

/// A submitted write. Dropping this does not cancel the write; it only discards the outcome.
#[derive(Debug)]
pub struct PendingWrite {
    reply: oneshot::Receiver<Result<CallResponse<v1::WriteResponse>, ClientError>>,
}

/// State of a pipelined write, kept across retries.
#[derive(Debug)]
struct Entry {
    body: Bytes,
    progress: Box<Progress>,
    /// Deadline of the current attempt.
    until: Instant,
    reply: oneshot::Sender<Result<CallResponse<v1::WriteResponse>, ClientError>>,
    when_dropped: WhenDropped,
    _room: (OwnedSemaphorePermit, OwnedSemaphorePermit),
}

/// Cancellation policy for a write whose caller has stopped waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WhenDropped {
    Continue,
    /// The write is not retried, like a dropped unary call.
    Cancel,
}

/// State shared by the clones of a pipeline and its links.
#[derive(Debug)]
struct PipelineState {
    transport: Transport,
    bytes_max: usize,
    writes: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    links: Mutex<Links>,
    failures: Mutex<HashMap<VaultRef, Instant>>,
}

/// A pipeline's links (one write stream per node), by node address.
#[derive(Debug, Default)]
struct Links {
    links: HashMap<Arc<str>, Arc<Link>>,
    /// True once no more writes can be submitted.
    is_closed: bool,
    /// Writes use unary calls until this time.
    unary_until: Option<Instant>,
}

/// Closes the pipeline's links when the last handle is dropped.
#[derive(Debug)]
struct OpenPipeline {
    shared: Arc<PipelineState>,
}

impl Drop for OpenPipeline {
    fn drop(&mut self) {
        let mut links = self.shared.links.lock();
        links.is_closed = true;
        links.links.values().for_each(|link| link.close());
    }
}

impl WritePipeline {
    /// A pipeline whose writes have the transport's deadline.
    pub(crate) fn new(transport: Transport, options: PipelineOptions) -> WritePipeline {
        let bytes_max = options.bytes_max.clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        let writes_max = options.writes_max.clamp(1, Semaphore::MAX_PERMITS);
        let shared = Arc::new(PipelineState {
            transport,
            bytes_max,
            writes: Arc::new(Semaphore::new(writes_max)),
            bytes: Arc::new(Semaphore::new(bytes_max)),
            links: Mutex::default(),
            failures: Mutex::new(HashMap::new()),
        });
        WritePipeline(Arc::new(OpenPipeline { shared }))
    }

    /// Submits a transaction, waiting if the window is full. Its operations are applied atomically and in order. Fails
    /// without sending if the request is invalid.
    pub async fn submit(
        &self,
        vault: VaultRef,
        operations: Vec<Operation>,
    ) -> Result<PendingWrite, ClientError> {
        let client_id = self.0.shared.transport.identity().id();
        let body = write_request(client_id, vault, operations)?;
        self.submit_encoded(vault, body).await
    }

    /// Submits a pre-encoded `WriteRequest` for this vault. It must carry a unique idempotency key.
    pub async fn submit_encoded(
        &self,
        vault: VaultRef,
        body: Bytes,
    ) -> Result<PendingWrite, ClientError> {
        if body.len() > REQUEST_BYTES_MAX {
            let (field, len, max) = ("write", body.len(), REQUEST_BYTES_MAX);
            return Err(InvalidInput::TooLong { field, len, max }.into());
        }
        let shared = &self.0.shared;
        let weight = body.len().clamp(1, shared.bytes_max);
        let weight = u32::try_from(weight).expect("the window has at most 2^32 - 1 bytes");
        let never_closed = "the pipeline's semaphores are never closed";
        let write = shared.writes.clone().acquire_owned().await.expect(never_closed);
        let bytes = shared.bytes.clone().acquire_many_owned(weight).await.expect(never_closed);
        let progress = shared.transport.begin(CallKind::of(method::WRITE, Some(vault)));
        Ok(shared.send(body, progress, WhenDropped::Continue, (write, bytes)))
    }

    /// Submits an encoded write unless the window is full. It is not retried once its result is dropped.
    pub(crate) fn try_submit(&self, progress: Progress, body: Bytes) -> Option<PendingWrite> {
        let shared = &self.0.shared;
        if body.len() > REQUEST_BYTES_MAX {
            return None;
        }
        let weight = u32::try_from(body.len().clamp(1, shared.bytes_max)).ok()?;
        let write = shared.writes.clone().try_acquire_owned().ok()?;
        let bytes = shared.bytes.clone().try_acquire_many_owned(weight).ok()?;
        Some(shared.send(body, progress, WhenDropped::Cancel, (write, bytes)))
    }
}

impl Future for PendingWrite {
    type Output = Result<WriteAck, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.reply).poll(context).map(|reply| match reply {
            Ok(reply) => write_result(reply?, write_ack),
            Err(_) => Err(ClientError::OutcomeUnknown(Box::new(ClientError::RuntimeStopped))),
        })
    }
}

impl Entry {
    fn is_cancelled(&self) -> bool {
        self.when_dropped == WhenDropped::Cancel && self.reply.is_closed()
    }

    fn finish(self, outcome: Result<CallResponse<v1::WriteResponse>, ClientError>) {
        // The caller may have stopped waiting.
        let _ = self.reply.send(outcome);
    }

    fn complete(self, reply: v1::WriteResponse) {
        let earlier_may_commit = self.progress.may_have_happened;
        self.finish(Ok(CallResponse { reply, earlier_may_commit }));
    }
}

impl PipelineState {
    fn send(
        self: &Arc<Self>,
        body: Bytes,
        progress: Progress,
        when_dropped: WhenDropped,
        room: (OwnedSemaphorePermit, OwnedSemaphorePermit),
    ) -> PendingWrite {
        let (reply, response) = oneshot::channel();
        let (progress, until) = (Box::new(progress), Instant::now());
        self.dispatch(Entry { body, progress, until, reply, when_dropped, _room: room });
        PendingWrite { reply: response }
    }

    /// Sends a write to the next node to try, if there is time left.
    fn dispatch(self: &Arc<Self>, mut entry: Entry) {
        if entry.is_cancelled() {
            return;
        }
        if self.links.lock().unary_until.is_some_and(|until| Instant::now() < until) {
            return self.send_unary(entry);
        }
        let node = self.transport.choose(&mut entry.progress);
        match entry.progress.attempt_limit() {
            Ok(limit) => entry.until = Instant::now() + limit,
            Err(error) => return entry.finish(Err(error)),
        }
        let mut links = self.links.lock();
        if let Some(link) = links.links.get(node.address()) {
            match link.push(entry) {
                Ok(()) => return,
                // The link's task has exited, so create a new link.
                Err(returned) => entry = returned,
            }
        }
        let address = node.address().into();
        let link = Link::start(self.clone(), node, entry, links.is_closed);
        links.links.insert(address, link);
    }

    /// Temporarily switches to unary calls, and resends the writes of a stream that was rejected before it was read.
    fn fall_back_to_unary(self: &Arc<Self>, entries: impl Iterator<Item = Entry>) {
        self.links.lock().unary_until = Some(Instant::now() + UNARY_FALLBACK_TIME);
        entries.for_each(|entry| self.dispatch(entry));
    }

    fn send_unary(self: &Arc<Self>, mut entry: Entry) {
        let shared = self.clone();
        tokio::spawn(async move {
            let body = entry.body.clone();
            let call = shared.transport.resume(method::WRITE, &mut entry.progress, body);
            let outcome = tokio::select! {
                outcome = call => outcome,
                () = entry.reply.closed(), if entry.when_dropped == WhenDropped::Cancel => return,
            };
            entry.finish(outcome);
        });
    }

    /// Resends a write after a failed attempt, or reports its final outcome.
    fn failed(self: &Arc<Self>, mut entry: Entry, node: &Arc<Node>, failure: Failure) {
        let charge = self.charge(entry.progress.kind.route.vault());
        let (shared, node) = (self.clone(), node.clone());
        tokio::spawn(async move {
            let next =
                shared.transport.after_failure(&mut entry.progress, &node, failure, charge).await;
            match next {
                Ok(()) => shared.dispatch(entry),
                Err(error) => entry.finish(Err(error)),
            }
        });
    }

    /// Whether a failed write to this vault counts against shared retry state. When a leader fails, all in-flight
    /// writes fail together and should count only once.
    fn charge(&self, vault: Option<VaultRef>) -> Charge {
        let Some(vault) = vault else { return Charge::Full };
        let now = Instant::now();
        let mut failures = self.failures.lock();
        if failures
            .get(&vault)
            .is_some_and(|last| now.duration_since(*last) < FAILURE_COALESCE_WINDOW)
        {
            return Charge::Paid;
        }
        if failures.len() >= VAULTS_MAX {
            failures.clear();
        }
        failures.insert(vault, now);
        Charge::Full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pending_write_reports_stopped_runtime() {
        let (reply, response) = oneshot::channel();
        drop(reply);
        let error = PendingWrite { reply: response }.await.unwrap_err();
        assert!(error.outcome_unknown());
        let text = "the outcome is unknown: the async runtime shut down before the write completed";
        assert_eq!(error.to_string(), text);
    }
}
