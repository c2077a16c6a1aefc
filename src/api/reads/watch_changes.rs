//! `WatchChanges`: streams the keys that each block of a vault changes.
//!
//! A large block is split across responses. All but the last are marked as continued and do not advance the resume
//! height, so a partial block is never taken for a complete one.

use std::time::Duration;

use ledger_proto::convert::changes::{ChangeSelection, heartbeat_ms};
use ledger_proto::convert::ids;
use ledger_proto::convert::times::timestamp;
use ledger_proto::method;
use ledger_proto::v1;
use ledger_types::VaultRef;
use prost::Message as _;
use tonic::{Request, Response};

use super::read::blocking;
use super::watch::{Watch, WatchContent};
use crate::api::service::Api;
use crate::error::Failure;
use crate::listener::stream_permits::ResponseStream;
use crate::routing::{Call, query_failure};

/// Response stream of `WatchChanges`.
pub(crate) type ChangeStream = ResponseStream<v1::WatchChangesResponse>;

/// Approximate maximum size of the changes in one response. Far below any client's message limit, unless a single value
/// is that large.
const RESPONSE_BYTES: usize = 1 << 20;

/// Watch content that reports the keys changed by each block.
struct ChangeContent {
    selection: ChangeSelection,
    heartbeat: Duration,
}

impl WatchContent for ChangeContent {
    type Response = v1::WatchChangesResponse;

    fn report(
        &self,
        call: &Call,
        vault: VaultRef,
        height: u64,
        tip: u64,
    ) -> Result<Vec<v1::WatchChangesResponse>, Failure> {
        let block = blocking(usize::MAX, || call.context.reader.block(vault, height));
        let block = block.map_err(query_failure)?;
        let transactions = block.transactions.into_iter().map(|(transaction, _)| transaction);
        let mut parts = parts(self.selection.changes(transactions));
        let Some(last) = parts.pop() else { return Ok(Vec::new()) };
        let response = |changes, is_continued| v1::WatchChangesResponse {
            // The client may resume after a block only once it was reported completely.
            resume_height: if is_continued { height } else { height + 1 },
            tip_height: tip,
            block: Some(v1::BlockChanges {
                height,
                block_hash: Some(block.header.block_hash().into()),
                timestamp: Some(timestamp(block.header.timestamp_ns)),
                changes,
                is_continued,
            }),
        };
        let mut responses: Vec<_> =
            parts.into_iter().map(|changes| response(changes, true)).collect();
        responses.push(response(last, false));
        Ok(responses)
    }

    fn heartbeat(&self, next: u64, tip: u64) -> Option<(Duration, v1::WatchChangesResponse)> {
        let response =
            v1::WatchChangesResponse { resume_height: next, tip_height: tip, block: None };
        Some((self.heartbeat, response))
    }
}

/// Splits changes into parts of bounded size; no parts if there are no changes.
fn parts(changes: impl Iterator<Item = v1::Change>) -> Vec<Vec<v1::Change>> {
    let mut parts: Vec<Vec<v1::Change>> = Vec::new();
    let mut bytes = 0;
    for change in changes {
        let length = change.encoded_len();
        match parts.last_mut() {
            Some(part) if bytes + length <= RESPONSE_BYTES => part.push(change),
            _ => {
                bytes = 0;
                parts.push(vec![change]);
            }
        }
        bytes += length;
    }
    parts
}

impl Api {
    pub(crate) async fn watch_changes(
        &self,
        request: Request<v1::WatchChangesRequest>,
    ) -> Result<Response<ChangeStream>, Failure> {
        let validate = |message: &v1::WatchChangesRequest| {
            let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
            if message.start_height == Some(0) {
                let problem =
                    "start_height must be at least 1: the genesis block 0 has no client changes";
                return Err(Failure::field("start_height", problem));
            }
            let heartbeat = Duration::from_millis(heartbeat_ms(message.heartbeat_ms)?);
            let selection = ChangeSelection::new(message.filters.clone(), message.include_values)?;
            let content = ChangeContent { selection, heartbeat };
            Ok(Watch { vault, start_height: message.start_height, content })
        };
        self.serve_watch(method::WATCH_CHANGES, request, validate).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_bounded_and_preserve_order() {
        let change = |number: usize, bytes: usize| v1::Change {
            key: Some(v1::change::Key::Entity(number.to_string())),
            value: Some(vec![7; bytes]),
            ..Default::default()
        };
        assert!(parts(std::iter::empty()).is_empty());
        let sizes = [10, 600_000, 600_000, RESPONSE_BYTES + 5, 1, 1, 400_000];
        let changes: Vec<_> = sizes.iter().enumerate().map(|(n, size)| change(n, *size)).collect();
        let parts = parts(changes.clone().into_iter());
        let lengths: Vec<usize> = parts.iter().map(Vec::len).collect();
        assert_eq!(lengths, [2, 1, 1, 3]);
        assert_eq!(parts.concat(), changes);
    }
}
