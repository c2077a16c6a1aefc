//! On-disk row layout: the keys and values of every persisted row.
//!
//! This module defines how rows are named, ordered and versioned, but not what is written or when. Integers are
//! big-endian, so rows sort in numeric order.
//!
//! The `raft` and `vaults` column families have their own modules. Those with vault content are defined here: current
//! and historical state, tree pages, blocks and client sessions. Every key begins with `vault 16`, which is omitted
//! below:
//!
//! - `latest`: `state key` -> record 93 ‖ value.
//! - `history`: `escaped state key ‖ superseded height u64 ‖ superseded tx u32` -> record 93, valid from the record's own
//!   height to below the superseded one; its value is in the body of the block that wrote it. In an escaped key each zero
//!   byte is followed by 0xFF and the end is 0x00 0x01, so keys of any length keep their order.
//! - `tree`: `page id u64 ‖ inverted height u64` -> page, so that the newest version comes first. The first page id is
//!   reserved for the anchors of earlier flushes, oldest first: `0 u64 ‖ height u64` -> anchor. The last one is reserved
//!   for the page versions that each flush retired: `0xFF.. u64 ‖ retired height u64 ‖ page id u64 ‖ height u64` ->
//!   nothing.
//! - `blocks`: `0x00 ‖ height u64` -> header 200; `0x01 ‖ height u64` -> body: `version u8 ‖ count u32 ‖
//!   (length u32 ‖ transaction)…`; `0x02 ‖ level u8 ‖ index u64` -> node 32 of the block log. Nodes of level 0 are not
//!   stored: they are the block hashes, which the headers give. `0x03 ‖ size u64` -> `version u8 ‖ note`, a signed
//!   checkpoint of the log of that size.
//! - `sessions`: `0x01 ‖ u16 len ‖ client ‖ key 16` -> [`SessionRow`]; `0x02 ‖ client` -> [`ClientRow`].

mod vaults;

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_types::{Digest, TxId, VaultRef};

pub use crate::entry::{
    LocalState, PromiseRow, decode_hard_state, decode_raft_entry, encode_hard_state,
    encode_raft_entry, promise_key, raft_entry_index, raft_entry_key, raft_entry_range,
    raft_hard_state_key, raft_local_key, raft_shard_range,
};
pub use ledger_proof::transaction::RECORD_LEN;
pub(crate) use vaults::{MEMBERS_MAX, read_retention_blocks, stored_vault_row};
pub use vaults::{
    OwnedRow, OwnedState, ShardRow, VaultRow, VaultStatus, owned_row_key, owned_rows_range,
    shard_row_key, shard_rows_range, split_owned_row_key, split_shard_row_key, split_vault_row_key,
    stored_row, vault_row_key, vault_rows_range,
};

/// Ends an escaped key.
const KEY_END: [u8; 2] = [0x00, 0x01];
/// Sorts after [`KEY_END`] and before anything that continues an escaped key.
const AFTER_KEY_END: [u8; 2] = [0x00, 0x02];
/// The reserved page id of anchors.
const ANCHORS_ID: u64 = 0;
/// The reserved page id of retired versions.
const RETIRED_ID: u64 = u64::MAX;
/// Length of a history key's part after the escaped key.
const HISTORY_TAIL_LEN: usize = 12;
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
/// First byte of both kinds of value in the `sessions` column family.
const SESSIONS_VERSION: u8 = 1;
const TAG_SESSION_KEY: u8 = 1;
const TAG_SESSION_CLIENT: u8 = 2;

/// A column family. The set is small and fixed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Family {
    /// Store identity, format version, bootstrap data, checkpoint records.
    Meta = 0,
    /// Raft logs and hard states.
    Raft = 1,
    /// Vault rows, shard rows and ownership tables.
    Vaults = 2,
    /// State key -> record and value.
    Latest = 3,
    /// Superseded records.
    History = 4,
    /// State tree pages.
    Tree = 5,
    /// Headers, bodies, block-log nodes.
    Blocks = 6,
    /// Idempotency and sequence rows.
    Sessions = 7,
}

impl Family {
    /// Every column family, in numeric order.
    pub const ALL: [Family; 8] = [
        Family::Meta,
        Family::Raft,
        Family::Vaults,
        Family::Latest,
        Family::History,
        Family::Tree,
        Family::Blocks,
        Family::Sessions,
    ];

    /// The column family's name in the store.
    pub fn name(self) -> &'static str {
        match self {
            Family::Meta => "meta",
            Family::Raft => "raft",
            Family::Vaults => "vaults",
            Family::Latest => "latest",
            Family::History => "history",
            Family::Tree => "tree",
            Family::Blocks => "blocks",
            Family::Sessions => "sessions",
        }
    }
}

/// The column families whose keys begin with a vault: all of a vault's data except its row and its ownership row.
pub const VAULT_FAMILIES: [Family; 5] =
    [Family::Latest, Family::History, Family::Tree, Family::Blocks, Family::Sessions];

/// The first key that is greater than every key beginning with `prefix`.
///
/// Panics if the prefix consists of 0xFF bytes only, which no prefix in use does: it has no end.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|&byte| byte < 0xFF);
    let last = last.expect("every row prefix has a byte below 0xFF");
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

/// The range (first key, end) of a vault's rows in any of its column families.
pub fn vault_range(vault: VaultRef) -> (Vec<u8>, Vec<u8>) {
    let prefix = vault.to_bytes();
    (prefix.to_vec(), prefix_end(&prefix))
}

/// Key of a state key's current row.
pub fn latest_key(vault: VaultRef, state_key: &[u8]) -> Vec<u8> {
    [&vault.to_bytes(), state_key].concat()
}

/// Splits a current row into record bytes and value; `None` if it is too short to hold a record.
pub fn split_latest(row: &[u8]) -> Option<(&[u8; RECORD_LEN], &[u8])> {
    row.split_first_chunk()
}

/// Key of the record that block `height`, transaction `tx`, replaced or removed.
pub fn history_key(vault: VaultRef, state_key: &[u8], height: u64, tx: u32) -> Vec<u8> {
    let mut key = history_key_from(vault, state_key);
    key.reserve(KEY_END.len() + HISTORY_TAIL_LEN);
    key.extend_from_slice(&KEY_END);
    key.extend_from_slice(&height.to_be_bytes());
    key.extend_from_slice(&tx.to_be_bytes());
    key
}

/// The lowest possible history key of all state keys that are equal to `state_key` or begin with it.
pub fn history_key_from(vault: VaultRef, state_key: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(VaultRef::LEN + state_key.len() + 24);
    key.extend_from_slice(&vault.to_bytes());
    for &byte in state_key {
        key.push(byte);
        if byte == 0 {
            key.push(0xFF);
        }
    }
    key
}

/// Greater than every history key of exactly `state_key`, and not above those of any greater one.
pub fn history_key_after(vault: VaultRef, state_key: &[u8]) -> Vec<u8> {
    [&history_key_from(vault, state_key)[..], &AFTER_KEY_END].concat()
}

/// The state key, superseded height and superseded transaction in a history key; `None` if it is malformed.
pub fn split_history_key(key: &[u8]) -> Option<(Vec<u8>, u64, u32)> {
    let escaped = key.get(VaultRef::LEN..)?;
    let tail_at = escaped.len().checked_sub(HISTORY_TAIL_LEN)?;
    let (escaped, tail) = escaped.split_at(tail_at);
    let escaped = escaped.strip_suffix(&KEY_END)?;
    let mut state_key = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    while let Some(&byte) = bytes.next() {
        state_key.push(byte);
        if byte == 0 && bytes.next() != Some(&0xFF) {
            return None;
        }
    }
    let height = u64::from_be_bytes(tail[..8].try_into().ok()?);
    let tx = u32::from_be_bytes(tail[8..].try_into().ok()?);
    Some((state_key, height, tx))
}

/// Key of a tree page as written at a height.
pub fn tree_page_key(vault: VaultRef, page: u64, height: u64) -> Vec<u8> {
    tree_key(vault, page, &[!height])
}

/// Key of the anchor of the flush at a height.
pub fn tree_anchor_key(vault: VaultRef, height: u64) -> Vec<u8> {
    tree_key(vault, ANCHORS_ID, &[height])
}

/// The range (first key, end) of the anchors of a vault's flushes at `height` and later ones.
pub fn tree_anchor_range(vault: VaultRef, height: u64) -> (Vec<u8>, Vec<u8>) {
    (tree_anchor_key(vault, height), tree_key(vault, ANCHORS_ID + 1, &[]))
}

/// A version of a page that a flush retired.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RetiredPage {
    /// Height of the flush that retired it.
    pub retired_height: u64,
    /// The page's id.
    pub id: u64,
    /// Height of the flush that had written it.
    pub height: u64,
}

/// Key of the row that records when a version of a page was retired.
pub fn retired_page_key(vault: VaultRef, page: RetiredPage) -> Vec<u8> {
    tree_key(vault, RETIRED_ID, &[page.retired_height, page.id, page.height])
}

/// The range (first key, end) of the rows of versions that the flush at a height retired.
pub fn retired_page_range(vault: VaultRef, retired_height: u64) -> (Vec<u8>, Vec<u8>) {
    let first = tree_key(vault, RETIRED_ID, &[retired_height]);
    let end = prefix_end(&first);
    (first, end)
}

/// The type of a row in the `tree` column family.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum TreeRow {
    /// The anchor of a flush.
    Anchor { height: u64 },
    Page {
        id: u64,
        /// Height of the flush that wrote it.
        height: u64,
    },
    /// A retired version of a page.
    Retired(RetiredPage),
}

/// The type of the row with this key; `None` if the key is malformed.
pub fn split_tree_key(key: &[u8]) -> Option<TreeRow> {
    let (parts, []) = key.get(VaultRef::LEN..)?.as_chunks::<8>() else { return None };
    let parts: Vec<u64> = parts.iter().map(|part| u64::from_be_bytes(*part)).collect();
    match parts[..] {
        [ANCHORS_ID, height] => Some(TreeRow::Anchor { height }),
        [RETIRED_ID, retired_height, id, height] => {
            Some(TreeRow::Retired(RetiredPage { retired_height, id, height }))
        }
        [ANCHORS_ID | RETIRED_ID, ..] => None,
        [id, inverted] => Some(TreeRow::Page { id, height: !inverted }),
        _ => None,
    }
}

fn tree_key(vault: VaultRef, id: u64, rest: &[u64]) -> Vec<u8> {
    let mut key = Vec::with_capacity(VaultRef::LEN + 8 + 8 * rest.len());
    key.extend_from_slice(&vault.to_bytes());
    for number in [&[id], rest].concat() {
        key.extend_from_slice(&number.to_be_bytes());
    }
    key
}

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

/// The committed transaction of an idempotency key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionRow {
    /// Digest of the client's request; a different one under the same key is a conflict.
    pub payload_hash: Digest,
    /// The committed transaction.
    pub tx_id: TxId,
    /// The block it is in.
    pub height: u64,
    /// Zero-based index of the transaction in its block.
    pub tx_index: u32,
    /// The transaction's sequence number.
    pub sequence: u64,
}

impl SessionRow {
    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(69);
        out.push(SESSIONS_VERSION);
        out.extend_from_slice(self.payload_hash.as_bytes());
        out.extend_from_slice(&self.tx_id.0);
        out.extend_from_slice(&self.height.to_be_bytes());
        out.extend_from_slice(&self.tx_index.to_be_bytes());
        out.extend_from_slice(&self.sequence.to_be_bytes());
        out
    }

    /// Decodes the row's value. Fails on an unknown version or a wrong length.
    pub fn decode(value: &[u8]) -> Result<SessionRow, DecodeError> {
        let mut reader = Reader::versioned(value, SESSIONS_VERSION, "session row version")?;
        let payload_hash = reader.digest("payload hash")?;
        let tx_id = TxId(reader.array("tx id")?);
        let height = reader.u64("height")?;
        let tx_index = reader.u32("tx index")?;
        let sequence = reader.u64("sequence")?;
        reader.finish()?;
        Ok(SessionRow { payload_hash, tx_id, height, tx_index, sequence })
    }
}

/// How a client's transactions are deduplicated. A client must keep to the mode that it used first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum DedupMode {
    /// Sequence mode: the client numbers its transactions without gaps.
    Counted = 1,
    /// Idempotency-key mode: the client generates keys and the vault assigns the numbers.
    Keyed = 2,
}

/// A client's sequence state on a vault. Never evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientRow {
    /// Sequence of its last committed transaction.
    pub last_sequence: u64,
    /// The client's deduplication mode.
    pub contract: DedupMode,
}

impl ClientRow {
    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(10);
        out.push(SESSIONS_VERSION);
        out.extend_from_slice(&self.last_sequence.to_be_bytes());
        out.push(self.contract as u8);
        out
    }

    /// Decodes the row's value. Fails on an unknown version or deduplication mode, or a wrong length.
    pub fn decode(value: &[u8]) -> Result<ClientRow, DecodeError> {
        let mut reader = Reader::versioned(value, SESSIONS_VERSION, "client row version")?;
        let last_sequence = reader.u64("last sequence")?;
        let contract = match reader.u8("sequence contract")? {
            1 => DedupMode::Counted,
            2 => DedupMode::Keyed,
            code => {
                let field = "sequence contract";
                return Err(DecodeError::UnknownValue { field, value: code.into() });
            }
        };
        reader.finish()?;
        Ok(ClientRow { last_sequence, contract })
    }
}

/// A row of the `sessions` column family.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionsRow {
    /// An idempotency key.
    Key(SessionRow),
    /// A client.
    Client(ClientRow),
}

impl SessionsRow {
    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            SessionsRow::Key(row) => row.encode(),
            SessionsRow::Client(row) => row.encode(),
        }
    }
}

/// Decodes a row of the `sessions` column family. Fails if its key has an unknown tag or its value is malformed.
pub fn decode_sessions_row(key: &[u8], value: &[u8]) -> Result<SessionsRow, DecodeError> {
    match key.get(VaultRef::LEN) {
        Some(&TAG_SESSION_KEY) => Ok(SessionsRow::Key(SessionRow::decode(value)?)),
        Some(&TAG_SESSION_CLIENT) => Ok(SessionsRow::Client(ClientRow::decode(value)?)),
        _ => Err(DecodeError::Invalid { field: "sessions key", rule: "has an unknown tag" }),
    }
}

/// Key of the row of a client's idempotency key.
pub fn session_key(vault: VaultRef, client: &str, key: &[u8; 16]) -> Vec<u8> {
    let len = u16::try_from(client.len()).expect("client ids are checked before they are logged");
    let client = [&len.to_be_bytes(), client.as_bytes()].concat();
    [&vault.to_bytes()[..], &[TAG_SESSION_KEY], &client, key].concat()
}

/// Key of a client's row.
pub fn session_client_key(vault: VaultRef, client: &str) -> Vec<u8> {
    [&vault.to_bytes()[..], &[TAG_SESSION_CLIENT], client.as_bytes()].concat()
}

#[cfg(test)]
mod tests;
