//! A per-holder quota on the concurrent use of a resource.
//!
//! Usage is reserved with a guard and released when the guard is dropped, so a cancelled request cannot leak it.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;

type Holdings<K> = Arc<Mutex<HashMap<K, usize>>>;

/// Usage per holder. Cheap to clone; clones share the counts.
#[derive(Clone, Debug)]
pub struct Shares<K> {
    held: Holdings<K>,
}

impl<K> Default for Shares<K> {
    fn default() -> Shares<K> {
        Shares { held: Arc::default() }
    }
}

impl<K: Copy + Eq + Hash> Shares<K> {
    /// Adds to a holder's usage, unless it would then exceed `max`. A holder without usage gets any amount, so that a
    /// single request above the limit can still proceed, alone.
    pub fn take(&self, holder: K, amount: usize, max: usize) -> Option<Share<K>> {
        let mut held = self.held.lock();
        let has = held.get(&holder).copied().unwrap_or(0);
        let sum = has.saturating_add(amount);
        if has > 0 && sum > max {
            return None;
        }
        held.insert(holder, sum);
        Some(Share { held: self.held.clone(), holder, amount })
    }
}

/// Part of a holder's usage, released on drop. The last share removes the holder's entry: requests choose the keys, so
/// the map would otherwise grow without bound.
#[derive(Debug)]
pub struct Share<K: Copy + Eq + Hash> {
    held: Holdings<K>,
    holder: K,
    amount: usize,
}

impl<K: Copy + Eq + Hash> Drop for Share<K> {
    fn drop(&mut self) {
        let mut held = self.held.lock();
        let Some(has) = held.get_mut(&self.holder) else { return };
        *has = has.saturating_sub(self.amount);
        if *has == 0 {
            held.remove(&self.holder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_per_holder_and_removes_idle_holders() {
        let shares = Shares::default();
        let first = shares.take(1, 6, 10).expect("the holder has no usage");
        let second = shares.take(1, 4, 10).expect("exactly at the limit");
        assert!(shares.take(1, 1, 10).is_none());
        let other = shares.take(2, 1, 10).expect("holders are independent");
        drop(first);
        assert!(shares.take(1, 6, 10).is_some());
        drop((second, other));
        assert!(shares.held.lock().is_empty());
    }

    #[test]
    fn quota_admits_oversized_request_when_idle() {
        let shares = Shares::default();
        let large = shares.take(1, 100, 10).expect("the holder is idle");
        assert!(shares.take(1, 1, 10).is_none());
        drop(large);
        let _small = shares.take(1, 1, 10).expect("the quota is free again");
        assert!(shares.take(1, 100, 10).is_none(), "an oversized request needs an idle holder");
    }
}
