//! Signs the heads of vault logs with this node's key, with protection against equivocation.
//!
//! A signature is released only after a durable record prevents this node from signing an older or contradicting log.
//! Callers must guarantee that this node computed the log head itself, and that the time is the start of a ReadIndex
//! round whose index this node has applied.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ledger_proof::rfc9162::verify_consistency;
use ledger_proof::{
    Checkpoint, Decision, LastSignState, NodeKey, NoteSignature, Origin, ReadFault, may_sign,
};
use ledger_shard::{Family, QueryError, RowWrite, ShardHandle, StateReader, StateView as _};
use ledger_types::{Digest, VaultRef};
use parking_lot::Mutex;
use thiserror::Error;
use tracing::error;

use crate::membership::NodeIdentity;
use crate::shards::persist;

/// Maximum number of cached records. An evicted record is read from the store again.
const LOGS_MAX: usize = 4096;
/// Key prefix of the records in the meta column family.
const RECORD_PREFIX: &str = "checkpoint/";

/// The head of a vault's log, as computed by this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogHead {
    /// Vault that the log belongs to.
    pub vault: VaultRef,
    /// The log epoch, which is part of the checkpoint's origin.
    pub log_epoch: u64,
    /// Number of blocks in the log.
    pub size: u64,
    /// Merkle root of the log.
    pub root: Digest,
}

impl LogHead {
    /// The checkpoint to sign, in the cluster's domain.
    pub fn checkpoint(&self, domain: &str) -> Checkpoint {
        let LogHead { vault, log_epoch, size, root } = *self;
        Checkpoint { origin: Origin { domain: domain.to_owned(), vault, log_epoch }, size, root }
    }
}

/// Why a log head is not signed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum SignError {
    #[error("cannot sign an older checkpoint: a log of {signed} blocks was already signed")]
    Outdated { signed: u64 },
    #[error("the log conflicts with a checkpoint that this node signed")]
    Contradiction,
    /// The rows cannot be read.
    #[error(transparent)]
    Store(#[from] ReadFault),
    #[error("the node is shutting down")]
    Stopping,
}

/// A checkpoint whose record is durable, so that it may be signed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignableCheckpoint {
    checkpoint: Checkpoint,
}

impl SignableCheckpoint {
    /// The checkpoint to sign.
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }
}

/// The durable record of one log, once it was read. Locked while it is replaced, so that a log's records are written
/// one after the other.
type SignStateCell = tokio::sync::Mutex<Option<Option<LastSignState>>>;

/// Signs for one node. There must be only one per node key: two would not know each other's records.
pub struct Signer {
    domain: String,
    node: String,
    key: Arc<NodeKey>,
    shards: ShardHandle,
    reader: StateReader,
    logs: Mutex<HashMap<(VaultRef, u64), Arc<SignStateCell>>>,
    cosignatures: AtomicU64,
    divergences: AtomicU64,
}

impl Signer {
    /// Creates the signer of a node. It caches only durable records.
    pub fn new(
        identity: &NodeIdentity,
        key: Arc<NodeKey>,
        shards: &ShardHandle,
        reader: &StateReader,
    ) -> Signer {
        Signer {
            domain: identity.domain.clone(),
            node: identity.name.clone(),
            key,
            shards: shards.clone(),
            reader: reader.clone(),
            logs: Mutex::default(),
            cosignatures: AtomicU64::new(0),
            divergences: AtomicU64::new(0),
        }
    }

    /// Persists `state` as the last signed log head, so that this node never signs a log that does not extend it.
    /// Errors if `state` is older than an earlier signature or contradicts it.
    pub async fn record(&self, state: LogHead) -> Result<SignableCheckpoint, SignError> {
        let checkpoint = state.checkpoint(&self.domain);
        let log = self.log(state.vault, state.log_epoch);
        let mut record = log.lock().await;
        if record.is_none() {
            *record = Some(self.stored_record(&checkpoint.origin)?);
        }
        let known = record.as_ref().expect("just read");
        let is_prefix = |size: u64, root: &Digest| self.is_prefix(&state, size, root);
        match may_sign(known.as_ref(), &checkpoint, is_prefix)? {
            Decision::Sign => {}
            Decision::SignAfterRecording => {
                let next = LastSignState::of(&checkpoint);
                #[cfg(feature = "failpoints")]
                fail::fail_point!("signer::record");
                self.make_durable(&next).await?;
                #[cfg(feature = "failpoints")]
                fail::fail_point!("signer::recorded");
                *record = Some(Some(next));
            }
            Decision::Wait => {
                let signed = known.as_ref().map_or(0, |known| known.size);
                return Err(SignError::Outdated { signed });
            }
            Decision::Contradiction => {
                error!(
                    origin = %checkpoint.origin, size = state.size,
                    "log conflicts with a checkpoint that this node signed; refusing to sign it"
                );
                self.divergences.fetch_add(1, Ordering::Relaxed);
                return Err(SignError::Contradiction);
            }
        }
        Ok(SignableCheckpoint { checkpoint })
    }

    /// Signs with the key of the log itself.
    pub fn sign_log(&self, state: &SignableCheckpoint) -> NoteSignature {
        self.key.sign_log(&state.checkpoint)
    }

    /// Cosigns a checkpoint under this node's name. The timestamp must be the start, in Unix seconds, of a ReadIndex
    /// round whose index this node had applied before it computed the log head.
    pub fn cosign(&self, state: &SignableCheckpoint, round_seconds: u64) -> NoteSignature {
        self.cosignatures.fetch_add(1, Ordering::Relaxed);
        self.key.cosign(&state.checkpoint, &self.node, round_seconds)
    }

    /// The node's Ed25519 public key.
    pub fn public_key(&self) -> [u8; 32] {
        self.key.public_key()
    }

    /// Number of cosigned checkpoints.
    pub fn cosignatures(&self) -> u64 {
        self.cosignatures.load(Ordering::Relaxed)
    }

    /// Number of detected divergences between two histories of one log, locally or between this node and a peer.
    pub fn divergences(&self) -> u64 {
        self.divergences.load(Ordering::Relaxed)
    }

    /// Counts a divergence between this node's log and another's.
    pub fn count_divergence(&self) {
        self.divergences.fetch_add(1, Ordering::Relaxed);
    }

    fn log(&self, vault: VaultRef, log_epoch: u64) -> Arc<SignStateCell> {
        let mut logs = self.logs.lock();
        if logs.len() >= LOGS_MAX {
            // Evict only unused entries: a second entry for a log that is in use would bypass its lock.
            logs.retain(|_, log| Arc::strong_count(log) > 1);
        }
        logs.entry((vault, log_epoch)).or_default().clone()
    }

    /// The last signed head for the origin, from the store.
    fn stored_record(&self, origin: &Origin) -> Result<Option<LastSignState>, ReadFault> {
        let found = self.reader.view().get(Family::Meta, &record_key(origin))?;
        let Some(bytes) = found else { return Ok(None) };
        let record = LastSignState::decode(&bytes)
            .map_err(|_| ReadFault::Corrupt { what: "last-signed record is malformed" })?;
        if record.origin != *origin {
            return Err(ReadFault::Corrupt {
                what: "last-signed record belongs to a different log",
            });
        }
        Ok(Some(record))
    }

    async fn make_durable(&self, record: &LastSignState) -> Result<(), SignError> {
        let (key, value) = (record_key(&record.origin), Some(record.encode()));
        // Safe to cancel: the record stays, and forbids only logs that this node did not compute.
        match persist(&self.shards, vec![RowWrite { family: Family::Meta, key, value }]).await {
            true => Ok(()),
            false => Err(SignError::Stopping),
        }
    }

    /// True if the first `size` blocks of the vault's log have the given Merkle root.
    fn is_prefix(&self, state: &LogHead, size: u64, root: &Digest) -> Result<bool, ReadFault> {
        match self.reader.consistency(state.vault, size, state.size) {
            Ok(path) => Ok(verify_consistency(size, root, state.size, &state.root, &path).is_ok()),
            Err(QueryError::Fault(fault)) => Err(fault),
            Err(
                QueryError::UnknownVault
                | QueryError::HeightUnavailable { .. }
                | QueryError::TooManyChanges { .. },
            ) => Err(ReadFault::Corrupt { what: "vault log is shorter than its recorded size" }),
        }
    }
}

fn record_key(origin: &Origin) -> Vec<u8> {
    format!("{RECORD_PREFIX}{origin}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_key_is_unique_per_origin() {
        let origin = |vault, log_epoch| Origin {
            domain: "a.ledger".into(),
            vault: VaultRef::new(1, vault),
            log_epoch,
        };
        assert_eq!(record_key(&origin(2, 0)), b"checkpoint/a.ledger/ns/1/vault/2/0");
        assert_ne!(record_key(&origin(2, 0)), record_key(&origin(2, 1)));
        assert_ne!(record_key(&origin(2, 0)), record_key(&origin(3, 0)));
    }
}
