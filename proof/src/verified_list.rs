//! Verified lists: the response format and its end-to-end verification.
//!
//! The first response contains the block proof, and every later page is verified under that block's state root. An item
//! is returned only if its value matches its record.

use ledger_types::limits::{PAGE_ITEMS_MAX, VALUE_BYTES_MAX};

use crate::block_proof::{
    BlockProof, ReadHeight, Trust, VerifiedBlock, VerifiedCheckpoint, VerifyError,
};
use crate::checkpoint::Origin;
use crate::encoding::{DecodeError, Reader, Writer};
use crate::hash;
use crate::record::Record;
use crate::tree::{ListCheck, ListProof};
use crate::verified_read::expiry_time;

/// Magic bytes of an encoded first response.
const FIRST_MAGIC: [u8; 16] = *b"verified-list/v1";
/// First bytes of an encoded later page.
const PAGE_MAGIC: [u8; 16] = *b"list-page/v1\0\0\0\0";
/// Smallest size of a value in bytes: its length prefix.
const ITEM_BYTES_MIN: usize = 4;

/// A page of a list with the values of its items.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListPage {
    /// Merkle proof of the page's leaves.
    pub proof: ListProof,
    /// One value for each leaf except the repeated last leaf of the previous page, in order; empty for a relationship.
    pub values: Vec<Vec<u8>>,
}

/// The first response to a list request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedList {
    /// The header under whose state root all pages are proved.
    pub block: BlockProof,
    /// The first page.
    pub page: ListPage,
}

/// Identifies the list that a response must prove. Built by the client, never from the response.
#[derive(Clone, Copy, Debug)]
pub struct ListReadRequest<'a> {
    /// Origin of the vault's log.
    pub origin: &'a Origin,
    /// The requested block.
    pub at: ReadHeight,
    /// The common prefix of the state keys, tag included.
    pub prefix: &'a [u8],
}

/// An item of a verified list.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct VerifiedItem {
    pub key: Vec<u8>,
    pub record: Record,
    pub value: Vec<u8>,
}

/// The verification state of a list. An invalid response never changes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListProgress {
    block: VerifiedBlock,
    check: ListCheck,
    expiry_time: u64,
}

impl VerifiedList {
    /// Verifies the first response: origin, signatures, log consistency, header and first page. On success, the caller
    /// stores the checkpoint before it returns an item. Expired items are omitted, using one expiry time for all pages
    /// that is fixed here.
    pub fn verify(
        &self,
        probe: &ListReadRequest<'_>,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<(ListProgress, Vec<VerifiedItem>), VerifyError> {
        let block = self.block.verify(probe.origin, probe.at, trust, known)?;
        let expiry_time = expiry_time(&block.header, probe.at, trust.times);
        let check = ListCheck::new(block.header.state_root, probe.prefix, expiry_time)?;
        let mut progress = ListProgress { block, check, expiry_time };
        let items = progress.accept(&self.page)?;
        Ok((progress, items))
    }

    /// Returns the canonical encoding of the response.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.raw(&FIRST_MAGIC);
        self.block.write(&mut writer);
        self.page.write(&mut bytes);
        bytes
    }

    /// Decodes exactly one first response. Only [`VerifiedList::verify`] checks its content.
    pub fn decode(bytes: &[u8]) -> Result<VerifiedList, DecodeError> {
        Reader::whole(bytes, |reader| {
            reader.magic(FIRST_MAGIC, "list magic", "is not verified-list/v1")?;
            Ok(VerifiedList { block: BlockProof::read(reader)?, page: ListPage::read(reader)? })
        })
    }
}

impl ListProgress {
    /// The block at which all pages are read, and the checkpoint to store.
    pub fn block(&self) -> &VerifiedBlock {
        &self.block
    }

    /// True once the last page was verified. Until then the list must not be considered complete.
    pub fn is_complete(&self) -> bool {
        self.check.is_complete()
    }

    /// Verifies the next page and returns its new, unexpired items. An error leaves the state unchanged, so the page
    /// can be retried.
    pub fn accept(&mut self, page: &ListPage) -> Result<Vec<VerifiedItem>, VerifyError> {
        let mut check = self.check.clone();
        let leaves = check.accept_leaves(&page.proof)?;
        if leaves.len() != page.values.len() {
            let (leaves, values) = (leaves.len(), page.values.len());
            return Err(VerifyError::ValueCount { leaves, values });
        }
        let mut items = Vec::with_capacity(leaves.len());
        for (index, (leaf, value)) in leaves.into_iter().zip(&page.values).enumerate() {
            if hash::plain(value) != leaf.record.value_hash {
                return Err(VerifyError::ValueMismatch { index });
            }
            if !leaf.record.is_expired(self.expiry_time) {
                let value = value.clone();
                items.push(VerifiedItem { key: leaf.key, record: leaf.record, value });
            }
        }
        self.check = check;
        Ok(items)
    }
}

impl ListPage {
    /// The canonical bytes of a later page.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = PAGE_MAGIC.to_vec();
        self.write(&mut bytes);
        bytes
    }

    /// Reads exactly one later page. Only [`ListProgress::accept`] checks its content.
    pub fn decode(bytes: &[u8]) -> Result<ListPage, DecodeError> {
        Reader::whole(bytes, |reader| {
            reader.magic(PAGE_MAGIC, "page magic", "is not list-page/v1")?;
            ListPage::read(reader)
        })
    }

    fn write(&self, bytes: &mut Vec<u8>) {
        self.proof.encode_into(bytes);
        assert!(self.values.len() <= PAGE_ITEMS_MAX, "pages are limited");
        let mut writer = Writer::new(bytes);
        writer.u16(self.values.len() as u16);
        for value in &self.values {
            writer.bytes_u32(value);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<ListPage, DecodeError> {
        let proof = ListProof::decode_from(reader)?;
        let count = usize::from(reader.u16("values")?);
        let values = reader.list("values", count, (PAGE_ITEMS_MAX, ITEM_BYTES_MIN), |reader| {
            reader.bytes_u32("value", VALUE_BYTES_MAX).map(<[u8]>::to_vec)
        })?;
        Ok(ListPage { proof, values })
    }
}
