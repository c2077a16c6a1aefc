//! Streaming writer for backup archives. It buffers only one chunk of blocks and the manifest.
//!
//! Blocks are verified against the signed checkpoint while they are written, because the reader rejects any mismatch.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use ledger_client::{Measure, MeasuredWriter, SavedProof};
use ledger_proof::{Reader, SavedBlock, TrustBundle, write_saved_block};
use sha2::{Digest as _, Sha256};

use super::{
    BUNDLE, CHUNK_BYTES, CLUSTER, Chain, ChunkSummary, HEAD, Head, MANIFEST, Manifest,
    VaultMetadata, VaultSummary, chunk_name, deleted_name, folder,
};

/// A snapshot that is being written.
pub(crate) struct SnapshotWriter<W: Write> {
    tar: tar::Builder<GzEncoder<MeasuredWriter<W>>>,
    proofs: [String; 2],
}

/// A vault whose blocks are being written.
pub(crate) struct VaultWriter {
    place: VaultMetadata,
    chain: Chain,
    proofs: Vec<String>,
    chunks: Vec<ChunkSummary>,
    /// Encoded blocks that have not been flushed to a chunk.
    pending: Vec<u8>,
    pending_blocks: u64,
}

/// Returns the tar header of an entry. It is a deterministic function of name and size.
pub(super) fn header(name: &str, size: u64) -> io::Result<tar::Header> {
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

impl<W: Write> SnapshotWriter<W> {
    /// Starts a snapshot by writing the entries that are needed to verify the rest.
    pub(crate) fn new(
        out: W,
        head: &Head,
        bundle: &TrustBundle,
        cluster: &SavedProof,
    ) -> io::Result<SnapshotWriter<W>> {
        let out = GzEncoder::new(MeasuredWriter::new(out), Compression::fast());
        let (bundle, cluster) = (bundle.encode(), cluster.encode());
        let proofs = [sha256(&bundle), sha256(&cluster)];
        let mut writer = SnapshotWriter { tar: tar::Builder::new(out), proofs };
        writer.file(HEAD, &json(head))?;
        writer.file(BUNDLE, &bundle)?;
        writer.file(CLUSTER, &cluster)?;
        Ok(writer)
    }

    /// Starts a vault whose signed checkpoint is in `chain`. `_system` has no `place.proof`.
    pub(crate) fn begin(
        &mut self,
        place: VaultMetadata,
        chain: Chain,
        place_proof: Option<&SavedProof>,
        tip_proof: &SavedProof,
    ) -> io::Result<VaultWriter> {
        let folder = folder(place.vault_ref());
        let mut hashes = Vec::new();
        for (name, proof) in [("place.proof", place_proof), ("tip.proof", Some(tip_proof))] {
            let Some(proof) = proof.map(SavedProof::encode) else { continue };
            self.file(&format!("{folder}/{name}"), &proof)?;
            hashes.push(sha256(&proof));
        }
        let (chunks, pending) = (Vec::new(), Vec::new());
        Ok(VaultWriter { place, chain, proofs: hashes, chunks, pending, pending_blocks: 0 })
    }

    /// Appends a block, given in canonical encoding. Fails on an I/O error, or if it is not the vault's next block.
    pub(crate) fn block(
        &mut self,
        vault: &mut VaultWriter,
        header: &[u8],
        transactions: &[Vec<u8>],
    ) -> io::Result<()> {
        let start = vault.pending.len();
        write_saved_block(&mut vault.pending, header, transactions);
        let mut reader = Reader::new(&vault.pending[start..]);
        let block = SavedBlock::read(&mut reader).map_err(io::Error::other)?;
        vault.chain.add(&block).map_err(io::Error::other)?;
        vault.pending_blocks += 1;
        if vault.pending.len() < CHUNK_BYTES { Ok(()) } else { self.chunk(vault) }
    }

    /// Finishes a vault. Fails if its blocks do not match its signed checkpoint.
    pub(crate) fn end(&mut self, mut vault: VaultWriter) -> io::Result<VaultSummary> {
        if vault.pending_blocks > 0 {
            self.chunk(&mut vault)?;
        }
        let VaultWriter { place, chain, proofs, chunks, .. } = vault;
        summary(place, &chain, proofs, chunks).map_err(io::Error::other)
    }

    /// Marks a vault as deleted because its remaining blocks are no longer available.
    pub(crate) fn abandon(&mut self, vault: &VaultWriter) -> io::Result<()> {
        self.file(&deleted_name(vault.place.vault_ref()), &[])
    }

    /// Returns the SHA-256 digests of the trust bundle and the cluster proof, for the manifest.
    pub(crate) fn proofs(&self) -> [String; 2] {
        self.proofs.clone()
    }

    /// Finishes the snapshot. Returns the underlying writer, and the size and digest of the output.
    pub(crate) fn finish(mut self, manifest: &Manifest) -> io::Result<(W, Measure)> {
        self.file(MANIFEST, &json(manifest))?;
        let out = self.tar.into_inner()?.finish()?;
        let measure = out.measure().clone();
        Ok((out.into_inner(), measure))
    }

    fn chunk(&mut self, vault: &mut VaultWriter) -> io::Result<()> {
        let first = vault.chain.size() - vault.pending_blocks;
        self.file(&chunk_name(vault.place.vault_ref(), first), &vault.pending)?;
        vault.chunks.push(chunk_summary(vault.pending_blocks, &vault.pending));
        vault.pending.clear();
        vault.pending_blocks = 0;
        Ok(())
    }

    fn file(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.tar.append(&header(name, bytes.len() as u64)?, bytes)
    }
}

/// Serializes a value in the archive's canonical JSON form.
pub(super) fn json(value: &impl serde::Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec_pretty(value).expect("strings and numbers are JSON");
    bytes.push(b'\n');
    bytes
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

pub(super) fn chunk_summary(blocks: u64, bytes: &[u8]) -> ChunkSummary {
    ChunkSummary { blocks, bytes: bytes.len() as u64, sha256: sha256(bytes) }
}

/// Returns the manifest entry of a vault. Fails if its blocks do not match the signed checkpoint.
pub(super) fn summary(
    place: VaultMetadata,
    chain: &Chain,
    proofs: Vec<String>,
    chunks: Vec<ChunkSummary>,
) -> Result<VaultSummary, String> {
    let (hash, header) = chain.finish()?;
    Ok(VaultSummary {
        place,
        blocks: chain.size(),
        block_hash: hash.to_string(),
        state_root: header.state_root.to_string(),
        proofs,
        chunks,
    })
}
