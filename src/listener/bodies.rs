//! Request and response bodies with per-connection memory accounting.
//!
//! A request fails if its message does not arrive in time or if memory runs out. A response that may belong to an
//! executed write is never rejected.

use std::collections::VecDeque;
use std::future::Future as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http_body::{Body as HttpBody, Frame, SizeHint};
use ledger_proto::message_sums::ChecksumCheck;
use ledger_types::limits::REQUEST_BYTES_MAX;
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;

use super::connections::{HeldMemory, REQUEST_BYTES_MIN, RequestPermit};
use crate::error::Failure;

/// Each message is preceded by one byte for the compression flag and four for the length.
const FRAME_HEAD_BYTES: usize = 5;
/// Longest message that a node sends.
const NODE_MESSAGE_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX + 4096;
/// Responses up to this size are charged but never rejected. Responses to writes are smaller.
const UNMETERED_RESPONSE_BYTES: usize = 64 * 1024;

/// The incomplete message at the end of a body.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct PartialMessage {
    head: [u8; FRAME_HEAD_BYTES],
    head_bytes: usize,
    body: usize,
}

impl PartialMessage {
    /// Consumes the message's part of `data`. Returns its length, and whether the message is complete now.
    fn take(&mut self, data: &[u8]) -> (usize, bool) {
        let head = data.len().min(FRAME_HEAD_BYTES - self.head_bytes);
        self.head[self.head_bytes..][..head].copy_from_slice(&data[..head]);
        self.head_bytes += head;
        if self.head_bytes < FRAME_HEAD_BYTES {
            return (head, false);
        }
        let body = (data.len() - head).min(self.len() - self.body);
        self.body += body;
        let is_whole = self.body == self.len();
        if is_whole {
            *self = PartialMessage::default();
        }
        (head + body, is_whole)
    }

    /// The message length from its frame header; 0 until the header is complete.
    fn len(self) -> usize {
        let [_, len @ ..] = self.head;
        if self.head_bytes < FRAME_HEAD_BYTES { 0 } else { u32::from_be_bytes(len) as usize }
    }

    fn bytes(self) -> usize {
        self.head_bytes + self.body
    }
}

/// Timeouts for receiving a request's messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Arrival {
    /// One timeout for the whole body.
    Whole(Duration),
    /// Separate timeouts for each message.
    Each {
        /// Timeout from a message's first byte.
        message: Duration,
        /// Optional idle timeout between two messages.
        silence: Option<Duration>,
    },
}

/// The body of a request. Reserves memory for the incomplete message; the reader accounts for complete ones.
pub(crate) struct RequestBody {
    inner: Body,
    held: HeldMemory,
    arrival: Arrival,
    partial: PartialMessage,
    /// Checksum verifier; `None` if the messages have no checksums.
    check: Option<ChecksumCheck>,
    /// Data withheld until its last message is complete and checked.
    unchecked: VecDeque<Bytes>,
    /// Timer of the receive timeout, while one is running.
    timeout_timer: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    /// Wraps a request body to account for its memory. The request has already reserved its minimum.
    pub(crate) fn new(inner: Body, permit: &RequestPermit, arrival: Arrival) -> RequestBody {
        let (held, partial) = (permit.held().another(0), PartialMessage::default());
        let (check, unchecked) = (None, VecDeque::new());
        RequestBody { inner, held, arrival, partial, check, unchecked, timeout_timer: None }
    }

    /// Enables checksum verification: a message is passed on only after its checksum is verified.
    pub(crate) fn with_checksums(self) -> RequestBody {
        RequestBody { check: Some(ChecksumCheck::default()), ..self }
    }

    fn poll_time(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        let is_between = self.partial.bytes() == 0;
        let (time, failure) = match self.arrival {
            Arrival::Each { silence, .. } if is_between => match silence {
                Some(silence) => (silence, Failure::IdleStream),
                None => return Poll::Pending,
            },
            Arrival::Each { message: time, .. } | Arrival::Whole(time) => (time, Failure::Deadline),
        };
        // Most bodies arrive in one frame and need no timer.
        let timer = self.timeout_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(time)));
        ready!(timer.as_mut().poll(context));
        self.held.rejections().late.inc();
        Poll::Ready(failure.into())
    }

    /// Reserves memory for a chunk of the request body, and tracks its message boundaries. Errors if memory runs out or
    /// a message is corrupt.
    fn take(&mut self, data: &[u8]) -> Result<(), Status> {
        let before = self.partial.bytes();
        let bytes = (before + data.len()) as u64;
        if !self.held.try_resize(bytes.saturating_sub(REQUEST_BYTES_MIN)) {
            return Err(self.held.reject().into());
        }
        if !self.follow(data) {
            return Err(self.corrupt());
        }
        let is_same_message = before > 0 && self.partial.bytes() == before + data.len();
        if !matches!(self.arrival, Arrival::Whole(_)) && !is_same_message {
            self.timeout_timer = None;
        }
        Ok(())
    }

    /// Tracks message boundaries in `data`. Returns false if a message is corrupt.
    fn follow(&mut self, mut data: &[u8]) -> bool {
        while !data.is_empty() {
            let (taken, is_whole) = self.partial.take(data);
            if let Some(check) = &mut self.check {
                check.update(&data[..taken]);
                let is_too_long = self.partial.len() > NODE_MESSAGE_BYTES_MAX;
                if is_too_long || (is_whole && !check.is_whole()) {
                    return false;
                }
            }
            data.advance(taken);
        }
        true
    }

    fn corrupt(&self) -> Status {
        self.held.rejections().corrupt.inc();
        Failure::Corrupt.into()
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        loop {
            if this.partial.bytes() == 0
                && let Some(data) = this.unchecked.pop_front()
            {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            // The reader polls again only after it has consumed all complete messages.
            this.held.resize((this.partial.bytes() as u64).saturating_sub(REQUEST_BYTES_MIN));
            let frame = match Pin::new(&mut this.inner).poll_frame(context) {
                Poll::Pending => return this.poll_time(context).map(|status| Some(Err(status))),
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(None) if !this.unchecked.is_empty() => {
                    // The length of the last message was corrupted to a larger value.
                    this.unchecked.clear();
                    return Poll::Ready(Some(Err(this.corrupt())));
                }
                other => return other,
            };
            if let Some(Err(rejected)) = frame.data_ref().map(|data| this.take(data)) {
                return Poll::Ready(Some(Err(rejected)));
            }
            match frame.into_data() {
                Ok(data) if this.check.is_some() => this.unchecked.push_back(data),
                Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Err(other) => return Poll::Ready(Some(Ok(other))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.unchecked.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// The body of a response. Each chunk is charged until it is sent, since it stays in memory if the client does not
/// read.
pub(crate) struct MeteredResponseBody {
    inner: Body,
    permit: RequestPermit,
    is_over: bool,
}

impl MeteredResponseBody {
    /// Wraps a response body to account for its memory.
    pub(crate) fn new(inner: Body, permit: RequestPermit) -> MeteredResponseBody {
        MeteredResponseBody { inner, permit, is_over: false }
    }

    fn count(&mut self, data: Bytes) -> Frame<Bytes> {
        let held = self.permit.held();
        let mut fragment = held.another(0);
        let bytes = data.len() as u64;
        if data.len() <= UNMETERED_RESPONSE_BYTES {
            fragment.resize(bytes);
        } else if !fragment.try_resize(bytes) {
            self.is_over = true;
            return Frame::trailers(trailers(&held.reject().into()));
        }
        Frame::data(Bytes::from_owner(Fragment { data, _held: fragment }))
    }
}

/// Builds the trailers that end a response early.
pub(crate) fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("the node's own statuses are valid headers");
    trailers
}

/// A chunk of a response and the memory reserved for it.
struct Fragment {
    data: Bytes,
    _held: HeldMemory,
}

impl AsRef<[u8]> for Fragment {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl HttpBody for MeteredResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let Some(frame) = ready!(Pin::new(&mut self.inner).poll_frame(context)) else {
            return Poll::Ready(None);
        };
        let counted = frame.map(|frame| match frame.into_data() {
            Ok(data) => self.count(data),
            Err(other) => other,
        });
        Poll::Ready(Some(counted))
    }

    fn is_end_stream(&self) -> bool {
        self.is_over || self.inner.is_end_stream()
    }
}

#[cfg(test)]
mod tests;
