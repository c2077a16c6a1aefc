//! Output formats: human-readable tables and JSON.
//!
//! `stdio` writes the output and escapes control characters. Cells must stay separate until then, because a tab in a
//! name would otherwise start a new column.

use std::borrow::Cow;

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use ledger_types::printable;
use serde::Serialize;

use crate::{json, stdio};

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
pub(crate) fn rows(
    format: Format,
    headings: &[&str],
    rows: Vec<Vec<String>>,
    json: &impl Serialize,
) {
    match format {
        Format::Json => document(json),
        Format::Table => table(headings, rows),
    }
}

/// Prints name-value pairs, one per line, or the given JSON.
pub(crate) fn facts(format: Format, facts: &[(&str, String)], json: &impl Serialize) {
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
pub(crate) fn lines(format: Format, lines: &[Vec<String>], json: &impl Serialize) {
    match format {
        Format::Json => document(json),
        Format::Table => lines.iter().for_each(|cells| stdio::line(cells)),
    }
}

/// Prints one item of a stream: a line of cells, or of JSON.
pub(crate) fn line<T: AsRef<str>>(format: Format, cells: &[T], json: &impl Serialize) {
    match format {
        Format::Json => stdio::json(&json::compact(json)),
        Format::Table => stdio::line(cells),
    }
}

pub(crate) fn document(json: &impl Serialize) {
    stdio::json(&json::pretty(json));
}

/// Prints rows under headings.
pub(crate) fn table(headings: &[&str], rows: Vec<Vec<String>>) {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(headings.iter().map(|heading| heading.to_uppercase()));
    // Escape before the widths are measured, so that no cell spans two lines.
    let cells = |row: &Vec<String>| row.iter().map(|cell| printable(cell).into_owned()).collect();
    table.add_rows(rows.iter().map(cells).collect::<Vec<Vec<String>>>());
    table.to_string().lines().for_each(|line| stdio::line(&[line]));
}

/// Formats a value for display: as text if it is printable, otherwise in hexadecimal.
pub(crate) fn value_text(value: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(value) {
        Ok(text) if !text.chars().any(|c| c.is_control() && c != '\n' && c != '\t') => text.into(),
        _ => format!("0x{}", hex::encode(value)).into(),
    }
}

/// Formats a size in binary units, such as `1.5 KiB`.
pub(crate) fn bytes_text(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_text_picks_fitting_unit() {
        let reported = [0, 1023, 1024, 1536, 64 << 20, 3 << 30, 5 << 40, 5 << 50].map(bytes_text);
        let expected =
            ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "64.0 MiB", "3.0 GiB", "5.0 TiB", "5120.0 TiB"];
        assert_eq!(reported, expected);
    }
}
