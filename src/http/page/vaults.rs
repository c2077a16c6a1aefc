//! Vault list and latest blocks for the web page.
//!
//! Only names, placement, heights, sizes and hashes are exposed, never keys or values.

use std::time::Duration;

use ledger_proto::v1;
use ledger_types::{NamespaceId, VaultRef};
use serde_json::{Value, json};
use tonic::Request;

use crate::api::Api;
use crate::context::NodeContext;
use crate::error::Failure;

const VAULTS_SHOWN: u32 = 100;
/// Timeout of the list request, which is forwarded if this node does not know all vaults.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a page of vaults in order, with the token of the next page, if any.
pub(super) async fn list(api: &Api, after: Option<Vec<u8>>) -> Result<Value, Failure> {
    let mut request = Request::new(v1::ListVaultsRequest {
        page_size: Some(VAULTS_SHOWN),
        page_token: after,
        ..v1::ListVaultsRequest::default()
    });
    request.set_timeout(LIST_TIMEOUT);
    let response = Box::pin(api.list_vaults(request)).await?.into_inner();
    let context = api.slot().get()?;
    let vaults = response.vaults.iter().map(|vault| vault_json(context, vault));
    Ok(json!({
        "vaults": vaults.collect::<Vec<Value>>(),
        "next": response.next_page_token.map(hex::encode),
    }))
}

fn vault_json(context: &NodeContext, vault: &v1::GetVaultResponse) -> Value {
    let namespace = vault.namespace_id.as_ref().map_or(0, |id| id.id.unsigned_abs());
    let number = vault.vault_id.as_ref().map_or(0, |id| id.id.unsigned_abs());
    let is_here = vault.retention_policy.is_some();
    json!({
        "name": name(context, VaultRef::new(namespace, number)),
        "namespace": namespace,
        "vault": number,
        "height": is_here.then_some(vault.height),
        "leader": vault.leader.as_ref().map(|node| &node.id),
        "nodes": vault.nodes.iter().map(|node| &node.id).collect::<Vec<&String>>(),
        "is_writable": vault.status() == v1::VaultStatus::Active,
    })
}

/// Returns the latest blocks of the local replicas, newest first.
pub(super) async fn newest_blocks(api: &Api) -> Result<Value, Failure> {
    let context = api.slot().get()?.clone();
    // Reading headers may block on disk I/O.
    let reading = tokio::task::spawn_blocking(move || {
        let blocks = context.recent_blocks.newest().into_iter().map(|block| {
            let header = context.reader.block_header(block.vault, block.height).ok();
            json!({
                "name": name(&context, block.vault),
                "vault": block.vault.to_string(),
                "height": block.height,
                "time_ms": block.timestamp_ns / 1_000_000,
                "transactions": header.map(|(header, _)| header.tx_count),
                "hash": block.block_hash.to_string(),
            })
        });
        blocks.collect::<Vec<Value>>()
    });
    let ended = |_| Failure::Internal("the task that reads the latest blocks failed");
    Ok(json!({ "blocks": reading.await.map_err(ended)? }))
}

/// Formats a vault as `acme/3`, or with the namespace ID if the name is not in the local metadata.
fn name(context: &NodeContext, vault: VaultRef) -> String {
    if vault == VaultRef::SYSTEM {
        return "_system".to_owned();
    }
    let NamespaceId(number) = vault.namespace;
    let namespace = context.directory.copy.namespace(vault.namespace);
    let namespace = namespace.map_or_else(|| number.to_string(), |entity| entity.name.clone());
    format!("{namespace}/{}", vault.vault)
}
