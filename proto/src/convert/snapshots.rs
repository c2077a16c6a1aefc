//! Snapshot transfer between nodes: requests and file chunks.

use bytes::Bytes;
use ledger_types::{ClusterId, Digest, NodeId, StoreId};

use super::error::{ConvertError, fixed};
use super::peers;
use crate::internal;

/// Maximum size of a file chunk in one message.
pub const CHUNK_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of snapshots in one keepalive.
pub const HELD_MAX: usize = 1024;
const SNAPSHOT_ID_BYTES: usize = 16;

/// A node's request for a snapshot's files, starting at a given position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchInput {
    /// Cluster ID of the requesting node.
    pub cluster: ClusterId,
    /// ID of the requesting node.
    pub node: NodeId,
    /// Store ID of the requesting node, which identifies its data directory.
    pub store: StoreId,
    /// ID of the snapshot to fetch.
    pub snapshot: [u8; SNAPSHOT_ID_BYTES],
    /// Zero-based index of the first file to send.
    pub file: u32,
    /// Byte offset in the first file at which the transfer starts.
    pub offset: u64,
}

impl TryFrom<internal::FetchRequest> for FetchInput {
    type Error = ConvertError;

    /// Validates a fetch request. Fails if an ID is missing or not 16 bytes long, or if the node is unset.
    fn try_from(wire: internal::FetchRequest) -> Result<FetchInput, ConvertError> {
        let (cluster, node, store) = requesting(&wire.cluster_id, wire.node_id, &wire.store_id)?;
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

/// A keepalive, which makes the sender retain the snapshots that the requesting node still needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HoldInput {
    /// Cluster ID of the requesting node.
    pub cluster: ClusterId,
    /// ID of the requesting node.
    pub node: NodeId,
    /// Store ID of the requesting node, which identifies its data directory.
    pub store: StoreId,
    /// IDs of the snapshots to retain, at most [`HELD_MAX`].
    pub snapshots: Vec<[u8; SNAPSHOT_ID_BYTES]>,
}

impl TryFrom<internal::HoldRequest> for HoldInput {
    type Error = ConvertError;

    /// Validates a keepalive. Fails on a missing or malformed ID, an unset node, or too many snapshots.
    fn try_from(wire: internal::HoldRequest) -> Result<HoldInput, ConvertError> {
        let (cluster, node, store) = requesting(&wire.cluster_id, wire.node_id, &wire.store_id)?;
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

fn requesting(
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
pub struct Fragment {
    /// Zero-based index of the file within the snapshot.
    pub file: u32,
    /// The chunk's position in the file, in bytes.
    pub offset: u64,
    /// Content of the chunk; never empty.
    pub data: Bytes,
    /// SHA-256 digest of `data`.
    pub digest: Digest,
}

impl TryFrom<internal::Chunk> for Fragment {
    type Error = ConvertError;

    /// Validates a chunk. Fails if it is empty or larger than [`CHUNK_BYTES_MAX`], if its digest is not 32 bytes long,
    /// or if its position exceeds the maximum file size.
    fn try_from(wire: internal::Chunk) -> Result<Fragment, ConvertError> {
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
        Ok(Fragment { file: wire.file, offset: wire.offset, data: wire.data, digest })
    }
}

impl From<Fragment> for internal::Chunk {
    fn from(fragment: Fragment) -> internal::Chunk {
        internal::Chunk {
            file: fragment.file,
            offset: fragment.offset,
            data: fragment.data,
            digest: fragment.digest.0.to_vec(),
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
        type Corruption = fn(&mut internal::FetchRequest);
        let corruptions: [(&str, Corruption); 6] = [
            ("cluster_id", |wire| wire.cluster_id.clear()),
            ("cluster_id", |wire| wire.cluster_id.push(0)),
            ("store_id", |wire| wire.store_id.clear()),
            ("snapshot_id", |wire| wire.snapshot_id.clear()),
            ("snapshot_id", |wire| wire.snapshot_id.push(0)),
            ("node_id", |wire| wire.node_id = 0),
        ];
        for (field, corruption) in corruptions {
            let mut corrupt = wire.clone();
            corruption(&mut corrupt);
            let error = FetchInput::try_from(corrupt).expect_err("invalid");
            assert_eq!(error.field(), field);
        }
    }

    #[test]
    fn chunk_round_trips_and_is_bounded() {
        let data = Bytes::from(vec![9; CHUNK_BYTES_MAX]);
        let fragment = Fragment { file: 2, offset: 1 << 20, data, digest: Digest([6; 32]) };
        let wire = internal::Chunk::from(fragment.clone());
        assert_eq!(Fragment::try_from(wire.clone()), Ok(fragment));
        type Corruption = fn(&mut internal::Chunk);
        let corruptions: [(&str, Corruption); 4] = [
            ("data", |wire| wire.data = Bytes::new()),
            ("data", |wire| wire.data = Bytes::from(vec![0; CHUNK_BYTES_MAX + 1])),
            ("digest", |wire| wire.digest.truncate(31)),
            ("offset", |wire| wire.offset = u64::MAX),
        ];
        for (field, corruption) in corruptions {
            let mut corrupt = wire.clone();
            corruption(&mut corrupt);
            assert_eq!(Fragment::try_from(corrupt).expect_err("invalid").field(), field);
        }
    }
}
