//! Tests of the transport over loopback: ordering, rejections, reconnects and message loss.

use std::time::{Duration, Instant};

use ledger_proto::internal::{self, Frame, LookupVaultRequest, PeerIdentity, RejectionReason};
use ledger_shard::{Lane, OutMessage, Outbox};
use ledger_types::{Backoff, ClusterId, NodeId, ReplicaId};
use tokio::net::TcpListener;

use super::test_nodes::{
    MemoryRows, TestNode, TestSink, WAIT_TIMEOUT, introduction, limits, message, pair,
};
use super::*;
use crate::membership::*;

fn shards(sink: &TestSink) -> Vec<u64> {
    sink.messages.lock().iter().map(|message| message.shard.0).collect()
}

/// Breaks one field of an identity.
type Change = fn(&mut PeerIdentity);

#[tokio::test]
async fn messages_arrive_once_and_in_order_in_few_frames() {
    let (first, second) = pair().await;
    let transport = first.transport(&first.state, limits());
    let rounds: u64 = 50;
    for round in 0..rounds {
        let data = (0..100).map(|i| message(round * 100 + i, Lane::Data, 300));
        let control = std::iter::once(message(1_000_000 + round, Lane::Control, 20));
        transport.send(data.chain(control).collect());
        tokio::task::yield_now().await;
    }
    let expected = usize::try_from(rounds).expect("small") * 101;
    second.sink.wait("everything arrives", |sink| sink.messages.lock().len() >= expected).await;
    let (control, data): (Vec<u64>, Vec<u64>) =
        shards(&second.sink).into_iter().partition(|shard| *shard >= 1_000_000);
    assert_eq!(data, (0..rounds * 100).collect::<Vec<_>>());
    assert_eq!(control, (1_000_000..1_000_000 + rounds).collect::<Vec<_>>());
    let received = second.state.metrics().snapshot();
    assert_eq!(received.messages_in, expected as u64);
    assert_eq!(received.bytes_in, rounds * (100 * 300 + 20));
    // At most one frame per round and lane, plus the first frame of each stream.
    assert!(received.frames_in <= 2 * rounds + 2, "{received:?}");
    let sent = first.state.metrics().snapshot();
    assert_eq!((sent.connects, sent.messages_out), (2, expected as u64));
    assert!(first.sink.unreachable.lock().is_empty());
    let message = second.sink.messages.lock()[0].clone();
    assert_eq!(
        (message.from, message.to, message.payload.len()),
        (ReplicaId(1), ReplicaId(2), 300)
    );
    assert_eq!(message.log_floor, message.shard.0 + 1);
    assert_eq!(message.commit, message.shard.0 + 2);
    assert!(message.is_catching_up);
}

#[tokio::test]
async fn frames_are_acknowledged_periodically() {
    let (first, second) = pair().await;
    let transport = first.transport(&first.state, limits());
    let metrics = first.state.metrics().clone();
    let mut sent = 0_u64;
    let acknowledged = async {
        while metrics.snapshot().round_trip_ns == 0 {
            transport.send(vec![message(sent, Lane::Data, 1)]);
            sent += 1;
            let arrived = usize::try_from(sent).expect("small");
            second.sink.wait("it arrives", |sink| sink.messages.lock().len() >= arrived).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, acknowledged).await.expect("an acknowledgement comes back");
}

#[tokio::test]
async fn transport_reconnects_to_restarted_peer() {
    let (first, mut second) = pair().await;
    let transport = first.transport(&first.state, limits());
    transport.send(vec![message(1, Lane::Data, 10), message(2, Lane::Control, 10)]);
    second.sink.wait("both arrive", |sink| sink.messages.lock().len() == 2).await;
    second.stop().await;
    let reported = |sink: &TestSink| sink.unreachable.lock().contains(&NodeId(2));
    first.sink.wait("the loss is reported", reported).await;
    second.restart().await;
    second.serve();
    let arrives = async {
        let mut number = 100;
        while !shards(&second.sink).iter().any(|shard| *shard >= 100) {
            transport.send(vec![message(number, Lane::Data, 10)]);
            number += 1;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, arrives).await.expect("messages arrive again");
    assert!(first.state.metrics().snapshot().disconnects >= 1);
}

#[tokio::test]
async fn transport_skips_backoff_when_peer_connects() {
    let (first, mut second) = pair().await;
    let patient = TransportLimits {
        backoff: Backoff::new(10 * WAIT_TIMEOUT, 10 * WAIT_TIMEOUT),
        ..TransportLimits::default()
    };
    second.stop().await;
    let outbound = first.transport(&first.state, patient);
    outbound.send(vec![message(1, Lane::Data, 10)]);
    let reported = |sink: &TestSink| sink.unreachable.lock().contains(&NodeId(2));
    first.sink.wait("the loss is reported", reported).await;
    second.restart().await;
    second.serve();
    outbound.send(vec![message(2, Lane::Data, 10)]);
    let back = second.transport(&second.state, limits());
    back.send(vec![OutMessage { node: NodeId(1), ..message(3, Lane::Control, 10) }]);
    first.sink.wait("the other direction works", |sink| shards(sink) == [3]).await;
    second.sink.wait("the queued message arrives", |sink| shards(sink) == [2]).await;
}

#[tokio::test]
async fn unreachable_peer_is_reported_once_per_lane() {
    let (first, mut second) = pair().await;
    second.stop().await;
    let transport = first.transport(&first.state, limits());
    let metrics = first.state.metrics().clone();
    let lost = async {
        while metrics.snapshot().dropped_unsent < 10 {
            transport.send(vec![message(1, Lane::Data, 10)]);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, lost).await.expect("attempts fail");
    assert_eq!(*first.sink.unreachable.lock(), [NodeId(2)]);
}

#[tokio::test]
async fn full_data_queue_drops_data_but_not_control_messages() {
    let (first, second) = pair().await;
    // Accepts connections but never responds, so that everything stays queued.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = silent.local_addr().expect("bound").to_string();
    first.resolver.set(NodeId(2), &address, Membership::Member(second.state.local().store));
    let small = TransportLimits { data_bytes_max: 10_000, ..limits() };
    let transport = first.transport(&first.state, small);
    for number in 0..20 {
        transport.send(vec![message(number, Lane::Data, 1_000)]);
    }
    transport.send(vec![message(100, Lane::Control, 1_000)]);
    let counted = first.state.metrics().snapshot();
    assert_eq!((counted.dropped_data, counted.dropped_control), (11, 0));
    assert_eq!(*first.sink.unreachable.lock(), [NodeId(2)], "reported once for the episode");
}

#[tokio::test]
async fn handshake_rejects_node_of_another_cluster() {
    let (_, second) = pair().await;
    let unknown_peer = TestNode::start(3, 1, MemoryRows::new()).await;
    let initial_members = vec![unknown_peer.state.local().initial_member()];
    let promise = GenesisPromise::new(ClusterId([0xdd; 16]), "d".to_owned(), 1, initial_members);
    let promise = promise.expect("valid");
    unknown_peer.state.propose(&promise).expect("writes");
    assert_eq!(unknown_peer.state.adopt(&promise).expect("writes"), Ok(()));
    let store = second.state.local().store;
    unknown_peer.resolver.set(NodeId(2), &second.address, Membership::Member(store));
    let introduced = introduction(&second, &unknown_peer.state, |_| ()).await;
    assert_eq!(second.greet(introduced).await, Some(RejectionReason::OtherCluster));

    let transport = unknown_peer.transport(&unknown_peer.state, limits());
    transport.send(vec![message(1, Lane::Data, 10)]);
    let reported = |sink: &TestSink| sink.unreachable.lock().contains(&NodeId(2));
    unknown_peer.sink.wait("the refusal counts as a loss", reported).await;

    // A stream without a prior handshake is checked on its own.
    let mut identity = unknown_peer.state.identity();
    identity.node_id = 1;
    let store = unknown_peer.state.local().store;
    let first = queue::first_frame(store, internal::Lane::Data, identity);
    let first = Frame { sequence: 1, ..first };
    let response = second.client().await.exchange(tokio_stream::once(first)).await;
    let reply = response.expect("opens").into_inner().message().await.expect("answers");
    let rejected = reply.expect("a reply").rejection.expect("a refusal");
    assert_eq!(rejected.reason(), RejectionReason::OtherCluster);
    assert_eq!(rejected.cluster_id, [0xcc; 16]);
    assert!(second.sink.messages.lock().is_empty());
    assert_eq!(second.state.metrics().snapshot().messages_in, 0);
}

#[tokio::test]
async fn handshake_checks_each_identity_field() {
    let (first, second) = pair().await;
    let own = introduction(&second, &first.state, |_| ()).await;
    assert_eq!(second.greet(own.clone()).await, None);
    let cases: [(Change, RejectionReason); 6] = [
        (|identity| identity.protocol_version += 1, RejectionReason::ProtocolVersion),
        (|identity| identity.store_id = vec![8; 16], RejectionReason::UnknownStore),
        (|identity| identity.store_id = vec![8; 15], RejectionReason::Malformed),
        (|identity| identity.node_id = 0, RejectionReason::Malformed),
        (|identity| identity.cluster_id.clear(), RejectionReason::OtherCluster),
        (|identity| identity.store_id = vec![2; 16], RejectionReason::Malformed),
    ];
    for (change, reason) in cases {
        let changed = introduction(&second, &first.state, change).await;
        assert_eq!(second.greet(changed).await, Some(reason));
    }
    second.resolver.set(NodeId(1), &first.address, Membership::Removed(first.state.local().store));
    assert_eq!(second.greet(own).await, Some(RejectionReason::Removed));
}

#[tokio::test]
async fn service_rejects_requests_before_bootstrap() {
    let node = TestNode::start(1, 3, MemoryRows::new()).await;
    let other = TestNode::start(2, 3, MemoryRows::new()).await;
    assert_eq!(node.greet(other.state.identity()).await, Some(RejectionReason::NotBootstrapped));
    let request = LookupVaultRequest { namespace: 1, vault: 1 };
    let status = node.client().await.lookup_vault(request).await.expect_err("refused");
    assert_eq!(status.code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn stream_ends_on_sequence_gap() {
    let (first, second) = pair().await;
    let store = first.state.local().store;
    let identity = introduction(&second, &first.state, |_| ()).await;
    let opening = queue::first_frame(store, internal::Lane::Data, identity);
    let opening = Frame { sequence: 1, ..opening };
    let skipping = Frame { sequence: 3, sender_store: store.0.to_vec(), ..Frame::default() };
    let frames = tokio_stream::StreamExt::chain(
        tokio_stream::iter([opening, skipping]),
        tokio_stream::pending(),
    );
    let mut replies = second.client().await.exchange(frames).await.expect("opens").into_inner();
    let reply = replies.message().await.expect("answers").expect("a reply");
    assert_eq!(reply.rejection.expect("a refusal").reason(), RejectionReason::Malformed);
    assert_eq!(replies.message().await.expect("ends well"), None);
}

#[tokio::test]
async fn stream_of_unknown_node_is_rejected_until_its_key_is_known() {
    let (first, second) = pair().await;
    // The sender uses an unknown node ID with a member's store. An open stream would keep that store alive after its
    // process exited.
    let identity = introduction(&second, &first.state, |own| own.node_id = 77).await;
    let opening = queue::first_frame(first.state.local().store, internal::Lane::Data, identity);
    let messages = vec![internal::GroupMessage::default()];
    let frames = tokio_stream::once(Frame { sequence: 1, messages, ..opening });
    let mut replies = second.client().await.exchange(frames).await.expect("opens").into_inner();
    let reply = replies.message().await.expect("answers").expect("a reply");
    assert_eq!(reply.rejection.expect("a refusal").reason(), RejectionReason::Unspecified);
    assert!(second.sink.messages.lock().is_empty());
    assert_eq!(second.state.registry().next_to_look_up(Instant::now()), Some(NodeId(77)));

    let joined = TestNode::start(3, 2, MemoryRows::new()).await;
    let genesis = first.state.established().expect("a member").genesis;
    joined.state.join(NodeId(3), genesis).expect("writes");
    let greet = async || second.greet(introduction(&second, &joined.state, |_| ()).await).await;
    assert_eq!(greet().await, Some(RejectionReason::Unspecified));
    second.resolver.set(NodeId(3), &joined.address, Membership::Member(joined.state.local().store));
    assert_eq!(greet().await, None);
}

#[tokio::test]
async fn shutdown_closes_open_streams() {
    let (first, mut second) = pair().await;
    let transport = first.transport(&first.state, limits());
    transport.send(vec![message(1, Lane::Data, 10)]);
    second.sink.wait("the stream is open", |sink| sink.messages.lock().len() == 1).await;
    let request = internal::DirectoryRequest { from_revision: 7, log_epoch: 0 };
    let follower = second.client().await.directory(request).await.expect("follows");
    let mut deltas = follower.into_inner();
    let delta = deltas.message().await.expect("answers").expect("a delta");
    assert_eq!(delta.revision, 7);
    second.state.close();
    assert_eq!(deltas.message().await.expect("ends well"), None);
    transport.close();
    assert!(second.stop_gracefully().await, "open streams end with the node");
}
