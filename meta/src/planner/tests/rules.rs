//! Invariants of every planned change. They are checked against the metadata entities and the test's own node states,
//! never against the planner's bookkeeping.

use super::*;

impl Cluster {
    /// Checks a planned change.
    pub(super) fn assert_is_allowed(&self, change: &ReplicaChange) {
        let shard = &self.shards[change.shard.0 as usize];
        assert_eq!(shard.epoch, change.epoch, "{change:?}");
        for node in &change.add {
            assert_eq!(self.nodes[node.0 as usize - 1].state, NodeState::Active, "{change:?}");
            assert!(!self.down.contains(node) && !self.stopping.contains(node), "{change:?}");
            assert!(self.reports.steady_for(self.now, *node).as_secs() >= 30, "{change:?}");
            assert_eq!(shard.replica_on(*node), None, "one replica on each node: {change:?}");
        }
        let is_removed = |one: &&ShardReplica| {
            change.remove.contains(&Voter { node: one.node, replica_id: one.replica_id })
        };
        let voters = || shard.replicas.iter().filter(|one| one.in_new_set);
        let removed: Vec<&ShardReplica> = voters().filter(is_removed).collect();
        assert_eq!(removed.len(), change.remove.len(), "only voters are removed: {change:?}");
        let staying: Vec<&ShardReplica> = voters().filter(|one| !is_removed(one)).collect();
        let count = staying.len() + change.add.len();
        let moves_live_replica = !shard.is_changing()
            && change.reason != PlanReason::Relocation
            && self.alive(&removed) > 0
            && !change.add.is_empty();
        assert!(
            !moves_live_replica || self.alive(&staying) == staying.len(),
            "replicas that are down must be replaced first: {change:?}"
        );
        if shard.is_changing() {
            assert!(removed.iter().all(|one| !one.in_old_set), "only new ones: {change:?}");
            let is_to_leave = |one: &&ShardReplica| {
                self.nodes[one.node.0 as usize - 1].state == NodeState::Draining
            };
            let before = shard.replicas.iter().filter(|one| one.in_old_set).count();
            let are_given_up = count >= before || removed.iter().all(is_to_leave);
            let is_allowed = match change.add.is_empty() {
                true => are_given_up,
                false => change.add.len() == removed.len(),
            };
            assert!(is_allowed, "learners are replaced or dispensable: {change:?}");
        }
        assert!(
            shard.id != ShardId::SYSTEM || !staying.is_empty(),
            "no previous voter stays: {change:?}"
        );
        let old = shard.replicas.iter().filter(|one| match shard.is_changing() {
            true => one.in_old_set,
            false => one.in_new_set,
        });
        let old: Vec<&ShardReplica> = old.collect();
        let (old_alive, alive) = (self.alive(&old), self.alive(&staying) + change.add.len());
        assert!(old_alive * 2 > old.len(), "no majority before: {change:?}");
        assert!(alive * 2 > count, "no majority afterwards: {change:?}");
        if let Threshold::Fixed(threshold) = self.settings.threshold {
            let threshold = usize::from(threshold);
            assert!(count <= voters().count(), "signatures vouch for less: {change:?}");
            assert!(count >= threshold.min(voters().count()), "too few can sign: {change:?}");
            assert!(shard.id != ShardId::SYSTEM || old_alive >= threshold, "{change:?}");
        }
    }

    fn alive(&self, replicas: &[&ShardReplica]) -> usize {
        let is_alive = |one: &&&ShardReplica| {
            self.nodes[one.node.0 as usize - 1].state != NodeState::Removed
                && !self.down.contains(&one.node)
                && !self.stuck.contains_key(&one.replica_id)
        };
        replicas.iter().filter(is_alive).count()
    }
}
