//! Staging of an incoming snapshot: chunks are written in order, and the whole snapshot is verified at the end.
//!
//! A transfer can resume after a restart. Existing files are not trusted: every byte is checked against a digest before
//! use.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledger_proof::hash;
use ledger_shard_core::snapshot::SnapshotManifest;
use ledger_types::Digest;
use parking_lot::{MappedMutexGuard, MutexGuard};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use super::error::SnapshotError;
use super::files::{
    MANIFEST, digest_of, file_path, hash_prefix, read_manifest, remove_directory, sync_directory,
};
use super::store::{IncomingSnapshot, SnapshotStore};
use super::verify::verify;
use crate::fail_point;
use crate::threads::lower_thread_priority;

/// A snapshot that is being received. Every call does file I/O: do not use it on threads that must not block.
pub struct Staging {
    store: Arc<SnapshotStore>,
    directory: PathBuf,
    receiver: u64,
    manifest: SnapshotManifest,
    /// Bytes received of each file.
    present: Vec<u64>,
    open: Option<OpenFile>,
}

/// The file that is being written.
struct OpenFile {
    number: u32,
    file: File,
    /// Hash of the bytes written so far.
    hasher: Sha256,
}

impl std::fmt::Debug for Staging {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Staging({}, next {:?})", self.directory.display(), self.next())
    }
}

impl SnapshotStore {
    /// Starts to receive a snapshot, or resumes after a broken connection or a restart. Removes any other incoming
    /// snapshot of the shard and fences off its receiver. Returns an error if the snapshot belongs to another cluster,
    /// if the shard is installing one, or on an I/O failure.
    pub fn receive(
        self: &Arc<Self>,
        manifest: &SnapshotManifest,
    ) -> Result<Staging, SnapshotError> {
        if manifest.cluster != self.cluster {
            return Err(SnapshotError::OtherCluster { found: manifest.cluster });
        }
        let SnapshotManifest { shard, id, .. } = *manifest;
        let receiver = {
            let mut tables = self.tables.lock();
            if let Some(before) = tables.incoming.get(&shard) {
                if before.is_installing {
                    return Err(SnapshotError::Installing(shard));
                }
                if before.id != id {
                    remove_directory(&self.incoming_directory(before.id))?;
                    tables.incoming.remove(&shard);
                }
            }
            tables.receivers += 1;
            let receiver = tables.receivers;
            tables.incoming.insert(shard, IncomingSnapshot::new(id, receiver));
            receiver
        };
        let directory = self.incoming_directory(id);
        let encoded = manifest.encode();
        if read_manifest(&directory)?.is_none_or(|found| found != encoded) {
            remove_directory(&directory)?;
            fs::create_dir_all(&directory).map_err(SnapshotError::file("create", &directory))?;
            let path = directory.join(MANIFEST);
            fs::write(&path, &encoded).map_err(SnapshotError::file("write", &path))?;
        }
        let mut present = Vec::with_capacity(manifest.files.len());
        for (number, line) in (0..).zip(&manifest.files) {
            let found = fs::metadata(file_path(&directory, number)).map_or(0, |found| found.len());
            // The file is longer than expected: discard it.
            present.push(if found <= line.bytes { found } else { 0 });
        }
        let (store, manifest) = (self.clone(), manifest.clone());
        Ok(Staging { store, directory, receiver, manifest, present, open: None })
    }
}

impl Staging {
    /// The manifest of the snapshot.
    pub fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    /// Bytes received.
    pub fn bytes(&self) -> u64 {
        self.present.iter().sum()
    }

    /// The next file and offset to write; `None` when the snapshot is complete.
    pub fn next(&self) -> Option<(u32, u64)> {
        let mut lines = (0..).zip(self.manifest.files.iter().zip(&self.present));
        let missing = lines.find(|(_, (line, present))| **present < line.bytes)?;
        Some((missing.0, *missing.1.1))
    }

    /// Appends a chunk at exactly the position that [`Staging::next`] returns. Returns an error for any other position,
    /// if the chunk does not match its digest (SHA-256) or exceeds the file's length, or if another receiver has taken
    /// over. If the file is now complete but does not match the manifest, it is truncated and must be sent again.
    pub fn write(
        &mut self,
        file: u32,
        offset: u64,
        bytes: &[u8],
        digest: &Digest,
    ) -> Result<(), SnapshotError> {
        drop(self.incoming()?);
        if self.store.disk_space.is_locally_full() {
            return Err(SnapshotError::DiskFull);
        }
        let next = self.next();
        if next != Some((file, offset)) {
            return Err(SnapshotError::UnexpectedOffset { file, offset, next });
        }
        if hash::plain(bytes) != *digest {
            return Err(SnapshotError::ChunkDigest { file, offset });
        }
        let line = self.manifest.files[file as usize];
        if bytes.is_empty() || bytes.len() as u64 > line.bytes - offset {
            let (len, bytes) = (bytes.len(), line.bytes);
            return Err(SnapshotError::ChunkLength { file, offset, len, bytes });
        }
        self.append(file, offset, bytes)?;
        self.store.metrics.snapshot_bytes_in.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.present[file as usize] += bytes.len() as u64;
        if self.present[file as usize] < line.bytes {
            return Ok(());
        }
        let OpenFile { file: written, hasher, .. } = self.open.take().expect("it was written to");
        let path = file_path(&self.directory, file);
        written.sync_all().map_err(SnapshotError::file("sync", &path))?;
        if digest_of(hasher) != line.digest {
            self.empty(file)?;
            return Err(SnapshotError::FileDigest { file });
        }
        Ok(())
    }

    /// Syncs the files and fully verifies the snapshot: digests, rows, chains and roots. Blocking and CPU-intensive:
    /// takes about as long as reading and hashing everything twice. After a file digest error, only that file must be
    /// fetched again; after any other error, the whole snapshot is unusable.
    pub fn finish(mut self) -> Result<(), SnapshotError> {
        let begin = std::time::Instant::now();
        let (shard, index) = (self.manifest.shard, self.manifest.row.applied_index);
        // Verify on a separate thread, so that lowering its priority does not affect the caller.
        let checked = std::thread::scope(|scope| {
            let check = || {
                lower_thread_priority();
                self.check()
            };
            scope.spawn(check).join()
        });
        match checked.expect("verifying does not panic") {
            Ok(()) => {
                let ms = begin.elapsed().as_millis();
                tracing::debug!(shard = shard.0, index, ms, "verified snapshot");
                Ok(())
            }
            Err(error) => {
                self.store.metrics.snapshots_rejected.fetch_add(1, Ordering::Relaxed);
                warn!(shard = shard.0, index, %error, "rejected snapshot");
                Err(error)
            }
        }
    }

    fn check(&mut self) -> Result<(), SnapshotError> {
        drop(self.incoming()?);
        if let Some((file, offset)) = self.next() {
            return Err(SnapshotError::Incomplete { file, offset });
        }
        self.sync()?;
        match verify(&self.directory, &self.manifest) {
            Err(SnapshotError::FileDigest { file }) => {
                self.empty(file)?;
                return Err(SnapshotError::FileDigest { file });
            }
            other => other?,
        }
        fail_point!("snapshot::verify_done");
        self.incoming()?.is_verified = true;
        Ok(())
    }

    /// The shard's entry in the table of incoming snapshots. Returns an error if another receiver has taken over.
    fn incoming(&self) -> Result<MappedMutexGuard<'_, IncomingSnapshot>, SnapshotError> {
        let shard = self.manifest.shard;
        let line = MutexGuard::try_map(self.store.tables.lock(), |tables| {
            let incoming = tables.incoming.get_mut(&shard)?;
            (incoming.receiver == self.receiver && !incoming.is_installing).then_some(incoming)
        });
        line.map_err(|_| SnapshotError::Replaced(shard))
    }

    /// Files that were complete before a restart may not have been synced.
    fn sync(&self) -> Result<(), SnapshotError> {
        let files = (0..self.present.len()).map(|number| {
            file_path(&self.directory, u32::try_from(number).expect("files are limited"))
        });
        for path in files.chain([self.directory.join(MANIFEST)]) {
            let synced = File::open(&path).and_then(|file| file.sync_all());
            synced.map_err(SnapshotError::file("sync", &path))?;
        }
        sync_directory(&self.directory)?;
        // Syncs the entries of the directory itself and of those above it.
        let above = self.directory.ancestors().skip(1).take(3);
        above.into_iter().try_for_each(sync_directory)
    }

    fn append(&mut self, number: u32, offset: u64, bytes: &[u8]) -> Result<(), SnapshotError> {
        let path = file_path(&self.directory, number);
        let failed = |error| SnapshotError::file("write", &path)(error);
        let is_open = self.open.as_ref().is_some_and(|open| open.number == number);
        let open = match &mut self.open {
            Some(open) if is_open => open,
            other => {
                let file = OpenOptions::new().create(true).append(true).open(&path);
                let file = file.map_err(failed)?;
                file.set_len(offset).map_err(failed)?;
                // Rehash the bytes from before a restart; they are verified when the file is complete.
                let hasher = hash_prefix(&path, offset).map_err(failed)?;
                other.insert(OpenFile { number, file, hasher })
            }
        };
        if let Err(error) = open.file.write_all(bytes) {
            // It is unknown how much was written: when opened again, the file is continued at its actual length.
            self.open = None;
            return Err(failed(error));
        }
        open.hasher.update(bytes);
        Ok(())
    }

    fn empty(&mut self, number: u32) -> Result<(), SnapshotError> {
        self.open = None;
        self.present[number as usize] = 0;
        let path = file_path(&self.directory, number);
        let emptied = File::create(&path);
        emptied.map(drop).map_err(SnapshotError::file("empty", &path))
    }
}
