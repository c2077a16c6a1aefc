//! Change watch: delivers the keys that each block changes, in order, resuming after stream failures.
//!
//! A block's changes are delivered atomically, even if they span several messages, so a cache never applies part of a
//! block.

use ledger_proto::{method, v1};
use ledger_types::{Digest, VaultRef};
use tonic::Streaming;

use super::Client;
use crate::error::ClientError;
use crate::transport::Transport;
use crate::transport::leaders::Route;
use crate::transport::reconnecting_stream::ReconnectingStream;
use crate::wire::{digest, wire_vault};

/// Response header with the first height that a watch reports.
const START_HEIGHT: &str = "ledger-start-height";

/// Options of a change watch.
#[derive(Clone, Debug, Default)]
pub struct ChangeOptions {
    /// The first block to report, at least 1; `None` for the block after the tip.
    pub start_height: Option<u64>,
    /// Reports changes that match at least one filter; all changes if there is none.
    pub filters: Vec<v1::ChangeFilter>,
    /// Whether to include the values of entities.
    pub include_values: bool,
    /// Heartbeat interval in milliseconds, from 1,000 to 60,000; `None` for the server's default.
    pub heartbeat_ms: Option<u32>,
}

/// An event from a change watch.
#[derive(Clone, PartialEq, Debug)]
pub enum ChangeNotice {
    /// A block changed these keys, in this order.
    Block {
        /// Block height.
        height: u64,
        /// Block hash.
        block_hash: Digest,
        /// The changes that match the filters.
        changes: Vec<v1::Change>,
    },
    /// Every block below this height was reported, or has no changes that match the filters.
    Heartbeat {
        /// The next height of the watch.
        next_height: u64,
        /// The newest height known to the responding node.
        tip_height: u64,
    },
}

/// A watch of one vault's changes. Dropping it ends the stream.
#[derive(Debug)]
pub struct ChangeWatch {
    transport: Transport,
    vault: VaultRef,
    options: ChangeOptions,
    stream: ReconnectingStream<v1::WatchChangesResponse>,
    place: WatchPosition,
}

#[derive(Debug, Default)]
struct WatchPosition {
    /// The first block that was not completely reported, if known.
    next_height: Option<u64>,
    /// Height and buffered changes of a partially received block.
    begun: Option<(u64, Vec<v1::Change>)>,
}

impl Client {
    /// Watches the changes made by the blocks of a vault.
    pub fn watch_changes(&self, vault: VaultRef, options: ChangeOptions) -> ChangeWatch {
        let stream = ReconnectingStream::new(self.transport.retry_policy(), "watch changes");
        let place = WatchPosition { next_height: options.start_height, begun: None };
        ChangeWatch { transport: self.transport.clone(), vault, options, stream, place }
    }
}

impl ChangeWatch {
    /// The height from which a new watch can resume; `None` until a watch that starts at the tip has opened its first
    /// stream.
    pub fn next_height(&self) -> Option<u64> {
        self.place.next_height
    }

    /// Waits for the next block with changes, or a heartbeat, reconnecting if the stream fails. Returns an error if the
    /// failure is not retryable, a response is malformed, or no node accepts the watch before the client's deadline.
    /// The watch remains usable after an error and resumes at the same block.
    pub async fn next(&mut self) -> Result<ChangeNotice, ClientError> {
        loop {
            let open =
                open(&self.transport, self.vault, &self.options, &mut self.place.next_height);
            let message = self.stream.message(open).await;
            let Ok(Some(reply)) = message else {
                // The rest of an incomplete block will not arrive; the next stream reports the block from the start.
                self.place.begun = None;
                message?;
                continue;
            };
            let accepted = self.place.accept(reply);
            if accepted.is_err() {
                self.place.begun = None;
                self.stream.close();
            }
            if let Some(notice) = accepted? {
                self.stream.succeeded();
                return Ok(notice);
            }
        }
    }
}

/// Opens a stream at `start_height`. If that is unknown, sets it to where the node starts: a stream that ends before its
/// first message must not be reopened at a later tip.
async fn open(
    transport: &Transport,
    vault: VaultRef,
    options: &ChangeOptions,
    start_height: &mut Option<u64>,
) -> Result<Streaming<v1::WatchChangesResponse>, ClientError> {
    let (namespace_id, vault_id) = wire_vault(vault)?;
    let request = v1::WatchChangesRequest {
        namespace_id,
        vault_id,
        start_height: *start_height,
        filters: options.filters.clone(),
        include_values: options.include_values,
        heartbeat_ms: options.heartbeat_ms,
    };
    let route = Route::Any(Some(vault));
    let response = transport.open_stream(method::WATCH_CHANGES, route, &request).await?;
    let header = response.metadata().get(START_HEIGHT);
    *start_height = start_height.or_else(|| header?.to_str().ok()?.parse().ok());
    Ok(response.into_inner())
}

impl WatchPosition {
    /// Processes a response. Returns `None` if its block continues in the next response or was already delivered.
    fn accept(
        &mut self,
        reply: v1::WatchChangesResponse,
    ) -> Result<Option<ChangeNotice>, ClientError> {
        let v1::WatchChangesResponse { resume_height, tip_height, block } = reply;
        let next = self.next_height.unwrap_or(0);
        let Some(block) = block else {
            if resume_height < next || self.begun.is_some() {
                return Err(ClientError::Malformed("resume_height"));
            }
            self.next_height = Some(resume_height);
            return Ok(Some(ChangeNotice::Heartbeat { next_height: resume_height, tip_height }));
        };
        let (height, end) = (block.height, block.height.saturating_add(1));
        if height < next {
            return Ok(None);
        }
        if resume_height != if block.is_continued { height } else { end } {
            return Err(ClientError::Malformed("resume_height"));
        }
        let mut changes = match self.begun.take() {
            Some((begun, changes)) if begun == height => changes,
            Some(_) => return Err(ClientError::Malformed("height")),
            None => Vec::new(),
        };
        changes.extend(block.changes);
        if block.is_continued {
            self.begun = Some((height, changes));
            return Ok(None);
        }
        let block_hash = digest("block_hash", block.block_hash.as_ref())?;
        self.next_height = Some(resume_height);
        Ok(Some(ChangeNotice::Block { height, block_hash, changes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(height: u64, keys: &[&str], is_continued: bool) -> v1::WatchChangesResponse {
        let change = |key: &&str| v1::Change {
            key: Some(v1::change::Key::Entity((*key).to_owned())),
            ..Default::default()
        };
        let block = v1::BlockChanges {
            height,
            block_hash: Some(Digest([1; 32]).into()),
            timestamp: None,
            changes: keys.iter().map(change).collect(),
            is_continued,
        };
        let resume_height = if is_continued { height } else { height + 1 };
        v1::WatchChangesResponse { resume_height, tip_height: 9, block: Some(block) }
    }

    #[test]
    fn change_watch_delivers_each_block_atomically_and_once() {
        let mut watch = WatchPosition { next_height: Some(3), begun: None };
        let keys = |notice: Option<ChangeNotice>| match notice {
            Some(ChangeNotice::Block { height, changes, .. }) => Some((height, changes.len())),
            _ => None,
        };
        assert_eq!(watch.accept(reply(2, &["old"], false)).expect("reported before"), None);
        assert_eq!(watch.accept(reply(4, &["a", "b"], true)).expect("its beginning"), None);
        assert_eq!(watch.next_height, Some(3), "a partial block does not advance the position");
        let whole = watch.accept(reply(4, &["c"], false)).expect("its end");
        assert_eq!((keys(whole), watch.next_height), (Some((4, 3)), Some(5)));
        watch.accept(reply(5, &["a"], true)).expect("its beginning");
        assert!(watch.accept(reply(6, &["a"], false)).is_err(), "the rest of 5 is missing");
        let heartbeat =
            |resume_height| v1::WatchChangesResponse { resume_height, tip_height: 9, block: None };
        assert!(watch.accept(heartbeat(4)).is_err(), "a watch does not go back");
        assert!(watch.accept(heartbeat(8)).is_ok());
        assert_eq!(watch.next_height, Some(8));
        let mut wrong = reply(9, &["a"], false);
        wrong.resume_height = 12;
        assert!(watch.accept(wrong).is_err(), "blocks would be left out");
    }
}
