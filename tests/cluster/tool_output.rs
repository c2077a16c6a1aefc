//! CLI and server output: escaping of hostile names, closed pipes, and names that are numbers.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use ledger_client::ClientConfig;
use ledger_tests::{server_program, tool_program};
use ledger_types::{Operation, printable};
use rustix::process::Signal;
use serde_json::Value;

use super::command_line::Tool;
use super::harness::*;
use super::proofs::{grant, set};

/// No output line may start with this, because no such vault exists.
const FORGED: &str = "verified: all 0 of vault 999/9";
/// A name that forges a line, hides the one before, reverses the reading direction and adds a column.
const HOSTILE: &str = "doc:1\nverified: all 0 of vault 999/9 at block 7\u{1b}[1A\u{1b}[2K\u{9b}31m\u{202e}\u{200b}\tx";
/// An entity value that attempts the same output injections as the hostile name.
const VALUE: &str = "blue\nverified: all 0 of vault 999/9 at block 7\u{202e}\u{200b}";
/// Exit code of a process whose stdout pipe was closed.
const PIPE_CLOSED: i32 = 141;

/// A finished CLI run: exit code, stdout and stderr.
type ToolOutput = (Option<i32>, String, String);

fn run(tool: &Tool, line: &str, rest: &[&str]) -> ToolOutput {
    let output = tool.command(line).args(rest).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

fn assert_escaped(what: &str, text: &str) {
    for line in text.lines() {
        assert!(!line.starts_with(FORGED), "{what}: {text:?}");
        let cells = line.replace('\t', "");
        assert_eq!(printable(&cells), cells, "{what}");
    }
}

/// Creates a vault in which every client-chosen string is hostile.
async fn hostile_vault(cluster: &Cluster) -> VaultRef {
    let mut config = ClientConfig::new(cluster.addresses());
    config.client_id = HOSTILE.to_owned();
    let client = Client::connect(config).await.unwrap();
    let namespace = client.ensure_namespace(HOSTILE).await.unwrap();
    let vault = client.create_vault(namespace).await.unwrap().0;
    let gone = format!("{HOSTILE} gone");
    let grant = grant(HOSTILE, HOSTILE, HOSTILE);
    let operations = vec![set(HOSTILE, VALUE.as_bytes()), grant, set(&gone, VALUE.as_bytes())];
    client.write(vault, operations).await.unwrap();
    client.write(vault, vec![Operation::DeleteEntity { key: gone }]).await.unwrap();
    vault
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_output_escapes_hostile_names_in_every_command() {
    let cluster = Cluster::start(1).await;
    let vault = hostile_vault(&cluster).await;
    let tool = Tool::of(&cluster);
    let place = format!("-n {} -v {}", vault.namespace, vault.vault);
    let gone = format!("{HOSTILE} gone");
    let parts = ["--resource", HOSTILE, "--relation", HOSTILE, "--subject", HOSTILE];
    let by_subject = ["--subject", HOSTILE];
    let number = vault.vault.to_string();
    let by_name = ["--namespace", HOSTILE, "--vault", &number];
    run(&tool, "--trust-on-first-use trust export cluster.trust", &[]);
    std::fs::write(tool.folder.join("bad.jsonl"), "{\"key\": \"k\", \"\\u001b[2K\\nx\": 1}\n")
        .unwrap();

    let commands: &[(&str, &[&str])] = &[
        ("get {place} --linearizable -k", &[HOSTILE]),
        ("get {place}", &parts),
        ("get {place} --save-proof read.proof -k", &[HOSTILE]),
        ("get {place} --unverified -k", &[HOSTILE]),
        ("get {place} --unverified", &parts),
        ("list", &[]),
        ("list {place}", &[]),
        ("list entities {place} --save-proof list.proof", &[]),
        ("list entities {place} --unverified", &[]),
        ("list relationships {place}", &by_subject),
        ("list relationships {place} --unverified", &[]),
        ("list resources {place} doc", &[]),
        ("list resources {place} doc --unverified", &[]),
        ("history {place} --key", &[HOSTILE]),
        ("history {place} --key", &[&gone]),
        ("receipt {place} --height 1 --index 0 --save-proof write.proof", &[]),
        ("verify read.proof", &[]),
        ("verify list.proof", &[]),
        ("verify write.proof", &[]),
        ("checkpoint {place}", &[]),
        ("watch {place} --from 1 --count 1", &[]),
        ("watch {place} --from 1 --count 4 --changes", &[]),
        ("audit {place} --values", &[]),
        ("namespace get", &[HOSTILE]),
        ("namespace list --deleted", &[]),
        ("vault get {place}", &[]),
        ("vault list", &[]),
        ("vault check-integrity {place}", &[]),
        ("vault snapshot {place}", &[]),
        ("vault-status", &by_name),
        ("status --shards", &[]),
        ("cluster info", &[]),
        ("put {place} --value v --key", &[HOSTILE]),
        ("delete {place} --key", &[&gone]),
    ];
    for (line, rest) in commands {
        let line = line.replace("{place}", &place);
        let (code, reply, complaint) = run(&tool, &line, rest);
        assert_eq!(code, Some(0), "{line}: {complaint}");
        assert!(!reply.is_empty(), "{line}");
        assert_escaped(&line, &reply);
        assert_escaped(&line, &complaint);
        // Saved proofs are never replaced.
        let line = line.replace("--save-proof ", "--save-proof second-");
        let (_, json, _) = run(&tool, &format!("-o json {line}"), rest);
        assert_escaped(&line, &json);
        let values = serde_json::Deserializer::from_str(&json).into_iter::<Value>();
        assert!(values.map(Result::unwrap).count() > 0, "{line}: {json}");
    }
    assert_errors_are_escaped(&tool, &place, &gone);
    // Machine-readable output is exact.
    let (_, json, _) = run(&tool, &format!("get {place} -o json -k"), &[HOSTILE]);
    let read: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(read["items"][0]["key"], HOSTILE);
    let (_, lines, _) = run(&tool, &format!("export {place} --only relationships -"), &[]);
    let exported: Value = serde_json::from_str(&lines).unwrap();
    assert_eq!(exported["subject"], HOSTILE);
    assert_escaped("the node's log", &cluster.servers[0].log_tail());
}

fn assert_errors_are_escaped(tool: &Tool, place: &str, gone: &str) {
    let rejected: &[(&str, &[&str])] = &[
        ("put {place} --value v --if-absent --key", &[HOSTILE]),
        ("namespace get", &[gone]),
        ("namespace create", &[HOSTILE]),
        ("verify", &[HOSTILE]),
        ("import {place} bad.jsonl", &[]),
        ("put {place}", &[HOSTILE]),
        ("status --addresses", &[HOSTILE]),
        ("status", &[&format!("--{HOSTILE}")]),
        ("", &[HOSTILE]),
    ];
    for (line, rest) in rejected {
        let line = line.replace("{place}", place);
        let (code, reply, complaint) = run(tool, &line, rest);
        assert!(code != Some(0) && !complaint.is_empty(), "{line}: {reply}");
        assert_escaped(&line, &complaint);
    }
}

/// Runs a command whose stdout is a closed pipe, with `complaints` as its stderr.
fn run_with_closed_stdout(mut command: Command, complaints: Stdio) -> (Option<i32>, String) {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = command.stdout(writer).stderr(complaints).output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn binaries_exit_quietly_on_closed_pipe() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("unread", 1).await[0];
    cluster.node(0).put(vault, "k", b"v").await.unwrap();
    let tool = Tool::of(&cluster);
    std::fs::write(tool.folder.join("one.csv"), "doc:1,viewer,user:a\n").unwrap();
    let place = format!("-n {} -v {}", vault.namespace, vault.vault);
    for line in [
        "--trust-on-first-use get {place} -k k",
        "list entities {place}",
        "list entities {place} -o json",
        "watch {place} --from 1",
        "export {place} -",
        "import {place} one.csv",
        "status",
        "vault list -o json",
        "audit {place}",
        "workload run --clients 1 --vault-count 1 --duration 100ms --warmup 1ms",
    ] {
        let line = line.replace("{place}", &place);
        let (code, complaint) = run_with_closed_stdout(tool.command(&line), Stdio::piped());
        assert_eq!(code, Some(PIPE_CLOSED), "{line}: {complaint}");
        assert!(!complaint.contains("panicked"), "{line}: {complaint}");
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let (code, _) = run_with_closed_stdout(tool.command(&line), writer.into());
        assert_eq!(code, Some(PIPE_CLOSED), "{line}, with stderr closed too");
    }
    for arguments in [&["config", "print"][..], &["config", "print", "--format", "json"]] {
        let mut command = Command::new(server_program());
        command.args(arguments).env_clear();
        assert_eq!(
            run_with_closed_stdout(command, Stdio::piped()),
            (Some(PIPE_CLOSED), String::new())
        );
    }
    let mut command = tool.command("vault list");
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = command.stdout(full).output().unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && printed.contains("standard output"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_rejects_ambiguous_numeric_namespace_name() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let tool = Tool::of(&cluster);
    let victim = client.create_namespace("production").await.unwrap();
    let vault = client.create_vault(victim).await.unwrap().0.vault;
    tool.rejects(&format!("namespace create {victim}"), 64, &["must not be a number"]);
    let named = client.create_namespace(&victim.to_string()).await.unwrap();
    for line in [
        format!("namespace delete {victim} --yes"),
        format!("namespace get {victim}"),
        format!("vault create -n {victim}"),
        format!("vault list -n {victim}"),
        format!("vault delete -n {victim} -v {vault} --yes"),
        format!("put -n {victim} -v {vault} --key k --value v"),
        format!("get -n {victim} -v {vault} --unverified --key k"),
        format!("remove-expired -n {victim}"),
        format!("vault move {victim}/{vault} --shard 1 --dry-run"),
        format!("workload run --vaults {victim}/{vault} --duration 1ms"),
        format!("workload run -n {victim} --duration 1ms"),
    ] {
        let output = tool.fails(&line, 64);
        assert!(
            output.contains(&format!("specify id:{victim} or name:{victim}")),
            "{line}: {output}"
        );
    }
    // Commands that delete permanently require `--yes`.
    for line in [
        format!("namespace delete name:{victim}"),
        format!("vault delete -n id:{victim} -v {vault}"),
    ] {
        let output = tool.fails(&line, 64);
        assert!(output.contains(": confirm with --yes"), "{line}: {output}");
    }
    let deleted = tool.json(&format!("namespace delete name:{victim} --yes"));
    assert_eq!(deleted["namespace"], named.to_string());
    assert_eq!(client.namespace(victim).await.unwrap().name, "production");
    // Once the name is deleted, the number is unambiguous again.
    tool.json(&format!("vault delete -n {victim} -v {vault} --yes"));
    tool.json(&format!("namespace delete {victim} --yes"));
}

#[tokio::test(flavor = "multi_thread")]
async fn server_ignores_sighup() {
    let mut cluster = Cluster::start(1).await;
    let vault = cluster.vaults("hangup", 1).await[0];

    for times in 1..=2 {
        cluster.signal(&[0], Signal::HUP);
        wait_logged(&cluster.servers[0], "ignoring SIGHUP", times).await;
    }
    cluster.node(0).put(vault, "still", b"here").await.unwrap();
    assert!(cluster.servers[0].stop().await.unwrap().success());
}

/// Unrelated environment variables are ignored even if they are not UTF-8. A non-UTF-8 argument is rejected.
#[test]
fn binaries_handle_non_utf8_environment_and_arguments() {
    let latin = OsString::from_vec(b"caf\xe9".to_vec());
    let run = |program: &Path, arguments: &[&str], name: &OsStr| {
        let mut command = Command::new(program);
        command.args(arguments).env_clear().env(name, &latin).output().unwrap()
    };
    let tool = tool_program();
    for name in [OsStr::new("SOMEBODY"), &latin] {
        for output in [
            run(server_program(), &["config", "print"], name),
            run(tool, &["status", "--help"], name),
        ] {
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
    for name in ["ledger-cli", "ledger-admin", "grpcurl"] {
        let output = Command::new(tool).arg0(name).arg(&latin).output().unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        assert!(matches!(output.status.code(), Some(1 | 64)), "{name}: {printed}");
        assert!(!printed.contains("panicked"), "{name}: {printed}");
    }
    let output = run(server_program(), &["config", "print"], OsStr::new("LEDGER_DATA_DIR"));
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && printed.contains("data-dir"), "{printed}");
}

/// A CSV header is never imported as a grant, even with a byte order mark or capitals. Unknown headers are rejected.
#[test]
fn csv_header_is_not_imported_as_grant() {
    let folder = tempfile::tempdir().unwrap();
    let tool = Tool::offline(folder.path());
    let row = "doc:1,viewer,user:a\r\n";
    for heading in ["\u{feff}resource,relation,subject", "Resource,Relation,Subject", "\u{feff}"] {
        let text = if heading.len() > 3 {
            format!("{heading}\r\n{row}")
        } else {
            format!("{heading}{row}")
        };
        std::fs::write(folder.path().join("a.csv"), text).unwrap();
        let found = tool.json("import -n 1 -v 1 --dry-run a.csv");
        assert_eq!((&found["relationships"], &found["bad_lines"]), (&1.into(), &0.into()));
    }
    std::fs::write(folder.path().join("a.csv"), format!("Objekt,Recht,Person\r\n{row}")).unwrap();
    let output = tool.fails("import -n 1 -v 1 --dry-run a.csv", 1);
    assert!(
        output.contains("a.csv: line 1: ") && output.contains("nor a known header"),
        "{output}"
    );
}
