//! A per-holder quota on the concurrent use of a resource.
//!
//! Usage is reserved with a guard and released when the guard is dropped, so a cancelled request cannot leak it.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;

type Usage<K> = Arc<Mutex<HashMap<K, usize>>>;

/// Usage per holder. Cheap to clone; clones share the counts.
#[derive(Clone, Debug)]
pub struct Quota<K> {
    held: Usage<K>,
}

impl<K> Default for Quota<K> {
    fn default() -> Quota<K> {
        Quota { held: Arc::default() }
    }
}

impl<K: Copy + Eq + Hash> Quota<K> {
    /// Adds to a holder's usage, unless it would then exceed `max`. A holder without usage gets any amount, so that a
    /// single request above the limit can still proceed, alone.
    pub fn take(&self, holder: K, amount: usize, max: usize) -> Option<QuotaGuard<K>> {
        let mut held = self.held.lock();
        let has = held.get(&holder).copied().unwrap_or(0);
        let sum = has.saturating_add(amount);
        if has > 0 && sum > max {
            return None;
        }
        held.insert(holder, sum);
        Some(QuotaGuard { held: self.held.clone(), holder, amount })
    }
}

/// Part of a holder's usage, released on drop. The last guard removes the holder's entry: requests choose the keys, so
/// the map would otherwise grow without bound.
#[derive(Debug)]
pub struct QuotaGuard<K: Copy + Eq + Hash> {
    held: Usage<K>,
    holder: K,
    amount: usize,
}

impl<K: Copy + Eq + Hash> Drop for QuotaGuard<K> {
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
        let quota = Quota::default();
        let first = quota.take(1, 6, 10).expect("the holder has no usage");
        let second = quota.take(1, 4, 10).expect("exactly at the limit");
        assert!(quota.take(1, 1, 10).is_none());
        let other = quota.take(2, 1, 10).expect("holders are independent");
        drop(first);
        assert!(quota.take(1, 6, 10).is_some());
        drop((second, other));
        assert!(quota.held.lock().is_empty());
    }

    #[test]
    fn quota_admits_oversized_request_when_idle() {
        let quota = Quota::default();
        let large = quota.take(1, 100, 10).expect("the holder is idle");
        assert!(quota.take(1, 1, 10).is_none());
        drop(large);
        let _small = quota.take(1, 1, 10).expect("the quota is free again");
        assert!(quota.take(1, 100, 10).is_none(), "an oversized request needs an idle holder");
    }
}
