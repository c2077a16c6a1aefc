//! The cluster status model, shared by `status`, `cluster-status`, `lag-report`, `vault-status`, `node list`,
//! `shard list` and `cluster info`. Each of them selects and formats a part of it, so a field has the same name and
//! meaning in all their JSON output.
//!
//! [`ClusterStatus`] merges the status responses of all nodes, and therefore works during an outage. The leader of
//! `_system` describes the same [`Node`]s and [`Shard`]s, with their membership and load instead of their health.
//! Fields that a source does not report are omitted.

mod node;
mod replica;
mod shard;
mod wait;

use std::collections::BTreeSet;

use ledger_client::{Client, ClientError};
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::{ClusterHealth, Severity, counted};
use crate::survey::{self, NodeStatusResult};
use crate::{program_name, stdio};

pub(crate) use node::{Node, Process, SystemMembers};
pub(crate) use replica::{Follower, Replica};
pub(crate) use shard::{ReplicaCopy, Shard, ShardCondition, ShardLoad};
pub(crate) use wait::Wait;

/// The state of a cluster, as reported by its nodes.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterStatus {
    /// The cluster's health, and whether a node can safely be stopped.
    pub(crate) summary: String,
    #[serde(rename = "exit_code", serialize_with = "as_exit_code")]
    pub(crate) severity: Severity,
    /// All nodes, sorted by name.
    pub(crate) nodes: Vec<Node>,
    /// All shards, sorted by number.
    pub(crate) shards: Vec<Shard>,
    /// Conditions that delay or block replica placement. Empty if the leader of `_system` did not respond.
    pub(crate) waits: Vec<Wait>,
    /// The replicas on responding nodes, sorted by shard. There may be many, so only `status` prints them.
    #[serde(skip)]
    pub(crate) replicas: Vec<Replica>,
    /// Addresses that did not respond and belong to no known node.
    #[serde(skip)]
    pub(crate) unidentified: Vec<Node>,
}

impl ClusterStatus {
    /// Queries all nodes. Fails if none responds.
    pub(crate) async fn query(global: &GlobalOptions) -> Result<(Client, ClusterStatus), Failure> {
        let (client, responses) = survey::query_all_nodes(global).await?;
        Ok((client, ClusterStatus::from_responses(&responses)))
    }

    pub(crate) fn from_responses(responses: &[NodeStatusResult]) -> ClusterStatus {
        let health = ClusterHealth::of(responses);
        let errors: Vec<(&str, &ClientError)> = responses
            .iter()
            .filter_map(|one| Some((one.address.as_str(), one.status.as_ref().err()?)))
            .collect();
        let error_at =
            |address: &str| errors.iter().find(|(at, _)| *at == address).map(|(_, error)| *error);
        let nodes: Vec<Node> = health
            .nodes
            .iter()
            .map(|node| Node::of_health(node, &health.shards, error_at(&node.address)))
            .collect();
        let unidentified =
            errors.iter().filter(|(address, _)| nodes.iter().all(|node| node.address != *address));
        let unidentified =
            unidentified.map(|(address, error)| Node::unidentified(address, error)).collect();
        let statuses = responses.iter().filter_map(|one| one.status.as_ref().ok());
        ClusterStatus {
            waits: statuses
                .flat_map(|status| &status.placement_waits)
                .map(Wait::from_proto)
                .collect(),
            summary: health.headline(),
            severity: health.severity(),
            shards: health.shards.iter().map(Shard::of_health).collect(),
            replicas: replica::all(responses, &nodes),
            nodes,
            unidentified,
        }
    }

    /// Returns the node with this name, or an error that lists the known nodes.
    pub(crate) fn node(&self, name: &str) -> Result<&Node, Failure> {
        self.nodes.iter().find(|node| node.name == name).ok_or_else(|| {
            let known: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            Failure::usage(format!(
                "there is no node named {name}; known nodes: {}",
                known.join(", ")
            ))
        })
    }

    /// Returns the node with this name, or all nodes.
    pub(crate) fn select(&self, name: Option<&str>) -> Result<Vec<&Node>, Failure> {
        match name {
            Some(name) => Ok(vec![self.node(name)?]),
            None => Ok(self.nodes.iter().collect()),
        }
    }

    pub(crate) fn reachable_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_reachable())
    }

    /// The unreachable nodes that are current or target voters of a shard without a quorum.
    pub(crate) fn nodes_missing_from_quorum(&self) -> Vec<&Node> {
        let shards = self.shards.iter().filter(|shard| !shard.has_quorum());
        let voters: BTreeSet<&String> =
            shards.flat_map(|shard| shard.current_voters().iter().chain(&shard.voters)).collect();
        self.nodes
            .iter()
            .filter(|node| !node.is_reachable() && voters.contains(&node.name))
            .collect()
    }

    pub(crate) fn replicas_of(&self, shard: u64) -> &[Replica] {
        let start = self.replicas.partition_point(|replica| replica.shard < shard);
        &self.replicas[start..self.replicas.partition_point(|replica| replica.shard <= shard)]
    }

    /// The warning for showing this status in place of a response from the leader of `_system`.
    pub(crate) fn fallback_warning(&self, error: &ClientError) -> String {
        let (responding, all) =
            (self.reachable_nodes().count(), counted(self.nodes.len() as u64, "node"));
        let problem = "the leader of `_system` did not respond";
        format!("{problem}; showing possibly stale data from {responding} of {all}: {error}")
    }

    /// Prints that warning and returns the exit code. Without a `_system` leader, the cluster is at least degraded.
    pub(crate) fn exit_after_fallback(&self, error: &ClientError) -> Result<(), Failure> {
        stdio::complain(format_args!("{}: {}", program_name(), self.fallback_warning(error)));
        exit_with(self.severity.max(Severity::Degraded))
    }
}

fn as_exit_code<S: serde::Serializer>(
    severity: &Severity,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.serialize_u8(*severity as u8)
}

/// Maps a severity to the command's exit code. The details have already been printed.
pub(crate) fn exit_with(severity: Severity) -> Result<(), Failure> {
    match severity {
        Severity::Fine => Ok(()),
        bad => Err(Failure::reported(bad as u8)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::replies;

    #[test]
    fn status_merges_responses_and_omits_unreported_fields() {
        let mut responses = replies(3, &[1], &[&[1, 2, 3], &[1, 2, 3], &[2, 3]]);
        let error = || ClientError::Malformed("timeout");
        responses.push(NodeStatusResult { address: "other:1".to_owned(), status: Err(error()) });
        let status = ClusterStatus::from_responses(&responses);
        assert_eq!([0, 2, 3].map(|shard| status.replicas_of(shard).len()), [2, 2, 0]);
        assert_eq!(status.unidentified.len(), 1);
        assert!(status.fallback_warning(&error()).contains("data from 2 of 3 nodes"));
        let json = serde_json::to_value(&status).unwrap();
        let down = &json["nodes"][0];
        assert_eq!(json["exit_code"], 10);
        assert_eq!((&down["state"], &down["shards"]), (&"unreachable".into(), &2.into()));
        assert!(down["error"].is_string(), "{down}");
        assert!(down.get("version").or(down.get("membership")).is_none(), "{down}");
        assert_eq!(json["shards"][2]["voters"][0], "1");
        assert_eq!(serde_json::to_value(&status.replicas[0]).unwrap()["replica_id"], "0");
    }
}
