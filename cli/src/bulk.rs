//! Bulk import and export: file formats, chunked reading, and progress files for resuming a transfer.

pub(crate) mod chunks;
pub(crate) mod csv;
pub(crate) mod fault;
pub(crate) mod items;

use std::io::{self, ErrorKind};
use std::path::Path;

use clap::ValueEnum;
use ledger_client::files::IfExists;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::failure::Failure;
use crate::files;

/// Maximum size of a progress file, in bytes.
const PROGRESS_BYTES_MAX: u64 = 64 * 1024;

/// File format of items.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum FileFormat {
    /// One JSON object per line: {"key", "value" or "value_hex", "expires_at"} or {"resource", "relation", "subject"}.
    Jsonl,
    /// Relationships only: a resource,relation,subject header, then one row each, quoted where needed.
    Csv,
}

/// Returns the given format, or infers it from the file extension. A stream defaults to JSON lines, so that `export -`
/// can be piped into `import -`. Fails if a regular file has no known extension.
pub(crate) fn format_of(
    given: Option<FileFormat>,
    path: &Path,
    is_stream: bool,
) -> Result<FileFormat, Failure> {
    let by_name = || match path.extension()?.to_str()? {
        "csv" => Some(FileFormat::Csv),
        "jsonl" | "ndjson" | "json" => Some(FileFormat::Jsonl),
        _ => None,
    };
    let format = given.or_else(by_name).or(is_stream.then_some(FileFormat::Jsonl));
    format.ok_or_else(|| {
        Failure::failed("cannot infer the format from the file name; specify --format")
    })
}

/// Reads the progress file of a transfer, or returns `None` if there is none. Fails if it is unreadable or malformed.
pub(crate) fn load_progress<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Failure> {
    let bytes = match files::read(path, PROGRESS_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::file(path, &error)),
    };
    let read = serde_json::from_slice(&bytes);
    read.map(Some).map_err(|error| Failure::failed(format!("{}: {error}", path.display())))
}

/// Writes the progress file atomically.
pub(crate) fn save_progress<T: Serialize>(
    path: &Path,
    progress: &T,
    if_exists: IfExists,
) -> io::Result<()> {
    let json = serde_json::to_string_pretty(progress)?;
    files::write(path, format!("{json}\n").as_bytes(), if_exists)
}

/// Removes the progress file, if any, after the transfer has completed.
pub(crate) fn remove_progress(path: &Path) -> Result<(), Failure> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::file(path, &error)),
        _ => Ok(()),
    }
}
