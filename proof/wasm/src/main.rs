//! Runs the verifier as a WebAssembly module against the golden vectors of key proofs and verified reads in
//! `proof/vectors/`, including signature checks.
//!
//! `check.mjs` rejects a module that has imports, which detects any use of a clock, randomness or files in the
//! verifier.

#[path = "../../tests/vectors/checks.rs"]
mod checks;

use std::process::ExitCode;

use checks::{check_key_proof, check_read};
use serde_json::Value;

/// Minimum vectors per file. A file that lost some would otherwise pass.
const VECTORS_MIN: usize = 15;

/// Succeeds if every vector gives the expected result. Panics on a malformed vector.
fn main() -> ExitCode {
    let agrees = agrees_on(include_str!("../../vectors/key_proof.json"), check_key_proof)
        && agrees_on(include_str!("../../vectors/verified_read.json"), check_read);
    if agrees { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn agrees_on(file: &str, check: fn(&Value) -> Value) -> bool {
    let vectors: Vec<Value> = serde_json::from_str(file).expect("vectors are JSON");
    vectors.len() >= VECTORS_MIN && vectors.iter().all(|vector| check(vector) == vector["expect"])
}
