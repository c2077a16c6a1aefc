//! Servers that are made to lie, to show that the checkers notice.
//!
//! Owns the lies: a write acknowledged while it is only in process memory, one acknowledged before the sync, a read
//! that waits for nothing, and a leader that does not check whether it still leads. SIGKILL does not lose the page
//! cache, so the first lie keeps rows from the operating system, and the second needs power cuts. Each must cause a
//! violation of its kind, or the other tests here are worth nothing.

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
/// Serves linearizable reads from the local state of a node that leads or believes that it does.
const NO_BARRIER: &str = "sabotage::no_barrier";
/// How long faults are injected in a round: most lies are noticed after the first fault.
const TIME: Duration = Duration::from_secs(3);
/// Number of rounds within which a lie must be detected.
const ROUNDS_MAX: u64 = 12;

/// All nodes are killed at once: what none of them has written is gone.
static KILLS_OF_ALL: Mix =
    Mix { name: "sabotaged-kills", kinds: &[(Kind::KillAll, 1)], overlaps: false };
/// All nodes lose power at once: what none of them has synced is gone.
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

/// Signs of an acknowledged write that was lost. If replicas then disagree forever, no chain can be read back from all
/// of them, and only the reads that missed the write show it.
const LOST: &[&str] = &["lost write", "not linearizable"];
const STALE: &[&str] = &["not linearizable"];

/// Runs rounds with a lie until one has a violation that contains one of these words. A round needs one wrong read,
/// which happens by chance, so there may be several rounds; the last one must detect it. Each has its own cluster,
/// because a lie may leave one that cannot continue.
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
            return show(format_args!("{point} is noticed, {found} violations: {first_line}"));
        }
        show(&report);
    }
    panic!("nobody noticed: no violation of {ROUNDS_MAX} rounds says {words:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn an_acknowledgement_before_the_disk_is_noticed() {
    assert_noticed(EARLY_ACK, &KILLS_OF_ALL, LOST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn an_acknowledgement_before_the_sync_is_noticed() {
    if let Some(why) = Disk::missing() {
        return ledger_test_support::skip("chaos with full disks and power cuts", why);
    }
    assert_noticed(UNSYNCED_ACK, &POWER_CUTS, LOST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn a_stale_read_is_noticed() {
    assert_noticed(STALE_READ, &CUTS, STALE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn a_leader_that_asks_nobody_before_it_reads_is_noticed() {
    assert_noticed(NO_BARRIER, &PAUSES, STALE).await;
}
