//! Compares measurements with their baselines and targets, and renders them as Markdown tables.

use std::collections::BTreeMap;

use crate::load::{Comparison, Load, Run};
use crate::measurement::Measurement;

const BEGIN_MARKER: &str = "<!-- begin: make bench-peers -->\n";
const END_MARKER: &str = "<!-- end: make bench-peers -->";
const ETCD_HEADER: &str = "load|Ledger ops/s|etcd ops/s|ratio|required|p50 ms|p99 ms|server CPU us/op|generator CPU us/op|errors";
const CPU_HEADER: &str = "load|ops/s|16 vaults ops/s|CPU ratio|required|p50 ms|p99 ms|server CPU us/op|generator CPU us/op|errors";

/// A load with the measurements that exist for it.
pub struct Row<'a> {
    pub(crate) load: Load,
    pub(crate) measured: Option<&'a Measurement>,
    pub(crate) baseline: Option<&'a Measurement>,
    /// The ratio that the load must reach on this processor.
    pub(crate) target: Option<f64>,
}

/// Builds the table rows for `loads`. `has_sha` is true if the processor has SHA instructions.
pub fn rows<'a>(
    loads: &[Load],
    results: &'a BTreeMap<Run, Measurement>,
    has_sha: bool,
) -> Vec<Row<'a>> {
    let row = |load: &Load| Row {
        load: *load,
        measured: results.get(&load.run),
        baseline: results.get(&load.baseline()),
        target: match load.comparison {
            Comparison::Etcd => None,
            Comparison::EtcdAtLeast { with_sha, .. } if has_sha => Some(with_sha),
            Comparison::EtcdAtLeast { without_sha, .. } => Some(without_sha),
            Comparison::CpuAtMost(ratio) => Some(ratio),
        },
    };
    loads.iter().map(row).filter(|row| row.measured.or(row.baseline).is_some()).collect()
}

impl Row<'_> {
    pub(crate) fn compares_cpu(&self) -> bool {
        matches!(self.load.comparison, Comparison::CpuAtMost(_))
    }

    /// Returns the ratio of the measurement to its baseline; `None` unless both runs completed operations.
    pub(crate) fn ratio(&self) -> Option<f64> {
        let (measured, baseline) = (self.measured?, self.baseline?);
        let figure =
            if self.compares_cpu() { Measurement::server_cpu_us } else { Measurement::rate };
        (measured.operations > 0 && baseline.operations > 0)
            .then(|| figure(measured) / figure(baseline))
    }

    fn required(&self) -> String {
        let Some(target) = self.target else { return String::new() };
        let bound = if self.compares_cpu() { "at most " } else { "" };
        let required = format!("{bound}{target:?}x");
        let (Some(measured), Some(baseline)) = (self.measured, self.baseline) else {
            return required;
        };
        let is_reached =
            |ratio| if self.compares_cpu() { ratio <= target } else { ratio >= target };
        let is_slower = measured.latency_ms(0.99) > baseline.latency_ms(0.99);
        let misses = [
            (!self.ratio().is_some_and(is_reached), "ratio"),
            (is_slower && !self.compares_cpu(), "p99"),
            (measured.errors + baseline.errors > 0, "errors"),
        ];
        let misses: Vec<&str> = misses.iter().filter(|miss| miss.0).map(|miss| miss.1).collect();
        match misses.is_empty() {
            true => format!("{required}: met"),
            false => format!("{required}: missed ({})", misses.join(", ")),
        }
    }

    fn cells(&self) -> Vec<String> {
        let both = |figure: fn(&Measurement) -> String| {
            [self.measured, self.baseline].map(|run| run.map_or("-".to_owned(), figure))
        };
        let [rate, baseline_rate] = both(|run| thousands(run.rate()));
        vec![
            self.load.label.to_owned(),
            rate,
            baseline_rate,
            self.ratio().map_or("-".to_owned(), |ratio| format!("{ratio:.2}x")),
            self.required(),
            both(|run| format!("{:.2}", run.latency_ms(0.5))).join(" / "),
            both(|run| format!("{:.2}", run.latency_ms(0.99))).join(" / "),
            both(|run| format!("{:.1}", run.server_cpu_us())).join(" / "),
            both(|run| format!("{:.1}", run.generator_cpu_us())).join(" / "),
            both(|run| run.errors.to_string()).join(" / "),
        ]
    }
}

/// A table of the comparisons with etcd, and one of the comparisons of CPU time. Columns are aligned for a terminal.
pub fn render(rows: &[Row<'_>]) -> String {
    let tables = [(ETCD_HEADER, false), (CPU_HEADER, true)].map(|(header, compares_cpu)| {
        let rows = rows.iter().filter(|row| row.compares_cpu() == compares_cpu);
        let cells: Vec<Vec<String>> = rows.map(Row::cells).collect();
        (!cells.is_empty()).then(|| markdown(header, cells))
    });
    tables.into_iter().flatten().collect::<Vec<_>>().join("\n")
}

fn markdown(header: &str, mut lines: Vec<Vec<String>>) -> String {
    lines.insert(0, header.split('|').map(str::to_owned).collect());
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    lines.insert(1, widths.iter().map(|&width| "-".repeat(width)).collect());
    let line = |cells: &Vec<String>| {
        let cells = cells.iter().zip(&widths).map(|(cell, &width)| format!("| {cell:width$} "));
        cells.collect::<String>() + "|\n"
    };
    lines.iter().map(line).collect()
}

/// A number rounded to an integer, with commas between groups of three digits.
pub fn thousands(number: f64) -> String {
    let mut text = format!("{number:.0}");
    for position in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// Replaces the generated section of a document. Errors: the document lacks the markers around that section.
pub fn splice(document: &str, section: &str) -> Result<String, String> {
    let missing = |marker: &str| format!("the line {} is missing", marker.trim_end());
    let (before, rest) = document.split_once(BEGIN_MARKER).ok_or_else(|| missing(BEGIN_MARKER))?;
    let (_, after) = rest.split_once(END_MARKER).ok_or_else(|| missing(END_MARKER))?;
    Ok(format!("{before}{BEGIN_MARKER}\n{section}\n{END_MARKER}{after}"))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::load::find;

    /// Builds a one-second measurement in which the servers use one core.
    pub(crate) fn second(operations: u64, latency_ms: u64) -> Measurement {
        let (mut measurement, second) = (Measurement::default(), Duration::from_secs(1));
        let request = Duration::ZERO..Duration::from_millis(latency_ms);
        measurement.record(&(Duration::ZERO..second), request, Ok(operations));
        (measurement.elapsed, measurement.server_cpu) = (second, second);
        measurement
    }

    fn required(name: &str, [measured, baseline]: [Measurement; 2], has_sha: bool) -> String {
        let load = find(name).unwrap();
        let results = BTreeMap::from([(load.run, measured), (load.baseline(), baseline)]);
        rows(&[load], &results, has_sha)[0].required()
    }

    #[test]
    fn target_needs_the_ratio_and_the_p99_without_errors() {
        let against_etcd = |ledger| required("write-64", [ledger, second(1_000, 2)], true);
        assert_eq!(against_etcd(second(1_500, 2)), "1.5x: met");
        assert_eq!(against_etcd(second(1_499, 1)), "1.5x: missed (ratio)");
        assert_eq!(against_etcd(second(9_000, 3)), "1.5x: missed (p99)");
        let mut failing = second(9_000, 1);
        failing.errors = 1;
        assert_eq!(against_etcd(failing), "1.5x: missed (errors)");
    }

    #[test]
    fn target_is_missed_if_the_baseline_completed_nothing() {
        assert_eq!(required("read", [second(9, 1), second(0, 1)], true), "2.5x: missed (ratio)");
    }

    #[test]
    fn transaction_target_depends_on_sha_instructions() {
        let runs = || [second(900, 1), second(1_000, 1)];
        assert_eq!(required("txn", runs(), true), "1.0x: missed (ratio)");
        assert_eq!(required("txn", runs(), false), "0.8x: met");
    }

    #[test]
    fn cpu_target_is_an_upper_bound() {
        let many = |rate| required("vaults-4096", [second(rate, 9), second(1_000, 1)], true);
        assert_eq!(many(900), "at most 1.25x: met");
        assert_eq!(many(700), "at most 1.25x: missed (ratio)");
    }

    #[test]
    fn table_omits_unmeasured_results() {
        let loads = ["write-1", "vaults-4096"].map(|name| find(name).unwrap());
        let results = BTreeMap::from([(loads[0].run, second(12_500, 2))]);
        let expected = "\
| load     | Ledger ops/s | etcd ops/s | ratio | required | p50 ms   | p99 ms   | server CPU us/op | generator CPU us/op | errors |
| -------- | ------------ | ---------- | ----- | -------- | -------- | -------- | ---------------- | ------------------- | ------ |
| 1 writer | 12,500       | -          | -     | 1.0x     | 2.00 / - | 2.00 / - | 80.0 / -         | 0.0 / -             | 0 / -  |
";
        assert_eq!(render(&rows(&loads, &results, true)), expected);
    }

    #[test]
    fn thousands_groups_digits() {
        let formatted = [0.0, 999.4, 999.6, 123_456.0, 1_234_567.0].map(thousands);
        assert_eq!(formatted, ["0", "999", "1,000", "123,456", "1,234,567"]);
    }

    #[test]
    fn splice_replaces_only_the_generated_section() {
        let document = |section| format!("before\n{BEGIN_MARKER}\n{section}\n{END_MARKER}\nafter");
        assert_eq!(splice(&document("old\n"), "new\n").unwrap(), document("new\n"));
        assert!(splice(BEGIN_MARKER, "new\n").unwrap_err().contains(END_MARKER));
    }
}
