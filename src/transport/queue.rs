//! The bounded send queue of one lane to one peer, and the stream that batches its messages into frames.
//!
//! Pushing runs on the driver's thread, so it takes only a short lock and drops the message if the queue is full.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use ledger_proto::internal::{self, Frame};
use ledger_shard::{RaftMessage, message_checksum};
use ledger_types::StoreId;
use parking_lot::Mutex;
use tokio_stream::Stream;

use crate::membership::metrics::add;
use crate::membership::{FRAME_MESSAGES_MAX, MESSAGE_BYTES_MAX, PeerMetrics};

/// Bytes charged per message in addition to its payload.
const OVERHEAD_BYTES: usize = 64;
/// A frame is closed at this size in bytes.
const FRAME_BYTES: usize = 1024 * 1024;
/// A frame is closed at this number of messages.
const FRAME_MESSAGES: usize = 4096;
/// Largest payload that fits into a frame.
const PAYLOAD_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 64 * 1024;

const _: () = assert!(
    FRAME_MESSAGES <= FRAME_MESSAGES_MAX,
    "outgoing frames must be within the receiver's limit"
);
const _: () = assert!(FRAME_BYTES + FRAME_MESSAGES * OVERHEAD_BYTES < MESSAGE_BYTES_MAX);

/// The result of enqueuing a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PushOutcome {
    Queued,
    /// The message was dropped. `first` is true for the first drop since the queue last had space.
    Dropped {
        first: bool,
    },
}

#[derive(Default)]
struct QueueState {
    messages: VecDeque<RaftMessage>,
    bytes: usize,
    waker: Option<Waker>,
    /// Number of the latest stream; only that one may take messages.
    stream: u64,
    is_overflowing: bool,
}

pub(crate) struct LaneQueue {
    inner: Mutex<QueueState>,
    bytes_max: usize,
}

impl LaneQueue {
    pub(crate) fn new(bytes_max: usize) -> Arc<LaneQueue> {
        Arc::new(LaneQueue { inner: Mutex::default(), bytes_max })
    }

    /// Adds a message if it fits. Does not wake the stream: call [`LaneQueue::wake`] after the last message.
    pub(crate) fn push(&self, message: RaftMessage) -> PushOutcome {
        let bytes = message.payload.len() + OVERHEAD_BYTES;
        let mut inner = self.inner.lock();
        if message.payload.len() > PAYLOAD_BYTES_MAX || inner.bytes + bytes > self.bytes_max {
            let first = !std::mem::replace(&mut inner.is_overflowing, true);
            return PushOutcome::Dropped { first };
        }
        inner.bytes += bytes;
        inner.messages.push_back(message);
        PushOutcome::Queued
    }

    /// Wakes the task that waits for messages.
    pub(crate) fn wake(&self) {
        let waker = self.inner.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits until there are messages. Call only while no stream is open.
    pub(crate) async fn nonempty(&self) {
        std::future::poll_fn(|context| {
            let mut inner = self.inner.lock();
            if inner.messages.is_empty() {
                inner.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Ends the open stream and drops the queued messages; returns how many.
    pub(crate) fn clear(&self) -> usize {
        let mut inner = self.inner.lock();
        inner.stream += 1;
        inner.bytes = 0;
        inner.is_overflowing = false;
        let dropped = std::mem::take(&mut inner.messages).len();
        let waker = inner.waker.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
        dropped
    }

    /// Opens a stream of frames that begins with `first`. Ends the previous stream.
    pub(crate) fn open(
        self: &Arc<LaneQueue>,
        first: Frame,
        clock: Instant,
        metrics: Arc<PeerMetrics>,
    ) -> FrameStream {
        let mut inner = self.inner.lock();
        inner.stream += 1;
        let stream = inner.stream;
        drop(inner);
        let store = first.sender_store.clone();
        let queue = self.clone();
        FrameStream { queue, stream, sequence: 0, first: Some(first), store, clock, metrics }
    }
}

/// Packs all queued messages into frames whenever the connection can take one.
pub(crate) struct FrameStream {
    queue: Arc<LaneQueue>,
    stream: u64,
    sequence: u64,
    first: Option<Frame>,
    store: Vec<u8>,
    clock: Instant,
    metrics: Arc<PeerMetrics>,
}

impl FrameStream {
    /// Takes as many messages as fit into a frame; `Err` if a later stream has replaced this one.
    fn take(&self, context: &Context<'_>) -> Result<Option<Vec<RaftMessage>>, ()> {
        let mut inner = self.queue.inner.lock();
        if inner.stream != self.stream {
            return Err(());
        }
        if inner.messages.is_empty() {
            inner.waker = Some(context.waker().clone());
            return Ok(None);
        }
        let mut bytes = 0;
        let mut count = 0;
        for message in inner.messages.iter().take(FRAME_MESSAGES) {
            let more = message.payload.len() + OVERHEAD_BYTES;
            if count > 0 && bytes + more > FRAME_BYTES {
                break;
            }
            bytes += more;
            count += 1;
        }
        inner.bytes -= bytes;
        if inner.bytes <= self.queue.bytes_max / 2 {
            inner.is_overflowing = false;
        }
        if count == inner.messages.len() {
            return Ok(Some(std::mem::take(&mut inner.messages).into()));
        }
        Ok(Some(inner.messages.drain(..count).collect()))
    }

    fn stamp(&mut self, frame: &mut Frame) {
        self.sequence += 1;
        frame.sequence = self.sequence;
        let elapsed = self.clock.elapsed().as_nanos();
        frame.sent_at_ns = u64::try_from(elapsed).unwrap_or(u64::MAX);
        add(&self.metrics.frames_out, 1);
    }
}

impl Stream for FrameStream {
    type Item = Frame;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Frame>> {
        let stream = self.get_mut();
        if let Some(mut first) = stream.first.take() {
            stream.stamp(&mut first);
            return Poll::Ready(Some(first));
        }
        let messages = match stream.take(context) {
            Ok(Some(messages)) => messages,
            Ok(None) => return Poll::Pending,
            Err(()) => return Poll::Ready(None),
        };
        let bytes: usize = messages.iter().map(|message| message.payload.len()).sum();
        add(&stream.metrics.messages_out, messages.len() as u64);
        add(&stream.metrics.bytes_out, bytes as u64);
        let mut frame = Frame {
            sender_store: stream.store.clone(),
            messages: messages.into_iter().map(wire_message).collect(),
            ..Frame::default()
        };
        stream.stamp(&mut frame);
        Poll::Ready(Some(frame))
    }
}

fn wire_message(message: RaftMessage) -> internal::GroupMessage {
    let checksum = Some(message_checksum(&message));
    internal::GroupMessage {
        group: message.shard.0,
        from_incarnation: message.from.0,
        to_incarnation: message.to.0,
        payload: Bytes::from(message.payload),
        log_floor: message.log_floor,
        commit: message.commit,
        is_catching_up: message.is_catching_up,
        checksum,
    }
}

/// The first frame of a stream, which names its sender and lane.
pub(crate) fn first_frame(
    store: StoreId,
    lane: internal::Lane,
    identity: internal::PeerIdentity,
) -> Frame {
    Frame {
        sender_store: store.0.to_vec(),
        lane: lane.into(),
        identity: Some(identity),
        ..Frame::default()
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::{ReplicaId, ShardId};

    use super::*;

    fn message(shard: u64, bytes: usize) -> RaftMessage {
        let (from, to) = (ReplicaId(1), ReplicaId(2));
        let (shard, payload) = (ShardId(shard), vec![7; bytes]);
        RaftMessage { shard, from, to, payload, log_floor: 0, commit: 0, is_catching_up: false }
    }

    fn open(queue: &Arc<LaneQueue>) -> FrameStream {
        let identity = internal::PeerIdentity::default();
        let first = first_frame(StoreId([1; 16]), internal::Lane::Data, identity);
        let mut stream = queue.open(first, Instant::now(), Arc::default());
        let frame = poll(&mut stream).expect("the first frame is ready").expect("and there");
        assert_eq!((frame.sequence, frame.messages.len()), (1, 0));
        stream
    }

    fn poll(stream: &mut FrameStream) -> Option<Option<Frame>> {
        let mut context = Context::from_waker(Waker::noop());
        match Pin::new(stream).poll_next(&mut context) {
            Poll::Ready(item) => Some(item),
            Poll::Pending => None,
        }
    }

    #[test]
    fn queued_messages_are_batched_in_order() {
        let queue = LaneQueue::new(1 << 20);
        let mut stream = open(&queue);
        assert!(poll(&mut stream).is_none());
        for shard in 0..100 {
            assert_eq!(queue.push(message(shard, 10)), PushOutcome::Queued);
        }
        let frame = poll(&mut stream).expect("ready").expect("a frame");
        assert_eq!(frame.sequence, 2);
        let shards: Vec<u64> = frame.messages.iter().map(|message| message.group).collect();
        assert_eq!(shards, (0..100).collect::<Vec<_>>());
        assert!(poll(&mut stream).is_none());
    }

    #[test]
    fn frame_size_is_bounded_except_for_single_large_message() {
        let queue = LaneQueue::new(64 << 20);
        let mut stream = open(&queue);
        for _ in 0..3 {
            queue.push(message(1, 400 * 1024));
        }
        queue.push(message(2, 3 * 1024 * 1024));
        queue.push(message(3, 1));
        let counts: Vec<usize> =
            std::iter::from_fn(|| poll(&mut stream).flatten().map(|f| f.messages.len())).collect();
        assert_eq!(counts, [2, 1, 1, 1]);
        assert_eq!(queue.inner.lock().bytes, 0);
        for _ in 0..=FRAME_MESSAGES {
            queue.push(message(1, 0));
        }
        let frame = poll(&mut stream).flatten().expect("a frame");
        assert_eq!(frame.messages.len(), FRAME_MESSAGES);
    }

    #[test]
    fn full_queue_drops_and_reports_once_until_drained() {
        let queue = LaneQueue::new(1000);
        let mut stream = open(&queue);
        assert_eq!(queue.push(message(1, 900)), PushOutcome::Queued);
        assert_eq!(queue.push(message(1, 900)), PushOutcome::Dropped { first: true });
        assert_eq!(queue.push(message(1, 900)), PushOutcome::Dropped { first: false });
        assert!(poll(&mut stream).flatten().is_some());
        assert_eq!(queue.push(message(1, 900)), PushOutcome::Queued);
        assert_eq!(queue.push(message(1, 900)), PushOutcome::Dropped { first: true });
        let oversized = LaneQueue::new(usize::MAX / 2);
        let larger_than_a_frame = message(1, PAYLOAD_BYTES_MAX + 1);
        assert_eq!(oversized.push(larger_than_a_frame), PushOutcome::Dropped { first: true });
    }

    #[test]
    fn replaced_stream_ends_without_taking_messages() {
        let queue = LaneQueue::new(1000);
        let mut earlier = open(&queue);
        let mut later = open(&queue);
        queue.push(message(1, 1));
        assert_eq!(poll(&mut earlier), Some(None));
        assert!(poll(&mut later).flatten().is_some());
        queue.push(message(1, 1));
        assert_eq!(queue.clear(), 1);
        assert_eq!(poll(&mut later), Some(None));
    }
}
