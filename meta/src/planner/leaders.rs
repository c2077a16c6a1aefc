//! Leader balancing: chooses the preferred leader of each shard.
//!
//! Leaders first leave stopping and draining nodes, and are then balanced by count and by write load. Counts that
//! differ by at most two cause no transfer. Targets are always voters on nodes that have reported steadily.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ledger_types::ShardId;

use super::balance::{WRITES_TOLERANCE, WRITES_TOLERANCE_PART};
use super::layout::{Layout, VoterLayout};
use ledger_router::placement::Voter;

/// Tolerated difference between the leader counts of two nodes.
const LEADERS_TOLERANCE: u64 = 2;

/// Chooses the preferred leaders. Shards without a known leader have no entry.
pub(super) fn prefer_leaders(layout: &Layout) -> BTreeMap<ShardId, Voter> {
    let mut choice = LeaderChoice::new(layout);
    choice.empty_leaving_nodes();
    if !choice.is_even(0, 0) {
        choice.even_out_directly();
        choice.even_out_by_chains();
    }
    // If the counts cannot be balanced, skip balancing by writes: the next plan would undo it.
    if choice.is_even(0, 0) {
        choice.balance_writes();
    }
    let leaders = layout.shards.iter().zip(choice.leaders);
    let preferred = leaders.filter_map(|(shard, leader)| {
        let voter = shard.voters.iter().find(|voter| Some(voter.node) == leader)?;
        let node = layout.nodes[voter.node].id;
        Some((shard.id, Voter { node, replica_id: voter.replica_id }))
    });
    preferred.collect()
}

struct LeaderChoice<'a> {
    layout: &'a Layout,
    /// Leader node by shard index; `None` if the leader is unknown or is being removed.
    leaders: Vec<Option<usize>>,
    /// Number of led shards by node index.
    counts: Vec<u64>,
    /// Writes per second of the led shards by node index.
    writes: Vec<u64>,
}

impl LeaderChoice<'_> {
    fn new(layout: &Layout) -> LeaderChoice<'_> {
        let zeros = vec![0; layout.nodes.len()];
        let mut choice = LeaderChoice {
            layout,
            leaders: vec![None; layout.shards.len()],
            counts: zeros.clone(),
            writes: zeros,
        };
        for (index, shard) in layout.shards.iter().enumerate() {
            let leads =
                |voter: &&VoterLayout| Some(voter.node) == shard.leader && !voter.is_incoming;
            if let Some(voter) = shard.voters.iter().find(leads) {
                choice.set(index, voter.node);
            }
        }
        choice
    }

    fn set(&mut self, shard: usize, leader: usize) {
        let writes = self.layout.shards[shard].writes;
        if let Some(before) = self.leaders[shard].replace(leader) {
            self.counts[before] -= 1;
            self.writes[before] -= writes;
        }
        self.counts[leader] += 1;
        self.writes[leader] += writes;
    }

    /// The possible transfer targets for the shard. None during a membership change, which transfers leadership itself
    /// if needed.
    fn targets(&self, shard: usize) -> impl Iterator<Item = usize> + '_ {
        let (layout, leader) = (self.layout, self.leaders[shard]);
        let shard = &layout.shards[shard];
        // A node that is not steady yet keeps its leaders but receives no new ones.
        let may_leave =
            |leader: usize| layout.nodes[leader].is_eligible || layout.nodes[leader].is_leaving;
        let is_movable = !shard.is_changing && leader.is_some_and(may_leave);
        let voters = shard.voters.iter().filter(move |_| is_movable);
        let voters = voters.filter(|voter| voter.is_alive && layout.nodes[voter.node].is_eligible);
        voters.map(|voter| voter.node).filter(move |node| Some(*node) != leader)
    }

    /// The transfer target with the fewest leaders.
    fn lightest_target(&self, shard: usize) -> Option<usize> {
        self.targets(shard).min_by_key(|node| (self.counts[*node], *node))
    }

    /// Moves leaders off stopping and draining nodes.
    fn empty_leaving_nodes(&mut self) {
        for shard in 0..self.leaders.len() {
            let is_leaving =
                self.leaders[shard].is_some_and(|leader| self.layout.nodes[leader].is_leaving);
            if let Some(target) = self.lightest_target(shard).filter(|_| is_leaving) {
                self.set(shard, target);
            }
        }
    }

    /// True if all leader counts would be within the tolerance after moving one leader from `source` to `target`. Pass
    /// the same node twice to check the current counts.
    fn is_even(&self, source: usize, target: usize) -> bool {
        let nodes = self.layout.nodes.iter().enumerate().filter(|(_, node)| node.is_eligible);
        let counts = nodes.map(|(index, _)| {
            self.counts[index] + u64::from(index == target) - u64::from(index == source)
        });
        let (least, most) =
            counts.fold((u64::MAX, 0), |(least, most), count| (least.min(count), most.max(count)));
        most <= least.saturating_add(LEADERS_TOLERANCE)
    }

    /// Moves leaders directly to nodes with fewer of them, which is cheaper than searching for chains.
    fn even_out_directly(&mut self) {
        let mut is_moving = true;
        while is_moving {
            is_moving = false;
            for shard in 0..self.leaders.len() {
                let (Some(target), Some(leader)) =
                    (self.lightest_target(shard), self.leaders[shard])
                else {
                    continue;
                };
                // Each move lowers the sum of squares, so the loop terminates.
                if self.counts[target] + 2 <= self.counts[leader] {
                    self.set(shard, target);
                    is_moving = true;
                }
            }
        }
    }

    /// Moves leaders along augmenting paths (chains), which leave the counts of intermediate nodes unchanged. Each
    /// chain lowers the sum of squares.
    fn even_out_by_chains(&mut self) {
        while let Some(chain) = self.find_chain() {
            for (shard, target) in chain {
                self.set(shard, target);
            }
        }
    }

    fn find_chain(&self) -> Option<Vec<(usize, usize)>> {
        let is_open = |node: &usize| self.layout.nodes[*node].is_eligible;
        let mut sources: Vec<usize> = (0..self.counts.len()).filter(is_open).collect();
        sources.sort_unstable_by_key(|node| (Reverse(self.counts[*node]), *node));
        // The nodes that a failed search reached are closed under transfers, and none has two leaders fewer than any
        // later source. They can be skipped, so a search of the whole cluster visits each node once.
        let mut exhausted = BTreeSet::new();
        sources.into_iter().find_map(|source| self.chain_from(source, &mut exhausted))
    }

    /// Breadth-first search for the shortest chain of transfers from `source` to the reachable node with the fewest
    /// leaders, if that node has at least two fewer. Returns each shard with its new leader.
    fn chain_from(
        &self,
        source: usize,
        exhausted: &mut BTreeSet<usize>,
    ) -> Option<Vec<(usize, usize)>> {
        if exhausted.contains(&source) {
            return None;
        }
        let mut reached = vec![source];
        // For each reached node: its predecessor, and the shard whose leadership moves between them.
        let mut ways: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
        let mut position = 0;
        while let Some(&node) = reached.get(position) {
            position += 1;
            for (target, shard) in self.transfer_edges(node) {
                let is_known = ways.contains_key(&target) || exhausted.contains(&target);
                if target != source && !is_known {
                    ways.insert(target, (node, shard));
                    reached.push(target);
                }
            }
        }
        let mut node = reached.iter().copied().min_by_key(|node| self.counts[*node])?;
        if self.counts[node] + 2 > self.counts[source] {
            exhausted.extend(reached);
            return None;
        }
        let mut chain = Vec::new();
        while node != source {
            let (before, shard) = ways[&node];
            chain.push((shard, node));
            node = before;
        }
        Some(chain)
    }

    /// The transfer targets that are reachable from `node`, each with the first shard that allows the transfer.
    fn transfer_edges(&self, node: usize) -> Vec<(usize, usize)> {
        let shards = self.layout.nodes[node].shards.iter().copied();
        let led = shards.filter(|shard| self.leaders[*shard] == Some(node));
        let ways = led.flat_map(|shard| self.targets(shard).map(move |target| (target, shard)));
        let mut ways: Vec<(usize, usize)> = ways.collect();
        ways.sort_unstable();
        ways.dedup_by_key(|(target, _)| *target);
        ways
    }

    /// Moves leaders of busy shards to nodes with less write load, while the leader counts stay balanced.
    fn balance_writes(&mut self) {
        let mut is_moving = true;
        while is_moving {
            is_moving = false;
            let mut sources: Vec<usize> = (0..self.counts.len()).collect();
            sources.sort_unstable_by_key(|node| (Reverse(self.writes[*node]), *node));
            for source in sources {
                is_moving |= self.shed_write_load(source);
            }
        }
    }

    /// Returns true if a leader was moved off `source`. Each move lowers the sum of squares.
    fn shed_write_load(&mut self, source: usize) -> bool {
        let shards = &self.layout.shards;
        let is_meant = |shard: &usize| {
            self.leaders[*shard] == Some(source)
                && shards[*shard].writes > 0
                && shards[*shard].is_leader_cooled_down
        };
        let led = self.layout.nodes[source].shards.iter().copied().filter(is_meant);
        let mut led: Vec<usize> = led.collect();
        led.sort_unstable_by_key(|shard| (Reverse(shards[*shard].writes), *shard));
        let mut has_moved = false;
        for shard in led {
            let load = self.writes[source];
            let lightest = self.targets(shard).min_by_key(|node| (self.writes[*node], *node));
            let Some(target) = lightest else { continue };
            let gap = load.saturating_sub(self.writes[target]);
            let is_worth_it = gap > (load / WRITES_TOLERANCE_PART).max(WRITES_TOLERANCE);
            if is_worth_it && shards[shard].writes < gap && self.is_even(source, target) {
                self.set(shard, target);
                has_moved = true;
            }
        }
        has_moved
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::planner::tests::Cluster;

    const NODES: usize = 6;

    /// Builds a layout from the node IDs of each shard. The first node leads.
    fn layout(shards: &[Vec<u64>]) -> Layout {
        let mut cluster = Cluster::new(&[""; NODES]);
        for nodes in shards {
            cluster.add_shard(nodes, 0, 0);
        }
        cluster.wait(90);
        Layout::new(&cluster.view())
    }

    fn evened_out(layout: &Layout) -> LeaderChoice<'_> {
        let mut choice = LeaderChoice::new(layout);
        choice.empty_leaving_nodes();
        choice.even_out_by_chains();
        choice
    }

    #[test]
    fn chain_reaches_node_without_shared_shard() {
        let mut layout = layout(&[vec![1, 2], vec![1, 2], vec![2, 3], vec![1, 3]]);
        layout.shards[3].leader = None;
        let leaders = [Some(1), Some(0), Some(2), None];
        assert_eq!(evened_out(&layout).leaders, leaders, "an unknown leader stays where it is");
    }

    /// The number of leaders on ineligible nodes, and the sum of squared leader counts on the others.
    fn rank(layout: &Layout, leaders: &[Option<usize>]) -> (usize, usize) {
        let led = |node: usize| leaders.iter().filter(|leader| **leader == Some(node)).count();
        let (open, leaving): (Vec<usize>, Vec<usize>) =
            (0..NODES).partition(|node| layout.nodes[*node].is_eligible);
        let squares = open.into_iter().map(|node| led(node) * led(node)).sum();
        (leaving.into_iter().map(led).sum(), squares)
    }

    /// The lowest rank of all choices of leaders for `shard` and all later shards.
    fn best(layout: &Layout, shard: usize, leaders: &mut [Option<usize>]) -> (usize, usize) {
        if shard == leaders.len() {
            return rank(layout, leaders);
        }
        if leaders[shard].is_none() {
            return best(layout, shard + 1, leaders);
        }
        let ranks = layout.shards[shard].voters.iter().map(|voter| {
            leaders[shard] = Some(voter.node);
            best(layout, shard + 1, leaders)
        });
        ranks.min().expect("a shard has voters")
    }

    proptest! {
        #[test]
        fn leader_counts_are_optimally_balanced(
            shards in prop::collection::vec(
                prop::sample::subsequence(vec![1u64, 2, 3, 4, 5, 6], 1..=3).prop_shuffle(),
                0..8,
            ),
            has_leader in prop::collection::vec(prop::bool::weighted(0.9), 8),
            open in prop::collection::btree_set(0..NODES, 1..=NODES),
        ) {
            let mut layout = layout(&shards);
            for (shard, has_leader) in layout.shards.iter_mut().zip(has_leader) {
                shard.leader = shard.leader.filter(|_| has_leader);
            }
            for node in (0..NODES).filter(|node| !open.contains(node)) {
                layout.drain(node);
            }
            let leaders = evened_out(&layout).leaders;
            prop_assert_eq!(rank(&layout, &leaders), best(&layout, 0, &mut leaders.clone()));
        }

        #[test]
        fn leader_counts_differ_by_at_most_one_with_full_replication(
            shards in prop::collection::vec(Just(vec![1u64, 2, 3, 4, 5, 6]).prop_shuffle(), 0..60),
        ) {
            let layout = layout(&shards);
            let counts = evened_out(&layout).counts;
            let (most, least) = (counts.iter().max(), counts.iter().min());
            prop_assert!(most.copied() <= least.map(|least| least + 1), "{:?}", counts);
        }
    }
}
