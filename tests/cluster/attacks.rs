//! Denial-of-service attacks by unauthenticated clients, which try to exhaust memory, threads, connections or file
//! descriptors. Each attack runs against real processes while an honest client must still be served.

mod all_at_once;
pub(crate) mod attacker;
pub(crate) mod honest;
mod results;

use std::net::Ipv4Addr;

use ledger_tests::{repository_file, server_program};
use prost::Message as _;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use super::harness::*;
use super::raw_call::{self, Line};
use attacker::{
    Crowd, ELSEWHERE, GREETING, HeldBodies, PARTIAL_HTTP_REQUEST, UnreadResponses, bomb,
    forged_token,
};
use honest::HonestClient;

const MIB: u64 = 1 << 20;
/// Bound on an honest client's p95 latency, on a small machine that may also be running a build.
const HONEST_LATENCY_MAX: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn element_bomb_is_rejected_before_decoding() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("bombs", 1).await[0];
    let (server, address) = (&cluster.servers[0], cluster.servers[0].spec().grpc_addr);
    let honest = HonestClient::of(server.address(), vault);
    let attacker = Line::open_from(address, ELSEWHERE).await.unwrap();
    let before = peak_bytes(server);
    // Each entry is a method and the number of the field to repeat. The last field number is unknown to the server.
    let bombs = [
        ("/ledger.v1.WriteService/Write", 5),
        ("/ledger.v1.WriteService/BatchWrite", 5),
        ("/ledger.v1.ReadService/BatchRead", 3),
        ("/ledger.v1.Ledger/VerifiedGet", 3),
        ("/ledger.v1.Ledger/WriteStream", 3),
        ("/ledger.v1.AdminService/CreateNamespace", 15),
    ];
    for _ in 0..3 {
        let replies = bombs.map(|(path, field)| {
            let (attacker, packed) = (&attacker, bomb(field));
            async move { (path, attacker.send_packed(path, packed).await) }
        });
        for reply in replies {
            let (path, status) = reply.await;
            let status = status.unwrap();
            assert_why(&status, Code::InvalidArgument, "LIMIT_EXCEEDED");
            assert_eq!(facts_of(&status)["limit"], "request_elements_max", "{path}");
        }
    }
    let grown = peak_bytes(server) - before;
    assert!(grown < 128 * MIB, "{} MiB for {} bytes", grown / MIB, bomb(5).len());
    honest.assert_served(HONEST_LATENCY_MAX).await;
    assert!(cluster.metric(0, "ledger_messages_rejected_total").await >= 18.0);
}

/// Bytes of a node's memory that client requests occupy.
async fn held_bytes(cluster: &Cluster) -> u64 {
    cluster.metric(0, "ledger_request_memory_bytes{pool=\"clients\"}").await as u64
}

async fn assert_memory_released(cluster: &Cluster) {
    until("the request memory is released", || held_bytes(cluster), |bytes| *bytes < MIB).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_request_bodies_have_bounded_memory_and_time_out() {
    const MEMORY: u64 = 64 * MIB;
    const SILENT: usize = 10;
    let memory = MEMORY.to_string();
    let cluster = Cluster::start_with(1, &[("LEDGER_REQUEST_MEMORY_LIMIT", &memory)]).await;
    let vault = cluster.vaults("bodies", 1).await[0];
    let (server, address) = (&cluster.servers[0], cluster.servers[0].spec().grpc_addr);
    assert_eq!(cluster.node(0).info().await.request_memory_bytes_max, MEMORY);
    let honest = HonestClient::of(server.address(), vault);
    let before = peak_bytes(server);
    let begun = Instant::now();
    // These connections never send a complete request.
    let http = server.spec().http_addr;
    let _silent = [
        Crowd::open(address, ELSEWHERE, SILENT, b"").await.unwrap(),
        Crowd::open(http, ELSEWHERE, SILENT, PARTIAL_HTTP_REQUEST).await.unwrap(),
    ];
    let mut attacks = Vec::new();
    for path in ["/ledger.v1.WriteService/Write", "/ledger.v1.Ledger/WriteStream"] {
        attacks.push(HeldBodies::open(address, path, 100).await.unwrap());
    }
    let (mut rejected, mut late) = (0, 0);
    // Requests on the streaming method may stay open for a minute.
    while let Some(status) = attacks[0].ended.join_next().await {
        match why(&status.unwrap().unwrap()) {
            (Code::ResourceExhausted, reason) if reason == "OVERLOADED" => rejected += 1,
            (Code::DeadlineExceeded, _) => late += 1,
            other => panic!("{other:?}"),
        }
    }
    assert!(rejected > 50 && late > 0, "{rejected} rejected, {late} late");
    assert!(begun.elapsed() < WAIT_MAX, "{:?}", begun.elapsed());
    assert!(held_bytes(&cluster).await <= MEMORY);
    let grown = peak_bytes(server) - before;
    assert!(grown < 3 * MEMORY, "{} MiB", grown / MIB);
    // Memory remains available for other requests, even large ones.
    cluster.node(0).put(vault, "large", &vec![7; MIB as usize]).await.unwrap();
    honest.assert_served(HONEST_LATENCY_MAX).await;
    drop(attacks);
    assert_memory_released(&cluster).await;
    for listener in ["grpc", "http"] {
        let name = format!(
            "ledger_connections_closed_total{{listener=\"{listener}\",reason=\"handshake_timeout\"}}"
        );
        cluster.wait_metric(0, &name, |closed| closed >= SILENT as f64).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_have_bounded_memory() {
    const MEMORY: u64 = 64 * MIB;
    let memory = MEMORY.to_string();
    let cluster = Cluster::start_with(1, &[("LEDGER_REQUEST_MEMORY_LIMIT", &memory)]).await;
    let vault = cluster.vaults("answers", 1).await[0];
    let keys: Vec<String> = (0..3).map(|number| format!("large/{number}")).collect();
    for key in &keys {
        cluster.node(0).put(vault, key, &vec![7; MIB as usize]).await.unwrap();
    }
    let (server, address) = (&cluster.servers[0], cluster.servers[0].spec().grpc_addr);
    let honest = HonestClient::of(server.address(), vault);
    let request = v1::BatchReadRequest { keys, ..about(vault) };
    let before = peak_bytes(server);
    let path = "/ledger.v1.ReadService/BatchRead";
    let unread = UnreadResponses::open(address, path, &request.encode_to_vec(), 100).await.unwrap();
    assert!(!unread.bodies.is_empty());
    assert!(held_bytes(&cluster).await <= MEMORY);
    let grown = peak_bytes(server) - before;
    assert!(grown < 3 * MEMORY, "{} MiB; {} rejected", grown / MIB, unread.rejected.len());
    honest.assert_served(HONEST_LATENCY_MAX).await;
    drop(unread);
    assert_memory_released(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_relayed_streams_do_not_block_forwarded_requests() {
    let cluster = Cluster::start(3).await;
    let vault = cluster.vaults("relayed", 1).await[0];
    for number in 0..12 {
        let key = format!("large/{number}");
        cluster.node(0).put_with_retry(vault, &key, &vec![7; MIB as usize]).await;
    }
    let follower = (cluster.leader_of(vault).await + 1) % 3;
    let consistency = v1::ReadConsistency::Linearizable.into();
    let export = v1::ExportBulkRequest { consistency, ..about(vault) }.encode_to_vec();
    let address = cluster.servers[follower].spec().grpc_addr;
    let unread =
        UnreadResponses::open(address, "/ledger.v1.Ledger/ExportBulk", &export, 4).await.unwrap();
    assert_eq!(unread.bodies.len(), 4, "{:?}", unread.rejected);
    // Read as many bytes as the exports contain, so that they have time to fill their flow-control windows.
    let node = cluster.node(follower);
    for _ in 0..48 {
        // Shorter than the timeout after which a node closes an unread stream.
        let read = eventually("a forwarded read", || node.read(vault, "large/0"));
        tokio::time::timeout(WAIT_MAX / 2, read).await.expect("the read is blocked");
    }
}

/// Restarts a node with a limit of open files that it cannot raise.
async fn restart_with_files(cluster: &mut Cluster, number: usize, files: usize) {
    cluster.servers[number].stop().await.unwrap();
    let spec = cluster.servers[number].spec_mut();
    let script = repository_file("tests/cluster/attacks/few_files.sh");
    spec.binary = script;
    spec.environment.push(("SERVER".to_owned(), server_program().to_str().unwrap().to_owned()));
    spec.environment.push(("OPEN_FILES".to_owned(), files.to_string()));
    cluster.resume(number).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connection_flood_does_not_starve_store_or_clients() {
    const FILES: usize = 256;
    // Small buffers, so that the store opens new files all the time.
    let mut cluster = Cluster::start_with(3, &[("LEDGER_WRITE_BUFFER_SIZE", "1MiB")]).await;
    let vault = cluster.vaults("crowds", 1).await[0];
    restart_with_files(&mut cluster, 0, FILES).await;
    let places = cluster.node(0).info().await.connections_max;
    assert!(places > 0 && places < FILES as u64 / 2, "{places}");
    let (grpc, http) = (cluster.servers[0].spec().grpc_addr, cluster.servers[0].spec().http_addr);
    let honest = HonestClient::of(cluster.servers[0].address(), vault);
    // Idle TCP connections, HTTP/2 connections without requests, and incomplete HTTP/1 requests.
    let _crowds = [
        Crowd::open(grpc, ELSEWHERE, FILES, b"").await.unwrap(),
        Crowd::open(grpc, Ipv4Addr::LOCALHOST, FILES, GREETING).await.unwrap(),
        Crowd::open(http, Ipv4Addr::LOCALHOST, FILES, PARTIAL_HTTP_REQUEST).await.unwrap(),
    ];
    let other = cluster.node(1);
    for number in 0..100 {
        other.put_with_retry(vault, &format!("filling/{number}"), &vec![7; 100_000]).await;
    }
    honest.assert_served(HONEST_LATENCY_MAX).await;
    cluster.assert_ready().await;
    let text = cluster.metrics(0).await;
    let open = metric(&text, "ledger_connections{listener=\"grpc\"}").unwrap();
    assert!(open <= places as f64, "{open} of {places}");
    for listener in ["grpc", "http"] {
        let name =
            format!("ledger_connections_closed_total{{listener=\"{listener}\",reason=\"idle\"}}");
        assert!(metric(&text, &name).unwrap() > 100.0, "{name}");
    }
}

/// CPU time of a process, in hundredths of a second.
fn processor_ticks(process: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap().split(' ').collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn accept_backs_off_and_recovers_from_descriptor_exhaustion() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("descriptors", 1).await[0];
    let process = cluster.servers[0].process_id().unwrap();
    let pid = Pid::from_raw(i32::try_from(process).unwrap());
    let open = std::fs::read_dir(format!("/proc/{process}/fd")).unwrap().count() as u64;
    // Set the limit below the number of descriptors that are already open.
    let few = Rlimit { current: Some(open / 2), maximum: getrlimit(Resource::Nofile).maximum };
    let before = prlimit(pid, Resource::Nofile, few).unwrap();
    let grpc = cluster.servers[0].spec().grpc_addr;
    let _crowd = Crowd::open(grpc, ELSEWHERE, 20, b"").await.unwrap();
    let used = processor_ticks(process);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let used = processor_ticks(process) - used;
    assert!(used < 60, "used {used} CPU ticks (10 ms each) in three seconds");
    prlimit(pid, Resource::Nofile, before).unwrap();
    cluster.node(0).put_with_retry(vault, "after", b"1").await;
    let text = cluster.metrics(0).await;
    let pauses = metric(&text, "ledger_accept_pauses_total{listener=\"grpc\"}").unwrap();
    assert!((1.0..200.0).contains(&pauses), "{pauses}");
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_request_metadata_is_rejected_with_reason() {
    /// Size of the other headers of `raw_call`, as the limit counts it: names, values, and 32 bytes per pair.
    const OTHERS: usize = "content-typeapplication/grpctetrailersx-much".len() + 3 * 32;
    let cluster = Cluster::start_with(3, &[("LEDGER_SHARDS", "1")]).await;
    let vault = cluster.vaults("talkative", 1).await[0];
    let write = write_request(vault, vec![set("much", b"1")]).encode_to_vec();
    let made_up = forged_token();
    // Two of the three nodes forward the request, with additional headers.
    for address in cluster.addresses() {
        let call = async |bytes: usize, more: &[(&'static str, &str)]| {
            let much = "a".repeat(bytes);
            let headers = [&[("x-much", much.as_str())][..], more].concat();
            raw_call::call(&address, "/ledger.v1.WriteService/Write", &write, &headers).await
        };
        let most = 16_384 - OTHERS;
        let status = call(most, &[]).await;
        assert_eq!(status.code(), Code::Ok, "{status:?}");
        // Claiming to be a node does not raise a client's limit.
        let posing = [("ledger-forwarded", "1"), ("ledger-forwarded-by", made_up.as_str())];
        for (bytes, more) in [(most + 1, &[][..]), (20_000, &[]), (20_000, &posing)] {
            let status = call(bytes, more).await;
            assert_why(&status, Code::InvalidArgument, "LIMIT_EXCEEDED");
            let facts = facts_of(&status);
            assert_eq!((&*facts["limit"], &*facts["max"]), ("metadata_bytes_max", "16384"));
        }
    }
}

mod unread {
    use super::super::points::Points;
    use super::attacker::end_of;
    use super::*;

    /// Number of values of 1 MiB in the vault: for all streams together, far more than there is memory.
    const VALUES: usize = 8;
    const STREAMS: usize = 100;

    #[tokio::test(flavor = "multi_thread")]
    async fn unread_streams_have_bounded_memory_and_release_their_permits() {
        const MEMORY: u64 = 64 * MIB;
        let (memory, points) = (MEMORY.to_string(), Points::new());
        let settings = [("LEDGER_REQUEST_MEMORY_LIMIT", memory.as_str()), points.setting()];
        let cluster = Cluster::start_with(1, &settings).await;
        let vault = cluster.vaults("unread", 1).await[0];
        for number in 0..VALUES {
            let key = format!("large/{number}");
            cluster.node(0).put(vault, &key, &vec![7; MIB as usize]).await.unwrap();
        }
        points.set("watch::slow_time_ms=return(500)\nstream::idle_time_ms=return(1000)\n").await;
        let (server, address) = (&cluster.servers[0], cluster.servers[0].spec().grpc_addr);
        let honest = HonestClient::of(server.address(), vault);
        let watch =
            v1::WatchChangesRequest { start_height: Some(1), include_values: true, ..about(vault) };
        let export = about::<v1::ExportBulkRequest>(vault);
        let before = peak_bytes(server);
        for (method, request, open) in [
            ("WatchChanges", watch.encode_to_vec(), "ledger_watches_open"),
            ("ExportBulk", export.encode_to_vec(), "ledger_data_streams_open"),
        ] {
            let path = format!("/ledger.v1.Ledger/{method}");
            let mut unread =
                UnreadResponses::open(address, &path, &request, STREAMS).await.unwrap();
            // The client is still connected and has read nothing.
            cluster.wait_metric(0, open, |open| open == 0.0).await;
            let grown = peak_bytes(server) - before;
            assert!(grown < 3 * MEMORY, "{} MiB for {method}", grown / MIB);
            let first = unread.bodies.remove(0);
            unread.bodies.clear();
            let status = end_of(first).await.unwrap();
            assert_why(&status, Code::ResourceExhausted, "IDLE_STREAM");
        }
        assert!(cluster.metric(0, "ledger_idle_streams_total").await >= 2.0);
        honest.assert_served(HONEST_LATENCY_MAX).await;
        assert_memory_released(&cluster).await;
    }
}
