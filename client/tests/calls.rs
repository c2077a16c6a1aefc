//! Leaders, retries and deadlines over real connections.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::support::{VAULT, config, connect, rejected, rejection, set, start, written};
use ledger_client::{Client, ClientError, ListOptions, Reason, RejectionCode};
use ledger_proof::{BlockHeader, EntryPosition};
use ledger_proto::convert::block;
use ledger_proto::v1;
use ledger_types::Digest;
use tokio::net::TcpListener;
use tonic::Code;

#[tokio::test]
async fn leader_hint_is_followed_and_cached() {
    let (follower, follower_address) = start().await;
    let (leader, leader_address) = start().await;
    let hint = leader_address.clone();
    follower.writes.reply(move |_, _| {
        let reported = [("leader_address", hint.as_str()), ("group", "3")];
        Err(rejection(Code::Unavailable, "NOT_LEADER", &reported, Some(10)))
    });
    leader.writes.reply(|number, _| Ok(written(number as u64 + 1)));
    *leader.reported_leader.lock() = Some((leader_address, 3));
    let client = connect(&[&follower_address]).await;
    for height in 1..=4 {
        let receipt = client.write(VAULT, set("key")).await.unwrap();
        assert_eq!(receipt.height, height);
    }
    assert_eq!(follower.writes.count(), 1);
    assert_eq!(leader.writes.count(), 4);
}

#[tokio::test]
async fn leader_is_learned_from_forwarded_response() {
    let (follower, follower_address) = start().await;
    let (leader, leader_address) = start().await;
    follower.writes.reply(|_, _| Ok(written(1)));
    *follower.reported_leader.lock() = Some((leader_address, 3));
    leader.writes.reply(|_, _| Ok(written(2)));
    let client = connect(&[&follower_address]).await;
    assert_eq!(client.write(VAULT, set("key")).await.unwrap().height, 1);
    assert_eq!(client.write(VAULT, set("key")).await.unwrap().height, 2);
    assert_eq!(follower.writes.count(), 1);
}

#[tokio::test]
async fn leader_hint_cycle_backs_off() {
    let (first, first_address) = start().await;
    let (second, second_address) = start().await;
    for (node, other) in [(&first, &second_address), (&second, &first_address)] {
        let other = other.clone();
        node.writes.reply(move |_, _| {
            let reported = [("leader_address", other.as_str()), ("group", "3")];
            Err(rejection(Code::Unavailable, "NOT_LEADER", &reported, None))
        });
    }
    let client = connect(&[&first_address]).await.with_deadline(Duration::from_millis(300));
    let error = client.write(VAULT, set("key")).await.unwrap_err();
    assert!(matches!(error, ClientError::DeadlineExceeded { outcome_unknown: false, .. }));
    assert_eq!(error.reason(), Some(&Reason::NotLeader));
    let requested = first.writes.count() + second.writes.count();
    assert!(
        (4..100).contains(&requested),
        "{requested} requests in 300 ms with waits of 5 to 20 ms"
    );
}

#[tokio::test]
async fn retry_reuses_idempotency_key() {
    let (node, address) = start().await;
    node.writes.reply(|number, _| match number {
        0 => Err(rejection(Code::Unknown, "OUTCOME_UNKNOWN", &[], None)),
        1 => Err(rejection(Code::Unavailable, "NO_LEADER", &[], Some(1))),
        _ => Ok(written(5)),
    });
    let client = connect(&[&address]).await;
    assert_eq!(client.write(VAULT, set("key")).await.unwrap().height, 5);
    client.write(VAULT, set("key")).await.unwrap();
    let seen = node.writes.seen.lock();
    assert_eq!(seen.len(), 4);
    assert_eq!(seen[0].idempotency_key.len(), 16);
    assert_eq!(seen[0], seen[1]);
    assert_eq!(seen[0], seen[2]);
    assert_ne!(seen[0].idempotency_key, seen[3].idempotency_key);
}

/// A hung process, or a firewall in front of a dead one, accepts connections and never responds.
#[tokio::test]
async fn unresponsive_node_is_hedged_and_then_avoided() {
    // The kernel completes TCP handshakes for this listener, but nothing ever responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent_address = silent.local_addr().unwrap().to_string();
    let (node, address) = start().await;
    node.writes.reply(|_, _| Ok(written(1)));
    node.tips.reply(|_, _| Ok(v1::GetTipResponse::default()));
    // The first node in the rotation is random.
    for _ in 0..8 {
        let begun = Instant::now();
        let client = Client::connect(config(&[&silent_address, &address])).await.unwrap();
        for _ in 0..4 {
            let _ = client.tip(VAULT).await;
            client.write(VAULT, set("key")).await.unwrap();
        }
        let took = begun.elapsed();
        assert!(took < Duration::from_millis(2_500), "an attempt may take 4 s; all took {took:?}");
    }
}

/// The cluster does not remember a failed condition. An earlier attempt that is still in flight may find the condition
/// true and commit: the client must not report that nothing happened.
#[tokio::test]
async fn failed_condition_after_unacknowledged_attempt_is_unknown_outcome() {
    use v1::WriteErrorCode as Rejected;
    for (code, first_reason, is_known) in [
        (Rejected::KeyExists, "OUTCOME_UNKNOWN", false),
        (Rejected::VersionMismatch, "OUTCOME_UNKNOWN", false),
        (Rejected::SequenceGap, "OUTCOME_UNKNOWN", false),
        (Rejected::KeyExists, "NO_LEADER", true),
        (Rejected::AlreadyCommitted, "OUTCOME_UNKNOWN", true),
        (Rejected::IdempotencyKeyReused, "OUTCOME_UNKNOWN", true),
    ] {
        let (node, address) = start().await;
        node.writes.reply(move |number, _| match number {
            0 => Err(rejection(Code::Unavailable, first_reason, &[], None)),
            _ => Ok(rejected(code)),
        });
        let client = connect(&[&address]).await;
        let error = client.write(VAULT, set("key")).await.unwrap_err();
        assert_eq!(error.outcome_unknown(), !is_known, "{code:?} after {first_reason}: {error}");
        assert_eq!(matches!(error, ClientError::Rejected(_)), is_known, "{error}");
        assert_eq!(node.writes.count(), 2);
    }
}

#[tokio::test]
async fn create_namespace_is_not_retried_after_unknown_outcome() {
    let (node, address) = start().await;
    let client = connect(&[&address]).await;
    node.namespaces.reply(|_, _| Err(rejection(Code::Unknown, "OUTCOME_UNKNOWN", &[], None)));
    let error = client.create_namespace("n").await.unwrap_err();
    assert!(matches!(error, ClientError::OutcomeUnknown(_)) && error.outcome_unknown());
    assert_eq!(node.namespaces.count(), 1);
    node.namespaces.reply(|number, _| match number {
        1 => Err(rejection(Code::Unavailable, "NO_LEADER", &[], Some(1))),
        _ => Ok(v1::CreateNamespaceResponse {
            namespace_id: Some(v1::NamespaceId { id: 4 }),
            shard_id: None,
        }),
    });
    assert_eq!(client.create_namespace("n").await.unwrap().0, 4);
    assert_eq!(node.namespaces.count(), 3);
}

#[tokio::test]
async fn ensure_namespace_retries_until_namespace_exists() {
    let (node, address) = start().await;
    let client = connect(&[&address]).await;
    // The outcome of the first attempt is unknown; it takes effect after a lookup has not found the namespace.
    node.namespaces.reply(|number, _| match number {
        0 => Err(rejection(Code::Unknown, "OUTCOME_UNKNOWN", &[], None)),
        _ => Err(rejection(Code::AlreadyExists, "NAMESPACE_EXISTS", &[], None)),
    });
    node.namespaces_by_name.reply(|number, _| match number {
        0 => Err(rejection(Code::NotFound, "NAMESPACE_NOT_FOUND", &[], None)),
        _ => Ok(v1::GetNamespaceResponse {
            namespace_id: Some(v1::NamespaceId { id: 9 }),
            name: "n".to_owned(),
            shard_id: Some(v1::ShardId { id: 0 }),
            status: v1::NamespaceStatus::Active.into(),
            ..v1::GetNamespaceResponse::default()
        }),
    });
    assert_eq!(client.ensure_namespace("n").await.unwrap().0, 9);
    assert_eq!((node.namespaces.count(), node.namespaces_by_name.count()), (2, 2));
    // A definite error is returned immediately.
    node.namespaces
        .reply(|_, _| Err(rejection(Code::InvalidArgument, "INVALID_ARGUMENT", &[], None)));
    let error = client.ensure_namespace("n").await.unwrap_err();
    assert!(matches!(error, ClientError::Server(_)), "{error}");
    assert_eq!((node.namespaces.count(), node.namespaces_by_name.count()), (3, 2));
    // Retries stop at the deadline.
    node.namespaces.reply(|_, _| Err(rejection(Code::Unknown, "OUTCOME_UNKNOWN", &[], None)));
    node.namespaces_by_name
        .reply(|_, _| Err(rejection(Code::NotFound, "NAMESPACE_NOT_FOUND", &[], None)));
    let error = client.with_deadline(Duration::from_millis(50)).ensure_namespace("n").await;
    assert!(error.is_err());
}

#[tokio::test]
async fn create_vault_waits_for_genesis_block() {
    let (node, address) = start().await;
    let client = connect(&[&address]).await;
    let position = EntryPosition { shard: 1, term: 5, index: 6, timestamp_ns: 7 };
    let genesis = BlockHeader::genesis(VAULT, Digest::ZERO, 1, position);
    node.vaults.reply(|_, _| {
        Ok(v1::CreateVaultResponse { vault_id: Some(VAULT.vault.into()), genesis: None })
    });
    node.blocks.reply(move |number, _| match number {
        0 => Err(rejection(Code::NotFound, "VAULT_NOT_FOUND", &[], None)),
        1 => Err(rejection(Code::Unavailable, "NO_LEADER", &[], None)),
        _ => {
            let header = Some(block::wire_header(&genesis, "1"));
            let block = Some(v1::Block { header, transactions: Vec::new() });
            Ok(v1::GetBlockResponse { block })
        }
    });
    assert_eq!(client.create_vault(VAULT.namespace).await.unwrap(), (VAULT, genesis));
    assert_eq!((node.vaults.count(), node.blocks.count()), (1, 3));
    // If the genesis block does not appear before the deadline, the outcome of the creation is unknown.
    node.blocks.reply(|_, _| Err(rejection(Code::NotFound, "VAULT_NOT_FOUND", &[], None)));
    let impatient = client.with_deadline(Duration::from_millis(80));
    let error = impatient.create_vault(VAULT.namespace).await.unwrap_err();
    assert!(error.outcome_unknown(), "{error}");
}

#[tokio::test]
async fn block_range_must_match_request() {
    let (node, address) = start().await;
    let client = connect(&[&address]).await;
    let reported = |height: u64| {
        let position = EntryPosition { shard: 1, term: 5, index: 6 + height, timestamp_ns: 7 };
        let genesis = BlockHeader::genesis(VAULT, Digest::ZERO, 1, position);
        let header = Some(block::wire_header(&BlockHeader { height, ..genesis }, "1"));
        v1::Block { header, transactions: Vec::new() }
    };
    let reply = move |heights: &'static [u64]| {
        node.block_ranges.reply(move |_, _| {
            let blocks = heights.iter().map(|height| reported(*height)).collect();
            Ok(v1::GetBlockRangeResponse { blocks, current_tip: 9 })
        });
    };
    for fits in [&[3, 4, 5][..], &[3], &[]] {
        reply(fits);
        let blocks = client.blocks(VAULT, 3, 5).await.unwrap();
        assert!(blocks.iter().map(|block| block.header.height).eq(fits.iter().copied()));
    }
    for wrong in [&[3, 5][..], &[4], &[3, 4, 5, 6]] {
        reply(wrong);
        let error = client.blocks(VAULT, 3, 5).await.unwrap_err();
        assert!(matches!(error, ClientError::Malformed(_)), "{error}");
    }
}

#[tokio::test]
async fn retry_honors_server_retry_delay() {
    let (node, address) = start().await;
    node.writes.reply(|number, _| match number {
        0 => Err(rejection(Code::ResourceExhausted, "OVERLOADED", &[], Some(120))),
        _ => Ok(written(1)),
    });
    let client = connect(&[&address]).await;
    let began = Instant::now();
    client.write(VAULT, set("key")).await.unwrap();
    assert!(began.elapsed() >= Duration::from_millis(120), "{:?}", began.elapsed());
    assert_eq!(node.writes.count(), 2);
}

#[tokio::test]
async fn retry_skips_non_retryable_errors() {
    let (node, address) = start().await;
    let client = connect(&[&address]).await;
    node.writes.reply(|_, _| Err(rejection(Code::NotFound, "VAULT_NOT_FOUND", &[], None)));
    let error = client.write(VAULT, set("key")).await.unwrap_err();
    assert_eq!(error.reason(), Some(&Reason::VaultNotFound));
    assert_eq!(node.writes.count(), 1);
    node.writes.reply(|_, _| {
        let metadata = [("limit", "value_bytes_max"), ("max", "1048576")];
        Err(rejection(Code::InvalidArgument, "LIMIT_EXCEEDED", &metadata, None))
    });
    let Err(ClientError::Server(error)) = client.write(VAULT, set("key")).await else {
        panic!("not a refusal")
    };
    assert_eq!((error.code, error.reason), (Code::InvalidArgument, Reason::LimitExceeded));
    assert_eq!(error.metadata["max"], "1048576");
    assert_eq!(node.writes.count(), 2);
}

#[tokio::test]
async fn failed_condition_returns_current_state() {
    let (node, address) = start().await;
    node.writes.reply(|_, _| {
        let error = v1::WriteError {
            code: v1::WriteErrorCode::VersionMismatch.into(),
            key: "key".to_owned(),
            current_version: Some(8),
            ..v1::WriteError::default()
        };
        Ok(v1::WriteResponse { result: Some(v1::write_response::Result::Error(error)) })
    });
    let client = connect(&[&address]).await;
    let Err(ClientError::Rejected(rejection)) = client.write(VAULT, set("key")).await else {
        panic!("not a rejection")
    };
    assert_eq!(rejection.code, RejectionCode::VersionMismatch);
    assert_eq!((rejection.key.as_str(), rejection.current_version), ("key", Some(8)));
}

#[tokio::test]
async fn deadline_error_reports_whether_outcome_is_unknown() {
    let (node, address) = start().await;
    let client = connect(&[&address]).await.with_deadline(Duration::from_millis(300));
    node.writes.reply(|_, _| Err(rejection(Code::Unavailable, "NO_LEADER", &[], Some(1))));
    let began = Instant::now();
    let error = client.write(VAULT, set("key")).await.unwrap_err();
    assert!(matches!(error, ClientError::DeadlineExceeded { outcome_unknown: false, .. }));
    assert!(node.writes.count() > 2, "{} attempts", node.writes.count());
    *node.writes.delay.lock() = Duration::from_secs(30);
    let error = client.write(VAULT, set("key")).await.unwrap_err();
    assert!(matches!(error, ClientError::DeadlineExceeded { outcome_unknown: true, .. }));
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}

#[tokio::test]
async fn deadline_error_preserves_server_reason() {
    let (node, address) = start().await;
    let client = connect(&[&address]).await.with_deadline(Duration::from_millis(200));
    node.writes.reply(|attempt, _| match attempt {
        0 | 1 => Err(rejection(Code::Unavailable, "NO_LEADER", &[], Some(1))),
        _ => Err(rejection(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", &[], None)),
    });
    let error = client.write(VAULT, set("key")).await.unwrap_err();
    assert!(node.writes.count() > 2, "{} attempts", node.writes.count());
    assert!(matches!(error, ClientError::DeadlineExceeded { .. }), "{error:?}");
    assert_eq!(error.reason(), Some(&Reason::NoLeader), "{error:?}");

    // An intermediate attempt on an unreachable node does not mask the server's error reason.
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nowhere = free.local_addr().unwrap().to_string();
    drop(free);
    let client = connect(&[&address, &nowhere]).await.with_deadline(Duration::from_millis(200));
    node.writes.reply(|_, _| Err(rejection(Code::Unavailable, "NO_LEADER", &[], Some(1))));
    let error = client.write(VAULT, set("key")).await.unwrap_err();
    assert_eq!(error.reason(), Some(&Reason::NoLeader), "{error:?}");
}

#[tokio::test]
async fn unreachable_node_is_skipped() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let down = listener.local_addr().unwrap().to_string();
    drop(listener);
    let (node, address) = start().await;
    node.writes.reply(|number, _| Ok(written(number as u64 + 1)));
    let client = connect(&[&down, &address]).await;
    for height in 1..=5 {
        assert_eq!(client.write(VAULT, set("key")).await.unwrap().height, height);
    }
    let alone = config(&[&down]);
    let unreachable = Client::unconnected(alone).unwrap().with_deadline(Duration::from_millis(100));
    let error = unreachable.status().await.unwrap_err();
    let ClientError::DeadlineExceeded { last: Some(last), outcome_unknown: false, .. } = error
    else {
        panic!("{error}")
    };
    assert!(matches!(*last, ClientError::Unreachable { .. }), "{last}");
}

#[tokio::test]
async fn retry_budget_is_shared_across_calls() {
    let (node, address) = start().await;
    let mut settings = config(&[&address]);
    settings.retry.budget = 3;
    settings.retry.budget_per_second = 0;
    let client = Client::connect(settings).await.unwrap();
    node.writes.reply(|_, _| Err(rejection(Code::Unavailable, "NO_LEADER", &[], Some(1))));
    let error = client.write(VAULT, set("key")).await.unwrap_err();
    assert!(matches!(error, ClientError::RetryBudgetExhausted { outcome_unknown: false, .. }));
    assert_eq!(node.writes.count(), 4);
    client.write(VAULT, set("key")).await.unwrap_err();
    assert_eq!(node.writes.count(), 5);
}

#[tokio::test]
async fn status_discovers_other_nodes() {
    let (node, address) = start().await;
    let (_other, other_address) = start().await;
    *node.nodes_reported.lock() = vec![address.clone(), other_address.clone()];
    let client = connect(&[&address]).await;
    assert_eq!(client.addresses(), [address, other_address]);
}

#[tokio::test]
async fn list_follows_page_tokens() {
    let (node, address) = start().await;
    node.entities.reply(|_, request| {
        let (key, next) = match request.page_token.as_str() {
            "" => ("a", "token"),
            "token" => ("b", ""),
            other => panic!("{other}"),
        };
        let entity = v1::Entity { key: key.to_owned(), version: 2, ..v1::Entity::default() };
        Ok(v1::ListEntitiesResponse {
            entities: vec![entity],
            block_height: 6,
            next_page_token: next.to_owned(),
        })
    });
    let client = connect(&[&address]).await;
    let mut pages = client.list_entities(VAULT, "", ListOptions::default()).unwrap();
    let mut keys = Vec::new();
    while let Some(page) = pages.next_page().await.unwrap() {
        assert_eq!(page.height, 6);
        keys.extend(page.items.into_iter().map(|entity| entity.key));
    }
    assert_eq!(keys, ["a", "b"]);
    assert_eq!(pages.next_page().await.unwrap(), None);
}

#[tokio::test]
async fn survey_omits_nodes_advertised_by_one_node() {
    let (first, one) = start().await;
    let (second, two) = start().await;
    let (liar, three) = start().await;
    let (_made_up, nowhere) = start().await;
    let members = vec![one.clone(), two.clone(), three.clone()];
    for node in [first, second] {
        *node.nodes_reported.lock() = members.clone();
    }
    *liar.nodes_reported.lock() = vec![three, nowhere];
    let client = Client::unconnected(config(&[&one])).unwrap();
    let replies = client.query_nodes(Duration::from_secs(20)).await;
    let requested: BTreeSet<String> = replies.into_iter().map(|reply| reply.address).collect();
    assert_eq!(requested, BTreeSet::from_iter(members));
}
