//! Lookup of peers that are not in the local metadata yet.
//!
//! A node that was offline may be led by one that joined meanwhile, and must be able to respond to it. It asks other
//! members about such a peer, and never trusts the peer's own claim about its address: anyone who can reach the port
//! could otherwise redirect this node.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_proof::system_entity::{NodeEntity, SystemEntity as _};
use ledger_proto::internal::LookupNodeRequest;
use ledger_types::NodeId;
use rand::seq::SliceRandom as _;
use tokio::time::timeout;
use tracing::{debug, info};

use super::{MetadataCache, connect};
use crate::membership::PeerRegistry;
use crate::transport::forwarding_proof::MemberPass;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of members to query about one unknown peer.
const REQUESTED_MAX: usize = 8;

/// Looks up unknown peers on other members, one at a time, for as long as the node runs. `first_addresses` are the
/// members' addresses from before the metadata was read.
pub async fn resolve_unknown_peers(
    cache: Arc<MetadataCache>,
    registry: Arc<PeerRegistry>,
    own: NodeId,
    first_addresses: Vec<String>,
) {
    loop {
        registry.wait_for_unknown_peer().await;
        while let Some(node) = registry.next_to_look_up(Instant::now()) {
            let known = cache.addresses(own).into_iter().map(|(_, address)| address);
            let mut addresses: Vec<String> = known.chain(first_addresses.clone()).collect();
            addresses.shuffle(&mut rand::rng());
            for address in addresses.iter().take(REQUESTED_MAX) {
                match timeout(RESPONSE_TIMEOUT, query(address, node, &cache.pass)).await {
                    Ok(Ok(Some(entity))) => {
                        info!(node = node.0, address = entity.address, "discovered new node");
                        registry.learn(entity);
                        break;
                    }
                    Ok(Ok(None)) => {}
                    Ok(Err(error)) => {
                        debug!(address, %error, "failed to look up unknown node on peer")
                    }
                    Err(_) => debug!(address, "lookup of unknown node timed out"),
                }
            }
        }
    }
}

async fn query(
    address: &str,
    node: NodeId,
    pass: &MemberPass,
) -> Result<Option<NodeEntity>, Box<dyn Error + Send + Sync>> {
    let mut client = connect(address, pass).await?;
    let response = client.lookup_node(LookupNodeRequest { node_id: node.0 }).await?.into_inner();
    let Some(entry) = response.entry.filter(|entry| !entry.deleted) else { return Ok(None) };
    let entity = NodeEntity::decode(&entry.value)?;
    Ok((entity.id == node).then_some(entity))
}
