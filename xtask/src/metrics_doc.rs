//! Checks that the operators' page documents exactly the metrics in the node's source. Only names are checked.

use std::collections::BTreeSet;

use crate::{Finding, TextFile};

/// Path of the document that lists all metrics.
pub const PAGE: &str = "docs/operations/README.md";
/// Source directory that contains the node's metric names, each as a separate string literal.
const SOURCES: &str = "src/";
/// Prefixes of metric names.
const PREFIXES: [&str; 2] = ["ledger_", "vault_health"];
/// Suffix that Prometheus appends to the name of a histogram.
const BUCKET: &str = "_bucket";

/// Checks the page against the names in the node's sources.
pub fn check(page: &TextFile, texts: &[TextFile]) -> Vec<Finding> {
    let is_source = |file: &&TextFile| file.path.starts_with(SOURCES) && file.path.ends_with(".rs");
    let sources = texts.iter().filter(is_source);
    let named: BTreeSet<&str> = sources.flat_map(|file| strings(&file.text)).collect();
    let documented: BTreeSet<&str> = page.text.lines().flat_map(quoted).collect();
    let missing = named.difference(&documented).map(|name| format!("lacks the metric {name}"));
    let unknown = documented.difference(&named).map(|name| format!("unknown metric {name}"));
    missing.chain(unknown).map(|message| Finding::new(&page.path, message)).collect()
}

/// The strings in a source file that are metric names.
fn strings(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices('"').filter_map(move |(at, _)| {
        let rest = &text[at + 1..];
        let len = rest.find(|c: char| !is_name(c)).unwrap_or(rest.len());
        let is_whole = rest[len..].starts_with('"');
        (is_whole && is_metric(&rest[..len])).then_some(&rest[..len])
    })
}

/// The metrics in backticks on a line of the page, alone or in an expression.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    let code = line.split('`').skip(1).step_by(2);
    let names =
        code.flat_map(|code| code.split(|c: char| !is_name(c))).filter(|name| is_metric(name));
    names.map(|name| name.strip_suffix(BUCKET).unwrap_or(name))
}

fn is_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

fn is_metric(name: &str) -> bool {
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(page: &str) -> Vec<String> {
        let source = "name(\"ledger_ready\"); quote = '\"'; log(\"ledger_shard=info\"); h(\"ledger_time_seconds\")";
        let file = |path: &str, text: &str| TextFile { path: path.into(), text: text.into() };
        let texts = [file("src/metrics.rs", source), file("client/src/a.rs", "\"ledger_client\"")];
        check(&file(PAGE, page), &texts).into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn page_with_every_metric_passes() {
        let page =
            "| `ledger_ready` | yes |\n`rate(ledger_time_seconds_bucket[5m])` of `ledger-cli`\n";
        assert_eq!(messages(page), [""; 0]);
    }

    #[test]
    fn missing_and_unknown_metrics_are_reported() {
        assert_eq!(messages("`ledger_ready`"), ["lacks the metric ledger_time_seconds"]);
        let page = "`ledger_ready`, `ledger_time_seconds`, `ledger_gone`";
        assert_eq!(messages(page), ["unknown metric ledger_gone"]);
    }
}
