//! Requests for cosignatures between nodes.

use ledger_types::{ClusterId, Digest, ShardId, StoreId, VaultRef};

use super::error::{ConvertError, fixed};
use super::peers;
use crate::internal;

/// Length of an Ed25519 signature in bytes.
const SIGNATURE_BYTES: usize = 64;

/// A node's request to cosign a state that it has computed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CosignInput {
    /// Cluster ID of the requesting node.
    pub cluster: ClusterId,
    /// Store ID of the requesting node, which identifies its data directory.
    pub store: StoreId,
    /// The shard that owns the vault.
    pub shard: ShardId,
    /// Vault whose block log is to be cosigned.
    pub vault: VaultRef,
    /// Epoch of the vault's block log, as it appears in the checkpoint's origin line.
    pub log_epoch: u64,
    /// Number of blocks in the log; at least one.
    pub size: u64,
    /// Merkle root of the block log at `size`.
    pub root: Digest,
}

impl TryFrom<internal::CosignRequest> for CosignInput {
    type Error = ConvertError;

    /// Validates a cosign request. Fails if an ID or the root has the wrong length, or if the log is empty.
    fn try_from(wire: internal::CosignRequest) -> Result<CosignInput, ConvertError> {
        let cluster = peers::known_cluster("cluster_id", &wire.cluster_id)?;
        let store = peers::store("store_id", &wire.store_id)?;
        let root = fixed("root", &wire.root).map(Digest)?;
        if wire.size == 0 {
            let (field, value) = ("size", wire.size);
            return Err(ConvertError::OutOfRange { field, value, min: 1, max: u64::MAX });
        }
        Ok(CosignInput {
            cluster,
            store,
            shard: ShardId(wire.group),
            vault: VaultRef::new(wire.namespace, wire.vault),
            log_epoch: wire.log_epoch,
            size: wire.size,
            root,
        })
    }
}

impl From<CosignInput> for internal::CosignRequest {
    fn from(cosign: CosignInput) -> internal::CosignRequest {
        internal::CosignRequest {
            cluster_id: cosign.cluster.0.to_vec(),
            store_id: cosign.store.0.to_vec(),
            group: cosign.shard.0,
            namespace: cosign.vault.namespace.0,
            vault: cosign.vault.vault.0,
            log_epoch: cosign.log_epoch,
            size: cosign.size,
            root: cosign.root.0.to_vec(),
        }
    }
}

/// Reads a cosignature: its time and its signature. Errors: a signature whose length is not 64 bytes. Does not verify
/// the signature: that requires the key.
pub fn cosigned(wire: &internal::Cosigned) -> Result<(u64, [u8; SIGNATURE_BYTES]), ConvertError> {
    Ok((wire.time, fixed("signature", &wire.signature)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cosign_request_round_trips_and_rejects_invalid_fields() {
        let cosign = CosignInput {
            cluster: ClusterId([1; 16]),
            store: StoreId([2; 16]),
            shard: ShardId(3),
            vault: VaultRef::new(4, 5),
            log_epoch: 6,
            size: 7,
            root: Digest([8; 32]),
        };
        let wire = internal::CosignRequest::from(cosign);
        assert_eq!(CosignInput::try_from(wire.clone()), Ok(cosign));
        type Corruption = fn(&mut internal::CosignRequest);
        let corruptions: [(&str, Corruption); 6] = [
            ("cluster_id", |wire| wire.cluster_id.clear()),
            ("cluster_id", |wire| wire.cluster_id.push(0)),
            ("store_id", |wire| wire.store_id.clear()),
            ("root", |wire| wire.root.truncate(31)),
            ("root", |wire| wire.root.push(0)),
            ("size", |wire| wire.size = 0),
        ];
        for (field, corruption) in corruptions {
            let mut corrupt = wire.clone();
            corruption(&mut corrupt);
            assert_eq!(CosignInput::try_from(corrupt).expect_err("invalid").field(), field);
        }
    }

    #[test]
    fn cosignature_must_have_64_bytes() {
        let wire = |len| internal::Cosigned { time: 9, signature: vec![7; len] };
        assert_eq!(cosigned(&wire(64)), Ok((9, [7; 64])));
        for len in [0, 63, 65] {
            assert_eq!(cosigned(&wire(len)).expect_err("invalid").field(), "signature");
        }
    }
}
