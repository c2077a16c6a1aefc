//! A node that is partitioned from its peers, but not from its clients: watches, leader hints, probes and `cluster-status`.

use ledger::test_hooks::DIAL_VARIABLE;
use ledger_client::{ChangeNotice, ChangeOptions, ClientConfig};
use ledger_demo::process::ServerSpec;
use ledger_proto::v1::health_service_client::HealthServiceClient;
use ledger_proto::v1::system_discovery_service_client::SystemDiscoveryServiceClient;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Streaming;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::elastic_vaults::{PAUSE_MAX_MS, siblings};
use super::harness::*;
use super::operators::Operator;
use super::points::Points;

/// Whether a connection that the first node opens to the second is cut.
pub(super) type Cut = Box<dyn Fn(usize, usize) -> bool + Send + Sync>;

/// Routes the connections that a node opens through proxies that obey `cut`.
pub(super) fn dial_through_proxies(spec: &mut ServerSpec, cut: &watch::Sender<Cut>) {
    let from: usize = spec.name.parse().unwrap();
    let mut dialled = Vec::new();
    for (to, target) in spec.peers.iter().cloned().enumerate().filter(|(to, _)| *to != from) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        dialled.push(format!("{target}={}", listener.local_addr().unwrap()));
        let (listener, cut) = (TcpListener::from_std(listener).unwrap(), cut.subscribe());
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let (target, mut cut) = (target.clone(), cut.clone());
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = cut.wait_for(|is_cut| is_cut(from, to)) => {}
                        _ = pass(near, target) => {}
                    }
                });
            }
        });
    }
    set_variable(spec, DIAL_VARIABLE, Some(&dialled.join(",")));
}

async fn pass(mut near: TcpStream, target: String) -> std::io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut near, &mut far).await.map(drop)
}

/// The error with which a stream ends.
pub(super) async fn end_of<T>(mut stream: Streaming<T>) -> Status {
    let end = async {
        loop {
            match stream.message().await {
                Ok(message) => assert!(message.is_some(), "a watch ends only with an error"),
                Err(status) => return status,
            }
        }
    };
    timeout(WAIT_MAX, end).await.expect("the watch ends")
}

pub(super) async fn watch_blocks(node: &Node, vault: VaultRef) -> Streaming<v1::BlockAnnouncement> {
    let request = v1::WatchBlocksRequest { start_height: 2, ..about(vault) };
    let open = async || node.reads().watch_blocks(request).await;
    eventually("the watch opens", open).await.into_inner()
}

async fn serving_status(node: &Node, service: &str) -> ServingStatus {
    let request = HealthCheckRequest { service: service.to_owned() };
    HealthClient::new(node.channel.clone()).check(request).await.unwrap().into_inner().status()
}

/// Asserts that the node stays live but reports neither a leader nor a quorum.
async fn assert_isolated(cluster: &Cluster, number: usize, vault: VaultRef) {
    let (node, server) = (cluster.node(number), &cluster.servers[number]);
    let probe = async || server.http_get("/readyz").await.unwrap();
    until("it is not ready", probe, |(code, text)| *code == 503 && text.contains("[-] quorum"))
        .await;
    assert_eq!(server.http_get("/livez").await.unwrap().0, 200);
    assert_eq!(serving_status(&node, "").await, ServingStatus::Serving);
    assert_eq!(serving_status(&node, "readiness").await, ServingStatus::NotServing);
    let status = node.status().await.unwrap();
    assert_eq!(status.node.unwrap().state(), v1::NodeState::NoQuorum);
    assert!(status.system.iter().chain(&status.groups).all(|one| one.leader_node_id == 0));

    let described = node.admin().get_vault(naming(vault)).await.unwrap();
    assert_eq!(described.metadata().get("ledger-leader"), None);
    assert_eq!(described.into_inner().leader, None);
    let info = node.admin().get_cluster_info(v1::GetClusterInfoRequest {}).await.unwrap();
    assert_eq!(info.into_inner().leader_id, 0);
    let mut discovery = SystemDiscoveryServiceClient::new(node.channel.clone());
    let mut health = HealthServiceClient::new(node.channel.clone());
    let mut ledger = node.ledger();
    let (resolved, read, health, watch) = tokio::join!(
        discovery.resolve_region_leader(v1::ResolveRegionLeaderRequest::default()),
        node.read(vault, "grant"),
        health.check(naming(vault)),
        ledger.watch_changes(naming(vault)),
    );
    assert_rejected(resolved, Code::Unavailable, "NO_LEADER");
    let rejection = assert_rejected(read, Code::Unavailable, "NO_LEADER");
    assert!(rejection.message().contains("has no leader"), "{rejection:?}");
    assert_eq!(health.unwrap().into_inner().status(), v1::HealthStatus::Degraded);
    assert_rejected(watch, Code::Unavailable, "NO_QUORUM");
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_node_ends_watches_and_claims_no_leader_or_readiness() {
    let cut = watch::Sender::<Cut>::new(Box::new(|_, _| false));
    let mut cluster = Cluster::start_as(3, |spec| {
        set_variable(spec, SHORT_TICK.0, Some(SHORT_TICK.1));
        set_variable(spec, "LEDGER_SHARDS", Some("1"));
        dial_through_proxies(spec, &cut);
    })
    .await;
    let vault = cluster.vaults("harbour", 1).await[0];
    assert_eq!(cluster.node(0).put_with_retry(vault, "grant", b"1").await, 1);
    let mut spec = cluster.spare("3");
    dial_through_proxies(&mut spec, &cut);
    cluster.servers.push(Server::start(spec).unwrap());
    cluster.assert_ready().await;
    let relay = cluster.node(3);
    assert!(relay.shards().await.unwrap().is_empty(), "the last node has no replica");
    let victim = cluster.leader(1).await;
    let (node, other) = (cluster.node(victim), cluster.node((victim + 1) % 3));

    // A client that starts at the tip, on the victim, and receives nothing before the partition.
    let mut addresses = cluster.addresses();
    addresses.swap(0, victim);
    let client = Client::unconnected(ClientConfig::new(addresses)).unwrap();
    let options = ChangeOptions { heartbeat_ms: Some(60_000), ..ChangeOptions::default() };
    let mut resuming = client.with_deadline(WAIT_MAX).watch_changes(vault, options);
    // Poll until the watch has opened, then leave it idle. Polling is cancel-safe.
    let begun = Instant::now();
    while resuming.next_height() != Some(2) {
        assert!(timeout(Duration::from_millis(250), resuming.next()).await.is_err());
        assert!(begun.elapsed() < WAIT_MAX, "the watch did not learn its start height");
    }
    let request = v1::WatchChangesRequest { heartbeat_ms: Some(1_000), ..about(vault) };
    let changes = node.ledger().watch_changes(request).await.unwrap().into_inner();
    let blocks = watch_blocks(&node, vault).await;
    let (namespace_id, vault_id) = wire(vault);
    let request = v1::WatchLeaderRequest { namespace_id, vault_id, region: String::new() };
    let mut discovery = SystemDiscoveryServiceClient::new(node.channel.clone());
    let leaders = discovery.watch_leader(request).await.unwrap().into_inner();
    let mut surviving = watch_blocks(&other, vault).await;

    drop(cut.send_replace(Box::new(move |from, to| from == victim || to == victim)));
    assert_eq!(other.put_with_retry(vault, "grant", b"revoked").await, 2);
    for end in [end_of(changes).await, end_of(blocks).await, end_of(leaders).await] {
        assert_why(&end, Code::Unavailable, "NO_QUORUM");
    }
    assert_eq!(surviving.message().await.unwrap().unwrap().height, 2, "an election ends no watch");
    let notice = timeout(WAIT_MAX, resuming.next()).await.unwrap().unwrap();
    assert!(matches!(notice, ChangeNotice::Block { height: 2, .. }), "{notice:?}");
    assert_isolated(&cluster, victim, vault).await;
    let operator = Operator::of(&cluster);
    operator
        .eventually_reports("ledger-admin cluster-status", 10, "no contact with the leader")
        .await;

    // The relay finds a replica with a quorum, and reports the loss of that node as retryable.
    let mut relayed = watch_blocks(&relay, vault).await;
    assert_eq!(relayed.message().await.unwrap().unwrap().height, 2);
    drop(cut.send_replace(Box::new(|_, _| true)));
    assert_why(&end_of(relayed).await, Code::Unavailable, "NOT_READY");
    operator.eventually_reports("ledger-admin cluster-status", 11, "no leader is elected").await;

    drop(cut.send_replace(Box::new(|_, _| false)));
    operator.reports("ledger-admin cluster-status --wait-healthy 1m", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_vault_move_ends_watches_and_is_reported_as_an_outage() {
    let points = Points::new();
    let cluster = Cluster::start_with(1, &[SHORT_TICK, points.setting()]).await;
    let vault = cluster.vaults("frozen", 1).await[0];
    let (client, operator) = (cluster.client().await, Operator::of(&cluster));
    let [_, target] = siblings(&client, vault).await;
    // A cluster that is configured with a single node reports healthy, although it has no redundancy.
    operator.reports("ledger-admin cluster-status --wait-healthy 1m", 0);
    let blocks = watch_blocks(&cluster.node(0), vault).await;

    points.set("handover::adopted_by_nobody=return").await;
    let moving =
        async move { client.move_vaults(&[vault], target, false, Some(PAUSE_MAX_MS)).await };
    let moving = tokio::spawn(moving);
    assert_why(&end_of(blocks).await, Code::Unavailable, "WRONG_SHARD");
    let output = operator.reports("ledger-admin vault-status --namespace frozen --vault 1", 11);
    assert!(output.contains("WRITES UNAVAILABLE: the vault is frozen by a move"), "{output}");
    let stalled = "a vault move is stalled, 1 vault does not accept writes";
    operator.eventually_reports("ledger-admin cluster-status", 11, stalled).await;
    let reason = "no quorum has confirmed the adoption of the vaults";
    operator.eventually_reports("ledger-admin cluster-status", 11, reason).await;

    points.set("").await;
    operator.reports("ledger-admin cluster-status --wait-healthy 1m", 0);
    cluster.node(0).put_with_retry(vault, "key", b"1").await;
    moving.abort();
}
