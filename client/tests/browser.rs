//! Differential test of the WebAssembly verifier that nodes serve to browsers: it must accept and reject the same proof
//! files as this library. The module is checked in, so this test detects when it is out of date.
//!
//! Skipped, with a message, if Node.js is not installed.

use std::path::Path;
use std::process::Command;

use crate::python::{corrupt_files, crafted_files, honest_files};
use crate::support::chain::{Cluster, bundle};
use crate::support::{VAULT, start};
use ledger_client::{SavedProof, write_bundle};
use ledger_proof::TimeRule;
use ledger_types::StateKey;
use serde_json::Value;

/// Distance between the changed bytes; not a divisor of any field's length.
const STRIDE: usize = 151;

/// The fields that both verifiers report for a valid proof.
const FIELDS: [&str; 5] = ["query", "vault", "time", "block", "signers"];

fn expected(bytes: &[u8]) -> Option<[String; 5]> {
    let checked =
        SavedProof::decode(bytes).and_then(|proof| proof.verify(&bundle(), TimeRule::Any)).ok()?;
    let (header, signers) = (checked.block().header, checked.block().counted.keys);
    let (query, vault) = (checked.query().to_string(), header.vault.to_string());
    Some([query, vault, header.time(), header.block_hash().to_string(), signers.to_string()])
}

fn reported(report: &Value) -> Option<[String; 5]> {
    let text = |name: &str| report[name].as_str().unwrap_or("missing").to_owned();
    report.get("refused").is_none().then(|| FIELDS.map(text))
}

#[tokio::test]
async fn browser_verifier_matches_library() {
    if let Err(error) = Command::new("node").arg("--version").output() {
        return ledger_test_support::skip(
            "browser verifier",
            format!("failed to run node: {error}"),
        );
    }
    let state = tempfile::tempdir().unwrap();
    let trust = state.path().join("bundle");
    write_bundle(&trust, &bundle()).unwrap();
    let (node, address) = start().await;
    let cluster = Cluster::new();
    cluster.serve(&node);
    cluster.vault.lock().commit(&[(StateKey::entity("config"), b"saved".to_vec())]);
    let keys = [StateKey::entity("config"), StateKey::by_resource("doc:1", "viewer", "user:a")];
    let honest = Box::pin(honest_files(&address, state.path(), &keys)).await;
    let files = [honest.clone(), crafted_files(&cluster), corrupt_files(&honest, STRIDE)].concat();

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut command = Command::new("node");
    command.arg(root.join("proof/browser/check.mjs"));
    command.arg(root.join("src/http/page/verifier.wasm")).arg(&trust);
    for (number, file) in files.iter().enumerate() {
        let path = state.path().join(format!("{number}.proof"));
        std::fs::write(&path, file).unwrap();
        command.arg(path);
    }
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let reports: Vec<Value> = output
        .stdout
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty())
        .map(|line| serde_json::from_slice(line).unwrap())
        .collect();
    assert_eq!(reports.len(), files.len());
    for (number, (file, report)) in files.iter().zip(&reports).enumerate() {
        let outdated = "`cargo xtask verifier` builds the module again";
        assert_eq!(reported(report), expected(file), "file {number}: {report}; {outdated}");
    }
    let rejected = reports.iter().filter(|report| reported(report).is_none()).count();
    assert!(rejected > files.len() / 2 && rejected <= files.len() - honest.len(), "{rejected}");
    assert_eq!(
        (&reports[0]["vault"], &reports[0]["key"]),
        (&VAULT.to_string().into(), &r#"relationship "doc:1#viewer@user:a""#.into())
    );
    assert_eq!(reports[0]["present"], "saved");
}
