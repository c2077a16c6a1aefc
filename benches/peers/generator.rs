//! The closed-loop load generator: each client sends its next request when the previous one has completed.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ledger_peers_core::measurement::Measurement;
use ledger_peers_core::workload::{Reply, Request, Workload};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{Failure, host};

const PRELOAD_CLIENTS: usize = 16;
/// Servers are idle once they use at most a quarter of a core for this long.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_INTERVALS_MAX: usize = 25;

/// A running cluster. Dropping it kills its processes.
pub(crate) trait Cluster {
    type Session: Session;

    /// A session for the client with this number.
    fn session(&self, number: usize) -> Self::Session;

    fn pids(&self) -> Vec<u32>;

    /// Whether the leaders are still those to which sessions were directed at the start.
    async fn has_same_leaders(&self) -> Result<bool, Failure>;
}

/// One client's access to a cluster.
pub(crate) trait Session: Send + 'static {
    fn execute(&mut self, request: Request) -> impl Future<Output = Result<Reply, Failure>> + Send;
}

/// Writes the data that the workload reads, then waits up to five seconds for followers and compactions to finish.
pub(crate) async fn preload(cluster: &impl Cluster, workload: &Workload) -> Result<(), Failure> {
    let requests = workload.preload(&mut SmallRng::seed_from_u64(u64::MAX));
    let mut shares = vec![Vec::new(); PRELOAD_CLIENTS];
    for request in requests {
        shares[request.vault % PRELOAD_CLIENTS].push(request);
    }
    let mut tasks = JoinSet::new();
    for (number, share) in shares.into_iter().enumerate() {
        let mut session = cluster.session(number);
        tasks.spawn(async move {
            for request in share {
                session.execute(request).await?;
            }
            Ok::<(), Failure>(())
        });
    }
    while let Some(result) = tasks.join_next().await {
        result?.map_err(|error| format!("failed to preload: {error}"))?;
    }
    for _ in 0..IDLE_INTERVALS_MAX {
        let before = host::cpu_time(&cluster.pids())?;
        sleep(IDLE_INTERVAL).await;
        if host::cpu_time(&cluster.pids())? - before <= IDLE_INTERVAL / 4 {
            break;
        }
    }
    Ok(())
}

/// Runs `clients` clients until the end of `interval`, which counts from now, and measures within it.
pub(crate) async fn run(
    cluster: &impl Cluster,
    workload: Arc<Workload>,
    clients: usize,
    interval: Range<Duration>,
) -> Result<Measurement, Failure> {
    let (start, mut tasks) = (Instant::now(), JoinSet::new());
    for number in 0..clients {
        let rng = SmallRng::seed_from_u64(number as u64);
        tasks.spawn(client(
            cluster.session(number),
            workload.clone(),
            rng,
            start,
            interval.clone(),
        ));
    }
    let (servers, generator) = (cluster.pids(), [std::process::id()]);
    sleep_until(start + interval.start).await;
    let (server_cpu, generator_cpu) = (host::cpu_time(&servers)?, host::cpu_time(&generator)?);
    sleep_until(start + interval.end).await;
    let mut measurement = Measurement::default();
    measurement.server_cpu = host::cpu_time(&servers)? - server_cpu;
    measurement.generator_cpu = host::cpu_time(&generator)? - generator_cpu;
    measurement.elapsed = interval.end - interval.start;
    while let Some(share) = tasks.join_next().await {
        measurement.merge(share?);
    }
    Ok(measurement)
}

async fn client(
    mut session: impl Session,
    workload: Arc<Workload>,
    mut rng: SmallRng,
    start: Instant,
    interval: Range<Duration>,
) -> Measurement {
    let mut measurement = Measurement::default();
    while start.elapsed() < interval.end {
        let (request, expected) = workload.next(&mut rng);
        let sent = start.elapsed();
        let reply = session.execute(request).await.map_err(|error| error.to_string());
        let outcome = reply.and_then(|reply| expected.check(reply));
        let has_failed = outcome.is_err();
        let outcome = outcome.map(|()| workload.operations_per_request());
        measurement.record(&interval, sent..start.elapsed(), outcome);
        if has_failed {
            // A request that fails without I/O would otherwise starve the other tasks.
            tokio::task::yield_now().await;
        }
    }
    measurement
}
