//! Writes the results to the repository: the generated section of `benches/README.md`, and the chart.

use std::fs;

use ledger_peers_core::chart;
use ledger_peers_core::table::{self, Row};

use crate::options::Options;
use crate::{Failure, ledger};

const README: &str = "benches/README.md";
const CHART: &str = "benches/peers.svg";

/// Fails if the README cannot be updated, so that a long run does not lose its results.
pub(crate) fn check() -> Result<(), Failure> {
    readme_with("").map(drop)
}

/// `setup` describes the machine and the run in one line.
pub(crate) fn write(rows: &[Row<'_>], setup: &str, options: &Options) -> Result<(), Failure> {
    let settings = ledger::inherited_settings().into_iter();
    let settings: String = settings.map(|(name, value)| format!("; `{name}={value}`")).collect();
    let section = format!(
        "![Throughput of Ledger relative to etcd](peers.svg)\n\n{setup}; {} keys{settings}.\n\n{}",
        table::thousands(options.keys.into()),
        table::render(rows),
    );
    fs::write(README, readme_with(&section)?)?;
    fs::write(CHART, chart::render(rows, setup))?;
    eprintln!("wrote {README} and {CHART}");
    Ok(())
}

fn readme_with(section: &str) -> Result<String, Failure> {
    let readme = fs::read_to_string(README).map_err(|error| error.to_string());
    let updated = readme.and_then(|readme| table::splice(&readme, section));
    Ok(updated.map_err(|error| format!("failed to update {README}: {error}"))?)
}
