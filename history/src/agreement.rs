//! Detects forks: all witnesses of a block of a vault at some height must have seen the same block.
//!
//! Keeps a table of every block observed. Entries are never dropped, so each holds only the block's two hashes and its
//! first witness.

use std::collections::BTreeMap;

use ledger_types::{Digest, VaultRef};
use thiserror::Error;

use crate::record::SeenBlock;

/// All blocks seen so far. An entry holds two hashes and a witness number, regardless of the block's size and the
/// number of witnesses. Witness names are interned.
#[derive(Debug, Default)]
pub struct Agreement {
    names: Vec<String>,
    numbers: BTreeMap<String, u32>,
    blocks: BTreeMap<(VaultRef, u64), Entry>,
    seen: u64,
}

/// The first observation of a block, against which later ones are compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    block_hash: Digest,
    state_root: Digest,
    witness: u32,
}

/// Two witnesses saw different blocks at one height of one vault.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error(
    "fork of vault {vault} at height {height}: {} saw block {} with state {}, {} saw block {} with state {}",
    first.witness, first.block_hash, first.state_root,
    other.witness, other.block_hash, other.state_root
)]
pub struct Fork {
    /// Vault whose chain forked.
    pub vault: VaultRef,
    /// Height at which the observed blocks differ.
    pub height: u64,
    /// First block observed at this height.
    pub first: Box<SeenBlock>,
    /// Later observation that conflicts with `first`.
    pub other: Box<SeenBlock>,
}

impl Agreement {
    /// An empty table.
    pub fn new() -> Agreement {
        Agreement::default()
    }

    /// Adds an observation. After a fork the first entry is kept, so that all witnesses are compared with the same
    /// block.
    ///
    /// # Errors
    ///
    /// [`Fork`] if any witness, possibly this one, has seen another block or state there.
    pub fn see(&mut self, block: &SeenBlock) -> Result<(), Fork> {
        self.seen += 1;
        let witness = self.number_of(&block.witness);
        let seen = Entry { block_hash: block.block_hash, state_root: block.state_root, witness };
        let first = *self.blocks.entry((block.vault, block.height)).or_insert(seen);
        if (first.block_hash, first.state_root) == (seen.block_hash, seen.state_root) {
            return Ok(());
        }
        let earlier = SeenBlock {
            witness: self.names[first.witness as usize].clone(),
            vault: block.vault,
            height: block.height,
            block_hash: first.block_hash,
            state_root: first.state_root,
        };
        Err(Fork {
            vault: block.vault,
            height: block.height,
            first: Box::new(earlier),
            other: Box::new(block.clone()),
        })
    }

    /// Number of distinct blocks; a fork counts once.
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Number of observations added.
    pub fn seen(&self) -> u64 {
        self.seen
    }

    fn number_of(&mut self, witness: &str) -> u32 {
        if let Some(number) = self.numbers.get(witness) {
            return *number;
        }
        let number = u32::try_from(self.names.len()).expect("the number of witnesses fits in u32");
        self.names.push(witness.to_owned());
        self.numbers.insert(witness.to_owned(), number);
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(witness: &str, height: u64, hash: u8, root: u8) -> SeenBlock {
        SeenBlock {
            witness: witness.to_owned(),
            vault: VaultRef::new(1, 2),
            height,
            block_hash: Digest([hash; 32]),
            state_root: Digest([root; 32]),
        }
    }

    #[test]
    fn witnesses_of_one_chain_agree() {
        let mut table = Agreement::new();
        for witness in ["node 1", "node 2", "watcher 7", "node 1"] {
            for height in 0..50 {
                assert_eq!(table.see(&block(witness, height, height as u8, 1)), Ok(()));
            }
        }
        assert_eq!((table.blocks(), table.seen()), (50, 200));
        assert_eq!(table.names.len(), 3, "names are kept once");
    }

    #[test]
    fn different_hash_at_same_height_is_a_fork() {
        let mut table = Agreement::new();
        table.see(&block("node 1", 3, 7, 1)).expect("first sight");
        let fork = table.see(&block("watcher 7", 3, 8, 1)).expect_err("another block");
        assert_eq!(
            (fork.first.witness.as_str(), fork.other.witness.as_str()),
            ("node 1", "watcher 7")
        );
        let reported = fork.to_string();
        assert!(
            reported.starts_with("fork of vault 1/2 at height 3: node 1 saw block 0707"),
            "{reported}"
        );
    }

    #[test]
    fn different_state_root_is_a_fork() {
        let mut table = Agreement::new();
        table.see(&block("node 1", 3, 7, 1)).expect("first sight");
        let fork = table.see(&block("node 2", 3, 7, 2)).expect_err("another state");
        assert_eq!(fork.first.state_root, Digest([1; 32]));
        assert_eq!(fork.other.state_root, Digest([2; 32]));
    }

    #[test]
    fn self_contradiction_is_a_fork_and_keeps_first_entry() {
        let mut table = Agreement::new();
        table.see(&block("node 1", 3, 7, 1)).expect("first sight");
        assert!(table.see(&block("node 1", 3, 9, 1)).is_err());
        assert!(table.see(&block("node 1", 3, 9, 1)).is_err(), "still compared with the first");
        assert_eq!(table.see(&block("node 2", 3, 7, 1)), Ok(()));
    }

    #[test]
    fn different_vaults_and_heights_do_not_conflict() {
        let mut table = Agreement::new();
        table.see(&block("node 1", 3, 7, 1)).expect("first sight");
        assert_eq!(table.see(&block("node 1", 4, 8, 1)), Ok(()));
        let elsewhere = SeenBlock { vault: VaultRef::new(1, 3), ..block("node 1", 3, 8, 1) };
        assert_eq!(table.see(&elsewhere), Ok(()));
    }
}
