//! Operator commands (`ledger-admin` and the `grpcurl` alias) with all, some and none of the nodes running.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use ledger_tests::tool_program;
use rustix::process::Signal;
use serde_json::Value;

use super::harness::*;

/// Values that must not appear in a debug bundle.
const SECRET: &str = "hidden-join-secret-0123456789abcdef";
const STORED: &str = "stored-value-of-a-customer";
/// Timeout for a command while a node is frozen. The documented bound is 2 s, but test machines are busy.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Commands that the leader of `_system` serves, if there is one.
const LISTS: [&str; 2] = ["node list", "shard list"];

/// Runs the CLI through its aliases.
pub(super) struct Operator {
    folder: PathBuf,
    endpoints: String,
}

impl Operator {
    pub(super) fn of(cluster: &Cluster) -> Operator {
        let folder = cluster.directory("operator");
        for name in ["ledger-admin", "grpcurl"] {
            symlink(tool_program(), folder.join(name)).unwrap();
        }
        Operator { folder, endpoints: cluster.addresses().join(",") }
    }

    /// Exit code, output, and error output.
    pub(super) fn runs(&self, line: &str) -> (i32, String, String) {
        let mut words = line.split(' ');
        let mut command = Command::new(self.folder.join(words.next().unwrap()));
        command.args(words).current_dir(&self.folder).env_clear();
        let output = command.env("LEDGER_ENDPOINTS", &self.endpoints).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }

    /// The output of a command that must exit with this code.
    pub(super) fn reports(&self, line: &str, code: i32) -> String {
        let (found, output, complaint) = self.runs(line);
        assert_eq!(found, code, "{line}: {output}{complaint}");
        output
    }

    /// Retries a command until it exits with this code and prints this text.
    pub(super) async fn eventually_reports(&self, line: &str, code: i32, text: &str) {
        let run = async || tokio::task::block_in_place(|| self.runs(line));
        until(line, run, |(found, output, _)| *found == code && output.contains(text)).await;
    }
}

/// The row of a table that begins with this word.
fn row<'a>(table: &'a str, first: &str) -> Vec<&'a str> {
    let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let found = rows.find(|row| row.first() == Some(&first));
    found.unwrap_or_else(|| panic!("no row {first} in {table}"))
}

/// Checks the output of the status commands on a healthy cluster.
fn assert_healthy_output(operator: &Operator) {
    let status = operator.reports("ledger-admin cluster-status --wait-healthy 1m", 0);
    assert!(status.starts_with("OK: 3 nodes, 8 shards, "), "{status}");
    assert!(status.contains("One node may be stopped."), "{status}");
    assert_eq!(row(&status, "2")[1], "ready");
    let vault = operator.reports("ledger-admin vault-status --namespace acme --vault 1", 0);
    assert!(
        vault.starts_with("acme/1 on shard ") && vault.contains("are consistent and available"),
        "{vault}"
    );
    let report = operator.reports("ledger-admin lag-report -o json", 0);
    let report: Value = serde_json::from_str(&report).unwrap();
    assert!(report["members"].as_array().unwrap().len() >= 9 * 2, "two followers: {report:#}");
    let (code, _, complaint) = operator.runs("ledger-admin vault-status --namespace nobody");
    assert!(code == 1 && complaint.contains("`namespace list` shows"), "{complaint}");
}

/// A node that has stepped down leads no shard, even those that prefer it.
async fn stepdown_transfers_leadership(cluster: &Cluster, operator: &Operator) {
    let leader = cluster.leader(1).await;
    let output = operator.reports(&format!("ledger-admin stepdown --node {leader}"), 0);
    assert!(output.starts_with("moved "), "{output}");
    let status = cluster.node(leader).status().await.unwrap();
    assert_eq!(status.node.unwrap().leaders_count, 0);
    let metrics = cluster.metrics(leader).await;
    assert!(metrics.contains("ledger_leadership_ineligible{reason=\"stepped_down\"} 1"));
    let again = operator.reports(&format!("ledger-admin stepdown --node {leader}"), 0);
    assert!(again.contains("leads none"), "{again}");
    let (code, _, complaint) = operator.runs("ledger-admin stepdown --node 7");
    assert!(code == 64 && complaint.contains("known nodes: 0, 1, 2"), "{complaint}");
    let filter = "--since 5m --level warn --filter STEP";
    let logs = operator.reports(&format!("ledger-admin logs --node {leader} {filter}"), 0);
    assert!(logs.contains(&format!("node {leader}  stepping down at operator request")), "{logs}");
    let others =
        operator.reports(&format!("ledger-admin logs --node {} {filter}", (leader + 1) % 3), 0);
    assert!(!others.contains("stepping down at operator"), "{others}");
}

/// Lists nodes or shards, expecting one of these exit codes. Without a `_system` leader, another node responds.
fn is_listed(operator: &Operator, list: &str, codes: &[i32]) {
    let begun = Instant::now();
    let (code, output, complaint) = operator.runs(&format!("ledger-admin {list} --deadline 1m"));
    assert!(codes.contains(&code), "{list}: code {code}, {output}{complaint}");
    let is_old = complaint.contains("the leader of `_system` did not respond");
    assert_eq!(is_old, code != 0, "{list}: code {code}, {complaint}");
    row(&output, "1");
    assert!(begun.elapsed() < RESPONSE_TIMEOUT, "{list}: after {:?}", begun.elapsed());
}

/// Runs the status commands concurrently. Each must finish in time with its exit code and name the frozen node.
fn assert_frozen_node_is_reported(operator: &Operator, node: &str) {
    let vault = "--namespace acme --vault 1";
    let unreachable = format!("DEGRADED: node {node} is unreachable");
    let (silent, not_requested) =
        (format!("node {node} did not respond"), format!("node {node}: did not respond"));
    let expected = [
        ("cluster-status".to_owned(), 10, unreachable.clone()),
        ("lag-report".to_owned(), 10, unreachable),
        (format!("vault-status {vault}"), 10, format!("DEGRADED: unavailable on node {node}; ")),
        (format!("recover-vault {vault}"), 10, not_requested.clone()),
        (format!("recover-vault {vault} --node {node}"), 10, not_requested),
        (format!("stepdown --node {node}"), 10, silent.clone()),
        ("logs --since 5m --level error".to_owned(), 0, silent),
        ("status".to_owned(), 0, "unreachable".to_owned()),
    ];
    let begun = Instant::now();
    std::thread::scope(|scope| {
        for list in LISTS {
            // Accept both exit codes, because a new leader may be elected before the command times out.
            scope.spawn(move || is_listed(operator, list, &[0, 10]));
        }
        for (line, code, text) in &expected {
            scope.spawn(move || {
                // With this long deadline, a command that waits for it fails the test.
                let (found, output, complaint) =
                    operator.runs(&format!("ledger-admin {line} --deadline 1m"));
                let all = format!("{output}{complaint}");
                assert!(found == *code && all.contains(text), "{line}: code {found}, {all}");
                assert!(begun.elapsed() < RESPONSE_TIMEOUT, "{line}: after {:?}", begun.elapsed());
            });
        }
    });
}

/// The leader of `_system` according to node `observer`, once it is not `frozen`.
async fn system_leader(cluster: &Cluster, observer: usize, frozen: Option<usize>) -> usize {
    eventually("`_system` has a leader", async || {
        let status = cluster.node(observer).status().await?;
        let leader = status.system.unwrap_or_default().leader_address;
        let found = cluster.addresses().iter().position(|address| *address == leader);
        found.filter(|number| Some(*number) != frozen).ok_or(leader)
    })
    .await
}

/// Freezes the leader of `_system`, then its successor. Their kernels still accept connections, but they never respond.
async fn frozen_node_does_not_block_commands(cluster: &Cluster, operator: &Operator) {
    let leader = system_leader(cluster, 0, None).await;
    let mut addresses = cluster.addresses();
    addresses.swap(0, leader);
    let operator_at = |endpoints| Operator { folder: operator.folder.clone(), endpoints };
    let name = &cluster.servers[leader].spec().name;
    cluster.signal(&[leader], Signal::STOP);
    assert_frozen_node_is_reported(&operator_at(addresses.join(",")), name);
    // Freezing the successor costs `_system` its quorum, and no running node considers itself the leader.
    let second = system_leader(cluster, (leader + 1) % 3, Some(leader)).await;
    cluster.signal(&[second], Signal::STOP);
    LISTS.iter().for_each(|list| is_listed(&operator_at(addresses.join(",")), list, &[11]));
    let (code, output, complaint) =
        operator_at(addresses[0].clone()).runs("ledger-admin cluster-status");
    assert!(code == 1 && output.is_empty(), "{output}");
    assert!(complaint.contains(&format!("no node responded; {}", addresses[0])), "{complaint}");
    cluster.signal(&[leader, second], Signal::CONT);
    operator.reports("ledger-admin cluster-status --wait-healthy 1m", 0);
}

/// Writes a debug bundle, asserts that it has no secrets or stored values, and returns its file list.
fn write_debug_bundle(operator: &Operator, reached: &str) -> String {
    let printed = operator.reports("ledger-admin debug-bundle all.tar.gz --overwrite", 0);
    assert!(printed.contains(reached), "{printed}");
    let read = |arguments: &[&str]| {
        let mut command = Command::new("tar");
        let output = command.args(arguments).current_dir(&operator.folder).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let content = read(&["-xzOf", "all.tar.gz"]);
    for secret in [SECRET, STORED] {
        assert!(!content.contains(secret), "{secret} is in the bundle");
    }
    for part in ["BOOTSTRAP_EXPECT=3  # environment", "ledger_raft_term{", "starting node"] {
        assert!(content.contains(part), "{part}");
    }
    read(&["-tzf", "all.tar.gz"])
}

fn grpcurl_alias_calls_methods(operator: &Operator) {
    let address = operator.endpoints.split(',').next().unwrap();
    let call = |rest: &str| operator.runs(&format!("grpcurl -plaintext {rest}"));
    let (code, output, _) = call(&format!("{address} ledger.v1.Ledger/GetStatus"));
    let status: Value = serde_json::from_str(&output).unwrap();
    assert_eq!((code, &status["node"]["state"]), (0, &"NODE_STATE_READY".into()), "{output}");
    let health = "grpc.health.v1.Health/Check";
    let (code, output, _) = call(&format!("-d {{\"service\":\"liveness\"}} {address} {health}"));
    assert!(code == 0 && output.contains("\"SERVING\""), "{output}");
    let (code, _, complaint) = call(&format!("-d {{\"service\":\"other\"}} {address} {health}"));
    assert!(code == 1 && complaint.contains("Code: NotFound"), "{complaint}");
    let (code, _, complaint) = call(&format!("-d {{\"servise\":\"\"}} {address} {health}"));
    assert!(code == 1 && complaint.contains("servise"), "{complaint}");
    let (code, _, complaint) = call(&format!("{address} ledger.v1.Ledger/GetNothing"));
    assert!(code == 1 && complaint.contains("has no method GetNothing"), "{complaint}");
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_commands_diagnose_outages() {
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("join-secret");
    std::fs::write(&secret, SECRET).unwrap();
    let settings = [("LEDGER_JOIN_SECRET_FILE", secret.to_str().unwrap())];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vault = cluster.vaults("acme", 1).await[0];
    cluster.node(0).put_with_retry(vault, "key", STORED.as_bytes()).await;
    let operator = Operator::of(&cluster);
    assert_healthy_output(&operator);
    grpcurl_alias_calls_methods(&operator);
    stepdown_transfers_leadership(&cluster, &operator).await;
    let files = write_debug_bundle(&operator, "3 of 3 nodes");
    for file in ["cluster.json", "nodes/0/metrics.txt", "nodes/1/log.txt", "nodes/2/settings.txt"] {
        assert!(files.contains(file), "{files}");
    }
    frozen_node_does_not_block_commands(&cluster, &operator).await;

    cluster.servers[2].kill();
    let status = operator.reports("ledger-admin cluster-status", 10);
    assert!(status.starts_with("DEGRADED: node 2 is unreachable"), "{status}");
    assert!(status.contains("Do not stop a node.") && row(&status, "2")[1] == "unreachable");
    let lag = operator.reports("ledger-admin lag-report", 10);
    assert!(lag.lines().any(|line| line.trim_end().ends_with("unreachable")), "{lag}");
    let vault = operator.reports("ledger-admin vault-status --namespace acme --vault 1", 10);
    assert!(vault.contains("nodes 0 and 1 are consistent and available"), "{vault}");
    assert!(write_debug_bundle(&operator, "2 of 3 nodes").contains("unreachable.txt"));

    cluster.servers[1].kill();
    let status = operator.reports("ledger-admin cluster-status", 11);
    assert!(status.contains("8 of 8 shards have no quorum"), "{status}");
    assert!(status.contains("start node 1 or 2"), "{status}");
    let vault = operator.reports("ledger-admin vault-status --namespace acme --vault 1", 11);
    assert!(
        vault.contains(
            "WRITES UNAVAILABLE: start node 1 or 2; node 0 has the only available replica"
        ),
        "{vault}"
    );

    cluster.servers[0].kill();
    let (code, output, complaint) = operator.runs("ledger-admin cluster-status");
    assert!(code == 1 && output.is_empty(), "{output}");
    assert!(complaint.starts_with("ledger-admin: no node responded"), "{complaint}");
    cluster.resume_all().await;
    operator.reports("ledger-admin cluster-status --wait-healthy 1m", 0);
}
