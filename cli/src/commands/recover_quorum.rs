//! `recover-quorum`: removes permanently lost nodes, and restarts shards that lost their quorum from surviving
//! replicas.
//!
//! `_system` is recovered first, because it records the recovery of all other shards. Nothing changes unless the
//! operator confirms with the cluster ID.

use std::time::Duration;

use clap::Args;
use ledger_client::{Client, ClientError};
use ledger_proto::v1;
use ledger_types::NodeId;
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::progress_display::ProgressDisplay;
use crate::status::ClusterStatus;
use crate::survey::{self, NodeStatusResult};
use crate::time::Timestamp;
use crate::{names, stdio};

/// The blocker that a node returns for a confirmed request from another machine.
const ELSEWHERE: &str = "REMOTE_REQUEST";
const COLUMNS: &[&str] =
    &["shard", "vaults", "recover from", "last entry", "last write", "others left"];
/// Poll interval while waiting for all vaults to reopen.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Consecutive failed polls that are tolerated, because `_system` may have to elect a leader.
const FAILURES_MAX: u32 = 40;

#[derive(Args, Debug)]
pub(crate) struct RecoverQuorumOptions {
    /// Comma-separated names of the permanently lost nodes. They can never rejoin.
    #[arg(long, required = true, value_name = "NAMES", value_delimiter = ',')]
    lost: Vec<String>,
    /// Cluster ID, as printed by a run without this option. Without it, nothing is changed.
    #[arg(long, value_name = "CLUSTER_ID")]
    confirm: Option<String>,
}

/// Prints the recovery plan or, if confirmed, executes it and waits until every vault is available.
pub(crate) async fn run(
    options: &RecoverQuorumOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let (client, replies) = survey::query_all_nodes(global).await?;
    let status = ClusterStatus::from_responses(&replies);
    let known: Vec<(&str, NodeId)> =
        status.nodes.iter().map(|node| (node.name.as_str(), NodeId(node.id))).collect();
    let lost = options.lost.iter().map(|name| names::node(&known, name).map_err(Failure::usage));
    let lost = lost.collect::<Result<Vec<NodeId>, Failure>>()?;
    let members = status.nodes.iter().filter_map(|node| node.process.as_ref());
    let cluster = members.map(|process| process.cluster.clone()).find(|id| !id.is_empty());
    let cluster = cluster.ok_or_else(|| Failure::failed("no node belongs to a cluster"))?;
    let has_directory = status.shards.iter().any(|shard| shard.number == 0 && shard.has_quorum());
    let Some(confirmed) = &options.confirm else {
        let shards = match has_directory {
            true => client.plan_quorum_recovery(&lost).await?.shards,
            false => surviving_replicas(&status),
        };
        show(global.format(), &shards, false);
        let lost = options.lost.join(", ");
        let advice = format!(
            "nothing was changed; --confirm {cluster} permanently removes these nodes: {lost}"
        );
        stdio::complain(advice);
        return Ok(());
    };
    if *confirmed != cluster {
        return Err(Failure::usage(format!("--confirm does not match the cluster ID {cluster}")));
    }
    if !has_directory {
        recover_directory(&client, &replies, &lost, &cluster).await?;
    }
    let addresses = replies.iter().map(|reply| reply.address.as_str());
    let reply =
        try_local_nodes(addresses, |address| client.recover_quorum(address, &lost, &cluster));
    let reply = reply.await?;
    wait(&client, &lost).await?;
    show(global.format(), &reply.shards, true);
    if !has_directory {
        let advice = "the keys of _system have changed: give clients a new trust bundle from `ledger-cli trust export FILE`, and \
         new state directories";
        stdio::complain(advice);
    }
    Ok(())
}

/// Recovers `_system` from the most up-to-date surviving replica. The nodes compare their logs themselves.
async fn recover_directory(
    client: &Client,
    replies: &[NodeStatusResult],
    lost: &[NodeId],
    cluster: &str,
) -> Result<(), Failure> {
    let has_replica = |reply: &&NodeStatusResult| {
        reply.status.as_ref().is_ok_and(|status| status.system.is_some())
    };
    let addresses = replies.iter().filter(has_replica).map(|reply| reply.address.as_str());
    try_local_nodes(addresses, |address| client.recover_directory(address, lost, cluster)).await
}

/// Tries each node until one accepts the request; only nodes on this machine do. Fails with the last error from a local
/// node, or if there is no local node.
async fn try_local_nodes<'a, T, F>(
    addresses: impl Iterator<Item = &'a str>,
    query: impl Fn(&'a str) -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut rejected =
        Failure::failed("no local node responded: run this command on a node's machine");
    for address in addresses {
        match query(address).await {
            Ok(reply) => return Ok(reply),
            Err(ClientError::Server(error))
                if error.metadata.get("obstacle").is_some_and(|one| one == ELSEWHERE) => {}
            Err(error) => rejected = error.into(),
        }
    }
    Err(rejected)
}

/// Waits until all recovered shards have reopened their vaults.
async fn wait(client: &Client, lost: &[NodeId]) -> Result<(), Failure> {
    let (display, mut failures) = (ProgressDisplay::without_end("reopening vaults"), 0);
    loop {
        match client.plan_quorum_recovery(lost).await {
            Ok(reply) if reply.unfinished.is_empty() => return Ok(()),
            Ok(reply) => {
                failures = 0;
                let closed = reply.unfinished.len();
                display.reach(0, || format!("waiting for {closed} shards to reopen"));
            }
            Err(error) if failures >= FAILURES_MAX => return Err(error.into()),
            Err(_) => failures += 1,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Derives the surviving replicas of shards without a quorum from node statuses, for when `_system` is unavailable.
fn surviving_replicas(status: &ClusterStatus) -> Vec<v1::RecoveredShard> {
    let without = status.shards.iter().filter(|shard| !shard.has_quorum());
    let shards = without.map(|shard| {
        let replicas =
            status.replicas_of(shard.number).iter().map(|replica| v1::SurvivingReplica {
                node: replica.node.clone(),
                // A status reports the current term, not the term of the last log entry.
                last_term: 0,
                last_index: replica.last_index,
                last_command_unix_ns: 0,
            });
        let mut survivors: Vec<v1::SurvivingReplica> = replicas.collect();
        survivors.sort_by_key(|one| std::cmp::Reverse(one.last_index));
        v1::RecoveredShard { shard: shard.number, vaults: shard.vaults, survivors }
    });
    shards.collect()
}

#[derive(Serialize)]
struct Report<'a> {
    recovered: bool,
    shards: Vec<ShardReport<'a>>,
}

#[derive(Serialize)]
struct ShardReport<'a> {
    shard: u64,
    vaults: u64,
    survivors: Vec<Survivor<'a>>,
}

#[derive(Serialize)]
struct Survivor<'a> {
    node: &'a str,
    last_term: u64,
    last_index: u64,
    last_write: Option<Timestamp>,
}

fn show(format: Format, shards: &[v1::RecoveredShard], is_done: bool) {
    if format == Format::Json {
        return output::document(&Report {
            recovered: is_done,
            shards: shards.iter().map(shard_report).collect(),
        });
    }
    if shards.is_empty() {
        return stdio::line(&["every shard has a quorum without these nodes"]);
    }
    let summary = match is_done {
        true => "these shards were recovered; writes stored only on the lost nodes are gone",
        false => {
            "these shards would be recovered; writes stored only on the lost nodes would be gone"
        }
    };
    stdio::line(&[summary]);
    output::table(COLUMNS, shards.iter().map(row).collect());
}

fn row(shard: &v1::RecoveredShard) -> Vec<String> {
    let mut survivors = shard.survivors.iter();
    let none = || "-".to_owned();
    let best = survivors.next();
    let others: Vec<String> =
        survivors.map(|one| format!("node {} ({})", one.node, one.last_index)).collect();
    vec![
        shard.shard.to_string(),
        shard.vaults.to_string(),
        best.map_or_else(none, |one| format!("node {}", one.node)),
        best.map_or_else(none, |one| one.last_index.to_string()),
        best.map_or_else(none, |one| {
            last_write(one).map_or_else(|| "?".to_owned(), |time| time.to_string())
        }),
        if others.is_empty() { none() } else { others.join(", ") },
    ]
}

/// The time of a replica's last command, if it is known.
fn last_write(replica: &v1::SurvivingReplica) -> Option<Timestamp> {
    (replica.last_command_unix_ns != 0).then(|| Timestamp::from_nanos(replica.last_command_unix_ns))
}

fn shard_report(shard: &v1::RecoveredShard) -> ShardReport<'_> {
    let survivors = shard.survivors.iter().map(|one| Survivor {
        node: &one.node,
        last_term: one.last_term,
        last_index: one.last_index,
        last_write: last_write(one),
    });
    ShardReport { shard: shard.shard, vaults: shard.vaults, survivors: survivors.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::replies;

    #[test]
    fn survivors_are_sorted_by_longest_log() {
        let mut replies = replies(5, &[3, 4, 5], &[&[1, 2, 3, 4, 5], &[1, 2, 3]]);
        for (last_index, reply) in [7, 9].into_iter().zip(&mut replies) {
            reply.status.as_mut().unwrap().groups[0].last_index = last_index;
        }
        let shards = surviving_replicas(&ClusterStatus::from_responses(&replies));
        assert_eq!(shards.len(), 1, "shard 1 has a quorum");
        let cells = row(&shards[0]);
        assert_eq!(cells, ["0", "3", "node 1", "9", "?", "node 0 (7)"]);
        assert_eq!(cells.len(), COLUMNS.len());
    }
}
