//! Background scrub: periodically reads all data, at a limited rate, to detect corruption.
//!
//! Replicas are scrubbed one at a time, so that corruption is attributed to a shard that can repair it. The scrub
//! relies on RocksDB's checksums and does not interpret rows. It holds no database view while it sleeps.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ledger_shard_core::rows::{
    OwnedState, VAULT_FAMILIES, owned_rows_range, raft_shard_range, vault_range,
};
use ledger_shard_core::view::Family;
use ledger_types::ShardId;
use tracing::{error, warn};

use crate::Fatal;
use crate::corruption::{CorruptReplicas, is_transient_error};
use crate::metrics::Metrics;
use crate::reads::read_fragment;
use crate::snapshots::owned_vaults::StoredShards;
use crate::store::{Store, StoreError};
use crate::vault_blocks::{NotRepaired, VaultBlocks};

/// Bytes read between two pauses.
const CHUNK_BYTES: u64 = 256 << 10;
/// Bytes charged for seeking to a range, so that many small vaults are also read slowly.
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

/// Consecutive checks with an overdue flush after which the node aborts, because its disk is not accepting writes.
const FLUSH_MISSES_MAX: u32 = 30;

/// The scrub of one store.
pub(crate) struct Scrub<'a> {
    pub(crate) store: &'a Store,
    pub(crate) corruptions: &'a CorruptReplicas,
    pub(crate) metrics: &'a Metrics,
    pub(crate) fatal: &'a Fatal,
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
        let (mut seen, mut rebuilt, mut rested, mut misses) = (0, 0, Duration::ZERO, 0);
        let mut are_own_rows_corrupt = false;
        while !(self.wait)(POLL_INTERVAL) {
            misses = if self.store.is_flush_missing() { misses + 1 } else { 0 };
            if misses > FLUSH_MISSES_MAX {
                self.fatal.end("the database failed to flush its memtables to disk");
            }
            rested += POLL_INTERVAL;
            let counted = self.metrics.snapshot();
            let found = counted.replicas_corrupt;
            let rate = match found > seen {
                true => URGENT_BYTES_PER_SECOND,
                false if rested >= SCRUB_PASS_INTERVAL => self.bytes_per_second,
                false => 0,
            };
            let passed = if rate > 0 {
                (seen, rested) = (found, Duration::ZERO);
                // Node-local rows cannot be repaired, so they are reported only once.
                self.pass(rate).and_then(|()| {
                    are_own_rows_corrupt = are_own_rows_corrupt || self.own_rows(rate)?;
                    Ok(())
                })
            } else if counted.replicas_rebuilt > rebuilt {
                // The repair of a corrupt block may have been waiting for that rebuild.
                self.shared_rows(URGENT_BYTES_PER_SECOND)
            } else {
                Ok(())
            };
            rebuilt = counted.replicas_rebuilt;
            if passed.is_err() {
                return;
            }
        }
    }

    fn pass(&self, rate: u64) -> Result<(), Shutdown> {
        // Without the list of shards, corruption cannot be attributed.
        let shards = StoredShards::find(self.store).unwrap_or_default().with_state;
        let mut rebuilt = None;
        for shard in shards {
            // Runs first, and after every rebuild, which may have unblocked the repair of a corrupt block.
            let now = self.metrics.snapshot().replicas_rebuilt;
            if rebuilt.replace(now) != Some(now) {
                self.shared_rows(rate)?;
            }
            if !self.corruptions.holds(shard)
                && let Err(error) = self.state(shard, rate)?
                && !is_transient_error(&error)
            {
                self.corruptions.unreadable(shard, &error);
            }
            let log = raft_shard_range(shard);
            if let Err(error) = self.range(Family::Raft, log, rate)?
                && !is_transient_error(&error.to_string())
            {
                self.corruptions.log_unreadable(shard, &error.to_string());
            }
            self.pace(SHARD_BYTES, rate)?;
        }
        Ok(())
    }

    /// Scrubs the column family that all shards share, and repairs its corrupt blocks. Skips those that cannot be
    /// repaired yet.
    fn shared_rows(&self, rate: u64) -> Result<(), Shutdown> {
        let blocks = self.vault_blocks();
        let (mut next, mut is_readable) = (Some(Vec::new()), true);
        while let Some(from) = next {
            next = match blocks.read(&from) {
                Ok((bytes, rest)) => {
                    self.account(bytes, rate)?;
                    rest
                }
                Err(at) => match blocks.repair(&at) {
                    Ok(()) => Some(from),
                    Err(NotRepaired::Stopped) => return Err(Shutdown),
                    Err(reason) => {
                        warn!(%reason, "cannot repair corrupt vault rows yet");
                        self.report(reason);
                        is_readable = false;
                        blocks.behind(&at)
                    }
                },
            };
        }
        if is_readable {
            self.store.replaced_tables().forget();
        }
        Ok(())
    }

    fn vault_blocks(&self) -> VaultBlocks<'_> {
        VaultBlocks { store: self.store, wait: self.wait }
    }

    /// Reports the shards that must be rebuilt before a block can be repaired.
    fn report(&self, reason: NotRepaired) {
        let NotRepaired::Shards(shards) = reason else { return };
        for (shard, detail) in shards {
            if !is_transient_error(&detail) {
                self.corruptions.unreadable(shard, &detail);
            }
        }
    }

    /// Scrubs the node-local rows. Logs an error and returns true if they are corrupt: no other node has a copy.
    fn own_rows(&self, rate: u64) -> Result<bool, Shutdown> {
        // The keys of node-local rows are text.
        let all = (Vec::new(), vec![u8::MAX]);
        match self.range(Family::Meta, all, rate)? {
            Err(error) if !is_transient_error(&error.to_string()) => {
                let advice = "replace this node's disk while all other nodes are ready";
                error!(%error, advice, "node-local rows are corrupt; the node may fail to restart");
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Scrubs the state of a shard; the inner error describes the corruption. [`Scrub::shared_rows`] has read its
    /// table, which may still be hidden by a corrupt block whose repair waits for other shards.
    fn state(&self, shard: ShardId, rate: u64) -> Result<Result<(), String>, Shutdown> {
        let (first, end) = owned_rows_range(shard);
        let lines = match self.vault_blocks().lines(shard, &(first..end)) {
            Ok(lines) => lines,
            Err(error) => return Ok(Err(error)),
        };
        let owned = lines.into_iter().filter(|(_, line)| line.state == OwnedState::Active);
        for (vault, _) in owned {
            for family in VAULT_FAMILIES {
                if let Err(error) = self.range(family, vault_range(vault), rate)? {
                    return Ok(Err(format!("vault {vault}: {error}")));
                }
            }
        }
        Ok(Ok(()))
    }

    fn range(
        &self,
        family: Family,
        keys: (Vec<u8>, Vec<u8>),
        rate: u64,
    ) -> Result<Result<(), StoreError>, Shutdown> {
        let (mut next, to) = (Some(keys.0), keys.1);
        while let Some(from) = next {
            let bytes = match read_fragment(self.store, family, &from..&to, CHUNK_BYTES) {
                Ok((bytes, rest)) => {
                    next = rest;
                    bytes
                }
                Err(error) => return Ok(Err(error)),
            };
            self.account(bytes, rate)?;
        }
        Ok(Ok(()))
    }

    /// Counts the bytes read and throttles accordingly.
    fn account(&self, bytes: u64, rate: u64) -> Result<(), Shutdown> {
        self.metrics.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.pace(bytes + RANGE_BYTES, rate)
    }

    /// Sleeps for the time that this many bytes take at `rate`.
    fn pace(&self, bytes: u64, rate: u64) -> Result<(), Shutdown> {
        let pause = bytes.saturating_mul(1_000_000) / rate;
        if self.rest(Duration::from_micros(pause), rate) { Err(Shutdown) } else { Ok(()) }
    }

    /// Sleeps before the next chunk; longer while the CPUs are busy, unless corruption was found. Returns true if the
    /// node is shutting down.
    fn rest(&self, pause: Duration, rate: u64) -> bool {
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
    use ledger_proof::hash;
    use ledger_shard_core::rows::{OwnedRow, block_header_key, owned_row_key, vault_row_key};
    use ledger_shard_core::view::StateView;
    use ledger_types::{OwnerEpoch, VaultRef};

    use super::*;
    use crate::abort_process;
    use crate::reads::StoreView;
    use crate::tests::corruption::{corrupt_value, corruption};
    use crate::tests::{new_store, open_store};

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
        let fatal = abort_process();
        check(Scrub {
            store,
            corruptions: &corruptions,
            metrics: &metrics,
            fatal: &fatal,
            bytes_per_second: 0,
            wait,
            cpu_wait_ns,
        });
    }

    #[test]
    fn scrub_detects_corrupt_node_local_rows() {
        let (directory, store) = new_store();
        let value: Vec<u8> = (0..=255).collect();
        store.put_meta(b"node/test", &value).unwrap();
        store.flush(&[Family::Meta]).unwrap();
        with_scrub(&store, |scrub| {
            assert!(matches!(scrub.own_rows(RATE), Ok(false)));
            corruption(directory.path(), Family::Meta);
            assert!(matches!(scrub.own_rows(RATE), Ok(true)));
        });
    }

    /// A value that fills a block and cannot be compressed.
    fn large(vault: VaultRef) -> Vec<u8> {
        let part = |number: u64| {
            let seed = [&vault.to_bytes()[..], &number.to_be_bytes()].concat();
            hash::plain(&seed).0
        };
        (0..512).flat_map(part).collect()
    }

    #[test]
    fn unrepairable_block_does_not_block_other_repairs() {
        let vaults = [1, 2, 3].map(|vault| VaultRef::new(1, vault));
        let [waiting, whole, gone] = vaults;
        let (directory, store) = new_store();
        let mut batch = store.batch(0);
        for vault in vaults {
            batch.put(Family::Vaults, &vault_row_key(vault), &large(vault));
        }
        // No other row refers to the last vault, and no shard can rewrite the first one's row.
        for vault in [waiting, whole] {
            batch.put(Family::Blocks, &block_header_key(vault, 0), &[1]);
        }
        batch.write().unwrap();
        store.flush(&[Family::Vaults]).unwrap();
        drop(store);
        for vault in [waiting, gone] {
            corrupt_value(directory.path(), Family::Vaults, &large(vault)[..32]);
        }
        let store = open_store(directory.path());
        with_scrub(&store, |scrub| {
            let is_readable = |key: &[u8]| scrub.vault_blocks().read(key).is_ok();
            assert!(!is_readable(&vault_row_key(whole)));
            assert!(scrub.shared_rows(RATE).is_ok());
            assert!(is_readable(&vault_row_key(whole)));
            assert!(!is_readable(&[]));
        });
        let stored = |vault| StoreView::live(&store).get(Family::Vaults, &vault_row_key(vault));
        assert!(stored(waiting).is_err());
        assert_eq!((stored(whole).unwrap(), stored(gone).unwrap()), (Some(large(whole)), None));
    }

    #[test]
    fn scrub_reads_rebuilt_shard_while_corrupt_block_hides_its_table() {
        let (shard, vault) = (ShardId(3), VaultRef::new(1, 2));
        let line = OwnedRow { owner_epoch: OwnerEpoch(1), state: OwnedState::Active }.encode();
        let value: Vec<u8> = (0..=255).collect();
        let (directory, store) = new_store();
        let mut batch = store.batch(0);
        batch.put(Family::Vaults, &vault_row_key(vault), &value);
        for owner in [shard, ShardId(4)] {
            batch.put(Family::Vaults, &owned_row_key(owner, vault), &line);
        }
        batch.put(Family::Latest, &vault_range(vault).0, &value);
        batch.write().unwrap();
        let families = [Family::Vaults, Family::Latest];
        store.flush(&families).unwrap();
        drop(store);
        families.iter().for_each(|&family| corruption(directory.path(), family));

        let store = open_store(directory.path());
        let (first, end) = owned_rows_range(shard);
        let mut batch = store.batch(0);
        batch.delete_range(Family::Vaults, &first, &end);
        batch.put(Family::Vaults, &owned_row_key(shard, vault), &line);
        batch.write().unwrap();
        let scanned = StoreView::live(&store).scan(Family::Vaults, &first, &end, &mut |_, _| true);
        assert!(scanned.is_err(), "the other shard's row is in the same block");
        with_scrub(&store, |scrub| {
            let Ok(Err(found)) = scrub.state(shard, RATE) else {
                panic!("expected a corrupt value")
            };
            assert!(found.starts_with("vault 1/2"), "{found}");
        });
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
                assert!(!scrub.rest(Duration::from_millis(10), rate));
                paused.take().iter().sum::<Duration>().as_millis()
            };
            assert_eq!(paused_ms(BUSY_WAIT_NS / 10, RATE), 10);
            assert_eq!(paused_ms(BUSY_WAIT_NS, RATE), 80);
            assert_eq!(paused_ms(BUSY_WAIT_NS, URGENT_BYTES_PER_SECOND), 10);
        });
    }
}
