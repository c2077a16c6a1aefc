//! Names and canonical encoding of the archive's entries, shared by the reader and the writer.

use std::io;

use ledger_types::VaultRef;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Archive format version. No other version is read or written.
pub(crate) const FORMAT: u32 = 1;
/// First entry: format version and creation time.
pub(crate) const HEAD: &str = "snapshot.json";
/// The trust bundle that all other entries are verified against.
pub(crate) const BUNDLE: &str = "trust.bundle";
/// Proof of the cluster entity in `_system`.
pub(crate) const CLUSTER: &str = "cluster.proof";
/// Last entry: a summary of all other entries.
pub(crate) const MANIFEST: &str = "manifest.json";
/// Target chunk size in bytes. A chunk ends with the block that reaches it.
pub(crate) const CHUNK_BYTES: usize = 4 * 1024 * 1024;
/// Maximum size of an entry in bytes: a full chunk plus one oversized block.
pub(crate) const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Content of `snapshot.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Head {
    /// Archive format version.
    pub(crate) format: u32,
    /// Start time of the snapshot, in Unix seconds.
    pub(crate) created_at: u64,
}

/// Returns the archive directory of a vault.
pub(crate) fn folder(vault: VaultRef) -> String {
    format!("vaults/{}/{}", vault.namespace, vault.vault)
}

/// Returns the entry name of the chunk that starts at height `first`.
pub(crate) fn chunk_name(vault: VaultRef, first: u64) -> String {
    format!("{}/{first:020}.blocks", folder(vault))
}

/// Returns the name of the marker entry for a vault that was deleted during the backup.
pub(crate) fn deleted_name(vault: VaultRef) -> String {
    format!("{}/deleted", folder(vault))
}

/// Returns the tar header of an entry. It is a deterministic function of name and size.
pub(crate) fn header(name: &str, size: u64) -> io::Result<tar::Header> {
    let mut header = tar::Header::new_ustar();
    header.set_path(name)?;
    header.set_size(size);
    header.set_mode(0o600);
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_entry_type(tar::EntryType::Regular);
    header.set_cksum();
    Ok(header)
}

/// Serializes a value in the archive's canonical JSON form.
pub(crate) fn json(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec_pretty(value).expect("strings and numbers are JSON");
    bytes.push(b'\n');
    bytes
}

/// Returns the SHA-256 digest in hexadecimal.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}
