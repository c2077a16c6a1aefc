//! Converts key proofs to the Cosmos ICS23 format, so that third-party verifiers can check the state tree.
//!
//! The output is `cosmos.ics23.v1` protobuf messages, in which the ICS23 key is the state key and the ICS23 value is
//! its record. Ledger's own clients must not rely on it: ICS23 does not compare the sides of a path with the bits of
//! the key, so under a maliciously built root it accepts two records for one key. [`KeyProof::verify`] rejects that.

use ledger_proof::record::RECORD_LEN;
use ledger_proof::tree::{KeyProof, bits};
use ledger_types::Digest;

/// `HashOp.SHA256` and `LengthOp.VAR_PROTO`, which are both 1.
const SHA256: u64 = 1;
const VAR_PROTO: u64 = 1;
/// First byte of the hash input of a leaf and of a branch, as in [`ledger_proof::hash`].
const LEAF_PREFIX: u8 = 0x00;
const BRANCH_PREFIX: u8 = 0x02;
/// Bytes of a branch before its two hashes: the domain and the bit.
const BRANCH_PREFIX_LEN: u64 = 3;

/// Proof that a key has a record: an ICS23 `ExistenceProof`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Existence {
    /// The state key.
    pub(super) key: Vec<u8>,
    /// Canonical encoding of the key's record.
    pub(super) value: [u8; RECORD_LEN],
    /// The path from the leaf up to the root.
    pub(super) path: Vec<Step>,
}

/// A branch on the path: an ICS23 `InnerOp`. Its hash input is prefix, child, suffix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Step {
    /// The domain, the bit, and the hash of side 0 if the child is on side 1.
    pub(super) prefix: Vec<u8>,
    /// The hash of side 1 if the child is on side 0, otherwise empty.
    pub(super) suffix: Vec<u8>,
}

/// Proof that a key has no record: an ICS23 `NonExistenceProof`. It contains the records of the neighboring keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct NonExistence {
    /// The absent state key.
    pub(super) key: Vec<u8>,
    /// Proof of the preceding key; `None` if the absent key would be the first.
    pub(super) left: Option<Existence>,
    /// Proof of the following key; `None` if the absent key would be the last.
    pub(super) right: Option<Existence>,
}

impl Existence {
    /// Converts the proof that the leaf of `proof` is present. Does not check that it is valid.
    pub(super) fn of_leaf(proof: &KeyProof) -> Existence {
        let step = |(bit, sibling): &(u16, Digest)| {
            let mut prefix = vec![BRANCH_PREFIX];
            prefix.extend(bit.to_be_bytes());
            match bits::side(&proof.leaf_key, *bit) {
                0 => Step { prefix, suffix: sibling.0.to_vec() },
                _ => Step { prefix: [prefix, sibling.0.to_vec()].concat(), suffix: Vec::new() },
            }
        };
        let path = proof.path.iter().rev().map(step).collect();
        Existence { key: proof.leaf_key.clone(), value: proof.record, path }
    }

    /// The bytes of a `CommitmentProof` with this proof.
    pub(super) fn encode(&self) -> Vec<u8> {
        message(1, &self.message())
    }

    fn message(&self) -> Vec<u8> {
        let mut bytes = [message(1, &self.key), message(2, &self.value)].concat();
        bytes.extend(message(3, &leaf_op()));
        for step in &self.path {
            let mut inner = number(1, SHA256);
            inner.extend(message(2, &step.prefix));
            if !step.suffix.is_empty() {
                inner.extend(message(3, &step.suffix));
            }
            bytes.extend(message(4, &inner));
        }
        bytes
    }
}

impl NonExistence {
    /// Proves the absence of `key` from proofs of the neighboring leaves in key order. `None` without any neighbor: a
    /// tree without leaves proves nothing.
    pub(super) fn between(
        key: &[u8],
        left: Option<&KeyProof>,
        right: Option<&KeyProof>,
    ) -> Option<NonExistence> {
        if left.is_none() && right.is_none() {
            return None;
        }
        let [left, right] = [left, right].map(|proof| proof.map(Existence::of_leaf));
        Some(NonExistence { key: key.to_vec(), left, right })
    }

    /// The bytes of a `CommitmentProof` with this proof.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = message(1, &self.key);
        for (field, neighbour) in [(2, &self.left), (3, &self.right)] {
            if let Some(neighbour) = neighbour {
                bytes.extend(message(field, &neighbour.message()));
            }
        }
        message(2, &bytes)
    }
}

/// The bytes of the `ProofSpec` for verifying exported proofs. Omitted fields are 0, empty or false: the minimum depth,
/// the empty child, hashing keys before they are compared.
pub(super) fn spec() -> Vec<u8> {
    let mut inner = message(1, &[0, 1]);
    inner.extend(number(2, Digest::LEN as u64));
    inner.extend(number(3, BRANCH_PREFIX_LEN));
    inner.extend(number(4, BRANCH_PREFIX_LEN));
    inner.extend(number(6, SHA256));
    let depth_max = number(3, bits::BITS_MAX.into());
    [message(1, &leaf_op()), message(2, &inner), depth_max].concat()
}

/// The hash input of a leaf: the domain, then key and value, each hashed and length-prefixed.
fn leaf_op() -> Vec<u8> {
    let hashes = [1, 2, 3].map(|field| number(field, SHA256)).concat();
    [hashes, number(4, VAR_PROTO), message(5, &[LEAF_PREFIX])].concat()
}

/// A protobuf field with bytes or a nested message.
fn message(field: u8, bytes: &[u8]) -> Vec<u8> {
    let mut out = vec![field << 3 | 2];
    push_varint(&mut out, bytes.len() as u64);
    out.extend_from_slice(bytes);
    out
}

/// A protobuf field with a number or an enum.
fn number(field: u8, value: u64) -> Vec<u8> {
    let mut out = vec![field << 3];
    push_varint(&mut out, value);
    out
}

fn push_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
