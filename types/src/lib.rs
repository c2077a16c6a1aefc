//! Types shared by the ledger's crates: identifiers, digests, operations, limits and state keys.
//!
//! A type belongs here, with its validation, if two or more crates need it. The crate contains no policy, does no I/O,
//! and uses no clock or randomness.

pub mod access;
mod backoff;
mod ids;
pub mod limits;
mod operation;
mod printable;
mod share;
mod state_key;
mod validation;

pub use backoff::Backoff;
pub use ids::{
    ClusterId, Digest, NamespaceId, NodeId, OwnerEpoch, ReplicaId, ShardId, StoreId, TxId, VaultId,
    VaultRef,
};
pub use operation::{Condition, Dedup, Operation, Outcome};
pub use printable::{printable, printable_json};
pub use share::{ShardWrites, choose_share};
pub use state_key::StateKey;
pub use validation::{InvalidInput, check_client_string, check_name};
