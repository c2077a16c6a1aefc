//! TTL garbage collection: the leader removes expired entities in rate-limited batches.
//!
//! Reads hide expired entities immediately, so removal is not urgent, and it is delayed for readers that want to see
//! recently expired ones. An operator can trigger it on demand. A vault in which nothing expires costs nothing after
//! its first scan. The block time in the log decides whether an entity is removed, and scans only use a time on which a
//! majority of clocks agrees.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ledger_shard::query::StepLimits;
use ledger_shard::{
    CommandKind, CommandResult, NewBlock, PeerClocks, QueryError, Rejection, Role, ShardHandle,
    StateReader, VaultRow, VaultStatus, WriteCommand, WriteResult, query,
};
use ledger_types::{Dedup, Operation, Outcome, ShardId, TxId, VaultRef};
use parking_lot::Mutex;
use tracing::{debug, warn};

use crate::cluster::ClusterAccess;
use crate::limits::token_bucket::{Rate, TokenBucket};
use crate::shards::propose_to_vault;

/// The client name in transactions that remove expired entities.
pub const EXPIRY_CLIENT: &str = "_expiry";
/// Maximum number of entities removed by one transaction.
const BATCH_MAX: usize = 250;
/// Maximum number of entities returned by one scan of a vault.
const FOUND_MAX: usize = 5_000;
/// Maximum interval between checks for vaults that are due.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum number of vaults scanned per check.
const VAULTS_PER_POLL: usize = 32;
/// How often the locally led shards are checked for vaults that were not scanned yet.
const LIST_EVERY: Duration = Duration::from_secs(5);
/// After a scan, a vault is not scanned again for this many times the scan's duration.
const COOLDOWN_FACTOR: u32 = 20;
/// Placeholder key for a no-op expiry transaction. Its expiry time is 0, which means never, so nothing is removed.
const NO_KEY: &str = "_time";
/// Limits for one scan step of an on-demand removal.
const STEP_LIMITS: StepLimits =
    StepLimits { rows_max: 20_000, bytes_max: 32 * 1024 * 1024, found_max: BATCH_MAX };
/// Maximum number of tracked vaults. Above it, all are dropped and scanned again.
const VAULTS_MAX: usize = 1_000_000;

/// The expiry state of a scanned vault.
#[derive(Clone, Copy, Debug)]
struct KnownExpiry {
    /// Unix second at which the next entity expires; `u64::MAX` for none.
    soonest: u64,
    /// The vault is not scanned again before this time.
    cooldown_until: Instant,
}

/// Tracks the next expiry time of each vault. Updated by the apply stage, so every method must be cheap.
#[derive(Debug, Default)]
pub struct ExpiryTracker {
    known: Mutex<BTreeMap<VaultRef, KnownExpiry>>,
    /// Shards whose vaults are all tracked, with the applied index at which that was true. They need not be listed
    /// again.
    listed: Mutex<BTreeMap<ShardId, u64>>,
}

impl ExpiryTracker {
    /// Records new blocks. Vaults that were not scanned yet are skipped: their scan will include these blocks.
    pub fn on_blocks(&self, blocks: &[NewBlock]) {
        if blocks.iter().all(|block| block.soonest_expiry.is_none()) {
            return;
        }
        let mut known = self.known.lock();
        for block in blocks {
            if let (Some(expiry), Some(vault)) = (block.soonest_expiry, known.get_mut(&block.vault))
            {
                vault.soonest = vault.soonest.min(expiry);
            }
        }
    }

    /// Drops all tracked state, because rows changed outside of blocks, such as by a snapshot install.
    pub fn forget(&self) {
        self.known.lock().clear();
        self.listed.lock().clear();
    }

    /// The vaults of a shard that were not scanned yet. Calls `list` only if there can be any.
    fn unscanned<E>(
        &self,
        shard: ShardId,
        applied: u64,
        list: impl FnOnce() -> Result<Vec<VaultRef>, E>,
    ) -> Result<Vec<VaultRef>, E> {
        // Hold the lock throughout, so that a concurrent `forget` invalidates this result.
        let mut listed = self.listed.lock();
        if listed.get(&shard) == Some(&applied) {
            return Ok(Vec::new());
        }
        let mut vaults = list()?;
        vaults.retain(|vault| !self.is_known(*vault));
        if vaults.is_empty() {
            listed.insert(shard, applied);
        }
        Ok(vaults)
    }

    fn vaults_due(&self, time_s: u64) -> Vec<VaultRef> {
        let now = Instant::now();
        let known = self.known.lock();
        let due = known
            .iter()
            .filter(|(_, vault)| vault.soonest <= time_s && vault.cooldown_until <= now);
        due.map(|(vault, _)| *vault).collect()
    }

    fn is_known(&self, vault: VaultRef) -> bool {
        self.known.lock().contains_key(&vault)
    }

    /// Starts a scan of the vault. Expiry times in blocks that arrive during the scan are merged with its result.
    fn begin(&self, vault: VaultRef) {
        let is_full = self.known.lock().len() >= VAULTS_MAX;
        if is_full {
            self.forget();
        }
        let unknown = KnownExpiry { soonest: u64::MAX, cooldown_until: Instant::now() };
        self.known.lock().insert(vault, unknown);
    }

    /// Records the result and the duration of a vault's scan.
    fn end(&self, vault: VaultRef, soonest: Option<u64>, took: Duration) {
        if let Some(known) = self.known.lock().get_mut(&vault) {
            known.soonest = known.soonest.min(soonest.unwrap_or(u64::MAX));
            known.cooldown_until = Instant::now() + took * COOLDOWN_FACTOR;
        }
    }

    /// Skips a vault whose status allows no removals. It is still tracked, or every listing would return it again and
    /// starve the vaults after it.
    fn skip_vault(&self, vault: VaultRef, status: VaultStatus) {
        self.begin(vault);
        // A deleted vault stays deleted.
        let soonest = (!status.is_deleted()).then_some(0);
        self.end(vault, soonest, LIST_EVERY);
    }

    fn drop_vault(&self, vault: VaultRef) {
        self.known.lock().remove(&vault);
        self.listed.lock().clear();
    }
}

/// Rate limiter for removal batches. Idle time does not accumulate into a burst.
#[derive(Debug)]
struct Pace {
    rate: Rate,
    /// Locked while a batch waits, so that batches go in order.
    bucket: tokio::sync::Mutex<TokenBucket>,
}

impl Pace {
    fn new(per_second: u64) -> Pace {
        let bucket = tokio::sync::Mutex::new(TokenBucket::new(Instant::now()));
        Pace { rate: Rate { per_second, burst: Duration::ZERO }, bucket }
    }

    /// Waits until a batch of this many entities may start.
    async fn wait(&self, entities: usize) {
        let mut bucket = self.bucket.lock().await;
        let now = Instant::now();
        let begin = now + bucket.debt(self.rate, now);
        // A caller that is cancelled here has consumed no tokens.
        tokio::time::sleep_until(begin.into()).await;
        bucket.take(self.rate, self.rate.time_for(entities as u64), begin);
    }
}

/// Result of an on-demand removal of expired entities.
#[derive(Debug)]
pub struct Removal {
    /// Number of entities that were expired according to the log, and removed.
    pub removed: u64,
    /// Reason why the removal stopped early; `None` if it removed everything that had expired when it began.
    pub stopped: Option<StopReason>,
}

/// Why a requested removal ended early. Retrying is safe.
#[derive(Debug)]
pub enum StopReason {
    /// The deadline was reached.
    Time,
    /// No majority of clocks agrees on the time.
    Clocks,
    /// The vault cannot be read locally.
    Query(QueryError),
    /// The shard did not accept a batch, or its outcome is unknown.
    Rejected(Rejection),
    /// The shard applied the batch, but did not commit it to this vault.
    NotCommitted(CommandResult),
}

/// Removes expired entities from the vaults that this node leads.
pub struct Expiry {
    shards: ShardHandle,
    reader: StateReader,
    clocks: Arc<PeerClocks>,
    resolver: Arc<ExpiryTracker>,
    /// How long expired entities are kept; zero disables background removal.
    interval: Duration,
    pace: Pace,
    removed: AtomicU64,
}

impl Expiry {
    /// Creates a service that removes entities once they have been expired for `interval`, at most `per_second` per
    /// second.
    pub fn new(
        access: &ClusterAccess,
        clocks: Arc<PeerClocks>,
        resolver: Arc<ExpiryTracker>,
        interval: Duration,
        per_second: u64,
    ) -> Expiry {
        let (shards, reader) = (access.shards.clone(), access.reader.clone());
        let (pace, removed) = (Pace::new(per_second), AtomicU64::new(0));
        Expiry { shards, reader, clocks, resolver, interval, pace, removed }
    }

    /// The Unix time in seconds according to a majority of clocks; `None` while they do not agree.
    fn agreed_s(&self) -> Option<u64> {
        Some(self.clocks.agreed_ns()? / 1_000_000_000)
    }

    /// Returns the number of expired entities removed so far.
    pub fn removed(&self) -> u64 {
        self.removed.load(Ordering::Relaxed)
    }

    /// Removes expired entities for as long as the node runs.
    pub async fn run(self: Arc<Expiry>) {
        let interval = self.interval;
        if interval.is_zero() {
            return;
        }
        // Expired entities are kept this long for readers that request them.
        let pause = interval.min(PAUSE_MAX);
        let kept_s = interval.as_secs() + u64::from(interval.subsec_nanos() > 0);
        let mut listed: Option<Instant> = None;
        loop {
            tokio::time::sleep(pause).await;
            // With a skewed clock, live entities could appear to be expired.
            let Some(now_s) = self.agreed_s() else { continue };
            let time_s = now_s.saturating_sub(kept_s);
            let mut vaults = self.resolver.vaults_due(time_s);
            if listed.is_none_or(|at| at.elapsed() >= LIST_EVERY) {
                vaults.extend(self.unscanned_vaults());
                listed = Some(Instant::now());
            }
            let mut scans = 0;
            for vault in vaults {
                let row = self.reader.tip(vault).ok();
                // Only the leader removes entities. A later leader scans the vault itself.
                let Some(row) = row.filter(|row| self.shards.leads(row.owner)) else {
                    self.resolver.drop_vault(vault);
                    continue;
                };
                if row.status != VaultStatus::Active {
                    self.resolver.skip_vault(vault, row.status);
                    continue;
                }
                self.scan_vault(vault, row, time_s).await;
                scans += 1;
                if scans == VAULTS_PER_POLL {
                    break;
                }
            }
        }
    }

    /// The vaults of locally led shards that were not scanned yet.
    fn unscanned_vaults(&self) -> Vec<VaultRef> {
        let statuses = self.shards.statuses();
        let led = statuses.iter().filter(|status| status.role == Role::Leader);
        let mut vaults = Vec::new();
        for status in led.filter(|status| status.shard != ShardId::SYSTEM) {
            let shard = status.shard;
            match self.resolver.unscanned(shard, status.applied, || self.reader.owned_vaults(shard))
            {
                Ok(new) => vaults.extend(new.into_iter().take(VAULTS_PER_POLL)),
                Err(error) => warn!(%shard, %error, "failed to list the vaults of a shard"),
            }
        }
        vaults
    }

    /// Scans a vault and removes what had expired at the Unix second `time_s`, at the node's rate.
    async fn scan_vault(&self, vault: VaultRef, row: VaultRow, time_s: u64) {
        let resolver = &self.resolver;
        resolver.begin(vault);
        let (reader, began) = (self.reader.clone(), Instant::now());
        let scan = move || query::expiry(&reader.view(), vault, time_s, FOUND_MAX);
        let found =
            tokio::task::spawn_blocking(scan).await.expect("the expiry scan does not panic");
        let took = began.elapsed();
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                warn!(%vault, %error, "failed to scan vault for expired entities");
                resolver.end(vault, Some(0), Duration::from_secs(1));
                return;
            }
        };
        let mut soonest = found.soonest;
        for batch in found.expired.chunks(BATCH_MAX) {
            self.pace.wait(batch.len()).await;
            if let Err(kept) = self.remove(vault, &row, batch).await {
                debug!(%vault, ?kept, "failed to remove expired entities; will retry");
                soonest = Some(0);
                break;
            }
        }
        resolver.end(vault, soonest, took);
    }

    /// Removes the expired entities of a locally led vault on demand, at the node's rate limit, until the deadline
    /// `until`.
    pub async fn remove_now(&self, vault: VaultRef, row: &VaultRow, until: Instant) -> Removal {
        let mut removed = 0;
        let stopped = self.remove_until(vault, row, until, &mut removed).await.err();
        Removal { removed, stopped }
    }

    async fn remove_until(
        &self,
        vault: VaultRef,
        row: &VaultRow,
        until: Instant,
        removed: &mut u64,
    ) -> Result<(), StopReason> {
        let (mut after, time_s) = (None::<String>, self.agreed_s().ok_or(StopReason::Clocks)?);
        loop {
            let reader = self.reader.clone();
            let scan = move || {
                query::expiry_step(&reader.view(), vault, after.as_deref(), time_s, STEP_LIMITS)
            };
            let step =
                tokio::task::spawn_blocking(scan).await.expect("the expiry scan does not panic");
            let step = step.map_err(StopReason::Query)?;
            if !step.expired.is_empty() {
                let removing = async {
                    self.pace.wait(step.expired.len()).await;
                    self.remove(vault, row, &step.expired).await
                };
                // A batch that times out may still be applied; a retry then finds nothing to remove.
                let ended = tokio::time::timeout_at(until.into(), removing).await;
                *removed += ended.map_err(|_| StopReason::Time)??;
            }
            match step.next {
                None => return Ok(()),
                next if Instant::now() < until => after = next,
                _ => return Err(StopReason::Time),
            }
        }
    }

    /// Resets a vault's block time that ran ahead of the cluster clock, by committing a no-op transaction: its block
    /// takes the time of its log entry. Returns true on success. A vault that receives writes does not need this.
    pub async fn reset_block_time(&self, vault: VaultRef, row: &VaultRow) -> bool {
        let nothing = [(NO_KEY.to_owned(), 0)];
        let is_back = self.remove(vault, row, &nothing).await.is_ok();
        if is_back {
            warn!(%vault, was_ns = row.block_time_ns, "reset vault block time that was ahead of the cluster clock");
        }
        is_back
    }

    /// Proposes the removal of some entities, and returns how many were expired according to the log.
    async fn remove(
        &self,
        vault: VaultRef,
        row: &VaultRow,
        batch: &[(String, u64)],
    ) -> Result<u64, StopReason> {
        let operation = |(key, expired_at): &(String, u64)| Operation::ExpireEntity {
            key: key.clone(),
            expired_at: *expired_at,
        };
        let body = WriteCommand {
            tx_id: TxId(rand::random()),
            client: EXPIRY_CLIENT.to_owned(),
            // Removal is idempotent, so the transaction needs no deduplication.
            dedup: Dedup::None,
            actor: String::new(),
            operations: batch.iter().map(operation).collect(),
        };
        let body = body.encode();
        match propose_to_vault(&self.shards, vault, row, CommandKind::Write, &body).await {
            Ok(CommandResult::Write(WriteResult::Committed(committed))) => {
                let expired = |outcome: &&Outcome| matches!(outcome, Outcome::Expired);
                let removed = committed.outcomes.iter().filter(expired).count() as u64;
                self.removed.fetch_add(removed, Ordering::Relaxed);
                Ok(removed)
            }
            Ok(result) => Err(StopReason::NotCommitted(result)),
            Err(rejection) => Err(StopReason::Rejected(rejection)),
        }
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::Digest;

    use super::*;

    fn block(vault: VaultRef, soonest_expiry: Option<u64>) -> NewBlock {
        let (block_hash, state_root) = (Digest::ZERO, Digest::ZERO);
        NewBlock { vault, height: 1, block_hash, state_root, timestamp_ns: 0, soonest_expiry }
    }

    #[test]
    fn vault_is_due_after_next_expiry_and_cooldown() {
        let (resolver, vault) = (ExpiryTracker::default(), VaultRef::new(1, 2));
        resolver.on_blocks(&[block(vault, Some(5))]);
        assert!(resolver.vaults_due(9).is_empty(), "it is not looked through yet");
        resolver.begin(vault);
        assert!(resolver.is_known(vault) && resolver.vaults_due(u64::MAX - 1).is_empty());
        resolver.on_blocks(&[block(vault, Some(50)), block(vault, None)]);
        resolver.end(vault, Some(70), Duration::ZERO);
        assert!(resolver.vaults_due(49).is_empty());
        assert_eq!(resolver.vaults_due(50), [vault], "a block came while it was looked through");
        resolver.begin(vault);
        resolver.end(vault, Some(70), Duration::from_secs(60));
        assert!(resolver.vaults_due(80).is_empty(), "it rests");
        resolver.forget();
        assert!(!resolver.is_known(vault));
    }

    #[test]
    fn idle_shard_is_listed_only_while_it_may_have_unscanned_vaults() {
        let (resolver, vault) = (ExpiryTracker::default(), VaultRef::new(1, 2));
        let is_listed = |applied| resolver.unscanned(ShardId(1), applied, || Err(())).is_err();
        let unscanned = || resolver.unscanned(ShardId(1), 7, || Ok::<_, ()>(vec![vault])).unwrap();
        for forget in [ExpiryTracker::drop_vault, |resolver: &ExpiryTracker, _| resolver.forget()] {
            assert_eq!(unscanned(), [vault]);
            resolver.begin(vault);
            assert_eq!(unscanned(), []);
            assert_eq!([7, 8].map(is_listed), [false, true]);
            forget(&resolver, vault);
            assert!(is_listed(7));
        }
    }

    #[tokio::test]
    async fn pace_limits_rate_without_accumulating_burst() {
        let (pace, start) = (Pace::new(100), Instant::now());
        let rate = pace.rate;
        pace.wait(250).await;
        let mut bucket = pace.bucket.lock().await;
        let now = Instant::now();
        let debt = bucket.debt(rate, now);
        assert!((1.0..=2.5).contains(&debt.as_secs_f64()), "{debt:?}");
        let later = now + Duration::from_secs(60);
        assert_eq!(bucket.debt(rate, later), Duration::ZERO);
        assert_eq!(bucket.take(rate, rate.time_for(50), later), Duration::from_millis(500));
        assert!(start.elapsed() < Duration::from_secs(2), "the first goes at once");
    }

    #[tokio::test]
    async fn pace_charges_nothing_for_cancelled_wait() {
        // The first batch takes eleven days at this rate, so the second cannot start during this test.
        let pace = Pace::new(1);
        pace.wait(1_000_000).await;
        let taken = *pace.bucket.lock().await;
        assert!(tokio::time::timeout(Duration::ZERO, pace.wait(1)).await.is_err());
        assert_eq!(*pace.bucket.lock().await, taken);
    }
}
