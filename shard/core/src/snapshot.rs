//! Format and limits of a shard snapshot: its manifest, and the records in its files.
//!
//! File I/O and the decision to create a snapshot are up to the caller.
//!
//! Manifest: `0x01 ‖ id 16 ‖ cluster id 16 ‖ shard u64 ‖ sender replica ID u64 ‖ sender node u64 ‖ shard row (u32 len)
//! ‖ file count u32 ‖ files`. File: `family u8 ‖ rows u64 ‖ bytes u64 ‖ SHA-256 32`. A file is a sequence of records
//! `key length u16 ‖ value length u32 ‖ key ‖ value`, its keys strictly ascending; the files of one family follow each
//! other in key order. All integers are big-endian.

use std::fmt;

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_types::{ClusterId, Digest, NodeId, ReplicaId, ShardId};

use crate::raft_state::Replica;
use crate::rows::ShardRow;
use crate::view::Family;

const VERSION: u8 = 1;
/// Encoded length of one file in a manifest.
const FILE_LEN: usize = 1 + 8 + 8 + 32;
/// Maximum number of files in a snapshot: 4 TiB at 64 MiB each.
pub const FILES_MAX: usize = 65_536;
/// Largest shard row in a manifest, in bytes.
const SHARD_ROW_BYTES_MAX: usize = 128 * 1024;
/// Largest manifest in bytes; it is sent in one Raft message.
pub const MANIFEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Largest file in bytes. A file with one large record may exceed the target size, but never this.
pub const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Length of a record's header, before its key.
pub const KEY_VALUE_HEADER_LEN: usize = 6;
/// Longest key of a record.
pub const RECORD_KEY_BYTES_MAX: usize = u16::MAX as usize;
/// Largest value of a record.
pub const RECORD_VALUE_BYTES_MAX: usize = 128 * 1024 * 1024;

const _: () = assert!(
    128 + SHARD_ROW_BYTES_MAX + FILES_MAX * FILE_LEN <= MANIFEST_BYTES_MAX,
    "a receiver accepts the largest manifest"
);
const _: () = assert!(
    (KEY_VALUE_HEADER_LEN + RECORD_KEY_BYTES_MAX + RECORD_VALUE_BYTES_MAX) as u64 <= FILE_BYTES_MAX,
    "a file has room for the largest record"
);

/// Identifies one snapshot; random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId(pub [u8; 16]);

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// One file of a snapshot: rows of one column family, in key order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotFile {
    /// Column family of the file's rows.
    pub family: Family,
    /// Number of rows in the file.
    pub rows: u64,
    /// Length of the file in bytes.
    pub bytes: u64,
    /// SHA-256 of the file's contents.
    pub digest: Digest,
}

/// Everything that a receiver must know about a snapshot before it requests the first byte.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct SnapshotManifest {
    pub id: SnapshotId,
    pub cluster: ClusterId,
    pub shard: ShardId,
    /// Replica that created the snapshot and holds its files.
    pub sender: Replica,
    /// The shard's row at the snapshot: applied index and term, configuration, replica table.
    pub row: ShardRow,
    /// The snapshot's files, ordered by column family and key.
    pub files: Vec<SnapshotFile>,
}

impl SnapshotManifest {
    /// Returns the total size of the snapshot's files in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Encodes the manifest.
    pub fn encode(&self) -> Vec<u8> {
        let row = self.row.encode();
        assert!(self.files.len() <= FILES_MAX, "a snapshot has a bounded number of files");
        assert!(row.len() <= SHARD_ROW_BYTES_MAX, "shards have few members");
        let mut bytes = Vec::with_capacity(80 + row.len() + FILE_LEN * self.files.len());
        let mut out = Writer::new(&mut bytes);
        out.u8(VERSION);
        out.raw(&self.id.0);
        out.raw(&self.cluster.0);
        out.u64(self.shard.0);
        out.u64(self.sender.replica_id.0);
        out.u64(self.sender.node.0);
        out.bytes_u32(&row);
        out.u32(self.files.len() as u32);
        for file in &self.files {
            out.u8(file.family as u8);
            out.u64(file.rows);
            out.u64(file.bytes);
            out.digest(&file.digest);
        }
        bytes
    }

    /// Decodes a manifest. Fails on an unknown version or column family, a length or count over its limit, or trailing
    /// bytes.
    pub fn decode(bytes: &[u8]) -> Result<SnapshotManifest, DecodeError> {
        if bytes.len() > MANIFEST_BYTES_MAX {
            let (field, len, max) = ("snapshot manifest", bytes.len(), MANIFEST_BYTES_MAX);
            return Err(DecodeError::TooLong { field, len, max });
        }
        let mut reader = Reader::versioned(bytes, VERSION, "snapshot manifest version")?;
        let id = SnapshotId(reader.array("snapshot id")?);
        let cluster = ClusterId(reader.array("cluster id")?);
        let shard = ShardId(reader.u64("shard")?);
        let replica_id = ReplicaId(reader.u64("sender replica ID")?);
        let sender = Replica { replica_id, node: NodeId(reader.u64("sender node")?) };
        let row = ShardRow::decode(reader.bytes_u32("shard row", SHARD_ROW_BYTES_MAX)?)?;
        let count = reader.u32("snapshot files")? as usize;
        let limits = (FILES_MAX, FILE_LEN);
        let files = reader.list("snapshot files", count, limits, SnapshotFile::read)?;
        reader.finish()?;
        Ok(SnapshotManifest { id, cluster, shard, sender, row, files })
    }
}

impl SnapshotFile {
    fn read(reader: &mut Reader<'_>) -> Result<SnapshotFile, DecodeError> {
        let code = reader.u8("snapshot file family")?;
        let unknown =
            DecodeError::UnknownValue { field: "snapshot file family", value: code.into() };
        let family = Family::ALL.into_iter().find(|family| *family as u8 == code);
        // Identity and logs belong to each replica and are never sent.
        let family = family.filter(|family| !matches!(family, Family::Meta | Family::Raft));
        let (rows, bytes) = (reader.u64("snapshot file rows")?, reader.u64("snapshot file bytes")?);
        if bytes > FILE_BYTES_MAX {
            return Err(DecodeError::Invalid {
                field: "snapshot file bytes",
                rule: "is over the limit",
            });
        }
        let digest = reader.digest("snapshot file digest")?;
        Ok(SnapshotFile { family: family.ok_or(unknown)?, rows, bytes, digest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_state::ConfState;
    use crate::vectors::strict;

    fn manifest() -> SnapshotManifest {
        let replica = |id| Replica { replica_id: ReplicaId(id), node: NodeId(id + 10) };
        SnapshotManifest {
            id: SnapshotId([7; 16]),
            cluster: ClusterId([8; 16]),
            shard: ShardId(3),
            sender: replica(1),
            row: ShardRow {
                applied_index: 99,
                applied_term: 6,
                conf_state: ConfState { voters: vec![1, 2], ..ConfState::default() },
                replicas: vec![replica(1), replica(2)],
            },
            files: vec![
                SnapshotFile {
                    family: Family::Vaults,
                    rows: 4,
                    bytes: 321,
                    digest: Digest([9; 32]),
                },
                SnapshotFile {
                    family: Family::Latest,
                    rows: 1,
                    bytes: 44,
                    digest: Digest([1; 32]),
                },
            ],
        }
    }

    #[test]
    fn manifest_round_trips_and_rejects_truncation() {
        let bytes = manifest().encode();
        strict(&manifest(), &bytes, SnapshotManifest::decode);
        assert_eq!(manifest().bytes(), 365);
    }

    #[test]
    fn manifest_validates_counts_lengths_and_column_families() {
        let bytes = manifest().encode();
        let lines_at = bytes.len() - 2 * FILE_LEN;
        let change = |at: usize, new: &[u8]| {
            let mut forged = bytes.clone();
            forged[at..at + new.len()].copy_from_slice(new);
            SnapshotManifest::decode(&forged)
        };
        let count = change(lines_at - 4, &u32::MAX.to_be_bytes());
        assert!(matches!(count, Err(DecodeError::TooLong { field: "snapshot files", .. })));
        for family in [Family::Meta as u8, Family::Raft as u8, 99] {
            let field = "snapshot file family";
            let rejected = DecodeError::UnknownValue { field, value: family.into() };
            assert_eq!(change(lines_at, &[family]), Err(rejected));
        }
        let over = change(lines_at + 9, &(FILE_BYTES_MAX + 1).to_be_bytes());
        assert!(matches!(over, Err(DecodeError::Invalid { field: "snapshot file bytes", .. })));
        let long = vec![0; MANIFEST_BYTES_MAX + 1];
        let rejected = SnapshotManifest::decode(&long);
        assert!(matches!(rejected, Err(DecodeError::TooLong { field: "snapshot manifest", .. })));
    }
}
