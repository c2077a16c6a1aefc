//! Encoding of stored tree pages. The format is local to a replica; only the hashes in it are shared.
//!
//! A page is a run of unloaded subtrees in key order with the bits that separate neighbors. Its branches follow from
//! these: the smallest bit is on top.

use ledger_types::Digest;
use ledger_types::limits::STATE_KEY_BYTES_MAX;

use super::assembly::Assembly;
use super::nodes::StoredPage;
use super::{BUCKET_LEAVES, PAGE_BRANCHES_MAX, bits};
use crate::encoding::{DecodeError, Reader, Writer};
use crate::hash;
use crate::read_fault::ReadFault;

/// First byte of a page.
const VERSION: u8 = 1;
/// Replaces a bucket's leaf count in entries that are pages.
const PAGE_TAG: u8 = 0;
/// Smallest size of an entry in bytes: separator, count, hash, prefix lengths.
const ENTRY_BYTES_MIN: usize = 39;

/// A write or deletion of one tree page during a flush, committed in the same batch as the tree's root record.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub enum PageWrite {
    Put {
        id: u64,
        /// Block height of the flush that writes the page.
        height: u64,
        bytes: Vec<u8>,
    },
    /// Retires an older version of a page, or the last version of a page that no longer exists. Trees at this flush's
    /// anchor and later ones never read it; earlier anchors refer to it as long as it is kept.
    Retire {
        id: u64,
        /// Block height of the flush that wrote the page.
        height: u64,
    },
}

/// An unloaded subtree in a page.
pub(super) struct Entry {
    /// The bit that separates this entry from the previous one; 0 for the first.
    pub(super) separator: u16,
    pub(super) hash: Digest,
    pub(super) leaf_count: u64,
    pub(super) kind: EntryKind,
}

pub(super) enum EntryKind {
    /// A bucket, whose leaves are read from the rows with this bit prefix.
    Bucket { prefix: Box<[u8]> },
    /// A reference to a child page.
    Page { id: u64, height: u64 },
}

/// Writes a page entry by entry; bucket prefixes are delta-encoded against the previous one.
pub(super) struct PageEncoder<'a> {
    bytes: Vec<u8>,
    entries_left: usize,
    /// The previous bucket's prefix, in a buffer that is reused for the next page.
    before: &'a mut Vec<u8>,
}

impl PageEncoder<'_> {
    /// Begins a page with this number of entries.
    pub(super) fn new(entries: usize, before: &mut Vec<u8>) -> PageEncoder<'_> {
        assert!((2..=PAGE_BRANCHES_MAX + 1).contains(&entries), "a page has 1 to 256 branches");
        let mut bytes = Vec::with_capacity(4 + entries * 64);
        let mut writer = Writer::new(&mut bytes);
        writer.u8(VERSION);
        writer.u16(entries as u16);
        before.clear();
        PageEncoder { bytes, entries_left: entries, before }
    }

    /// Appends an entry that refers to a child page.
    pub(super) fn page(&mut self, separator: u16, hash: &Digest, page: &StoredPage) {
        let mut writer = self.entry(separator, PAGE_TAG, hash);
        writer.u64(page.id);
        writer.u64(page.height);
        writer.u64(page.leaf_count);
    }

    /// Appends a bucket entry, whose leaves are read from the rows with this bit prefix.
    pub(super) fn bucket(&mut self, separator: u16, hash: &Digest, leaf_count: u64, prefix: &[u8]) {
        assert!((1..=BUCKET_LEAVES).contains(&leaf_count), "a bucket is small");
        let shared = bits::shared_bytes(self.before, prefix);
        let mut writer = self.entry(separator, leaf_count as u8, hash);
        writer.u16(shared as u16);
        writer.bytes_u16(&prefix[shared..]);
        self.before.truncate(shared);
        self.before.extend_from_slice(&prefix[shared..]);
    }

    fn entry(&mut self, separator: u16, tag: u8, hash: &Digest) -> Writer<'_> {
        self.entries_left =
            self.entries_left.checked_sub(1).expect("no more entries than declared");
        let mut writer = Writer::new(&mut self.bytes);
        writer.u16(separator);
        writer.u8(tag);
        writer.digest(hash);
        writer
    }

    pub(super) fn finish(self) -> Vec<u8> {
        assert_eq!(self.entries_left, 0, "all declared entries were written");
        self.bytes
    }
}

/// A reference to a stored page, held by its parent page or by the tree's root record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageReference {
    /// The page's ID.
    pub id: u64,
    /// Block height of the flush that wrote the page.
    pub height: u64,
    /// Root hash of the page's subtree.
    pub root: Digest,
    /// Number of leaves in the page's subtree.
    pub leaf_count: u64,
}

/// A stored page's hash commitment and child references, for checking stored trees without opening them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageSummary {
    /// Root hash of the page's subtree.
    pub root: Digest,
    /// Number of leaves in the page's subtree.
    pub leaf_count: u64,
    /// The direct child pages, in key order.
    pub pages: Vec<PageReference>,
}

impl PageSummary {
    /// Parses a page and computes its root. Errors if it is malformed.
    pub fn read(bytes: &[u8]) -> Result<PageSummary, ReadFault> {
        let mut pages = Vec::new();
        let mut assembly = Assembly::new();
        let join = |bit, left: (Digest, u64), right: (Digest, u64)| {
            (hash::branch(bit, &left.0, &right.0), left.1.saturating_add(right.1))
        };
        for Entry { separator, hash: root, leaf_count, kind } in decode(bytes)? {
            if let EntryKind::Page { id, height } = kind {
                pages.push(PageReference { id, height, root, leaf_count });
            }
            assembly.push(separator, (root, leaf_count), join)?;
        }
        let (root, leaf_count) = assembly.finish(join).expect("a decoded page has entries");
        Ok(PageSummary { root, leaf_count, pages })
    }
}

/// Parses the entries of a page. Checks their format, but not their hashes.
pub(super) fn decode(bytes: &[u8]) -> Result<Vec<Entry>, ReadFault> {
    decode_entries(bytes).map_err(|_| ReadFault::corrupt("a page of the state tree is malformed"))
}

fn decode_entries(bytes: &[u8]) -> Result<Vec<Entry>, DecodeError> {
    let mut reader = Reader::versioned(bytes, VERSION, "page version")?;
    let count = usize::from(reader.u16("page entries")?);
    let limits = (PAGE_BRANCHES_MAX + 1, ENTRY_BYTES_MIN);
    let mut before: Box<[u8]> = Box::default();
    let entries = reader.list("page entries", count, limits, |reader| {
        let separator = reader.u16("separator")?;
        let tag = reader.u8("bucket leaves")?;
        let hash = reader.digest("hash")?;
        if separator >= bits::BITS_MAX || u64::from(tag) > BUCKET_LEAVES {
            return Err(DecodeError::invalid("page entry", "is out of range"));
        }
        let (leaf_count, kind) = if tag == PAGE_TAG {
            let (id, height) = (reader.u64("page id")?, reader.u64("page height")?);
            (reader.u64("page leaves")?, EntryKind::Page { id, height })
        } else {
            let prefix = decode_prefix(reader, &before)?;
            before = prefix.clone();
            (u64::from(tag), EntryKind::Bucket { prefix })
        };
        Ok(Entry { separator, hash, leaf_count, kind })
    })?;
    reader.finish()?;
    match entries.len() {
        0 | 1 => Err(DecodeError::invalid("page", "has fewer than two entries")),
        _ => Ok(entries),
    }
}

fn decode_prefix(reader: &mut Reader<'_>, before: &[u8]) -> Result<Box<[u8]>, DecodeError> {
    let field = "bucket prefix";
    let shared = usize::from(reader.u16(field)?);
    let shared = before.get(..shared).ok_or(DecodeError::Truncated { field })?;
    let added = reader.bytes_u16(field, STATE_KEY_BYTES_MAX - shared.len())?;
    Ok([shared, added].concat().into_boxed_slice())
}
