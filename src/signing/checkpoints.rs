//! Cache of recent signed checkpoints, so that many requests can share one round of signatures.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_types::VaultRef;
use lru::LruCache;
use parking_lot::Mutex;

use super::signer::LogHead;

/// A signed checkpoint is served from the cache for this long.
pub const NOTE_AGE_MAX: Duration = Duration::from_secs(1);
/// Maximum number of cached checkpoints. When the cache is full, the oldest one is evicted.
const NOTES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not zero");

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
pub struct Checkpoints {
    notes: Mutex<LruCache<(VaultRef, u64), Arc<SignedCheckpoint>>>,
}

impl Default for Checkpoints {
    fn default() -> Checkpoints {
        Checkpoints { notes: Mutex::new(LruCache::new(NOTES_MAX)) }
    }
}

impl Checkpoints {
    /// The newest signed checkpoint of the vault's log, if it is recent enough to be served again.
    pub fn cached(&self, vault: VaultRef, log_epoch: u64) -> Option<Arc<SignedCheckpoint>> {
        let newest = self.notes.lock().peek(&(vault, log_epoch)).cloned()?;
        (newest.made.elapsed() < NOTE_AGE_MAX).then_some(newest)
    }

    /// Stores a checkpoint that was just signed.
    pub(super) fn add(&self, state: LogHead, note: Vec<u8>) -> Arc<SignedCheckpoint> {
        let signed = Arc::new(SignedCheckpoint { state, note, made: Instant::now() });
        self.notes.lock().put((state.vault, state.log_epoch), signed.clone());
        signed
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::Digest;

    use super::*;

    #[test]
    fn checkpoint_cache_evicts_oldest_even_if_unexpired() {
        let (checkpoints, max) = (Checkpoints::default(), NOTES_MAX.get());
        let vault = |number: usize| VaultRef::new(1, number as u64);
        for number in 0..=max {
            let head = LogHead { vault: vault(number), log_epoch: 1, size: 1, root: Digest::ZERO };
            checkpoints.add(head, Vec::new());
        }
        let notes = checkpoints.notes.lock();
        assert_eq!(notes.len(), max);
        assert!(!notes.contains(&(vault(0), 1)));
        assert!(notes.contains(&(vault(max), 1)));
    }
}
