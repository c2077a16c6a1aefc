//! Bulk import: applies numbered chunks to one vault exactly once, resuming after stream failures.
//!
//! The client buffers chunks until they are durable and resends them after a reconnect. The cluster tracks progress by
//! import name, so any process that knows the name and produces the same chunks can resume. A chunk number is never
//! assigned twice within one import.

use std::collections::VecDeque;
use std::sync::Arc;

use ledger_proto::v1::import_bulk_request::Message as Part;
use ledger_proto::{method, v1};
use ledger_types::VaultRef;
use ledger_types::limits::STREAM_WRITES_MAX;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::Client;
use crate::error::ClientError;
use crate::transport::Transport;
use crate::transport::attempt::{Failure, reported_leader};
use crate::transport::leaders::Route;
use crate::transport::nodes::Node;
use crate::transport::progress::{CallKind, Charge, Progress};
use crate::wire::wire_vault;

/// Maximum bytes of in-flight chunks: slightly more than two log entries.
const BYTES_MAX: usize = 2 * 1024 * 1024;
/// Capacity of the request queue: the begin message plus the maximum number of in-flight chunks.
const REQUESTS_MAX: usize = STREAM_WRITES_MAX + 1;

/// An entity to import.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewEntity {
    /// Entity key.
    pub key: String,
    /// Entity value.
    pub value: Vec<u8>,
    /// Expiry time in Unix seconds; 0 means never.
    pub expires_at: u64,
}

/// Items imported as one transaction: 1 to 10,000.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ImportChunk {
    /// Entities, set without a condition.
    pub entities: Vec<NewEntity>,
    /// Relationships, created if they do not exist.
    pub relationships: Vec<v1::Relationship>,
}

/// An import into one vault.
#[derive(Debug)]
pub struct Import {
    transport: Transport,
    vault: VaultRef,
    name: String,
    stream: Option<ImportStream>,
    durable: u64,
    height: u64,
    next: u64,
    /// Chunks not yet known to be durable, in order.
    unacknowledged: VecDeque<v1::ImportChunk>,
    bytes: usize,
}

/// An open import stream to one node.
#[derive(Debug)]
struct ImportStream {
    requests: mpsc::Sender<v1::ImportBulkRequest>,
    replies: Streaming<v1::ImportBulkResponse>,
    node: Arc<Node>,
    /// The newest durable chunk that the node reported.
    durable: u64,
}

impl Client {
    /// Begins an import under a name, or resumes one: [`Import::durable`] returns how many chunks are already durable.
    /// The name replaces the client ID and must be used for nothing else in the vault. Errors: no node accepts the
    /// import within the client's deadline.
    pub async fn import(&self, vault: VaultRef, name: &str) -> Result<Import, ClientError> {
        wire_vault(vault)?;
        let mut import = Import {
            transport: self.transport.clone(),
            vault,
            name: name.to_owned(),
            stream: None,
            durable: 0,
            height: 0,
            next: 1,
            unacknowledged: VecDeque::new(),
            bytes: 0,
        };
        let mut progress = import.begin();
        import.reopen(&mut progress).await?;
        import.next =
            import.durable.checked_add(1).ok_or(ClientError::Malformed("durable chunk"))?;
        Ok(import)
    }
}

impl Import {
    /// The highest chunk number up to which all chunks are known to be durable; 0 if none is.
    pub fn durable(&self) -> u64 {
        self.durable
    }

    /// Height of the block that contains the last durable chunk; 0 if it was durable before this import was opened.
    pub fn height(&self) -> u64 {
        self.height
    }

    /// Returns the number that the next chunk will get.
    pub fn next_number(&self) -> u64 {
        self.next
    }

    /// Sends the next chunk and returns its number, waiting if the in-flight window is full. A failed stream is resumed
    /// after the last durable chunk.
    ///
    /// Fails if a chunk is invalid or no chunk becomes durable before the client's deadline. An error ends the import;
    /// a new one with the same name resumes after [`Import::durable`].
    pub async fn send(&mut self, chunk: ImportChunk) -> Result<u64, ClientError> {
        while !self.unacknowledged.is_empty()
            && (self.bytes >= BYTES_MAX || self.unacknowledged.len() >= STREAM_WRITES_MAX)
        {
            self.advance().await?;
        }
        let number = self.next;
        let chunk = wire_chunk(number, chunk);
        self.next = self.next.saturating_add(1);
        self.bytes += chunk.encoded_len();
        if let Some(stream) = &self.stream {
            stream.send(Part::Chunk(chunk.clone()));
        }
        self.unacknowledged.push_back(chunk);
        Ok(number)
    }

    /// Waits until every chunk that was sent is durable.
    pub async fn finish(&mut self) -> Result<(), ClientError> {
        while !self.unacknowledged.is_empty() {
            self.advance().await?;
        }
        Ok(())
    }

    fn begin(&self) -> Progress {
        self.transport.begin(CallKind::of(method::IMPORT_BULK, Some(self.vault)))
    }

    /// Waits until more chunks are durable.
    async fn advance(&mut self) -> Result<(), ClientError> {
        let before = self.durable;
        let mut progress = self.begin();
        loop {
            let Some(stream) = &mut self.stream else {
                self.reopen(&mut progress).await?;
                if self.durable > before {
                    return Ok(());
                }
                continue;
            };
            let left = progress.time_left();
            let failure = match tokio::time::timeout(left, stream.replies.message()).await {
                Ok(Ok(Some(reply))) => {
                    stream.durable = reply.durable_chunk;
                    self.height = self.height.max(reply.block_height);
                    self.take(reply.durable_chunk)?;
                    if self.durable > before {
                        return Ok(());
                    }
                    continue;
                }
                Ok(Ok(None)) => {
                    Failure::Broken("stream ended before the import completed".to_owned())
                }
                Ok(Err(status)) => Failure::from(status),
                Err(_) => Failure::TimedOut,
            };
            let node = stream.node.clone();
            self.stream = None;
            self.transport.after_failure(&mut progress, &node, failure, Charge::Full).await?;
        }
    }

    /// Opens a stream, reads the import's progress, and resends the missing chunks.
    async fn reopen(&mut self, progress: &mut Progress) -> Result<(), ClientError> {
        let open = self.transport.attempts(progress, |node, _| self.open(node)).await?;
        self.take(open.durable)?;
        for chunk in &self.unacknowledged {
            open.send(Part::Chunk(chunk.clone()));
        }
        self.stream = Some(open);
        Ok(())
    }

    async fn open(&self, node: Arc<Node>) -> Result<ImportStream, Failure> {
        let (requests, outgoing) = mpsc::channel(REQUESTS_MAX);
        let (namespace_id, vault_id) =
            (Some(self.vault.namespace.into()), Some(self.vault.vault.into()));
        let client_id = Some(v1::ClientId { id: self.name.clone() });
        let begin = v1::ImportBegin { namespace_id, vault_id, client_id };
        // The send cannot fail: the channel is empty, and its receiver is passed to the stream below.
        let _ = requests.try_send(v1::ImportBulkRequest { message: Some(Part::Begin(begin)) });
        let response = node.exchange(method::IMPORT_BULK, ReceiverStream::new(outgoing)).await?;
        let (shard, leader) = reported_leader(response.metadata());
        self.transport.leaders().learn(Route::Leader(self.vault), shard, leader);
        let mut replies = response.into_inner();
        match replies.message().await? {
            Some(first) => {
                Ok(ImportStream { requests, replies, node, durable: first.durable_chunk })
            }
            None => Err(Failure::Broken("stream ended before the first response".to_owned())),
        }
    }

    /// Drops the chunks that are durable. Fails if the cluster has lost chunks that were durable.
    fn take(&mut self, durable: u64) -> Result<(), ClientError> {
        if durable < self.durable {
            return Err(ClientError::Malformed("durable_chunk"));
        }
        self.durable = durable;
        while let Some(chunk) = self.unacknowledged.pop_front_if(|chunk| chunk.number <= durable) {
            self.bytes -= chunk.encoded_len();
        }
        Ok(())
    }
}

impl ImportStream {
    fn send(&self, part: Part) {
        // If the stream has ended, the response side reports it, and the chunk is resent on the next stream.
        let _ = self.requests.try_send(v1::ImportBulkRequest { message: Some(part) });
    }
}

fn wire_chunk(number: u64, chunk: ImportChunk) -> v1::ImportChunk {
    let entity = |entity: NewEntity| v1::SetEntity {
        key: entity.key,
        value: entity.value,
        expires_at: (entity.expires_at != 0).then_some(entity.expires_at),
        condition: None,
    };
    v1::ImportChunk {
        number,
        entities: chunk.entities.into_iter().map(entity).collect(),
        relationships: chunk.relationships,
    }
}
