//! Co-location of transit shards, which carry vaults to other nodes during a relocation.
//!
//! A vault can only move between shards on the same nodes. A transit shard is therefore placed on exactly the nodes of
//! its neighbor shard, and never on others.

use ledger_types::ShardId;

use super::draft::Draft;
use super::layout::{INCOMING_PER_NODE_MAX, LOG_BYTES, Layout, Measure};
use super::{ClusterView, PlanBlocker, PlanReason};

impl Draft<'_> {
    /// Moves each transit shard to the nodes of its neighbor, all replicas in one change.
    pub(super) fn follow_neighbors(&mut self) {
        for shard in 0..self.layout.shards.len() {
            let neighbor = self.layout.shards[shard].neighbor;
            let neighbor = neighbor.and_then(|neighbor| self.layout.shard_index(neighbor));
            let Some(neighbor) = neighbor else { continue };
            let is_settled = |shard: usize| !self.layout.shards[shard].is_changing;
            if self.layout.shards[shard].awaits_adoption
                || !is_settled(shard)
                || !is_settled(neighbor)
            {
                continue;
            }
            let (here, there) =
                (self.layout.voting_nodes(shard), self.layout.voting_nodes(neighbor));
            let coming: Vec<usize> =
                there.iter().copied().filter(|node| !here.contains(node)).collect();
            let leaving: Vec<usize> =
                here.iter().copied().filter(|node| !there.contains(node)).collect();
            if coming.is_empty() && leaving.is_empty() {
                continue;
            }
            let bytes = self.layout.weight(shard, Measure::Bytes);
            let blocker =
                coming.iter().find_map(|node| self.layout.blocker_of(*node, neighbor, bytes));
            let is_busy = |node: &usize| self.layout.nodes[*node].incoming >= INCOMING_PER_NODE_MAX;
            if let Some(blocker) = blocker {
                self.note(blocker);
            } else if coming.iter().any(is_busy) {
                self.is_waiting = true;
            } else {
                self.change(shard, &coming, &leaving, PlanReason::Relocation);
            }
        }
    }
}

impl Layout {
    fn shard_index(&self, shard: ShardId) -> Option<usize> {
        self.shards.binary_search_by_key(&shard, |one| one.id).ok()
    }

    fn voting_nodes(&self, shard: usize) -> Vec<usize> {
        self.shards[shard].voters.iter().map(|voter| voter.node).collect()
    }

    /// Why a node of `neighbor` cannot take a replica of this size, ignoring the limit on incoming replicas.
    fn blocker_of(&self, node: usize, neighbor: usize, bytes: u64) -> Option<PlanBlocker> {
        let (shard, id) = (self.shards[neighbor].id, self.nodes[node].id);
        if !self.nodes[node].is_eligible {
            return Some(PlanBlocker::NodeUnavailable { shard, node: id });
        }
        (!self.has_room(node, bytes)).then_some(PlanBlocker::NodeFull { shard, node: id })
    }
}

/// Checks that every node of `target` without a replica of `source` could take `bytes` of vault data. Recently started
/// nodes count as steady.
pub fn check_nodes(
    view: &ClusterView<'_>,
    source: ShardId,
    target: ShardId,
    bytes: u64,
) -> Result<(), PlanBlocker> {
    let mut layout = Layout::new(view);
    layout.settle();
    let Some(target) = layout.shard_index(target) else { return Ok(()) };
    let here = layout.shard_index(source).map_or(Vec::new(), |source| layout.voting_nodes(source));
    let there = layout.voting_nodes(target);
    let mut coming = there.iter().filter(|node| !here.contains(node));
    let blocker =
        coming.find_map(|node| layout.blocker_of(*node, target, bytes.saturating_add(LOG_BYTES)));
    blocker.map_or(Ok(()), Err)
}
