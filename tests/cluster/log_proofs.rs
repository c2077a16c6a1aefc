//! Receipts, checkpoints and reads of earlier heights on real servers, through every node.

use ledger_client::{SavedProof, SavedProofError, VerifiedProof};
use ledger_proof::{TimeRule, TransactionChoice};
use ledger_proto::convert::block;
use ledger_types::Operation;

use super::harness::*;
use super::proofs::{client, set};

/// Reads one key at a height, with all headers up to it.
async fn read_at(node: &Node, vault: VaultRef, at_height: u64) -> v1::HistoricalReadResponse {
    let request = v1::HistoricalReadRequest {
        key: "k".to_owned(),
        at_height,
        include_proof: true,
        include_chain_proof: true,
        trusted_height: None,
        ..about(vault)
    };
    node.reads().historical_read(request).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn receipts_verify_through_every_node() {
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults("receipts", 1).await[0];
    let state_dir = cluster.directory("remembers");
    let everyone = client(cluster.addresses(), &state_dir).await;
    let mut written = Vec::new();
    for round in 0..3 {
        let operations = vec![set("k", format!("{round}").as_bytes()), set("other", b"")];
        written.push(everyone.write(vault, operations).await.unwrap());
    }
    for (number, server) in cluster.servers.iter().enumerate() {
        let newcomer_dir = cluster.directory(&format!("newcomer-{number}"));
        let newcomer = client(vec![server.address()], &newcomer_dir).await;
        for (round, receipt) in written.iter().enumerate() {
            let by_id = TransactionChoice::Id(receipt.tx_id);
            let proved = newcomer.receipt(vault, receipt.height, by_id).await.unwrap();
            let transaction = &proved.proved.transaction;
            assert_eq!(transaction.tx_id, receipt.tx_id);
            assert_eq!(proved.proved.block.header.height, receipt.height);
            let Some(ledger_proof::AppliedOperation::State { operation, .. }) =
                transaction.operations.first()
            else {
                panic!("{transaction:?}")
            };
            let Operation::SetEntity { value, .. } = operation else { panic!("{operation:?}") };
            assert_eq!(value, format!("{round}").as_bytes());
            let by_index = TransactionChoice::Index(proved.index());
            let same = newcomer.receipt(vault, receipt.height, by_index).await.unwrap();
            assert_eq!(same.proved.transaction, *transaction);
        }
    }
    let last = &written[2];
    let by_id = TransactionChoice::Id(last.tx_id);
    let saved = everyone.receipt(vault, last.height, by_id).await.unwrap().saved_proof().encode();
    let bundle = everyone.trust_bundle().await.unwrap();
    let check = |bytes: &[u8]| -> Result<VerifiedProof, SavedProofError> {
        SavedProof::decode(bytes)?.verify(&bundle, TimeRule::Any)
    };
    assert!(matches!(check(&saved), Ok(VerifiedProof::Transaction(_))));
    // The transactions of `_system` have receipts as well.
    let first = TransactionChoice::Index(0);
    everyone.receipt(VaultRef::SYSTEM, 1, first).await.unwrap();

    // A checkpoint from before a crash of all nodes is extended by a later one.
    let before = everyone.extend_checkpoint(vault).await.unwrap();
    assert_eq!(before.checkpoint.size, last.height + 1);
    cluster.kill_all();
    cluster.resume_all().await;
    let later = client(cluster.addresses(), &state_dir).await;
    later.write(vault, vec![set("k", b"after")]).await.unwrap();
    let after = later.extend_checkpoint(vault).await.unwrap();
    assert_eq!(after.extended_from, Some(before.checkpoint.size));
    assert_eq!(after.checkpoint.size, before.checkpoint.size + 1);
    later.compare_checkpoints(&before.checkpoint, &after.checkpoint).await.unwrap();
    later.receipt(vault, last.height, by_id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn historical_reads_return_header_chain_at_every_height() {
    let cluster = Cluster::start(3).await;
    let vault = cluster.vaults("heights", 1).await[0];
    let node = cluster.node(0);
    let mut heights = Vec::new();
    for round in 0..4u8 {
        heights.push(node.put(vault, "k", &[round]).await.unwrap());
    }
    for node in cluster.nodes() {
        for (round, &height) in heights.iter().enumerate() {
            let reply = read_at(&node, vault, height).await;
            assert_eq!(reply.value.as_deref(), Some(&[round as u8][..]));
            assert_eq!((reply.block_height, reply.merkle_proof), (height, None));
            let header = block::header(&reply.block_header.unwrap()).unwrap();
            assert_eq!((header.vault, header.height), (vault, height));
            let chain = reply.chain_proof.unwrap().headers;
            let chain: Vec<_> = chain.iter().map(|wire| block::header(wire).unwrap()).collect();
            assert_eq!(chain.len() as u64, height);
            assert_eq!(chain.last(), Some(&header));
            for pair in chain.windows(2) {
                assert_eq!(pair[1].previous_hash, pair[0].block_hash());
            }
        }
        let request = v1::VerifiedReadRequest {
            key: "k".to_owned(),
            at_height: None,
            include_chain_proof: true,
            trusted_height: Some(heights[1]),
            ..about(vault)
        };
        let reply = node.reads().verified_read(request.clone()).await.unwrap().into_inner();
        let newest = reply.block_height;
        assert!(newest >= heights[1]);
        assert_eq!(reply.chain_proof.unwrap().headers.len() as u64, newest - heights[1]);
        let at_height = Some(heights[2]);
        let past = v1::VerifiedReadRequest { at_height, ..request };
        let reply = node.reads().verified_read(past).await.unwrap().into_inner();
        assert_eq!((reply.value, reply.block_height), (Some(vec![2]), heights[2]));
        assert_eq!(block::header(&reply.block_header.unwrap()).unwrap().height, heights[2]);
    }
}
