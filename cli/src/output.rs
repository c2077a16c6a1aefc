//! Output formats: human-readable tables and JSON.
//!
//! `stdio` writes the output and escapes control characters. Cells must stay separate until then, because a tab in a
//! name would otherwise start a new column.

use std::borrow::Cow;
use std::io::{IsTerminal as _, Write as _};

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use ledger_types::printable;
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::stdio;

/// Output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table.
    #[default]
    Table,
    /// One JSON document, or one per line for streamed results.
    Json,
}

/// Prints rows under headings, or the given JSON.
pub(crate) fn rows(format: Format, headings: &[&str], rows: Vec<Vec<String>>, json: &Value) {
    match format {
        Format::Json => document(json),
        Format::Table => {
            let table = table(headings, rows).to_string();
            table.lines().for_each(|line| stdio::line(&[line]));
        }
    }
}

/// Prints one record or a list of records as a table whose headings are field names, or as JSON.
pub(crate) fn records(format: Format, headings: &[&str], json: &Value) {
    let cell = |field: &Value| match field {
        Value::String(text) => text.clone(),
        Value::Array(texts) => texts.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    let records = json.as_array().map_or(std::slice::from_ref(json), Vec::as_slice);
    let row = |one: &Value| {
        headings.iter().map(|heading| cell(&one[heading.replace(' ', "_")])).collect()
    };
    rows(format, headings, records.iter().map(row).collect(), json);
}

/// Prints name-value pairs, one per line, or the given JSON.
pub(crate) fn facts(format: Format, facts: &[(&str, String)], json: &Value) {
    match format {
        Format::Json => document(json),
        Format::Table => {
            let width = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
            for (name, value) in facts {
                stdio::line(&[format!("{name:width$}  {value}")]);
            }
        }
    }
}

/// Prints lines of cells, or the given JSON.
pub(crate) fn lines(format: Format, lines: &[Vec<String>], json: &Value) {
    match format {
        Format::Json => document(json),
        Format::Table => lines.iter().for_each(|cells| stdio::line(cells)),
    }
}

/// Prints one item of a stream: a line of cells, or of JSON.
pub(crate) fn line<T: AsRef<str>>(format: Format, cells: &[T], json: &Value) {
    match format {
        Format::Json => stdio::json(&json.to_string()),
        Format::Table => stdio::line(cells),
    }
}

pub(crate) fn document(json: &Value) {
    stdio::json(&format!("{json:#}"));
}

/// Prompts for confirmation of a permanent deletion. Fails if the user declines or there is no terminal.
pub(crate) fn confirm(what: &str) -> Result<(), Failure> {
    confirm_final(
        &format!("this permanently deletes {what}"),
        &format!("Delete {what} permanently?"),
    )
}

/// Prompts for confirmation of an irreversible action. Fails if the user declines, or, with `meaning` in the error, if
/// there is no terminal.
pub(crate) fn confirm_final(meaning: &str, question: &str) -> Result<(), Failure> {
    let (mut asked, heard) = (std::io::stderr(), std::io::stdin());
    if !asked.is_terminal() || !heard.is_terminal() {
        return Err(Failure::usage(format!("{meaning}: confirm with --yes")));
    }
    let mut answer = String::new();
    let read = write!(asked, "{} Type yes: ", printable(question))
        .and_then(|()| heard.read_line(&mut answer));
    match read {
        Ok(_) if answer.trim() == "yes" => Ok(()),
        _ => Err(Failure::failed("nothing was changed")),
    }
}

/// Prints the name and deletion time of a deleted object.
pub(crate) fn deletion(format: Format, kind: &str, name: &str, deleted_at_ns: u64) {
    let seconds = deleted_at_ns / 1_000_000_000;
    let all = [(kind, name.to_owned()), ("deleted at", format!("{seconds} s since 1970"))];
    facts(format, &all, &json!({ kind: name, "deleted_at_ns": deleted_at_ns }));
}

fn table(headings: &[&str], rows: Vec<Vec<String>>) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(headings.iter().map(|heading| heading.to_uppercase()));
    // Escape before the widths are measured, so that no cell spans two lines.
    let cells = |row: &Vec<String>| row.iter().map(|cell| printable(cell).into_owned()).collect();
    table.add_rows(rows.iter().map(cells).collect::<Vec<Vec<String>>>());
    table
}

/// Formats a value for display: as text if it is printable, otherwise in hexadecimal.
pub(crate) fn value_text(value: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(value) {
        Ok(text) if !text.chars().any(|c| c.is_control() && c != '\n' && c != '\t') => text.into(),
        _ => format!("0x{}", hex::encode(value)).into(),
    }
}

/// Formats a value as JSON, with exactly one of `value` and `value_hex` set.
pub(crate) fn value_json(value: &[u8]) -> Value {
    match std::str::from_utf8(value) {
        Ok(text) => json!({ "value": text }),
        Err(_) => json!({ "value_hex": hex::encode(value) }),
    }
}
