//! Runs all attacks concurrently against every node while an honest client works. `make test-all` runs them briefly,
//! and `cargo xtask hostile` for any duration.

use std::collections::BTreeSet;
use std::future::Future;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::super::fairness::request_cosignatures_for_missing_vaults;
use super::super::harness::*;
use super::super::raw_call::{self, Line};
use super::super::unknown_peers::{self, join_with_random_name, try_probe};
use super::MIB;
use super::attacker::{
    Broken, Crowd, ELSEWHERE, GREETING, HeldBodies, PARTIAL_HTTP_REQUEST, REPLY_TIMEOUT,
    UnreadResponses, bomb, forged_token, status_of,
};
use super::honest::HonestClient;
use super::results::{Latencies, NodeResult, assert_unharmed, row};

/// Memory limit of a node for requests, in all of these tests.
const MEMORY: u64 = 64 * MIB;
/// Maximum growth of a node's memory: the requests, what the allocator keeps of them, and the store's buffers, which
/// honest writes fill.
const GROWTH_MAX: u64 = 6 * MEMORY;
/// Settings that lower the limits so that a few connections reach them.
const SETTINGS: [(&str, &str); 3] = [
    ("LEDGER_REQUEST_MEMORY_LIMIT", "64MiB"),
    ("LEDGER_MAX_CONNECTIONS", "400"),
    ("LEDGER_CLIENT_SHARE_PERCENT", "60"),
];
/// Connections in a flood: more than the limit per address.
const FLOOD_CONNECTIONS: usize = 300;
/// Requests per connection in an attack.
const REQUESTS: usize = 50;
/// Requests per connection in CPU-bound attacks. Fewer, because the nodes share a small machine with the attackers.
const CPU_BOUND_REQUESTS: usize = 10;
const HOLD_TIME: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);
/// Timeout for any further attack to complete. Generous, so that slow machines pass.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
/// How long the honest client's latency is measured.
const ROUNDS: Duration = Duration::from_secs(20);
/// Time allowed for the nodes to recover after the attacks.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// Environment variable with the duration of the long test.
const MINUTES_VARIABLE: &str = "LEDGER_HOSTILE_MINUTES";

#[derive(Clone, Debug)]
struct Victim {
    grpc: SocketAddr,
    http: SocketAddr,
    /// Methods and requests that produce large responses.
    greedy: Arc<Vec<(&'static str, Vec<u8>)>>,
    /// An encoded write request.
    write: Bytes,
    /// An address that a node dials only if it trusts an unknown peer.
    trap: SocketAddr,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Attack {
    Bombs,
    HeldBodies,
    UnreadResponses,
    Crowds,
    Metadata,
    ForgedForwarding,
    Joins,
    VaultsThatDoNotExist,
    UnknownPeers,
}

const ATTACKS: [Attack; 9] = [
    Attack::Bombs,
    Attack::HeldBodies,
    Attack::UnreadResponses,
    Attack::Crowds,
    Attack::Metadata,
    Attack::ForgedForwarding,
    Attack::Joins,
    Attack::VaultsThatDoNotExist,
    Attack::UnknownPeers,
];

impl Attack {
    /// Executes the attack once. Fails if the node cut it short.
    async fn run(self, on: &Victim, packed: &Bytes) -> Result<(), Broken> {
        match self {
            Attack::Bombs => {
                let attacker = Line::open_from(on.grpc, ELSEWHERE).await?;
                for path in ["/ledger.v1.WriteService/Write", "/ledger.v1.WriteService/BatchWrite"]
                {
                    attacker.send_packed(path, packed.clone()).await?;
                }
            }
            Attack::HeldBodies => {
                let path = "/ledger.v1.WriteService/Write";
                let mut held = HeldBodies::open(on.grpc, path, REQUESTS).await?;
                let waiting = async { while held.ended.join_next().await.is_some() {} };
                // Admitted requests stay open for longer than this.
                let _ = timeout(HOLD_TIME, waiting).await;
            }
            Attack::UnreadResponses => {
                let mut unread = Vec::new();
                for (path, request) in on.greedy.iter() {
                    unread.push(UnreadResponses::open(on.grpc, path, request, REQUESTS).await?);
                }
                tokio::time::sleep(HOLD_TIME).await;
            }
            Attack::Crowds => {
                let _crowds = [
                    Crowd::open(on.grpc, ELSEWHERE, FLOOD_CONNECTIONS, GREETING).await?,
                    Crowd::open(on.http, ELSEWHERE, FLOOD_CONNECTIONS, PARTIAL_HTTP_REQUEST)
                        .await?,
                    Crowd::open(on.grpc, Ipv4Addr::LOCALHOST, FLOOD_CONNECTIONS, b"").await?,
                ];
                tokio::time::sleep(HOLD_TIME).await;
            }
            Attack::Metadata => {
                let attacker = Line::open_from(on.grpc, ELSEWHERE).await?;
                for bytes in [20_000, 60_000, 100_000] {
                    let much = "a".repeat(bytes);
                    let headers = [("x-much", much.as_str())];
                    let (reply, _body) =
                        attacker.begin("/ledger.v1.Ledger/GetServerInfo", &headers).await?;
                    // The last one gets no gRPC response.
                    reply.await?;
                }
            }
            Attack::ForgedForwarding => pose_as_forwarder(on).await?,
            Attack::Joins => timeout(REPLY_TIMEOUT, join_without_credentials(on)).await??,
            Attack::VaultsThatDoNotExist => {
                timeout(REPLY_TIMEOUT, query_missing_vaults(on)).await??
            }
            Attack::UnknownPeers => timeout(REPLY_TIMEOUT, name_addresses(on)).await??,
        }
        Ok(())
    }
}

/// Tries to register a new node. Most attempts are rejected: concurrent joins are limited, and only the leader accepts
/// them.
async fn join_without_credentials(on: &Victim) -> Result<(), Broken> {
    let _ = join_with_random_name(&on.grpc.to_string()).await?;
    Ok(())
}

/// Queries vaults that do not exist, and waits for all requests to finish.
async fn query_missing_vaults(on: &Victim) -> Result<(), Broken> {
    let node = Node::from(ELSEWHERE, &on.grpc.to_string());
    let mut requests = request_cosignatures_for_missing_vaults(
        &node,
        &Default::default(),
        CPU_BOUND_REQUESTS as u64,
    )
    .await?;
    while requests.join_next().await.is_some() {}
    Ok(())
}

/// Poses as nodes that are missing from `_system` and that advertise the trap address.
async fn name_addresses(on: &Victim) -> Result<(), Broken> {
    let (to, mut streams) = (on.grpc.to_string(), Vec::new());
    let probed = try_probe(&to).await?;
    for _ in 0..CPU_BOUND_REQUESTS {
        let mut peer = unknown_peers::Attacker::of(&probed, &on.trap.to_string());
        // Each new ID makes the node query its peers.
        peer.identity.node_id = 1_000_000 + u64::from(rand::random::<u32>());
        // Some connections close early, because the node evicts them under the connection flood.
        streams.extend(peer.speak(&to).await);
    }
    if streams.is_empty() {
        return Err("the node accepted no stream from an unknown peer".into());
    }
    tokio::time::sleep(HOLD_TIME).await;
    Ok(())
}

/// Sends writes that claim to be forwarded by a node, to bypass the per-client limits.
async fn pose_as_forwarder(on: &Victim) -> Result<(), Broken> {
    let (attacker, pass) = (Line::open_from(on.grpc, ELSEWHERE).await?, forged_token());
    let headers = [("ledger-forwarded", "1"), ("ledger-forwarded-by", pass.as_str())];
    let mut ended = JoinSet::new();
    for _ in 0..CPU_BOUND_REQUESTS {
        let (reply, mut body) = attacker.begin("/ledger.v1.WriteService/Write", &headers).await?;
        // The server may have rejected the request already.
        let _ = body.send_data(on.write.clone(), true);
        ended.spawn(status_of(reply));
    }
    while let Some(status) = ended.join_next().await {
        status??;
    }
    Ok(())
}

/// All attacks running against all nodes. They stop when this is dropped.
struct RunningAttacks {
    _attackers: JoinSet<()>,
    /// Number of completed attacks, by node.
    done: Vec<Arc<AtomicUsize>>,
}

impl RunningAttacks {
    fn begin(victims: &[Victim]) -> RunningAttacks {
        let (mut attackers, mut done, packed) = (JoinSet::new(), Vec::new(), bomb(5));
        for victim in victims {
            for attack in ATTACKS {
                let count = Arc::new(AtomicUsize::new(0));
                done.push(count.clone());
                attackers.spawn(repeat(attack, victim.clone(), packed.clone(), count));
            }
        }
        RunningAttacks { _attackers: attackers, done }
    }

    fn counts(&self) -> Vec<usize> {
        self.done.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Waits until every attack has completed on every node. Fails only if progress stalls, because a slow machine may
    /// take minutes. The wait is bounded, because only the first completion of each attack counts as progress.
    async fn wait(&self, besieged: &AttackFixture) {
        let (mut counted, mut since) = (0, Instant::now());
        while counted < self.done.len() {
            besieged.assert_ready_now().await;
            tokio::time::sleep(PAUSE).await;
            let counts = self.counts();
            let now = counts.iter().filter(|count| **count > 0).count();
            if now > counted {
                (counted, since) = (now, Instant::now());
            }
            assert!(since.elapsed() < STALL_TIMEOUT, "attacks are making no progress: {counts:?}");
        }
    }
}

async fn repeat(attack: Attack, victim: Victim, packed: Bytes, count: Arc<AtomicUsize>) {
    loop {
        // An attack that the node cut short does not count.
        if attack.run(&victim, &packed).await.is_ok() {
            count.fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Three nodes and their state before the attacks.
struct AttackFixture {
    cluster: Cluster,
    vault: VaultRef,
    victims: Vec<Victim>,
    begun: Instant,
    peaks: Vec<u64>,
    /// Listens on the address that unknown peers advertise.
    trap: TcpListener,
}

impl AttackFixture {
    async fn start() -> AttackFixture {
        let cluster = Cluster::start_with(3, &SETTINGS).await;
        let begun = Instant::now();
        let vault = cluster.vaults("besieged", 1).await[0];
        let keys: Vec<String> = (0..3).map(|number| format!("large/{number}")).collect();
        for key in &keys {
            cluster.node(0).put_with_retry(vault, key, &vec![7; MIB as usize]).await;
        }
        let batch = v1::BatchReadRequest { keys, ..about(vault) };
        let watch =
            v1::WatchChangesRequest { start_height: Some(1), include_values: true, ..about(vault) };
        let export = about::<v1::ExportBulkRequest>(vault);
        let greedy = Arc::new(vec![
            ("/ledger.v1.ReadService/BatchRead", batch.encode_to_vec()),
            ("/ledger.v1.Ledger/WatchChanges", watch.encode_to_vec()),
            ("/ledger.v1.Ledger/ExportBulk", export.encode_to_vec()),
        ]);
        let write = write_request(vault, vec![set("posing", b"1")]).encode_to_vec();
        let trap = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        trap.set_nonblocking(true).unwrap();
        let specs = cluster.servers.iter().map(|server| server.spec());
        let victims = specs.map(|spec| Victim {
            grpc: spec.grpc_addr,
            http: spec.http_addr,
            greedy: greedy.clone(),
            write: raw_call::frame(&write),
            trap: trap.local_addr().unwrap(),
        });
        let victims = victims.collect();
        let peaks = cluster.servers.iter().map(peak_bytes).collect();
        AttackFixture { cluster, vault, victims, begun, peaks, trap }
    }

    fn honest(&self) -> HonestClient {
        HonestClient::of(self.cluster.servers[0].address(), self.vault)
    }

    /// The 99th percentile of an honest client's latency while `during` runs.
    async fn p99(&self, what: &str, during: impl Future<Output = ()>) -> Duration {
        let honest = self.honest();
        during.await;
        let times = honest.finish().await;
        let late = times[times.len() * 99 / 100];
        eprintln!("{what}: p99 {late:?} of {} rounds", times.len());
        late
    }

    /// The nodes that report not ready. A probe that times out is not counted.
    async fn not_ready_now(&self) -> BTreeSet<String> {
        let mut not_ready = BTreeSet::new();
        for server in &self.cluster.servers {
            let name = &server.spec().name;
            if let Ok((status, body)) = server.http_get("/readyz").await
                && status != 200
            {
                eprintln!("node {name} returned {status}: {body}");
                not_ready.insert(name.clone());
            }
        }
        not_ready
    }

    async fn assert_ready_now(&self) {
        let not_ready = self.not_ready_now().await;
        assert!(not_ready.is_empty(), "not ready: {not_ready:?}");
    }

    /// Collects the effect of the attacks on each node. Asserts that all nodes are ready and that none dialed the trap.
    async fn results(&self) -> Vec<NodeResult> {
        self.cluster.assert_ready().await;
        let dialled = self.trap.accept().map_err(|error| error.kind());
        assert!(
            matches!(dialled, Err(ErrorKind::WouldBlock)),
            "a node dialed the trap: {dialled:?}"
        );
        let mut results = Vec::new();
        for (server, &peak_before) in self.cluster.servers.iter().zip(&self.peaks) {
            let run_time_min = self.begun.elapsed();
            let uptime = eventually("the node reports its uptime", async || {
                let (_, text) =
                    server.http_get("/metrics").await.map_err(|error| error.to_string())?;
                metric(&text, "ledger_uptime_seconds").ok_or(text)
            });
            let is_restarted = Duration::from_secs_f64(uptime.await) < run_time_min;
            let (name, peak) = (server.spec().name.clone(), peak_bytes(server));
            results.push(NodeResult { name, peak_before, peak, is_restarted });
        }
        results
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all"]
async fn nodes_survive_concurrent_hostile_clients() {
    let besieged = AttackFixture::start().await;
    let siege = RunningAttacks::begin(&besieged.victims);
    besieged.p99("during the attacks", siege.wait(&besieged)).await;
    drop(siege);
    assert_unharmed(&besieged.results().await, &BTreeSet::new(), GROWTH_MAX);
}

/// The duration comes from the environment.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs for as many minutes as `cargo xtask hostile` asks for"]
async fn soak() {
    let minutes = std::env::var(MINUTES_VARIABLE).expect("cargo xtask hostile sets it");
    let time = Duration::from_secs(60) * minutes.parse::<u32>().expect("minutes are a number");
    let besieged = AttackFixture::start().await;
    let quiet = besieged.p99("quiet", tokio::time::sleep(ROUNDS)).await;
    let siege = RunningAttacks::begin(&besieged.victims);
    let (begun, mut not_ready) = (Instant::now(), BTreeSet::new());
    let attacked = async {
        while begun.elapsed() < time {
            not_ready.extend(besieged.not_ready_now().await);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let during = besieged.p99("during the attacks", attacked).await;
    eprintln!("attacks by kind, node by node: {:?}", siege.counts());
    drop(siege);
    tokio::time::sleep(RECOVERY_TIME).await;
    let after = besieged.p99("ten seconds after them", tokio::time::sleep(ROUNDS)).await;
    let (latencies, nodes) = (Latencies { quiet, during, after }, besieged.results().await);
    // Print the result row before the checks, so that a failed run has one too.
    eprintln!("{}", row(&minutes, latencies, &nodes, &not_ready));
    assert_unharmed(&nodes, &not_ready, GROWTH_MAX);
    latencies.assert_recovered();
}
