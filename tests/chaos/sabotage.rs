//! Enables deliberate bugs in the servers to show that the checkers detect them.
//!
//! The bugs are: acknowledging a write that is only in process memory, acknowledging a write before fsync, serving a
//! read from any replica, and serving a read without confirming leadership. SIGKILL does not drop the page cache, so
//! the first bug withholds rows from the operating system, and the second needs power cuts. Each must cause a violation
//! of the expected kind; otherwise a passing chaos test would prove nothing.

use std::time::Duration;

use super::disk::Disk;
use super::mixes::{Kind, Mix};
use super::report::show;
use super::round::{Plan, cluster_for, run};

/// Acknowledges rows that are not written to the log on disk yet.
const EARLY_ACK: &str = "sabotage::early_ack";
/// Acknowledges rows that the disk may still lose.
const UNSYNCED_ACK: &str = "sabotage::unsynced_ack";
/// Serves linearizable reads from the local state of any node.
const STALE_READ: &str = "sabotage::stale_read";
/// Serves linearizable reads from the local state of any node that considers itself the leader.
const NO_BARRIER: &str = "sabotage::no_barrier";
/// How long faults are injected in a round. Most bugs are detected after the first fault.
const TIME: Duration = Duration::from_secs(3);
/// Number of rounds within which a bug must be detected.
const ROUNDS_MAX: u64 = 12;

/// Kills all nodes simultaneously, which loses data that none of them has written.
static KILLS_OF_ALL: Mix =
    Mix { name: "sabotaged-kills", kinds: &[(Kind::KillAll, 1)], overlaps: false };
/// Cuts power to all nodes simultaneously, which loses data that none of them has synced.
static POWER_CUTS: Mix =
    Mix { name: "sabotaged-power", kinds: &[(Kind::PowerCut, 1)], overlaps: false };
/// One node falls behind for a while and serves reads.
static CUTS: Mix = Mix {
    name: "sabotaged-cuts",
    kinds: &[(Kind::Isolate, 2), (Kind::Deafen, 1)],
    overlaps: false,
};

/// A frozen leader resumes as if it still led.
static PAUSES: Mix = Mix { name: "sabotaged-pauses", kinds: &[(Kind::Pause, 1)], overlaps: false };

/// Violation texts that indicate the loss of an acknowledged write. If replicas then diverge permanently, the chains
/// cannot be read back, and only the reads that missed the write reveal it.
const LOST: &[&str] = &["lost write", "not linearizable"];
const STALE: &[&str] = &["not linearizable"];

/// Runs rounds with a bug enabled until one reports a violation that contains one of `words`. Detection depends on a
/// well-timed read, so it may take several rounds. Each round gets a new cluster, because the bug may leave the
/// previous one unusable.
async fn assert_noticed(point: &'static str, mix: &'static Mix, words: &[&str]) {
    for seed in 1..=ROUNDS_MAX {
        let mut nodes = cluster_for(mix).await;
        let plan = Plan { mix, seed, time: Some(TIME), sabotage: Some(point) };
        let report = run(&mut nodes, plan).await;
        let violations = &report.records.violations;
        let (found, mut all) = (violations.len(), violations.iter());
        if let Some(violation) =
            all.find(|reported| words.iter().any(|words| reported.contains(words)))
        {
            let first_line = violation.lines().next().unwrap_or_default();
            return show(format_args!("detected {point}, {found} violations: {first_line}"));
        }
        show(&report);
    }
    panic!("bug not detected: no violation in {ROUNDS_MAX} rounds contains {words:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn checker_detects_ack_before_write() {
    assert_noticed(EARLY_ACK, &KILLS_OF_ALL, LOST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn checker_detects_ack_before_fsync() {
    if let Some(why) = Disk::missing() {
        return ledger_test_support::skip("chaos with full disks and power cuts", why);
    }
    assert_noticed(UNSYNCED_ACK, &POWER_CUTS, LOST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn checker_detects_stale_read() {
    assert_noticed(STALE_READ, &CUTS, STALE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn checker_detects_read_without_quorum_check() {
    assert_noticed(NO_BARRIER, &PAUSES, STALE).await;
}
