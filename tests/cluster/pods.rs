//! Runs nodes as Kubernetes would: with the manifest's user, read-only root, environment and probes, and with host
//! names that only a DNS server resolves. Then runs the commands of the operators' guide verbatim.
//!
//! The test re-executes this binary in private network and mount namespaces, which disappear when it exits. If they
//! cannot be created, the test is skipped and the reason is printed.

mod machine;
pub(crate) mod manifest;

use ledger_tests::{is_isolated, run_isolated};
use serde_json::Value;

use self::machine::{Machine, Pod};
use self::manifest::Manifest;
use super::elastic_nodes::{MOVES_TIME_MAX, SPEED, placed};
use super::harness::*;

/// The snapshot path that the guide uses.
const SNAPSHOT: &str = "/data/backups/snapshot-20240115.tar.gz";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all"]
async fn manifest_pods_bootstrap_and_follow_operator_guide() {
    let needed = "ip link add br0 type bridge && mount -t tmpfs tmpfs /run && setpriv --version";
    let run = || run_isolated("cluster::pods::isolated_child", needed);
    let Some(output) = tokio::task::block_in_place(run) else { return };
    eprintln!("in namespaces:\n{}", output.trim_end());
    assert!(output.contains("all pods were operated"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "started by pods_of_the_manifest_… in namespaces of its own"]
async fn isolated_child() {
    if !is_isolated() {
        eprintln!("skipping: not running in private namespaces");
        return;
    }
    let machine = Machine::new();
    let mut manifest = Manifest::read();
    manifest.environment.push((SPEED.0.to_owned(), SPEED.1.to_owned()));
    let mut pods = found(&machine, &manifest).await;
    commands_of_the_guide_work(&pods);
    rolling_restart(&mut pods).await;
    pods[0].exec(&format!("ledger-cli snapshot create {SNAPSHOT}"));
    scale(&machine, &manifest, &mut pods).await;
    drop(pods);
    // Use only the guide's variables, and prefix all names as a kustomize overlay does.
    let mut manifest = Manifest::read().with_prefix("dev-");
    manifest.environment = vec![("BOOTSTRAP_EXPECT".to_owned(), "3".to_owned())];
    let pods = found(&machine, &manifest).await;
    let status = pods[2].exec("ledger-admin cluster-status --wait-healthy 1m -o json");
    let address = "dev-inferadb-ledger-0.dev-inferadb-ledger.inferadb.svc.cluster.local:50051";
    assert!(status.contains(address), "{status}");
    // The first cluster is lost, and its snapshot is restored here.
    machine.copy("backups", "inferadb-ledger-0", "dev-inferadb-ledger-0");
    pods[0].exec(&format!("ledger-cli snapshot restore {SNAPSHOT}"));
    let get = "ledger-cli get -n acme -v 1 --key colour --linearizable --trust-on-first-use";
    let restored = pods[0].exec(get);
    assert!(restored.contains("blue"), "{restored}");
    eprintln!("all pods were operated");
}

/// Starts all pods together, as `podManagementPolicy: Parallel` does, and waits for their readiness probes.
async fn found(machine: &Machine, manifest: &Manifest) -> Vec<Pod> {
    let count = manifest.replicas;
    let mut pods: Vec<Pod> =
        (0..count).map(|ordinal| machine.create_pod(manifest, ordinal)).collect();
    for pod in &mut pods {
        pod.wait_ready(manifest).await;
    }
    pods
}

/// Everything that the guide executes in a pod, with its names and options.
fn commands_of_the_guide_work(pods: &[Pod]) {
    let status = pods[0].exec("grpcurl -plaintext localhost:50051 ledger.v1.Ledger/GetStatus");
    assert!(status.contains("\"state\": \"NODE_STATE_READY\""), "{status}");
    for service in ["inferadb-ledger-client", "ledger"] {
        let check = format!("grpcurl -plaintext {service}:50051 grpc.health.v1.Health/Check");
        let health = pods[0].exec(&check);
        assert!(health.contains("SERVING") && !health.contains("NOT_SERVING"), "{health}");
    }
    let services = pods[0].exec("grpcurl -plaintext localhost:50051 list");
    assert!(services.lines().any(|line| line == "ledger.v1.NodeService"), "{services}");
    let peer = "inferadb-ledger-1.inferadb-ledger.inferadb.svc.cluster.local";
    if pods[0].has_program("nc") {
        pods[0].exec(&format!("nc -zv {peer} 50051"));
    } else {
        ledger_test_support::skip("the guide's nc command", "nc is not installed");
    }
    let output = pods[0].exec("ledger-admin cluster-status --wait-healthy 1m");
    assert!(output.starts_with("OK: 3 nodes, 8 shards"), "{output}");
    let lag = pods[1].exec("ledger-admin lag-report");
    assert!(lag.contains("LAST CONTACT"), "{lag}");
    let logs = pods[2].exec("ledger-admin logs --since 1h");
    assert!(logs.contains("node is serving"), "{logs}");
    // `kubectl logs inferadb-ledger-0 | grep -i raft` shows that the cluster has formed.
    let log = pods[0].log().to_lowercase();
    assert!(
        log.lines().any(|line| line.contains("node is serving") && line.contains("raft")),
        "{log}"
    );
    // The CLI can store its state although the root file system is read-only.
    pods[0].exec("ledger-cli namespace create acme");
    pods[0].exec("ledger-cli vault create -n acme");
    pods[0].exec("ledger-cli put -n acme -v 1 --key colour --value blue");
    pods[0].exec("ledger-cli get -n acme -v 1 --key colour --trust-on-first-use");
    let vault = pods[1].exec("ledger-admin vault-status --namespace acme --vault 1");
    assert!(vault.contains("nodes 0, 1 and 2 are consistent and available"), "{vault}");
    let moved = pods[0].exec("ledger-admin stepdown --node 1");
    assert!(moved.starts_with("moved ") || moved.starts_with("node 1 leads"), "{moved}");
}

/// `kubectl rollout restart`: from the last pod to the first, each after the one before is ready.
async fn rolling_restart(pods: &mut [Pod]) {
    for ordinal in (0..pods.len()).rev() {
        let server: &mut Server = pods[ordinal].server_mut();
        assert!(server.stop().await.unwrap().success(), "{}", server.log_tail());
        let others = (ordinal + 1) % pods.len();
        let line = format!("ledger-cli put -n acme -v 1 --key restarted-{ordinal} --value yes");
        pods[others].exec(&line);
        let server = pods[ordinal].server_mut();
        server.resume().unwrap();
        server.wait_ready(READY_TIMEOUT).await.unwrap();
    }
    let output = pods[0].exec("ledger-admin cluster-status --wait-healthy 1m");
    assert!(output.starts_with("OK: 3 nodes"), "{output}");
    for key in ["colour", "restarted-0", "restarted-1", "restarted-2"] {
        pods[0].exec(&format!("ledger-cli get -n acme -v 1 --key {key} --trust-on-first-use"));
    }
}

/// `kubectl scale` to five pods, to three after decommissioning the last two, to five again on the old volumes, and to
/// three without decommissioning.
async fn scale(machine: &Machine, manifest: &Manifest, pods: &mut Vec<Pod>) {
    for ordinal in 3..5 {
        pods.push(machine.create_pod(manifest, ordinal));
    }
    for pod in &mut pods[3..] {
        pod.wait_ready(manifest).await;
    }
    all_have_replicas(pods).await;
    pods[0].exec("ledger-cli node decommission 3 4 --wait --yes");
    for pod in &mut pods[3..] {
        assert!(pod.server_mut().wait_exit(WAIT_MAX).await.unwrap().success());
    }
    let output = pods[0].exec("ledger-admin cluster-status --wait-healthy 1m");
    assert!(output.starts_with("OK: 3 nodes"), "{output}");

    for pod in &mut pods[3..] {
        pod.server_mut().resume().unwrap();
        pod.wait_ready(manifest).await;
    }
    all_have_replicas(pods).await;
    pods[4].exec("ledger-cli get -n acme -v 1 --key colour --linearizable --trust-on-first-use");
    terminate_surplus_pods(pods).await;
}

/// `kubectl scale` to three pods without decommissioning. Kubernetes terminates the other two together, and they delay
/// their exit until no shard would lose its quorum.
async fn terminate_surplus_pods(pods: &mut [Pod]) {
    for pod in &mut pods[3..] {
        pod.server_mut().terminate().unwrap();
    }
    for pod in &mut pods[3..] {
        assert!(pod.server_mut().wait_exit(MOVES_TIME_MAX).await.unwrap().success());
        assert!(pod.log().contains("all shards have a quorum without this node"), "{}", pod.log());
    }
    let shards = placed("the remaining nodes respond", || async {
        pods[0].try_exec("ledger-cli shard list -o json")
    })
    .await;
    let shards: Value = serde_json::from_str(&shards).unwrap();
    let has_quorum = |shard: &Value| {
        let nodes = shard["voters"].as_array().unwrap();
        let names = nodes.iter().filter_map(Value::as_str);
        names.filter(|name| ["0", "1", "2"].contains(name)).count() >= 2
    };
    assert!(shards.as_array().unwrap().iter().all(has_quorum), "{shards}");
    pods[0].exec("ledger-cli put -n acme -v 1 --key scaled --value yes");
}

async fn all_have_replicas(pods: &[Pod]) {
    placed("all nodes have replicas", || async {
        let output = pods[0].try_exec("ledger-cli node list -o json")?;
        let listed: Value = serde_json::from_str(&output).unwrap();
        let nodes = listed["nodes"].as_array().unwrap();
        let used = nodes.iter().filter(|node| node["shards"] != 0).count();
        if used == pods.len() { Ok(()) } else { Err(output) }
    })
    .await;
}
