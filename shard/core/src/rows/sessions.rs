//! Rows of a vault's client sessions. Every key begins with `vault 16`, which is omitted below:
//!
//! - `sessions`: `0x01 ‖ u16 len ‖ client ‖ key 16` -> [`SessionRow`]; `0x02 ‖ client` -> [`ClientRow`].

use ledger_proof::encoding::{DecodeError, Reader};
use ledger_types::{Digest, TxId, VaultRef};

/// First byte of both kinds of value in the `sessions` column family.
const SESSIONS_VERSION: u8 = 1;
const TAG_SESSION_KEY: u8 = 1;
const TAG_SESSION_CLIENT: u8 = 2;

/// The committed transaction of an idempotency key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionRow {
    /// Digest of the client's request; a different one under the same key is a conflict.
    pub payload_hash: Digest,
    /// The committed transaction.
    pub tx_id: TxId,
    /// Height of the transaction's block.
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
    /// Sequence number of the client's last committed transaction.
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
    /// Row of an idempotency key.
    Key(SessionRow),
    /// Row of a client's sequence state.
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
