//! Tests for bodies that arrive fragmented, late or not at all.

use std::convert::Infallible;
use std::sync::Arc;

use ledger_proto::message_sums::with_checksums;
use tokio_stream::StreamExt as _;
use tonic::Code;
use tonic_types::StatusExt as _;

use super::*;
use crate::listener::connections::{Caller, Side, lone_caller};

const SOON: Duration = Duration::from_millis(50);

/// A body that sends its chunks and then stalls without ending.
fn stalled_body(fragments: Vec<Vec<u8>>) -> Body {
    let fragments = tokio_stream::iter(fragments).map(Ok::<_, Infallible>);
    Body::new(axum::body::Body::from_stream(fragments.chain(tokio_stream::pending())))
}

fn request(
    caller: &Arc<Caller>,
    fragments: &[Vec<u8>],
    arrival: Arrival,
) -> (RequestBody, RequestPermit) {
    let permit = caller.begin(Side::Client).unwrap();
    (RequestBody::new(stalled_body(fragments.to_vec()), &permit, arrival), permit)
}

async fn next<B>(body: &mut B) -> Option<Result<Frame<Bytes>, Status>>
where
    B: HttpBody<Data = Bytes, Error = Status> + Unpin,
{
    std::future::poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await
}

/// A message of this length with its gRPC frame header.
fn message(len: usize) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend(u32::try_from(len).unwrap().to_be_bytes());
    bytes.resize(5 + len, 7);
    bytes
}

fn rejection_reason(status: &Status) -> (Code, String) {
    (status.code(), status.get_details_error_info().unwrap().reason)
}

#[test]
fn partial_message_is_tracked_across_any_split() {
    let whole = [message(300), message(0), message(70_000)].concat();
    for step in [1, 2, 3, 7, 304, 305, 306, 5_000, 80_000] {
        let (mut partial, mut messages) = (PartialMessage::default(), 0);
        for mut fragment in whole.chunks(step) {
            while !fragment.is_empty() {
                let (taken, is_whole) = partial.take(fragment);
                fragment.advance(taken);
                messages += usize::from(is_whole);
            }
        }
        assert_eq!((partial, messages), (PartialMessage::default(), 3), "in steps of {step}");
        assert_eq!(partial.take(&whole[..299]), (299, false));
        assert_eq!(partial.bytes(), 299);
    }
}

#[tokio::test]
async fn stalled_message_times_out_and_releases_memory() {
    let (caller, held) = lone_caller(64 << 20);
    let half = message(1 << 20)[..1 << 19].to_vec();
    let arrival = Arrival::Whole(SOON);
    let (mut body, permit) = request(&caller, &[half], arrival);
    next(&mut body).await.unwrap().unwrap();
    assert_eq!(held(), 1 << 19);
    let begun = std::time::Instant::now();
    let status = next(&mut body).await.unwrap().unwrap_err();
    assert_eq!(rejection_reason(&status), (Code::DeadlineExceeded, "DEADLINE_EXCEEDED".to_owned()));
    assert!(begun.elapsed() >= SOON / 2);
    drop((body, permit));
    assert_eq!(held(), 0);
}

#[tokio::test]
async fn stream_may_idle_between_messages_but_not_within_one() {
    let (caller, held) = lone_caller(64 << 20);
    let fragments = [message(100_000), message(100_000)[..50_000].to_vec()];
    let (mut body, _place) =
        request(&caller, &fragments[..1], Arrival::Each { message: SOON, silence: None });
    next(&mut body).await.unwrap().unwrap();
    let silence = tokio::time::timeout(4 * SOON, next(&mut body)).await;
    assert!(silence.is_err(), "there is no idle timeout");
    assert_eq!(held(), REQUEST_BYTES_MIN, "the reader accounts for complete messages");
    let (mut body, _place) =
        request(&caller, &fragments, Arrival::Each { message: SOON, silence: None });
    next(&mut body).await.unwrap().unwrap();
    next(&mut body).await.unwrap().unwrap();
    let status = next(&mut body).await.unwrap().unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded);
}

#[tokio::test]
async fn stream_with_idle_timeout_ends_when_idle() {
    let (caller, _held) = lone_caller(64 << 20);
    let arrival = Arrival::Each { message: 100 * SOON, silence: Some(SOON) };
    let (mut body, _place) = request(&caller, &[message(100)], arrival);
    next(&mut body).await.unwrap().unwrap();
    let status = next(&mut body).await.unwrap().unwrap_err();
    assert_eq!(rejection_reason(&status), (Code::ResourceExhausted, "IDLE_STREAM".to_owned()));
}

#[tokio::test]
async fn corrupt_message_between_nodes_is_rejected() {
    let (caller, _held) = lone_caller(64 << 20);
    let whole = with_checksums(&message(300)).unwrap().to_vec();
    let read = async |bytes: &[u8], step: usize| {
        let fragments: Vec<_> =
            bytes.chunks(step).map(|fragment| Ok::<_, Infallible>(fragment.to_vec())).collect();
        let permit = caller.begin(Side::Client).unwrap();
        let body = axum::body::Body::from_stream(tokio_stream::iter(fragments));
        let body = RequestBody::new(Body::new(body), &permit, Arrival::Whole(100 * SOON));
        let (mut body, mut handed_on) = (body.with_checksums(), 0);
        while let Some(frame) = next(&mut body).await {
            handed_on += frame?.into_data().unwrap().len();
        }
        Ok::<usize, Status>(handed_on)
    };
    for step in [1, 100, 1000] {
        assert_eq!(read(&whole, step).await.unwrap(), whole.len());
        // Corrupt the compression flag, each byte of the length, the payload and the checksum in turn.
        for permit in [0, 1, 2, 3, 4, 5, 200, whole.len() - 1] {
            for bit in [1, 0x80] {
                let mut changed = whole.clone();
                changed[permit] ^= bit;
                let status = read(&changed, step).await.unwrap_err();
                assert_eq!(
                    rejection_reason(&status),
                    (Code::Unavailable, "MESSAGE_DAMAGED".to_owned())
                );
            }
        }
    }
}

#[tokio::test]
async fn request_body_over_memory_limit_is_rejected_with_reason() {
    let (caller, _held) = lone_caller(4 << 20);
    let fragment = message(8 << 20)[..1 << 20].to_vec();
    let arrival = Arrival::Whole(SOON);
    let (mut body, _place) = request(&caller, &vec![fragment; 8], arrival);
    next(&mut body).await.unwrap().unwrap();
    let status = loop {
        match next(&mut body).await.unwrap() {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert_eq!(rejection_reason(&status), (Code::ResourceExhausted, "OVERLOADED".to_owned()));
    assert!(status.get_details_retry_info().is_some());
    let facts = status.get_details_error_info().unwrap().metadata;
    assert_eq!(
        (facts["limit"].as_str(), facts["max"].as_str()),
        ("request_memory_bytes_max", "4194304")
    );
}

#[tokio::test]
async fn response_is_charged_until_sent_and_rejected_only_if_large() {
    let (caller, held) = lone_caller(4 << 20);
    let response = |len: usize| {
        let permit = caller.begin(Side::Client).unwrap();
        MeteredResponseBody::new(stalled_body(vec![vec![1; len]]), permit)
    };
    let mut large = response(1 << 20);
    let unread = next(&mut large).await.unwrap().unwrap();
    drop(large);
    assert_eq!(held(), 1 << 20, "the client has not read it");
    let mut second = response(2 << 20);
    let trailers = next(&mut second).await.unwrap().unwrap().into_trailers().unwrap();
    let status = Status::from_header_map(&trailers).unwrap();
    assert_eq!(rejection_reason(&status), (Code::ResourceExhausted, "OVERLOADED".to_owned()));
    assert!(second.is_end_stream() && next(&mut second).await.is_none());
    drop(second);
    // Responses to writes are always sent.
    let mut more = Vec::new();
    for _ in 0..20 {
        let permit = caller.begin(Side::Client);
        let Some(permit) = permit else { break };
        let mut body =
            MeteredResponseBody::new(stalled_body(vec![vec![1; UNMETERED_RESPONSE_BYTES]]), permit);
        more.push(next(&mut body).await.unwrap().unwrap().into_data().unwrap());
    }
    assert!(more.iter().all(|data| data.len() == UNMETERED_RESPONSE_BYTES));
    drop((unread, more));
    assert_eq!(held(), 0);
}
