//! Runs the verifiers in other languages that `proof/checkers/install.sh` installed below the target directory. If one
//! is missing, the check is reported as skipped.

#![allow(clippy::unwrap_used, reason = "malformed checker output fails the test")]
#![allow(clippy::disallowed_methods, reason = "checkers are processes that read files")]
#![allow(dead_code, reason = "each test file uses a part")]
#![allow(unreachable_pub, reason = "shared by test files as a module")]

use std::path::{Path, PathBuf};
use std::process::Command;

use ledger_test_support::{skip, target_directory};
use serde_json::Value;

/// Directory of the scripts.
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/checkers");

/// Checks `input` with npm's `@confio/ics23`; `None` if it is not installed.
pub fn node(test: &str, input: &Value) -> Option<Value> {
    let directory = installed(test, "node")?;
    let mut command = Command::new("node");
    command.arg(format!("{SCRIPTS}/check_state.cjs"));
    command.env("NODE_PATH", directory.join("node_modules"));
    Some(query(command, test, input))
}

/// Checks `input` with the Python libraries; `None` if none is installed.
pub fn python(test: &str, input: &Value) -> Option<Value> {
    let directory = installed(test, "python")?;
    let interpreter = std::fs::read_to_string(directory.join("interpreter")).unwrap();
    let mut command = Command::new(interpreter.trim());
    command.arg("-B").arg(format!("{SCRIPTS}/check_logs.py"));
    command.env("PYTHONPATH", directory.join("packages"));
    Some(query(command, test, input))
}

/// The installation directory for a language.
fn installed(test: &str, language: &str) -> Option<PathBuf> {
    let directory = target_directory().join("checkers").join(language);
    if directory.join("done").exists() {
        return Some(directory);
    }
    skip(&format!("{test}, third-party {language} verifier"), "run proof/checkers/install.sh");
    None
}

/// Runs a checker with `input` as a file and parses its output. Panics on any error.
fn query(mut command: Command, test: &str, input: &Value) -> Value {
    let name = format!("checker-{}-{}.json", test.replace(' ', "-"), std::process::id());
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::write(&file, input.to_string()).unwrap();
    let output = command.arg(&file).output().expect("the interpreter was there when it installed");
    std::fs::remove_file(&file).unwrap();
    let complaints = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{test}: {}\n{complaints}", output.status);
    serde_json::from_slice(&output.stdout).unwrap()
}
