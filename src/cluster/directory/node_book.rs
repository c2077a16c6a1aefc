//! The address book for peer connections, and the lookup of unknown peers.
//!
//! Addresses and keys come from the genesis, the metadata, and what members have reported since. The genesis always
//! wins for an initial member's key, so that forged metadata cannot impersonate that node.
//!
//! A node that was offline may be led by one that joined meanwhile, and must be able to respond to it. It asks other
//! members about such a peer, and never trusts the peer's own claim about its address: anyone who can reach the port
//! could otherwise redirect this node.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_proof::system_entity::{NodeEntity, NodeState, SystemEntity as _};
use ledger_proto::internal::LookupNodeRequest;
use ledger_types::NodeId;
use rand::seq::SliceRandom as _;
use tokio::time::timeout;
use tracing::{debug, info};

use super::{MetadataCache, connect};
use crate::membership::{AddressBook, GenesisAddressBook, Membership, PeerRegistry};
use crate::transport::forwarding_proof::MemberPass;

/// Node addresses, keys and membership: from the cluster metadata, or from the genesis for nodes that are not in there.
/// Adds what was learned since: new addresses of members, and nodes that so far only other members know.
pub struct MetadataAddressBook {
    cache: Arc<MetadataCache>,
    founders: GenesisAddressBook,
    registry: Arc<PeerRegistry>,
}

impl MetadataAddressBook {
    /// Creates an address book that falls back from the cache to the initial members, and adds the registry's newer
    /// entries.
    pub fn new(
        cache: Arc<MetadataCache>,
        founders: GenesisAddressBook,
        registry: Arc<PeerRegistry>,
    ) -> MetadataAddressBook {
        MetadataAddressBook { cache, founders, registry }
    }

    /// The node's metadata, from the cache or from members that learned of the node first.
    fn entity(&self, node: NodeId) -> Option<Arc<NodeEntity>> {
        self.cache.copy.node(node).or_else(|| self.registry.unknown_peer(node))
    }
}

impl AddressBook for MetadataAddressBook {
    fn address(&self, node: NodeId) -> Option<String> {
        // The genesis counts only until the metadata has the node, perhaps as removed.
        let known = match self.entity(node) {
            Some(entity) if entity.state == NodeState::Removed => return None,
            Some(entity) => Some(entity.address.clone()),
            None => self.founders.address(node),
        };
        known.map(|known| self.registry.new_address(node).unwrap_or(known))
    }

    fn membership(&self, node: NodeId) -> Membership {
        let entity = self.entity(node);
        // A node's store and key never change, so for initial members the genesis overrides the cache.
        let store = match (self.founders.membership(node), &entity) {
            (Membership::Member(store), _) => store,
            (_, Some(entity)) => entity.store_id,
            (_, None) => return Membership::Unknown,
        };
        match entity.is_some_and(|entity| entity.state == NodeState::Removed) {
            true => Membership::Removed(store),
            false => Membership::Member(store),
        }
    }

    fn public_key(&self, node: NodeId) -> Option<[u8; 32]> {
        let founder = self.founders.public_key(node);
        founder.or_else(|| self.entity(node).map(|entity| entity.public_key))
    }
}

const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// Maximum number of members to ask about one unknown peer.
const ASKED_MAX: usize = 8;

/// Asks about unknown peers as they appear, one after the other, for as long as the node runs. `first_addresses` are
/// the members' addresses from before the metadata was read.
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
            for address in addresses.iter().take(ASKED_MAX) {
                match timeout(ANSWER_TIME_MAX, ask(address, node, &cache.pass)).await {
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

async fn ask(
    address: &str,
    node: NodeId,
    pass: &MemberPass,
) -> Result<Option<NodeEntity>, Box<dyn Error + Send + Sync>> {
    let mut client = connect(address, pass).await?;
    let answer = client.lookup_node(LookupNodeRequest { node_id: node.0 }).await?.into_inner();
    let Some(entry) = answer.entry.filter(|entry| !entry.deleted) else { return Ok(None) };
    let entity = NodeEntity::decode(&entry.value)?;
    Ok((entity.id == node).then_some(entity))
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{SystemEntity as _, node_key};
    use ledger_router::EntityChange;
    use ledger_types::{ClusterId, StoreId};

    use super::*;
    use crate::cluster::test_entities::node_entity;
    use crate::membership::{Founder, GenesisPromise};

    #[test]
    fn metadata_cannot_override_key_of_initial_member() {
        let founder = Founder {
            name: "a".to_owned(),
            store: StoreId([1; 16]),
            public_key: [1; 32],
            address: "a:1".to_owned(),
            zone: String::new(),
        };
        let genesis = GenesisPromise::new(ClusterId([1; 16]), "d".to_owned(), 1, vec![founder])
            .expect("valid");
        let cache = Arc::new(MetadataCache::new(false));
        let book = MetadataAddressBook::new(
            cache.clone(),
            GenesisAddressBook::new(&genesis),
            Arc::default(),
        );
        let identity = |node| (book.membership(NodeId(node)), book.public_key(NodeId(node)));
        let founder = (Membership::Member(StoreId([1; 16])), Some([1; 32]));
        assert_eq!((identity(1), identity(2)), (founder, (Membership::Unknown, None)));
        let entity = |node: u64, state| {
            let entity = NodeEntity { id: NodeId(node), state, ..node_entity(9) };
            EntityChange { key: node_key(entity.id), value: Some(entity.encode()) }
        };
        let nodes = [entity(1, NodeState::Active), entity(2, NodeState::Active)];
        cache.take_all(1, &nodes).expect("valid");
        let other = (Membership::Member(StoreId([9; 16])), Some([9; 32]));
        assert_eq!((identity(1), identity(2)), (founder, other));
        assert_eq!(book.address(NodeId(1)).as_deref(), Some("n9:1"), "nodes may move");
        cache.take_all(2, &[entity(1, NodeState::Removed)]).expect("valid");
        assert_eq!(book.membership(NodeId(1)), Membership::Removed(StoreId([1; 16])));
    }
}
