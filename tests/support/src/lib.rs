//! Helpers for tests that depend on the machine: external tools, root privileges or kernel features.
//!
//! The test harness hides the output of a passing test, so an early `return` looks like success. A test that cannot run
//! calls [`skip`] instead, and `make` lists all skipped checks after the results (`xtask/report-skipped.sh`).

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

/// Names the file that collects skipped checks, one per line.
const SKIPPED_CHECKS_VARIABLE: &str = "SKIPPED_CHECKS_FILE";

/// Reports that `check` did not run, on standard error and in the summary at the end of the run.
pub fn skip(check: &str, reason: impl Display) {
    let line = format!("{check}: {}\n", reason.to_string().trim().replace('\n', " "));
    // Bypasses the harness, which captures `eprintln!`.
    write!(std::io::stderr(), "skipped {line}").expect("standard error is writable");
    if let Some(path) = std::env::var_os(SKIPPED_CHECKS_VARIABLE) {
        let file = OpenOptions::new().append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("the list of skipped checks is writable");
    }
}

/// Cargo's target directory, where the install scripts put external tools.
pub fn target_directory() -> PathBuf {
    // Test binaries are in TARGET/PROFILE/deps.
    let test_binary = std::env::current_exe().expect("the test binary has a path");
    test_binary.ancestors().nth(3).expect("the test binary is in a target directory").to_owned()
}

/// A Python interpreter that can run the verifier in `proof/python`. Skips `check` and returns `None` if there is none.
pub fn verifier_python(check: &str) -> Option<PathBuf> {
    let has_dependencies = |python: &PathBuf| {
        let import = "import cryptography.hazmat.primitives.asymmetric.ed25519";
        Command::new(python).args(["-c", import]).output().is_ok_and(|run| run.status.success())
    };
    let candidates = [target_directory().join("python/bin/python3"), PathBuf::from("python3")];
    let python = candidates.into_iter().find(has_dependencies);
    if python.is_none() {
        skip(check, "no Python with the cryptography package; run proof/python/install.sh");
    }
    python
}
