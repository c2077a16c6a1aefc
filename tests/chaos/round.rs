//! One round of a chaos test: start the workload and observers, inject faults, heal, and check the history.
//!
//! A cluster may serve several rounds; each round uses its own vaults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_client::Client;
use ledger_demo::replicas::{Replica, ReplicaError, wait_converged};
use ledger_demo::vaults::make_vault;
use ledger_tests::server_program;
use ledger_types::VaultRef;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::checks::{Copies, check};
use super::disk::Disk;
use super::faults::Faults;
use super::mixes::Mix;
use super::nodes::Nodes;
use super::recorder::Recorder;
use super::report::{Report, show};
use super::retries::retried_over;
use super::witnesses::Witnesses;
use super::workload::{Load, sdk_client};

/// Time allowed for a round in addition to its faults. Each phase also has its own timeout.
const ROUND_EXTRA_MAX: Duration = Duration::from_secs(480);
/// Timeout for injecting one fault of each kind.
const EACH_KIND_MAX: Duration = Duration::from_secs(240);
/// Number of event log lines printed when a round times out.
const EVENT_LOG_TAIL_LINES: usize = 12;
const VAULTS: usize = 4;
/// How long the workload runs before the first fault.
const WARMUP_TIME: Duration = Duration::from_millis(500);
/// Timeout, after the last fault, for every vault to accept a write.
const HEAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the replicas to converge once every vault accepts writes again.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
const LAST_READER: u32 = 1_001;
/// Timeout of each write that probes for recovery.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// Starts a cluster for a mix: on disks that can lose power if the mix needs them and the machine supports them.
pub(crate) async fn cluster_for(mix: &Mix) -> Nodes {
    let wants_disks = mix.kinds.iter().any(|(kind, _)| kind.needs_disk());
    let missing = if wants_disks { Disk::missing() } else { None };
    if let Some(why) = &missing {
        ledger_test_support::skip("chaos with full disks and power cuts", why);
    }
    let on_disks = wants_disks && missing.is_none();
    Nodes::start(server_program(), on_disks, mix.is_elastic()).await
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) mix: &'static Mix,
    pub(crate) seed: u64,
    /// How long faults are injected; `None` for one of each kind.
    pub(crate) time: Option<Duration>,
    /// A fail point that enables a deliberate bug on every node once the vaults exist.
    pub(crate) sabotage: Option<&'static str>,
}

/// Runs a round and its checks, in bounded time.
pub(crate) async fn run(nodes: &mut Nodes, plan: Plan) -> Report {
    let (name, seed, sabotage) = (plan.mix.name, plan.seed, plan.sabotage.unwrap_or("no sabotage"));
    show(format_args!("starting mix {name}, seed {seed}, {sabotage}"));
    let recorder = Arc::new(Recorder::new());
    let round = round(nodes, plan, recorder.clone());
    let time = plan.time.unwrap_or(EACH_KIND_MAX);
    let report = tokio::time::timeout(time + ROUND_EXTRA_MAX, round).await;
    report.unwrap_or_else(|_| {
        let diary = recorder.records.lock().diary.clone();
        let last = diary[diary.len().saturating_sub(EVENT_LOG_TAIL_LINES)..].join("\n");
        recorder.violation("the round timed out".to_owned());
        let kept = Report::of(&recorder, name, seed, time).keep(&nodes.log_files());
        let kept = kept.display();
        panic!("mix {name}, seed {seed}, {sabotage} timed out; report saved in {kept}; last events:\n{last}")
    })
}

async fn round(nodes: &mut Nodes, plan: Plan, recorder: Arc<Recorder>) -> Report {
    let Plan { mix, seed, time, sabotage } = plan;
    let addresses = nodes.addresses();
    let client = sdk_client(&addresses, "driver");
    let vaults = make_vaults(&client, seed, VAULTS).await;
    if let Some(point) = sabotage {
        for number in nodes.members() {
            nodes.set_point(number, point, Some("return")).await;
        }
    }
    let installed_before = nodes.snapshots_installed();
    let load = Load::new(recorder.clone(), vaults.clone(), addresses);
    let replicas = nodes.replicas();
    let folder = nodes.folder().to_owned();
    let clocks_are_wrong = mix.kinds.iter().any(|(kind, _)| kind.affects_clocks());
    let mut clients = load.start(seed);
    let mut witnesses = Witnesses::start(&load, &replicas, &folder, seed, clocks_are_wrong);
    tokio::time::sleep(WARMUP_TIME).await;

    let random = StdRng::seed_from_u64(seed);
    let mut faults = Faults::new(mix, random, recorder.clone(), client.clone());
    let begun = recorder.elapsed();
    faults.run(nodes, time).await;
    let time = recorder.elapsed() - begun;

    recorder.note("stopped injecting faults");
    let healed_after = heal(nodes, &client, &vaults, &mut faults, &recorder).await;
    recorder.stop();
    while let Some(ended) = clients.join_next().await {
        ended.unwrap();
    }
    recorder.note("stopped clients");
    let retried = retried_over(&faults.steps_ns, &recorder.records.lock().operations);
    recorder.count_many("writes retried over a clock step", retried);
    witnesses.finish_polling().await;
    recorder.note("stopped observers");
    load.read_all(LAST_READER).await;
    recorder.note("finished final reads");
    // After a failed write on a full disk, the process exits when it handles the error, which may be as late as now.
    faults.notice_ended(nodes).await;
    let holders = if mix.is_elastic() {
        faults.elasticity.settle(nodes, &vaults).await
    } else {
        vaults.iter().map(|vault| (*vault, replicas.clone())).collect()
    };
    recorder.note("replica placement is stable");
    let copies = await_convergence(holders).await.unwrap_or_else(|error| {
        recorder.violation(format!("replicas did not converge: {error}"));
        Copies::new()
    });
    recorder.note("replicas were compared");
    let heights = copies.iter().map(|(vault, (tip, _))| (*vault, tip.height)).collect();
    witnesses.finish_watching(heights).await;
    recorder.note("stopped watchers");
    recorder.count_many("snapshots installed", nodes.snapshots_installed() - installed_before);
    let checks = check(&recorder, &copies).await;
    recorder.note("finished checks");
    faults.elasticity.release(nodes).await;
    let counts = faults.counts;
    let report = Report::of(&recorder, mix.name, seed, time);
    Report { healed_after, faults: counts, checks, ..report }
}

/// Waits until all nodes are ready and every vault accepts a write. Returns the elapsed time.
async fn heal(
    nodes: &mut Nodes,
    client: &Client,
    vaults: &[VaultRef],
    faults: &mut Faults,
    recorder: &Recorder,
) -> Duration {
    let begun = Instant::now();
    let mut ready = nodes.wait_ready().await;
    if ready.is_err() {
        // A node whose disk was full may exit after space has been freed. Any other exit is reported as a violation.
        faults.notice_ended(nodes).await;
        ready = nodes.wait_ready().await;
    }
    if let Err(error) = ready {
        recorder.violation(format!("not healed: {error}"));
    }
    recorder.note("all nodes are ready");
    wait_until_writable(client, vaults, recorder).await;
    recorder.note("healed");
    begun.elapsed()
}

/// Waits until all replicas of each vault have the same newest block.
pub(crate) async fn await_convergence(
    holders: BTreeMap<VaultRef, Vec<Replica>>,
) -> Result<Copies, ReplicaError> {
    let (begun, mut copies) = (Instant::now(), Copies::new());
    for (vault, replicas) in holders {
        let left = CONVERGENCE_TIMEOUT.saturating_sub(begun.elapsed());
        let tip = wait_converged(&replicas, &[vault], left).await?[&vault];
        copies.insert(vault, (tip, replicas));
    }
    Ok(copies)
}

pub(crate) async fn make_vaults(client: &Client, seed: u64, count: usize) -> Vec<VaultRef> {
    let client = client.with_deadline(HEAL_TIMEOUT);
    let name = format!("chaos-{seed:016x}-{:04x}", rand::random::<u16>());
    let namespace = client.ensure_namespace(&name).await.unwrap();
    let mut vaults = Vec::new();
    for _ in 0..count {
        vaults.push(make_vault(&client, namespace).await.unwrap().0);
    }
    vaults
}

/// Waits until every vault accepts a write: a relationship, which is not part of the history of keys.
async fn wait_until_writable(client: &Client, vaults: &[VaultRef], recorder: &Recorder) {
    let begun = Instant::now();
    for &vault in vaults {
        loop {
            let grant = ledger_types::Operation::CreateRelationship {
                resource: "round".to_owned(),
                relation: "healed".to_owned(),
                subject: "everybody".to_owned(),
            };
            let Err(error) = client.with_deadline(RECOVERY_TIME).write(vault, vec![grant]).await
            else {
                break;
            };
            if begun.elapsed() > HEAL_TIMEOUT {
                recorder.violation(format!(
                    "vault {vault} does not accept writes after the faults: {error}"
                ));
                break;
            }
        }
    }
}
