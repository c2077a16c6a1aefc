//! Import and export files: formats, reading in chunks, and the progress of an unfinished transfer.

pub(crate) mod chunks;
pub(crate) mod csv;
pub(crate) mod items;

use std::io::{self, ErrorKind};
use std::path::Path;

use clap::ValueEnum;
use ledger_client::files::IfExists;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::failure::Failure;
use crate::files;

/// Largest progress file that is read, in bytes.
const PROGRESS_BYTES_MAX: u64 = 64 * 1024;

/// File format of items.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum FileFormat {
    /// One JSON object per line: {"key", "value" or "value_hex", "expires_at"} or {"resource", "relation", "subject"}.
    Jsonl,
    /// Relationships: resource,relation,subject with quotes where needed, below a heading with these names.
    Csv,
}

/// The format as given, or by the file's extension. A stream defaults to JSON lines, so that `export -` can be piped into
/// `import -`. Errors: a regular file has no known extension.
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
    format.ok_or_else(|| Failure::failed("give --format: the file's name does not tell"))
}

/// Reads the small file that records the progress of a transfer; `None` if there is none. Errors: it cannot be read, or
/// this tool did not write it.
pub(crate) fn load_progress<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Failure> {
    let bytes = match files::read(path, PROGRESS_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Failure::file(path, &error)),
    };
    let read = serde_json::from_slice(&bytes);
    read.map(Some).map_err(|error| Failure::failed(format!("{}: {error}", path.display())))
}

/// Writes it. It is complete or absent, whenever the process ends.
pub(crate) fn save_progress<T: Serialize>(
    path: &Path,
    progress: &T,
    if_exists: IfExists,
) -> io::Result<()> {
    let json = serde_json::to_string_pretty(progress)?;
    files::write(path, format!("{json}\n").as_bytes(), if_exists)
}

/// Removes it, if there is one, when the transfer is done.
pub(crate) fn remove_progress(path: &Path) -> Result<(), Failure> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::file(path, &error)),
        _ => Ok(()),
    }
}
