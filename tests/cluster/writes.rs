//! Writing and reading through any node.

use std::collections::BTreeSet;

use ledger_proto::v1::set_condition::Condition;
use ledger_proto::v1::write_service_client::WriteServiceClient;
use tokio::task::JoinSet;
use tonic_types::StatusExt as _;

use super::harness::*;

const VAULTS: usize = 6;
const ROUNDS: usize = 20;

/// Each acknowledged write is immediately visible through every node, whichever node accepted it.
async fn writes_are_visible_on_all_nodes(nodes: &[Node], vaults: &[VaultRef]) {
    let mut writers = JoinSet::new();
    for (number, &vault) in vaults.iter().enumerate() {
        let nodes = nodes.to_vec();
        writers.spawn(async move {
            let mut height = 0;
            for round in 0..ROUNDS {
                let value = format!("{round}").into_bytes();
                let through = &nodes[(number + round) % nodes.len()];
                let written = through.put(vault, "shared", &value).await.unwrap();
                assert!(written > height, "heights of one vault rise: {written} after {height}");
                height = written;
                for node in &nodes {
                    let read = node.read(vault, "shared").await.unwrap();
                    assert_eq!(read.as_deref(), Some(&value[..]), "vault {vault}, round {round}");
                }
            }
        });
    }
    while let Some(done) = writers.join_next().await {
        done.unwrap();
    }
}

async fn conditions_see_the_state(node: &Node, vault: VaultRef) {
    let write = async |operation| node.write(vault, vec![operation]).await;
    let created = write(set_if("c", b"1", Some(Condition::NotExists(true)))).await;
    assert_eq!(created.operation_outcomes, [v1::OperationOutcome::Created as i32]);
    let height = created.block_height;
    let updated = write(set_if("c", b"2", Some(Condition::Version(height)))).await;
    assert_eq!(updated.operation_outcomes, [v1::OperationOutcome::Updated as i32]);
    write(set_if("c", b"3", Some(Condition::ValueEquals(b"2".to_vec())))).await;
    write(set_if("c", b"4", Some(Condition::MustExists(true)))).await;
    let stale = write_request(vault, vec![set_if("c", b"5", Some(Condition::Version(height)))]);
    let stale = node.rejection(stale).await;
    assert_eq!(stale.code(), v1::WriteErrorCode::VersionMismatch);
    assert_eq!((stale.key.as_str(), stale.current_value.as_deref()), ("c", Some(&b"4"[..])));
}

/// The operations of a batch are all executed, in one block, or none.
async fn batches_are_atomic(node: &Node, vault: VaultRef) {
    let batch = |parts: Vec<Vec<v1::Operation>>| v1::BatchWriteRequest {
        client_id: client_id("batches"),
        idempotency_key: rand::random::<[u8; 16]>().to_vec(),
        operations: parts
            .into_iter()
            .map(|part| v1::BatchWriteOperation { operations: part })
            .collect(),
        include_tx_proofs: true,
        sequence: None,
        ..about(vault)
    };
    let parts = vec![
        vec![set("b/1", b"x"), grant("doc:1", "viewer", "user:a")],
        vec![grant("doc:1", "viewer", "user:a")],
    ];
    let reply = node.writes().batch_write(batch(parts)).await.unwrap().into_inner();
    let Some(v1::batch_write_response::Result::Success(success)) = reply.result else {
        panic!("{reply:?}")
    };
    let outcomes: Vec<v1::OperationOutcome> = success.operation_outcomes().collect();
    use v1::OperationOutcome::{AlreadyExists, Created};
    assert_eq!(outcomes, [Created, Created, AlreadyExists]);
    let header = success.block_header.expect("asked for");
    assert_eq!(header.height, success.block_height);
    assert_eq!(header.canonical.len(), 200);

    let parts =
        vec![vec![set("b/2", b"x")], vec![set_if("b/1", b"y", Some(Condition::NotExists(true)))]];
    let reply = node.writes().batch_write(batch(parts)).await.unwrap().into_inner();
    let Some(v1::batch_write_response::Result::Error(error)) = reply.result else {
        panic!("{reply:?}")
    };
    assert_eq!((error.code(), error.key.as_str()), (v1::WriteErrorCode::KeyExists, "b/1"));
    assert_eq!(node.read(vault, "b/2").await.unwrap(), None);
}

/// The pages of a list are complete, on every node, at one height.
async fn lists_are_complete(nodes: &[Node], vault: VaultRef) {
    let keys: BTreeSet<String> = (0..250).map(|number| format!("list/{number:04}")).collect();
    let operations = keys.iter().map(|key| set(key, key.as_bytes())).collect();
    nodes[0].write(vault, operations).await;
    for node in nodes {
        let mut request = v1::ListEntitiesRequest {
            key_prefix: "list/".to_owned(),
            limit: 60,
            consistency: v1::ReadConsistency::Linearizable.into(),
            ..about(vault)
        };
        let mut seen = Vec::new();
        let mut heights = BTreeSet::new();
        loop {
            let page = node.reads().list_entities(request.clone()).await.unwrap().into_inner();
            assert!(page.entities.len() <= 60);
            heights.insert(page.block_height);
            seen.extend(page.entities.into_iter().map(|entity| entity.key));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
            // Writes between two pages belong to a later height.
            let between = format!("list/{}x", seen.last().unwrap());
            node.put(vault, &between, b"").await.unwrap();
        }
        assert!(seen.iter().eq(keys.iter()), "{} of {} keys", seen.len(), keys.len());
        assert_eq!(heights.len(), 1, "one list, one height");

        let rest = v1::ListEntitiesRequest {
            key_prefix: "list/list".to_owned(),
            consistency: v1::ReadConsistency::Linearizable.into(),
            ..about(vault)
        };
        let rest = node.reads().list_entities(rest).await.unwrap().into_inner().entities;
        assert!(!rest.is_empty(), "keys were written between pages");
        let deletes = rest.iter().map(|entity| delete(&entity.key)).collect();
        node.write(vault, deletes).await;
    }
}

/// A watch from a past height returns every block once and continues with new ones.
async fn watches_miss_nothing(nodes: &[Node], vault: VaultRef) {
    let tip = nodes[0].reads().get_tip(naming(vault)).await.unwrap().into_inner().height;
    let mut streams = Vec::new();
    for node in nodes {
        let request = v1::WatchBlocksRequest { start_height: 1, ..about(vault) };
        streams.push(node.reads().watch_blocks(request).await.unwrap().into_inner());
    }
    for number in 0..10 {
        nodes[number % nodes.len()].put(vault, "watched", &[number as u8]).await.unwrap();
    }
    for stream in &mut streams {
        for height in 1..=tip + 10 {
            let announced = stream.message().await.unwrap().expect("the stream ended early");
            assert_eq!(announced.height, height);
        }
    }
}

/// A request marked as forwarded is served by the leader. Other nodes reject it and name the leader.
async fn nothing_is_forwarded_twice(cluster: &Cluster, vault: VaultRef) {
    let mut led_by = BTreeSet::new();
    let mut hints = BTreeSet::new();
    for (server, replica) in cluster.servers.iter().zip(cluster.replicas()) {
        let mut writes = WriteServiceClient::new(replica.channel());
        match writes.write(write_request(vault, vec![set("forwarded", b"1")])).await {
            Ok(reply) => {
                let leader = reply.metadata().get("ledger-leader").expect("the leader is named");
                assert_eq!(leader.to_str().unwrap(), server.address());
                led_by.insert(server.address());
            }
            Err(status) => {
                assert_why(&status, Code::Unavailable, "NOT_LEADER");
                let facts = facts_of(&status);
                hints.insert(facts["leader_address"].clone());
                assert!(status.get_details_retry_info().is_some());
            }
        }
    }
    assert_eq!(led_by.len(), 1, "one node leads vault {vault}: {led_by:?}");
    assert_eq!(hints, led_by, "the others point at it");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_through_any_node_are_visible_on_all() {
    let cluster = Cluster::start(3).await;
    let vaults = cluster.vaults("writes", VAULTS).await;
    let nodes = cluster.nodes();
    writes_are_visible_on_all_nodes(&nodes, &vaults).await;
    for (number, node) in nodes.iter().enumerate() {
        conditions_see_the_state(node, vaults[number]).await;
        batches_are_atomic(node, vaults[number]).await;
    }
    lists_are_complete(&nodes, vaults[3]).await;
    watches_miss_nothing(&nodes, vaults[4]).await;
    nothing_is_forwarded_twice(&cluster, vaults[5]).await;
    cluster.assert_ready().await;
}

/// The same request sent twice, even through another node, is one transaction.
#[tokio::test(flavor = "multi_thread")]
async fn write_retry_is_deduplicated() {
    let cluster = Cluster::start(3).await;
    let vault = cluster.vaults("retries", 1).await[0];
    let nodes = cluster.nodes();
    let request = write_request(vault, vec![set("once", b"1")]);
    let first = nodes[0].send(request.clone()).await.unwrap();
    for node in &nodes {
        let again = node.send(request.clone()).await.unwrap();
        assert_eq!(again.tx_id, first.tx_id);
        assert_eq!(again.block_height, first.block_height);
        assert_eq!(again.assigned_sequence, first.assigned_sequence);
    }
    let mut counted = sequenced_write(vault, "counts", 1, set("counted", b"1"));
    nodes[1].send(counted.clone()).await.unwrap();
    let repeated = nodes[2].rejection(counted.clone()).await;
    assert_eq!(repeated.code(), v1::WriteErrorCode::AlreadyCommitted);
    counted.sequence = Some(3);
    let gap = nodes[0].rejection(counted).await;
    assert_eq!(gap.code(), v1::WriteErrorCode::SequenceGap);
    assert_eq!(gap.expected_sequence, Some(2));
}
