//! `cluster-status`: reports cluster health, unhealthy nodes and shards, and which nodes are safe to stop.

use std::time::{Duration, Instant};

use clap::Args;
use indicatif::ProgressBar;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::Severity;
use crate::output::{self, Format, bytes_text};
use crate::status::{ClusterStatus, Node, Shard, exit_with};
use crate::{stdio, time};

const NODE_COLUMNS: &[&str] =
    &["node", "state", "leaders", "replicas", "max lag", "disk", "version"];
const SHARD_COLUMNS: &[&str] = &["shard", "leader", "voters", "problem"];
/// Poll interval of `--wait-healthy`.
const WAIT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub(crate) struct ClusterStatusOptions {
    /// Wait up to this long for the cluster to become healthy, such as 5m.
    #[arg(long, value_name = "DURATION", value_parser = time::duration)]
    wait_healthy: Option<Duration>,
}

/// Prints a one-line summary, all nodes, and the shards that have a problem.
pub(crate) async fn run(
    options: &ClusterStatusOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let status = match options.wait_healthy {
        Some(time_max) => wait_healthy(global, time_max).await?,
        None => ClusterStatus::query(global).await?.1,
    };
    match global.format() {
        Format::Json => output::document(&status),
        Format::Table => show(&status),
    }
    exit_with(status.severity)
}

/// Polls until the cluster is healthy or the timeout expires. Fails if no node responds to the last poll.
async fn wait_healthy(
    global: &GlobalOptions,
    time_max: Duration,
) -> Result<ClusterStatus, Failure> {
    let begun = Instant::now();
    // The spinner is hidden unless standard error is a terminal.
    let progress = ProgressBar::new_spinner();
    loop {
        let reply = ClusterStatus::query(global).await.map(|(_, status)| status);
        let is_healthy = reply.as_ref().is_ok_and(|status| status.severity == Severity::Fine);
        if is_healthy || begun.elapsed() >= time_max {
            progress.finish_and_clear();
            return reply;
        }
        progress.set_message(match &reply {
            Ok(status) => status.summary.clone(),
            Err(failure) => failure.message().to_owned(),
        });
        progress.tick();
        tokio::time::sleep(WAIT_INTERVAL).await;
    }
}

fn show(status: &ClusterStatus) {
    stdio::line(&[&status.summary]);
    output::table(NODE_COLUMNS, status.nodes.iter().map(node_row).collect());
    let problems: Vec<Vec<String>> = status.shards.iter().filter_map(problem_row).collect();
    if !problems.is_empty() {
        output::table(SHARD_COLUMNS, problems);
    }
    if let Some(advice) = quorum_advice(status) {
        stdio::line(&[advice]);
    }
    for node in &status.nodes {
        for reason in node.process.iter().flat_map(|process| &process.not_ready) {
            stdio::line(&[format!("node {} is not ready: {reason}", node.name)]);
        }
    }
    status.waits.iter().for_each(|wait| stdio::line(&[wait.text()]));
}

fn node_row(node: &Node) -> Vec<String> {
    let unknown = || "?".to_owned();
    let lag = node.condition.as_ref().and_then(|condition| condition.lag_entries);
    let lag = lag.map_or_else(unknown, |entries| entries.to_string());
    let disk = node.disk.map_or_else(unknown, |disk| {
        let percent = u128::from(disk.used_bytes) * 100 / u128::from(disk.size_bytes);
        format!("{percent}% of {}", bytes_text(disk.size_bytes))
    });
    let (leaders, shards, version) = match &node.process {
        None => ("-".to_owned(), unknown(), unknown()),
        Some(process) => {
            (node.leaders.to_string(), node.shards.to_string(), process.version.clone())
        }
    };
    vec![node.name.clone(), node.state_text(), leaders, shards, lag, disk, version]
}

/// Returns the shard's row if it has a problem.
fn problem_row(shard: &Shard) -> Option<Vec<String>> {
    let problem = shard.condition.as_ref()?.problem.clone()?;
    let leader = shard.leader.clone().unwrap_or_else(|| "-".to_owned());
    let (current, target) = (shard.current_voters().join(","), shard.voters.join(","));
    let voters = if current == target { current } else { format!("{current} (target {target})") };
    Some(vec![shard.number.to_string(), leader, voters, problem])
}

/// The two remedies for quorum loss; `None` unless a shard has lost its quorum to unreachable nodes.
fn quorum_advice(status: &ClusterStatus) -> Option<String> {
    let nodes = status.nodes_missing_from_quorum();
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "to restore quorum, start the nodes listed under PROBLEM; if they are permanently lost, run \
             `ledger-admin recover-quorum --lost {}`",
            names.join(",")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::replies;

    #[test]
    fn node_row_shows_disk_usage_and_unreachable_node() {
        let mut responses = replies(3, &[3], &[&[1, 2, 3]]);
        let node = responses[0].status.as_mut().unwrap().node.as_mut().unwrap();
        (node.disk_size_bytes, node.disk_free_bytes) = (50 << 30, 44 << 30);
        let rows: Vec<Vec<String>> =
            ClusterStatus::from_responses(&responses).nodes.iter().map(node_row).collect();
        assert_eq!(rows[0], ["0", "ready", "0", "0", "0", "12% of 50.0 GiB", ""]);
        assert_eq!(rows[1][5], "?", "a disk that has not been measured");
        assert_eq!(rows[2].join(" "), "2 unreachable 35 s - ? ? ? ?");
        assert_eq!(rows[0].len(), NODE_COLUMNS.len());
    }

    #[test]
    fn shard_without_quorum_shows_current_voters_and_recovery_command() {
        let mut responses = replies(6, &[4, 5, 6], &[&[1, 2, 3], &[1, 2, 3], &[1, 4, 5]]);
        for status in responses.iter_mut().filter_map(|one| one.status.as_mut().ok()) {
            status.shards[1].voters_outgoing = vec![1, 4, 5];
        }
        let status = ClusterStatus::from_responses(&responses);
        let row = |shard: usize| problem_row(&status.shards[shard]).unwrap().join("|");
        assert_eq!(row(1), "1|-|0,3,4 (target 0,1,2)|start node 3 or 4");
        assert_eq!(row(2), "2|-|0,3,4|start node 3 or 4");
        let advice = quorum_advice(&status).unwrap();
        assert!(advice.ends_with("`ledger-admin recover-quorum --lost 3,4`"), "{advice}");
        let degraded = ClusterStatus::from_responses(&replies(3, &[3], &[&[1, 2, 3]]));
        assert_eq!(quorum_advice(&degraded), None);
    }
}
