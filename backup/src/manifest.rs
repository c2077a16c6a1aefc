//! The manifest, which summarizes an archive, and the `_system` entities that it is derived from.
//!
//! The reader compares the manifest byte by byte, so the names and the order of the fields are part of the format.
//! Digests are in hexadecimal.

use ledger_proof::system_entity::{
    CLUSTER_KEY, NamespaceEntity, SequenceEntity, VaultEntity, namespace_key, sequence_key,
    vault_key,
};
use ledger_types::VaultRef;
use serde::{Deserialize, Serialize};

use crate::entry::sha256;

/// Summary of a snapshot's content, stored in `manifest.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Start time of the snapshot, in Unix seconds.
    pub created_at: u64,
    /// Cluster ID.
    pub cluster: String,
    /// Cluster domain, as in its signed checkpoints.
    pub domain: String,
    /// The cluster's next unused namespace ID.
    pub next_namespace: u64,
    /// SHA-256 digests of the trust bundle and of the cluster entity's proof.
    pub proofs: [String; 2],
    /// The vaults in the snapshot, starting with `_system`.
    pub vaults: Vec<VaultSummary>,
}

/// Manifest entry of a vault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultSummary {
    /// Identity and settings of the vault.
    #[serde(rename = "place")]
    pub metadata: VaultMetadata,
    /// Number of blocks, including the genesis block.
    pub blocks: u64,
    /// Hash of the last block.
    pub block_hash: String,
    /// State root after the last block.
    pub state_root: String,
    /// SHA-256 digests of the vault's proofs, in archive order.
    pub proofs: Vec<String>,
    /// The vault's chunks, in order.
    pub chunks: Vec<ChunkSummary>,
}

/// Identity and settings of a vault in the source cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultMetadata {
    /// Namespace ID.
    pub namespace: u64,
    /// The namespace's name; empty for `_system`.
    pub name: String,
    /// Vault ID within the namespace.
    pub vault: u64,
    /// Number of most recent blocks that stay readable; 0 for all.
    pub retention_blocks: u64,
    /// Epoch of the vault's block log, as in the origin of its checkpoints.
    pub log_epoch: u64,
    /// The namespace's next unused vault ID.
    pub next_vault: u64,
}

impl VaultMetadata {
    /// Builds the metadata from the three entities of [`vault_metadata_keys`].
    pub fn new(
        namespace: &NamespaceEntity,
        entity: &VaultEntity,
        counter: SequenceEntity,
    ) -> VaultMetadata {
        VaultMetadata {
            namespace: entity.vault.namespace.0,
            name: namespace.name.clone(),
            vault: entity.vault.vault.0,
            retention_blocks: entity.retention_blocks,
            log_epoch: entity.log_epoch,
            next_vault: counter.next,
        }
    }

    /// Returns the metadata of `_system`, which has no entities that describe it.
    pub fn system(log_epoch: u64) -> VaultMetadata {
        VaultMetadata { log_epoch, ..VaultMetadata::default() }
    }

    /// Returns the namespace ID and the vault ID.
    pub fn vault_ref(&self) -> VaultRef {
        VaultRef::new(self.namespace, self.vault)
    }
}

/// Manifest entry of a chunk of blocks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChunkSummary {
    /// Number of blocks.
    pub blocks: u64,
    /// Uncompressed size.
    pub bytes: u64,
    /// SHA-256 digest of the uncompressed chunk.
    pub sha256: String,
}

impl ChunkSummary {
    pub(crate) fn new(blocks: u64, bytes: &[u8]) -> ChunkSummary {
        ChunkSummary { blocks, bytes: bytes.len() as u64, sha256: sha256(bytes) }
    }
}

/// Returns the `_system` keys of the cluster entity and of the namespace ID sequence.
pub fn cluster_keys() -> [String; 2] {
    [CLUSTER_KEY.to_owned(), sequence_key("namespace")]
}

/// Returns the `_system` keys that describe a vault: its namespace, the vault, and the namespace's vault ID sequence.
pub fn vault_metadata_keys(vault: VaultRef) -> [String; 3] {
    let counter = sequence_key(&format!("vault/{}", vault.namespace));
    [namespace_key(vault.namespace), vault_key(vault), counter]
}
