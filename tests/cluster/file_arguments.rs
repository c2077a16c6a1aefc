//! File arguments of `ledger-cli` as a shell passes them: pipes, descriptors, URLs, existing files and concurrent writers.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use ledger_tests::tool_program;
use rustix::process::{Pid, Signal, kill_process};

use super::command_line::Tool;
use super::harness::*;

/// Every command that writes a file, without the file's name.
const WRITERS: [&str; 9] = [
    "snapshot create",
    "export --format jsonl",
    "trust export",
    "debug-bundle",
    "get -k key --save-proof",
    "list entities --save-proof",
    "receipt --height 1 --index 0 --save-proof",
    "checkpoint --save-note",
    "audit --report",
];

/// Runs a bash script in which `cli` is `ledger-cli`. Returns its stdout, or its stderr if it fails.
fn bash(tool: &Tool, script: &str) -> Result<String, String> {
    let prelude = "set -eo pipefail; umask 022; cli() { \"$0\" \"$@\"; }";
    let output = Command::new("bash")
        .args(["-c", &format!("{prelude}; {script}")])
        .arg(tool_program())
        .current_dir(&tool.folder)
        .envs(tool.command("").get_envs().filter_map(|(name, value)| Some((name, value?))))
        .envs([("LEDGER_NAMESPACE", "files"), ("LEDGER_VAULT", "1")])
        .env("LEDGER_TRUST_ON_FIRST_USE", "true")
        .output()
        .unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[track_caller]
fn assert_prints(tool: &Tool, script: &str, expected: &str) {
    let printed = bash(tool, script).unwrap_or_else(|error| panic!("{script}: {error}"));
    assert!(printed.contains(expected), "{script}: {printed}");
}

#[track_caller]
fn assert_fails(tool: &Tool, script: &str, expected: &str) {
    let error = bash(tool, script).expect_err(script);
    assert!(error.contains(expected), "{script}: {error}");
}

fn assert_private(path: &Path) {
    let mode = std::fs::metadata(path).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
    for entry in std::fs::read_dir(path).into_iter().flatten() {
        assert_private(&entry.unwrap().path());
    }
}

fn outputs_are_private_and_never_replace(tool: &Tool) {
    bash(tool, "echo precious >taken; ln -s taken link").unwrap();
    for (number, writer) in WRITERS.iter().enumerate() {
        bash(tool, &format!("cli {writer} out/{number}")).unwrap();
        assert_fails(tool, &format!("cli {writer} taken"), "already exists");
        assert_fails(tool, &format!("cli {writer} link"), "link");
        assert_fails(tool, &format!("cli {writer} s3://bucket/file"), "URLs are not supported");
        assert_fails(tool, &format!("cli {writer} /dev/full"), "No space left");
        assert_fails(tool, &format!("cli {writer} - >&-"), "closed");
    }
    assert_prints(tool, "cat taken", "precious");
    assert_eq!(std::fs::read_dir(tool.folder.join("out")).unwrap().count(), WRITERS.len());
    assert_fails(tool, "cli certs dev s3://bucket/certs", "URLs are not supported");
    assert_fails(tool, "cli --state-dir s3://bucket/state list", "URLs are not supported");
    assert!(!tool.folder.join("s3:").exists());
    bash(tool, "cli certs dev out/certs").unwrap();
    assert_private(&tool.folder.join("out"));
    assert_private(&tool.folder.join("state"));
    assert_prints(tool, "cli trust export taken --overwrite; cli trust export taken", "domain");
}

fn inputs_and_outputs_may_be_pipes(tool: &Tool) {
    bash(tool, "cli trust export cluster.trust").unwrap();
    for (script, expected) in [
        ("cli get -k key --save-proof - | cli verify - --trust <(cli trust export -)", "secret"),
        ("cli trust export /dev/stdout | cli trust show /dev/stdin", "domain"),
        ("cli snapshot create /dev/stdout | cli snapshot verify -", "signed by"),
        ("mkfifo fifo; cli snapshot create fifo & cli snapshot verify fifo; wait $!", "signed by"),
        ("cli snapshot create - | cli snapshot restore - -n files --as copy", "is restored"),
        ("cli get -n copy -k key --linearizable", "secret"),
        (
            "printf piped | cli put -k other --value-file -; cli get -k other --linearizable",
            "piped",
        ),
        ("cli export - | cli import - -v 2; cli get -v 2 -k key --linearizable", "secret"),
    ] {
        assert_prints(tool, script, expected);
    }
    assert_fails(tool, "cli verify - --trust - <cluster.trust", "only one argument");
    assert_fails(tool, "cli import https://example.org/a.csv", "URLs are not supported");
    assert_fails(tool, "cli put -k other --value-file /dev/zero", "larger than the limit");
    assert_prints(tool, "LEDGER_TRUST=missing cli namespace list", "files");
}

fn imports_store_what_they_report(tool: &Tool) {
    let imports = [
        "echo $row | cli import /dev/stdin --format csv",
        "cli import <(echo $row) --format csv",
        "echo $row >row; cli import /dev/stdin --format csv <row",
        "mkfifo rows.csv; echo $row >rows.csv & cli import rows.csv",
        "printf '%s\\nbad\\n' $row | cli import - --format csv --skip-bad",
        // Reusing an import name with different content starts a new import.
        "echo $row | cli import - --format csv --name load",
        "echo $row | cli import - --format csv --name load",
    ];
    for (number, import) in imports.iter().enumerate() {
        let read = format!("cli get doc:{number}#viewer@user:a --linearizable");
        assert_prints(
            tool,
            &format!("row=doc:{number},viewer,user:a; {import}; {read}"),
            "present",
        );
    }
    let again = "echo doc:6,viewer,user:a | cli import - --format csv --name load";
    assert_prints(tool, again, "1 items that an earlier run imported");
    assert_prints(tool, &format!("{again} -o json"), "\"height\": null");
    assert_fails(tool, "echo {} | cli import - --skip-bad", "nothing was imported");
}

/// Starts two snapshots to one name and a third that is terminated, while the node is stopped so that none can finish.
async fn concurrent_snapshots_do_not_mix(tool: &Tool, cluster: &Cluster) {
    let directory = tool.folder.join("backups");
    let names = || {
        let entries = std::fs::read_dir(&directory).into_iter().flatten();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    cluster.signal(&[0], Signal::STOP);
    let start = || {
        let mut command = tool.command("snapshot create backups/daily --deadline 1m -o json");
        // Without pinned trust, each run creates a directory for checkpoints once it handles signals.
        command.env("LEDGER_STATE_DIR", tool.folder.join("unpinned"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let [first, second, mut terminated] = [start(), start(), start()];
    until("each has its temporary files", async || names(), |names| names.len() == 6).await;
    kill_process(Pid::from_child(&terminated), Signal::TERM).unwrap();
    assert_eq!(terminated.wait().unwrap().code(), Some(1));
    cluster.signal(&[0], Signal::CONT);
    let mut runs = [first, second].map(|run| run.wait_with_output().unwrap());
    runs.sort_by_key(|run| run.status.code());
    assert!(runs[0].status.success(), "{runs:?}");
    assert!(String::from_utf8_lossy(&runs[1].stderr).contains("already exists"), "{runs:?}");
    assert_eq!(names(), ["daily"]);
    let report: serde_json::Value = serde_json::from_slice(&runs[0].stdout).unwrap();
    assert_prints(tool, "sha256sum backups/daily", report["sha256"].as_str().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn file_arguments_are_handled_alike_by_all_commands() {
    let cluster = Cluster::start_with(1, &[("LEDGER_SHARDS", "1")]).await;
    let vault = cluster.vaults("files", 2).await[0];
    cluster.node(0).put(vault, "key", b"secret").await.unwrap();
    let tool = Tool::of(&cluster);
    outputs_are_private_and_never_replace(&tool);
    inputs_and_outputs_may_be_pipes(&tool);
    imports_store_what_they_report(&tool);
    bash(&tool, "cli vault snapshot").unwrap();
    assert_private(&cluster.servers[0].spec().data_dir);
    concurrent_snapshots_do_not_mix(&tool, &cluster).await;
}
