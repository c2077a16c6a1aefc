//! Checks the API page against the protocol: every method has one row of errors and limits, and every reason and limit
//! that a row names is documented. Only names are checked.

use std::collections::BTreeSet;

use prost_types::FileDescriptorSet;

use crate::{Finding, TextFile};

/// Path of the client API document.
pub const PAGE: &str = "docs/client/api.md";
/// Heading of the table with a row for every method.
const METHODS: &str = "## Errors and limits of each method";
/// Heading of the table of reasons.
const REASONS: &str = "## Errors";
/// Heading of the table of limits.
const LIMITS: &str = "## Limits";

/// Checks the page against the methods of the compiled protocol.
pub fn check(page: &TextFile, protocol: &FileDescriptorSet) -> Vec<Finding> {
    let (reasons, limits) = (first_column(&page.text, REASONS), first_column(&page.text, LIMITS));
    let mut messages = Vec::new();
    let mut reported = Vec::new();
    for row in rows(&page.text, METHODS) {
        let [methods, errors, row_limits] = row[..] else {
            messages.push(format!("the row {row:?} does not have three columns"));
            continue;
        };
        reported.extend(methods_of(methods));
        let unknown = |names: &str, known: &BTreeSet<String>| -> Vec<String> {
            let names = code_spans(names).filter(|name| name.contains('_')).map(str::to_owned);
            names.filter(|name| !known.contains(name)).collect()
        };
        for (kind, names) in
            [("reason", unknown(errors, &reasons)), ("limit", unknown(row_limits, &limits))]
        {
            let emit = |name| format!("{methods} names the {kind} {name}, which has no row");
            messages.extend(names.into_iter().map(emit));
        }
    }
    let methods = protocol.file.iter().flat_map(|file| &file.service).flat_map(|service| {
        service.method.iter().map(|method| format!("{}/{}", service.name(), method.name()))
    });
    let methods: BTreeSet<String> = methods.collect();
    for method in &methods {
        match reported.iter().filter(|other| *other == method).count() {
            1 => {}
            count => messages.push(format!("{method} has {count} rows under {METHODS:?}")),
        }
    }
    let outsiders = reported.iter().filter(|name| !methods.contains(*name));
    messages.extend(outsiders.map(|name| format!("{name} has a row but is not a method")));
    messages.into_iter().map(|message| Finding::new(&page.path, message)).collect()
}

/// The names in backticks in the first column of a table.
fn first_column(text: &str, heading: &str) -> BTreeSet<String> {
    let rows = rows(text, heading);
    rows.iter().flat_map(|row| code_spans(row[0])).map(str::to_owned).collect()
}

/// The methods in a cell; a name without a service belongs to the previous one.
fn methods_of(cell: &str) -> Vec<String> {
    let mut service = "";
    let mut methods = Vec::new();
    for name in code_spans(cell) {
        let method = match name.split_once('/') {
            Some((its_service, method)) => {
                service = its_service;
                method
            }
            None => name,
        };
        methods.push(format!("{service}/{method}"));
    }
    methods
}

/// The cells of the table below a heading, row by row, without its header.
fn rows<'a>(text: &'a str, heading: &str) -> Vec<Vec<&'a str>> {
    let lines = text.lines().skip_while(|line| *line != heading).skip(1);
    let section = lines.take_while(|line| !line.starts_with("## "));
    let cells = section.filter_map(|line| line.trim().strip_prefix('|')?.strip_suffix('|'));
    cells.skip(2).map(|row| row.split('|').map(str::trim).collect()).collect()
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[cfg(test)]
mod tests {
    use prost_types::{FileDescriptorProto, MethodDescriptorProto, ServiceDescriptorProto};

    use super::*;

    const TEXT: &str = "## Errors\n| reason | code |\n| --- | --- |\n| `A_B`, `C_D` | `X` |\n\n\
        ## Limits\n| limit | value |\n| --- | --- |\n| `keys_max` | 3 |\n\n\
        ## Errors and limits of each method\n| method | errors | limits |\n| --- | --- | --- |\n\
        | `Keeper/Keep`, `Drop` | common, `A_B` | `keys_max` |\n\n## Metadata\n";

    fn protocol(methods: &[&str]) -> FileDescriptorSet {
        let method = |name: &&str| MethodDescriptorProto {
            name: Some((*name).to_owned()),
            ..MethodDescriptorProto::default()
        };
        let service = ServiceDescriptorProto {
            name: Some("Keeper".to_owned()),
            method: methods.iter().map(method).collect(),
            ..ServiceDescriptorProto::default()
        };
        let file = FileDescriptorProto { service: vec![service], ..FileDescriptorProto::default() };
        FileDescriptorSet { file: vec![file] }
    }

    fn findings(text: &str, methods: &[&str]) -> Vec<String> {
        let page = TextFile { path: PAGE.to_owned(), text: text.to_owned() };
        check(&page, &protocol(methods)).into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn api_page_needs_one_row_per_method_with_documented_names() {
        let both = ["Keep", "Drop"];
        assert_eq!(findings(TEXT, &both), [""; 0]);
        let missing = findings(TEXT, &["Keep", "Drop", "Look"]);
        assert!(missing.len() == 1 && missing[0].contains("Keeper/Look has 0 rows"), "{missing:?}");
        let outsider = findings(TEXT, &["Keep"]);
        assert!(outsider.len() == 1 && outsider[0].contains("Keeper/Drop"), "{outsider:?}");
        for (from, to, name) in [
            ("`A_B` |", "`E_F` |", "reason E_F"),
            ("| `keys_max` |\n\n##", "| `items_max` |\n\n##", "limit items_max"),
        ] {
            let found = findings(&TEXT.replace(from, to), &both);
            assert!(found.len() == 1 && found[0].contains(name), "{found:?}");
        }
    }
}
