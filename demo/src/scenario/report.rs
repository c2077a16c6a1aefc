//! Terminal output and number formatting for the demo. Callers decide whether a check passed.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use ledger_types::printable;

/// Prints the output line by line.
#[derive(Debug)]
pub(super) struct Reporter {
    out: io::Stdout,
    colour: bool,
    steps: usize,
}

impl Reporter {
    /// Prints to standard output, with colors if that is a terminal.
    pub(super) fn new() -> Reporter {
        let out = io::stdout();
        let colour = out.is_terminal() && std::env::var_os("NO_COLOR").is_none();
        Reporter { out, colour, steps: 0 }
    }

    /// Begins a numbered section.
    pub(super) fn step(&mut self, title: impl Display) {
        self.steps += 1;
        let text = format!("{}. {title}", self.steps);
        let text = self.paint("1", &printable(&text));
        self.line(format_args!("\n{text}"));
    }

    pub(super) fn fact(&mut self, text: impl Display) {
        self.line(format_args!("   {}", printable(&text.to_string())));
    }

    pub(super) fn passed(&mut self, text: impl Display) {
        let mark = self.paint("32", "ok");
        self.line(format_args!("   {mark} {}", printable(&text.to_string())));
    }

    /// Prints the error that aborted the demo.
    pub(super) fn failed(&mut self, text: impl Display) {
        let mark = self.paint("31", "FAILED");
        // The message may end with the last lines of a node's log.
        let text = text.to_string();
        let lines: Vec<_> = text.lines().map(printable).collect();
        self.line(format_args!("\n{mark}: {}", lines.join("\n")));
    }

    /// Prints trusted text without escaping. External text must go through the methods above.
    pub(super) fn line(&mut self, text: impl Display) {
        // Ignore write errors: a closed standard output leaves nowhere to report them.
        let _ = writeln!(self.out, "{text}");
        let _ = self.out.flush();
    }

    pub(super) fn table(&mut self, rows: &[(String, String)]) {
        let mut table = Table::new();
        table.load_preset(presets::UTF8_BORDERS_ONLY);
        for (name, value) in rows {
            table.add_row([name, value]);
        }
        if let Some(values) = table.column_mut(1) {
            values.set_cell_alignment(CellAlignment::Right);
        }
        self.line(format_args!("\n{table}"));
    }

    fn paint(&self, colour: &str, text: &str) -> String {
        if self.colour { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

/// A count with thousands separators.
pub(super) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// Formats a per-second rate, rounded.
pub(super) fn rate(per_second: f64) -> String {
    if per_second.is_finite() && per_second >= 0.0 {
        count(per_second.round() as u64)
    } else {
        "-".to_owned()
    }
}

/// Milliseconds with a suitable number of digits.
pub(super) fn milliseconds(time: Duration) -> String {
    let ms = time.as_secs_f64() * 1e3;
    if ms < 10.0 { format!("{ms:.2} ms") } else { format!("{ms:.0} ms") }
}

pub(super) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

pub(super) fn mebibytes(bytes: u64) -> String {
    format!("{:.0} MiB", bytes as f64 / (1024.0 * 1024.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_for_reading() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(count), ["0", "999", "1 000", "1 234 567"]);
        assert_eq!(rate(12_345.6), "12 346");
        assert_eq!(rate(f64::NAN), "-");
        assert_eq!(milliseconds(Duration::from_micros(1_234)), "1.23 ms");
        assert_eq!(milliseconds(Duration::from_millis(1_234)), "1234 ms");
        assert_eq!(mebibytes(3 * 1024 * 1024), "3 MiB");
    }
}
