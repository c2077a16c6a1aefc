//! The demo: starts three local server processes, loads relationships, verifies proofs, kills a leader, and finally
//! compares all replicas.
//!
//! The demo uses only public interfaces: it starts the server binary, talks to it through the SDK, and signals only
//! processes that it started.

mod error;
mod failover;
mod load;
mod proofs;
mod report;
mod scan;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use ledger_client::{Client, ClientConfig, TrustSource};
use ledger_demo::process::{self, READY_TIMEOUT, Server};
use ledger_demo::replicas::{self, Replica, ReplicaError};
use ledger_demo::vaults::make_vault;
use ledger_types::VaultRef;
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

use self::error::DemoError;
use self::failover::{PULSE_PREFIX, Pulse, VaultPulse, pulse_key};
use self::load::{FILES_PER_WRITE, LoadReport, WRITES_IN_FLIGHT};
use self::proofs::ProofsReport;
use self::report::{Reporter, count, mebibytes, milliseconds, rate, seconds};
use self::scan::{GRANTS_PER_FILE, Scan};

const NODES: usize = 3;
const NAMESPACES: [&str; 2] = ["files", "more-files"];
const VAULTS_PER_NAMESPACE: usize = 8;
const CLUSTER_DOMAIN: &str = "demo.ledger";
/// Writes that each vault acknowledges before the kill, and again after it.
const PULSES_BEFORE_KILL: u64 = 50;
const PULSES_AFTER_KILL: u64 = 200;
/// Timeout for all replicas to converge after the writers have stopped.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of one client request, including retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum retry backoff, kept short so that the client resumes promptly after the failover.
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// Explains the trust model of the proofs.
const TRUST_MODEL_NOTE: &str = "
No single node can forge a response. A checkpoint counts only with the signatures of more than half of the
voters, and each of them computed the state from its own log. docs/client/verification.md describes the
threat model.";

/// Start three local nodes, load data, verify proofs, kill a leader and compare the replicas.
#[derive(Parser, Debug)]
#[command(name = "ledger-demo", version)]
pub(crate) struct DemoOptions {
    /// Directory to scan. The owner, group and parent of each file are loaded as relationships.
    #[arg(long, value_name = "DIR", default_value = "/usr")]
    path: PathBuf,
    /// Maximum number of files to load.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 50_000,
        value_parser = clap::value_parser!(u32).range(1..=1_000_000)
    )]
    files: u32,
    /// Empty directory for the cluster's data, kept after the demo [default: a temporary directory].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Leave the cluster running and print how to connect to it.
    #[arg(long)]
    keep: bool,
    /// Path of the server binary [default: `ledger` next to this binary].
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
}

/// Runs the demo. Succeeds only if every check passes.
pub(crate) async fn run(options: &DemoOptions) -> ExitCode {
    let mut reporter = Reporter::new();
    match Box::pin(interruptible(options, &mut reporter)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            reporter.failed(error);
            ExitCode::FAILURE
        }
    }
}

/// Runs the demo until it completes or is interrupted, including by SIGHUP. In both cases, no server is left running
/// unless `--keep` was given.
async fn interruptible(options: &DemoOptions, reporter: &mut Reporter) -> Result<(), DemoError> {
    let listen = |kind| signal(kind).map_err(DemoError::io("install signal handlers"));
    let mut hangup = listen(SignalKind::hangup())?;
    let mut terminate = listen(SignalKind::terminate())?;
    tokio::select! {
        outcome = run_steps(options, reporter) => return outcome,
        _ = tokio::signal::ctrl_c() => {}
        _ = hangup.recv() => {}
        _ = terminate.recv() => {}
    }
    Err(DemoError::failed("interrupted"))
}

async fn run_steps(options: &DemoOptions, reporter: &mut Reporter) -> Result<(), DemoError> {
    let begun = Instant::now();
    let action = format!("read {}", options.path.display());
    std::fs::read_dir(&options.path).map_err(DemoError::io(action))?;
    let (root, temporary) = prepare_root(options)?;
    let ours = std::env::current_exe().map_err(DemoError::io("locate the current executable"))?;
    let program = options.server.clone().unwrap_or_else(|| ours.with_file_name("ledger"));
    let mut cluster = Cluster::start(&program, &root, reporter).await?;
    cluster.make_vaults(reporter).await?;

    let scan = scan_files(options, reporter).await?;
    reporter.step("Load the relationships");
    let loaded = load::load(&cluster.client, &cluster.vaults, &scan.files).await?;
    print_load(&loaded, reporter);

    let proved = proofs::run(&cluster.client, &cluster.vaults, &scan.files, reporter).await?;
    let failover = cluster.fail_over(reporter).await?;

    reporter.step("Summary");
    let rows = summary(&cluster, &loaded, &proved, &failover);
    reporter.table(&rows);
    reporter.line(format_args!("\nAll checks passed, in {}.", seconds(begun.elapsed())));
    reporter.line(TRUST_MODEL_NOTE);
    if options.keep {
        cluster.leave_running(&root, reporter);
        let _ = temporary.map(TempDir::keep);
    }
    Ok(())
}

/// Returns the demo's root directory and, if it is temporary, the guard that deletes it.
fn prepare_root(options: &DemoOptions) -> Result<(PathBuf, Option<TempDir>), DemoError> {
    let Some(path) = &options.data else {
        let made = tempfile::Builder::new().prefix("ledger-demo-").tempdir();
        let folder = made.map_err(DemoError::io("create a temporary directory"))?;
        return Ok((folder.path().to_owned(), Some(folder)));
    };
    let action = || format!("use {}", path.display());
    ledger_client::files::create_directories(path).map_err(DemoError::io(action()))?;
    let mut entries = std::fs::read_dir(path).map_err(DemoError::io(action()))?;
    if entries.next().is_some() {
        let path = path.display();
        return Err(DemoError::failed(format!(
            "{path} is not empty; the demo bootstraps a new cluster"
        )));
    }
    Ok((std::path::absolute(path).map_err(DemoError::io(action()))?, None))
}

struct Cluster {
    servers: Vec<Server>,
    replicas: Vec<Replica>,
    client: Client,
    vaults: Vec<VaultRef>,
    /// Directory in which the client stores checkpoints and pinned trust.
    state_dir: PathBuf,
}

struct FailoverReport {
    /// Longest time that any vault went without an acknowledged write.
    pause: Duration,
    caught_up: Duration,
    pulses: u64,
}

impl Cluster {
    async fn start(
        program: &Path,
        root: &Path,
        reporter: &mut Reporter,
    ) -> Result<Cluster, DemoError> {
        reporter.step("Start three nodes");
        let mut specs = process::plan(program, root, NODES)?;
        for spec in &mut specs {
            let domain = ("LEDGER_CLUSTER_DOMAIN".to_owned(), CLUSTER_DOMAIN.to_owned());
            spec.environment.push(domain);
        }
        let begun = Instant::now();
        let servers = process::start_all(specs).await?;
        let addresses: Vec<String> = servers.iter().map(Server::address).collect();
        let replicas: Result<Vec<Replica>, ReplicaError> =
            addresses.iter().map(|address| Replica::at(address)).collect();
        let state_dir = root.join("client");
        let mut config = ClientConfig::new(addresses);
        config.trust = TrustSource::FirstUse;
        config.state_dir = Some(state_dir.clone());
        config.deadline = CALL_TIMEOUT;
        config.connections_per_node = 2;
        config.retry.backoff_max = BACKOFF_MAX;
        let client = Client::connect(config).await?;
        for server in &servers {
            let process = server.process_id().expect("it has just become ready");
            let name = &server.spec().name;
            reporter.fact(format_args!("node {name}: process {process}, {}", server.address()));
        }
        reporter.passed(format_args!(
            "cluster bootstrapped and ready after {}; data in {}",
            milliseconds(begun.elapsed()),
            root.display()
        ));
        Ok(Cluster { servers, replicas: replicas?, client, vaults: Vec::new(), state_dir })
    }

    async fn make_vaults(&mut self, reporter: &mut Reporter) -> Result<(), DemoError> {
        reporter.step("Create two namespaces with eight vaults each");
        let mut shards = std::collections::BTreeSet::new();
        for name in NAMESPACES {
            let namespace = self.client.ensure_namespace(name).await?;
            for _ in 0..VAULTS_PER_NAMESPACE {
                let (vault, genesis) = make_vault(&self.client, namespace).await?;
                shards.insert(genesis.shard);
                self.vaults.push(vault);
            }
        }
        let (vaults, shards) = (self.vaults.len(), shards.len());
        reporter.passed(format_args!("{vaults} vaults on {shards} shards"));
        Ok(())
    }

    /// Kills the busiest leader under writes, restarts it and compares all replicas.
    async fn fail_over(&mut self, reporter: &mut Reporter) -> Result<FailoverReport, DemoError> {
        reporter.step("Kill the node that leads the most shards while writing to every vault");
        let victim = self.busiest_leader(reporter).await?;
        let led = self.vaults_led_by(victim).await?;
        let mut pulse = Pulse::start(&self.client, &self.vaults);
        pulse.wait_progress(PULSES_BEFORE_KILL).await?;
        let process = self.servers[victim].process_id().expect("it runs");
        self.servers[victim].kill();
        reporter.fact(format_args!("SIGKILL to node {victim}, process {process}"));
        pulse.wait_progress(PULSES_AFTER_KILL).await?;
        reporter.passed("every vault accepts writes again, with two of three nodes");

        let begun = Instant::now();
        let other = (victim + 1) % NODES;
        let mut targets = Vec::new();
        for &vault in &self.vaults {
            targets.push((vault, self.replicas[other].tip(vault).await?.height));
        }
        self.servers[victim].resume()?;
        self.servers[victim].wait_ready(READY_TIMEOUT).await?;
        self.wait_heights(victim, &targets).await?;
        let caught_up = begun.elapsed();
        reporter.passed(format_args!(
            "node {victim} caught up {} after its restart, while writes continued",
            milliseconds(caught_up)
        ));

        let seen = pulse.finish().await?;
        let longest = |of_victim: bool| {
            let gaps = seen.iter().filter(|(vault, _)| led.contains(vault) == of_victim);
            gaps.map(|(_, pulse)| pulse.longest_gap).max().unwrap_or_default()
        };
        reporter.fact(format_args!(
            "longest pause between two acknowledged writes: {} in the {} vaults it led, {} in the others",
            milliseconds(longest(true)),
            led.len(),
            milliseconds(longest(false))
        ));
        self.compare(&seen, reporter).await?;
        let pulses = seen.values().map(|pulse| pulse.acknowledged).sum();
        Ok(FailoverReport { pause: longest(true).max(longest(false)), caught_up, pulses })
    }

    /// The node that leads the most shards, as reported by the nodes.
    async fn busiest_leader(&self, reporter: &mut Reporter) -> Result<usize, DemoError> {
        let mut most = (0, 0);
        for (number, server) in self.servers.iter().enumerate() {
            let status = self.client.status_of(&server.address()).await?;
            let leads = status.node.map_or(0, |node| node.leaders_count);
            reporter.fact(format_args!("node {number} leads {leads} shards"));
            most = most.max((leads, number));
        }
        if most.0 == 0 {
            return Err(DemoError::failed("no node leads any shard"));
        }
        Ok(most.1)
    }

    async fn vaults_led_by(&self, node: usize) -> Result<Vec<VaultRef>, DemoError> {
        let name = &self.servers[node].spec().name;
        let mut led = Vec::new();
        for &vault in &self.vaults {
            if self.client.vault(vault).await?.leader == *name {
                led.push(vault);
            }
        }
        Ok(led)
    }

    async fn wait_heights(
        &self,
        node: usize,
        targets: &[(VaultRef, u64)],
    ) -> Result<(), DemoError> {
        let begun = Instant::now();
        for &(vault, target) in targets {
            loop {
                let height = self.replicas[node].tip(vault).await.map(|tip| tip.height);
                if height.as_ref().is_ok_and(|height| *height >= target) {
                    break;
                }
                if begun.elapsed() >= CONVERGENCE_TIMEOUT {
                    let waited = begun.elapsed();
                    let difference = format!("vault {vault} is at {height:?}, not {target}");
                    return Err(ReplicaError::NotConverged { waited, difference }.into());
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }

    /// Checks that all replicas are equal, and that each has every acknowledged write.
    async fn compare(
        &self,
        seen: &BTreeMap<VaultRef, VaultPulse>,
        reporter: &mut Reporter,
    ) -> Result<(), DemoError> {
        reporter.step("Compare all replicas");
        let tips =
            replicas::wait_converged(&self.replicas, &self.vaults, CONVERGENCE_TIMEOUT).await?;
        for (vault, tip) in &tips {
            let (hash, root) = (tip.block_hash.to_string(), tip.state_root.to_string());
            reporter.fact(format_args!(
                "vault {vault}: height {:>6}, block {}…, state {}…, the same on {NODES} nodes",
                tip.height,
                &hash[..16],
                &root[..16]
            ));
        }
        for (&vault, pulse) in seen {
            for replica in &self.replicas {
                let held = replica.entities(vault, PULSE_PREFIX).await?;
                let expected = (0..pulse.acknowledged).map(pulse_key);
                if !held.iter().map(|entity| entity.key.clone()).eq(expected) {
                    let (found, all) = (held.len(), pulse.acknowledged);
                    let lost = format!("{replica} holds {found} of {all} writes to vault {vault}");
                    return Err(DemoError::failed(lost));
                }
            }
        }
        let total = seen.values().map(|pulse| pulse.acknowledged).sum();
        reporter.passed(format_args!(
            "block hash and state root of all {} vaults are the same on all nodes",
            tips.len()
        ));
        reporter.passed(format_args!(
            "all {} writes acknowledged around the kill are on every node",
            count(total)
        ));
        Ok(())
    }

    fn leave_running(&mut self, root: &Path, reporter: &mut Reporter) {
        let addresses: Vec<String> = self.servers.iter().map(Server::address).collect();
        let processes: Vec<String> = self
            .servers
            .iter()
            .filter_map(Server::process_id)
            .map(|process| process.to_string())
            .collect();
        let http = self.servers[0].spec().http_addr;
        let vault = self.vaults[0];
        let program = std::env::current_exe().unwrap_or_default().with_file_name("ledger-cli");
        let cli = program.display();
        let (namespace, number) = (vault.namespace, vault.vault);
        let state = self.state_dir.display();
        reporter.line("\nThe cluster is still running. To use it:");
        reporter.line(format_args!("  export LEDGER_ENDPOINTS={}", addresses.join(",")));
        reporter.line(format_args!("  export LEDGER_STATE_DIR={state}"));
        reporter.line(format_args!("  {cli} status --shards"));
        reporter
            .line(format_args!("  {cli} list resources -n {namespace} -v {number} file --limit 5"));
        reporter.line(format_args!("  {cli} put -n {namespace} -v {number} doc:1#viewer@user:you"));
        reporter.line(format_args!(
            "  {cli} --trust-on-first-use get -n {namespace} -v {number} doc:1#viewer@user:you"
        ));
        reporter.line(format_args!("  curl http://{http}/metrics"));
        reporter.line(format_args!("Watch it in a browser: http://{http}/"));
        reporter.line(format_args!("Stop it with: kill {}", processes.join(" ")));
        reporter.line(format_args!("Its data and logs are in {}", root.display()));
        for server in self.servers.drain(..) {
            server.release();
        }
    }
}

async fn scan_files(options: &DemoOptions, reporter: &mut Reporter) -> Result<Scan, DemoError> {
    reporter.step(format_args!("Read the owners of the files under {}", options.path.display()));
    let path = options.path.clone();
    let files = usize::try_from(options.files).expect("a number of files fits");
    let walking = tokio::task::spawn_blocking(move || scan::walk(&path, files));
    let walked = walking.await.expect("walking does not panic");
    let action = format!("read {}", options.path.display());
    let scan = walked.map_err(DemoError::io(action))?;
    if scan.files.is_empty() {
        let path = options.path.display();
        return Err(DemoError::failed(format!("no files to load under {path}")));
    }
    reporter.fact(format_args!(
        "{} files: owner, group and parent directory of each",
        count(scan.files.len() as u64)
    ));
    if scan.skipped() > 0 {
        reporter.fact(format_args!(
            "skipped: {} with a name that is not UTF-8, {} with a path too long for a key, {} unreadable",
            scan.not_text, scan.too_long, scan.unreadable
        ));
    }
    Ok(scan)
}

fn print_load(loaded: &LoadReport, reporter: &mut Reporter) {
    reporter.passed(format_args!(
        "{} relationships acknowledged in {}: {} per second",
        count(loaded.relationships),
        seconds(loaded.elapsed),
        rate(loaded.operations_per_second())
    ));
    let counts = loaded.by_vault.values();
    let (least, most) = (counts.clone().min(), counts.max());
    if let (Some(least), Some(most)) = (least, most) {
        reporter.fact(format_args!("{} to {} in each vault", count(*least), count(*most)));
    }
}

fn summary(
    cluster: &Cluster,
    loaded: &LoadReport,
    proved: &ProofsReport,
    failover: &FailoverReport,
) -> Vec<(String, String)> {
    let row = |name: &str, value: String| (name.to_owned(), value);
    let write = format!("writes of {} relationships", FILES_PER_WRITE * GRANTS_PER_FILE);
    let latency = format!("latency of a write, {WRITES_IN_FLIGHT} in flight");
    let mut rows = vec![
        row("relationships loaded", count(loaded.relationships)),
        row(&format!("{write}, per second"), rate(loaded.writes_per_second())),
        row("relationships (operations) per second", rate(loaded.operations_per_second())),
        row(&format!("{latency}, p50"), milliseconds(loaded.latency(0.50))),
        row(&format!("{latency}, p99"), milliseconds(loaded.latency(0.99))),
        row("proof of a present relationship", format!("{} bytes", proved.present_bytes)),
        row("proof of an absent relationship", format!("{} bytes", proved.absent_bytes)),
        row("proof verification time", milliseconds(proved.verify_time)),
        row("longest write pause after the kill", milliseconds(failover.pause)),
        row("catch-up time of the killed node", milliseconds(failover.caught_up)),
        row("writes acknowledged around the kill", count(failover.pulses)),
    ];
    for server in &cluster.servers {
        let memory = server.resident_bytes().map_or_else(|| "-".to_owned(), mebibytes);
        rows.push((format!("resident memory of node {}", server.spec().name), memory));
    }
    rows
}
