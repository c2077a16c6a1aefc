//! Crash-safe deletion of a store that its cluster no longer needs, so that the data directory can be reused.
//!
//! Renaming the database is the commit point: after that, the next startup finishes the deletion. The caller must
//! ensure that no shard needs the store.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use ledger_types::StoreId;

use super::identity::{IDENTITY_FILE, KEY_FILE, lock};
use super::{DATABASE_DIRECTORY, OpenError, Store};

/// The database of a store that is being deleted.
const RETIRED_DIRECTORY: &str = "db.retired";

impl Store {
    /// Deletes the store in a directory, so that the next startup creates a new one. The store must have no replicas,
    /// and no process may have it open.
    pub fn retire(directory: &Path) -> Result<(), OpenError> {
        let _lock = lock(directory)?;
        delete(directory)
    }

    /// Deletes the corrupt store `id` with all its replicas, like [`Store::retire`]. Errors if the directory holds
    /// another store, or one that is not marked as corrupt.
    pub fn discard_corrupt(directory: &Path, id: StoreId) -> Result<(), OpenError> {
        let _lock = lock(directory)?;
        if Store::find_corrupt(directory)? != Some(id) {
            let (directory, detail) = (directory.to_owned(), "it is not the corrupt store");
            return Err(OpenError::Mismatch { directory, detail });
        }
        delete(directory)
    }
}

/// The caller must hold the directory's lock.
fn delete(directory: &Path) -> Result<(), OpenError> {
    let (database, retired) =
        (directory.join(DATABASE_DIRECTORY), directory.join(RETIRED_DIRECTORY));
    let renamed = fs::rename(&database, &retired).and_then(|()| File::open(directory)?.sync_all());
    renamed.map_err(|source| OpenError::file("rename", &database, source))?;
    finish(directory)
}

/// Finishes an interrupted deletion. The caller must hold the directory's lock.
pub(super) fn finish(directory: &Path) -> Result<(), OpenError> {
    let retired = directory.join(RETIRED_DIRECTORY);
    if !retired.exists() {
        return Ok(());
    }
    let gone = |removed: io::Result<()>| match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    let removed = gone(fs::remove_file(directory.join(IDENTITY_FILE)))
        .and_then(|()| gone(fs::remove_file(directory.join(KEY_FILE))))
        .and_then(|()| File::open(directory)?.sync_all())
        // Removed last: its presence marks the key and identity files as stale.
        .and_then(|()| fs::remove_dir_all(&retired))
        .and_then(|()| File::open(directory)?.sync_all());
    removed.map_err(|source| OpenError::file("delete", &retired, source))
}

#[cfg(test)]
mod tests {
    use super::super::StoreConfig;
    use super::*;

    #[test]
    fn retire_finishes_after_interruption_at_any_step() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let open = || Store::open(path, None, &StoreConfig::default()).expect("it opens");
        let identity = |store: &Store| (store.id(), store.node_key().0);
        let first = identity(&open());
        assert_eq!(identity(&open()), first, "nothing was retired");
        Store::retire(path).expect("nobody has it open");
        let second = identity(&open());
        assert!(second.0 != first.0 && second.1 != first.1);

        // Simulate a crash after the rename, and another after both files were removed.
        fs::rename(path.join(DATABASE_DIRECTORY), path.join(RETIRED_DIRECTORY)).expect("renamed");
        let third = identity(&open());
        assert!(third.0 != second.0 && third.1 != second.1);
        fs::rename(path.join(DATABASE_DIRECTORY), path.join(RETIRED_DIRECTORY)).expect("renamed");
        for file in [IDENTITY_FILE, KEY_FILE] {
            fs::remove_file(path.join(file)).expect("removed");
        }
        assert!(identity(&open()).0 != third.0);
        assert!(!path.join(RETIRED_DIRECTORY).exists());
    }

    #[test]
    fn retire_rejects_open_store() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = Store::open(directory.path(), None, &StoreConfig::default()).expect("it opens");
        assert!(matches!(Store::retire(directory.path()), Err(OpenError::Locked { .. })));
        drop(store);
    }
}
