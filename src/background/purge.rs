//! Purges the data of deleted vaults after the configured retention period.
//!
//! The leader of the vault's shard proposes the purge, so every replica removes the same rows at the same log index.
//! Each node then reclaims the disk space and deletes its snapshots of the vault. The retention period starts when the
//! vault's own shard seals it, and is measured by a majority of clocks; the cluster metadata plays no part. The same
//! scan finds vaults whose block time ran ahead, and resets it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ledger_proof::BlockHeader;
use ledger_shard::query::is_purge_due;
use ledger_shard::{
    CommandKind, CommandResult, PeerClocks, PurgeVault, QueryError, Role, StateReader, Store,
    VaultRow, VaultStatus, query,
};
use ledger_types::{ShardId, VaultRef};
use tracing::{debug, info, warn};

use super::expiry::Expiry;
use crate::cluster::ClusterAccess;
use crate::shards::propose_to_vault;
use crate::vault_snapshots::VaultSnapshots;

/// Maximum number of vaults purged per scan.
const PURGES_PER_SCAN: usize = 256;
/// Maximum number of vaults whose block time is reset per scan.
const TIME_RESETS_PER_SCAN: usize = 256;
/// Maximum number of vaults whose disk space is reclaimed per scan, because that rewrites files.
const RECLAIMS_PER_SCAN: usize = 16;
/// Minimum and maximum interval between scans.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));
/// Scans per retention period, so that a purge is late by only a small part of it.
const SCANS_PER_RETENTION: u32 = 24;
/// The interval after a scan is at least this many times its duration.
const COOLDOWN_FACTOR: u32 = 20;

/// Counts of deleted vaults, for metrics.
#[derive(Debug, Default)]
pub struct PurgeStats {
    purged: AtomicU64,
    awaiting: AtomicU64,
}

impl PurgeStats {
    /// Number of vaults whose purge this node proposed as leader.
    pub fn purged(&self) -> u64 {
        self.purged.load(Ordering::Relaxed)
    }

    /// Number of deleted vaults whose rows are still stored locally, as of the last scan.
    pub fn awaiting(&self) -> u64 {
        self.awaiting.load(Ordering::Relaxed)
    }
}

/// Result of a scan of the vaults' rows.
#[derive(Debug, Default)]
struct PurgeScan {
    /// Number of deleted vaults that are not purged yet.
    awaiting: u64,
    /// Deleted vaults in this node's shards whose retention has passed, up to the limit per scan.
    due: Vec<(VaultRef, VaultRow)>,
    /// Purged vaults whose disk space may not be reclaimed yet, up to the limit per scan.
    purged: Vec<VaultRef>,
    /// Local vaults whose block time is ahead of the clock, up to the limit per scan.
    ahead: Vec<(VaultRef, VaultRow)>,
}

#[derive(Debug)]
struct Rule {
    retention: Option<Duration>,
    /// Unix time of the scan in nanoseconds. Each action is checked again against a majority of clocks.
    now_ns: u64,
    /// Shards that this node leads, or that are hibernated, so that no node leads them.
    shards: BTreeSet<ShardId>,
    /// Purged vaults whose disk space was reclaimed since the start.
    reclaimed: BTreeSet<VaultRef>,
}

impl PurgeScan {
    fn add(&mut self, vault: VaultRef, row: &VaultRow, rule: &Rule) {
        match row.status {
            VaultStatus::Active
            | VaultStatus::ReadOnly
            | VaultStatus::Restoring
            | VaultStatus::Recovering => {
                // Skip read-only vaults, which accept no blocks, and `_system`, whose next block resets its time.
                let can_be_written = row.status == VaultStatus::Active
                    && row.owner != ShardId::SYSTEM
                    && rule.shards.contains(&row.owner);
                let is_found =
                    can_be_written && BlockHeader::is_ahead(row.block_time_ns, rule.now_ns);
                if is_found && self.ahead.len() < TIME_RESETS_PER_SCAN {
                    self.ahead.push((vault, row.clone()));
                }
                return;
            }
            VaultStatus::Purged => {
                if self.purged.len() < RECLAIMS_PER_SCAN && !rule.reclaimed.contains(&vault) {
                    self.purged.push(vault);
                }
                return;
            }
            VaultStatus::Deleted => {}
        }
        self.awaiting += 1;
        let is_due = rule.shards.contains(&row.owner) && is_due(row, rule.retention, rule.now_ns);
        if is_due && self.due.len() < PURGES_PER_SCAN {
            self.due.push((vault, row.clone()));
        }
    }
}

/// True if the vault was deleted at least `retention` before `now_ns`.
fn is_due(row: &VaultRow, retention: Option<Duration>, now_ns: u64) -> bool {
    let retention_ns = retention.map(|one| u64::try_from(one.as_nanos()).unwrap_or(u64::MAX));
    retention_ns.is_some_and(|retention_ns| is_purge_due(row, retention_ns, now_ns))
}

/// The interval until the next scan, given the duration of the last one.
fn pause(retention: Option<Duration>, took: Duration) -> Duration {
    let (shortest, longest) = PAUSES;
    let of_retention = retention.map_or(longest, |retention| retention / SCANS_PER_RETENTION);
    of_retention.clamp(shortest, longest).max(took * COOLDOWN_FACTOR)
}

/// Purges deleted vaults, and resets vault block times that are ahead of the cluster clock.
pub struct Purger {
    /// Access to the local shards.
    pub access: ClusterAccess,
    /// Peer clock readings, which give the time on which a majority agrees.
    pub clocks: Arc<PeerClocks>,
    /// The store in which disk space is reclaimed.
    pub store: Arc<Store>,
    /// Vault snapshot files, which are deleted when their vault is purged.
    pub snapshots: Arc<VaultSnapshots>,
    /// Expiry service, which writes the blocks that reset a vault's block time.
    pub expiry: Arc<Expiry>,
    /// How long the data of a deleted vault is kept; `None` keeps it forever.
    pub retention: Option<Duration>,
    /// Purge counters exported as metrics.
    pub stats: Arc<PurgeStats>,
}

impl Purger {
    /// Purges deleted vaults for as long as the node runs.
    pub async fn run(self: Arc<Purger>) {
        let retention = self.retention;
        let mut reclaimed = BTreeSet::new();
        // The first scan follows soon, for purges that became due while the node was down.
        let mut rest = PAUSES.0;
        loop {
            tokio::time::sleep(rest).await;
            let began = Instant::now();
            let (reader, shards) = (self.access.reader.clone(), self.shards());
            let snapshots = self.snapshots.clone();
            let rule =
                Rule { retention, now_ns: self.access.shards.now().wall_ns, shards, reclaimed };
            let scanning = tokio::task::spawn_blocking(move || {
                // Remove the snapshots of all purged vaults, which also retries removals that failed in earlier scans.
                snapshots.remove_purged(&reader);
                (scan(&reader, &rule), rule.reclaimed)
            });
            let (found, known) = scanning.await.expect("the purge scan does not panic");
            reclaimed = known;
            let found = match found {
                Ok(found) => found,
                Err(error) => {
                    warn!(%error, "failed to scan for deleted vaults");
                    rest = PAUSES.1;
                    continue;
                }
            };
            let took = began.elapsed();
            // Rescan soon if due purges remain: the shard was just woken, the clocks do not agree yet, or there were
            // too many.
            let mut is_done = found.due.len() < PURGES_PER_SCAN;
            let mut purged = 0;
            for (vault, row) in found.due {
                let is_due = |now_ns| is_due(&row, retention, now_ns);
                let is_purged = self.may_end(row.owner, is_due) && self.purge(vault, &row).await;
                purged += u64::from(is_purged);
                is_done &= is_purged;
            }
            for (vault, row) in found.ahead {
                let is_ahead = |now_ns| BlockHeader::is_ahead(row.block_time_ns, now_ns);
                is_done &= self.may_end(row.owner, is_ahead)
                    && self.expiry.reset_block_time(vault, &row).await;
            }
            self.stats.purged.fetch_add(purged, Ordering::Relaxed);
            self.stats.awaiting.store(found.awaiting - purged, Ordering::Relaxed);
            is_done &= purged == 0 && found.purged.len() < RECLAIMS_PER_SCAN;
            for vault in found.purged {
                reclaim(&self.store, vault).await;
                reclaimed.insert(vault);
            }
            rest = pause(if is_done { retention } else { Some(Duration::ZERO) }, took);
        }
    }

    /// Shards that this node leads, or that are hibernated, so that no node leads them.
    fn shards(&self) -> BTreeSet<ShardId> {
        let statuses = self.access.shards.statuses().into_iter();
        let ours = statuses.filter(|status| status.role == Role::Leader || status.is_hibernated);
        ours.map(|status| status.shard).collect()
    }

    /// True if this node leads the shard and the condition holds at the time on which a majority of clocks agrees.
    /// Wakes a hibernated shard, which has no leader to propose and exchanges no clock readings.
    fn may_end(&self, shard: ShardId, is_so: impl Fn(u64) -> bool) -> bool {
        if !self.access.shards.leads(shard) {
            if self.access.shards.status(shard).is_some_and(|status| status.is_hibernated) {
                self.access.shards.wake(shard);
            }
            return false;
        }
        self.clocks.agreed_ns().is_some_and(is_so)
    }

    /// Proposes the purge of a vault; true if it is purged afterwards.
    async fn purge(&self, vault: VaultRef, row: &VaultRow) -> bool {
        let shard = row.owner;
        let (shards, kind) = (&self.access.shards, CommandKind::PurgeVault);
        match propose_to_vault(shards, vault, row, kind, &PurgeVault.encode()).await {
            Ok(CommandResult::VaultPurged) => {
                info!(%vault, shard = shard.0, "purged deleted vault");
                true
            }
            // Leadership changed or the disk is slow; the next scan finds the vault again.
            other => {
                debug!(%vault, ?other, "failed to purge deleted vault; will retry");
                false
            }
        }
    }
}

/// Reclaims the disk space of a purged vault on this node.
async fn reclaim(store: &Arc<Store>, vault: VaultRef) {
    let store = store.clone();
    let reclaiming = tokio::task::spawn_blocking(move || store.reclaim(vault));
    let bytes = reclaiming.await.expect("reclaiming disk space does not panic");
    debug!(%vault, bytes, "reclaimed disk space of purged vault");
}

fn scan(reader: &StateReader, rule: &Rule) -> Result<PurgeScan, QueryError> {
    let mut found = PurgeScan::default();
    query::each_vault(&reader.view(), &mut |vault, row| found.add(vault, row, rule))?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::test_entities::vault_row;

    const SECOND_NS: u64 = 1_000_000_000;
    const HOUR: Duration = Duration::from_secs(3600);

    fn row(status: VaultStatus, deleted_at_ns: u64) -> VaultRow {
        VaultRow { status, deleted_at_ns, ..vault_row(3, 1) }
    }

    #[test]
    fn purge_is_due_after_retention() {
        let deleted = row(VaultStatus::Deleted, 1_000 * SECOND_NS);
        let end = 4_600 * SECOND_NS;
        assert!(is_due(&deleted, Some(HOUR), end));
        assert!(!is_due(&deleted, Some(HOUR), end - 1));
        assert!(is_due(&deleted, Some(Duration::ZERO), 0), "clocks differ");
        assert!(!is_due(&deleted, Some(HOUR), 0));
        assert!(!is_due(&deleted, None, u64::MAX), "never");
    }

    #[test]
    fn scan_finds_vaults_whose_time_ran_ahead() {
        let (shards, reclaimed) = (BTreeSet::from([ShardId(3)]), BTreeSet::new());
        let rule = Rule { retention: None, now_ns: 0, shards, reclaimed };
        let of = |block_time_ns| VaultRow { block_time_ns, ..row(VaultStatus::Active, 0) };
        let found = |rule: &Rule, row: &VaultRow| {
            let mut scan = PurgeScan::default();
            scan.add(VaultRef::new(1, 2), row, rule);
            scan.ahead.len()
        };
        assert_eq!((found(&rule, &of(60 * SECOND_NS)), found(&rule, &of(61 * SECOND_NS))), (0, 1));
        assert_eq!(found(&rule, &VaultRow { owner: ShardId(4), ..of(u64::MAX) }), 0, "another's");
        let read_only = VaultRow { status: VaultStatus::ReadOnly, ..of(u64::MAX) };
        assert_eq!(found(&rule, &read_only), 0, "it takes no block");
    }

    #[test]
    fn scan_finds_deleted_vaults_awaiting_purge() {
        let (mut scan, shards) = (PurgeScan::default(), BTreeSet::from([ShardId(3)]));
        let reclaimed = BTreeSet::new();
        let rule = |now_ns| {
            let (shards, reclaimed) = (shards.clone(), reclaimed.clone());
            Rule { retention: Some(HOUR), now_ns, shards, reclaimed }
        };
        let (early, late) = (rule(0), rule(u64::MAX));
        for (number, status) in
            [VaultStatus::Active, VaultStatus::ReadOnly, VaultStatus::Deleted, VaultStatus::Purged]
                .into_iter()
                .enumerate()
        {
            let vault = VaultRef::new(1, number as u64);
            scan.add(vault, &row(status, SECOND_NS), &late);
        }
        let deleted = row(VaultStatus::Deleted, SECOND_NS);
        scan.add(VaultRef::new(1, 8), &deleted, &early);
        let of_another = VaultRow { owner: ShardId(4), ..deleted.clone() };
        scan.add(VaultRef::new(1, 9), &of_another, &late);
        assert_eq!(scan.awaiting, 3);
        let due: Vec<VaultRef> = scan.due.iter().map(|(vault, _)| *vault).collect();
        assert_eq!(due, [VaultRef::new(1, 2)]);
        for number in 0..2 * PURGES_PER_SCAN as u64 {
            scan.add(VaultRef::new(2, number), &deleted, &late);
        }
        assert_eq!(scan.due.len(), PURGES_PER_SCAN);
        assert_eq!(scan.purged, [VaultRef::new(1, 3)]);
        let mut again = PurgeScan::default();
        let known = Rule { reclaimed: BTreeSet::from([VaultRef::new(1, 3)]), ..late };
        let purged = row(VaultStatus::Purged, SECOND_NS);
        for number in 3..5 + RECLAIMS_PER_SCAN as u64 {
            again.add(VaultRef::new(1, number), &purged, &known);
        }
        assert_eq!((again.awaiting, again.purged.len()), (0, RECLAIMS_PER_SCAN));
        assert_eq!(again.purged[0], VaultRef::new(1, 4), "once for each");
    }

    #[test]
    fn scan_interval_follows_retention_and_scan_duration() {
        let at_once = Duration::ZERO;
        assert_eq!(pause(Some(Duration::ZERO), at_once), Duration::from_secs(1));
        assert_eq!(pause(Some(HOUR), at_once), HOUR / 24);
        assert_eq!(pause(Some(720 * HOUR), at_once), Duration::from_secs(600));
        assert_eq!(pause(None, at_once), Duration::from_secs(600));
        assert_eq!(pause(Some(at_once), Duration::from_secs(2)), Duration::from_secs(40));
    }
}
