//! Verified reads: the response format and its end-to-end verification.

use ledger_types::StateKey;
use ledger_types::limits::{KEYS_PER_READ_MAX, VALUE_BYTES_MAX};

use crate::block_log::BlockHeader;
use crate::block_proof::{
    BlockProof, ReadHeight, Trust, VerifiedBlock, VerifiedCheckpoint, VerifyError,
};
use crate::checkpoint::Origin;
use crate::encoding::{DecodeError, Reader, Writer};
use crate::hash;
use crate::record::Record;
use crate::tree::{KeyProof, Presence};
use crate::trust::TimeRule;

/// First bytes of an encoded verified read; proof files have the same format.
const MAGIC: [u8; 16] = *b"verified-read/v1";
/// Minimum size of one item in bytes: path length, leaf key length, record, value flag.
const ITEM_BYTES_MIN: usize = 98;
const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;

/// The response to a read of one or more keys of a vault at one height.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedRead {
    /// The header under whose state root the keys are proved.
    pub block: BlockProof,
    /// One item for each requested key, in the same order.
    pub items: Vec<ReadItem>,
}

/// The proof and value for one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadItem {
    /// Proof of presence or absence.
    pub proof: KeyProof,
    /// The value, if and only if the key is present; empty for a relationship.
    pub value: Option<Vec<u8>>,
}

/// Identifies the keys and block that a response must prove. Built by the client, never from the response.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest<'a> {
    /// The vault's log: configured domain and vault, and its known log epoch.
    pub origin: &'a Origin,
    /// The requested block.
    pub at: ReadHeight,
    /// The requested state keys.
    pub keys: &'a [StateKey],
}

/// The content of a verified read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedReadResult {
    /// The block at which the values were read, and the checkpoint to store before returning.
    pub block: VerifiedBlock,
    /// One result for each requested key, in the same order.
    pub values: Vec<VerifiedValue>,
}

/// The verified result for one key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub enum VerifiedValue {
    /// The key is present.
    Present {
        record: Record,
        value: Vec<u8>,
    },
    /// The key is in the state but expired, and counts as absent.
    Expired {
        record: Record,
    },
    Absent,
}

impl VerifiedRead {
    /// Verifies everything: origin, signatures, consistency of the log, header, key proofs, values, expiry. On success
    /// the caller stores the checkpoint before it returns the values.
    pub fn verify(
        &self,
        request: &ReadRequest<'_>,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<VerifiedReadResult, VerifyError> {
        if self.items.len() != request.keys.len() {
            let (requested, replied) = (request.keys.len(), self.items.len());
            return Err(VerifyError::ItemCount { requested, replied });
        }
        let block = self.block.verify(request.origin, request.at, trust, known)?;
        let expiry_time = expiry_time(&block.header, request.at, trust.times);
        let items = self.items.iter().zip(request.keys).enumerate();
        let values = items
            .map(|(index, (item, key))| {
                let presence = item
                    .proof
                    .verify(&block.header.state_root, key.as_bytes())
                    .map_err(|error| VerifyError::Key { index, error })?;
                item.verify_value(index, presence, expiry_time)
            })
            .collect::<Result<_, _>>()?;
        Ok(VerifiedReadResult { block, values })
    }

    /// Returns the canonical encoding of the response.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.raw(&MAGIC);
        self.block.write(&mut writer);
        assert!(self.items.len() <= KEYS_PER_READ_MAX, "requests are limited");
        writer.u16(self.items.len() as u16);
        for item in &self.items {
            item.proof.encode_into(&mut bytes);
            let mut writer = Writer::new(&mut bytes);
            writer.flag(item.value.is_some());
            if let Some(value) = &item.value {
                writer.bytes_u32(value);
            }
        }
        bytes
    }

    /// Reads exactly one verified read. Only [`VerifiedRead::verify`] checks its content.
    pub fn decode(bytes: &[u8]) -> Result<VerifiedRead, DecodeError> {
        Reader::whole(bytes, |reader| {
            reader.magic(MAGIC, "read magic", "is not verified-read/v1")?;
            let block = BlockProof::read(reader)?;
            let count = usize::from(reader.u16("items")?);
            let limits = (KEYS_PER_READ_MAX, ITEM_BYTES_MIN);
            let items = reader.list("items", count, limits, |reader| {
                let proof = KeyProof::decode_from(reader)?;
                let value = match reader.flag("value")? {
                    false => None,
                    true => Some(reader.bytes_u32("value", VALUE_BYTES_MAX)?.to_vec()),
                };
                Ok(ReadItem { proof, value })
            })?;
            Ok(VerifiedRead { block, items })
        })
    }
}

/// The Unix second used to check expiry: the header's, and for the latest block the verifier's clock if that is later.
pub(crate) fn expiry_time(header: &BlockHeader, at: ReadHeight, times: TimeRule) -> u64 {
    let header_time = header.timestamp_ns / NANOSECONDS_PER_SECOND;
    match (at, times) {
        (ReadHeight::Latest { .. }, TimeRule::Now(now)) => now.max(header_time),
        _ => header_time,
    }
}

impl ReadItem {
    fn verify_value(
        &self,
        index: usize,
        presence: Presence,
        expiry_time: u64,
    ) -> Result<VerifiedValue, VerifyError> {
        match (presence, &self.value) {
            (Presence::Absent, None) => Ok(VerifiedValue::Absent),
            (Presence::Absent, Some(_)) => Err(VerifyError::ValueUnexpected { index }),
            (Presence::Present(_), None) => Err(VerifyError::ValueMissing { index }),
            (Presence::Present(record), Some(value)) => {
                if hash::plain(value) != record.value_hash {
                    return Err(VerifyError::ValueMismatch { index });
                }
                if record.is_expired(expiry_time) {
                    return Ok(VerifiedValue::Expired { record });
                }
                Ok(VerifiedValue::Present { record, value: value.clone() })
            }
        }
    }
}
