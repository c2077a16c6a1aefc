//! Verification of a vault's block chain, shared by the archive's reader and writer.

use ledger_proof::{BlockHeader, Frontier, SavedBlock, VerifiedCheckpoint};
use ledger_types::{Digest, VaultRef};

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
    pub(crate) fn add(&mut self, block: &SavedBlock) -> Result<(), String> {
        let header = &block.header;
        let previous_hash = self.tip.map_or(Digest::ZERO, |(hash, _)| hash);
        let (height, vault) = (self.size(), self.vault);
        if (header.vault, header.height, header.previous_hash) != (vault, height, previous_hash) {
            return Err(format!(
                "vault {vault}: block {height} does not follow the previous block"
            ));
        }
        let hash = header.block_hash();
        self.log.append(hash, |_, _, _| {});
        self.tip = Some((hash, *header));
        Ok(())
    }

    /// Returns the hash and header of the last block. Fails if the blocks do not match the signed checkpoint.
    pub(crate) fn finish(&self) -> Result<(Digest, BlockHeader), String> {
        match self.tip {
            Some(tip) if (self.size(), self.log.root()) == (self.signed.size, self.signed.root) => {
                Ok(tip)
            }
            _ => Err(format!("vault {}: blocks do not match the signed checkpoint", self.vault)),
        }
    }
}
