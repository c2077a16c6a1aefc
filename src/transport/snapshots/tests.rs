//! Tests of snapshot transfer over loopback: broken connections, limits, rejections and priorities.

mod pair;
mod senders;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ledger_proto::convert::snapshots::{FetchInput, Fragment, HELD_MAX, HoldInput};
use ledger_proto::internal::fetch_response::Reply;
use ledger_proto::internal::snapshots_client::SnapshotsClient;
use ledger_proto::internal::{FetchRejectionReason, FetchRequest, FetchResponse, HoldRequest};
use ledger_shard::{FetchSnapshot, SnapshotFetcher as _, SnapshotId, SnapshotManifest};
use ledger_types::{Backoff, ClusterId, NodeId, ShardId};
use tonic::Streaming;
use tonic::transport::Endpoint;

use super::*;
use crate::transport::forwarding_proof::MemberPass;
use pair::{
    CLUSTER, Pair, RECEIVER, SENDER, SHARD, UNKNOWN_PEER, last_key, until, value_of, vault,
};
use senders::{BadSender, Behaviour, BreakingProxy, ReportLog, listen};

fn serve_limits() -> ServeLimits {
    ServeLimits::at_rate(1 << 30)
}

fn fetch_limits() -> FetchLimits {
    FetchLimits {
        backoff: Backoff::new(Duration::from_millis(5), Duration::from_millis(20)),
        ..FetchLimits::default()
    }
}

/// Starts the sender's snapshot service. Returns the server, its report log and its address.
async fn start_server(
    pair: &Pair,
    limits: ServeLimits,
) -> (Arc<SnapshotServer>, Arc<ReportLog>, String) {
    let reported = ReportLog::new();
    let store = pair.sender.driver.handle().snapshots();
    let resolver = pair.resolver("127.0.0.1:1");
    let server = SnapshotServer::new(CLUSTER, store, resolver, reported.clone(), limits);
    let address = listen(&server).await;
    (server, reported, address)
}

/// Creates the receiver's fetcher for a sender at this address. Returns the fetcher and its report log.
fn start_fetcher(
    pair: &Pair,
    address: &str,
    limits: FetchLimits,
) -> (Arc<Fetcher>, Arc<ReportLog>) {
    let reported = ReportLog::new();
    let fetcher = Fetcher::new(
        pair.receiver.requesting,
        pair.resolver(address),
        limits,
        MemberPass::default(),
    );
    fetcher.attach(pair.receiver.driver.handle().snapshots(), reported.clone());
    (fetcher, reported)
}

fn fetch_request(manifest: &SnapshotManifest) -> FetchSnapshot {
    FetchSnapshot { manifest: Box::new(manifest.clone()) }
}

/// The receiver's first request.
fn probe(pair: &Pair) -> FetchInput {
    let Requester { cluster, node, store } = pair.receiver.requesting;
    FetchInput { cluster, node, store, snapshot: pair.manifest.id.0, file: 0, offset: 0 }
}

async fn query(address: &str, request: FetchRequest) -> Streaming<FetchResponse> {
    // With the default HTTP/2 windows, so that an unread stream blocks its sender.
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    let mut client = SnapshotsClient::new(endpoint.connect().await.expect("connects"));
    client.fetch(request).await.expect("answers").into_inner()
}

/// The next chunk, or why there is none.
async fn next(
    stream: &mut Streaming<FetchResponse>,
) -> Option<Result<Fragment, FetchRejectionReason>> {
    match stream.message().await.expect("a message")?.reply.expect("an answer") {
        Reply::Chunk(chunk) => Some(Ok(Fragment::try_from(chunk).expect("in its bounds"))),
        Reply::Rejection(rejection) => Some(Err(rejection.reason())),
    }
}

async fn rejection(address: &str, request: FetchRequest) -> FetchRejectionReason {
    let mut stream = query(address, request).await;
    let rejected = next(&mut stream).await.expect("an answer").expect_err("refused");
    assert!(next(&mut stream).await.is_none(), "a rejection ends the stream");
    rejected
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_resumes_after_broken_connection() {
    let pair = Pair::start().await;
    let (_, server_reported, address) = start_server(&pair, serve_limits()).await;
    let bytes = pair.manifest.bytes();
    let wire = BreakingProxy::to(address, bytes / 2).await;
    let (fetcher, reported) = start_fetcher(&pair, &wire.address, fetch_limits());
    fetcher.fetch(fetch_request(&pair.manifest));
    let (shard, id) = (SHARD, pair.manifest.id);
    assert_eq!(reported.ends(1).await, [(shard, id, true)]);
    assert_eq!(wire.connections.load(Ordering::Relaxed), 2);
    let later = wire.later_bytes.load(Ordering::Relaxed);
    // The fetch resumes after the broken connection instead of starting over.
    assert!(later > bytes / 4 && later < bytes * 3 / 4, "{later} bytes of {bytes} came again");
    assert_eq!(fetcher.running(), 0);
    // Progress is reported for the first request, and hardly more often, because the whole transfer takes only a
    // moment.
    let progress = server_reported.progress.lock().clone();
    assert!(progress.iter().all(|one| *one == (shard, id)) && progress.len() < 10, "{progress:?}");
    assert!(!progress.is_empty());

    // The fetched snapshot is the one that the shard's replica needs.
    let shards = pair.receiver.driver.handle();
    shards.snapshot_fetched(shard, id, true);
    until("the snapshot is the replica's state", || {
        shards.status(shard).is_some_and(|status| status.is_readable() && status.applied > 0)
    })
    .await;
    let reader = pair.receiver.driver.reader();
    let (key, expected) = (last_key(), value_of(&last_key()));
    until("its rows are here", || {
        let found = reader.entity(vault(), &key);
        found.ok().flatten().is_some_and(|entity| entity.value == expected)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_resumes_in_another_fetcher() {
    let pair = Pair::start().await;
    let (server, _, address) = start_server(&pair, serve_limits()).await;
    let mut stream = query(&address, probe(&pair).into()).await;
    let store = pair.receiver.driver.handle().snapshots();
    let mut staging = store.receive(&pair.manifest).expect("a staging");
    let fragment = next(&mut stream).await.expect("an answer").expect("a piece");
    staging
        .write(fragment.file, fragment.offset, &fragment.data, &fragment.digest)
        .expect("written");
    drop((staging, stream));
    until("the stream is closed", || server.streams_open() == 0).await;
    let have = store.receive(&pair.manifest).expect("the same staging").next();
    assert!(have.is_some_and(|index| index > (0, 0)), "nothing was kept: {have:?}");
    let (fetcher, reported) = start_fetcher(&pair, &address, fetch_limits());
    fetcher.fetch(fetch_request(&pair.manifest));
    assert_eq!(reported.ends(1).await, [(SHARD, pair.manifest.id, true)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serve_makes_third_stream_wait() {
    let pair = Pair::start().await;
    let (server, reported, address) = start_server(&pair, serve_limits()).await;
    let request: FetchRequest = probe(&pair).into();
    let first = query(&address, request.clone()).await;
    let second = query(&address, request.clone()).await;
    until("both streams are open", || server.streams_open() == 2).await;
    assert_eq!(rejection(&address, request).await, FetchRejectionReason::Busy);
    assert!(!reported.progress.lock().is_empty());
    let wire = BreakingProxy::to(address, u64::MAX).await;
    let (fetcher, fetched) = start_fetcher(&pair, &wire.address, fetch_limits());
    fetcher.fetch(fetch_request(&pair.manifest));
    until("the fetcher has retried", || wire.connections.load(Ordering::Relaxed) > 2).await;
    assert!(fetched.fetched.lock().is_empty());
    drop(first);
    assert_eq!(fetched.ends(1).await, [(SHARD, pair.manifest.id, true)]);
    drop(second);
    until("all streams are closed", || server.streams_open() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serve_reports_waiting_receiver_as_alive() {
    let pair = Pair::start().await;
    let limits = ServeLimits { streams_max: 0, ..serve_limits() };
    let (_, reported, address) = start_server(&pair, limits).await;
    for _ in 0..3 {
        let rejected = rejection(&address, probe(&pair).into()).await;
        assert_eq!(rejected, FetchRejectionReason::Busy);
    }
    let progress = reported.progress.lock().clone();
    // At most one progress report is sent per second, and three requests take only a moment.
    assert!(matches!(progress.len(), 1..3), "{progress:?}");
    assert_eq!(progress[0], (SHARD, pair.manifest.id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serve_closes_stream_of_stalled_receiver() {
    let pair = Pair::start().await;
    let limits = ServeLimits { stall_max: Duration::from_millis(50), ..serve_limits() };
    let (server, _, address) = start_server(&pair, limits).await;
    let mut stream = query(&address, probe(&pair).into()).await;
    assert!(next(&mut stream).await.is_some_and(|fragment| fragment.is_ok()));
    until("the stream is closed", || server.streams_open() == 0).await;
    // The queued chunks still arrive, then the stream ends, long before the end of the snapshot.
    let mut bytes = 0;
    while let Some(fragment) = next(&mut stream).await {
        bytes += fragment.expect("a piece").data.len() as u64;
    }
    assert!(bytes < pair.manifest.bytes(), "all of it came");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serve_rejects_invalid_requests() {
    let pair = Pair::start().await;
    let (server, reported, address) = start_server(&pair, serve_limits()).await;
    let requested = probe(&pair);
    let files = u32::try_from(pair.manifest.files.len()).expect("few");
    let wrong = [
        (
            FetchInput { cluster: ClusterId([1; 16]), ..requested },
            FetchRejectionReason::OtherCluster,
        ),
        (FetchInput { store: UNKNOWN_PEER, ..requested }, FetchRejectionReason::UnknownStore),
        (FetchInput { node: NodeId(9), ..requested }, FetchRejectionReason::UnknownStore),
        (FetchInput { node: SENDER, ..requested }, FetchRejectionReason::UnknownStore),
        (FetchInput { snapshot: [7; 16], ..requested }, FetchRejectionReason::UnknownSnapshot),
    ];
    for (fetch, reason) in wrong {
        assert_eq!(rejection(&address, fetch.into()).await, reason, "{fetch:?}");
    }
    let mut malformed = FetchRequest::from(requested);
    malformed.store_id.clear();
    assert_eq!(rejection(&address, malformed).await, FetchRejectionReason::Malformed);
    assert!(reported.progress.lock().is_empty(), "none of them is a sign of life");
    for (file, offset) in [(files, 0), (0, u64::MAX / 2)] {
        let request = FetchInput { file, offset, ..requested }.into();
        assert_eq!(rejection(&address, request).await, FetchRejectionReason::Unreadable);
    }
    server.close();
    assert_eq!(rejection(&address, requested.into()).await, FetchRejectionReason::NotReady);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serve_closes_open_streams_on_shutdown() {
    let pair = Pair::start().await;
    // A rate limit so low that the second chunk would take minutes.
    let limits = ServeLimits { bytes_per_second: 64, ..serve_limits() };
    let (server, _, address) = start_server(&pair, limits).await;
    let mut stream = query(&address, probe(&pair).into()).await;
    until("the stream is open", || server.streams_open() == 1).await;
    server.close();
    assert!(next(&mut stream).await.is_none());
    until("the stream is closed", || server.streams_open() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_fails_immediately_for_unknown_snapshot() {
    let pair = Pair::start().await;
    let (_, _, address) = start_server(&pair, serve_limits()).await;
    let wire = BreakingProxy::to(address, u64::MAX).await;
    let (fetcher, reported) = start_fetcher(&pair, &wire.address, fetch_limits());
    let mut manifest = pair.manifest.clone();
    manifest.id = SnapshotId([7; 16]);
    fetcher.fetch(fetch_request(&manifest));
    assert_eq!(reported.ends(1).await, [(SHARD, manifest.id, false)]);
    assert_eq!(wire.connections.load(Ordering::Relaxed), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_fails_on_corrupt_chunks_or_timeout() {
    let pair = Pair::start().await;
    let (sender, address) = BadSender::listen(Behaviour::Corruptions).await;
    let (fetcher, reported) = start_fetcher(&pair, &address, fetch_limits());
    fetcher.fetch(fetch_request(&pair.manifest));
    assert_eq!(reported.ends(1).await, [(SHARD, pair.manifest.id, false)]);
    assert_eq!(sender.requested.lock().len(), 3);
    let short = Duration::from_millis(50);
    let limits = FetchLimits { chunk_wait_max: short, silence_max: short, ..fetch_limits() };
    for behaviour in [Behaviour::Unresponsive, Behaviour::Hangs] {
        let (sender, address) = BadSender::listen(behaviour).await;
        let (fetcher, reported) = start_fetcher(&pair, &address, limits);
        fetcher.fetch(fetch_request(&pair.manifest));
        assert_eq!(reported.ends(1).await, [(SHARD, pair.manifest.id, false)], "{behaviour:?}");
        assert!(!sender.requested.lock().is_empty());
    }
    // No server listens on this port.
    let (fetcher, reported) = start_fetcher(&pair, "127.0.0.1:1", limits);
    fetcher.fetch(fetch_request(&pair.manifest));
    assert_eq!(reported.ends(1).await, [(SHARD, pair.manifest.id, false)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keepalive_keeps_snapshots_and_reports_unknown_ones() {
    let pair = Pair::start().await;
    let (_, reported, address) = start_server(&pair, serve_limits()).await;
    let (Requester { cluster, node, store }, kept) = (pair.receiver.requesting, pair.manifest.id);
    let hold = HoldInput { cluster, node, store, snapshots: vec![kept.0, [7; 16]] };
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    let mut client = SnapshotsClient::new(endpoint.connect().await.expect("connects"));
    let response =
        client.hold(HoldRequest::from(hold.clone())).await.expect("answers").into_inner();
    assert_eq!((response.unknown_ids, response.rejection), (vec![vec![7; 16]], None));
    assert_eq!(*reported.progress.lock(), [(SHARD, kept)]);
    let too_many = vec![kept.0; HELD_MAX + 1];
    let wrong = [
        (
            HoldInput { cluster: ClusterId([1; 16]), ..hold.clone() },
            FetchRejectionReason::OtherCluster,
        ),
        (HoldInput { store: UNKNOWN_PEER, ..hold.clone() }, FetchRejectionReason::UnknownStore),
        (HoldInput { snapshots: too_many, ..hold }, FetchRejectionReason::Malformed),
    ];
    for (hold, reason) in wrong {
        let response = client.hold(HoldRequest::from(hold)).await.expect("answers").into_inner();
        assert_eq!(response.rejection.expect("refused").reason(), reason);
        assert!(response.unknown_ids.is_empty());
    }
    assert_eq!(reported.progress.lock().len(), 1, "none of those is a sign of life");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_is_dropped_from_queue_if_sender_discarded_snapshot() {
    let pair = Pair::start().await;
    // The rate is so low that the first fetch stays in progress for minutes.
    let limits = ServeLimits { bytes_per_second: 64, ..serve_limits() };
    let (server, server_reported, address) = start_server(&pair, limits).await;
    let limits =
        FetchLimits { fetches_max: 1, hold_every: Duration::from_millis(20), ..fetch_limits() };
    let (fetcher, reported) = start_fetcher(&pair, &address, limits);
    fetcher.fetch(fetch_request(&pair.manifest));
    until("the first fetch is running", || server.streams_open() == 1).await;
    let gone = variant(&pair.manifest, 7, 1);
    fetcher.fetch(fetch_request(&gone));
    assert_eq!(reported.ends(1).await, [(gone.shard, gone.id, false)]);
    assert_eq!(fetcher.running(), 1);
    // A chunk takes minutes, yet the sender learns every second that the snapshot is still wanted.
    until("the sender sees progress", || server_reported.progress.lock().len() >= 3).await;
    fetcher.close();
}

/// A manifest of another shard or another snapshot, distinguished by one byte.
fn variant(manifest: &SnapshotManifest, shard: u64, id: u8) -> SnapshotManifest {
    SnapshotManifest { shard: ShardId(shard), id: SnapshotId([id; 16]), ..manifest.clone() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_prioritizes_system_shard_and_newest_request() {
    let pair = Pair::start().await;
    let (sender, address) = BadSender::listen(Behaviour::Hangs).await;
    let limits = FetchLimits { fetches_max: 1, ..fetch_limits() };
    let (fetcher, reported) = start_fetcher(&pair, &address, limits);
    let requested = || sender.requested.lock().iter().map(|id| id[0]).collect::<Vec<_>>();
    fetcher.fetch(fetch_request(&variant(&pair.manifest, 5, 1)));
    until("the first fetch is running", || requested() == [1]).await;
    for (shard, id) in [(7, 2), (0, 3), (5, 1), (7, 4)] {
        fetcher.fetch(fetch_request(&variant(&pair.manifest, shard, id)));
    }
    assert_eq!(fetcher.running(), 1);
    // A newer snapshot for the shard in progress replaces the current fetch, and waits behind `_system`.
    fetcher.fetch(fetch_request(&variant(&pair.manifest, 5, 6)));
    until("`_system` is fetched next", || requested() == [1, 3]).await;
    fetcher.fetch(fetch_request(&variant(&pair.manifest, 0, 7)));
    until("the newer `_system` snapshot is next", || requested() == [1, 3, 7]).await;
    fetcher.close();
    until("nothing runs any more", || fetcher.running() == 0).await;
    fetcher.fetch(fetch_request(&variant(&pair.manifest, 9, 9)));
    assert_eq!((fetcher.running(), requested()), (0, vec![1, 3, 7]));
    assert!(
        reported.fetched.lock().is_empty(),
        "what was replaced or stopped has no end to tell of"
    );
    assert_ne!(SENDER, RECEIVER);
}

#[tokio::test]
async fn fetch_waits_until_fetcher_is_attached() {
    let pair = Pair::start().await;
    let (_, _, address) = start_server(&pair, serve_limits()).await;
    let fetcher = Fetcher::new(
        pair.receiver.requesting,
        pair.resolver(&address),
        fetch_limits(),
        MemberPass::default(),
    );
    fetcher.fetch(fetch_request(&pair.manifest));
    assert_eq!(fetcher.running(), 0);
    let reported = ReportLog::new();
    fetcher.attach(pair.receiver.driver.handle().snapshots(), reported.clone());
    assert_eq!(reported.ends(1).await, [(SHARD, pair.manifest.id, true)]);
}
