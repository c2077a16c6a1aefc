//! Operational endpoints: health, reflection, limits, probes and status.

use std::collections::BTreeSet;

use ledger_proto::v1::health_service_client::HealthServiceClient;
use prost::Message as _;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1 as reflection;

use super::harness::*;
use super::raw_call::{Line, frame};

const SERVICES: [&str; 14] = [
    "grpc.health.v1.Health",
    "ledger.v1.AccessService",
    "ledger.v1.AdminService",
    "ledger.v1.HealthService",
    "ledger.v1.Ledger",
    "ledger.v1.NodeService",
    "ledger.v1.OperatorService",
    "ledger.v1.OrganizationService",
    "ledger.v1.ReadService",
    "ledger.v1.SystemDiscoveryService",
    "ledger.v1.VaultMoveService",
    "ledger.v1.VaultService",
    "ledger.v1.WriteService",
    "grpc.reflection.v1.ServerReflection",
];

async fn both_health_services_report(node: &Node, vault: VaultRef) {
    let mut standard = HealthClient::new(node.channel.clone());
    for service in ["", "liveness", "ledger.v1.Ledger"] {
        let request = HealthCheckRequest { service: service.to_owned() };
        let reply = standard.check(request).await.unwrap().into_inner();
        assert_eq!(reply.status(), ServingStatus::Serving, "{service:?}");
    }
    let unknown = HealthCheckRequest { service: "ledger.v1.Nothing".to_owned() };
    assert_eq!(standard.check(unknown).await.unwrap_err().code(), Code::NotFound);

    let mut published = HealthServiceClient::new(node.channel.clone());
    let reply = published.check(v1::HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(reply.status(), v1::HealthStatus::Healthy, "{reply:?}");
    let reply = published.check(naming(vault)).await.unwrap().into_inner();
    assert_eq!(reply.status(), v1::HealthStatus::Healthy, "{reply:?}");
    let unknown = v1::HealthCheckRequest {
        namespace_id: Some(v1::NamespaceId { id: 4_711 }),
        vault_id: Some(v1::VaultId { id: 1 }),
    };
    assert_rejected(published.check(unknown).await, Code::NotFound, "NAMESPACE_NOT_FOUND");
}

/// The services that a node lists through reflection. Older tools use version `v1alpha`, which has the same messages.
async fn reflected(line: &Line, version: &str) -> BTreeSet<String> {
    use reflection::server_reflection_request::MessageRequest;
    use reflection::server_reflection_response::MessageResponse;
    let message_request = Some(MessageRequest::ListServices(String::new()));
    let request = reflection::ServerReflectionRequest { host: String::new(), message_request };
    let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
    let reply = line.converse(&path, frame(&request.encode_to_vec())).await.unwrap().unwrap();
    let reply = reply.messages[0].clone();
    let reply = reflection::ServerReflectionResponse::decode(reply).unwrap();
    let Some(MessageResponse::ListServicesResponse(list)) = reply.message_response else {
        panic!("{reply:?}")
    };
    list.service.into_iter().map(|service| service.name).collect()
}

async fn limits_are_reported(node: &Node) {
    let info = node.info().await;
    assert_eq!(info.version, env!("CARGO_PKG_VERSION"));
    let limits = info.limits.expect("limits are reported");
    assert_eq!(limits.request_bytes_max, 8 * 1024 * 1024);
    assert_eq!((limits.key_bytes_max, limits.value_bytes_max), (1024, 1024 * 1024));
    assert_eq!((limits.operations_max, limits.page_items_max), (10_000, 10_000));
    assert_eq!((limits.page_items_default, limits.keys_per_read_max), (100, 1_000));
    assert_eq!(limits.deadline_ms_max, 60_000);
    assert_eq!(info.namespace_operations_per_second, 200_000);
    assert_eq!(info.in_flight_bytes_max, 32 * 1024 * 1024);
}

async fn status_names_the_cluster(cluster: &Cluster) {
    let mut names = BTreeSet::new();
    let mut stores = BTreeSet::new();
    let mut led = BTreeSet::new();
    let mut shards = BTreeSet::new();
    for (number, node) in cluster.nodes().iter().enumerate() {
        let status = node.status().await.unwrap();
        let summary = status.node.unwrap();
        assert_eq!(summary.grpc_address, cluster.servers[number].address());
        assert_eq!(summary.state(), v1::NodeState::Ready);
        assert_eq!(summary.cluster_domain, "test.ledger");
        assert_eq!(status.nodes.len(), 3);
        assert!(status.nodes.iter().all(|node| node.reachable), "{:?}", status.nodes);
        let all: Vec<v1::GroupStatus> = status.system.into_iter().chain(status.groups).collect();
        assert_eq!(summary.groups_count as usize, all.len());
        for shard in all {
            assert_eq!(shard.voters.len(), 3, "{shard:?}");
            shards.insert(shard.group);
            if shard.role() == v1::ReplicaRole::Leader {
                led.insert(shard.group);
            }
        }
        names.insert(summary.name);
        stores.insert(summary.store_id);
    }
    assert_eq!((names.len(), stores.len()), (3, 3));
    assert_eq!(shards.len(), 9, "`_system` and eight data shards");
    assert_eq!(led, shards, "every shard has a leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn health_reflection_limits_and_status_are_served() {
    if !may_run_without_authorization() {
        return;
    }
    let cluster = Cluster::start_with(3, &[("LEDGER_CLUSTER_DOMAIN", "test.ledger")]).await;
    let vault = cluster.vaults("services", 1).await[0];
    for (node, address) in cluster.nodes().into_iter().zip(cluster.addresses()) {
        let line = Line::open(&address).await;
        eventually("every shard has a leader", async || {
            let mut client = HealthServiceClient::new(node.channel.clone());
            let reply = client.check(v1::HealthCheckRequest::default()).await;
            let reply = reply.map_err(|status| status.to_string())?.into_inner();
            let is_healthy = reply.status() == v1::HealthStatus::Healthy;
            if is_healthy { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
        both_health_services_report(&node, vault).await;
        let (found, older) = (reflected(&line, "v1").await, reflected(&line, "v1alpha").await);
        for service in SERVICES {
            assert!(found.contains(service), "{service} is not in {found:?}");
        }
        assert!(older.contains("ledger.v1.WriteService"), "{older:?}");
        assert!(!found.iter().any(|name| name.starts_with("ledger.internal")), "{found:?}");
        limits_are_reported(&node).await;
    }
    status_names_the_cluster(&cluster).await;
    for server in &cluster.servers {
        let (status, text) = server.http_get("/livez?verbose").await.unwrap();
        assert!(status == 200 && text.contains("[+] driver: ok"), "{text}");
        let (status, text) = server.http_get("/readyz?verbose").await.unwrap();
        assert!(status == 200 && text.contains("[+] joined: ok"), "{text}");
        assert_eq!(server.http_get("/nothing").await.unwrap().0, 404);
        let (_, text) = server.http_get("/metrics").await.unwrap();
        assert_eq!(metric(&text, "ledger_ready"), Some(1.0));
        for name in ["ledger_raft_term", "ledger_raft_commit_index", "ledger_raft_applied_index"] {
            assert!(metric(&text, &format!("{name}{{shard=\"0\"}}")).is_some(), "{name}");
        }
        for name in ["ledger_blocks_total", "ledger_storage_bytes"] {
            assert!(metric(&text, name).is_some_and(|value| value > 0.0), "{name}");
        }
        assert!(metric(&text, "vault_health{state=\"diverged\"}").is_some());
    }
}
