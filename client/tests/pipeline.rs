//! Write pipelines over real streams.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::{
    Node, VAULT, config, connect, rejected, rejection, set, start, streamed, streamed_rejection,
    written,
};
use ledger_client::{Client, ClientError, PipelineOptions, RejectionCode};
use ledger_proto::v1;
use ledger_types::limits::{OPERATIONS_MAX, REQUEST_BYTES_MAX};
use tonic::{Code, Status};

/// The key that a write sets, parsed as a number.
fn number_of(message: &v1::WriteStreamRequest) -> u64 {
    let write = message.write.as_ref().unwrap();
    let Some(v1::operation::Op::SetEntity(set)) = &write.operations[0].op else { panic!() };
    set.key.parse().unwrap()
}

fn key_of(message: &v1::WriteStreamRequest) -> Vec<u8> {
    message.write.as_ref().unwrap().idempotency_key.clone()
}

#[tokio::test]
async fn pipeline_multiplexes_writes_on_one_stream() {
    let (node, address) = start().await;
    node.streamed.reply(|_, message| Ok(streamed(written(number_of(message)))));
    let client = connect(&[&address]).await;
    let pipeline = client.write_pipeline(PipelineOptions::default());
    let mut pending = Vec::new();
    for number in 1..=300_u64 {
        pending.push((number, pipeline.submit(VAULT, set(&number.to_string())).await.unwrap()));
    }
    for (number, write) in pending.into_iter().rev() {
        assert_eq!(write.await.unwrap().height, number);
    }
    assert_eq!(node.streams_opened.load(Ordering::SeqCst), 1);
    assert_eq!(node.writes.count(), 0);
    let seen = node.streamed.seen.lock();
    let keys: std::collections::BTreeSet<_> = seen.iter().map(key_of).collect();
    assert_eq!(keys.len(), 300, "each write has a key of its own");
    assert!(seen.iter().all(|message| message.timeout_ms > 0));
}

#[tokio::test]
async fn pipeline_follows_leader_hint() {
    let (follower, follower_address) = start().await;
    let (leader, leader_address) = start().await;
    let hint = leader_address.clone();
    follower.streamed.reply(move |_, _| {
        let reported = [("leader_address", hint.as_str()), ("group", "3")];
        Ok(streamed_rejection(Code::Unavailable, "NOT_LEADER", &reported))
    });
    leader.streamed.reply(|_, message| Ok(streamed(written(number_of(message)))));
    let client = connect(&[&follower_address]).await;
    let pipeline = client.write_pipeline(PipelineOptions::default());
    assert_eq!(pipeline.submit(VAULT, set("4")).await.unwrap().await.unwrap().height, 4);
    assert_eq!(pipeline.submit(VAULT, set("5")).await.unwrap().await.unwrap().height, 5);
    assert_eq!((follower.streamed.count(), leader.streamed.count()), (1, 2));
    let keys = [&follower, &leader].map(|node| key_of(&node.streamed.seen.lock()[0]));
    assert_eq!(keys[0], keys[1], "a retry reuses the idempotency key");
}

#[tokio::test]
async fn pipeline_learns_leader_from_forwarded_response() {
    let (follower, follower_address) = start().await;
    let (leader, leader_address) = start().await;
    follower.streamed.reply(move |_, _| {
        let mut reply = streamed(written(1)).unwrap();
        (reply.leader_address, reply.group) = (Some(leader_address.clone()), Some(3));
        Ok(Some(reply))
    });
    leader.streamed.reply(|_, _| Ok(streamed(written(2))));
    let client = connect(&[&follower_address]).await;
    let pipeline = client.write_pipeline(PipelineOptions::default());
    assert_eq!(pipeline.submit(VAULT, set("1")).await.unwrap().await.unwrap().height, 1);
    assert_eq!(pipeline.submit(VAULT, set("2")).await.unwrap().await.unwrap().height, 2);
    assert_eq!((follower.streamed.count(), leader.streamed.count()), (1, 1));
}

async fn first_write_ends_with(
    first: impl Fn() -> Result<Option<v1::WriteStreamResponse>, Status> + Send + Sync + 'static,
    second: v1::WriteResponse,
) -> (Result<ledger_client::WriteAck, ClientError>, Vec<v1::WriteStreamRequest>) {
    let (node, address) = start().await;
    node.streamed.reply(move |number, _| match number {
        0 => first(),
        _ => Ok(streamed(second.clone())),
    });
    let mut config = config(&[&address]);
    config.attempt_timeout = Duration::from_millis(200);
    let client = Client::connect(config).await.unwrap();
    let pipeline = client.write_pipeline(PipelineOptions::default());
    let outcome = pipeline.submit(VAULT, set("1")).await.unwrap().await;
    let seen = node.streamed.seen.lock().clone();
    (outcome, seen)
}

/// After a failed stream, a timeout or an unknown outcome, the write is resent unchanged.
#[tokio::test]
async fn pipeline_retries_with_same_idempotency_key() {
    let unknown = || Ok(streamed_rejection(Code::Unknown, "OUTCOME_UNKNOWN", &[]));
    let broken = || Err(Status::unavailable("gone"));
    let drained = || Err(rejection(Code::Unavailable, "DRAINING", &[], None));
    let outcomes = [
        first_write_ends_with(unknown, written(5)).await,
        first_write_ends_with(broken, written(5)).await,
        first_write_ends_with(drained, written(5)).await,
        first_write_ends_with(|| Ok(None), written(5)).await,
    ];
    for (outcome, seen) in outcomes {
        assert_eq!(outcome.unwrap().height, 5);
        assert_eq!(seen.len(), 2);
        assert_eq!(seen[0].write, seen[1].write);
    }
}

/// Pipelined writes follow the same rule as unary writes, which `calls.rs` tests.
#[tokio::test]
async fn pipeline_reports_unknown_outcome_for_failed_condition_on_retry() {
    use v1::WriteErrorCode::{AlreadyCommitted, KeyExists};
    let unknown = || Ok(streamed_rejection(Code::Unknown, "OUTCOME_UNKNOWN", &[]));
    let broken = || Err(Status::unavailable("gone"));
    let drained = || Err(rejection(Code::Unavailable, "DRAINING", &[], None));
    let leaderless = || Ok(streamed_rejection(Code::Unavailable, "NO_LEADER", &[]));
    let is_unknown = |outcome: Result<_, ClientError>| outcome.unwrap_err().outcome_unknown();
    assert!(is_unknown(first_write_ends_with(unknown, rejected(KeyExists)).await.0));
    assert!(is_unknown(first_write_ends_with(broken, rejected(KeyExists)).await.0));
    assert!(is_unknown(first_write_ends_with(|| Ok(None), rejected(KeyExists)).await.0));
    assert!(!is_unknown(first_write_ends_with(broken, rejected(AlreadyCommitted)).await.0));
    // These errors guarantee that nothing was done, so the failed condition is the result.
    for result in [
        first_write_ends_with(drained, rejected(KeyExists)).await.0,
        first_write_ends_with(leaderless, rejected(KeyExists)).await.0,
    ] {
        let Err(ClientError::Rejected(rejection)) = result else { panic!("{result:?}") };
        assert_eq!(rejection.code, RejectionCode::KeyExists);
    }
}

#[tokio::test]
async fn pipeline_blocks_when_window_is_full() {
    let (node, address) = start().await;
    node.streamed.reply(|number, _| match number {
        0..2 => Ok(None),
        _ => Ok(streamed(written(1))),
    });
    let mut config = config(&[&address]);
    config.attempt_timeout = Duration::from_millis(300);
    let client = Client::connect(config).await.unwrap();
    let options = PipelineOptions { writes_max: 2, ..PipelineOptions::default() };
    let pipeline = client.write_pipeline(options);
    let first = pipeline.submit(VAULT, set("1")).await.unwrap();
    let second = pipeline.submit(VAULT, set("2")).await.unwrap();
    {
        let mut third = std::pin::pin!(pipeline.submit(VAULT, set("3")));
        tokio::select! {
            biased;
            _ = &mut third => panic!("the window admitted a third write"),
            () = std::future::ready(()) => {}
        }
        // The first two are resent after their attempts time out, which frees the window.
        third.await.unwrap().await.unwrap();
    }
    first.await.unwrap();
    second.await.unwrap();
}

#[tokio::test]
async fn pipeline_completes_in_flight_writes_after_drop() {
    let (node, address) = start().await;
    *node.streamed.delay.lock() = Duration::from_millis(50);
    node.streamed.reply(|number, _| match number {
        0 => Ok(streamed_rejection(Code::Unavailable, "NO_LEADER", &[])),
        _ => Ok(streamed(written(9))),
    });
    let client = connect(&[&address]).await;
    let pipeline = client.write_pipeline(PipelineOptions::default());
    let pending = pipeline.submit(VAULT, set("1")).await.unwrap();
    drop(pipeline);
    assert_eq!(pending.await.unwrap().height, 9);
}

#[tokio::test]
async fn pipeline_rejects_oversized_write_without_affecting_others() {
    let (node, address) = start().await;
    node.streamed.reply(|_, message| Ok(streamed(written(number_of(message)))));
    let client = connect(&[&address]).await;
    let pipeline = client.write_pipeline(PipelineOptions::default());
    let body = vec![0; REQUEST_BYTES_MAX + 1].into();
    let rejected = pipeline.submit_encoded(VAULT, body).await.unwrap_err();
    assert!(matches!(rejected, ClientError::InvalidInput(_)), "{rejected}");
    assert_eq!(pipeline.submit(VAULT, set("7")).await.unwrap().await.unwrap().height, 7);
    assert_eq!(node.streamed.count(), 1);
}

#[tokio::test]
async fn concurrent_writes_switch_to_shared_stream() {
    let (node, address) = start().await;
    node.streamed.reply(|_, message| Ok(streamed(written(number_of(message)))));
    node.writes.reply(|_, request| {
        let Some(v1::operation::Op::SetEntity(set)) = &request.operations[0].op else { panic!() };
        Ok(written(set.key.parse().unwrap()))
    });
    // Delay the responses until all writes have started.
    *node.writes.delay.lock() = Duration::from_millis(300);
    let mut config = config(&[&address]);
    config.stream_writes_from = 8;
    let client = Client::connect(config).await.unwrap();
    let one = |number: u64| {
        let client = client.clone();
        tokio::spawn(async move { client.write(VAULT, set(&number.to_string())).await })
    };
    for (number, write) in (1..=64).map(|number| (number, one(number))).collect::<Vec<_>>() {
        assert_eq!(write.await.unwrap().unwrap().height, number);
    }
    assert_eq!((node.writes.count(), node.streamed.count()), (7, 57));
    assert_eq!(node.streams_opened.load(Ordering::SeqCst), 1);
    // With few writes in flight, the client falls back to unary calls. Under load it uses a stream again.
    assert_eq!(one(65).await.unwrap().unwrap().height, 65);
    assert_eq!((node.writes.count(), node.streamed.count()), (8, 57));
    for write in (66..=80).map(one).collect::<Vec<_>>() {
        write.await.unwrap().unwrap();
    }
    assert_eq!((node.writes.count(), node.streamed.count()), (15, 65));
}

#[tokio::test]
async fn streamed_write_falls_back_to_unary_when_stream_is_rejected() {
    for rejection in [Status::unimplemented("no route"), Status::resource_exhausted("no stream")] {
        let (node, address) = start().await;
        *node.stream_rejection.lock() = Some(rejection);
        node.writes.reply(|_, _| Ok(written(7)));
        let mut config = config(&[&address]);
        config.stream_writes_from = 1;
        let client = Client::connect(config).await.unwrap();
        for _ in 0..3 {
            assert_eq!(client.write(VAULT, set("1")).await.unwrap().height, 7);
        }
        assert_eq!((node.streams_opened.load(Ordering::SeqCst), node.writes.count()), (1, 3));
    }
}

#[tokio::test]
async fn streamed_write_keeps_deadline_and_error_semantics() {
    let (node, address) = start().await;
    let mut config = config(&[&address]);
    config.stream_writes_from = 1;
    let client = Client::connect(config).await.unwrap();
    node.streamed.reply(|_, _| Ok(streamed(rejected(v1::WriteErrorCode::KeyExists))));
    let error = client.write(VAULT, set("1")).await.unwrap_err();
    assert!(matches!(error, ClientError::Rejected(_)), "{error:?}");
    // Without a response, the write fails at the caller's deadline with an unknown outcome.
    node.streamed.reply(|_, _| Ok(None));
    let hurried = client.with_deadline(Duration::from_millis(200));
    let error = hurried.write(VAULT, set("2")).await.unwrap_err();
    assert!(
        matches!(error, ClientError::DeadlineExceeded { outcome_unknown: true, .. }),
        "{error:?}"
    );
    assert_eq!(node.writes.count(), 0);
    let too_large = vec![b'v'; REQUEST_BYTES_MAX];
    let operations = vec![ledger_types::Operation::SetEntity {
        key: "3".to_owned(),
        value: too_large,
        condition: None,
        expires_at: 0,
    }];
    assert!(client.write(VAULT, operations).await.is_err());
}

/// A client that sends every write on a stream, and a node that acknowledges them.
async fn streaming_client() -> (Arc<Node>, Client) {
    let (node, address) = start().await;
    node.streamed.reply(|_, message| Ok(streamed(written(number_of(message)))));
    let mut config = config(&[&address]);
    config.stream_writes_from = 1;
    (node, Client::connect(config).await.unwrap())
}

#[tokio::test]
async fn write_with_too_many_operations_bypasses_shared_stream() {
    let (node, client) = streaming_client().await;
    node.writes.reply(|_, _| Err(Status::invalid_argument("too many operations")));
    let operations = (0..=OPERATIONS_MAX).flat_map(|_| set("1")).collect();
    client.write(VAULT, operations).await.unwrap_err();
    assert_eq!(node.streams_opened.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn cancelled_write_is_not_sent_on_stream() {
    let (node, client) = streaming_client().await;
    // One poll queues the write; on this single-threaded runtime the stream's task has not run yet.
    tokio::select! {
        biased;
        _ = client.write(VAULT, set("1")) => panic!("the write cannot complete without I/O"),
        () = std::future::ready(()) => {}
    }
    assert_eq!(client.write(VAULT, set("2")).await.unwrap().height, 2);
    assert_eq!(node.streamed.seen.lock().iter().map(number_of).collect::<Vec<_>>(), [2]);
}

#[tokio::test]
async fn streamed_write_survives_shutdown_of_runtime_that_opened_stream() {
    let (_node, client) = streaming_client().await;
    let other = client.clone();
    let write_on_own_runtime = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(other.write(VAULT, set("1"))).unwrap();
    };
    tokio::task::spawn_blocking(write_on_own_runtime).await.unwrap();
    let write = tokio::time::timeout(Duration::from_secs(60), client.write(VAULT, set("2")));
    assert_eq!(
        write.await.expect("the write does not wait for the dead stream").unwrap().height,
        2
    );
}
