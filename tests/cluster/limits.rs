//! Limits per namespace and per node. Requests over a limit get an error with a retry delay, and other clients are
//! unaffected.

use std::collections::BTreeMap;

use ledger_proto::v1::import_bulk_request::Message;
use ledger_proto::v1::write_stream_response::Result as Streamed;
use ledger_types::limits::{DATA_STREAMS_PER_NODE_MAX, RESPONSE_BYTES_MAX};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic_types::StatusExt as _;

use super::fairness::{assert_limited, taking};
use super::harness::*;

/// Rate limit in operations per second.
const RATE: u64 = 100;
/// Operations in a write that exhausts the namespace's quota until long after the test.
const LARGE: u64 = 10_000;

/// A write that exceeds a namespace's quota for one second.
fn large_write(vault: VaultRef) -> v1::WriteRequest {
    let sets = (0..LARGE).map(|number| set(&format!("large/{number}"), b""));
    write_request(vault, sets.collect())
}

/// Exhausts a namespace's quota. The write is accepted once the bucket is full.
async fn exhaust_quota(node: &Node, vault: VaultRef) {
    eventually("the bucket is full", async || {
        node.send(large_write(vault)).await.map_err(|status| why(&status))
    })
    .await;
}

/// Asserts that the error names the limit and the namespace, and has a retry delay.
fn assert_rate_limited(status: &Status, vault: VaultRef) {
    assert_limited(status, "RATE_LIMITED", "namespace_operations_per_second", RATE as usize);
    assert_eq!(facts_of(status)["namespace"], vault.namespace.to_string());
    let after = status.get_details_retry_info().unwrap().retry_delay.unwrap();
    // The retry delay is the time to refill the spent tokens plus one, minus the tokens refilled since.
    let most = Duration::from_secs(LARGE / RATE);
    assert!(after > Duration::ZERO && after <= most, "{after:?}");
}

async fn write_on_stream(node: &Node, vault: VaultRef) -> Streamed {
    let write = Some(write_request(vault, vec![set("streamed", b"1")]));
    let one = v1::WriteStreamRequest { correlation_id: 1, timeout_ms: 0, write };
    let stream = node.ledger().write_stream(tokio_stream::once(one)).await.unwrap();
    stream.into_inner().message().await.unwrap().unwrap().result.unwrap()
}

async fn assert_stream_is_rate_limited(node: &Node, vault: VaultRef) {
    let Streamed::Refusal(rejection) = write_on_stream(node, vault).await else {
        panic!("the write was not rejected")
    };
    assert_eq!((rejection.code, rejection.reason.as_str()), (8, "RATE_LIMITED"));
    assert_eq!(rejection.metadata["max"], RATE.to_string());
    assert!(rejection.retry_after_ms.is_some_and(|after| after > 0), "{rejection:?}");
}

/// Asserts that a node rate-limits every kind of request to a namespace. Returns its total count of rejections.
async fn assert_counts(cluster: &Cluster, number: usize, vault: VaultRef) -> f64 {
    let node = cluster.node(number);
    exhaust_quota(&node, vault).await;
    let before = cluster.metric(number, "ledger_requests_rate_limited_total").await;
    assert_rate_limited(&node.put(vault, "a", b"1").await.unwrap_err(), vault);
    assert_rate_limited(&node.read(vault, "a").await.unwrap_err(), vault);
    assert_rate_limited(&verified(&node, vault).await.unwrap_err(), vault);
    assert_stream_is_rate_limited(&node, vault).await;
    let limited = cluster.metric(number, "ledger_requests_rate_limited_total").await;
    assert_eq!(limited, before + 4.0);
    limited
}

async fn verified(node: &Node, vault: VaultRef) -> Result<(), Status> {
    let request = v1::VerifiedGetRequest { keys: entity_keys(["large/0"]), ..about(vault) };
    node.ledger().verified_get(request).await.map(|_| ())
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_applies_per_namespace_with_retry_delay() {
    let rate = RATE.to_string();
    let environment =
        [("LEDGER_NAMESPACE_OPERATIONS_PER_SECOND", rate.as_str()), ("LEDGER_SHARDS", "1")];
    let cluster = Cluster::start_with(3, &environment).await;
    let busy = cluster.vaults("busy", 1).await[0];
    let calm = cluster.vaults("calm", 1).await[0];
    let leading = cluster.leader(1).await;
    let (near, far) = ((leading + 1) % 3, (leading + 2) % 3);
    for node in cluster.nodes() {
        assert_eq!(node.info().await.namespace_operations_per_second, RATE);
    }

    // A node that forwards requests counts them.
    let node = cluster.node(near);
    assert_counts(&cluster, near, busy).await;
    node.put(calm, "a", b"1").await.unwrap();
    assert_eq!(node.read(calm, "a").await.unwrap().as_deref(), Some(&b"1"[..]));
    verified(&node, calm).await.unwrap();

    // The leader executed all of them and did not count them again.
    let node = cluster.node(leading);
    node.put(busy, "a", b"2").await.unwrap();
    let Streamed::Answer(_) = write_on_stream(&node, busy).await else {
        panic!("the write was rejected")
    };

    // The node also accepts requests beyond its own limit if another node has counted them.
    let limited = assert_counts(&cluster, leading, busy).await;
    let node = cluster.node(far);
    node.put(busy, "a", b"4").await.unwrap();
    assert_eq!(node.read(busy, "a").await.unwrap().as_deref(), Some(&b"4"[..]));
    verified(&node, busy).await.unwrap();
    assert_eq!(cluster.metric(leading, "ledger_requests_rate_limited_total").await, limited);
}

fn chunk(number: u64) -> v1::ImportBulkRequest {
    let entity =
        |item| v1::SetEntity { key: format!("item/{number}/{item}"), ..Default::default() };
    let entities = (0..RATE).map(entity).collect();
    let chunk = v1::ImportChunk { number, entities, relationships: Vec::new() };
    v1::ImportBulkRequest { message: Some(Message::Chunk(chunk)) }
}

fn begin(vault: VaultRef, client: &str) -> v1::ImportBulkRequest {
    let [begin, _] = import_of(vault, client, 1, "", b"");
    begin
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_throttles_import_without_rejecting_it() {
    /// Number of chunks, each with as many items as the namespace may write in a second.
    const CHUNKS: u64 = 4;
    let rate = RATE.to_string();
    let environment =
        [("LEDGER_NAMESPACE_OPERATIONS_PER_SECOND", rate.as_str()), ("LEDGER_SHARDS", "1")];
    let cluster = Cluster::start_with(3, &environment).await;
    let vault = cluster.vaults("imported", 1).await[0];
    let leading = cluster.leader(1).await;
    // Import through the leader and through a forwarding node. The leader applies the rate limit in both cases.
    for number in [leading, (leading + 1) % 3] {
        let node = cluster.node(number);
        let mut attempt = 0;
        // If the shard's leader changes, another import starts.
        let taken = loop {
            attempt += 1;
            let begin = begin(vault, &format!("import by {number}, {attempt}"));
            let all = std::iter::once(begin).chain((1..=CHUNKS).map(chunk));
            let begun = Instant::now();
            let importing = async {
                durable_chunk(node.ledger().import_bulk(tokio_stream::iter(all)).await?).await
            };
            match importing.await {
                Ok(durable) => {
                    assert_eq!(durable, CHUNKS);
                    break begun.elapsed();
                }
                Err(status) if attempt < 5 && why(&status).1 == "NOT_LEADER" => {}
                Err(status) => panic!("{status:?}"),
            }
        };
        // The burst allowance covers the first chunk, and the last one may go into debt. A slow machine takes longer,
        // so only the lower bound is checked.
        let least = Duration::from_secs(CHUNKS - 2);
        assert!(taken >= least, "the import finished in only {taken:?}");
    }
    for number in 0..3 {
        assert_eq!(cluster.metric(number, "ledger_requests_rate_limited_total").await, 0.0);
    }
}

/// An open stream of writes: the client's side, and the server's.
type WriteStream = (mpsc::Sender<v1::WriteStreamRequest>, Streaming<v1::WriteStreamResponse>);

async fn open_stream(node: &Node) -> Result<WriteStream, Status> {
    let (requests, outgoing) = mpsc::channel(1);
    let replies = node.ledger().write_stream(ReceiverStream::new(outgoing)).await?;
    Ok((requests, replies.into_inner()))
}

#[tokio::test(flavor = "multi_thread")]
async fn write_streams_are_limited_per_node_without_locking_out_bulk_transfers() {
    let cluster = Cluster::start_with(1, &[("LEDGER_CLIENT_SHARE_PERCENT", "100")]).await;
    let vault = cluster.vaults("streams", 1).await[0];
    let node = cluster.node(0);
    let mut streams = BTreeMap::new();
    for number in 0..DATA_STREAMS_PER_NODE_MAX {
        streams.insert(number, open_stream(&node).await.unwrap());
    }
    let assert_too_many = |status: &Status| {
        let limit = "data_streams_per_node_max";
        assert_limited(status, "TOO_MANY_STREAMS", limit, DATA_STREAMS_PER_NODE_MAX);
    };
    assert_too_many(&open_stream(&node).await.unwrap_err());
    // Imports and exports have their own permits, and unary requests need none.
    node.ledger().export_bulk(about::<v1::ExportBulkRequest>(vault)).await.unwrap();
    node.ledger().import_bulk(tokio_stream::once(begin(vault, "one more"))).await.unwrap();
    node.put(vault, "a", b"1").await.unwrap();

    // Every admitted stream accepts writes, and closing a stream frees its slot.
    for (number, (requests, replies)) in &mut streams {
        let write = write_request(vault, vec![set(&format!("stream/{number}"), b"1")]);
        let one = v1::WriteStreamRequest { correlation_id: 7, timeout_ms: 0, write: Some(write) };
        requests.send(one).await.unwrap();
        let reply = replies.message().await.unwrap().unwrap();
        assert!(matches!(reply.result, Some(Streamed::Answer(_))), "{reply:?}");
    }
    streams.pop_first();
    eventually("the closed stream frees its slot", async || {
        open_stream(&node).await.map(|_| ()).map_err(|status| why(&status))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_flight_write_bytes_are_limited_per_namespace_and_node() {
    use super::points::Points;

    const VALUE_BYTES: usize = 1 << 20;
    /// Number of values in a request: with its other fields it is well below the maximum size.
    const VALUES: usize = 7;
    let points = Points::new();
    let cluster = Cluster::start_with(1, &[points.setting(), ("LEDGER_SHARDS", "1")]).await;
    let mut vaults = Vec::new();
    for name in ["large", "another", "a third"] {
        vaults.extend(cluster.vaults(name, 1).await);
    }
    let vault = vaults[0];
    let node = cluster.node(0);
    let info = node.info().await;
    let max = usize::try_from(info.in_flight_bytes_max).unwrap();
    let fitting = max / (VALUES * VALUE_BYTES + 64 * 1024);
    assert!((fitting + 1) * VALUES * VALUE_BYTES > max, "the next one does not fit");
    assert_eq!(info.namespace_in_flight_bytes_max as usize, max / 2);
    // Two namespaces send half each, so that both reach their limits.
    let vault_of = |number: usize| vaults[number * 2 / fitting];
    let large = |number: usize| {
        let vault = vault_of(number);
        let value = vec![7; VALUE_BYTES];
        let sets = (0..VALUES).map(|item| set(&format!("large/{number}/{item}"), &value));
        write_request(vault, sets.collect())
    };

    // Block fsync, so that proposals stay in flight.
    points.set("store::sync=pause\n").await;
    let mut writes = tokio::task::JoinSet::new();
    for number in 0..fitting {
        let (node, request) = (node.clone(), large(number));
        writes.spawn(async move { node.writes().write(request).await });
    }
    let least = (fitting * VALUES * VALUE_BYTES) as f64;
    cluster.wait_metric(0, "ledger_requests_in_flight_bytes", |bytes| bytes >= least).await;
    // A namespace at its limit does not affect others, and their total is limited as well.
    let greedy = node.writes().write(large(0)).await;
    let greedy = assert_rejected(greedy, Code::ResourceExhausted, "OVERLOADED");
    let facts = facts_of(&greedy);
    assert_eq!(facts["limit"], "namespace_in_flight_bytes_max");
    assert_eq!(facts["namespace"], vault.namespace.to_string());
    assert!(greedy.get_details_retry_info().is_some());
    let rejected = large(fitting);
    let status = node.writes().write(rejected.clone()).await;
    let status = assert_rejected(status, Code::ResourceExhausted, "OVERLOADED");
    assert!(!facts_of(&status).contains_key("limit"));
    assert!(status.get_details_retry_info().is_some());
    assert!(cluster.metric(0, "ledger_requests_shed_total").await >= 1.0);
    // Requests that do not need the log are still served.
    let tip = about::<v1::GetTipRequest>(vault);
    let before = node.reads().get_tip(tip).await.unwrap().into_inner().height;

    points.set("").await;
    while let Some(write) = writes.join_next().await {
        write.unwrap().unwrap();
    }
    let after = node.reads().get_tip(tip).await.unwrap().into_inner().height;
    assert!(after > before && after <= before + fitting as u64, "{before} {after}");
    assert_eq!(node.read(vaults[2], &format!("large/{fitting}/0")).await.unwrap(), None);
    node.writes().write(rejected).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_response_is_rejected_not_truncated() {
    const VALUE_BYTES: usize = 1 << 20;
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("large", 1).await[0];
    let node = cluster.node(0);
    let keys: Vec<String> = (0..9).map(|number| format!("large/{number}")).collect();
    for key in &keys {
        node.put(vault, key, &vec![7; VALUE_BYTES]).await.unwrap();
    }
    let verified = async |keys: &[String]| {
        let keys = entity_keys(keys.iter().map(String::as_str));
        let request = v1::VerifiedGetRequest { keys, ..about(vault) };
        let mut ledger = node.ledger().max_decoding_message_size(16 << 20);
        let reply = ledger.verified_get(taking(request, RESPONSE_BYTES_MAX)).await?;
        Ok::<_, Status>(reply.into_inner().package.len())
    };
    let read = async |keys: &[String]| {
        let keys = keys.to_vec();
        let request = v1::BatchReadRequest { keys, ..about(vault) };
        let results = node
            .reads()
            .batch_read(taking(request, RESPONSE_BYTES_MAX))
            .await?
            .into_inner()
            .results;
        let values = results.into_iter().filter_map(|result| result.value);
        Ok::<_, Status>(values.map(|value| value.len()).sum::<usize>())
    };
    // Both kinds of read are rejected if the response would exceed the maximum page size.
    for rejected in [verified(&keys).await, read(&keys).await] {
        let status = assert_rejected(rejected, Code::ResourceExhausted, "ANSWER_TOO_LARGE");
        let facts = facts_of(&status);
        assert_eq!((facts["limit"].as_str(), facts["max"].as_str()), ("page_bytes_max", "8388608"));
        assert!(status.get_details_retry_info().is_none(), "the error must not be retryable");
    }
    assert!(verified(&keys[..8]).await.unwrap() > 8 * VALUE_BYTES);
    assert_eq!(read(&keys[..8]).await.unwrap(), 8 * VALUE_BYTES);
}
