//! Samples writes to find a shard's most written vaults.

use std::mem;

use ledger_types::VaultRef;
use parking_lot::Mutex;

/// One in this many writes is sampled.
const WRITE_SAMPLE_RATE: u64 = 8;
/// Number of vaults tracked at a time. A vault with more than 1/32 of the sampled writes is always among them.
const BUSY_VAULTS_MAX: usize = 32;

/// The sampled write count of a vault.
#[derive(Clone, Copy, Debug)]
struct BusyVault {
    vault: VaultRef,
    count: u64,
    /// Maximum overestimate of `count`, inherited from the evicted vault.
    uncertain: u64,
}

/// Tracks the most written vaults with the Space-Saving algorithm (Metwally et al., 2005). Only one write in eight is
/// sampled and briefly takes the lock.
#[derive(Debug, Default)]
pub(super) struct BusyVaults(Mutex<Vec<BusyVault>>);

impl BusyVaults {
    /// Records a write. `number` is the shard's write counter.
    pub(super) fn note(&self, number: u64, vault: VaultRef) {
        if !is_sampled(number) {
            return;
        }
        let mut lines = self.0.lock();
        if let Some(line) = lines.iter_mut().find(|line| line.vault == vault) {
            line.count += 1;
        } else if lines.len() < BUSY_VAULTS_MAX {
            lines.push(BusyVault { vault, count: 1, uncertain: 0 });
        } else if let Some(least) = lines.iter_mut().min_by_key(|line| line.count) {
            // The vault may have been counted and evicted before, but at most as often as the current minimum.
            *least = BusyVault { vault, count: least.count + 1, uncertain: least.count };
        }
    }

    /// Returns an approximate lower bound on the writes of each tracked vault, and resets the counts.
    pub(super) fn take(&self) -> Vec<(VaultRef, u64)> {
        let lines = mem::take(&mut *self.0.lock());
        let writes =
            |line: &BusyVault| (line.vault, (line.count - line.uncertain) * WRITE_SAMPLE_RATE);
        lines.iter().map(writes).collect()
    }
}

/// Selects one number in eight pseudo-randomly, because clients may write to their vaults round-robin.
fn is_sampled(number: u64) -> bool {
    let mut mixed = number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
    (mixed >> 32).is_multiple_of(WRITE_SAMPLE_RATE)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn counted(writes: u64, vault_of: impl Fn(u64) -> u64) -> BTreeMap<u64, u64> {
        let vaults = BusyVaults::default();
        (0..writes).for_each(|number| vaults.note(number, VaultRef::new(1, vault_of(number))));
        let taken = vaults.take();
        assert!(taken.len() <= BUSY_VAULTS_MAX);
        assert!(vaults.take().is_empty(), "`take` resets the counts");
        taken.into_iter().map(|(vault, writes)| (vault.vault.0, writes)).collect()
    }

    #[test]
    fn busy_vaults_counts_round_robin_writes_evenly() {
        for vaults in [2, 8, 16, 32] {
            let counted = counted(64_000, |number| number % vaults);
            assert_eq!(counted.len() as u64, vaults);
            let expected = 64_000 / vaults;
            let is_close = |writes: &u64| writes.abs_diff(expected) < expected / 4;
            assert!(counted.values().all(is_close), "{vaults}: {counted:?}");
        }
    }

    #[test]
    fn busy_vaults_finds_hot_vault_among_thousands() {
        // Every other write goes to one of 5,000 vaults, round-robin.
        let counted = counted(100_000, |number| if number % 2 == 0 { 0 } else { number % 10_000 });
        let busiest = counted[&0];
        assert!((40_000..60_000).contains(&busiest), "{counted:?}");
        let others: u64 = counted.values().sum::<u64>() - busiest;
        assert!(others < 10_000, "counts of cold vaults are overestimated: {counted:?}");
    }
}
