//! `cluster-status`: reports cluster health, unhealthy nodes and shards, and which nodes are safe to stop.

use std::time::{Duration, Instant};

use clap::Args;
use indicatif::ProgressBar;
use ledger_proto::v1;
use serde_json::Value;

use super::status::bytes_text;
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::{ClusterHealth, NodeHealth, Severity, ShardHealth};
use crate::output::Format;
use crate::{names, output, stdio, survey};

const NODE_COLUMNS: &[&str] = &["node", "state", "leads", "replicas", "behind", "disk", "version"];
const SHARD_COLUMNS: &[&str] = &["shard", "leader", "voters", "problem"];
/// Poll interval of `--wait-healthy`.
const WAIT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub(crate) struct ClusterStatusOptions {
    /// Wait up to this long for the cluster to become healthy, such as 5m.
    #[arg(long, value_name = "TIME", value_parser = names::duration)]
    wait_healthy: Option<Duration>,
}

/// Prints a one-line summary, all nodes, and the shards that have a problem.
pub(crate) async fn run(
    options: &ClusterStatusOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let health = match options.wait_healthy {
        Some(time_max) => wait_healthy(global, time_max).await?,
        None => ask(global).await?,
    };
    match global.format() {
        Format::Json => output::document(&health.to_json()),
        Format::Table => show(&health),
    }
    exit_with(health.severity())
}

/// Maps a severity to the command's exit code. The details have already been printed.
pub(super) fn exit_with(severity: Severity) -> Result<(), Failure> {
    match severity {
        Severity::Fine => Ok(()),
        bad => Err(Failure::reported(bad as u8)),
    }
}

async fn ask(global: &GlobalOptions) -> Result<ClusterHealth, Failure> {
    Ok(ClusterHealth::of(&survey::query_all_nodes(global).await?.1))
}

/// Polls until the cluster is healthy or the timeout expires. Fails if no node responds to the last poll.
async fn wait_healthy(
    global: &GlobalOptions,
    time_max: Duration,
) -> Result<ClusterHealth, Failure> {
    let begun = Instant::now();
    // Draws nothing unless standard error is a terminal.
    let progress = ProgressBar::new_spinner();
    loop {
        let answer = ask(global).await;
        let is_healthy = answer.as_ref().is_ok_and(|health| health.severity() == Severity::Fine);
        if is_healthy || begun.elapsed() >= time_max {
            progress.finish_and_clear();
            return answer;
        }
        progress.set_message(match &answer {
            Ok(health) => health.headline(),
            Err(failure) => failure.message().to_owned(),
        });
        progress.tick();
        tokio::time::sleep(WAIT_INTERVAL).await;
    }
}

fn show(health: &ClusterHealth) {
    stdio::line(&[health.headline()]);
    let nodes = health.nodes.iter().map(node_row).collect();
    output::rows(Format::Table, NODE_COLUMNS, nodes, &Value::Null);
    let bad = health.shards.iter().filter(|shard| shard.problem.is_some());
    let bad: Vec<Vec<String>> = bad.map(shard_row).collect();
    if !bad.is_empty() {
        output::rows(Format::Table, SHARD_COLUMNS, bad, &Value::Null);
    }
    for node in &health.nodes {
        for reason in node.summary.iter().flat_map(|summary| &summary.not_ready) {
            stdio::line(&[format!("node {} is not ready: {reason}", node.name)]);
        }
    }
}

fn node_row(node: &NodeHealth) -> Vec<String> {
    let unknown = || "?".to_owned();
    let behind = node.behind.map_or_else(unknown, |entries| entries.to_string());
    let row = match &node.summary {
        None => ["-".to_owned(), unknown(), behind, unknown(), unknown()],
        Some(summary) => [
            summary.leaders_count.to_string(),
            summary.groups_count.to_string(),
            behind,
            disk(summary),
            summary.version.clone(),
        ],
    };
    [vec![node.name.clone(), node.state()], row.to_vec()].concat()
}

fn disk(summary: &v1::NodeSummary) -> String {
    let size = summary.disk_size_bytes;
    let used = size.saturating_sub(summary.disk_free_bytes);
    match u128::from(used).saturating_mul(100).checked_div(u128::from(size)) {
        Some(percent) => format!("{percent}% of {}", bytes_text(size)),
        None => "?".to_owned(),
    }
}

fn shard_row(shard: &ShardHealth) -> Vec<String> {
    vec![
        shard.number.to_string(),
        shard.leader.clone().unwrap_or_else(|| "-".to_owned()),
        shard.voters.join(","),
        shard.problem.clone().unwrap_or_default(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::answers;

    #[test]
    fn node_row_shows_unreachable_node() {
        let health = ClusterHealth::of(&answers(3, &[3], &[&[1, 2, 3]]));
        let rows: Vec<String> = health.nodes.iter().map(|node| node_row(node).join(" ")).collect();
        assert_eq!(rows[2], "2 unreachable 35 s - ? ? ? ?");
        assert!(rows[0].starts_with("0 ready "), "{rows:?}");
        assert_eq!(node_row(&health.nodes[0]).len(), NODE_COLUMNS.len());
        assert_eq!(shard_row(&health.shards[0]).len(), SHARD_COLUMNS.len());
    }

    #[test]
    fn disk_usage_is_shown_in_percent() {
        let disk = |size, free| {
            disk(&v1::NodeSummary {
                disk_size_bytes: size,
                disk_free_bytes: free,
                ..Default::default()
            })
        };
        assert_eq!(disk(50 << 30, 44 << 30), "12% of 50.0 GiB");
        assert_eq!(disk(0, 0), "?");
    }
}
