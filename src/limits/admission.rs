//! Per-namespace admission control: limits on operations per second, bytes in flight and concurrent historical reads.
//!
//! A request is never rejected after it was proposed. The operations of a forwarded request are not counted again,
//! because the node that received it from the client has counted them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ledger_shard::IN_FLIGHT_BYTES_MAX;
use ledger_types::NamespaceId;
use parking_lot::Mutex;

use super::historical_reads::{HistoricalReadLimiter, HistoricalReadPermit};
use super::quota::{Quota, QuotaGuard};
use super::token_bucket::{Rate, TokenBucket};

/// Maximum bytes of in-flight proposals per namespace. It is half of the node's limit, so that a single namespace
/// cannot block the others.
pub const NAMESPACE_IN_FLIGHT_BYTES_MAX: usize = IN_FLIGHT_BYTES_MAX / 2;
/// Burst size, expressed as time at the namespace's rate.
const BURST: Duration = Duration::from_secs(1);
/// Maximum number of buckets. Above it, full buckets are dropped, since they equal new ones.
const BUCKETS_MAX: usize = 10_000;

/// Limits what each namespace may use of this node.
#[derive(Debug)]
pub struct Admission {
    per_second: u64,
    buckets: Mutex<HashMap<NamespaceId, TokenBucket>>,
    rejected: AtomicU64,
    proposed: Quota<NamespaceId>,
    historical_reads: HistoricalReadLimiter,
}

impl Admission {
    /// Allows each namespace `per_second` operations per second, with a burst of the same size; 0 for no limit.
    pub fn new(per_second: u64) -> Admission {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Admission {
            per_second,
            buckets: Mutex::default(),
            rejected: AtomicU64::new(0),
            proposed: Quota::default(),
            historical_reads: HistoricalReadLimiter::new(processors),
        }
    }

    /// Counts a command as proposed until the returned guard is dropped. `None`: the namespace has too many bytes in
    /// flight.
    pub fn propose(&self, namespace: NamespaceId, bytes: usize) -> Option<QuotaGuard<NamespaceId>> {
        let guard = self.proposed.take(namespace, bytes, NAMESPACE_IN_FLIGHT_BYTES_MAX);
        self.count(guard.is_none());
        guard
    }

    /// Maximum concurrent historical reads per namespace.
    pub fn historical_reads_max(&self) -> usize {
        self.historical_reads.namespace_max()
    }

    /// Waits up to `wait_max` for a historical read permit. Returns `None` on timeout.
    pub async fn acquire_historical_read(
        &self,
        namespace: NamespaceId,
        wait_max: Duration,
    ) -> Option<HistoricalReadPermit> {
        let permit =
            tokio::time::timeout(wait_max, self.historical_reads.acquire(namespace)).await.ok();
        self.count(permit.is_none());
        permit
    }

    /// Returns the per-namespace rate limit in operations per second; 0 means unlimited.
    pub fn per_second(&self) -> u64 {
        self.per_second
    }

    /// Number of rejected requests.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Charges a request of `cost` operations, or returns how long to wait before a retry. A request larger than the
    /// bucket is admitted when the bucket is full.
    pub fn admit(&self, namespace: NamespaceId, cost: u64, now: Instant) -> Result<(), Duration> {
        let admitted = self.with_bucket(namespace, now, |bucket, rate| {
            bucket.try_take(rate, rate.time_for(cost), now)
        });
        let admitted = admitted.unwrap_or(Ok(()));
        self.count(admitted.is_err());
        admitted
    }

    /// Charges an operation that is accepted regardless, and returns how long to wait before accepting more.
    pub fn charge(&self, namespace: NamespaceId, cost: u64, now: Instant) -> Duration {
        let debt = self.with_bucket(namespace, now, |bucket, rate| {
            bucket.take(rate, rate.time_for(cost), now)
        });
        debt.unwrap_or_default()
    }

    /// Charges work by its duration, converted to operations at the namespace's rate limit. Returns how long to wait
    /// before accepting more work.
    pub fn charge_time(&self, namespace: NamespaceId, worked: Duration, now: Instant) -> Duration {
        let debt = self.with_bucket(namespace, now, |bucket, rate| bucket.take(rate, worked, now));
        debt.unwrap_or_default()
    }

    /// Rejects a namespace whose bucket is in debt, and returns the time until the debt is repaid.
    pub fn check_paid(&self, namespace: NamespaceId, now: Instant) -> Result<(), Duration> {
        let debt = self.charge(namespace, 0, now);
        self.count(!debt.is_zero());
        if debt.is_zero() { Ok(()) } else { Err(debt) }
    }

    fn count(&self, is_rejected: bool) {
        self.rejected.fetch_add(is_rejected.into(), Ordering::Relaxed);
    }

    /// Runs a closure on the namespace's token bucket. Returns `None` if there is no rate limit.
    fn with_bucket<T>(
        &self,
        namespace: NamespaceId,
        now: Instant,
        change: impl FnOnce(&mut TokenBucket, Rate) -> T,
    ) -> Option<T> {
        if self.per_second == 0 {
            return None;
        }
        let rate = Rate { per_second: self.per_second, burst: BURST };
        let mut buckets = self.buckets.lock();
        if buckets.len() >= BUCKETS_MAX && !buckets.contains_key(&namespace) {
            buckets.retain(|_, bucket| !bucket.is_full(now));
        }
        Some(change(buckets.entry(namespace).or_insert_with(|| TokenBucket::new(now)), rate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_allows_one_second_burst_per_namespace() {
        let (admission, mut now) = (Admission::new(100), Instant::now());
        let (one, other) = (NamespaceId(1), NamespaceId(2));
        assert_eq!(admission.admit(one, 60, now), Ok(()));
        assert_eq!(admission.admit(one, 60, now), Err(Duration::from_millis(200)));
        assert_eq!(admission.admit(other, 60, now), Ok(()), "each namespace has its own bucket");
        assert_eq!(admission.admit(one, 40, now), Ok(()), "rejected requests are not charged");
        now += Duration::from_millis(200);
        assert_eq!(admission.admit(one, 20, now), Ok(()));
        assert!(admission.admit(one, 1, now).is_err());
        now += Duration::from_secs(60);
        assert_eq!(admission.admit(one, 100, now), Ok(()), "the burst is capped at one second");
        assert!(admission.admit(one, 1, now).is_err());
        assert_eq!(admission.rejected(), 3);
    }

    #[test]
    fn rate_limit_admits_oversized_request_when_bucket_is_full() {
        let (admission, mut now) = (Admission::new(100), Instant::now());
        let one = NamespaceId(1);
        assert_eq!(admission.admit(one, 300, now), Ok(()));
        assert_eq!(admission.admit(one, 300, now), Err(Duration::from_secs(3)));
        now += Duration::from_millis(2_010);
        assert_eq!(admission.admit(one, 1, now), Ok(()));
        let waits = admission.charge(one, 100, now);
        assert!((0.9..1.1).contains(&waits.as_secs_f64()), "{waits:?}");
    }

    #[test]
    fn rate_limit_charges_work_by_elapsed_time() {
        let (admission, now) = (Admission::new(100), Instant::now());
        let one = NamespaceId(1);
        assert_eq!(admission.charge_time(one, Duration::from_millis(600), now), Duration::ZERO);
        assert_eq!(admission.check_paid(one, now), Ok(()));
        let waits = admission.charge_time(one, Duration::from_millis(900), now);
        assert!((0.49..0.51).contains(&waits.as_secs_f64()), "{waits:?}");
        assert_eq!(admission.check_paid(one, now), Err(waits));
        assert_eq!(admission.check_paid(one, now + waits), Ok(()));
        assert_eq!(
            admission.check_paid(NamespaceId(2), now),
            Ok(()),
            "namespaces are charged separately"
        );
    }

    #[test]
    fn in_flight_bytes_are_limited_per_namespace() {
        let (admission, max) = (Admission::new(0), NAMESPACE_IN_FLIGHT_BYTES_MAX);
        let (busy, calm) = (NamespaceId(1), NamespaceId(2));
        let first = admission.propose(busy, max - 10);
        assert!(first.is_some() && admission.propose(busy, 11).is_none());
        assert!(admission.propose(calm, max).is_some());
        assert_eq!(admission.rejected(), 1);
        drop(first);
        assert!(admission.propose(busy, 11).is_some());
    }

    #[tokio::test]
    async fn historical_read_timeout_is_rejected_and_counted() {
        let (admission, busy) = (Admission::new(0), NamespaceId(1));
        let mut running = Vec::new();
        for _ in 0..admission.historical_reads_max() {
            running.push(
                admission.acquire_historical_read(busy, Duration::from_secs(60)).await.unwrap(),
            );
        }
        assert!(admission.acquire_historical_read(busy, Duration::from_millis(1)).await.is_none());
        assert_eq!(admission.rejected(), 1);
        drop(running);
        assert!(admission.acquire_historical_read(busy, Duration::from_secs(60)).await.is_some());
        assert_eq!(admission.rejected(), 1);
    }

    #[test]
    fn buckets_are_skipped_without_rate_and_evicted_when_full() {
        let now = Instant::now();
        let free = Admission::new(0);
        assert_eq!(free.admit(NamespaceId(1), u64::MAX, now), Ok(()));
        assert_eq!(free.charge(NamespaceId(1), u64::MAX, now), Duration::ZERO);
        assert!(free.buckets.lock().is_empty());
        let admission = Admission::new(10);
        for namespace in 1..=BUCKETS_MAX as u64 {
            admission.admit(NamespaceId(namespace), 1, now).expect("the bucket is full");
        }
        let later = now + Duration::from_secs(5);
        admission.admit(NamespaceId(0), 1, later).expect("the bucket is full");
        assert_eq!(admission.buckets.lock().len(), 1);
    }
}
