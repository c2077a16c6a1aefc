//! Backup archive format: a gzipped tar file with the block chain and proofs of each vault.
//!
//! [`SnapshotWriter`] writes an archive, [`read`] verifies one and streams its blocks, and [`Content`] replays blocks
//! into entities and relationships. All of them work offline, on any `Read` or `Write`. A reader trusts only the trust
//! bundle: everything else is signed by a quorum of the cluster, directly or through hashes.
//!
//! The entries are, in this order:
//!
//! | entry | content |
//! | --- | --- |
//! | `snapshot.json` | format version and creation time |
//! | `trust.bundle` | the voters' public keys |
//! | `cluster.proof` | proof of [`cluster_keys`] in `_system` |
//! | `vaults/N/V/place.proof` | proof of [`vault_metadata_keys`] in `_system`; omitted for `_system` itself |
//! | `vaults/N/V/tip.proof` | a proof that contains the vault's signed checkpoint |
//! | `vaults/N/V/HEIGHT.blocks` | chunks of a few MiB, encoded as in [`ledger_proof::saved_block`] |
//! | `manifest.json` | the [`Manifest`] |
//!
//! Vaults are sorted by ID, so `_system` comes first. An empty `vaults/N/V/deleted` entry in place of further chunks
//! marks a vault that was deleted during the backup. Readers ignore its partial data.

mod chain;
mod content;
mod entry;
mod error;
mod lineage;
mod manifest;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use content::{Content, Item, operation};
pub use error::{ChainError, ReadError, WriteError};
pub use manifest::{
    ChunkSummary, Manifest, VaultMetadata, VaultSummary, cluster_keys, vault_metadata_keys,
};
pub use read::{Part, Snapshot, read};
pub use write::{SnapshotWriter, VaultWriter};
