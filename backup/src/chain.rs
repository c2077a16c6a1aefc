//! Verification of a vault's block chain, shared by the archive's reader and writer.

use ledger_proof::{BlockHeader, Frontier, SavedBlock, VerifiedCheckpoint};
use ledger_types::{Digest, VaultRef};

use crate::error::ChainError;
use crate::manifest::{ChunkSummary, VaultMetadata, VaultSummary};

/// Verifies the blocks of a vault against its signed checkpoint.
#[derive(Debug)]
pub(crate) struct Chain {
    vault: VaultRef,
    signed: VerifiedCheckpoint,
    log: Frontier,
    tip: Option<(Digest, BlockHeader)>,
}

impl Chain {
    /// Creates a verifier for a chain that starts at the genesis block.
    pub(crate) fn new(vault: VaultRef, signed: VerifiedCheckpoint) -> Chain {
        Chain { vault, signed, log: Frontier::new(), tip: None }
    }

    pub(crate) fn size(&self) -> u64 {
        self.log.size()
    }

    /// Number of blocks in the signed checkpoint.
    pub(crate) fn signed_size(&self) -> u64 {
        self.signed.size
    }

    /// Appends the next block. Fails if it belongs to another vault or does not extend the chain.
    pub(crate) fn add(&mut self, block: &SavedBlock) -> Result<(), ChainError> {
        let header = &block.header;
        let previous_hash = self.tip.map_or(Digest::ZERO, |(hash, _)| hash);
        let (height, vault) = (self.size(), self.vault);
        if (header.vault, header.height, header.previous_hash) != (vault, height, previous_hash) {
            return Err(ChainError::Discontinuous { vault, height });
        }
        let hash = header.block_hash();
        self.log.append(hash, |_, _, _| {});
        self.tip = Some((hash, *header));
        Ok(())
    }

    /// Returns the vault's manifest entry. Fails if the blocks do not match the signed checkpoint.
    pub(crate) fn summary(
        &self,
        metadata: VaultMetadata,
        proofs: Vec<String>,
        chunks: Vec<ChunkSummary>,
    ) -> Result<VaultSummary, ChainError> {
        let is_signed = (self.size(), self.log.root()) == (self.signed.size, self.signed.root);
        let Some((hash, header)) = self.tip.filter(|_| is_signed) else {
            return Err(ChainError::CheckpointMismatch { vault: self.vault });
        };
        Ok(VaultSummary {
            metadata,
            blocks: self.size(),
            block_hash: hash.to_string(),
            state_root: header.state_root.to_string(),
            proofs,
            chunks,
        })
    }
}
