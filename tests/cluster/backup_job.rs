//! Tests the nightly job in `deploy/flux/components/backups` against what the operators' guide promises.
//!
//! The script, shell and environment are read from the manifest, so that the test cannot drift from it. Only the volume
//! and the cluster address are substituted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ledger_tests::tool_program;

use super::command_line::Tool;
use super::pods::manifest::{document, list, text};

const MANIFEST: &str = "deploy/flux/components/backups/cronjob.yaml";
const SERVICE: &str = "deploy/flux/apps/base/ledger/service.yaml";
/// How many snapshots the guide promises to keep.
const KEPT: usize = 14;
/// A CLI wrapper that corrupts each snapshot by appending a byte.
const CORRUPTING_CLI: &str = r#"#!/bin/sh
"$REAL_TOOL" "$@" || exit
if [ "$2" = create ]; then printf x >>"$3"; fi
"#;

/// Replaces `$(NAME)` as Kubernetes does: only names of variables that are defined before.
fn expand_variables(text: &str, environment: &[(String, String)]) -> String {
    let replace =
        |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);
    environment.iter().fold(text.to_owned(), replace)
}

/// The backup job with its own volume.
struct Job {
    volume: PathBuf,
    /// Program and arguments.
    words: Vec<String>,
    environment: Vec<(String, String)>,
}

impl Job {
    /// Reads the manifest. The volume is a new directory.
    fn new(volume: PathBuf) -> Job {
        std::fs::create_dir(&volume).unwrap();
        let job = document(MANIFEST);
        let pod = &job["spec"]["jobTemplate"]["spec"]["template"]["spec"];
        let container = &pod["containers"][0];
        let mut environment: Vec<(String, String)> = Vec::new();
        for one in list(&container["env"]) {
            let value = expand_variables(&text(&one["value"]), &environment);
            environment.push((text(&one["name"]), value));
        }
        let mount = text(&container["volumeMounts"][0]["mountPath"]);
        let place = volume.to_str().unwrap();
        let words = list(&container["command"]).iter().chain(list(&container["args"]));
        let words =
            words.map(|word| expand_variables(&text(word), &environment).replace(&mount, place));
        let words: Vec<String> = words.collect();
        Job { volume, words, environment }
    }

    fn put(&self, name: &str) {
        std::fs::write(self.volume.join(name), name).unwrap();
    }

    fn files(&self) -> BTreeSet<String> {
        let entries = std::fs::read_dir(&self.volume).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Builds the job's command, with `programs` at the front of `PATH`.
    fn command(&self, endpoints: &str, programs: &Path) -> Command {
        let path = std::env::var("PATH").unwrap();
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).env_clear();
        for (name, value) in &self.environment {
            command.env(name, value);
        }
        command.env("PATH", format!("{}:{path}", programs.display()));
        // The image sets a state directory that the job cannot write to, because its root file system is read-only.
        command.env("LEDGER_STATE_DIR", "/proc/ledger").env("LEDGER_ENDPOINTS", endpoints);
        command
    }

    fn run(&self, endpoints: &str) -> Output {
        self.command(endpoints, tool_program().parent().unwrap()).output().unwrap()
    }

    /// Runs the job, which must succeed, and returns the name of the file that it created.
    fn run_successfully(&self, tool: &Tool) -> String {
        let before = self.files();
        let output = self.run(&tool.endpoints);
        assert!(output.status.success(), "{output:?}");
        let after = self.files();
        let made: Vec<&String> = after.difference(&before).collect();
        assert_eq!(made.len(), 1, "{after:?}");
        tool.json(&format!("snapshot verify {}", self.volume.join(made[0]).display()));
        made[0].clone()
    }
}

/// Snapshot file names dated in `year`, oldest first.
fn snapshots_of(year: u32, count: usize) -> Vec<String> {
    (1..=count).map(|day| format!("ledger-{year}01{day:02}T021700Z.tar.gz")).collect()
}

/// Asserts that the manifest points at the client service.
fn assert_job_uses_client_service(job: &Job) {
    let service = document(SERVICE);
    let port = service["spec"]["ports"][0]["port"].as_u64().unwrap();
    let address = format!("{}:{port}", text(&service["metadata"]["name"]));
    let expected = ("LEDGER_ENDPOINTS".to_owned(), address);
    assert!(job.environment.contains(&expected), "{:?}", job.environment);
}

/// The job creates a snapshot and deletes the oldest ones. Requires a running cluster.
pub(super) fn nightly_job_keeps_newest_snapshots(tool: &Tool) {
    let job = Job::new(tool.folder.join("nightly"));
    assert_job_uses_client_service(&job);
    let old = snapshots_of(2001, 20);
    old.iter().for_each(|name| job.put(name));
    // Leftovers of jobs that were killed or that produced a corrupt file.
    job.put("ledger-20010121T021700Z.tar.gz.a1B2c3.part");
    job.put("ledger-20010122T021700Z.tar.gz.bad");
    std::fs::create_dir(job.volume.join(".ledger-cli-killed")).unwrap();
    let made = job.run_successfully(tool);
    let newest = old[old.len() + 1 - KEPT..].iter().cloned();
    let expected: BTreeSet<String> = newest.chain([made]).collect();
    assert_eq!(job.files(), expected);

    // The new snapshot is kept even if files written with a wrong clock sort after it.
    let job = Job::new(tool.folder.join("nightly-late"));
    snapshots_of(2999, 20).iter().for_each(|name| job.put(name));
    let made = job.run_successfully(tool);
    let files = job.files();
    assert!(files.len() == KEPT && files.contains(&made), "{files:?}");
}

/// If the new snapshot is corrupt, the job fails and deletes no older one. Requires a running cluster.
pub(super) fn nightly_job_sets_corrupt_snapshot_aside(tool: &Tool) {
    let job = Job::new(tool.folder.join("nightly-bad"));
    let old: BTreeSet<String> = snapshots_of(2001, 20).into_iter().collect();
    old.iter().for_each(|name| job.put(name));
    let programs = tool.folder.join("damaging");
    std::fs::create_dir(&programs).unwrap();
    // Write the script from a child process. Executing a file that is open for writing fails with `ETXTBSY`, and a
    // process that another test is spawning could inherit our descriptor.
    let mut install = Command::new("/bin/sh");
    install.args(["-c", "printf %s \"$1\" >\"$0\" && chmod 755 \"$0\""]);
    let installed = install.arg(programs.join("ledger-cli")).arg(CORRUPTING_CLI).status().unwrap();
    assert!(installed.success());
    let mut command = job.command(&tool.endpoints, &programs);
    let output = command.env("REAL_TOOL", tool_program()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && printed.contains("VERIFICATION FAILED"), "{printed}");
    let files = job.files();
    let made: Vec<&String> = files.difference(&old).collect();
    assert!(made.len() == 1 && made[0].ends_with(".tar.gz.bad"), "{made:?}");
    assert!(files.is_superset(&old), "{files:?}");
}

/// If the cluster is down, the job fails and keeps all older snapshots. Requires a stopped cluster.
pub(super) fn nightly_job_fails_without_cluster(tool: &Tool) {
    let job = Job::new(tool.folder.join("nightly-lost"));
    let old: BTreeSet<String> = snapshots_of(2001, 20).into_iter().collect();
    old.iter().for_each(|name| job.put(name));
    let mut command = job.command(&tool.endpoints, tool_program().parent().unwrap());
    let output = command.env("LEDGER_DEADLINE", "1s").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && printed.contains("--addresses"), "{printed}");
    assert_eq!(job.files(), old);
}
