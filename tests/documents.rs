//! Extracts the command lines from the repository's documentation, for tests that parse or run them.
//!
//! A command line is an invocation of one of our binaries, in a code block or in backticks.

use std::path::Path;

use crate::repository_file;

/// The prefixes that identify a command line.
const PROGRAMS: [&str; 4] = ["ledger-cli ", "ledger-admin ", "grpcurl ", "ledger config "];
/// Directories that contain only generated or third-party files.
const LEFT_OUT: [&str; 2] = ["target", "node_modules"];
/// Historical documents, whose commands may be outdated.
const HISTORY: [&str; 3] = ["CHANGELOG.md", "FINDINGS.md", "docs/decisions"];

/// Placeholders used in the documentation, with values that the commands accept.
pub const COMMAND_PLACEHOLDERS: [(&str, &str); 8] = [
    ("VAULT", "1"),
    ("ID", "1"),
    ("NS/V", "1/1"),
    ("S", "1"),
    ("K", "2"),
    ("X", "2"),
    ("NAMESPACE", "acme"),
    ("NS", "acme"),
];

/// A command line in a document.
#[derive(Clone, Debug)]
pub struct DocumentedLine {
    /// The document's path and the line number.
    pub place: String,
    /// The command as passed to a shell, without a trailing comment.
    pub text: String,
    /// The command is in a code block, so it must be complete. An inline one may omit required arguments.
    pub is_in_block: bool,
}

impl DocumentedLine {
    /// The command's words, with placeholders substituted.
    pub fn words(&self, placeholders: &[(&str, &str)]) -> Vec<String> {
        // A command substitution counts as one word. Redirections and pipes are not part of the command.
        let mut text = self.text.clone();
        while let Some((before, rest)) = text.clone().split_once("$(") {
            let after = rest.split_once(')').map_or("", |(_, after)| after);
            text = format!("{before}x{after}");
        }
        let command = text.split([' ', '\t']).take_while(|word| !word.starts_with(['>', '|']));
        command.filter(|word| !word.is_empty()).map(|word| filled(word, placeholders)).collect()
    }

    /// The shell command, with placeholders substituted.
    pub fn shell(&self, placeholders: &[(&str, &str)]) -> String {
        let words = self.text.split(' ').map(|word| filled(word, placeholders));
        words.collect::<Vec<_>>().join(" ")
    }
}

fn filled(word: &str, placeholders: &[(&str, &str)]) -> String {
    let found = placeholders.iter().find(|(name, _)| *name == word);
    found.map_or(word, |(_, value)| value).to_owned()
}

/// The command lines of all documents, ordered by path.
pub fn command_lines() -> Vec<DocumentedLine> {
    let mut lines = Vec::new();
    read_directory(&repository_file(""), &mut lines);
    lines
}

fn read_directory(directory: &Path, lines: &mut Vec<DocumentedLine>) {
    let entries = std::fs::read_dir(directory).expect("a directory of the repository");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("a file").path()).collect();
    paths.sort();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_left_out = name.starts_with('.') || LEFT_OUT.contains(&name.as_str());
        if is_left_out || HISTORY.iter().any(|history| path.ends_with(history)) {
            continue;
        }
        if path.is_dir() {
            read_directory(&path, lines);
        } else if name.ends_with(".md") {
            let text = std::fs::read_to_string(&path).expect("a document is text");
            read_document(&path.display().to_string(), &text, lines);
        }
    }
}

fn read_document(document: &str, text: &str, lines: &mut Vec<DocumentedLine>) {
    let mut is_in_block = false;
    for (number, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            is_in_block = !is_in_block;
            continue;
        }
        let parts: Vec<&str> = match is_in_block {
            true => vec![line],
            false => line.split('`').skip(1).step_by(2).collect(),
        };
        for text in parts.into_iter().filter_map(command) {
            let place = format!("{document}:{}", number + 1);
            lines.push(DocumentedLine { place, text, is_in_block });
        }
    }
}

/// The command in a line of code, starting at the binary's name. Drops any prefix, such as `kubectl exec`.
fn command(code: &str) -> Option<String> {
    let starts = PROGRAMS.iter().filter_map(|program| code.find(program));
    let command = &code[starts.min()?..];
    let command = command.split(" #").next().unwrap_or(command).trim_end();
    // Strip the closing parenthesis of `source <(command)`.
    let command = if code.contains("<(") { command.trim_end_matches(')') } else { command };
    Some(command.to_owned())
}
