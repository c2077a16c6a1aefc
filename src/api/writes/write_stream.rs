//! `WriteStream`: pipelines writes on one stream. Each write gets a response when it is committed or rejected.
//!
//! A flow-control window limits the writes and bytes in flight, and the stream is not read while the window is full. A
//! write that this node can propose needs no task; one that must wait or be forwarded gets its own. Writes with
//! sequence numbers keep their order. The stream ends only after every write that was read has a response.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ledger_proto::convert::writes::WriteInput;
use ledger_proto::v1;
use ledger_shard::{CommandKind, ProposeOutcome};
use ledger_types::limits::{STREAM_IDLE_MS_MAX, STREAM_WRITES_MAX};
use ledger_types::{Dedup, VaultRef};
use prometheus::Histogram;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Sleep;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use super::write::{command_body, write_response};
use crate::api::service::{Api, DataStream};
use crate::context::Stage;
use crate::error::{Failure, of_transport};
use crate::listener::stream_permits::{ClientAddress, ResponseStream, StreamPermit};
use crate::listener::window::Window;
use crate::routing::{Call, Deadline, LEADER, Owner, SHARD};

/// Response stream of `WriteStream`.
pub(crate) type WriteResponses = ResponseStream<v1::WriteStreamResponse>;

/// How often a stream checks for expired deadlines, and whether the node is still serving.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long after its deadline a forwarded write may still finish.
const FORWARDED_GRACE: Duration = Duration::from_secs(1);
/// Maximum number of writes accepted before yielding to other tasks.
const ACCEPT_BATCH_MAX: usize = 64;
/// Capacity of the outcome queue: a full window, plus as many writes that have timed out.
const COMPLETIONS_MAX: usize = 2 * STREAM_WRITES_MAX;
/// Method path under which the request duration metric records these writes.
pub(crate) const METHOD: &str = "/ledger.v1.Ledger/WriteStream";

impl Api {
    pub(crate) async fn write_stream(
        &self,
        request: Request<Streaming<v1::WriteStreamRequest>>,
    ) -> Result<Response<WriteResponses>, Failure> {
        let (metadata, extensions, inbound) = request.into_parts();
        let call = Call::begin_stream(&self.slot, metadata, &extensions)?;
        let permit = self.data_stream(
            DataStream::Write,
            &call,
            ClientAddress::from_extensions(&extensions),
        )?;
        let window = Window::from_extensions(&extensions);
        Ok(Response::new(Box::pin(WriteStream::new(self.clone(), call, inbound, permit, window))))
    }
}

/// A write that was read and has no response yet.
struct InFlightWrite {
    correlation_id: u64,
    bytes: usize,
    began: Instant,
    deadline: Deadline,
    stage: WriteStage,
}

impl InFlightWrite {
    /// Returns true if the write has timed out. A forwarded write gets a grace period, since it almost always completes
    /// on its own.
    fn is_late(&self, now: Instant) -> bool {
        let wait_timeout = match self.stage {
            WriteStage::Forwarded { .. } => FORWARDED_GRACE,
            WriteStage::Proposed { .. } | WriteStage::Queued => Duration::ZERO,
        };
        self.deadline.is_past(now, wait_timeout)
    }
}

enum WriteStage {
    /// The write was proposed to a shard that this node leads.
    Proposed { owner: Owner, include_proof: bool },
    /// The write waits behind an earlier write of its client, or was not processed yet.
    Queued,
    /// The write was forwarded, or waits for a transient condition to clear.
    Forwarded { queue: Option<VaultRef> },
}

/// The outcome of a forwarded write.
type ForwardedOutcome = Result<Response<v1::WriteResponse>, Failure>;

struct WriteStream {
    api: Api,
    call: Call,
    /// Inbound request stream; `None` once it has ended or no more writes are accepted.
    inbound: Option<Streaming<v1::WriteStreamRequest>>,
    /// The error, if any, with which the stream ends after all responses are sent.
    ending: Option<Failure>,
    next_ticket: u64,
    in_flight: HashMap<u64, InFlightWrite>,
    window: Window,
    /// Per-vault queues of sequence-numbered writes that wait behind a forwarded write, to preserve their order.
    queues: HashMap<VaultRef, VecDeque<(u64, WriteInput)>>,
    forwarded: JoinSet<(u64, ForwardedOutcome)>,
    completed: mpsc::Receiver<(u64, ProposeOutcome)>,
    completions: mpsc::Sender<(u64, ProposeOutcome)>,
    responses: VecDeque<v1::WriteStreamResponse>,
    next_poll: Pin<Box<Sleep>>,
    /// Time of the last request or response.
    last_used: Instant,
    durations: Histogram,
    _place: StreamPermit,
}

impl WriteStream {
    fn new(
        api: Api,
        call: Call,
        inbound: Streaming<v1::WriteStreamRequest>,
        permit: StreamPermit,
        window: Window,
    ) -> WriteStream {
        let (completions, completed) = mpsc::channel(COMPLETIONS_MAX);
        let durations = call.context.metrics.durations[METHOD].clone();
        WriteStream {
            api,
            call,
            inbound: Some(inbound),
            ending: None,
            next_ticket: 0,
            in_flight: HashMap::new(),
            window,
            queues: HashMap::new(),
            forwarded: JoinSet::new(),
            completed,
            completions,
            responses: VecDeque::new(),
            next_poll: Box::pin(tokio::time::sleep(POLL_INTERVAL)),
            last_used: Instant::now(),
            durations,
            _place: permit,
        }
    }

    /// Accepts a write: validates it and starts it.
    fn accept(&mut self, message: v1::WriteStreamRequest) {
        let v1::WriteStreamRequest { correlation_id, timeout_ms, write } = message;
        let began = Instant::now();
        let deadline = Deadline::of_stream(timeout_ms);
        let missing = || Failure::field("write", "write is missing");
        let write = write.ok_or_else(missing);
        let write = write.and_then(|write| self.call.check_permission(&write).map(|()| write));
        let bytes = write.as_ref().map_or(0, v1::WriteRequest::encoded_len);
        let input = write.and_then(|write| WriteInput::try_from(write).map_err(Failure::from));
        let input = input.and_then(|input| self.call.check_client(&input.client).map(|()| input));
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        let stage = WriteStage::Queued;
        self.window.take(bytes);
        self.in_flight
            .insert(ticket, InFlightWrite { correlation_id, bytes, began, deadline, stage });
        match input {
            Ok(input) => self.start_in_order(ticket, input),
            Err(failure) => self.respond(ticket, Err(failure)),
        }
    }

    /// Starts a write, unless it has a sequence number and must queue behind forwarded writes to its vault.
    fn start_in_order(&mut self, ticket: u64, input: WriteInput) {
        if matches!(input.dedup, Dedup::Sequence(_))
            && let Some(queue) = self.queues.get_mut(&input.vault)
        {
            queue.push_back((ticket, input));
            return;
        }
        self.begin(ticket, input);
    }

    /// Proposes a write directly if that cannot block. Otherwise spawns a task that waits or forwards the write.
    fn begin(&mut self, ticket: u64, input: WriteInput) {
        let Some(waiting) = self.in_flight.get_mut(&ticket) else { return };
        let owner = self.call.local_owner(input.vault);
        if let Some(owner) = owner.filter(|owner| self.call.writable_row(*owner).is_ok()) {
            let include_proof = input.include_proof;
            waiting.stage = WriteStage::Proposed { owner, include_proof };
            let call = self.call.until(waiting.deadline);
            let completions = self.completions.clone();
            // Drop the outcome if the stream has ended, or if more writes have timed out than the queue holds.
            let completed = move |outcome| {
                let _ = completions.try_send((ticket, outcome));
            };
            let admitted = call.admit(input.vault, input.operations.len());
            let proposed = admitted.and_then(|()| {
                call.propose_then(owner, CommandKind::Write, &command_body(&input), completed)
            });
            if let Err(failure) = proposed {
                self.respond(ticket, Err(failure));
            }
            return;
        }
        let queue = matches!(input.dedup, Dedup::Sequence(_)).then_some(input.vault);
        if let Some(vault) = queue {
            self.queues.entry(vault).or_default();
        }
        waiting.stage = WriteStage::Forwarded { queue };
        let (api, call) = (self.api.clone(), self.call.until(waiting.deadline));
        self.forwarded.spawn(async move { (ticket, api.execute(&call, input).await) });
    }

    /// Continues with the queued writes of a vault until one has to be forwarded again.
    fn advance(&mut self, vault: VaultRef) {
        // The queue is removed first: a write that is proposed here does not create it again.
        let Some(mut queue) = self.queues.remove(&vault) else { return };
        while let Some((ticket, input)) = queue.pop_front() {
            self.begin(ticket, input);
            if let Some(current) = self.queues.get_mut(&vault) {
                current.append(&mut queue);
                return;
            }
        }
    }

    /// Queues the response to a write and frees its window space. Does nothing if the write already has a response.
    fn respond(&mut self, ticket: u64, outcome: Result<v1::WriteStreamResponse, Failure>) {
        let Some(ended) = self.in_flight.remove(&ticket) else { return };
        self.window.give_back(ended.bytes);
        self.last_used = Instant::now();
        self.durations.observe((self.last_used - ended.began).as_secs_f64());
        let mut response = outcome.unwrap_or_else(|failure| v1::WriteStreamResponse {
            result: Some(v1::write_stream_response::Result::Refusal(failure.into())),
            ..v1::WriteStreamResponse::default()
        });
        response.correlation_id = ended.correlation_id;
        self.responses.push_back(response);
    }

    /// Handles the outcome of a locally proposed write.
    fn finish(&mut self, ticket: u64, outcome: ProposeOutcome) {
        let Some(InFlightWrite { stage: WriteStage::Proposed { owner, include_proof }, .. }) =
            self.in_flight.get(&ticket)
        else {
            return;
        };
        let (owner, include_proof) = (*owner, *include_proof);
        let result = self.call.result_of(owner, outcome);
        let context = &self.call.context;
        let response =
            result.and_then(|result| write_response(context, owner.vault, result, include_proof));
        self.respond(ticket, response.map(plain));
    }

    fn finish_forwarded(&mut self, ticket: u64, outcome: ForwardedOutcome) {
        let queue = match self.in_flight.get(&ticket).map(|one| &one.stage) {
            Some(WriteStage::Forwarded { queue }) => *queue,
            _ => None,
        };
        self.respond(ticket, outcome.map(with_leader));
        if let Some(vault) = queue {
            self.advance(vault);
        }
    }

    /// Fails writes whose deadline has expired, and ends the stream if it is idle or the node is draining.
    fn check_deadlines(&mut self) {
        if self.api.slot.stage() >= Stage::Draining && self.inbound.take().is_some() {
            self.ending = Some(Failure::Draining);
        }
        let now = Instant::now();
        let is_idle = self.in_flight.is_empty() && self.last_used + idle_time() <= now;
        if is_idle && self.inbound.take().is_some() {
            self.call.context.metrics.idle_streams.inc();
            self.ending = Some(Failure::IdleStream);
        }
        let mut late: Vec<u64> = self
            .in_flight
            .iter()
            .filter(|(_, one)| one.is_late(now))
            .map(|(ticket, _)| *ticket)
            .collect();
        late.sort_unstable();
        for ticket in late {
            self.fail_expired(ticket);
        }
    }

    /// Fails a write whose deadline has expired. If it was proposed or forwarded, it may still be applied.
    fn fail_expired(&mut self, ticket: u64) {
        match self.in_flight.get(&ticket).map(|one| &one.stage) {
            Some(WriteStage::Queued) => self.respond(ticket, Err(Failure::Deadline)),
            Some(WriteStage::Forwarded { .. }) => {
                self.finish_forwarded(ticket, Err(Failure::OutcomeUnknown));
            }
            _ => self.respond(ticket, Err(Failure::OutcomeUnknown)),
        }
    }

    /// Polls local events: finished proposals, finished forwarded writes and the timer. Returns false if none was
    /// ready.
    fn poll_node(&mut self, context: &mut Context<'_>) -> bool {
        if let Poll::Ready(Some((ticket, outcome))) = self.completed.poll_recv(context) {
            self.finish(ticket, outcome);
            return true;
        }
        if let Poll::Ready(Some(joined)) = self.forwarded.poll_join_next(context) {
            // If a task panicked, its write times out.
            if let Ok((ticket, outcome)) = joined {
                self.finish_forwarded(ticket, outcome);
            }
            return true;
        }
        if self.next_poll.as_mut().poll(context).is_ready() {
            self.next_poll.as_mut().reset(tokio::time::Instant::now() + POLL_INTERVAL);
            self.check_deadlines();
            return true;
        }
        false
    }

    /// Polls the client's stream if the window has space. Returns false if neither a message nor the end was ready.
    fn poll_client(&mut self, context: &mut Context<'_>) -> bool {
        if !self.window.has_capacity() {
            return false;
        }
        let Some(inbound) = &mut self.inbound else { return false };
        match Pin::new(inbound).poll_next(context) {
            Poll::Pending => return false,
            Poll::Ready(Some(Ok(message))) => self.accept(message),
            Poll::Ready(Some(Err(status))) => {
                self.inbound = None;
                self.ending = of_transport(&status);
            }
            Poll::Ready(None) => self.inbound = None,
        }
        true
    }
}

impl Stream for WriteStream {
    type Item = Result<v1::WriteStreamResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        let mut taken = 0;
        loop {
            if let Some(response) = this.responses.pop_front() {
                return Poll::Ready(Some(Ok(response)));
            }
            if this.poll_node(context) {
                continue;
            }
            if this.poll_client(context) {
                taken += 1;
                if taken < ACCEPT_BATCH_MAX {
                    continue;
                }
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if this.inbound.is_none() && this.in_flight.is_empty() {
                let ending = this.ending.take();
                return Poll::Ready(ending.map(|failure| Err(failure.into())));
            }
            return Poll::Pending;
        }
    }
}

/// How long a stream may be idle. Tests use a shorter time.
pub(crate) fn idle_time() -> Duration {
    #[cfg(feature = "failpoints")]
    fail::fail_point!("stream::idle_time_ms", |time| {
        let time = time.and_then(|time| time.parse().ok()).expect("a time in milliseconds");
        Duration::from_millis(time)
    });
    Duration::from_millis(STREAM_IDLE_MS_MAX)
}

fn plain(response: v1::WriteResponse) -> v1::WriteStreamResponse {
    v1::WriteStreamResponse {
        result: Some(v1::write_stream_response::Result::Answer(response)),
        ..v1::WriteStreamResponse::default()
    }
}

/// Builds the stream response for a write that may have been forwarded, including the leader's address.
fn with_leader(response: Response<v1::WriteResponse>) -> v1::WriteStreamResponse {
    let text = |name| response.metadata().get(name).and_then(|value| value.to_str().ok());
    let leader_address = text(LEADER).map(str::to_owned);
    let shard = text(SHARD).and_then(|text| text.parse().ok());
    v1::WriteStreamResponse { leader_address, group: shard, ..plain(response.into_inner()) }
}
