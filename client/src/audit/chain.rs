//! Reads a chain from one replica in block ranges and checks each block.
//!
//! Only the block bodies of one response are in memory at a time. A response from another node is never accepted as the
//! replica's.

use ledger_proof::block_log::Frontier;
use ledger_proof::{Replay, hash};
use ledger_proto::convert::block;
use ledger_proto::method::{self, BoundedMessage, Method};
use ledger_proto::v1;
use ledger_types::{Digest, VaultRef};

use super::finding::{AuditFinding, AuditFindingKind};
use super::members::Member;
use crate::client::Client;
use crate::client::read::{Tip, tip_of};
use crate::error::ClientError;
use crate::wire::wire_vault;

/// Blocks per request. A response contains fewer if they are large.
const RANGE_BLOCKS: u64 = 1_000;
/// Maximum findings per replica. The check stops there, because more would add no information.
pub(super) const FINDINGS_MAX: usize = 200;

/// A block in its canonical (hashed) encoding.
pub(super) struct RawBlock {
    pub header: Vec<u8>,
    pub transactions: Vec<Vec<u8>>,
    /// Describes the mismatch, if the decoded fields in the response differ from these bytes.
    pub contradiction: Option<String>,
}

impl RawBlock {
    fn new(wire: v1::Block) -> RawBlock {
        let header = wire.header.unwrap_or_default();
        let mut contradiction = block::header(&header).err().map(|error| error.to_string());
        for transaction in &wire.transactions {
            let error = || block::transaction(transaction).err().map(|error| error.to_string());
            contradiction = contradiction.or_else(error);
        }
        let bytes = |transaction: v1::Transaction| transaction.canonical;
        let transactions = wire.transactions.into_iter().map(bytes).collect();
        RawBlock { header: header.canonical, transactions, contradiction }
    }

    pub(super) fn hash(&self) -> Digest {
        hash::leaf(&self.header)
    }

    /// Merkle root of the transactions.
    pub(super) fn transaction_root(&self) -> Digest {
        let mut tree = Frontier::new();
        for bytes in &self.transactions {
            tree.append(hash::leaf(bytes), |_, _, _| {});
        }
        tree.root()
    }
}

/// Reads one vault from one replica. Each request is retried until the client's deadline.
pub(super) struct ReplicaReader<'a> {
    pub client: &'a Client,
    pub member: &'a Member,
    pub vault: VaultRef,
}

impl ReplicaReader<'_> {
    /// The replica's newest block.
    pub(super) async fn tip(&self) -> Result<Tip, ClientError> {
        let (namespace_id, vault_id) = wire_vault(self.vault)?;
        let request = v1::GetTipRequest { namespace_id, vault_id };
        tip_of(self.call(method::GET_TIP, &request).await?)
    }

    /// Fetches a non-empty prefix of the blocks in `first..end`.
    pub(super) async fn blocks(&self, first: u64, end: u64) -> Result<Vec<RawBlock>, ClientError> {
        let (namespace_id, vault_id) = wire_vault(self.vault)?;
        let end_height = end.min(first + RANGE_BLOCKS) - 1;
        let start_height = first;
        let request = v1::GetBlockRangeRequest { namespace_id, vault_id, start_height, end_height };
        let blocks = self.call(method::GET_BLOCK_RANGE, &request).await?.blocks;
        if blocks.is_empty() || blocks.len() as u64 > end_height - first + 1 {
            return Err(ClientError::Malformed("blocks"));
        }
        Ok(blocks.into_iter().map(RawBlock::new).collect())
    }

    /// Waits until the replica has `size` blocks. Fails if the client's deadline expires first.
    pub(super) async fn wait_for(&self, size: u64) -> Result<Tip, ClientError> {
        let mut pauses = self.client.transport.pauses();
        loop {
            let tip = self.tip().await?;
            if tip.height.saturating_add(1) >= size {
                return Ok(tip);
            }
            if !pauses.wait().await {
                let message = format!("replica has only {} of {size} blocks", tip.height + 1);
                let address = self.member.address.clone();
                return Err(ClientError::Unreachable { address, message });
            }
        }
    }

    /// Sends a request to the replica, retrying transient errors until the deadline. A malformed response is not
    /// retried.
    pub(super) async fn call<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        request: &Q,
    ) -> Result<R, ClientError> {
        let mut pauses = self.client.transport.pauses();
        loop {
            let error = match self.call_once(method, request).await {
                Err(error @ (ClientError::Unreachable { .. } | ClientError::Server(_))) => error,
                result => return result,
            };
            if !is_transient(&error) || !pauses.wait().await {
                return Err(error);
            }
        }
    }

    /// Sends a request to the replica once.
    pub(super) async fn call_once<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        request: &Q,
    ) -> Result<R, ClientError> {
        self.client.transport.call_replica(method, &self.member.address, request).await
    }
}

/// True if the error may be transient.
fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Server(error) => matches!(
            error.code,
            tonic::Code::Unavailable
                | tonic::Code::ResourceExhausted
                | tonic::Code::DeadlineExceeded
        ),
        _ => true,
    }
}

/// A replay of the chain of one replica.
pub(super) struct Attempt {
    pub replay: Replay,
    /// Block hashes, indexed by height (32 bytes per block).
    pub hashes: Vec<Digest>,
    pub findings: Vec<AuditFinding>,
}

impl Attempt {
    pub(super) fn new(vault: VaultRef) -> Attempt {
        Attempt { replay: Replay::new(vault), hashes: Vec::new(), findings: Vec::new() }
    }

    /// Continues the replay up to `size` blocks. Stops early only after [`FINDINGS_MAX`] findings.
    pub(super) async fn go_on(
        &mut self,
        reader: &ReplicaReader<'_>,
        size: u64,
        mut reported: impl FnMut(u64),
    ) -> Result<(), ClientError> {
        while self.replay.size() < size && self.findings.len() < FINDINGS_MAX {
            for block in reader.blocks(self.replay.size(), size).await? {
                self.take(&reader.member.name, &block);
            }
            reported(self.replay.size());
        }
        Ok(())
    }

    fn take(&mut self, node: &str, block: &RawBlock) {
        let height = self.replay.size();
        if let Some(text) = &block.contradiction {
            let kind = AuditFindingKind::ReadableFields(text.clone());
            self.findings.push(AuditFinding::at(node, height, kind));
        }
        let found = self.replay.block(&block.header, &block.transactions);
        self.findings
            .extend(found.into_iter().map(|finding| AuditFinding::of_chain(Some(node), finding)));
        self.hashes.push(self.replay.tip_hash());
    }

    /// Returns the log root at `size` blocks, which must already have been replayed.
    pub(super) fn log_root_at(&self, size: u64) -> Digest {
        let mut log = Frontier::new();
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        self.hashes.iter().take(size).for_each(|hash| log.append(*hash, |_, _, _| {}));
        log.root()
    }
}
