//! `export`: writes the content of a vault at one height to a file or to standard output.

use std::fs::File;
use std::io::{self, IsTerminal as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use ledger_client::files::{
    AtomicFile, IfExists, PART_SUFFIX, create_directories, parent, with_suffix,
};
use ledger_client::{Client, ExportChunk};
use ledger_types::{VaultRef, printable, printable_json};
use serde::{Deserialize, Serialize};

use crate::args::{GlobalOptions, VaultChoice};
use crate::bulk::fault::WriteFault;
use crate::bulk::items::{write_entity, write_relationship};
use crate::bulk::{self, FileFormat, csv, format_of};
use crate::failure::Failure;
use crate::files::{Output, open_stream};
use crate::progress_display::ProgressDisplay;
use crate::{output, session};

/// How often progress is reported and saved.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_SUFFIX: &str = ".ledger-export";

/// Limits an export to one kind of item.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum ItemKind {
    /// Entities only.
    Entities,
    /// Relationships only.
    Relationships,
}

#[derive(Args, Debug)]
pub(crate) struct ExportOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Output file, or - for standard output. An incomplete export is named FILE.part, and FILE.ledger-export records
    /// its progress so that rerunning the command resumes it.
    file: PathBuf,
    /// File format [default: by extension, .csv or .jsonl; jsonl for a pipe]. CSV is for relationships only.
    #[arg(long, value_enum)]
    format: Option<FileFormat>,
    /// Export at this block height instead of the latest.
    #[arg(long, value_name = "HEIGHT")]
    at_height: Option<u64>,
    /// Export only this kind of item.
    #[arg(long, value_name = "KIND", value_enum)]
    only: Option<ItemKind>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Progress {
    vault: String,
    entities_wanted: bool,
    relationships_wanted: bool,
    is_csv: bool,
    /// The height, known after the first chunk.
    height: Option<u64>,
    /// Cursor that resumes after the chunks already in the file.
    cursor: Option<String>,
    /// Size of the complete chunks in the file.
    bytes: u64,
    entities: u64,
    relationships: u64,
}

pub(crate) async fn run(options: &ExportOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let failed = |error| Failure::file(&options.file, &error);
    let stream = open_stream(&options.file).map_err(failed)?;
    let format = format_of(options.format, &options.file, stream.is_some())?;
    if format == FileFormat::Csv && options.only == Some(ItemKind::Entities) {
        return Err(Failure::failed("the CSV format supports only relationships"));
    }
    let entities = format == FileFormat::Jsonl && options.only != Some(ItemKind::Relationships);
    let relationships = options.only != Some(ItemKind::Entities);
    let (client, vault) = session::open(global, &options.vault).await?;
    let begun = Progress {
        vault: vault.to_string(),
        entities_wanted: entities,
        relationships_wanted: relationships,
        is_csv: format == FileFormat::Csv,
        height: options.at_height,
        ..Progress::default()
    };
    let (mut target, mut done) = match stream {
        Some(stream) => (Target::Stream(stream), begun),
        None => resume(options, begun)?,
    };
    let began = Instant::now();
    transfer(&client, vault, &options.file, &mut done, &mut target).await?;
    target.commit(&options.file)?;
    show(global, &done, began.elapsed());
    Ok(())
}

/// Locks the partial file and truncates it to its complete chunks. Returns it with the progress of an interrupted
/// export, or with `begun`. Fails if the output file exists, or if a different export is running or unfinished.
fn resume(options: &ExportOptions, begun: Progress) -> Result<(Target, Progress), Failure> {
    let path = &options.file;
    let opened = create_directories(parent(path)).and_then(|()| AtomicFile::resume(path));
    let file = opened.map_err(|error| Failure::file(path, &error))?;
    let progress = with_suffix(path, PROGRESS_SUFFIX);
    let done = bulk::load_progress::<Progress>(&progress)?.unwrap_or_else(|| begun.clone());
    let is_same = done.vault == begun.vault
        && done.entities_wanted == begun.entities_wanted
        && done.relationships_wanted == begun.relationships_wanted
        && done.is_csv == begun.is_csv
        && options.at_height.is_none_or(|height| done.height == Some(height));
    if !is_same {
        let what = "another export is unfinished; rerun it with the same options, or remove this file to start over";
        return Err(Failure::failed(format!("{}: {what}", progress.display())));
    }
    truncate(file.as_file(), done.bytes)
        .map_err(|error| Failure::file(&with_suffix(path, PART_SUFFIX), &error))?;
    Ok((Target::File { file, progress }, done))
}

fn truncate(mut file: &File, bytes: u64) -> io::Result<()> {
    if file.metadata()?.len() < bytes {
        return Err(io::Error::other("file is shorter than the recorded export progress"));
    }
    file.set_len(bytes)?;
    file.seek(SeekFrom::End(0)).map(drop)
}

/// Destination of an export.
enum Target {
    /// A stream, which cannot be resumed.
    Stream(File),
    /// A file, and the path of its progress file.
    File { file: AtomicFile, progress: PathBuf },
}

impl Target {
    /// Appends complete lines. Control characters are escaped for a terminal.
    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        match self {
            Target::Stream(stream) if stream.is_terminal() => String::from_utf8_lossy(lines)
                .lines()
                .try_for_each(|line| writeln!(stream, "{}", printable(&printable_json(line)))),
            Target::Stream(stream) => stream.write_all(lines),
            Target::File { file, .. } => file.write_all(lines),
        }
    }

    /// Makes the newest chunks durable and saves the progress.
    fn keep(&self, done: &mut Progress) -> io::Result<()> {
        let Target::File { file, progress } = self else { return Ok(()) };
        file.as_file().sync_data()?;
        done.bytes = file.as_file().stream_position()?;
        bulk::save_progress(progress, done, IfExists::Replace)
    }

    fn commit(self, path: &Path) -> Result<(), Failure> {
        let failed = |error| Failure::file(path, &error);
        match self {
            Target::Stream(stream) => Output::Stream(stream).commit().map_err(failed),
            Target::File { file, progress } => {
                file.commit().map_err(failed)?;
                bulk::remove_progress(&progress)
            }
        }
    }
}

fn lines(format: FileFormat, chunk: &ExportChunk) -> Result<Vec<u8>, WriteFault> {
    let mut lines = Vec::new();
    for entity in &chunk.entities {
        write_entity(&mut lines, entity)?;
    }
    for one in &chunk.relationships {
        write_relationship(&mut lines, format, one)?;
    }
    Ok(lines)
}

async fn transfer(
    client: &Client,
    vault: VaultRef,
    path: &Path,
    done: &mut Progress,
    out: &mut Target,
) -> Result<(), Failure> {
    let failed = |error| Failure::file(path, &error);
    let format = if done.is_csv { FileFormat::Csv } else { FileFormat::Jsonl };
    let options = ledger_client::ExportOptions {
        at_height: done.height,
        entities: done.entities_wanted,
        relationships: done.relationships_wanted,
        cursor: done.cursor.clone(),
        ..ledger_client::ExportOptions::default()
    };
    let mut export = client.export(vault, options);
    if format == FileFormat::Csv && done.cursor.is_none() {
        out.write(csv::heading_line().as_bytes()).map_err(failed)?;
    }
    let display = match out {
        Target::Stream(_) => ProgressDisplay::lines(),
        Target::File { .. } => ProgressDisplay::without_end("exporting"),
    };
    let mut last_reported: Option<Instant> = None;
    while let Some(chunk) = export.next().await? {
        let rejected = |fault: WriteFault| Failure::failed(format!("{}: {fault}", path.display()));
        let lines = lines(format, &chunk).map_err(rejected)?;
        out.write(&lines).map_err(failed)?;
        done.height = Some(chunk.height);
        done.entities += chunk.entities.len() as u64;
        done.relationships += chunk.relationships.len() as u64;
        done.cursor.clone_from(&chunk.cursor);
        // Save progress after the first chunk, which fixes the height that a resumed export must use.
        let is_due = last_reported.is_none_or(|reported| reported.elapsed() >= PROGRESS_INTERVAL);
        if chunk.cursor.is_some() && is_due {
            out.keep(done).map_err(failed)?;
            report(&display, done, chunk.height);
            last_reported = Some(Instant::now());
        }
    }
    Ok(())
}

fn report(display: &ProgressDisplay, done: &Progress, height: u64) {
    let Progress { entities, relationships, .. } = done;
    let so_far = format!("{entities} entities and {relationships} relationships");
    display.tell(*entities + *relationships, &format!("{so_far} at height {height} so far"));
}

#[derive(Serialize)]
struct ExportReport<'a> {
    vault: &'a str,
    height: u64,
    entities: u64,
    relationships: u64,
    seconds: f64,
}

fn show(global: &GlobalOptions, done: &Progress, time: Duration) {
    let height = done.height.unwrap_or(0);
    let json = ExportReport {
        vault: &done.vault,
        height,
        entities: done.entities,
        relationships: done.relationships,
        seconds: time.as_secs_f64(),
    };
    let facts = [
        ("vault", done.vault.clone()),
        ("height", height.to_string()),
        ("entities", done.entities.to_string()),
        ("relationships", done.relationships.to_string()),
    ];
    output::facts(global.format(), &facts, &json);
}
