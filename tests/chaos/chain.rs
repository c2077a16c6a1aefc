//! Reads each replica's block chain from genesis after the workload has stopped, and checks that adjacent blocks link
//! up.
//!
//! `checks` compares the chains with the client history.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_demo::replicas::Replica;
use ledger_history::exactly_once::ChainWrite;
use ledger_proof::transaction::{tx_leaf, tx_root};
use ledger_proof::{AppliedOperation, BlockHeader, Transaction};
use ledger_proto::convert::block;
use ledger_proto::v1;
use ledger_proto::v1::read_service_client::ReadServiceClient;
use ledger_types::{Operation, VaultRef};
use tokio::task::JoinSet;

/// Maximum number of concurrent block requests.
const IN_FLIGHT_MAX: usize = 32;
/// Timeout for reading one block.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A vault's chain as stored on one replica.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    /// Headers and transactions, starting at genesis.
    pub(crate) blocks: Vec<(BlockHeader, Vec<Transaction>)>,
}

impl Chain {
    /// Reads all blocks up to this height from the replica itself.
    pub(crate) async fn read(
        replica: &Replica,
        vault: VaultRef,
        tip_height: u64,
    ) -> Result<Chain, String> {
        let mut blocks = BTreeMap::new();
        let mut requests = JoinSet::new();
        let mut next = 0;
        while next <= tip_height || !requests.is_empty() {
            if next <= tip_height && requests.len() < IN_FLIGHT_MAX {
                requests.spawn(read_block(replica.clone(), vault, next));
                next += 1;
                continue;
            }
            let (header, transactions) =
                requests.join_next().await.expect("a request is in flight").unwrap()?;
            blocks.insert(header.height, (header, transactions));
        }
        Ok(Chain { blocks: blocks.into_values().collect() })
    }

    /// All writes of entities in the chain, in order.
    pub(crate) fn writes(&self) -> Vec<ChainWrite> {
        let mut writes = Vec::new();
        for (header, transactions) in &self.blocks {
            for applied in transactions.iter().flat_map(|one| &one.operations) {
                let AppliedOperation::State { operation, .. } = applied else { continue };
                let (key, value) = match operation {
                    Operation::SetEntity { key, value, .. } => (key, Some(value.clone())),
                    Operation::DeleteEntity { key } => (key, None),
                    _ => continue,
                };
                writes.push(ChainWrite { height: header.height, key: key.clone(), value });
            }
        }
        writes
    }

    /// Describes each break in the chain: a gap in the heights, a wrong previous hash, or a decreasing timestamp.
    pub(crate) fn breaks(&self) -> Vec<String> {
        let mut breaks = Vec::new();
        for (number, (header, transactions)) in self.blocks.iter().enumerate() {
            let at = format!("vault {}, block {number}", header.vault);
            if header.height != number as u64 {
                breaks.push(format!("{at} has height {}", header.height));
            }
            if header.tx_count as usize != transactions.len() {
                breaks.push(format!("{at} counts {} transactions", header.tx_count));
            }
            let leaves = transactions.iter().map(|one| tx_leaf(&one.encode())).collect::<Vec<_>>();
            if header.tx_root != tx_root(&leaves) {
                breaks.push(format!("{at} commits to other transactions"));
            }
            let Some((before, _)) = number.checked_sub(1).map(|before| &self.blocks[before]) else {
                continue;
            };
            if header.previous_hash != before.block_hash() {
                breaks.push(format!("{at} does not follow the block before it"));
            }
            if !header.follows_in_time(before.timestamp_ns) {
                breaks.push(format!("{at} is older than the block before it"));
            }
        }
        breaks
    }
}

async fn read_block(
    replica: Replica,
    vault: VaultRef,
    height: u64,
) -> Result<(BlockHeader, Vec<Transaction>), String> {
    let failed = |what: String| format!("block {height} of vault {vault} at {replica}: {what}");
    let request = v1::GetBlockRequest {
        namespace_id: Some(vault.namespace.into()),
        vault_id: Some(vault.vault.into()),
        height,
    };
    let mut reads = ReadServiceClient::new(replica.channel()).max_decoding_message_size(64 << 20);
    let reply = tokio::time::timeout(RESPONSE_TIMEOUT, reads.get_block(request)).await;
    let reply = reply.map_err(|_| failed("timed out".to_owned()))?;
    let reply = reply.map_err(|status| failed(status.to_string()))?;
    let found = reply.into_inner().block.ok_or_else(|| failed("block not found".to_owned()))?;
    let header = found.header.as_ref().and_then(|header| block::header(header).ok());
    let header = header.ok_or_else(|| failed("a malformed header".to_owned()))?;
    if (header.vault, header.height) != (vault, height) {
        return Err(failed(format!("it is block {} of {}", header.height, header.vault)));
    }
    let transactions: Result<Vec<_>, _> =
        found.transactions.iter().map(block::transaction).collect();
    let transactions = transactions.map_err(|error| failed(error.to_string()))?;
    Ok((header, transactions))
}

#[cfg(test)]
mod tests {
    use ledger_proof::EntryPosition;
    use ledger_types::Digest;

    use super::*;

    fn chain(heights: u64) -> Chain {
        let vault = VaultRef::new(1, 1);
        let position = EntryPosition { shard: 1, term: 1, index: 1, timestamp_ns: 5 };
        let genesis = BlockHeader::genesis(vault, Digest::ZERO, 1, position);
        let mut blocks = vec![(genesis, Vec::new())];
        for height in 1..heights {
            let before = &blocks.last().expect("genesis").0;
            let previous_hash = before.block_hash();
            let timestamp_ns = before.timestamp_ns + 1;
            blocks
                .push((BlockHeader { height, previous_hash, timestamp_ns, ..genesis }, Vec::new()));
        }
        Chain { blocks }
    }

    #[test]
    fn chain_check_finds_each_kind_of_break() {
        assert_eq!(chain(4).breaks(), [""; 0]);
        let mut other_block = chain(4);
        other_block.blocks[1].0.state_root = Digest([1; 32]);
        assert_eq!(
            other_block.breaks(),
            ["vault 1/1, block 2 does not follow the block before it"]
        );
        let mut older = chain(3);
        older.blocks[2].0.timestamp_ns = 0;
        assert_eq!(older.breaks(), ["vault 1/1, block 2 is older than the block before it"]);
        let mut missing = chain(4);
        missing.blocks.remove(2);
        assert_eq!(missing.breaks().len(), 2, "a wrong height and a wrong hash before it");
        let mut uncounted = chain(2);
        uncounted.blocks[1].0.tx_count = 3;
        assert_eq!(uncounted.breaks(), ["vault 1/1, block 1 counts 3 transactions"]);
        let mut untrue = chain(2);
        untrue.blocks[1].0.tx_root = Digest([1; 32]);
        assert_eq!(untrue.breaks(), ["vault 1/1, block 1 commits to other transactions"]);
    }
}
