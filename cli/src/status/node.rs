//! Nodes in the status model.

use ledger_client::ClientError;
use ledger_proto::v1;
use serde::Serialize;

use crate::health::{NodeHealth, ShardHealth, node_state};
use crate::names;

const UNREACHABLE: &str = "unreachable";

#[derive(Debug, Default, Serialize)]
pub(crate) struct Node {
    /// Node ID; 0 if it is unknown or not yet assigned.
    #[serde(rename = "node")]
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) zone: String,
    /// Number of shards that have a replica on the node.
    pub(crate) shards: u64,
    /// Number of shards that the node leads.
    pub(crate) leaders: u64,
    /// Time since the last contact with the node.
    pub(crate) last_contact_ms: Option<u64>,
    #[serde(flatten)]
    pub(crate) disk: Option<Disk>,
    #[serde(flatten)]
    pub(crate) condition: Option<NodeCondition>,
    #[serde(flatten)]
    pub(crate) process: Option<Process>,
    #[serde(flatten)]
    pub(crate) membership: Option<Membership>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Disk {
    #[serde(rename = "disk_size_bytes")]
    pub(crate) size_bytes: u64,
    #[serde(rename = "disk_used_bytes")]
    pub(crate) used_bytes: u64,
}

/// A node's health, derived from the responses of all nodes.
#[derive(Debug, Serialize)]
pub(crate) struct NodeCondition {
    reachable: bool,
    state: String,
    error: Option<String>,
    /// Largest replication lag of its replicas, in log entries.
    pub(crate) lag_entries: Option<u64>,
}

/// Process status that a responding node reports about itself.
#[derive(Debug, Serialize)]
pub(crate) struct Process {
    pub(crate) cluster: String,
    domain: String,
    store: String,
    pub(crate) version: String,
    pub(crate) feature_level: u32,
    pub(crate) known_feature_level: u32,
    pub(crate) uptime_seconds: u64,
    grpc_address: String,
    http_address: String,
    pub(crate) not_ready: Vec<String>,
    diverged_vaults: u64,
}

/// Membership state of a node, known only to the leader of `_system`.
#[derive(Debug, Serialize)]
pub(crate) struct Membership {
    membership: String,
    stopping: bool,
    /// Number of replicas that are being moved off the node.
    leaving: u32,
    pub(crate) writes_per_second: u64,
}

impl Node {
    pub(super) fn of_health(
        node: &NodeHealth,
        shards: &[ShardHealth],
        error: Option<&ClientError>,
    ) -> Node {
        let summary = node.summary.as_ref();
        // An unreachable node reports no counts, so they are derived from the shards.
        let voting = shards.iter().filter(|shard| shard.voters.contains(&node.name));
        let led = shards.iter().filter(|shard| shard.leader.as_ref() == Some(&node.name));
        Node {
            id: node.number,
            name: node.name.clone(),
            address: node.address.clone(),
            zone: node.zone.clone(),
            shards: summary.map_or_else(|| voting.count() as u64, |own| own.groups_count),
            leaders: summary.map_or_else(|| led.count() as u64, |own| own.leaders_count),
            last_contact_ms: node.last_contact_seconds.map(|seconds| seconds.saturating_mul(1_000)),
            disk: summary.and_then(|own| Disk::new(own.disk_size_bytes, own.disk_free_bytes)),
            condition: Some(NodeCondition {
                reachable: summary.is_some(),
                state: summary.map_or_else(|| UNREACHABLE.to_owned(), node_state),
                error: error.map(ToString::to_string),
                lag_entries: node.behind,
            }),
            process: summary.map(Process::from_proto),
            membership: None,
        }
    }

    pub(super) fn unidentified(address: &str, error: &ClientError) -> Node {
        let node = NodeHealth { address: address.to_owned(), ..NodeHealth::default() };
        Node::of_health(&node, &[], Some(error))
    }

    /// Converts a node that the leader of `_system` listed.
    pub(crate) fn of_listed(node: &v1::OperatedNode) -> Node {
        let size_bytes = node.disk_used_bytes.saturating_add(node.disk_free_bytes);
        Node {
            id: node.node_id,
            name: node.name.clone(),
            address: node.address.clone(),
            zone: node.zone.clone(),
            shards: node.replicas.into(),
            leaders: node.leaders.into(),
            last_contact_ms: node.silent_ms,
            disk: Disk::new(size_bytes, node.disk_free_bytes),
            condition: None,
            process: None,
            membership: Some(Membership {
                membership: names::of_wire(node.membership().as_str_name(), "NODE_MEMBERSHIP_"),
                stopping: node.is_stopping,
                leaving: node.replicas_leaving,
                writes_per_second: node.writes_per_second,
            }),
        }
    }

    /// True if the node responded to the status request.
    pub(crate) fn is_reachable(&self) -> bool {
        self.process.is_some()
    }

    /// The state in tables: the node's health if it is known, otherwise its membership.
    pub(crate) fn state_text(&self) -> String {
        let last_contact_seconds = self.last_contact_ms.unwrap_or(0) / 1_000;
        match (&self.condition, &self.membership) {
            (Some(condition), _) if !condition.reachable && last_contact_seconds > 0 => {
                format!("{UNREACHABLE} {last_contact_seconds} s")
            }
            (Some(condition), _) => condition.state.clone(),
            (None, Some(member)) if member.stopping => "stopping".to_owned(),
            (None, Some(member)) => member.membership.clone(),
            (None, None) => "?".to_owned(),
        }
    }
}

impl Disk {
    /// Returns `None` for a size of 0, which means that the disk has not been measured.
    fn new(size_bytes: u64, free_bytes: u64) -> Option<Disk> {
        (size_bytes > 0)
            .then(|| Disk { size_bytes, used_bytes: size_bytes.saturating_sub(free_bytes) })
    }
}

impl Process {
    fn from_proto(node: &v1::NodeSummary) -> Process {
        Process {
            cluster: node.cluster_id.clone(),
            domain: node.cluster_domain.clone(),
            store: node.store_id.clone(),
            version: node.version.clone(),
            feature_level: node.feature_level,
            known_feature_level: node.known_feature_level,
            uptime_seconds: node.uptime_seconds,
            grpc_address: node.grpc_address.clone(),
            http_address: node.http_address.clone(),
            not_ready: node.not_ready.clone(),
            diverged_vaults: node.diverged_vaults,
        }
    }
}

/// The Raft configuration of `_system`.
#[derive(Debug, Serialize)]
pub(crate) struct SystemMembers {
    pub(crate) members: Vec<SystemMember>,
    /// Node ID of the leader of `_system`.
    leader: u64,
    term: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct SystemMember {
    pub(crate) node: u64,
    pub(crate) address: String,
    pub(crate) role: String,
    pub(crate) leader: bool,
}

impl SystemMembers {
    pub(crate) fn from_proto(info: &v1::GetClusterInfoResponse) -> SystemMembers {
        let members = info.members.iter().map(|member| SystemMember {
            node: member.node_id,
            address: member.address.clone(),
            role: names::of_wire(member.role().as_str_name(), "CLUSTER_MEMBER_ROLE_"),
            leader: member.is_leader,
        });
        SystemMembers { members: members.collect(), leader: info.leader_id, term: info.term }
    }
}
