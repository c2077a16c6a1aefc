//! Membership as nodes report it, and integrity checks of local replicas.

use std::collections::BTreeSet;

use ledger_proto::v1::system_discovery_service_client::SystemDiscoveryServiceClient;
use ledger_shard::rows::block_body_key;
use ledger_shard::{Family, RowWrite, StateView as _, StoreView};
use tonic::transport::Channel;

use super::harness::*;

pub(super) fn discovery(node: &Node) -> SystemDiscoveryServiceClient<Channel> {
    SystemDiscoveryServiceClient::new(node.channel.clone())
}

async fn info(node: &Node) -> Result<v1::GetClusterInfoResponse, Status> {
    Ok(node.admin().get_cluster_info(v1::GetClusterInfoRequest {}).await?.into_inner())
}

/// Waits until all nodes report the same members, leader and term, and returns them.
async fn wait_membership_agreed(nodes: &[Node]) -> v1::GetClusterInfoResponse {
    eventually("all nodes report the same cluster info", || async {
        let mut reported = Vec::new();
        for node in nodes {
            reported.push(info(node).await.map_err(|status| status.to_string())?);
        }
        let first = reported[0].clone();
        let same = reported.iter().all(|one| *one == first) && first.leader_id != 0;
        if same { Ok(first) } else { Err(format!("{reported:?}")) }
    })
    .await
}

async fn peers_are_reported(node: &Node, addresses: &BTreeSet<String>) {
    let query = |max_peers| async move {
        let request = v1::GetPeersRequest { max_peers };
        discovery(node).get_peers(request).await.unwrap().into_inner()
    };
    let all = query(0).await;
    let reported = all.peers.iter().map(|peer| format!("{}:{}", peer.addresses[0], peer.grpc_port));
    assert_eq!(reported.collect::<BTreeSet<_>>(), *addresses);
    let names: BTreeSet<&str> =
        all.peers.iter().map(|peer| peer.node_id.as_ref().unwrap().id.as_str()).collect();
    assert_eq!(names, BTreeSet::from(["0", "1", "2"]));
    assert!(all.system_version > 0);
    assert_eq!(query(2).await.peers, all.peers[..2]);
}

async fn state_is_reported_once(node: &Node) {
    let query = |if_version_greater_than| async move {
        let request = v1::GetSystemStateRequest { if_version_greater_than };
        discovery(node).get_system_state(request).await.unwrap().into_inner()
    };
    let state = query(0).await;
    assert_eq!(state.nodes.len(), 3);
    assert!(state.nodes.iter().all(|one| one.role() == v1::NodeRole::Voter), "{state:?}");
    let names: Vec<&str> = state.namespaces.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(names, ["members"]);
    let (namespace, shard) = (&state.namespaces[0], state.namespaces[0].shard_id);
    assert_eq!((namespace.status(), namespace.members.len()), (v1::NamespaceStatus::Active, 3));
    assert!(shard.is_some_and(|shard| (1..=8).contains(&shard.id)), "{state:?}");
    let same = query(state.version).await;
    let nothing = v1::GetSystemStateResponse { version: state.version, ..Default::default() };
    assert_eq!(same, nothing);
    assert_eq!(query(state.version - 1).await, state);
}

/// A namespace's shard is that of its vault 0, whose first block names it.
async fn namespace_shard_is_that_of_vault_zero(node: &Node, vault: VaultRef) {
    let lookup = v1::get_namespace_request::Lookup::NamespaceId(vault.namespace.into());
    let request = v1::GetNamespaceRequest { lookup: Some(lookup) };
    let reported = node.admin().get_namespace(request).await.unwrap().into_inner();
    let request = v1::GetBlockRequest { height: 0, ..about(VaultRef::new(vault.namespace.0, 0)) };
    let block = node.reads().get_block(request).await.unwrap().into_inner().block.unwrap();
    let header = block.header.unwrap();
    let genesis = ledger_proto::convert::block::header(&header).unwrap();
    assert_eq!(u64::from(reported.shard_id.unwrap().id), genesis.shard);
}

async fn per_vault_replication_is_rejected(node: &Node, vault: VaultRef) {
    let create = |replication_factor, initial_nodes| async move {
        let request = v1::CreateVaultRequest {
            namespace_id: Some(vault.namespace.into()),
            replication_factor,
            initial_nodes,
            ..Default::default()
        };
        node.admin().create_vault(request).await
    };
    assert!(create(3, Vec::new()).await.is_ok());
    assert_field(create(5, Vec::new()).await, "replication_factor");
    let node = v1::NodeId { id: "0".to_owned() };
    assert_field(create(0, vec![node]).await, "initial_nodes");
}

async fn unsupported_methods_are_rejected(node: &Node) {
    let mut admin = node.admin();
    for reply in [
        discovery(node).announce_peer(v1::AnnouncePeerRequest::default()).await.map(drop),
        admin.join_cluster(v1::JoinClusterRequest::default()).await.map(drop),
        admin.leave_cluster(v1::LeaveClusterRequest::default()).await.map(drop),
        admin.simulate_divergence(v1::SimulateDivergenceRequest::default()).await.map(drop),
    ] {
        assert_rejected(reply, Code::Unimplemented, "NOT_OFFERED");
    }
}

async fn check(node: &Node, vault: VaultRef, full_check: bool) -> v1::CheckIntegrityResponse {
    let request = v1::CheckIntegrityRequest { full_check, ..about(vault) };
    node.admin().check_integrity(request).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_report_cluster_membership() {
    let cluster = Cluster::start(3).await;
    let (nodes, vault) = (cluster.nodes(), cluster.vaults("members", 1).await[0]);
    let reported = wait_membership_agreed(&nodes).await;
    let (addresses, members) = (BTreeSet::from_iter(cluster.addresses()), &reported.members);
    assert_eq!(BTreeSet::from_iter(members.iter().map(|one| one.address.clone())), addresses);
    assert!(members.iter().all(|one| one.role() == v1::ClusterMemberRole::Voter), "{members:?}");
    let leaders = members.iter().filter(|one| one.is_leader).map(|one| one.node_id);
    assert_eq!(leaders.collect::<Vec<_>>(), [reported.leader_id]);
    cluster.level(&[vault]).await;
    for (number, node) in nodes.iter().enumerate() {
        let request = v1::GetNodeInfoRequest {};
        let own = node.admin().get_node_info(request).await.unwrap().into_inner();
        assert_eq!(own.address, cluster.servers[number].address());
        assert!(own.is_cluster_member && own.term == reported.term, "{own:?}");
        let is_own =
            |one: &v1::ClusterMember| one.node_id == own.node_id && one.address == own.address;
        assert!(members.iter().any(is_own), "{members:?}");
        peers_are_reported(node, &addresses).await;
        let state = async || {
            let request = v1::GetSystemStateRequest::default();
            discovery(node).get_system_state(request).await.unwrap().into_inner()
        };
        until("the node knows the namespace", state, |state| state.namespaces.len() == 1).await;
        state_is_reported_once(node).await;
        namespace_shard_is_that_of_vault_zero(node, vault).await;
        unsupported_methods_are_rejected(node).await;
    }
    for node in &nodes {
        per_vault_replication_is_rejected(node, vault).await;
    }
}

/// Changes a stored block body on the disk of a stopped node.
fn corrupt_block_body(cluster: &Cluster, number: usize, vault: VaultRef, height: u64) {
    let data_dir = &cluster.servers[number].spec().data_dir;
    let store = open_store(data_dir);
    let key = block_body_key(vault, height);
    let body = StoreView::live(&store).get(Family::Blocks, &key).unwrap();
    let mut body = body.expect("the body is there");
    *body.last_mut().unwrap() ^= 1;
    store.write(&[RowWrite { family: Family::Blocks, key, value: Some(body) }]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn integrity_check_finds_local_corruption() {
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults("checked", 1).await[0];
    for number in 0..30 {
        let name = format!("key/{number}");
        let operations = vec![set(&name, b"1"), grant(&name, "viewer", "user:ann")];
        cluster.node(number % 3).write(vault, operations).await;
    }
    cluster.level(&[vault]).await;
    for (number, node) in cluster.nodes().iter().enumerate() {
        for full in [false, true] {
            let reported = check(node, vault, full).await;
            let expected = v1::CheckIntegrityResponse {
                healthy: true,
                issues: Vec::new(),
                node_id: Some(v1::NodeId { id: number.to_string() }),
                block_height: 30,
            };
            assert_eq!(reported, expected);
        }
        let reported = check(node, VaultRef::SYSTEM, true).await;
        assert!(reported.healthy, "`_system` passes the check too: {reported:?}");
    }
    cluster.servers[2].stop().await.unwrap();
    corrupt_block_body(&cluster, 2, vault, 7);
    cluster.resume(2).await;
    let reported = check(&cluster.node(2), vault, false).await;
    let issues = reported.issues.iter().map(|one| (one.block_height, one.issue_type.as_str()));
    assert!(!reported.healthy && issues.eq([(7, "body")]), "{reported:?}");
    assert!(check(&cluster.node(1), vault, true).await.healthy, "the other replicas are intact");
    let nowhere = VaultRef::new(vault.namespace.0, 99);
    let rejected = cluster.node(0).admin().check_integrity(naming(nowhere)).await;
    assert_rejected(rejected, Code::NotFound, "VAULT_NOT_FOUND");
}
