//! Per-file source conventions: a module header, a meaningful file name, and no forbidden constructs.

use crate::code::{code_only, has_word, names_crate};
use crate::{Finding, TextFile};

/// File names that do not describe their contents.
const FORBIDDEN_FILE_NAMES: &[&str] =
    &["util", "utils", "helper", "helpers", "common", "manager", "misc", "shared"];
/// Constructors of unbounded queues.
const UNBOUNDED_QUEUES: &[&str] = &["unbounded_channel(", "unbounded()", "unbounded::<"];
/// Files whose queues are bounded by bytes instead of length, each with a description of the bound.
const BOUNDED_BY_BYTES: &[(&str, &str)] = &[
    ("shard/src/driver/start.rs", "events hold permits of the byte gauges in ingress.rs"),
    ("shard/src/ingress.rs", "a test's channel under the same gauges"),
];
/// Macros that emit a log event or create a span.
const LOG_MACROS: &[&str] = &["trace!(", "debug!(", "info!(", "warn!(", "error!(", "span!("];
/// Keys that every JSON log line has. A field with the same name would be a duplicate.
const LOG_LINE_KEYS: &[&str] = &["timestamp", "level", "message", "target", "span", "spans"];
/// Marks of unfinished work, split so that this file does not contain them.
const UNFINISHED_MARKS: &[&str] = &[concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];
/// Crates whose results must be bit-identical on every machine.
const FLOAT_FREE: &[&str] = &["types/src/", "proof/src/", "shard/core/src/"];
/// Per crate directory: a dependency, and the only files or directories that may name it.
pub const RESTRICTED_IMPORTS: &[(&str, &str, &[&str])] = &[
    ("shard/core/", "raft", &["shard/core/src/replica.rs", "shard/core/src/replica/"]),
    ("proof/", "rs_merkle", &["proof/src/transaction/merkle.rs"]),
];

/// Checks one file; files that are not Rust are checked for unfinished marks only.
pub fn check(file: &TextFile) -> Vec<Finding> {
    let mut findings = unfinished_marks(file);
    if !file.path.ends_with(".rs") {
        return findings;
    }
    let mut report = |message: String| findings.push(Finding::new(&file.path, message));
    if !file.text.starts_with("//!") {
        report("must start with //! and a description of the module".into());
    }
    let stem = file.path.rsplit('/').next().unwrap_or("").trim_end_matches(".rs");
    if FORBIDDEN_FILE_NAMES.contains(&stem) {
        report(format!("`{stem}` is too generic; name the file after its concept"));
    }
    let code = code_only(&file.text);
    let by_bytes = BOUNDED_BY_BYTES.iter().any(|(path, _)| *path == file.path);
    for queue in UNBOUNDED_QUEUES.iter().filter(|queue| !by_bytes && code.contains(**queue)) {
        report(format!("`{queue}` creates an unbounded queue"));
    }
    for key in LOG_LINE_KEYS.iter().filter(|key| logs_field(&code, key)) {
        report(format!("every log line has `{key}` already; give the field another name"));
    }
    if FLOAT_FREE.iter().any(|directory| file.path.starts_with(directory)) {
        for word in ["f32", "f64"].iter().filter(|word| has_word(&code, word)) {
            report(format!("`{word}` is not exact; replicas must compute the same bits"));
        }
    }
    for (directory, dependency, namers) in RESTRICTED_IMPORTS {
        let is_namer = |namer: &str| {
            file.path == *namer || (namer.ends_with('/') && file.path.starts_with(namer))
        };
        let may_name = !file.path.starts_with(directory) || namers.iter().copied().any(is_namer);
        if !may_name && names_crate(&code, dependency) {
            report(format!("only {} may name `{dependency}`", namers.join(", ")));
        }
    }
    findings
}

/// Whether a log macro in `code` has a field of this name.
fn logs_field(code: &str, name: &str) -> bool {
    let fields = LOG_MACROS.iter().flat_map(|name| code.split(name).skip(1)).map(|rest| {
        let mut depth = 1;
        let is_end = |character: char| {
            depth += i32::from(character == '(') - i32::from(character == ')');
            depth == 0
        };
        rest.split(is_end).next().unwrap_or("")
    });
    let mut names = fields
        .flat_map(|fields| fields.split(','))
        .map(|field| field.split('=').next().unwrap_or("").trim().trim_start_matches(['%', '?']));
    names.any(|field| field == name)
}

fn unfinished_marks(file: &TextFile) -> Vec<Finding> {
    let lines = file.text.lines().enumerate();
    lines
        .filter(|(_, line)| UNFINISHED_MARKS.iter().any(|mark| has_word(line, mark)))
        .map(|(number, _)| {
            let place = format!("{}:{}", file.path, number + 1);
            Finding::new(place, "unfinished-work marker; finish the work or file an issue")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(path: &str, text: &str) -> String {
        let findings = check(&TextFile { path: path.into(), text: text.into() });
        findings.iter().map(|finding| finding.to_string() + "\n").collect()
    }

    #[test]
    fn plain_file_passes() {
        assert_eq!(messages("types/src/key.rs", "//! Keys.\npub fn f() {}\n"), "");
    }

    #[test]
    fn missing_header_is_reported() {
        assert!(messages("types/src/key.rs", "pub fn f() {}\n").contains("must start with //!"));
    }

    #[test]
    fn generic_file_name_is_reported() {
        assert!(messages("src/utils.rs", "//! Odds and ends.\n").contains("too generic"));
    }

    #[test]
    fn unbounded_queue_is_reported_in_code_only() {
        let code = "//! Queue.\nfn f() { let (s, r) = unbounded_channel(); }\n";
        assert!(messages("src/queue.rs", code).contains("unbounded queue"));
        assert_eq!(messages("src/queue.rs", "//! Queue.\n// never unbounded()\n"), "");
    }

    #[test]
    fn reserved_log_field_is_reported() {
        let of =
            |fields: &str| format!("//! Log.\nfn f(level: u8) {{ warn!({fields}, \"x\"); }}\n");
        for fields in ["level", "%level", "shard, level = level.0", "a = f(1, 2), target = 3"] {
            assert!(messages("src/log.rs", &of(fields)).contains("another name"), "{fields}");
        }
        for fields in ["feature_level = level", "target: \"audit\"", "a = level"] {
            assert_eq!(messages("src/log.rs", &of(fields)), "", "{fields}");
        }
    }

    #[test]
    fn unfinished_marks_are_reported_in_any_file() {
        let text = format!("fine\n# {}: later\n", UNFINISHED_MARKS[0]);
        assert!(messages("deploy/Dockerfile", &text).starts_with("deploy/Dockerfile:2:"));
    }

    #[test]
    fn floats_are_reported_in_deterministic_crates_only() {
        let text = "//! Rate.\nfn rate() -> f64 { 0.5 }\n";
        assert!(messages("shard/core/src/rate.rs", text).contains("not exact"));
        assert_eq!(messages("src/rate.rs", text), "");
    }

    #[test]
    fn restricted_import_of_raft_is_reported() {
        let text = "//! Apply.\nuse raft::RawNode;\n";
        assert!(messages("shard/core/src/apply.rs", text).contains("may name `raft`"));
        assert_eq!(messages("shard/core/src/replica.rs", text), "");
        assert_eq!(messages("shard/core/src/replica/storage.rs", text), "");
        assert!(messages("shard/core/src/replica_set.rs", text).contains("may name `raft`"));
    }

    #[test]
    fn restricted_import_of_rs_merkle_is_reported() {
        let text = "//! Log.\nuse rs_merkle::MerkleTree;\n";
        assert!(messages("proof/src/block_log.rs", text).contains("may name `rs_merkle`"));
    }
}
