//! `node`: lists, drains and decommissions nodes.

mod wait_log;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use ledger_client::Client;
use ledger_proto::v1;
use ledger_types::NodeId;
use serde::Serialize;

use crate::args::{GlobalOptions, NoOptions, YesOption};
use crate::failure::Failure;
use crate::move_plan::show_plan;
use crate::output::{self, Format, bytes_text};
use crate::polling::{FAILURES_MAX, POLL_INTERVAL};
use crate::status::{ClusterStatus, Node, ReplicaCopy, Wait};
use crate::survey::{self, Replied};
use crate::{confirm, names, session, stdio};
use wait_log::WaitLog;

const COLUMNS: &[&str] =
    &["node id", "name", "state", "zone", "replicas", "leaders", "disk", "writes/s", "last seen"];
/// A node counts as unresponsive after this long without a report, as it does for the planner.
const REPORT_TIMEOUT_MS: u64 = 15_000;

commands! {
    NodeCommand {
        /// List the nodes, and what pending changes are waiting for or blocked by.
        ["ledger-cli node list"]
        List(NoOptions) => list,
        /// Move all replicas off the given nodes. The nodes remain cluster members.
        [
            "ledger-cli node drain 2 --wait",
            "ledger-cli node drain 2 --off",
        ]
        Drain(DrainOptions) => drain,
        /// Move all replicas off the given nodes, then remove the nodes from the cluster permanently.
        [
            "ledger-cli node decommission 3 4 --dry-run",
            "ledger-cli node decommission 3 4 --wait",
        ]
        Decommission(DecommissionOptions) => decommission,
    }
}

async fn list(_: &NoOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let probe = |client: Client| async move { client.list_nodes(false).await };
    match Box::pin(survey::query_leader(global, probe)).await? {
        Replied::Leader(listed) => {
            let nodes: Vec<Node> = listed.nodes.iter().map(Node::of_listed).collect();
            let waits: Vec<Wait> = listed.waits.iter().map(Wait::from_proto).collect();
            show(global.format(), &nodes, &waits, &listed.obstacles);
            if global.format() == Format::Table {
                waits.iter().for_each(|wait| stdio::line(&[wait.text()]));
                listed.obstacles.iter().for_each(|one| stdio::line(&[format!("blocked: {one}")]));
            }
            Ok(())
        }
        Replied::Others(error, responses) => {
            let status = ClusterStatus::from_responses(&responses);
            show(global.format(), &status.nodes, &[], &[status.fallback_warning(&error)]);
            status.exit_after_fallback(&error)
        }
    }
}

#[derive(Serialize)]
struct NodeList<'a> {
    nodes: &'a [Node],
    waits: &'a [Wait],
    blockers: &'a [String],
}

fn show(format: Format, nodes: &[Node], waits: &[Wait], blockers: &[String]) {
    output::rows(
        format,
        COLUMNS,
        nodes.iter().map(row).collect(),
        &NodeList { nodes, waits, blockers },
    );
}

fn row(node: &Node) -> Vec<String> {
    let disk = node
        .disk
        .map(|disk| format!("{} of {}", bytes_text(disk.used_bytes), bytes_text(disk.size_bytes)));
    let writes = node.membership.as_ref().map(|member| member.writes_per_second.to_string());
    vec![
        node.id.to_string(),
        node.name.clone(),
        node.state_text(),
        node.zone.clone(),
        node.shards.to_string(),
        node.leaders.to_string(),
        disk.unwrap_or_default(),
        writes.unwrap_or_else(|| "?".to_owned()),
        node.last_contact_ms
            .map_or_else(|| "not yet".to_owned(), |ms| format!("{} s ago", ms / 1_000)),
    ]
}

#[derive(Args, Debug)]
pub(crate) struct DrainOptions {
    /// Node names. Write id:3 for the node with ID 3, or zone:east for all nodes in a zone.
    #[arg(required = true)]
    nodes: Vec<String>,
    /// Cancel the drain, so that the nodes receive replicas again.
    #[arg(long, conflicts_with = "wait")]
    off: bool,
    /// Show the plan without changing anything.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Wait until the nodes have no replicas left.
    #[arg(long)]
    wait: bool,
}

async fn drain(options: &DrainOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let nodes = resolve(&client, &options.nodes).await?;
    if !options.off {
        await_failure_detection(&client, global).await?;
    }
    let plan = client.drain_nodes(&nodes, options.off, options.dry_run).await?;
    show_plan(global.format(), &plan);
    if options.wait { wait(&client, &nodes, global.format(), is_drained).await } else { Ok(()) }
}

/// True if the node has no replicas, and has deleted their data or cannot do so because it is unresponsive.
fn is_drained(node: &v1::OperatedNode) -> bool {
    let is_responsive = node.silent_ms.is_some_and(|ms| ms <= REPORT_TIMEOUT_MS);
    node.replicas == 0 && (node.replicas_leaving == 0 || !is_responsive)
}

fn progress_text(node: &v1::OperatedNode) -> String {
    match node.replicas {
        0 => format!("{}: all replicas have moved", node.name),
        count => format!("{}: {count} replicas left", node.name),
    }
}

#[derive(Args, Debug)]
pub(crate) struct DecommissionOptions {
    /// Node names. Write id:3 for the node with ID 3, or zone:east for all nodes in a zone. The safety checks consider
    /// all given nodes together.
    #[arg(required = true)]
    nodes: Vec<String>,
    /// Show the plan without changing anything.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Wait until the nodes have left the cluster.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    confirmation: YesOption,
}

async fn decommission(
    options: &DecommissionOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let nodes = resolve(&client, &options.nodes).await?;
    if !options.dry_run && !options.confirmation.yes {
        confirm::deletion(&format!("the membership and replicas of {}", options.nodes.join(", ")))?;
    }
    await_failure_detection(&client, global).await?;
    let plan = client.decommission_nodes(&nodes, options.dry_run).await?;
    show_plan(global.format(), &plan);
    match options.wait {
        // Nodes that have left are not listed.
        true => wait(&client, &nodes, global.format(), |_| false).await,
        false => Ok(()),
    }
}

/// If a shard seems to have no quorum, waits until the leader of `_system` knows whether its unreachable voters are up.
///
/// The leader counts a failed node as alive for [`REPORT_TIMEOUT_MS`], and would plan moves that cannot complete. The
/// decision stays with the leader, because the nodes may be unreachable only from this machine.
async fn await_failure_detection(client: &Client, global: &GlobalOptions) -> Result<(), Failure> {
    // The request itself reports a cluster that cannot be queried.
    let Ok((_, status)) = ClusterStatus::query(global).await else { return Ok(()) };
    let suspects: Vec<u64> =
        status.nodes_missing_from_quorum().iter().map(|node| node.id).collect();
    if suspects.is_empty() {
        return Ok(());
    }
    let (begun, mut is_announced) = (Instant::now(), false);
    loop {
        let waited = begun.elapsed();
        let nodes = client.list_nodes(false).await?.nodes;
        let mut suspected = nodes.iter().filter(|node| suspects.contains(&node.node_id));
        let Some(node) = suspected.find(|node| is_liveness_unknown(node, waited)) else {
            return Ok(());
        };
        if !is_announced && global.format() == Format::Table {
            stdio::complain(format!("node {} is unreachable; checking for quorum loss", node.name));
            is_announced = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// True if the node has not reported during the last `waited`, but does not count as unresponsive yet.
fn is_liveness_unknown(node: &v1::OperatedNode, waited: Duration) -> bool {
    node.silent_ms.is_some_and(|ms| ms <= REPORT_TIMEOUT_MS && Duration::from_millis(ms) >= waited)
}

/// Waits until every node is done or no longer listed, and prints the remaining work whenever it changes.
async fn wait(
    client: &Client,
    nodes: &[NodeId],
    format: Format,
    is_done: impl Fn(&v1::OperatedNode) -> bool,
) -> Result<(), Failure> {
    let (begun, mut log, mut failures) = (Instant::now(), WaitLog::default(), 0);
    loop {
        let reply = match client.list_nodes(false).await {
            Ok(reply) => reply,
            Err(error) if failures >= FAILURES_MAX => return Err(error.into()),
            Err(_) => {
                failures += 1;
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        failures = 0;
        let is_waited_for =
            |node: &&v1::OperatedNode| nodes.contains(&NodeId(node.node_id)) && !is_done(node);
        let left: Vec<&v1::OperatedNode> = reply.nodes.iter().filter(is_waited_for).collect();
        if left.is_empty() {
            return Ok(());
        }
        let counts = left.iter().copied().map(progress_text);
        let names: Vec<&str> = left.iter().map(|node| node.name.as_str()).collect();
        // Used only for progress output, so errors are ignored.
        let moving = moving_texts(&client.list_shards().await.unwrap_or_default(), &names);
        let progress: Vec<String> = counts.chain(moving).collect();
        let waits: Vec<Wait> = reply.waits.iter().map(Wait::from_proto).collect();
        if format == Format::Table {
            for line in log.update(begun.elapsed(), &progress, &reply.obstacles, &waits) {
                stdio::line(&[line]);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn resolve(client: &Client, texts: &[String]) -> Result<Vec<NodeId>, Failure> {
    let nodes = client.list_nodes(false).await?.nodes;
    select_nodes(&nodes, texts).map_err(Failure::usage)
}

/// Resolves node arguments to distinct node IDs.
fn select_nodes(nodes: &[v1::OperatedNode], texts: &[String]) -> Result<Vec<NodeId>, String> {
    let known: Vec<(&str, NodeId)> =
        nodes.iter().map(|node| (node.name.as_str(), NodeId(node.node_id))).collect();
    let mut chosen = BTreeSet::new();
    for text in texts {
        match text.strip_prefix("zone:") {
            Some(zone) => chosen.extend(of_zone(nodes, zone)?),
            None => chosen.extend([names::node(&known, text)?]),
        }
    }
    Ok(chosen.into_iter().collect())
}

/// Returns all nodes in a zone. Fails if there are none.
fn of_zone(nodes: &[v1::OperatedNode], zone: &str) -> Result<Vec<NodeId>, String> {
    let with_zone = || nodes.iter().filter(|node| !node.zone.is_empty());
    let found = with_zone().filter(|node| node.zone == zone).map(|node| NodeId(node.node_id));
    let found: Vec<NodeId> = found.collect();
    if !found.is_empty() {
        return Ok(found);
    }
    let zones: BTreeSet<&str> = with_zone().map(|node| node.zone.as_str()).collect();
    let zones: Vec<&str> = zones.into_iter().collect();
    Err(match zones.is_empty() {
        true => "no node has a zone; set LEDGER_ZONE on the nodes".to_owned(),
        false => format!("no node is in zone {zone}; known zones: {}", zones.join(", ")),
    })
}

/// Describes the transfers that move replicas off the nodes in `from`. Progress is rounded down to ten percent, because
/// the text is printed whenever it changes.
fn moving_texts(shards: &[v1::OperatedShard], from: &[&str]) -> Vec<String> {
    let leaves = |shard: &&v1::OperatedShard| {
        shard.removing.iter().any(|node| from.contains(&node.as_str()))
    };
    let moving = shards.iter().filter(leaves).flat_map(|shard| {
        shard.copies.iter().map(move |copy| {
            let percent = ReplicaCopy::from_proto(copy).percent() / 10 * 10;
            format!("moving shard {} to {}, {percent} %", shard.shard, copy.node)
        })
    });
    moving.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_of_fallback_shows_only_reported_values() {
        let responses = crate::example::replies(3, &[1], &[&[1, 2, 3], &[1, 2, 3], &[2, 3]]);
        let cells = row(&ClusterStatus::from_responses(&responses).nodes[0]);
        assert_eq!(cells.join("|"), "1|0|unreachable 35 s||2|0||?|35 s ago");
        assert_eq!(cells.len(), COLUMNS.len());
    }

    #[test]
    fn removed_replicas_are_not_counted_and_awaited_only_on_responsive_node() {
        let node = |replicas, last_contact_ms| v1::OperatedNode {
            name: "1".to_owned(),
            replicas,
            replicas_leaving: 3,
            silent_ms: last_contact_ms,
            ..v1::OperatedNode::default()
        };
        assert_eq!(progress_text(&node(2, None)), "1: 2 replicas left");
        assert_eq!(progress_text(&node(0, None)), "1: all replicas have moved");
        assert!(is_drained(&node(0, None)) && is_drained(&node(0, Some(16_000))));
        assert!(!is_drained(&node(0, Some(4_000))) && !is_drained(&node(1, None)));
    }

    #[test]
    fn liveness_is_unknown_until_node_reports_or_times_out() {
        let is_unknown = |silent_ms, waited_seconds| {
            let node = v1::OperatedNode { silent_ms, ..v1::OperatedNode::default() };
            is_liveness_unknown(&node, Duration::from_secs(waited_seconds))
        };
        assert!(is_unknown(Some(3_000), 0) && is_unknown(Some(15_000), 12));
        assert!(!is_unknown(Some(16_000), 13), "the leader has detected the failure");
        assert!(!is_unknown(Some(500), 2), "the node has reported since");
        assert!(!is_unknown(None, 0));
    }

    #[test]
    fn moving_texts_round_progress_down() {
        let copy = v1::ReplicaCopy { node: "3".to_owned(), received_bytes: 99, bytes: 100 };
        let shards = [v1::OperatedShard {
            shard: 5,
            removing: vec!["0".to_owned()],
            copies: vec![copy],
            ..v1::OperatedShard::default()
        }];
        assert_eq!(moving_texts(&shards, &["1", "0"]), ["moving shard 5 to 3, 90 %"]);
        assert!(moving_texts(&shards, &["3"]).is_empty());
    }

    #[test]
    fn nodes_are_chosen_by_name_number_and_zone() {
        let node = |node_id, name: &str, zone: &str| v1::OperatedNode {
            node_id,
            name: name.to_owned(),
            zone: zone.to_owned(),
            ..v1::OperatedNode::default()
        };
        let nodes = [node(1, "0", "west"), node(2, "1", "east"), node(3, "2", "east")];
        let choose = |texts: &[&str]| {
            let texts: Vec<String> = texts.iter().map(|&text| text.to_owned()).collect();
            select_nodes(&nodes, &texts)
        };
        assert_eq!(choose(&["2", "id:1"]), Ok(vec![NodeId(1), NodeId(3)]));
        assert_eq!(choose(&["zone:east", "1"]), Ok(vec![NodeId(2), NodeId(3)]));
        let unknown = "no node is in zone south; known zones: east, west";
        assert_eq!(choose(&["0", "zone:south"]), Err(unknown.to_owned()));
        assert!(choose(&["zone:"]).is_err());
        let without = [node(1, "0", "")];
        let rejected = select_nodes(&without, &["zone:".to_owned()]);
        assert!(rejected.is_err_and(|text| text.contains("LEDGER_ZONE")));
    }
}
