//! Background scrub: periodically reads all data, at a limited rate, to detect corruption.
//!
//! The scrub relies on RocksDB's checksums: any read of a corrupt block marks the store for replacement. Replicas are
//! scrubbed one at a time, so that the affected ones are rebuilt if the store cannot be replaced yet. The scrub holds
//! no database view while it sleeps.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ledger_shard_core::rows::{VAULT_FAMILIES, raft_shard_range, vault_range};
use ledger_shard_core::view::Family;
use ledger_types::ShardId;
use tracing::warn;

use crate::corruption::CorruptReplicas;
use crate::metrics::Metrics;
use crate::reads::{StoreView, read_fragment};
use crate::snapshots::owned_vaults::{StoredShards, owned_vaults};
use crate::store::{Store, StoreError};

/// Bytes read between two pauses.
const CHUNK_BYTES: u64 = 256 << 10;
/// Bytes charged against the rate limit for each seek, so that scrubbing many small vaults is throttled too.
const RANGE_BYTES: u64 = 4 << 10;
/// Bytes charged for each shard, so that a pass over thousands of empty shards is not a continuous load.
const SHARD_BYTES: u64 = 256 << 10;
/// Pause between two passes.
const SCRUB_PASS_INTERVAL: Duration = Duration::from_secs(10);
/// Scrub rate after corruption was found, since adjacent data may be corrupt too.
const URGENT_BYTES_PER_SECOND: u64 = 64 << 20;
/// Scheduler wait time after a pause above which the CPUs count as busy.
const BUSY_WAIT_NS: u64 = 1_000_000;
/// Factor by which a pause is lengthened while the CPUs are busy.
const BUSY_FACTOR: u32 = 8;
/// Interval between checks for newly found corruption.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The scrub of one store.
pub(crate) struct Scrub<'a> {
    pub(crate) store: &'a Store,
    pub(crate) corruptions: &'a CorruptReplicas,
    pub(crate) metrics: &'a Metrics,
    /// Scrub rate; 0 to scrub only after corruption was found.
    pub(crate) bytes_per_second: u64,
    /// Sleeps for the given time. Returns true if the node is shutting down.
    pub(crate) wait: &'a dyn Fn(Duration) -> bool,
    /// Returns this thread's total scheduler wait time, in nanoseconds.
    pub(crate) cpu_wait_ns: &'a dyn Fn() -> u64,
}

/// The node is stopping.
struct Shutdown;

impl Scrub<'_> {
    /// Scrubs repeatedly until the node shuts down.
    pub(crate) fn run(&self) {
        let (mut seen, mut rested) = (0, Duration::ZERO);
        while !(self.wait)(POLL_INTERVAL) {
            rested += POLL_INTERVAL;
            let found = self.metrics.snapshot().replicas_corrupt;
            let rate = match found > seen {
                true => URGENT_BYTES_PER_SECOND,
                false if rested >= SCRUB_PASS_INTERVAL => self.bytes_per_second,
                false => 0,
            };
            if rate > 0 {
                (seen, rested) = (found, Duration::ZERO);
                if self.pass(rate).is_err() {
                    return;
                }
            }
        }
    }

    fn pass(&self, rate: u64) -> Result<(), Shutdown> {
        // These rows belong to no single shard, so corruption in them only marks the store. No key begins with 0xff.
        for family in [Family::Meta, Family::Vaults] {
            self.find_corruption(family, (Vec::new(), vec![u8::MAX]), rate)?;
        }
        for shard in StoredShards::find(self.store).unwrap_or_default().with_state {
            if !self.corruptions.holds(shard)
                && let Some(detail) = self.find_corrupt_state(shard, rate)?
            {
                self.corruptions.unreadable(shard, &detail);
            }
            if let Some(error) =
                self.find_corruption(Family::Raft, raft_shard_range(shard), rate)?
            {
                self.corruptions.log_unreadable(shard, &error.to_string());
            }
            self.pace(SHARD_BYTES, rate)?;
        }
        Ok(())
    }

    /// Scrubs the state of a shard, and describes the first corruption in it.
    fn find_corrupt_state(&self, shard: ShardId, rate: u64) -> Result<Option<String>, Shutdown> {
        let vaults = match owned_vaults(&StoreView::live(self.store), shard) {
            Ok(vaults) => vaults,
            Err(error) => return Ok(error.is_corruption().then(|| error.to_string())),
        };
        for vault in vaults {
            for family in VAULT_FAMILIES {
                if let Some(error) = self.find_corruption(family, vault_range(vault), rate)? {
                    return Ok(Some(format!("vault {vault}: {error}")));
                }
            }
        }
        Ok(None)
    }

    /// Scrubs a key range up to its first corruption. After a transient error, leaves the rest to the next pass.
    fn find_corruption(
        &self,
        family: Family,
        keys: (Vec<u8>, Vec<u8>),
        rate: u64,
    ) -> Result<Option<StoreError>, Shutdown> {
        let (mut next, to) = (Some(keys.0), keys.1);
        while let Some(from) = next {
            match read_fragment(self.store, family, &from..&to, CHUNK_BYTES) {
                Ok((bytes, rest)) => {
                    next = rest;
                    self.account(bytes, rate)?;
                }
                Err(error) if error.is_transient() => {
                    warn!(%error, family = family.name(), "failed to scrub key range");
                    break;
                }
                Err(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    /// Counts the bytes read and throttles accordingly.
    fn account(&self, bytes: u64, rate: u64) -> Result<(), Shutdown> {
        self.metrics.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.pace(bytes + RANGE_BYTES, rate)
    }

    /// Sleeps for the time that this many bytes take at `rate`.
    fn pace(&self, bytes: u64, rate: u64) -> Result<(), Shutdown> {
        let pause = bytes.saturating_mul(1_000_000) / rate;
        if self.throttle(Duration::from_micros(pause), rate) { Err(Shutdown) } else { Ok(()) }
    }

    /// Sleeps before the next chunk; longer while the CPUs are busy, unless corruption was found. Returns true if the
    /// node is shutting down.
    fn throttle(&self, pause: Duration, rate: u64) -> bool {
        let before_ns = (self.cpu_wait_ns)();
        if (self.wait)(pause) {
            return true;
        }
        let waited_ns = (self.cpu_wait_ns)().saturating_sub(before_ns);
        let yields = waited_ns >= BUSY_WAIT_NS && rate != URGENT_BYTES_PER_SECOND;
        yields && (self.wait)(pause * (BUSY_FACTOR - 1))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::sync::Arc;

    use crossbeam::channel::bounded;

    use super::*;
    use crate::tests::corruption::flip_first_blocks;
    use crate::tests::new_store;

    const RATE: u64 = 1 << 20;

    fn with_scrub(store: &Store, check: impl FnOnce(Scrub<'_>)) {
        with_paced_scrub(store, &|_| false, &|| 0, check);
    }

    fn with_paced_scrub(
        store: &Store,
        wait: &dyn Fn(Duration) -> bool,
        cpu_wait_ns: &dyn Fn() -> u64,
        check: impl FnOnce(Scrub<'_>),
    ) {
        let metrics: Arc<Metrics> = Arc::default();
        let (events, _reported) = bounded(16);
        let corruptions = CorruptReplicas::new(events, metrics.clone());
        check(Scrub {
            store,
            corruptions: &corruptions,
            metrics: &metrics,
            bytes_per_second: 0,
            wait,
            cpu_wait_ns,
        });
    }

    #[test]
    fn scrub_detects_corruption_in_rows_of_no_shard() {
        let cases = [(Family::Meta, true), (Family::Vaults, true), (Family::Vaults, false)];
        for (family, is_corrupt) in cases {
            let (directory, store) = new_store();
            let mut batch = store.batch(0);
            batch.put(family, &[9], &(0..=255).collect::<Vec<u8>>());
            batch.write().unwrap();
            store.flush(&[family]).unwrap();
            if is_corrupt {
                flip_first_blocks(directory.path(), family);
            }
            with_scrub(&store, |scrub| assert!(scrub.pass(RATE).is_ok()));
            assert_eq!(store.corruption().is_some(), is_corrupt, "{family:?}");
        }
    }

    #[test]
    fn scrub_slows_down_under_cpu_load_unless_urgent() {
        let (_directory, store) = new_store();
        // `late_ns` is the simulated scheduler wait after each pause.
        let (late_ns, waited_ns, paused) = (Cell::new(0), Cell::new(0), RefCell::new(Vec::new()));
        let wait = |time: Duration| {
            waited_ns.set(waited_ns.get() + late_ns.get());
            paused.borrow_mut().push(time);
            false
        };
        with_paced_scrub(&store, &wait, &|| waited_ns.get(), |scrub| {
            let paused_ms = |late: u64, rate: u64| {
                late_ns.set(late);
                assert!(!scrub.throttle(Duration::from_millis(10), rate));
                paused.take().iter().sum::<Duration>().as_millis()
            };
            assert_eq!(paused_ms(BUSY_WAIT_NS / 10, RATE), 10);
            assert_eq!(paused_ms(BUSY_WAIT_NS, RATE), 80);
            assert_eq!(paused_ms(BUSY_WAIT_NS, URGENT_BYTES_PER_SECOND), 10);
        });
    }
}
