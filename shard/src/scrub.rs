//! Periodically reads all data to detect damage.
//!
//! Owns the rate and the order: one replica after the other, so that damage has a shard that can repair it. Must never
//! hold a view of the database while it waits, nor check what rows say: RocksDB verifies the checksums.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ledger_shard_core::rows::{
    OwnedState, VAULT_FAMILIES, owned_rows_range, raft_shard_range, vault_range,
};
use ledger_shard_core::view::Family;
use ledger_types::ShardId;
use tracing::{error, warn};

use crate::Fatal;
use crate::damage::{DamagedReplicas, is_passing};
use crate::metrics::Metrics;
use crate::reads::read_piece;
use crate::snapshots::owned_vaults::StoredShards;
use crate::store::{Store, StoreError};
use crate::vault_blocks::{NotRepaired, VaultBlocks};

/// Bytes read between two pauses.
const PIECE_BYTES: u64 = 256 << 10;
/// Bytes charged for seeking to a range, so that many small vaults are also read slowly.
const RANGE_BYTES: u64 = 4 << 10;
/// Bytes charged for each shard, so that a pass over thousands of empty ones is no continuous load.
const SHARD_BYTES: u64 = 64 << 10;
/// Pause between two passes.
const PASS_PAUSE: Duration = Duration::from_secs(10);
/// Bytes per second after damage was found: data next to it may be damaged as well.
const URGENT_BYTES_PER_SECOND: u64 = 64 << 20;
/// If the thread gets no processor for this long after a pause, others need them,
const BUSY_WAIT_NS: u64 = 1_000_000;
/// and the pause becomes this many times as long.
const BUSY_FACTOR: u32 = 8;
/// Pause between checks whether damage was found.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Consecutive checks that find unflushed rows before the node stops: its disk does not accept them.
const FLUSH_MISSES_MAX: u32 = 30;

/// What is read, and where damage is reported.
pub(crate) struct Scrub<'a> {
    pub(crate) store: &'a Store,
    pub(crate) damages: &'a DamagedReplicas,
    pub(crate) metrics: &'a Metrics,
    pub(crate) fatal: &'a Fatal,
    /// 0 to read only after damage was found.
    pub(crate) bytes_per_second: u64,
    /// Waits for this time. True if the node stops.
    pub(crate) wait: &'a dyn Fn(Duration) -> bool,
    /// For how long this thread has waited for a processor, in nanoseconds.
    pub(crate) processor_wait_ns: &'a dyn Fn() -> u64,
}

/// The node is stopping.
struct Shutdown;

impl Scrub<'_> {
    /// Reads everything repeatedly until the node stops.
    pub(crate) fn run(&self) {
        let (mut seen, mut rebuilt, mut rested, mut misses) = (0, 0, Duration::ZERO, 0);
        let mut are_own_rows_damaged = false;
        while !(self.wait)(POLL_INTERVAL) {
            misses = if self.store.is_flush_missing() { misses + 1 } else { 0 };
            if misses > FLUSH_MISSES_MAX {
                self.fatal.end("the database cannot write its files");
            }
            rested += POLL_INTERVAL;
            let counted = self.metrics.snapshot();
            let found = counted.replicas_damaged;
            let rate = match found > seen {
                true => URGENT_BYTES_PER_SECOND,
                false if rested >= PASS_PAUSE => self.bytes_per_second,
                false => 0,
            };
            let passed = if rate > 0 {
                (seen, rested) = (found, Duration::ZERO);
                // Nobody can repair the node's own rows, so once is enough.
                self.pass(rate).and_then(|()| {
                    are_own_rows_damaged = are_own_rows_damaged || self.own_rows(rate)?;
                    Ok(())
                })
            } else if counted.replicas_rebuilt > rebuilt {
                // A damaged block may have waited for that replica.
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
        // Without the list of shards the damage cannot be reported.
        let shards = StoredShards::find(self.store).unwrap_or_default().with_state;
        let mut rebuilt = None;
        for shard in shards {
            // At the beginning, and whenever a replica was rebuilt for which a damaged block may have waited.
            let now = self.metrics.snapshot().replicas_rebuilt;
            if rebuilt.replace(now) != Some(now) {
                self.shared_rows(rate)?;
            }
            if !self.damages.holds(shard)
                && let Err(error) = self.state(shard, rate)?
                && !is_passing(&error)
            {
                self.damages.unreadable(shard, &error);
            }
            let log = raft_shard_range(shard);
            if let Err(error) = self.range(Family::Raft, log, rate)?
                && !is_passing(&error.to_string())
            {
                self.damages.log_unreadable(shard, &error.to_string());
            }
            self.pace(SHARD_BYTES, rate)?;
        }
        Ok(())
    }

    /// Reads the family that has rows of all shards, and repairs its damaged blocks. Those that must stay are passed over.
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
                        warn!(%reason, "damaged vault rows are not repaired yet");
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
            if !is_passing(&detail) {
                self.damages.unreadable(shard, &detail);
            }
        }
    }

    /// Reads the rows of the node itself. True if they are damaged, which the log says: no other node has them.
    fn own_rows(&self, rate: u64) -> Result<bool, Shutdown> {
        // Their keys are text.
        let all = (Vec::new(), vec![u8::MAX]);
        match self.range(Family::Meta, all, rate)? {
            Err(error) if !is_passing(&error.to_string()) => {
                let advice = "replace its disk while all other nodes are ready";
                error!(%error, advice, "rows of the node itself are damaged: it may not start again");
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Reads the state of a shard; the inner error describes the damage. [`Scrub::shared_rows`] has read its table, which
    /// may still be hidden by a block that waits for other shards.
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
        (from, to): (Vec<u8>, Vec<u8>),
        rate: u64,
    ) -> Result<Result<(), StoreError>, Shutdown> {
        let mut next = Some(from);
        while let Some(from) = next {
            let bytes = match read_piece(self.store, family, &from..&to, PIECE_BYTES) {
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

    /// Counts what was read, and waits for as long as that may take.
    fn account(&self, bytes: u64, rate: u64) -> Result<(), Shutdown> {
        self.metrics.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.pace(bytes + RANGE_BYTES, rate)
    }

    /// Waits for as long as reading this many bytes may take.
    fn pace(&self, bytes: u64, rate: u64) -> Result<(), Shutdown> {
        let pause = bytes.saturating_mul(1_000_000) / rate;
        if self.rest(Duration::from_micros(pause), rate) { Err(Shutdown) } else { Ok(()) }
    }

    /// Waits before the next piece; longer while the processors are busy, unless damage was found. True if the node
    /// stops.
    fn rest(&self, pause: Duration, rate: u64) -> bool {
        let before_ns = (self.processor_wait_ns)();
        if (self.wait)(pause) {
            return true;
        }
        let waited_ns = (self.processor_wait_ns)().saturating_sub(before_ns);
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
    use crate::tests::damage::{damage, damage_value};
    use crate::tests::{new_store, open_store};

    const RATE: u64 = 1 << 20;

    fn with_scrub(store: &Store, check: impl FnOnce(Scrub<'_>)) {
        with_paced_scrub(store, &|_| false, &|| 0, check);
    }

    fn with_paced_scrub(
        store: &Store,
        wait: &dyn Fn(Duration) -> bool,
        processor_wait_ns: &dyn Fn() -> u64,
        check: impl FnOnce(Scrub<'_>),
    ) {
        let metrics: Arc<Metrics> = Arc::default();
        let (events, _reported) = bounded(16);
        let damages = DamagedReplicas::new(events, metrics.clone());
        let fatal = abort_process();
        check(Scrub {
            store,
            damages: &damages,
            metrics: &metrics,
            fatal: &fatal,
            bytes_per_second: 0,
            wait,
            processor_wait_ns,
        });
    }

    #[test]
    fn damage_to_the_nodes_own_rows_is_found_before_its_next_start() {
        let (directory, store) = new_store();
        let value: Vec<u8> = (0..=255).collect();
        store.put_meta(b"node/test", &value).unwrap();
        store.flush(&[Family::Meta]).unwrap();
        with_scrub(&store, |scrub| {
            assert!(matches!(scrub.own_rows(RATE), Ok(false)));
            damage(directory.path(), Family::Meta);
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
    fn a_block_that_stays_keeps_no_other_from_being_repaired() {
        let vaults = [1, 2, 3].map(|vault| VaultRef::new(1, vault));
        let [waiting, whole, gone] = vaults;
        let (directory, store) = new_store();
        let mut batch = store.batch(0);
        for vault in vaults {
            batch.put(Family::Vaults, &vault_row_key(vault), &large(vault));
        }
        // Nothing here knows the last one, and no shard can write the first one again.
        for vault in [waiting, whole] {
            batch.put(Family::Blocks, &block_header_key(vault, 0), &[1]);
        }
        batch.write().unwrap();
        store.flush(&[Family::Vaults]).unwrap();
        drop(store);
        for vault in [waiting, gone] {
            damage_value(directory.path(), Family::Vaults, &large(vault)[..32]);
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
    fn the_data_of_a_rebuilt_shard_is_read_while_a_block_hides_its_table() {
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
        families.iter().for_each(|&family| damage(directory.path(), family));

        let store = open_store(directory.path());
        let (first, end) = owned_rows_range(shard);
        let mut batch = store.batch(0);
        batch.delete_range(Family::Vaults, &first, &end);
        batch.put(Family::Vaults, &owned_row_key(shard, vault), &line);
        batch.write().unwrap();
        let scanned = StoreView::live(&store).scan(Family::Vaults, &first, &end, &mut |_, _| true);
        assert!(scanned.is_err(), "the other shard's line is in the block, too");
        with_scrub(&store, |scrub| {
            let Ok(Err(found)) = scrub.state(shard, RATE) else { panic!("a value is damaged") };
            assert!(found.starts_with("vault 1/2"), "{found}");
        });
    }

    #[test]
    fn a_busy_node_reads_an_eighth_as_fast_until_damage_is_found() {
        let (_directory, store) = new_store();
        // Each pause ends when the thread gets a processor again, which takes so long.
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
