//! Entry points of the chaos tests: one round with every kind of fault, and the soak test behind `cargo xtask chaos`.
//!
//! A failed round saves its report and prints the path.

use std::time::{Duration, Instant};

use super::mixes::Mix;
use super::nodes::Nodes;
use super::report::{Report, show};
use super::round::{Plan, cluster_for, run};

/// Duration of faults in a soak round.
const SOAK_ROUND: Duration = Duration::from_secs(45);
/// Soak rounds on one cluster before a new one is started.
const ROUNDS_PER_CLUSTER: u32 = 8;
/// Environment variables that configure a soak.
const MIX_VARIABLE: &str = "LEDGER_CHAOS_MIX";
const MINUTES_VARIABLE: &str = "LEDGER_CHAOS_MINUTES";
const SEED_VARIABLE: &str = "LEDGER_CHAOS_SEED";

/// The seed of a run: from the environment, or random.
pub(crate) fn seed() -> u64 {
    match std::env::var(SEED_VARIABLE) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{SEED_VARIABLE} must be a number")),
        Err(_) => rand::random(),
    }
}

/// Runs a round and fails if it has any violation; prints where the report is.
pub(crate) async fn must_hold(
    nodes: &mut Nodes,
    mix: &'static Mix,
    seed: u64,
    time: Option<Duration>,
) -> Report {
    let plan = Plan { mix, seed, time, sabotage: None };
    let report = run(nodes, plan).await;
    must_be_clean(&report, nodes);
    report
}

/// Prints a report. If it has violations, saves it and panics with its path.
pub(crate) fn must_be_clean(report: &Report, nodes: &Nodes) {
    show(report);
    let count = report.records.violations.len();
    if count > 0 {
        let kept = report.keep(&nodes.log_files());
        panic!("{count} violations; report saved in {}", kept.display());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn cluster_survives_every_fault_kind() {
    // The elastic mix waits up to minutes for replicas to move, so it runs only in soak tests.
    let all = Mix::by_name("all").expect("it is in the table");
    let mut nodes = cluster_for(all).await;
    nodes.assert_partitions_take_effect().await;
    let report = must_hold(&mut nodes, all, seed(), None).await;
    let possible = all.kinds.iter().filter(|(kind, _)| nodes.has_disks() || !kind.needs_disk());
    assert_eq!(report.faults.len(), possible.count(), "{:?}", report.faults);
}

/// Duration and mix come from the environment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs for as many minutes as `cargo xtask chaos` asks for"]
async fn soak() {
    let setting = |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
    let name = setting(MIX_VARIABLE);
    let mix = Mix::by_name(&name).unwrap_or_else(|| panic!("unknown mix {name}"));
    let minutes: u32 = setting(MINUTES_VARIABLE).parse().expect("minutes are a number");
    let (begun, time) = (Instant::now(), Duration::from_secs(60) * minutes);
    let first_seed = seed();
    let mut round = 0;
    while begun.elapsed() < time {
        let mut nodes = cluster_for(mix).await;
        for _ in 0..ROUNDS_PER_CLUSTER {
            let left = time.saturating_sub(begun.elapsed());
            if left.is_zero() {
                break;
            }
            let seed = first_seed.wrapping_add(round);
            must_hold(&mut nodes, mix, seed, Some(SOAK_ROUND.min(left))).await;
            round += 1;
        }
    }
    show(format_args!("{round} rounds of {name} without a violation in {:.0?}", begun.elapsed()));
}
