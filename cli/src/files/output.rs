//! Output files and pipes.
//!
//! A regular file is written through [`AtomicFile`], and its missing directories are created. A stream is written
//! directly. When the data goes to standard output, the command's own report moves to standard error.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::sync::atomic::Ordering;

use ledger_client::files::{AtomicFile, IfExists, create_directories, parent, reject_url};

use super::{STANDARD_STREAM, descriptor, duplicate};
use crate::stdio::STDOUT_CARRIES_DATA;

/// An open output. Writes are not buffered.
#[derive(Debug)]
pub(crate) enum Output {
    File(AtomicFile),
    Stream(File),
}

impl Output {
    /// Opens a file argument. Fails like [`AtomicFile::create`], and also for a terminal, which would interpret control
    /// characters in the data, and for a symbolic link to a regular file.
    pub(crate) fn create(path: &Path, if_exists: IfExists) -> io::Result<Output> {
        match open_stream(path)? {
            Some(stream) if stream.is_terminal() => {
                Err(io::Error::other("refusing to write to a terminal; redirect the output"))
            }
            Some(stream) => Ok(Output::Stream(stream)),
            None if path.is_symlink() => {
                Err(io::Error::other("path is a symbolic link; specify its target instead"))
            }
            None => {
                create_directories(parent(path))?;
                AtomicFile::create(path, if_exists).map(Output::File)
            }
        }
    }

    /// Syncs the output, and renames a file to its final name.
    pub(crate) fn commit(self) -> io::Result<()> {
        match self {
            Output::File(file) => file.commit(),
            // The stream may be redirected to a file, and network file systems report a full disk only on sync.
            Output::Stream(stream) if stream.metadata()?.is_file() => stream.sync_all(),
            Output::Stream(_) => Ok(()),
        }
    }

    /// Writes the whole content and commits it.
    pub(crate) fn finish(mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)?;
        self.commit()
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Output::File(file) => file.write(bytes),
            Output::Stream(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a whole file argument.
pub(crate) fn write(path: &Path, bytes: &[u8], if_exists: IfExists) -> io::Result<()> {
    Output::create(path, if_exists)?.finish(bytes)
}

/// Opens a file argument for writing if it is a stream; `None` if it is, or will be, a regular file. Opening a FIFO waits
/// for its reader.
pub(crate) fn open_stream(path: &Path) -> io::Result<Option<File>> {
    reject_url(path)?;
    let descriptor = if path == STANDARD_STREAM { Some(1) } else { descriptor(path) };
    if descriptor == Some(1) {
        STDOUT_CARRIES_DATA.store(true, Ordering::Relaxed);
        return duplicate(io::stdout()).map(Some);
    }
    let kind = fs::metadata(path).map(|found| found.file_type());
    if descriptor.is_some() || kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device()) {
        return File::options().append(true).open(path).map(Some);
    }
    Ok(None)
}
