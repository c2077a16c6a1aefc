//! `status`: shows the detailed status of every known node, including unreachable ones.

use clap::Args;
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::output::{self, Format, bytes_text};
use crate::status::{ClusterStatus, Follower, Node, Process, Replica};
use crate::stdio;

const NODE_COLUMNS: &[&str] = &[
    "node id",
    "name",
    "address",
    "state",
    "leaders",
    "replicas",
    "version",
    "feature level",
    "uptime",
];
const REPLICA_COLUMNS: &[&str] = &[
    "shard", "node", "role", "term", "leader", "commit", "applied", "first", "last", "log",
    "oldest", "voters", "vaults", "activity",
];
const FOLLOWER_COLUMNS: &[&str] =
    &["shard", "leader", "replica id", "node", "matched", "lag", "active", "snapshot"];

/// Points to the recovery procedure.
const RECOVERY_HINT: &str = "see \"Every replica is corrupt\" in docs/operations/vault-repair.md";

#[derive(Args, Debug)]
pub(crate) struct StatusOptions {
    /// Also show every shard replica, and each leader's view of its followers.
    #[arg(long, alias = "groups")]
    shards: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    nodes: Vec<&'a Node>,
    replicas: &'a [Replica],
    /// Shards without an intact replica.
    corrupt_shards: Vec<u64>,
}

pub(crate) async fn run(options: &StatusOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (_, status) = ClusterStatus::query(global).await?;
    let report = Report {
        nodes: status.nodes.iter().chain(&status.unidentified).collect(),
        replicas: &status.replicas,
        corrupt_shards: corrupt_shards(&status),
    };
    match global.format() {
        Format::Json => output::document(&report),
        Format::Table => show(&report, options),
    }
    Ok(())
}

fn show(report: &Report<'_>, options: &StatusOptions) {
    output::table(NODE_COLUMNS, report.nodes.iter().copied().map(node_row).collect());
    if options.shards {
        show_section(REPLICA_COLUMNS, report.replicas.iter().map(replica_row).collect());
        show_section(FOLLOWER_COLUMNS, report.replicas.iter().flat_map(follower_rows).collect());
    }
    for shard in &report.corrupt_shards {
        let problem = "every replica is corrupt, so none can be rebuilt from another";
        stdio::line(&[format!("shard {shard}: {problem}; {RECOVERY_HINT}")]);
    }
}

/// Prints a table after an empty line; nothing if it has no rows.
fn show_section(columns: &[&str], rows: Vec<Vec<String>>) {
    if !rows.is_empty() {
        stdio::line(&[""]);
        output::table(columns, rows);
    }
}

/// Returns the shards whose replicas are all corrupt. A replica on an unresponsive node may be intact.
fn corrupt_shards(status: &ClusterStatus) -> Vec<u64> {
    if !status.nodes.iter().chain(&status.unidentified).all(Node::is_reachable) {
        return Vec::new();
    }
    let shards = status.replicas.chunk_by(|one, other| one.shard == other.shard);
    let corrupt = shards.filter(|replicas| replicas.iter().all(|one| one.corruption.is_some()));
    corrupt.map(|replicas| replicas[0].shard).collect()
}

fn node_row(node: &Node) -> Vec<String> {
    let id = if node.id == 0 { "?".to_owned() } else { node.id.to_string() };
    let mut row = vec![id, node.name.clone(), node.address.clone(), node.state_text()];
    if let Some(process) = &node.process {
        row.extend([
            node.leaders.to_string(),
            node.shards.to_string(),
            process.version.clone(),
            level_text(process),
            format!("{} s", process.uptime_seconds),
        ]);
    }
    row.resize(NODE_COLUMNS.len(), String::new());
    row
}

/// The cluster's feature level, and the highest that the node supports if it differs.
fn level_text(process: &Process) -> String {
    match (process.feature_level, process.known_feature_level) {
        (level, known) if level == known || known == 0 => level.to_string(),
        (level, known) => format!("{level}, supports {known}"),
    }
}

fn replica_row(replica: &Replica) -> Vec<String> {
    vec![
        replica.shard.to_string(),
        replica.node.clone(),
        replica.role.clone(),
        replica.term.to_string(),
        replica.leader.clone().unwrap_or_else(|| "-".to_owned()),
        replica.commit_index.to_string(),
        replica.applied_index.to_string(),
        replica.first_index.to_string(),
        replica.last_index.to_string(),
        bytes_text(replica.log_bytes),
        format!("{} s", replica.oldest_entry_age_seconds),
        replica.voters.join(","),
        replica.vaults.to_string(),
        replica.activity_text(),
    ]
}

fn follower_rows(leader: &Replica) -> Vec<Vec<String>> {
    let row = |follower: &Follower| {
        vec![
            leader.shard.to_string(),
            leader.node.clone(),
            follower.replica_id.0.to_string(),
            follower.node.clone(),
            follower.matched_index.to_string(),
            follower.lag_entries.to_string(),
            if follower.active { "yes" } else { "no" }.to_owned(),
            follower
                .snapshot_index
                .map_or_else(|| "-".to_owned(), |index| format!("up to {index}")),
        ]
    };
    leader.followers.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use ledger_proto::v1;

    use super::*;
    use crate::example::replies;

    #[test]
    fn level_text_shows_newer_supported_level() {
        let text = |known| {
            let mut responses = replies(1, &[], &[]);
            let node = responses[0].status.as_mut().unwrap().node.as_mut().unwrap();
            (node.feature_level, node.known_feature_level) = (2, known);
            level_text(ClusterStatus::from_responses(&responses).nodes[0].process.as_ref().unwrap())
        };
        assert_eq!([2, 3, 0].map(text), ["2", "2, supports 3", "2"]);
    }

    #[test]
    fn corrupt_shards_require_all_nodes_to_agree() {
        let found = |down: &[u64]| {
            let mut responses = replies(3, down, &[&[1, 2, 3], &[1, 2, 3]]);
            for status in responses.iter_mut().filter_map(|one| one.status.as_mut().ok()) {
                status.groups[1].damage = "block 7".to_owned();
            }
            responses[0].status.as_mut().unwrap().groups[0].damage = "block 9".to_owned();
            corrupt_shards(&ClusterStatus::from_responses(&responses))
        };
        assert_eq!(found(&[]), [1]);
        assert_eq!(found(&[3]), [0; 0], "an unresponsive node may have an intact replica");
    }

    #[test]
    fn follower_rows_come_only_from_leaders() {
        let mut responses = replies(2, &[], &[&[1, 2]]);
        let member = v1::MemberStatus {
            node_id: 4,
            incarnation: 1001,
            matched_index: 90,
            lag_entries: 10,
            is_active: true,
            snapshot_index: 80,
        };
        responses[0].status.as_mut().unwrap().groups[0].members = vec![member];
        let replicas = ClusterStatus::from_responses(&responses).replicas;
        let rows: Vec<Vec<String>> = replicas.iter().flat_map(follower_rows).collect();
        assert_eq!(rows, [["0", "0", "1001", "id:4", "90", "10", "yes", "up to 80"]]);
        assert_eq!(rows[0].len(), FOLLOWER_COLUMNS.len());
        assert_eq!(replica_row(&replicas[0]).len(), REPLICA_COLUMNS.len());
    }
}
