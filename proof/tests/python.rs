//! Runs the independent Python verifier in `proof/python/`: it must agree with the golden vectors, detect a modified
//! one, and pass its own tests.
//!
//! Skipped, with a message, unless `python3` has the Ed25519 package.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "programs are run and vectors copied here")]

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output};

use ledger_test_support::verifier_python;
use serde_json::{Value, json};

fn crate_directory() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn run(python: &Path, arguments: &[&OsStr]) -> Output {
    let mut command = Command::new(python);
    command.arg("-B").args(arguments).current_dir(crate_directory().join("python"));
    command.output().unwrap()
}

fn check(python: &Path, vectors: &Path) -> Output {
    run(python, &["verify_vectors.py".as_ref(), vectors.as_os_str()])
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn vectors() -> Vec<(String, Vec<Value>)> {
    let files = std::fs::read_dir(crate_directory().join("vectors")).unwrap();
    files
        .map(|file| {
            let path = file.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            (name, serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap())
        })
        .collect()
}

#[test]
fn python_verifier_agrees_with_golden_vectors() {
    let Some(python) = verifier_python("Python verifier") else { return };
    let output = check(&python, &crate_directory().join("vectors"));
    let printed = text(&output.stdout);
    assert!(output.status.success(), "{printed}{}", text(&output.stderr));
    let mut total = 0;
    for (name, vectors) in vectors() {
        let rejected = vectors.iter().filter(|vector| vector["expect"] == json!("refused")).count();
        let replied = vectors.len() - rejected;
        let line = format!("{name}: {replied} answered, {rejected} refused, all agree\n");
        assert!(printed.contains(&line), "{line}is not in\n{printed}");
        total += vectors.len();
    }
    assert!(printed.contains(&format!("\n{total} vectors in ")), "{printed}");
}

#[test]
fn python_verifier_detects_modified_vector() {
    let Some(python) = verifier_python("Python verifier") else { return };
    let copy = Path::new(env!("CARGO_TARGET_TMPDIR")).join("flipped-vectors");
    let _ = std::fs::remove_dir_all(&copy);
    std::fs::create_dir_all(&copy).unwrap();
    for (name, vectors) in vectors() {
        std::fs::write(copy.join(name), serde_json::to_string(&vectors).unwrap()).unwrap();
    }
    let untouched = check(&python, &copy);
    assert!(untouched.status.success(), "{}", text(&untouched.stderr));
    let path = copy.join("key_proof.json");
    let mut proofs: Vec<Value> =
        serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    let present = proofs.iter_mut().find(|vector| vector["expect"] == json!("present")).unwrap();
    present["expect"] = json!("absent");
    std::fs::write(&path, serde_json::to_string(&proofs).unwrap()).unwrap();
    let output = check(&python, &copy);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stdout));
    assert!(text(&output.stderr).starts_with("mismatch: key_proof.json: "));
}

#[test]
#[ignore = "make test-all"]
fn python_unit_tests_pass() {
    let Some(python) = verifier_python("Python verifier") else { return };
    let arguments = ["-m", "unittest", "discover", "-s", "tests", "-t", "."];
    let output = run(&python, &arguments.map(OsStr::new));
    let printed = text(&output.stderr);
    assert!(output.status.success(), "{printed}");
    let ran = printed.lines().find_map(|line| line.strip_prefix("Ran ")).unwrap_or_default();
    let count: usize = ran.split(' ').next().unwrap_or_default().parse().unwrap_or_default();
    assert!(count > 0, "no test was found: {printed}");
}
