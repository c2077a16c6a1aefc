//! `ledger-cli` as a separate process, against nodes simulated by the test: they lie, stop halfway, or do not answer.
//! Proofs, signatures and connections are real; no server of the product is involved.

mod documents;
mod exports;
mod first_hour;
mod harness;
mod lies;
mod verified_output;
