//! The format in which snapshots store blocks and restores send them: the canonical header and transactions.
//!
//! Decoding verifies that the header commits to the transactions.
//!
//! `header 200 ‖ count u32 ‖ transactions, each: length u32 ‖ canonical bytes`.

use ledger_types::{Digest, Operation, StateKey};

use crate::block_log::{BlockHeader, HEADER_LEN};
use crate::encoding::{DecodeError, Reader, Writer};
use crate::transaction::{AppliedOperation, Transaction, tx_leaf, tx_root};

/// Maximum transactions per decoded block.
const TRANSACTIONS_MAX: usize = 65_536;
/// Maximum size of a decoded transaction in bytes: twice the request size limit.
const TRANSACTION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Minimum encoded size of a transaction in bytes, with its length prefix: no client, no actor, one operation.
const TRANSACTION_BYTES_MIN: usize = 4 + 44;

/// A header, and the transactions that it commits to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedBlock {
    /// Block header.
    pub header: BlockHeader,
    /// The transactions in order; none in block 0, at least one in any other.
    pub transactions: Vec<Transaction>,
}

impl SavedBlock {
    /// Appends the block's bytes.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        let transactions: Vec<Vec<u8>> =
            self.transactions.iter().map(Transaction::encode).collect();
        write_saved_block(out, &self.header.encode(), &transactions);
    }

    /// Decodes a block. Fails if the transactions do not match the header, are missing, or contain an operation that no
    /// replica can have applied.
    pub fn read(reader: &mut Reader<'_>) -> Result<SavedBlock, DecodeError> {
        let field = "block transactions";
        let header = BlockHeader::decode(reader.take("block header", HEADER_LEN)?)?;
        let count = reader.u32(field)? as usize;
        let mut leaves: Vec<Digest> = Vec::new();
        let limits = (TRANSACTIONS_MAX, TRANSACTION_BYTES_MIN);
        let transactions = reader.list(field, count, limits, |reader| {
            let bytes = reader.bytes_u32("transaction", TRANSACTION_BYTES_MAX)?;
            leaves.push(tx_leaf(bytes));
            Transaction::decode(bytes)
        })?;
        if (tx_root(&leaves), Ok(header.tx_count)) != (header.tx_root, u32::try_from(count)) {
            return Err(DecodeError::invalid(
                field,
                "do not match the header's transaction root and count",
            ));
        }
        let block = SavedBlock { header, transactions };
        match block.broken_rule() {
            Some(rule) => Err(DecodeError::invalid(field, rule)),
            None => Ok(block),
        }
    }

    /// Returns the format rule that the block violates, if any.
    fn broken_rule(&self) -> Option<&'static str> {
        let SavedBlock { header, transactions } = self;
        let operations = || transactions.iter().flat_map(|transaction| &transaction.operations);
        let recoveries =
            operations().filter(|one| matches!(one, AppliedOperation::Recovery(_))).count();
        let rules = [
            (
                (header.height == 0) == transactions.is_empty(),
                "must be absent in block 0 and present in all other blocks",
            ),
            (
                transactions.iter().all(|one| !one.operations.is_empty()),
                "include one without operations",
            ),
            (
                recoveries == usize::from(header.is_recovery()),
                "do not match the header's recovery flag",
            ),
            (
                recoveries == 0 || operations().count() == 1,
                "combine a recovery with other operations",
            ),
            (operations().all(fits_state_key), "have a relationship that is too long"),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
    }
}

fn fits_state_key(applied: &AppliedOperation) -> bool {
    match applied {
        AppliedOperation::State {
            operation:
                Operation::CreateRelationship { resource, relation, subject }
                | Operation::DeleteRelationship { resource, relation, subject },
            ..
        } => StateKey::check_relationship(resource, relation, subject).is_ok(),
        AppliedOperation::State { .. } | AppliedOperation::Recovery(_) => true,
    }
}

/// Appends a block from already encoded parts. Nothing is validated until the block is decoded.
pub fn write_saved_block(out: &mut Vec<u8>, header: &[u8], transactions: &[Vec<u8>]) {
    let mut writer = Writer::new(out);
    writer.raw(header);
    writer.u32(u32::try_from(transactions.len()).expect("an entry's commands are limited"));
    for transaction in transactions {
        writer.bytes_u32(transaction);
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::{Dedup, Outcome, TxId, VaultRef};

    use super::*;
    use crate::block_log::{EntryPosition, FLAG_RECOVERY};
    use crate::transaction::Recovery;

    const POSITION: EntryPosition = EntryPosition { shard: 1, term: 6, index: 7, timestamp_ns: 8 };

    fn operation(operation: Operation) -> AppliedOperation {
        AppliedOperation::State { operation, outcome: Outcome::Created }
    }

    fn recovery() -> AppliedOperation {
        AppliedOperation::Recovery(Recovery {
            who: "operator".to_owned(),
            why: "a test".to_owned(),
            log_epoch: 1,
            from_height: 0,
            from_hash: Digest::ZERO,
            old_note: Digest::ZERO,
        })
    }

    /// Builds a block with these transactions and a header that commits to them.
    fn block(height: u64, flags: u32, transactions: Vec<Vec<AppliedOperation>>) -> SavedBlock {
        let transaction = |operations| Transaction {
            tx_id: TxId([1; 16]),
            client: String::new(),
            dedup: Dedup::None,
            assigned_sequence: 0,
            actor: String::new(),
            timestamp_ns: 8,
            operations,
        };
        let transactions: Vec<_> = transactions.into_iter().map(transaction).collect();
        let leaves: Vec<_> = transactions.iter().map(|one| tx_leaf(&one.encode())).collect();
        let genesis = BlockHeader::genesis(VaultRef::new(1, 2), Digest::ZERO, 1, POSITION);
        let (tx_root, tx_count) = (tx_root(&leaves), leaves.len() as u32);
        SavedBlock {
            header: BlockHeader { height, flags, tx_root, tx_count, ..genesis },
            transactions,
        }
    }

    fn encoded(block: &SavedBlock) -> Vec<u8> {
        let mut bytes = Vec::new();
        block.encode_into(&mut bytes);
        bytes
    }

    fn read(bytes: &[u8]) -> Result<SavedBlock, DecodeError> {
        let mut reader = Reader::new(bytes);
        let block = SavedBlock::read(&mut reader)?;
        reader.finish().map(|()| block)
    }

    #[test]
    fn saved_block_round_trips_and_detects_bit_flips() {
        let delete = operation(Operation::DeleteEntity { key: "k".to_owned() });
        let blocks = [
            block(0, 0, Vec::new()),
            block(3, 0, vec![vec![delete.clone()], vec![delete.clone(), delete]]),
            block(4, FLAG_RECOVERY, vec![vec![recovery()]]),
        ];
        for block in &blocks {
            let bytes = encoded(block);
            assert_eq!(read(&bytes).as_ref(), Ok(block));
            for end in 0..bytes.len() {
                assert!(read(&bytes[..end]).is_err(), "cut at {end}");
            }
            for bit in 8 * HEADER_LEN..8 * bytes.len() {
                let mut corrupt = bytes.clone();
                corrupt[bit / 8] ^= 1 << (bit % 8);
                assert!(read(&corrupt).is_err(), "bit {bit}");
            }
        }
    }

    #[test]
    fn saved_block_rejects_impossible_blocks() {
        let delete = || operation(Operation::DeleteEntity { key: "k".to_owned() });
        let long = "x".repeat(1000);
        let (resource, relation, subject) = (long.clone(), "r".repeat(100), long);
        let long = operation(Operation::CreateRelationship { resource, relation, subject });
        let wrong = [
            block(0, 0, vec![vec![delete()]]),
            block(1, 0, Vec::new()),
            block(1, 0, vec![vec![]]),
            block(1, 0, vec![vec![recovery()]]),
            block(1, FLAG_RECOVERY, vec![vec![delete()]]),
            block(1, FLAG_RECOVERY, vec![vec![recovery(), delete()]]),
            block(1, FLAG_RECOVERY, vec![vec![recovery()], vec![delete()]]),
            block(1, 0, vec![vec![long]]),
        ];
        for (number, block) in wrong.iter().enumerate() {
            assert!(read(&encoded(block)).is_err(), "number {number}");
        }
    }
}
