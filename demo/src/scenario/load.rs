//! Load phase of the demo: writes the relationships in concurrent batches, and measures throughput and latency. Only
//! acknowledged relationships are counted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use ledger_client::Client;
use ledger_types::{Operation, Outcome, VaultRef};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::error::DemoError;
use super::scan::{FileGrants, GRANTS_PER_FILE};

pub(super) const FILES_PER_WRITE: usize = 100;
pub(super) const WRITES_IN_FLIGHT: usize = 32;
/// Longest recorded latency in microseconds.
const LATENCY_US_MAX: u64 = 60_000_000;

/// Results of the load phase.
#[derive(Clone, Debug)]
pub(super) struct LoadReport {
    pub(super) relationships: u64,
    /// Writes (transactions) that were acknowledged.
    pub(super) writes: u64,
    /// Time from the first write to the last acknowledgement.
    pub(super) elapsed: Duration,
    /// Microseconds from a write to its acknowledgement.
    pub(super) latency_us: Histogram<u64>,
    pub(super) by_vault: BTreeMap<VaultRef, u64>,
}

impl LoadReport {
    pub(super) fn writes_per_second(&self) -> f64 {
        self.writes as f64 / self.elapsed.as_secs_f64()
    }

    pub(super) fn operations_per_second(&self) -> f64 {
        self.relationships as f64 / self.elapsed.as_secs_f64()
    }

    /// The latency at this quantile (0 to 1).
    pub(super) fn latency(&self, share: f64) -> Duration {
        Duration::from_micros(self.latency_us.value_at_quantile(share))
    }
}

struct AcknowledgedWrite {
    vault: VaultRef,
    files: usize,
    latency: Duration,
}

/// Writes all files' relationships, each file into its vault.
pub(super) async fn load(
    client: &Client,
    vaults: &[VaultRef],
    files: &[FileGrants],
) -> Result<LoadReport, DemoError> {
    let bar = progress_bar(files.len() as u64);
    let begun = Instant::now();
    let mut report = LoadReport {
        relationships: 0,
        writes: 0,
        elapsed: Duration::ZERO,
        latency_us: Histogram::new_with_max(LATENCY_US_MAX, 3).expect("legal bounds"),
        by_vault: vaults.iter().map(|&vault| (vault, 0)).collect(),
    };
    let permits = Arc::new(Semaphore::new(WRITES_IN_FLIGHT));
    let mut writes = JoinSet::new();
    for (vault, batch) in batches(vaults, files) {
        let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let client = client.clone();
        let operations: Vec<Operation> =
            batch.into_iter().flat_map(FileGrants::operations).collect();
        writes.spawn(async move {
            let written = write(&client, vault, operations).await;
            drop(permit);
            written
        });
        while let Some(done) = writes.try_join_next() {
            report.add(done.expect("a write does not panic")?, &bar);
        }
    }
    while let Some(done) = writes.join_next().await {
        report.add(done.expect("a write does not panic")?, &bar);
    }
    report.elapsed = begun.elapsed();
    bar.finish_and_clear();
    Ok(report)
}

impl LoadReport {
    fn add(&mut self, written: AcknowledgedWrite, bar: &ProgressBar) {
        let relationships = (written.files * GRANTS_PER_FILE) as u64;
        self.relationships += relationships;
        self.writes += 1;
        *self.by_vault.entry(written.vault).or_default() += relationships;
        let latency_us = u64::try_from(written.latency.as_micros()).unwrap_or(u64::MAX);
        self.latency_us.saturating_record(latency_us);
        bar.inc(written.files as u64);
    }
}

async fn write(
    client: &Client,
    vault: VaultRef,
    operations: Vec<Operation>,
) -> Result<AcknowledgedWrite, DemoError> {
    let sent = operations.len();
    let begun = Instant::now();
    let receipt = client.write(vault, operations).await;
    let receipt = receipt
        .map_err(|error| DemoError::failed(format!("failed to write to vault {vault}: {error}")))?;
    let latency = begun.elapsed();
    let created = receipt.outcomes.iter().filter(|outcome| **outcome == Outcome::Created).count();
    if created != sent {
        return Err(DemoError::failed(format!(
            "vault {vault}: only {created} of {sent} relationships were created, although each was sent once"
        )));
    }
    Ok(AcknowledgedWrite { vault, files: sent / GRANTS_PER_FILE, latency })
}

/// Splits the files into writes, ordered so that consecutive writes go to different vaults.
fn batches<'a>(
    vaults: &[VaultRef],
    files: &'a [FileGrants],
) -> impl Iterator<Item = (VaultRef, Vec<&'a FileGrants>)> {
    let mut by_vault: Vec<Vec<&FileGrants>> = vec![Vec::new(); vaults.len()];
    for file in files {
        by_vault[file.vault_index(vaults.len())].push(file);
    }
    let mut order = Vec::new();
    for (index, files) in by_vault.into_iter().enumerate() {
        for (round, batch) in files.chunks(FILES_PER_WRITE).enumerate() {
            order.push((round, vaults[index], batch.to_vec()));
        }
    }
    order.sort_by_key(|(round, vault, _)| (*round, *vault));
    order.into_iter().map(|(_, vault, batch)| (vault, batch))
}

fn progress_bar(files: u64) -> ProgressBar {
    let template = "  {bar:32} {human_pos}/{human_len} files, {per_sec}, {eta} left";
    let style = ProgressStyle::with_template(template).expect("a legal template");
    ProgressBar::with_draw_target(Some(files), ProgressDrawTarget::stderr()).with_style(style)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_contain_each_file_once_in_its_vault() {
        let vaults: Vec<VaultRef> = (1..=4).map(|vault| VaultRef::new(1, vault)).collect();
        let file = |number: usize| FileGrants {
            resource: format!("file:/{number}"),
            owner: "user:root".to_owned(),
            group: "group:root".to_owned(),
            parent: format!("dir:/{}", number % 37),
        };
        let files: Vec<FileGrants> = (0..1_000).map(file).collect();
        let mut seen = Vec::new();
        for (vault, batch) in batches(&vaults, &files) {
            assert!((1..=FILES_PER_WRITE).contains(&batch.len()));
            for file in batch {
                assert_eq!(vault, vaults[file.vault_index(4)]);
                seen.push(&file.resource);
            }
        }
        seen.sort();
        seen.dedup();
        assert_eq!(seen.len(), files.len());
        let first: Vec<VaultRef> =
            batches(&vaults, &files).take(4).map(|(vault, _)| vault).collect();
        assert_eq!(first, vaults);
    }
}
