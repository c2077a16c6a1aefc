//! Free disk space, and the reserve: preallocated ballast files that are deleted to let a node start on a full disk.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;

/// File in the data directory with the half of the reserve that a running node may release.
const RESERVE_FILE: &str = "reserve";
/// File with the half of the reserve that is kept for the next startup.
const START_RESERVE_FILE: &str = "reserve-start";
/// Divisor of the disk's size for the default size of the reserve, up to [`RESERVE_BYTES_MAX`].
const RESERVE_PART: u64 = 64;
const RESERVE_BYTES_MAX: u64 = 256 << 20;

/// Size and free space of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskSpace {
    /// Size of the file system in bytes.
    pub total_bytes: u64,
    /// Bytes that this process may still write.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Queries the disk that holds `path`, which need not exist yet.
    pub fn of(path: &Path) -> io::Result<DiskSpace> {
        let there = path.ancestors().find(|one| one.exists()).unwrap_or(Path::new("."));
        let reported = rustix::fs::statvfs(there)?;
        let bytes = |blocks: u64| blocks.saturating_mul(reported.f_frsize);
        Ok(DiskSpace {
            total_bytes: bytes(reported.f_blocks),
            free_bytes: bytes(reported.f_bavail),
        })
    }
}

/// Disk space that is released when the disk is full, so that the node can keep running and can restart. A running node
/// releases only half: other processes may consume that space, and the next startup needs some as well.
#[derive(Debug)]
pub struct Reserve {
    running: PathBuf,
    starting: PathBuf,
    bytes: u64,
}

impl Reserve {
    /// The reserve of a data directory: `bytes`, or by default 1/64 of the disk. Does not allocate it yet.
    pub(super) fn new(directory: &Path, bytes: Option<u64>, disk_bytes: u64) -> Reserve {
        let default_bytes = (disk_bytes / RESERVE_PART).min(RESERVE_BYTES_MAX);
        Reserve {
            running: directory.join(RESERVE_FILE),
            starting: directory.join(START_RESERVE_FILE),
            bytes: bytes.unwrap_or(default_bytes),
        }
    }

    /// Size of both halves together, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// True while the running node's half is allocated.
    pub fn is_allocated(&self) -> bool {
        self.running.exists()
    }

    /// True while both halves are allocated.
    pub fn is_complete(&self) -> bool {
        self.running.exists() && self.starting.exists()
    }

    /// Allocates the missing halves. Returns an error if there is not enough space.
    pub fn take(&self) -> io::Result<()> {
        allocate(&self.starting, self.bytes / 2)?;
        allocate(&self.running, self.bytes / 2)
    }

    /// Releases the half for a running node. True if it was allocated.
    pub fn release(&self) -> io::Result<bool> {
        remove(&self.running)
    }

    /// Releases everything, for a start on a full disk. True if anything was allocated.
    pub(super) fn release_for_start(&self) -> io::Result<bool> {
        Ok(remove(&self.running)? | remove(&self.starting)?)
    }
}

/// Creates a file that occupies `bytes` of the disk, unless it exists. On an error, no file is left.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    if bytes == 0 || path.exists() {
        return Ok(());
    }
    let part = path.with_extension("part");
    let allocated = File::create(&part).and_then(|file| {
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
        std::fs::rename(&part, path)
    });
    if allocated.is_err() {
        // The original error is returned; a remaining partial file is replaced by the next attempt.
        let _ = std::fs::remove_file(&part);
    }
    allocated
}

/// True if the file existed.
fn remove(path: &Path) -> io::Result<bool> {
    match std::fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_allocates_and_releases_space() {
        let folder = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(folder.path(), Some(1 << 20), u64::MAX);
        assert!(!reserve.is_allocated() && !reserve.release().unwrap());
        reserve.take().unwrap();
        reserve.take().unwrap();
        assert!(reserve.is_allocated() && reserve.is_complete());
        let length = |name| std::fs::metadata(folder.path().join(name)).unwrap().len();
        assert_eq!(length(RESERVE_FILE) + length(START_RESERVE_FILE), 1 << 20);
        assert!(reserve.release().unwrap() && !reserve.is_allocated());
        assert_eq!(length(START_RESERVE_FILE), 1 << 19, "the next start has its half");
        reserve.take().unwrap();
        assert!(reserve.is_complete() && reserve.release_for_start().unwrap());
        assert!(!reserve.is_allocated() && !reserve.release_for_start().unwrap());
        let too_large = Reserve::new(folder.path(), Some(1 << 60), u64::MAX);
        too_large.take().unwrap_err();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "nothing is left over");
    }

    #[test]
    fn disk_space_works_for_missing_directory() {
        let folder = tempfile::tempdir().unwrap();
        let space = DiskSpace::of(&folder.path().join("data/ledger")).unwrap();
        assert!(space.total_bytes > 0 && space.free_bytes <= space.total_bytes);
        let reserve = Reserve::new(folder.path(), None, 6_400);
        assert_eq!(reserve.bytes(), 100);
    }
}
