//! `import`: loads a file of entities and relationships into a vault. Each item is written exactly once, even if the
//! import is resumed.

use std::collections::VecDeque;
use std::io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
use std::io::{self, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use ledger_client::files::{IfExists, with_suffix};
use ledger_client::{Client, Import, VaultSnapshotFault, VaultSnapshotManifest};
use ledger_types::VaultRef;
use serde::{Deserialize, Serialize};

use crate::args::{GlobalOptions, VaultChoice};
use crate::bulk::chunks::{BadLine, Chunks};
use crate::bulk::{self, FileFormat, format_of};
use crate::failure::Failure;
use crate::files::{Input, Output, Replay};
use crate::progress_display::ProgressDisplay;
use crate::{output, session, stdio};

/// Maximum number of invalid lines to print; the rest are only counted.
const SHOWN_MAX: u64 = 100;
/// How often progress is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const CHUNK_ITEMS_MAX: i64 = 10_000;
/// Hexadecimal digits of the input's SHA-256 in the name of an import.
const NAME_DIGEST_LEN: usize = 16;

#[derive(Args, Debug)]
pub(crate) struct ImportOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Input file. FILE.ledger-import records the progress so that rerunning the command resumes the import. If
    /// FILE.manifest exists, as for a vault snapshot, the file must match it. A pipe is first copied to a temporary
    /// file, and can be resumed only with --name.
    file: PathBuf,
    /// File format [default: by extension, .csv or .jsonl; jsonl for a pipe].
    #[arg(long, value_enum)]
    format: Option<FileFormat>,
    /// Validate the file without contacting the cluster.
    #[arg(long)]
    dry_run: bool,
    /// Import the valid lines and write invalid ones to FILE.bad (for a pipe, print them). By default, a file with
    /// invalid lines is rejected.
    #[arg(long)]
    skip_bad: bool,
    /// Number of items per transaction. Other vaults wait while a transaction is applied.
    #[arg(
        long, value_name = "N",
        default_value_t = 250,
        value_parser = clap::value_parser!(u32).range(1..=CHUNK_ITEMS_MAX)
    )]
    chunk_items: u32,
    /// Import name that the cluster uses to deduplicate transactions [default: random]. Another machine can resume the
    /// import with the same name, content and chunk size.
    #[arg(long)]
    name: Option<String>,
}

/// The progress file. It identifies an unfinished import; the cluster knows how many of its chunks are durable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Progress {
    vault: String,
    name: String,
    chunk_items: u32,
    /// SHA-256 of the whole input.
    sha256: String,
}

/// The input of an import.
struct Source<'a> {
    options: &'a ImportOptions,
    input: Replay,
    format: FileFormat,
    /// True for a stream, which has no manifest, progress file or `.bad` file.
    is_stream: bool,
}

/// Result of validating the whole file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct FileSummary {
    chunks: u64,
    entities: u64,
    relationships: u64,
    bad_lines: u64,
}

impl FileSummary {
    fn items(self) -> u64 {
        self.entities + self.relationships
    }
}

/// Statistics of one run.
#[derive(Serialize)]
struct ImportOutput {
    vault: String,
    chunks: u64,
    /// Height of the last block of the import. The cluster does not report it for chunks of an earlier run.
    height: Option<u64>,
    /// Items made durable by this run.
    items_sent: u64,
    /// Items that an earlier run of the same import had made durable.
    items_skipped: u64,
    items_per_second: u64,
    seconds: f64,
}

#[derive(Serialize)]
struct ImportReport {
    entities: u64,
    relationships: u64,
    bad_lines: u64,
    dry_run: bool,
    #[serde(flatten)]
    imported: Option<ImportOutput>,
}

pub(crate) async fn run(options: &ImportOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let source = Source::open(options)?;
    let found = source.check()?;
    if found.bad_lines > 0 && (!options.skip_bad || found.items() == 0) {
        let what = format!("{} has {} bad lines", options.file.display(), found.bad_lines);
        let advice = match found.items() {
            0 => " and no valid lines",
            _ => " (use --skip-bad to import the valid ones)",
        };
        return Err(Failure::failed(format!("{what}{advice}; nothing was imported")));
    }
    if options.dry_run {
        show(global, found, None);
        return Ok(());
    }
    let (client, vault) = session::open_to_change(global, &options.vault).await?;
    let (name, progress_file) = source.begin(&client, vault)?;
    let imported = transfer(client.import(vault, &name).await?, vault, &source, found).await?;
    progress_file.as_deref().map(bulk::remove_progress).transpose()?;
    show(global, found, Some(imported));
    Ok(())
}

impl Source<'_> {
    /// Opens and records the input. Fails if it cannot be read or does not match its manifest.
    fn open(options: &ImportOptions) -> Result<Source<'_>, Failure> {
        let path = &options.file;
        let input = Input::open(path).map_err(|error| Failure::file(path, &error))?;
        let is_stream = input.is_stream();
        let format = format_of(options.format, path, is_stream)?;
        let input = input.record().map_err(|error| Failure::file(path, &error))?;
        if !is_stream {
            check_manifest(path, &input)?;
        }
        Ok(Source { options, input, format, is_stream })
    }

    fn chunks(&self) -> Chunks<impl Read + use<>> {
        let items_max = usize::try_from(self.options.chunk_items).expect("at most 10,000");
        Chunks::new(self.input.pass(), self.format, items_max)
    }

    /// Validates the whole input, and prints or saves invalid lines.
    fn check(&self) -> Result<FileSummary, Failure> {
        let options = self.options;
        let failed = |error: io::Error| Failure::file(&options.file, &error);
        let display = ProgressDisplay::with_end(self.input.measure().bytes(), "checking the file");
        let skips = options.skip_bad && !options.dry_run;
        // Print every skipped line if the lines cannot be saved to a file.
        let shown_max = if skips && self.is_stream { u64::MAX } else { SHOWN_MAX };
        let bad_path = with_suffix(&options.file, ".bad");
        let (mut found, mut rejected, mut bad_lines) = (FileSummary::default(), None, 0);
        let mut take = |bad: BadLine| {
            bad_lines += 1;
            if bad_lines <= shown_max {
                let BadLine { line, fault, .. } = &bad;
                let place = format!("{}:{line}", options.file.display());
                display.complain(&format!("{place}: {}: {}", fault.field, fault.problem));
            }
            if skips && !self.is_stream {
                let named = |error| io::Error::other(format!("{}: {error}", bad_path.display()));
                keep(&mut rejected, &bad_path, &bad).map_err(named)?;
            }
            Ok(())
        };
        let mut chunks = self.chunks();
        while let Some(chunk) = chunks.next(&mut take).map_err(failed)? {
            found.chunks = chunk.number;
            found.entities += chunk.items.entities.len() as u64;
            found.relationships += chunk.items.relationships.len() as u64;
            display.reach(chunk.end, || format!("{} items checked", found.items()));
        }
        drop(display);
        if let Some(rejected) = rejected {
            let committed = rejected.into_inner().map_err(io::Error::from).and_then(Output::commit);
            committed.map_err(|error| Failure::file(&bad_path, &error))?;
        }
        if bad_lines > shown_max {
            stdio::complain(format_args!("and {} more bad lines", bad_lines - shown_max));
        }
        Ok(FileSummary { bad_lines, ..found })
    }

    /// Starts or resumes the import. Returns its name in the cluster, and its progress file if it has one.
    fn begin(
        &self,
        client: &Client,
        vault: VaultRef,
    ) -> Result<(String, Option<PathBuf>), Failure> {
        let ImportOptions { file, chunk_items, name, .. } = self.options;
        let sha256 = self.input.measure().sha256();
        // The cluster deduplicates chunks by number, so a name must always refer to the same chunks.
        let name = match name {
            Some(name) => format!("{}-{chunk_items}-{name}", &sha256[..NAME_DIGEST_LEN]),
            None => client.guarded_name(&format!("import-{:032x}", rand::random::<u128>())),
        };
        if self.is_stream {
            return Ok((name, None));
        }
        let path = with_suffix(file, ".ledger-import");
        let new = Progress { vault: vault.to_string(), name, chunk_items: *chunk_items, sha256 };
        if let Some(unfinished) = bulk::load_progress::<Progress>(&path)? {
            check_same_import(&unfinished, &new, self.options).map_err(|problem| {
                let advice = "or remove this file to start over";
                Failure::failed(format!("{}: {problem}, {advice}", path.display()))
            })?;
            return Ok((unfinished.name, Some(path)));
        }
        match bulk::save_progress(&path, &new, IfExists::Fail) {
            Ok(()) => Ok((new.name, Some(path))),
            Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem) => {
                let effect = "only --name can resume this import";
                stdio::complain(format_args!("warning: {}: {error}; {effect}", path.display()));
                Ok((new.name, None))
            }
            Err(error) => Err(Failure::file(&path, &error)),
        }
    }
}

/// Verifies a vault snapshot against its manifest. Other files have no manifest.
fn check_manifest(file: &Path, input: &Replay) -> Result<(), Failure> {
    let manifest = VaultSnapshotManifest::beside(file);
    let checked =
        manifest.and_then(|found| found.map_or(Ok(()), |one| one.compare(input.measure())));
    checked.map_err(|fault| match fault {
        VaultSnapshotFault::File(error) => Failure::file(file, &error),
        fault => Failure::rejected(format!("{}: {fault}", file.display())),
    })
}

/// Copies an invalid line unchanged to the file of skipped lines. That file is derived from the input, and a resumed
/// import writes it again.
fn keep(file: &mut Option<BufWriter<Output>>, path: &Path, bad: &BadLine) -> io::Result<()> {
    let file = match file {
        Some(file) => file,
        None => file.insert(BufWriter::new(Output::create(path, IfExists::Replace)?)),
    };
    if let Some(heading) = &bad.heading {
        file.write_all(heading)?;
        file.write_all(b"\n")?;
    }
    file.write_all(&bad.text)?;
    file.write_all(b"\n")
}

/// Fails if the unfinished import has a different target, chunk size, name or content.
fn check_same_import(
    unfinished: &Progress,
    new: &Progress,
    options: &ImportOptions,
) -> Result<(), String> {
    let Progress { vault, name, chunk_items, sha256 } = unfinished;
    let is_same_command = (vault, chunk_items) == (&new.vault, &new.chunk_items);
    if is_same_command && *sha256 != new.sha256 {
        let file = options.file.display();
        return Err(format!("{file} has changed since it was partially imported; restore it"));
    }
    if is_same_command && (options.name.is_none() || *name == new.name) {
        return Ok(());
    }
    Err(format!(
        "an import into vault {vault} with --chunk-items {chunk_items} is unfinished; rerun it with the same options"
    ))
}

/// Sends the chunks that the cluster does not have yet, and waits until all are durable.
async fn transfer(
    mut import: Import,
    vault: VaultRef,
    source: &Source<'_>,
    found: FileSummary,
) -> Result<ImportOutput, Failure> {
    let (path, began, first) = (&source.options.file, Instant::now(), import.next_number());
    let display = ProgressDisplay::with_end(found.items(), "importing");
    if first > 1 {
        display.complain(&format!("resuming: {} chunks are already imported", first - 1));
    }
    if first > found.chunks + 1 {
        let problem = "the cluster has more chunks of this import than the file";
        return Err(Failure::failed(format!("{}: {problem}", path.display())));
    }
    let report = |skipped: u64, durable: u64| {
        let (done, all) = (skipped + durable, found.items());
        let per_second = rate(durable, began.elapsed());
        display.tell(done, &format!("{done} of {all} items are durable, {per_second} items/s"));
    };
    let (mut items_skipped, mut items_sent, mut last_reported) = (0, 0, began);
    // Number and item count of the chunks that are not durable yet.
    let mut in_flight: VecDeque<(u64, u64)> = VecDeque::new();
    let mut chunks = source.chunks();
    let interrupted = |error| {
        Failure::failed(format!(
            "{}: {error}; the file may have been partially imported",
            path.display()
        ))
    };
    // Invalid lines were reported when the file was checked.
    while let Some(chunk) = chunks.next(&mut |_| Ok(())).map_err(interrupted)? {
        if chunk.number < first {
            items_skipped += chunk.len();
            continue;
        }
        items_sent += chunk.len();
        in_flight.push_back((chunk.number, chunk.len()));
        import.send(chunk.items).await?;
        in_flight.retain(|(number, _)| *number > import.durable());
        if last_reported.elapsed() >= PROGRESS_INTERVAL {
            let pending: u64 = in_flight.iter().map(|(_, count)| count).sum();
            report(items_skipped, items_sent - pending);
            last_reported = Instant::now();
        }
    }
    import.finish().await?;
    assert_eq!(items_skipped + items_sent, found.items(), "both passes read the same bytes");
    report(items_skipped, items_sent);
    Ok(ImportOutput {
        vault: vault.to_string(),
        chunks: found.chunks,
        height: Some(import.height()).filter(|height| *height > 0),
        items_sent,
        items_skipped,
        items_per_second: rate(items_sent, began.elapsed()),
        seconds: began.elapsed().as_secs_f64(),
    })
}

fn rate(items: u64, time: Duration) -> u64 {
    let micros = time.as_micros().max(1);
    u64::try_from(u128::from(items) * 1_000_000 / micros).unwrap_or(u64::MAX)
}

fn show(global: &GlobalOptions, found: FileSummary, imported: Option<ImportOutput>) {
    let FileSummary { entities, relationships, bad_lines, .. } = found;
    let json =
        ImportReport { entities, relationships, bad_lines, dry_run: imported.is_none(), imported };
    let mut facts = vec![
        ("entities", entities.to_string()),
        ("relationships", relationships.to_string()),
        ("bad lines", bad_lines.to_string()),
    ];
    let Some(ImportOutput {
        vault,
        height,
        items_sent,
        items_skipped,
        items_per_second,
        seconds,
        ..
    }) = &json.imported
    else {
        facts.push(("sent", "nothing: this is a dry run".to_owned()));
        return output::facts(global.format(), &facts, &json);
    };
    facts.push(("vault", vault.clone()));
    facts.extend(height.map(|height| ("height", height.to_string())));
    facts.push((
        "sent",
        format!("{items_sent} items in {seconds:.1} s, {items_per_second} items/s"),
    ));
    if *items_skipped > 0 {
        facts.push(("skipped", format!("{items_skipped} items that an earlier run imported")));
    }
    output::facts(global.format(), &facts, &json);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_items_per_second() {
        assert_eq!(rate(3_000, Duration::from_millis(1_500)), 2_000);
        assert_eq!(rate(0, Duration::ZERO), 0);
    }
}
