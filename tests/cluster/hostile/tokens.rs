//! Page tokens and cursors are rejected after any modification.

use ledger_proto::v1::verified_list_request::List;

use super::super::harness::*;
use super::panics;

const LISTS: [&str; 8] = [
    "ListEntities",
    "ListRelationships",
    "ListResources",
    "VerifiedList",
    "ExportBulk",
    "ListNamespaces",
    "ListVaults",
    "GetStatus",
];

/// True if the list's tokens are text on the wire; the others are bytes.
fn is_text(list: &str) -> bool {
    !["ListNamespaces", "ListVaults"].contains(&list)
}

/// Requests the page for a token, empty for the first page; returns the next token.
async fn page(node: &Node, vault: VaultRef, of: &str, token: &[u8]) -> Result<Vec<u8>, Status> {
    let (limit, text) = (1, || String::from_utf8(token.to_vec()).unwrap());
    match of {
        "ListEntities" => {
            let request = v1::ListEntitiesRequest { limit, page_token: text(), ..about(vault) };
            let page = node.reads().list_entities(request).await?.into_inner();
            Ok(page.next_page_token.into())
        }
        "ListRelationships" => {
            let request =
                v1::ListRelationshipsRequest { limit, page_token: text(), ..about(vault) };
            let page = node.reads().list_relationships(request).await?.into_inner();
            Ok(page.next_page_token.into())
        }
        "ListResources" => {
            let request = v1::ListResourcesRequest {
                limit,
                page_token: text(),
                resource_type: "document".to_owned(),
                ..about(vault)
            };
            let page = node.reads().list_resources(request).await?.into_inner();
            Ok(page.next_page_token.into())
        }
        "VerifiedList" => {
            let request = v1::VerifiedListRequest {
                limit,
                page_token: text(),
                list: Some(List::EntityPrefix(String::new())),
                ..about(vault)
            };
            let page = node.ledger().verified_list(request).await?.into_inner();
            Ok(page.next_page_token.into())
        }
        "ExportBulk" => {
            let request = v1::ExportBulkRequest { cursor: text(), ..about(vault) };
            let mut chunks = node.ledger().export_bulk(request).await?.into_inner();
            Ok(chunks.message().await?.unwrap().cursor.into())
        }
        _ => metadata_list_page(node, of, token).await,
    }
}

async fn metadata_list_page(node: &Node, of: &str, token: &[u8]) -> Result<Vec<u8>, Status> {
    let page_token = (!token.is_empty()).then(|| token.to_vec());
    match of {
        "ListNamespaces" => {
            let request =
                v1::ListNamespacesRequest { page_token, page_size: 1, include_deleted: false };
            let page = node.admin().list_namespaces(request).await?.into_inner();
            Ok(page.next_page_token.unwrap_or_default())
        }
        "ListVaults" => {
            let request =
                v1::ListVaultsRequest { page_token, page_size: Some(1), ..Default::default() };
            let page = node.admin().list_vaults(request).await?.into_inner();
            Ok(page.next_page_token.unwrap_or_default())
        }
        _ => {
            let page_token = page_token.map(|token| String::from_utf8(token).unwrap());
            let request = v1::GetStatusRequest { page_size: Some(1), page_token };
            let page = node.ledger().get_status(request).await?.into_inner();
            Ok(page.next_page_token.into())
        }
    }
}

/// Returns corruptions of a token: each byte changed in two ways, each truncation, and appended bytes.
fn corrupt(token: &[u8], is_text: bool) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for at in 0..token.len() {
        let other = if token[at] == b'A' { b'B' } else { b'A' };
        let changes = if is_text { [other, b'!'] } else { [token[at] ^ 1, token[at] ^ 0x80] };
        for byte in changes {
            let mut changed = token.to_vec();
            changed[at] = byte;
            all.push(changed);
        }
        if at > 0 {
            all.push(token[..at].to_vec());
        }
    }
    for more in [&b"A"[..], b"AA", b"AAAA", b"="] {
        all.push([token, more].concat());
    }
    all.push([token, token].concat());
    all
}

async fn is_rejected(node: &Node, vault: VaultRef, of: &str, token: &[u8]) {
    let status = page(node, vault, of, token).await.expect_err("the token was accepted");
    let expected = (Code::InvalidArgument, "INVALID_PAGE_TOKEN".to_owned());
    assert_eq!(why(&status), expected, "{of:?} of vault {vault}, {token:?}: {status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn page_token_is_rejected_after_any_modification() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("tokens", 3).await[0];
    cluster.vaults("more", 1).await;
    let node = cluster.node(0);
    let operations = (0..3)
        .flat_map(|number| {
            let resource = format!("document:{number}");
            [set(&format!("key/{number}"), b"1"), grant(&resource, "viewer", "user:1")]
        })
        .collect();
    node.write(vault, operations).await;
    let mut tokens = Vec::new();
    for of in LISTS {
        let token = page(&node, vault, of, b"").await.unwrap();
        assert!(!token.is_empty(), "{of:?} has one page only");
        page(&node, vault, of, &token).await.unwrap();
        for changed in corrupt(&token, is_text(of)) {
            is_rejected(&node, vault, of, &changed).await;
        }
        tokens.push((of, token));
    }
    // Tokens are also rejected by other lists, and by the same list of another vault.
    let other = cluster.vaults("other", 1).await[0];
    for (given_by, token) in &tokens {
        for of in LISTS.into_iter().filter(|of| is_text(of) == is_text(given_by)) {
            if of != *given_by {
                is_rejected(&node, vault, of, token).await;
            } else if !matches!(of, "ListNamespaces" | "ListVaults" | "GetStatus") {
                is_rejected(&node, other, of, token).await;
            }
        }
    }
    assert_eq!(panics(&cluster), [""; 0]);
    cluster.assert_ready().await;
}
