//! Cluster membership according to the local metadata: `GetClusterInfo`, `GetNodeInfo` and the published discovery
//! service.
//!
//! These handlers never depend on another node, so that a degraded node can still respond.

use ledger_proof::system_entity::{NodeEntity, NodeState, ReplicaRole, ShardEntity};
use ledger_proto::v1;
use ledger_proto::v1::system_discovery_service_server::SystemDiscoveryService;
use ledger_types::limits::PAGE_ITEMS_MAX;
use ledger_types::{NamespaceId, NodeId, ShardId};
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::leaders::LeaderStream;
use super::namespaces::{namespaces_to_list, wire_namespace};
use super::not_offered;
use super::vaults::{UNPAGED_RESPONSE_BYTES_MAX, node_name};
use crate::api::service::{Api, methods};
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::{Call, Deadline};

methods! {
    SystemDiscoveryService {
        get_peers(v1::GetPeersRequest) -> v1::GetPeersResponse;
        get_system_state(v1::GetSystemStateRequest) -> v1::GetSystemStateResponse;
        resolve_region_leader(v1::ResolveRegionLeaderRequest) -> v1::ResolveRegionLeaderResponse;
        watch_leader(v1::WatchLeaderRequest) -> LeaderStream;
    }

    type WatchLeaderStream = LeaderStream;

    async fn announce_peer(
        &self,
        _request: Request<v1::AnnouncePeerRequest>,
    ) -> Result<Response<v1::AnnouncePeerResponse>, Status> {
        let why = "a node registers its own address when it joins";
        not_offered("SystemDiscoveryService/AnnouncePeer", why)
    }
}

impl Api {
    /// This node's name.
    pub fn node_name(&self) -> &str {
        &self.peers.local().name
    }

    /// Returns the addresses of all members, or only this node's address if no members are known yet.
    pub fn member_addresses(&self) -> Vec<String> {
        let members = self.slot.peek().map(|context| context.directory.members());
        let members = members.unwrap_or_default();
        match members.is_empty() {
            true => vec![self.peers.local().address.clone()],
            false => members.iter().map(|member| member.address.clone()).collect(),
        }
    }

    pub(crate) async fn get_cluster_info(
        &self,
        request: Request<v1::GetClusterInfoRequest>,
    ) -> Result<Response<v1::GetClusterInfoResponse>, Failure> {
        let (call, _) = Call::begin(&self.slot, request)?;
        let (term, leader) = system_leader(&call.context);
        let system = call.context.directory.copy.shard(ShardId::SYSTEM);
        let members = call.context.directory.members().into_iter().map(|node| {
            let role = match votes(system.as_deref(), node.id) {
                true => v1::ClusterMemberRole::Voter,
                false => v1::ClusterMemberRole::Learner,
            };
            v1::ClusterMember {
                node_id: node.id.0,
                address: node.address.clone(),
                role: role.into(),
                is_leader: leader == Some(node.id),
            }
        });
        let (members, leader_id) = (members.collect(), leader.map_or(0, |leader| leader.0));
        let response = v1::GetClusterInfoResponse { members, leader_id, term };
        Ok(call.respond(ShardId::SYSTEM, response))
    }

    /// Handles `GetNodeInfo`. Available in every lifecycle stage.
    pub(crate) async fn get_node_info(
        &self,
        request: Request<v1::GetNodeInfoRequest>,
    ) -> Result<Response<v1::GetNodeInfoResponse>, Failure> {
        Deadline::from_metadata(request.metadata())?;
        let Some(context) = self.slot.peek() else {
            let address = self.peers.local().address.clone();
            return Ok(Response::new(v1::GetNodeInfoResponse { address, ..Default::default() }));
        };
        let node = context.identity.node;
        let entity = context.directory.copy.node(node);
        Ok(Response::new(v1::GetNodeInfoResponse {
            node_id: node.0,
            address: context.identity.advertise_addr.clone(),
            is_cluster_member: entity.is_some_and(|entity| entity.state != NodeState::Removed),
            term: system_leader(context).0,
        }))
    }

    pub(crate) async fn get_peers(
        &self,
        request: Request<v1::GetPeersRequest>,
    ) -> Result<Response<v1::GetPeersResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let system_version = call.context.directory.revision();
        let wanted = match message.max_peers {
            0 => usize::MAX,
            max => usize::try_from(max).unwrap_or(usize::MAX),
        };
        let peers = call.context.directory.members().into_iter().take(wanted).map(|node| {
            let (host, grpc_port) = host_and_port(&node.address);
            let node_id = Some(v1::NodeId { id: node_name(&call.context, node.id) });
            v1::PeerInfo { node_id, addresses: vec![host], grpc_port, last_seen: None }
        });
        let response = v1::GetPeersResponse { peers: peers.collect(), system_version };
        Ok(call.respond(ShardId::SYSTEM, response))
    }

    pub(crate) async fn get_system_state(
        &self,
        request: Request<v1::GetSystemStateRequest>,
    ) -> Result<Response<v1::GetSystemStateResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        // Read the revision first: data read later may be newer, and is then reported again next time.
        let version = call.context.directory.revision();
        let mut response = v1::GetSystemStateResponse { version, ..Default::default() };
        if version <= message.if_version_greater_than {
            return Ok(call.respond(ShardId::SYSTEM, response));
        }
        let system = call.context.directory.copy.shard(ShardId::SYSTEM);
        let nodes = call.context.directory.members();
        response.nodes = nodes.iter().map(|node| wire_node(system.as_deref(), node)).collect();
        let first = NamespaceId(0);
        let namespaces = namespaces_to_list(&call.context, false, first, PAGE_ITEMS_MAX + 1);
        if namespaces.len() > PAGE_ITEMS_MAX {
            let max = PAGE_ITEMS_MAX as u64;
            return Err(Failure::ResponseTooLarge { limit: "page_items_max", max });
        }
        let namespaces = namespaces.iter().map(|one| registry(wire_namespace(&call.context, one)));
        response.namespaces = namespaces.collect();
        if response.encoded_len() > UNPAGED_RESPONSE_BYTES_MAX {
            let max = UNPAGED_RESPONSE_BYTES_MAX as u64;
            return Err(Failure::ResponseTooLarge { limit: "unpaged_bytes_max", max });
        }
        Ok(call.respond(ShardId::SYSTEM, response))
    }
}

/// Term and leader of `_system`, as far as this node knows.
fn system_leader(context: &NodeContext) -> (u64, Option<NodeId>) {
    context.shards.leader(ShardId::SYSTEM).map_or((0, None), |(_, term, leader)| (term, leader))
}

/// Returns true if the node is a voter of `_system`. All other nodes count as learners.
fn votes(system: Option<&ShardEntity>, node: NodeId) -> bool {
    let replica = system.and_then(|system| system.replica_on(node));
    replica.is_some_and(|replica| replica.role == ReplicaRole::Voter)
}

fn wire_node(system: Option<&ShardEntity>, node: &NodeEntity) -> v1::NodeInfo {
    let (host, grpc_port) = host_and_port(&node.address);
    let role = if votes(system, node.id) { v1::NodeRole::Voter } else { v1::NodeRole::Learner };
    v1::NodeInfo {
        node_id: Some(v1::NodeId { id: node.name.clone() }),
        addresses: vec![host],
        grpc_port,
        role: role.into(),
        last_heartbeat: None,
        joined_at: None,
    }
}

fn registry(namespace: v1::GetNamespaceResponse) -> v1::NamespaceRegistry {
    v1::NamespaceRegistry {
        namespace_id: namespace.namespace_id,
        name: namespace.name,
        // Clients published since May 2026 decode this field as a string, and higher IDs are not valid UTF-8.
        shard_id: namespace.shard_id.filter(|shard| shard.id < 128),
        members: namespace.member_nodes,
        status: namespace.status,
        config_version: namespace.config_version,
        created_at: namespace.created_at,
    }
}

/// Splits `host:port` into host and port, and strips the brackets from an IPv6 address.
fn host_and_port(address: &str) -> (String, u32) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (host.to_owned(), port.parse::<u16>().map_or(0, u32::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed() {
        for (address, host, port) in [
            ("10.0.0.4:50051", "10.0.0.4", 50_051),
            ("[fd00::1]:7", "fd00::1", 7),
            ("ledger-0.ledger.svc:50051", "ledger-0.ledger.svc", 50_051),
            ("nowhere", "nowhere", 0),
            ("host:99999", "host", 0),
        ] {
            assert_eq!(host_and_port(address), (host.to_owned(), port), "{address}");
        }
    }
}
