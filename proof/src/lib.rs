//! Canonical encodings, Merkle trees, proofs and signed checkpoints: everything that a replica hashes and a verifier
//! checks.
//!
//! This crate implements the formats of `docs/specs/crypto.md` and is shared by replicas, the SDK, the CLI and
//! auditors. It does no I/O and uses no clock or randomness: stored nodes are read through traits, and the caller
//! supplies the time and the trust inputs.

pub mod block_log;
pub mod block_proof;
pub mod bundle_link;
pub mod checkpoint;
pub mod display;
pub mod encoding;
pub mod genesis;
pub mod hash;
pub mod no_rollback;
pub mod note;
mod query;
mod read_fault;
pub mod receipt;
pub mod record;
pub mod replay;
pub mod rfc9162;
pub mod saved_block;
pub mod saved_proof;
mod sha256;
pub mod system_entity;
pub mod tiles;
pub mod transaction;
pub mod tree;
pub mod trust;
pub mod verified_list;
pub mod verified_read;
pub mod voter_search;

pub use block_log::{BlockHeader, EntryPosition, Frontier, LogNodes};
pub use block_proof::{
    BlockProof, CheckpointProof, CheckpointVerification, ConsistencyProof, Fork, ReadHeight, Trust,
    VerifiedBlock, VerifiedCheckpoint, VerifyError,
};
pub use checkpoint::{Checkpoint, Origin};
pub use encoding::{DecodeError, Reader, Writer};
pub use no_rollback::{Decision, LastSignState, may_sign};
pub use note::{
    Cosignature, CosignatureCache, KnownSigner, NodeKey, NoteError, NoteSignature, SignedNote,
    cosigner_name,
};
pub use query::Query;
pub use read_fault::ReadFault;
pub use receipt::{Receipt, ReceiptRequest, TransactionChoice, VerifiedReceipt};
pub use record::{Descriptor, Record};
pub use replay::{Finding, FindingKind, Replay};
pub use saved_block::{SavedBlock, write_saved_block};
pub use saved_proof::{
    SavedProof, SavedProofError, VerifiedItems, VerifiedProof, VerifiedTransaction, VerifiedValues,
};
pub use tiles::{LogPath, LogPathError, LogResource, Tile, TileError};
pub use transaction::{AppliedOperation, Recovery, Transaction};
pub use tree::{
    KeyProof, ListCheck, ListError, ListItem, ListLeaf, ListLimits, ListProof, PageProof,
    PageReference, PageSummary, PageWrite, PrefixProof, Presence, ProofError, ProvedPage,
    StateTree, TreeAnchor, TreeStore, verify_list,
};
pub use trust::{
    CountError, IgnoredSignatures, SignatureCount, Threshold, TimeRule, TrustBundle, Voter,
    VoterSet,
};
pub use verified_list::{ListPage, ListProgress, ListReadRequest, VerifiedItem, VerifiedList};
pub use verified_read::{ReadItem, ReadRequest, VerifiedRead, VerifiedReadResult, VerifiedValue};
