//! A short list of the newest blocks of all local vaults, for status displays.
//!
//! The apply stage updates it, so reading it never touches storage.

use std::collections::VecDeque;

use ledger_shard::{BlockListener, NewBlock};
use parking_lot::Mutex;

/// Number of recent blocks that are kept.
const RECENT_BLOCKS_MAX: usize = 32;

/// The newest blocks of all vaults together.
#[derive(Debug, Default)]
pub struct RecentBlocks {
    blocks: Mutex<VecDeque<NewBlock>>,
}

impl RecentBlocks {
    /// Returns the recent blocks, newest first.
    pub fn newest(&self) -> Vec<NewBlock> {
        self.blocks.lock().iter().rev().copied().collect()
    }
}

impl BlockListener for RecentBlocks {
    fn on_blocks(&self, blocks: &[NewBlock]) {
        let new = &blocks[blocks.len().saturating_sub(RECENT_BLOCKS_MAX)..];
        let mut known = self.blocks.lock();
        let excess = (known.len() + new.len()).saturating_sub(RECENT_BLOCKS_MAX);
        known.drain(..excess);
        known.extend(new);
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::{Digest, VaultRef};

    use super::*;

    #[test]
    fn recent_blocks_keeps_only_newest() {
        let block = |height| NewBlock {
            vault: VaultRef::new(1, 1),
            height,
            block_hash: Digest::ZERO,
            state_root: Digest::ZERO,
            timestamp_ns: 0,
            soonest_expiry: None,
        };
        let recent = RecentBlocks::default();
        let heights = || recent.newest().iter().map(|block| block.height).collect::<Vec<u64>>();
        recent.on_blocks(&[block(1), block(2)]);
        assert_eq!(heights(), [2, 1]);
        recent.on_blocks(&[]);
        let many: Vec<NewBlock> = (3..=33).map(block).collect();
        recent.on_blocks(&many);
        assert_eq!(heights(), (2..=33).rev().collect::<Vec<u64>>());
        let more: Vec<NewBlock> = (34..134).map(block).collect();
        recent.on_blocks(&more);
        assert_eq!(heights(), (102..134).rev().collect::<Vec<u64>>());
    }
}
