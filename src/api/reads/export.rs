//! `ExportBulk`: streams the contents of a vault at one height, in bounded chunks.
//!
//! Each chunk is a separate read at the same height, so even a slow export pins nothing in the store, and any node that
//! has the height can resume it.

use std::time::{Duration, Instant};

use ledger_proto::convert::reads::consistency;
use ledger_proto::convert::{Consistency, ids};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::{ContentCursor, ContentPage, ContentQuery};
use ledger_types::VaultRef;
use tonic::{Request, Response, Status};

use super::lists::{wire_entity, wire_relationship};
use super::page_token::{PageCursor, Query};
use super::read::{blocking, expiry_time_ns};
use crate::api::service::{Api, DataStream};
use crate::context::Stage;
use crate::error::Failure;
use crate::listener::response_channel::{ResponseSender, response_channel};
use crate::listener::stream_permits::{ClientAddress, ResponseStream, held};
use crate::routing::{Call, Freshness, Owner, ReadDestination, query_failure, relayed};

/// Response stream of `ExportBulk`.
pub(crate) type ExportChunks = ResponseStream<v1::ExportBulkResponse>;

/// Number of chunks that are read ahead of the client.
const READ_AHEAD: usize = 1;
const AMONG_ENTITIES: u8 = 1;
const AMONG_RELATIONSHIPS: u8 = 2;

#[derive(Clone, Copy, Debug)]
struct ExportSelection {
    vault: VaultRef,
    entities: bool,
    relationships: bool,
}

impl ExportSelection {
    fn from_request(message: &v1::ExportBulkRequest) -> Result<ExportSelection, Failure> {
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let entities = !message.skip_entities;
        let relationships = !message.skip_relationships;
        if !entities && !relationships {
            return Err(Failure::field(
                "skip_relationships",
                "skip_entities and skip_relationships are both set, which leaves nothing to export",
            ));
        }
        Ok(ExportSelection { vault, entities, relationships })
    }

    /// The query that cursors of this export are bound to, apart from their height.
    fn query(self) -> Query {
        Query::new("ExportBulk")
            .number(self.vault.namespace.0)
            .number(self.vault.vault.0)
            .number(u64::from(self.entities))
            .number(u64::from(self.relationships))
    }
}

/// The position of an export. Height and time are those of its first chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Position {
    height: u64,
    time_s: u64,
    next: ContentCursor,
}

impl Position {
    fn from_cursor(cursor: PageCursor) -> Result<Position, Failure> {
        let PageCursor { height, time_seconds, after } = cursor;
        let (kind, key) = after.split_first().ok_or(Failure::PageToken)?;
        let key = (!key.is_empty()).then(|| key.to_vec());
        let next = match *kind {
            AMONG_ENTITIES => ContentCursor::Entities(key),
            AMONG_RELATIONSHIPS => ContentCursor::Relationships(key),
            _ => return Err(Failure::PageToken),
        };
        Ok(Position { height, time_s: time_seconds, next })
    }

    fn cursor(&self) -> PageCursor {
        let (kind, key) = match &self.next {
            ContentCursor::Entities(key) => (AMONG_ENTITIES, key),
            ContentCursor::Relationships(key) => (AMONG_RELATIONSHIPS, key),
        };
        let mut after = vec![kind];
        after.extend_from_slice(key.as_deref().unwrap_or_default());
        PageCursor { height: self.height, time_seconds: self.time_s, after }
    }
}

impl Api {
    pub(crate) async fn export_bulk(
        &self,
        request: Request<v1::ExportBulkRequest>,
    ) -> Result<Response<ExportChunks>, Failure> {
        let (metadata, extensions, message) = request.into_parts();
        let call = Call::begin_with(&self.slot, metadata, &extensions, &message)?;
        let wanted = ExportSelection::from_request(&message)?;
        let cursor = self.cursor(&call, &wanted.query(), &message.cursor)?;
        let position = cursor.map(Position::from_cursor).transpose()?;
        let freshness = freshness(&message, position.as_ref())?;
        let permit =
            self.data_stream(DataStream::Bulk, &call, ClientAddress::from_extensions(&extensions))?;
        match call.read_destination(wanted.vault, freshness, 0).await? {
            ReadDestination::Remote(remote) => {
                let responses = call
                    .forward_stream(method::EXPORT_BULK, remote, tokio_stream::once(message))
                    .await?;
                Ok(responses.map(|responses| held(relayed(responses), permit)))
            }
            ReadDestination::Local(owner, row) => {
                let position = match position {
                    Some(position) => position,
                    None => {
                        let height = message.at_height.unwrap_or(row.height);
                        first_position(&call, wanted, height)?
                    }
                };
                let (outgoing, chunks) = response_channel(READ_AHEAD, &extensions);
                let export = Export { api: self.clone(), call, owner, wanted, position };
                let response = export.call.respond(owner.shard, chunks);
                tokio::spawn(export.run(outgoing));
                Ok(response.map(|chunks| held(chunks, permit)))
            }
        }
    }
}

/// The freshness that the first chunk needs. A given height is immutable, so any replica that has it can serve it.
fn freshness(
    message: &v1::ExportBulkRequest,
    position: Option<&Position>,
) -> Result<Freshness, Failure> {
    let requested = consistency(message.consistency)?;
    let height = position.map(|position| position.height).or(message.at_height);
    let Some(height_min) = height else { return Ok(requested.into()) };
    if message.at_height.is_some_and(|height| height != height_min) {
        return Err(Failure::field("at_height", "at_height differs from the height of the cursor"));
    }
    Ok(Freshness { consistency: Consistency::Eventual, height_min })
}

fn first_position(call: &Call, wanted: ExportSelection, height: u64) -> Result<Position, Failure> {
    let reader = &call.context.reader;
    let time_s = reader.read_time_s(wanted.vault, Some(height), expiry_time_ns(call));
    let next = match wanted.entities {
        true => ContentCursor::Entities(None),
        false => ContentCursor::Relationships(None),
    };
    Ok(Position { height, time_s: time_s.map_err(query_failure)?, next })
}

/// State of an export in progress on the node that reads the data.
struct Export {
    api: Api,
    call: Call,
    owner: Owner,
    wanted: ExportSelection,
    position: Position,
}

impl Export {
    /// Sends chunks until the end, or until the client disconnects or the height is no longer available.
    async fn run(mut self, chunks: ResponseSender<v1::ExportBulkResponse>) {
        while chunks.has_capacity().await {
            let began = Instant::now();
            let chunk = match self.api.slot.stage() {
                stage if stage >= Stage::Draining => Err(Failure::Draining),
                _ => self.next(),
            };
            let rest = self.throttle(began);
            let is_last = match &chunk {
                Ok(chunk) => chunk.cursor.is_empty(),
                Err(_) => true,
            };
            let chunk = chunks.count(chunk.map_err(Status::from));
            if !chunks.send(chunk).await || is_last {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(rest) => {}
                () = chunks.closed() => return,
            }
        }
    }

    /// Throttles the export to its namespace's rate limit instead of rejecting it. Returns the delay before the next
    /// chunk.
    fn throttle(&self, began: Instant) -> Duration {
        let (admission, now) = (&self.call.context.admission, Instant::now());
        admission.charge_time(self.wanted.vault.namespace, now - began, now)
    }

    /// Reads the next chunk and advances the position.
    fn next(&mut self) -> Result<v1::ExportBulkResponse, Failure> {
        self.call.stale_row(self.owner)?;
        let Position { height, time_s, ref next } = self.position;
        let ExportSelection { vault, relationships: with_relationships, .. } = self.wanted;
        let query = ContentQuery { vault, height, time_s, with_relationships };
        let read = || self.call.context.reader.content(query, next);
        let (page, next) = blocking(usize::MAX, read).map_err(query_failure)?;
        let mut chunk = v1::ExportBulkResponse { height, ..Default::default() };
        match page {
            ContentPage::Entities(items) => {
                chunk.entities = items.into_iter().map(wire_entity).collect();
            }
            ContentPage::Relationships(items) => {
                chunk.relationships = items.into_iter().map(wire_relationship).collect();
            }
        }
        if let Some(next) = next {
            self.position.next = next;
            let tokens = self.api.tokens(&self.call.context);
            chunk.cursor = tokens.seal(&self.wanted.query(), &self.position.cursor());
        }
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_position() {
        for next in [
            ContentCursor::Entities(None),
            ContentCursor::Entities(Some(b"\x01k".to_vec())),
            ContentCursor::Relationships(None),
            ContentCursor::Relationships(Some(b"\x02r".to_vec())),
        ] {
            let position = Position { height: 7, time_s: 9, next };
            assert_eq!(Position::from_cursor(position.cursor()).unwrap(), position);
        }
        let cursor = |after: &[u8]| PageCursor { height: 1, time_seconds: 1, after: after.into() };
        assert!(matches!(Position::from_cursor(cursor(b"")), Err(Failure::PageToken)));
        assert!(matches!(Position::from_cursor(cursor(b"\x09k")), Err(Failure::PageToken)));
    }

    #[test]
    fn cursor_determines_height() {
        let position = Position { height: 7, time_s: 9, next: ContentCursor::Entities(None) };
        let mut message = v1::ExportBulkRequest::default();
        assert_eq!(freshness(&message, Some(&position)).unwrap().height_min, 7);
        message.at_height = Some(7);
        assert!(freshness(&message, Some(&position)).is_ok());
        message.at_height = Some(8);
        assert!(freshness(&message, Some(&position)).is_err());
    }

    #[test]
    fn empty_selection_is_rejected() {
        let message = v1::ExportBulkRequest {
            namespace_id: Some(v1::NamespaceId { id: 1 }),
            vault_id: Some(v1::VaultId { id: 1 }),
            skip_entities: true,
            skip_relationships: true,
            ..v1::ExportBulkRequest::default()
        };
        assert!(matches!(ExportSelection::from_request(&message), Err(Failure::Field { .. })));
    }
}
