//! `ledger-cli` as a separate process, against nodes simulated by the test: they lie, stop halfway, or do not answer.
//! Proofs, signatures and connections are real; no server of the product is involved.

#![expect(clippy::unwrap_used, reason = "a failed test stops and says why")]

#[path = "../client/tests/support/mod.rs"]
mod support;

mod tool {
    mod documents;
    mod exports;
    mod first_hour;
    mod harness;
    mod lies;
    mod verified_output;
}
