//! The corruption marker: a durable record that RocksDB has reported corruption in this store.
//!
//! A marked store runs without compactions, because one that reads a corrupt block makes RocksDB reject all writes. The
//! node replaces the store once its shards have a healthy quorum without it (decision 0075).
//!
//! The marker is a file in the database directory, not a row: it must be writable when the database is not, and it
//! disappears atomically with the database.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use ledger_shard_core::view::Family;
use ledger_types::StoreId;
use tracing::{error, warn};

use super::error::{OpenError, StoreError};
use super::{DATABASE_DIRECTORY, Store, identity};

const MARKER_FILE: &str = "CORRUPT";

/// The persistent marker that records that a database is corrupt.
pub(super) struct CorruptionMarker {
    database: PathBuf,
    /// The first corruption error, once there is one.
    detail: OnceLock<String>,
}

impl CorruptionMarker {
    /// Reads the marker in a database directory, which need not exist.
    pub(super) fn load(database: &Path) -> Result<CorruptionMarker, OpenError> {
        let path = database.join(MARKER_FILE);
        let detail = match fs::read(&path) {
            // A crash or a full disk may have left the file empty.
            Ok(bytes) if bytes.is_empty() => OnceLock::from("unknown corruption".to_owned()),
            Ok(bytes) => OnceLock::from(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound => OnceLock::new(),
            Err(error) => return Err(OpenError::file("read", &path, error)),
        };
        Ok(CorruptionMarker { database: database.to_owned(), detail })
    }

    pub(super) fn is_set(&self) -> bool {
        self.detail.get().is_some()
    }

    /// Sets the marker if the error is corruption. Returns true if this call set it. Concurrent callers wait until the
    /// file is written, since they may abort the process next.
    pub(super) fn record(&self, error: &StoreError) -> bool {
        let mut is_first = false;
        if !error.is_transient() {
            self.detail.get_or_init(|| {
                is_first = true;
                error!(%error, "store is corrupt; disabling compactions until it is replaced");
                if let Err(error) = self.persist(&error.detail) {
                    error!(%error, "failed to write the corruption marker");
                }
                error.detail.clone()
            });
        }
        is_first
    }

    fn persist(&self, detail: &str) -> io::Result<()> {
        let mut file = File::create(self.database.join(MARKER_FILE))?;
        file.write_all(detail.as_bytes())?;
        file.sync_all()?;
        File::open(&self.database)?.sync_all()
    }
}

impl Store {
    /// RocksDB's message for the corruption that marked this store, in this process or an earlier one; `None` if the
    /// store is not known to be corrupt.
    pub fn corruption(&self) -> Option<&str> {
        self.marker.detail.get().map(String::as_str)
    }

    /// The ID of the store in a data directory if it is marked as corrupt. Does not open the database.
    pub fn find_corrupt(directory: &Path) -> Result<Option<StoreId>, OpenError> {
        match CorruptionMarker::load(&directory.join(DATABASE_DIRECTORY))?.is_set() {
            true => identity::read(directory),
            false => Ok(None),
        }
    }

    /// Classifies a RocksDB error, and marks the store if it is corruption. Every error of the open database passes
    /// through here.
    pub(crate) fn classify(&self, doing: &'static str, error: rocksdb::Error) -> StoreError {
        let error = StoreError::classify(doing, error);
        if self.marker.record(&error) {
            self.disable_compactions();
        }
        error
    }

    fn disable_compactions(&self) {
        for family in Family::ALL {
            let options = [("disable_auto_compactions", "true")];
            if let Err(error) = self.db.set_options_cf(self.family(family), &options) {
                warn!(%error, family = family.name(), "failed to disable compactions");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ledger_shard_core::view::RowWrite;
    use rocksdb::WaitForCompactOptions;
    use tempfile::TempDir;

    use super::super::StoreConfig;
    use super::*;
    use crate::reads::scan;
    use crate::tests::corruption::flip_first_blocks;
    use crate::tests::{new_store, open_store};

    const FAMILY: Family = Family::Latest;
    /// Enough level-0 files to trigger a compaction and a write stall.
    const FILES: u8 = 40;

    /// Writes an SST file that overlaps all earlier ones.
    fn write_file(store: &Store, version: u8) -> Result<(), StoreError> {
        let value: Vec<u8> = (version..=255).collect();
        let row = |key| RowWrite { family: FAMILY, key: vec![key], value: Some(value.clone()) };
        store.write(&[row(1), row(2)])?;
        store.flush(&[FAMILY])
    }

    /// Writes SST files and waits for the compactions that they trigger.
    fn write_files(store: &Store) -> Result<(), StoreError> {
        for version in 0..FILES {
            write_file(store, version)?;
            // The result is the background error, which the next write must report.
            let _ = store.db.wait_for_compact(&WaitForCompactOptions::default());
        }
        Ok(())
    }

    /// A closed store with a corrupt block that nothing has read yet.
    fn with_corrupt_block() -> TempDir {
        let (directory, store) = new_store();
        write_file(&store, 0).unwrap();
        drop(store);
        flip_first_blocks(directory.path(), FAMILY);
        directory
    }

    #[test]
    fn read_of_corrupt_block_marks_store_and_keeps_it_writable() {
        let directory = with_corrupt_block();
        let store = open_store(directory.path());
        assert_eq!(store.corruption(), None);
        assert_eq!(Store::find_corrupt(directory.path()).unwrap(), None);
        let mut served = |_: &[u8], _: &[u8]| panic!("served a row of a corrupt block");
        let error = scan(&store, FAMILY, &[0][..]..&[9][..], &mut served).unwrap_err();
        assert!(!error.is_transient(), "{error}");
        assert_eq!(store.corruption(), Some(error.detail.as_str()));
        assert_eq!(Store::find_corrupt(directory.path()).unwrap(), Some(store.id()));
        write_files(&store).unwrap();
    }

    #[test]
    fn failed_compaction_marks_store_and_does_not_recur_after_restart() {
        let directory = with_corrupt_block();
        let store = open_store(directory.path());
        let error = write_files(&store).unwrap_err();
        assert!(!error.is_transient(), "{error}");
        drop(store);
        let store = open_store(directory.path());
        assert_eq!(store.corruption(), Some(error.detail.as_str()));
        write_files(&store).unwrap();
    }

    #[test]
    fn unopenable_store_is_marked_and_can_be_discarded() {
        let (directory, store) = new_store();
        let (path, id) = (directory.path(), store.id());
        write_file(&store, 0).unwrap();
        drop(store);
        assert!(matches!(Store::discard_corrupt(path, id), Err(OpenError::Mismatch { .. })));
        for file in fs::read_dir(path.join(DATABASE_DIRECTORY)).unwrap() {
            let file = file.unwrap().path();
            if file.extension().is_some_and(|extension| extension == "sst") {
                fs::write(file, b"truncated").unwrap();
            }
        }
        Store::open(path, None, &StoreConfig::default()).unwrap_err();
        assert_eq!(Store::find_corrupt(path).unwrap(), Some(id));
        let other = Store::discard_corrupt(path, StoreId([7; 16]));
        assert!(matches!(other, Err(OpenError::Mismatch { .. })));
        Store::discard_corrupt(path, id).unwrap();
        let store = open_store(path);
        assert!(store.id() != id && store.corruption().is_none());
    }

    #[test]
    fn io_error_does_not_mark_store() {
        let (directory, store) = new_store();
        // Only the error's kind counts, not its text.
        let listed = rocksdb::DB::list_cf(&rocksdb::Options::default(), "/dev/null/Corruption");
        let error = listed.unwrap_err();
        assert!(store.classify("read", error).is_transient());
        assert_eq!(store.corruption(), None);
        assert_eq!(Store::find_corrupt(directory.path()).unwrap(), None);
    }
}
