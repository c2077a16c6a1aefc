//! The manifest of a vault's snapshot file, stored next to it.
//!
//! The manifest records the file's length and SHA-256, to detect truncated, corrupt or mismatched files. It is not a
//! proof: an attacker who can write the file can also write the manifest.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use thiserror::Error;

use crate::files::with_suffix;

/// Manifest format version. No other version is read or written.
const FORM: u32 = 1;
/// Appended to the name of the file to get the name of its manifest.
const SUFFIX: &str = ".manifest";
/// Largest manifest that is read, in bytes.
const MANIFEST_BYTES_MAX: u64 = 64 * 1024;
/// Bytes read at a time.
const BUFFER_BYTES: usize = 256 * 1024;

/// Describes a snapshot file. The file uses the format of [`crate::item_lines`]: entities in key order, excluding those
/// that had expired at the block's time, then relationships by resource.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VaultSnapshotManifest {
    /// Version of the manifest's format.
    pub form: u32,
    /// Cluster domain, as in its signed checkpoints.
    pub cluster: String,
    /// The vault, `namespace/vault`.
    pub vault: String,
    /// The height at which the vault was read.
    pub height: u64,
    /// Hash of the block at `height`, in hexadecimal.
    pub block_hash: String,
    /// State root at `height`, in hexadecimal.
    pub state_root: String,
    /// Timestamp of the block at `height`, in Unix nanoseconds.
    pub block_time_ns: u64,
    /// Number of lines that are entities.
    pub entities: u64,
    /// Number of lines that are relationships.
    pub relationships: u64,
    /// Length of the file in bytes.
    pub bytes: u64,
    /// SHA-256 of the file, in hexadecimal.
    pub sha256: String,
    /// Name of the node that wrote the snapshot.
    pub node: String,
}

/// Why a file does not match its manifest.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum VaultSnapshotFault {
    /// The file or its manifest cannot be read.
    #[error(transparent)]
    File(#[from] io::Error),
    /// The manifest is malformed, or in a format unknown to this build.
    #[error("failed to parse manifest: {0}")]
    Manifest(String),
    #[error(
        "file size mismatch: the file has {found} bytes, but its manifest specifies {reported}"
    )]
    Length { found: u64, reported: u64 },
    #[error("the file's SHA-256 does not match its manifest")]
    Digest,
}

impl VaultSnapshotManifest {
    /// Creates a manifest with the length and digest of a file. The caller must fill in the other fields.
    pub fn of(measured: Measure) -> VaultSnapshotManifest {
        VaultSnapshotManifest {
            form: FORM,
            cluster: String::new(),
            vault: String::new(),
            height: 0,
            block_hash: String::new(),
            state_root: String::new(),
            block_time_ns: 0,
            entities: 0,
            relationships: 0,
            bytes: measured.bytes,
            sha256: measured.sha256(),
            node: String::new(),
        }
    }

    /// The path of a file's manifest: the same name with `.manifest` appended.
    pub fn path(file: &Path) -> PathBuf {
        with_suffix(file, SUFFIX)
    }

    /// The manifest as stored: a JSON object.
    pub fn to_json(&self) -> String {
        let json = serde_json::to_string_pretty(self).expect("strings and numbers are JSON");
        format!("{json}\n")
    }

    /// Reads the manifest next to a file; `None` if there is none. Fails if it cannot be read or parsed.
    pub fn beside(file: &Path) -> Result<Option<VaultSnapshotManifest>, VaultSnapshotFault> {
        let open = match File::open(VaultSnapshotManifest::path(file)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut text = String::new();
        open.take(MANIFEST_BYTES_MAX).read_to_string(&mut text)?;
        let read: Result<VaultSnapshotManifest, _> = serde_json::from_str(&text);
        let manifest = read.map_err(|error| VaultSnapshotFault::Manifest(error.to_string()))?;
        match manifest.form {
            FORM => Ok(Some(manifest)),
            form => Err(VaultSnapshotFault::Manifest(format!("unsupported format version {form}"))),
        }
    }

    /// Reads the whole file and compares it with the manifest. Fails on a mismatch or an I/O error.
    pub fn check(&self, file: &Path) -> Result<(), VaultSnapshotFault> {
        let mut measured = MeasuredWriter::new(io::sink());
        io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, File::open(file)?), &mut measured)?;
        self.compare(measured.measure)
    }

    /// Compares the length and digest of a file with the manifest. Fails on a mismatch.
    pub fn compare(&self, measure: Measure) -> Result<(), VaultSnapshotFault> {
        let (found, reported) = (measure.bytes, self.bytes);
        if found != reported {
            return Err(VaultSnapshotFault::Length { found, reported });
        }
        match measure.sha256() == self.sha256 {
            true => Ok(()),
            false => Err(VaultSnapshotFault::Digest),
        }
    }
}

/// Running length and SHA-256 of the bytes written.
#[derive(Clone, Debug, Default)]
pub struct Measure {
    bytes: u64,
    hasher: Sha256,
}

impl Measure {
    /// Number of bytes so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// SHA-256 of the bytes so far, in hexadecimal.
    pub fn sha256(self) -> String {
        hex::encode(self.hasher.finalize())
    }
}

/// A writer that counts and hashes the bytes written through it.
#[derive(Debug)]
pub struct MeasuredWriter<W> {
    out: W,
    measure: Measure,
}

impl<W> MeasuredWriter<W> {
    /// Measures everything written to `out` from now on.
    pub fn new(out: W) -> MeasuredWriter<W> {
        MeasuredWriter { out, measure: Measure::default() }
    }

    /// The underlying writer.
    pub fn get_ref(&self) -> &W {
        &self.out
    }

    /// Returns the underlying writer, discarding the length and checksum.
    pub fn into_inner(self) -> W {
        self.out
    }

    /// Length and checksum of the bytes written so far.
    pub fn measure(&self) -> &Measure {
        &self.measure
    }
}

impl<W: Write> Write for MeasuredWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.measure.bytes += written as u64;
        self.measure.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(folder: &Path, bytes: &[u8]) -> PathBuf {
        let path = folder.join("items.jsonl");
        let mut out = MeasuredWriter::new(File::create(&path).unwrap());
        out.write_all(bytes).unwrap();
        assert_eq!(out.measure().bytes(), bytes.len() as u64);
        let manifest = VaultSnapshotManifest::of(out.measure().clone());
        std::fs::write(VaultSnapshotManifest::path(&path), manifest.to_json()).unwrap();
        path
    }

    #[test]
    fn manifest_detects_truncation_and_corruption() {
        let folder = tempfile::tempdir().unwrap();
        let path = written(folder.path(), b"{\"key\":\"a\",\"value\":\"b\"}\n");
        let manifest = VaultSnapshotManifest::beside(&path).unwrap().unwrap();
        manifest.check(&path).unwrap();
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        assert!(matches!(manifest.check(&path), Err(VaultSnapshotFault::Length { .. })));
        let mut other = whole;
        other[2] ^= 1;
        std::fs::write(&path, other).unwrap();
        assert!(matches!(manifest.check(&path), Err(VaultSnapshotFault::Digest)));
    }

    #[test]
    fn manifest_rejects_unknown_version_and_invalid_json() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("items.jsonl");
        assert_eq!(VaultSnapshotManifest::beside(&path).unwrap(), None);
        let path = written(folder.path(), b"");
        let beside = VaultSnapshotManifest::path(&path);
        let text = std::fs::read_to_string(&beside).unwrap();
        std::fs::write(&beside, text.replace("\"form\": 1", "\"form\": 2")).unwrap();
        assert!(matches!(
            VaultSnapshotManifest::beside(&path),
            Err(VaultSnapshotFault::Manifest(_))
        ));
        std::fs::write(&beside, "{").unwrap();
        assert!(matches!(
            VaultSnapshotManifest::beside(&path),
            Err(VaultSnapshotFault::Manifest(_))
        ));
    }
}
