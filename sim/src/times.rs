//! Time-based deletion: entity expiry and vault purges.
//!
//! The production rules decide on a node's own clocks, and the result is checked against simulated time, which nodes
//! never see. Nothing may be deleted early, however clocks jump.

use ledger_shard_core::apply::NewBlock;
use ledger_shard_core::query;
use ledger_types::{Operation, VaultRef};

use crate::clock::world_ns;
use crate::world::World;

/// Maximum error of a time that a majority agrees on: clocks drift by up to a fifth between readings.
const WRONG_MAX_NS: u64 = 15_000_000_000;
/// Maximum number of expired entities that one transaction removes.
const EXPIRED_MAX: usize = 20;
const SECOND_NS: u64 = 1_000_000_000;

impl World {
    /// The time that a majority of clocks agrees on, as observed by the node in slot `place`.
    fn agreed_ns(&mut self, place: usize) -> Option<u64> {
        let node = &mut self.nodes[place];
        let own = node.clock.now(self.now);
        let process = node.process.as_mut()?;
        // Also tells the clocks how many of them must agree.
        process.agreed(own);
        process.clocks.agreed_ns(own)
    }

    /// Operations that remove the entities that a node considers expired; none while it does not know the time.
    pub(crate) fn expired(&mut self, place: usize, vault: VaultRef) -> Vec<Operation> {
        let Some(now_ns) = self.agreed_ns(place) else { return Vec::new() };
        let disk = &self.nodes[place].disk;
        let found = query::expiry(disk, vault, now_ns / SECOND_NS, EXPIRED_MAX);
        // The vault may be purged, or its rows are being installed.
        let found = found.map(|found| found.expired).unwrap_or_default();
        let latest_s = (world_ns(self.now) + WRONG_MAX_NS) / SECOND_NS;
        if let Some((key, at)) = found.iter().find(|(_, at)| *at > latest_s) {
            self.fail(
                "no premature expiry",
                format!("node {place} considers {key} expired, but it expires at {at}"),
            );
        }
        let expire = |(key, expired_at)| Operation::ExpireEntity { key, expired_at };
        found.into_iter().map(expire).collect()
    }

    /// True if a node considers a deleted vault old enough to be purged.
    pub(crate) fn is_purge_due(&mut self, place: usize, vault: VaultRef) -> bool {
        let Some(now_ns) = self.agreed_ns(place) else { return false };
        let retention_ns = self.swarm.purge_after_us * 1_000;
        let row = query::stored_row(&self.nodes[place].disk, vault);
        let is_due = row.is_ok_and(|row| query::is_purge_due(&row, retention_ns, now_ns));
        if let (true, Some(requested)) = (is_due, self.checker.delete_requested(vault)) {
            let passed_ns = (self.now - requested) * 1_000;
            if passed_ns + WRONG_MAX_NS < retention_ns {
                let detail = format!("node {place} purges {vault} after {passed_ns} ns");
                self.fail("no premature expiry", detail);
            }
        }
        is_due
    }

    /// Checks that no block has a timestamp in the future.
    pub(crate) fn check_time(&mut self, place: usize, block: &NewBlock) {
        let latest_ns = world_ns(self.now) + WRONG_MAX_NS;
        if block.timestamp_ns > latest_ns {
            let (vault, height, ahead_ns) =
                (block.vault, block.height, block.timestamp_ns - latest_ns);
            let detail = format!("node {place}: block {height} of {vault} is {ahead_ns} ns ahead");
            self.fail("block times", detail);
        }
    }
}
