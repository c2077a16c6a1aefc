//! Overwrites a corrupt data block of an SST file with a valid empty block.
//!
//! RocksDB cannot skip a block: every compaction that reads a corrupt one fails, and so does a reader that only seeks
//! to the end of a range. The caller must ensure that the block's rows are no longer needed, because emptying it
//! exposes older rows with the same keys in other files.
//!
//! An empty block consists of one restart point, a hash index that fills the rest and contains no key, and the footer
//! that describes them (`table/block_based/data_block_footer.cc` and `data_block_hash_index.h` in RocksDB 11). Its
//! checksum is the one that RocksDB then reports as expected.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// Maximum number of buckets in a hash index.
const BUCKETS_MAX: usize = u16::MAX as usize;
/// A bucket that refers the reader to the restart points, none of which has a row.
const BUCKET: u8 = 254;
/// Marks a footer of a block with a hash index.
const HASH_INDEX: u32 = 1 << 31;
/// RocksDB's checksum type for XXH3, which all our files use.
const CHECKSUM_TYPE: &str = "type = 4";

/// The file and offset of a corrupt block.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Place {
    file: PathBuf,
    offset: u64,
}

/// A data block with a wrong checksum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BadBlock {
    pub(crate) place: Place,
    bytes: usize,
    /// The checksum in the file, without the part that depends on the block's position.
    stored: u32,
    computed: u32,
}

impl BadBlock {
    /// Parses RocksDB's error message; `None` if it is about something else, such as an index.
    pub(crate) fn in_text(text: &str) -> Option<BadBlock> {
        let (_, text) = text.split_once("block checksum mismatch: stored")?;
        let (sums, rest) = text.split_once("  in ")?;
        let (file, place) = rest.rsplit_once(" offset ")?;
        if !sums.contains(CHECKSUM_TYPE) || !place.contains("block_type = Data") {
            return None;
        }
        let (offset, size) = place.split_once(" size ")?;
        Some(BadBlock {
            place: Place { file: PathBuf::from(file), offset: offset.parse().ok()? },
            bytes: size.split_once(',')?.0.parse().ok()?,
            stored: number_after(sums, " = ")?,
            computed: number_after(sums, "computed = ")?,
        })
    }

    /// Durably overwrites this block with an empty one. `read` reads the block again and returns RocksDB's error.
    /// Returns false if that error is not the expected one; the block then remains unreadable.
    pub(crate) fn make_empty(&self, read: impl Fn() -> Option<BadBlock>) -> io::Result<bool> {
        let Some(mut block) = empty_block(self.bytes) else { return Ok(false) };
        let file = OpenOptions::new().write(true).open(&self.place.file)?;
        // Not compressed, and a checksum of 0.
        block.extend_from_slice(&[0; 5]);
        file.write_all_at(&block, self.place.offset)?;
        let Some(found) = read().filter(|found| found.place == self.place) else {
            return Ok(false);
        };
        // The position's part of the checksum was subtracted from the 0.
        let checksum = found.computed.wrapping_sub(found.stored);
        let after = self.place.offset + self.bytes as u64 + 1;
        file.write_all_at(&checksum.to_le_bytes(), after)?;
        file.sync_all()?;
        Ok(true)
    }
}

fn number_after(text: &str, before: &str) -> Option<u32> {
    let (_, rest) = text.split_once(before)?;
    rest.split_once(',')?.0.parse().ok()
}

/// A block without rows of exactly this size; `None` if it is too small.
fn empty_block(bytes: usize) -> Option<Vec<u8>> {
    // One restart point, one bucket, the number of buckets, and the footer.
    let spare = bytes.checked_sub(4 + 1 + 2 + 4)?;
    let restarts = 1 + (spare + 1).saturating_sub(BUCKETS_MAX).div_ceil(4);
    let buckets = bytes - 4 * restarts - 2 - 4;
    let mut block = vec![0; 4 * restarts];
    block.resize(4 * restarts + buckets, BUCKET);
    block.extend_from_slice(&u16::try_from(buckets).ok()?.to_le_bytes());
    block.extend_from_slice(&(u32::try_from(restarts).ok()? | HASH_INDEX).to_le_bytes());
    Some(block)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_block_is_parsed_from_rocksdb_error() {
        let text = "the database failed to scan: Corruption: block checksum mismatch: \
                    stored(context removed) = 17, computed = 4000000000, type = 4  in \
                    /data/my offset 1/db/000012.sst offset 8203 size 8190, block_type = Data";
        let found = BadBlock::in_text(text).unwrap();
        assert_eq!((found.bytes, found.stored, found.computed), (8190, 17, 4_000_000_000));
        assert_eq!(found.place.file, PathBuf::from("/data/my offset 1/db/000012.sst"));
        for other in ["= Index", "= Filter"] {
            assert_eq!(BadBlock::in_text(&text.replace("= Data", other)), None);
        }
        assert_eq!(BadBlock::in_text("IO error: no such file"), None);
    }

    #[test]
    fn empty_block_has_requested_size() {
        assert_eq!(empty_block(10), None);
        for bytes in [11, 12, 8190, 65_540, 65_545, 65_546, 65_547, 1 << 20] {
            assert_eq!(empty_block(bytes).unwrap().len(), bytes);
        }
    }
}
