//! Files in a client's state directory, which several processes may share.
//!
//! Reads are bounded in size, and files are replaced atomically.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::error::ClientError;
use crate::files::{self, FILE_MODE, IfExists};

/// Largest file that is read, in bytes.
pub(crate) const FILE_BYTES_MAX: u64 = 64 * 1024;

/// Locks out other processes that share the directory until the returned file is dropped.
pub(crate) fn lock_directory(file: &Path) -> Result<File, ClientError> {
    let path = file.with_file_name("lock");
    let open = File::options().create(true).truncate(false).write(true).mode(FILE_MODE).open(&path);
    let lock = open.and_then(|lock| lock.lock().map(|()| lock));
    lock.map_err(|source| state_error(&path, source))
}

/// Reads a secret from an owner-only file, or creates the file with a newly generated one. Concurrent processes all get
/// the same secret.
pub(crate) fn secret_text(path: &Path, draw: fn() -> String) -> Result<String, ClientError> {
    if let Some(directory) = path.parent() {
        files::create_directories(directory).map_err(|source| state_error(directory, source))?;
    }
    let _lock = lock_directory(path)?;
    if let Some(bytes) = read_bounded(path)? {
        return Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned());
    }
    let text = draw();
    write_atomically(path, text.as_bytes())?;
    Ok(text)
}

/// Reads a whole file; `None` if it does not exist. Fails if it is larger than 64 KiB.
pub(crate) fn read_bounded(path: &Path) -> Result<Option<Vec<u8>>, ClientError> {
    let failed = |source| state_error(path, source);
    let file = match files::reject_url(path).and_then(|()| File::open(path)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    // A pipe has no length to check beforehand.
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let what = format!("file is larger than {FILE_BYTES_MAX} bytes");
        return Err(ClientError::StateCorrupt { path: path.to_owned(), what });
    }
    Ok(Some(bytes))
}

/// Replaces a file atomically: after a crash it holds either all of the old or all of the new bytes.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8]) -> Result<(), ClientError> {
    files::write(path, bytes, IfExists::Replace).map_err(|source| state_error(path, source))
}

/// Wraps an I/O error with its path.
pub(crate) fn state_error(path: &Path, source: std::io::Error) -> ClientError {
    ClientError::State { path: path.to_owned(), source }
}
