//! Reports retired words and suggests the standard term for each.
//!
//! Checks documents, comments and messages. Code, names in backticks, code blocks and link targets are exempt.

use crate::code::places;
use crate::{Finding, TextFile};

/// Retired words, each group with what to write instead. A word counts whole, in any case, so each form is listed. Words
/// that have a plain meaning as well, such as `note` or `group`, do not belong here.
const RETIRED: &[(&[&str], &str)] = &[
    (&["asleep", "sleeper", "sleepers"], "hibernated"),
    (&["carry out", "carries out", "carried out"], "execute"),
    (&["cut a snapshot", "cuts a snapshot", "snapshot is cut"], "create a snapshot"),
    (&["group 0"], "`_system`"),
    (&["incarnation", "incarnations", "raft id", "raft ids"], "replica ID"),
    (&["judge", "judged", "judges", "oracle", "oracles"], "check, checker"),
    (&["laggard", "laggards"], "lagging follower"),
    (&["leaderships"], "leadership, which is transferred"),
    (&["let go of", "lets go of"], "truncate, release"),
    (&["mend", "mended", "mending", "mends"], "fix, repair"),
    (&["stranger", "strangers"], "unknown peer"),
    (&["told"], "reported, returned"),
    (&["unfit"], "ineligible for leadership"),
    (&["verdict", "verdicts"], "result"),
];

/// Files that keep their words: decisions are not edited once they have been acted on, and this one lists them.
const EXEMPT: &[&str] = &["docs/decisions/", "xtask/src/words.rs"];

/// Finds retired words in one file.
pub fn check(file: &TextFile) -> Vec<Finding> {
    let Some(prose) = prose(file) else { return Vec::new() };
    // A line break may stand between two words.
    let text = prose.replace('\n', " ").to_ascii_lowercase();
    let mut findings = Vec::new();
    for (words, instead) in RETIRED {
        for word in *words {
            findings.extend(places(&text, word).map(|at| {
                let line = prose[..at].matches('\n').count() + 1;
                let message = format!("\"{word}\" is retired; write: {instead}");
                Finding::new(format!("{}:{line}", file.path), message)
            }));
        }
    }
    findings
}

/// The human-readable text of a file, with its line breaks; `None` for files that are not checked.
fn prose(file: &TextFile) -> Option<String> {
    let is_exempt = EXEMPT.iter().any(|path| file.path.starts_with(path));
    match file.path.rsplit_once('.')?.1 {
        _ if is_exempt => None,
        "md" => Some(markdown_prose(&file.text)),
        "rs" if !file.path.contains("tests") => Some(comments_and_texts(&file.text)),
        "rs" | "proto" | "cjs" => Some(comments(&file.text, "//")),
        "py" | "sh" | "toml" | "yaml" | "yml" => Some(comments(&file.text, "#")),
        _ => None,
    }
}

/// The full-line comments of a file.
fn comments(text: &str, marker: &str) -> String {
    let mut prose = String::with_capacity(text.len() / 4);
    for line in text.lines() {
        if let Some(comment) = line.trim_start().strip_prefix(marker) {
            push_spoken(&mut prose, comment.trim_start_matches(['/', '!']));
        }
        prose.push('\n');
    }
    prose
}

/// The comments and messages of a Rust file. Only literals with a space count, because others may be stored names.
/// Literals in tests are skipped.
fn comments_and_texts(text: &str) -> String {
    let mut prose = String::with_capacity(text.len() / 4);
    let mut is_test = false;
    for (line, comment) in text.lines().zip(comments(text, "//").lines()) {
        is_test |= line == "mod tests {";
        prose.push_str(comment);
        if !is_test && comment.is_empty() {
            for literal in line.split('"').skip(1).step_by(2).filter(|text| text.contains(' ')) {
                push_spoken(&mut prose, literal);
                prose.push(' ');
            }
        }
        prose.push('\n');
    }
    prose
}

/// Appends a line without its code spans.
fn push_spoken(prose: &mut String, line: &str) {
    for (part, is_spoken) in line.split('`').zip([true, false].into_iter().cycle()) {
        prose.push_str(if is_spoken { part } else { "`" });
    }
}

/// The text of a document without code and without the targets of links.
fn markdown_prose(text: &str) -> String {
    let mut prose = String::with_capacity(text.len());
    let mut is_code = false;
    for line in text.lines() {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        if !is_code && !is_fence {
            push_spoken(&mut prose, line);
        }
        prose.push('\n');
    }
    without_link_targets(&prose)
}

fn without_link_targets(text: &str) -> String {
    let mut parts = text.split("](");
    let mut rest = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        rest.push(']');
        rest.push_str(part.split_once(')').map_or(part, |(_, after)| after));
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        let file = TextFile { path: path.into(), text: text.into() };
        check(&file).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn retired_word_is_reported_with_line_and_replacement() {
        assert_eq!(
            found("docs/a.md", "fine\nTwo Laggards.\n"),
            ["docs/a.md:2: \"laggards\" is retired; write: lagging follower"]
        );
        assert_eq!(found("README.md", "it lets\ngo of entries").len(), 1, "across lines");
        assert_eq!(found("proto/a.proto", "// Not told.\nUNSPECIFIED = 0;").len(), 1);
    }

    #[test]
    fn retired_word_is_reported_in_messages() {
        for text in ["#[error(\"nobody was told\")]", "info!(\n    \"nobody was told\"\n);"] {
            assert_eq!(found("src/a.rs", text).len(), 1, "{text}");
        }
        assert_eq!(found("src/a.rs", "let name = \"told\";"), [""; 0], "may be a stored name");
        assert_eq!(found("src/a/tests.rs", "panic!(\"nobody was told\");"), [""; 0]);
        assert_eq!(found("a.yaml", "# Nobody was told.\ntold: 1\n").len(), 1);
    }

    #[test]
    fn retired_word_is_ignored_in_code_links_and_longer_words() {
        for text in [
            "`state=\"asleep\"` and `told`",
            "```sh\nmake oracles\n```\n",
            "[who](a/strangers.rs)",
            "Mendel untold",
        ] {
            assert_eq!(found("docs/a.md", text), [""; 0], "{text}");
        }
    }

    #[test]
    fn retired_word_is_ignored_in_decision_records() {
        assert_eq!(found("docs/decisions/0001-a.md", "a stranger"), [""; 0]);
        assert_eq!(found("src/a.rs", "let stranger = 1;\n    /// A stranger.\n").len(), 1);
    }
}
