//! `workload run`: a closed-loop load generator.
//!
//! It often shares a machine with the servers under test, so it minimizes its own CPU use: requests are encoded once
//! and only their keys change, requests go directly to each vault's leader, and proofs are checked only for verified
//! reads.

mod measure;
mod prepare;
mod request;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use ledger_client::{
    CallKind, Client, ClientError, Effect, PendingWrite, PipelineOptions, Route, VerifiedOptions,
    WritePipeline, method,
};
use ledger_types::{StateKey, VaultRef};
use tokio::time::{Interval, MissedTickBehavior};

use crate::args::GlobalOptions;
use crate::commands::workload::measure::Measurement;
use crate::commands::workload::request::{Numbers, Template};
use crate::failure::Failure;
use crate::names::{self, VaultName};
use crate::output::Format;
use crate::{help, session, time};

commands! {
    WorkloadCommand {
        /// Run a closed-loop load test: each client sends its next request when the previous one completes.
        ["ledger-cli workload run --op write --clients 64 --duration 30s"]
        Run(WorkloadOptions) => run,
    }
}

/// The operation to benchmark.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Work {
    /// Single-entity writes.
    Write,
    /// Batched entity writes; see --batch.
    Batch,
    /// Batched relationship writes; see --batch.
    Relationship,
    /// Eventually consistent reads from any replica.
    ReadEventual,
    /// Linearizable reads.
    ReadLinearizable,
    /// Reads with proof verification.
    Verified,
}

#[derive(Args, Debug, Clone)]
#[command(mut_args(|option| match option.get_id().as_str() {
    "vaults" | "namespace" | "vault_count" => option.help_heading(help::VAULT),
    "op" | "value_bytes" | "batch" | "keys" => option.help_heading("Request options"),
    _ => option.help_heading("Load options"),
}))]
pub(crate) struct WorkloadOptions {
    /// Operation to benchmark.
    #[arg(long, value_name = "OPERATION", value_enum, default_value = "write")]
    op: Work,
    /// Number of concurrent clients, each with one request in flight.
    #[arg(long, value_name = "N", default_value_t = 64)]
    clients: usize,
    /// Number of connections per node, shared by the clients.
    #[arg(long, value_name = "N", default_value_t = 2)]
    connections: usize,
    /// Duration of the measurement.
    #[arg(long, default_value = "10s", value_parser = time::duration)]
    duration: Duration,
    /// Warm-up time before the measurement.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = time::duration)]
    warmup: Duration,
    /// Comma-separated vaults to use instead of --namespace, as namespace/vault.
    #[arg(long, value_delimiter = ',', value_parser = names::vault)]
    vaults: Vec<VaultName>,
    /// Namespace ID or name. An unknown name is created.
    #[arg(long, short = 'n', env = "LEDGER_NAMESPACE", default_value = "workload")]
    namespace: String,
    /// Number of vaults to use in the namespace; missing ones are created. With more vaults than clients, each client
    /// cycles through several.
    #[arg(long, value_name = "N", default_value_t = 16)]
    vault_count: usize,
    /// Size of a value in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    value_bytes: usize,
    /// Operations per transaction with --op batch and relationship.
    #[arg(long, value_name = "N", default_value_t = 100)]
    batch: usize,
    /// Number of distinct keys per vault. Read workloads write them first.
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    keys: u64,
    /// Maximum total requests per second [default: no limit].
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// Number of worker threads.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) threads: usize,
    /// Send writes over one shared stream per node instead of as unary requests.
    #[arg(long)]
    stream: bool,
    /// Number of writes that each client keeps in flight on the stream.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "stream")]
    in_flight: usize,
}

impl WorkloadOptions {
    /// Operations in each request.
    fn operations(&self) -> usize {
        match self.op {
            Work::Batch | Work::Relationship => self.batch,
            _ => 1,
        }
    }
}

async fn run(options: &WorkloadOptions, global: &GlobalOptions) -> Result<(), Failure> {
    check(options)?;
    let mut config = session::config(global);
    config.connections_per_node = options.connections;
    let client = Client::connect(config).await?;
    let vaults = prepare::vaults(&client, options).await?;
    if matches!(options.op, Work::ReadEventual | Work::ReadLinearizable | Work::Verified) {
        prepare::fill(&client, options, &vaults).await?;
    }
    let begin = Instant::now() + options.warmup;
    let measurement = Arc::new(Measurement::new(begin, options.duration, vaults.len()));
    let pipeline = options.stream.then(|| client.write_pipeline(PipelineOptions::default()));
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..options.clients {
        let worker = Worker {
            client: client.clone(),
            vaults: share(&vaults, options.clients, number),
            number: u64::try_from(number).expect("clients are few"),
            options: options.clone(),
            measurement: measurement.clone(),
        };
        match &pipeline {
            Some(pipeline) => tasks.spawn(worker.run_streamed(pipeline.clone())),
            None => tasks.spawn(worker.run()),
        };
    }
    let progress = tokio::spawn(measure::show_progress(measurement.clone()));
    while let Some(ended) = tasks.join_next().await {
        ended.map_err(|error| Failure::failed(format!("a workload client failed: {error}")))?;
    }
    progress.abort();
    let report = measurement.report(options, &vaults, &client.addresses());
    report.show(global.output.unwrap_or(Format::Json));
    report.outcome()
}

fn check(options: &WorkloadOptions) -> Result<(), Failure> {
    let counts = [
        ("--clients", options.clients),
        ("--connections", options.connections),
        ("--batch", options.batch),
        ("--vault-count", options.vault_count),
        ("--in-flight", options.in_flight),
        ("--threads", options.threads),
    ];
    if let Some((name, _)) = counts.iter().find(|(_, count)| *count == 0) {
        return Err(Failure::failed(format!("{name} must be at least 1")));
    }
    if options.stream && !matches!(options.op, Work::Write | Work::Batch | Work::Relationship) {
        return Err(Failure::failed("--stream requires a write operation"));
    }
    if options.rate == Some(0) {
        return Err(Failure::failed("--rate must be at least 1"));
    }
    if options.keys == 0 {
        return Err(Failure::failed("--keys must be at least 1"));
    }
    Ok(())
}

/// Returns the vaults that a client uses, with their indexes in `vaults`.
fn share(vaults: &[VaultRef], clients: usize, number: usize) -> Vec<(usize, VaultRef)> {
    let own = vaults.iter().copied().enumerate();
    own.skip(number % vaults.len()).step_by(clients).collect()
}

struct Worker {
    client: Client,
    vaults: Vec<(usize, VaultRef)>,
    number: u64,
    options: WorkloadOptions,
    measurement: Arc<Measurement>,
}

impl Worker {
    async fn run(self) {
        let mut numbers = Numbers::new(self.number);
        let mut template = self.template(&mut numbers);
        let mut pace = self.pace();
        for turn in 0.. {
            if self.measurement.is_over() {
                return;
            }
            if let Some(pace) = &mut pace {
                pace.tick().await;
            }
            let (index, vault) = self.vaults[turn % self.vaults.len()];
            let began = Instant::now();
            let outcome = self.once(vault, &mut template, &mut numbers).await;
            self.measurement.record(index, began, template.operations(), outcome);
        }
    }

    /// Keeps the configured number of writes in flight, and awaits them in the order in which they were sent.
    async fn run_streamed(self, pipeline: WritePipeline) {
        let mut numbers = Numbers::new(self.number);
        let mut template = self.template(&mut numbers);
        let operations = template.operations();
        let mut pace = self.pace();
        let mut turn = 0;
        let mut in_flight: VecDeque<(Instant, usize, PendingWrite)> = VecDeque::new();
        while !self.measurement.is_over() {
            while in_flight.len() < self.options.in_flight {
                if let Some(pace) = &mut pace {
                    pace.tick().await;
                }
                let (index, vault) = self.vaults[turn % self.vaults.len()];
                turn += 1;
                let began = Instant::now();
                let body = template.next(vault, &mut numbers);
                match pipeline.submit_encoded(vault, body).await {
                    Ok(pending) => in_flight.push_back((began, index, pending)),
                    Err(error) => {
                        self.measurement.record(index, began, operations, Err(error));
                    }
                }
            }
            let Some((began, index, pending)) = in_flight.pop_front() else { continue };
            let outcome = pending.await.map(drop);
            self.measurement.record(index, began, operations, outcome);
        }
    }

    /// Builds this client's request template, which is reused for all its vaults.
    fn template(&self, numbers: &mut Numbers) -> Template {
        Template::new(&self.options, self.client.client_id(), numbers)
    }

    /// Rate-limits this client's requests. Missed ticks do not cause a burst.
    fn pace(&self) -> Option<Interval> {
        let rate = self.options.rate?;
        let clients = u32::try_from(self.options.clients).unwrap_or(u32::MAX);
        let mut pace = tokio::time::interval(Duration::from_secs(1) * clients / rate);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Some(pace)
    }

    async fn once(
        &self,
        vault: VaultRef,
        template: &mut Template,
        numbers: &mut Numbers,
    ) -> Result<(), ClientError> {
        let kind = |route, effect| CallKind { route, effect };
        match self.options.op {
            Work::Write | Work::Batch | Work::Relationship => {
                let body: Bytes = template.next(vault, numbers);
                let kind = kind(Route::Leader(vault), Effect::WritesOnce);
                let reply = self.client.call_encoded(method::WRITE, kind, body).await?;
                ledger_client::write_ack(reply).map(drop)
            }
            Work::ReadEventual => {
                let body = template.next(vault, numbers);
                let kind = kind(Route::Any(Some(vault)), Effect::Reads);
                found(self.client.call_encoded(method::READ, kind, body).await?.value)
            }
            Work::ReadLinearizable => {
                let body = template.next(vault, numbers);
                let kind = kind(Route::Leader(vault), Effect::Reads);
                found(self.client.call_encoded(method::READ, kind, body).await?.value)
            }
            Work::Verified => {
                let key = request::entity_key(numbers.below(self.options.keys));
                let keys = [StateKey::entity(&key)];
                let wanted = VerifiedOptions::default();
                let reply = self.client.verified_get(vault, &keys, wanted).await?;
                found(reply.into_single_value())
            }
        }
    }
}

/// Every key that a workload reads was written before, so an absent one is an error.
fn found(value: Option<Vec<u8>>) -> Result<(), ClientError> {
    value.map(drop).ok_or(ClientError::Malformed("value"))
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of clients that use each vault.
    fn users(vaults: usize, clients: usize) -> Vec<usize> {
        let list: Vec<VaultRef> = (1..=vaults as u64).map(|id| VaultRef::new(1, id)).collect();
        let mut users = vec![0; vaults];
        for number in 0..clients {
            for (index, vault) in share(&list, clients, number) {
                assert_eq!(list[index], vault);
                users[index] += 1;
            }
        }
        users
    }

    #[test]
    fn share_assigns_every_vault_to_a_client() {
        assert_eq!(users(2, 6), [3, 3]);
        assert_eq!(users(5, 5), [1; 5]);
        assert_eq!(users(7, 3), [1; 7]);
    }
}
