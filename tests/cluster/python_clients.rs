//! Runs Python clients against real nodes: one that uses only gRPC reflection, and one with stubs generated from this
//! repository's `.proto` files.
//!
//! If `tests/python/install.sh` has not installed gRPC for Python, the tests are skipped and the reason is printed.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use ledger_test_support::{skip, target_directory};
use ledger_tests::repository_file;

use super::harness::*;

/// A Python interpreter and the path of its packages.
struct Python {
    interpreter: PathBuf,
    packages: PathBuf,
}

impl Python {
    /// `None` if gRPC for Python is not installed; prints why.
    fn find() -> Option<Python> {
        let directory = target_directory().join("clients/python");
        let interpreter = std::fs::read_to_string(directory.join("interpreter"));
        if !directory.join("done").exists() {
            skip("Python clients", "gRPC for Python is missing; run tests/python/install.sh");
            return None;
        }
        let interpreter = PathBuf::from(interpreter.unwrap().trim());
        Some(Python { interpreter, packages: directory.join("packages") })
    }

    /// Runs a script of the repository, which must succeed, and returns its output.
    async fn run(&self, script: &str, argument: &str, stubs: &Path) -> String {
        let script = repository_file(script);
        let paths = std::env::join_paths([stubs, &self.packages]).unwrap();
        let mut command = Command::new(&self.interpreter);
        command.arg("-B").arg(&script).arg(argument).env("PYTHONPATH", paths).stdin(Stdio::null());
        // Every call in the scripts has a deadline, so no timeout is needed here.
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let Output { status, stdout, stderr } = output;
        let (stdout, stderr) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
        assert!(status.success(), "{} exited with {status}:\n{stdout}{stderr}", script.display());
        stdout.into_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all"]
async fn generic_client_works_through_reflection() {
    let Some(python) = Python::find() else { return };
    let cluster = Cluster::start(3).await;
    for address in cluster.addresses() {
        let output = python.run("tests/python/generic_client.py", &address, Path::new("")).await;
        assert_eq!(output, "a client without our code wrote and read\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all"]
async fn python_example_works_with_generated_stubs() {
    let Some(python) = Python::find() else { return };
    let cluster = Cluster::start(1).await;
    let stubs = cluster.directory("stubs");
    python.run("examples/python/generate.py", stubs.to_str().unwrap(), Path::new("")).await;
    let output =
        python.run("examples/python/walkthrough.py", &cluster.addresses()[0], &stubs).await;
    let lines: Vec<&str> = output.lines().filter_map(|line| line.split(':').next()).collect();
    assert_eq!(lines, ["written", "read", "refused", "listed", "watched"], "{output}");
}
