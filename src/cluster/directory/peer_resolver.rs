//! Resolves node IDs to addresses and keys, for peer connections.
//!
//! Addresses and keys come from the genesis, the metadata, and what members have reported since. The genesis always
//! wins for an initial member's key, so that forged metadata cannot impersonate that node.

use std::sync::Arc;

use ledger_proof::system_entity::{NodeEntity, NodeState};
use ledger_types::NodeId;

use super::MetadataCache;
use crate::membership::{GenesisResolver, Membership, PeerRegistry, PeerResolver};

/// Resolves node addresses, keys and membership from the cluster metadata, with the genesis as a fallback. Also uses
/// the peer registry, which has newer addresses and nodes that are not in the cache yet.
pub struct MetadataResolver {
    cache: Arc<MetadataCache>,
    initial_members: GenesisResolver,
    registry: Arc<PeerRegistry>,
}

impl MetadataResolver {
    /// Creates a resolver that falls back from the cache to the initial members, and adds the registry's newer
    /// entries.
    pub fn new(
        cache: Arc<MetadataCache>,
        initial_members: GenesisResolver,
        registry: Arc<PeerRegistry>,
    ) -> MetadataResolver {
        MetadataResolver { cache, initial_members, registry }
    }

    /// The node's metadata, from the cache or from members that learned of the node first.
    fn entity(&self, node: NodeId) -> Option<Arc<NodeEntity>> {
        self.cache.copy.node(node).or_else(|| self.registry.unknown_peer(node))
    }
}

impl PeerResolver for MetadataResolver {
    fn address(&self, node: NodeId) -> Option<String> {
        // The genesis is only a fallback: an entry in the metadata takes precedence, even for a removed node.
        let known = match self.entity(node) {
            Some(entity) if entity.state == NodeState::Removed => return None,
            Some(entity) => Some(entity.address.clone()),
            None => self.initial_members.address(node),
        };
        known.map(|known| self.registry.new_address(node).unwrap_or(known))
    }

    fn membership(&self, node: NodeId) -> Membership {
        let entity = self.entity(node);
        // A node's store and key never change, so for initial members the genesis overrides the cache.
        let store = match (self.initial_members.membership(node), &entity) {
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
        let initial_member = self.initial_members.public_key(node);
        initial_member.or_else(|| self.entity(node).map(|entity| entity.public_key))
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{SystemEntity as _, node_key};
    use ledger_router::EntityChange;
    use ledger_types::{ClusterId, StoreId};

    use super::*;
    use crate::cluster::test_entities::node_entity;
    use crate::membership::{GenesisPromise, InitialMember};

    #[test]
    fn metadata_cannot_override_key_of_initial_member() {
        let initial_member = InitialMember {
            name: "a".to_owned(),
            store: StoreId([1; 16]),
            public_key: [1; 32],
            address: "a:1".to_owned(),
            zone: String::new(),
        };
        let genesis =
            GenesisPromise::new(ClusterId([1; 16]), "d".to_owned(), 1, vec![initial_member])
                .expect("valid");
        let cache = Arc::new(MetadataCache::new(false));
        let resolver =
            MetadataResolver::new(cache.clone(), GenesisResolver::new(&genesis), Arc::default());
        let identity =
            |node| (resolver.membership(NodeId(node)), resolver.public_key(NodeId(node)));
        let initial_member = (Membership::Member(StoreId([1; 16])), Some([1; 32]));
        assert_eq!((identity(1), identity(2)), (initial_member, (Membership::Unknown, None)));
        let entity = |node: u64, state| {
            let entity = NodeEntity { id: NodeId(node), state, ..node_entity(9) };
            EntityChange { key: node_key(entity.id), value: Some(entity.encode()) }
        };
        let nodes = [entity(1, NodeState::Active), entity(2, NodeState::Active)];
        cache.take_all(1, &nodes).expect("valid");
        let other = (Membership::Member(StoreId([9; 16])), Some([9; 32]));
        assert_eq!((identity(1), identity(2)), (initial_member, other));
        assert_eq!(resolver.address(NodeId(1)).as_deref(), Some("n9:1"), "nodes may move");
        cache.take_all(2, &[entity(1, NodeState::Removed)]).expect("valid");
        assert_eq!(resolver.membership(NodeId(1)), Membership::Removed(StoreId([1; 16])));
    }
}
