//! Rows of the `raft` column family: each shard's log entries, hard state and log bounds.
//!
//! A key is `shard u64 ‖ kind u8 ‖ index u64`, so that a shard's log is one contiguous range.

use ledger_proof::encoding::{DecodeError, Reader};
use ledger_types::{ReplicaId, ShardId};

use crate::entry::{EntryKind, LogEntry};
use crate::raft_state::HardState;

/// Version of every row.
const ROW_VERSION: u8 = 1;
const KIND_HARD_STATE: u8 = 0;
const KIND_LOCAL: u8 = 1;
const KIND_ENTRY: u8 = 2;

/// A replica's local Raft state besides the hard state; differs between replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LocalState {
    /// Index of the last entry before the log's start.
    pub truncated_index: u64,
    /// Term of the last entry before the log's start.
    pub truncated_term: u64,
    /// This replica's replica ID.
    pub replica_id: ReplicaId,
}

impl LocalState {
    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        encode_numbers([self.truncated_index, self.truncated_term, self.replica_id.0])
    }

    /// Decodes the row's value. Fails on an unknown version or a wrong length.
    pub fn decode(value: &[u8]) -> Result<LocalState, DecodeError> {
        let mut reader = Reader::versioned(value, ROW_VERSION, "raft local state version")?;
        let local = LocalState {
            truncated_index: reader.u64("truncated index")?,
            truncated_term: reader.u64("truncated term")?,
            replica_id: ReplicaId(reader.u64("replica ID")?),
        };
        reader.finish()?;
        Ok(local)
    }
}

/// A second copy of the replica's term, in the meta column family. If the log is corrupt, it determines the term in
/// which the replica may restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PromiseRow {
    /// The latest term seen.
    pub term: u64,
    /// The last term in which the replica acknowledged entries that its log may have lost; 0 for none.
    pub lost_term: u64,
}

impl PromiseRow {
    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        encode_numbers([self.term, self.lost_term])
    }

    /// Decodes the row's value. Fails on an unknown version or a wrong length.
    pub fn decode(value: &[u8]) -> Result<PromiseRow, DecodeError> {
        let mut reader = Reader::versioned(value, ROW_VERSION, "promise row version")?;
        let row =
            PromiseRow { term: reader.u64("promised term")?, lost_term: reader.u64("lost term")? };
        reader.finish()?;
        Ok(row)
    }
}

/// Key of a shard's [`PromiseRow`], in the meta family.
pub fn promise_key(shard: ShardId) -> Vec<u8> {
    [&b"promise/"[..], &shard.0.to_be_bytes()].concat()
}

/// Key of a shard's hard state.
pub fn raft_hard_state_key(shard: ShardId) -> Vec<u8> {
    key(shard, KIND_HARD_STATE, 0)
}

/// Key of a shard's local state.
pub fn raft_local_key(shard: ShardId) -> Vec<u8> {
    key(shard, KIND_LOCAL, 0)
}

/// Key of a log entry.
pub fn raft_entry_key(shard: ShardId, index: u64) -> Vec<u8> {
    key(shard, KIND_ENTRY, index)
}

/// The range (first key, end) of a shard's rows in the `raft` column family.
pub fn raft_shard_range(shard: ShardId) -> (Vec<u8>, Vec<u8>) {
    (key(shard, KIND_HARD_STATE, 0), key(shard, KIND_ENTRY + 1, 0))
}

/// The range (first key, end) of the entries `low <= index < high`.
pub fn raft_entry_range(shard: ShardId, low: u64, high: u64) -> (Vec<u8>, Vec<u8>) {
    (key(shard, KIND_ENTRY, low), key(shard, KIND_ENTRY, high))
}

/// Value of the hard state's row.
pub fn encode_hard_state(state: &HardState) -> Vec<u8> {
    encode_numbers([state.term, state.vote, state.commit])
}

/// Reads the hard state's row. Fails on an unknown version or a wrong length.
pub fn decode_hard_state(value: &[u8]) -> Result<HardState, DecodeError> {
    let mut reader = Reader::versioned(value, ROW_VERSION, "raft hard state version")?;
    let state = HardState {
        term: reader.u64("term")?,
        vote: reader.u64("vote")?,
        commit: reader.u64("commit")?,
    };
    reader.finish()?;
    Ok(state)
}

/// Value of an entry's row; the index is in the key. `version u8 ‖ term u64 ‖ kind u8 ‖ checksum u32 ‖ data`. Panics if
/// the entry is not [sealed](LogEntry::sealed).
pub fn encode_raft_entry(entry: &LogEntry) -> Vec<u8> {
    let checksum = entry.checksum.expect("entries are sealed before they are logged");
    let mut out = Vec::with_capacity(14 + entry.data.len());
    out.push(ROW_VERSION);
    out.extend_from_slice(&entry.term.to_be_bytes());
    out.push(entry.kind as u8);
    out.extend_from_slice(&checksum.to_be_bytes());
    out.extend_from_slice(&entry.data);
    out
}

/// Reads an entry's row. Fails on an unknown version or kind, or a value that is too short. The checksum is verified
/// before the entry is applied.
pub fn decode_raft_entry(index: u64, value: &[u8]) -> Result<LogEntry, DecodeError> {
    let mut reader = Reader::versioned(value, ROW_VERSION, "raft entry version")?;
    let term = reader.u64("entry term")?;
    let code = reader.u8("entry kind")?;
    let unknown = DecodeError::UnknownValue { field: "entry kind", value: code.into() };
    let kind = EntryKind::from_code(code).ok_or(unknown)?;
    let checksum = Some(reader.u32("entry checksum")?);
    let data = value[value.len() - reader.remaining()..].to_vec();
    Ok(LogEntry { index, term, kind, data, checksum })
}

/// The index in an entry's key; `None` for a key of another kind.
pub fn raft_entry_index(key: &[u8]) -> Option<u64> {
    let (head, index) = key.split_at_checked(9)?;
    let index = u64::from_be_bytes(index.try_into().ok()?);
    (head[8] == KIND_ENTRY).then_some(index)
}

fn key(shard: ShardId, kind: u8, index: u64) -> Vec<u8> {
    [&shard.0.to_be_bytes()[..], &[kind], &index.to_be_bytes()].concat()
}

/// The value of a row that consists of numbers.
fn encode_numbers<const COUNT: usize>(numbers: [u64; COUNT]) -> Vec<u8> {
    [&[ROW_VERSION][..], numbers.map(u64::to_be_bytes).as_flattened()].concat()
}
