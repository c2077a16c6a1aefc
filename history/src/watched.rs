//! Checks that a watcher received each block of its range once, in order, without gaps.
//!
//! [`crate::agreement`] compares the content of the blocks.

use std::collections::BTreeSet;

use ledger_types::VaultRef;
use thiserror::Error;

use crate::record::SeenBlock;

/// The range of a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Watch {
    /// The watcher, as [`SeenBlock::witness`] names it.
    pub witness: String,
    /// Vault being watched.
    pub vault: VaultRef,
    /// Height at which the watch started.
    pub first: u64,
    /// The last height that the watcher had to receive, inclusive: the watch ran until it did or was overdue.
    pub last: u64,
}

/// How a watcher's deliveries differ from its range.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum WatchFinding {
    #[error("{witness} on vault {vault}: block {height} delivered twice")]
    Repeated { witness: String, vault: VaultRef, height: u64 },
    #[error("{witness} on vault {vault}: got block {height}, expected {expected}")]
    Gap { witness: String, vault: VaultRef, expected: u64, height: u64 },
    #[error("{witness} on vault {vault}: block {height} delivered after {after}")]
    OutOfOrder { witness: String, vault: VaultRef, height: u64, after: u64 },
    #[error("{witness} on vault {vault}: block {height} is before the start height {first}")]
    BeforeStart { witness: String, vault: VaultRef, height: u64, first: u64 },
    #[error("{witness} on vault {vault}: blocks {from} to {last} are missing")]
    Missing { witness: String, vault: VaultRef, from: u64, last: u64 },
}

/// Checks what one watcher saw, in the order of delivery. Blocks of other witnesses and vaults are skipped; blocks
/// above the range are accepted if they are in order.
pub fn watched(watch: &Watch, seen: &[SeenBlock]) -> Vec<WatchFinding> {
    let mut findings = Vec::new();
    let mut came = BTreeSet::new();
    // The next expected height; `None` after the highest possible one.
    let mut due = Some(watch.first);
    let own = seen.iter().filter(|b| b.witness == watch.witness && b.vault == watch.vault);
    for height in own.map(|block| block.height) {
        let (witness, vault, first) = (watch.witness.clone(), watch.vault, watch.first);
        if height < first {
            findings.push(WatchFinding::BeforeStart { witness, vault, height, first });
            continue;
        }
        let highest = came.last().copied().unwrap_or(first);
        if !came.insert(height) {
            findings.push(WatchFinding::Repeated { witness, vault, height });
            continue;
        }
        match due {
            Some(expected) if height > expected => {
                findings.push(WatchFinding::Gap { witness, vault, expected, height });
            }
            Some(expected) if height == expected => {}
            _ => findings.push(WatchFinding::OutOfOrder { witness, vault, height, after: highest }),
        }
        due = highest.max(height).checked_add(1);
    }
    if let Some(from) = due.filter(|due| *due <= watch.last) {
        let (witness, vault) = (watch.witness.clone(), watch.vault);
        findings.push(WatchFinding::Missing { witness, vault, from, last: watch.last });
    }
    findings
}

#[cfg(test)]
mod tests {
    use ledger_types::Digest;

    use super::*;

    const VAULT: VaultRef =
        VaultRef { namespace: ledger_types::NamespaceId(4), vault: ledger_types::VaultId(1) };

    fn watch(first: u64, last: u64) -> Watch {
        Watch { witness: "watcher".to_owned(), vault: VAULT, first, last }
    }

    fn seen(heights: &[u64]) -> Vec<SeenBlock> {
        let block = |height: &u64| SeenBlock {
            witness: "watcher".to_owned(),
            vault: VAULT,
            height: *height,
            block_hash: Digest([*height as u8; 32]),
            state_root: Digest::ZERO,
        };
        heights.iter().map(block).collect()
    }

    fn reported(watch: &Watch, heights: &[u64]) -> Vec<String> {
        watched(watch, &seen(heights)).iter().map(WatchFinding::to_string).collect()
    }

    #[test]
    fn complete_ordered_watch_passes() {
        assert_eq!(reported(&watch(0, 3), &[0, 1, 2, 3]), [""; 0]);
        assert_eq!(reported(&watch(7, 8), &[7, 8, 9]), [""; 0], "more than had to come");
        assert_eq!(reported(&watch(u64::MAX, u64::MAX), &[u64::MAX]), [""; 0]);
    }

    #[test]
    fn other_witnesses_and_vaults_are_ignored() {
        let mut blocks = seen(&[0, 1]);
        blocks[1].witness = "another".to_owned();
        blocks.extend(seen(&[1]));
        blocks.push(SeenBlock { vault: VaultRef::new(4, 2), ..blocks[0].clone() });
        assert_eq!(watched(&watch(0, 1), &blocks), []);
    }

    #[test]
    fn duplicate_block_is_detected() {
        assert_eq!(
            reported(&watch(0, 3), &[0, 1, 1, 2, 3]),
            ["watcher on vault 4/1: block 1 delivered twice"]
        );
    }

    #[test]
    fn reordered_blocks_are_detected() {
        assert_eq!(
            reported(&watch(0, 3), &[0, 2, 1, 3]),
            [
                "watcher on vault 4/1: got block 2, expected 1",
                "watcher on vault 4/1: block 1 delivered after 2",
            ]
        );
    }

    #[test]
    fn gap_is_detected_even_if_watch_continues() {
        assert_eq!(
            reported(&watch(0, 4), &[0, 1, 3, 4]),
            ["watcher on vault 4/1: got block 3, expected 2"]
        );
        assert_eq!(reported(&watch(5, 6), &[6]), ["watcher on vault 4/1: got block 6, expected 5"]);
    }

    #[test]
    fn missing_tail_is_detected() {
        assert_eq!(
            reported(&watch(0, 4), &[0, 1]),
            ["watcher on vault 4/1: blocks 2 to 4 are missing"]
        );
        assert_eq!(
            reported(&watch(3, 3), &[]),
            ["watcher on vault 4/1: blocks 3 to 3 are missing"]
        );
    }

    #[test]
    fn block_before_start_is_detected() {
        assert_eq!(
            reported(&watch(2, 3), &[1, 2, 3]),
            ["watcher on vault 4/1: block 1 is before the start height 2"]
        );
    }
}
