//! Runs the commands in the documentation verbatim and in order, on one cluster.
//!
//! Defines the values of their placeholders, and lists the few commands that other tests cover.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use ledger_cli::command_line::command_of;
use ledger_tests::documents::{COMMAND_PLACEHOLDERS, command_lines};
use ledger_tests::{on_terminal, repository_file, server_program, tool_program};

use super::harness::*;
use super::tutorial::TUTORIAL;

/// Commands that need more nodes, another cluster or interactive confirmation, with the tests that run them.
const TESTED_ELSEWHERE: [(&str, &str); 20] = [
    ("ledger-admin access enable --tls certs/admin", "authorization_enforces_grants"),
    ("ledger-admin access whoami --tls certs/writer", "authorization_enforces_grants"),
    (
        "ledger-admin access remove cert:writer -n acme -v 1 --tls certs/admin",
        "authorization_enforces_grants",
    ),
    ("ledger-admin access disable --data-dir /data", "authorization_enforces_grants"),
    ("ledger-admin certs dev certs", "authorization_enforces_grants"),
    ("ledger-cli vault move 7/3 --shard 9 --dry-run", "relocation_survives_loss_of_system_leader"),
    ("ledger-cli vault move 7/3 --shard 9 --wait", "relocation_survives_loss_of_system_leader"),
    ("ledger-admin recover-quorum --lost NODES", "quorum_recovery_resumes_cluster_from_last_node"),
    ("ledger-admin recover-quorum --lost 1,2", "quorum_recovery_resumes_cluster_from_last_node"),
    (
        "ledger-admin recover-quorum --lost 1,2 --confirm CLUSTER_ID",
        "quorum_recovery_resumes_cluster_from_last_node",
    ),
    (
        "ledger-cli node decommission 3 4 --wait --yes",
        "decommissioned_nodes_rejoin_with_old_data_directories",
    ),
    ("ledger-cli node drain 2 --wait", "shutdown_of_several_nodes_waits_until_shards_keep_quorum"),
    (
        "ledger-cli node drain NAME --wait",
        "shutdown_of_several_nodes_waits_until_shards_keep_quorum",
    ),
    (
        "ledger-cli cluster set replication-factor 5",
        "decommissioned_nodes_rejoin_with_old_data_directories",
    ),
    ("ledger-cli shard split S --into K", "shard_split_and_merge_under_load"),
    ("ledger-cli shard remove S --into X", "shard_split_and_merge_under_load"),
    ("ledger-cli vault move NS/V --shard X", "vault_move_resumes_or_aborts_at_every_step"),
    ("ledger-cli snapshot restore snapshot.tar.gz", "restore_rebuilds_lost_cluster_with_history"),
    ("ledger-cli vault delete -n NAMESPACE -v VAULT", "cli_works_end_to_end"),
    ("ledger-cli namespace delete NAMESPACE", "cli_works_end_to_end"),
];

/// A shell with its own working directory and the binaries in `PATH`.
struct Shell {
    folder: PathBuf,
    endpoints: String,
}

impl Shell {
    fn new(cluster: &Cluster) -> Shell {
        let folder = cluster.directory("reader");
        let programs = cluster.directory("programs");
        for name in ["ledger-cli", "ledger-admin", "grpcurl"] {
            symlink(tool_program(), programs.join(name)).unwrap();
        }
        symlink(server_program(), programs.join("ledger")).unwrap();
        Shell { folder, endpoints: cluster.addresses().join(",") }
    }

    fn command(&self, line: &str) -> Command {
        let programs = self.folder.with_file_name("programs");
        let path = std::env::var("PATH").unwrap();
        let mut command = Command::new("bash");
        command
            .args(["-c", line])
            .current_dir(&self.folder)
            .env_clear()
            .env("PATH", format!("{}:{path}", programs.display()))
            .env("HOME", &self.folder)
            .env("LEDGER_ENDPOINTS", &self.endpoints);
        command
    }

    /// Runs a command line that must exit with this code, and returns its output.
    fn reports(&self, line: &str, code: i32) -> String {
        let output = self.command(line).output().unwrap();
        let complaint = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}: {complaint}");
        String::from_utf8(output.stdout).unwrap()
    }
}

/// Whether the test `name` exists in a file that also contains the command's first two words and its flags.
fn has_test(name: &str, line: &str) -> bool {
    let words: Vec<&str> = line.split(' ').skip(1).collect();
    let (function, command) = (format!("fn {name}("), words[..2].join(" "));
    let flags: Vec<&str> = words.into_iter().filter(|word| word.starts_with("--")).collect();
    let files = std::fs::read_dir(repository_file("tests/cluster")).unwrap();
    let mut paths = files.map(|file| file.unwrap().path()).filter(|path| path.is_file());
    paths.any(|path| {
        let text = std::fs::read_to_string(path).unwrap();
        let is_here = text.contains(&function) && text.contains(&command);
        is_here && flags.iter().all(|flag| text.contains(flag))
    })
}

/// Writes a copy of the proof with its last byte changed, which must fail verification.
fn forge(folder: &Path) {
    let mut proof = std::fs::read(folder.join("plan.proof")).unwrap();
    *proof.last_mut().unwrap() ^= 1;
    std::fs::write(folder.join("forged.proof"), proof).unwrap();
}

/// Runs every complete command in the documentation. Returns how many ran.
fn run_all(shell: &Shell, cluster: &Cluster) -> usize {
    let addresses = cluster.addresses();
    let address = &addresses[0];
    let status = shell.reports("ledger-cli status -o json", 0);
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let cluster_id = status["nodes"][0]["cluster"].as_str().unwrap();
    let mut count = 0;
    for (number, line) in command_lines().iter().enumerate() {
        // The tutorial needs an empty cluster, so it has its own test.
        if line.place.contains(TUTORIAL) {
            continue;
        }
        let (file, archive) = (format!("file-{number}"), format!("file-{number}.tar.gz"));
        let here = [
            ("FILE", file.as_str()),
            ("FILE.tar.gz", archive.as_str()),
            ("NAME", "0"),
            ("ADDRESS", address.as_str()),
            ("ADDRESSES", shell.endpoints.as_str()),
            ("HOST", address.as_str()),
            ("HOST:50051", address.as_str()),
            ("METHOD", "ledger.v1.Ledger/GetStatus"),
            ("SERVICE/METHOD", "ledger.v1.Ledger/GetStatus"),
            ("CLUSTER_ID", cluster_id),
            // Shortens a load test from the benchmark documentation.
            ("30s", "200ms"),
        ];
        let placeholders = [&here[..], &COMMAND_PLACEHOLDERS].concat();
        let is_complete = line.text.starts_with("ledger config")
            || command_of(&line.words(&placeholders)).is_ok();
        if let Some((_, test)) = TESTED_ELSEWHERE.iter().find(|(text, _)| *text == line.text) {
            assert!(has_test(test, &line.text), "{}: {test} does not run it", line.place);
            continue;
        }
        if !is_complete {
            continue;
        }
        if line.text.contains("forged.proof") {
            forge(&shell.folder);
        }
        let code = if line.text.contains("forged.proof") { 2 } else { 0 };
        // Commands before this one may have moved leaders.
        shell.reports("ledger-admin cluster-status --wait-healthy 1m", 0);
        shell.reports(&line.shell(&placeholders).replace(" /data/", " data/"), code);
        count += 1;
    }
    count
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_commands_run_as_written() {
    let cluster = Cluster::start(3).await;
    let shell = Shell::new(&cluster);
    for line in [
        "ledger-cli namespace create acme",
        "ledger-cli vault create -n acme --count 2",
        "ledger-cli put -n acme -v 1 --key colour --value blue",
        "ledger-cli --trust-on-first-use trust export cluster.trust",
    ] {
        shell.reports(line, 0);
    }
    let count = run_all(&shell, &cluster);
    assert!(count > 45, "only {count} commands ran");

    for (line, doing) in [
        ("ledger-cli export -n acme -v 1 bar.jsonl", "exporting"),
        ("ledger-cli import -n acme -v 2 bar.jsonl", "importing"),
        ("ledger-cli audit -n acme -v 1", "reading the signed checkpoint"),
        ("ledger-cli snapshot create bar.tar.gz", "writing the vaults"),
        ("ledger-cli snapshot verify bar.tar.gz", "checking the snapshot"),
        ("ledger-cli snapshot restore bar.tar.gz -n acme --as bar", "restoring"),
    ] {
        let output = on_terminal(&shell.command(line)).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success() && printed.contains(&format!(": {doing}")),
            "{line}: {printed}"
        );
    }
}
