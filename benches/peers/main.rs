//! Benchmarks Ledger against etcd; see `benches/README.md`.
//!
//! Every run gets a new three-node cluster on loopback, and no other cluster exists meanwhile. One closed-loop generator
//! drives both systems with the same requests.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints its results")]

mod etcd;
mod generator;
mod grpc;
mod host;
mod ledger;
mod options;
mod report;
mod sdk;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use clap::Parser as _;
use ledger_peers_core::load::{Run, System};
use ledger_peers_core::measurement::Measurement;
use ledger_peers_core::table;
use ledger_peers_core::workload::Workload;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::etcd::Etcd;
use crate::generator::Cluster;
use crate::host::Processor;
use crate::ledger::Ledger;
use crate::options::Options;

/// Any error of the benchmark or of a request.
type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    match execute(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn execute(options: &Options) -> Result<(), Failure> {
    let mut runtime = match options.threads.get() {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    runtime.worker_threads(options.threads.get()).enable_all().build()?.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = signal(SignalKind::hangup())?;
        // Dropping the benchmark kills its servers and removes their data.
        tokio::select! {
            result = Box::pin(benchmark(options)) => result,
            _ = interrupt.recv() => Err("interrupted".into()),
            _ = terminate.recv() => Err("terminated".into()),
            _ = hangup.recv() => Err("hung up".into()),
        }
    })
}

async fn benchmark(options: &Options) -> Result<(), Failure> {
    let mut runs = options.runs()?;
    let processor = Processor::detect()?;
    let mut setup = processor.to_string();
    if runs.iter().any(|(_, run)| run.system == System::Etcd) {
        setup += &format!("; etcd {}", etcd::version(&options.etcd)?);
    }
    setup += &format!("; {} x {} s per load; {}", options.rounds, options.seconds, host::today());
    if options.report {
        report::check()?;
    }
    println!("{setup}\n");

    let mut results = BTreeMap::<Run, Measurement>::new();
    for _ in 0..options.rounds.get() {
        for &(name, run) in &runs {
            results.entry(run).or_default().merge(start_and_measure(name, run, options).await?);
        }
        // A drift in the machine's speed then affects both systems alike.
        runs.reverse();
    }

    let rows = table::rows(&options.loads(), &results, processor.has_sha);
    print!("\n{}", table::render(&rows));
    if options.report {
        report::write(&rows, &setup, options)?;
    }
    match results.values().map(|measurement| measurement.errors).sum() {
        0_u64 => Ok(()),
        errors => Err(format!("{errors} requests failed").into()),
    }
}

async fn start_and_measure(
    name: &str,
    run: Run,
    options: &Options,
) -> Result<Measurement, Failure> {
    let directory = host::data_directory(&options.directory)?;
    let began = Instant::now();
    match run.system {
        System::Etcd => {
            let cluster = Etcd::start(options, directory.path()).await?;
            measure(&format!("{name} etcd"), cluster, run, options, began).await
        }
        System::Ledger(api) => {
            let cluster = Ledger::start(options, directory.path(), api, run.vaults).await?;
            measure(&format!("{name} Ledger"), cluster, run, options, began).await
        }
    }
}

async fn measure(
    title: &str,
    cluster: impl Cluster,
    run: Run,
    options: &Options,
    began: Instant,
) -> Result<Measurement, Failure> {
    let workload = Arc::new(Workload::new(run.mix, run.vaults, options.keys as usize));
    generator::preload(&cluster, &workload).await?;
    let pids: Vec<String> = cluster.pids().iter().map(u32::to_string).collect();
    eprintln!(
        "{title}, {} vaults: ready after {:.1} s; generator PID {}, server PIDs {}",
        run.vaults,
        began.elapsed().as_secs_f64(),
        std::process::id(),
        pids.join(","),
    );
    let measurement = generator::run(&cluster, workload, run.clients, options.interval()).await?;
    eprintln!(
        "  {} ops/s, p50 {:.2} ms, p99 {:.2} ms, CPU us/op: servers {:.1}, generator {:.1}, {} errors",
        table::thousands(measurement.rate()),
        measurement.latency_ms(0.5),
        measurement.latency_ms(0.99),
        measurement.server_cpu_us(),
        measurement.generator_cpu_us(),
        measurement.errors,
    );
    if let Some(error) = &measurement.sample_error {
        eprintln!("  sample error: {error}");
    }
    match cluster.has_same_leaders().await {
        Ok(true) => {}
        Ok(false) => eprintln!("  warning: leadership changed during the run"),
        Err(error) => eprintln!("  warning: failed to query the leaders after the run: {error}"),
    }
    Ok(measurement)
}
