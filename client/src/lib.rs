//! Rust client for a Ledger cluster, with retries, leader routing and proof verification.
//!
//! Responses to verified reads are checked locally with `ledger-proof`. The library never prints and never reads
//! environment variables.
//!
//! There are three layers, and none depends on a higher one: `transport` sends and retries requests, `verifier` checks
//! responses and stores checkpoints, and `client` builds the public API on both.
//!
//! # Which calls verify
//!
//! Verified calls are marked by their name or result type. They check responses against the signatures of a quorum and
//! against the stored checkpoint of the log:
//!
//! - [`Client::verified_get`], [`Client::verified_list`], [`Client::whole_verified_list`]
//! - [`Client::receipt`], [`Client::key_history`], [`Client::extend_checkpoint`], [`Client::compare_checkpoints`]
//! - [`Client::verified_namespace_id`], [`Client::verified_namespace_name`], [`Client::verified_system_entity`],
//!   [`Client::verified_header`]
//! - [`audit`], which replays a vault and compares its replicas
//!
//! All others trust the responding node: [`Client::read`], [`Client::batch_read`], [`Client::check_relationship`],
//! [`Client::list_entities`], [`Client::list_relationships`], [`Client::list_resources`], [`Client::tip`],
//! [`Client::block`], [`Client::blocks`], [`Client::export`], watches, status, and the acknowledgement of a write until
//! its receipt is fetched. They are cheaper, but a single Byzantine node can falsify them.
//!
//! Proofs are bound to IDs. Resolve a name with [`Client::verified_namespace_id`] before a verified call:
//! [`Client::namespace_by_name`] lets one node choose the namespace. Each result has its [`Query`], and a block header
//! with the vault and the block time.
//!
//! Start from [`ClientConfig::verifying`]: it sets the trust file and the checkpoint directory.

mod client;
mod config;
mod error;
mod pipeline;
mod reason;
mod snapshot_file;
mod state_files;
mod transaction;
mod transport;
mod verifier;
mod wire;

pub mod audit;
pub mod cluster_health;
pub mod files;
pub mod item_lines;

pub use client::Client;
pub use client::admin::{Namespace, Vault};
pub use client::checkpoints::FetchedCheckpoint;
pub use client::export::{Export, ExportChunk, ExportOptions};
pub use client::import::{Import, ImportChunk, NewEntity};
pub use client::key_history::{HistoryEnd, KeyHistory, KeyVersion};
pub use client::list::{Entity, EntityPages, ListOptions, Page, RelationshipPages, ResourcePages};
pub use client::maintenance::{RemovalScope, VaultSnapshot};
pub use client::moves::VaultMove;
pub use client::read::{BatchReadValues, Block, ReadResponse, Tip};
pub use client::receipts::ReceiptProof;
pub use client::restore::BlockBytes;
pub use client::survey::NodeStatusResult;
pub use client::verified_get::VerifiedGet;
pub use client::verified_list::{CompleteList, VerifiedPages};
pub use client::watch::{BlockNotice, BlockWatch};
pub use client::watch_changes::{ChangeNotice, ChangeOptions, ChangeWatch};
pub use config::{ClientConfig, ClientGuard, TrustSource};
pub use error::{ClientError, RejectionCode, ServerError, VerificationError, WriteRejection};
pub use ledger_proof::VerifiedReadResult as ProvedValues;
pub use ledger_proof::{
    Query, SavedProof, SavedProofError, VerifiedItems, VerifiedProof, VerifiedTransaction,
    VerifiedValues,
};
pub use ledger_proto::convert::Consistency;
pub use ledger_proto::convert::lists::ListSelector;
pub use ledger_proto::convert::reads::RelationshipFilter;
pub use ledger_proto::method::{self, Effect};
pub use ledger_proto::v1::Relationship;
pub use pipeline::{PendingWrite, PipelineOptions, WritePipeline};
pub use reason::Reason;
pub use snapshot_file::{Measure, MeasuredWriter, VaultSnapshotFault, VaultSnapshotManifest};
pub use transaction::{WriteAck, write_ack};
pub use transport::connector::crypto_provider;
pub use transport::leaders::Route;
pub use transport::progress::CallKind;
pub use transport::retry::RetryPolicy;
pub use verifier::proof_request::VerifiedOptions;
pub use verifier::trust::{BUNDLE_BYTES_MAX, PINNED_BUNDLE_FILE, read_bundle, write_bundle};
