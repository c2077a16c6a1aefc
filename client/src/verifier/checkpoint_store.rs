//! Stores the newest verified checkpoint of each log.
//!
//! With a state directory, a checkpoint is synced to disk before the read that fetched it returns, and several
//! processes may share the directory. Updates are compare-and-swap: a checkpoint is replaced only by one that the
//! caller proved to extend exactly that checkpoint.

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ledger_proof::{
    Cosignature, CosignatureCache, Fork, KnownSigner, SignedNote, VerifiedCheckpoint, hash,
};
use ledger_types::{Digest, VaultRef};
use parking_lot::Mutex;

use crate::error::ClientError;
use crate::files::create_directories;
use crate::state_files::{lock_directory, read_bounded, state_error, write_atomically};

/// Maximum logs cached in memory. Beyond this, unused logs are evicted and later reloaded from disk.
const LOGS_MAX: usize = 16_384;
/// Maximum earlier verified log states kept in addition to the newest.
const HISTORY_MAX: usize = 64;
/// Maximum cached signed checkpoints per log. Concurrent readers of a log usually see the same one.
const NOTES_MAX: usize = 4;

fn same_log_state(left: &VerifiedCheckpoint, right: &VerifiedCheckpoint) -> bool {
    (&left.origin, left.size, left.root) == (&right.origin, right.size, right.root)
}

/// The result of storing a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoreOutcome {
    /// The checkpoint was stored, now or earlier.
    Yes,
    /// A concurrent read stored another checkpoint first, and consistency with that one has not been verified.
    Raced,
}

/// The stored checkpoints of all logs.
#[derive(Debug)]
pub(crate) struct CheckpointStore {
    directory: Option<PathBuf>,
    logs: Mutex<HashMap<String, Arc<LogMemory>>>,
}

/// The stored checkpoint state of one vault's log, across all log epochs.
#[derive(Debug)]
pub(crate) struct LogMemory {
    name: String,
    /// Reads hold this lock in shared mode. A read that lost a race retries in exclusive mode.
    pub(crate) gate: tokio::sync::RwLock<()>,
    file: Option<PathBuf>,
    /// Held while the newest checkpoint is replaced, so that `state` is never held across disk writes.
    replacing: Mutex<()>,
    state: Mutex<CheckpointHistory>,
    /// Signature verification cache for this log.
    pub(crate) notes: VerifiedNoteCache,
}

/// Caches the valid cosignatures of a log's most recent signed checkpoints.
#[derive(Debug, Default)]
pub(crate) struct VerifiedNoteCache {
    checked: Mutex<VecDeque<CheckedNote>>,
}

/// A verified signed note. Stored in full, because comparing a note costs far less than hashing it.
#[derive(Debug)]
struct CheckedNote {
    note: SignedNote,
    known: Vec<KnownSigner>,
    valid: Vec<Cosignature>,
}

impl CheckedNote {
    fn is_of(&self, note: &SignedNote, known: &[KnownSigner]) -> bool {
        self.note == *note && self.known == known
    }
}

impl CosignatureCache for VerifiedNoteCache {
    fn recall(&self, note: &SignedNote, known: &[KnownSigner]) -> Option<Vec<Cosignature>> {
        let checked = self.checked.lock();
        checked.iter().find(|one| one.is_of(note, known)).map(|one| one.valid.clone())
    }

    fn keep(&self, note: &SignedNote, known: &[KnownSigner], valid: &[Cosignature]) {
        let mut checked = self.checked.lock();
        if checked.iter().any(|one| one.is_of(note, known)) {
            return;
        }
        checked.truncate(NOTES_MAX - 1);
        let (note, known, valid) = (note.clone(), known.to_vec(), valid.to_vec());
        checked.push_front(CheckedNote { note, known, valid });
    }
}

#[derive(Debug, Default)]
struct CheckpointHistory {
    loaded: bool,
    known: Option<VerifiedCheckpoint>,
    /// Earlier states of the log; each was proved to be a prefix of the next.
    history: VecDeque<(u64, Digest)>,
}

impl CheckpointStore {
    /// Opens the directory, which is created if it is missing.
    pub(crate) fn open(directory: Option<&Path>) -> Result<CheckpointStore, ClientError> {
        if let Some(directory) = directory {
            create_directories(directory).map_err(|source| state_error(directory, source))?;
        }
        let directory = directory.map(Path::to_owned);
        Ok(CheckpointStore { directory, logs: Mutex::new(HashMap::new()) })
    }

    /// Returns the stored state of a vault's log. The key is the log's origin without the epoch, so that a new epoch is
    /// noticed instead of looking like an unknown log.
    pub(crate) fn log(&self, domain: &str, vault: VaultRef) -> Arc<LogMemory> {
        let name = log_name(domain, vault);
        let mut logs = self.logs.lock();
        if let Some(log) = logs.get(&name) {
            return log.clone();
        }
        if logs.len() >= LOGS_MAX {
            // Without a directory the memory is the only copy, so only logs that are also on disk are dropped.
            logs.retain(|_, log| log.file.is_none() || Arc::strong_count(log) > 1);
        }
        let stem = hash::plain(name.as_bytes());
        let file = self.directory.as_ref().map(|path| path.join(format!("{stem}.checkpoint")));
        let gate = tokio::sync::RwLock::new(());
        let state = Mutex::new(CheckpointHistory::default());
        let replacing = Mutex::new(());
        let notes = VerifiedNoteCache::default();
        let log = Arc::new(LogMemory { name: name.clone(), gate, file, replacing, state, notes });
        logs.insert(name, log.clone());
        log
    }

    /// Saves both signed checkpoints of a fork and returns the path. Without a directory they are not saved.
    pub(crate) fn keep_evidence(&self, fork: &Fork) -> Result<Option<PathBuf>, ClientError> {
        let Some(directory) = &self.directory else { return Ok(None) };
        let mut bytes = fork.known.note.clone();
        bytes.push(b'\n');
        bytes.extend_from_slice(&fork.offered.note);
        let path = directory.join(format!("{}.fork", hash::plain(&bytes)));
        write_atomically(&path, &bytes)?;
        Ok(Some(path))
    }
}

impl LogMemory {
    /// The newest checkpoint, from memory or disk.
    pub(crate) fn known(&self) -> Result<Option<VerifiedCheckpoint>, ClientError> {
        let mut state = self.state.lock();
        if !state.loaded {
            state.known = self.load()?;
            state.loaded = true;
        }
        Ok(state.known.clone())
    }

    /// True if [`LogMemory::remember`] may block on disk I/O.
    pub(crate) fn is_on_disk(&self) -> bool {
        self.file.is_some()
    }

    /// True if this state of the log was proved to be a prefix of the known one.
    pub(crate) fn is_ancestor(&self, size: u64, root: &Digest) -> bool {
        let state = self.state.lock();
        let newest = state.known.as_ref();
        let newest = newest.is_some_and(|known| (known.size, known.root) == (size, *root));
        newest || state.history.iter().any(|past| *past == (size, *root))
    }

    /// Stores `new`, which was proved to extend `base` (or is the first). Blocks on disk I/O if the log has grown and
    /// there is a state directory.
    pub(crate) fn remember(
        &self,
        base: Option<&VerifiedCheckpoint>,
        new: VerifiedCheckpoint,
    ) -> Result<StoreOutcome, ClientError> {
        let continues = |known: &Option<VerifiedCheckpoint>| match (known, base) {
            (None, None) => true,
            (Some(known), Some(base)) => same_log_state(known, base),
            _ => false,
        };
        let unchanged = |state: &CheckpointHistory| {
            state.known.as_ref().is_some_and(|known| same_log_state(known, &new))
        };
        if unchanged(&self.state.lock()) {
            return Ok(StoreOutcome::Yes);
        }
        let _replacing = self.replacing.lock();
        {
            let state = self.state.lock();
            if unchanged(&state) {
                return Ok(StoreOutcome::Yes);
            }
            if !continues(&state.known) {
                return Ok(StoreOutcome::Raced);
            }
        }
        if let Some(file) = &self.file {
            let _lock = lock_directory(file)?;
            let on_disk = self.load()?;
            let already = on_disk.as_ref().is_some_and(|disk| same_log_state(disk, &new));
            if !already && !continues(&on_disk) {
                let mut state = self.state.lock();
                state.loaded = true;
                state.known = on_disk;
                state.history.clear();
                return Ok(StoreOutcome::Raced);
            }
            if !already {
                write_atomically(file, &new.encode())?;
            }
        }
        let mut state = self.state.lock();
        state.loaded = true;
        if let Some(past) = state.known.replace(new) {
            if state.history.len() >= HISTORY_MAX {
                state.history.pop_front();
            }
            state.history.push_back((past.size, past.root));
        }
        Ok(StoreOutcome::Yes)
    }

    fn load(&self) -> Result<Option<VerifiedCheckpoint>, ClientError> {
        let Some(path) = &self.file else { return Ok(None) };
        let Some(bytes) = read_bounded(path)? else { return Ok(None) };
        let known = VerifiedCheckpoint::decode(&bytes).map_err(|error| error.to_string());
        let known =
            known.and_then(|known| match log_name(&known.origin.domain, known.origin.vault) {
                name if name == self.name => Ok(known),
                name => Err(format!("checkpoint belongs to a different log, {name}")),
            });
        known.map(Some).map_err(|what| ClientError::StateCorrupt { path: path.clone(), what })
    }
}

/// The origin of a vault's log without its epoch.
fn log_name(domain: &str, vault: VaultRef) -> String {
    format!("{domain}/ns/{}/vault/{}", vault.namespace, vault.vault)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ledger_proof::{NoteSignature, Origin};

    use super::*;

    const VAULT: VaultRef =
        VaultRef { namespace: ledger_types::NamespaceId(1), vault: ledger_types::VaultId(2) };

    fn known(size: u8) -> VerifiedCheckpoint {
        let origin = Origin { domain: "a".to_owned(), vault: VAULT, log_epoch: 0 };
        let root = Digest([size; 32]);
        VerifiedCheckpoint { origin, size: size.into(), root, note: vec![b'n', size] }
    }

    #[test]
    fn checkpoint_survives_restart_and_corruption_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let open = || CheckpointStore::open(Some(directory.path())).unwrap().log("a", VAULT);
        let first = open();
        assert_eq!(first.known().unwrap(), None);
        assert_eq!(first.remember(None, known(3)).unwrap(), StoreOutcome::Yes);
        assert_eq!(open().known().unwrap(), Some(known(3)));
        let store = CheckpointStore::open(Some(directory.path())).unwrap();
        let other = store.log("b", VAULT);
        assert_eq!(other.known().unwrap(), None);
        let file = open().file.clone().unwrap();
        fs::copy(&file, other.file.as_ref().unwrap()).unwrap();
        let moved = CheckpointStore::open(Some(directory.path())).unwrap().log("b", VAULT);
        assert!(matches!(moved.known(), Err(ClientError::StateCorrupt { .. })));
        fs::write(file, b"").unwrap();
        assert!(matches!(open().known(), Err(ClientError::StateCorrupt { .. })));
    }

    #[test]
    fn checkpoint_update_from_stale_base_is_rejected() {
        let log = CheckpointStore::open(None).unwrap().log("a", VAULT);
        log.remember(None, known(3)).unwrap();
        let base = known(3);
        assert_eq!(log.remember(Some(&base), known(5)).unwrap(), StoreOutcome::Yes);
        assert_eq!(log.remember(Some(&base), known(4)).unwrap(), StoreOutcome::Raced);
        assert_eq!(log.known().unwrap(), Some(known(5)));
        assert!(log.is_ancestor(3, &Digest([3; 32])) && log.is_ancestor(5, &Digest([5; 32])));
        assert!(!log.is_ancestor(4, &Digest([4; 32])) && !log.is_ancestor(3, &Digest([5; 32])));
    }

    #[test]
    fn note_memory_recalls_only_the_same_signatures_and_keys() {
        let note = |signature| {
            let (name, key_id, signature) = ("a".to_owned(), [0; 4], vec![signature]);
            let signatures = vec![NoteSignature { name, key_id, signature }];
            SignedNote { text: "text\n".to_owned(), signatures }
        };
        let signers = |key| [KnownSigner { name: "a".to_owned(), public_key: [key; 32] }];
        let (memory, valid) =
            (VerifiedNoteCache::default(), [Cosignature { public_key: [1; 32], time: 7 }]);
        memory.keep(&note(1), &signers(1), &valid);
        assert_eq!(memory.recall(&note(1), &signers(1)), Some(valid.to_vec()));
        assert_eq!(memory.recall(&note(2), &signers(1)), None);
        assert_eq!(memory.recall(&note(1), &signers(2)), None);
    }

    #[test]
    fn checkpoint_update_by_other_process_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let open = || CheckpointStore::open(Some(directory.path())).unwrap().log("a", VAULT);
        let (first, second) = (open(), open());
        assert_eq!((first.known().unwrap(), second.known().unwrap()), (None, None));
        assert_eq!(first.remember(None, known(3)).unwrap(), StoreOutcome::Yes);
        assert_eq!(second.remember(None, known(2)).unwrap(), StoreOutcome::Raced);
        assert_eq!(second.known().unwrap(), Some(known(3)));
        let base = known(3);
        assert_eq!(second.remember(Some(&base), known(7)).unwrap(), StoreOutcome::Yes);
        assert_eq!(first.remember(Some(&base), known(7)).unwrap(), StoreOutcome::Yes);
        assert_eq!(open().known().unwrap(), Some(known(7)));
    }

    #[test]
    fn fork_evidence_contains_both_notes() {
        let directory = tempfile::tempdir().unwrap();
        let store = CheckpointStore::open(Some(directory.path())).unwrap();
        let fork = Fork { known: known(3), offered: known(4), path_error: None };
        let path = store.keep_evidence(&fork).unwrap().unwrap();
        assert_eq!(fs::read(path).unwrap(), b"n\x03\nn\x04");
    }
}
