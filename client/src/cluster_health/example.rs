//! Status response fixtures for tests. Also included by the CLI's tests.

use ledger_proto::v1;

use super::{ClientError, NodeStatusResult};

/// Status responses of a cluster whose nodes 1, 2, … are named 0, 1, …. `shards` lists the voters of each shard.
pub(super) fn replies(nodes: u64, down: &[u64], shards: &[&[u64]]) -> Vec<NodeStatusResult> {
    let placed = shards.iter().enumerate().map(|(number, voters)| v1::ShardPlacement {
        shard: number as u64,
        epoch: 1,
        voters: voters.to_vec(),
        vaults_count: 3,
        ..v1::ShardPlacement::default()
    });
    let placed: Vec<v1::ShardPlacement> = placed.collect();
    let known = (1..=nodes).map(|node_id| v1::KnownNode {
        node_id,
        name: (node_id - 1).to_string(),
        address: format!("n{node_id}:1"),
        silent_seconds: if down.contains(&node_id) { 35 } else { 0 },
        ..v1::KnownNode::default()
    });
    let known: Vec<v1::KnownNode> = known.collect();
    let status = |node_id: u64| {
        let own = placed.iter().filter(|shard| shard.voters.contains(&node_id));
        let groups = own.map(|shard| {
            let leader = shard.voters.iter().find(|node| !down.contains(node));
            v1::GroupStatus {
                group: shard.shard,
                leader_node_id: leader.copied().unwrap_or_default(),
                term: 2,
                ..v1::GroupStatus::default()
            }
        });
        let node = v1::NodeSummary {
            node_id,
            name: (node_id - 1).to_string(),
            state: v1::NodeState::Ready.into(),
            ..v1::NodeSummary::default()
        };
        v1::GetStatusResponse {
            node: Some(node),
            groups: groups.collect(),
            nodes: known.clone(),
            shards: placed.clone(),
            ..v1::GetStatusResponse::default()
        }
    };
    let reply = |node_id| NodeStatusResult {
        address: format!("n{node_id}:1"),
        status: match down.contains(&node_id) {
            true => Err(ClientError::Malformed("silence")),
            false => Ok(status(node_id)),
        },
    };
    (1..=nodes).map(reply).collect()
}
