//! Reads one block of a vault or a range of them.
//!
//! A range may be truncated to fit the response size limit, but never has gaps: a missing block is an error.

use ledger_proto::convert::block::wire_block;
use ledger_proto::convert::{Consistency, ids};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::VaultRow;
use ledger_types::VaultRef;
use ledger_types::limits::PAGE_ITEMS_MAX;
use prost::Message;
use tonic::{Request, Response};

use super::read::blocking;
use crate::api::admin::vaults;
use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, Freshness, ReadTarget, query_failure};

/// Framing overhead of a block in a response, in bytes.
const BLOCK_FRAME_BYTES: usize = 5;

impl Api {
    pub(crate) async fn get_block(
        &self,
        request: Request<v1::GetBlockRequest>,
    ) -> Result<Response<v1::GetBlockResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let freshness =
            Freshness { consistency: Consistency::Eventual, height_min: message.height };
        let local = |_: &VaultRow, message: &v1::GetBlockRequest| match blocking(usize::MAX, || {
            read_block(&call, vault, message.height)
        }) {
            Ok(block) => Ok(v1::GetBlockResponse { block: Some(block) }),
            Err(Failure::HeightUnavailable { tip, .. }) if message.height > tip => {
                Ok(v1::GetBlockResponse { block: None })
            }
            Err(failure) => Err(failure),
        };
        call.read(method::GET_BLOCK, ReadTarget::existing(vault, freshness), message, local).await
    }

    /// Served by any replica that has the whole range, or else by the leader.
    pub(crate) async fn get_block_range(
        &self,
        request: Request<v1::GetBlockRangeRequest>,
    ) -> Result<Response<v1::GetBlockRangeResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        if message.end_height < message.start_height {
            let problem = format!("end_height is below start_height {}", message.start_height);
            return Err(Failure::field("end_height", problem));
        }
        #[cfg(feature = "failpoints")]
        fail::fail_point!("blocks::deleted", message.start_height > 0, |_| {
            Err(Failure::deleted(vault))
        });
        let freshness =
            Freshness { consistency: Consistency::Eventual, height_min: message.end_height };
        let local = |row: &VaultRow, message: &v1::GetBlockRangeRequest| {
            let last = message.end_height.min(row.height);
            let read = || read_range(&call, vault, message.start_height, last);
            let blocks = blocking(usize::MAX, read)?;
            Ok(v1::GetBlockRangeResponse { blocks, current_tip: row.height })
        };
        let target = ReadTarget::existing(vault, freshness).at(Some(message.start_height));
        call.read(method::GET_BLOCK_RANGE, target, message, local).await
    }
}

/// Reads the blocks in the range that fit into one response; at least one, unless the range is empty.
fn read_range(
    call: &Call,
    vault: VaultRef,
    first: u64,
    last: u64,
) -> Result<Vec<v1::Block>, Failure> {
    let (mut blocks, mut bytes, bytes_max) = (Vec::new(), 0, call.page_bytes());
    for height in (first..=last).take(PAGE_ITEMS_MAX) {
        let block = read_block(call, vault, height)?;
        bytes += block.encoded_len() + BLOCK_FRAME_BYTES;
        if bytes > bytes_max && !blocks.is_empty() {
            break;
        }
        blocks.push(block);
    }
    Ok(blocks)
}

fn read_block(call: &Call, vault: VaultRef, height: u64) -> Result<v1::Block, Failure> {
    let block = call.context.reader.block(vault, height).map_err(query_failure)?;
    let proposer = vaults::proposer_name(&call.context, &block.header);
    let bytes = block.transactions.into_iter().map(|(_, bytes)| bytes).collect();
    wire_block(&block.header, &proposer, bytes).map_err(|error| Failure::Store(error.to_string()))
}
