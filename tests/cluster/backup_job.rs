//! The nightly job of `deploy/flux/components/backups`: the script of its manifest, executed by the shell and in the
//! environment that the manifest names. Only the volume and the cluster's address are others.
//!
//! Owns what the guide promises about the files on that volume. Must never have a copy of the script.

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
/// A tool whose snapshots get a byte too many, as on a bad disk.
const DAMAGING_TOOL: &str = r#"#!/bin/sh
"$REAL_TOOL" "$@" || exit
if [ "$2" = create ]; then printf x >>"$3"; fi
"#;

/// Replaces `$(NAME)` as Kubernetes does: only names of variables that are defined before.
fn expanded(text: &str, environment: &[(String, String)]) -> String {
    let replace =
        |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);
    environment.iter().fold(text.to_owned(), replace)
}

/// The job with a volume of its own.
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
            let value = expanded(&text(&one["value"]), &environment);
            environment.push((text(&one["name"]), value));
        }
        let mount = text(&container["volumeMounts"][0]["mountPath"]);
        let place = volume.to_str().unwrap();
        let words = list(&container["command"]).iter().chain(list(&container["args"]));
        let words = words.map(|word| expanded(&text(word), &environment).replace(&mount, place));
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

    /// The job's process. `programs` come before those of the system.
    fn command(&self, endpoints: &str, programs: &Path) -> Command {
        let path = std::env::var("PATH").unwrap();
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).env_clear();
        for (name, value) in &self.environment {
            command.env(name, value);
        }
        command.env("PATH", format!("{}:{path}", programs.display()));
        // The image names a directory that the job cannot write: its root is read-only.
        command.env("LEDGER_STATE_DIR", "/proc/ledger").env("LEDGER_ENDPOINTS", endpoints);
        command
    }

    fn run(&self, endpoints: &str) -> Output {
        self.command(endpoints, tool_program().parent().unwrap()).output().unwrap()
    }

    /// Runs the job, which must succeed, and returns the file that it made.
    fn makes(&self, tool: &Tool) -> String {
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

/// Names of snapshots that were made in this year, the oldest first.
fn snapshots_of(year: u32, count: usize) -> Vec<String> {
    (1..=count).map(|day| format!("ledger-{year}01{day:02}T021700Z.tar.gz")).collect()
}

/// The manifest's address is that of the service for clients.
fn the_job_asks_the_service(job: &Job) {
    let service = document(SERVICE);
    let port = service["spec"]["ports"][0]["port"].as_u64().unwrap();
    let address = format!("{}:{port}", text(&service["metadata"]["name"]));
    let expected = ("LEDGER_ENDPOINTS".to_owned(), address);
    assert!(job.environment.contains(&expected), "{:?}", job.environment);
}

/// Snapshots are made, and the oldest ones removed. The tool's cluster runs.
pub(super) fn the_nightly_job_keeps_the_newest_snapshots(tool: &Tool) {
    let job = Job::new(tool.folder.join("nightly"));
    the_job_asks_the_service(&job);
    let old = snapshots_of(2001, 20);
    old.iter().for_each(|name| job.put(name));
    // What jobs left that were killed, or whose file was not sound.
    job.put("ledger-20010121T021700Z.tar.gz.a1B2c3.part");
    job.put("ledger-20010122T021700Z.tar.gz.bad");
    std::fs::create_dir(job.volume.join(".ledger-cli-killed")).unwrap();
    let made = job.makes(tool);
    let newest = old[old.len() + 1 - KEPT..].iter().cloned();
    let expected: BTreeSet<String> = newest.chain([made]).collect();
    assert_eq!(job.files(), expected);

    // Files from a time when the clock was wrong have later names than the new one, which stays.
    let job = Job::new(tool.folder.join("nightly-late"));
    snapshots_of(2999, 20).iter().for_each(|name| job.put(name));
    let made = job.makes(tool);
    let files = job.files();
    assert!(files.len() == KEPT && files.contains(&made), "{files:?}");
}

/// A snapshot that is not sound costs no older one, and the job fails. The tool's cluster runs.
pub(super) fn the_nightly_job_sets_bad_snapshots_aside(tool: &Tool) {
    let job = Job::new(tool.folder.join("nightly-bad"));
    let old: BTreeSet<String> = snapshots_of(2001, 20).into_iter().collect();
    old.iter().for_each(|name| job.put(name));
    let programs = tool.folder.join("damaging");
    std::fs::create_dir(&programs).unwrap();
    // Another process writes the program: the system starts none that is open for writing, and a process that another
    // test is just starting may have a copy of our descriptor.
    let mut install = Command::new("/bin/sh");
    install.args(["-c", "printf %s \"$1\" >\"$0\" && chmod 755 \"$0\""]);
    let installed = install.arg(programs.join("ledger-cli")).arg(DAMAGING_TOOL).status().unwrap();
    assert!(installed.success());
    let mut command = job.command(&tool.endpoints, &programs);
    let output = command.env("REAL_TOOL", tool_program()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("VERIFICATION REFUSED"), "{said}");
    let files = job.files();
    let made: Vec<&String> = files.difference(&old).collect();
    assert!(made.len() == 1 && made[0].ends_with(".tar.gz.bad"), "{made:?}");
    assert!(files.is_superset(&old), "{files:?}");
}

/// Without a cluster the job fails, and all older snapshots stay. The tool's cluster does not run.
pub(super) fn the_nightly_job_fails_without_a_cluster(tool: &Tool) {
    let job = Job::new(tool.folder.join("nightly-lost"));
    let old: BTreeSet<String> = snapshots_of(2001, 20).into_iter().collect();
    old.iter().for_each(|name| job.put(name));
    let mut command = job.command(&tool.endpoints, tool_program().parent().unwrap());
    let output = command.env("LEDGER_DEADLINE", "1s").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("--addresses"), "{said}");
    assert_eq!(job.files(), old);
}
