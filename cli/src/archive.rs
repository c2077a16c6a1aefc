//! Backup archive format: a gzipped tar file with the block chain and proofs of each vault.
//!
//! This module defines the names and order of the archive's entries, and the manifest. A reader trusts only the trust
//! bundle: everything else is signed by a quorum of the cluster, directly or through hashes. Reading and writing an
//! archive never requires the network.
//!
//! The entries are `snapshot.json`, `trust.bundle` and `cluster.proof`; then, for each vault, `place.proof` (except for
//! `_system`), `tip.proof`, and its blocks in chunks of a few MiB, encoded as in `ledger_proof::saved_block`; and
//! finally `manifest.json`. An empty `deleted` entry in place of further chunks marks a vault that was deleted during
//! the backup. Readers ignore its partial data.

mod chain;
mod content;
mod lineage;
mod read;
mod write;

use ledger_types::VaultRef;
use serde::{Deserialize, Serialize};

pub(crate) use chain::Chain;
pub(crate) use content::{Content, Item, operation};
pub(crate) use read::{Fault, Part, Snapshot, cluster_keys, place_of, read, vault_metadata_keys};
pub(crate) use write::SnapshotWriter;

/// Archive format version. No other version is read or written.
pub(crate) const FORMAT: u32 = 1;
/// First entry: format version and creation time.
const HEAD: &str = "snapshot.json";
/// The trust bundle that all other entries are verified against.
const BUNDLE: &str = "trust.bundle";
/// Proof of the cluster entity in `_system`.
const CLUSTER: &str = "cluster.proof";
/// Last entry: a summary of all other entries.
const MANIFEST: &str = "manifest.json";
/// Target chunk size in bytes. A chunk ends with the block that reaches it.
const CHUNK_BYTES: usize = 4 * 1024 * 1024;
/// Maximum size of an entry in bytes: a full chunk plus one oversized block.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Content of `snapshot.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Head {
    /// Archive format version.
    pub(crate) format: u32,
    /// Start time of the snapshot, in Unix seconds.
    pub(crate) created_at: u64,
}

/// Summary of a snapshot's content, stored in `manifest.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    /// Start time of the snapshot, in Unix seconds.
    pub(crate) created_at: u64,
    pub(crate) cluster: String,
    /// Cluster domain, as in its signed checkpoints.
    pub(crate) domain: String,
    /// The cluster's next unused namespace ID.
    pub(crate) next_namespace: u64,
    /// SHA-256 digests of the trust bundle and of the cluster entity's proof.
    pub(crate) proofs: [String; 2],
    /// The vaults in the snapshot, starting with `_system`.
    pub(crate) vaults: Vec<VaultSummary>,
}

/// Manifest entry of a vault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VaultSummary {
    /// Identity and settings of the vault.
    pub(crate) place: VaultMetadata,
    pub(crate) blocks: u64,
    /// Hash of the last block.
    pub(crate) block_hash: String,
    pub(crate) state_root: String,
    /// SHA-256 digests of the vault's proofs, in archive order.
    pub(crate) proofs: Vec<String>,
    /// The vault's chunks, in order.
    pub(crate) chunks: Vec<ChunkSummary>,
}

/// Identity and settings of a vault in the source cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VaultMetadata {
    pub(crate) namespace: u64,
    /// The namespace's name; empty for `_system`.
    pub(crate) name: String,
    pub(crate) vault: u64,
    /// Number of most recent blocks that stay readable; 0 for all.
    pub(crate) retention_blocks: u64,
    pub(crate) log_epoch: u64,
    /// The namespace's next unused vault ID.
    pub(crate) next_vault: u64,
}

impl VaultMetadata {
    pub(crate) fn vault_ref(&self) -> VaultRef {
        VaultRef::new(self.namespace, self.vault)
    }
}

/// Manifest entry of a chunk of blocks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ChunkSummary {
    pub(crate) blocks: u64,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
}

/// Returns the archive directory of a vault.
fn folder(vault: VaultRef) -> String {
    format!("vaults/{}/{}", vault.namespace, vault.vault)
}

/// Returns the entry name of the chunk that starts at height `first`.
fn chunk_name(vault: VaultRef, first: u64) -> String {
    format!("{}/{first:020}.blocks", folder(vault))
}

/// Returns the name of the marker entry for a vault that was deleted during the backup.
fn deleted_name(vault: VaultRef) -> String {
    format!("{}/deleted", folder(vault))
}
