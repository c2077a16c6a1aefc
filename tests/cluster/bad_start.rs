//! Servers that must fail to start or to join. Each logs the reason and does not affect the running nodes.

use std::path::Path;
use std::process::{Command, Output};

use ledger_demo::process::{ServerSpec, plan};
use ledger_proto::internal;
use ledger_tests::server_program;

use super::harness::*;
use super::unknown_peers::hello;

/// Starts a server that is expected to exit, and returns its output.
async fn startup_error(spec: ServerSpec) -> String {
    rejection_of(&mut Server::start(spec).unwrap()).await
}

/// Bootstraps a separate single-node cluster in a subdirectory of the test.
async fn bootstrap_separate_cluster(cluster: &Cluster, name: &str) -> Server {
    let root = cluster.directory(name);
    let spec = plan(server_program(), &root, 1).unwrap().remove(0);
    let mut server = Server::start(spec).unwrap();
    server.wait_ready(READY_TIMEOUT).await.unwrap();
    server
}

/// Delays, in milliseconds after a server's first output, at which it is sent SIGTERM.
const EARLY_STOPS_MS: [u64; 12] = [0, 2, 5, 10, 20, 35, 50, 75, 100, 150, 250, 400];

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_during_startup_exits_cleanly() {
    let cluster = Cluster::start(1).await;
    let root = cluster.directory("early");
    let mut server = Server::start(plan(server_program(), &root, 1).unwrap().remove(0)).unwrap();
    for (starts, delay_ms) in (1..).zip(EARLY_STOPS_MS) {
        wait_logged(&server, "starting node", starts).await;
        // The sleep is deliberate: each delay delivers the signal in a different phase of startup.
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        let status = server.stop().await.unwrap();
        assert!(status.success(), "after {delay_ms} ms: {status}: {}", server.log_tail());
        server.resume().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_is_bound_to_one_process_and_name() {
    let mut cluster = Cluster::start(1).await;
    let vault = cluster.vaults("locked", 1).await[0];
    let mut second = cluster.spare("second");
    second.data_dir.clone_from(&cluster.servers[0].spec().data_dir);
    let output = startup_error(second).await;
    assert!(output.contains("data directory is in use by another server"), "{output}");
    cluster.assert_ready().await;
    cluster.node(0).put(vault, "still", b"here").await.unwrap();
    let own = cluster.servers[0].spec().name.clone();
    let mut twin = cluster.spare("twin");
    twin.name.clone_from(&own);
    let output = startup_error(twin).await;
    assert!(output.contains("NAME_TAKEN"), "{output}");
    cluster.assert_ready().await;

    cluster.servers[0].kill();
    let mut renamed = cluster.servers[0].spec().clone();
    renamed.name = "renamed".to_owned();
    let output = startup_error(renamed).await;
    assert!(output.contains(&format!("belongs to the node named {own}")), "{output}");

    let identity = cluster.servers[0].spec().data_dir.join("ledger.identity");
    let written = std::fs::read_to_string(&identity).unwrap();
    let newer = written.replacen(" 2 ", " 3 ", 1);
    assert_ne!(newer, written, "{written}");
    std::fs::write(&identity, newer).unwrap();
    let output = startup_error(cluster.servers[0].spec().clone()).await;
    assert!(output.contains("format version 3") && output.contains("only up to 2"), "{output}");
    std::fs::write(&identity, written).unwrap();
    cluster.resume(0).await;
    assert_eq!(cluster.node(0).read(vault, "still").await.unwrap().unwrap(), b"here");
}

/// 16 bytes from 32 hexadecimal digits.
fn id(digits: &str) -> Vec<u8> {
    hex::decode(digits).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_different_clusters_reject_each_other() {
    if !may_run_without_authorization() {
        return;
    }
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("here", 1).await[0];
    let mut other = bootstrap_separate_cluster(&cluster, "other").await;
    let home = cluster.servers[0].address();
    let ours = cluster.node(0).status().await.unwrap().node.unwrap();
    let theirs = Node::at(&other.address()).status().await.unwrap().node.unwrap();
    assert_ne!(ours.cluster_id, theirs.cluster_id);

    // Handshake as a node of the other cluster.
    let unknown_peer = internal::PeerIdentity {
        cluster_id: id(&theirs.cluster_id),
        store_id: id(&theirs.store_id),
        name: theirs.name.clone(),
        node_id: theirs.node_id,
        boot_counter: 1,
        protocol_version: ledger::membership::PROTOCOL_VERSION,
        address: other.address(),
        feature_level: 1,
        instance_id: vec![1; 16],
        ..internal::PeerIdentity::default()
    };
    let rejection = hello(&home, unknown_peer.clone()).await.unwrap_err();
    assert_eq!(rejection.reason(), internal::RejectionReason::OtherCluster, "{rejection:?}");
    assert_eq!(rejection.cluster_id, id(&ours.cluster_id));

    // The same node claims our cluster ID.
    let pretender = internal::PeerIdentity { cluster_id: id(&ours.cluster_id), ..unknown_peer };
    let rejection = hello(&home, pretender).await.unwrap_err();
    assert_eq!(rejection.reason(), internal::RejectionReason::UnknownStore, "{rejection:?}");

    // An empty directory whose peers belong to two clusters.
    let mut between = cluster.spare("between");

    between.peers = vec![home.clone(), other.address()];
    let output = startup_error(between).await;
    assert!(output.contains("two clusters"), "{output}");

    // A data directory of the other cluster, with our nodes as peers.
    other.kill();
    let mut misplaced = other.spec().clone();
    misplaced.peers = vec![home.clone()];
    let output = startup_error(misplaced).await;
    let (found, expected) = (&theirs.cluster_id, &ours.cluster_id);
    let reported = format!("belongs to cluster {found}, the peers to cluster {expected}");
    assert!(output.contains(&reported), "{output}");
    other.resume().unwrap();
    other.wait_ready(READY_TIMEOUT).await.unwrap();
    cluster.assert_ready().await;
    cluster.node(0).put(vault, "k", b"v").await.unwrap();
}

/// Runs the server binary with these arguments and environment.
fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(server_program());
    command.args(arguments).env_clear().envs(environment.iter().copied());
    command.output().unwrap()
}

fn assert_rejected(output: &Output, exit_code: i32, expected: &[&str]) {
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(exit_code), "{printed}");
    for part in expected {
        assert!(printed.contains(part), "{part:?} is not in {printed:?}");
    }
}

#[test]
fn unknown_settings_are_reported_with_a_suggestion() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let data = data.to_str().unwrap();
    let output = run(&["config", "print"], &[("LEDGER_DATA_DIRR", data)]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && printed.contains("did you mean LEDGER_DATA_DIR?"),
        "{printed}"
    );
    let output = run(&["serve", "--data-dirr", data], &[]);
    assert_rejected(&output, 2, &["--data-dirr", "--data-dir"]);
    let file = folder.path().join("ledger.toml");
    std::fs::write(&file, format!("data_dirr = {data:?}\n")).unwrap();
    let output = run(&["serve", "--config", file.to_str().unwrap()], &[]);
    assert_rejected(&output, 1, &["data_dirr", "file", "`data_dir`"]);
    let output = run(&["serve"], &[("LEDGER_DATA_DIR", data), ("LEDGER_LISTEN_ADDR", "localhost")]);
    assert_rejected(&output, 1, &["listen-addr", "localhost"]);
    let output = run(&["serve", "--config", "/no/such/file"], &[]);
    assert_rejected(&output, 1, &["/no/such/file"]);
    for (name, value, words) in [
        ("LEDGER_PEERS", "::1:24040,fd00::2:24040", "an IPv6 address needs brackets"),
        ("LEDGER_PEERS", "http://127.0.0.1:24040", "prefix: 127.0.0.1:24040"),
        ("LEDGER_ADVERTISE_ADDR", "0.0.0.0:24040", "is a wildcard address"),
        ("LEDGER_HEADLESS_SERVICE", "ledger", "has no port"),
    ] {
        let output = run(&["serve"], &[("LEDGER_DATA_DIR", data), (name, value)]);
        assert_rejected(&output, 1, &[value, words]);
    }
    assert!(!Path::new(data).exists(), "the data directory was created despite invalid settings");
}
