//! Lists of resources: without duplicates, at one height despite concurrent writes, and the same on every node.

use ledger_client::ListOptions;

use super::harness::*;

/// Number of relationships of the one large resource.
const SUBJECTS: usize = 3_000;
const RESOURCES: usize = 7;
const PAGE_ITEMS: u32 = 3;

fn list(vault: VaultRef, resource_type: &str) -> v1::ListResourcesRequest {
    let resource_type = resource_type.to_owned();
    v1::ListResourcesRequest { resource_type, ..about(vault) }
}

/// Reads each page from a different node than the previous one. Resources granted between pages must not appear.
async fn pages(nodes: &[Node], vault: VaultRef, first: usize) -> (Vec<String>, u64) {
    let (mut found, mut heights, mut page_token) = (Vec::new(), Vec::new(), String::new());
    for page in 0.. {
        let request = v1::ListResourcesRequest {
            limit: PAGE_ITEMS,
            page_token,
            consistency: v1::ReadConsistency::Linearizable.into(),
            ..list(vault, "doc")
        };
        let node = &nodes[(first + page) % nodes.len()];
        let reply = node.reads().list_resources(request).await.unwrap().into_inner();
        assert!(reply.resources.len() <= PAGE_ITEMS as usize);
        found.extend(reply.resources);
        heights.push(reply.block_height);
        if reply.next_page_token.is_empty() {
            break;
        }
        page_token = reply.next_page_token;
        let late = format!("doc:zz/{first}/{page}");
        node.write(vault, vec![grant(&late, "viewer", "user:late")]).await;
    }
    assert!(heights.len() > 2 && heights.iter().all(|height| *height == heights[0]), "{heights:?}");
    (found, heights[0])
}

async fn invalid_type_or_token_is_rejected(node: &Node, vault: VaultRef) {
    for text in ["", "doc:", "d\0c"] {
        let rejected = node.reads().list_resources(list(vault, text)).await;
        assert_rejected(rejected, Code::InvalidArgument, "INVALID_ARGUMENT");
    }
    let request = v1::ListResourcesRequest { limit: 1, ..list(vault, "doc") };
    let page_token = node.reads().list_resources(request).await.unwrap().into_inner();
    let page_token = page_token.next_page_token;
    let request = v1::ListResourcesRequest { page_token, ..list(vault, "folder") };
    let rejected = node.reads().list_resources(request).await;
    assert_rejected(rejected, Code::InvalidArgument, "INVALID_PAGE_TOKEN");
}

#[tokio::test(flavor = "multi_thread")]
async fn resource_list_has_no_duplicates_and_one_height() {
    let cluster = Cluster::start(3).await;
    let (nodes, vault) = (cluster.nodes(), cluster.vaults("resources", 1).await[0]);
    let subjects = (0..SUBJECTS).map(|number| format!("user:{number}"));
    nodes[0].write(vault, subjects.map(|user| grant("doc:3", "viewer", &user)).collect()).await;
    let mut names: Vec<String> = (0..RESOURCES).map(|number| format!("doc:{number}")).collect();
    let grants = names
        .iter()
        .flat_map(|name| ["viewer", "editor"].map(|relation| grant(name, relation, "user:ann")));
    let others = [grant("docs:1", "viewer", "user:ann"), grant("folder:1", "parent", "doc:9")];
    nodes[0].write(vault, grants.chain(others).collect()).await;

    let mut begun = Vec::new();
    for first in 0..nodes.len() {
        let (listed, height) = pages(&nodes, vault, first).await;
        assert_eq!(listed, names);
        begun.push((listed, height));
        // Resources granted between the pages are in the next list.
        let late = (0..).take_while(|page| page * 3 + 3 < names.len());
        names.extend(late.map(|page| format!("doc:zz/{first}/{page}")).collect::<Vec<_>>());
    }
    cluster.level(&[vault]).await;
    for node in &nodes {
        let reply = node.reads().list_resources(list(vault, "doc")).await.unwrap().into_inner();
        assert_eq!((reply.resources, reply.next_page_token), (names.clone(), String::new()));
        for (listed, height) in &begun {
            let at_height = Some(*height);
            let request = v1::ListResourcesRequest { at_height, ..list(vault, "doc") };
            let reply = node.reads().list_resources(request).await.unwrap().into_inner();
            assert_eq!((&reply.resources, reply.block_height), (listed, *height));
        }
        invalid_type_or_token_is_rejected(node, vault).await;
    }
    let options = ListOptions { page_items: 2, ..ListOptions::default() };
    let mut reported = cluster.client().await.list_resources(vault, "doc", options).unwrap();
    let mut listed = Vec::new();
    while let Some(page) = reported.next_page().await.unwrap() {
        listed.extend(page.items);
    }
    assert_eq!(listed, names);
}
