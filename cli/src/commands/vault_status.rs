//! `vault-status`: shows whether the replicas of a vault agree, and which of them serve it.

use std::time::Duration;

use ledger_client::{Client, ClientError};
use ledger_proto::v1;
use ledger_types::VaultRef;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::health::{Outage, Severity, joined};
use crate::output::{self, Format};
use crate::status::{ClusterStatus, Node, ShardCondition, exit_with};
use crate::{stdio, vault_lookup};

const COLUMNS: &[&str] = &["node", "state", "block", "state root"];

/// Request timeout for a node that has just responded to a status request.
const RESPONSE_TIME: Duration = Duration::from_secs(1);

/// State of a vault's replica, as reported by its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
enum VaultState {
    /// The replica is readable and has not diverged.
    Healthy {
        height: u64,
        #[serde(rename = "state_root")]
        root: String,
    },
    /// The replica has diverged from the signed history, starting at `block`.
    Diverged {
        #[serde(rename = "diverged_at_block")]
        block: u64,
        height: u64,
        #[serde(rename = "state_root")]
        root: String,
    },
    /// The node did not respond, or cannot read the vault.
    Unknown { error: String },
}

#[derive(Serialize)]
struct Report<'a> {
    vault: String,
    shard: u64,
    leader: Option<&'a str>,
    summary: &'a str,
    exit_code: u8,
    replicas: Vec<ReplicaReport<'a>>,
}

#[derive(Serialize)]
struct ReplicaReport<'a> {
    node: &'a str,
    #[serde(flatten)]
    state: &'a VaultState,
}

/// Prints a one-line summary of the vault, and its replicas.
pub(crate) async fn run(choice: &VaultChoice, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, status) = ClusterStatus::query(global).await?;
    let vault = vault_lookup::resolve(choice, &client, &status).await?;
    let responses = query_replicas(&client, &status, vault).await;
    let number =
        responses.iter().find_map(|(_, one)| one.as_ref().ok()?.details.get("group")?.parse().ok());
    let shard = status.shards.iter().find(|shard| Some(shard.number) == number);
    let Some((shard, condition)) = shard.and_then(|shard| Some((shard, shard.condition.as_ref()?)))
    else {
        let error = responses.into_iter().find_map(|(_, one)| one.err());
        return Err(
            error.map_or_else(|| Failure::failed("vault not found on any node"), Failure::from)
        );
    };
    let replicas: Vec<(&str, VaultState)> = shard
        .voters
        .iter()
        .map(|name| {
            let reply = responses.iter().find(|(node, _)| node == name).map(|(_, reply)| reply);
            let down = || status.node(name).map_or_else(|_| "unknown".to_owned(), Node::state_text);
            (name.as_str(), reply.map_or_else(|| VaultState::Unknown { error: down() }, replica))
        })
        .collect();
    let title = format!("{}/{} on shard {}", choice.namespace, choice.vault, shard.number);
    let (severity, sentence) = assess(condition, &replicas, closed_reason(&responses));
    let json = Report {
        vault: vault.to_string(),
        shard: shard.number,
        leader: shard.leader.as_deref(),
        summary: &sentence,
        exit_code: severity as u8,
        replicas: replicas.iter().map(|(node, state)| ReplicaReport { node, state }).collect(),
    };
    if global.format() == Format::Table {
        stdio::line(&[format!("{title}: {sentence}")]);
    }
    output::rows(
        global.format(),
        COLUMNS,
        replicas.iter().map(|(node, replica)| row(node, replica)).collect(),
        &json,
    );
    exit_with(severity)
}

/// Queries the nodes concurrently for the vault's health. Each response is paired with the node's name.
async fn query_replicas(
    client: &Client,
    status: &ClusterStatus,
    vault: VaultRef,
) -> Vec<(String, Result<v1::HealthCheckResponse, ClientError>)> {
    let mut requests = JoinSet::new();
    for node in status.reachable_nodes() {
        let (client, name) = (client.with_deadline(RESPONSE_TIME), node.name.clone());
        let address = node.address.clone();
        requests.spawn(async move { (name, client.vault_health_of(&address, vault).await) });
    }
    requests.join_all().await
}

fn replica(reply: &Result<v1::HealthCheckResponse, ClientError>) -> VaultState {
    let details = match reply {
        Ok(reply) => &reply.details,
        Err(error) => return VaultState::Unknown { error: error.to_string() },
    };
    let number = |name: &str| details.get(name).and_then(|text| text.parse().ok());
    let (Some(height), Some(root)) = (number("height"), details.get("state_root").cloned()) else {
        return VaultState::Unknown { error: "no local state yet".to_owned() };
    };
    match number("diverged_at_block") {
        Some(block) => VaultState::Diverged { block, height, root },
        None => VaultState::Healthy { height, root },
    }
}

/// Returns why the vault itself rejects writes, if all responding replicas agree. A single replica may be lagging.
fn closed_reason(
    responses: &[(String, Result<v1::HealthCheckResponse, ClientError>)],
) -> Option<&str> {
    let details = responses.iter().filter_map(|(_, reply)| Some(&reply.as_ref().ok()?.details));
    let reasons = details.filter(|one| one.contains_key("height")).map(|one| one.get("closed"));
    reasons.reduce(Option::and)?.map(String::as_str)
}

/// Returns the vault's severity and a one-line summary.
fn assess(
    shard: &ShardCondition,
    replicas: &[(&str, VaultState)],
    closed: Option<&str>,
) -> (Severity, String) {
    let named = |wanted: fn(&VaultState) -> bool| -> Vec<&str> {
        replicas.iter().filter(|(_, one)| wanted(one)).map(|(node, _)| *node).collect()
    };
    let healthy = named(|one| matches!(one, VaultState::Healthy { .. }));
    let unknown = named(|one| matches!(one, VaultState::Unknown { .. }));
    let agree = match healthy[..] {
        [] => "no replica is available".to_owned(),
        [node] => format!("node {node} has the only available replica"),
        _ => format!("nodes {} are consistent and available", joined(&healthy, "and")),
    };
    let diverged = replicas.iter().filter_map(|(node, one)| match one {
        VaultState::Diverged { block, .. } => Some(format!("node {node} since block {block}")),
        _ => None,
    });
    let diverged: Vec<String> = diverged.collect();
    let outage = shard.problem.as_deref().filter(|_| shard.outage == Some(Outage::Shard));
    if let Some(reason) = outage.or(closed) {
        return (Severity::NoWrites, format!("WRITES UNAVAILABLE: {reason}; {agree}"));
    }
    if !diverged.is_empty() {
        return (Severity::Degraded, format!("DIVERGED on {}; {agree}", joined(&diverged, "and")));
    }
    if let Some(two) = find_divergent_pair(replicas) {
        let (one, other) = two;
        return (
            Severity::Degraded,
            format!("DIFFERS between nodes {one} and {other} at the same block"),
        );
    }
    let nodes = if unknown.len() == 1 { "node" } else { "nodes" };
    // An outage of other vaults does not affect this one.
    match (&unknown[..], shard.problem.as_ref().filter(|_| shard.outage.is_none())) {
        ([], None) => (Severity::Fine, format!("OK, {agree}")),
        ([], Some(problem)) => (Severity::Degraded, format!("DEGRADED: {problem}; {agree}")),
        _ => (
            Severity::Degraded,
            format!("DEGRADED: unavailable on {nodes} {}; {agree}", joined(&unknown, "and")),
        ),
    }
}

/// Finds two nodes with different state roots at the same height.
fn find_divergent_pair<'a>(replicas: &[(&'a str, VaultState)]) -> Option<(&'a str, &'a str)> {
    let states = || {
        replicas.iter().filter_map(|(node, one)| match one {
            VaultState::Healthy { height, root } => Some((*node, *height, root)),
            _ => None,
        })
    };
    states().find_map(|(node, height, root)| {
        let other = states().find(|(_, at, theirs)| *at == height && *theirs != root)?;
        Some((node, other.0))
    })
}

fn row(node: &str, replica: &VaultState) -> Vec<String> {
    let (state, height, root) = match replica {
        VaultState::Healthy { height, root } => {
            ("healthy".to_owned(), height.to_string(), root.clone())
        }
        VaultState::Diverged { block, height, root } => {
            (format!("diverged since {block}"), height.to_string(), root.clone())
        }
        VaultState::Unknown { error: why } => (why.clone(), "?".to_owned(), "?".to_owned()),
    };
    vec![node.to_owned(), state, height, root]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(height: u64, root: &str) -> VaultState {
        VaultState::Healthy { height, root: root.to_owned() }
    }

    fn assess_replicas(has_quorum: bool, replicas: &[(&str, VaultState)]) -> (u8, String) {
        let problem = (!has_quorum).then(|| "start node 3 or 4".to_owned());
        let outage = (!has_quorum).then_some(Outage::Shard);
        let shard = ShardCondition { problem, outage, ..ShardCondition::default() };
        let (severity, sentence) = assess(&shard, replicas, None);
        (severity as u8, sentence)
    }

    #[test]
    fn summary_names_diverged_and_healthy_nodes() {
        let (a, b) = (("0", healthy(9, "aa")), ("1", healthy(8, "bb")));
        let diverged = VaultState::Diverged { block: 7, height: 9, root: "cc".to_owned() };
        let lost = VaultState::Unknown { error: "unreachable 35 s".to_owned() };
        let third = |replica: &VaultState| [a.clone(), b.clone(), ("2", replica.clone())];
        let fine = "OK, nodes 0, 1 and 2 are consistent and available";
        assert_eq!(assess_replicas(true, &third(&healthy(9, "aa"))), (0, fine.to_owned()));
        let bad = "DIVERGED on node 2 since block 7; nodes 0 and 1 are consistent and available";
        assert_eq!(assess_replicas(true, &third(&diverged)), (10, bad.to_owned()));
        let down = "DEGRADED: unavailable on node 2; nodes 0 and 1 are consistent and available";
        assert_eq!(assess_replicas(true, &third(&lost)), (10, down.to_owned()));
        let differs = "DIFFERS between nodes 0 and 2 at the same block";
        assert_eq!(assess_replicas(true, &third(&healthy(9, "ff"))), (10, differs.to_owned()));
        let no_quorum =
            "WRITES UNAVAILABLE: start node 3 or 4; node 0 has the only available replica";
        assert_eq!(assess_replicas(false, &[a.clone(), ("3", lost)]), (11, no_quorum.to_owned()));
        assert_eq!(row(a.0, &a.1).len(), COLUMNS.len());
    }
}
