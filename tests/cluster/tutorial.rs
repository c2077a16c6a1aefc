//! Runs the `console` blocks of `docs/tutorial.md` in one shell, as a reader would, and checks the output they show.
//!
//! The tutorial starts and stops its own node. Only the listen addresses are replaced, with free ports.

use std::os::unix::fs::symlink;
use std::process::Command;

use ledger_demo::process;
use ledger_tests::{repository_file, server_program, tool_program};

/// Path of the tutorial, from the root of the repository.
pub(super) const TUTORIAL: &str = "docs/tutorial.md";
/// Merges standard error into the output, and kills the node if the tutorial leaves it running.
const PRELUDE: &str = "exec 2>&1\ntrap 'kill -KILL $(jobs -p) 2>/dev/null' EXIT\n";
/// Printed after each command, to split the shell's output by command.
const SEPARATOR: &str = "@@end-of-command@@";

/// A command of the tutorial, and the lines of output shown below it.
struct Step<'a> {
    command: &'a str,
    shown: Vec<&'a str>,
}

fn parse_steps(document: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for block in document.split("```console\n").skip(1) {
        for line in block.lines().take_while(|line| *line != "```") {
            match line.strip_prefix("$ ") {
                Some(command) => steps.push(Step { command, shown: Vec::new() }),
                None => steps.last_mut().expect("a command before its output").shown.push(line),
            }
        }
    }
    steps
}

/// A script that runs the steps in order, and exits with 1 at the first unexpected exit code.
fn build_script(steps: &[Step<'_>]) -> String {
    let mut script = PRELUDE.to_owned();
    for step in steps {
        let command = step.command;
        let code = if command.contains("verify forged.proof") { 2 } else { 0 };
        script.push_str(&format!("{command}\n[ $? = {code} ] || exit 1\necho {SEPARATOR}\n"));
    }
    script
}

/// Collapses whitespace, so that column widths do not matter.
fn normalize(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn tutorial_runs_as_written() {
    let document = std::fs::read_to_string(repository_file(TUTORIAL)).unwrap();
    let steps = parse_steps(&document);
    assert!(steps.len() > 10, "only {} commands found", steps.len());

    let home = tempfile::tempdir().unwrap();
    let binaries = tempfile::tempdir().unwrap();
    symlink(server_program(), binaries.path().join("ledger")).unwrap();
    symlink(tool_program(), binaries.path().join("ledger-cli")).unwrap();
    let path = format!("{}:{}", binaries.path().display(), std::env::var("PATH").unwrap());
    let spec = process::plan(server_program(), home.path(), 1).unwrap().remove(0);
    let script = build_script(&steps)
        .replace("127.0.0.1:50051", &spec.grpc_addr.to_string())
        .replace("127.0.0.1:9090", &spec.http_addr.to_string());

    let output = Command::new("bash")
        .arg("-c")
        .arg(script)
        .current_dir(home.path())
        .env_clear()
        .env("PATH", path)
        .env("HOME", home.path())
        .env("LEDGER_ENDPOINTS", spec.grpc_addr.to_string())
        .envs(spec.environment)
        .output()
        .unwrap();
    let transcript = String::from_utf8_lossy(&output.stdout);
    let outputs: Vec<String> = transcript.split(SEPARATOR).map(normalize).collect();
    if let Some(failed) = steps.get(outputs.len() - 1) {
        let log = std::fs::read_to_string(home.path().join("node.log")).unwrap_or_default();
        panic!("unexpected exit code: {}\n{transcript}\nnode.log:\n{log}", failed.command);
    }

    for (step, actual) in steps.iter().zip(&outputs) {
        for fragment in step.shown.iter().flat_map(|line| line.split("...")) {
            let expected = normalize(fragment);
            assert!(actual.contains(&expected), "{}: no `{expected}` in: {actual}", step.command);
        }
    }
}
