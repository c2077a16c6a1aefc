//! Asserts that replicas have identical contents.

use std::collections::BTreeMap;

use ledger_client::Tip;
use ledger_demo::replicas::{Replica, wait_converged};
use ledger_proto::v1::read_service_client::ReadServiceClient;

use super::harness::*;

/// Number of headers compared one by one at each end of a chain; the tip's hash covers those between.
const HEADERS_COMPARED: u64 = 100;

/// Everything that replicas must agree on, for one vault at one height on one node.
#[derive(PartialEq, Debug)]
struct VaultContent {
    headers: Vec<Vec<u8>>,
    entities: Vec<v1::Entity>,
    relationships: Vec<v1::Relationship>,
}

async fn held(replica: &Replica, vault: VaultRef, tip: Tip) -> VaultContent {
    let mut reads = ReadServiceClient::new(replica.channel());
    let mut headers = Vec::new();
    let last = tip.height.saturating_sub(HEADERS_COMPARED).max(HEADERS_COMPARED);
    for height in (0..=tip.height.min(HEADERS_COMPARED)).chain(last + 1..=tip.height) {
        let request = v1::GetBlockRequest { height, ..about(vault) };
        let reply = reads.get_block(request).await.unwrap_or_else(|s| panic!("{replica}: {s}"));
        let block = reply.into_inner().block.unwrap_or_else(|| panic!("{replica} lacks {height}"));
        headers.push(block.header.unwrap().canonical);
    }
    VaultContent {
        headers,
        entities: replica.entities(vault, "").await.unwrap(),
        relationships: replica.relationships(vault).await.unwrap(),
    }
}

/// Waits until no node is behind and asserts that all have the same blocks, entities and relationships.
pub(crate) async fn assert_alike(cluster: &Cluster, vaults: &[VaultRef]) {
    let replicas = cluster.replicas();
    // Equal state roots: state from a snapshot hashes to the same as state from the log.
    let tips = wait_converged(&replicas, vaults, WAIT_MAX).await.unwrap();
    assert_same_contents(&replicas, &tips).await;
}

/// Asserts that all replicas have the same content in every vault. The vaults were written to and have these tips.
pub(crate) async fn assert_same_contents(replicas: &[Replica], tips: &BTreeMap<VaultRef, Tip>) {
    for (&vault, &tip) in tips {
        assert!(tip.height > 0, "vault {vault} was written to");
        let expected = held(&replicas[0], vault, tip).await;
        for replica in &replicas[1..] {
            let found = held(replica, vault, tip).await;
            assert_eq!(found.headers, expected.headers, "headers of {vault} at {replica}");
            assert!(found == expected, "contents of vault {vault} differ on {replica}");
        }
    }
}
