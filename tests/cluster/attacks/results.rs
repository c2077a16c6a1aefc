//! Evaluates the effect of the attacks on the nodes and on an honest client.
//!
//! Defines the pass criteria of a run, and formats its row for `sim/FINDINGS.md`.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use prost_reflect::prost_types::Timestamp;

use super::MIB;

/// Differences of latencies below this are noise.
const TIME_FLOOR: Duration = Duration::from_millis(20);

#[derive(Clone, Debug)]
pub(crate) struct NodeResult {
    pub(crate) name: String,
    /// Peak memory before the attacks; `peak` is the value afterwards.
    pub(crate) peak_before: u64,
    pub(crate) peak: u64,
    pub(crate) is_restarted: bool,
}

/// Asserts that no node's peak memory grew by `growth_max` or more, and that none became unready or restarted.
pub(crate) fn assert_unharmed(nodes: &[NodeResult], not_ready: &BTreeSet<String>, growth_max: u64) {
    assert!(not_ready.is_empty(), "not ready during the attacks: {not_ready:?}");
    for node in nodes {
        assert!(!node.is_restarted, "node restarted: {node:?}");
        let grown = node.peak.saturating_sub(node.peak_before);
        assert!(grown < growth_max, "node {} grew by {} MiB", node.name, grown / MIB);
    }
}

/// The 99th percentiles of an honest client's latency.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latencies {
    pub(crate) quiet: Duration,
    pub(crate) during: Duration,
    /// The p99 latency after the attacks, measured from ten seconds after they end.
    pub(crate) after: Duration,
}

impl Latencies {
    /// Asserts that latency has recovered after the attacks.
    pub(crate) fn assert_recovered(&self) {
        assert!(self.after <= 2 * self.quiet.max(TIME_FLOOR), "{self:?}");
    }
}

/// Formats a run as a row of the table of long runs.
pub(crate) fn row(
    minutes: &str,
    latencies: Latencies,
    nodes: &[NodeResult],
    not_ready: &BTreeSet<String>,
) -> String {
    let today = Timestamp::from(SystemTime::now()).to_string();
    let today = today.split('T').next().unwrap_or_default();
    let memory = nodes.iter().map(|node| (node.peak / MIB).to_string());
    let memory = memory.collect::<Vec<_>>().join(", ");
    let Latencies { quiet, during, after } = latencies;
    let restarts = nodes.iter().filter(|node| node.is_restarted).count();
    format!(
        "| `cargo xtask hostile --minutes {minutes}`, {today} | peak memory of the nodes {memory} MiB; p99 of an honest \
         client {} ms quiet, {} ms during the attacks, {} ms ten seconds after them; nodes not ready: {}; \
         restarts: {restarts} |",
        quiet.as_millis(),
        during.as_millis(),
        after.as_millis(),
        not_ready.len(),
    )
}

#[test]
fn result_row_contains_all_figures() {
    let node = |number: u64, is_restarted| NodeResult {
        name: format!("n{number}"),
        peak_before: 90 * MIB,
        peak: number * 100 * MIB,
        is_restarted,
    };
    let [quiet, during, after] = [12, 340, 15].map(Duration::from_millis);
    let nodes = [node(1, false), node(2, true), node(3, false)];
    let row = row("10", Latencies { quiet, during, after }, &nodes, &["n2".to_owned()].into());
    let (run, result) = row.strip_prefix("| ").unwrap().split_once(" | ").unwrap();
    let today = run.strip_prefix("`cargo xtask hostile --minutes 10`, ").unwrap();
    assert!(today.len() == 10 && today.starts_with("20"), "{today}");
    assert_eq!(
        result,
        "peak memory of the nodes 100, 200, 300 MiB; p99 of an honest client 12 ms quiet, 340 ms during the attacks, \
         15 ms ten seconds after them; nodes not ready: 1; restarts: 1 |"
    );
}
