//! Tracks the vaults with blocks that no recorded checkpoint covers yet, and reported divergences.
//!
//! The apply stage updates this state for `signed_history`, so every update must be cheap.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ledger_shard::{NewBlock, RecordedCheckpoint};
use ledger_types::VaultRef;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum number of vaults that are tracked as changed. Others are picked up when they change again.
const CHANGED_MAX: usize = 100_000;
/// Maximum number of divergences that wait to be checked; one per vault is enough.
const DIVERGENCES_MAX: usize = 1_024;

/// A vault with blocks that no recorded checkpoint covers.
#[derive(Clone, Copy, Debug)]
struct ChangedVault {
    height: u64,
    since: Instant,
}

/// Changes that the signed history does not cover yet. Updated by the apply stage, so every method is cheap.
#[derive(Debug, Default)]
pub struct Changes {
    changed: Mutex<BTreeMap<VaultRef, ChangedVault>>,
    divergences: Mutex<BTreeMap<VaultRef, RecordedCheckpoint>>,
    contradicted: Notify,
}

impl Changes {
    /// Records new blocks.
    pub fn on_blocks(&self, blocks: &[NewBlock]) {
        let mut changed = self.changed.lock();
        for &NewBlock { vault, height, .. } in blocks {
            let has_capacity = changed.len() < CHANGED_MAX;
            match changed.get_mut(&vault) {
                Some(known) => known.height = height,
                None if has_capacity => {
                    changed.insert(vault, ChangedVault { height, since: Instant::now() });
                }
                None => {}
            }
        }
    }

    /// Records new checkpoints: the blocks that they cover are no longer due.
    pub fn checkpoints(&self, checkpoints: &[RecordedCheckpoint]) {
        let mut changed = self.changed.lock();
        for noted in checkpoints {
            match changed.get_mut(&noted.vault) {
                Some(known) if noted.size > known.height => drop(changed.remove(&noted.vault)),
                Some(known) => known.since = Instant::now(),
                None => {}
            }
        }
    }

    /// Reports a recorded checkpoint that contradicts the local history.
    pub fn report_divergence(&self, noted: &RecordedCheckpoint) {
        let mut divergences = self.divergences.lock();
        if divergences.len() < DIVERGENCES_MAX {
            divergences.insert(noted.vault, *noted);
        }
        drop(divergences);
        self.contradicted.notify_one();
    }

    /// Waits until a divergence is reported.
    pub(super) async fn contradicted(&self) {
        self.contradicted.notified().await;
    }

    /// Vaults whose blocks have waited at least `interval` for a checkpoint. The longest wait comes first, so that no
    /// vault starves while more are due than can be signed.
    pub(super) fn vaults_due(&self, interval: Duration) -> Vec<VaultRef> {
        let changed = self.changed.lock();
        let due = changed.iter().filter(|(_, changed)| changed.since.elapsed() >= interval);
        let mut due: Vec<(Instant, VaultRef)> =
            due.map(|(vault, changed)| (changed.since, *vault)).collect();
        drop(changed);
        due.sort_unstable();
        due.into_iter().map(|(_, vault)| vault).collect()
    }

    /// Postpones the vault's next checkpoint by one interval.
    pub(super) fn postpone(&self, vault: VaultRef) {
        if let Some(changed) = self.changed.lock().get_mut(&vault) {
            changed.since = Instant::now();
        }
    }

    /// Stops tracking the vault.
    pub(super) fn remove_vault(&self, vault: VaultRef) {
        self.changed.lock().remove(&vault);
    }

    /// Takes the divergences that were reported since the last call.
    pub(super) fn take_divergences(&self) -> Vec<RecordedCheckpoint> {
        std::mem::take(&mut *self.divergences.lock()).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::Digest;

    use super::*;

    fn vault() -> VaultRef {
        VaultRef::new(1, 2)
    }

    fn block(height: u64) -> NewBlock {
        NewBlock {
            vault: vault(),
            height,
            block_hash: Digest::ZERO,
            state_root: Digest::ZERO,
            timestamp_ns: 0,
            soonest_expiry: None,
        }
    }

    fn noted(size: u64) -> RecordedCheckpoint {
        RecordedCheckpoint { vault: vault(), size, root: Digest::ZERO }
    }

    #[test]
    fn vault_is_due_until_checkpoint_covers_last_block() {
        let (changes, at_once) = (Changes::default(), Duration::ZERO);
        assert!(changes.vaults_due(at_once).is_empty());
        changes.on_blocks(&[block(1), block(2)]);
        assert_eq!(changes.vaults_due(at_once), [vault()]);
        assert!(changes.vaults_due(Duration::from_secs(3600)).is_empty(), "not yet");
        changes.checkpoints(&[noted(2)]);
        assert_eq!(changes.vaults_due(at_once), [vault()], "block 2 is the third");
        changes.checkpoints(&[noted(3)]);
        assert!(changes.vaults_due(at_once).is_empty());
        changes.checkpoints(&[noted(4)]);
        changes.on_blocks(&[block(3)]);
        assert_eq!(changes.vaults_due(at_once), [vault()]);
        changes.remove_vault(vault());
        assert!(changes.vaults_due(at_once).is_empty(), "it was deleted");
    }

    #[test]
    fn vault_with_longest_wait_is_due_first() {
        let (changes, at_once) = (Changes::default(), Duration::ZERO);
        let other = VaultRef::new(1, 3);
        changes.on_blocks(&[block(1), NewBlock { vault: other, ..block(1) }]);
        assert_eq!(changes.vaults_due(at_once), [vault(), other]);
        changes.checkpoints(&[noted(1)]);
        assert_eq!(changes.vaults_due(at_once), [other, vault()], "one was just signed");
    }

    #[test]
    fn divergence_is_reported_once() {
        let changes = Changes::default();
        changes.report_divergence(&noted(2));
        changes.report_divergence(&noted(3));
        assert_eq!(changes.take_divergences(), [noted(3)]);
        assert!(changes.take_divergences().is_empty());
    }
}
