//! Distributes leader preferences to nodes.
//!
//! The new preferred leader is notified first. Otherwise it would act on its old preference and transfer leadership
//! straight back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledger_proof::system_entity::ShardEntity;
use ledger_router::placement::Voter;
use ledger_types::{NodeId, ReplicaId, ShardId};

/// The preferred leaders that have already been notified, by shard.
#[derive(Debug, Default)]
pub(super) struct Preferences(BTreeMap<ShardId, Voter>);

impl Preferences {
    /// The preferences to send to a node that leads the shards in `led`: one for each of its shards that has a
    /// preferred leader.
    pub(super) fn for_node(
        &mut self,
        node: NodeId,
        led: &BTreeSet<ShardId>,
        preferred: &BTreeMap<ShardId, Voter>,
        shards: &[Arc<ShardEntity>],
    ) -> BTreeMap<ShardId, ReplicaId> {
        let mut preferences = BTreeMap::new();
        for shard in shards {
            let (Some(own), Some(&voter)) = (shard.replica_on(node), preferred.get(&shard.id))
            else {
                continue;
            };
            if voter.node == node {
                self.0.insert(shard.id, voter);
            }
            let must_wait = led.contains(&shard.id) && self.0.get(&shard.id) != Some(&voter);
            let replica_id = if must_wait { own.replica_id } else { voter.replica_id };
            preferences.insert(shard.id, replica_id);
        }
        preferences
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::ShardReplica;

    use super::*;

    #[test]
    fn preference_reaches_successor_before_current_leader() {
        let shard = ShardId(3);
        let replica = |node: u64| ShardReplica::bootstrapping(NodeId(node), ReplicaId(1000 + node));
        let replicas = vec![replica(1), replica(2)];
        let shards = [Arc::new(ShardEntity { id: shard, epoch: 1, replicas })];
        let voter = |node: u64| Voter { node: NodeId(node), replica_id: ReplicaId(1000 + node) };
        let mut preferences = Preferences::default();
        let mut tell = |node, leads: bool, preferred: u64| {
            let led = if leads { BTreeSet::from([shard]) } else { BTreeSet::new() };
            let preferred = BTreeMap::from([(shard, voter(preferred))]);
            let sent = preferences.for_node(NodeId(node), &led, &preferred, &shards);
            sent.get(&shard).map(|replica_id| replica_id.0)
        };
        assert_eq!(tell(1, true, 1), Some(1001));
        assert_eq!(tell(1, true, 2), Some(1001), "node 2 has not heard of it");
        assert_eq!(tell(2, false, 2), Some(1002));
        assert_eq!(tell(1, true, 2), Some(1002));
        assert_eq!(tell(2, true, 1), Some(1002), "and back");
        assert_eq!(tell(1, false, 1), Some(1001));
        assert_eq!(tell(2, true, 1), Some(1001));
        assert_eq!(tell(9, false, 1), None, "it has no replica");
    }
}
