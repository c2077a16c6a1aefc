//! Repeatedly moves vaults between shards while clients write, under kills and partitions.
//!
//! A normal test run makes a few moves; `cargo xtask vault-move` makes any number. `pauses` measures how long writes
//! stall during a move, and `checks` verifies the recorded history.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use ledger_client::{
    CallKind, Client, ClientError, Effect, RejectionCode, RemovalScope, Route, VaultMove, WriteAck,
    method, write_ack,
};
use ledger_history::record::{Call, Operation, Outcome, Reply};
use ledger_proto::v1;
use ledger_tests::{server_program, tool_program};
use ledger_types::{Operation as Change, ShardId, VaultRef};
use prost::Message as _;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::Value;
use tokio::task::{JoinHandle, JoinSet};

use super::checks::{Copies, check};
use super::faults::Faults;
use super::mixes::{Kind, Mix};
use super::nodes::Nodes;
use super::pauses::{Measured, MoveSample, Progress};
use super::recorder::Recorder;
use super::report::Report;
use super::round::{await_convergence, make_vaults};
use super::shard_changes::PAUSE_MAX_MS;
use super::soak::{must_be_clean, seed};
use super::witnesses::Witnesses;
use super::workload::{Load, sdk_client};

/// Number of moves in a normal test run.
const TEST_COUNT: usize = 30;
/// Number of moves between two faults. Moves continue during a fault if it allows them.
const MOVES_BETWEEN_FAULTS: usize = 10;
/// Maximum moves of the same vaults. A node that was down receives a snapshot of their whole history, and every check
/// reads it, so without a limit a long run would keep slowing down.
const ROUND_MAX: usize = 100;
/// Number of vaults. They are moved together.
const VAULTS: usize = 2;
/// The shards that the vaults move between. Both are on the same nodes.
const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];
/// The shard that holds the vaults of finished rounds, which keeps them out of the other shards' snapshots.
const RESTING_SHARD: ShardId = ShardId(3);
/// Timeout for a write, across faults, and for a successful move.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A duration short enough that only one fault is injected.
const ONE_FAULT: Duration = Duration::from_millis(1);
/// Maximum duration of a fault; long enough for an election. A move needs every node, so a longer fault would only
/// delay the test.
const FAULT_MAX: Duration = Duration::from_secs(1);
/// TTL in seconds of the entities that the cluster removes by expiry.
const TTL_S: u64 = 2;
/// Environment variable with the number of moves in the soak test.
const COUNT_VARIABLE: &str = "LEDGER_VAULT_MOVES";

static MIX: Mix = Mix {
    name: "vault-move",
    kinds: &[
        (Kind::Kill, 4),
        (Kind::Restart, 1),
        (Kind::Pause, 2),
        (Kind::Isolate, 3),
        (Kind::Mute, 1),
        (Kind::Deafen, 1),
        (Kind::Bridge, 1),
        (Kind::HalfOpen, 1),
    ],
    overlaps: false,
};

/// How the cluster deduplicates a retried transaction.
#[derive(Clone, Copy, Debug)]
enum Contract {
    /// Deduplication by idempotency key.
    Key,
    /// Deduplication by sequence number.
    Sequence,
    /// Also writes expiring entities, so that the cluster issues its own transactions, which have no deduplication.
    Neither,
}

/// A closed-loop writer: sends the next write when the previous one completes.
struct Writer {
    client: Client,
    recorder: Arc<Recorder>,
    measured: Arc<Measured>,
    vault: VaultRef,
    number: u32,
    contract: Contract,
}

impl Writer {
    async fn run(self) {
        for sequence in 1.. {
            if self.recorder.is_stopped() {
                break;
            }
            let key = format!("{:?}-{}/{sequence}", self.contract, self.number);
            let invoked_ns = self.recorder.now_ns();
            let written = self.write(&key, sequence).await;
            let returned_ns = self.recorder.now_ns();
            self.measured.write(self.number as usize, (invoked_ns, returned_ns));
            let outcome = match written {
                Ok(ack) => {
                    Outcome::Done { returned_ns, reply: Reply::Written { height: ack.height } }
                }
                // An earlier attempt committed, but its response was lost.
                Err(ClientError::Rejected(rejection))
                    if rejection.code == RejectionCode::AlreadyCommitted =>
                {
                    Outcome::Unknown
                }
                Err(error) => {
                    self.recorder
                        .violation(format!("failed to write {key} to {}: {error}", self.vault));
                    break;
                }
            };
            let (client, vault) = (self.number, self.vault);
            let call = Call::Set(key.clone().into_bytes());
            let operation = Operation { client, vault, key, call, invoked_ns, outcome };
            self.recorder.operation(operation);
        }
    }

    async fn write(&self, key: &str, sequence: u64) -> Result<WriteAck, ClientError> {
        let expires_at = match self.contract {
            Contract::Neither => unix_s() + TTL_S,
            _ => 0,
        };
        let (key, value) = (key.to_owned(), key.as_bytes().to_vec());
        let change = Change::SetEntity { key, value, expires_at, condition: None };
        let Contract::Sequence = self.contract else {
            return self.client.write(self.vault, vec![change]).await;
        };
        let request = v1::WriteRequest {
            namespace_id: Some(self.vault.namespace.into()),
            vault_id: Some(self.vault.vault.into()),
            client_id: Some(v1::ClientId { id: self.client.client_id().to_owned() }),
            operations: vec![change.into()],
            sequence: Some(sequence),
            ..v1::WriteRequest::default()
        };
        let kind = CallKind { route: Route::Leader(self.vault), effect: Effect::WritesOnce };
        let body = request.encode_to_vec().into();
        write_ack(self.client.call_encoded(method::WRITE, kind, body).await?)
    }
}

fn unix_s() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.expect("the clock is past 1970").as_secs()
}

/// Repeatedly triggers removal of expired entities until the recorder stops.
async fn remove_expired(client: Client, recorder: Arc<Recorder>, vaults: Vec<VaultRef>) {
    while !recorder.is_stopped() {
        for &vault in &vaults {
            // The request may fail while nodes are down.
            if let Ok(removed) = client.remove_expired(RemovalScope::Vault(vault)).await {
                recorder.count_many("entities removed by the cluster", removed.expired_count);
            }
        }
        tokio::time::sleep(POLL_INTERVAL * 10).await;
    }
}

fn start_writers(load: &Load, measured: &Arc<Measured>) -> JoinSet<()> {
    let mut writers = JoinSet::new();
    for &vault in &load.vaults {
        for contract in [Contract::Key, Contract::Sequence, Contract::Neither] {
            let number = u32::try_from(writers.len()).unwrap();
            let client = sdk_client(&load.addresses, "writer").with_deadline(RESPONSE_TIMEOUT);
            let (recorder, measured) = (load.recorder.clone(), measured.clone());
            writers.spawn(Writer { client, recorder, measured, vault, number, contract }.run());
        }
    }
    writers
}

#[derive(Clone)]
struct Mover {
    client: Client,
    recorder: Arc<Recorder>,
    measured: Arc<Measured>,
    vaults: Vec<VaultRef>,
    /// Counter that is odd while a fault is active.
    disturbances: Arc<AtomicU64>,
}

impl Mover {
    async fn run(self, count: usize) {
        for number in 0..count {
            let Some(made) = self.vault_move(SHARDS[(number + 1) % SHARDS.len()]).await else {
                break;
            };
            self.measured.vault_move(made);
        }
    }

    /// Retries a move until it succeeds.
    async fn vault_move(&self, shard: ShardId) -> Option<MoveSample> {
        let (begun, before) = (Instant::now(), self.disturbances.load(Ordering::SeqCst));
        loop {
            let from_ns = self.recorder.now_ns();
            let moved = self.client.move_vaults(&self.vaults, shard, false, Some(PAUSE_MAX_MS));
            let blocker = match moved.await {
                Ok(VaultMove { blocker: None, duration_ms, .. }) => {
                    let after = self.disturbances.load(Ordering::SeqCst);
                    let is_disturbed = before != after || before % 2 == 1;
                    let span = (from_ns, self.recorder.now_ns());
                    let recorded = Duration::from_millis(duration_ms);
                    return Some(MoveSample { span, recorded, is_disturbed });
                }
                Ok(VaultMove { blocker: Some(blocker), .. }) => blocker,
                Err(error) => error.to_string(),
            };
            self.recorder.count("vault moves aborted");
            self.recorder.note(&format!("failed to move vaults to shard {shard}: {blocker}"));
            if begun.elapsed() > RESPONSE_TIMEOUT {
                self.recorder.violation(format!("timed out moving the vaults: {blocker}"));
                return None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Injects a fault after every few moves until all moves are done, and prints progress. Returns the fault counts by
/// kind.
async fn disturb(
    nodes: &mut Nodes,
    mover: &Mover,
    moving: &JoinHandle<()>,
    progress: &mut Progress,
    seed: u64,
) -> BTreeMap<Kind, u32> {
    let random = StdRng::seed_from_u64(seed);
    let faults = Faults::new(&MIX, random, mover.recorder.clone(), mover.client.clone());
    let mut faults = faults.with_max_duration(FAULT_MAX);
    let mut next = MOVES_BETWEEN_FAULTS;
    while !moving.is_finished() {
        if mover.measured.vault_moves() >= next {
            mover.disturbances.fetch_add(1, Ordering::SeqCst);
            faults.run(nodes, Some(ONE_FAULT)).await;
            if let Err(error) = nodes.wait_ready().await {
                mover.recorder.violation(format!("not healed: {error}"));
            }
            mover.disturbances.fetch_add(1, Ordering::SeqCst);
            next = mover.measured.vault_moves() + MOVES_BETWEEN_FAULTS;
        }
        progress.show(&mover.measured, faults.counts.values().sum());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    faults.counts
}

/// Audits a vault with the CLI. Any finding is a violation.
fn audit(nodes: &Nodes, recorder: &Recorder, vault: VaultRef) {
    let (namespace, number) = (vault.namespace.0, vault.vault.0);
    let line = format!(
        "--trust-on-first-use --deadline 60s audit -n {namespace} -v {number} --values -o json"
    );
    let audited = Command::new(tool_program())
        .args(line.split(' '))
        .env_clear()
        .env("LEDGER_ENDPOINTS", nodes.addresses().join(","))
        .env("LEDGER_STATE_DIR", nodes.folder().join("audit"))
        .output()
        .unwrap();
    let report: Value = serde_json::from_slice(&audited.stdout).unwrap_or_default();
    let has_none = report["findings"].as_array().is_some_and(Vec::is_empty);
    if !audited.status.success() || !has_none {
        let output = String::from_utf8_lossy(&audited.stderr);
        recorder
            .violation(format!("the audit of {vault}: {}, {output}, {report:#}", audited.status));
    }
}

/// Waits until all expiring entities are removed and the replicas have converged. Replicas stop returning expired
/// entities at slightly different times.
async fn converge_after_expiry(nodes: &Nodes, vaults: &[VaultRef]) -> Result<Copies, String> {
    let (begun, replicas) = (Instant::now(), nodes.replicas());
    let prefix = format!("{:?}", Contract::Neither);
    for (replica, &vault) in replicas.iter().flat_map(|one| vaults.iter().map(move |v| (one, v))) {
        loop {
            let left = replica.entities(vault, &prefix).await.map_err(|error| error.to_string())?;
            if left.is_empty() {
                break;
            }
            if begun.elapsed() > RESPONSE_TIMEOUT {
                return Err(format!("{replica} has {} expired entities of {vault}", left.len()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let holders: BTreeMap<_, _> = vaults.iter().map(|vault| (*vault, replicas.clone())).collect();
    await_convergence(holders).await.map_err(|error| error.to_string())
}

/// Checks the recorded history. Returns the name and item count of each check.
async fn check_round(
    nodes: &Nodes,
    recorder: &Recorder,
    vaults: &[VaultRef],
    mut witnesses: Witnesses,
) -> Vec<(&'static str, u64)> {
    witnesses.finish_polling().await;
    let copies = converge_after_expiry(nodes, vaults).await.unwrap_or_else(|error| {
        recorder.violation(error);
        Copies::new()
    });
    let heights = copies.iter().map(|(vault, (tip, _))| (*vault, tip.height)).collect();
    witnesses.finish_watching(heights).await;
    let checks = check(recorder, &copies).await;
    vaults.iter().for_each(|vault| audit(nodes, recorder, *vault));
    checks
}

/// Moves new vaults `count` times with occasional faults. Fails if clients observe anything other than a stall.
async fn round(nodes: &mut Nodes, progress: &mut Progress, count: usize, seed: u64) {
    let (recorder, measured) = (Arc::new(Recorder::new()), Arc::new(Measured::default()));
    let addresses = nodes.addresses();
    let client = sdk_client(&addresses, "vault-move").with_deadline(RESPONSE_TIMEOUT);
    let vaults = make_vaults(&client, seed, VAULTS).await;
    let mover = Mover {
        client: client.clone(),
        recorder: recorder.clone(),
        measured: measured.clone(),
        vaults: vaults.clone(),
        disturbances: Arc::default(),
    };
    for &vault in &vaults {
        let mover = Mover { vaults: vec![vault], ..mover.clone() };
        mover.vault_move(SHARDS[0]).await.expect("it can move without faults");
    }
    let load = Load::new(recorder.clone(), vaults.clone(), addresses);
    let folder = nodes.folder().to_owned();
    let witnesses = Witnesses::start(&load, &nodes.replicas(), &folder, seed, false);
    let writers = start_writers(&load, &measured);
    let removing = tokio::spawn(remove_expired(client, recorder.clone(), vaults.clone()));
    let moving = tokio::spawn(mover.clone().run(count));
    let faults = disturb(nodes, &mover, &moving, progress, seed).await;
    moving.await.unwrap();
    // On a fast machine, all moves finish before the first entity expires.
    while !has_removed(&recorder) && recorder.elapsed() < RESPONSE_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let time = recorder.elapsed();
    recorder.stop();
    removing.await.unwrap();
    writers.join_all().await;
    progress.add(&measured, faults.values().sum());
    let checks = check_round(nodes, &recorder, &vaults, witnesses).await;
    // A failure of this move is recorded as a violation.
    mover.vault_move(RESTING_SHARD).await;
    let report = Report::of(&recorder, MIX.name, seed, time);
    must_be_clean(&Report { faults, checks, ..report }, nodes);
    assert_eq!(measured.vault_moves(), count);
    assert!(has_removed(&recorder), "the cluster issued no expiry transaction");
}

fn has_removed(recorder: &Recorder) -> bool {
    let records = recorder.records.lock();
    records.counts.get("entities removed by the cluster").is_some_and(|count| *count > 0)
}

/// Splits `count` moves evenly into rounds.
fn rounds(count: usize) -> Vec<usize> {
    let rounds = count.div_ceil(ROUND_MAX);
    let until = |round: usize| count * round / rounds;
    (0..rounds).map(|round| until(round + 1) - until(round)).collect()
}

async fn vault_move(count: usize, mut seed: u64) {
    let mut nodes = Nodes::start(server_program(), false, false).await;
    let mut progress = Progress::begin(count);
    for moves in rounds(count) {
        round(&mut nodes, &mut progress, moves, seed).await;
        seed = seed.wrapping_add(1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn vault_moves_survive_crashes_and_partitions() {
    vault_move(TEST_COUNT, seed()).await;
}

/// Reads the number of moves from the environment.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "cargo xtask vault-move"]
async fn soak() {
    let count = std::env::var(COUNT_VARIABLE).expect("cargo xtask vault-move sets it");
    vault_move(count.parse().expect("the count is a number"), seed()).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_split_moves_evenly() {
        assert_eq!(rounds(1), [1]);
        assert_eq!(rounds(TEST_COUNT), [TEST_COUNT]);
        assert_eq!(rounds(101), [50, 51]);
        assert_eq!(rounds(1_000), [100; 10]);
    }
}
