//! Streamed writes get the same responses as unary writes and keep their order where it matters, including across
//! leader changes and node shutdown.

use std::collections::BTreeMap;

use ledger_client::PipelineOptions;
use ledger_proto::v1::set_condition::Condition;
use ledger_proto::v1::write_response::Result as Written;
use ledger_proto::v1::write_stream_response::Result as Streamed;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::harness::*;
use super::proofs;

/// Number of writes to send: more than a stream may have in flight, so that the server must pause and resume reading.
const FLOOD: u64 = 3_000;

struct Stream {
    requests: mpsc::Sender<v1::WriteStreamRequest>,
    replies: Streaming<v1::WriteStreamResponse>,
}

impl Stream {
    async fn open(node: &Node) -> Stream {
        let (requests, outgoing) = mpsc::channel(2 * FLOOD as usize);
        let outgoing = ReceiverStream::new(outgoing);
        let replies = node.ledger().write_stream(outgoing).await.unwrap().into_inner();
        Stream { requests, replies }
    }

    fn send(&self, correlation_id: u64, write: Option<v1::WriteRequest>) {
        let request = v1::WriteStreamRequest { correlation_id, timeout_ms: 0, write };
        self.requests.try_send(request).unwrap();
    }

    async fn take(&mut self, count: usize) -> BTreeMap<u64, Streamed> {
        take(&mut self.replies, count).await
    }
}

/// Receives the next `count` responses of a stream, by correlation ID.
async fn take(
    replies: &mut Streaming<v1::WriteStreamResponse>,
    count: usize,
) -> BTreeMap<u64, Streamed> {
    let mut taken = BTreeMap::new();
    while taken.len() < count {
        let reply = replies.message().await.unwrap().expect("the stream ended early");
        let result = reply.result.expect("a response or a rejection");
        assert!(taken.insert(reply.correlation_id, result).is_none(), "duplicate response");
    }
    taken
}

fn success(streamed: &Streamed) -> &v1::WriteSuccess {
    match streamed {
        Streamed::Answer(v1::WriteResponse { result: Some(Written::Success(success)) }) => success,
        other => panic!("{other:?}"),
    }
}

fn write_error(streamed: &Streamed) -> &v1::WriteError {
    match streamed {
        Streamed::Answer(v1::WriteResponse { result: Some(Written::Error(error)) }) => error,
        other => panic!("{other:?}"),
    }
}

fn rejection(streamed: &Streamed) -> &v1::Refusal {
    match streamed {
        Streamed::Refusal(rejection) => rejection,
        Streamed::Answer(reply) => panic!("{reply:?}"),
    }
}

fn counter_write(vault: VaultRef, client: &str, sequence: u64) -> v1::WriteRequest {
    let set = set(&format!("counted/{client}"), &sequence.to_be_bytes());
    sequenced_write(vault, client, sequence, set)
}

/// Every response and error is the same as for `Write`, and a rejected write does not affect others.
async fn stream_responses_match_unary_writes(node: &Node, vault: VaultRef) {
    let mut stream = Stream::open(node).await;
    let repeated = write_request(vault, vec![set("again", b"1")]);
    stream.send(7, Some(repeated.clone()));
    let first = stream.take(1).await;
    let long = "k".repeat(2_000);
    let absent = VaultRef::new(vault.namespace.0, 4_711);
    stream.send(1, Some(write_request(vault, vec![set(&long, b"")])));
    stream.send(2, None);
    stream.send(3, Some(write_request(absent, vec![set("k", b"")])));
    let taken = Some(Condition::NotExists(true));
    stream.send(4, Some(write_request(vault, vec![set_if("again", b"2", taken)])));
    stream.send(5, Some(repeated));
    let mut proved = write_request(vault, vec![set("proved", b"1")]);
    proved.include_tx_proof = true;
    stream.send(6, Some(proved));
    let replies = stream.take(6).await;

    let limit = rejection(&replies[&1]);
    assert_eq!((limit.code, limit.reason.as_str()), (3, "LIMIT_EXCEEDED"));
    assert_eq!(limit.metadata["limit"], "key_bytes_max");
    assert_eq!(limit.fields, ["operations[0].key"]);
    let missing = rejection(&replies[&2]);
    assert!(missing.reason == "INVALID_ARGUMENT" && missing.fields == ["write"], "{missing:?}");
    let unknown = rejection(&replies[&3]);
    assert_eq!((unknown.code, unknown.reason.as_str()), (5, "VAULT_NOT_FOUND"));
    let taken = write_error(&replies[&4]);
    assert_eq!((taken.code(), taken.key.as_str()), (v1::WriteErrorCode::KeyExists, "again"));
    assert_eq!(success(&replies[&5]).tx_id, success(&first[&7]).tx_id, "one transaction");
    let proved = success(&replies[&6]);
    assert!(proved.block_header.is_some() && proved.tx_proof.is_some());
    drop(stream.requests);
    assert!(stream.replies.message().await.unwrap().is_none(), "the stream ends cleanly");
}

/// Writes with ascending sequence numbers are proposed in arrival order, whichever node is the leader.
async fn sequenced_writes_keep_their_order(node: &Node, vaults: &[VaultRef], client: &str) {
    let mut stream = Stream::open(node).await;
    const EACH: u64 = 60;
    let all = vaults.len() as u64;
    for sequence in 1..=EACH {
        for (index, vault) in (0_u64..).zip(vaults) {
            let id = sequence * all + index;
            stream.send(id, Some(counter_write(*vault, client, sequence)));
        }
    }
    let replies = stream.take((EACH * all) as usize).await;
    for index in 0..all {
        let mut height = 0;
        for sequence in 1..=EACH {
            let success = success(&replies[&(sequence * all + index)]);
            assert_eq!(success.assigned_sequence, sequence);
            assert!(success.block_height >= height, "{sequence} committed before its predecessor");
            height = success.block_height;
        }
    }
}

/// A client that sends far more than the window before reading any response loses nothing.
async fn flood_gets_all_responses(node: &Node, vault: VaultRef) {
    let mut stream = Stream::open(node).await;
    for number in 0..FLOOD {
        let key = format!("flood/{number}");
        stream.send(number, Some(write_request(vault, vec![set(&key, b"x")])));
    }
    let replies = stream.take(FLOOD as usize).await;
    assert_eq!(replies.len() as u64, FLOOD);
    replies.values().for_each(|reply| assert!(success(reply).block_height > 0));
    let last = format!("flood/{}", FLOOD - 1);
    assert_eq!(node.read(vault, &last).await.unwrap().as_deref(), Some(&b"x"[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn write_stream_matches_unary_writes_on_every_node() {
    let cluster = Cluster::start(3).await;
    let vaults = cluster.vaults("streams", 4).await;
    for (number, node) in cluster.nodes().iter().enumerate() {
        stream_responses_match_unary_writes(node, vaults[number]).await;
        sequenced_writes_keep_their_order(node, &vaults, &format!("counting-{number}")).await;
    }
    flood_gets_all_responses(&cluster.node(0), vaults[0]).await;
    cluster.assert_ready().await;
}

const HEAVY_BYTES: usize = 64 * 1024;
/// Number of writes in a flood: far more than a server may buffer for one client.
const HEAVY_FLOOD: u64 = 8_000;
/// A write that is not accepted within this time is blocked by backpressure.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Extra memory that a server may need while a client does not read: writes in flight, in the transport and in the log.
const HELD_BYTES_MAX: u64 = 192 << 20;

/// A write whose condition fails, which gives the largest response that a small write can have.
fn large_response_write(vault: VaultRef, key: &str, correlation_id: u64) -> v1::WriteStreamRequest {
    let operation = set_if(key, &vec![1; HEAVY_BYTES], Some(Condition::NotExists(true)));
    let write = Some(write_request(vault, vec![operation]));
    v1::WriteStreamRequest { correlation_id, timeout_ms: 60_000, write }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_stream_applies_backpressure_to_client_that_does_not_read() {
    // With the default size, the cache of written rows would hide what a stream needs.
    let environment = [("LEDGER_WRITE_BUFFER_SIZE", "4MiB")];
    let cluster = Cluster::start_with(1, &environment).await;
    let vault = cluster.vaults("unread", 1).await[0];
    let (node, server) = (cluster.node(0), &cluster.servers[0]);
    let key = "k".repeat(1_000);
    node.put(vault, &key, &[7; 1_000]).await.unwrap();
    let before = peak_bytes(server);

    let (requests, outgoing) = mpsc::channel(1);
    let outgoing = ReceiverStream::new(outgoing);
    let mut replies = node.ledger().write_stream(outgoing).await.unwrap().into_inner();
    let mut sent = 0;
    while sent < HEAVY_FLOOD {
        let sending = requests.send(large_response_write(vault, &key, sent));
        match tokio::time::timeout(WAIT_TIMEOUT, sending).await {
            Ok(taken) => taken.unwrap(),
            Err(_) => break,
        }
        sent += 1;
    }
    assert!(sent < HEAVY_FLOOD / 2, "{sent} writes were accepted although no response was read");
    let grown = peak_bytes(server) - before;
    assert!(grown < HELD_BYTES_MAX, "{grown} bytes for one client");
    // Other writes still succeed, both on the same connection and on another one.
    for node in [&node, &cluster.node(0)] {
        node.put(vault, "meanwhile", b"1").await.unwrap();
        let mut stream = Stream::open(node).await;
        stream.send(1, Some(write_request(vault, vec![set("streamed meanwhile", b"1")])));
        success(&stream.take(1).await[&1]);
    }

    let all = sent + 100;
    let sending = async {
        for number in sent..all {
            requests.send(large_response_write(vault, &key, number)).await.unwrap();
        }
        drop(requests);
    };
    let ((), taken) = tokio::join!(sending, take(&mut replies, all as usize));
    for streamed in taken.values() {
        assert_eq!(write_error(streamed).code(), v1::WriteErrorCode::KeyExists);
    }
    assert!(replies.message().await.unwrap().is_none(), "each write gets exactly one response");
}

/// Submits writes until it is stopped, and returns those that were acknowledged.
async fn submit_while(
    client: Client,
    vaults: Vec<VaultRef>,
    mut stop: tokio::sync::oneshot::Receiver<()>,
) -> Vec<(VaultRef, String)> {
    let pipeline = client.write_pipeline(PipelineOptions { writes_max: 64, ..Default::default() });
    let mut pending = Vec::new();
    let mut number = 0_u64;
    while stop.try_recv().is_err() {
        let vault = vaults[number as usize % vaults.len()];
        let key = format!("pipelined/{number}");
        let write = vec![proofs::set(&key, &number.to_be_bytes())];
        let write = pipeline.submit(vault, write).await.unwrap();
        pending.push((vault, key, write));
        number += 1;
    }
    let mut acknowledged = Vec::new();
    for (vault, key, write) in pending {
        write.await.unwrap_or_else(|error| panic!("{key} of vault {vault}: {error}"));
        acknowledged.push((vault, key));
    }
    acknowledged
}

/// A pipeline continues although each node is killed; acknowledged writes exist exactly once.
#[tokio::test(flavor = "multi_thread")]
async fn write_pipeline_survives_leader_kills() {
    let mut cluster = Cluster::start(3).await;
    let vaults = cluster.vaults("pipelined", 4).await;
    let client = cluster.client().await;
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let writing = tokio::spawn(submit_while(client, vaults.clone(), stopped));
    for victim in 0..3 {
        cluster.servers[victim].kill();
        cluster.resume(victim).await;
    }
    stop.send(()).unwrap();
    let acknowledged = writing.await.unwrap();
    assert!(acknowledged.len() > 100, "{} writes", acknowledged.len());
    let node = cluster.node(0);
    for (vault, key) in &acknowledged {
        let number: u64 = key.rsplit('/').next().unwrap().parse().unwrap();
        let found = node.read(*vault, key).await.unwrap();
        assert_eq!(found, Some(number.to_be_bytes().to_vec()), "{key} of vault {vault}");
    }
    // At most one block per transaction, and no duplicate transactions.
    for &vault in &vaults {
        let mine = acknowledged.iter().filter(|(of, _)| *of == vault).count();
        assert_eq!(node.transactions(vault).await, mine, "vault {vault}");
    }
}

/// A stopping node responds to the writes that it has read, then ends the stream with a reason.
#[tokio::test(flavor = "multi_thread")]
async fn write_stream_ends_with_reason_on_shutdown() {
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults("stopping", 1).await[0];
    let mut stream = Stream::open(&cluster.node(0)).await;
    stream.send(1, Some(write_request(vault, vec![set("before", b"1")])));
    stream.take(1).await;
    let (status, ended) = tokio::join!(cluster.servers[0].stop(), stream.replies.message());
    let ended = ended.expect_err("the stream must end with an error");
    assert_why(&ended, Code::Unavailable, "DRAINING");
    assert!(status.unwrap().success());
}
