//! Membership and non-membership proofs for a key under a state root.
//!
//! The verifier gets the key from its caller and selects the side at each branch by that key's own bit, so even a
//! malicious root contains at most one record per key.

use ledger_types::Digest;
use ledger_types::limits::STATE_KEY_BYTES_MAX;
use thiserror::Error;

use super::{RowsAt, StateTree, TreeStore, bits};
use crate::encoding::{DecodeError, Reader, Writer};
use crate::hash;
use crate::read_fault::ReadFault;
use crate::record::{RECORD_LEN, Record};

/// Length of one step of an encoded path in bytes.
const STEP_LEN: usize = 2 + Digest::LEN;

/// The path from the root to the leaf that a key's bits lead to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyProof {
    /// The branches from the root down: the bit each splits on and the hash of the other side.
    pub path: Vec<(u16, Digest)>,
    /// Key of the leaf at the end of the path: the requested key if it is present, another if it is absent.
    pub leaf_key: Vec<u8>,
    /// Canonical encoding of the record of the leaf at the end of the path.
    pub record: [u8; RECORD_LEN],
}

/// The result of a valid proof.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    /// The key has this record.
    Present(Record),
    /// The key has no record.
    Absent,
}

/// Why a key proof is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ProofError {
    #[error("key has {len} bytes, but state keys must have 1 to 2048")]
    KeyLength { len: usize },
    #[error("leaf key has {len} bytes, but state keys must have 1 to 2048")]
    LeafKeyLength { len: usize },
    #[error("bit {bit} is out of range")]
    BitOutOfRange { bit: u16 },
    #[error("path bits are not strictly increasing at bit {bit}")]
    BitsNotIncreasing { bit: u16 },
    #[error("leaf key diverges from the requested key at bit {bit}")]
    LeafElsewhere { bit: u16 },
    #[error("malformed leaf record: {0}")]
    Record(DecodeError),
    #[error("computed root does not match the state root")]
    WrongRoot,
}

impl KeyProof {
    /// Checks the proof for `key` against an authenticated state root.
    pub fn verify(&self, state_root: &Digest, key: &[u8]) -> Result<Presence, ProofError> {
        let is_legal = |len: usize| (1..=STATE_KEY_BYTES_MAX).contains(&len);
        if !is_legal(key.len()) {
            return Err(ProofError::KeyLength { len: key.len() });
        }
        if !is_legal(self.leaf_key.len()) {
            return Err(ProofError::LeafKeyLength { len: self.leaf_key.len() });
        }
        let mut before = None;
        for &(bit, _) in &self.path {
            if bit >= bits::BITS_MAX {
                return Err(ProofError::BitOutOfRange { bit });
            }
            if before.is_some_and(|before| before >= bit) {
                return Err(ProofError::BitsNotIncreasing { bit });
            }
            if bits::side(key, bit) != bits::side(&self.leaf_key, bit) {
                return Err(ProofError::LeafElsewhere { bit });
            }
            before = Some(bit);
        }
        let record = Record::decode(&self.record).map_err(ProofError::Record)?;
        let mut computed = hash::state_leaf(&self.leaf_key, &hash::plain(&self.record));
        for (bit, sibling) in self.path.iter().rev() {
            computed = match bits::side(key, *bit) {
                0 => hash::branch(*bit, &computed, sibling),
                _ => hash::branch(*bit, sibling, &computed),
            };
        }
        if computed != *state_root {
            return Err(ProofError::WrongRoot);
        }
        Ok(if self.leaf_key == key { Presence::Present(record) } else { Presence::Absent })
    }

    /// Appends the canonical bytes to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        let mut writer = Writer::new(out);
        write_path(&mut writer, &self.path);
        writer.bytes_u16(&self.leaf_key);
        writer.raw(&self.record);
    }

    /// Returns the canonical encoding of the proof.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode_into(&mut bytes);
        bytes
    }

    /// Reads exactly one proof.
    pub fn decode(bytes: &[u8]) -> Result<KeyProof, DecodeError> {
        Reader::whole(bytes, KeyProof::decode_from)
    }

    /// Reads one proof from the front of `reader`. Only [`KeyProof::verify`] checks its content.
    pub fn decode_from(reader: &mut Reader<'_>) -> Result<KeyProof, DecodeError> {
        let path = read_path(reader, "key proof path")?;
        let leaf_key = reader.bytes_u16("leaf key", STATE_KEY_BYTES_MAX)?.to_vec();
        let record = reader.array("leaf record")?;
        Ok(KeyProof { path, leaf_key, record })
    }
}

/// Writes the number of steps, then each step.
pub(super) fn write_path(writer: &mut Writer<'_>, path: &[(u16, Digest)]) {
    writer.u16(u16::try_from(path.len()).expect("bits are below 18,432 and increase"));
    for (bit, sibling) in path {
        writer.u16(*bit);
        writer.digest(sibling);
    }
}

/// Decodes the output of [`write_path`].
pub(super) fn read_path(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<Vec<(u16, Digest)>, DecodeError> {
    let count = usize::from(reader.u16(field)?);
    reader.list(field, count, (usize::from(bits::BITS_MAX), STEP_LEN), |reader| {
        Ok((reader.u16("path bit")?, reader.digest("path hash")?))
    })
}

impl StateTree {
    /// Proves the presence or absence of `key`. The rows must be those of the tree's state. An empty tree is reported
    /// as corruption, because every vault has a descriptor.
    pub fn prove(&mut self, key: &[u8], store: &dyn TreeStore) -> Result<KeyProof, ReadFault> {
        self.rehash();
        self.next_generation();
        let terminal = self.descend(key, store, RowsAt::TreeState)?;
        let leaf = terminal.ok_or(ReadFault::corrupt("the state tree has no leaves"))?;
        let leaf_key = self.leaves[leaf].to_vec();
        let record = store.record(&leaf_key)?;
        let record = record.ok_or(ReadFault::corrupt("a leaf of the state tree has no row"))?;
        let (_, leaf_hash, _) = self.slot();
        if hash::state_leaf(&leaf_key, &hash::plain(&record)) != leaf_hash {
            return Err(ReadFault::corrupt("a state row does not match its leaf hash"));
        }
        Ok(KeyProof { path: self.steps(None), leaf_key, record })
    }
}
