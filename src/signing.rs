//! Signing of vault checkpoints: this node's signatures, cosignatures of other voters, and the handling of divergence.
//!
//! A node signs only log heads that it has computed itself, and never one that could contradict its earlier signatures.

pub mod changes;
pub mod checkpoints;
pub mod cosigning;
mod issue;
pub mod quarantine;
pub mod read_rounds;
mod services;
pub mod signed_history;
pub mod signer;
pub mod vault_repair;

pub use issue::SigningAttempts;
pub use services::SigningServices;
