//! Exports a vault's contents at one height, resuming after stream failures.

use std::time::Instant;

use ledger_proto::convert::Consistency;
use ledger_proto::method::{self, Effect};
use ledger_proto::v1;
use ledger_types::VaultRef;
use tonic::Streaming;

use super::Client;
use super::list::Entity;
use crate::error::ClientError;
use crate::transport::Transport;
use crate::transport::attempt::{Failure, NextStep};
use crate::transport::leaders::Route;
use crate::wire::{wire_consistency, wire_vault};

/// Options of an export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExportOptions {
    /// Block height to export at; `None` for the newest.
    pub at_height: Option<u64>,
    /// Whether to export entities.
    pub entities: bool,
    /// Whether to export relationships.
    pub relationships: bool,
    /// Read consistency used to determine the newest height.
    pub consistency: Consistency,
    /// Resumes after the chunk that had this cursor.
    pub cursor: Option<String>,
}

impl Default for ExportOptions {
    /// Exports entities and relationships, including all acknowledged writes.
    fn default() -> ExportOptions {
        ExportOptions {
            at_height: None,
            entities: true,
            relationships: true,
            consistency: Consistency::Linearizable,
            cursor: None,
        }
    }
}

/// A part of an export. Entities come before relationships, each in key order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExportChunk {
    /// Block height of the export, the same in all chunks.
    pub height: u64,
    /// Entities in this chunk.
    pub entities: Vec<Entity>,
    /// Relationships in this chunk.
    pub relationships: Vec<v1::Relationship>,
    /// Cursor for resuming the export after this chunk; `None` on the last chunk.
    pub cursor: Option<String>,
}

/// An export of one vault. Dropping it ends the stream.
#[derive(Debug)]
pub struct Export {
    transport: Transport,
    vault: VaultRef,
    options: ExportOptions,
    stream: Option<Streaming<v1::ExportBulkResponse>>,
    height: Option<u64>,
    is_over: bool,
}

impl Client {
    /// Exports a vault as it was at one height.
    pub fn export(&self, vault: VaultRef, options: ExportOptions) -> Export {
        let height = None;
        let transport = self.transport.clone();
        Export { transport, vault, options, stream: None, height, is_over: false }
    }
}

impl Export {
    /// Returns the next chunk, or `None` after the last. A failed stream is resumed on any node that has the height.
    /// Fails on a non-retryable error, such as a pruned height, or if no chunk arrives before the client's deadline.
    pub async fn next(&mut self) -> Result<Option<ExportChunk>, ClientError> {
        if self.is_over {
            return Ok(None);
        }
        let began = Instant::now();
        let mut pauses = self.transport.pauses();
        loop {
            if self.stream.is_none() {
                self.stream = Some(self.open().await?);
            }
            let stream = self.stream.as_mut().expect("opened above");
            let failure = match tokio::time::timeout(pauses.time_left(), stream.message()).await {
                Ok(Ok(Some(chunk))) => return self.accept(chunk).map(Some),
                Ok(Ok(None)) => {
                    Failure::Broken("stream ended before the export completed".to_owned())
                }
                Ok(Err(status)) => Failure::from(status),
                Err(_) => Failure::TimedOut,
            };
            self.stream = None;
            let next = failure.next(Effect::Reads);
            let error = failure.into_error("export");
            if next == NextStep::GiveUp {
                return Err(error);
            }
            if !pauses.wait().await {
                let (waited, last) = (began.elapsed(), Some(Box::new(error)));
                return Err(ClientError::DeadlineExceeded { waited, outcome_unknown: false, last });
            }
        }
    }

    async fn open(&self) -> Result<Streaming<v1::ExportBulkResponse>, ClientError> {
        let (namespace_id, vault_id) = wire_vault(self.vault)?;
        let cursor = self.options.cursor.clone().unwrap_or_default();
        let request = v1::ExportBulkRequest {
            namespace_id,
            vault_id,
            at_height: self.options.at_height,
            skip_entities: !self.options.entities,
            skip_relationships: !self.options.relationships,
            cursor,
            consistency: wire_consistency(self.options.consistency),
        };
        // Any replica that has a given height can serve it.
        let is_at_height = self.options.cursor.is_some() || self.options.at_height.is_some();
        let consistency =
            if is_at_height { Consistency::Eventual } else { self.options.consistency };
        let route = Route::of_read(self.vault, consistency);
        Ok(self.transport.open_stream(method::EXPORT_BULK, route, &request).await?.into_inner())
    }

    /// Checks and converts a chunk. Fails if its height differs from that of earlier chunks.
    fn accept(&mut self, chunk: v1::ExportBulkResponse) -> Result<ExportChunk, ClientError> {
        let height = chunk.height;
        let wanted = self.height.or(self.options.at_height).unwrap_or(height);
        if height != wanted {
            return Err(ClientError::Malformed("height"));
        }
        self.height = Some(height);
        let cursor = (!chunk.cursor.is_empty()).then_some(chunk.cursor);
        self.is_over = cursor.is_none();
        self.options.cursor.clone_from(&cursor);
        Ok(ExportChunk {
            height,
            entities: chunk.entities.into_iter().map(Entity::from).collect(),
            relationships: chunk.relationships,
            cursor,
        })
    }
}
