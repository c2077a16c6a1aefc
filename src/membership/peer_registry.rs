//! What this node has learned about peers ahead of its metadata cache: new addresses of members, and nodes that so far
//! only other members know.
//!
//! A member's new address comes from the member itself, signed with its key, and is dropped if the member is not
//! reachable there. The claims of an unknown peer are not trusted; it is looked up on other members. All entries are in
//! memory and bounded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_proof::genesis::is_address;
use ledger_proof::system_entity::NodeEntity;
use ledger_types::NodeId;
use ledger_types::limits::UNKNOWN_NODES_MAX;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// An unknown peer that was not seen for this long is dropped.
const IDLE_TIME_MAX: Duration = Duration::from_secs(300);
/// Delay before an unknown peer is looked up again, if no member knew it.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A node that is missing from this node's metadata cache.
struct UnknownPeer {
    seen: Instant,
    requested: Option<Instant>,
    known: Option<Arc<NodeEntity>>,
}

/// Addresses and unknown peers learned from other nodes.
#[derive(Default)]
pub struct PeerRegistry {
    /// New addresses that members reported. Bounded by the number of members: an entry requires a member's key.
    moved: Mutex<BTreeMap<NodeId, String>>,
    unknown_peers: Mutex<BTreeMap<NodeId, UnknownPeer>>,
    news: Notify,
}

impl PeerRegistry {
    /// Records that a member has proved an address other than the one in the metadata.
    pub(crate) fn moved(&self, node: NodeId, address: &str) {
        let mut moved = self.moved.lock();
        if is_address(address) {
            moved.insert(node, address.to_owned());
        }
    }

    /// Drops an address that a member reported: it was not reachable there.
    pub(crate) fn remove_address(&self, node: NodeId, address: &str) {
        let mut moved = self.moved.lock();
        if moved.get(&node).is_some_and(|known| known == address) {
            moved.remove(&node);
        }
    }

    /// The address that a member reported last, host:port, if it differs from the one in the metadata.
    pub fn new_address(&self, node: NodeId) -> Option<String> {
        self.moved.lock().get(&node).cloned()
    }

    /// All addresses that members reported instead of those in the metadata.
    pub fn new_addresses(&self) -> Vec<String> {
        self.moved.lock().values().cloned().collect()
    }

    /// Records that an unknown peer has connected to this node.
    pub(crate) fn note(&self, node: NodeId, now: Instant) {
        let mut unknown_peers = self.unknown_peers.lock();
        unknown_peers.retain(|_, one| now.saturating_duration_since(one.seen) < IDLE_TIME_MAX);
        if !unknown_peers.contains_key(&node) && unknown_peers.len() >= UNKNOWN_NODES_MAX {
            // Unconfirmed IDs go first, so that a flood of them cannot evict a node that a member has confirmed.
            let first = unknown_peers.iter().min_by_key(|(_, one)| (one.known.is_some(), one.seen));
            let (&evicted, _) = first.expect("the limit is not zero");
            unknown_peers.remove(&evicted);
        }
        let new = UnknownPeer { seen: now, requested: None, known: None };
        unknown_peers.entry(node).or_insert(new).seen = now;
        drop(unknown_peers);
        self.news.notify_one();
    }

    /// The next unknown peer that is due for a lookup on other members, if there is one.
    pub(crate) fn next_to_look_up(&self, now: Instant) -> Option<NodeId> {
        let mut unknown_peers = self.unknown_peers.lock();
        let is_due = |(_, one): &(&NodeId, &mut UnknownPeer)| {
            let has_response = |at: Instant| now.saturating_duration_since(at) < RETRY_INTERVAL;
            one.known.is_none() && !one.requested.is_some_and(has_response)
        };
        let (node, unknown_peer) = unknown_peers.iter_mut().find(is_due)?;
        unknown_peer.requested = Some(now);
        Some(*node)
    }

    /// Waits for the next unknown peer. Returns immediately if one was seen before the call.
    pub(crate) async fn wait_for_unknown_peer(&self) {
        self.news.notified().await;
    }

    /// Stores an unknown peer's entity, which was looked up on another member.
    pub(crate) fn learn(&self, entity: NodeEntity) {
        if let Some(unknown_peer) = self.unknown_peers.lock().get_mut(&entity.id) {
            unknown_peer.known = Some(Arc::new(entity));
        }
    }

    /// Number of unknown peers kept.
    pub fn unknown_peers_count(&self) -> usize {
        self.unknown_peers.lock().len()
    }

    /// The entity that other members returned for a node that is missing from this node's metadata cache.
    pub fn unknown_peer(&self, node: NodeId) -> Option<Arc<NodeEntity>> {
        self.unknown_peers.lock().get(&node)?.known.clone()
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::NodeState;
    use ledger_types::StoreId;

    use super::*;

    fn entity(node: u64) -> NodeEntity {
        NodeEntity {
            id: NodeId(node),
            name: "n".to_owned(),
            store_id: StoreId([1; 16]),
            address: "n:1".to_owned(),
            public_key: [1; 32],
            state: NodeState::Active,
            zone: String::new(),
        }
    }

    #[test]
    fn reported_address_is_kept_until_unreachable() {
        let registry = PeerRegistry::default();
        registry.moved(NodeId(1), "one:1");
        registry.moved(NodeId(2), "no address");
        registry.moved(NodeId(1), "one:2");
        assert_eq!(registry.new_address(NodeId(1)).as_deref(), Some("one:2"));
        assert_eq!(registry.new_address(NodeId(2)), None);
        registry.remove_address(NodeId(1), "one:1");
        assert!(registry.new_address(NodeId(1)).is_some(), "another one was tried");
        registry.remove_address(NodeId(1), "one:2");
        assert_eq!(registry.new_address(NodeId(1)), None);
    }

    #[test]
    fn unknown_peers_are_bounded_and_expire() {
        let (registry, begin) = (PeerRegistry::default(), Instant::now());
        for node in 0..1000 {
            registry.note(NodeId(node), begin);
        }
        assert_eq!(registry.unknown_peers_count(), UNKNOWN_NODES_MAX);
        registry.learn(entity(1));
        assert_eq!(registry.unknown_peer(NodeId(1)), None, "it was evicted");
        registry.learn(entity(999));
        let known = || registry.unknown_peer(NodeId(999)).map(|known| NodeEntity::clone(&known));
        assert_eq!(known(), Some(entity(999)));
        registry.note(NodeId(999), begin + IDLE_TIME_MAX / 2);
        assert_eq!(known(), Some(entity(999)), "what is known stays");
        registry.note(NodeId(5), begin + IDLE_TIME_MAX);
        assert_eq!(registry.unknown_peers_count(), 2);
    }

    #[test]
    fn registry_keeps_confirmed_peer_during_flood() {
        let (registry, begin) = (PeerRegistry::default(), Instant::now());
        registry.note(NodeId(1), begin);
        registry.learn(entity(1));
        for node in 2..1000 {
            registry.note(NodeId(node), begin + Duration::from_secs(1));
        }
        assert!(registry.unknown_peer(NodeId(1)).is_some());
    }

    #[test]
    fn unknown_peer_lookup_is_rate_limited() {
        let (registry, begin) = (PeerRegistry::default(), Instant::now());
        registry.note(NodeId(1), begin);
        registry.note(NodeId(2), begin);
        assert_eq!(registry.next_to_look_up(begin), Some(NodeId(1)));
        assert_eq!(registry.next_to_look_up(begin), Some(NodeId(2)));
        assert_eq!(registry.next_to_look_up(begin), None);
        registry.learn(entity(1));
        assert_eq!(registry.next_to_look_up(begin + RETRY_INTERVAL), Some(NodeId(2)));
    }
}
