//! File layout of vault snapshots: naming, atomic creation, pruning and disk space checks.
//!
//! The manifest is the commit point: a snapshot exists once its manifest does, and the data file is renamed into place
//! before that. Files whose names do not match the pattern are never touched.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use ledger_client::files::{AtomicFile, IfExists, PART_SUFFIX, create_directories};
use ledger_client::{Measure, MeasuredWriter, VaultSnapshotManifest};
use ledger_shard::DiskSpace;
use ledger_types::VaultRef;
use parking_lot::Mutex;

use super::{KEPT_PER_VAULT, VaultSnapshotError};

const DIRECTORY: &str = "vault-snapshots";
/// Suffix of a snapshot.
const LINES: &str = ".jsonl";
/// Bytes written between two fsyncs. Bounds the dirty data that can delay an fsync of the write-ahead log.
const SYNC_BYTES: u64 = 8 << 20;
const BUFFER_BYTES: usize = 256 << 10;
/// Upper bound for the space that snapshots must leave free, in bytes.
const RESERVE_BYTES_MAX: u64 = 4 << 30;

/// Bytes that must stay free on a disk of this size: a tenth, at most 4 GiB.
pub(super) fn reserve_bytes(total: u64) -> u64 {
    (total / 10).min(RESERVE_BYTES_MAX)
}

#[derive(Debug)]
pub(super) struct Files {
    root: PathBuf,
    /// Maps the disk's size to the space that must stay free.
    reserve: fn(u64) -> u64,
    /// Locked while snapshots are published or removed, never while one is written.
    publish_lock: Mutex<()>,
}

type Outcome<T> = Result<T, VaultSnapshotError>;

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> VaultSnapshotError {
    let path = path.to_owned();
    move |source| VaultSnapshotError::File { doing, path, source }
}

impl Files {
    pub(super) fn new(data: &Path, reserve: fn(u64) -> u64) -> Files {
        // Operators see the paths, and have a different working directory.
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        Files { root: data.join(DIRECTORY), reserve, publish_lock: Mutex::new(()) }
    }

    fn folder(&self, vault: VaultRef) -> PathBuf {
        self.root.join(format!("{}-{}", vault.namespace, vault.vault))
    }

    /// The path of the snapshot at this height, if there is one.
    pub(super) fn path(&self, vault: VaultRef, height: u64) -> PathBuf {
        self.folder(vault).join(file_name(vault, height))
    }

    /// Starts writing a snapshot file. Errors if the disk is too full.
    pub(super) fn grow<'a>(
        &'a self,
        vault: VaultRef,
        height: u64,
        go_on: &'a dyn Fn() -> bool,
    ) -> Outcome<SnapshotWriter<'a>> {
        let folder = self.folder(vault);
        create_directories(&folder).map_err(failed("create", &folder))?;
        self.check_disk_space()?;
        let path = self.path(vault, height);
        let file = AtomicFile::create(&path, IfExists::Replace).map_err(failed("create", &path))?;
        let out = BufWriter::with_capacity(BUFFER_BYTES, MeasuredWriter::new(file));
        Ok(SnapshotWriter { out, path, vault, synced: 0, files: self, go_on })
    }

    fn check_disk_space(&self) -> Outcome<()> {
        let space =
            DiskSpace::of(&self.root).map_err(failed("measure the free space of", &self.root))?;
        let (free, min) = (space.free_bytes, (self.reserve)(space.total_bytes));
        if free < min { Err(VaultSnapshotError::DiskSpace { free, min }) } else { Ok(()) }
    }

    /// Converts a write error, with a distinct error for a full disk.
    fn write_failed(&self, path: &Path, error: io::Error) -> VaultSnapshotError {
        let is_full = error.kind() == io::ErrorKind::StorageFull;
        match self.check_disk_space() {
            Err(full @ VaultSnapshotError::DiskSpace { .. }) if is_full => full,
            _ => failed("write", path)(error),
        }
    }

    /// Renames a written file into place and adds its manifest, unless `is_wanted` fails, then prunes the vault's old
    /// snapshots. A concurrent removal of the vault's files happens either before `is_wanted` is called or after this
    /// returns.
    pub(super) fn publish(
        &self,
        written: FinishedSnapshot,
        manifest: &VaultSnapshotManifest,
        is_wanted: &dyn Fn() -> Outcome<()>,
    ) -> Outcome<()> {
        let FinishedSnapshot { file, path, vault, .. } = written;
        let manifest_path = VaultSnapshotManifest::path(&path);
        let made = AtomicFile::create(&manifest_path, IfExists::Replace).and_then(|mut file| {
            file.write_all(manifest.to_json().as_bytes())?;
            file.as_file().sync_all()?;
            Ok(file)
        });
        // The vault's directory may have been removed meanwhile.
        let is_alone = self.publish_lock.lock();
        is_wanted()?;
        let made = made.map_err(|error| self.write_failed(&manifest_path, error))?;
        file.commit().map_err(failed("commit", &path))?;
        if let Err(error) = made.commit() {
            // Without a manifest, the file does not count as a snapshot.
            let _ = fs::remove_file(&path);
            return Err(failed("commit", &manifest_path)(error));
        }
        let folder = self.folder(vault);
        prune(&folder, vault).map_err(failed("remove old snapshots in", &folder))?;
        drop(is_alone);
        Ok(())
    }

    /// Removes incomplete snapshots, and returns the number of files.
    pub(super) fn remove_leftovers(&self) -> io::Result<usize> {
        let _alone = self.publish_lock.lock();
        let mut count = 0;
        for (vault, folder) in self.vaults()? {
            for path in leftovers(&folder, vault)? {
                fs::remove_file(path)?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Removes all snapshot files of the given vaults, and returns the vaults that had any.
    pub(super) fn remove_vaults(
        &self,
        is_to_go: &dyn Fn(VaultRef) -> bool,
    ) -> io::Result<Vec<VaultRef>> {
        let _alone = self.publish_lock.lock();
        let mut removed = Vec::new();
        for (vault, folder) in self.vaults()? {
            if is_to_go(vault) {
                fs::remove_dir_all(folder)?;
                removed.push(vault);
            }
        }
        if !removed.is_empty() {
            File::open(&self.root)?.sync_all()?;
        }
        Ok(removed)
    }

    /// Lists the vaults that have a snapshot directory, each with the directory's path.
    fn vaults(&self) -> io::Result<Vec<(VaultRef, PathBuf)>> {
        let named = |path: PathBuf| {
            let (namespace, vault) = path.file_name()?.to_str()?.split_once('-')?;
            let vault = VaultRef::new(namespace.parse().ok()?, vault.parse().ok()?);
            Some((vault, path))
        };
        Ok(entries(&self.root)?.into_iter().filter_map(named).collect())
    }
}

pub(super) struct SnapshotWriter<'a> {
    out: BufWriter<MeasuredWriter<AtomicFile>>,
    path: PathBuf,
    vault: VaultRef,
    synced: u64,
    files: &'a Files,
    go_on: &'a dyn Fn() -> bool,
}

/// A complete, synced snapshot file that has not been renamed into place yet.
#[derive(Debug)]
pub(super) struct FinishedSnapshot {
    file: AtomicFile,
    path: PathBuf,
    vault: VaultRef,
    measure: Measure,
}

impl FinishedSnapshot {
    /// The file's length and digest.
    pub(super) fn measure(&self) -> Measure {
        self.measure.clone()
    }
}

impl SnapshotWriter<'_> {
    /// Writes a page of items. Errors if the caller cancelled the snapshot, or the disk is too full.
    pub(super) fn page(
        &mut self,
        write: impl FnOnce(&mut BufWriter<MeasuredWriter<AtomicFile>>) -> io::Result<()>,
    ) -> Outcome<()> {
        #[cfg(feature = "failpoints")]
        fail::fail_point!("vault_snapshot::page");
        if !(self.go_on)() {
            return Err(VaultSnapshotError::Stopped);
        }
        self.wrote(write)?;
        if self.out.get_ref().measure().bytes() - self.synced >= SYNC_BYTES {
            self.wrote(|out| {
                out.flush()?;
                out.get_ref().get_ref().as_file().sync_data()
            })?;
            self.synced = self.out.get_ref().measure().bytes();
            self.files.check_disk_space()?;
        }
        Ok(())
    }

    fn wrote(
        &mut self,
        write: impl FnOnce(&mut BufWriter<MeasuredWriter<AtomicFile>>) -> io::Result<()>,
    ) -> Outcome<()> {
        write(&mut self.out).map_err(|error| self.files.write_failed(&self.path, error))
    }

    /// Flushes and syncs the file.
    pub(super) fn finish(mut self) -> Outcome<FinishedSnapshot> {
        self.wrote(|out| {
            out.flush()?;
            out.get_ref().get_ref().as_file().sync_all()
        })?;
        let measure = self.out.get_ref().measure().clone();
        let file = self.out.into_parts().0.into_inner();
        Ok(FinishedSnapshot { file, path: self.path, vault: self.vault, measure })
    }
}

fn file_name(vault: VaultRef, height: u64) -> String {
    format!("vault-{}-{}-height-{height}{LINES}", vault.namespace, vault.vault)
}

/// The height in a snapshot's file name.
fn height_of(vault: VaultRef, name: &str) -> Option<u64> {
    let height = name.strip_suffix(LINES)?.rsplit_once("-height-")?.1.parse().ok()?;
    (file_name(vault, height) == name).then_some(height)
}

/// The entries of a directory; none if it does not exist.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed?.map(|entry| entry.map(|entry| entry.path())).collect(),
    }
}

/// Lists a vault's snapshot files by height, each with a flag that is true if its manifest exists.
fn list_snapshots(folder: &Path, vault: VaultRef) -> io::Result<BTreeMap<u64, (PathBuf, bool)>> {
    let mut found = BTreeMap::new();
    for path in entries(folder)? {
        let name = path.file_name().and_then(|name| name.to_str());
        if let Some(height) = name.and_then(|name| height_of(vault, name)) {
            let is_whole = VaultSnapshotManifest::path(&path).exists();
            found.insert(height, (path, is_whole));
        }
    }
    Ok(found)
}

/// Files that are not part of a complete snapshot.
fn leftovers(folder: &Path, vault: VaultRef) -> io::Result<Vec<PathBuf>> {
    let snapshots = list_snapshots(folder, vault)?;
    let mut found: Vec<PathBuf> = snapshots
        .values()
        .filter(|(_, is_whole)| !is_whole)
        .map(|(path, _)| path.clone())
        .collect();
    for path in entries(folder)? {
        let is_part = path.to_str().is_some_and(|path| path.ends_with(PART_SUFFIX));
        // A manifest without its file: the removal was interrupted.
        let is_manifest = path.extension().is_some_and(|kind| kind == "manifest");
        if is_part || (is_manifest && !path.with_extension("").exists()) {
            found.push(path);
        }
    }
    Ok(found)
}

/// Removes all but the newest snapshots of a vault.
fn prune(folder: &Path, vault: VaultRef) -> io::Result<()> {
    let snapshots = list_snapshots(folder, vault)?;
    for (path, _) in snapshots.into_values().rev().skip(KEPT_PER_VAULT) {
        // Remove the manifest first, so that after a crash the file does not count as a snapshot.
        let manifest = VaultSnapshotManifest::path(&path);
        if manifest.exists() {
            fs::remove_file(manifest)?;
        }
        fs::remove_file(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use ledger_types::{NamespaceId, VaultId};

    use super::*;

    const VAULT: VaultRef = VaultRef { namespace: NamespaceId(4), vault: VaultId(2) };

    struct Bench {
        files: Files,
        _data: tempfile::TempDir,
    }

    fn bench(reserve: fn(u64) -> u64) -> Bench {
        let data = tempfile::tempdir().unwrap();
        Bench { files: Files::new(data.path(), reserve), _data: data }
    }

    impl Bench {
        fn write(&self, height: u64, is_wanted: &dyn Fn() -> Outcome<()>) -> Outcome<()> {
            let mut growing = self.files.grow(VAULT, height, &|| true)?;
            growing.page(|out| out.write_all(b"{}\n"))?;
            let written = growing.finish()?;
            let manifest = VaultSnapshotManifest::of(written.measure());
            self.files.publish(written, &manifest, is_wanted)
        }

        fn names(&self) -> Vec<String> {
            let paths = entries(&self.files.folder(VAULT)).unwrap();
            let name = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
            let mut names: Vec<String> = paths.iter().map(name).collect();
            names.sort();
            names
        }
    }

    fn pair(height: u64) -> [String; 2] {
        let name = file_name(VAULT, height);
        [name.clone(), format!("{name}.manifest")]
    }

    #[test]
    fn prune_keeps_newest_snapshots() {
        let bench = bench(|_| 0);
        for height in [9, 10, 2, 11, 100] {
            bench.write(height, &|| Ok(())).unwrap();
            let path = bench.files.path(VAULT, height);
            VaultSnapshotManifest::beside(&path).unwrap().unwrap().check(&path).unwrap();
        }
        // Snapshots are ordered by height, not lexicographically by file name.
        assert_eq!(bench.names(), [pair(10), pair(100), pair(11)].concat());
    }

    #[test]
    fn aborted_snapshot_leaves_no_files() {
        let bench = bench(|_| 0);
        let rejected = bench.write(1, &|| Err(VaultSnapshotError::Deleted));
        assert!(matches!(rejected, Err(VaultSnapshotError::Deleted)));
        assert!(bench.names().is_empty());
        let pages = Cell::new(0);
        let go_on = || pages.replace(pages.get() + 1) < 2;
        let mut growing = bench.files.grow(VAULT, 1, &go_on).unwrap();
        for _ in 0..2 {
            growing.page(|out| out.write_all(b"{}\n")).unwrap();
        }
        let stopped = growing.page(|out| out.write_all(b"{}\n"));
        assert!(matches!(stopped, Err(VaultSnapshotError::Stopped)));
        assert_eq!(bench.names().len(), 1);
        drop(growing);
        assert!(bench.names().is_empty());
    }

    #[test]
    fn full_disk_rejects_snapshot_and_keeps_existing_ones() {
        let mut bench = bench(|_| 0);
        bench.write(1, &|| Ok(())).unwrap();
        bench.files.reserve = |_| u64::MAX;
        let rejected = bench.write(2, &|| Ok(()));
        assert!(matches!(rejected, Err(VaultSnapshotError::DiskSpace { min: u64::MAX, .. })));
        assert_eq!(bench.names(), pair(1));
        // The disk may fill up while a snapshot is written.
        bench.files.reserve = |_| 0;
        let mut growing = bench.files.grow(VAULT, 2, &|| true).unwrap();
        let page = vec![b' '; SYNC_BYTES as usize];
        growing.page(|out| out.write_all(&page)).unwrap();
        assert_eq!(growing.synced, SYNC_BYTES);
        let full = growing.page(|_| Err(io::ErrorKind::StorageFull.into()));
        assert!(matches!(full, Err(VaultSnapshotError::File { .. })), "there is room: {full:?}");
        drop(growing);
        assert_eq!(reserve_bytes(1 << 30), (1 << 30) / 10);
        assert_eq!(reserve_bytes(1 << 50), RESERVE_BYTES_MAX);
    }

    #[test]
    fn remove_leftovers_deletes_only_incomplete_files() {
        let bench = bench(|_| 0);
        assert_eq!(bench.files.remove_leftovers().unwrap(), 0);
        bench.write(7, &|| Ok(())).unwrap();
        let folder = bench.files.folder(VAULT);
        let kept = [pair(7).to_vec(), vec!["notes.txt".to_owned()]].concat();
        fs::write(folder.join("notes.txt"), "an operator's").unwrap();
        let [lines, manifest] = pair(8);
        for name in [format!("{lines}.part"), lines, format!("{manifest}.part")] {
            fs::write(folder.join(name), "half").unwrap();
        }
        fs::write(folder.join(&pair(9)[1]), "{}").unwrap();
        fs::create_dir(bench.files.root.join("elsewhere")).unwrap();
        assert_eq!(bench.files.remove_leftovers().unwrap(), 4);
        let mut expected = kept;
        expected.sort();
        assert_eq!(bench.names(), expected);
    }

    #[test]
    fn remove_vaults_deletes_files_and_blocks_pending_publish() {
        let bench = bench(|_| 0);
        bench.write(7, &|| Ok(())).unwrap();
        assert!(bench.files.remove_vaults(&|_| false).unwrap().is_empty());
        assert_eq!(bench.names(), pair(7));
        let growing = bench.files.grow(VAULT, 8, &|| true).unwrap();
        let written = growing.finish().unwrap();
        assert_eq!(bench.files.remove_vaults(&|vault| vault == VAULT).unwrap(), [VAULT]);
        let manifest = VaultSnapshotManifest::of(written.measure());
        let gone = || Err(VaultSnapshotError::Deleted);
        let rejected = bench.files.publish(written, &manifest, &gone);
        assert!(matches!(rejected, Err(VaultSnapshotError::Deleted)), "{rejected:?}");
        assert!(!bench.files.folder(VAULT).exists());
    }
}
