//! The public gRPC API. Each method has a handler function of the same name.
//!
//! Handlers validate and route requests. Command semantics belong to the state machine, and proof verification to the
//! proof crate.

mod access;
mod admin;
mod ledger;
mod moves;
mod node;
mod not_offered;
mod operator;
mod proofs;
mod reads;
mod reports;
mod server;
mod service;
mod store_replacement;
mod writes;

pub use proofs::log_files::LogFileError;
pub use server::serve;
pub use service::Api;
