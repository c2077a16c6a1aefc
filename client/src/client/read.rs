//! Unverified reads of entities, tips and blocks. The responding node is trusted.

use ledger_proof::{BlockHeader, Transaction};
use ledger_proto::convert::{Consistency, block};
use ledger_proto::{method, v1};
use ledger_types::{Digest, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::transport::leaders::Route;
use crate::wire::{digest, wire_consistency, wire_vault};

/// An entity's value as reported by a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadResponse {
    /// The value; `None` if there is no such entity or it has expired.
    pub value: Option<Vec<u8>>,
    /// Block height at which the value was read.
    pub height: u64,
}

/// The values of several entities at one height.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchReadValues {
    /// One value per requested key, in request order.
    pub values: Vec<Option<Vec<u8>>>,
    /// Block height at which the values were read.
    pub height: u64,
}

/// A vault's newest block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct Tip {
    pub height: u64,
    pub block_hash: Digest,
    pub state_root: Digest,
}

/// A block whose decoded fields match its canonical bytes. Nothing else is verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Block {
    /// Block header.
    pub header: BlockHeader,
    /// The block's transactions, in order.
    pub transactions: Vec<Transaction>,
}

impl Client {
    /// Reads one entity without verification; see [`Client::verified_get`].
    pub async fn read(
        &self,
        vault: VaultRef,
        key: &str,
        consistency: Consistency,
    ) -> Result<ReadResponse, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::ReadRequest {
            namespace_id,
            vault_id,
            key: key.to_owned(),
            consistency: wire_consistency(consistency),
        };
        let route = Route::of_read(vault, consistency);
        let reply = self.transport.call_at(method::READ, route, &request).await?;
        Ok(ReadResponse { value: reply.value, height: reply.block_height })
    }

    /// Reads several entities at one height without verification; see [`Client::verified_get`].
    pub async fn batch_read(
        &self,
        vault: VaultRef,
        keys: Vec<String>,
        consistency: Consistency,
    ) -> Result<BatchReadValues, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let route = Route::of_read(vault, consistency);
        let consistency = wire_consistency(consistency);
        let request = v1::BatchReadRequest { namespace_id, vault_id, keys, consistency };
        let reply = self.transport.call_at(method::BATCH_READ, route, &request).await?;
        let requested = request.keys.iter();
        let same_keys = reply.results.iter().map(|result| &result.key).eq(requested);
        if !same_keys {
            return Err(ClientError::Malformed("results"));
        }
        let value =
            |result: v1::BatchReadResult| result.found.then(|| result.value.unwrap_or_default());
        let values = reply.results.into_iter().map(value).collect();
        Ok(BatchReadValues { values, height: reply.block_height })
    }

    /// Returns whether exactly this relationship exists, and the height of the read. Not verified; see
    /// [`Client::verified_get`].
    pub async fn check_relationship(
        &self,
        vault: VaultRef,
        relationship: &v1::Relationship,
        consistency: Consistency,
    ) -> Result<(bool, u64), ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let v1::Relationship { resource, relation, subject } = relationship.clone();
        let route = Route::of_read(vault, consistency);
        let consistency = wire_consistency(consistency);
        let request = v1::CheckRelationshipRequest {
            namespace_id,
            vault_id,
            resource,
            relation,
            subject,
            consistency,
        };
        let reply = self.transport.call_at(method::CHECK_RELATIONSHIP, route, &request).await?;
        Ok((reply.exists, reply.checked_at_height))
    }

    /// The vault's newest block that the responding node has applied.
    pub async fn tip(&self, vault: VaultRef) -> Result<Tip, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::GetTipRequest { namespace_id, vault_id };
        tip_of(self.transport.call(method::GET_TIP, Some(vault), &request).await?)
    }

    /// Fetches the block at a height; `None` if the vault has no such block.
    pub async fn block(&self, vault: VaultRef, height: u64) -> Result<Option<Block>, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::GetBlockRequest { namespace_id, vault_id, height };
        let reply = self.transport.call(method::GET_BLOCK, Some(vault), &request).await?;
        reply.block.map(|wire| block_of(wire, vault, height)).transpose()
    }

    /// Fetches as many blocks of `first..=last` as fit into one response. Returns at least one, unless the vault has no
    /// block at `first`.
    pub async fn blocks(
        &self,
        vault: VaultRef,
        first: u64,
        last: u64,
    ) -> Result<Vec<Block>, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let (start_height, end_height) = (first, last);
        let request = v1::GetBlockRangeRequest { namespace_id, vault_id, start_height, end_height };
        let reply = self.transport.call(method::GET_BLOCK_RANGE, Some(vault), &request).await?;
        if reply.blocks.len() as u64 > last.saturating_sub(first).saturating_add(1) {
            return Err(ClientError::Malformed("blocks"));
        }
        (first..).zip(reply.blocks).map(|(height, wire)| block_of(wire, vault, height)).collect()
    }
}

fn block_of(wire: v1::Block, vault: VaultRef, height: u64) -> Result<Block, ClientError> {
    let header = wire.header.as_ref().and_then(|header| block::header(header).ok());
    let header = header.filter(|header| (header.vault, header.height) == (vault, height));
    let header = header.ok_or(ClientError::Malformed("header"))?;
    let transactions: Result<Vec<_>, _> =
        wire.transactions.iter().map(block::transaction).collect();
    let transactions = transactions.map_err(|_| ClientError::Malformed("transactions"))?;
    Ok(Block { header, transactions })
}

pub(crate) fn tip_of(reply: v1::GetTipResponse) -> Result<Tip, ClientError> {
    Ok(Tip {
        height: reply.height,
        block_hash: digest("block_hash", reply.block_hash.as_ref())?,
        state_root: digest("state_root", reply.state_root.as_ref())?,
    })
}
