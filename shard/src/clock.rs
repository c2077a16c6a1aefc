//! Time sources: the system clocks, clock skew detection against peers, and per-thread scheduler wait time.
//!
//! The process has a single [`ClusterClock`]. This module never adjusts a clock: when the local clock is skewed,
//! callers move work off this node. The core must not call it, and takes the time as an argument instead.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ledger_shard_core::clocks::ClusterClock;
use ledger_shard_core::effects::Now;
use ledger_types::NodeId;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

/// A source of time.
pub trait Clock: Send + Sync {
    /// The current monotonic and wall clock time.
    fn now(&self) -> Now;

    /// The monotonic part of [`Clock::now`], for deadlines. Must not take a lock: every request calls it, and so does
    /// the driver's thread, which would stall if a request were descheduled while holding the lock.
    fn monotonic_ms(&self) -> u64;
}

/// The system clocks, which always count as agreed. The monotonic clock keeps running during suspend, so a resumed node
/// sees how much time has passed.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

#[cfg(target_os = "linux")]
const MONOTONIC: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const MONOTONIC: ClockId = ClockId::Monotonic;

impl Clock for SystemClock {
    fn now(&self) -> Now {
        let monotonic_ms = self.monotonic_ms();
        Now { monotonic_ms, wall_ns: wall_clock_ns(), is_agreed: true, is_guess: false }
    }

    fn monotonic_ms(&self) -> u64 {
        let since_boot = clock_gettime(MONOTONIC);
        let milliseconds = since_boot.tv_sec * 1000 + since_boot.tv_nsec / 1_000_000;
        u64::try_from(milliseconds).unwrap_or(0)
    }
}

/// The system wall clock in Unix nanoseconds. A serving node reads the wall clock only through this function.
pub fn wall_clock_ns() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let nanoseconds = u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX);
    #[cfg(feature = "failpoints")]
    let nanoseconds = nanoseconds.saturating_add_signed(wall_clock_step_ms() * 1_000_000);
    nanoseconds
}

/// The wall clock offset injected by a test, in milliseconds.
#[cfg(feature = "failpoints")]
fn wall_clock_step_ms() -> i64 {
    fail::fail_point!("clock::wall_step_ms", |step| {
        step.and_then(|step| step.parse().ok()).expect("a step in milliseconds")
    });
    0
}

/// How long a majority's agreement with the local clock is cached. Every driver step reads the time.
const COMPARISON_INTERVAL_MS: u64 = 100;
/// Tolerance for the monotonic clock's millisecond resolution.
const COARSENESS_NS: u64 = 2_000_000;

#[derive(Debug)]
struct ComparedClock {
    cluster: ClusterClock,
    /// The time at which a majority last agreed with this node's clock.
    agreed: Option<Now>,
}

impl ComparedClock {
    /// True if the local time `own` needs no comparison: a majority agreed recently, and the wall clock has not jumped
    /// since.
    fn is_recently_agreed(&self, own: Now) -> bool {
        self.agreed.is_some_and(|agreed| {
            let passed_ms = own.monotonic_ms.saturating_sub(agreed.monotonic_ms);
            let expected_ns = agreed.wall_ns + passed_ms * 1_000_000;
            passed_ms < COMPARISON_INTERVAL_MS && own.wall_ns.abs_diff(expected_ns) < COARSENESS_NS
        })
    }
}

/// The clock of this node, compared with those of its peers.
#[derive(Debug)]
pub struct PeerClocks {
    clock: Mutex<ComparedClock>,
    is_off: AtomicBool,
}

impl PeerClocks {
    /// Starts with no readings from peers. `members` is the replication factor.
    pub fn new(members: usize) -> PeerClocks {
        let clock = ComparedClock { cluster: ClusterClock::new(members), agreed: None };
        PeerClocks { clock: Mutex::new(clock), is_off: AtomicBool::new(false) }
    }

    /// Sets the replication factor.
    pub fn set_members(&self, members: usize) {
        self.clock.lock().cluster.set_members(members);
    }

    /// Drops the readings of nodes that left the cluster.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.clock.lock().cluster.retain(is_member);
    }

    /// Records that a peer's clock read `peer_wall_ns` in a response that arrived just now, `round_trip_ns` after the
    /// request. The reading is 0 if the peer does not report one.
    pub fn note(&self, node: NodeId, peer_wall_ns: u64, round_trip_ns: u64) {
        let now = SystemClock.now();
        self.clock.lock().cluster.note(node, peer_wall_ns, round_trip_ns, now);
    }

    /// Clock skew of each recently seen peer, in seconds ahead of the local clock.
    pub fn skews(&self) -> Vec<(NodeId, f64)> {
        let skews = self.clock.lock().cluster.skews_ns(SystemClock.now());
        skews.into_iter().map(|(node, skew_ns)| (node, skew_ns as f64 / 1e9)).collect()
    }

    /// Re-evaluates whether the local clock is skewed: see [`ClusterClock::evaluate`].
    pub fn evaluate(&self, max: Duration) -> bool {
        let max_ns = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
        let is_off = self.clock.lock().cluster.evaluate(max_ns, SystemClock.now());
        self.is_off.store(is_off, Ordering::Relaxed);
        is_off
    }

    /// True if the last evaluation found the local clock skewed.
    pub fn is_off(&self) -> bool {
        self.is_off.load(Ordering::Relaxed)
    }

    /// The time in Unix nanoseconds, for irreversible decisions: `None` unless a majority of clocks agrees on it and
    /// the local clock is not skewed.
    pub fn agreed_ns(&self) -> Option<u64> {
        let mut clock = self.clock.lock();
        clock.cluster.agreed_ns(SystemClock.now())
    }
}

/// The time used to stamp proposed entries and to check reads.
impl Clock for PeerClocks {
    fn now(&self) -> Now {
        // Read under the lock, so that callers get times in the order in which they took the lock.
        let mut clock = self.clock.lock();
        let own = SystemClock.now();
        if clock.is_recently_agreed(own) {
            return own;
        }
        let now = clock.cluster.time(own);
        clock.agreed = (now == own).then_some(now);
        now
    }

    fn monotonic_ms(&self) -> u64 {
        SystemClock.monotonic_ms()
    }
}

thread_local! {
    static SCHEDULE: Option<File> = File::open("/proc/thread-self/schedstat").ok();
}

/// Total nanoseconds that the calling thread was runnable but not running, because of CPU contention or cgroup
/// throttling. Zero if the OS does not report this.
pub(crate) fn cpu_wait_ns() -> u64 {
    let mut text = [0; 64];
    let read = |file: &File| file.read_at(&mut text, 0).ok();
    let length = SCHEDULE.with(|file| file.as_ref().and_then(read)).unwrap_or(0);
    // The fields are run time, run queue wait time and number of timeslices.
    let text = str::from_utf8(&text[..length]).unwrap_or_default();
    text.split_whitespace().nth(1).and_then(|waited| waited.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Instant;

    use super::*;

    #[test]
    fn agreed_time_requires_majority_of_clocks() {
        let wall_ns = |ahead: Duration| SystemClock.now().wall_ns + ahead.as_nanos() as u64;
        let day = Duration::from_secs(86_400);
        let clocks = PeerClocks::new(3);
        assert_eq!(clocks.agreed_ns(), None, "no peer has reported its time");
        clocks.note(NodeId(1), wall_ns(day), 0);
        assert_eq!(clocks.agreed_ns(), None, "one of two is wrong");
        clocks.note(NodeId(2), wall_ns(day), 0);
        let agreed_ns = clocks.now().wall_ns;
        assert!(agreed_ns > wall_ns(day / 2), "both peers agree");
        assert!(clocks.evaluate(Duration::from_secs(1)) && clocks.is_off());
        assert_eq!(clocks.agreed_ns(), None, "the local clock is known to be skewed");
        let right = PeerClocks::new(3);
        right.note(NodeId(1), wall_ns(Duration::ZERO), 0);
        assert!(right.agreed_ns().is_some());
        assert!(PeerClocks::new(1).agreed_ns().is_some(), "a single node needs no peers");
        assert_eq!(clocks.skews().len(), 2);
    }

    #[test]
    fn clock_jump_invalidates_cached_agreement() {
        let at = |monotonic_ms, wall_ms: u64| Now {
            monotonic_ms,
            wall_ns: wall_ms * 1_000_000,
            is_agreed: true,
            is_guess: false,
        };
        let cluster = ClusterClock::new(1);
        let clock = ComparedClock { cluster, agreed: Some(at(5_000, 80_000)) };
        assert!(
            clock.is_recently_agreed(at(5_000, 80_000))
                && clock.is_recently_agreed(at(5_099, 80_098))
        );
        assert!(!clock.is_recently_agreed(at(5_100, 80_100)), "the cached agreement has expired");
        assert!(
            !clock.is_recently_agreed(at(5_010, 80_013))
                && !clock.is_recently_agreed(at(5_010, 80_007))
        );
        assert!(!ComparedClock { agreed: None, ..clock }.is_recently_agreed(at(5_000, 80_000)));
    }

    #[test]
    fn monotonic_time_does_not_take_the_lock() {
        let clocks = PeerClocks::new(3);
        let comparing = clocks.clock.lock();
        // This would deadlock if it took the lock.
        let set_ms = clocks.monotonic_ms();
        drop(comparing);
        assert!(clocks.now().monotonic_ms >= set_ms, "both are the same clock");
    }

    #[test]
    fn processor_wait_grows_under_contention() {
        if !std::path::Path::new("/proc/thread-self/schedstat").exists() {
            return ledger_test_support::skip("scheduler wait time", "the kernel has no schedstat");
        }
        let (is_over, before) = (AtomicBool::new(false), cpu_wait_ns());
        let busy = thread::available_parallelism().map_or(1, usize::from) + 1;
        thread::scope(|scope| {
            for _ in 0..busy {
                scope.spawn(|| {
                    while !is_over.load(Ordering::Relaxed) {
                        std::hint::spin_loop();
                    }
                });
            }
            // Each wait is a few milliseconds long.
            let begin = Instant::now();
            let has_waited = || cpu_wait_ns() >= before + 1_000_000;
            while !has_waited() && begin.elapsed() < Duration::from_secs(60) {}
            // Set before the assertion: after a panic, the scope would wait for the spinning threads forever.
            is_over.store(true, Ordering::Relaxed);
            assert!(has_waited(), "no scheduler wait time was reported");
        });
    }
}
