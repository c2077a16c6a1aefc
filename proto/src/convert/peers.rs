//! Conversion of node identities in peer messages, and the checksum of metadata deltas.

use ledger_types::{ClusterId, StoreId};

use super::error::{ConvertError, fixed};
use crate::internal;

/// Reads a store's ID. Errors: not 16 bytes long.
pub fn store(field: &'static str, bytes: &[u8]) -> Result<StoreId, ConvertError> {
    fixed(field, bytes).map(StoreId)
}

/// Reads a cluster's ID; empty means that the node belongs to no cluster. Errors: any length other than 0 and 16 bytes.
pub fn cluster(field: &'static str, bytes: &[u8]) -> Result<Option<ClusterId>, ConvertError> {
    match bytes {
        [] => Ok(None),
        bytes => fixed(field, bytes).map(ClusterId).map(Some),
    }
}

/// Like [`cluster`], for a node that must belong to one.
pub(super) fn known_cluster(field: &'static str, bytes: &[u8]) -> Result<ClusterId, ConvertError> {
    cluster(field, bytes)?.ok_or(ConvertError::Missing { field })
}

/// The wire form of a cluster's ID, which may be unknown.
pub fn wire_cluster(cluster: Option<ClusterId>) -> Vec<u8> {
    cluster.map(|id| id.0.to_vec()).unwrap_or_default()
}

/// Reads a public key. Errors: not 32 bytes long. Does not check that it is a valid curve point.
pub fn public_key(field: &'static str, bytes: &[u8]) -> Result<[u8; 32], ConvertError> {
    fixed(field, bytes)
}

/// Reads the lane (traffic class) from a peer stream's first message. Fails if it is unset or unknown.
pub fn lane(wire: i32) -> Result<internal::Lane, ConvertError> {
    match internal::Lane::try_from(wire) {
        Ok(internal::Lane::Unspecified) => Err(ConvertError::Missing { field: "lane" }),
        Ok(lane) => Ok(lane),
        Err(_) => Err(ConvertError::UnknownValue { field: "lane", value: wire }),
    }
}

/// The checksum of a metadata delta: CRC-32 over the revision as 64 bits, a byte each for full and complete, and each
/// entry's key and value after their lengths as 64 bits, then a deletion flag byte.
pub fn delta_checksum(delta: &internal::DirectoryDelta) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&delta.revision.to_be_bytes());
    hasher.update(&[u8::from(delta.full), u8::from(delta.complete)]);
    for entry in &delta.entries {
        for bytes in [&entry.key, &entry.value] {
            hasher.update(&(bytes.len() as u64).to_be_bytes());
            hasher.update(bytes);
        }
        hasher.update(&[u8::from(entry.deleted)]);
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn ids_have_fixed_length() {
        assert_eq!(store("store_id", &[1; 16]), Ok(StoreId([1; 16])));
        let error = ConvertError::WrongLength { field: "store_id", len: 0, expected: 16 };
        assert_eq!(store("store_id", &[]), Err(error));
        assert_eq!(cluster("cluster_id", &[]), Ok(None));
        assert_eq!(cluster("cluster_id", &[2; 16]), Ok(Some(ClusterId([2; 16]))));
        assert_eq!(cluster("cluster_id", &[2; 17]).unwrap_err().field(), "cluster_id");
        assert_eq!(wire_cluster(None), Vec::<u8>::new());
        assert_eq!(public_key("public_key", &[0; 31]).unwrap_err().field(), "public_key");
    }

    #[test]
    fn delta_checksum_covers_every_field() {
        let delta = |key: &'static [u8], value: &'static [u8], deleted| {
            let (key, value) = (Bytes::from_static(key), Bytes::from_static(value));
            let entries = vec![internal::DirectoryEntry { key, value, deleted }];
            internal::DirectoryDelta { entries, ..internal::DirectoryDelta::default() }
        };
        let nothing = internal::DirectoryDelta::default();
        let all = [
            internal::DirectoryDelta { revision: 1, ..nothing.clone() },
            internal::DirectoryDelta { full: true, ..nothing.clone() },
            internal::DirectoryDelta { complete: true, ..nothing.clone() },
            nothing,
            delta(b"ab", b"c", false),
            delta(b"a", b"bc", false),
            delta(b"ab", b"c", true),
        ];
        let seen: std::collections::BTreeSet<u32> = all.iter().map(delta_checksum).collect();
        assert_eq!(seen.len(), all.len());
    }

    #[test]
    fn lane_is_required() {
        assert_eq!(lane(2), Ok(internal::Lane::Control));
        assert_eq!(lane(0), Err(ConvertError::Missing { field: "lane" }));
        assert_eq!(lane(9), Err(ConvertError::UnknownValue { field: "lane", value: 9 }));
    }
}
