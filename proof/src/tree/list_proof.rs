//! Range proofs: that a run of leaves is the complete set of keys under a prefix, or one page of that set.
//!
//! This module encodes and verifies single proofs; [`super::ListCheck`] links the pages of a list. The root and the
//! prefix always come from the caller, never from the proof. Each leaf's presence is as strongly proved as by a key
//! proof. Completeness also assumes that the root was computed honestly.

use ledger_types::Digest;
use ledger_types::limits::{PAGE_ITEMS_MAX, STATE_KEY_BYTES_MAX};
use thiserror::Error;

use super::assembly::{Assembly, EqualSeparators};
use super::bits;
use super::key_proof::{KeyProof, ProofError, read_path, write_path};
use crate::encoding::{DecodeError, Reader, Writer};
use crate::hash;
use crate::record::{RECORD_LEN, Record};

/// Maximum leaves in one proof: the last leaf of the previous page and a full page of new ones.
pub const LIST_LEAVES_MAX: usize = PAGE_ITEMS_MAX + 1;
/// Smallest size of an encoded leaf in bytes: the length of its key and its record.
pub(super) const LEAF_BYTES_MIN: usize = 2 + RECORD_LEN;

/// First byte of each kind of list proof.
const EMPTY: u8 = 1;
const WHOLE: u8 = 2;
const PAGE: u8 = 3;

/// A leaf in a proof.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListLeaf {
    /// State key of the leaf.
    pub key: Vec<u8>,
    /// Canonical encoding of the leaf's record.
    pub record: [u8; RECORD_LEN],
}

/// A leaf with its decoded record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListItem {
    /// State key of the item.
    pub key: Vec<u8>,
    /// The item's record; the value, if it is needed, must match the record's value hash.
    pub record: Record,
}

/// Proof that one or more leaves are exactly the keys with a given prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PrefixProof {
    /// The branches from the root down to the prefix: the bit each splits on, which lies within the prefix, and the
    /// hash of the other side.
    pub path: Vec<(u16, Digest)>,
    /// All leaves of the subtree, in key order.
    pub leaves: Vec<ListLeaf>,
}

/// Proof that these leaves, one or more, are adjacent in the tree, with the hashes on both sides of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageProof {
    /// The branches at which the first leaf is on side 1, from the root down, with their side 0.
    pub left: Vec<(u16, Digest)>,
    /// The branches at which the last leaf is on side 0, from the root down, with their side 1.
    pub right: Vec<(u16, Digest)>,
    /// The leaves in key order.
    pub leaves: Vec<ListLeaf>,
}

/// The content of a verified page proof.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProvedPage {
    /// The page's items, in key order.
    pub items: Vec<ListItem>,
    /// True if no leaf before this page has the prefix.
    pub is_first: bool,
    /// True if no leaf after this page has the prefix.
    pub is_last: bool,
}

/// The proof for a list or for one of its pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListProof {
    /// No key has the prefix: the key proof of the prefix, used as a key.
    Empty(KeyProof),
    /// The complete list in one proof.
    Whole(PrefixProof),
    /// One page of the list.
    Page(PageProof),
}

/// Why a list proof is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ListError {
    #[error("prefix has {len} bytes, but state keys must have 1 to 2048")]
    PrefixLength { len: usize },
    #[error("bit {bit} is out of range")]
    BitOutOfRange { bit: u16 },
    #[error("path bits are not strictly increasing at bit {bit}")]
    BitsNotIncreasing { bit: u16 },
    /// The path goes beyond the prefix, so that leaves with the prefix may be missing.
    #[error("bit {bit} of the path is beyond the prefix")]
    BitBeyondPrefix { bit: u16 },
    /// The proof has no leaves. An empty list requires a non-membership proof instead.
    #[error("proof has no leaves")]
    NoLeaves,
    #[error("leaf {index} does not begin with the prefix")]
    OutsidePrefix { index: usize },
    #[error("key of leaf {index} has {len} bytes, but state keys must have 1 to 2048")]
    LeafKeyLength { index: usize, len: usize },
    #[error("leaves are not in ascending key order at leaf {index}")]
    NotAscending { index: usize },
    #[error("the record of leaf {index} is malformed: {error}")]
    Record { index: usize, error: DecodeError },
    /// The first leaf is not on side 1 at a branch to its left.
    #[error("invalid left sibling of the first leaf at bit {bit}")]
    NotLeft { bit: u16 },
    /// The last leaf is not on side 0 at a branch to its right.
    #[error("invalid right sibling of the last leaf at bit {bit}")]
    NotRight { bit: u16 },
    /// Neighbors are separated by the same bit without a smaller one between, which is impossible in a tree. The checks
    /// of the outer leaves' sides already exclude such proofs; otherwise the computed root would depend on the order of
    /// evaluation.
    #[error("duplicate separator bit {bit}")]
    EqualSeparators { bit: u16 },
    #[error("computed root does not match the state root")]
    WrongRoot,
    #[error("invalid proof of an empty list: {0}")]
    Key(ProofError),
    #[error("list is claimed to be empty, but a leaf has the prefix")]
    NotEmpty,
    #[error("first page omits leaves at the start of the list")]
    NotTheFirst,
    #[error("page does not start with the last leaf of the previous page")]
    NotTheNext,
    #[error("non-final page has no new leaves")]
    NothingAdded,
    #[error("continuation of a paginated list is not a page proof")]
    NotAPage,
    #[error("unexpected page after the end of the list")]
    AfterTheLast,
    #[error("list is incomplete: leaves remain after the last page")]
    Unfinished,
}

impl From<EqualSeparators> for ListError {
    fn from(EqualSeparators(bit): EqualSeparators) -> ListError {
        ListError::EqualSeparators { bit }
    }
}

impl PrefixProof {
    /// Checks that the leaves are all keys with `prefix` under an authenticated state root.
    pub fn verify(&self, state_root: &Digest, prefix: &[u8]) -> Result<Vec<ListItem>, ListError> {
        let prefix_bits = checked_bits(prefix)?;
        check_increasing(&self.path)?;
        if let Some(&(bit, _)) = self.path.iter().find(|(bit, _)| *bit >= prefix_bits) {
            return Err(ListError::BitBeyondPrefix { bit });
        }
        let items = checked_items(&self.leaves, prefix)?;
        let mut assembly = Assembly::new();
        push_leaves(&mut assembly, 0, &self.leaves)?;
        let mut computed = assembly.finish(join).expect("there are leaves");
        for (bit, sibling) in self.path.iter().rev() {
            computed = match bits::side(prefix, *bit) {
                0 => hash::branch(*bit, &computed, sibling),
                _ => hash::branch(*bit, sibling, &computed),
            };
        }
        if computed == *state_root { Ok(items) } else { Err(ListError::WrongRoot) }
    }

    fn write(&self, writer: &mut Writer<'_>) {
        write_path(writer, &self.path);
        write_leaves(writer, &self.leaves);
    }

    fn read(reader: &mut Reader<'_>) -> Result<PrefixProof, DecodeError> {
        let path = read_path(reader, "prefix proof path")?;
        Ok(PrefixProof { path, leaves: read_leaves(reader)? })
    }
}

impl PageProof {
    /// Checks that the leaves are adjacent and have `prefix` under an authenticated state root. Does not check that
    /// they are the page that the caller expects.
    pub fn verify(&self, state_root: &Digest, prefix: &[u8]) -> Result<ProvedPage, ListError> {
        let prefix_bits = checked_bits(prefix)?;
        check_increasing(&self.left)?;
        check_increasing(&self.right)?;
        for &(bit, _) in self.left.iter().chain(&self.right) {
            if bit >= bits::BITS_MAX {
                return Err(ListError::BitOutOfRange { bit });
            }
        }
        let items = checked_items(&self.leaves, prefix)?;
        let (first, last) = (&self.leaves[0].key, &self.leaves[self.leaves.len() - 1].key);
        if let Some(&(bit, _)) = self.left.iter().find(|(bit, _)| bits::side(first, *bit) == 0) {
            return Err(ListError::NotLeft { bit });
        }
        if let Some(&(bit, _)) = self.right.iter().find(|(bit, _)| bits::side(last, *bit) == 1) {
            return Err(ListError::NotRight { bit });
        }
        let mut assembly = Assembly::new();
        let mut separator = 0;
        for (bit, subtree) in &self.left {
            assembly.push(separator, *subtree, join)?;
            separator = *bit;
        }
        push_leaves(&mut assembly, separator, &self.leaves)?;
        for (bit, subtree) in self.right.iter().rev() {
            assembly.push(*bit, *subtree, join)?;
        }
        if assembly.finish(join).expect("there are leaves") != *state_root {
            return Err(ListError::WrongRoot);
        }
        // A subtree that branches off within the prefix contains no key with the prefix; one that branches off later
        // contains nothing else.
        let is_edge = |path: &[(u16, Digest)]| path.iter().all(|(bit, _)| *bit < prefix_bits);
        let (is_first, is_last) = (is_edge(&self.left), is_edge(&self.right));
        Ok(ProvedPage { items, is_first, is_last })
    }

    fn write(&self, writer: &mut Writer<'_>) {
        write_path(writer, &self.left);
        write_path(writer, &self.right);
        write_leaves(writer, &self.leaves);
    }

    fn read(reader: &mut Reader<'_>) -> Result<PageProof, DecodeError> {
        let left = read_path(reader, "left path of the page")?;
        let right = read_path(reader, "right path of the page")?;
        Ok(PageProof { left, right, leaves: read_leaves(reader)? })
    }
}

impl ListProof {
    /// Returns the canonical encoding of the proof.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode_into(&mut bytes);
        bytes
    }

    /// The key after which the list continues, according to this proof alone; `None` if its leaves are the last of the
    /// list. For the prover: a verifier uses [`super::ListCheck`].
    pub fn continuation_key(&self, prefix: &[u8]) -> Option<&[u8]> {
        let ListProof::Page(page) = self else { return None };
        let is_edge = |(bit, _): &(u16, Digest)| *bit < bits::count(prefix);
        match page.right.iter().all(is_edge) {
            true => None,
            false => page.leaves.last().map(|leaf| &leaf.key[..]),
        }
    }

    /// Appends the canonical bytes to `bytes`.
    pub fn encode_into(&self, bytes: &mut Vec<u8>) {
        match self {
            ListProof::Empty(proof) => {
                bytes.push(EMPTY);
                proof.encode_into(bytes);
            }
            ListProof::Whole(proof) => {
                bytes.push(WHOLE);
                proof.write(&mut Writer::new(bytes));
            }
            ListProof::Page(proof) => {
                bytes.push(PAGE);
                proof.write(&mut Writer::new(bytes));
            }
        }
    }

    /// Reads exactly one proof. Only [`super::ListCheck`] checks its content.
    pub fn decode(bytes: &[u8]) -> Result<ListProof, DecodeError> {
        Reader::whole(bytes, ListProof::decode_from)
    }

    /// Decodes one proof from the front of the reader, and leaves the remaining bytes unread.
    pub fn decode_from(reader: &mut Reader<'_>) -> Result<ListProof, DecodeError> {
        let field = "form of the list proof";
        match reader.u8(field)? {
            EMPTY => Ok(ListProof::Empty(KeyProof::decode_from(reader)?)),
            WHOLE => Ok(ListProof::Whole(PrefixProof::read(reader)?)),
            PAGE => Ok(ListProof::Page(PageProof::read(reader)?)),
            form => Err(DecodeError::unknown(field, form)),
        }
    }
}

/// Checks that no key has `prefix` under an authenticated state root. The path of the prefix's own bits, followed by
/// zeros, would end at a leaf with the prefix if there were any.
pub(super) fn verify_empty(
    proof: &KeyProof,
    state_root: &Digest,
    prefix: &[u8],
) -> Result<(), ListError> {
    checked_bits(prefix)?;
    proof.verify(state_root, prefix).map_err(ListError::Key)?;
    if proof.leaf_key.starts_with(prefix) { Err(ListError::NotEmpty) } else { Ok(()) }
}

/// Number of the prefix's bits, if state keys can start with it.
pub(super) fn checked_bits(prefix: &[u8]) -> Result<u16, ListError> {
    if (1..=STATE_KEY_BYTES_MAX).contains(&prefix.len()) {
        Ok(bits::count(prefix))
    } else {
        Err(ListError::PrefixLength { len: prefix.len() })
    }
}

fn check_increasing(path: &[(u16, Digest)]) -> Result<(), ListError> {
    match path.windows(2).find(|pair| pair[0].0 >= pair[1].0) {
        Some(pair) => Err(ListError::BitsNotIncreasing { bit: pair[1].0 }),
        None => Ok(()),
    }
}

/// Checks the keys of the leaves and decodes their records.
fn checked_items(leaves: &[ListLeaf], prefix: &[u8]) -> Result<Vec<ListItem>, ListError> {
    let mut items: Vec<ListItem> = Vec::with_capacity(leaves.len());
    for (index, leaf) in leaves.iter().enumerate() {
        if leaf.key.len() > STATE_KEY_BYTES_MAX {
            return Err(ListError::LeafKeyLength { index, len: leaf.key.len() });
        }
        if !leaf.key.starts_with(prefix) {
            return Err(ListError::OutsidePrefix { index });
        }
        if items.last().is_some_and(|before| before.key >= leaf.key) {
            return Err(ListError::NotAscending { index });
        }
        let record = Record::decode(&leaf.record);
        let record = record.map_err(|error| ListError::Record { index, error })?;
        items.push(ListItem { key: leaf.key.clone(), record });
    }
    if items.is_empty() { Err(ListError::NoLeaves) } else { Ok(items) }
}

/// Adds leaves in key order; `separator` is the bit between the first one and what was added before.
fn push_leaves(
    assembly: &mut Assembly<Digest>,
    mut separator: u16,
    leaves: &[ListLeaf],
) -> Result<(), ListError> {
    let mut before: Option<&ListLeaf> = None;
    for leaf in leaves {
        if let Some(before) = before {
            let difference = bits::first_difference(&before.key, &leaf.key);
            separator = difference.expect("leaves ascend");
        }
        let leaf_hash = hash::state_leaf(&leaf.key, &hash::plain(&leaf.record));
        assembly.push(separator, leaf_hash, join)?;
        before = Some(leaf);
    }
    Ok(())
}

fn join(bit: u16, left: Digest, right: Digest) -> Digest {
    hash::branch(bit, &left, &right)
}

fn write_leaves(writer: &mut Writer<'_>, leaves: &[ListLeaf]) {
    assert!(leaves.len() <= LIST_LEAVES_MAX, "pages are limited");
    writer.u16(leaves.len() as u16);
    for leaf in leaves {
        writer.bytes_u16(&leaf.key);
        writer.raw(&leaf.record);
    }
}

fn read_leaves(reader: &mut Reader<'_>) -> Result<Vec<ListLeaf>, DecodeError> {
    let field = "leaves of the list";
    let count = usize::from(reader.u16(field)?);
    reader.list(field, count, (LIST_LEAVES_MAX, LEAF_BYTES_MIN), |reader| {
        let key = reader.bytes_u16("leaf key", STATE_KEY_BYTES_MAX)?.to_vec();
        Ok(ListLeaf { key, record: reader.array("leaf record")? })
    })
}
