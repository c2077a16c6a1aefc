//! `ImportBulk`: writes numbered chunks into one vault, each exactly once, and reports the progress.
//!
//! Each chunk is a write by the import's client ID, with the chunk number as its sequence number. The vault's client
//! session therefore records the progress, and the import can resume on any node. Chunks are proposed in order, and a
//! chunk is reported as durable only after all earlier ones are.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ledger_proto::convert::ids;
use ledger_proto::convert::imports::chunk_operations;
use ledger_proto::convert::writes::WriteInput;
use ledger_proto::method;
use ledger_proto::v1;
use ledger_proto::v1::import_bulk_request::Message;
use ledger_shard::{CommandKind, CommandResult, ProposeOutcome, WriteResult};
use ledger_types::Dedup;
use ledger_types::limits::{DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::write::sequence_exhausted;
use super::write::{command_body, write_destination};
use super::write_stream::idle_time;
use crate::api::service::{Api, DataStream};
use crate::context::Stage;
use crate::error::{Failure, of_transport};
use crate::listener::stream_permits::{ClientAddress, ResponseStream, held};
use crate::listener::window::Window;
use crate::routing::{Call, Deadline, Destination, Owner, query_failure};

/// Response stream of `ImportBulk`, which carries progress reports.
pub(crate) type ImportResponses = ResponseStream<v1::ImportBulkResponse>;

/// Maximum responses queued for a slow client. Progress reports are cumulative.
const QUEUED_MAX: usize = 16;
/// How often an idle stream checks whether the node is still serving.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for the first message of a stream.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(DEADLINE_MS_DEFAULT);

/// Reading pauses once this many operations are in flight, because other writes to the vault queue behind them.
const IN_FLIGHT_OPERATIONS_MAX: usize = 1000;

type Chunks = Streaming<v1::ImportBulkRequest>;

impl Api {
    pub(crate) async fn import_bulk(
        &self,
        request: Request<Chunks>,
    ) -> Result<Response<ImportResponses>, Failure> {
        let (metadata, extensions, mut chunks) = request.into_parts();
        let call = Call::begin_stream(&self.slot, metadata, &extensions)?
            .until(Deadline::within(FIRST_MESSAGE_TIMEOUT));
        let permit =
            self.data_stream(DataStream::Bulk, &call, ClientAddress::from_extensions(&extensions))?;
        let remaining = call.deadline.check()?;
        let first = tokio::time::timeout(remaining, chunks.message()).await;
        let first = first.map_err(|_| Failure::Deadline)?;
        let first = first.map_err(|status| of_transport(&status).unwrap_or(Failure::Deadline))?;
        let begin = match first.and_then(|first| first.message) {
            Some(Message::Begin(begin)) => begin,
            _ => return Err(Failure::field("begin", "the first message must be begin")),
        };
        call.check_permission(&begin)?;
        let vault = ids::writable_vault_ref(begin.namespace_id, begin.vault_id)?;
        let client = ids::client(begin.client_id.clone())?;
        call.check_client(&client)?;
        match write_destination(&call, vault, 0).await? {
            Destination::Remote(remote) => {
                let head = v1::ImportBulkRequest { message: Some(Message::Begin(begin)) };
                // If the client's stream breaks, the forwarded one ends too: the chunks received so far are complete.
                let all = tokio_stream::once(head).chain(chunks.map_while(Result::ok));
                let responses = call.forward_stream(method::IMPORT_BULK, remote, all).await?;
                Ok(responses.map(|responses| held(responses, permit)))
            }
            Destination::Local(owner) => {
                call.writable_row(owner)?;
                call.barrier(owner.shard).await?;
                let last = call.context.reader.client_sequence(vault, &client);
                let durable = last.map_err(query_failure)?;
                let (responses, receiver) = mpsc::channel(QUEUED_MAX);
                let import = Import {
                    api: self.clone(),
                    call: call.clone(),
                    owner,
                    client,
                    durable,
                    reported: None,
                    next: durable.checked_add(1).ok_or_else(sequence_exhausted)?,
                    height: 0,
                    in_flight: VecDeque::new(),
                    window: Window::from_extensions(&extensions),
                    cooldown_until: Instant::now(),
                    is_broken: false,
                    responses,
                };
                tokio::spawn(import.run(chunks));
                let responses = ReceiverStream::new(receiver);
                Ok(call.respond(owner.shard, held(responses, permit)))
            }
        }
    }
}

/// An import chunk that was proposed and awaits its outcome.
struct InFlightChunk {
    number: u64,
    bytes: usize,
    operations: usize,
    outcome: oneshot::Receiver<ProposeOutcome>,
    deadline: Deadline,
}

/// One import on the node that leads its vault's shard.
struct Import {
    api: Api,
    call: Call,
    owner: Owner,
    client: String,
    /// Highest chunk number up to which all chunks are applied.
    durable: u64,
    /// The last progress reported to the client.
    reported: Option<u64>,
    /// Number of the next expected chunk.
    next: u64,
    /// Height of the block that holds the newest durable chunk of this stream.
    height: u64,
    in_flight: VecDeque<InFlightChunk>,
    window: Window,
    /// Rate limiting: no chunk is read before this time.
    cooldown_until: Instant,
    /// True once a chunk has failed.
    is_broken: bool,
    responses: mpsc::Sender<Result<v1::ImportBulkResponse, Status>>,
}

impl Import {
    /// Runs the import until the client ends its stream or an error occurs, and reports on all accepted chunks.
    async fn run(mut self, chunks: Chunks) {
        let taken = self.take_all(chunks).await;
        let finished = match self.is_broken {
            // Chunks after a failed one are not applied, or their outcome is unknown.
            true => Ok(()),
            false => self.finish().await,
        };
        // A failed chunk precedes the one that could not be accepted, so its error is the one to report.
        if let Err(failure) = finished.and(taken) {
            // A client that has disconnected does not receive the reason.
            let _ = self.responses.send(Err(failure.into())).await;
        }
    }

    async fn take_all(&mut self, mut chunks: Chunks) -> Result<(), Failure> {
        self.report().await?;
        let mut received = Instant::now();
        while self.api.slot.stage() < Stage::Draining {
            let rest = self.cooldown_until.saturating_duration_since(Instant::now());
            let (rests, has_capacity) = (!rest.is_zero(), self.has_capacity());
            let pause = if rests { rest.min(POLL_INTERVAL) } else { POLL_INTERVAL };
            if rests || !self.in_flight.is_empty() {
                // Reset the idle timer while the import is throttled or chunks are in flight.
                received = Instant::now();
            } else if received.elapsed() >= idle_time() {
                self.call.context.metrics.idle_streams.inc();
                return Err(Failure::IdleStream);
            }
            let message = tokio::select! {
                finished = next_outcome(self.in_flight.front_mut()) => {
                    self.finish_front(finished)?;
                    self.report().await?;
                    continue;
                }
                message = chunks.message(), if has_capacity && !rests => message,
                // While reading is paused, this is the only way to detect a disconnected client.
                () = self.responses.closed(), if rests => return Ok(()),
                () = tokio::time::sleep(pause) => continue,
            };
            match message {
                Ok(Some(message)) => {
                    received = Instant::now();
                    let operations = self.take(message)?;
                    self.throttle_after(operations);
                }
                Ok(None) => return Ok(()),
                // A transport error that this node did not cause is a client disconnect; finish the received chunks.
                Err(status) => return of_transport(&status).map_or(Ok(()), Err),
            }
        }
        Err(Failure::Draining)
    }

    fn has_capacity(&self) -> bool {
        let operations: usize = self.in_flight.iter().map(|chunk| chunk.operations).sum();
        self.window.has_capacity() && operations < IN_FLIGHT_OPERATIONS_MAX
    }

    /// Throttles the import to its namespace's rate limit instead of rejecting it: the next chunk is read once the
    /// token bucket has recovered from this one. The leader does the accounting, whichever node the client is connected
    /// to.
    fn throttle_after(&mut self, operations: usize) {
        let (admission, now) = (&self.call.context.admission, Instant::now());
        let namespace = self.owner.vault.namespace;
        self.cooldown_until = now + admission.charge(namespace, operations as u64, now);
    }

    /// Proposes a chunk. Returns its number of operations, or 0 if it was accepted before.
    fn take(&mut self, message: v1::ImportBulkRequest) -> Result<usize, Failure> {
        let Some(Message::Chunk(chunk)) = message.message else {
            return Err(Failure::field("chunk", "every message after the first must be a chunk"));
        };
        let (number, bytes) = (chunk.number, chunk.encoded_len());
        if number == 0 || number > self.next {
            let problem = format!("chunk.number is {number}, expected {}", self.next);
            return Err(Failure::field("chunk.number", problem));
        }
        if number < self.next {
            // This chunk was already accepted, on this or an earlier stream.
            return Ok(0);
        }
        let operations = chunk_operations(chunk)?;
        let count = operations.len();
        let (sender, outcome) = oneshot::channel();
        let deadline = Deadline::of_stream(DEADLINE_MS_MAX);
        let write = WriteInput {
            vault: self.owner.vault,
            client: self.client.clone(),
            dedup: Dedup::Sequence(number),
            operations,
            include_proof: false,
        };
        let completed = move |outcome| {
            // A send error means that the stream has ended.
            let _ = sender.send(outcome);
        };
        let (call, body) = (self.call.until(deadline), command_body(&write));
        call.propose_then(self.owner, CommandKind::Write, &body, completed)?;
        self.in_flight.push_back(InFlightChunk {
            number,
            bytes,
            operations: count,
            outcome,
            deadline,
        });
        self.window.take(bytes);
        self.next = number.saturating_add(1);
        Ok(count)
    }

    /// Processes the outcome of the oldest chunk in flight, and of those behind it that have finished too.
    fn finish_front(&mut self, mut outcome: Option<ProposeOutcome>) -> Result<(), Failure> {
        while let Some(front) = self.in_flight.pop_front() {
            self.window.give_back(front.bytes);
            let finished = outcome.ok_or(Failure::OutcomeUnknown);
            let finished = finished.and_then(|outcome| self.applied(front.number, outcome));
            self.is_broken |= finished.is_err();
            finished?;
            let next = self.in_flight.front_mut().map(|next| next.outcome.try_recv());
            let Some(Ok(next)) = next else { break };
            outcome = Some(next);
        }
        Ok(())
    }

    fn applied(&mut self, number: u64, outcome: ProposeOutcome) -> Result<(), Failure> {
        match self.call.result_of(self.owner, outcome)? {
            CommandResult::Write(WriteResult::Committed(committed)) => {
                self.height = committed.height;
            }
            // Another stream of the same import has already applied this chunk.
            CommandResult::Write(WriteResult::SequenceDuplicate { .. }) => {}
            CommandResult::Write(WriteResult::ContractMixed { last, .. }) => {
                return Err(Failure::ContractMixed { contract: "idempotency_key", last });
            }
            CommandResult::Write(WriteResult::SequenceExhausted) => {
                return Err(sequence_exhausted());
            }
            // The previous chunk was not applied; its own outcome carries the error.
            CommandResult::Write(WriteResult::SequenceGap { .. }) => {
                return Err(Failure::OutcomeUnknown);
            }
            _ => return Err(Failure::Internal("unexpected result type for an import chunk")),
        }
        self.durable = self.durable.max(number);
        Ok(())
    }

    /// Waits for every chunk in flight.
    async fn finish(&mut self) -> Result<(), Failure> {
        while !self.in_flight.is_empty() {
            let finished = next_outcome(self.in_flight.front_mut()).await;
            self.finish_front(finished)?;
            self.report().await?;
        }
        Ok(())
    }

    /// Reports the progress to the client, if it has changed. Errors if the client has disconnected.
    async fn report(&mut self) -> Result<(), Failure> {
        if self.reported == Some(self.durable) {
            return Ok(());
        }
        self.reported = Some(self.durable);
        let response =
            v1::ImportBulkResponse { durable_chunk: self.durable, block_height: self.height };
        self.responses.send(Ok(response)).await.map_err(|_| Failure::Draining)
    }
}

/// Waits for the outcome of a chunk; `None` if it timed out or its shard has stopped. Never returns without a chunk.
async fn next_outcome(chunk: Option<&mut InFlightChunk>) -> Option<ProposeOutcome> {
    let Some(chunk) = chunk else { return std::future::pending().await };
    match tokio::time::timeout(chunk.deadline.remaining(), &mut chunk.outcome).await {
        Ok(Ok(outcome)) => Some(outcome),
        Ok(Err(_)) | Err(_) => None,
    }
}
