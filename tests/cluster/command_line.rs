//! End-to-end tests of `ledger-cli`, and of `ledger-demo`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ledger_tests::{repository_file, tool_program};
use serde_json::Value;

use super::harness::*;
use super::unwritable::output_errors_are_reported;

const GRANT: &str = "document:7#viewer@user:alice";

/// Runs `ledger-cli` in its own working directory.
pub(super) struct Tool {
    pub(super) folder: PathBuf,
    pub(super) endpoints: String,
}

impl Tool {
    /// A CLI configured with the cluster's current nodes.
    pub(super) fn of(cluster: &Cluster) -> Tool {
        Tool::at(&cluster.directory("tool"), cluster)
    }

    /// Creates a CLI runner for the cluster, with `folder` as the working directory.
    pub(super) fn at(folder: &Path, cluster: &Cluster) -> Tool {
        Tool { folder: folder.to_owned(), endpoints: cluster.addresses().join(",") }
    }

    /// A CLI whose endpoint is unreachable.
    pub(super) fn offline(folder: &Path) -> Tool {
        Tool { folder: folder.to_owned(), endpoints: "127.0.0.1:1".to_owned() }
    }

    /// Builds the command for a command line without running it.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(tool_program());
        command
            .args(line.split_whitespace())
            .current_dir(&self.folder)
            .env_clear()
            .env("LEDGER_ENDPOINTS", &self.endpoints)
            .env("LEDGER_STATE_DIR", self.folder.join("state"));
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    /// The output of a command that must succeed.
    pub(super) fn reports(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(output.status.code(), Some(0), "{line}: {}", complaint(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn json(&self, line: &str) -> Value {
        let text = self.reports(&format!("{line} -o json"));
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{line}: {error}: {text}"))
    }

    /// The stdout of a command, or its stderr if it fails.
    pub(super) fn tries(&self, line: &str) -> Result<String, String> {
        let output = self.run(line);
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).unwrap()),
            false => Err(complaint(&output)),
        }
    }

    pub(super) fn try_json(&self, line: &str) -> Result<Value, String> {
        let text = self.tries(&format!("{line} -o json"))?;
        serde_json::from_str(&text).map_err(|error| format!("{line}: {error}: {text}"))
    }

    /// The error output of a command that must fail.
    pub(super) fn fails(&self, line: &str, exit_code: i32) -> String {
        let output = self.run(line);
        let printed = complaint(&output);
        assert_eq!(output.status.code(), Some(exit_code), "{line}: {printed}");
        printed
    }

    /// Asserts that a command fails with this exit code and that its stderr contains `words`.
    pub(super) fn rejects(&self, line: &str, exit_code: i32, words: &[&str]) {
        let output = self.fails(line, exit_code);
        words.iter().for_each(|words| assert!(output.contains(words), "{line}: {output}"));
    }
}

fn complaint(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn writes_and_reads(tool: &Tool) {
    let made = tool.json("namespace create acme");
    assert_eq!(made["name"], "acme");
    assert_eq!(tool.json("list")[0]["vaults"].as_array().unwrap().len(), 0);
    let vault = tool.json("vault create -n acme");
    let listed = tool.reports("list");
    assert!(listed.lines().nth(1).unwrap().trim_start().starts_with("acme "), "{listed}");
    assert_eq!(vault["vault"], format!("{}/1", made["namespace"].as_str().unwrap()));
    let written = tool.json(&format!("put -n acme -v 1 {GRANT}"));
    assert_eq!((&written["height"], &written["outcomes"][0]), (&1.into(), &"created".into()));
    let written = tool.json("put -n acme -v 1 --key colour --value blue");
    assert_eq!(written["height"], 2);
    tool.rejects("put -n acme -v 1 --key colour --value red --if-absent", 1, &["KeyExists"]);
    tool.rejects("put -n acme -v 9 --key colour --value red", 1, &["VAULT_NOT_FOUND"]);

    tool.rejects("get -n acme -v 1 --key colour", 1, &["--trust-on-first-use", "--trust FILE"]);
    let first = "--trust-on-first-use get -n acme -v 1 --linearizable";
    let proved = tool.json(&format!("{first} {GRANT} --key colour --key taste"));
    let states: Vec<&Value> =
        proved["items"].as_array().unwrap().iter().map(|item| &item["state"]).collect();
    assert_eq!(states, ["present", "present", "absent"]);
    assert_eq!(proved["items"][1]["value"], "blue");
    assert_eq!((&proved["verified"], &proved["height"]), (&true.into(), &2.into()));

    let list = tool.reports("list relationships -n acme -v 1 --linearizable --unverified");
    assert_eq!(list.trim(), GRANT);
    let list = tool.json("list entities -n acme -v 1 --prefix col --linearizable --unverified");
    assert_eq!((&list["key"], &list["value"]), (&"colour".into(), &"blue".into()));
    let watched = tool.reports("watch -n acme -v 1 --from 1 --count 2 -o json");
    let heights: Vec<Value> = watched
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap()["height"].clone())
        .collect();
    assert_eq!(heights, [1, 2]);
}

/// Lists resources by type, then deletes a vault and its namespace.
fn resources_and_deletions(tool: &Tool) {
    tool.reports("namespace create short-lived");
    tool.reports("vault create -n short-lived");
    tool.reports(
        "put -n short-lived -v 1 doc:1#viewer@user:ann doc:1#editor@user:ann doc:2#viewer@user:bob",
    );
    let query = "list resources -n short-lived -v 1 doc --linearizable";
    let listed = tool.reports(&format!("{query} --unverified"));
    assert_eq!(listed.lines().collect::<Vec<_>>(), ["doc:1", "doc:2"]);
    let proved = tool.reports(query);
    let lines: Vec<&str> = proved.lines().collect();
    assert_eq!(lines[..2], ["doc:1", "doc:2"]);
    assert!(lines[2].starts_with("verified: all 2 resources of the "), "{proved}");
    let proved = tool.reports(&format!("{query} --limit 1"));
    assert!(proved.starts_with("doc:1\nverified: only the first 1 "), "{proved}");
    let query = "list relationships -n short-lived -v 1 --subject user:ann --relation editor";
    let proved = tool.reports(query);
    assert!(
        proved.starts_with("doc:1#editor@user:ann\nverified: all 1 relationships "),
        "{proved}"
    );
    tool.rejects("namespace delete short-lived --yes", 1, &["NAMESPACE_NOT_EMPTY"]);
    let checked = tool.json("vault check-integrity -n short-lived -v 1 --full");
    let checked = checked.as_array().unwrap();
    assert_eq!(checked.len(), 3);
    assert!(checked.iter().all(|one| one["healthy"] == true), "{checked:?}");
    let members = tool.json("cluster info");
    assert_eq!(members["members"].as_array().unwrap().len(), 3);
    let first = tool.json("vault delete -n short-lived -v 1 --yes");
    assert_eq!(tool.json("vault delete -n short-lived -v 1 --yes"), first);
    assert!(first["deleted_at"].as_str().is_some_and(|time| time.ends_with('Z')), "{first}");
    tool.rejects("put -n short-lived -v 1 --key a --value b", 1, &["VAULT_DELETED"]);
    let listed = tool.json("vault list -n short-lived --deleted");
    assert_eq!(listed[0]["status"], "deleted");
    tool.reports("namespace delete short-lived --yes");
    tool.rejects("namespace get short-lived", 1, &["NAMESPACE_NOT_FOUND"]);
    tool.rejects(
        "get -n never-there --key a",
        1,
        &["does not exist (verified against the cluster metadata)"],
    );
}

/// Checks receipts, checkpoints, verified lists and histories, and verifies saved proofs offline.
fn historical_proofs_verify(tool: &Tool) {
    let place = "-n acme -v 1";
    let written = tool.json(&format!("put {place} --key colour --value grey"));
    let (height, tx) = (written["height"].as_u64().unwrap(), written["tx_id"].as_str().unwrap());
    let query = format!("receipt {place} --height {height} --tx {tx} --save-proof write.proof");
    let receipt = tool.json(&query);
    assert_eq!((&receipt["tx_id"], &receipt["index"]), (&written["tx_id"], &0.into()));
    assert_eq!(receipt["operations"][0], r#"set entity "colour" (4 bytes): updated"#);
    let output = tool.fails(&format!("receipt {place} --height {height} --index 1"), 1);
    assert!(output.contains("TRANSACTION_NOT_FOUND"), "{output}");
    let checkpoint = tool.json(&format!("checkpoint {place} --save-note vault.note"));
    assert_eq!(checkpoint["size"], height + 1);
    assert!(checkpoint["extends"].is_u64(), "{checkpoint}");

    let past = tool.json(&format!("get {place} --key colour --at-height 2"));
    assert_eq!((&past["items"][0]["value"], &past["height"]), (&"blue".into(), &2.into()));
    let listed =
        tool.reports(&format!("list entities {place} --linearizable --save-proof list.proof"));
    assert!(listed.contains("colour\tgrey") && listed.contains("verified: all 1"), "{listed}");
    let typed = format!("list relationships {place} --resource-type document");
    let listed = tool.reports(&typed);
    assert!(listed.contains(GRANT) && listed.contains("verified: all 1"), "{listed}");
    let listed = tool.reports(&format!("list relationships {place} --relation viewer"));
    assert!(listed.contains(GRANT) && listed.contains("verified: all 1"), "{listed}");
    let listed = tool.reports(&format!("list {place}"));
    assert!(listed.contains(GRANT) && listed.contains("colour\tgrey"), "{listed}");
    assert_eq!(listed.matches("verified: all 1").count(), 2, "{listed}");
    let history = tool.reports(&format!("history {place} --key colour --linearizable"));
    let lines: Vec<&str> = history.lines().collect();
    assert!(lines[0].contains("grey") && lines[1].contains("blue"), "{history}");
    assert!(lines[2].contains("created the key"), "{history}");

    deleted_key_has_history(tool, place);
    let offline = Tool::offline(&tool.folder);
    let output = offline.reports("--trust cluster.trust verify write.proof");
    assert!(output.contains(tx) && output.contains(r#"set entity "colour""#), "{output}");
    let output = offline.reports("--trust cluster.trust verify list.proof");
    assert!(output.contains("colour\tgrey"), "{output}");
}

/// The history of a deleted key is shown; a key that never existed has none.
fn deleted_key_has_history(tool: &Tool, place: &str) {
    for (key, value) in [("taste", "sweet"), ("taste", "sour")] {
        tool.reports(&format!("put {place} --key {key} --value {value}"));
    }
    let deleted = tool.json(&format!("delete {place} --key taste"))["height"].as_u64().unwrap();
    tool.reports(&format!("put {place} {GRANT}"));
    let history = tool.reports(&format!("history {place} --key taste --linearizable"));
    let lines: Vec<&str> = history.lines().collect();
    let is_removal = lines[0].starts_with(&format!("block {deleted}\t"));
    assert!(is_removal && lines[0].ends_with("Z\tabsent"), "{history}");
    assert!(lines[1].ends_with("\tsour") && lines[2].ends_with("\tsweet"), "{history}");
    assert!(lines[3].contains("created the key"), "{history}");
    tool.reports(&format!("delete {place} {GRANT}"));
    let history = tool.reports(&format!("history {place} {GRANT} --linearizable"));
    assert!(history.lines().nth(1).unwrap().ends_with("\tpresent"), "{history}");
    tool.reports(&format!("put {place} {GRANT}"));
    let history = tool.reports(&format!("history {place} --key never --linearizable"));
    assert!(history.starts_with(r#"verified: history of entity "never" in vault"#), "{history}");
    assert!(
        history.contains("no such key at this block; not verified: a node reports"),
        "{history}"
    );
}

/// A saved proof verifies offline, and a modified one is rejected with a dedicated exit code.
fn proofs_are_checked_offline(tool: &Tool) {
    tool.reports(&format!("get -n acme -v 1 {GRANT} --save-proof grant.proof"));
    tool.reports("--trust-on-first-use trust export cluster.trust");
    let offline = Tool::offline(&tool.folder);
    let output = offline.reports("--trust cluster.trust verify grant.proof");
    assert!(output.contains(GRANT) && output.contains("present"), "{output}");
    let proof = std::fs::read(tool.folder.join("grant.proof")).unwrap();
    // Avoid the signed checkpoint: a corrupt signer name only makes that cosigner unknown, and the rest may be a
    // quorum.
    for place in [0, 1, proof.len() - 60, proof.len() - 1] {
        let mut corrupt = proof.clone();
        corrupt[place] ^= 1;
        std::fs::write(tool.folder.join("corrupt.proof"), corrupt).unwrap();
        let output = offline.fails("--trust cluster.trust verify corrupt.proof", 2);
        assert!(output.contains("VERIFICATION FAILED"), "byte {place}: {output}");
    }
    offline.fails("--trust cluster.trust verify no-such.proof", 1);
    offline.fails("--deadline 1s get -n 1 -v 1 --key colour", 1);
    offline.fails("get --no-such-option", 64);
}

/// The independent Python verifier accepts the saved proofs and rejects modified ones.
fn python_verifier_checks_saved_proofs(tool: &Tool) {
    let Some(python) = ledger_test_support::verifier_python("Python verifier") else { return };
    let place = "-n acme -v 1";
    let past = format!("get {place} --key colour --at-height 2 --save-proof past.proof");
    tool.reports(&past);
    let index = format!("receipt {place} --height 2 --index 0 --save-proof index.proof");
    tool.reports(&index);
    let list = format!("list relationships {place} --resource-type document");
    tool.reports(&format!("{list} --save-proof typed.proof"));
    let program = repository_file("proof/python/verify_proof.py");
    let check = |file: &str| {
        let mut command = Command::new(&python);
        command.arg("-B").arg(&program).args(["--plain", "--bundle", "cluster.trust", file]);
        let output = command.current_dir(&tool.folder).output().unwrap();
        let complaint = complaint(&output);
        (output.status.code(), String::from_utf8(output.stdout).unwrap(), complaint)
    };
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let colour = hex(b"\x01colour");
    let cases = [
        ("grant.proof", " present 1".to_owned()),
        ("write.proof", "\ntransaction ".to_owned()),
        ("index.proof", "\ntransaction ".to_owned()),
        ("past.proof", format!("{colour} present 2 {}", hex(b"blue"))),
        ("list.proof", format!("list 01 1\n{colour} present 3 {}", hex(b"grey"))),
        ("typed.proof", format!("list {} 1\n", hex(b"\x02document:"))),
    ];
    for (file, expected) in cases {
        let (code, printed, complaint) = check(file);
        assert_eq!(code, Some(0), "{file}: {complaint}");
        assert!(printed.starts_with("holds\n") && printed.contains(&expected), "{file}: {printed}");
        let honest = std::fs::read(tool.folder.join(file)).unwrap();
        // In one proof the last byte is changed, in the other it is missing.
        let mut changed = honest.clone();
        *changed.last_mut().unwrap() ^= 1;
        for corrupt in [&changed[..], &honest[..honest.len() - 1]] {
            std::fs::write(tool.folder.join("corrupt.proof"), corrupt).unwrap();
            let (code, printed, _) = check("corrupt.proof");
            assert_eq!((code, printed.as_str()), (Some(1), "refused\n"), "{file}");
        }
    }
}

fn nodes_are_shown(tool: &Tool, states: &[&str]) {
    let status = tool.json("status --shards");
    let nodes = status["nodes"].as_array().unwrap();
    let mut found: Vec<&str> = nodes.iter().map(|node| node["state"].as_str().unwrap()).collect();
    found.sort_unstable();
    assert_eq!(found, states, "{status:#}");
    let table = tool.reports("status --shards");
    assert!(table.contains("NODE") && table.contains("COMMIT"), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_works_end_to_end() {
    let mut cluster = Cluster::start(3).await;
    let tool = Tool::of(&cluster);
    writes_and_reads(&tool);
    resources_and_deletions(&tool);
    proofs_are_checked_offline(&tool);
    historical_proofs_verify(&tool);
    python_verifier_checks_saved_proofs(&tool);
    output_errors_are_reported(&tool);
    nodes_are_shown(&tool, &["ready", "ready", "ready"]);
    let line = "workload run --op write --clients 4 --vault-count 2 --duration 1s --warmup 100ms";
    let workload: Value = serde_json::from_str(&tool.reports(line)).unwrap();
    assert!(workload.is_object(), "{workload}");
    cluster.servers[2].kill();
    nodes_are_shown(&tool, &["ready", "ready", "unreachable"]);
    tool.reports("put -n acme -v 1 --key colour --value green");
}

/// The demo also succeeds on a small input directory.
#[tokio::test(flavor = "multi_thread")]
async fn demo_passes_its_checks() {
    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("input");
    for directory in 0..40 {
        let directory = input.join(format!("d{directory}"));
        std::fs::create_dir_all(&directory).unwrap();
        for file in 0..20 {
            std::fs::write(directory.join(format!("f{file}")), "").unwrap();
        }
    }
    let mut command = Command::new(ledger_tests::demo_program());
    command.args(["--files", "600"]).arg("--path").arg(&input);
    command.arg("--data").arg(folder.path().join("data"));
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}\n{}", complaint(&output));
    for part in [
        "1 800 relationships acknowledged",
        "proved absent",
        "it is rejected",
        "SIGKILL",
        "the same on all nodes",
        "No single node",
        "All checks passed",
    ] {
        assert!(printed.contains(part), "{part:?} is not in {printed}");
    }
}
