//! Streaming writer for backup archives. It buffers only one chunk of blocks and the manifest.
//!
//! Blocks are verified against the signed checkpoint while they are written, because the reader rejects any mismatch.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use ledger_proof::{
    Reader, SavedBlock, SavedProof, TrustBundle, VerifiedCheckpoint, write_saved_block,
};
use ledger_types::ClusterId;

use crate::chain::Chain;
use crate::entry::{
    BUNDLE, CHUNK_BYTES, CLUSTER, FORMAT, HEAD, Head, MANIFEST, chunk_name, deleted_name, folder,
    header, json, sha256,
};
use crate::error::WriteError;
use crate::manifest::{ChunkSummary, Manifest, VaultMetadata, VaultSummary};

/// Writes one archive.
///
/// Add the vaults one at a time with [`SnapshotWriter::begin_vault`], in ascending order starting with `_system`, then
/// call [`SnapshotWriter::finish`]. The caller must have verified the proofs; the writer verifies only the blocks.
pub struct SnapshotWriter<W: Write> {
    tar: tar::Builder<GzEncoder<W>>,
    created_at: u64,
    domain: String,
    proofs: [String; 2],
    vaults: Vec<VaultSummary>,
}

/// Writes the blocks of one vault. End it with [`VaultWriter::finish`] or [`VaultWriter::mark_deleted`].
pub struct VaultWriter<'a, W: Write> {
    archive: &'a mut SnapshotWriter<W>,
    metadata: VaultMetadata,
    chain: Chain,
    proofs: Vec<String>,
    chunks: Vec<ChunkSummary>,
    /// Encoded blocks that have not been flushed to a chunk.
    pending: Vec<u8>,
    pending_blocks: u64,
}

impl<W: Write> SnapshotWriter<W> {
    /// Starts an archive. `created_at` is in Unix seconds, and `cluster_proof` proves [`crate::cluster_keys`].
    pub fn new(
        out: W,
        created_at: u64,
        bundle: &TrustBundle,
        cluster_proof: &SavedProof,
    ) -> Result<SnapshotWriter<W>, WriteError> {
        let tar = tar::Builder::new(GzEncoder::new(out, Compression::fast()));
        let domain = bundle.domain.clone();
        let (bundle, cluster_proof) = (bundle.encode(), cluster_proof.encode());
        let proofs = [sha256(&bundle), sha256(&cluster_proof)];
        let mut writer = SnapshotWriter { tar, created_at, domain, proofs, vaults: Vec::new() };
        writer.append(HEAD, &json(&Head { format: FORMAT, created_at }))?;
        writer.append(BUNDLE, &bundle)?;
        writer.append(CLUSTER, &cluster_proof)?;
        Ok(writer)
    }

    /// Starts a vault. `metadata_proof` proves [`crate::vault_metadata_keys`], and is `None` for `_system`. `tip_proof`
    /// is any read of the vault's latest state, and `checkpoint` is the signed checkpoint in it.
    pub fn begin_vault(
        &mut self,
        metadata: VaultMetadata,
        metadata_proof: Option<&SavedProof>,
        tip_proof: &SavedProof,
        checkpoint: VerifiedCheckpoint,
    ) -> Result<VaultWriter<'_, W>, WriteError> {
        let vault = metadata.vault_ref();
        let mut proofs = Vec::new();
        for (name, proof) in [("place.proof", metadata_proof), ("tip.proof", Some(tip_proof))] {
            let Some(proof) = proof.map(SavedProof::encode) else { continue };
            self.append(&format!("{}/{name}", folder(vault)), &proof)?;
            proofs.push(sha256(&proof));
        }
        Ok(VaultWriter {
            archive: self,
            metadata,
            chain: Chain::new(vault, checkpoint),
            proofs,
            chunks: Vec::new(),
            pending: Vec::new(),
            pending_blocks: 0,
        })
    }

    /// Writes the manifest, and returns it with the output. The arguments are the values in the cluster proof.
    pub fn finish(
        mut self,
        cluster: ClusterId,
        next_namespace: u64,
    ) -> Result<(W, Manifest), WriteError> {
        let manifest = Manifest {
            created_at: self.created_at,
            cluster: cluster.to_string(),
            domain: self.domain.clone(),
            next_namespace,
            proofs: self.proofs.clone(),
            vaults: std::mem::take(&mut self.vaults),
        };
        self.append(MANIFEST, &json(&manifest))?;
        Ok((self.tar.into_inner()?.finish()?, manifest))
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.tar.append(&header(name, bytes.len() as u64)?, bytes)
    }
}

impl<W: Write> VaultWriter<'_, W> {
    /// Appends the vault's next block, given in canonical encoding. The first one is the genesis block.
    pub fn append_block(
        &mut self,
        header: &[u8],
        transactions: &[Vec<u8>],
    ) -> Result<(), WriteError> {
        let start = self.pending.len();
        write_saved_block(&mut self.pending, header, transactions);
        let block = SavedBlock::read(&mut Reader::new(&self.pending[start..]))?;
        self.chain.add(&block)?;
        self.pending_blocks += 1;
        if self.pending.len() >= CHUNK_BYTES {
            self.flush_chunk()?;
        }
        Ok(())
    }

    /// Adds the vault to the manifest. Fails if its blocks do not match its signed checkpoint.
    pub fn finish(mut self) -> Result<(), WriteError> {
        if self.pending_blocks > 0 {
            self.flush_chunk()?;
        }
        let summary = self.chain.summary(self.metadata, self.proofs, self.chunks)?;
        self.archive.vaults.push(summary);
        Ok(())
    }

    /// Marks the vault as deleted during the backup, so that readers ignore the blocks written so far.
    pub fn mark_deleted(self) -> Result<(), WriteError> {
        Ok(self.archive.append(&deleted_name(self.metadata.vault_ref()), &[])?)
    }

    fn flush_chunk(&mut self) -> io::Result<()> {
        let first = self.chain.size() - self.pending_blocks;
        self.archive.append(&chunk_name(self.metadata.vault_ref(), first), &self.pending)?;
        self.chunks.push(ChunkSummary::new(self.pending_blocks, &self.pending));
        self.pending.clear();
        self.pending_blocks = 0;
        Ok(())
    }
}
