//! Isolation between clients. One client cannot harm others by hoarding resources, posing as a node, or using their
//! IDs.

use ledger::transport::forwarding_proof::MemberPass;
use ledger_client::{ClientConfig, ClientGuard};
use ledger_proto::convert::ids::{CLIENT_SECRET, guarded_client};
use ledger_proto::internal;
use ledger_proto::internal::cosign_response::Reply;
use ledger_proto::internal::cosigners_client::CosignersClient;
use ledger_proto::internal::peer_client::PeerClient;

use ledger_proto::v1::write_response::Result as Written;
use ledger_proto::v1::write_stream_response::Result as Streamed;
use ledger_types::limits::{
    DATA_STREAMS_PER_NODE_MAX, PAGE_ITEMS_MAX, RESPONSE_BYTES_DEFAULT, RESPONSE_BYTES_MAX,
    WATCHES_PER_NODE_MAX,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Streaming};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};
use tonic_types::StatusExt as _;

use super::attacks::attacker::forged_token;
use super::harness::*;
use super::unknown_peers::member_pass;

/// By default, one client may use `1 / SHARE` of a node's slots.
const SHARE: usize = 4;

/// Asserts that a rejection names a per-client or per-namespace limit and is retryable.
pub(super) fn assert_limited(status: &Status, reason: &str, limit: &str, max: usize) {
    assert_why(status, Code::ResourceExhausted, reason);
    let facts = facts_of(status);
    assert_eq!((facts["limit"].as_str(), &facts["max"]), (limit, &max.to_string()));
    assert!(status.get_details_retry_info().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_and_streams_are_limited_per_client() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("watched", 1).await[0];
    let node = cluster.node(0);
    let (watches_max, streams_max) =
        (WATCHES_PER_NODE_MAX / SHARE, DATA_STREAMS_PER_NODE_MAX / SHARE);
    let info = node.info().await;
    assert_eq!(info.watches_per_client_max, watches_max as u64);
    assert_eq!(info.data_streams_per_client_max, streams_max as u64);

    let blocks = v1::WatchBlocksRequest { start_height: 1, ..about(vault) };
    let mut watches = Vec::new();
    for _ in 0..watches_max {
        watches.push(node.reads().watch_blocks(blocks).await.unwrap());
    }
    // The limit is per client, so a second connection does not raise it.
    let again = cluster.node(0);
    let rejected = again.reads().watch_blocks(blocks).await.unwrap_err();
    assert_limited(&rejected, "TOO_MANY_WATCHES", "watches_per_client_max", watches_max);
    let mut streams = Vec::new();
    for _ in 0..streams_max {
        let (requests, outgoing) = mpsc::channel::<v1::WriteStreamRequest>(1);
        let outgoing = ReceiverStream::new(outgoing);
        streams.push((requests, node.ledger().write_stream(outgoing).await.unwrap()));
    }
    let rejected = again.ledger().write_stream(tokio_stream::pending()).await.unwrap_err();
    assert_limited(&rejected, "TOO_MANY_STREAMS", "data_streams_per_client_max", streams_max);
    // Write streams do not starve other stream types, which share a second pool.
    let mut reflections = Vec::new();
    for _ in 0..streams_max {
        let (requests, outgoing) = mpsc::channel(1);
        reflections
            .push((requests, reflection(&node, ReceiverStream::new(outgoing)).await.unwrap()));
    }
    let rejected = again.ledger().export_bulk(naming(vault)).await.unwrap_err();
    assert_limited(&rejected, "TOO_MANY_STREAMS", "data_streams_per_client_max", streams_max);
    let (_requests, outgoing) = mpsc::channel(1);
    let rejected = reflection(&again, ReceiverStream::new(outgoing)).await.unwrap_err();
    assert_limited(&rejected, "TOO_MANY_STREAMS", "data_streams_per_client_max", streams_max);

    // A closed watch can be replaced.
    drop(watches.pop());
    let open = async || node.reads().watch_blocks(blocks).await.map_err(|status| why(&status));
    eventually("the closed watch frees its slot", open).await;
}

async fn reflection(
    node: &Node,
    requests: ReceiverStream<ServerReflectionRequest>,
) -> Result<Streaming<ServerReflectionResponse>, Status> {
    let mut client = ServerReflectionClient::new(node.channel.clone());
    Ok(client.server_reflection_info(requests).await?.into_inner())
}

/// A request that claims to be forwarded by a node.
fn posing_as_node<T>(message: T, pass: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("ledger-forwarded", AsciiMetadataValue::from_static("1"));
    request.metadata_mut().insert("ledger-forwarded-by", pass.parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn client_posing_as_node_is_rate_limited() {
    if !may_run_without_authorization() {
        return;
    }
    let environment = [("LEDGER_NAMESPACE_OPERATIONS_PER_SECOND", "50"), ("LEDGER_SHARDS", "1")];
    let cluster = Cluster::start_with(1, &environment).await;
    let vault = cluster.vaults("busy", 1).await[0];
    let node = cluster.node(0);
    let write = |number: usize| write_request(vault, vec![set(&format!("k{number}"), b"1")]);
    let made_up = forged_token();
    for pass in ["1", "1.1.1.x", made_up.as_str()] {
        let mut rejected = None;
        // Send far more than one second's quota, faster than the quota refills.
        for number in 0..1000 {
            if let Err(status) = node.writes().write(posing_as_node(write(number), pass)).await {
                rejected = Some(status);
                break;
            }
        }
        let rejected = rejected.expect("the client is rate-limited");
        assert_limited(&rejected, "RATE_LIMITED", "namespace_operations_per_second", 50);
    }
}

/// Cosign requests in progress.
type Probes = JoinSet<Result<Response<internal::CosignResponse>, Status>>;

/// Concurrently requests cosignatures for `probes` vaults that do not exist.
pub(super) async fn request_cosignatures_for_missing_vaults(
    node: &Node,
    pass: &MemberPass,
    probes: u64,
) -> Result<Probes, Status> {
    let mut peer = PeerClient::new(node.channel.clone());
    let probe = peer.probe(internal::ProbeRequest::default()).await?.into_inner();
    let first = 1_000_000_000 + u64::from(rand::random::<u32>());
    let mut requests = JoinSet::new();
    for number in 0..probes {
        let inquiry = internal::CosignRequest {
            cluster_id: probe.cluster_id.clone(),
            store_id: probe.initial_member.as_ref().unwrap().store_id.clone(),
            group: 1,
            namespace: first + number,
            vault: number,
            log_epoch: 0,
            size: 1,
            root: vec![1; 32],
        };
        let mut cosigners = CosignersClient::with_interceptor(node.channel.clone(), pass.clone());
        requests.spawn(async move { cosigners.cosign(inquiry).await });
    }
    Ok(requests)
}

#[tokio::test(flavor = "multi_thread")]
async fn cosign_requests_for_missing_vaults_leave_no_state() {
    let cluster = Cluster::start(1).await;
    let watched = async || cluster.metric(0, "ledger_vaults_watched").await;
    let before = watched().await;
    let pass = member_pass(&cluster, &cluster.servers[0].address()).await;
    let mut requests =
        request_cosignatures_for_missing_vaults(&cluster.node(0), &pass, 500).await.unwrap();
    while let Some(reply) = requests.join_next().await {
        // A rejected cosign request must leave no state behind, whatever the reason for the rejection.
        if let Ok(reply) = reply.unwrap() {
            assert!(matches!(reply.into_inner().reply, Some(Reply::Rejection(_))));
        }
    }
    until("no waiter is left for the missing vaults", watched, |now| *now <= before).await;
}

/// A writer with sequence numbers, with or without a secret.
struct Writer<'a> {
    vault: VaultRef,
    id: &'a str,
    secret: Option<&'a str>,
}

impl Writer<'_> {
    fn show<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(secret) = self.secret {
            request.metadata_mut().insert(CLIENT_SECRET, secret.parse().unwrap());
        }
        request
    }

    fn sequenced_request(&self, sequence: u64) -> v1::WriteRequest {
        let value = self.secret.unwrap_or("none").as_bytes();
        sequenced_write(self.vault, self.id, sequence, set(&sequence.to_string(), value))
    }

    async fn write(&self, node: &Node, sequence: u64) -> Result<(), Status> {
        let reply = node.writes().write(self.show(self.sequenced_request(sequence))).await?;
        let result = reply.into_inner().result;
        assert!(matches!(result, Some(Written::Success(_))), "{result:?}");
        Ok(())
    }

    async fn stream(&self, node: &Node, sequence: u64) -> Streamed {
        let write = Some(self.sequenced_request(sequence));
        let one = v1::WriteStreamRequest { correlation_id: 1, timeout_ms: 0, write };
        let stream = node.ledger().write_stream(self.show(tokio_stream::once(one))).await.unwrap();
        stream.into_inner().message().await.unwrap().unwrap().result.unwrap()
    }

    async fn import(&self, node: &Node, number: u64) -> Result<u64, Status> {
        let parts = tokio_stream::iter(import_of(self.vault, self.id, number, "imported", b""));
        durable_chunk(node.ledger().import_bulk(self.show(parts)).await?).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_secret_protects_sequence_from_other_clients() {
    let cluster = Cluster::start_with(3, &[("LEDGER_SHARDS", "1")]).await;
    let vault = cluster.vaults("shared", 1).await[0];
    let id = guarded_client("engine-1", b"of the engine alone");
    let owner = Writer { vault, id: &id, secret: Some("of the engine alone") };
    let outsiders = [None, Some("something else"), Some(id.as_str())];
    let (code, reason) = (Code::PermissionDenied, "WRONG_CLIENT_SECRET");
    // Send the requests both to the leader and to nodes that forward them.
    for (node, sequence) in cluster.nodes().iter().zip([1, 4, 7]) {
        owner.write(node, sequence).await.unwrap();
        for secret in outsiders {
            let outsider = Writer { vault, id: &id, secret };
            assert_rejected(outsider.write(node, sequence + 1).await, code, reason);
            assert_rejected(outsider.import(node, sequence + 1).await, code, reason);
            let keyed = write_request(vault, vec![set("evil", b"1")]);
            let keyed = v1::WriteRequest { client_id: client_id(&id), ..keyed };
            assert_rejected(node.writes().write(outsider.show(keyed)).await, code, reason);
            match outsider.stream(node, sequence + 1).await {
                Streamed::Refusal(rejection) => assert_eq!(rejection.reason, reason),
                Streamed::Answer(reply) => panic!("{reply:?}"),
            }
        }
        // The owner's sequence is intact.
        let Streamed::Answer(reply) = owner.stream(node, sequence + 1).await else {
            panic!("the owner was rejected")
        };
        assert!(matches!(reply.result, Some(Written::Success(_))), "{reply:?}");
        assert_eq!(owner.import(node, sequence + 2).await.unwrap(), sequence + 2);
    }
    assert_eq!(cluster.node(0).read(vault, "evil").await.unwrap(), None);

    // A client without a secret is unaffected, even if it uses the same base name.
    let published = Writer { vault, id: "engine-1", secret: None };
    published.write(&cluster.node(0), 1).await.unwrap();
    owner.write(&cluster.node(0), 10).await.unwrap();
    rust_client_guards_its_id_by_default(&cluster, vault).await;
}

async fn rust_client_guards_its_id_by_default(cluster: &Cluster, vault: VaultRef) {
    let mut config = ClientConfig::new(cluster.addresses());
    config.client_id = "worker".to_owned();
    let client = Client::connect(config.clone()).await.unwrap();
    let operation = ledger_types::Operation::DeleteEntity { key: "k".to_owned() };
    client.write(vault, vec![operation.clone()]).await.unwrap();
    let outsider = Writer { vault, id: client.client_id(), secret: None };
    let rejected = outsider.write(&cluster.node(0), 2).await;
    assert_rejected(rejected, Code::PermissionDenied, "WRONG_CLIENT_SECRET");
    let receipt = client.write(vault, vec![operation.clone()]).await.unwrap();
    assert_eq!(receipt.sequence, 2);

    // Sharing a name with clients that send no secret must be configured.
    config.client_guard = ClientGuard::Open;
    let open = Client::connect(config).await.unwrap();
    assert_eq!(open.client_id(), "worker");
    open.write(vault, vec![operation]).await.unwrap();
}

/// Size of each value in this test: a quarter of what a client accepts by default.
const VALUE_BYTES: usize = 1 << 20;

/// A request from a client that accepts larger responses than the default.
pub(super) fn taking<T>(message: T, bytes: usize) -> Request<T> {
    let mut request = Request::new(message);
    let bytes = AsciiMetadataValue::from(bytes);
    request.metadata_mut().insert("x-ledger-answer-bytes-max", bytes);
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_fit_default_client_size_limit() {
    const VALUES: usize = 7;
    let cluster = Cluster::start_with(3, &[("LEDGER_SHARDS", "1")]).await;
    let vault = cluster.vaults("large", 1).await[0];
    let sets = (0..VALUES).map(|number| set(&format!("large/{number}"), &vec![7; VALUE_BYTES]));
    let height = cluster.node(0).write(vault, sets.collect()).await.block_height;
    for number in 0..VALUES {
        cluster.node(0).put(vault, &format!("more/{number}"), &vec![8; VALUE_BYTES]).await.unwrap();
    }
    for node in cluster.nodes() {
        // An ordinary gRPC client with its default limit.
        let mut reads = v1::read_service_client::ReadServiceClient::new(node.channel.clone());
        let mut list = v1::ListEntitiesRequest {
            limit: PAGE_ITEMS_MAX as u32,
            consistency: v1::ReadConsistency::Linearizable.into(),
            ..about(vault)
        };
        let (mut pages, mut listed) = (0, 0);
        loop {
            let page = reads.list_entities(list.clone()).await.unwrap().into_inner();
            (pages, listed) = (pages + 1, listed + page.entities.len());
            list.page_token = page.next_page_token;
            if list.page_token.is_empty() {
                break;
            }
        }
        assert_eq!((pages, listed), (5, 2 * VALUES));
        let (start_height, end_height) = (height + 1, height + VALUES as u64);
        let range = v1::GetBlockRangeRequest { start_height, end_height, ..about(vault) };
        // A block also contains each transaction as it was hashed, so it has each value twice.
        assert_eq!(reads.get_block_range(range).await.unwrap().into_inner().blocks.len(), 1);

        // A response that cannot be split is rejected, with a hint on how to raise the limit.
        let keys: Vec<_> = (0..VALUES).map(|number| format!("large/{number}")).collect();
        let consistency = v1::ReadConsistency::Linearizable.into();
        let batch = v1::BatchReadRequest { keys, consistency, ..about(vault) };
        let block = v1::GetBlockRequest { height, ..about(vault) };
        for reply in [
            reads.batch_read(batch.clone()).await.map(drop),
            reads.get_block(block).await.map(drop),
        ] {
            let status = assert_rejected(reply, Code::ResourceExhausted, "ANSWER_TOO_LARGE");
            let facts = facts_of(&status);
            assert_eq!(facts["limit"], "x-ledger-answer-bytes-max");
            assert_eq!(facts["max"], RESPONSE_BYTES_DEFAULT.to_string());
            assert!(status.get_details_retry_info().is_none(), "the error must not be retryable");
        }
        let mut reads = reads.max_decoding_message_size(RESPONSE_BYTES_MAX);
        let all = reads.batch_read(taking(batch, 8 * VALUE_BYTES)).await.unwrap().into_inner();
        assert_eq!(all.results.len(), VALUES);
        let block = reads.get_block(taking(block, RESPONSE_BYTES_MAX)).await.unwrap().into_inner();
        assert_eq!(block.block.unwrap().transactions.len(), 1);
    }
}

mod held {

    use super::super::points::Points;
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn idle_stream_is_closed() {
        let points = Points::new();
        let cluster = Cluster::start_with(1, &[points.setting()]).await;
        let vault = cluster.vaults("streams", 1).await[0];
        let node = cluster.node(0);
        points.set("stream::idle_time_ms=return(300)\n").await;
        let writer = Writer { vault, id: "silent", secret: None };
        let (_held, outgoing) = mpsc::channel::<v1::WriteStreamRequest>(1);
        let silent = node.ledger().write_stream(ReceiverStream::new(outgoing)).await.unwrap();
        let (import, outgoing) = mpsc::channel(1);
        let [begin, _] = import_of(vault, "silent import", 1, "k", b"");
        import.send(begin).await.unwrap();
        let importing = node.ledger().import_bulk(ReceiverStream::new(outgoing)).await.unwrap();
        let mut importing = importing.into_inner();
        assert_eq!(importing.message().await.unwrap().unwrap().durable_chunk, 0);
        let ended = silent.into_inner().message().await;
        assert_rejected(ended, Code::ResourceExhausted, "IDLE_STREAM");
        assert_rejected(importing.message().await, Code::ResourceExhausted, "IDLE_STREAM");
        let (_requests, outgoing) = mpsc::channel(1);
        let mut silent = reflection(&node, ReceiverStream::new(outgoing)).await.unwrap();
        assert_eq!(
            silent.message().await.unwrap(),
            None,
            "an idle reflection stream ends without an error"
        );

        // An active stream has no timeout.
        let (requests, outgoing) = mpsc::channel(1);
        let busy = node.ledger().write_stream(ReceiverStream::new(outgoing)).await.unwrap();
        let mut busy = busy.into_inner();
        let begun = Instant::now();
        let mut sequence = 0;
        while begun.elapsed() < Duration::from_secs(1) {
            sequence += 1;
            let write = Some(writer.sequenced_request(sequence));
            let one = v1::WriteStreamRequest { correlation_id: sequence, timeout_ms: 0, write };
            requests.send(one).await.unwrap();
            assert_eq!(busy.message().await.unwrap().unwrap().correlation_id, sequence);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn historical_reads_are_limited_per_namespace() {
        /// Duration of each read, set by a fail point.
        const WORK: Duration = Duration::from_millis(1200);
        let points = Points::new();
        let cluster = Cluster::start_with(1, &[points.setting()]).await;
        let busy = cluster.vaults("busy", 1).await[0];
        let calm = cluster.vaults("calm", 1).await[0];
        let node = cluster.node(0);
        for vault in [busy, calm] {
            for value in [b"1", b"2"] {
                node.put(vault, "k", value).await.unwrap();
            }
        }
        let at_once = node.info().await.past_reads_per_namespace_max as usize;
        assert!(at_once >= 2);
        let past = |vault: VaultRef| {
            let node = node.clone();
            let (key, at_height) = ("k".to_owned(), 1);
            let request = v1::HistoricalReadRequest { key, at_height, ..about(vault) };
            async move { node.reads().historical_read(request).await }
        };
        points.set(&format!("past::read=sleep({})\n", WORK.as_millis())).await;
        let mut reading = JoinSet::new();
        for _ in 0..4 * at_once {
            reading.spawn(past(busy));
        }
        // Another namespace's read must not queue behind them.
        let begun = Instant::now();
        past(calm).await.expect("the other namespace is not blocked");
        assert!(begun.elapsed() < 2 * WORK, "{:?}", begun.elapsed());
        let (mut read, mut rejected) = (0, Vec::new());
        while let Some(reply) = reading.join_next().await {
            match reply.unwrap() {
                Ok(_) => read += 1,
                Err(status) => rejected.push(status),
            }
        }
        assert!(read >= at_once && !rejected.is_empty(), "{read} {rejected:?}");
        let limit = "past_reads_per_namespace_max";
        rejected.iter().for_each(|status| assert_limited(status, "OVERLOADED", limit, at_once));
        let counted = cluster.metric(0, "ledger_requests_rate_limited_total").await;
        assert!(counted >= rejected.len() as f64, "{counted} of {}", rejected.len());
        // The busy namespace is charged for the time that its reads took; the other one is not.
        points.set("").await;
        let rate = node.info().await.namespace_operations_per_second as usize;
        let owing = past(busy).await.unwrap_err();
        assert_limited(&owing, "RATE_LIMITED", "namespace_operations_per_second", rate);
        past(calm).await.unwrap();
    }
}
