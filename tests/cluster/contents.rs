//! Vault contents as served by any node: batch reads at one height, expiry, sequenced writes, and blocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ledger_client::VerifiedOptions;
use ledger_proof::{BlockHeader, Transaction, VerifiedValue, hash, rfc9162, transaction};
use ledger_proto::convert::{block, ids};
use ledger_proto::v1::ReadConsistency::{Eventual, Linearizable};
use ledger_proto::v1::set_condition::Condition;
use ledger_types::{Digest, StateKey};
use tokio::task::JoinSet;

use super::harness::*;
use super::proofs::client;

const READS: usize = 40;
const BLOCK_WRITERS: usize = 60;

/// Checks that a batch read sees a single height. One writer keeps two keys equal, with one block per change, so each
/// height has one correct result.
async fn batch_reads_see_one_height(nodes: &[Node], vault: VaultRef) {
    let change = move |number: u64| {
        let value = number.to_string();
        write_request(vault, vec![set("left", value.as_bytes()), set("right", value.as_bytes())])
    };
    let first = nodes[0].send(change(0)).await.unwrap().block_height;
    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let (node, stopped, counted) = (nodes[1].clone(), stop.clone(), acknowledged.clone());
    let writer = tokio::spawn(async move {
        for number in 1.. {
            let height = node.send(change(number)).await.unwrap().block_height;
            assert_eq!(height, first + number, "one block for each change");
            counted.store(number, Ordering::SeqCst);
            if stopped.load(Ordering::SeqCst) {
                break;
            }
        }
    });
    let keys = ["right", "absent", "left", "right"].map(str::to_owned).to_vec();
    for round in 0..READS {
        for node in nodes {
            let wanted = if round % 2 == 0 { Eventual } else { Linearizable };
            let (keys, consistency) = (keys.clone(), wanted.into());
            let request = v1::BatchReadRequest { keys, consistency, ..about(vault) };
            let before = acknowledged.load(Ordering::SeqCst);
            let reply = node.reads().batch_read(request).await.unwrap().into_inner();
            // A replica may not have the first write yet, and then returns an earlier height.
            let number = reply.block_height.checked_sub(first);
            if wanted == Linearizable {
                assert!(number >= Some(before), "{number:?} after {before} was acknowledged");
            }
            let value = number.map(|number| number.to_string().into_bytes());
            let expected = keys_and_values(&[
                ("right", value.clone()),
                ("absent", None),
                ("left", value.clone()),
                ("right", value),
            ]);
            assert_eq!(reply.results, expected);
        }
    }
    stop.store(true, Ordering::SeqCst);
    writer.await.unwrap();
    assert!(acknowledged.load(Ordering::SeqCst) > 1, "nothing changed while it was read");
}

fn keys_and_values(pairs: &[(&str, Option<Vec<u8>>)]) -> Vec<v1::BatchReadResult> {
    let result = |(key, value): &(&str, Option<Vec<u8>>)| v1::BatchReadResult {
        key: (*key).to_owned(),
        found: value.is_some(),
        value: value.clone(),
    };
    pairs.iter().map(result).collect()
}

/// Expired entities count as absent everywhere, and are returned only on request.
async fn expired_entities_count_as_absent(node: &Node, client: &Client, place: (VaultRef, usize)) {
    let (vault, number) = place;
    let key = format!("ttl/{number}");
    // The cluster keeps expired entities for a minute.
    let expires_at = now_seconds() - 5;
    let height = node.write(vault, vec![set_until(&key, expires_at)]).await.block_height;
    let list = |include_expired| async move {
        let request = v1::ListEntitiesRequest {
            key_prefix: format!("ttl/{number}"),
            include_expired,
            consistency: Linearizable.into(),
            ..about(vault)
        };
        node.reads().list_entities(request).await.unwrap().into_inner().entities
    };
    assert_eq!(node.read(vault, &key).await.unwrap(), None);
    let keys = vec![key.clone()];
    let consistency = Linearizable.into();
    let request = v1::BatchReadRequest { keys, consistency, ..about(vault) };
    let reply = node.reads().batch_read(request).await.unwrap().into_inner();
    assert_eq!(reply.results, keys_and_values(&[(&key, None)]));
    assert_eq!(list(false).await, []);
    let (value, expires_at) = (b"1".to_vec(), Some(expires_at));
    let expired = v1::Entity { key: key.clone(), value, expires_at, version: height };
    assert_eq!(list(true).await, [expired]);
    let options = VerifiedOptions { min_height: height, ..VerifiedOptions::default() };
    let wanted = [StateKey::entity(&key)];
    let proved = client.verified_get(vault, &wanted, options).await.unwrap();
    assert!(matches!(proved.values(), [VerifiedValue::Expired { .. }]), "{:?}", proved.values());
    assert_eq!(proved.into_single_value(), None);

    let again = vec![set_if(&key, b"new", Some(Condition::NotExists(true)))];
    let success = node.write(vault, again).await;
    assert_eq!(success.operation_outcomes, [v1::OperationOutcome::Created as i32]);
    assert_eq!(node.read(vault, &key).await.unwrap().as_deref(), Some(&b"new"[..]));
    assert_eq!(list(false).await.len(), 1);
    let options = VerifiedOptions { min_height: success.block_height, ..options };
    let proved = client.verified_get(vault, &wanted, options).await.unwrap();
    assert_eq!(proved.into_single_value().as_deref(), Some(&b"new"[..]));
}

/// A batch of one set, deduplicated by a sequence number or by an idempotency key.
async fn batch(
    node: &Node,
    vault: VaultRef,
    client: &str,
    sequence: Option<u64>,
    value: &[u8],
) -> Result<v1::batch_write_response::Result, Status> {
    let key = if sequence.is_none() { rand::random::<[u8; 16]>().to_vec() } else { Vec::new() };
    let request = v1::BatchWriteRequest {
        client_id: client_id(client),
        idempotency_key: key,
        operations: vec![v1::BatchWriteOperation { operations: vec![set(client, value)] }],
        include_tx_proofs: false,
        sequence,
        ..about(vault)
    };
    Ok(node.writes().batch_write(request).await?.into_inner().result.unwrap())
}

/// Asserts that a client cannot switch between sequence numbers and idempotency keys.
fn assert_mixed<T>(reply: Result<T, Status>, contract: &str, last: u64) {
    let status = assert_rejected(reply, Code::FailedPrecondition, "SEQUENCE_CONTRACT_MIXED");
    let facts = facts_of(&status);
    assert_eq!((&*facts["contract"], &facts["last_sequence"]), (contract, &last.to_string()));
}

async fn sequenced_batches_commit_in_order(nodes: &[Node], vault: VaultRef) {
    use v1::batch_write_response::Result::{Error, Success};
    for (number, value) in [(1, b"1"), (2, b"2")] {
        let node = &nodes[number as usize];
        match batch(node, vault, "counts", Some(number), value).await.unwrap() {
            Success(success) => assert_eq!(success.assigned_sequence, number),
            Error(error) => panic!("{error:?}"),
        }
    }
    for node in nodes {
        for (number, code, next) in [
            (4, v1::WriteErrorCode::SequenceGap, Some(3)),
            (u64::MAX, v1::WriteErrorCode::SequenceGap, Some(3)),
            (2, v1::WriteErrorCode::AlreadyCommitted, None),
            (1, v1::WriteErrorCode::AlreadyCommitted, None),
        ] {
            match batch(node, vault, "counts", Some(number), b"refused").await.unwrap() {
                Error(error) => {
                    assert_eq!((error.code(), error.expected_sequence), (code, next), "{number}");
                }
                Success(success) => panic!("{number}: {success:?}"),
            }
        }
        assert_mixed(batch(node, vault, "counts", None, b"refused").await, "sequence", 2);
        let request = v1::GetClientStateRequest { client_id: client_id("counts"), ..about(vault) };
        let state = node.reads().get_client_state(request).await.unwrap().into_inner();
        assert_eq!(state.last_committed_sequence, 2, "rejected writes do not advance the sequence");
        assert_eq!(node.read(vault, "counts").await.unwrap().as_deref(), Some(&b"2"[..]));
    }
    let keyed = batch(&nodes[0], vault, "keyed", None, b"1").await.unwrap();
    assert!(matches!(keyed, Success(_)), "{keyed:?}");
    let mixed = batch(&nodes[1], vault, "keyed", Some(2), b"refused").await;
    assert_mixed(mixed, "idempotency_key", 1);
}

/// Concurrent writes with proofs, so that some blocks hold several transactions.
async fn proved_writes(nodes: &[Node], vault: VaultRef) -> Vec<v1::WriteSuccess> {
    let mut writers = JoinSet::new();
    for number in 0..BLOCK_WRITERS {
        let (node, key) = (nodes[number % nodes.len()].clone(), format!("block/{number}"));
        writers.spawn(async move {
            let operations = vec![set(&key, b"1"), grant("doc:1", "viewer", &key)];
            let mut request = write_request(vault, operations);
            request.include_tx_proof = true;
            node.send(request).await.unwrap()
        });
    }
    writers.join_all().await
}

/// Checks every block that a node returns, from genesis to the tip, and returns them.
async fn chain(node: &Node, vault: VaultRef, height: u64) -> Vec<(BlockHeader, Vec<Digest>)> {
    let tip = eventually("the node shows all blocks", || async {
        let tip = node.reads().get_tip(naming(vault)).await.map_err(|status| status.to_string())?;
        let tip = tip.into_inner();
        if tip.height >= height { Ok(tip) } else { Err(format!("{} of {height}", tip.height)) }
    })
    .await;
    assert_eq!(tip.height, height, "no further writes are expected");
    let mut blocks: Vec<(BlockHeader, Vec<Digest>)> = Vec::new();
    for height in 0..=height {
        let request = v1::GetBlockRequest { height, ..about(vault) };
        let reported = node.reads().get_block(request).await.unwrap().into_inner().block.unwrap();
        let wire_header = reported.header.unwrap();
        let header = BlockHeader::decode(&wire_header.canonical).unwrap();
        assert_eq!(
            block::header(&wire_header),
            Ok(header),
            "the decoded header fields match the canonical bytes"
        );
        assert_eq!((header.vault, header.height), (vault, height));
        let previous = blocks.last().map_or(Digest::ZERO, |(before, _)| before.block_hash());
        assert_eq!(header.previous_hash, previous, "height {height}");
        let leaves = reported.transactions.iter().map(|one| transaction::tx_leaf(&one.canonical));
        let leaves: Vec<Digest> = leaves.collect();
        assert_eq!(header.tx_root, transaction::tx_root(&leaves), "height {height}");
        assert_eq!(header.tx_count as usize, leaves.len());
        assert_eq!(leaves.is_empty(), height == 0, "only genesis has no transaction");
        for reported in &reported.transactions {
            let transaction: Transaction = block::transaction(reported).unwrap();
            assert_eq!(transaction.encode(), reported.canonical);
        }
        blocks.push((header, leaves));
    }
    let (last, _) = blocks.last().unwrap();
    assert_eq!(tip.block_hash, Some(last.block_hash().into()));
    assert_eq!(tip.state_root, Some(last.state_root.into()));
    let request = v1::GetBlockRequest { height: height + 1, ..about(vault) };
    assert_eq!(node.reads().get_block(request).await.unwrap().into_inner().block, None);
    blocks
}

async fn block_range(
    node: &Node,
    vault: VaultRef,
    start_height: u64,
    end_height: u64,
) -> Result<v1::GetBlockRangeResponse, Status> {
    let request = v1::GetBlockRangeRequest { start_height, end_height, ..about(vault) };
    Ok(node.reads().get_block_range(request).await?.into_inner())
}

/// Block ranges match single-block requests, are truncated at the response size limit, and have no gaps.
async fn block_ranges_match_single_blocks(nodes: &[Node], vault: VaultRef) {
    let large = vec![7; 1 << 20];
    for number in 0..10 {
        nodes[0].write(vault, vec![set(&format!("large/{number}"), &large)]).await;
    }
    let tip = nodes[0].write(vault, vec![set("small", b"1")]).await.block_height;
    for node in nodes {
        let range = block_range(node, vault, 0, tip - 11).await.unwrap();
        let expected = chain(node, vault, tip).await;
        assert!(range.current_tip <= tip && range.blocks.len() as u64 == tip - 10);
        for (reported, (header, _)) in range.blocks.iter().zip(&expected) {
            assert_eq!(block::header(reported.header.as_ref().unwrap()), Ok(*header));
        }
        let whole = block_range(node, vault, 0, u64::MAX).await.unwrap();
        assert_eq!(whole.current_tip, tip);
        assert!(
            (whole.blocks.len() as u64) < tip,
            "ten 1 MiB blocks exceed the response size limit"
        );
        // Not every node knows a block's proposer, so compare only the content.
        let held = |block: &v1::Block| {
            (block.header.as_ref().unwrap().canonical.clone(), block.transactions.clone())
        };
        let first = whole.blocks.iter().take(range.blocks.len());
        assert!(first.map(held).eq(range.blocks.iter().map(held)));
        let mut heights: Vec<u64> = Vec::new();
        while (heights.len() as u64) <= tip {
            let next = block_range(node, vault, heights.len() as u64, tip).await.unwrap();
            assert!(!next.blocks.is_empty(), "a range holds a block at least");
            heights.extend(
                next.blocks.iter().map(|reported| reported.header.as_ref().unwrap().height),
            );
        }
        assert_eq!(heights, (0..=tip).collect::<Vec<_>>());
        assert!(block_range(node, vault, tip + 1, tip + 5).await.unwrap().blocks.is_empty());
        assert_field(block_range(node, vault, 5, 4).await, "end_height");
    }
}

async fn transaction_proofs_match_blocks(nodes: &[Node], vault: VaultRef) {
    let written = proved_writes(nodes, vault).await;
    let height = written.iter().map(|success| success.block_height).max().unwrap();
    let expected = chain(&nodes[0], vault, height).await;
    let transactions: usize = expected.iter().map(|(_, leaves)| leaves.len()).sum();
    assert_eq!(transactions, written.len(), "each write is in one block");
    for node in &nodes[1..] {
        assert_eq!(chain(node, vault, height).await, expected);
    }
    for success in written {
        let reported = block::header(&success.block_header.unwrap()).unwrap();
        let (header, leaves) = &expected[success.block_height as usize];
        assert_eq!(reported, *header);
        let proof = success.tx_proof.unwrap();
        let (leaf, path) = block::path(&proof).unwrap();
        let index = leaves.iter().position(|other| *other == leaf).expect("a leaf of the block");
        let (index, count) = (index as u64, u64::from(header.tx_count));
        assert_eq!(rfc9162::verify_inclusion(&leaf, index, count, &path, &header.tx_root), Ok(()));
        // Folding the Merkle path with the returned left/right directions must also yield the root.
        let root = proof.siblings.iter().fold(leaf, |below, sibling| {
            let beside = ids::digest("hash", sibling.hash.as_ref()).unwrap();
            match sibling.direction() {
                v1::Direction::Left => hash::node(&beside, &below),
                v1::Direction::Right => hash::node(&below, &beside),
                v1::Direction::Unspecified => panic!("a sibling without a side"),
            }
        });
        assert_eq!(root, header.tx_root);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_serve_the_same_contents() {
    let cluster = Cluster::start(3).await;
    let vaults = cluster.vaults("contents", 4).await;
    let nodes = cluster.nodes();
    batch_reads_see_one_height(&nodes, vaults[0]).await;
    for (number, node) in nodes.iter().enumerate() {
        let directory = cluster.directory(&format!("client-{number}"));
        let client = client(vec![cluster.servers[number].address()], &directory).await;
        expired_entities_count_as_absent(node, &client, (vaults[1], number)).await;
    }
    sequenced_batches_commit_in_order(&nodes, vaults[2]).await;
    transaction_proofs_match_blocks(&nodes, vaults[3]).await;
    block_ranges_match_single_blocks(&nodes, vaults[3]).await;
    cluster.assert_ready().await;
}
