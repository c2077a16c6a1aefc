//! File arguments. Every command reads through [`Input`] and writes through [`Output`]; `clippy.toml` enforces that.
//!
//! An argument is a regular file or a stream: `-`, a path to an inherited descriptor (`/dev/stdin`, `/dev/fd/63`), a FIFO
//! or a character device. URLs are rejected.

#![expect(clippy::disallowed_methods, reason = "these are the helpers that the lint points to")]

mod input;
mod output;

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use ledger_client::files::parent;
use rustix::fs::{OFlags, fcntl_getfl};

pub(crate) use input::{Input, Replay, read};
pub(crate) use output::{Output, open_stream, write};

/// The argument for standard input or standard output.
const STANDARD_STREAM: &str = "-";
/// Maximum number of symbolic links to follow, as in Linux.
const LINKS_MAX: usize = 40;

/// Returns the file descriptor of this process that a path refers to, directly or through symbolic links.
fn descriptor(path: &Path) -> Option<u32> {
    let descriptors = fs::canonicalize("/dev/fd").ok()?;
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let directory = fs::canonicalize(parent(&path)).ok()?;
        if directory == descriptors {
            return path.file_name()?.to_str()?.parse().ok();
        }
        path = directory.join(fs::read_link(&path).ok()?);
    }
    None
}

/// Duplicates standard input or output, because reopening it by path would fail for a socket. Fails if it was closed
/// when the process started.
fn duplicate(stream: impl AsFd) -> io::Result<File> {
    let file = File::from(stream.as_fd().try_clone_to_owned()?);
    // The Rust runtime replaces a closed standard descriptor with /dev/null, opened for reading and writing. A shell's
    // redirection opens it in one direction.
    let found = file.metadata()?;
    let is_null = found.file_type().is_char_device()
        && fs::metadata("/dev/null").is_ok_and(|null| null.rdev() == found.rdev());
    if is_null && fcntl_getfl(&file)?.contains(OFlags::RDWR) {
        return Err(io::Error::other("the stream is closed"));
    }
    Ok(file)
}
