//! The write stream to one node, with its queued and in-flight writes.
//!
//! Responses are matched to writes by correlation ID. When a stream ends, a write that was still queued cannot have
//! been executed, while an unacknowledged one may have been. The link only reports which case applies; the pipeline
//! decides whether to retry.

use std::collections::{HashMap, VecDeque};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ledger_proto::v1::write_stream_response::Result as StreamResult;
use ledger_proto::{method, v1};
use ledger_types::ShardId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;
use tokio_stream::Stream;
use tonic::{Code, Status};

use super::{Entry, PipelineState};
use crate::error::ServerError;
use crate::transport::attempt::Failure;
use crate::transport::nodes::Node;

/// How often a link checks for timed-out attempts, and whether it is still needed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A stream without traffic for this long is closed; the next write opens another.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// A stream request with an already encoded write. On the wire it is identical to [`v1::WriteStreamRequest`].
#[derive(Clone, PartialEq, prost::Message)]
struct EncodedWrite {
    #[prost(uint64, tag = "1")]
    correlation_id: u64,
    #[prost(uint64, tag = "2")]
    timeout_ms: u64,
    #[prost(bytes = "bytes", tag = "3")]
    write: Bytes,
}

/// The write stream to one node, with its pending writes.
#[derive(Debug)]
pub(super) struct Link {
    state: Mutex<State>,
    /// Notified when a write is queued while no stream is open, and when the pipeline closes.
    woken: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<Entry>,
    in_flight: HashMap<u64, Entry>,
    next_id: u64,
    /// Generation of the current stream. Prevents a stale stream from dequeuing writes.
    stream: u64,
    /// Waker of the open stream's transport, woken when a write is queued.
    sender: Option<Waker>,
    /// True once the open stream is half-closed and accepts no more writes.
    is_ending: bool,
    /// No more writes will be submitted.
    is_closed: bool,
    /// True once the link's task has exited; another link must be created.
    is_over: bool,
}

impl Link {
    /// Creates a link to the node, queues its first write, and spawns its task.
    pub(super) fn start(
        shared: Arc<PipelineState>,
        node: Arc<Node>,
        first: Entry,
        is_closed: bool,
    ) -> Arc<Link> {
        let waiting = VecDeque::from([first]);
        let state = State { waiting, is_closed, ..State::default() };
        let link = Arc::new(Link { state: Mutex::new(state), woken: Notify::new() });
        tokio::spawn(serve(LinkGuard(link.clone()), shared, node));
        link
    }

    /// Queues a write. Returns it if the link has ended.
    pub(super) fn push(&self, entry: Entry) -> Result<(), Entry> {
        let mut state = self.state.lock();
        if state.is_over {
            return Err(entry);
        }
        state.waiting.push_back(entry);
        let sender = state.sender.take();
        drop(state);
        match sender {
            Some(sender) => sender.wake(),
            None => self.woken.notify_one(),
        }
        Ok(())
    }

    /// Ends the link once no writes are in progress on it.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.woken.notify_one();
    }

    /// Waits until a write is queued. Returns false if the link ended first.
    async fn has_work(&self) -> bool {
        loop {
            {
                let mut state = self.state.lock();
                if !state.waiting.is_empty() {
                    return true;
                }
                if state.is_closed {
                    state.is_over = true;
                    return false;
                }
            }
            self.woken.notified().await;
        }
    }

    /// Half-closes the stream: in-flight writes still get responses, and queued ones use the next stream.
    fn end_stream(&self) {
        let mut state = self.state.lock();
        state.is_ending = true;
        let sender = state.sender.take();
        drop(state);
        if let Some(sender) = sender {
            sender.wake();
        }
    }

    /// Removes and returns the writes whose attempt has timed out: sent writes first, then queued ones.
    fn take_timed_out(&self, now: Instant) -> (Vec<Entry>, Vec<Entry>) {
        let mut state = self.state.lock();
        let sent = state.in_flight.extract_if(|_, entry| entry.until <= now);
        let sent = sent.map(|(_, entry)| entry).collect();
        let (late, waiting) =
            std::mem::take(&mut state.waiting).into_iter().partition(|entry| entry.until <= now);
        state.waiting = waiting;
        (sent, Vec::from(late))
    }

    /// Removes and returns all sent and queued writes of a stream that has ended.
    fn take_all(&self) -> (Vec<Entry>, Vec<Entry>) {
        let mut state = self.state.lock();
        (state.is_ending, state.sender) = (false, None);
        state.stream += 1;
        let sent = state.in_flight.drain().map(|(_, entry)| entry).collect();
        (sent, state.waiting.drain(..).collect())
    }

    fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.waiting.is_empty() && state.in_flight.is_empty()
    }

    fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }
}

/// The requests of one stream, polled by the transport.
struct Requests {
    link: Arc<Link>,
    stream: u64,
}

impl Stream for Requests {
    type Item = EncodedWrite;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<EncodedWrite>> {
        let mut state = self.link.state.lock();
        if state.is_ending || state.stream != self.stream {
            return Poll::Ready(None);
        }
        while state.waiting.pop_front_if(|entry| entry.is_cancelled()).is_some() {}
        let Some(entry) = state.waiting.pop_front() else {
            state.sender = Some(context.waker().clone());
            return Poll::Pending;
        };
        let left = entry.until.saturating_duration_since(Instant::now());
        let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1);
        let correlation_id = state.next_id;
        state.next_id += 1;
        let write = entry.body.clone();
        state.in_flight.insert(correlation_id, entry);
        Poll::Ready(Some(EncodedWrite { correlation_id, timeout_ms, write }))
    }
}

/// Ends a link when its task is dropped with its runtime. Otherwise writes from other runtimes would wait forever.
struct LinkGuard(Arc<Link>);

impl Drop for LinkGuard {
    fn drop(&mut self) {
        self.0.state.lock().is_over = true;
        self.0.take_all();
    }
}

/// Opens a stream whenever a write waits, and drives it until it ends.
async fn serve(guard: LinkGuard, shared: Arc<PipelineState>, node: Arc<Node>) {
    let link = &guard.0;
    while link.has_work().await {
        let ended = one_stream(link, &shared, &node).await;
        let (sent, waiting) = link.take_all();
        match ended {
            Ok(()) => {
                for entry in sent {
                    let failure = Failure::Broken("stream ended without a response".to_owned());
                    shared.failed(entry, &node, failure);
                }
                for entry in waiting {
                    shared.dispatch(entry);
                }
            }
            Err(StreamError::Rejected) => {
                shared.fall_back_to_unary(sent.into_iter().chain(waiting))
            }
            Err(StreamError::Failed(status)) => {
                for entry in sent {
                    shared.failed(entry, &node, Failure::from_status(&status));
                }
                for entry in waiting {
                    let failure = Failure::from_status(&status).before_sending();
                    shared.failed(entry, &node, failure);
                }
            }
        }
    }
}

/// Why a stream ended early.
enum StreamError {
    /// The node is at its stream limit, or a proxy does not route the method. No write was read.
    Rejected,
    Failed(Status),
}

impl StreamError {
    fn of_opening(status: Status) -> StreamError {
        let is_rejection = matches!(Failure::from_status(&status), Failure::Rejected(_));
        match status.code() {
            Code::ResourceExhausted | Code::Unimplemented if is_rejection => StreamError::Rejected,
            _ => StreamError::Failed(status),
        }
    }
}

/// Opens one stream and drives it until it ends.
async fn one_stream(
    link: &Arc<Link>,
    shared: &Arc<PipelineState>,
    node: &Arc<Node>,
) -> Result<(), StreamError> {
    let requests = Requests { link: link.clone(), stream: link.state.lock().stream };
    let opening = node.exchange(method::WRITE_STREAM, requests);
    let mut opening = pin!(opening);
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut replies = loop {
        tokio::select! {
            opened = &mut opening => break opened.map_err(StreamError::of_opening)?.into_inner(),
            _ = ticker.tick() => {
                fail_timed_out(link, shared, node);
                // All writes have timed out, so the stream is no longer needed.
                if link.is_idle() {
                    return Ok(());
                }
            }
        }
    };
    shared.transport.nodes().record_response(node);
    let mut last_used = Instant::now();
    loop {
        tokio::select! {
            message = replies.message() => match message.map_err(StreamError::Failed)? {
                Some(message) => handle_response(message, link, shared, node),
                None => return Ok(()),
            },
            _ = ticker.tick() => {
                fail_timed_out(link, shared, node);
                if !link.is_idle() {
                    last_used = Instant::now();
                } else if link.is_closed() || last_used.elapsed() >= IDLE_MAX {
                    link.end_stream();
                }
            }
        }
    }
}

/// Processes one response.
fn handle_response(
    message: v1::WriteStreamResponse,
    link: &Link,
    shared: &Arc<PipelineState>,
    node: &Arc<Node>,
) {
    let entry = link.state.lock().in_flight.remove(&message.correlation_id);
    // The response to a timed-out attempt may still arrive.
    let Some(entry) = entry else { return };
    if message.leader_address.is_some() || message.group.is_some() {
        let shard = message.group.map(ShardId);
        let route = entry.progress.kind.route;
        shared.transport.leaders().learn(route, shard, message.leader_address.as_deref());
    }
    match message.result {
        Some(StreamResult::Answer(reply)) => entry.complete(reply),
        Some(StreamResult::Refusal(rejection)) => {
            shared.failed(entry, node, Failure::rejected(ServerError::from_rejection(rejection)));
        }
        None => {
            shared.failed(entry, node, Failure::Broken("received an empty response".to_owned()))
        }
    }
}

/// Fails the attempts that have timed out.
fn fail_timed_out(link: &Link, shared: &Arc<PipelineState>, node: &Arc<Node>) {
    let (sent, waiting) = link.take_timed_out(Instant::now());
    for entry in sent {
        shared.failed(entry, node, Failure::TimedOut);
    }
    for entry in waiting {
        shared.failed(entry, node, Failure::TimedOut.before_sending());
    }
}
