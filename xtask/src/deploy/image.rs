//! Checks that the Dockerfile builds RocksDB in a cacheable layer: the layer takes the dependency from the root
//! manifest, and no source file of ours invalidates it. The check only parses the Dockerfile.

use std::collections::BTreeSet;

use crate::{Finding, TextFile};

/// Path of the Dockerfile.
pub const PATH: &str = "deploy/Dockerfile";
/// The manifest from which the layer takes the RocksDB dependency line.
pub const MANIFEST: &str = "Cargo.toml";
/// The stage that builds RocksDB.
const STAGE: &str = "rocksdb";
/// The text in the Dockerfile that precedes the pattern for that line. The pattern ends at the next quote.
const TAKEN: &str = "grep '^";
/// Extensions of source files.
const SOURCE_ENDINGS: [&str; 2] = [".rs", ".proto"];

/// A stage of the Dockerfile.
struct Stage<'a> {
    /// Name of the build stage; empty if it is unnamed.
    name: &'a str,
    parent: &'a str,
    lines: Vec<&'a str>,
}

/// Checks the Dockerfile against the root manifest and the paths of the repository.
pub fn check(dockerfile: &TextFile, manifest: &str, paths: &BTreeSet<String>) -> Vec<Finding> {
    let stages = stages(&dockerfile.text);
    let Some(place) = stages.iter().position(|stage| stage.name == STAGE) else {
        return vec![Finding::new(&dockerfile.path, format!("has no stage {STAGE}"))];
    };
    let mut messages: Vec<String> =
        dependency_message(&stages[place], manifest).into_iter().collect();
    for copied in copied_files(&stages[..=place]) {
        let is_source = |path: &&String| {
            is_in(path, copied) && SOURCE_ENDINGS.iter().any(|ending| path.ends_with(ending))
        };
        if let Some(source) = paths.iter().find(is_source) {
            messages.push(format!(
                "stage {STAGE} copies {copied:?}, so RocksDB is rebuilt when {source} changes"
            ));
        }
    }
    let option = format!("--from={STAGE}");
    let mut later = stages[place + 1..].iter().flat_map(|stage| &stage.lines);
    if !later.any(|line| line.split_whitespace().any(|word| word == option)) {
        messages.push(format!("no later stage uses what stage {STAGE} has built"));
    }
    messages.into_iter().map(|message| Finding::new(&dockerfile.path, message)).collect()
}

fn stages(dockerfile: &str) -> Vec<Stage<'_>> {
    let mut stages: Vec<Stage<'_>> = Vec::new();
    for line in dockerfile.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.first() == Some(&"FROM") {
            let word = |number: usize| words.get(number).copied().unwrap_or_default();
            stages.push(Stage { name: word(3), parent: word(1), lines: Vec::new() });
        } else if let Some(stage) = stages.last_mut() {
            stage.lines.push(line);
        }
    }
    stages
}

/// Checks that the stage's pattern matches exactly one complete line of the manifest, which is all that the stage gets.
fn dependency_message(stage: &Stage<'_>, manifest: &str) -> Option<String> {
    let taken = stage.lines.iter().find_map(|line| line.split_once(TAKEN));
    let Some((beginning, _)) = taken.and_then(|(_, rest)| rest.split_once('\'')) else {
        return Some(format!("stage {STAGE} takes no line of {MANIFEST}"));
    };
    let found: Vec<&str> = manifest.lines().filter(|line| line.starts_with(beginning)).collect();
    match found.as_slice() {
        [line] if line.parse::<toml::Table>().is_ok() => None,
        [_] => Some(format!("{beginning:?} in {MANIFEST} must end on its line for stage {STAGE}")),
        _ => {
            let count = found.len();
            Some(format!("{MANIFEST} has {count} lines {beginning:?}, and stage {STAGE} needs one"))
        }
    }
}

/// The files and directories of the repository that the last of these stages and its parents copy.
fn copied_files<'a>(stages: &[Stage<'a>]) -> Vec<&'a str> {
    let (mut copied, mut rest) = (Vec::new(), stages);
    while let Some((stage, before)) = rest.split_last() {
        copied.extend(stage.lines.iter().flat_map(|line| copied_by(line)));
        let parent = before.iter().rposition(|other| other.name == stage.parent);
        rest = parent.map_or(&[], |place| &before[..=place]);
    }
    copied
}

fn copied_by(line: &str) -> Vec<&str> {
    let mut words = line.split_whitespace();
    let is_copy = matches!(words.next(), Some("COPY" | "ADD"));
    if !is_copy || line.contains("--from=") {
        return Vec::new();
    }
    let mut files: Vec<&str> = words.filter(|word| !word.starts_with("--")).collect();
    // The last argument is the destination.
    files.pop();
    files
}

/// True if the path is this file, or in this directory.
fn is_in(path: &str, copied: &str) -> bool {
    let copied = copied.trim_start_matches("./").trim_end_matches('/');
    let rest = path.strip_prefix(copied);
    matches!(copied, "" | ".") || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKERFILE: &str = include_str!("../../../deploy/Dockerfile");
    const ROOT: &str = include_str!("../../../Cargo.toml");

    /// Findings after a replacement in the Dockerfile and one in the manifest.
    fn findings_after_replacing(image: (&str, &str), manifest: (&str, &str)) -> String {
        assert!(DOCKERFILE.contains(image.0), "{image:?}");
        assert!(ROOT.contains(manifest.0), "{manifest:?}");
        let text = DOCKERFILE.replacen(image.0, image.1, 1);
        let dockerfile = TextFile { path: PATH.to_owned(), text };
        let paths = ["Cargo.toml", "src/main.rs", "xtask/rocksdb-cxx.sh", "xtask/src/main.rs"];
        let paths = paths.map(str::to_owned).into();
        let findings = check(&dockerfile, &ROOT.replacen(manifest.0, manifest.1, 1), &paths);
        findings.iter().map(|finding| finding.to_string() + "\n").collect()
    }

    #[test]
    fn shipped_image_caches_rocksdb_layer() {
        assert_eq!(findings_after_replacing(("", ""), ("", "")), "");
    }

    #[test]
    fn image_changes_that_break_layer_caching_are_reported() {
        for (from, to, message) in [
            ("AS rocksdb", "AS database", "has no stage rocksdb"),
            ("COPY .cargo .cargo", "COPY . .", "when src/main.rs changes"),
            ("COPY .cargo .cargo", "COPY --chown=1:1 ./src/ .cargo /x/", "copies \"./src/\""),
            // In the parent stage, whose layers it builds on.
            ("COPY xtask/setup.sh xtask/", "COPY xtask xtask", "when xtask/src/main.rs changes"),
            ("grep '^rocksdb = '", "grep '^stones = '", "has 0 lines \"stones = \""),
            ("grep '^rocksdb = '", "grep rocksdb", "takes no line"),
            ("COPY --from=rocksdb", "COPY --from=tools", "no later stage uses"),
        ] {
            let findings = findings_after_replacing((from, to), ("", ""));
            assert!(findings.contains(message), "{from} -> {to} gave {findings:?}");
        }
        for (from, to, message) in [
            ("\nrocksdb = {", "\nrocksdb = {\n", "must end on its line"),
            ("\nrocksdb = {", "\n  rocksdb = {", "has 0 lines"),
            ("\nrocksdb = {", "\nrocksdb = 1\nrocksdb = {", "has 2 lines"),
        ] {
            let findings = findings_after_replacing(("", ""), (from, to));
            assert!(findings.contains(message), "{from:?} -> {to:?} gave {findings:?}");
        }
    }
}
