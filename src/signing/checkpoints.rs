//! Cache of recent signed checkpoints, so that many requests can share one round of signatures.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_types::VaultRef;
use parking_lot::Mutex;

use super::signer::LogHead;

/// A signed checkpoint is served from the cache for this long.
pub const NOTE_AGE_MAX: Duration = Duration::from_secs(1);
/// Cache size at which expired checkpoints are evicted.
const NOTES_MAX: usize = 4096;

/// A checkpoint and its signed form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignedCheckpoint {
    /// The signed log head.
    pub state: LogHead,
    /// The signed checkpoint as a C2SP signed note.
    pub note: Vec<u8>,
    made: Instant,
}

/// The newest signed checkpoint of each log.
#[derive(Default)]
pub struct Checkpoints {
    notes: Mutex<HashMap<(VaultRef, u64), Arc<SignedCheckpoint>>>,
}

impl Checkpoints {
    /// The newest signed checkpoint of the vault's log, if it is recent enough to be served again.
    pub fn cached(&self, vault: VaultRef, log_epoch: u64) -> Option<Arc<SignedCheckpoint>> {
        let newest = self.notes.lock().get(&(vault, log_epoch)).cloned()?;
        (newest.made.elapsed() < NOTE_AGE_MAX).then_some(newest)
    }

    /// Stores a checkpoint that was just signed.
    pub(super) fn add(&self, state: LogHead, note: Vec<u8>) -> Arc<SignedCheckpoint> {
        let signed = Arc::new(SignedCheckpoint { state, note, made: Instant::now() });
        let mut notes = self.notes.lock();
        if notes.len() >= NOTES_MAX {
            notes.retain(|_, note| note.made.elapsed() < NOTE_AGE_MAX);
        }
        notes.insert((state.vault, state.log_epoch), signed.clone());
        signed
    }
}
