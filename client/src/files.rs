//! Private, atomic file output, shared by the client, `ledger-cli` and the node's vault snapshots.
//!
//! Content goes to a temporary file beside the destination, with mode 0600. [`AtomicFile::commit`] syncs it, renames it
//! and syncs the directory, so the destination is complete or absent after a crash. Each writer has its own temporary
//! file, and the rename fails if another writer created the destination first, unless replacing was requested.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempPath};

/// Permissions of every file that is created.
pub const FILE_MODE: u32 = 0o600;
/// Suffix of temporary files. Only a killed process or an interrupted resumable writer leaves one behind.
pub const PART_SUFFIX: &str = ".part";
const DIRECTORY_MODE: u32 = 0o700;
/// Maximum bytes of the destination name used in the temporary file name. File systems limit names to 255 bytes.
const PREFIX_BYTES_MAX: usize = 200;

/// Overwrite policy for an existing destination file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IfExists {
    /// Fails with [`ErrorKind::AlreadyExists`] and leaves the destination unchanged.
    Fail,
    /// Replaces the destination atomically. A symbolic link is replaced, not followed.
    Replace,
}

/// A file that appears under its name only when it is committed. Writes are not buffered.
#[derive(Debug)]
pub struct AtomicFile {
    temporary: NamedTempFile,
    destination: PathBuf,
    if_exists: IfExists,
}

impl AtomicFile {
    /// Starts a file as `NAME.RANDOM.part`, which is removed on drop.
    ///
    /// Errors: the path is a URL or names no file; the destination exists and may not be replaced; its directory is
    /// missing or not writable.
    pub fn create(path: &Path, if_exists: IfExists) -> io::Result<AtomicFile> {
        let name = check_destination(path, if_exists)?.as_bytes();
        let mut prefix = OsStr::from_bytes(&name[..name.len().min(PREFIX_BYTES_MAX)]).to_owned();
        prefix.push(".");
        let mut builder = tempfile::Builder::new();
        let temporary =
            builder.prefix(&prefix).suffix(PART_SUFFIX).make_in(parent(path), create_new)?;
        Ok(AtomicFile { temporary, destination: path.to_owned(), if_exists })
    }

    /// Opens `NAME.part` with the content that an earlier process left there, or creates it. The file is kept on drop,
    /// and an exclusive lock excludes other writers. The destination is never replaced.
    ///
    /// Fails like [`AtomicFile::create`], and also if the file is locked, is a link, or belongs to another user.
    pub fn resume(path: &Path) -> io::Result<AtomicFile> {
        check_destination(path, IfExists::Fail)?;
        let part = with_suffix(path, PART_SUFFIX);
        let (file, is_new) = match create_new(&part) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                (File::options().read(true).write(true).open(&part)?, false)
            }
            created => (created?, true),
        };
        let busy =
            || io::Error::new(ErrorKind::ResourceBusy, "another process is writing to the file");
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => busy(),
            TryLockError::Error(error) => error,
        })?;
        // The previous holder of the lock may have committed the file that was opened here.
        let (opened, named) = (file.metadata()?, fs::symlink_metadata(&part).map_err(|_| busy())?);
        let is_same = (opened.dev(), opened.ino()) == (named.dev(), named.ino());
        if !is_same || !opened.is_file() || opened.nlink() > 1 {
            return Err(io::Error::other(format!(
                "{} is a link or a special file",
                part.display()
            )));
        }
        if !is_new {
            // Compare with a newly created file, because some file systems force one owner and mode on all files.
            let own = NamedTempFile::new_in(parent(path))?.as_file().metadata()?;
            if opened.uid() != own.uid() {
                return Err(io::Error::other(format!(
                    "{} belongs to another user",
                    part.display()
                )));
            }
            if opened.mode() != own.mode() {
                file.set_permissions(Permissions::from_mode(FILE_MODE))?;
            }
        }
        let mut temporary = NamedTempFile::from_parts(file, TempPath::try_from_path(part)?);
        temporary.disable_cleanup(true);
        Ok(AtomicFile { temporary, destination: path.to_owned(), if_exists: IfExists::Fail })
    }

    /// Returns the underlying temporary file, for seeking, truncating or syncing.
    pub fn as_file(&self) -> &File {
        self.temporary.as_file()
    }

    /// Syncs the file and renames it to the destination. Fails on an I/O error, or if the destination was created in
    /// the meantime and may not be replaced.
    pub fn commit(self) -> io::Result<()> {
        let AtomicFile { temporary, destination, if_exists } = self;
        temporary.as_file().sync_all()?;
        let renamed = match if_exists {
            IfExists::Replace => temporary.persist(&destination).map_err(io::Error::from),
            IfExists::Fail => match temporary.persist_noclobber(&destination) {
                Ok(file) => Ok(file),
                Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => Err(exists()),
                Err(failed) => claim_and_rename(failed.file, &destination),
            },
        };
        renamed?;
        sync_directory(parent(&destination))
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Bypass `NamedTempFile`, whose errors name the temporary file.
        self.as_file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a whole file through an [`AtomicFile`].
pub fn write(path: &Path, bytes: &[u8], if_exists: IfExists) -> io::Result<()> {
    let mut file = AtomicFile::create(path, if_exists)?;
    file.write_all(bytes)?;
    file.commit()
}

/// Durably creates a directory and its missing parents with mode 0700. Existing ones keep their permissions.
pub fn create_directories(path: &Path) -> io::Result<()> {
    reject_url(path)?;
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_directories)?;
    match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
        Ok(()) => sync_directory(parent(path)),
        Err(_) if path.is_dir() => Ok(()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            Err(ErrorKind::NotADirectory.into())
        }
        Err(error) => Err(error),
    }
}

/// Rejects `SCHEME://...`, which the operating system would take for a directory named `SCHEME:`.
pub fn reject_url(path: &Path) -> io::Result<()> {
    let text = path.to_string_lossy();
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(|one| one.is_ascii_alphanumeric() || "+-.".contains(one))
    };
    match text.split_once("://") {
        Some((scheme, _)) if is_scheme(scheme) => {
            Err(io::Error::new(ErrorKind::InvalidInput, "URLs are not supported, only local paths"))
        }
        _ => Ok(()),
    }
}

/// The directory that contains a file: `.` for a bare name.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The path with a suffix appended to its name.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Fails before any work is done if the commit could not succeed. Returns the file's name.
fn check_destination(path: &Path, if_exists: IfExists) -> io::Result<&OsStr> {
    reject_url(path)?;
    let name =
        path.file_name().filter(|name| path.as_os_str().as_bytes().ends_with(name.as_bytes()));
    let name = name.ok_or(ErrorKind::IsADirectory)?;
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => Err(ErrorKind::IsADirectory.into()),
        Ok(_) if if_exists == IfExists::Fail => Err(exists()),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(name),
    }
}

fn exists() -> io::Error {
    io::Error::new(ErrorKind::AlreadyExists, "the file already exists")
}

fn create_new(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create_new(true).mode(FILE_MODE).open(path)
}

/// For file systems with neither `RENAME_NOREPLACE` nor hard links, such as FUSE mounts of object stores: claims the
/// name with an empty file, which only one writer can create, and renames over that.
fn claim_and_rename(temporary: NamedTempFile, destination: &Path) -> io::Result<File> {
    create_new(destination)?;
    temporary.persist(destination).map_err(|failed| {
        // Ignore cleanup errors and report the rename error.
        let _ = fs::remove_file(destination);
        failed.error
    })
}

fn sync_directory(path: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(path).and_then(|directory| directory.sync_all()) {
        // Write-only directories cannot be opened, and some network file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn concurrent_writers_are_isolated_and_first_commit_wins() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        let mut first = AtomicFile::create(&path, IfExists::Fail).unwrap();
        first.write_all(b"first ").unwrap();
        let mut second = AtomicFile::create(&path, IfExists::Fail).unwrap();
        second.write_all(b"the second writer").unwrap();
        first.write_all(b"writer").unwrap();
        assert!(!path.exists());
        first.commit().unwrap();
        assert_eq!(second.commit().unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"first writer");
        assert_eq!(names(directory.path()), ["backup"]);
    }

    #[test]
    fn files_and_new_directories_are_private() {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
        let path = directory.path().join("a/b").join("n".repeat(255));
        create_directories(parent(&path)).unwrap();
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        write(&path, b"new", IfExists::Replace).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        let modes: Vec<u32> = path.ancestors().take(4).map(mode).collect();
        assert_eq!(modes, [0o600, 0o700, 0o700, 0o755]);
    }

    #[test]
    fn create_rejects_urls_directories_and_dangling_links() {
        let directory = tempfile::tempdir().unwrap();
        let kind = |path: &Path| AtomicFile::create(path, IfExists::Fail).unwrap_err().kind();
        assert_eq!(kind(Path::new("s3://bucket/a")), ErrorKind::InvalidInput);
        let url = create_directories(Path::new("gs://bucket"));
        assert_eq!(url.unwrap_err().kind(), ErrorKind::InvalidInput);
        reject_url(Path::new("./s3://bucket/a")).unwrap();
        assert_eq!(kind(directory.path()), ErrorKind::IsADirectory);
        assert_eq!(kind(&directory.path().join("new/")), ErrorKind::IsADirectory);
        symlink("elsewhere", directory.path().join("link")).unwrap();
        assert_eq!(kind(&directory.path().join("link")), ErrorKind::AlreadyExists);
        assert_eq!(names(directory.path()), ["link"]);
    }

    #[test]
    fn fallback_without_hard_links_does_not_replace() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        let commit = |content: &str| {
            let mut temporary = NamedTempFile::new_in(&directory).unwrap();
            temporary.write_all(content.as_bytes()).unwrap();
            claim_and_rename(temporary, &path)
        };
        commit("first").unwrap();
        assert_eq!(commit("second").unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert_eq!(names(directory.path()), ["backup"]);
    }

    #[test]
    fn resume_locks_file_and_keeps_partial_content() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("export");
        let mut first = AtomicFile::resume(&path).unwrap();
        first.write_all(b"half").unwrap();
        assert_eq!(AtomicFile::resume(&path).unwrap_err().kind(), ErrorKind::ResourceBusy);
        drop(first);
        let part = with_suffix(&path, PART_SUFFIX);
        fs::set_permissions(part, Permissions::from_mode(0o644)).unwrap();
        AtomicFile::resume(&path).unwrap().commit().unwrap();
        assert_eq!((fs::read(&path).unwrap(), mode(&path)), (b"half".to_vec(), 0o600));
        assert_eq!(AtomicFile::resume(&path).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(names(directory.path()), ["export"]);
    }

    #[test]
    fn resume_does_not_write_through_links() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("victim"), "kept").unwrap();
        symlink("victim", path("soft.part")).unwrap();
        assert!(AtomicFile::resume(&path("soft")).is_err());
        fs::hard_link(path("victim"), path("hard.part")).unwrap();
        assert!(AtomicFile::resume(&path("hard")).is_err());
    }
}
