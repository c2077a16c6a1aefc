//! Leader cache: maps vaults to shards and shards to leaders, based on earlier responses.
//!
//! Entries are only hints. A stale one costs an extra hop but never affects correctness.

use std::collections::HashMap;
use std::sync::Arc;

use ledger_proto::convert::Consistency;
use ledger_proto::method::Destination;
use ledger_types::{ShardId, VaultRef};
use parking_lot::Mutex;

/// Maximum cached vaults. The cache is cleared when it is full.
const VAULTS_MAX: usize = 65_536;
/// Maximum cached shards. The cache is cleared when it is full.
const SHARDS_MAX: usize = 16_384;

/// The target of a call; determines which node is tried first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// The leader of the vault's shard.
    Leader(VaultRef),
    /// The leader of the metadata shard.
    Directory,
    /// Any node. The client still learns the vault's leader from the response.
    Any(Option<VaultRef>),
}

impl Route {
    /// The route for a method's destination and optional vault.
    pub(crate) fn to(destination: Destination, vault: Option<VaultRef>) -> Route {
        match (destination, vault) {
            (Destination::Receiver | Destination::AnyReplica, vault) => Route::Any(vault),
            // The leader can serve every consistency level.
            (Destination::VaultLeader | Destination::ByConsistency, Some(vault)) => {
                Route::Leader(vault)
            }
            _ => Route::Directory,
        }
    }

    /// The route of a read. Only the leader can serve a linearizable read without an extra hop.
    pub(crate) fn of_read(vault: VaultRef, consistency: Consistency) -> Route {
        match consistency {
            Consistency::Eventual => Route::Any(Some(vault)),
            Consistency::Linearizable => Route::Leader(vault),
        }
    }

    /// The vault that the call concerns, if any.
    pub(crate) fn vault(self) -> Option<VaultRef> {
        match self {
            Route::Leader(vault) | Route::Any(Some(vault)) => Some(vault),
            Route::Directory | Route::Any(None) => None,
        }
    }
}

impl KnownLeaders {
    /// The shard that a call concerns, if known.
    fn shard(&self, route: Route) -> Option<ShardId> {
        match route {
            Route::Directory => Some(ShardId::SYSTEM),
            _ => self.vaults.get(&route.vault()?).copied(),
        }
    }

    fn set_leader(&mut self, shard: ShardId, leader: &str) {
        if self.shards.get(&shard).is_some_and(|current| **current == *leader) {
            return;
        }
        if self.shards.len() >= SHARDS_MAX {
            self.shards.clear();
        }
        self.shards.insert(shard, leader.into());
    }
}

/// Cache of leader hints.
#[derive(Debug, Default)]
pub(crate) struct Leaders {
    known: Mutex<KnownLeaders>,
}

#[derive(Debug, Default)]
struct KnownLeaders {
    shards: HashMap<ShardId, Arc<str>>,
    vaults: HashMap<VaultRef, ShardId>,
}

impl Leaders {
    /// The address to try first for a route, if known.
    pub(crate) fn lookup(&self, route: Route) -> Option<Arc<str>> {
        let known = self.known.lock();
        match route {
            Route::Any(_) => None,
            route => known.shards.get(&known.shard(route)?).cloned(),
        }
    }

    /// Records the shard that served `route`, and its leader.
    pub(crate) fn learn(&self, route: Route, shard: Option<ShardId>, leader: Option<&str>) {
        let mut known = self.known.lock();
        let Some(shard) = shard.or_else(|| known.shard(route)) else { return };
        if let Some(vault) = route.vault()
            && known.vaults.get(&vault) != Some(&shard)
        {
            if known.vaults.len() >= VAULTS_MAX {
                known.vaults.clear();
            }
            known.vaults.insert(vault, shard);
        }
        if let Some(leader) = leader {
            known.set_leader(shard, leader);
        }
    }

    /// Records the leader of a shard.
    pub(crate) fn learn_shard(&self, shard: ShardId, leader: &str) {
        self.known.lock().set_leader(shard, leader);
    }

    /// Drops the hint that `address` leads the shard for `route`, unless another leader is known by now.
    pub(crate) fn invalidate(&self, route: Route, address: &str) {
        let mut known = self.known.lock();
        if let Some(shard) = known.shard(route)
            && known.shards.get(&shard).is_some_and(|leader| **leader == *address)
        {
            known.shards.remove(&shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_hint_applies_to_every_vault_of_shard() {
        let leaders = Leaders::default();
        let (first, second) = (VaultRef::new(1, 1), VaultRef::new(1, 2));
        leaders.learn(Route::Leader(first), Some(ShardId(4)), Some("a:1"));
        leaders.learn(Route::Any(Some(second)), Some(ShardId(4)), None);
        assert_eq!(leaders.lookup(Route::Leader(second)).as_deref(), Some("a:1"));
        leaders.learn(Route::Leader(second), None, Some("b:1"));
        assert_eq!(leaders.lookup(Route::Leader(first)).as_deref(), Some("b:1"));
        assert_eq!(leaders.lookup(Route::Any(Some(first))), None);
        leaders.invalidate(Route::Leader(first), "a:1");
        assert_eq!(leaders.lookup(Route::Leader(first)).as_deref(), Some("b:1"));
        leaders.invalidate(Route::Leader(first), "b:1");
        assert_eq!(leaders.lookup(Route::Leader(second)), None);
    }

    #[test]
    fn metadata_route_uses_shard_zero() {
        let leaders = Leaders::default();
        leaders.learn(Route::Directory, None, Some("c:1"));
        assert_eq!(leaders.lookup(Route::Directory).as_deref(), Some("c:1"));
        leaders.learn(Route::Leader(VaultRef::SYSTEM), Some(ShardId::SYSTEM), None);
        assert_eq!(leaders.lookup(Route::Leader(VaultRef::SYSTEM)).as_deref(), Some("c:1"));
    }
}
