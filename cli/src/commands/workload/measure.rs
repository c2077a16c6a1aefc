//! Throughput and latency measurement for `workload run`, and its report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::ValueEnum as _;
use hdrhistogram::Histogram;
use ledger_client::ClientError;
use ledger_types::VaultRef;
use parking_lot::Mutex;
use serde::Serialize;

use super::{WorkloadOptions, micros};
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::stdio;

/// Upper bound of the latency histogram, in microseconds.
const LATENCY_MAX_US: u64 = 120_000_000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Counts and latencies of all clients.
pub(crate) struct Measurement {
    begin: Instant,
    end: Instant,
    counts: Mutex<Counts>,
}

struct Counts {
    latencies_us: Histogram<u64>,
    requests: u64,
    operations: u64,
    errors: BTreeMap<String, u64>,
    rejected: u64,
    /// Time of the last successful request on each vault.
    last_success: Vec<Instant>,
    /// Longest time without a success on any vault.
    longest_gap: Duration,
}

impl Counts {
    /// Longest time without a success on any vault, up to `now`.
    fn longest_gap(&self, now: Instant) -> Duration {
        let open = self.last_success.iter().map(|last| now.saturating_duration_since(*last));
        open.max().unwrap_or_default().max(self.longest_gap)
    }
}

impl Measurement {
    /// Measures for `duration`, starting at `begin`, over this many vaults.
    pub(crate) fn new(begin: Instant, duration: Duration, vaults: usize) -> Measurement {
        let latencies_us = Histogram::new_with_bounds(1, LATENCY_MAX_US, 3);
        let counts = Counts {
            latencies_us: latencies_us.expect("the bounds are legal"),
            requests: 0,
            operations: 0,
            errors: BTreeMap::new(),
            rejected: 0,
            last_success: vec![begin; vaults],
            longest_gap: Duration::ZERO,
        };
        Measurement { begin, end: begin + duration, counts: Mutex::new(counts) }
    }

    /// True after the measurement period has ended.
    pub(crate) fn is_over(&self) -> bool {
        Instant::now() >= self.end
    }

    /// Records a request that has just completed on the vault with this index. Requests that complete outside the
    /// measurement period are ignored.
    pub(crate) fn record(
        &self,
        vault: usize,
        began: Instant,
        operations: u64,
        outcome: Result<(), ClientError>,
    ) {
        let now = Instant::now();
        if now < self.begin || now >= self.end {
            return;
        }
        let mut counts = self.counts.lock();
        match outcome {
            Ok(()) => {
                counts.requests += 1;
                counts.operations += operations;
                counts.latencies_us.saturating_record(micros(now - began));
                let gap = now.saturating_duration_since(counts.last_success[vault]);
                counts.longest_gap = counts.longest_gap.max(gap);
                counts.last_success[vault] = now;
            }
            Err(error) => {
                counts.rejected += u64::from(error.is_verification_failure());
                *counts.errors.entry(kind(&error)).or_default() += 1;
            }
        }
    }

    pub(crate) fn report(
        &self,
        options: &WorkloadOptions,
        vaults: &[VaultRef],
        addresses: &[String],
    ) -> Report {
        let counts = self.counts.lock();
        let seconds = (self.end - self.begin).as_secs_f64();
        let rate = |count: u64| to_float(count) / seconds;
        let latency = &counts.latencies_us;
        let quantile = |q: f64| latency.value_at_quantile(q);
        let op = options.op.to_possible_value().expect("no operation is hidden");
        Report {
            op: op.get_name().to_owned(),
            clients: options.clients,
            connections: options.connections,
            stream: options.stream,
            in_flight: options.in_flight,
            vaults: vaults.iter().map(VaultRef::to_string).collect(),
            addresses: addresses.to_vec(),
            value_bytes: options.value_bytes,
            batch: options.operations(),
            keys: options.keys,
            seconds,
            requests: counts.requests,
            operations: counts.operations,
            requests_per_second: rate(counts.requests),
            operations_per_second: rate(counts.operations),
            latency_us: Latency {
                mean: latency.mean(),
                p50: quantile(0.5),
                p90: quantile(0.9),
                p99: quantile(0.99),
                p999: quantile(0.999),
                max: latency.max(),
            },
            longest_vault_gap_ms: to_float(micros(counts.longest_gap(self.end))) / 1000.0,
            errors: counts.errors.clone(),
            errors_total: counts.errors.values().sum(),
            rejected: counts.rejected,
        }
    }
}

#[derive(Serialize)]
pub(crate) struct Report {
    op: String,
    clients: usize,
    connections: usize,
    stream: bool,
    in_flight: usize,
    vaults: Vec<String>,
    addresses: Vec<String>,
    value_bytes: usize,
    batch: usize,
    keys: u64,
    seconds: f64,
    requests: u64,
    operations: u64,
    requests_per_second: f64,
    operations_per_second: f64,
    latency_us: Latency,
    longest_vault_gap_ms: f64,
    errors: BTreeMap<String, u64>,
    errors_total: u64,
    /// Responses that failed verification.
    #[serde(skip)]
    rejected: u64,
}

#[derive(Serialize)]
struct Latency {
    mean: f64,
    p50: u64,
    p90: u64,
    p99: u64,
    p999: u64,
    max: u64,
}

impl Report {
    pub(crate) fn show(&self, format: Format) {
        let Latency { p50, p90, p99, p999, max, .. } = self.latency_us;
        let facts = [
            ("op", self.op.clone()),
            ("operations/s", format!("{:.0}", self.operations_per_second)),
            ("requests/s", format!("{:.0}", self.requests_per_second)),
            ("latency us", format!("p50 {p50}  p90 {p90}  p99 {p99}  p999 {p999}  max {max}")),
            ("longest gap ms", format!("{:.0}", self.longest_vault_gap_ms)),
            ("errors", self.errors_total.to_string()),
        ];
        output::facts(format, &facts, self);
    }

    /// Fails if no request succeeded, or if a response failed verification.
    pub(crate) fn outcome(&self) -> Result<(), Failure> {
        if self.rejected > 0 {
            return Err(Failure::rejected(format!(
                "{} workload responses failed verification",
                self.rejected
            )));
        }
        if self.requests == 0 {
            return Err(Failure::failed("no workload request succeeded"));
        }
        Ok(())
    }
}

/// Prints the rate of the last second to standard error until it is stopped.
pub(crate) async fn show_progress(measurement: Arc<Measurement>) {
    let mut before = 0;
    let mut interval = tokio::time::interval(PROGRESS_INTERVAL);
    interval.tick().await;
    loop {
        interval.tick().await;
        let (operations, errors) = {
            let counts = measurement.counts.lock();
            (counts.operations, counts.errors.values().sum::<u64>())
        };
        if Instant::now() >= measurement.begin {
            let rate = operations - before;
            stdio::complain(format_args!("{rate} operations/s, {errors} errors so far"));
        }
        before = operations;
    }
}

/// The category under which a failure is counted.
fn kind(error: &ClientError) -> String {
    if let Some(reason) = error.reason() {
        return reason.to_string();
    }
    let name = match error {
        ClientError::Unreachable { .. } => "unreachable",
        ClientError::DeadlineExceeded { .. } => "deadline exceeded",
        ClientError::Rejected(_) => "rejected",
        ClientError::Verification(_) => "verification failed",
        ClientError::Malformed(_) => "malformed or missing response",
        _ => "other",
    };
    name.to_owned()
}

/// Counts here are far below 2^53, where every integer is exact.
#[expect(clippy::cast_precision_loss, reason = "counts and microseconds are far below 2^53")]
fn to_float(count: u64) -> f64 {
    count as f64
}
