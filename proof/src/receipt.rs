//! Receipts: the proof that a transaction is in a block of a checkpointed log.

use ledger_types::limits::REQUEST_BYTES_MAX;
use ledger_types::{Digest, TxId};

use crate::block_proof::{
    BlockProof, ReadHeight, Trust, VerifiedBlock, VerifiedCheckpoint, VerifyError,
};
use crate::checkpoint::Origin;
use crate::encoding::{DecodeError, Reader, Writer};
use crate::rfc9162::{PATH_LEN_MAX, verify_inclusion};
use crate::transaction::{Transaction, tx_leaf};

/// First bytes of an encoded receipt; receipt files have the same format.
const MAGIC: [u8; 16] = *b"write-receipt/v1";
/// Longest transaction in bytes: a request with its outcomes and audit fields.
const TRANSACTION_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;

/// A transaction with its proof up to a signed checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Receipt {
    /// Proof of the block that contains the transaction.
    pub block: BlockProof,
    /// Canonical encoding of the transaction.
    pub transaction: Vec<u8>,
    /// Index of the transaction in the block.
    pub index: u32,
    /// Inclusion path of the transaction; the tree size is the header's `tx_count`.
    pub path: Vec<Digest>,
}

/// Selects one transaction of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionChoice {
    /// By transaction ID, as returned in the write response.
    Id(TxId),
    /// By index in the block, from 0.
    Index(u32),
}

/// Identifies the transaction that a receipt must prove. Built by the client, never from the response.
#[derive(Clone, Copy, Debug)]
pub struct ReceiptRequest<'a> {
    /// Origin of the vault's log.
    pub origin: &'a Origin,
    /// The block height from the write response.
    pub height: u64,
    /// Selects the transaction within the block.
    pub transaction: TransactionChoice,
}

/// The verified content of a receipt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedReceipt {
    /// The verified block, with the checkpoint that the caller must persist.
    pub block: VerifiedBlock,
    /// The transaction with its outcomes.
    pub transaction: Transaction,
}

impl Receipt {
    /// Checks that the transaction is in the block.
    pub fn verify(
        &self,
        request: &ReceiptRequest<'_>,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<VerifiedReceipt, VerifyError> {
        let block =
            self.block.verify(request.origin, ReadHeight::Height(request.height), trust, known)?;
        let (leaf, index) = (tx_leaf(&self.transaction), u64::from(self.index));
        let (size, root) = (u64::from(block.header.tx_count), block.header.tx_root);
        verify_inclusion(&leaf, index, size, &self.path, &root)
            .map_err(VerifyError::TransactionPath)?;
        let transaction = Transaction::decode(&self.transaction)?;
        let is_wanted = match request.transaction {
            TransactionChoice::Id(tx_id) => transaction.tx_id == tx_id,
            TransactionChoice::Index(index) => self.index == index,
        };
        if !is_wanted {
            return Err(VerifyError::OtherTransaction);
        }
        Ok(VerifiedReceipt { block, transaction })
    }

    /// Returns the canonical encoding of the receipt, which is also the receipt file format.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.raw(&MAGIC);
        self.block.write(&mut writer);
        writer.bytes_u32(&self.transaction);
        writer.u32(self.index);
        writer.digests_u16(&self.path);
        bytes
    }

    /// Reads exactly one receipt. Only [`Receipt::verify`] checks its content.
    pub fn decode(bytes: &[u8]) -> Result<Receipt, DecodeError> {
        Reader::whole(bytes, |reader| {
            reader.magic(MAGIC, "receipt magic", "is not write-receipt/v1")?;
            Ok(Receipt {
                block: BlockProof::read(reader)?,
                transaction: reader.bytes_u32("transaction", TRANSACTION_BYTES_MAX)?.to_vec(),
                index: reader.u32("transaction index")?,
                path: reader.digests_u16("transaction path", PATH_LEN_MAX)?,
            })
        })
    }
}
