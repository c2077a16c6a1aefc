//! Block headers. A header has a canonical 200-byte encoding, and its leaf hash identifies the block.

use ledger_types::{Digest, VaultRef};

use crate::encoding::{DecodeError, Reader};
use crate::hash;

/// Length of an encoded header in bytes.
pub const HEADER_LEN: usize = 200;
/// Magic bytes at the start of every encoded header.
const MAGIC: [u8; 16] = *b"vault-block/v1\0\0";
/// Flag bit: the block contains one recovery operation, and its transactions may not explain the change of state.
pub const FLAG_RECOVERY: u32 = 1;
/// Maximum nanoseconds by which a block's time may be ahead of the next entry's. Within this bound, the vault's time is
/// held constant until the entries catch up. Beyond it, a clock was wrong, and the next block resets the vault's time.
const TIME_AHEAD_MAX_NS: u64 = 60_000_000_000;

/// One block of a vault, without its transactions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct BlockHeader {
    pub vault: VaultRef,
    /// Number of the block, from 0; its index in the vault's block log.
    pub height: u64,
    /// Hash of the previous block, zero for genesis.
    pub previous_hash: Digest,
    /// Merkle root of the encoded transactions.
    pub tx_root: Digest,
    /// Number of transactions; their inclusion proofs are checked with this size.
    pub tx_count: u32,
    /// [`FLAG_RECOVERY`] or 0.
    pub flags: u32,
    /// Root of the state tree after the block.
    pub state_root: Digest,
    /// Number of leaves in the state tree after the block.
    pub state_keys: u64,
    /// Block time, Unix nanoseconds.
    pub timestamp_ns: u64,
    /// Shard whose log entry created the block.
    pub shard: u64,
    pub term: u64,
    pub index: u64,
}

/// The log entry that creates a block: shard, term, index and the block time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct EntryPosition {
    pub shard: u64,
    pub term: u64,
    pub index: u64,
    /// Block time, Unix nanoseconds.
    pub timestamp_ns: u64,
}

impl BlockHeader {
    /// The block time as RFC 3339 in UTC, in whole seconds.
    pub fn time(&self) -> String {
        crate::display::rfc3339(self.timestamp_ns / 1_000_000_000)
    }

    /// The first block of a vault, without transactions.
    pub fn genesis(
        vault: VaultRef,
        state_root: Digest,
        state_keys: u64,
        position: EntryPosition,
    ) -> BlockHeader {
        BlockHeader {
            vault,
            height: 0,
            previous_hash: Digest::ZERO,
            tx_root: hash::empty_root(),
            tx_count: 0,
            flags: 0,
            state_root,
            state_keys,
            timestamp_ns: position.timestamp_ns,
            shard: position.shard,
            term: position.term,
            index: position.index,
        }
    }

    /// Returns the canonical encoding of the header.
    pub fn encode(&self) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        bytes[..16].copy_from_slice(&MAGIC);
        bytes[16..32].copy_from_slice(&self.vault.to_bytes());
        bytes[32..40].copy_from_slice(&self.height.to_be_bytes());
        bytes[40..72].copy_from_slice(&self.previous_hash.0);
        bytes[72..104].copy_from_slice(&self.tx_root.0);
        bytes[104..108].copy_from_slice(&self.tx_count.to_be_bytes());
        bytes[108..112].copy_from_slice(&self.flags.to_be_bytes());
        bytes[112..144].copy_from_slice(&self.state_root.0);
        bytes[144..152].copy_from_slice(&self.state_keys.to_be_bytes());
        bytes[152..160].copy_from_slice(&self.timestamp_ns.to_be_bytes());
        bytes[160..168].copy_from_slice(&self.shard.to_be_bytes());
        bytes[168..176].copy_from_slice(&self.term.to_be_bytes());
        bytes[176..184].copy_from_slice(&self.index.to_be_bytes());
        bytes
    }

    /// Decodes exactly [`HEADER_LEN`] bytes. Rejects unknown flags and non-zero reserved bytes.
    pub fn decode(bytes: &[u8]) -> Result<BlockHeader, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.magic(MAGIC, "header magic", "is not vault-block/v1")?;
        let header = BlockHeader {
            vault: VaultRef::new(reader.u64("namespace")?, reader.u64("vault")?),
            height: reader.u64("height")?,
            previous_hash: reader.digest("previous_hash")?,
            tx_root: reader.digest("tx_root")?,
            tx_count: reader.u32("tx_count")?,
            flags: reader.u32("flags")?,
            state_root: reader.digest("state_root")?,
            state_keys: reader.u64("state_keys")?,
            timestamp_ns: reader.u64("timestamp_ns")?,
            shard: reader.u64("shard")?,
            term: reader.u64("term")?,
            index: reader.u64("index")?,
        };
        if header.flags & !FLAG_RECOVERY != 0 {
            return Err(DecodeError::unknown("flags", header.flags));
        }
        if reader.array::<16>("reserved bytes")? != [0; 16] {
            return Err(DecodeError::invalid("reserved bytes", "must be zero"));
        }
        reader.finish()?;
        Ok(header)
    }

    /// Identifies the block: the next block's `previous_hash` and the block's leaf in the block log.
    pub fn block_hash(&self) -> Digest {
        hash::leaf(&self.encode())
    }

    /// True if the block's time is valid after `before_ns`: not earlier, or so much earlier that it resets the vault's
    /// time.
    pub fn follows_in_time(&self, before_ns: u64) -> bool {
        self.timestamp_ns >= before_ns || BlockHeader::is_ahead(before_ns, self.timestamp_ns)
    }

    /// True if a block's time is so far ahead of `now_ns` that some clock was wrong.
    pub fn is_ahead(block_time_ns: u64, now_ns: u64) -> bool {
        block_time_ns.saturating_sub(now_ns) > TIME_AHEAD_MAX_NS
    }

    /// True if the block records a recovery.
    pub fn is_recovery(&self) -> bool {
        self.flags & FLAG_RECOVERY != 0
    }
}
