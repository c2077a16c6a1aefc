//! The report of a round. It is always printed, and saved to a directory if the round fails.
//!
//! The saved history is in JSON Lines format, with one object per operation or observed block.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ledger_history::record::{Call, Operation, Outcome, Reply, SeenBlock};
use serde_json::{Value, json};

use super::mixes::Kind;
use super::recorder::{Recorder, Records};

/// Prints progress immediately: a test's normal output is held back until it ends, and lost if it never does.
pub(crate) fn show(what: impl fmt::Display) {
    // Ignore the error if stderr is closed.
    let _ = writeln!(std::io::stderr(), "chaos: {what}");
}

/// Parent of the directories of failed rounds; by default the system's temporary directory.
pub(crate) const DIRECTORY_VARIABLE: &str = "LEDGER_CHAOS_REPORTS";
/// Number of violations to print; the saved report has all of them.
const PRINTED_MAX: usize = 12;

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) mix: String,
    /// The seed of the faults and the load.
    pub(crate) seed: u64,
    /// How long faults were injected.
    pub(crate) time: Duration,
    /// Time from the end of the last fault until every vault accepted a write.
    pub(crate) healed_after: Duration,
    pub(crate) faults: BTreeMap<Kind, u32>,
    /// The name and item count of each check.
    pub(crate) checks: Vec<(&'static str, u64)>,
    pub(crate) records: Records,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { mix, seed, time, healed_after, records, .. } = self;
        writeln!(
            f,
            "mix {mix}, seed {seed}, {time:.1?} of faults, healed after {healed_after:.1?}"
        )?;
        let faults = self.faults.iter().map(|(kind, n)| (format!("{kind:?}"), u64::from(*n)));
        writeln!(f, "  faults: {}", list(faults))?;
        writeln!(f, "  seen:   {}", list(records.counts.iter().map(|(name, n)| (*name, *n))))?;
        writeln!(f, "  checks: {}", list(self.checks.iter().copied()))?;
        for violation in records.violations.iter().take(PRINTED_MAX) {
            writeln!(f, "  VIOLATION {violation}")?;
        }
        write!(f, "  {} violations", records.violations.len())
    }
}

fn list(items: impl Iterator<Item = (impl fmt::Display, u64)>) -> String {
    let items: Vec<String> = items.map(|(name, count)| format!("{name} {count}")).collect();
    if items.is_empty() { "none".to_owned() } else { items.join(", ") }
}

impl Report {
    /// Builds a report from the history recorded so far, without faults and checks.
    pub(crate) fn of(recorder: &Recorder, mix: &str, seed: u64, time: Duration) -> Report {
        Report {
            mix: mix.to_owned(),
            seed,
            time,
            healed_after: Duration::ZERO,
            faults: BTreeMap::new(),
            checks: Vec::new(),
            records: recorder.records.lock().clone(),
        }
    }

    /// Saves everything in a new directory and returns its path.
    pub(crate) fn keep(&self, log_files: &[PathBuf]) -> PathBuf {
        let wanted = std::env::var_os(DIRECTORY_VARIABLE);
        self.keep_below(&wanted.map_or_else(std::env::temp_dir, PathBuf::from), log_files)
    }

    fn keep_below(&self, parent: &Path, log_files: &[PathBuf]) -> PathBuf {
        let name = format!("ledger-chaos-{}-{}-{}", self.mix, self.seed, std::process::id());
        let directory = parent.join(name);
        std::fs::create_dir_all(&directory).unwrap();
        let mut summary = self.to_string();
        for violation in &self.records.violations {
            write!(summary, "\n\n{violation}").unwrap();
        }
        std::fs::write(directory.join("summary.txt"), summary).unwrap();
        std::fs::write(directory.join("faults.txt"), self.records.diary.join("\n")).unwrap();
        write_lines(
            &directory.join("operations.jsonl"),
            self.records.operations.iter().map(operation_json),
        );
        write_lines(&directory.join("blocks.jsonl"), self.records.blocks.iter().map(block_json));
        for file in log_files {
            let name = file.file_name().expect("a log file has a name");
            std::fs::copy(file, directory.join(name)).unwrap();
        }
        directory
    }
}

fn write_lines(path: &Path, lines: impl Iterator<Item = Value>) {
    let mut file = BufWriter::new(std::fs::File::create(path).unwrap());
    for line in lines {
        writeln!(file, "{line}").unwrap();
    }
    file.flush().unwrap();
}

fn operation_json(operation: &Operation) -> Value {
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    let call = match &operation.call {
        Call::Set(value) => json!({ "set": text(value) }),
        Call::Create(value) => json!({ "create": text(value) }),
        Call::Replace { expected, value } => {
            json!({ "replace": text(expected), "by": text(value) })
        }
        Call::Delete => json!("delete"),
        Call::Read => json!("read"),
    };
    let outcome = match &operation.outcome {
        Outcome::Done { returned_ns, reply } => match reply {
            Reply::Written { height } => json!({ "returned_ns": returned_ns, "height": height }),
            Reply::ConditionFailed => {
                json!({ "returned_ns": returned_ns, "condition_failed": true })
            }
            Reply::Value(value) => {
                let value = value.as_ref().map(|value| text(value));
                json!({ "returned_ns": returned_ns, "value": value })
            }
        },
        Outcome::Failed => json!("failed"),
        Outcome::Unknown => json!("unknown"),
    };
    json!({
        "client": operation.client, "vault": operation.vault.to_string(), "key": operation.key,
        "call": call, "invoked_ns": operation.invoked_ns, "outcome": outcome,
    })
}

fn block_json(block: &SeenBlock) -> Value {
    json!({
        "witness": block.witness, "vault": block.vault.to_string(), "height": block.height,
        "block_hash": block.block_hash.to_string(), "state_root": block.state_root.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use ledger_types::{Digest, VaultRef};

    use super::*;

    #[test]
    fn saved_report_contains_history_and_logs() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("node-0.log");
        std::fs::write(&log, "said\n").unwrap();
        let vault = VaultRef::new(1, 2);
        let operation = |call, outcome| Operation {
            client: 3,
            vault,
            key: "k".to_owned(),
            call,
            invoked_ns: 5,
            outcome,
        };
        let done = |reply| Outcome::Done { returned_ns: 9, reply };
        let (block_hash, state_root) = (Digest([1; 32]), Digest([2; 32]));
        let witness = "watcher".to_owned();
        let report = Report {
            mix: "kill".to_owned(),
            seed: 7,
            time: Duration::from_secs(1),
            healed_after: Duration::from_secs(2),
            faults: BTreeMap::from([(Kind::Kill, 4)]),
            checks: vec![("blocks", 5)],
            records: Records {
                diary: vec!["first".to_owned(), "second".to_owned()],
                counts: BTreeMap::new(),
                violations: vec!["lost write".to_owned()],
                operations: vec![
                    operation(Call::Set(b"v".to_vec()), done(Reply::Written { height: 6 })),
                    operation(Call::Read, done(Reply::Value(None))),
                    operation(Call::Delete, Outcome::Unknown),
                ],
                blocks: vec![SeenBlock { witness, vault, height: 6, block_hash, state_root }],
            },
        };
        let kept = report.keep_below(folder.path(), &[log]);
        let read = |name: &str| std::fs::read_to_string(kept.join(name)).unwrap();
        let summary = read("summary.txt");
        for words in ["mix kill, seed 7", "Kill 4", "blocks 5", "VIOLATION lost write"] {
            assert!(summary.contains(words), "{words}: {summary}");
        }
        assert_eq!(read("faults.txt"), "first\nsecond");
        assert_eq!(read("node-0.log"), "said\n");
        let lines: Vec<Value> = read("operations.jsonl")
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(lines.len(), 3);
        assert_eq!(lines[0]["call"]["set"], "v");
        assert_eq!(lines[0]["outcome"]["height"], 6);
        assert_eq!(lines[1]["outcome"]["value"], Value::Null);
        assert_eq!(lines[2]["outcome"], "unknown");
        assert!(read("blocks.jsonl").contains("0101"));
    }
}
