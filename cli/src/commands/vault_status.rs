//! `vault-status`: shows whether the replicas of a vault agree, and which of them serve it.

use std::time::Duration;

use ledger_client::{Client, ClientError, Reason};
use ledger_proto::v1;
use ledger_types::{NamespaceId, VaultId, VaultRef};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::cluster_status::exit_with;
use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::health::{ClusterHealth, NodeHealth, Outage, Severity, ShardHealth, joined};
use crate::names::NamespaceChoice;
use crate::output::Format;
use crate::{names, output, session, stdio, survey};

const COLUMNS: &[&str] = &["node", "state", "block", "state root"];

/// Request timeout for a node that has just responded to a status request.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// State of a vault's replica, as reported by its node.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Replica {
    /// The replica serves the vault.
    Serves { height: u64, root: String },
    /// The replica has diverged from the signed history, starting at `block`.
    Diverged { block: u64, height: u64, root: String },
    /// The node did not respond, or cannot read the vault.
    Unknown(String),
}

/// Prints a one-line summary of the vault, and its replicas.
pub(crate) async fn run(choice: &VaultChoice, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, answers) = survey::query_all_nodes(global).await?;
    let health = ClusterHealth::of(&answers);
    let (vault, running) = resolve(choice, &client, &health).await?;
    let said = ask(&client, &running, vault).await;
    let number =
        said.iter().find_map(|(_, one)| one.as_ref().ok()?.details.get("group")?.parse().ok());
    let shard = health.shards.iter().find(|shard| Some(shard.number) == number);
    let Some(shard) = shard else {
        let error = said.into_iter().find_map(|(_, one)| one.err());
        return Err(
            error.map_or_else(|| Failure::failed("vault not found on any node"), Failure::from)
        );
    };
    let replicas: Vec<(&str, Replica)> = shard
        .voters
        .iter()
        .map(|name| {
            let answer = said.iter().find(|(node, _)| node == name).map(|(_, answer)| answer);
            let down = || health.node(name).map_or_else(|| "unknown".to_owned(), NodeHealth::state);
            (name.as_str(), answer.map_or_else(|| Replica::Unknown(down()), replica))
        })
        .collect();
    let title = format!("{}/{} on shard {}", choice.namespace, choice.vault, shard.number);
    let (severity, sentence) = assess(shard, &replicas, closed_reason(&said));
    let json = json!({
        "vault": vault.to_string(),
        "shard": shard.number,
        "leader": shard.leader,
        "summary": sentence,
        "exit_code": severity as u8,
        "replicas": replicas.iter().map(to_json).collect::<Vec<Value>>(),
    });
    if global.format() == Format::Table {
        stdio::line(&[format!("{title}: {sentence}")]);
    }
    output::rows(global.format(), COLUMNS, replicas.iter().map(row).collect(), &json);
    exit_with(severity)
}

/// Resolves the vault, and returns it with the responding nodes. Fails if the namespace does not exist.
pub(super) async fn resolve<'a>(
    choice: &VaultChoice,
    client: &Client,
    health: &'a ClusterHealth,
) -> Result<(VaultRef, Vec<&'a NodeHealth>), Failure> {
    let running: Vec<&NodeHealth> =
        health.nodes.iter().filter(|node| node.summary.is_some()).collect();
    let namespace = namespace(client, &running, &choice.namespace).await?;
    Ok((VaultRef { namespace, vault: VaultId(choice.vault) }, running))
}

/// Queries the nodes concurrently for the vault's health. Each response is paired with the node's name.
async fn ask(
    client: &Client,
    nodes: &[&NodeHealth],
    vault: VaultRef,
) -> Vec<(String, Result<v1::HealthCheckResponse, ClientError>)> {
    let mut asking = JoinSet::new();
    for node in nodes {
        let (client, name) = (client.with_deadline(ANSWER_TIME), node.name.clone());
        let address = node.address.clone();
        asking.spawn(async move { (name, client.vault_health_of(&address, vault).await) });
    }
    asking.join_all().await
}

/// Resolves the namespace from any node's metadata cache, so that it works during an outage. All nodes are queried
/// concurrently.
async fn namespace(
    client: &Client,
    nodes: &[&NodeHealth],
    text: &str,
) -> Result<NamespaceId, Failure> {
    let (name, number) = match names::namespace(text) {
        NamespaceChoice::Id(id) => return Ok(id),
        NamespaceChoice::Name(name) => (name, None),
        NamespaceChoice::Either(id) => (text, Some(id)),
    };
    // A node that does not know the name queries the metadata leader, which may be down.
    let client = client.with_deadline(session::NAME_LOOKUP_TIMEOUT);
    let mut asking = JoinSet::new();
    for node in nodes {
        let (client, address, name) = (client.clone(), node.address.clone(), name.to_owned());
        asking.spawn(async move { client.namespace_at(&address, &name).await });
    }
    let mut last = None;
    while let Some(answer) = asking.join_next().await {
        match answer.expect("asking for a namespace does not panic") {
            Ok(found) => return number.map_or(Ok(found), |id| session::only_one(id, found)),
            Err(error) => {
                let is_final = error.reason() == Some(&Reason::NamespaceNotFound);
                last = Some(error);
                if is_final {
                    break;
                }
            }
        }
    }
    match (number, last) {
        (Some(id), _) => Ok(id),
        (None, Some(error)) => Err(error.into()),
        (None, None) => Err(Failure::failed("no node is reachable")),
    }
}

fn replica(answer: &Result<v1::HealthCheckResponse, ClientError>) -> Replica {
    let details = match answer {
        Ok(answer) => &answer.details,
        Err(error) => return Replica::Unknown(error.to_string()),
    };
    let number = |name: &str| details.get(name).and_then(|text| text.parse().ok());
    let (Some(height), Some(root)) = (number("height"), details.get("state_root").cloned()) else {
        return Replica::Unknown("no local state yet".to_owned());
    };
    match number("diverged_at_block") {
        Some(block) => Replica::Diverged { block, height, root },
        None => Replica::Serves { height, root },
    }
}

/// Returns why the vault itself rejects writes, if all responding replicas agree. A single replica may be lagging.
fn closed_reason(said: &[(String, Result<v1::HealthCheckResponse, ClientError>)]) -> Option<&str> {
    let details = said.iter().filter_map(|(_, answer)| Some(&answer.as_ref().ok()?.details));
    let reasons = details.filter(|one| one.contains_key("height")).map(|one| one.get("closed"));
    reasons.reduce(Option::and)?.map(String::as_str)
}

/// Returns the vault's severity and a one-line summary.
fn assess(
    shard: &ShardHealth,
    replicas: &[(&str, Replica)],
    closed: Option<&str>,
) -> (Severity, String) {
    let named = |wanted: fn(&Replica) -> bool| -> Vec<&str> {
        replicas.iter().filter(|(_, one)| wanted(one)).map(|(node, _)| *node).collect()
    };
    let serving = named(|one| matches!(one, Replica::Serves { .. }));
    let unknown = named(|one| matches!(one, Replica::Unknown(_)));
    let agree = match serving[..] {
        [] => "no node serves it".to_owned(),
        [node] => format!("node {node} serves"),
        _ => format!("nodes {} agree and serve", joined(&serving, "and")),
    };
    let diverged = replicas.iter().filter_map(|(node, one)| match one {
        Replica::Diverged { block, .. } => Some(format!("node {node} since block {block}")),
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
    if let Some(two) = contradiction(replicas) {
        let (one, other) = two;
        return (
            Severity::Degraded,
            format!("DIFFERS between nodes {one} and {other} at the same block"),
        );
    }
    // An outage of other vaults does not affect this one.
    match (&unknown[..], shard.problem.as_ref().filter(|_| shard.outage.is_none())) {
        ([], None) => (Severity::Fine, format!("OK, {agree}")),
        ([], Some(problem)) => (Severity::Degraded, format!("DEGRADED: {problem}; {agree}")),
        _ => (
            Severity::Degraded,
            format!("DEGRADED: unavailable on {}; {agree}", joined(&unknown, "and")),
        ),
    }
}

/// Finds two nodes with different state roots at the same height.
fn contradiction<'a>(replicas: &[(&'a str, Replica)]) -> Option<(&'a str, &'a str)> {
    let states = || {
        replicas.iter().filter_map(|(node, one)| match one {
            Replica::Serves { height, root } => Some((*node, *height, root)),
            _ => None,
        })
    };
    states().find_map(|(node, height, root)| {
        let other = states().find(|(_, at, theirs)| *at == height && *theirs != root)?;
        Some((node, other.0))
    })
}

fn row((node, replica): &(&str, Replica)) -> Vec<String> {
    let (state, height, root) = match replica {
        Replica::Serves { height, root } => ("serves".to_owned(), height.to_string(), root.clone()),
        Replica::Diverged { block, height, root } => {
            (format!("diverged since {block}"), height.to_string(), root.clone())
        }
        Replica::Unknown(why) => (why.clone(), "?".to_owned(), "?".to_owned()),
    };
    vec![(*node).to_owned(), state, height, root]
}

fn to_json((node, replica): &(&str, Replica)) -> Value {
    match replica {
        Replica::Serves { height, root } => {
            json!({ "node": node, "state": "serves", "block": height, "state_root": root })
        }
        Replica::Diverged { block, height, root } => json!({
            "node": node, "state": "diverged", "diverged_at_block": block,
            "block": height, "state_root": root,
        }),
        Replica::Unknown(why) => json!({ "node": node, "state": "unknown", "error": why }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serves(height: u64, root: &str) -> Replica {
        Replica::Serves { height, root: root.to_owned() }
    }

    fn said(has_majority: bool, replicas: &[(&str, Replica)]) -> (u8, String) {
        let problem = (!has_majority).then(|| "start node 3 or 4".to_owned());
        let outage = (!has_majority).then_some(Outage::Shard);
        let shard = ShardHealth { has_majority, problem, outage, ..ShardHealth::default() };
        let (severity, sentence) = assess(&shard, replicas, None);
        (severity as u8, sentence)
    }

    #[test]
    fn summary_names_diverged_and_serving_nodes() {
        let (a, b) = (("0", serves(9, "aa")), ("1", serves(8, "bb")));
        let diverged = Replica::Diverged { block: 7, height: 9, root: "cc".to_owned() };
        let lost = Replica::Unknown("unreachable 35 s".to_owned());
        let third = |replica: &Replica| [a.clone(), b.clone(), ("2", replica.clone())];
        let fine = "OK, nodes 0, 1 and 2 agree and serve";
        assert_eq!(said(true, &third(&serves(9, "aa"))), (0, fine.to_owned()));
        let bad = "DIVERGED on node 2 since block 7; nodes 0 and 1 agree and serve";
        assert_eq!(said(true, &third(&diverged)), (10, bad.to_owned()));
        let down = "DEGRADED: unavailable on 2; nodes 0 and 1 agree and serve";
        assert_eq!(said(true, &third(&lost)), (10, down.to_owned()));
        let differs = "DIFFERS between nodes 0 and 2 at the same block";
        assert_eq!(said(true, &third(&serves(9, "ff"))), (10, differs.to_owned()));
        let no_majority = "WRITES UNAVAILABLE: start node 3 or 4; node 0 serves";
        assert_eq!(said(false, &[a.clone(), ("3", lost)]), (11, no_majority.to_owned()));
        assert_eq!(row(&a).len(), COLUMNS.len());
    }
}
