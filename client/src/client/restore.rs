//! Fetches raw blocks for snapshots and restores them into a cluster.
//!
//! All calls are idempotent: each block is applied once. Blocks are treated as opaque bytes.

use ledger_proto::{method, v1};
use ledger_types::VaultRef;

use super::Client;
use crate::error::ClientError;
use crate::wire::wire_vault;

/// Blocks per request. A response contains fewer if they are large.
const RANGE_BLOCKS: u64 = 1_000;

/// A block in its canonical (hashed) encoding, unverified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockBytes {
    /// Encoded block header.
    pub header: Vec<u8>,
    /// The block's encoded transactions, in order.
    pub transactions: Vec<Vec<u8>>,
}

impl Client {
    /// Fetches as many blocks of `first..end` as fit into one response, and at least one. Fails if the vault has too
    /// few blocks.
    pub async fn block_bytes(
        &self,
        vault: VaultRef,
        first: u64,
        end: u64,
    ) -> Result<Vec<BlockBytes>, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let end_height = end.min(first.saturating_add(RANGE_BLOCKS)).saturating_sub(1);
        let start_height = first;
        let request = v1::GetBlockRangeRequest { namespace_id, vault_id, start_height, end_height };
        let reply = self.transport.call(method::GET_BLOCK_RANGE, Some(vault), &request).await?;
        if reply.blocks.is_empty() || reply.blocks.len() as u64 > RANGE_BLOCKS {
            return Err(ClientError::Malformed("blocks"));
        }
        let block = |wire: v1::Block| BlockBytes {
            header: wire.header.unwrap_or_default().canonical,
            transactions: wire.transactions.into_iter().map(|one| one.canonical).collect(),
        };
        Ok(reply.blocks.into_iter().map(block).collect())
    }

    /// Registers a vault from a snapshot under its original IDs. Returns false if an earlier call already did so.
    /// Restore vault 0 of a namespace first: it creates the namespace.
    ///
    /// Fails if the vault exists and was not restored from a snapshot, or if the name belongs to another namespace.
    pub async fn restore_vault(
        &self,
        vault: VaultRef,
        place: v1::RestoreVaultRequest,
    ) -> Result<bool, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::RestoreVaultRequest { namespace_id, vault_id, ..place };
        Ok(self.transport.call(method::RESTORE_VAULT, None, &request).await?.created)
    }

    /// Appends blocks, encoded as in `ledger_proof::saved_block`, to a vault that is being restored, and completes the
    /// restore if `end` is set. Without blocks, it only reports progress. Fails if a block does not extend the vault's
    /// chain or disk space is low.
    pub async fn restore_blocks(
        &self,
        vault: VaultRef,
        blocks: Vec<u8>,
        end: Option<v1::RestoreEnd>,
    ) -> Result<v1::RestoreBlocksResponse, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::RestoreBlocksRequest { namespace_id, vault_id, blocks, end };
        let transport = self.transport.for_long_call();
        transport.call(method::RESTORE_BLOCKS, Some(vault), &request).await
    }

    /// Creates a vault with this ID unless it exists. Fails if the vault was deleted.
    pub async fn ensure_vault(
        &self,
        vault: VaultRef,
        retention_blocks: u64,
    ) -> Result<(), ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let retention_policy = retention(retention_blocks);
        let rest = v1::CreateVaultRequest::default();
        let request = v1::CreateVaultRequest { namespace_id, vault_id, retention_policy, ..rest };
        let (mut pauses, mut has_time) = (self.transport.pauses(), true);
        loop {
            match self.transport.call(method::CREATE_VAULT, None, &request).await {
                Err(error) if error.outcome_unknown() && has_time => {}
                made => return made.map(|_| ()),
            }
            has_time = pauses.wait().await;
        }
    }
}

fn retention(blocks: u64) -> Option<v1::BlockRetentionPolicy> {
    let mode = v1::BlockRetentionMode::Compacted.into();
    (blocks > 0).then_some(v1::BlockRetentionPolicy { mode, retention_blocks: blocks })
}
