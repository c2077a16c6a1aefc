//! Block watch: delivers every block from a start height exactly once and in order, resuming after stream failures.

use ledger_proto::convert::times;
use ledger_proto::{method, v1};
use ledger_types::{Digest, VaultRef};
use tonic::Streaming;

use super::Client;
use crate::error::ClientError;
use crate::transport::Transport;
use crate::transport::leaders::Route;
use crate::transport::reconnecting_stream::ReconnectingStream;
use crate::wire::{digest, wire_vault};

/// Maximum reconnects after a stream skips blocks, before the watch returns an error.
const GAPS_MAX: u32 = 3;

/// A new block, as announced by a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct BlockNotice {
    pub vault: VaultRef,
    pub height: u64,
    pub block_hash: Digest,
    pub state_root: Digest,
    /// Block timestamp in Unix nanoseconds.
    pub timestamp_ns: u64,
}

/// A watch of one vault. Dropping it ends the stream.
#[derive(Debug)]
pub struct BlockWatch {
    transport: Transport,
    vault: VaultRef,
    next_height: u64,
    stream: ReconnectingStream<v1::BlockAnnouncement>,
    gaps: u32,
}

impl Client {
    /// Watches a vault starting at block `start_height`, which is at least 1.
    pub fn watch_blocks(&self, vault: VaultRef, start_height: u64) -> BlockWatch {
        let stream = ReconnectingStream::new(self.transport.retry_policy(), "watch");
        BlockWatch {
            transport: self.transport.clone(),
            vault,
            next_height: start_height,
            stream,
            gaps: 0,
        }
    }
}

impl BlockWatch {
    /// Height of the next block. A new watch can resume from it.
    pub fn next_height(&self) -> u64 {
        self.next_height
    }

    /// Waits for the next block, reconnecting if the stream fails. Returns an error if the failure is not retryable or
    /// no node accepts the watch before the client's deadline. The watch remains usable after an error and resumes at
    /// the same block.
    pub async fn next(&mut self) -> Result<BlockNotice, ClientError> {
        loop {
            let open = open(&self.transport, self.vault, self.next_height);
            if let Some(announcement) = self.stream.message(open).await?
                && let Some(notice) = self.accept(&announcement)?
            {
                return Ok(notice);
            }
        }
    }

    /// Accepts the next expected block, skips one that was already returned, and drops a stream with a gap.
    fn accept(
        &mut self,
        announcement: &v1::BlockAnnouncement,
    ) -> Result<Option<BlockNotice>, ClientError> {
        let found = announcement.height;
        if found < self.next_height {
            return Ok(None);
        }
        if found > self.next_height {
            self.stream.close();
            self.gaps += 1;
            if self.gaps <= GAPS_MAX {
                return Ok(None);
            }
            self.gaps = 0;
            let (vault, expected) = (self.vault, self.next_height);
            return Err(ClientError::WatchGap { vault, expected, found });
        }
        let timestamp_ns = announcement.timestamp.as_ref().and_then(times::unix_ns);
        let notice = BlockNotice {
            vault: self.vault,
            height: found,
            block_hash: digest("block_hash", announcement.block_hash.as_ref())?,
            state_root: digest("state_root", announcement.state_root.as_ref())?,
            timestamp_ns: timestamp_ns.ok_or(ClientError::Malformed("timestamp"))?,
        };
        self.next_height += 1;
        self.gaps = 0;
        self.stream.succeeded();
        Ok(Some(notice))
    }
}

async fn open(
    transport: &Transport,
    vault: VaultRef,
    start_height: u64,
) -> Result<Streaming<v1::BlockAnnouncement>, ClientError> {
    let (namespace_id, vault_id) = wire_vault(vault)?;
    let request = v1::WatchBlocksRequest { namespace_id, vault_id, start_height };
    let route = Route::Any(Some(vault));
    Ok(transport.open_stream(method::WATCH_BLOCKS, route, &request).await?.into_inner())
}
