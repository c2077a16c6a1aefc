//! Rows of a vault's blocks, block log and checkpoints. Every key begins with `vault 16`, which is omitted below:
//!
//! - `blocks`: `0x00 ‖ height u64` -> header 200; `0x01 ‖ height u64` -> body: `version u8 ‖ count u32 ‖
//!   (length u32 ‖ transaction)…`; `0x02 ‖ level u8 ‖ index u64` -> node 32 of the block log. Nodes of level 0 are not
//!   stored: they are the block hashes, which the headers give. `0x03 ‖ size u64` -> `version u8 ‖ note`, a signed
//!   checkpoint of the log of that size.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_types::VaultRef;

/// First byte of a body.
const BODY_VERSION: u8 = 1;
const TAG_HEADER: u8 = 0;
const TAG_BODY: u8 = 1;
const TAG_LOG_NODE: u8 = 2;
const TAG_CHECKPOINT: u8 = 3;
const CHECKPOINT_VERSION: u8 = 1;
/// Maximum number of transactions in a body; an entry has fewer commands.
const TRANSACTIONS_MAX: usize = 65_536;
/// Largest transaction in bytes; requests are smaller.
const TRANSACTION_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The position of a node in a block log, as in its row's key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogNodeRow {
    /// The node's level; at least 1 in rows.
    pub level: u8,
    /// The node's index within its level.
    pub index: u64,
}

/// Key of a block's header.
pub fn block_header_key(vault: VaultRef, height: u64) -> Vec<u8> {
    block_key(vault, TAG_HEADER, height)
}

/// Key of a block's body.
pub fn block_body_key(vault: VaultRef, height: u64) -> Vec<u8> {
    block_key(vault, TAG_BODY, height)
}

/// Key of a node of a vault's block log.
pub fn block_log_node_key(vault: VaultRef, node: LogNodeRow) -> Vec<u8> {
    let LogNodeRow { level, index } = node;
    [&vault.to_bytes()[..], &[TAG_LOG_NODE, level], &index.to_be_bytes()].concat()
}

/// Key of a signed checkpoint over the log of `size` blocks.
pub fn checkpoint_key(vault: VaultRef, size: u64) -> Vec<u8> {
    block_key(vault, TAG_CHECKPOINT, size)
}

/// The value of a signed checkpoint's row.
pub fn encode_checkpoint(note: &[u8]) -> Vec<u8> {
    [&[CHECKPOINT_VERSION], note].concat()
}

/// The signed checkpoint in a row's value. Fails on an unknown version.
pub fn decode_checkpoint(value: &[u8]) -> Result<&[u8], DecodeError> {
    Reader::versioned(value, CHECKPOINT_VERSION, "checkpoint version")?;
    Ok(&value[1..])
}

/// Encodes a body from the canonical bytes of its transactions, in order.
pub fn encode_body(transactions: &[Vec<u8>]) -> Vec<u8> {
    let len: usize = transactions.iter().map(|transaction| 4 + transaction.len()).sum();
    let mut out = Vec::with_capacity(5 + len);
    let mut writer = Writer::new(&mut out);
    writer.u8(BODY_VERSION);
    writer.u32(u32::try_from(transactions.len()).expect("an entry's commands are limited"));
    for transaction in transactions {
        writer.bytes_u32(transaction);
    }
    out
}

/// The encoded transactions of a body. Fails on an unknown version or an invalid length.
pub fn decode_body(body: &[u8]) -> Result<Vec<&[u8]>, DecodeError> {
    let mut reader = Reader::versioned(body, BODY_VERSION, "body version")?;
    let count = reader.u32("transactions")? as usize;
    let transactions = reader.list("transactions", count, (TRANSACTIONS_MAX, 4), |reader| {
        reader.bytes_u32("transaction", TRANSACTION_BYTES_MAX)
    })?;
    reader.finish()?;
    Ok(transactions)
}

fn block_key(vault: VaultRef, tag: u8, height: u64) -> Vec<u8> {
    [&vault.to_bytes()[..], &[tag], &height.to_be_bytes()].concat()
}
