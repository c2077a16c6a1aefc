//! Tests for a new user's experience of the CLI: help with examples, shell completion, actionable errors, and progress
//! output.

use std::process::Command;

use ledger_cli::command_line::command_of;
use ledger_tests::{on_terminal, tool_program};
use tonic::Code;

use super::exports;
use super::harness::{Scene, ToolOutput};
use crate::support::chain::bundle;
use crate::support::rejection;

fn run(arguments: &[&str]) -> String {
    let output = Command::new(tool_program()).args(arguments).env_clear().output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The lines of the help's section with this heading, without their indentation.
fn section<'a>(help: &'a str, heading: &str) -> Vec<&'a str> {
    let lines = help.lines().skip_while(|line| *line != heading).skip(1);
    // Lines with deeper indentation continue the previous line.
    let lines =
        lines.take_while(|line| !line.is_empty()).filter_map(|line| line.strip_prefix("  "));
    lines.filter(|line| !line.starts_with(' ')).collect()
}

/// Checks the help of a command and of all its subcommands. Returns the number of leaf commands.
fn walk(path: &[&str]) -> usize {
    let help = run(&[path, &["--help"]].concat());
    let examples = [section(&help, "Example:"), section(&help, "Examples:")].concat();
    for example in &examples {
        let words: Vec<String> = example.split(' ').map(str::to_owned).collect();
        let command = command_of(&words).unwrap_or_else(|error| panic!("{example}: {error}"));
        assert!(command.starts_with(&path.join(" ")), "{path:?} shows {example}");
    }
    let headings = help.lines().filter(|line| *line == "Commands:" || line.ends_with(" commands:"));
    let commands = headings.flat_map(|heading| section(&help, heading));
    let names: Vec<&str> = commands.filter_map(|line| line.split(' ').next()).collect();
    if names.is_empty() {
        assert!(!examples.is_empty(), "{path:?} has no example in its help");
        return 1;
    }
    names.iter().filter(|name| **name != "help").map(|name| walk(&[path, &[*name]].concat())).sum()
}

#[test]
fn help_has_valid_example_for_every_command() {
    let count = walk(&[]);
    assert!(count > 45, "only {count} commands were found");
    for line in section(&run(&["--help"]), "First steps:") {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        command_of(&words).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn completions_cover_commands_and_options() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        assert!(run(&["completions", shell]).contains("check-integrity"), "{shell}");
    }
    // Calls the function as bash does: with the command name, the word to complete, and the previous word.
    let complete = |words: &str, last: &str, previous: &str| {
        let script = format!(
            "source <({} completions bash); COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); \
             $(complete -p ledger-cli | sed 's/.*-F //; s/ .*//') ledger-cli {last} {previous}; \
             echo \"${{COMPREPLY[@]}}\"",
            tool_program().display()
        );
        let output = Command::new("bash").args(["-c", &script]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(complete("ledger-cli snap", "snap", "ledger-cli"), "snapshot\n");
    assert_eq!(complete("ledger-cli vault mo", "mo", "vault"), "move\n");
    assert_eq!(complete("ledger-cli put --value-h", "--value-h", "put"), "--value-hex\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_suggest_next_step() {
    let scene = Scene::new(&bundle()).await;
    for (code, reason, advice) in [
        (Code::NotFound, "NAMESPACE_NOT_FOUND", "`namespace list` shows"),
        (Code::NotFound, "VAULT_NOT_FOUND", "`vault list` shows"),
        (Code::FailedPrecondition, "VAULT_UNAVAILABLE", "`vault-status` shows"),
        (Code::PermissionDenied, "WRONG_CLIENT_SECRET", "a different --client-id"),
    ] {
        scene.node.writes.reply(move |_, _| Err(rejection(code, reason, &[], None)));
        let output = scene.run("--deadline 2s put --key colour --value blue");
        assert!(
            output.exit_code == Some(1) && output.complaint.contains(advice),
            "{reason}: {output:?}"
        );
    }
    let output = scene.run("-a 127.0.0.1:1 --deadline 1s put --key colour --value blue");
    assert!(
        output.exit_code == Some(1) && output.complaint.contains("set --addresses"),
        "{output:?}"
    );
    assert!(output.complaint.contains("local cluster with `make demo ARGS=--keep`"), "{output:?}");
    for line in ["put --key colour --value blue", "cluster-status"] {
        let output = scene.run(&format!("-a 127.0.0.1 {line}"));
        assert!(
            output.exit_code == Some(64) && output.complaint.contains("HOST:PORT"),
            "{output:?}"
        );
    }
    let mut fresh = scene.command("get --key colour");
    let output = ToolOutput::from(fresh.env_remove("LEDGER_TRUST").output().unwrap());
    assert!(output.exit_code == Some(1), "{output:?}");
    assert!(output.complaint.contains("use --trust-on-first-use"), "{output:?}");
    let output = scene.run("get --linearisable");
    assert!(
        output.exit_code == Some(64) && output.complaint.contains("'--linearizable'"),
        "{output:?}"
    );
}

/// Without a leader, 7 may also be the name of another namespace, so writes fail unless it is given as `id:7`.
#[tokio::test(flavor = "multi_thread")]
async fn write_rejects_ambiguous_namespace_without_leader() {
    let scene = Scene::new(&bundle()).await;
    let leaderless = || rejection(Code::Unavailable, "NO_LEADER", &[], None);
    scene.node.namespaces_by_name.reply(move |_, _| Err(leaderless()));
    for line in ["put --key colour --value blue", "delete --key colour", "remove-expired -n 7"] {
        let output = scene.run(&format!("--deadline 500ms {line}"));
        assert!(
            output.exit_code == Some(1) && output.complaint.contains("specify id:7"),
            "{output:?}"
        );
    }
    assert_eq!(scene.node.writes.count(), 0);
    scene.run("--deadline 2s put -n id:7 --key colour --value blue");
    assert!(scene.node.writes.count() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_bar_is_drawn_only_on_terminal() {
    let scene = Scene::new(&bundle()).await;
    exports::send_all(&scene.node);
    let drawn = on_terminal(&scene.command("export drawn.jsonl")).output().unwrap();
    let drawn = ToolOutput::from(drawn);
    assert_eq!(drawn.exit_code, Some(0), "{drawn:?}");
    assert!(drawn.reply.contains(": exporting") && drawn.reply.contains('\u{1b}'), "{drawn:?}");
    let plain = scene.run("export plain.jsonl");
    assert_eq!(plain.exit_code, Some(0), "{plain:?}");
    assert!(!plain.complaint.contains("exporting"), "{plain:?}");
    assert!(!(plain.reply + &plain.complaint).contains('\u{1b}'));
}
