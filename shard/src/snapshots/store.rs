//! Registry of the snapshots on disk: outgoing ones, and at most one incoming snapshot per shard.
//!
//! A released snapshot is never served, and only the latest receiver of a shard's snapshot may write.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledger_shard_core::effects::CreateSnapshot;
use ledger_shard_core::rows::{ShardRow, shard_row_key};
use ledger_shard_core::snapshot::{SnapshotId, SnapshotManifest};
use ledger_shard_core::view::{Family, StateView as _};
use ledger_types::{ClusterId, ShardId};
use parking_lot::Mutex;

use super::create::{SnapshotTarget, create_snapshot};
use super::error::SnapshotError;
use super::files::{
    DIRECTORY, FILE_TARGET_BYTES, IN, OUT, file_path, incoming_directory, read_manifest,
    remove_directory,
};
use crate::disk_space_tracker::DiskSpaceTracker;
use crate::metrics::Metrics;
use crate::reads::StoreView;
use crate::store::Store;

/// Maximum number of bytes that [`SnapshotStore::read_chunk`] returns.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// The snapshots in a data directory. Usable from any thread, though calls access the disk.
pub struct SnapshotStore {
    data: PathBuf,
    pub(super) cluster: ClusterId,
    pub(super) metrics: Arc<Metrics>,
    pub(super) disk_space: Arc<DiskSpaceTracker>,
    pub(super) tables: Mutex<Tables>,
}

#[derive(Default)]
pub(super) struct Tables {
    outgoing: HashMap<SnapshotId, OutgoingSnapshot>,
    pub(super) incoming: HashMap<ShardId, IncomingSnapshot>,
    pub(super) receivers: u64,
}

/// A snapshot created on this node.
struct OutgoingSnapshot {
    shard: ShardId,
    file_bytes: Vec<u64>,
}

/// The snapshot that a shard is receiving.
pub(super) struct IncomingSnapshot {
    pub(super) id: SnapshotId,
    /// Number of the latest receiver; only that one may write.
    pub(super) receiver: u64,
    /// True if the snapshot was fully verified since the process started.
    pub(super) is_verified: bool,
    pub(super) is_installing: bool,
}

impl IncomingSnapshot {
    pub(super) fn new(id: SnapshotId, receiver: u64) -> IncomingSnapshot {
        IncomingSnapshot { id, receiver, is_verified: false, is_installing: false }
    }
}

impl std::fmt::Debug for SnapshotStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SnapshotStore({})", self.data.display())
    }
}

impl SnapshotStore {
    /// Opens the snapshots of a data directory. Outgoing snapshots are removed, because no receiver uses IDs from
    /// before the restart; incoming ones can be resumed.
    pub(crate) fn open(
        data: &Path,
        cluster: ClusterId,
        metrics: Arc<Metrics>,
        disk_space: Arc<DiskSpaceTracker>,
    ) -> Result<Arc<SnapshotStore>, SnapshotError> {
        remove_directory(&data.join(DIRECTORY).join(OUT))?;
        let tables = Tables { incoming: find_incoming(data)?, ..Tables::default() };
        let (data, tables) = (data.to_owned(), Mutex::new(tables));
        Ok(Arc::new(SnapshotStore { data, cluster, metrics, disk_space, tables }))
    }

    /// Removes received snapshots that are not newer than the shard's state. They remain if the process exits between
    /// the last step of an installation and the removal of its files. Called before anything is received. Returns an
    /// error if files cannot be removed.
    pub(crate) fn remove_outdated(&self, store: &Store) -> Result<(), SnapshotError> {
        let view = StoreView::live(store);
        let mut tables = self.tables.lock();
        let received: Vec<(ShardId, SnapshotId)> =
            tables.incoming.iter().map(|(shard, one)| (*shard, one.id)).collect();
        for (shard, id) in received {
            // A shard without a readable row needs the received snapshot.
            let row = view.get(Family::Vaults, &shard_row_key(shard)).ok().flatten();
            let Some(row) = row.and_then(|row| ShardRow::decode(&row).ok()) else { continue };
            let applied = row.applied_index;
            let directory = self.incoming_directory(id);
            let manifest = read_manifest(&directory)?;
            let manifest = manifest.and_then(|bytes| SnapshotManifest::decode(&bytes).ok());
            if manifest.is_none_or(|manifest| manifest.row.applied_index <= applied) {
                remove_directory(&directory)?;
                tables.incoming.remove(&shard);
            }
        }
        Ok(())
    }

    /// Reads up to `max_bytes` (at most 4 MiB) from a file of an outgoing snapshot; empty at the end of the file.
    /// Returns an error if there is no such snapshot or file, if `offset` is beyond the file's end, or if the read
    /// fails.
    pub fn read_chunk(
        &self,
        id: SnapshotId,
        file: u32,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Vec<u8>, SnapshotError> {
        let bytes = {
            let tables = self.tables.lock();
            let outgoing = tables.outgoing.get(&id).ok_or(SnapshotError::Unknown(id))?;
            let bytes = outgoing.file_bytes.get(file as usize).copied();
            bytes.ok_or(SnapshotError::UnknownFile { id, file })?
        };
        let left = bytes.checked_sub(offset);
        let left = left.ok_or(SnapshotError::BeyondEnd { file, offset, bytes })?;
        let len = left.min(max_bytes.min(CHUNK_BYTES_MAX) as u64);
        let mut chunk = vec![0; usize::try_from(len).expect("a chunk is small")];
        let path = file_path(&self.outgoing_directory(id), file);
        let read = File::open(&path).and_then(|open| open.read_exact_at(&mut chunk, offset));
        if let Err(error) = read {
            // The snapshot was released between the check and the read.
            return match self.outgoing(id) {
                None => Err(SnapshotError::Unknown(id)),
                Some(_) => Err(SnapshotError::file("read", &path)(error)),
            };
        }
        self.metrics.snapshot_bytes_out.fetch_add(len, Ordering::Relaxed);
        Ok(chunk)
    }

    /// The shard of an outgoing snapshot that has not been released.
    pub fn outgoing(&self, id: SnapshotId) -> Option<ShardId> {
        self.tables.lock().outgoing.get(&id).map(|one| one.shard)
    }

    /// Creates a snapshot and keeps it until it is released.
    pub(super) fn create(
        &self,
        store: &Store,
        wanted: &CreateSnapshot,
        stop: &std::sync::atomic::AtomicBool,
    ) -> Result<SnapshotManifest, SnapshotError> {
        let id = SnapshotId(rand::random());
        let (cluster, directory) = (self.cluster, self.outgoing_directory(id));
        let target =
            SnapshotTarget { id, cluster, directory, file_target_bytes: FILE_TARGET_BYTES };
        match create_snapshot(store, wanted, &target, stop, &self.disk_space) {
            Ok(manifest) => {
                self.keep(&manifest);
                Ok(manifest)
            }
            Err(error) => {
                // Ignore a cleanup failure, and return the original error.
                let _ = remove_directory(&target.directory);
                Err(error)
            }
        }
    }

    /// Registers a created snapshot for reading.
    pub(super) fn keep(&self, manifest: &SnapshotManifest) {
        let file_bytes = manifest.files.iter().map(|file| file.bytes).collect();
        let outgoing = OutgoingSnapshot { shard: manifest.shard, file_bytes };
        self.tables.lock().outgoing.insert(manifest.id, outgoing);
    }

    /// Stops serving an outgoing snapshot; the caller removes the returned directory.
    pub(super) fn release(&self, id: SnapshotId) -> Option<PathBuf> {
        let outgoing = self.tables.lock().outgoing.remove(&id);
        outgoing.map(|_| self.outgoing_directory(id))
    }

    /// Drops an incoming snapshot; the caller removes the returned directory. Does nothing if the snapshot was
    /// superseded or is being installed.
    pub(super) fn discard(&self, shard: ShardId, id: SnapshotId) -> Option<PathBuf> {
        let mut tables = self.tables.lock();
        let is_it = |one: &&IncomingSnapshot| one.id == id && !one.is_installing;
        tables.incoming.get(&shard).filter(is_it)?;
        tables.incoming.remove(&shard);
        Some(self.incoming_directory(id))
    }

    /// Drops every snapshot of a shard whose local replica has stopped; the caller removes the returned directories.
    pub(super) fn remove_shard(&self, shard: ShardId) -> Vec<PathBuf> {
        let mut tables = self.tables.lock();
        let outgoing = tables.outgoing.extract_if(|_, one| one.shard == shard);
        let mut paths: Vec<PathBuf> = outgoing.map(|(id, _)| self.outgoing_directory(id)).collect();
        let incoming = tables.incoming.remove(&shard);
        paths.extend(incoming.map(|one| self.incoming_directory(one.id)));
        paths
    }

    /// Locks this snapshot against replacement and writes. Returns an error if it was not verified.
    pub(super) fn begin_install(&self, manifest: &SnapshotManifest) -> Result<(), SnapshotError> {
        let mut tables = self.tables.lock();
        let incoming = tables.incoming.get_mut(&manifest.shard);
        match incoming.filter(|one| one.id == manifest.id && one.is_verified) {
            Some(incoming) => {
                incoming.is_installing = true;
                Ok(())
            }
            None => Err(SnapshotError::NotVerified(manifest.id)),
        }
    }

    /// Records that a snapshot is installed; the caller removes the returned directory.
    pub(super) fn end_install(&self, shard: ShardId, id: SnapshotId) -> PathBuf {
        self.tables.lock().incoming.remove(&shard);
        self.incoming_directory(id)
    }

    pub(super) fn outgoing_directory(&self, id: SnapshotId) -> PathBuf {
        self.data.join(DIRECTORY).join(OUT).join(id.to_string())
    }

    pub(super) fn incoming_directory(&self, id: SnapshotId) -> PathBuf {
        incoming_directory(&self.data, id)
    }
}

/// Removes a shard's incoming snapshot during startup.
pub(crate) fn remove_received(data: &Path, shard: ShardId) -> Result<(), SnapshotError> {
    match find_incoming(data)?.get(&shard) {
        Some(incoming) => remove_directory(&incoming_directory(data, incoming.id)),
        None => Ok(()),
    }
}

/// The snapshots that were being received; those without a complete manifest are removed.
fn find_incoming(data: &Path) -> Result<HashMap<ShardId, IncomingSnapshot>, SnapshotError> {
    let directory = data.join(DIRECTORY).join(IN);
    fs::create_dir_all(&directory).map_err(SnapshotError::file("create", &directory))?;
    let mut found = HashMap::new();
    let listed = fs::read_dir(&directory).map_err(SnapshotError::file("list", &directory))?;
    for entry in listed {
        let path = entry.map_err(SnapshotError::file("list", &directory))?.path();
        if !path.is_dir() {
            // Skip directory entries that are not snapshots.
            continue;
        }
        let manifest = read_manifest(&path)?;
        let manifest = manifest.and_then(|bytes| SnapshotManifest::decode(&bytes).ok());
        match manifest.filter(|one| incoming_directory(data, one.id) == path) {
            Some(manifest) if !found.contains_key(&manifest.shard) => {
                found.insert(manifest.shard, IncomingSnapshot::new(manifest.id, 0));
            }
            _ => remove_directory(&path)?,
        }
    }
    Ok(found)
}
