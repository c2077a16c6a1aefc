//! Fallback output of `node list` and `shard list` when the leader of `_system` does not respond.
//!
//! The rows are built from status responses that the other nodes have already sent. Values that only the leader knows
//! are shown as unknown.

use std::collections::BTreeMap;

use ledger_client::ClientError;
use ledger_proto::v1;
use serde_json::{Value, json};

use super::cluster_status::exit_with;
use super::rows::{self, NODE_COLUMNS, SHARD_COLUMNS, node_json, shard_json, shard_row};
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::{ClusterHealth, NodeHealth, Severity, ShardHealth, counted};
use crate::survey::NodeStatusResult;
use crate::{output, program_name, stdio};

/// Columns and fields that only the leader knows.
const NODE_UNKNOWN: &[&str] = &["writes/s", "state", "stopping", "leaving", "writes_per_second"];
const SHARD_UNKNOWN: &[&str] = &[
    "bytes",
    "writes/s",
    "reads/s",
    "load",
    "change",
    "writes_per_second",
    "adding",
    "removing",
    "copies",
    "brings_vaults_to",
    "hot",
    "reads_per_second",
    "busiest_vaults",
    "dominant_vault",
];

/// Prints the nodes with a staleness warning, and returns the exit code for the cluster's health.
pub(super) fn nodes(
    global: &GlobalOptions,
    error: &ClientError,
    answers: &[NodeStatusResult],
) -> Result<(), Failure> {
    let health = ClusterHealth::of(answers);
    let known = known_nodes(&health);
    let rows = health.nodes.iter().zip(&known).map(|(health, node)| node_row(health, node));
    let nodes: Vec<Value> = known.iter().map(|one| without(node_json(one), NODE_UNKNOWN)).collect();
    let warning = warning(&health, error);
    let json = json!({ "nodes": nodes, "obstacles": [&warning] });
    output::rows(global.format(), NODE_COLUMNS, rows.collect(), &json);
    end(&health, &warning)
}

/// Like `nodes`, for shards.
pub(super) fn shards(
    global: &GlobalOptions,
    error: &ClientError,
    answers: &[NodeStatusResult],
) -> Result<(), Failure> {
    let health = ClusterHealth::of(answers);
    let known: Vec<v1::OperatedShard> = health.shards.iter().map(known_shard).collect();
    let rows = known.iter().map(|one| cells(shard_row(one), SHARD_COLUMNS, SHARD_UNKNOWN));
    let json: Vec<Value> =
        known.iter().map(|one| without(shard_json(one), SHARD_UNKNOWN)).collect();
    output::rows(global.format(), SHARD_COLUMNS, rows.collect(), &json.into());
    end(&health, &warning(&health, error))
}

fn warning(health: &ClusterHealth, error: &ClientError) -> String {
    let answering = health.nodes.iter().filter(|node| node.summary.is_some()).count();
    let all = counted(health.nodes.len() as u64, "node");
    let problem = "the leader of `_system` did not respond";
    format!("{problem}; showing possibly stale data from {answering} of {all}: {error}")
}

/// Prints the warning. Without a `_system` leader, the cluster is at least degraded.
fn end(health: &ClusterHealth, warning: &str) -> Result<(), Failure> {
    stdio::complain(format_args!("{}: {warning}", program_name()));
    exit_with(health.severity().max(Severity::Degraded))
}

fn known_nodes(health: &ClusterHealth) -> Vec<v1::OperatedNode> {
    let replicas = count(health.shards.iter().flat_map(|shard| &shard.voters));
    let leaders = count(health.shards.iter().filter_map(|shard| shard.leader.as_ref()));
    let known = health.nodes.iter().map(|node| {
        let summary = node.summary.clone().unwrap_or_default();
        let of_node =
            |counts: &BTreeMap<&str, u32>| counts.get(node.name.as_str()).copied().unwrap_or(0);
        v1::OperatedNode {
            node_id: node.number,
            name: node.name.clone(),
            address: node.address.clone(),
            zone: node.zone.clone(),
            replicas: of_node(&replicas),
            leaders: of_node(&leaders),
            disk_used_bytes: summary.disk_size_bytes.saturating_sub(summary.disk_free_bytes),
            disk_free_bytes: summary.disk_free_bytes,
            silent_ms: node.silent_seconds.map(|seconds| seconds.saturating_mul(1_000)),
            ..v1::OperatedNode::default()
        }
    });
    known.collect()
}

/// Counts the occurrences of each name.
fn count<'a>(names: impl Iterator<Item = &'a String>) -> BTreeMap<&'a str, u32> {
    let mut counts = BTreeMap::new();
    names.for_each(|name| *counts.entry(name.as_str()).or_default() += 1);
    counts
}

fn known_shard(shard: &ShardHealth) -> v1::OperatedShard {
    v1::OperatedShard {
        shard: shard.number,
        nodes: shard.voters.clone(),
        leader: shard.leader.clone().unwrap_or_default(),
        vaults: shard.vaults,
        ..v1::OperatedShard::default()
    }
}

/// The node's membership state is unknown, so the row shows its reachability instead.
fn node_row(health: &NodeHealth, node: &v1::OperatedNode) -> Vec<String> {
    let mut row = cells(rows::node_row(node), NODE_COLUMNS, NODE_UNKNOWN);
    let state = row.iter_mut().zip(NODE_COLUMNS).find(|(_, column)| **column == "state");
    if let Some((cell, _)) = state {
        *cell = health.state();
    }
    row
}

/// The row with a question mark in each unknown column.
fn cells(mut row: Vec<String>, columns: &[&str], unknown: &[&str]) -> Vec<String> {
    for (cell, column) in row.iter_mut().zip(columns) {
        if unknown.contains(column) {
            "?".clone_into(cell);
        }
    }
    row
}

/// The object with null in each unknown field.
fn without(mut object: Value, unknown: &[&str]) -> Value {
    for (field, value) in object.as_object_mut().into_iter().flatten() {
        if unknown.contains(&field.as_str()) {
            *value = Value::Null;
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::answers;

    #[test]
    fn fallback_shows_only_reported_values() {
        let health = ClusterHealth::of(&answers(3, &[1], &[&[1, 2, 3], &[1, 2, 3], &[2, 3]]));
        let known = known_nodes(&health);
        let rows = health.nodes.iter().zip(&known).map(|(health, node)| node_row(health, node));
        let rows: Vec<String> = rows.map(|row| row.join("|")).collect();
        assert_eq!(rows[0], "1|0|unreachable 35 s||2|0||?|35 s ago");
        assert_eq!(rows[1], "2|1|ready||3|3||?|0 s ago");
        let node = without(node_json(&known[0]), NODE_UNKNOWN);
        assert_eq!((&node["shards"], &node["writes_per_second"]), (&json!(2), &Value::Null));
        assert_eq!(node["state"], Value::Null);

        let known = known_shard(&health.shards[2]);
        let row = cells(shard_row(&known), SHARD_COLUMNS, SHARD_UNKNOWN);
        assert_eq!(row.join("|"), "2|1,2|1|3|?|?|?|?|?");
        let Value::Object(shard) = without(shard_json(&known), SHARD_UNKNOWN) else {
            panic!("no object")
        };
        let said: Vec<&str> =
            shard.iter().filter(|(_, value)| !value.is_null()).map(|(field, _)| &**field).collect();
        assert_eq!(said.len(), 4, "{said:?}");
        let warning = warning(&health, &ClientError::Malformed("silence"));
        assert!(warning.contains("data from 2 of 3 nodes"), "{warning}");
    }
}
