//! Snapshot transfer between nodes: requests and file chunks.

use bytes::Bytes;
use ledger_types::{ClusterId, Digest, NodeId, StoreId};

use super::error::{ConvertError, fixed};
use super::peers;
use crate::internal;

/// Maximum size of a file chunk in one message.
pub const CHUNK_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of snapshots in one hold request.
pub const HELD_MAX: usize = 1024;
const SNAPSHOT_ID_BYTES: usize = 16;

/// A node's request for a snapshot's files, from a given position on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchInput {
    /// The cluster of the requesting node.
    pub cluster: ClusterId,
    /// The requesting node.
    pub node: NodeId,
    /// Its data directory.
    pub store: StoreId,
    /// The snapshot.
    pub snapshot: [u8; SNAPSHOT_ID_BYTES],
    /// The first requested file, from 0.
    pub file: u32,
    /// The position to start at in that file, in bytes.
    pub offset: u64,
}

impl TryFrom<internal::FetchRequest> for FetchInput {
    type Error = ConvertError;

    /// Errors: an ID that is missing or not 16 bytes long, or no node.
    fn try_from(wire: internal::FetchRequest) -> Result<FetchInput, ConvertError> {
        let (cluster, node, store) = asking(&wire.cluster_id, wire.node_id, &wire.store_id)?;
        let snapshot = snapshot_id("snapshot_id", &wire.snapshot_id)?;
        let (file, offset) = (wire.file, wire.offset);
        Ok(FetchInput { cluster, node, store, snapshot, file, offset })
    }
}

impl From<FetchInput> for internal::FetchRequest {
    fn from(fetch: FetchInput) -> internal::FetchRequest {
        internal::FetchRequest {
            cluster_id: fetch.cluster.0.to_vec(),
            node_id: fetch.node.0,
            store_id: fetch.store.0.to_vec(),
            snapshot_id: fetch.snapshot.to_vec(),
            file: fetch.file,
            offset: fetch.offset,
        }
    }
}

/// The snapshots that a node still needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HoldInput {
    /// The cluster of the requesting node.
    pub cluster: ClusterId,
    /// The requesting node.
    pub node: NodeId,
    /// Its data directory.
    pub store: StoreId,
    /// The snapshots, at most [`HELD_MAX`].
    pub snapshots: Vec<[u8; SNAPSHOT_ID_BYTES]>,
}

impl TryFrom<internal::HoldRequest> for HoldInput {
    type Error = ConvertError;

    /// Errors: an ID that is missing or not 16 bytes long, no node, or too many snapshots.
    fn try_from(wire: internal::HoldRequest) -> Result<HoldInput, ConvertError> {
        let (cluster, node, store) = asking(&wire.cluster_id, wire.node_id, &wire.store_id)?;
        let count = wire.snapshot_ids.len();
        if count > HELD_MAX {
            let (value, max) = (count as u64, HELD_MAX as u64);
            return Err(ConvertError::OutOfRange { field: "snapshot_ids", value, min: 0, max });
        }
        let ids = wire.snapshot_ids.iter();
        let snapshots = ids.map(|id| snapshot_id("snapshot_ids", id)).collect::<Result<_, _>>()?;
        Ok(HoldInput { cluster, node, store, snapshots })
    }
}

impl From<HoldInput> for internal::HoldRequest {
    fn from(hold: HoldInput) -> internal::HoldRequest {
        internal::HoldRequest {
            cluster_id: hold.cluster.0.to_vec(),
            node_id: hold.node.0,
            store_id: hold.store.0.to_vec(),
            snapshot_ids: hold.snapshots.iter().map(|id| id.to_vec()).collect(),
        }
    }
}

/// A snapshot's ID on the wire.
pub fn snapshot_id(
    field: &'static str,
    id: &[u8],
) -> Result<[u8; SNAPSHOT_ID_BYTES], ConvertError> {
    fixed(field, id)
}

fn asking(
    cluster: &[u8],
    node: u64,
    store: &[u8],
) -> Result<(ClusterId, NodeId, StoreId), ConvertError> {
    let cluster = peers::known_cluster("cluster_id", cluster)?;
    let store = peers::store("store_id", store)?;
    match node {
        0 => Err(ConvertError::Missing { field: "node_id" }),
        _ => Ok((cluster, NodeId(node), store)),
    }
}

/// A chunk of a snapshot's file. The digest comes from the sender and is checked when the chunk is written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The file's index, from 0.
    pub file: u32,
    /// The chunk's position in the file, in bytes.
    pub offset: u64,
    /// Its bytes, at least one.
    pub data: Bytes,
    /// Their SHA-256.
    pub digest: Digest,
}

impl TryFrom<internal::Chunk> for Piece {
    type Error = ConvertError;

    /// Errors: no bytes, more than [`CHUNK_BYTES_MAX`], a digest that is not 32 bytes long, or a position beyond the
    /// largest possible file.
    fn try_from(wire: internal::Chunk) -> Result<Piece, ConvertError> {
        let len = wire.data.len();
        if len == 0 || len > CHUNK_BYTES_MAX {
            let (value, max) = (len as u64, CHUNK_BYTES_MAX as u64);
            return Err(ConvertError::OutOfRange { field: "data", value, min: 1, max });
        }
        let offset_max = u64::MAX - CHUNK_BYTES_MAX as u64;
        if wire.offset > offset_max {
            let (field, value) = ("offset", wire.offset);
            return Err(ConvertError::OutOfRange { field, value, min: 0, max: offset_max });
        }
        let digest = fixed("digest", &wire.digest).map(Digest)?;
        Ok(Piece { file: wire.file, offset: wire.offset, data: wire.data, digest })
    }
}

impl From<Piece> for internal::Chunk {
    fn from(piece: Piece) -> internal::Chunk {
        internal::Chunk {
            file: piece.file,
            offset: piece.offset,
            data: piece.data,
            digest: piece.digest.0.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fetch() -> FetchInput {
        FetchInput {
            cluster: ClusterId([1; 16]),
            node: NodeId(7),
            store: StoreId([2; 16]),
            snapshot: [3; 16],
            file: 4,
            offset: 5,
        }
    }

    #[test]
    fn fetch_request_round_trips_and_rejects_invalid_fields() {
        let wire = internal::FetchRequest::from(fetch());
        assert_eq!(FetchInput::try_from(wire.clone()), Ok(fetch()));
        type Damage = fn(&mut internal::FetchRequest);
        let damages: [(&str, Damage); 6] = [
            ("cluster_id", |wire| wire.cluster_id.clear()),
            ("cluster_id", |wire| wire.cluster_id.push(0)),
            ("store_id", |wire| wire.store_id.clear()),
            ("snapshot_id", |wire| wire.snapshot_id.clear()),
            ("snapshot_id", |wire| wire.snapshot_id.push(0)),
            ("node_id", |wire| wire.node_id = 0),
        ];
        for (field, damage) in damages {
            let mut damaged = wire.clone();
            damage(&mut damaged);
            let error = FetchInput::try_from(damaged).expect_err("refused");
            assert_eq!(error.field(), field);
        }
    }

    #[test]
    fn chunk_round_trips_and_is_bounded() {
        let data = Bytes::from(vec![9; CHUNK_BYTES_MAX]);
        let piece = Piece { file: 2, offset: 1 << 20, data, digest: Digest([6; 32]) };
        let wire = internal::Chunk::from(piece.clone());
        assert_eq!(Piece::try_from(wire.clone()), Ok(piece));
        type Damage = fn(&mut internal::Chunk);
        let damages: [(&str, Damage); 4] = [
            ("data", |wire| wire.data = Bytes::new()),
            ("data", |wire| wire.data = Bytes::from(vec![0; CHUNK_BYTES_MAX + 1])),
            ("digest", |wire| wire.digest.truncate(31)),
            ("offset", |wire| wire.offset = u64::MAX),
        ];
        for (field, damage) in damages {
            let mut damaged = wire.clone();
            damage(&mut damaged);
            assert_eq!(Piece::try_from(damaged).expect_err("refused").field(), field);
        }
    }
}
