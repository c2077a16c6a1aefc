//! Selects the vaults to move when a shard is split, so that they carry a given share of its write load.
//!
//! The node and the CLI share this code so that they choose the same vaults. It selects as few vaults as possible,
//! because each one pauses while it moves.

use std::collections::{BTreeMap, BTreeSet};

use crate::VaultRef;

/// The write load of a shard.
#[derive(Clone, Copy, Debug)]
pub struct ShardWrites<'a> {
    /// Writes per second across all vaults of the shard; 0 if unknown.
    pub total: u64,
    /// Writes per second of the shard's busiest vaults. The remaining load is assumed to be spread evenly.
    pub busiest: &'a [(VaultRef, u64)],
}

/// Selects vaults that carry about `1 / parts` of the shard's writes, busiest first. If there are no writes, or one
/// vault has all of them, it selects `1 / parts` of the vaults instead. The result is in the order of `vaults` and
/// never contains all of them.
pub fn choose_share(vaults: &[VaultRef], writes: ShardWrites<'_>, parts: u32) -> Vec<VaultRef> {
    assert!(parts >= 2, "a shard must be split into at least two parts");
    let present: BTreeSet<VaultRef> = vaults.iter().copied().collect();
    let busiest = writes.busiest.iter().copied();
    let busiest: BTreeMap<VaultRef, u64> =
        busiest.filter(|(vault, writes)| *writes > 0 && present.contains(vault)).collect();
    let others = present.len() - busiest.len();
    let known = busiest.values().fold(0_u64, |sum, writes| sum.saturating_add(*writes));
    let total = if others == 0 { known } else { known.max(writes.total) };
    let mut wanted = total / u64::from(parts);
    let mut by_writes: Vec<(VaultRef, u64)> =
        busiest.iter().map(|(vault, writes)| (*vault, *writes)).collect();
    by_writes.sort_by_key(|(_, writes)| std::cmp::Reverse(*writes));
    let mut chosen = BTreeSet::new();
    for (vault, writes) in by_writes {
        // Select the vault if that brings the sum closer to the target.
        if writes.saturating_sub(wanted) < wanted {
            chosen.insert(vault);
            wanted = wanted.saturating_sub(writes);
        }
    }
    let rest: Vec<VaultRef> =
        present.iter().copied().filter(|vault| !busiest.contains_key(vault)).collect();
    // The divisor is zero if the remaining vaults have no writes.
    let count = (rest.len() as u128 * u128::from(wanted)).checked_div(u128::from(total - known));
    let count = count.map_or(0, |count| usize::try_from(count).unwrap_or(usize::MAX));
    chosen.extend(pick_evenly_spaced(&rest, count.min(rest.len())));
    if chosen.is_empty() {
        chosen.extend(pick_evenly_spaced(vaults, vaults.len() / parts as usize));
    }
    vaults.iter().copied().filter(|vault| chosen.contains(vault)).collect()
}

/// Picks `count` evenly spaced vaults, so that old and new vaults of every namespace are represented.
fn pick_evenly_spaced(vaults: &[VaultRef], count: usize) -> impl Iterator<Item = VaultRef> {
    let before = move |place: usize| place * count / vaults.len();
    let places = (0..vaults.len()).filter(move |place| before(*place) < before(place + 1));
    places.map(|place| vaults[place])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vaults(count: u64) -> Vec<VaultRef> {
        (1..=count).map(|vault| VaultRef::new(1, vault)).collect()
    }

    /// The IDs selected from `count` vaults, the first of which have the write rates in `busiest`.
    fn chosen(count: u64, total: u64, busiest: &[u64], parts: u32) -> Vec<u64> {
        let vaults = vaults(count);
        let busiest: Vec<(VaultRef, u64)> =
            vaults.iter().copied().zip(busiest.iter().copied()).collect();
        let chosen = choose_share(&vaults, ShardWrites { total, busiest: &busiest }, parts);
        chosen.iter().map(|vault| vault.vault.0).collect()
    }

    #[test]
    fn share_takes_busiest_vaults_first() {
        assert_eq!(chosen(2, 100, &[50, 50], 2), [1]);
        assert_eq!(chosen(9, 100, &[10, 49, 41], 2), [2], "the idle ones stay");
        assert_eq!(chosen(4, 100, &[25, 25, 25, 25], 2), [1, 2]);
        assert_eq!(chosen(4, 100, &[40, 10, 30, 20], 2), [1, 2]);
        assert_eq!(chosen(6, 90, &[30, 30, 30], 3), [1]);
        assert_eq!(
            chosen(2, 100, &[90, 10], 2),
            [1],
            "moving only the busy vault is the best split"
        );
    }

    #[test]
    fn share_treats_unmeasured_vaults_equally() {
        assert_eq!(chosen(5, 0, &[], 2), [3, 5]);
        assert_eq!(chosen(10, 1000, &[], 5), [5, 10]);
        // Vault 1 has a load of 20. Half of the total needs 30 of the remaining 80, or 7 of the 20 unmeasured vaults.
        assert_eq!(chosen(21, 100, &[20], 2).len(), 1 + 7);
    }

    #[test]
    fn share_falls_back_to_count_if_one_vault_has_all_writes() {
        assert_eq!(chosen(5, 100, &[100], 2), [3, 5]);
        assert_eq!(chosen(1, 100, &[100], 2), [0; 0]);
        assert_eq!(chosen(0, 100, &[], 2), [0; 0]);
    }

    #[test]
    fn share_is_balanced_unless_one_vault_dominates() {
        let mut seed = 1_u64;
        let mut draw = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % below
        };
        for _ in 0..10_000 {
            let count = 2 + draw(9);
            let busiest: Vec<u64> = (0..count).map(|_| 1 + draw(1000)).collect();
            let total: u64 = busiest.iter().sum();
            let chosen = chosen(count, total, &busiest, 2);
            assert!(!chosen.is_empty() && (chosen.len() as u64) < count, "{busiest:?}: {chosen:?}");
            let share: u64 = chosen.iter().map(|vault| busiest[*vault as usize - 1]).sum();
            let is_even = total / 4 <= share && share <= total - total / 4;
            let most = busiest.iter().max().expect("there are vaults");
            assert!(is_even || most * 4 > total * 3, "{busiest:?}: {chosen:?}");
        }
    }

    #[test]
    fn share_tolerates_inconsistent_rates() {
        let vaults = vaults(3);
        let busiest = [(vaults[0], u64::MAX), (vaults[0], 1), (vaults[1], u64::MAX)];
        let foreign = [(VaultRef::new(9, 9), 7)];
        let nearly_all = [(vaults[0], u64::MAX - 1)];
        for (total, busiest) in [
            (1, &busiest[..]),
            (u64::MAX, &foreign[..]),
            (0, &foreign[..]),
            (u64::MAX, &nearly_all[..]),
        ] {
            let chosen = choose_share(&vaults, ShardWrites { total, busiest }, 2);
            assert!(chosen.len() < 3, "{chosen:?}");
        }
    }
}
