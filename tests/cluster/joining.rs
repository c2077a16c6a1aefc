//! A node that joins a running cluster.

use super::harness::*;
use super::moving::wait_known;

/// Checks every public call on a node without replicas.
async fn assert_serves_without_replicas(node: &Node, cluster: &Cluster) {
    let vault = cluster.vaults("before", 1).await[0];
    cluster.node(0).put(vault, "elsewhere", b"1").await.unwrap();
    let read =
        eventually("the metadata reaches the new node", || node.read(vault, "elsewhere")).await;
    assert_eq!(read.as_deref(), Some(&b"1"[..]));
    let height = node.put(vault, "through-it", b"2").await.unwrap();
    for other in cluster.nodes() {
        let read = other.read(vault, "through-it").await.unwrap();
        assert_eq!(read.as_deref(), Some(&b"2"[..]));
    }
    let list = v1::ListEntitiesRequest {
        consistency: v1::ReadConsistency::Eventual.into(),
        ..about(vault)
    };
    eventually("a replica that is asked has applied both writes", || async {
        let page = node.reads().list_entities(list.clone()).await.map_err(|s| s.to_string())?;
        let entities = page.into_inner().entities;
        if entities.len() == 2 { Ok(()) } else { Err(format!("{entities:?}")) }
    })
    .await;
    let watch = v1::WatchBlocksRequest { start_height: 1, ..about(vault) };
    let mut stream = node.reads().watch_blocks(watch).await.unwrap().into_inner();
    for expected in 1..=height {
        assert_eq!(stream.message().await.unwrap().unwrap().height, expected);
    }
    let made = v1::CreateNamespaceRequest { name: "made-there".to_owned(), shard_id: None };
    let made = node.admin().create_namespace(made).await.unwrap().into_inner();
    let lookup = v1::get_namespace_request::Lookup::Name("made-there".to_owned());
    let lookup = v1::GetNamespaceRequest { lookup: Some(lookup) };
    let found = cluster.node(1).admin().get_namespace(lookup).await.unwrap().into_inner();
    assert_eq!(found.namespace_id, made.namespace_id);
    let proved = v1::VerifiedGetRequest { keys: entity_keys(["through-it"]), ..about(vault) };
    assert!(!node.ledger().verified_get(proved).await.unwrap().into_inner().package.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn joined_node_serves_without_replicas() {
    let mut cluster = Cluster::start(3).await;
    cluster.add("fourth", &[]).await;
    let node = cluster.node(3);
    let status = node.status().await.unwrap().node.unwrap();
    let home = cluster.node(0).status().await.unwrap().node.unwrap();
    assert_eq!(status.cluster_id, home.cluster_id);
    assert_eq!((status.node_id, status.name.as_str()), (4, "fourth"));
    wait_known(&cluster).await;
    assert_serves_without_replicas(&node, &cluster).await;

    // The node keeps its identity across a restart, and the cluster works while it is down.
    let vault = cluster.vaults("after", 1).await[0];
    cluster.servers[3].kill();
    cluster.node(0).put(vault, "meanwhile", b"1").await.unwrap();
    cluster.resume(3).await;
    let again = cluster.node(3);
    let status = again.status().await.unwrap().node.unwrap();
    assert_eq!((status.node_id, status.store_id.is_empty()), (4, false));
    again.put_with_retry(vault, "after", b"2").await;
    assert_eq!(again.read(vault, "meanwhile").await.unwrap().as_deref(), Some(&b"1"[..]));
    cluster.assert_ready().await;
}
